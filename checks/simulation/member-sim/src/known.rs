//! Reads `checks/known-failures.txt`, and judges a result by it.

use std::path::Path;

const FILE: &str = "known-failures.txt";
/// Stands for the cause in a suggested line, and is not accepted as one.
const NO_CAUSE: &str = "CAUSE";

/// One line of the list.
#[derive(Debug)]
pub struct Entry {
    /// A campaign, or another check that reads the list.
    pub check: String,
    /// A seed, or `*` for all.
    pub case: String,
    failure: String,
}

impl Entry {
    fn covers(&self, check: &str, case: &str) -> bool {
        self.check == check && (self.case == "*" || self.case == case)
    }
}

/// The cases that must fail.
#[derive(Debug)]
pub struct KnownFailures(pub Vec<Entry>);

impl KnownFailures {
    /// Reads the list at run time, so that a new line needs no build.
    ///
    /// # Panics
    /// If it is missing or malformed.
    pub fn read() -> KnownFailures {
        let mut dirs = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
        let text = dirs.find_map(|dir| std::fs::read_to_string(dir.join(FILE)).ok());
        KnownFailures::parse(&text.unwrap_or_else(|| panic!("cannot read checks/{FILE}")))
    }

    fn parse(text: &str) -> KnownFailures {
        let lines = text
            .lines()
            .filter(|line| !line.is_empty() && !line.starts_with('#'));
        let entry = |line: &str| match Vec::from_iter(line.split('|').map(str::trim))[..] {
            [check, case, failure, cause] if !failure.is_empty() && !["", NO_CAUSE].contains(&cause) => {
                Entry {
                    check: check.into(),
                    case: case.into(),
                    failure: failure.into(),
                }
            }
            _ => panic!("checks/{FILE}: expected `check | case | failure | cause`: {line}"),
        };
        let entries = Vec::from_iter(lines.map(entry));
        for it in &entries {
            let count = entries.iter().filter(|by| by.covers(&it.check, &it.case)).count();
            assert!(count == 1, "checks/{FILE} lists a case twice: {it:?}");
        }
        KnownFailures(entries)
    }

    /// The error says how the list would have to change.
    pub(crate) fn judge(&self, check: &str, seed: u64, failure: Option<&str>) -> Result<(), String> {
        let is_case = |entry: &&Entry| entry.covers(check, &seed.to_string());
        let failure = failure.map(|text| text.replace(['|', '\n'], " "));
        match (self.0.iter().find(is_case), failure) {
            (None, None) => Ok(()),
            (Some(entry), Some(failure)) if failure.contains(&entry.failure) => Ok(()),
            (Some(_), None) => Err(format!(
                "it passes, but checks/{FILE} lists it. Remove the line if its cause is fixed; otherwise list a case \
                 that still shows it"
            )),
            (entry, Some(failure)) => Err(format!(
                "fix the failure, or {} checks/{FILE}:\n{check} | {seed} | {failure} | {NO_CAUSE}",
                entry.map_or("add it to", |_| "replace the different one in")
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listed_case_must_fail_as_listed_and_any_other_must_pass() {
        let known = KnownFailures::parse("# comment\n\na | 1 | lags | why\nb | * | lost | why");
        for (check, seed, expected) in [("a", 1, Some("n1 lags")), ("a", 2, None), ("b", 1, Some("lost"))] {
            for failure in [None, Some("n1 lags"), Some("lost")] {
                assert_eq!(known.judge(check, seed, failure).is_ok(), failure == expected);
            }
        }
    }

    #[test]
    fn a_case_is_listed_only_once() {
        for (first, second) in [("1", "1"), ("1", "*"), ("*", "1"), ("*", "*")] {
            let text = format!("a | {first} | lags | why\na | {second} | lost | why");
            assert!(std::panic::catch_unwind(|| KnownFailures::parse(&text)).is_err());
        }
    }

    #[test]
    fn the_suggested_line_works_once_it_has_a_cause() {
        let failure = Some("one | two\nthree");
        let advice = KnownFailures::parse("").judge("a", 1, failure).unwrap_err();
        let line = advice.lines().last().unwrap();
        assert!(std::panic::catch_unwind(|| KnownFailures::parse(line)).is_err());
        let known = KnownFailures::parse(&line.replace(NO_CAUSE, "why"));
        assert_eq!(known.judge("a", 1, failure), Ok(()));
    }
}
