//! [`Outline`]: a summary of bounded size of many changes. It divides them into blocks, and has the lowest and the
//! highest key of each. The hub uses it to find the watchers that may want some of the changes, and a cursor to skip
//! the blocks that its watcher does not want.

use std::ops::Range;
use std::sync::Arc;

use super::matcher::{Bounds, Scope};
use crate::store::bulk_delete::Census;
use crate::store::chain::Place;
use crate::types::Event;

/// At this number, blocks are merged in pairs.
const MAX_BLOCKS: usize = 1024;
/// The changes in a block before the first merge.
const BLOCK_CHANGES: usize = 64;
/// They are also merged when their keys have this many bytes.
const MAX_BYTES: usize = 256 << 10;
/// A block keeps this many bytes of its keys beyond their common prefix.
const DISTINCT_BYTES: usize = 64;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Outline {
    blocks: Vec<Block>,
    /// The bytes of the keys of all blocks but the last.
    bytes: usize,
    merges: u32,
    /// The number of changes in the last block.
    filled: usize,
    /// If the outline is incomplete, the first change that has yet to be read from the store.
    pub(super) unread: Option<Place>,
}

/// The changes from `first` up to the next block. None of their keys is below `low` or above `high`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Block {
    first: Place,
    low: Vec<u8>,
    high: Vec<u8>,
}

fn begins_after(scope: &Scope, high: &[u8]) -> bool {
    **scope.first() > *high
}

fn ends_before(scope: &Scope, low: &[u8]) -> bool {
    match scope {
        Scope::Key(key) => **key < *low,
        Scope::Range(_, end) => end.as_ref().is_some_and(|end| **end <= *low),
    }
}

impl Block {
    fn include(&mut self, low: &[u8], high: &[u8]) {
        if *low < *self.low {
            low.clone_into(&mut self.low);
        }
        if *high > *self.high {
            high.clone_into(&mut self.high);
        }
    }

    /// Replaces long keys with shorter bounds that are about as selective. Returns their size.
    fn shorten(&mut self) -> usize {
        let common = self.low.iter().zip(&self.high).take_while(|(a, b)| a == b);
        let length = common.count() + DISTINCT_BYTES;
        self.low.truncate(length);
        if self.high.len() > length
            && let Some(last) = self.high[..length].iter().rposition(|byte| *byte < u8::MAX)
        {
            self.high.truncate(last + 1);
            self.high[last] += 1;
        }
        self.low.shrink_to_fit();
        self.high.shrink_to_fit();
        self.low.len() + self.high.len()
    }
}

impl Outline {
    pub(crate) fn of(events: &[Arc<Event>]) -> Outline {
        let mut outline = Outline::default();
        events
            .iter()
            .for_each(|event| outline.add((event.kv.mod_revision, event.sub), &event.kv.key));
        outline
    }

    /// An outline of a revision that its cursors have yet to read.
    pub(super) fn unread(revision: i64) -> Outline {
        Outline {
            unread: Some((revision, 0)),
            ..Outline::default()
        }
    }

    /// Adds the next change.
    pub(crate) fn add(&mut self, place: Place, key: &[u8]) {
        self.add_many(place, key, key, 1);
    }

    /// Adds the changes of a bulk delete, whose keys are in order.
    pub(crate) fn add_deletions(&mut self, (main, sub): Place, keys: &Census) {
        let (mut low, mut first) = (keys.start(), 0);
        for number in (0..keys.count).step_by(BLOCK_CHANGES) {
            let (key, next) = keys.before_number(number);
            if *next > first {
                self.add_many((main, sub + first), low, key, (next - first) as usize);
                (low, first) = (key, *next);
            }
        }
        self.add_many(
            (main, sub + first),
            low,
            keys.last_key(),
            (keys.count - first) as usize,
        );
    }

