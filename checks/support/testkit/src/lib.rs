//! Tools that the tests of several crates share. Nothing that is shipped depends on them.
//!
//! | what | where |
//! | --- | --- |
//! | random numbers that a seed repeats | [`Random`] |
//! | a temporary directory | [`TempDir`] |
//! | the verdict on a member's exits, panics, repairs and errors | [`Judge`] |
//! | the length and the seeds of a campaign | [`campaign`] |
//! | a disk whose faults the test chooses | [`disk`] |
//! | a function that runs before each call to a disk | [`hooked`] |
//! | the search for a linearization of a history | [`linearizability`] |
//! | a node's disk and the record of committed entries, for tests of the Raft core | [`raft`], with feature `raft` |
//! | a simple model of the key-value store | [`store`], with feature `store` |

pub mod campaign;
mod directory;
pub mod disk;
mod hook;
mod judge;
pub mod linearizability;
#[cfg(feature = "raft")]
pub mod raft;
mod random;
#[cfg(feature = "store")]
pub mod store;

pub use directory::TempDir;
pub use hook::{Call, hooked};
pub use judge::Judge;
pub use random::Random;
