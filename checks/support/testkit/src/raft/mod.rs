//! The surroundings of a Raft core in single-threaded tests: the disk of a node ([`Image`]), the record of
//! everything committed with the invariants that need it ([`Record`]), and messages as text. The core's own
//! tests and the model checker use it.

mod image;
mod record;
mod text;

pub use image::{
    Bodies, Entry, FilledWrite, Image, Machine, Payload, acknowledged, configuration, fill, noop, vote,
};
pub use record::{Committed, Record, can_decide, check_match};
pub use text::{body, config};
