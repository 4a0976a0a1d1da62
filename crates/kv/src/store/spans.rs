//! Counts for disjoint spans of the key space, in a bounded amount of memory. A scan leaves spans behind, so that later
//! scans need not visit their rows. They are local and not persistent.
//!
//! A view [counts the existing keys](super::view) of each span, and [`Vacancies`](super::vacancies::Vacancies) counts the
//! tombstones of spans without keys.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;

use crate::store::chain::Place;

/// With more memory than this, neighbors are merged and the smallest spans are dropped.
const MAX_BYTES: usize = 2 << 20;
/// The memory of a span beyond its keys.
const OVERHEAD: usize = 256;
/// Longer keys do not bound a span, so that at least 16 spans fit.
pub(super) const MAX_KEY: usize = MAX_BYTES / 32 - OVERHEAD;

/// The keys from `start` up to, but not including, `end`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Span {
    pub start: Bytes,
    pub end: Bytes,
    pub count: i64,
    /// No key of the span was created or deleted after this change. A read of an earlier state cannot use the span.
    pub since: Place,
}

impl Span {
    fn bytes(&self) -> usize {
        OVERHEAD + self.start.len() + self.end.len()
    }

    /// Takes in the span that follows directly.
    pub fn append(&mut self, next: &Span) {
        assert_eq!(self.end, next.start, "the spans are adjacent");
        self.end = next.end.clone();
        self.count += next.count;
        self.since = self.since.max(next.since);
    }
}

/// Spans by their start.
#[derive(Debug, Default)]
pub(super) struct Spans {
    by_start: BTreeMap<Bytes, Span>,
    bytes: usize,
}

impl Spans {
    pub fn is_empty(&self) -> bool {
        self.by_start.is_empty()
    }

    /// The spans that begin at `start` or later and that a read at `bound` can use, with adjacent ones joined. They end
    /// before the first one that is not `wanted`.
    pub fn joined(
        &self,
        start: &[u8],
        bound: Place,
        wanted: impl Fn(&Span) -> bool,
    ) -> impl Iterator<Item = Span> {
        let spans = self.by_start.range::<[u8], _>((Included(start), Unbounded));
        let spans = spans.map(|(_, span)| span).take_while(move |span| wanted(span));
        join(spans.filter(move |span| span.since <= bound), i64::MAX)
    }

    /// The last span that begins before `key`.
    pub fn before(&self, key: &[u8]) -> Option<&Span> {
        let mut spans = self.by_start.range::<[u8], _>((Unbounded, Excluded(key)));
        spans.next_back().map(|(_, span)| span)
    }

    /// The span that has this key.
    pub fn containing(&self, key: &[u8]) -> Option<&Span> {
        let mut spans = self.by_start.range::<[u8], _>((Unbounded, Included(key)));
        spans
            .next_back()
            .map(|(_, span)| span)
            .filter(|span| span.end > key)
    }

    pub fn remove(&mut self, start: &[u8]) -> Option<Span> {
        self.by_start
            .remove(start)
            .inspect(|span| self.bytes -= span.bytes())
    }

    /// Adds a span in place of those that it overlaps.
    pub fn insert(&mut self, span: Span) {
        assert!(span.start < span.end, "a span is not empty");
        while let Some(other) = self.before(&span.end).filter(|other| other.end > span.start) {
            self.remove(&other.start.clone());
        }
        self.bytes += span.bytes();
        self.by_start.insert(span.start.clone(), span);
        if self.bytes > MAX_BYTES {
            self.shrink();
        }
    }

    fn shrink(&mut self) {
        let total: i64 = self.by_start.values().map(|span| span.count).sum();
        let mean = total / self.by_start.len() as i64;
        let mut spans = Vec::from_iter(join(self.by_start.values(), 4 * mean));
        spans.sort_by_key(|span| -span.count);
        *self = Spans::default();
        for span in spans {
            if self.bytes + span.bytes() <= MAX_BYTES / 4 * 3 {
                self.insert(span);
            }
        }
    }

    /// Accounts for the creations and deletions of a key. The last one was at `at`, and together they change the count `by` this much.
    pub fn adjust(&mut self, key: &[u8], by: i64, at: Place) {
        let mut spans = self.by_start.range_mut::<[u8], _>((Unbounded, Included(key)));
        if let Some((_, span)) = spans.next_back().filter(|(_, span)| span.end > key) {
            span.count += by;
            span.since = span.since.max(at);
        }
    }
}

/// Joins adjacent spans as long as the result has a count of at most `max_count`.
fn join<'a>(spans: impl Iterator<Item = &'a Span>, max_count: i64) -> impl Iterator<Item = Span> {
    let mut spans = spans.peekable();
    std::iter::from_fn(move || {
        let mut joined = spans.next()?.clone();
        while let Some(next) =
            spans.next_if(|next| joined.end == next.start && joined.count + next.count <= max_count)
        {
            joined.append(next);
        }
        Some(joined)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn span(start: u32, end: u32, padding: usize) -> Span {
        let (count, since) = ((end - start).into(), (end.into(), 0));
        let [start, end] =
            [start, end].map(|key| [&key.to_be_bytes()[..], &vec![0; padding]].concat().into());
        Span {
            start,
            end,
            count,
            since,
        }
    }

    fn all(spans: &Spans, revision: i64) -> Vec<Span> {
        let bytes: usize = spans.by_start.values().map(Span::bytes).sum();
        assert!(bytes == spans.bytes && bytes <= MAX_BYTES, "{bytes}");
        spans.joined(b"", (revision, 0), |_| true).collect()
    }

    #[test]
    fn adjacent_spans_are_merged_at_the_limit() {
        for padding in [0, 2000] {
            let mut spans = Spans::default();
            (0..20_000).for_each(|n| spans.insert(span(n * 10, n * 10 + 10, padding)));
            assert_eq!(all(&spans, 200_000), [span(0, 200_000, padding)]);
        }
    }

    #[test]
    fn scattered_spans_are_dropped_at_the_limit() {
        let mut spans = Spans::default();
        (0..20_000).for_each(|n| spans.insert(span(n * 10, n * 10 + 5, 0)));
        assert!(all(&spans, 200_000).iter().all(|span| span.count == 5));
    }

    #[test]
    fn a_read_leaves_out_the_spans_that_changed_later() {
        let mut spans = Spans::default();
        (0..3).for_each(|n| spans.insert(span(n * 10, n * 10 + 10, 0)));
        spans.adjust(&15u32.to_be_bytes(), 0, (31, 0));
        assert_eq!(all(&spans, 30), [span(0, 10, 0), span(20, 30, 0)]);
    }
}
