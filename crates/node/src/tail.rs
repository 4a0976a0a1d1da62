//! The tail cache: the bodies of the newest entries, within a limit of bytes. Entries that are not durable
//! yet are always here. Older ones are read from the log when a slow follower or a restarted state machine
//! needs them.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_base::{Index, LogId, Term};
use quorate_marks::reached;
use quorate_raft::Log;

/// The overflow is for large entries. Many small ones would take much more memory than their bodies.
const MAX_OVERFLOW_ENTRIES: usize = 1 << 15;

/// Of the entries that every known reader has, this many bytes stay, for the followers of a new leader.
const SPARE_BYTES: usize = 1 << 20;

/// The bodies of consecutive entries up to the end of the log.
#[derive(Debug)]
pub(crate) struct Tail {
    /// The index of the first body.
    first: Index,
    bodies: VecDeque<(Term, Bytes)>,
    bytes: usize,
    limit: usize,
    /// How many bytes it may hold beyond the limit for readers that are behind.
    pub(crate) overflow: usize,
    /// The log's epoch when the bodies were last compared with it.
    epoch: u64,
}

impl Tail {
    pub(crate) fn new(limit: usize) -> Tail {
        Tail {
            first: Index::ZERO,
            bodies: VecDeque::new(),
            bytes: 0,
            limit,
            overflow: 0,
            epoch: 0,
        }
    }

    /// The index of the next body.
    fn next(&self) -> Index {
        Index(self.first.0 + self.bodies.len() as u64)
    }

    /// Drops the bodies of entries that a truncation or an install removed from the log.
    pub(crate) fn sync(&mut self, log: &Log) {
        if self.epoch == log.epoch() {
            return;
        }
        self.epoch = log.epoch();
        while let Some((term, body)) = self.bodies.back() {
            let at = LogId {
                term: *term,
                index: self.next().prev(),
            };
            if log.contains(at) {
                break;
            }
            reached!("node.tail.truncated");
            self.bytes -= body.len();
            self.bodies.pop_back();
        }
    }

    /// Keeps the body of an entry that is in the log. Ignores entries that are here already, and those before
    /// the first.
    pub(crate) fn put(&mut self, at: LogId, body: Bytes) {
        if self.bodies.is_empty() {
            self.first = at.index;
        }
        if at.index < self.next() {
            reached!("node.tail.before_the_cache", at.index < self.first);
            if let Some((term, _)) = self.slot(at.index) {
                assert_eq!(
                    *term, at.term,
                    "the cache holds another entry at {at}: it was not synced with the log"
                );
            }
            return;
        }
        assert_eq!(at.index, self.next(), "the tail cache has no gaps");
        self.bytes += body.len();
        self.bodies.push_back((at.term, body));
    }

    fn slot(&self, index: Index) -> Option<&(Term, Bytes)> {
        let offset = index.0.checked_sub(self.first.0)?;
        self.bodies.get(usize::try_from(offset).ok()?)
    }

    /// The cached bodies from `first` up to `last`, at most `max_bytes` of them but at least one.
    pub(crate) fn run(&self, first: Index, last: Index, max_bytes: usize) -> Vec<Bytes> {
        let mut run = Vec::new();
        let mut bytes = 0;
        for body in self.bodies(first, last) {
            bytes += body.len();
            if bytes > max_bytes && !run.is_empty() {
                reached!("node.tail.run_cut");
                break;
            }
            run.push(body.clone());
        }
        run
    }

    /// The cached bodies from `first` up to `last`. There are none unless the body of `first` is cached.
    pub(crate) fn bodies(&self, first: Index, last: Index) -> impl Iterator<Item = &Bytes> {
        let end = last.next().min(self.next()).0.saturating_sub(self.first.0) as usize;
        let start = first
            .0
            .checked_sub(self.first.0)
            .map_or(end, |offset| offset as usize);
        self.bodies.range(start.min(end)..end).map(|(_, body)| body)
    }

    pub(crate) fn set_limit(&mut self, limit: usize) {
        self.limit = limit;
    }

    /// Drops the bodies up to `last`, which must be durable.
    pub(crate) fn release(&mut self, last: Index) {
        let count = last.next().0.saturating_sub(self.first.0);
        let count = count.min(self.bodies.len() as u64);
        let released = self.bodies.drain(..count as usize);
        self.bytes -= released.map(|(_, body)| body.len()).sum::<usize>();
        self.first.0 += count;
    }

    /// Frees the room that a burst of entries has left.
    pub(crate) fn shrink(&mut self) {
        self.bodies.shrink_to(4);
    }

    /// Like [`evict`](Tail::evict), but uses the overflow for the entries that readers need next. Each position is the
    /// last entry that a reader has. One that is before the cache already reads the log, and holds nothing here.
    /// Within the limit, it drops most of the entries that every reader has.
    pub(crate) fn evict_behind(&mut self, durable: Index, positions: impl Iterator<Item = Index>) {
        if self.bytes <= self.limit {
            if self.bytes > SPARE_BYTES {
                self.evict_to(SPARE_BYTES, positions.fold(durable, Index::min));
            }
            return;
        }
        if self.bodies.len() > MAX_OVERFLOW_ENTRIES {
            return self.evict(durable);
        }
        self.evict_to(self.limit.saturating_add(self.overflow), durable);
        let cached = positions.filter(|position| position.next() >= self.first);
        self.evict(cached.fold(durable, Index::min));
    }

