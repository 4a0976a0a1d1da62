//! Remembers what the log does not record about an applied entry: when it was applied, and the revision after
//! it. The writer adds both to the entries that it reads back from the log.

use std::collections::VecDeque;

use crate::Millis;
use crate::clock::{Clock, Reading, TOLERANCE};
use crate::piece::Entry;

/// The journal keeps at most this many records, 32 MiB. Older entries are archived without a revision, and
/// cannot be targeted by time.
const MAX_RECORDS: usize = 1 << 20;

/// A member that was not confirmed to be current for this long may be catching up, after a restart or a
/// partition. The time at which it applies an entry then says little about when that was committed.
const MAX_LAG: Millis = 10_000;

/// Describes the entries from `index` up to the next record. They were applied in the same millisecond, and
/// each after the first raised the revision by one.
#[derive(Clone, Copy, Debug)]
struct Record {
    index: u64,
    /// Zero for the entries that a snapshot replaced, whose revisions are unknown.
    revision: i64,
    time: Millis,
    is_replayed: bool,
}

impl Record {
    fn revision_at(&self, index: u64) -> i64 {
        match self.revision {
            0 => 0,
            revision => revision + (index - self.index) as i64,
        }
    }
}

/// See the module.
#[derive(Debug, Default)]
pub struct Journal {
    records: VecDeque<Record>,
    last_index: u64,
    /// Entries that are applied from now on were committed after this time.
    current_at: Option<Millis>,
    clock: Clock,
}

impl Journal {
    /// The journal of a member that starts with the state after the entry `index`, and now replays its log.
    pub fn new(index: u64, revision: i64, now: Millis) -> Journal {
        let mut journal = Journal::default();
        journal.record(index, revision, now);
        journal
    }

    /// Compares the wall clock with a monotonic one, to notice steps. Call this every few seconds.
    pub fn read_clock(&mut self, wall: Millis, steady: Millis) -> Reading {
        self.clock.read(wall, steady)
    }

    /// A linearizable read that began at `began` has completed. Call this every few seconds.
    pub fn confirm_current(&mut self, began: Millis) {
        self.current_at = Some(began);
    }

    /// Like [`record_at`](Journal::record_at), for a clock that is never stepped.
    pub fn record(&mut self, index: u64, revision: i64, now: Millis) {
        self.record_at(index, revision, Reading::exact(now));
    }

    /// Records an applied entry, or the last entry of an installed snapshot.
    pub fn record_at(&mut self, index: u64, revision: i64, now: Reading) {
        let next = std::mem::replace(&mut self.last_index, index) + 1;
        let is_snapshot = !self.records.is_empty() && index > next;
        if is_snapshot {
            self.records.push_back(Record {
                index: next,
                revision: 0,
                time: now.latest,
                is_replayed: true,
            });
        }
        let may_lag = self
            .current_at
            .is_none_or(|time| now.time.abs_diff(time) > MAX_LAG);
        let is_replayed = is_snapshot || may_lag || !now.is_settled;
        let last = self.records.back();
        // Only jitter is evened out. One wrong time must not be carried over to later entries.
        let previous = last.filter(|it| it.time.abs_diff(now.latest) <= TOLERANCE);
        let time = previous.map_or(now.latest, |it| it.time.max(now.latest));
        if last.is_some_and(|it| {
            (it.time, it.is_replayed, it.revision_at(index)) == (time, is_replayed, revision)
        }) {
            return;
        }
        while self.records.len() >= MAX_RECORDS {
            self.records.pop_front();
        }
        self.records.push_back(Record {
            index,
            revision,
            time,
            is_replayed,
        });
    }

    /// Forgets the entries up to `index`.
    pub fn forget(&mut self, index: u64) {
        while self.records.get(1).is_some_and(|next| next.index <= index) {
            self.records.pop_front();
        }
    }

    /// Sets the time and the revision of an applied entry.
    pub fn annotate(&self, entry: &mut Entry) {
        let later = self.records.partition_point(|record| record.index <= entry.index);
        (entry.revision, entry.time, entry.is_replayed) = match later.checked_sub(1) {
            Some(at) => {
                let record = &self.records[at];
                (record.revision_at(entry.index), record.time, record.is_replayed)
            }
            None => (0, self.records.front().map_or(0, |first| first.time), true),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn known(journal: &Journal, index: u64) -> (i64, Millis, bool) {
        let mut entry = Entry {
            index,
            ..Entry::default()
        };
        journal.annotate(&mut entry);
        (entry.revision, entry.time, entry.is_replayed)
    }

    #[test]
    fn entries_get_their_revision_and_time() {
        let mut journal = Journal::new(10, 5, 100);
        journal.record(11, 6, 100);
        journal.confirm_current(100);
        for (index, revision, time) in [
            (12, 7, 100),
            (13, 8, 100),
            (14, 8, 100),
            (15, 9, 90),
            (16, 10, 120),
        ] {
            journal.record(index, revision, time);
        }
        assert_eq!(known(&journal, 9), (0, 100, true), "applied before the start");
        assert_eq!(known(&journal, 11), (6, 100, true));
        assert_eq!(known(&journal, 13), (8, 100, false));
        assert_eq!(known(&journal, 14), (8, 100, false));
        assert_eq!(known(&journal, 15), (9, 100, false), "the clock went back");
        assert_eq!(journal.records.len(), 4);
        journal.record(17, 11, 60_000);
        assert_eq!(known(&journal, 17), (11, 60_000, true), "it was cut off");
        journal.forget(15);
        assert_eq!((known(&journal, 13).0, known(&journal, 16).0), (0, 10));
    }

    #[test]
    fn entries_in_a_snapshot_have_no_revision_and_only_a_latest_time() {
        let mut journal = Journal::new(10, 5, 100);
        journal.confirm_current(100);
        journal.record(11, 6, 100);
        journal.record(20, 8, 500);
        journal.record(21, 9, 500);
        assert_eq!(known(&journal, 11), (6, 100, false));
        assert_eq!(known(&journal, 15), (0, 500, true));
        assert_eq!(known(&journal, 20), (8, 500, true));
        assert_eq!(known(&journal, 21), (9, 500, false));
    }
}
