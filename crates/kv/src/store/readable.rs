//! Reads the rows of a damaged file that can still be read, without changing it.
//!
//! A corrupt page hides one range of a table's keys. A search through the possible keys finds the end of that range,
//! so only the rows in the page itself, or below it, are skipped.

use std::io;
use std::ops::Bound;
use std::sync::Arc;

use quorate_base::Disk;
use redb::{Database, ReadTransaction, ReadableDatabase};

use crate::error::Damage;
use crate::ranges::interval::prefix_end;
use crate::store::checked::{ChecksummedFile, damage_error};
use crate::store::file::{FILE, engine, open_if_there};
use crate::store::first_damage::FirstDamage;
use crate::store::row::Definition;
use crate::store::scrub::open_read_only;

/// The end of a corrupt page is searched for among keys up to this length.
const MAX_SEARCHED_KEY: usize = 256;
/// About this many bytes of rows are read at a time.
const BATCH_BYTES: usize = 1 << 20;

/// A store's file that may have corrupt pages.
pub(crate) struct DamagedFile {
    disk: Arc<dyn Disk>,
    /// redb refuses all work after a failed read, so it is opened again after each.
    open: Option<(Database, FirstDamage)>,
}

/// What comes next in a table.
pub(crate) enum Found {
    /// An encoded key and its value.
    Row(Vec<u8>, Vec<u8>),
    /// An unknown number of unreadable rows.
    Gap,
}

/// A position in a table.
pub(crate) struct Cursor {
    table: Definition,
    /// The first key that was not read. `None` at the end.
    next: Option<Vec<u8>>,
    batch: std::vec::IntoIter<Found>,
}

impl Cursor {
    pub(crate) fn new(table: Definition) -> Cursor {
        Cursor {
            table,
            next: Some(Vec::new()),
            batch: Vec::new().into_iter(),
        }
    }
}

impl DamagedFile {
    pub(crate) fn new(disk: Arc<dyn Disk>) -> DamagedFile {
        DamagedFile { disk, open: None }
    }

    /// Runs `read`. The inner error is the damage that it hit. The outer one means that nothing can be read.
    pub(crate) fn read<T>(
        &mut self,
        read: impl FnOnce(&ReadTransaction) -> io::Result<T>,
    ) -> io::Result<Result<T, Damage>> {
        let (db, damage) = match self.open.take() {
            Some(open) => open,
            None => {
                let file = ChecksummedFile::open(FILE, self.disk.open(FILE, false)?)?;
                let damage = file.damage().clone();
                let explain = |error| damage.get().map_or(error, damage_error);
                (open_read_only(file, Arc::default()).map_err(explain)?, damage)
            }
        };
        let result = db.begin_read().map_err(engine).and_then(|txn| read(&txn));
        if let Some(damage) = damage.get() {
            return Ok(Err(damage.clone()));
        }
        self.open = Some((db, damage));
        result.map(Ok)
    }

    /// Advances the cursor. `None` at the end of its table.
    pub(crate) fn next(&mut self, cursor: &mut Cursor) -> io::Result<Option<Found>> {
        if let Some(found) = cursor.batch.next() {
            return Ok(Some(found));
        }
        let Some(mut next) = cursor.next.take() else {
            return Ok(None);
        };
        let (mut batch, mut bytes) = (Vec::new(), 0);
        let read = self.scan(cursor.table, &next.clone(), |key, value| {
            bytes += key.len() + value.len();
            batch.push(Found::Row(key.to_vec(), value.to_vec()));
            next = [key, &[0]].concat();
            bytes < BATCH_BYTES
        })?;
        cursor.next = match read {
            Ok(()) => (bytes >= BATCH_BYTES).then_some(next),
            Err(damage) => {
                batch.push(Found::Gap);
                self.end_of(&damage, cursor.table, &next)?
            }
        };
        cursor.batch = batch.into_iter();
        Ok(cursor.batch.next())
    }

    /// Visits the rows from the key `from` on, as long as `visit` returns true.
    fn scan(
        &mut self,
        table: Definition,
        from: &[u8],
        mut visit: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> io::Result<Result<(), Damage>> {
        self.read(|txn| {
            let Some(rows) = open_if_there(txn, table)? else {
                return Ok(());
            };
            let rows = rows.range::<&[u8]>((Bound::Included(from), Bound::Unbounded));
            for row in rows.map_err(engine)? {
                let (key, value) = row.map_err(engine)?;
                if !visit(key.value(), value.value()) {
                    break;
                }
            }
            Ok(())
        })
    }

    /// The first key from which a scan no longer hits `damage`, as one from `from` does. `None` if there is none.
    fn end_of(&mut self, damage: &Damage, table: Definition, from: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let mut is_past = |key: &[u8]| -> io::Result<bool> {
            Ok(key > from && self.scan(table, key, |_, _| false)?.err().as_ref() != Some(damage))
        };
        if !is_past(&[u8::MAX; MAX_SEARCHED_KEY])? {
            return Ok(None);
        }
        // The greatest key of its length that is not past the damage.
        let mut key = Vec::new();
        for at in 0..MAX_SEARCHED_KEY {
            key.push(0);
            if is_past(&key)? {
                return Ok(Some(key));
            }
            for bit in (0..u8::BITS).rev() {
                key[at] ^= 1 << bit;
                if is_past(&key)? {
                    key[at] ^= 1 << bit;
                }
            }
        }
        Ok(Some(prefix_end(&key).to_vec()))
    }
}