    /// Drops the oldest bodies while the cache is over its limit. Only entries up to `durable` may go.
    fn evict(&mut self, durable: Index) {
        self.evict_to(self.limit, durable);
    }

    fn evict_to(&mut self, limit: usize, durable: Index) {
        while self.bytes > limit && self.first <= durable {
            reached!("node.tail.evicts");
            let Some((_, body)) = self.bodies.pop_front() else {
                return;
            };
            self.bytes -= body.len();
            self.first = self.first.next();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_raft::SnapMeta;

    fn body(n: u8) -> Bytes {
        vec![n; 10].into()
    }

    fn get(tail: &Tail, index: u64) -> Option<&Bytes> {
        tail.bodies(Index(index), Index(index)).next()
    }

    fn cache(limit: usize, last: u64) -> Tail {
        let mut tail = Tail::new(limit);
        (5..=last).for_each(|i| tail.put(LogId::new(1, i), body(i as u8)));
        tail
    }

    #[test]
    fn a_run_is_limited_in_bytes_and_has_no_gaps() {
        let tail = cache(1000, 9);
        assert_eq!(tail.run(Index(6), Index(9), 25), [body(6), body(7)]);
        assert_eq!(tail.run(Index(6), Index(6), 1), [body(6)], "at least one");
        assert_eq!(tail.run(Index(9), Index(12), 100), [body(9)], "what is there");
        assert!(
            tail.run(Index(4), Index(9), 100).is_empty(),
            "never from the middle"
        );
    }

    #[test]
    fn entries_that_are_not_durable_stay_even_over_the_limit() {
        let mut tail = cache(10, 9);
        tail.evict(Index(7));
        assert!(get(&tail, 7).is_none());
        assert_eq!(get(&tail, 8), Some(&body(8)));
        tail.evict(Index(9));
        assert_eq!(get(&tail, 9), Some(&body(9)), "the limit is kept again");
        tail.put(LogId::new(1, 3), body(3));
        assert!(
            get(&tail, 3).is_none(),
            "what lies before the cache is passed over"
        );
    }

    #[test]
    fn few_entries_stay_once_every_reader_has_them() {
        let mut tail = Tail::new(8 * SPARE_BYTES);
        (1..=6).for_each(|i| tail.put(LogId::new(1, i), vec![0; SPARE_BYTES].into()));
        for (durable, slowest, first) in [(6, 2, 3), (6, 0, 3), (3, 6, 4), (6, 6, 6)] {
            tail.evict_behind(Index(durable), [Index(6), Index(slowest)].into_iter());
            assert_eq!(tail.first, Index(first));
        }
    }

    #[test]
    fn truncated_entries_leave_the_cache() {
        let mut tail = cache(1000, 9);
        let mut log = Log::new(SnapMeta::default(), &[]);
        (1..=9).for_each(|_| _ = log.append(Term(1), 10, None));
        log.truncate_after(Index(6));
        tail.sync(&log);
        assert_eq!((get(&tail, 6), get(&tail, 7)), (Some(&body(6)), None));
        tail.put(log.append(Term(2), 10, None), body(70));
        assert_eq!(get(&tail, 7), Some(&body(70)));
        log.install(SnapMeta {
            last: LogId::new(2, 20),
            ..SnapMeta::default()
        });
        tail.sync(&log);
        tail.put(LogId::new(2, 21), body(21));
        assert_eq!(
            get(&tail, 21),
            Some(&body(21)),
            "after an install the cache starts afresh"
        );
    }

    #[test]
    #[should_panic(expected = "no gaps")]
    fn a_gap_panics() {
        cache(1000, 9).put(LogId::new(1, 11), body(11));
    }

    #[test]
    fn small_entries_do_not_fill_the_overflow() {
        let mut tail = Tail {
            overflow: usize::MAX,
            ..Tail::new(2)
        };
        for index in (1..100_000).map(Index) {
            tail.put(LogId { term: Term(1), index }, Bytes::from_static(b"x"));
            tail.evict_behind(index, [Index::ZERO].into_iter());
        }
        assert_eq!(tail.bytes, 2);
    }

    #[test]
    fn a_reader_holds_entries_until_it_exceeds_the_overflow() {
        let mut tail = Tail {
            overflow: 3,
            ..Tail::new(2)
        };
        let sizes = (1..=7).map(Index).map(|index| {
            tail.put(LogId { term: Term(1), index }, Bytes::from_static(b"x"));
            tail.evict_behind(index, [Index::ZERO, index].into_iter());
            tail.bytes
        });
        assert_eq!(Vec::from_iter(sizes), [1, 2, 3, 4, 5, 2, 2]);
    }
}
