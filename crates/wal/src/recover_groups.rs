//! Replays the records of the groups other than 0, and the floor records.
//!
//! Segments are removed from the front, so replay may meet a group in the middle of its history. Such a group
//! is *partial* until its next base record, which says what its log holds, or until its removal. If neither
//! follows, or if entries that replay never saw are still in the log at the end, a segment is missing.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_base::{GroupId, Index};
use quorate_marks::reached;

use crate::entries::{Entries, Extent, INDEX_OUT_OF_RANGE};
use crate::groups::{Group, Groups};
use crate::record::{Record, SharedRecord};

const FLOOR_OUT_OF_RANGE: &str = "a floor record that is out of range";
const NO_FLOOR: &str = "a record of a group precedes the first floor record";
const NO_LOG: &str = "a record of a group that has no log";
const MISMATCH: &str = "a group's base record does not match its preceding records";

/// What is known about a group without a base record.
#[derive(Debug)]
enum Partial {
    /// No entry was seen, so its last index is unknown.
    NoEntry,
    /// Its last index is exact. Its start may be later than this says.
    Tail(Entries),
    /// It was removed, so only its creation can follow.
    Removed,
}

/// The groups after the records replayed so far.
#[derive(Debug)]
pub(crate) struct GroupReplay {
    pub groups: Groups,
    /// The newest floor record.
    pub floor: Option<u64>,
    partial: BTreeMap<GroupId, Partial>,
    /// The oldest segment that exists.
    first_segment: u64,
}

impl GroupReplay {
    pub(crate) fn new(first_segment: u64) -> GroupReplay {
        GroupReplay {
            groups: Groups::default(),
            floor: None,
            partial: BTreeMap::new(),
            first_segment,
        }
    }

    /// Applies a record at `offset` of `segment`.
    pub(crate) fn apply(
        &mut self,
        record: SharedRecord,
        segment: u64,
        offset: u32,
    ) -> Result<(), &'static str> {
        match record {
            SharedRecord::Floor { segment: floor } => {
                if floor > segment || Some(floor) < self.floor {
                    return Err(FLOOR_OUT_OF_RANGE);
                }
                self.floor = Some(floor);
                Ok(())
            }
            _ if self.floor.is_none() => Err(NO_FLOOR),
            SharedRecord::Base {
                group,
                start,
                last,
                label,
            } => self.base(group, Extent { start, last }, &label, segment),
            SharedRecord::Record { group, record } => {
                let known = self
                    .groups
                    .update(group, |log| log.apply(&record, segment, offset));
                known.unwrap_or_else(|| self.partial_record(group, &record, segment, offset))
            }
            SharedRecord::Remove { group } => {
                if self.groups.get(group).is_none() {
                    reached!("wal.groups.partial_removed");
                    self.check_may_be_partial(group)?;
                }
                self.groups.remove(group);
                self.partial.insert(group, Partial::Removed);
                Ok(())
            }
        }
    }

    /// Whether the base record of a group without a log can be in a removed segment.
    fn check_may_be_partial(&self, id: GroupId) -> Result<(), &'static str> {
        if self.first_segment == 1 || matches!(self.partial.get(&id), Some(Partial::Removed)) {
            return Err(NO_LOG);
        }
        Ok(())
    }

    fn partial_record(
        &mut self,
        id: GroupId,
        record: &Record,
        segment: u64,
        offset: u32,
    ) -> Result<(), &'static str> {
        self.check_may_be_partial(id)?;
        let partial = self.partial.entry(id).or_insert(Partial::NoEntry);
        if let (Partial::NoEntry, Record::Entry { index, .. }) = (&*partial, record) {
            let last = Index(index.0.checked_sub(1).ok_or(INDEX_OUT_OF_RANGE)?);
            let start = Index::ZERO;
            *partial = Partial::Tail(Entries::unseen(Extent { start, last }));
        }
        // Marks and states need not be kept: the base record is followed by the newest of each.
        match partial {
            Partial::Tail(entries) => entries.apply(record, segment, offset),
            Partial::NoEntry | Partial::Removed => Ok(()),
        }
    }

    fn base(&mut self, id: GroupId, extent: Extent, label: &[u8], segment: u64) -> Result<(), &'static str> {
        if extent.last < extent.start || extent.last.0 == u64::MAX {
            return Err(INDEX_OUT_OF_RANGE);
        }
        let repeated = self.groups.update(id, |group| {
            group.base_segment = segment;
            group.entries.extent() == extent && group.label == label
        });
        if let Some(matches) = repeated {
            reached!("wal.groups.base_repeated");
            return if matches { Ok(()) } else { Err(MISMATCH) };
        }
        if extent.last > Index::ZERO {
            self.check_may_be_partial(id)?;
        }
        let entries = match self.partial.remove(&id) {
            Some(Partial::Tail(mut entries)) => {
                reached!("wal.groups.partial_completed");
                let (index, body) = (extent.start, Bytes::new());
                let last = entries.extent().last;
                if last != extent.last || entries.apply(&Record::Mark { index, body }, 0, 0).is_err() {
                    return Err(MISMATCH);
                }
                entries.shrink();
                entries
            }
            Some(Partial::NoEntry | Partial::Removed) | None => Entries::unseen(extent),
        };
        self.groups.insert(id, Group::new(label, entries, segment));
        Ok(())
    }

    /// Whether a segment before the oldest one is still needed.
    pub(crate) fn lacks_segment(&self) -> bool {
        let below_floor = self.floor.is_some_and(|floor| floor < self.first_segment);
        reached!("wal.damage.segment_missing_above_floor", below_floor);
        let unfinished = |partial| !matches!(partial, &Partial::Removed);
        below_floor
            || self.partial.values().any(unfinished)
            || self.groups.iter().any(|(_, group)| group.entries.has_unseen())
    }
}

