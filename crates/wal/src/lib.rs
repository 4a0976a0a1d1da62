//! A durable, segmented, append-only log over the [`Disk`](quorate_base::Disk) trait. It knows records and
//! indexes, not Raft. Entry bodies, states and marks are opaque bytes. Terms, votes and snapshots are the
//! caller's business.
//!
//! [`Wal::append`] makes batches of [`Record`]s durable with one write and one sync. [`Wal::open`] reads them
//! back after a crash. It distinguishes a torn write from damage. A crash tears a write that was never
//! acknowledged, so `open` cuts it off. Damage hits what was once durable, so `open` returns an error and
//! drops nothing in silence. [`inspect()`] shows a log without opening it. `docs/internals/wal.md` describes the format
//! byte by byte.
//!
//! Many groups can share one log, and each write and sync: see [`Wal::append_groups`]. The methods that name no
//! group serve group 0. [`Wal::set_budget`] keeps a quiet group from holding old segments forever.
//!
//! The modules: `format` (bytes of segments and frames), `record`, `frame` (writing), `scan` (classifies the
//! bytes at one offset), `recover` (replays the whole log), `entries` (what is in the log), `segment`
//! (files), `log`, `upkeep`, `read`, `visit`, `inspect`. For many groups: `groups` (their index), `shared`
//! (appending), `recover_groups`, `clean` (what to rewrite, and when) and `rewrite`. For damage: `resume` (replays
//! past it), `scrub` (finds it), `repair` (drops it) and `intact` (reads what is left).
//!
//! This crate is internal to Quorate, and may change in any release.

#![cfg_attr(not(test), forbid(clippy::disallowed_methods, clippy::disallowed_types))]

mod clean;
mod entries;
mod error;
mod format;
mod frame;
mod groups;
mod inspect;
mod intact;
mod log;
mod read;
mod record;
mod recover;
mod recover_groups;
mod repair;
mod resume;
mod rewrite;
mod scan;
mod scrub;
mod segment;
mod shared;
mod upkeep;
mod visit;

pub use error::{Damage, DiskError, OpenError, ReadError, WriteError};
pub use inspect::{Item, Located, inspect, inspect_groups, is_written};
pub use intact::{Intact, read_intact};
pub use log::{Options, Space, Wal};
pub use record::{Record, SharedRecord};
pub use repair::Repair;
pub use resume::{Checkpoint, is_repairable};
pub use scrub::{Finding, ScrubPosition, ScrubStep, Scrubbed};
pub use shared::GroupOp;
