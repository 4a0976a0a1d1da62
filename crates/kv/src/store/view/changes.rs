//! Reads parts of the rows of the table `changes` without copying the rest or completing a long value.

use std::ops::{Bound, ControlFlow};

use super::{Found, Layers, ReadError, Slot};
use crate::codec::Reader;
use crate::store::chain::Place;
use crate::store::row::{Changes, Row, Version};

/// Reads what a change wrote; `None` for a deletion.
pub(crate) type ReadPut<'a> = &'a dyn Fn() -> Result<Option<Version>, ReadError>;

impl Layers<'_> {
    /// Visits the changes from `first` to `last`, each with the number of bytes that were read from the disk for it.
    pub(crate) fn scan_puts(
        self,
        (first, last): (Place, Place),
        mut visit: impl FnMut(Place, usize, ReadPut<'_>) -> Result<ControlFlow<()>, ReadError>,
    ) -> Result<(), ReadError> {
        let view = self.view;
        if last.0 <= view.revision {
            let [first, last] = [first, last].map(|place| Changes::with_key(&place, <[u8]>::to_vec));
            let bounds = (Bound::Included(&first[..]), Bound::Included(&last[..]));
            let scanned = view.visit_raw::<Changes, _>(bounds, |key, row| {
                let place = Changes::get_key(key).map_err(|error| view.undecodable::<Changes>(error))?;
                visit(place, row.len(), &|| view.read_put(&place, row))
            });
            return scanned.map(drop);
        }
        for row in self.range::<Changes>(&(Bound::Included(first), Bound::Included(last)))? {
            let row = row?;
            if visit(row.key, row.bytes_read(), &|| row.put())?.is_break() {
                break;
            }
        }
        Ok(())
    }
}

impl Found<'_, Changes> {
    /// How many bytes were read from the disk for this row.
    pub(crate) fn bytes_read(&self) -> usize {
        match &self.value {
            Slot::Memory(_) | Slot::Derived(_) => 0,
            Slot::Disk(row, _) => row.bytes().len(),
        }
    }

    /// The key that was changed, and how many bytes were read from the disk for it.
    pub(crate) fn changed_key(&self) -> Result<(&[u8], usize), ReadError> {
        match &self.value {
            Slot::Memory(change) => Ok((&change.key[..], 0)),
            Slot::Derived(change) => Ok((&change.key[..], 0)),
            Slot::Disk(row, view) => {
                let key = Reader(row.bytes()).slice("key");
                Ok((
                    key.map_err(|error| view.undecodable::<Changes>(error))?,
                    row.bytes().len(),
                ))
            }
        }
    }
}
