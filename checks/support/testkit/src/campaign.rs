//! The length and the seeds of test campaigns: simulator seeds, model checking, crash points and property cases.
//!
//! `cargo test` runs a short version of each campaign. With `QUORATE_TEST_FULL=1`, which `.ci/run --full` sets,
//! the same test programs run them at full length. Checks that a campaign reached every rare event apply
//! only then.
//!
//! Part of each seeded campaign depends on `QUORATE_SEED`, which `.ci/run` derives from the sources, so that every
//! change is tested with new [`Seeds`].

use std::ops::Range;

const FIRST_SEED: &str = "QUORATE_SEED";
const ONLY_SEEDS: &str = "QUORATE_SEEDS";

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

/// Where the varying seeds of a campaign begin: `QUORATE_SEED`, or 0 if that is not set.
///
/// # Panics
/// If the variable is not a decimal `u64`.
pub fn first_seed() -> u64 {
    variable(FIRST_SEED).map_or(0, |text| parse_seed(&text))
}

/// The seeds of a campaign.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seeds {
    /// The same in every run. Only these may be required to reach rare events.
    pub fixed: Range<u64>,
    /// These depend on [`first_seed`]. They may fail only because an invariant is violated.
    pub varying: Range<u64>,
}

impl Seeds {
    /// This many seeds of each kind. The varying ones begin at [`first_seed`] plus `fixed`, so they never repeat a
    /// fixed one.
    ///
    /// `QUORATE_SEEDS=FIRST..END` or `QUORATE_SEEDS=COUNT` replaces them all, to replay a failure or to run a longer
    /// campaign. There are no fixed seeds then.
    ///
    /// # Panics
    /// If one of the variables is malformed.
    pub fn new(fixed: u64, varying: u64) -> Seeds {
        match variable(ONLY_SEEDS) {
            Some(text) => Seeds {
                fixed: 0..0,
                varying: parse_range(&text),
            },
            None => Seeds::from_first(first_seed(), fixed, varying),
        }
    }

    fn from_first(first: u64, fixed: u64, varying: u64) -> Seeds {
        let end = first.saturating_add(fixed + varying);
        Seeds {
            fixed: 0..fixed,
            varying: end - varying..end,
        }
    }

    /// The fixed seeds, then the varying ones.
    pub fn all(&self) -> impl Iterator<Item = u64> + use<> {
        self.fixed.clone().chain(self.varying.clone())
    }
}

/// The command that runs only `seed` of a campaign. `test` has the arguments of `cargo test` that select it.
pub fn replay(seed: u64, test: &str) -> String {
    format!("{ONLY_SEEDS}={seed}..{} cargo test {test}", seed + 1)
}

/// Runs one seed of a campaign whose failures are panics, and prints the [`replay`] command if it fails.
pub fn with_replay<T>(seed: u64, test: &str, run: impl FnOnce() -> T) -> T {
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(run)).unwrap_or_else(|panic| {
        eprintln!("replay: {}", replay(seed, test));
        std::panic::resume_unwind(panic)
    })
}

fn variable(name: &str) -> Option<String> {
    std::env::var_os(name).map(|value| value.to_string_lossy().into_owned())
}

fn parse_seed(text: &str) -> u64 {
    text.parse()
        .unwrap_or_else(|_| panic!("{FIRST_SEED} must be a decimal number below 2^64, not {text:?}"))
}

fn parse_range(text: &str) -> Range<u64> {
    let (first, end) = text.split_once("..").unwrap_or(("0", text));
    match (first.parse(), end.parse()) {
        (Ok(first), Ok(end)) if first < end => first..end,
        _ => panic!(
            "{ONLY_SEEDS} must be a count or a range with at least one seed, such as 7..8, not {text:?}"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_varying_seeds_move() {
        let all = |first| Seeds::from_first(first, 2, 2).all().collect::<Vec<_>>();
        assert_eq!(all(0), [0, 1, 2, 3]);
        assert_eq!(all(100), [0, 1, 102, 103]);
        assert_eq!(all(u64::MAX), [0, 1, u64::MAX - 2, u64::MAX - 1]);
    }

    #[test]
    fn seeds_are_given_as_a_count_or_a_range() {
        assert_eq!((parse_range("3"), parse_range("7..9")), (0..3, 7..9));
    }

    #[test]
    #[should_panic(expected = "QUORATE_SEEDS must be a count or a range")]
    fn an_empty_range_is_rejected() {
        parse_range("7..7");
    }

    #[test]
    #[should_panic(expected = "QUORATE_SEED must be a decimal number")]
    fn a_malformed_seed_is_rejected() {
        parse_seed("0x10");
    }
}
