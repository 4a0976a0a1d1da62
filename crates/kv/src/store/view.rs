//! Reads the store. A [`View`] is a consistent read transaction of the tables on disk; the [`Recent`] rows of
//! `keys` override those in that table. [`Layers`] shows the two memory tables and a view as one: the active
//! table overrides the frozen one, which overrides the view. Either table may lie on a bulk delete, whose rows are
//! [derived](deleted).

mod cascaded;
mod changes;
mod count;
mod deleted;
mod existing;
mod keys;
mod scan;

use std::cmp::Ordering;
use std::fmt;
use std::io;
use std::iter::Peekable;
use std::ops::{Bound, ControlFlow};
use std::sync::{Arc, Mutex};

use bytes::{Bytes, BytesMut};
use redb::{AccessGuard, ReadOnlyTable, ReadTransaction, ReadableDatabase, ReadableTable, TableHandle};
use thiserror::Error;

use crate::codec::DecodeError;
use crate::error;
use crate::store::chain::Place;
use crate::store::checked::damage_error;
use crate::store::chunked_map;
use crate::store::file::{File, engine, open_if_there};
use crate::store::first_damage::FirstDamage;
use crate::store::meta::Flushed;
use crate::store::pages::scan::Committed;
use crate::store::pieces::{self, Pieces};
use crate::store::recent::{self, Recent};
use crate::store::row::{Attached, Change, Changes, Head, Keys, Leases, OnDisk, Row, Summary, Version};
use crate::store::spans::Spans;
use crate::store::table::Table;
use crate::store::vacancies::Vacancies;
use deleted::Tombstones;
pub(crate) use deleted::{Boxed, Deleted, DerivedRows};
pub(crate) use existing::Moment;

/// Why the store could not be read. If the cause is damage, the view has [recorded](FirstDamage) it.
#[derive(Debug, Error)]
#[error(transparent)]
pub(crate) struct ReadError(io::Error);

impl ReadError {
    /// Whether the only cause is that a shutdown or a repair has closed the store.
    pub(crate) fn is_closed(&self) -> bool {
        let cause = self.0.get_ref().and_then(|inner| inner.downcast_ref());
        matches!(cause, Some(redb::Error::DatabaseClosed))
    }
}

impl From<ReadError> for error::Error {
    fn from(e: ReadError) -> error::Error {
        if e.is_closed() {
            error::Error::Closed
        } else {
            error::Error::Storage(e.to_string())
        }
    }
}

impl From<ReadError> for io::Error {
    fn from(error: ReadError) -> io::Error {
        error.0
    }
}

/// A table on disk as of one transaction.
pub(crate) type RawTable = ReadOnlyTable<&'static [u8], &'static [u8]>;
/// The bounds of a range of keys.
pub(crate) type Bounds<K> = (Bound<K>, Bound<K>);

/// The tables on disk as of one transaction.
pub(crate) struct View {
    tables: [RawTable; 4],
    /// Stores of earlier releases have none.
    pieces: Option<RawTable>,
    recent: Recent,
    /// The same tables, for scans, unless their format is unknown.
    committed: Option<Committed>,
    /// No change on disk is later.
    revision: i64,
    /// The numbers of keys that exist on disk.
    spans: Mutex<Spans>,
    pub(super) vacancies: Arc<Mutex<Vacancies>>,
    damage: FirstDamage,
    /// Shared with [`OldViews`](super::old_views::OldViews). It comes last, so that it is dropped after the tables.
    pub(super) txn: Arc<ReadTransaction>,
}

impl fmt::Debug for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("View")
    }
}

impl View {
    /// Opens the latest committed state, which is `flushed`.
    pub(crate) fn new(file: &File, flushed: &Flushed) -> io::Result<View> {
        file.backend.damage().guard(|| View::open(file, flushed))
    }

    fn open(file: &File, flushed: &Flushed) -> io::Result<View> {
        let damage = file.backend.damage().clone();
        let txn = file.db.begin_read().map_err(engine)?;
        let open = |table| txn.open_table(table).map_err(engine);
        Ok(View {
            tables: [
                open(Keys::TABLE)?,
                open(Changes::TABLE)?,
                open(Leases::TABLE)?,
                open(Attached::TABLE)?,
            ],
            pieces: open_if_there(&txn, Pieces::TABLE)?,
            recent: flushed.recent.clone(),
            committed: Committed::last(&file.db, &file.backend)?,
            revision: flushed.meta.revision,
            spans: Mutex::default(),
            vacancies: Arc::default(),
            damage,
            txn: Arc::new(txn),
        })
    }

