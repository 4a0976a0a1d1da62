//! Decodes and looks up the rows of a file that may be damaged. Unlike a view, this neither goes through redb nor
//! tells the store of what it finds.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::{Disk, DiskFile};
use redb::TableHandle;

use crate::codec::DecodeError;
use crate::store::chain::Place;
use crate::store::checked::if_intact;
use crate::store::file::FILE;
use crate::store::pages::{Checks, Pages, RowAddress};
use crate::store::pieces::{self, Pieces};
use crate::store::recent::{Parts, Recent};
use crate::store::row::{Change, Changes, Definition, Keys, Latest, OnDisk, Row};

/// Rows that their table has lost, by their encoded keys.
pub(crate) type Orphans = BTreeMap<Vec<u8>, RowAddress>;

/// See the module.
pub(crate) struct Readable {
    pub(crate) pages: Pages,
    /// Of `changes` and `pieces`, whose keys differ in length. Reads of these tables include them.
    pub(crate) orphans: Orphans,
}

impl Readable {
    pub(crate) fn open(disk: &dyn Disk) -> io::Result<Readable> {
        Readable::of(disk.open(FILE, false)?)
    }

    pub(crate) fn of(file: Arc<dyn DiskFile>) -> io::Result<Readable> {
        let pages = Pages::open(file, Checks::Structure)?;
        Ok(Readable {
            pages,
            orphans: Orphans::new(),
        })
    }

    /// Turns a row of `T` that does not decode into damage.
    pub(crate) fn decoded<T: OnDisk, V>(&self, decoded: Result<V, DecodeError>) -> io::Result<V> {
        let table = T::TABLE;
        decoded.map_err(|error| {
            self.pages.inconsistent(format_args!(
                "cannot decode a row of table {}: {error}",
                table.name()
            ))
        })
    }

    pub(crate) fn decode<R: Row>(&self, key: &[u8], value: &[u8]) -> io::Result<(R::Key, R::Value)> {
        self.decoded::<R, _>(R::get_key(key).and_then(|key| Ok((key, R::get_value(value)?))))
    }

    /// The encoded value of a row.
    pub(crate) fn get<R: Row>(&self, key: &R::Key) -> io::Result<Option<Bytes>> {
        let mut bytes = Vec::new();
        R::put_key(key, &mut bytes);
        self.get_raw(R::TABLE, &bytes)
    }

    fn get_raw(&self, table: Definition, key: &[u8]) -> io::Result<Option<Bytes>> {
        match self.orphans.get(key) {
            Some(address) => self.pages.value_at(address).map(Some),
            None => self.pages.get(table, key),
        }
    }

    /// The encoded rows of `changes` in order. An error stands for unreadable ones.
    pub(crate) fn changes(&self) -> impl Iterator<Item = io::Result<(Bytes, Bytes)>> {
        let mut rows = self.pages.rows(Changes::TABLE, &[]).peekable();
        let mut orphans = self
            .orphans
            .iter()
            .filter(|(key, _)| Changes::get_key(key).is_ok())
            .peekable();
        std::iter::from_fn(move || {
            let comes_first =
                |key: &[u8], row: &io::Result<(Bytes, _)>| row.as_ref().is_ok_and(|row| *key < row.0);
            match orphans.next_if(|(key, _)| rows.peek().is_none_or(|row| comes_first(key, row))) {
                Some((key, address)) => {
                    Some(self.pages.value_at(address).map(|row| (key.clone().into(), row)))
                }
                None => rows.next(),
            }
        })
    }

    /// Searches the whole file for lost pieces, and for the lost changes that the index names. Earlier changes are of
    /// no use without the rest of the history. If the index is not complete, it also takes the changes of unknown keys.
    pub(crate) fn find_orphans(&self, index_is_complete: bool) -> io::Result<Orphans> {
        let (recent, mut orphans) = (if_intact(self.recent())?.unwrap_or_default(), Orphans::new());
        self.pages.scan_leaves(|key, row, address| {
            let table = if pieces::is_row(&key, &row) {
                Pieces::TABLE
            } else if let (Ok(place), Ok(change)) = (Changes::get_key(&key), Changes::get_value(&row))
                && if_intact(self.latest(&recent, &change.key))?
                    .flatten()
                    .map_or(!index_is_complete, |latest| {
                        latest.at < place || latest.names(place, &change)
                    })
            {
                Changes::TABLE
            } else {
                return Ok(());
            };
            if if_intact(self.pages.get(table, &key))?.flatten().is_none() {
                orphans.insert(key.to_vec(), address);
            }
            Ok(())
        })?;
        Ok(orphans)
    }

    /// What the index says of a key.
    pub(crate) fn latest(&self, recent: &Recent, key: &[u8]) -> io::Result<Option<Latest>> {
        let row = match recent.get(key) {
            Some(row) => Some(Keys::get_value(row)),
            None => self.pages.get(Keys::TABLE, key)?.map(|row| Keys::get_value(&row)),
        };
        self.decoded::<Keys, _>(row.transpose())
    }

    /// Decodes a row of `changes`, and completes its value.
    pub(crate) fn whole_change(&self, place: Place, row: &[u8]) -> io::Result<Change> {
        let (mut change, count) = self.decoded::<Changes, _>(Change::decode(row))?;
        if let Some(version) = change.put.as_mut().filter(|_| count > 0) {
            let mut parts = Vec::new();
            for number in 0..count {
                let mut key = Vec::new();
                pieces::put_key(&place, number, &mut key);
                let piece = self.get_raw(Pieces::TABLE, &key)?;
                parts.push(self.decoded::<Changes, _>(piece.ok_or(DecodeError::Short("a long value")))?);
            }
            parts.push(version.value.clone());
            version.value = parts.concat().into();
        }
        Ok(change)
    }

    /// The rows in the table `recent`.
    pub(crate) fn recent(&self) -> io::Result<Recent> {
        let parts: Vec<_> = self.pages.rows(Parts::TABLE, &[]).collect::<io::Result<_>>()?;
        let Some((_, last)) = parts.last() else {
            return Ok(Recent::default());
        };
        let parts = parts
            .iter()
            .map(|(number, part)| Ok((number.to_vec(), part.to_vec())));
        Recent::load(last, parts).map_err(|error| self.pages.inconsistent(error))
    }
}
