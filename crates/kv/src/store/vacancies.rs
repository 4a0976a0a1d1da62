//! [`Vacancies`]: ranges in which all keys are deleted, so that a scan can skip their tombstones. A queue or a lock
//! leaves a tombstone for each use until the next compaction.
//!
//! A vacancy describes the replicated state, not a table, so flushes, compactions and defragmentations leave it valid:
//!
//! > No key of the span exists in any state from the change [`Span::since`] up to the last one applied.
//!
//! Scans add vacancies, from any thread. The thread that applies keeps them true, by reporting each new key before a
//! reader can see it. A scan may have read an earlier state, so the last creations are kept to check its result against.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::store::bulk_delete::successor;
use crate::store::chain::Place;
use crate::store::spans::{MAX_KEY, Span, Spans};

/// Fewer tombstones than this are quicker to visit than to skip.
pub(super) const MIN_ROWS: i64 = 16;
/// A read of an earlier state visits all rows of a vacancy with later deletions, so one has at most this many.
pub(super) const MAX_ROWS: i64 = 1024;
/// The memory for the last creations. It covers about a thousand keys.
const CREATED_BYTES: usize = 128 << 10;
/// The memory of a creation beyond its key.
const CREATED_OVERHEAD: usize = 64;

/// See the module. One store and all its views share it.
#[derive(Debug, Default)]
pub(crate) struct Vacancies {
    /// Each count estimates the tombstones of its span.
    spans: Spans,
    /// All creations after `forgotten`, in order.
    created: VecDeque<(Place, Box<[u8]>)>,
    created_bytes: usize,
    forgotten: Place,
}

impl Vacancies {
    /// The change at `place` creates a key.
    pub(crate) fn create(&mut self, key: &[u8], place: Place) {
        self.split(key);
        self.created.push_back((place, key.into()));
        self.created_bytes += CREATED_OVERHEAD + key.len();
        while self.created_bytes > CREATED_BYTES
            && let Some((place, key)) = self.created.pop_front()
        {
            self.created_bytes -= CREATED_OVERHEAD + key.len();
            self.forgotten = place;
        }
    }

    /// The changes up to `last` may create any keys.
    pub(crate) fn create_unknown(&mut self, last: Place) {
        *self = Vacancies {
            forgotten: last,
            ..Vacancies::default()
        };
    }

    /// Removes a key from its vacancy.
    fn split(&mut self, key: &[u8]) {
        let Some(span) = self.spans.containing(key).cloned() else {
            return;
        };
        self.spans.remove(&span.start);
        let parts = [
            (span.start, Bytes::copy_from_slice(key)),
            (successor(key), span.end),
        ];
        let parts = Vec::from_iter(parts.into_iter().filter(|(start, end)| start < end));
        let (count, since) = ((span.count - 1) / parts.len().max(1) as i64, span.since);
        for (start, end) in parts {
            if count >= MIN_ROWS && key.len() < MAX_KEY {
                self.spans.insert(Span {
                    start,
                    end,
                    count,
                    since,
                });
            }
        }
    }

    /// Adds a span in which a scan has found only tombstones. The scan has seen the changes up to `seen`.
    pub(super) fn add(&mut self, mut span: Span, seen: Place) {
        let mut unseen = self.created.iter().rev().take_while(|(place, _)| *place > seen);
        if seen < self.forgotten
            || span.start.len().max(span.end.len()) > MAX_KEY
            || unseen.any(|(_, key)| (&span.start[..]..&span.end[..]).contains(&&key[..]))
        {
            return;
        }
        let fits = |a: &Span, b: &Span| a.end == b.start && a.count + b.count <= MAX_ROWS;
        if let Some(mut before) = self
            .spans
            .before(&span.start)
            .filter(|before| fits(before, &span))
            .cloned()
        {
            before.append(&span);
            span = before;
        }
        if let Some(after) = self
            .spans
            .containing(&span.end)
            .filter(|after| fits(&span, after))
        {
            span.append(after);
        }
        self.spans.insert(span);
    }

    /// The first vacancy in the state at `bound` that has `key` or a later key before `end`, joined with those that follow directly.
    pub(super) fn next(&self, key: &[u8], end: Option<&[u8]>, bound: Place) -> Option<Span> {
        let start = self.spans.containing(key).map_or(key, |span| &span.start);
        let is_in_range = |span: &Span| end.is_none_or(|end| span.start < end);
        self.spans.joined(start, bound, is_in_range).next()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn span(start: &'static str, end: &'static str) -> Span {
        Span {
            start: start.into(),
            end: end.into(),
            count: 100,
            since: (5, 0),
        }
    }

    fn next(vacancies: &Vacancies, key: &str) -> Option<(Bytes, Bytes)> {
        let span = vacancies.next(key.as_bytes(), None, (100, 0))?;
        Some((span.start, span.end))
    }

    #[test]
    fn a_new_key_is_cut_out_of_its_vacancy() {
        let mut vacancies = Vacancies::default();
        vacancies.add(span("a", "z"), (5, 0));
        vacancies.create(b"m", (6, 0));
        assert_eq!(next(&vacancies, "b"), Some(("a".into(), "m".into())));
        assert_eq!(next(&vacancies, "m"), Some(("m\0".into(), "z".into())));
    }

    #[test]
    fn a_scan_that_may_have_missed_a_creation_leaves_no_vacancy() {
        let mut vacancies = Vacancies::default();
        vacancies.create(b"m", (6, 0));
        vacancies.add(span("a", "z"), (5, 0));
        assert_eq!(next(&vacancies, "a"), None);
        vacancies.add(span("a", "m"), (5, 0));
        assert_eq!(next(&vacancies, "a"), Some(("a".into(), "m".into())));

        (0..10_000).for_each(|sub| vacancies.create(b"~", (7, sub)));
        vacancies.add(span("m", "z"), (5, 0));
        assert_eq!(next(&vacancies, "m"), None, "the creation of m is forgotten");

        vacancies.create_unknown((8, 0));
        vacancies.add(span("a", "m"), (7, u32::MAX));
        assert_eq!(next(&vacancies, "a"), None);
    }
}
