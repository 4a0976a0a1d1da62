//! Reads entries back from the segments, for followers that lag behind what the caller keeps in memory.

use bytes::Bytes;
use quorate_base::{GroupId, Index, parts};
use quorate_marks::reached;

use crate::entries::{Entries, EntryPlace};
use crate::error::{Damage, ReadError};
use crate::log::Wal;
use crate::record::{self, Record, SharedRecord, Stored};
use crate::segment::Segment;
use crate::shared::{GROUP_0, header_of};

/// Entries with at most this many bytes between them (frame headers, padding, footers) are read together.
const GAP: u32 = 8 << 10;

/// The same for other groups. It bridges the end of a frame, but not the records of many other groups.
pub(crate) const GROUP_GAP: u32 = 2 << 10;

/// The most bytes of one read. Only a single larger entry exceeds it.
pub(crate) const RUN: u32 = 1 << 20;

impl Wal {
    /// The bodies of the entries from `first` to `last`. It returns fewer if they would exceed `max_bytes`,
    /// but at least one. Every body matches its checksum. Bodies of one call may share memory. A body that is
    /// only a small part of that memory gets its own.
    pub fn read(&self, first: Index, last: Index, max_bytes: usize) -> Result<Vec<Bytes>, ReadError> {
        self.read_group(GROUP_0, first, last, max_bytes)
    }

    /// Like [`read`](Wal::read), for any group. A group without a log gives [`ReadError::Absent`].
    pub fn read_group(
        &self,
        group: GroupId,
        first: Index,
        last: Index,
        max_bytes: usize,
    ) -> Result<Vec<Bytes>, ReadError> {
        let Some(entries) = self.entries_of(group) else {
            let (asked, last) = (first, Index::ZERO);
            return Err(ReadError::Absent { asked, last });
        };
        if first <= entries.extent().start {
            reached!("wal.read.compacted");
            return Err(ReadError::Compacted {
                asked: first,
                first: entries.extent().start.next(),
            });
        }
        let ends = entries.extent().last;
        if first > last || last > ends {
            reached!("wal.read.absent");
            let asked = if last > ends { last } else { first };
            return Err(ReadError::Absent { asked, last: ends });
        }
        let mut bodies = Vec::new();
        let mut left = max_bytes;
        let mut index = first;
        while index <= last {
            let run = Self::run(group, entries, index, last, left, bodies.is_empty());
            if run.is_empty() {
                break;
            }
            self.read_run(group, index, &run, &mut bodies)?;
            index = Index(index.0 + run.len() as u64);
            left -= left.min(run.iter().map(|place| place.length as usize).sum());
        }
        Ok(bodies)
    }

    /// The entries from `first` on that one read can fetch, in at most `left` bytes. With `at_least_one` it
    /// returns at least one.
    fn run(
        group: GroupId,
        entries: &Entries,
        first: Index,
        last: Index,
        mut left: usize,
        at_least_one: bool,
    ) -> Vec<EntryPlace> {
        let gap = if group == GROUP_0 { GAP } else { GROUP_GAP };
        let end = |place: &EntryPlace| end(group, place);
        let mut run: Vec<EntryPlace> = Vec::new();
        for index in first.0..=last.0 {
            let place = entries
                .get(Index(index))
                .expect("the caller stays within the log");
            let adjoins = run.last().is_none_or(|before| {
                before.segment == place.segment
                    && place.offset >= end(before)
                    && place.offset - end(before) <= gap
            });
            if !adjoins {
                reached!("wal.read.gap");
                break;
            }
            let short = run.first().is_none_or(|first| end(&place) - first.offset <= RUN);
            let fits = place.length as usize <= left && short;
            let needed = at_least_one && run.is_empty();
            reached!("wal.read.single_too_large", !fits && needed);
            if !fits && !needed {
                break;
            }
            left = left.saturating_sub(place.length as usize);
            run.push(place);
        }
        run
    }

    fn read_run(
        &self,
        group: GroupId,
        first: Index,
        run: &[EntryPlace],
        bodies: &mut Vec<Bytes>,
    ) -> Result<(), ReadError> {
        let end = |place: &EntryPlace| end(group, place);
        let (begin, stop) = (run[0].offset, end(&run[run.len() - 1]));
        let segment = self.segment(run[0].segment);
        let bytes = segment.read(begin, stop - begin)?;
        for (place, index) in run.iter().zip(first.0..) {
            let index = Index(index);
            let record = bytes.slice((place.offset - begin) as usize..(end(place) - begin) as usize);
            let body = entry_body(segment, place.offset, &record, group, index)?;
            bodies.push(parts::detach(body, bytes.len()));
        }
        Ok(())
    }

    pub(crate) fn segment(&self, number: u64) -> &Segment {
        if number == self.active.number() {
            return &self.active;
        }
        let oldest = self.sealed.front().map_or(0, Segment::number);
        let segment = number
            .checked_sub(oldest)
            .and_then(|at| self.sealed.get(at as usize));
        segment.expect("segments with entries are kept")
    }
}

/// The offset after the record of an entry of `group`.
pub(crate) fn end(group: GroupId, place: &EntryPlace) -> u32 {
    place.offset + header_of(group) as u32 + place.length
}

/// Checks that `record`, read at `offset`, is entry `index` of `group`, and returns its body.
pub(crate) fn entry_body(
    segment: &Segment,
    offset: u32,
    record: &Bytes,
    group: GroupId,
    index: Index,
) -> Result<Bytes, Damage> {
    let damage = |why: &str| Damage {
        file: segment.name(),
        offset: u64::from(offset),
        index: Some(index),
        why: if group == GROUP_0 {
            why.to_owned()
        } else {
            format!("{why} in group {group}")
        },
    };
    let found = match record::decode(segment.id, offset, record).map_err(damage)?.0 {
        Stored::Record(record) => Some((GROUP_0, record)),
        Stored::Shared(SharedRecord::Record { group, record }) => Some((group, record)),
        _ => None,
    };
    match found {
        Some((of, Record::Entry { index: at, body })) if (of, at) == (group, index) => Ok(body),
        _ => Err(damage("the record is not the expected entry")),
    }
}
