//! Which entries are in the log, and where their bytes are. This index is in memory. Appending and replay
//! share the rules here on what a record may do.

use std::collections::VecDeque;
use std::ops::Range;

use quorate_base::Index;
use quorate_marks::reached;

use crate::record::Record;

/// A log cannot end at the largest index, because the index of its next entry would overflow.
pub(crate) const INDEX_OUT_OF_RANGE: &str = "an index that is out of range";

/// The extent of a log: entries `start + 1` to `last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Extent {
    pub start: Index,
    pub last: Index,
}

impl Extent {
    pub(crate) const EMPTY: Extent = Extent {
        start: Index::ZERO,
        last: Index::ZERO,
    };

    /// Applies `record`, or says why it does not continue this log.
    pub(crate) fn apply(&mut self, record: &Record) -> Result<(), &'static str> {
        match record {
            Record::Entry { index, .. } | Record::Mark { index, .. } if index.0 == u64::MAX => {
                return Err(INDEX_OUT_OF_RANGE);
            }
            Record::Entry { index, .. } if *index != self.last.next() => {
                reached!("wal.extent.entry_not_next");
                return Err("an entry with a non-consecutive index");
            }
            Record::Entry { index, .. } => self.last = *index,
            Record::State(_) => {}
            Record::Truncate { after } if *after < self.start => {
                reached!("wal.extent.truncation_before_mark");
                return Err("a truncation before the mark");
            }
            Record::Truncate { after } => self.last = self.last.min(*after),
            Record::Mark { index, .. } if *index < self.start => {
                reached!("wal.extent.mark_goes_back");
                return Err("a mark before the previous mark");
            }
            Record::Mark { index, .. } => {
                reached!("wal.extent.mark_beyond_end", *index > self.last);
                self.start = *index;
                self.last = self.last.max(*index);
            }
        }
        Ok(())
    }
}

/// The position of an entry's record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EntryPlace {
    pub segment: u64,
    /// Offset of the record's header in the segment.
    pub offset: u32,
    /// Length of the caller's body.
    pub length: u32,
}

/// The entries of the log.
#[derive(Debug)]
pub(crate) struct Entries {
    start: Index,
    /// The number of entries before `places` that are in removed segments. It is zero after replay. The number
    /// comes from a file, so nothing is allocated for them.
    unseen: u64,
    places: VecDeque<EntryPlace>,
    /// The sum of the lengths in `places`.
    body_bytes: u64,
}

impl Entries {
    /// A log of this extent. Replay has not seen its entries yet.
    pub(crate) fn unseen(extent: Extent) -> Entries {
        Entries {
            start: extent.start,
            unseen: extent.last.0.saturating_sub(extent.start.0),
            places: VecDeque::new(),
            body_bytes: 0,
        }
    }

    pub(crate) fn extent(&self) -> Extent {
        Extent {
            start: self.start,
            last: Index(self.start.0 + self.unseen + self.places.len() as u64),
        }
    }

    /// Applies `record`, which is at `offset` of `segment`.
    pub(crate) fn apply(&mut self, record: &Record, segment: u64, offset: u32) -> Result<(), &'static str> {
        let mut extent = self.extent();
        extent.apply(record)?;
        if let Record::Entry { body, .. } = record {
            self.places.push_back(EntryPlace {
                segment,
                offset,
                length: body.len() as u32,
            });
            self.body_bytes += body.len() as u64;
            return Ok(());
        }
        if let Record::State(_) = record {
            return Ok(());
        }
        let (forgotten, kept) = (extent.start.0 - self.start.0, extent.last.0 - extent.start.0);
        let forgotten_places = forgotten
            .saturating_sub(self.unseen)
            .min(self.places.len() as u64);
        self.forget(0..forgotten_places as usize);
        self.start = extent.start;
        self.unseen = self.unseen.saturating_sub(forgotten).min(kept);
        self.forget((kept - self.unseen) as usize..self.places.len());
        Ok(())
    }

    fn forget(&mut self, range: Range<usize>) {
        let forgotten = self.places.drain(range);
        self.body_bytes -= forgotten.map(|place| u64::from(place.length)).sum::<u64>();
    }

    /// Returns memory that a much longer log needed.
    pub(crate) fn shrink(&mut self) {
        if self.places.capacity() > 4 * self.places.len() {
            self.places.shrink_to(2 * self.places.len());
        }
    }

    /// Bytes of the entries' records, if each has `header` bytes before its body.
    pub(crate) fn stored_bytes(&self, header: usize) -> u64 {
        self.body_bytes + (header * self.places.len()) as u64
    }

    pub(crate) fn get(&self, index: Index) -> Option<EntryPlace> {
        let at = index.0.checked_sub(self.start.0 + self.unseen + 1)?;
        self.places.get(usize::try_from(at).ok()?).copied()
    }

    /// The segment of the first entry.
    pub(crate) fn first_segment(&self) -> Option<u64> {
        self.places.front().map(|place| place.segment)
    }

    /// The last entry in `segment` or an earlier one, or the start of the log if there is none.
    pub(crate) fn last_through(&self, segment: u64) -> Index {
        let count = self.places.partition_point(|place| place.segment <= segment);
        Index(self.start.0 + self.unseen + count as u64)
    }

    /// Whether replay has not seen some entry.
    pub(crate) fn has_unseen(&self) -> bool {
        self.unseen > 0
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn compaction_returns_the_memory_of_the_index() {
        let (start, last) = (Index::ZERO, Index::ZERO);
        let mut entries = Entries::unseen(Extent { start, last });
        let body = || Bytes::from_static(b"body");
        for index in (1..=1000).map(Index) {
            entries
                .apply(&Record::Entry { index, body: body() }, 1, 0)
                .unwrap();
        }
        for (index, left) in [(Index(990), 10), (Index(1000), 0)] {
            entries
                .apply(&Record::Mark { index, body: body() }, 1, 0)
                .unwrap();
            entries.shrink();
            assert!(entries.places.capacity() <= 2 * left);
            assert_eq!(entries.stored_bytes(20), 24 * left as u64);
        }
    }
}