    /// Whether a read or a job has found damage in the file.
    pub(crate) fn is_damaged(&self) -> bool {
        self.damage.get().is_some()
    }

    /// Records that the rows contradict each other.
    #[cold]
    pub(crate) fn inconsistent(&self, why: impl ToString) -> ReadError {
        ReadError(damage_error(self.damage.record(why)))
    }

    /// Records that a change is missing, although another row refers to it.
    #[cold]
    pub(crate) fn lacks_change(&self, (main, sub): Place) -> ReadError {
        self.inconsistent(format_args!("the change {main}/{sub} is missing"))
    }

    /// Records that a row does not decode.
    #[cold]
    pub(crate) fn undecodable<R: Row + ?Sized>(&self, error: DecodeError) -> ReadError {
        let table = R::TABLE;
        self.inconsistent(format_args!(
            "cannot decode a row of table {}: {error}",
            table.name()
        ))
    }

    /// Every read through redb runs in here.
    #[inline]
    fn call<T>(&self, read: impl FnOnce() -> redb::Result<T>) -> Result<T, ReadError> {
        self.damage.guard(|| read().map_err(engine)).map_err(ReadError)
    }

    fn get_raw<'t>(&self, table: &'t RawTable, key: &[u8]) -> Result<Option<Raw<'t>>, ReadError> {
        self.call(|| Ok(table.get(key)?.inspect(check_bounds)))
    }

    fn range_raw<R: Row>(&self, bounds: Bounds<&[u8]>) -> Result<RawRange<'_>, ReadError> {
        let rows = self.call(|| self.table::<R>().range(bounds))?;
        let after = bounds.0.map(<[u8]>::to_vec);
        Ok(RawRange {
            rows,
            after,
            view: self,
        })
    }

    /// Visits the encoded rows in a range of a table. This is about twice as fast as [`range_raw`](View::range_raw), whose
    /// items are large, and which has to copy each key to check the order.
    #[inline]
    fn visit_raw<R: Row, E: From<ReadError>>(
        &self,
        bounds: Bounds<&[u8]>,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>, E>,
    ) -> Result<ControlFlow<()>, E> {
        let mut rows = self.call(|| self.table::<R>().range(bounds))?;
        // The previous row is kept alive, to check the order without copying its key.
        let (mut slot, mut previous) = (&mut None, &mut None);
        loop {
            let (rows, current) = (&mut rows, &mut *slot);
            let row = self.call(move || {
                *current = rows.next();
                match current.take_if(|row| row.is_err()) {
                    Some(failed) => failed.map(|_| None),
                    None => Ok(bytes_of(current)),
                }
            });
            let Some((key, value)) = row? else {
                return Ok(ControlFlow::Continue(()));
            };
            let after = bytes_of(previous).map_or(bounds.0, |(key, _)| Bound::Excluded(key));
            self.check_order(after, key)?;
            if visit(key, value)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
            std::mem::swap(&mut slot, &mut previous);
        }
    }

    /// A misplaced page has keys out of order. A snapshot or list that resumes at such a key would never end.
    #[inline]
    fn check_order(&self, after: Bound<&[u8]>, key: &[u8]) -> Result<(), ReadError> {
        match after {
            Bound::Included(first) if key < first => {}
            Bound::Excluded(last) if key <= last => {}
            _ => return Ok(()),
        }
        Err(self.inconsistent("the rows of a table are out of order"))
    }

    /// See [`Recent::memory`].
    pub(crate) fn recent_memory(&self) -> (usize, usize) {
        self.recent.memory()
    }

    fn table<R: Row>(&self) -> &RawTable {
        &self.tables[R::SLOT]
    }

    /// The recent rows of this table, if it has any.
    fn recent<R: Row>(&self) -> Option<&Recent> {
        (R::SLOT == Keys::SLOT && !self.recent.is_empty()).then_some(&self.recent)
    }

    /// Completes a long value. The row at `place` has only the end of the value, and its pieces come before.
    pub(crate) fn complete(
        &self,
        place: &Place,
        put: &mut Option<Version>,
        pieces: u32,
    ) -> Result<(), ReadError> {
        let Some(version) = put.as_mut().filter(|_| pieces > 0) else {
            return Ok(());
        };
        let mut found = Vec::new();
        let mut key = Vec::with_capacity(16);
        for number in 0..pieces {
            key.clear();
            pieces::put_key(place, number, &mut key);
            let piece = self
                .pieces
                .as_ref()
                .map_or(Ok(None), |table| self.get_raw(table, &key))?;
            found.push(piece.ok_or_else(|| self.undecodable::<Changes>(DecodeError::Short("a long value")))?);
        }
        let parts = found
            .iter()
            .map(|piece| piece.value())
            .chain([&version.value[..]]);
        let mut value = BytesMut::with_capacity(parts.clone().map(<[u8]>::len).sum());
        parts.for_each(|part| value.extend_from_slice(part));
        version.value = value.freeze();
        Ok(())
    }

    fn get<R: Row>(&self, key: &R::Key) -> Result<Option<R::Value>, ReadError> {
        self.get_with::<R, _>(key, |value| R::read_value(key, value, self))
    }

    fn get_with<R: Row, T>(
        &self,
        key: &R::Key,
        read: impl FnOnce(&[u8]) -> Result<T, ReadError>,
    ) -> Result<Option<T>, ReadError> {
        R::with_key(key, |bytes| {
            if let Some(value) = self.recent::<R>().and_then(|recent| recent.get(bytes)) {
                return read(value).map(Some);
            }
            let row = self.get_raw(self.table::<R>(), bytes)?;
            row.map(|value| read(value.value())).transpose()
        })
    }

    /// The version that the row of `changes` at `place` contains; `None` for a deletion.
    fn read_put(&self, place: &Place, row: &[u8]) -> Result<Option<Version>, ReadError> {
        let (mut put, pieces) =
            Change::decode_put(row).map_err(|error| self.undecodable::<Changes>(error))?;
        self.complete(place, &mut put, pieces)?;
        Ok(put)
    }

    fn range<R: Row>(&self, bounds: &Bounds<R::Key>) -> Result<DiskRange<'_, R>, ReadError> {
        let encode = |bound: &Bound<R::Key>| {
            bound.as_ref().map(|key| {
                let mut bytes = Vec::with_capacity(64);
                R::put_key(key, &mut bytes);
                bytes
            })
        };
        let (lower, upper) = (encode(&bounds.0), encode(&bounds.1));
        let bounds = (
            lower.as_ref().map(Vec::as_slice),
            upper.as_ref().map(Vec::as_slice),
        );
        let range = self.range_raw::<R>(bounds)?;
        let recent = self.recent::<R>().map(|recent| recent.range(bounds));
        Ok(DiskRange {
            table: range.peekable(),
            recent: recent.unwrap_or_default().peekable(),
            view: self,
            row: std::marker::PhantomData,
        })
    }
}

