//! The numbers of existing keys in disjoint spans of the key space. A count that scans the disk leaves spans behind,
//! each flush updates them, and later counts scan only what they do not cover. They are local and not persistent.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;

/// With more spans than this, neighbors are merged.
const MAX_SPANS: usize = 4096;
/// Longer keys do not bound a span, so all spans take at most about 2 MiB.
pub(super) const MAX_KEY: usize = 256;

/// The keys from `start` up to, but not including, `end`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Span {
    pub start: Bytes,
    pub end: Bytes,
    pub count: i64,
}

/// Spans by their start.
#[derive(Debug, Default)]
pub(super) struct Spans(BTreeMap<Bytes, Span>);

impl Spans {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The spans that lie entirely in a range, with adjacent ones joined.
    pub fn within(&self, start: &[u8], end: Option<&[u8]>) -> Vec<Span> {
        let spans = self
            .0
            .range::<[u8], _>((Included(start), Unbounded))
            .map(|(_, span)| span);
        join(
            spans.take_while(|span| end.is_none_or(|end| span.end <= end)),
            i64::MAX,
        )
    }

    /// Adds a span in place of those that it overlaps.
    pub fn insert(&mut self, span: Span) {
        while let Some((_, other)) = self
            .0
            .range::<Bytes, _>((Unbounded, Excluded(&span.end)))
            .next_back()
            && other.end > span.start
        {
            self.0.remove(&other.start.clone());
        }
        self.0.insert(span.start.clone(), span);
        if self.0.len() > MAX_SPANS {
            let mean = self.0.values().map(|span| span.count).sum::<i64>() / MAX_SPANS as i64;
            let mut spans = join(self.0.values(), 4 * mean);
            spans.sort_by_key(|span| -span.count);
            spans.truncate(MAX_SPANS / 4 * 3);
            self.0 = spans.into_iter().map(|span| (span.start.clone(), span)).collect();
        }
    }

    /// Accounts for a key that was created (1) or deleted (−1).
    pub fn adjust(&mut self, key: &[u8], by: i64) {
        let span = self
            .0
            .range_mut::<[u8], _>((Unbounded, Included(key)))
            .next_back();
        if let Some((_, span)) = span.filter(|(_, span)| span.end > key) {
            span.count += by;
        }
    }
}

/// Joins adjacent spans as long as the result has at most `max_count` keys.
fn join<'a>(spans: impl Iterator<Item = &'a Span>, max_count: i64) -> Vec<Span> {
    let mut joined: Vec<Span> = Vec::new();
    for span in spans {
        match joined.last_mut() {
            Some(last) if last.end == span.start && last.count + span.count <= max_count => {
                (last.end, last.count) = (span.end.clone(), last.count + span.count);
            }
            _ => joined.push(span.clone()),
        }
    }
    joined
}

#[cfg(test)]
mod tests {
    use super::*;

    fn span(start: u32, end: u32) -> Span {
        let count = (end - start).into();
        let [start, end] = [start, end].map(|key| Bytes::copy_from_slice(&key.to_be_bytes()));
        Span { start, end, count }
    }

    #[test]
    fn adjacent_spans_are_merged_at_the_limit() {
        let mut spans = Spans::default();
        (0..20_000).for_each(|n| spans.insert(span(n * 10, n * 10 + 10)));
        assert!(spans.0.len() <= MAX_SPANS);
        assert_eq!(spans.within(b"", None), [span(0, 200_000)]);
    }

    #[test]
    fn scattered_spans_are_dropped_at_the_limit() {
        let mut spans = Spans::default();
        (0..20_000).for_each(|n| spans.insert(span(n * 10, n * 10 + 5)));
        assert!(spans.0.len() <= MAX_SPANS);
        assert!(spans.within(b"", None).iter().all(|span| span.count == 5));
    }
}
