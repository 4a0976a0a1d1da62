//! Writes the rows of one table in a transaction.

use std::io;
use std::ops::Bound;

use redb::{CursorError, ReadableTable, WriteTransaction};

use crate::codec::put_bytes;
use crate::store::file::{DiskTable, engine};
use crate::store::recent::Rows;
use crate::store::rewrite::{CopiedTable, CopyTxn};
use crate::store::row::{Definition, OnDisk, Row};

/// Rows are handed to redb in batches of about this size.
pub(super) const BATCH_BYTES: usize = 256 << 10;

/// A cursor pays off for at least this many rows that fall between the same two existing ones.
const MIN_RUN: usize = 16;
/// A cursor copies each row once more, which for longer rows costs more than it saves.
const MAX_CURSOR_ROW: usize = 32 << 10;

/// A range that is replaced as a whole has this many changed rows at most.
const DENSE_ROWS: usize = 1024;
/// For each changed row it may have two other rows, with this many bytes together. A new row counts twice, since
/// inserting it would move its neighbors.
const DENSE_CREDIT: usize = 256;

/// A table in a transaction. It counts the bytes that the table gains.
pub(crate) struct Writer<'txn> {
    pub(super) table: DiskTable<'txn>,
    /// The same table of an unfinished copy, which gets the same writes.
    copy: Option<CopiedTable<'txn>>,
    key: Vec<u8>,
    pub(crate) gained: i64,
    /// Rows that were removed.
    pub(super) removed: u64,
}

impl<'txn> Writer<'txn> {
    pub(crate) fn open<T: OnDisk>(txn: &'txn WriteTransaction) -> io::Result<Writer<'txn>> {
        Writer::of(txn, T::TABLE)
    }

    pub(super) fn of(txn: &'txn WriteTransaction, table: Definition) -> io::Result<Writer<'txn>> {
        Ok(Writer {
            table: txn.open_table(table).map_err(engine)?,
            copy: None,
            key: Vec::new(),
            gained: 0,
            removed: 0,
        })
    }

    pub(super) fn with_copy<T: OnDisk>(
        txn: &'txn WriteTransaction,
        copy: Option<&'txn CopyTxn<'_>>,
    ) -> io::Result<Writer<'txn>> {
        let copy = copy.map(|copy| copy.table::<T>()).transpose()?.flatten();
        Ok(Writer {
            copy,
            ..Writer::open::<T>(txn)?
        })
    }

    /// Writes or removes a row that is already encoded.
    pub(super) fn set_raw(&mut self, key: &[u8], value: Option<&[u8]>) -> io::Result<()> {
        let size = |value: usize| (key.len() + value) as i64;
        let old = match value {
            Some(value) => self.table.insert(key, value),
            None => self.table.remove(key),
        };
        let old = old.map_err(engine)?.map(|old| size(old.value().len()));
        self.removed += u64::from(old.is_some() && value.is_none());
        self.gained -= old.unwrap_or(0);
        self.gained += value.map_or(0, |value| size(value.len()));
        if let Some(copy) = self.copy.as_mut().filter(|copy| copy.includes(key)) {
            match value {
                Some(value) => copy.table.insert(key, value),
                None => copy.table.remove(key),
            }
            .map_err(engine)?;
        }
        Ok(())
    }

    /// Reads a row, with the writes of this transaction.
    pub(crate) fn get<R: Row>(&mut self, key: &R::Key) -> io::Result<Option<R::Value>> {
        self.key.clear();
        R::put_key(key, &mut self.key);
        let row = self.table.get(self.key.as_slice()).map_err(engine)?;
        row.map(|row| R::get_value(row.value()).map_err(io::Error::other))
            .transpose()
    }

    /// Writes encoded rows in ascending order. Runs of new rows go through a cursor, which builds whole pages.
    pub(super) fn put_sorted<K: AsRef<[u8]>>(&mut self, mut rows: &[(K, &[u8])]) -> io::Result<()> {
        while !rows.is_empty() {
            let mut written = self.put_run(rows)?;
            if written == 0 {
                written = rows.len().min(MIN_RUN);
                for (key, value) in &rows[..written] {
                    self.set_raw(key.as_ref(), Some(value))?;
                }
            }
            rows = &rows[written..];
        }
        Ok(())
    }

    /// Writes or removes rows in ascending order. redb takes long to change one row in a page of many, so where these
    /// make up most of a range, the whole range is replaced.
    pub(super) fn change<'r, R: Row>(
        &mut self,
        rows: impl Iterator<Item = (&'r R::Key, Option<&'r R::Value>)>,
    ) -> io::Result<()> {
        let mut encoded = rows.map(|(key, value)| {
            let mut bytes = Vec::new();
            R::put_key(key, &mut bytes);
            let value = value.map(|value| {
                let mut bytes = Vec::new();
                R::put_value(value, &mut bytes);
                bytes
            });
            (bytes, value)
        });
        loop {
            let rows = Vec::from_iter(encoded.by_ref().take(DENSE_ROWS));
            if rows.is_empty() {
                return Ok(());
            }
            if !self.replace_range(rows.iter().map(|(key, value)| (&key[..], value.as_deref())))? {
                rows.iter()
                    .try_for_each(|(key, value)| self.set_raw(key, value.as_deref()))?;
            }
        }
    }