/// An encoded key or value in one of redb's pages.
type Raw<'a> = AccessGuard<'a, &'static [u8]>;

/// redb panics on access if a malformed page puts a row outside itself. This makes that happen within [`View::call`].
#[inline]
fn check_bounds(raw: &Raw<'_>) {
    let _ = raw.value();
}

/// The key and the value of a row that redb has returned.
#[inline]
fn bytes_of<'a>(row: &'a Option<redb::Result<(Raw<'_>, Raw<'_>)>>) -> Option<(&'a [u8], &'a [u8])> {
    let (key, value) = row.as_ref()?.as_ref().ok()?;
    Some((key.value(), value.value()))
}

/// The encoded rows in a range of a table.
struct RawRange<'a> {
    rows: redb::Range<'a, &'static [u8], &'static [u8]>,
    /// The lower bound of the next key.
    after: Bound<Vec<u8>>,
    view: &'a View,
}

impl RawRange<'_> {
    #[inline]
    fn advance(&mut self, key: &[u8]) -> Result<(), ReadError> {
        self.view
            .check_order(self.after.as_ref().map(Vec::as_slice), key)?;
        let mut last = match std::mem::replace(&mut self.after, Bound::Unbounded) {
            Bound::Unbounded => Vec::new(),
            Bound::Included(last) | Bound::Excluded(last) => last,
        };
        key.clone_into(&mut last);
        self.after = Bound::Excluded(last);
        Ok(())
    }
}

impl<'a> Iterator for RawRange<'a> {
    type Item = Result<(Raw<'a>, Raw<'a>), ReadError>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let next = || {
            let row = self.rows.next().transpose()?;
            Ok(row.inspect(|(key, value)| [key, value].into_iter().for_each(check_bounds)))
        };
        let row = self.view.call(next).transpose()?;
        Some(row.and_then(|row| self.advance(row.0.value()).map(|()| row)))
    }
}

/// A range of a view. Keys are decoded, values are not yet.
struct DiskRange<'a, R> {
    table: Peekable<RawRange<'a>>,
    /// These rows override those of the table.
    recent: Peekable<recent::Rows<'a>>,
    view: &'a View,
    row: std::marker::PhantomData<R>,
}

