//! Reads whole logs of groups: for the caller at a start, and for cleaning. The entries of many groups are
//! interleaved, so reading them in file order takes far fewer system calls than reading group by group.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_base::{GroupId, Index};

use crate::error::{OpenError, ReadError};
use crate::log::Wal;
use crate::read::{self, GROUP_GAP};
use crate::record::Record;

/// How many bytes are read at a time for a visitor.
const VISIT_BYTES: usize = 1 << 20;

impl Wal {
    /// Gives `visit` what the visitor of [`open`](Wal::open) gets for group 0: the newest mark, the newest
    /// state, then all entries. A group without a log has none of them. To load all groups, use
    /// [`visit_groups`](Wal::visit_groups), which is much faster.
    pub fn visit_group(&self, group: GroupId, visit: &mut dyn FnMut(Record)) -> Result<(), OpenError> {
        let Some(extent) = self.entries_of(group).map(|entries| entries.extent()) else {
            return Ok(());
        };
        match self.groups.get(group) {
            Some(log) => log.mark_and_state().for_each(&mut *visit),
            None => self.mark_and_state().for_each(&mut *visit),
        }
        let mut index = extent.start.next();
        while index <= extent.last {
            let bodies = self.read_group(group, index, extent.last, VISIT_BYTES);
            for body in bodies.map_err(open_error)? {
                visit(Record::Entry { index, body });
                index = index.next();
            }
        }
        Ok(())
    }

    /// Visits all groups other than 0 in one sequential pass over the segments. Each group's records come in
    /// the order of [`visit_group`](Wal::visit_group), interleaved with those of other groups. Every body has
    /// its own memory.
    pub fn visit_groups(&self, visit: &mut dyn FnMut(GroupId, Record)) -> Result<(), OpenError> {
        for (id, group) in self.groups.iter() {
            group.mark_and_state().for_each(|record| visit(id, record));
        }
        let ids = self.groups.iter().map(|(id, _)| id);
        self.visit_entries(ids, visit).map_err(open_error)
    }

    /// Visits all entries of these groups, which have logs, in file order.
    pub(crate) fn visit_entries(
        &self,
        groups: impl Iterator<Item = GroupId>,
        visit: &mut dyn FnMut(GroupId, Record),
    ) -> Result<(), ReadError> {
        // Each group's next index, under the segment of that entry. A group's entries are in file order.
        let mut waiting: BTreeMap<u64, Vec<_>> = BTreeMap::new();
        for id in groups {
            let entries = self.entries_of(id).expect("the caller names groups with a log");
            if let Some(segment) = entries.first_segment() {
                let first = entries.extent().start.next();
                waiting.entry(segment).or_default().push((id, entries, first));
            }
        }
        let mut wanted = Vec::new();
        while let Some((segment, cursors)) = waiting.pop_first() {
            wanted.clear();
            for (id, entries, mut index) in cursors {
                while let Some(place) = entries.get(index) {
                    if place.segment != segment {
                        waiting
                            .entry(place.segment)
                            .or_default()
                            .push((id, entries, index));
                        break;
                    }
                    wanted.push(Wanted {
                        group: id,
                        index,
                        offset: place.offset,
                        end: read::end(id, &place),
                    });
                    index = index.next();
                }
            }
            wanted.sort_unstable_by_key(|entry| entry.offset);
            self.visit_in_segment(segment, &wanted, visit)?;
        }
        Ok(())
    }

    /// Reads entries of one segment, which are sorted by offset. Neighbors are read together.
    fn visit_in_segment(
        &self,
        segment: u64,
        mut wanted: &[Wanted],
        visit: &mut dyn FnMut(GroupId, Record),
    ) -> Result<(), ReadError> {
        let segment = self.segment(segment);
        while let Some(first) = wanted.first() {
            let joins = |pair: &&[Wanted]| {
                pair[1].offset - pair[0].end <= GROUP_GAP && pair[1].end - first.offset <= read::RUN
            };
            let (run, rest) = wanted.split_at(1 + wanted.windows(2).take_while(joins).count());
            let bytes = segment.read(first.offset, run[run.len() - 1].end - first.offset)?;
            for entry in run {
                let Wanted { group, index, .. } = *entry;
                let record =
                    bytes.slice((entry.offset - first.offset) as usize..(entry.end - first.offset) as usize);
                let body = read::entry_body(segment, entry.offset, &record, group, index)?;
                let body = Bytes::copy_from_slice(&body);
                visit(group, Record::Entry { index, body });
            }
            wanted = rest;
        }
        Ok(())
    }
}

/// An entry and the offsets of its record.
struct Wanted {
    group: GroupId,
    index: Index,
    offset: u32,
    end: u32,
}

fn open_error(error: ReadError) -> OpenError {
    match error {
        ReadError::Disk(error) => error.into(),
        ReadError::Damaged(damage) => damage.into(),
        ReadError::Compacted { .. } | ReadError::Absent { .. } => {
            unreachable!("only indexes of the log are asked for")
        }
    }
}