    /// Like [`put_sorted`](Writer::put_sorted), for short rows that may alternate with existing ones.
    pub(super) fn merge_sorted(&mut self, rows: &[(&[u8], &[u8])]) -> io::Result<()> {
        for rows in rows.chunks(DENSE_ROWS) {
            if !self.replace_range(rows.iter().map(|&(key, value)| (key, Some(value))))? {
                self.put_sorted(rows)?;
            }
        }
        Ok(())
    }

    /// Does nothing, and returns false, if these rows are few, or too much else lies between them.
    fn replace_range<'r>(
        &mut self,
        rows: impl Iterator<Item = (&'r [u8], Option<&'r [u8]>)>,
    ) -> io::Result<bool> {
        let rows = Vec::from_iter(rows);
        if self.copy.is_some() || rows.len() < MIN_RUN {
            return Ok(false);
        }
        let range = rows[0].0..=rows[rows.len() - 1].0;
        let mut credit = DENSE_CREDIT * MIN_RUN.max(rows.len() / 8);
        let (mut merged, mut new) = (Vec::new(), rows.into_iter().peekable());
        let mut keep = |key: &[u8], value: Option<&[u8]>| {
            if let Some(value) = value {
                put_bytes(&mut merged, key);
                put_bytes(&mut merged, value);
            }
        };
        let (mut old_bytes, mut removed) = (0, 0);
        for row in self.table.range(range.clone()).map_err(engine)? {
            let (key, value) = row.map_err(engine)?;
            let (key, value) = (key.value(), value.value());
            old_bytes += key.len() + value.len();
            while let Some((before, value)) = new.next_if(|(new, _)| *new < key) {
                keep(before, value);
                credit += value.map_or(0, |_| 2 * DENSE_CREDIT);
            }
            if let Some((_, value)) = new.next_if(|(new, _)| *new == key) {
                keep(key, value);
                removed += u64::from(value.is_none());
                credit += DENSE_CREDIT;
            } else if let Some(left) = credit.checked_sub((key.len() + value.len()).max(DENSE_CREDIT / 2)) {
                keep(key, Some(value));
                credit = left;
            } else {
                return Ok(false);
            }
        }
        new.for_each(|(key, value)| keep(key, value));
        self.table.retain_in(range, |_, _| false).map_err(engine)?;
        self.gained -= old_bytes as i64;
        self.removed += removed;
        self.put_batch(&mut merged)?;
        Ok(true)
    }

    /// Like [`put_sorted`](Writer::put_sorted), for a buffer of [`Rows`], which this empties.
    pub(super) fn put_batch(&mut self, batch: &mut Vec<u8>) -> io::Result<()> {
        self.put_sorted(&Vec::from_iter(Rows(batch)))?;
        batch.clear();
        Ok(())
    }

    /// Inserts the first rows if they are such a run, and returns their number.
    fn put_run<K: AsRef<[u8]>>(&mut self, rows: &[(K, &[u8])]) -> io::Result<usize> {
        let is_short = |(_, value): &(K, &[u8])| value.len() <= MAX_CURSOR_ROW;
        if self.copy.is_some() || !rows.get(..MIN_RUN).is_some_and(|run| run.iter().all(is_short)) {
            return Ok(0);
        }
        let (first, last) = (rows[0].0.as_ref(), rows[MIN_RUN - 1].0.as_ref());
        let mut cursor = self
            .table
            .lower_bound_mut(Bound::Included(first))
            .map_err(engine)?;
        let mut written = 0;
        if cursor
            .peek_next()
            .map_err(engine)?
            .is_none_or(|(next, _)| next.value() > last)
        {
            for (key, value) in rows.iter().take_while(|row| is_short(row)) {
                match cursor.insert_before(key.as_ref(), *value) {
                    Err(CursorError::UnorderedKey) => break,
                    inserted => inserted.map_err(engine)?,
                }
                self.gained += (key.as_ref().len() + value.len()) as i64;
                written += 1;
            }
        }
        cursor.close().map_err(engine)?;
        Ok(written)
    }
}
