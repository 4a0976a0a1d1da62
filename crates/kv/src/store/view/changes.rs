//! Reads the key of a row of the table `changes` without copying the row or completing a long value.

use super::{Found, ReadError, Slot};
use crate::codec::Reader;
use crate::store::row::Changes;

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
