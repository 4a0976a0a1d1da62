//! Derives the rows of a [`BulkDelete`] from the layers below it.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds};

use bytes::Bytes;

use super::cascaded::Cascaded;
use super::{Bounds, Found, Layers, ReadError, Slot};
use crate::store::bulk_delete::{BulkDelete, Run, RunKind};
use crate::store::cascade::Write;
use crate::store::chain::Place;
use crate::store::row::{Attached, Change, Changes, Keys, Latest, Leases, Row};
use crate::store::table::Table;

/// Items that are read from the store.
pub(crate) type Boxed<'a, T> = Box<dyn Iterator<Item = Result<T, ReadError>> + Send + Sync + 'a>;

/// The rows of a table after a bulk delete.
pub(crate) type DerivedRows<'a, R> = Boxed<'a, Found<'a, R>>;

/// What a read needs to know of the tombstones that bulk deletes have left.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tombstones {
    Exact,
    /// Only that they are tombstones; their places are wrong. Finding a place takes a scan of the layers below. If
    /// that scan needed places too, the work would double with each delete.
    Unplaced,
}

/// The state directly after a bulk delete.
#[derive(Clone, Copy)]
pub(crate) struct Deleted<'a> {
    pub(crate) bulk: &'a BulkDelete,
    /// The state before it.
    pub(crate) below: Layers<'a>,
    pub(super) tombstones: Tombstones,
}

impl<'a> Layers<'a> {
    /// Layers with the same state at `bound`, but without the bulk deletes that came after it. A read of many keys
    /// would otherwise have to find the position of each in the delete.
    #[inline]
    pub(crate) fn as_of(mut self, bound: Place) -> Layers<'a> {
        while let Some((deleted, _)) = self.after_bulk_delete()
            && deleted.bulk.first_run().first > bound
        {
            self = deleted.below;
        }
        self
    }

    /// Layers with the same rows of `keys` within the bounds, but without the newest deletes of other ranges.
    pub(super) fn for_keys(mut self, (start, end): &Bounds<Bytes>) -> Layers<'a> {
        let has_keys = |table: &Table| {
            table
                .keys
                .range::<Bytes, _>((start.as_ref(), end.as_ref()))
                .next()
                .is_some()
        };
        let overlaps = |run: &Run| (Bound::Unbounded, end.clone()).contains(run.keys.start());
        while let Some((Deleted { bulk, below, .. }, frozen)) = self.after_bulk_delete()
            && let Bound::Included(first) | Bound::Excluded(first) = start
            && bulk.has_only_ranges()
            && !bulk.next_run(0, first).is_some_and(overlaps)
            && !has_keys(self.active)
            && !frozen.is_some_and(has_keys)
        {
            self = below;
        }
        self
    }

    /// The place of a key's latest change. For a key that a bulk delete has removed by `revision`, it may be another
    /// place of that delete, which is much quicker to find.
    pub(crate) fn approximate_place(self, key: &Bytes, revision: i64) -> Result<Option<Place>, ReadError> {
        if self.has_bulk_delete() {
            let key = Bound::Included(key.clone());
            let row = self
                .rows::<Keys>(&(key.clone(), key), Tombstones::Unplaced)?
                .next();
            let place = row.map(|row| row?.summary()).transpose()?.map(|row| row.at);
            if place.is_none_or(|place| place.0 <= revision) {
                return Ok(place);
            }
        }
        Ok(self.get::<Keys>(key)?.map(|latest| latest.at))
    }

    /// The state after the newest bulk delete, if there is one, and the frozen table if that has rows above it.
    #[inline]
    pub(crate) fn after_bulk_delete(self) -> Option<(Deleted<'a>, Option<&'a Table>)> {
        let (bulk, frozen_below, frozen_above) = match &self.active.bulk_delete {
            Some(bulk) => (bulk, self.frozen, None),
            None => (self.frozen?.bulk_delete.as_ref()?, None, self.frozen),
        };
        let below = Layers {
            active: &bulk.below,
            frozen: frozen_below,
            view: self.view,
        };
        let tombstones = Tombstones::Exact;
        Some((
            Deleted {
                bulk,
                below,
                tombstones,
            },
            frozen_above,
        ))
    }
}

