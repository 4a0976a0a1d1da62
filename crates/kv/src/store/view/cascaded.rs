//! Derives the rows of a [`Cascade`] from the layers below it.

use std::ops::{Bound, RangeBounds};

use bytes::Bytes;

use super::deleted::derived;
use super::{Bounds, Boxed, DerivedRows, Found, Layers, ReadError, Rows};
use crate::store::bulk_delete::{Run, RunKind};
use crate::store::cascade::{Cascade, Step, Write};
use crate::store::chain::Place;
use crate::store::row::{Keys, Latest, Version};
use crate::types::EventKind;

/// Advancing a cursor by this many changes costs less than a new one.
const NEAR_CHANGES: u32 = 8;

impl Layers<'_> {
    /// The current version of a key. Unlike a read of its row, this does not look for the place of its change in each
    /// cascade.
    pub(crate) fn current(self, key: &Bytes) -> Result<Option<Version>, ReadError> {
        if let Some((deleted, frozen)) = self.after_bulk_delete()
            && let Some(Cascaded {
                run, cascade, below, ..
            }) = Cascaded::of(deleted.bulk.first_run(), deleted.below)
            && cascade
                .created_prefix()
                .is_none_or(|prefix| !key.starts_with(prefix))
            && frozen
                .into_iter()
                .chain([self.active])
                .all(|table| !table.keys.contains_key(key))
        {
            let Some(old) = below.current(key)? else {
                return Ok(None);
            };
            return Ok(match cascade.step_of(below, key, old.lease)? {
                None => Some(old),
                Some(step) if step.writes.contains(&(key.clone(), EventKind::Delete)) => None,
                Some(_) => {
                    let new = cascade.next_version(Some((old.create, old.version, old.lease)), run.first.0);
                    let value = cascade.value(below, key, Some(old))?;
                    Some(Version { value, ..new })
                }
            });
        }
        let latest = self.get::<Keys>(key)?.filter(|latest| !latest.is_tombstone());
        latest.map(|latest| self.version(latest.at)).transpose()
    }

    /// The version that was put at `at`, which an existing key names.
    pub(crate) fn version(self, at: Place) -> Result<Version, ReadError> {
        self.put(&at)?.ok_or_else(|| self.view.lacks_change(at))
    }
}

/// One read of a cascade's rows.
pub(super) struct Cascaded<'a> {
    run: &'a Run,
    cascade: &'a (dyn Cascade + 'static),
    below: Layers<'a>,
    /// A scan meets most keys in the order of their steps, so it continues where it found the last one.
    cursor: Option<Cursor<'a>>,
}

struct Cursor<'a> {
    step: Step,
    /// The number of changes before `step`.
    number: u32,
    rest: Boxed<'a, Step>,
}

