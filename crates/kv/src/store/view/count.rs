//! Counts the keys of a range from the [`Spans`](crate::store::spans) of the disk and the changes in memory.

use std::ops::{Bound, ControlFlow};
use std::sync::Mutex;

use bytes::Bytes;

use super::{Bounds, Layers, ReadError, View};
use crate::store::chain::Place;
use crate::store::lock::lock;
use crate::store::row::Summary;
use crate::store::spans::{MAX_KEY, Span};
use crate::store::table::Table;

/// A scan leaves a span for every so many rows.
const SPAN_ROWS: usize = 512;

impl View {
    /// Takes over the spans and vacancies of the previous view, from which this one differs by the table `flushed`.
    pub(crate) fn inherit(&mut self, previous: &View, flushed: Option<&Table>) {
        self.vacancies = previous.vacancies.clone();
        if flushed.is_some_and(|table| table.bulk_delete.is_some()) {
            return;
        }
        let mut spans = std::mem::take(&mut *lock(&previous.spans));
        let flushed = flushed.filter(|_| !spans.is_empty());
        for (key, latest) in flushed.iter().flat_map(|table| table.keys.iter()) {
            if let Some(latest) = latest
                && let since = created_or_deleted(latest.into())
                && since.0 > previous.revision
            {
                spans.adjust(
                    key,
                    i64::from(!latest.is_tombstone()) - i64::from(latest.existed),
                    since,
                );
            }
        }
        self.spans = Mutex::new(spans);
    }

    /// Counts by scanning, and leaves spans.
    fn count_gap<E: From<ReadError>>(
        &self,
        start: Bytes,
        end: Option<Bytes>,
        exists: &mut impl FnMut(Summary) -> Result<bool, E>,
    ) -> Result<i64, E> {
        let layers = Layers {
            active: &Table::default(),
            frozen: None,
            view: self,
        };
        // The keys of a request may be slices of a large buffer.
        let boundary = |key: &[u8]| (key.len() <= MAX_KEY).then(|| Bytes::copy_from_slice(key));
        // A span counts the keys that exist on disk, which differs from the result if the read is of an earlier state.
        let (mut from, mut count, mut since) = (boundary(&start), 0, (0, 0));
        let mut cut = |end: Bytes, count, since| {
            if let Some(start) = from.replace(end.clone()) {
                lock(&self.spans).insert(Span {
                    start,
                    end,
                    count,
                    since,
                });
            }
        };
        let (mut total, mut rows) = (0, 0);
        let bounds = (
            Bound::Included(start),
            end.clone().map_or(Bound::Unbounded, Bound::Excluded),
        );
        layers.scan_keys(&bounds, |key, row| {
            if rows >= SPAN_ROWS
                && let Some(key) = boundary(key)
            {
                cut(key, count, since);
                (rows, count, since) = (0, 0, (0, 0));
            }
            count += i64::from(row.version != 0);
            since = since.max(created_or_deleted(row));
            total += i64::from(exists(row)?);
            rows += 1;
            Ok::<_, E>(ControlFlow::Continue(()))
        })?;
        if let Some(end) = end.as_deref().and_then(boundary) {
            cut(end, count, since);
        }
        Ok(total)
    }
}

/// The change after which the key of this row was neither created nor deleted.
fn created_or_deleted(row: Summary) -> Place {
    if row.version == 0 {
        row.at
    } else {
        (row.create, u32::MAX)
    }
}

impl Layers<'_> {
    /// Whether all rows of the memory tables are in memory, as [`count_keys`](Layers::count_keys) requires.
    pub(crate) fn can_count(self) -> bool {
        !self.has_bulk_delete()
    }

    /// The number of keys within the bounds after the change `bound`. `exists` says whether the key of a row existed then.
    pub(crate) fn count_keys<E: From<ReadError>>(
        self,
        bounds: &Bounds<Bytes>,
        bound: Place,
        mut exists: impl FnMut(Summary) -> Result<bool, E>,
    ) -> Result<i64, E> {
        let (mut start, end) = match bounds.clone() {
            (Bound::Included(start), Bound::Excluded(end)) => (start, Some(end)),
            (Bound::Included(start), Bound::Unbounded) => (start, None),
            _ => unreachable!("a range of several keys is half-open"),
        };
        let mut count = 0;
        let is_within = |span: &Span| end.as_ref().is_none_or(|end| span.end <= end);
        let spans = Vec::from_iter(lock(&self.view.spans).joined(&start, bound, is_within));
        for span in spans {
            if start < span.start {
                count += self.view.count_gap(start, Some(span.start), &mut exists)?;
            }
            count += span.count;
            start = span.end;
        }
        if end.as_ref().is_none_or(|end| start < end) {
            count += self.view.count_gap(start, end, &mut exists)?;
        }
        // A table whose changes all come after `bound` makes no difference. If a table has an earlier change, all lower
        // layers precede `bound`, so `existed` applies.
        let has_begun = |table: &&Table| table.changes.first_key().is_some_and(|first| *first <= bound);
        for table in self.frozen.into_iter().chain([self.active]).filter(has_begun) {
            for latest in table
                .keys
                .range(bounds.clone())
                .filter_map(|(_, latest)| latest.as_ref())
            {
                count += i64::from(exists(latest.into())?) - i64::from(latest.existed);
            }
        }
        Ok(count)
    }
}
