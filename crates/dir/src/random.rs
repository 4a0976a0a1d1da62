//! The random numbers and hashes from which IDs are made.

use std::io;

/// An unpredictable random number, which no other start has drawn.
pub fn random() -> io::Result<u64> {
    let bytes = quorate_env::random_bytes()?;
    // 0 means "none" in some places.
    Ok(u64::from_le_bytes(bytes).max(1))
}

/// A number that depends on all bits of both.
pub fn mixed(cluster: u64, state: u64) -> u64 {
    // The finalizer of splitmix64.
    let mut mixed = cluster ^ state.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ mixed >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ mixed >> 31
}
