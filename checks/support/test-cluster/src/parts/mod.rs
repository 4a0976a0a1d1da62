//! The simulated disk, network and random numbers, and the interpreter of a node's effects. Quorate's own
//! simulator shares them with the test cluster. They are not a stable API.

pub mod disk;
pub mod effects;
pub mod net;
pub use quorate_test_disk::rng;

/// Simulated time, in nanoseconds.
pub type Nanos = u64;

/// One millisecond.
pub const MS: Nanos = 1_000_000;
