//! Everything that makes two runs of a member differ: tasks, threads, files, the time of day and random numbers.
//!
//! `quorate` and the crates of a member reach these only through this crate, and read the monotonic clock only through
//! [`tokio::time`]. So a simulator can run their unchanged code from one seed. Without the feature `simulation`,
//! which no shipped program has, each function only calls the standard library, tokio or the operating system.
//!
//! This crate is internal to Quorate, and may change in any release.

pub mod fs;
mod random;
#[cfg(feature = "simulation")]
pub mod simulation;
mod task;
pub mod thread;

use std::time::SystemTime;

pub use random::{HashMap, HashSet, RandomState, random_bytes};
pub use task::{JoinSet, spawn, spawn_blocking, spawn_blocking_on, spawn_on};

/// Whether the caller is a part of a simulated process.
#[inline]
pub fn is_simulated() -> bool {
    #[cfg(feature = "simulation")]
    return simulation::current().is_some();
    #[cfg(not(feature = "simulation"))]
    false
}

/// The time of day.
#[inline]
pub fn wall_clock() -> SystemTime {
    #[cfg(feature = "simulation")]
    if let Some(process) = simulation::current() {
        return process.wall_clock();
    }
    SystemTime::now()
}

/// The size of a new log segment, which is `usual` outside a simulation.
#[inline]
pub fn segment_bytes(usual: u32) -> u32 {
    #[cfg(feature = "simulation")]
    if let Some(process) = simulation::current() {
        return usual.min(process.max_segment_bytes());
    }
    usual
}

#[cfg(not(feature = "simulation"))]
pub use tokio::select;

/// [`tokio::select!`], except that a simulation's seed chooses among the branches that are ready.
///
/// Tokio's own generator can be seeded only in its unstable builds, so this passes the first branch to the macro's
/// internal rule. Only builds with the feature `simulation` depend on that.
#[cfg(feature = "simulation")]
#[macro_export]
macro_rules! select {
    (biased; $($branches:tt)*) => {
        ::tokio::select!(biased; $($branches)*)
    };
    ($($branches:tt)*) => {
        ::tokio::select!(@{ start={ $crate::simulation::first_branch() }; () } $($branches)*)
    };
}