/// The encoded value of a row.
enum Value<'a> {
    Table(Raw<'a>),
    Recent(&'a [u8]),
    Scanned(Bytes),
}

impl Value<'_> {
    fn bytes(&self) -> &[u8] {
        match self {
            Value::Table(guard) => guard.value(),
            Value::Recent(bytes) => bytes,
            Value::Scanned(bytes) => bytes,
        }
    }
}

impl<'a, R: Row> Iterator for DiskRange<'a, R> {
    type Item = Result<(R::Key, Value<'a>), ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        if let Some((recent, _)) = self.recent.peek() {
            let order = match self.table.peek() {
                Some(Ok((key, _))) => key.value().cmp(recent),
                Some(Err(_)) => Ordering::Less,
                None => Ordering::Greater,
            };
            if order.is_eq() {
                self.table.next();
            }
            if order.is_ge() {
                let (key, value) = self.recent.next()?;
                let key = R::get_key(key).map_err(|error| self.view.undecodable::<R>(error));
                return Some(key.map(|key| (key, Value::Recent(value))));
            }
        }
        let row = self.table.next()?;
        Some(row.and_then(|(key, value)| {
            let key = R::get_key(key.value()).map_err(|error| self.view.undecodable::<R>(error))?;
            Ok((key, Value::Table(value)))
        }))
    }
}

/// The memory tables over those on disk.
#[derive(Clone, Copy)]
pub(crate) struct Layers<'a> {
    pub(crate) active: &'a Table,
    pub(crate) frozen: Option<&'a Table>,
    pub(crate) view: &'a View,
}

impl<'a> Layers<'a> {
    /// Reads one row.
    pub(crate) fn get<R: Row>(self, key: &R::Key) -> Result<Option<R::Value>, ReadError> {
        if self.has_bulk_delete() {
            return self.find::<R>(key)?.map(|row| row.value()).transpose();
        }
        for table in [Some(self.active), self.frozen].into_iter().flatten() {
            if let Some(value) = R::layer(table).get(key) {
                return Ok(value.clone());
            }
        }
        self.view.get::<R>(key)
    }

    /// What the change at `place` wrote. `None` if there is none, or if it was a deletion.
    pub(crate) fn put(self, place: &Place) -> Result<Option<Version>, ReadError> {
        if self.has_bulk_delete() {
            return self.find::<Changes>(place)?.map_or(Ok(None), |row| row.put());
        }
        for table in [Some(self.active), self.frozen].into_iter().flatten() {
            if let Some(change) = Changes::layer(table).get(place) {
                return Ok(change.as_ref().and_then(|change| change.put.clone()));
            }
        }
        let read = |row: &[u8]| self.view.read_put(place, row);
        Ok(self.view.get_with::<Changes, _>(place, read)?.flatten())
    }

    /// The change at `place` without its key and its value, which may be long.
    pub(crate) fn head(self, place: &Place) -> Result<Option<Head>, ReadError> {
        let head = |change: &Change| Head::new(*place, change.put.as_ref(), change.links.clone());
        if self.has_bulk_delete() {
            return Ok(self.get::<Changes>(place)?.as_ref().map(head));
        }
        for table in [Some(self.active), self.frozen].into_iter().flatten() {
            if let Some(change) = Changes::layer(table).get(place) {
                return Ok(change.as_ref().map(head));
            }
        }
        self.view.get_with::<Changes, _>(place, |row| {
            Change::decode_head(*place, row).map_err(|error| self.view.undecodable::<Changes>(error))
        })
    }

    #[inline]
    fn has_bulk_delete(self) -> bool {
        self.active.bulk_delete.is_some() || self.frozen.is_some_and(|table| table.bulk_delete.is_some())
    }

    /// Reads one row as a range, which is slower than a look-up but also finds derived rows.
    #[cold]
    fn find<R: Row>(self, key: &R::Key) -> Result<Option<Found<'a, R>>, ReadError> {
        let key = Bound::Included(key.clone());
        self.range::<R>(&(key.clone(), key))?.next().transpose()
    }

    /// The rows within the bounds, in order. The bounds must not be reversed.
    pub(crate) fn range<R: Row>(self, bounds: &Bounds<R::Key>) -> Result<Rows<'a, R>, ReadError> {
        self.rows(bounds, Tombstones::Exact)
    }

    fn rows<R: Row>(self, bounds: &Bounds<R::Key>, tombstones: Tombstones) -> Result<Rows<'a, R>, ReadError> {
        let (frozen, lower) = match self.after_bulk_delete() {
            None => (self.frozen, Lower::Disk(self.view.range::<R>(bounds)?)),
            Some((deleted, frozen)) => {
                let rows = R::derive(
                    Deleted {
                        tombstones,
                        ..deleted
                    },
                    bounds,
                )?;
                (frozen, Lower::Derived(rows))
            }
        };
        let memory = |table: &'a Table| {
            let bounds = (bounds.0.as_ref(), bounds.1.as_ref());
            R::layer(table).range::<R::Key, _>(bounds).peekable()
        };
        Ok(Rows {
            active: memory(self.active),
            frozen: frozen.map(memory),
            lower: lower.peekable(),
        })
    }
}

