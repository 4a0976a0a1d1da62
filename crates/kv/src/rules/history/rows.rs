//! Reads the history of keys for an operator, in steps of bounded work: what changed, and how two revisions
//! differ. A `budget` counts rows, and a row with a long key or value counts as several.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use crate::consul;
use crate::error::Error;
use crate::rules::range::Reader;
use crate::rules::read_view::ReadView;
use crate::store::chain::Place;
use crate::store::row::{Change, Changes, Keys};
use crate::types::KeyValue;

/// This many bytes count as one more row.
const ROW_BYTES: usize = 256;

fn charge(budget: &mut usize, bytes: usize) {
    *budget = budget.saturating_sub(1 + bytes / ROW_BYTES);
}

fn value_len(change: &Change) -> Option<usize> {
    let put = change.put.as_ref()?;
    // The row of a Consul key may begin with its flags and session.
    let entry = change
        .key
        .starts_with(consul::KEY_PREFIX)
        .then(|| consul::Entry::decode(Bytes::new(), put.clone()));
    Some(entry.flatten().map_or(put.value.len(), |entry| entry.value.len()))
}

impl Reader<'_> {
    /// The last change up to `revision` of the key whose latest change is at `latest`.
    fn change_as_of(&self, latest: Place, revision: i64) -> Result<Option<(Place, Change)>, Error> {
        Ok(self.last_change(Some(latest), (revision, u32::MAX))?)
    }
}

fn key_value(change: Change) -> Option<KeyValue> {
    change.put.map(|put| put.with_key(change.key))
}

impl ReadView {
    /// Visits the changes from the position `from` (a revision, and a number within it) through the revision
    /// `through`, oldest first. `visit` gets the revision, the key and the length of the value, which a deletion
    /// lacks. Returns the position at which to continue if the budget ran out.
    ///
    /// # Errors
    /// If `from` is compacted in every keyspace, or the store cannot be read.
    pub fn walk_changes(
        &self,
        from: (i64, u32),
        through: i64,
        budget: &mut usize,
        mut visit: impl FnMut(i64, &[u8], Option<usize>),
    ) -> Result<Option<(i64, u32)>, Error> {
        self.walk_rows(from, through, budget, |revision, change, length| {
            visit(revision, &change.key, length);
            Ok(())
        })
    }

    pub(super) fn walk_rows(
        &self,
        from: (i64, u32),
        through: i64,
        budget: &mut usize,
        mut visit: impl FnMut(i64, &Change, Option<usize>) -> Result<(), Error>,
    ) -> Result<Option<(i64, u32)>, Error> {
        if from.0 < self.horizons().oldest() {
            return Err(Error::Compacted);
        }
        if from.0 > through {
            return Ok(None);
        }
        let bounds = (Bound::Included(from), Bound::Included((through, u32::MAX)));
        for row in self.reader().layers.range::<Changes>(&bounds)? {
            let row = row?;
            if *budget == 0 {
                return Ok(Some(row.key));
            }
            let change = row.value()?;
            let length = value_len(&change);
            charge(budget, change.key.len() + length.unwrap_or(0));
            if row.key.0 >= self.horizons().of_key(&change.key) {
                visit(row.key.0, &change, length)?;
            }
        }
        Ok(None)
    }

    /// Visits the uncompacted changes of one key up to the revision `through`, newest first, until `visit`
    /// breaks. It gets the revision and the length of the value, which a deletion lacks.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn walk_key_changes(
        &self,
        key: &Bytes,
        through: i64,
        mut visit: impl FnMut(i64, Option<usize>) -> ControlFlow<()>,
    ) -> Result<(), Error> {
        self.walk_versions(key, through, |revision, change| {
            Ok(visit(revision, value_len(change)))
        })
    }

    pub(super) fn walk_versions(
        &self,
        key: &Bytes,
        through: i64,
        mut visit: impl FnMut(i64, &Change) -> Result<ControlFlow<()>, Error>,
    ) -> Result<(), Error> {
        let reader = self.reader();
        let compacted = self.horizons().of_key(key);
        let mut next = reader.layers.get::<Keys>(key)?.map(|latest| latest.at);
        while through >= compacted
            && let Some(from) = next
            && let Some(((revision, _), change)) = reader.change_as_of(from, through)?
        {
            if revision < compacted || visit(revision, &change)?.is_break() {
                break;
            }
            next = change.links.before;
        }
        Ok(())
    }

    /// Visits in order the keys of `[start, end)` whose version at the revision `after` is not the one at the
    /// revision `through`, with these two versions. If `after` is 0, that is every key that existed at `through`.
    /// Returns the key at which to continue if the budget ran out.
    ///
    /// # Errors
    /// If a revision is compacted or in the future, or the store cannot be read.
    pub fn walk_changed_keys(
        &self,
        (start, end): (&Bytes, Option<&Bytes>),
        (after, through): (i64, i64),
        budget: &mut usize,
        mut visit: impl FnMut(Bytes, Option<KeyValue>, Option<KeyValue>),
    ) -> Result<Option<Bytes>, Error> {
        let reader = self.reader();
        let range_end = end.cloned().unwrap_or(Bytes::from_static(&[0]));
        reader.check_range(start, &range_end, after)?;
        reader.check_range(start, &range_end, through)?;
        if through <= after || end.is_some_and(|end| end <= start) {
            return Ok(None);
        }
        for row in reader.rows(start, &range_end)? {
            let row = row?;
            if *budget == 0 {
                return Ok(Some(row.key));
            }
            charge(budget, row.key.len());
            let latest = row.value()?.at;
            if latest.0 <= after {
                continue;
            }
            let newer = reader.change_as_of(latest, through)?;
            let Some((place, newer)) = newer.filter(|(place, _)| place.0 > after) else {
                continue;
            };
            let older = match after {
                ..=0 => None,
                _ => reader.change_as_of(place, after)?,
            };
            let (older, newer) = (older.and_then(|(_, change)| key_value(change)), key_value(newer));
            charge(budget, older.iter().chain(&newer).map(|kv| kv.value.len()).sum());
            if older.is_some() || newer.is_some() {
                visit(row.key, older, newer);
            }
        }
        Ok(None)
    }

    /// Whether a key was put or deleted after the revision `after` and up to `through`, and if so, its version at
    /// `through`. Unlike a comparison in a transaction, this notices a key that was created and deleted again.
    ///
    /// # Errors
    /// If a revision is compacted or in the future, or the store cannot be read.
    pub fn change_between(
        &self,
        key: &Bytes,
        after: i64,
        through: i64,
    ) -> Result<Option<Option<KeyValue>>, Error> {
        let reader = self.reader();
        reader.check_range(key, b"", after)?;
        reader.check_range(key, b"", through)?;
        let latest = reader.layers.get::<Keys>(key)?.map(|latest| latest.at);
        let Some(latest) = latest.filter(|latest| latest.0 > after && through > after) else {
            return Ok(None);
        };
        let change = reader.change_as_of(latest, through)?;
        Ok(change.and_then(|(place, change)| (place.0 > after).then(|| key_value(change))))
    }
}
