//! Searches for a linearization of the calls on one key. It uses only the requests, the answers and their
//! times. It knows no revisions, terms or logs, so it shares no assumption with the checks that do.
//!
//! The algorithm is Wing and Gong's. As Lowe proposed, it remembers each set of placed calls together with
//! the value that they leave.

use std::collections::HashSet;
use std::hash::Hash;

/// What a call did to its key, as far as its client knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op<V> {
    /// Read a value, or that the key was absent.
    Read(Option<V>),
    /// Wrote a value.
    Write(V),
    /// Deleted the key.
    Delete {
        /// Whether the key existed, if the answer says that.
        existed: Option<bool>,
    },
    /// Wrote a value because the key had the expected one.
    Swap {
        /// The expected value.
        expected: Option<V>,
        /// What was written.
        new: V,
    },
}

/// One call on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call<V> {
    /// When it began.
    pub begin: u64,
    /// When it ended. A call without an end may have taken effect at any time after its beginning, or never.
    pub end: Option<u64>,
    /// What it did.
    pub op: Op<V>,
}

impl<V: Clone + Eq> Op<V> {
    /// The key's value afterwards; `None` if the call is impossible with `value`.
    fn apply(&self, value: &Option<V>) -> Option<Option<V>> {
        match self {
            Op::Read(seen) => (seen == value).then(|| value.clone()),
            Op::Write(new) => Some(Some(new.clone())),
            Op::Delete { existed } => existed
                .is_none_or(|existed| existed == value.is_some())
                .then_some(None),
            Op::Swap { expected, new } => (expected == value).then(|| Some(new.clone())),
        }
    }
}

/// Whether some order of these calls, on a key that begins absent, explains all answers. `None` if the search
/// needs more than `patience` steps.
pub fn is_linearizable<V: Clone + Eq + Hash>(calls: &[Call<V>], patience: usize) -> Option<bool> {
    let mut calls: Vec<&Call<V>> = calls.iter().collect();
    calls.sort_by_key(|call| call.begin);
    let mut tried = HashSet::new();
    // One bit for each placed call.
    let mut open = vec![(vec![0_u64; calls.len().div_ceil(64)], None)];
    while let Some((placed, value)) = open.pop() {
        let is_left = |number: &usize| placed[number / 64] >> (number % 64) & 1 == 0;
        let left: Vec<usize> = (0..calls.len()).filter(is_left).collect();
        let Some(first_end) = left.iter().filter_map(|number| calls[*number].end).min() else {
            return Some(true);
        };
        if !tried.insert((placed.clone(), value.clone())) {
            continue;
        }
        if tried.len() > patience {
            return None;
        }
        let mut endless: Vec<&Op<V>> = Vec::new();
        for number in left {
            let Call { begin, end, op } = calls[number];
            if *begin > first_end {
                break;
            }
            let Some(after) = op.apply(&value) else { continue };
            if end.is_none() {
                // A call without an end need not be placed where it changes nothing. Of equal ones only one
                // need be tried.
                if after == value || endless.contains(&op) {
                    continue;
                }
                endless.push(op);
            }
            let mut placed = placed.clone();
            placed[number / 64] |= 1 << (number % 64);
            open.push((placed, after));
        }
    }
    Some(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(begin: u64, end: u64, op: Op<&'static str>) -> Call<&'static str> {
        let end = Some(end);
        Call { begin, end, op }
    }

    fn search(calls: &[Call<&'static str>]) -> bool {
        is_linearizable(calls, usize::MAX).expect("it comes to an end")
    }

    #[test]
    fn an_answer_needs_an_earlier_or_concurrent_call() {
        let write = |value, begin, end| call(begin, end, Op::Write(value));
        let read = |value, begin| call(begin, begin + 1, Op::Read(value));
        let writes = [write("1", 1, 2), write("2", 3, 6)];
        let with = |reads: &[Call<&'static str>]| search(&[&writes[..], reads].concat());
        assert!(with(&[read(Some("1"), 4), read(Some("2"), 7)]));
        assert!(
            with(&[read(Some("2"), 4), read(Some("2"), 7)]),
            "beside the write"
        );
        assert!(!with(&[read(Some("1"), 7)]), "stale");
        assert!(!with(&[read(Some("2"), 4), read(Some("1"), 7)]), "back in time");
        assert!(!with(&[read(None, 7)]), "it was there");
        assert!(!with(&[read(Some("0"), 7)]), "nobody wrote that");
        let existed = Some(true);
        assert!(with(&[call(7, 8, Op::Delete { existed }), read(None, 9)]));
        assert!(!with(&[
            call(7, 8, Op::Delete { existed }),
            call(9, 10, Op::Delete { existed })
        ]));
        let swap = |expected| call(7, 8, Op::Swap { expected, new: "3" });
        assert!(with(&[swap(Some("2")), read(Some("3"), 9)]) && !with(&[swap(None)]));
    }

    #[test]
    fn long_histories_are_searched_to_their_end() {
        let mut calls = vec![call(0, 1, Op::Write("1"))];
        calls.extend((1..1000).map(|n| call(2 * n, 2 * n + 1, Op::Read(Some("1")))));
        assert!(search(&calls));
        calls.push(call(2000, 2001, Op::Read(None)));
        assert!(!search(&calls));
        let deletion = |end| Call {
            begin: 1500,
            end,
            op: Op::Delete { existed: None },
        };
        assert!(search(
            &[&calls[..750], &calls[1000..], &[deletion(None)]].concat()
        ));
        assert!(
            !search(&[&calls[..], &[deletion(Some(1990))]].concat()),
            "it was seen after that"
        );
    }
}
