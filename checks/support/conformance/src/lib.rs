//! Checks whether a [`Disk`](quorate_base::Disk), a [`Transport`](quorate::Transport) or a
//! [`StateMachine`](quorate_base::StateMachine) keeps what the trait promises. They include crashes at every
//! operation and torn writes. Run them against your own implementation.
//!
//! | what is checked | how |
//! | --- | --- |
//! | a disk does what its methods say | [`disk::contract`] |
//! | synced data survives a power failure, and an unsynced write tears only between sectors | [`power::survival`] |
//! | Quorate's log on that disk loses nothing acknowledged | [`log::survival`] |
//! | a transport has the properties that members need | [`transport::contract`] |
//! | a state machine is deterministic, and its snapshots and durable index are right, also after a crash | [`machine::Checks`] |
//!
//! Checks of power failures need a [`Medium`], which can cut the power. For a disk that is built over another
//! disk (to encrypt, count or cache), use a [`Stacked`] medium over a [`CrashDisk`]. A medium that can
//! simulate power failures by itself implements the trait. A `CrashDisk` over your own disk simulates crashes
//! of what runs on it.
//!
//! All randomness comes from a seed, so the same call does the same each time. A check that fails returns a
//! [`Failure`] that names it.
//!
//! ```
//! use std::sync::Arc;
//! use quorate_conformance::{CrashDisk, Effort, MemDisk, disk, log};
//!
//! // Use your own disk in place of `MemDisk`.
//! disk::contract(|| Ok(Arc::new(MemDisk::new())))?;
//! log::survival(|seed| CrashDisk::over(Arc::new(MemDisk::new()), seed), Effort::quick())?;
//! # Ok::<(), quorate_conformance::Failure>(())
//! ```

mod crash;
pub mod disk;
pub mod log;
pub mod machine;
mod medium;
mod memory;
pub mod power;
mod random;
pub mod transport;

use thiserror::Error;

pub use crash::CrashDisk;
pub use medium::{Effort, Medium, Stacked};
pub use memory::MemDisk;
pub use random::Random;

/// A check that failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{check}: {what}")]
pub struct Failure {
    /// The check.
    pub check: &'static str,
    /// What went wrong.
    pub what: String,
}

/// What was checked, if nothing failed. It shows that there was something to check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The number of checks.
    pub checks: u64,
    /// The number of power failures in them.
    pub crashes: u64,
}

/// The result of a single check.
type Outcome = Result<(), String>;

/// Fails a check unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $($what:tt)+) => {
        if !$condition {
            return Err(format!($($what)+));
        }
    };
}
use ensure;

/// Fails the check if an operation has failed.
fn must<T, E: std::fmt::Display>(what: &str, result: Result<T, E>) -> Result<T, String> {
    result.map_err(|error| format!("cannot {what}: {error}"))
}
