//! Log writes: the core's [`Write`] as records, and the marks of the node's own compactions. Both share one
//! sequence of numbers, so that the disk has one order to keep.

use std::collections::VecDeque;

use quorate_base::Index;
use quorate_marks::reached;
use quorate_raft::{HardState, Log, SnapMeta, Write, WriteId};
use quorate_wal::Record;

use crate::event::{LogOp, Nanos};
use crate::stored::{LogStart, Origin, state_record};
use crate::tail::Tail;

/// The writes that are not durable yet.
#[derive(Debug)]
pub(crate) struct Writes {
    last: WriteId,
    in_flight: VecDeque<InFlight>,
    /// When the disk last answered.
    answered: Nanos,
    /// How long writes usually take. Slow ones count at once, and the value falls slowly afterwards.
    usual: Nanos,
    /// The core's last durable write, by the core's number.
    core_done: WriteId,
    /// The mark of a fresh log. It comes with the first write.
    first_mark: Option<Record>,
    /// The index of the newest mark. Truncation never reaches before it.
    marked: Index,
    /// The index of the checkpoint that this mark names, or of the mark itself.
    checkpoint: Index,
    /// Where the log on disk ends.
    end: Index,
}

#[derive(Debug)]
struct InFlight {
    id: WriteId,
    /// The core's number for it. A compaction has none.
    core: Option<WriteId>,
    /// When the driver got it.
    since: Nanos,
    /// The last entry in it.
    entry: Option<Index>,
    /// When this leader learned that another voter has made all of its entries durable.
    replicated: Option<Nanos>,
}

/// A write whose entries are durable on another voter, but not here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReplicatedElsewhere {
    pub(crate) id: WriteId,
    /// When the driver got it.
    pub(crate) since: Nanos,
    /// When this leader learned that another voter has the entries.
    pub(crate) replicated: Nanos,
}

impl Writes {
    pub(crate) fn new(log: &Log, first_mark: Option<Record>) -> Writes {
        Writes {
            last: 0,
            in_flight: VecDeque::new(),
            answered: 0,
            usual: 0,
            core_done: 0,
            first_mark,
            marked: log.base().last.index,
            checkpoint: log.base().last.index,
            end: log.last_index(),
        }
    }

    /// The core's write as one batch of records, in this order: first mark, truncation, mark of an install,
    /// entries, hard state.
    pub(crate) fn of_core(&mut self, now: Nanos, write: Write, tail: &Tail) -> LogOp {
        let mut records: Vec<Record> = self.first_mark.take().into_iter().collect();
        if let Some(after) = write.truncate_after {
            self.truncate(after, &mut records);
        }
        if let Some(meta) = write.installed {
            reached!("node.write.install");
            self.truncate(self.marked, &mut records);
            self.mark(
                LogStart {
                    origin: Origin::Installed,
                    meta: *meta,
                },
                &mut records,
            );
        }
        let entry = write.append.as_ref().map(|range| range.last.index);
        if let Some(range) = write.append {
            assert_eq!(
                range.prev.index, self.end,
                "appends go on where the log on disk ends"
            );
            let before = records.len();
            let entries = (range.first().0..).zip(tail.bodies(range.first(), range.last.index));
            records.extend(entries.map(|(index, body)| Record::Entry {
                index: Index(index),
                body: body.clone(),
            }));
            assert_eq!(
                (records.len() - before) as u64,
                range.len(),
                "an entry that is not durable yet is in the tail cache"
            );
            self.end = range.last.index;
        }
        records.extend(write.hard.as_ref().map(state_record));
        self.number(now, Some(write.id), entry, records)
    }

    fn truncate(&mut self, after: Index, records: &mut Vec<Record>) {
        if after < self.end {
            records.push(Record::Truncate { after });
            self.end = after;
        }
    }

    fn mark(&mut self, mark: LogStart, records: &mut Vec<Record>) {
        self.marked = mark.meta.last.index;
        self.checkpoint = self.marked;
        self.end = self.end.max(self.marked);
        records.push(mark.record());
    }

