//! A sorted map whose clones share their entries.
//!
//! A reader on another thread holds the memory table as it was, so the next write needs a copy. The entries are kept
//! in small sorted chunks. A clone copies only the pointers to these, and a write then copies the one that it changes.

use std::borrow::Borrow;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

/// The maximum number of entries in a chunk.
const CHUNK: usize = 64;

type Chunk<K, V> = Arc<Vec<(K, V)>>;

/// See the module. Its methods are those of `BTreeMap`.
#[derive(Clone, Debug)]
pub(crate) struct ChunkedMap<K, V> {
    /// In key order. None is empty.
    chunks: Vec<Chunk<K, V>>,
    /// The highest key of each chunk but the last. A search through the chunks themselves would take two more cache
    /// misses in each step. `None` instead of empty, which saves small maps an allocation.
    bounds: Option<Arc<Vec<K>>>,
    len: usize,
}

impl<K, V> Default for ChunkedMap<K, V> {
    fn default() -> Self {
        ChunkedMap {
            chunks: Vec::new(),
            bounds: None,
            len: 0,
        }
    }
}

impl<K: Ord + Clone, V: Clone> ChunkedMap<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) fn first_key(&self) -> Option<&K> {
        Some(&self.chunks.first()?.first()?.0)
    }

    pub(crate) fn last_key(&self) -> Option<&K> {
        Some(&self.chunks.last()?.last()?.0)
    }

    /// The chunk of the first key for which `is_before` is false, and its index there.
    fn partition_point(&self, is_before: impl Fn(&K) -> bool) -> (usize, usize) {
        // Changes are appended, so this is the most common result.
        if self.last_key().is_none_or(&is_before) {
            return (self.chunks.len(), 0);
        }
        let bounds = self.bounds.as_ref();
        let chunk = bounds.map_or(0, |bounds| bounds.partition_point(&is_before));
        (
            chunk,
            self.chunks[chunk].partition_point(|(key, _)| is_before(key)),
        )
    }

    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        let (chunk, index) = self.partition_point(|other| other < key);
        let (found, value) = &self.chunks.get(chunk)?[index];
        (found == key).then_some(value)
    }

    /// The highest key that is not after this one.
    pub(crate) fn floor_key(&self, key: &K) -> Option<&K> {
        match self.partition_point(|other| other <= key) {
            (chunk, 0) => Some(&self.chunks[..chunk].last()?.last()?.0),
            (chunk, index) => Some(&self.chunks[chunk][index - 1].0),
        }
    }

    pub(crate) fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    pub(crate) fn insert(&mut self, key: K, value: V) {
        let (chunk, index) = self.partition_point(|other| *other < key);
        match self.chunks.get_mut(chunk).map(Arc::make_mut) {
            Some(entries) if entries[index].0 == key => return entries[index].1 = value,
            Some(entries) if entries.len() == CHUNK => {
                let upper = entries.split_off(CHUNK / 2);
                self.insert_chunk(chunk + 1, upper);
                return self.insert(key, value);
            }
            Some(entries) => entries.insert(index, (key, value)),
            None => match self.chunks.last_mut() {
                Some(last) if last.len() < CHUNK => Arc::make_mut(last).push((key, value)),
                _ => self.insert_chunk(chunk, vec![(key, value)]),
            },
        }
        self.len += 1;
    }

    /// Adds a last chunk, or the upper part of the one before `at`.
    fn insert_chunk(&mut self, at: usize, entries: Vec<(K, V)>) {
        if let Some((bound, _)) = self.chunks[..at].last().and_then(|before| before.last()) {
            Arc::make_mut(self.bounds.get_or_insert_default()).insert(at - 1, bound.clone());
        }
        self.chunks.insert(at, Arc::new(entries));
    }

    pub(crate) fn iter(&self) -> Range<'_, K, V> {
        self.range::<K, _>(..)
    }

    pub(crate) fn range<Q: Ord + ?Sized, B: RangeBounds<Q>>(&self, bounds: B) -> Range<'_, K, V>
    where
        K: Borrow<Q>,
    {
        let before = |bound: &Q| self.partition_point(|key| key.borrow() < bound);
        let after = |bound: &Q| self.partition_point(|key| key.borrow() <= bound);
        Range {
            chunks: &self.chunks,
            next: match bounds.start_bound() {
                Bound::Included(start) => before(start),
                Bound::Excluded(start) => after(start),
                Bound::Unbounded => (0, 0),
            },
            end: match bounds.end_bound() {
                Bound::Included(end) => after(end),
                Bound::Excluded(end) => before(end),
                Bound::Unbounded => (self.chunks.len(), 0),
            },
        }
    }
}

impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for ChunkedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = ChunkedMap::default();
        entries
            .into_iter()
            .for_each(|(key, value)| map.insert(key, value));
        map
    }
}

/// Entries in key order.
pub(crate) struct Range<'a, K, V> {
    chunks: &'a [Chunk<K, V>],
    next: (usize, usize),
    end: (usize, usize),
}

impl<'a, K, V> Iterator for Range<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        if self.next >= self.end {
            return None;
        }
        let (chunk, index) = self.next;
        let entries = &self.chunks[chunk];
        self.next = if index + 1 < entries.len() {
            (chunk, index + 1)
        } else {
            (chunk + 1, 0)
        };
        let (key, value) = &entries[index];
        Some((key, value))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_and_its_earlier_clones_read_like_a_btree_map(
            ascending in 0..200u16,
            keys in prop::collection::vec(0..500u16, 0..600),
            (start, length) in (0..500u16, 1..300u16),
        ) {
            let (mut map, mut model, mut clones) = (ChunkedMap::default(), BTreeMap::new(), Vec::new());
            for (step, key) in (0..ascending).map(|key| 2 * key).chain(keys).enumerate() {
                if step % 97 == 0 {
                    clones.push((map.clone(), model.clone()));
                }
                prop_assert_eq!(map.floor_key(&key), model.range(..=key).next_back().map(|(key, _)| key));
                prop_assert_eq!(map.get(&key).copied(), model.insert(key, step));
                map.insert(key, step);
            }
            clones.push((map, model));
            let bounds = |key| [Bound::Included(key), Bound::Excluded(key), Bound::Unbounded];
            for (map, model) in clones {
                prop_assert_eq!(map.len(), model.len());
                prop_assert_eq!((map.first_key(), map.last_key()), (model.keys().next(), model.keys().next_back()));
                for start_bound in bounds(start) {
                    for end_bound in bounds(start + length) {
                        prop_assert!(map.range((start_bound, end_bound)).eq(model.range((start_bound, end_bound))));
                    }
                }
            }
        }
    }

    #[test]
    fn a_write_beside_a_reader_copies_one_chunk() {
        let value = Arc::new(());
        let mut map: ChunkedMap<_, _> = (0..10_000).map(|key| (2 * key, value.clone())).collect();
        let (before, _reader) = (Arc::strong_count(&value), map.clone());
        map.insert(5001, Arc::new(()));
        assert_eq!(Arc::strong_count(&value), before + CHUNK);
    }
}
