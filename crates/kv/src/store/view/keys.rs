//! Scans the table `keys` through all layers without allocating. Counting and selecting keys visit many rows
//! and keep few, so the visitor borrows each key and gets only the fixed fields of its row.

use std::iter::Peekable;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::{Bounds, Layers, MemoryRange, ReadError, View};
use crate::store::recent;
use crate::store::row::{Keys, Summary};
use crate::store::table::Table;

/// A key with its row, unless that is marked as deleted.
type Slot<'a> = (&'a [u8], Option<Summary>);

/// The layers above the table on disk, merged.
struct Overlay<'a> {
    active: MemoryRange<'a, Keys>,
    frozen: Option<MemoryRange<'a, Keys>>,
    recent: Peekable<recent::Rows<'a>>,
    view: &'a View,
}

impl<'a> Overlay<'a> {
    fn next(&mut self) -> Result<Option<Slot<'a>>, ReadError> {
        let first = |range: &mut MemoryRange<'a, Keys>| range.peek().map(|&(key, _)| &key[..]);
        let keys = [
            first(&mut self.active),
            self.frozen.as_mut().and_then(first),
            self.recent.peek().map(|&(key, _)| key),
        ];
        let Some(key) = keys.into_iter().flatten().min() else {
            return Ok(None);
        };
        // The topmost layer that has the key decides. The others skip the key.
        let mut row = None;
        if let Some((_, bytes)) = self.recent.next_if(|(other, _)| *other == key) {
            row = Some(decode(bytes, self.view)?);
        }
        for range in self.frozen.iter_mut().chain([&mut self.active]) {
            if let Some((_, latest)) = range.next_if(|(other, _)| other[..] == *key) {
                row = latest.as_ref().map(Summary::from);
            }
        }
        Ok(Some((key, row)))
    }
}

#[inline]
pub(super) fn decode(row: &[u8], view: &View) -> Result<Summary, ReadError> {
    Summary::decode(row).map_err(|error| view.undecodable::<Keys>(error))
}

impl<'a> Layers<'a> {
    /// Visits the rows within the bounds in key order, tombstones included. The bounds must not be reversed.
    pub(crate) fn scan_keys<E: From<ReadError>>(
        mut self,
        bounds: &Bounds<Bytes>,
        mut visit: impl FnMut(&[u8], Summary) -> Result<ControlFlow<()>, E>,
    ) -> Result<(), E> {
        self = self.for_keys(bounds);
        if self.has_bulk_delete() {
            for row in self.range::<Keys>(bounds)? {
                let row = row?;
                if visit(&row.key, row.summary()?)?.is_break() {
                    break;
                }
            }
            return Ok(());
        }
        let slices = (
            bounds.0.as_ref().map(|key| &key[..]),
            bounds.1.as_ref().map(|key| &key[..]),
        );
        let memory = |table: &'a Table| table.keys.range::<[u8], _>(slices).peekable();
        let recent = self.view.recent::<Keys>().map(|recent| recent.range(slices));
        let mut overlay = Overlay {
            active: memory(self.active),
            frozen: self.frozen.map(memory),
            recent: recent.unwrap_or_default().peekable(),
            view: self.view,
        };
        let mut above = overlay.next()?;
        let flow = self.view.visit_raw::<Keys, E>(slices, |key, value| {
            while let Some((other, row)) = above {
                let order = other.cmp(key);
                if order.is_gt() {
                    break;
                }
                if let Some(row) = row
                    && visit(other, row)?.is_break()
                {
                    return Ok(ControlFlow::Break(()));
                }
                above = overlay.next()?;
                if order.is_eq() {
                    return Ok(ControlFlow::Continue(()));
                }
            }
            visit(key, decode(value, self.view)?)
        })?;
        if flow.is_break() {
            return Ok(());
        }
        while let Some((key, row)) = above {
            if let Some(row) = row
                && visit(key, row)?.is_break()
            {
                break;
            }
            above = overlay.next()?;
        }
        Ok(())
    }
}