impl<'a> Cascaded<'a> {
    /// `None` if the run is not a cascade.
    pub fn of(run: &'a Run, below: Layers<'a>) -> Option<Cascaded<'a>> {
        let RunKind::Cascade(cascade) = &run.kind else {
            return None;
        };
        Some(Cascaded {
            run,
            cascade: &**cascade,
            below,
            cursor: None,
        })
    }

    /// The changes from this number on.
    pub fn writes(self, number: u32) -> Result<Boxed<'a, Write>, ReadError> {
        let mut cursor = self.seek(self.run.keys.before_number(number))?;
        Ok(Box::new((number..self.run.keys.count).map(move |number| {
            loop {
                match cursor.step.writes.get((number - cursor.number) as usize) {
                    Some(write) => return self.cascade.resolve(self.below, write.clone(), self.run.first.0),
                    None => self.advance(&mut cursor)?,
                }
            }
        })))
    }

    /// The rows of `keys` within the bounds, which were `rows` before the cascade.
    pub fn keys(
        mut self,
        rows: Rows<'a, Keys>,
        bounds: &Bounds<Bytes>,
    ) -> Result<DerivedRows<'a, Keys>, ReadError> {
        let (mut rows, mut created) = (rows.peekable(), self.created(bounds)?.peekable());
        let mut next = move || {
            let new = created.next_if(|new| match (new, rows.peek()) {
                (Ok((key, _)), Some(Ok(row))) => *key <= row.key,
                (_, Some(Err(_))) => false,
                _ => true,
            });
            if let Some((key, step)) = new.transpose()? {
                let old = rows.next_if(|row| row.as_ref().is_ok_and(|row| row.key == key));
                let latest = old.map(|row| row?.value()).transpose()?;
                return self.changed(key, &step, latest).map(Some);
            }
            let Some(row) = rows.next().transpose()? else {
                return Ok(None);
            };
            let summary = row.summary()?;
            if summary.version != 0
                && let Some(step) = self.cascade.step_of(self.below, &row.key, summary.lease)?
            {
                let latest = row.value()?;
                return self.changed(row.key, &step, Some(latest)).map(Some);
            }
            Ok(Some(row))
        };
        Ok(Box::new(std::iter::from_fn(move || next().transpose())))
    }

    /// The keys within the bounds that have the created prefix, with their steps.
    fn created(&self, (start, end): &Bounds<Bytes>) -> Result<Boxed<'a, (Bytes, Step)>, ReadError> {
        let first = match start {
            Bound::Included(key) | Bound::Excluded(key) => &key[..],
            Bound::Unbounded => &[],
        };
        let (since, until) = ((start.clone(), Bound::Unbounded), (Bound::Unbounded, end.clone()));
        let overlaps = |prefix: &&'static [u8]| {
            (first < *prefix || first.starts_with(prefix)) && until.contains(&Bytes::from_static(prefix))
        };
        let Some(prefix) = self.cascade.created_prefix().filter(overlaps) else {
            return Ok(Box::new(std::iter::empty()));
        };
        let steps = self
            .cascade
            .steps(self.below, first.strip_prefix(prefix).unwrap_or_default())?;
        let keys = steps
            .map(move |step| step.map(|step| (Bytes::from([prefix, &step.name].concat()), step)))
            .filter(move |new| new.as_ref().map_or(true, |(key, _)| since.contains(key)))
            .take_while(move |new| new.as_ref().map_or(true, |(key, _)| until.contains(key)));
        Ok(Box::new(keys))
    }

    /// The number of changes before a step.
    fn number_of(&mut self, name: &Bytes) -> Result<u32, ReadError> {
        let indexed = self.run.keys.before_key(name.max(self.run.keys.start()));
        if indexed.0 == *name {
            return Ok(indexed.1);
        }
        let is_near = |cursor: &Cursor<'_>| {
            indexed.1.saturating_sub(cursor.number) <= NEAR_CHANGES && cursor.step.name <= *name
        };
        let near = self.cursor.take().filter(is_near);
        let mut cursor = near.map_or_else(|| self.seek(indexed), Ok)?;
        while cursor.step.name < *name {
            self.advance(&mut cursor)?;
        }
        if cursor.step.name != *name {
            return Err(self.lacks_step());
        }
        Ok(self.cursor.insert(cursor).number)
    }

    /// The row of a key that this step changes.
    fn changed(
        &mut self,
        key: Bytes,
        step: &Step,
        latest: Option<Latest>,
    ) -> Result<Found<'a, Keys>, ReadError> {
        let mut writes = (self.number_of(&step.name)?..).zip(&step.writes);
        let (number, (_, kind)) = writes
            .find(|(_, write)| write.0 == key)
            .ok_or_else(|| self.lacks_step())?;
        let place = self.run.place(number);
        let put = (*kind == EventKind::Put).then(|| self.cascade.version(latest.as_ref(), place.0));
        let (chain, _) = Latest::follow(latest, place);
        Ok(derived(key, Latest::of(place, put.as_ref(), chain)))
    }

    fn seek(&self, (name, number): &(Bytes, u32)) -> Result<Cursor<'a>, ReadError> {
        let (mut rest, number) = (self.cascade.steps(self.below, name)?, *number);
        let step = rest.next().ok_or_else(|| self.lacks_step())??;
        Ok(Cursor { step, number, rest })
    }

    fn advance(&self, cursor: &mut Cursor<'a>) -> Result<(), ReadError> {
        let next = cursor.rest.next().ok_or_else(|| self.lacks_step())??;
        cursor.number += std::mem::replace(&mut cursor.step, next).writes.len() as u32;
        Ok(())
    }

    fn lacks_step(&self) -> ReadError {
        self.below
            .view
            .inconsistent("a key is missing from the session that it belongs to")
    }
}