impl<'a> Deleted<'a> {
    /// The rows of the delete itself, in tables of about `max_bytes`.
    pub(crate) fn portions(self, max_bytes: usize) -> impl Iterator<Item = Result<Table, ReadError>> {
        let mut writes = self.writes((Bound::Unbounded, Bound::Unbounded)).peekable();
        std::iter::from_fn(move || {
            writes.peek()?;
            let mut table = Table::default();
            while table.bytes() <= max_bytes
                && let Some(write) = writes.next()
            {
                let (place, Write { key, put, latest }) = match write {
                    Ok(write) => write,
                    Err(error) => return Some(Err(error)),
                };
                let lease = latest.as_ref().map_or(0, |latest| latest.lease);
                table.attach(&key, lease, put.as_ref().map_or(0, |put| put.lease));
                table.put_change(place, key, put, latest);
            }
            Some(Ok(table))
        })
    }

    pub(crate) fn keys(self, bounds: &Bounds<Bytes>) -> Result<DerivedRows<'a, Keys>, ReadError> {
        let rows = self.below.rows::<Keys>(bounds, self.tombstones)?;
        if let Some(cascaded) = Cascaded::of(self.bulk.first_run(), self.below) {
            return cascaded.keys(rows, bounds);
        }
        // The number of each run's next key. It is looked up for the first one only.
        let mut next = BTreeMap::new();
        Ok(Box::new(rows.map(move |row| {
            let row = row?;
            let existing = Some(row.summary()?).filter(|summary| summary.version != 0);
            let Some(run) = existing.and_then(|summary| self.bulk.run_of(&row.key, summary.lease)) else {
                return Ok(row);
            };
            let number = match next.get(&run.first) {
                Some(number) => *number,
                None if self.tombstones == Tombstones::Unplaced => 0,
                None => self.number_of(run, &row.key)?,
            };
            next.insert(run.first, number + 1);
            let place = run.place(number);
            let (chain, _) = Latest::follow(Some(row.value()?), place);
            Ok(derived(row.key, Latest::of(place, None, chain)))
        })))
    }

    pub(crate) fn changes(self, bounds: &Bounds<Place>) -> Result<DerivedRows<'a, Changes>, ReadError> {
        let own = self.writes(*bounds).map(|write| {
            let (place, Write { key, put, latest }) = write?;
            let (_, links) = Latest::follow(latest, place);
            Ok(derived(place, Change { key, put, links }))
        });
        Ok(Box::new(self.below.range::<Changes>(bounds)?.chain(own)))
    }

    pub(crate) fn leases(self, bounds: &Bounds<i64>) -> Result<DerivedRows<'a, Leases>, ReadError> {
        Ok(Box::new(self.below.range::<Leases>(bounds)?))
    }

    pub(crate) fn attached(
        self,
        bounds: &Bounds<(i64, Bytes)>,
    ) -> Result<DerivedRows<'a, Attached>, ReadError> {
        let (mut rows, end) = (Some(self.below.range::<Attached>(bounds)?), bounds.1.clone());
        let mut next = move || {
            while let Some(row) = rows.as_mut().and_then(Iterator::next).transpose()? {
                let (lease, key) = &row.key;
                let Some(until) = self.bulk.detaches_until(*lease, key) else {
                    return Ok(Some(row));
                };
                // Millions of deleted rows may follow.
                let from = Some((*lease, until));
                let from = from.filter(|from| (Bound::Unbounded, end.as_ref()).contains(from));
                let rest = from.map(|from| {
                    self.below
                        .range::<Attached>(&(Bound::Included(from), end.clone()))
                });
                rows = rest.transpose()?;
            }
            Ok(None)
        };
        Ok(Box::new(std::iter::from_fn(move || next().transpose())))
    }

    /// The changes of all runs within the bounds.
    fn writes(self, (start, end): Bounds<Place>) -> impl Iterator<Item = Result<(Place, Write), ReadError>> {
        let is_wanted = move |place: &Place| (Bound::Unbounded, end).contains(place);
        let runs = self
            .bulk
            .runs_from(start)
            .take_while(move |run| is_wanted(&run.first));
        runs.flat_map(move |run| {
            let number = match start {
                Bound::Included(start) if start >= run.first => start.1 - run.first.1,
                Bound::Excluded(before) if before >= run.first => before.1 - run.first.1 + 1,
                _ => 0,
            };
            let writes = match Cascaded::of(run, self.below) {
                Some(cascaded) => cascaded.writes(number),
                None => self.deletions(run, number),
            };
            let mut writes = writes.unwrap_or_else(|error| Box::new(std::iter::once(Err(error))));
            let places = (number..run.keys.count).map(|number| run.place(number));
            places.take_while(is_wanted).map(move |place| {
                Ok((
                    place,
                    writes
                        .next()
                        .ok_or_else(|| self.below.view.lacks_change(place))??,
                ))
            })
        })
    }

    /// How many keys a run has deleted before this deleted key.
    fn number_of(self, run: &Run, key: &Bytes) -> Result<u32, ReadError> {
        let (indexed, number) = run.keys.before_key(key);
        for (number, found) in (*number..).zip(self.keys_from(run, indexed)?) {
            if found?.0 == key {
                return Ok(number);
            }
        }
        Err(self
            .below
            .view
            .inconsistent("a key is missing from the range or lease that it belongs to"))
    }

    /// The deletions of a run from this number on.
    fn deletions(self, run: &Run, number: u32) -> Result<Boxed<'a, Write>, ReadError> {
        let (indexed, first) = run.keys.before_number(number);
        let keys = (*first..).zip(self.keys_from(run, indexed)?);
        let wanted = keys.filter(move |(at, found)| *at >= number || found.is_err());
        Ok(Box::new(wanted.map(move |(_, found)| {
            let (key, latest) = found?;
            let latest = match latest {
                Some(latest) => latest,
                None => self
                    .below
                    .get::<Keys>(&key)?
                    .ok_or_else(|| self.below.view.inconsistent("a key of a lease is missing"))?,
            };
            let (put, latest) = (None, Some(latest));
            Ok(Write { key, put, latest })
        })))
    }

    /// The keys of a run from this one on, with their rows if those were read to find them.
    fn keys_from(self, run: &Run, from: &Bytes) -> Result<Boxed<'a, (Bytes, Option<Latest>)>, ReadError> {
        let (from, end, first) = (from.clone(), run.end.clone(), run.first);
        let is_own = move |key: &Bytes, lease| !self.bulk.is_deleted_before(first, key, lease);
        if let RunKind::Lease(id) = run.kind {
            let bounds = (Bound::Included((id, from)), Bound::Excluded((id, end)));
            let rows = self.below.range::<Attached>(&bounds)?;
            let own = rows.filter(move |row| row.as_ref().map_or(true, |row| is_own(&row.key.1, id)));
            return Ok(Box::new(own.map(|row| Ok((row?.key.1, None)))));
        }
        let bounds = (Bound::Included(from), Bound::Excluded(end));
        let rows = self.below.rows::<Keys>(&bounds, Tombstones::Unplaced)?;
        let if_deleted = move |row: Found<'_, Keys>| {
            let latest = row.value()?;
            let is_deleted = !latest.is_tombstone() && is_own(&row.key, latest.lease);
            Ok(is_deleted.then_some((row.key, Some(latest))))
        };
        Ok(Box::new(
            rows.filter_map(move |row| row.and_then(if_deleted).transpose()),
        ))
    }
}

pub(super) fn derived<'a, R: Row>(key: R::Key, value: R::Value) -> Found<'a, R> {
    let value = Slot::Derived(Box::new(value));
    Found { key, value }
}
