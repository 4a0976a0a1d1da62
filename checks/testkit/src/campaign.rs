//! The length of test campaigns: simulator seeds, model checking, crash points and property cases.
//!
//! `cargo test` runs a short version of each campaign. With `QUORATE_TEST_FULL=1`, which `.ci/run --full` sets,
//! the same test programs run them at full length. Checks that a campaign reached every rare event apply
//! only then.

/// Whether campaigns run at full length.
pub fn is_full() -> bool {
    std::env::var_os("QUORATE_TEST_FULL").is_some_and(|value| !value.is_empty() && value != "0")
}

/// `full` if campaigns run at full length, and `short` otherwise.
pub fn short_or_full<T>(short: T, full: T) -> T {
    if is_full() { full } else { short }
}

/// The step of a loop over all crash points or damaged bytes. The short step is prime, so that it does not
/// keep hitting the same position of a repeating pattern, such as a write followed by a sync.
pub fn stride() -> usize {
    short_or_full(7, 1)
}