#[cfg(test)]
mod tests {
    //! Sequences of records that no log writes. Their checksums would be valid.

    use super::*;

    const GROUP: GroupId = GroupId(5);

    fn floor(segment: u64) -> SharedRecord {
        SharedRecord::Floor { segment }
    }

    fn base(start: u64, last: u64, label: &'static str) -> SharedRecord {
        let (group, start, last, label) = (GROUP, Index(start), Index(last), label.into());
        SharedRecord::Base {
            group,
            start,
            last,
            label,
        }
    }

    fn entry(index: u64) -> SharedRecord {
        let (index, body) = (Index(index), Bytes::new());
        let (group, record) = (GROUP, Record::Entry { index, body });
        SharedRecord::Record { group, record }
    }

    fn mark(index: u64) -> SharedRecord {
        let (index, body) = (Index(index), Bytes::new());
        let (group, record) = (GROUP, Record::Mark { index, body });
        SharedRecord::Record { group, record }
    }

    fn remove() -> SharedRecord {
        SharedRecord::Remove { group: GROUP }
    }

    /// Replays a floor record and `records` in `segment`, the oldest one. Returns whether a segment is missing.
    fn replay(segment: u64, records: Vec<SharedRecord>) -> Result<bool, &'static str> {
        let mut replay = GroupReplay::new(segment);
        for record in std::iter::once(floor(segment)).chain(records) {
            replay.apply(record, segment, 0)?;
        }
        Ok(replay.lacks_segment())
    }

    #[test]
    fn records_that_do_not_follow_are_refused() {
        let cases = [
            (1, vec![entry(1)], NO_LOG),
            (1, vec![remove()], NO_LOG),
            (1, vec![base(3, 3, "")], NO_LOG),
            (2, vec![remove(), entry(1)], NO_LOG),
            (2, vec![remove(), base(3, 3, "")], NO_LOG),
            (1, vec![base(0, 0, "a"), base(0, 0, "b")], MISMATCH),
            (1, vec![base(0, 0, ""), entry(1), base(0, 0, "")], MISMATCH),
            (2, vec![entry(7), base(6, 8, "")], MISMATCH),
            (2, vec![entry(7), mark(7), base(6, 7, "")], MISMATCH),
            (2, vec![entry(0)], INDEX_OUT_OF_RANGE),
            (2, vec![entry(u64::MAX)], INDEX_OUT_OF_RANGE),
            (2, vec![base(4, 3, "")], INDEX_OUT_OF_RANGE),
            (2, vec![base(0, u64::MAX, "")], INDEX_OUT_OF_RANGE),
            (2, vec![floor(1)], FLOOR_OUT_OF_RANGE),
            (2, vec![floor(3)], FLOOR_OUT_OF_RANGE),
        ];
        for (segment, records, why) in cases {
            assert_eq!(replay(segment, records.clone()), Err(why), "{records:?}");
        }
        assert_eq!(GroupReplay::new(1).apply(base(0, 0, ""), 1, 0), Err(NO_FLOOR));
    }

    #[test]
    fn an_incomplete_group_means_a_missing_segment_whatever_the_floor_says() {
        let cases = [
            (vec![mark(3)], true),
            (vec![entry(7)], true),
            (vec![entry(7), base(5, 7, "")], true),
            (vec![entry(7), base(6, 7, "")], false),
            (vec![base(5, 7, ""), mark(7)], false),
            (vec![entry(7), remove()], false),
        ];
        for (records, missing) in cases {
            assert_eq!(replay(2, records.clone()), Ok(missing), "{records:?}");
        }
    }
}