type MemoryRange<'a, R> = Peekable<chunked_map::Range<'a, <R as Row>::Key, Option<<R as Row>::Value>>>;

/// The rows of all layers, in key order.
pub(crate) struct Rows<'a, R: Row> {
    active: MemoryRange<'a, R>,
    frozen: Option<MemoryRange<'a, R>>,
    lower: Peekable<Lower<'a, R>>,
}

/// The rows below those of the memory tables.
#[expect(clippy::large_enum_variant, reason = "the large variant is the usual one")]
enum Lower<'a, R: Row> {
    Disk(DiskRange<'a, R>),
    Derived(DerivedRows<'a, R>),
}

impl<'a, R: Row> Iterator for Lower<'a, R> {
    type Item = Result<Found<'a, R>, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Lower::Disk(rows) => Some(rows.next()?.map(|(key, value)| Found {
                key,
                value: Slot::Disk(value, rows.view),
            })),
            Lower::Derived(rows) => rows.next(),
        }
    }
}

/// A row. Its value is decoded only when asked for.
pub(crate) struct Found<'a, R: Row> {
    pub(crate) key: R::Key,
    value: Slot<'a, R>,
}

enum Slot<'a, R: Row> {
    Memory(&'a R::Value),
    Disk(Value<'a>, &'a View),
    Derived(Box<R::Value>),
}

impl<R: Row> Found<'_, R> {
    /// The value.
    pub(crate) fn value(&self) -> Result<R::Value, ReadError> {
        match &self.value {
            Slot::Memory(value) => Ok((*value).clone()),
            Slot::Derived(value) => Ok((**value).clone()),
            Slot::Disk(value, view) => R::read_value(&self.key, value.bytes(), view),
        }
    }
}

impl Found<'_, Keys> {
    /// The row without its chain.
    fn summary(&self) -> Result<Summary, ReadError> {
        match &self.value {
            Slot::Memory(latest) => Ok(Summary::from(*latest)),
            Slot::Derived(latest) => Ok(Summary::from(&**latest)),
            Slot::Disk(row, view) => keys::decode(row.bytes(), view),
        }
    }
}

impl Found<'_, Changes> {
    /// What the change wrote; `None` for a deletion.
    pub(crate) fn put(&self) -> Result<Option<Version>, ReadError> {
        match &self.value {
            Slot::Memory(change) => Ok(change.put.clone()),
            Slot::Derived(change) => Ok(change.put.clone()),
            Slot::Disk(row, view) => view.read_put(&self.key, row.bytes()),
        }
    }
}

impl<'a, R: Row> Iterator for Rows<'a, R> {
    type Item = Result<Found<'a, R>, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let lower = match self.lower.peek() {
                Some(Ok(row)) => Some(&row.key),
                Some(Err(_)) => return self.lower.next(),
                None => None,
            };
            let frozen = self
                .frozen
                .as_mut()
                .and_then(|range| range.peek())
                .map(|(key, _)| *key);
            let active = self.active.peek().map(|(key, _)| *key);
            let key = match [active, frozen].into_iter().flatten().min() {
                Some(key) if lower.is_none_or(|lower| key <= lower) => key,
                _ => return self.lower.next(),
            };

            // The topmost layer that has the key decides. The others skip the key.
            if lower == Some(key) {
                self.lower.next();
            }
            let mut found = None;
            if let Some(range) = &mut self.frozen
                && let Some((_, value)) = range.next_if(|(frozen, _)| *frozen == key)
            {
                found = value.as_ref().map(Slot::Memory);
            }
            if let Some((_, value)) = self.active.next_if(|(active, _)| *active == key) {
                found = value.as_ref().map(Slot::Memory);
            }
            if let Some(value) = found {
                let key = key.clone();
                return Some(Ok(Found { key, value }));
            }
        }
    }
}
