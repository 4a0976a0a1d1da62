//! The journal in memory: blocks in the order of their revisions, of which the oldest are reduced to an [`Outline`].

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_admin::Millis;

use super::block::{Block, Record, Stamp};
use super::outline::Outline;

/// About 4 MiB, or 1.4 million records.
const MAX_BLOCKS: usize = 1024;

/// See the module. A clone shares the full blocks, so readers decode them without holding a lock.
#[derive(Clone, Debug, Default)]
pub(super) struct Log {
    dropped: Arc<Outline>,
    full: VecDeque<Arc<Block>>,
    open: Option<Block>,
}

impl Log {
    /// The last revision that has a record; 0 if there is none.
    pub fn last(&self) -> i64 {
        self.open.as_ref().map_or(0, |open| open.last)
    }

    /// Appends a record of the revisions after `after`. Revisions that have a record keep it.
    pub fn push(&mut self, after: i64, record: Record<'_>) {
        if record.last <= self.last() {
            return;
        }
        let open = self.open.get_or_insert_with(|| Block::new(after));
        if open.is_full() {
            open.seal();
            let full = std::mem::replace(open, Block::new(open.last));
            if self.full.len() == MAX_BLOCKS
                && let Some(oldest) = self.full.pop_front()
            {
                Arc::make_mut(&mut self.dropped).extend(oldest.records());
            }
            self.full.push_back(Arc::new(full));
        }
        if open.last < after {
            let (time, late) = (record.stamp.time, Some(0));
            open.push(Record {
                last: after,
                stamp: Stamp { time, late },
                user: &[],
            });
        }
        open.push(record);
    }

    /// Appends records, of which the first follows the revision `after`.
    pub fn extend<'a>(&mut self, mut after: i64, records: impl Iterator<Item = Record<'a>>) {
        for record in records {
            self.push(after, record);
            after = record.last;
        }
    }

    pub fn blocks(&self) -> impl DoubleEndedIterator<Item = &Block> {
        self.full.iter().map(|block| &**block).chain(&self.open)
    }

    /// The block that has a revision.
    pub fn block_of(&self, revision: i64) -> Option<Arc<Block>> {
        let has = |block: &Block| block.after < revision && revision <= block.last;
        match self
            .full
            .get(self.full.partition_point(|block| block.last < revision))
        {
            Some(block) => has(block).then(|| block.clone()),
            None => self.open.as_ref().filter(|open| has(open)).cloned().map(Arc::new),
        }
    }

    /// An outline of all revisions up to `last`, including those whose records were dropped.
    pub fn outline(&self, last: i64) -> Outline {
        let mut outline = Outline::clone(&self.dropped);
        outline.extend(
            self.blocks()
                .flat_map(Block::records)
                .take_while(|it| it.last <= last),
        );
        outline
    }

    /// All records, the newest first, and then the outline of those that were dropped.
    pub fn records_backward(&self) -> impl Iterator<Item = Record<'_>> {
        let records = self
            .blocks()
            .rev()
            .flat_map(|block| Vec::from_iter(block.records()).into_iter().rev());
        records.chain(self.dropped.records().rev())
    }

    /// The last revision whose time is at or before `time`. `None` if that is not known.
    pub fn revision_at(&self, time: Millis) -> Option<i64> {
        let block = self.blocks().rfind(|block| block.min_time <= time)?;
        let revision = block
            .records()
            .filter(|record| record.stamp.time <= time)
            .last()?
            .last;
        let Some(block) = self.block_of(revision + 1) else {
            return Some(revision);
        };
        let next = block.records().find(|record| record.last > revision)?;
        // A revision that was applied late may have been committed on either side of `time`.
        let is_later = next.stamp.late.is_none_or(|not_before| not_before > time);
        is_later.then_some(revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(log: &mut Log, after: i64, last: i64, time: Millis, late: Option<Millis>) {
        let (stamp, user) = (Stamp { time, late }, &[][..]);
        log.push(after, Record { last, stamp, user });
    }

    #[test]
    fn a_time_resolves_only_if_the_next_revision_is_known_to_be_later() {
        let mut log = Log::default();
        push(&mut log, 0, 5, 100, Some(0));
        push(&mut log, 5, 6, 200, None);
        push(&mut log, 6, 8, 200, None);
        push(&mut log, 8, 9, 900, Some(300));
        push(&mut log, 9, 10, 1000, None);
        // Revisions 11 and 12 have no record.
        push(&mut log, 12, 13, 2000, None);
        let resolved = [99, 100, 199, 200, 299, 300, 899, 900, 1000, 1999, 2000].map(|t| log.revision_at(t));
        let resolved = resolved.map(|revision| revision.unwrap_or(0));
        assert_eq!(resolved, [0, 5, 5, 8, 8, 0, 0, 9, 0, 0, 13]);
    }

    #[test]
    fn a_replay_does_not_replace_a_record() {
        let mut log = Log::default();
        push(&mut log, 1, 4, 100, None);
        push(&mut log, 0, 2, 900, Some(0));
        push(&mut log, 2, 6, 901, Some(0));
        let records: Vec<_> = log.blocks().flat_map(Block::records).collect();
        let records: Vec<_> = records.iter().map(|it| (it.last, it.stamp.time)).collect();
        assert_eq!(records, [(4, 100), (6, 901)]);
    }

    #[test]
    fn the_oldest_records_are_dropped() {
        let mut log = Log::default();
        let count = 1_500_000;
        for revision in 1..=count {
            push(&mut log, revision - 1, revision, revision as Millis, None);
        }
        assert_eq!(log.blocks().count(), MAX_BLOCKS + 1);
        assert!(log.block_of(1).is_none() && log.revision_at(1).is_none());
        assert_eq!(
            log.records_backward().last().map(|it| it.last),
            Some(1),
            "the outline remains"
        );
        let first = log.blocks().next().expect("a block");
        assert!(count - first.after > 1_300_000, "the manual states this capacity");
        for revision in [first.after + 1, first.last, first.last + 1, count] {
            assert_eq!(log.revision_at(revision as Millis), Some(revision));
        }
    }
}
