//! Finds out whether some ranges of keys have changed since a revision. It reads the state machine itself in
//! bounded steps, because a view would make the next write copy the memory table.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use crate::error::Error;
use crate::rules::kv::Kv;
use crate::rules::walk::cost;
use crate::store::chain::Place;
use crate::store::row::Changes;

/// The first change that [`Kv::has_changed`] has not examined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangeCursor(Place);

impl ChangeCursor {
    /// Begins with the first change after this revision.
    pub fn after(revision: i64) -> ChangeCursor {
        ChangeCursor((revision.saturating_add(1), 0))
    }

    /// The last revision that was examined completely.
    pub fn revision(self) -> i64 {
        self.0.0 - 1
    }
}

impl Kv {
    /// Whether a key in `ranges` has changed at or after the cursor, or may have because that history is compacted.
    /// The ranges are disjoint and in order. Each excludes its end; `None` is no end.
    ///
    /// Returns `None` if about twice `budget` rows were not enough to tell. The cursor moves past the changes
    /// that were found to be irrelevant.
    pub fn has_changed(
        &self,
        ranges: &[(Bytes, Option<Bytes>)],
        cursor: &mut ChangeCursor,
        budget: usize,
    ) -> Result<Option<bool>, Error> {
        let compacted = ranges
            .iter()
            .map(|(start, end)| self.horizons().of_range(start, end.as_deref().unwrap_or(&[0])));
        if cursor.0.0 < compacted.max().unwrap_or(self.compacted_revision()) {
            return Ok(Some(true));
        }
        let changed = match self.search_changes(ranges, cursor, budget)? {
            None => self.search_keys(ranges, *cursor, budget)?,
            changed => changed,
        };
        if changed == Some(false) {
            cursor.0 = cursor.0.max(ChangeCursor::after(self.revision()).0);
        }
        Ok(changed)
    }

    /// This is quick if there are few changes.
    fn search_changes(
        &self,
        ranges: &[(Bytes, Option<Bytes>)],
        cursor: &mut ChangeCursor,
        mut budget: usize,
    ) -> Result<Option<bool>, Error> {
        let bounds = (Bound::Included(cursor.0), Bound::Unbounded);
        for row in self.reader().layers.range::<Changes>(&bounds)? {
            let row = row?;
            cursor.0 = row.key;
            if budget == 0 {
                return Ok(None);
            }
            let (key, bytes_read) = row.changed_key()?;
            let begun = &ranges[..ranges.partition_point(|(start, _)| start[..] <= *key)];
            if let Some((_, end)) = begun.last()
                && end.as_deref().is_none_or(|end| key < end)
            {
                return Ok(Some(true));
            }
            budget = budget.saturating_sub(cost(bytes_read));
        }
        Ok(Some(false))
    }

    /// This is quick if the ranges have few keys.
    fn search_keys(
        &self,
        ranges: &[(Bytes, Option<Bytes>)],
        cursor: ChangeCursor,
        mut budget: usize,
    ) -> Result<Option<bool>, Error> {
        let mut changed = false;
        for (start, end) in ranges {
            let stopped = self
                .reader()
                .walk_rows(start, end.as_ref(), &mut budget, |_, row, _| {
                    changed = row.at >= cursor.0;
                    Ok(if changed {
                        ControlFlow::Break(())
                    } else {
                        ControlFlow::Continue(())
                    })
                })?;
            if stopped.is_some() {
                return Ok(changed.then_some(true));
            }
        }
        Ok(Some(false))
    }
}
