//! Walks through keys in order, a bounded number of rows at a time. Unlike a range, a walk does not count what
//! follows, reads no values, and can stop in the middle of a long run of tombstones.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use crate::error::Error;
use crate::rules::range::Reader;
use crate::rules::read_view::ReadView;
use crate::store::chain::Place;
use crate::store::row::Summary;

/// What reading a row of this many bytes deducts from a budget.
pub(crate) fn cost(bytes: usize) -> usize {
    1 + bytes / 1024
}

/// An existing key, without its value.
#[derive(Clone, Copy, Debug)]
pub struct KeyInfo<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The revision that created the key.
    pub create_revision: i64,
    /// The revision of the last put.
    pub mod_revision: i64,
    /// The number of puts since the key was created.
    pub version: i64,
    /// The key's lease; 0 for none.
    pub lease: i64,
    at: Place,
}

impl Reader<'_> {
    /// Like [`ReadView::walk_keys`], but also visits tombstones. `visit` may deduct more from the budget.
    pub(crate) fn walk_rows(
        &self,
        start: &Bytes,
        end: Option<&Bytes>,
        budget: &mut usize,
        mut visit: impl FnMut(&[u8], Summary, &mut usize) -> Result<ControlFlow<()>, Error>,
    ) -> Result<Option<Bytes>, Error> {
        if end.is_some_and(|end| end <= start) {
            return Ok(None);
        }
        let end = end.cloned().map_or(Bound::Unbounded, Bound::Excluded);
        let mut next = None;
        self.layers
            .scan_keys::<Error>(&(Bound::Included(start.clone()), end), |key, row| {
                if *budget == 0 || visit(key, row, budget)?.is_break() {
                    next = Some(Bytes::copy_from_slice(key));
                    return Ok(ControlFlow::Break(()));
                }
                *budget = budget.saturating_sub(cost(key.len()));
                Ok(ControlFlow::Continue(()))
            })?;
        Ok(next)
    }
}

impl ReadView {
    /// Visits the existing keys from `start` up to `end`, which is excluded, in order. Every row that is passed,
    /// also that of a deleted key, deducts 1 from `budget`, and 1 more for each KiB of its key.
    ///
    /// Returns the key at which to continue if the budget is used up, or the key for which `visit` broke off.
    /// Returns `None` at the end of the range.
    pub fn walk_keys(
        &self,
        start: &Bytes,
        end: Option<&Bytes>,
        budget: &mut usize,
        mut visit: impl FnMut(KeyInfo<'_>) -> Result<ControlFlow<()>, Error>,
    ) -> Result<Option<Bytes>, Error> {
        self.reader().walk_rows(start, end, budget, |key, row, _| {
            if row.version == 0 {
                return Ok(ControlFlow::Continue(()));
            }
            visit(KeyInfo {
                key,
                create_revision: row.create,
                mod_revision: row.at.0,
                version: row.version,
                lease: row.lease,
                at: row.at,
            })
        })
    }

    /// The size of the value of a key that this view has visited. This reads the value.
    pub fn value_len(&self, key: &KeyInfo<'_>) -> Result<usize, Error> {
        Ok(self.reader().version(key.at)?.value.len())
    }
}
