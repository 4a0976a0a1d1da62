//! The counters. Each thread has its own, so that tests in parallel do not count for each other. Only the
//! numbers of the marks and the [observer](observe) are global.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Mutex, OnceLock};

use crate::record;

static NAMES: Mutex<Vec<&'static str>> = Mutex::new(Vec::new());
static OBSERVER: OnceLock<fn(&'static str)> = OnceLock::new();

thread_local! {
    static COUNTS: RefCell<Counts> = const { RefCell::new(Counts(Vec::new())) };
}

/// The counts of one thread, by the marks' numbers.
struct Counts(Vec<u64>);

/// One mark in the code.
#[derive(Debug)]
pub struct Site {
    name: &'static str,
    number: OnceLock<usize>,
}

impl Site {
    /// A mark that nobody has reached.
    pub const fn new(name: &'static str) -> Site {
        Site {
            name,
            number: OnceLock::new(),
        }
    }

    /// Counts one more hit for this thread.
    pub fn hit(&self) {
        if let Some(observer) = OBSERVER.get() {
            observer(self.name);
        }
        let number = *self.number.get_or_init(|| {
            let mut names = NAMES.lock().expect("nothing panics while it holds the names");
            names.push(self.name);
            names.len() - 1
        });
        // The counts of a thread that is ending may be gone.
        let _ = COUNTS.try_with(|counts| {
            let counts = &mut counts.borrow_mut().0;
            if counts.len() <= number {
                counts.resize(number + 1, 0);
            }
            counts[number] += 1;
            if counts[number] == 1 {
                record::append(self.name);
            }
        });
    }
}

impl Counts {
    /// Sums the counts by name. Code that is compiled for several types has several sites with one name.
    fn by_name(&self) -> BTreeMap<&'static str, u64> {
        let names = NAMES.lock().expect("nothing panics while it holds the names");
        let mut counts = BTreeMap::new();
        for (name, count) in names.iter().zip(&self.0).filter(|(_, count)| **count > 0) {
            *counts.entry(*name).or_default() += count;
        }
        counts
    }
}

/// Makes every thread call `observer` at each mark that it reaches, for a test that has its process to itself.
///
/// # Panics
/// If the process has an observer already.
pub fn observe(observer: fn(&'static str)) {
    OBSERVER.set(observer).expect("a process has one observer");
}

/// How often this thread has reached the mark `name` since it began, or since [`take`].
pub fn hits(name: &str) -> u64 {
    COUNTS.with_borrow(|counts| counts.by_name().get(name).copied().unwrap_or(0))
}

/// Returns what this thread has reached and how often, since it began or since the last call.
pub fn take() -> BTreeMap<&'static str, u64> {
    COUNTS.with_borrow_mut(|counts| {
        let taken = counts.by_name();
        counts.0.clear();
        taken
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reached;

    #[test]
    fn a_mark_counts_for_its_own_thread_and_only_while_its_condition_holds() {
        for n in 0..5 {
            reached!("marks.always");
            reached!("marks.odd", n % 2 == 1);
            reached!("marks.never", n > 5);
        }
        std::thread::spawn(|| {
            reached!("marks.elsewhere");
            assert_eq!(hits("marks.elsewhere"), 1);
        })
        .join()
        .unwrap();
        assert_eq!(take(), BTreeMap::from([("marks.always", 5), ("marks.odd", 2)]));
        assert_eq!(hits("marks.always"), 0, "taken");
    }
}
