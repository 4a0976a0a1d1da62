//! [`Outline`]: a summary of bounded size of many changes. It divides them into blocks, and has the lowest and the
//! highest key of each. The hub uses it to find the watchers that may want some of the changes, and a cursor to skip
//! the blocks that its watcher does not want.

use std::ops::Range;
use std::sync::Arc;

use super::matcher::Scope;
use crate::store::bulk_delete::Census;
use crate::store::chain::Place;
use crate::types::Event;

/// At this number, blocks are merged in pairs.
const MAX_BLOCKS: usize = 1024;
/// The changes in a block before the first merge.
const BLOCK_CHANGES: usize = 64;
/// Longer keys are truncated.
const KEY_BYTES: usize = 128;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Outline {
    blocks: Vec<Block>,
    merges: u32,
    /// The number of changes in the last block.
    filled: usize,
    /// If the outline is incomplete, the first change that has yet to be read from the store.
    pub(super) unread: Option<Place>,
}

/// The changes from `first` up to the next block.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Block {
    first: Place,
    low: Vec<u8>,
    high: Vec<u8>,
}

fn truncated(key: &[u8]) -> &[u8] {
    &key[..key.len().min(KEY_BYTES)]
}

fn begins_after(scope: &Scope, high: &[u8]) -> bool {
    let (Scope::Key(start) | Scope::Range(start, _)) = scope;
    truncated(start) > high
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
        let (low, high) = (truncated(low), truncated(high));
        // Different revisions usually have distant keys, so they share a block only if blocks are scarce.
        let is_scarce = self.blocks.len() >= MAX_BLOCKS / 4 * 3;
        if let Some(last) = self.blocks.last_mut()
            && self.filled < BLOCK_CHANGES << self.merges
            && (last.first.0 == first.0 || is_scarce)
        {
            last.include(low, high);
            self.filled += count;
            return;
        }
        if self.blocks.len() == MAX_BLOCKS {
            let mut blocks = std::mem::take(&mut self.blocks).into_iter();
            while let Some((mut block, next)) = blocks.next().zip(blocks.next()) {
                block.include(&next.low, &next.high);
                self.blocks.push(block);
            }
            self.merges += 1;
        }
        let (low, high) = (low.to_vec(), high.to_vec());
        self.blocks.push(Block { first, low, high });
        self.filled = count;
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

    /// Returns a quick test of whether a scope may contain a changed key.
    pub(super) fn matcher(&self) -> impl Fn(&Scope) -> bool {
        let mut ranges: Vec<_> = self
            .blocks
            .iter()
            .map(|block| (&block.low[..], &block.high[..]))
            .collect();
        ranges.sort_unstable();
        for at in 1..ranges.len() {
            ranges[at].1 = ranges[at].1.max(ranges[at - 1].1);
        }
        move |scope| {
            let first = ranges.partition_point(|(_, high)| begins_after(scope, high));
            ranges.get(first).is_some_and(|(low, _)| !ends_before(scope, low))
        }
    }
}