    /// Drops the log up to the entry that `meta` names.
    pub(crate) fn of_compaction(&mut self, now: Nanos, meta: SnapMeta) -> LogOp {
        let mut records: Vec<Record> = self.first_mark.take().into_iter().collect();
        self.mark(
            LogStart {
                origin: Origin::Compacted,
                meta,
            },
            &mut records,
        );
        self.number(now, None, None, records)
    }

    /// The last entry that the log knows the durable state machine to cover.
    pub(crate) fn checkpoint(&self) -> Index {
        self.checkpoint
    }

    /// A batch that changes nothing, but repeats the end of the log, its start and the hard state. Together with
    /// `checkpoint`, these make all earlier records unnecessary, except for the entries after the checkpoint.
    pub(crate) fn of_checkpoint(
        &mut self,
        now: Nanos,
        base: &SnapMeta,
        checkpoint: &SnapMeta,
        hard: &HardState,
    ) -> LogOp {
        assert_eq!(
            base.last.index, self.marked,
            "the log on disk starts where the core's does"
        );
        self.checkpoint = checkpoint.last.index;
        let origin = if self.marked == Index::ZERO {
            Origin::Founded
        } else {
            Origin::Compacted
        };
        let start = LogStart {
            origin,
            meta: base.clone(),
        };
        let records = vec![
            Record::Truncate { after: self.end },
            start.record_with(Some(checkpoint)),
            state_record(hard),
        ];
        self.number(now, None, None, records)
    }

    /// A write that only repeats the hard state, to show that the disk works.
    pub(crate) fn of_probe(&mut self, now: Nanos, hard: &HardState) -> LogOp {
        self.number(now, None, None, vec![state_record(hard)])
    }

    /// The number that the next write gets.
    pub(crate) fn next_id(&self) -> WriteId {
        self.last + 1
    }

    pub(crate) fn is_durable(&self, id: WriteId) -> bool {
        id < self.in_flight.front().map_or(self.next_id(), |write| write.id)
    }

    fn number(
        &mut self,
        now: Nanos,
        core: Option<WriteId>,
        entry: Option<Index>,
        records: Vec<Record>,
    ) -> LogOp {
        self.last += 1;
        self.in_flight.push_back(InFlight {
            id: self.last,
            core,
            since: now,
            entry,
            replicated: None,
        });
        LogOp::Write {
            id: self.last,
            records,
        }
    }

    /// Writes up to `id` are durable. Returns the core's last durable write, even if it is the same as
    /// before. The core must learn that the disk answers, also when only a compaction was written.
    pub(crate) fn written(&mut self, now: Nanos, id: WriteId) -> WriteId {
        assert!(id <= self.last, "write {id} was never handed out");
        self.answered = now;
        if let Some(oldest) = self.in_flight.front().filter(|write| write.id <= id) {
            self.usual = (now - oldest.since).max(self.usual - self.usual / 8);
        }
        while let Some(write) = self.in_flight.pop_front_if(|write| write.id <= id) {
            self.core_done = write.core.unwrap_or(self.core_done);
        }
        self.core_done
    }

    /// How long a write is expected to take.
    pub(crate) fn usual(&self) -> Nanos {
        self.usual
    }

    pub(crate) fn are_in_flight(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// The oldest write under way, and since when the disk has not answered.
    pub(crate) fn unanswered(&self) -> Option<(WriteId, Nanos)> {
        let oldest = self.in_flight.front()?;
        Some((oldest.id, oldest.since.max(self.answered)))
    }

    /// This leader learns that another voter's log is durable up to `held`.
    pub(crate) fn held_by_others(&mut self, now: Nanos, held: Index) {
        // Entries are replicated in log order. So if a write has a time, all writes of entries before it have
        // one.
        let unmarked = self.in_flight.iter_mut().rev();
        for write in unmarked.take_while(|write| write.replicated.is_none()) {
            if write.entry.is_some_and(|entry| entry <= held) {
                write.replicated = Some(now);
            }
        }
    }

    /// The oldest write of entries, if they are durable on another voter.
    pub(crate) fn replicated_elsewhere(&self) -> Option<ReplicatedElsewhere> {
        let write = self.in_flight.iter().find(|write| write.entry.is_some())?;
        write.replicated.map(|replicated| ReplicatedElsewhere {
            id: write.id,
            since: write.since,
            replicated,
        })
    }
}
