//! Counts the keys of a range from the [`Spans`](crate::store::spans) of the disk and the changes in memory.

use std::ops::{Bound, ControlFlow};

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
    /// Takes over the spans of the previous view, from which this one differs by the table `flushed`.
    pub(crate) fn inherit_counts(&self, previous: &View, flushed: Option<&Table>) {
        if flushed.is_some_and(|table| table.bulk_delete.is_some()) {
            return;
        }
        let mut spans = std::mem::take(&mut *lock(&previous.spans));
        for (key, latest) in flushed
            .filter(|_| !spans.is_empty())
            .iter()
            .flat_map(|table| table.keys.iter())
        {
            if let Some(latest) = latest
                .as_ref()
                .filter(|latest| latest.existed == latest.is_tombstone())
            {
                spans.adjust(key, if latest.existed { -1 } else { 1 });
            }
        }
        *lock(&self.spans) = spans;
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
        let (mut from, mut counted) = (boundary(&start), 0);
        let mut cut = |end: Bytes, total: i64| {
            let count = total - std::mem::replace(&mut counted, total);
            if let Some(start) = from.replace(end.clone()) {
                lock(&self.spans).insert(Span { start, end, count });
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
                cut(key, total);
                rows = 0;
            }
            total += i64::from(exists(row)?);
            rows += 1;
            Ok::<_, E>(ControlFlow::Continue(()))
        })?;
        if let Some(end) = end.as_deref().and_then(boundary) {
            cut(end, total);
        }
        Ok(total)
    }
}

impl Layers<'_> {
    /// Whether only the active table has changes after `bound`, and all rows of the memory tables are in memory, as
    /// [`count_keys`](Layers::count_keys) requires.
    pub(crate) fn can_count_at(self, bound: Place) -> bool {
        let frozen = self.frozen.and_then(|table| table.changes.last_key());
        !self.has_bulk_delete() && bound >= frozen.map_or((self.view.revision, u32::MAX), |place| *place)
    }

    /// The number of keys within the bounds. `exists` says whether the key of a row exists at the bound of the read.
    pub(crate) fn count_keys<E: From<ReadError>>(
        self,
        bounds: &Bounds<Bytes>,
        mut exists: impl FnMut(Summary) -> Result<bool, E>,
    ) -> Result<i64, E> {
        let (mut start, end) = match bounds.clone() {
            (Bound::Included(start), Bound::Excluded(end)) => (start, Some(end)),
            (Bound::Included(start), Bound::Unbounded) => (start, None),
            _ => unreachable!("a range of several keys is half-open"),
        };
        let mut count = 0;
        let spans = lock(&self.view.spans).within(&start, end.as_deref());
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
        for table in self.frozen.into_iter().chain([self.active]) {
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
