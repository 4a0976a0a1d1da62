//! The data directory of a member.

#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]

mod disk;
pub mod displaced;
pub mod dispute;
mod error;
pub mod flush;
pub mod foreign;
pub mod former_witness;
pub mod history;
pub mod identity;
pub mod kind;
pub mod lock;
pub mod log;
pub mod machine_failure;
pub mod names;
pub mod places;
mod random;
pub mod refused;
pub mod repairs;
pub mod seal;

pub use disk::DirDisk;
pub use error::StartError;
pub use random::{mixed, random};
