//! Reads the key of a row of the table `changes` without copying the row or completing a long value.

use super::{Found, ReadError, Slot};
use crate::codec::Reader;
use crate::store::row::Changes;

impl Found<'_, Changes> {
    /// The key that was changed, and how many bytes were read from the disk for it.
    pub(crate) fn changed_key(&self) -> Result<(&[u8], usize), ReadError> {
        match &self.value {
            Slot::Memory(change) => Ok((&change.key[..], 0)),
            Slot::Disk(row, _) => {
                let key = Reader(row.bytes()).slice("key");
                Ok((key.map_err(ReadError::row::<Changes>)?, row.bytes().len()))
            }
        }
    }
}
