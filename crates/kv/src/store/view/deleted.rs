//! Derives the rows of a [`BulkDelete`] from the layers below it.

use std::ops::{Bound, RangeBounds};

use bytes::Bytes;

use super::{Bounds, Found, Layers, ReadError, Slot};
use crate::store::bulk_delete::{BulkDelete, Scope};
use crate::store::chain::Place;
use crate::store::row::{Attached, Change, Changes, Keys, Latest, Leases, Row};
use crate::store::table::Table;

/// A portion has about this many bytes.
const PORTION_BYTES: usize = 2 << 20;

type Boxed<'a, T> = Box<dyn Iterator<Item = Result<T, ReadError>> + Send + Sync + 'a>;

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
    pub(super) below: Layers<'a>,
    pub(super) tombstones: Tombstones,
}

impl<'a> Layers<'a> {
    /// Layers with the same state at `bound`, but without the bulk deletes that came after it. A read of many keys
    /// would otherwise have to find the position of each in the delete.
    #[inline]
    pub(crate) fn as_of(mut self, bound: Place) -> Layers<'a> {
        while let Some((deleted, _)) = self.after_bulk_delete()
            && deleted.bulk.first > bound
        {
            self = deleted.below;
        }
        self
    }

    /// The place of a key's latest change. For a key that a bulk delete has removed, it is the first place of that
    /// delete, which is much quicker to find.
    pub(crate) fn approximate_place(self, key: &Bytes) -> Result<Option<Place>, ReadError> {
        if !self.has_bulk_delete() {
            return Ok(self.get::<Keys>(key)?.map(|latest| latest.at));
        }
        let key = Bound::Included(key.clone());
        let row = self
            .rows::<Keys>(&(key.clone(), key), Tombstones::Unplaced)?
            .next();
        row.map(|row| Ok(row?.summary()?.at)).transpose()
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
    /// The rows of the delete itself, in tables of bounded size.
    pub(crate) fn portions(self) -> Result<impl Iterator<Item = Result<Table, ReadError>>, ReadError> {
        let mut deletions = self.deletions(0)?.peekable();
        Ok(std::iter::from_fn(move || {
            deletions.peek()?;
            let mut table = Table::default();
            while table.bytes() < PORTION_BYTES
                && let Some(deletion) = deletions.next()
            {
                let (place, key, latest) = match deletion {
                    Ok(deletion) => deletion,
                    Err(error) => return Some(Err(error)),
                };
                table.attach(&key, latest.lease, 0);
                table.put_change(place, key, None, Some(latest));
            }
            Some(Ok(table))
        }))
    }

    pub(crate) fn keys(self, bounds: &Bounds<Bytes>) -> Result<DerivedRows<'a, Keys>, ReadError> {
        // The number of the next deleted key. It is looked up for the first one only.
        let mut next = (self.tombstones == Tombstones::Unplaced).then_some(0);
        let rows = self.below.rows::<Keys>(bounds, self.tombstones)?;
        Ok(Box::new(rows.map(move |row| {
            let row = row?;
            let summary = row.summary()?;
            if summary.version == 0 || !self.bulk.scope.includes(&row.key, summary.lease) {
                return Ok(row);
            }
            let number = next.map_or_else(|| self.number_of(&row.key), Ok)?;
            next = Some(number + 1);
            let place = self.place(number);
            let (chain, _) = Latest::follow(Some(row.value()?), place);
            Ok(derived(row.key, Latest::of(place, None, chain)))
        })))
    }

    pub(crate) fn changes(self, bounds: &Bounds<Place>) -> Result<DerivedRows<'a, Changes>, ReadError> {
        let (first, last) = (self.bulk.first, self.place(self.bulk.keys.count - 1));
        let earlier = self.below.range::<Changes>(bounds)?;
        let start = match bounds.0 {
            Bound::Included(start) => start.max(first),
            Bound::Excluded(before) if before >= last => return Ok(Box::new(earlier)),
            Bound::Excluded(before) if before >= first => (before.0, before.1 + 1),
            Bound::Excluded(_) | Bound::Unbounded => first,
        };
        if start > last || !bounds.contains(&start) {
            return Ok(Box::new(earlier));
        }
        let bounds = *bounds;
        let own = self
            .deletions(start.1 - first.1)?
            .take_while(move |row| row.as_ref().map_or(true, |(place, ..)| bounds.contains(place)))
            .map(|row| {
                let (place, key, latest) = row?;
                let (_, links) = Latest::follow(Some(latest), place);
                let put = None;
                Ok(derived(place, Change { key, put, links }))
            });
        Ok(Box::new(earlier.chain(own)))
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
                if !self.bulk.scope.includes(key, *lease) {
                    return Ok(Some(row));
                }
                // Millions of deleted rows may follow.
                let from = self.bulk.scope.next_attached(*lease, key);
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

    fn place(self, number: u32) -> Place {
        (self.bulk.first.0, self.bulk.first.1 + number)
    }

    /// How many keys were deleted before this deleted key.
    fn number_of(self, key: &Bytes) -> Result<u32, ReadError> {
        let (indexed, number) = self.bulk.keys.before_key(key);
        for (number, found) in (*number..).zip(self.keys_from(indexed)?) {
            if found?.0 == key {
                return Ok(number);
            }
        }
        Err(self
            .below
            .view
            .inconsistent("a key is missing from the range or lease that it belongs to"))
    }

    /// The deletions from this number on: the place of each, its key, and the key's row before it.
    fn deletions(self, number: u32) -> Result<Boxed<'a, (Place, Bytes, Latest)>, ReadError> {
        let (indexed, first) = self.bulk.keys.before_number(number);
        let keys = (*first..self.bulk.keys.count).zip(self.keys_from(indexed)?);
        let wanted = keys.filter(move |(at, found)| *at >= number || found.is_err());
        Ok(Box::new(wanted.map(move |(at, found)| {
            let (key, latest) = found?;
            let latest = match latest {
                Some(latest) => latest,
                None => self
                    .below
                    .get::<Keys>(&key)?
                    .ok_or_else(|| self.below.view.inconsistent("a key of a lease is missing"))?,
            };
            Ok((self.place(at), key, latest))
        })))
    }

    /// The deleted keys from this one on, with their rows if those were read to find them.
    fn keys_from(self, from: &Bytes) -> Result<Boxed<'a, (Bytes, Option<Latest>)>, ReadError> {
        let scope = &self.bulk.scope;
        Ok(match scope {
            Scope::Range { bounds, .. } => {
                let bounds = (Bound::Included(from.clone()), bounds.1.clone());
                let rows = self.below.rows::<Keys>(&bounds, Tombstones::Unplaced)?;
                let if_deleted = |row: Found<'_, Keys>| {
                    let latest = row.value()?;
                    let is_deleted = !latest.is_tombstone() && scope.includes(&row.key, latest.lease);
                    Ok(is_deleted.then_some((row.key, Some(latest))))
                };
                Box::new(rows.filter_map(move |row| row.and_then(if_deleted).transpose()))
            }
            Scope::Lease(id) => {
                let bounds = Attached::bounds(*id, from.clone());
                let rows = self.below.range::<Attached>(&bounds)?;
                Box::new(rows.map(|row| Ok((row?.key.1, None))))
            }
        })
    }
}

fn derived<'a, R: Row>(key: R::Key, value: R::Value) -> Found<'a, R> {
    let value = Slot::Derived(Box::new(value));
    Found { key, value }
}