    /// Adds the next changes, whose keys are from `low` through `high`.
    pub(crate) fn add_many(&mut self, first: Place, low: &[u8], high: &[u8], count: usize) {
        // Different revisions usually have distant keys, so they share a block only if blocks are scarce.
        let is_scarce = self.blocks.len() >= MAX_BLOCKS / 4 * 3 || self.bytes >= MAX_BYTES / 4 * 3;
        if let Some(last) = self.blocks.last_mut()
            && self.filled < BLOCK_CHANGES.saturating_mul(2_usize.saturating_pow(self.merges))
            && (last.first.0 == first.0 || is_scarce)
        {
            last.include(low, high);
            self.filled += count;
            return;
        }
        self.bytes += self.blocks.last_mut().map_or(0, Block::shorten);
        while self.blocks.len() == MAX_BLOCKS || self.bytes > MAX_BYTES && self.blocks.len() > 1 {
            self.merge();
        }
        let (low, high) = (low.to_vec(), high.to_vec());
        self.blocks.push(Block { first, low, high });
        self.filled = count;
    }

    fn merge(&mut self) {
        let mut blocks = std::mem::take(&mut self.blocks).into_iter();
        (self.bytes, self.merges) = (0, self.merges.saturating_add(1));
        while let Some(mut block) = blocks.next() {
            if let Some(next) = blocks.next() {
                block.include(&next.low, &next.high);
            }
            self.bytes += block.shorten();
            self.blocks.push(block);
        }
    }

    /// The first part of `places` that may have keys of `scope`.
    pub(super) fn next_run(&self, scope: &Scope, places: Range<Place>) -> Option<Range<Place>> {
        let overlaps = |block: &&Block| !begins_after(scope, &block.high) && !ends_before(scope, &block.low);
        let after = self.blocks.partition_point(|block| block.first <= places.start);
        let mut blocks = self.blocks[after.saturating_sub(1)..].iter();
        let start = blocks.find(overlaps)?.first.max(places.start);
        let end = blocks
            .find(|block| !overlaps(block))
            .map_or(places.end, |block| block.first.min(places.end));
        (start < end).then_some(start..end)
    }

    /// Sorted, disjoint ranges that contain all changed keys.
    pub(super) fn bounds(&self) -> Vec<Bounds<'_>> {
        let mut ranges = Vec::from_iter(self.blocks.iter().map(|block| (&block.low[..], &block.high[..])));
        ranges.sort_unstable();
        ranges.dedup_by(|next, kept| {
            let overlaps = next.0 <= kept.1;
            if overlaps {
                kept.1 = kept.1.max(next.1);
            }
            overlaps
        });
        ranges
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn covers(outline: &Outline, key: &[u8]) -> bool {
        outline
            .bounds()
            .iter()
            .any(|(low, high)| (*low..=*high).contains(&key))
    }

    #[test]
    fn a_key_is_found_among_few_changes_wherever_long_keys_differ() {
        const KEYS: u32 = 20_000;
        for (before, after) in [
            (0, 0),
            (120, 0),
            (130, 0),
            (1000, 0),
            (0, 60),
            (0, 70),
            (130, 5000),
        ] {
            for filler in [b'p', u8::MAX] {
                let key =
                    |n: u32| [vec![filler; before], n.to_be_bytes().into(), vec![filler; after]].concat();
                let mut outline = Outline::default();
                (0..KEYS).for_each(|n| outline.add((1, n), &key(n)));
                let bytes = outline
                    .blocks
                    .iter()
                    .map(|block| block.low.len() + block.high.len());
                assert!(bytes.sum::<usize>() <= MAX_BYTES + 2 * key(0).len());
                for n in (0..KEYS).step_by(97).chain([63, 64, KEYS - 1]) {
                    let scope = Scope::Key(key(n).into());
                    assert!(covers(&outline, &key(n)));
                    let run = outline.next_run(&scope, (1, 0)..(1, KEYS)).unwrap();
                    assert!(run.contains(&(1, n)), "{before}, {after}: {n} is not in {run:?}");
                    assert!(run.end.1 - run.start.1 <= 512, "{before}, {after}: {run:?}");
                }
            }
        }
    }

    #[test]
    fn keys_that_are_larger_than_an_outline_are_found() {
        let key = |n: u8| vec![n; MAX_BYTES];
        let mut outline = Outline::default();
        (0..200).for_each(|n| outline.add((n.into(), 0), &key(n)));
        assert!(outline.bytes <= MAX_BYTES);
        assert!((0..200).all(|n| covers(&outline, &key(n))));
    }
}
