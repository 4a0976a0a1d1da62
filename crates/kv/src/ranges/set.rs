//! [`RangeSet`]: the keys in a union of ranges. A transaction may have tens of thousands of puts and as many
//! deletes. So each put is looked up here and not compared with every delete.
//! [`interval`](crate::ranges::interval) says how etcd names ranges.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// A union of ranges. Each range contains its first key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RangeSet<K> {
    /// Disjoint ranges by their first keys.
    ranges: BTreeMap<K, End<K>>,
}

/// The end of a range. Among ranges with the same start, a greater end means a longer range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum End<K> {
    /// The key at the end, and whether the range contains it.
    At(K, bool),
    /// The range contains all later keys.
    Open,
}

impl<K> End<K> {
    fn of(end: Bound<K>) -> End<K> {
        match end {
            Bound::Included(key) => End::At(key, true),
            Bound::Excluded(key) => End::At(key, false),
            Bound::Unbounded => End::Open,
        }
    }
}

impl<K> Default for RangeSet<K> {
    fn default() -> RangeSet<K> {
        RangeSet {
            ranges: BTreeMap::new(),
        }
    }
}

impl<K: Ord + Clone> RangeSet<K> {
    /// Adds the keys from `start` to `end`. There are none if `end` is before `start`.
    pub(crate) fn add(&mut self, start: K, end: Bound<K>) {
        self.merge(start, End::of(end));
    }

    /// Adds all ranges of another set.
    pub(crate) fn extend(&mut self, mut other: RangeSet<K>) {
        // The smaller set moves, so each range moves a logarithmic number of times at any depth of nesting.
        if self.ranges.len() < other.ranges.len() {
            std::mem::swap(self, &mut other);
        }
        for (start, end) in other.ranges {
            self.merge(start, end);
        }
    }

    /// The ranges in order, each with its first key and its end.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, Bound<&K>)> {
        self.ranges.iter().map(|(start, end)| match end {
            End::At(end, true) => (start, Bound::Included(end)),
            End::At(end, false) => (start, Bound::Excluded(end)),
            End::Open => (start, Bound::Unbounded),
        })
    }

    /// The end of the range that contains `key`; `None` if none does.
    pub(crate) fn end_around(&self, key: &K) -> Option<Bound<K>> {
        let (_, last) = self.ranges.range(..=key).next_back()?;
        let end = match last {
            End::At(end, true) => Bound::Included(end.clone()),
            End::At(end, false) => Bound::Excluded(end.clone()),
            End::Open => Bound::Unbounded,
        };
        (*last >= End::At(key.clone(), true)).then_some(end)
    }

    /// Whether the set contains all keys from `start` to `end`. It must contain `start` even if that range is
    /// empty.
    pub(crate) fn covers(&self, start: &K, end: Bound<K>) -> bool {
        let before = self.ranges.range(..=start).next_back();
        before.is_some_and(|(_, last)| *last >= End::At(start.clone(), true) && *last >= End::of(end))
    }

    fn merge(&mut self, mut start: K, mut end: End<K>) {
        if end < End::At(start.clone(), true) {
            return;
        }
        if let Some((first, other_end)) = self.ranges.range(..=&start).next_back()
            && *other_end >= End::At(start.clone(), false)
        {
            (start, end) = (first.clone(), end.max(other_end.clone()));
        }
        while let Some((next, other_end)) = self.after(&start)
            && End::At(next.clone(), false) <= end
        {
            end = end.max(other_end);
            self.ranges.remove(&next);
        }
        self.ranges.insert(start, end);
    }

    /// The first range that begins after `start`.
    fn after(&self, start: &K) -> Option<(K, End<K>)> {
        let mut later = self.ranges.range((Bound::Excluded(start), Bound::Unbounded));
        later.next().map(|(start, end)| (start.clone(), end.clone()))
    }
}

impl<K: Ord + Copy> RangeSet<K> {
    /// Whether a range contains `key`.
    pub(crate) fn contains(&self, key: K) -> bool {
        let before = self.ranges.range(..=key).next_back();
        before.is_some_and(|(_, end)| *end >= End::At(key, true))
    }

    /// Whether a range contains one of the keys. It looks up each key or each range, whichever are fewer.
    pub(crate) fn contains_any(&self, keys: &BTreeSet<K>) -> bool {
        if keys.len() <= self.ranges.len() {
            return keys.iter().any(|key| self.contains(*key));
        }
        self.ranges.iter().any(|(start, end)| {
            let first = keys.range(*start..).next();
            first.is_some_and(|key| *end >= End::At(*key, true))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::cmp::Ordering;

    use proptest::prelude::*;

    use super::*;

    thread_local! {
        static COMPARED: Cell<u64> = const { Cell::new(0) };
    }

    /// A key that counts how often keys are compared.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    struct Counted(u32);

    impl Ord for Counted {
        fn cmp(&self, other: &Counted) -> Ordering {
            COMPARED.set(COMPARED.get() + 1);
            self.0.cmp(&other.0)
        }
    }

    impl PartialOrd for Counted {
        fn partial_cmp(&self, other: &Counted) -> Option<Ordering> {
            Some(self.cmp(other))
        }
    }

    fn end() -> impl Strategy<Value = Bound<u32>> {
        prop_oneof![
            8 => (0u32..40).prop_map(Bound::Included),
            8 => (0u32..40).prop_map(Bound::Excluded),
            1 => Just(Bound::Unbounded),
        ]
    }

    proptest! {
        #[test]
        fn a_set_contains_the_keys_of_its_ranges(
            ranges in prop::collection::vec((0u32..40, end(), any::<bool>()), 0..12),
            keys in prop::collection::btree_set(0u32..42, 0..12),
        ) {
            let (mut set, mut other) = (RangeSet::default(), RangeSet::default());
            for (start, end, here) in &ranges {
                if *here { &mut set } else { &mut other }.add(*start, *end);
            }
            set.extend(other);
            let contains = |key: u32| {
                ranges.iter().any(|(start, end, _)| key >= *start && match *end {
                    Bound::Included(end) => key <= end,
                    Bound::Excluded(end) => key < end,
                    Bound::Unbounded => true,
                })
            };
            for key in 0..42 {
                prop_assert_eq!(set.contains(key), contains(key), "key {} in {:?}", key, set);
                prop_assert_eq!(set.covers(&key, Bound::Included(key)), contains(key), "key {} in {:?}", key, set);
            }
            prop_assert_eq!(set.contains_any(&keys), keys.iter().any(|key| contains(*key)), "{:?}", set);
        }
    }

    #[test]
    fn each_key_takes_one_look_up() {
        const N: u32 = 10_000;
        let mut set = RangeSet::default();
        for n in 0..N {
            set.add(Counted(4 * n), Bound::Excluded(Counted(4 * n + 2)));
        }
        for n in 0..N {
            assert!(set.contains(Counted(4 * n + 1)) && !set.contains(Counted(4 * n + 3)));
        }
        let between: BTreeSet<Counted> = (0..2 * N).map(|n| Counted((2 * n) | 3)).collect();
        assert!(!set.contains_any(&between));
        // Ranges with the same start become one.
        for n in 0..N {
            set.add(Counted(0), Bound::Included(Counted(n)));
        }
        let compared = COMPARED.get();
        assert!(compared < 200 * u64::from(N), "{compared} comparisons");
    }
}
