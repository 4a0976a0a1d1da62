//! Reads all changes and their pieces in order, [without redb's cache](crate::store::pages::scan).

use std::ops::Bound::Unbounded;

use super::{Found, Layers, Lower, ReadError, Rows, Slot, Value, View};
use crate::codec::DecodeError;
use crate::store::chain::Place;
use crate::store::pages::scan::{Scan, through_engine};
use crate::store::pieces::{self, Pieces};
use crate::store::row::{Change, Changes, OnDisk, Row};

impl<'a> Layers<'a> {
    /// All rows of `changes`.
    pub(crate) fn scan_changes(self) -> Result<Rows<'a, Changes>, ReadError> {
        let (mut rows, view) = (self.range::<Changes>(&(Unbounded, Unbounded))?, self.view);
        if !self.has_bulk_delete() {
            let scan = view.scan::<Changes>()?.map(move |row| {
                let (key, value) = row.map_err(ReadError)?;
                Ok(Found {
                    key: Changes::get_key(&key).map_err(|error| view.undecodable::<Changes>(error))?,
                    value: Slot::Disk(Value::Scanned(value), view),
                })
            });
            rows.lower = Lower::Derived(Box::new(scan)).peekable();
        }
        Ok(rows)
    }
}

impl Found<'_, Changes> {
    /// The change with only the end of a long value, and the number of pieces that come before.
    pub(crate) fn without_pieces(&self) -> Result<(Change, u32), ReadError> {
        match &self.value {
            Slot::Disk(row, view) => {
                Change::decode(row.bytes()).map_err(|error| view.undecodable::<Changes>(error))
            }
            Slot::Memory(_) | Slot::Derived(_) => Ok((self.value()?, 0)),
        }
    }
}

impl View {
    fn scan<T: OnDisk>(&self) -> Result<Scan<'_>, ReadError> {
        let rows = match &self.committed {
            Some(commit) => commit.rows(T::TABLE, &[]),
            None => through_engine(&self.txn, T::TABLE, &[]),
        };
        rows.map_err(ReadError)
    }

    pub(crate) fn scan_pieces(&self) -> Result<PieceScan<'_>, ReadError> {
        Ok(PieceScan {
            rows: self.scan::<Pieces>()?,
            key: Vec::new(),
            view: self,
        })
    }
}

/// A cursor in the table `pieces` that only moves forward.
pub(crate) struct PieceScan<'a> {
    rows: Scan<'a>,
    key: Vec<u8>,
    view: &'a View,
}

impl PieceScan<'_> {
    /// Skips to a piece, which must exist.
    pub(crate) fn seek(&mut self, place: &Place, number: u32) -> Result<bytes::Bytes, ReadError> {
        self.key.clear();
        pieces::put_key(place, number, &mut self.key);
        let row = self
            .rows
            .find(|row| !matches!(row, Ok((key, _)) if key[..] < self.key[..]));
        match row.transpose().map_err(ReadError)? {
            Some((key, piece)) if key == self.key => Ok(piece),
            _ => Err(self
                .view
                .undecodable::<Changes>(DecodeError::Short("a long value"))),
        }
    }
}
