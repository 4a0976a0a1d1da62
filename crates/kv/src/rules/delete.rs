//! Deletes all keys of a range or of a lease, in key order. The first ones are deleted singly. If they would take too
//! much memory, a [`BulkDelete`] removes the rest, with the same result.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use bytes::Bytes;

use crate::ranges::interval;
use crate::reserved;
use crate::rules::apply::Writes;
use crate::rules::kv::Kv;
use crate::rules::range::key_bounds;
use crate::rules::reserved::count_written;
use crate::rules::unreadable::Unreadable;
use crate::store::bulk_delete::{BulkDelete, Census, Scope};

/// Keys are listed this many at a time.
const BATCH_KEYS: usize = 64;
/// A batch of long keys ends earlier, at the size of a flush divided by this.
const BATCH_SHARE: usize = 128;

/// A read recurses through the bulk deletes of both memory tables, so their number is limited.
const MAX_BULK_DELETES: usize = 128;

/// Keys that one revision has deleted: a single one, or many from `first` to `last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeletedKeys<'a> {
    /// The lowest key.
    pub first: &'a [u8],
    /// The highest key.
    pub last: &'a [u8],
    /// How many there are.
    pub count: u64,
}

impl Kv {
    /// The keys that the latest revision deleted. Call this directly after the command that made the revision:
    /// it reads only memory, and finds nothing once a flush has begun. It lists only some keys of a very large
    /// delete; [`just_deleted_ranges`](Kv::just_deleted_ranges) accounts for all.
    pub fn just_deleted(&self) -> impl Iterator<Item = &[u8]> {
        let tables = self.store.active().stack();
        let changes = tables.flat_map(|table| table.changes.range((self.meta.revision, 0)..));
        changes
            .filter_map(|(_, change)| change.as_ref())
            .filter(|change| change.put.is_none())
            .map(|change| &change.key[..])
    }

    /// Like [`just_deleted`](Kv::just_deleted), in any order, and with a summary of the keys that it leaves out.
    pub fn just_deleted_ranges(&self) -> impl Iterator<Item = DeletedKeys<'_>> {
        let single = self.just_deleted().map(|key| DeletedKeys {
            first: key,
            last: key,
            count: 1,
        });
        let bulks = self.store.active().bulk_deletes();
        let bulks = bulks.filter(|bulk| bulk.first.0 == self.meta.revision);
        single.chain(bulks.map(|bulk| DeletedKeys {
            first: bulk.keys.first_key(),
            last: bulk.keys.last_key(),
            count: bulk.keys.count.into(),
        }))
    }
}

impl Writes<'_> {
    /// Deletes the keys of an etcd request's range, but no reserved ones.
    pub(super) fn delete_keys(&mut self, key: &Bytes, range_end: &Bytes) -> Result<(), Unreadable> {
        if range_end.is_empty() {
            return match self.kv.reader().latest(key)? {
                Some(latest) => self.delete_existing(key, latest),
                None => Ok(()),
            };
        }
        if interval::is_empty(key, range_end) {
            return Ok(());
        }
        let has_reserved_keys = self.kv.auth().has_reserved_keys();
        let mut delete = |key: &Bytes, range_end: &Bytes| {
            let (bounds, except) = (key_bounds(key, range_end), BTreeSet::new());
            self.delete_all(Scope::Range { bounds, except })
        };
        if has_reserved_keys {
            reserved::without(key, range_end).try_for_each(|(key, end)| delete(&key, &end))
        } else {
            delete(key, range_end)
        }
    }

    /// Deletes the keys of a scope. A range must not be reversed.
    pub(crate) fn delete_all(&mut self, scope: Scope) -> Result<(), Unreadable> {
        let mut from = None;
        loop {
            let (keys, next) = self.next_batch(&scope, from.as_ref())?;
            keys.into_iter().try_for_each(|key| self.delete(key))?;
            match next {
                None => return Ok(()),
                Some(next) if self.needs_bulk_delete() => return self.delete_in_bulk(scope, &next),
                next => from = next,
            }
        }
    }

    /// The next keys of a scope, and the one after them.
    fn next_batch(
        &self,
        scope: &Scope,
        from: Option<&Bytes>,
    ) -> Result<(Vec<Bytes>, Option<Bytes>), Unreadable> {
        let max_bytes = self.kv.store.options().flush_bytes / BATCH_SHARE;
        let (mut keys, mut bytes, mut next) = (Vec::new(), 0, None);
        scope.scan(self.kv.store.layers(), from, |key, is_deleted| {
            if !is_deleted {
                return ControlFlow::Continue(());
            }
            let key = Bytes::copy_from_slice(key);
            if keys.len() == BATCH_KEYS || bytes > max_bytes {
                next = Some(key);
                return ControlFlow::Break(());
            }
            bytes += key.len();
            keys.push(key);
            ControlFlow::Continue(())
        })?;
        Ok((keys, next))
    }

    /// Whether this command, or the commands since the last flush, have taken too much memory.
    fn needs_bulk_delete(&self) -> bool {
        let (active, options) = (self.kv.store.active(), self.kv.store.options());
        let is_large = active.bytes() - self.table_bytes >= options.flush_bytes / 2
            || active.bytes() >= options.backlog_bytes;
        is_large && active.bulk_deletes().count() < MAX_BULK_DELETES
    }

    /// Deletes the rest of a scope, whose next key is `from`.
    fn delete_in_bulk(&mut self, scope: Scope, from: &Bytes) -> Result<(), Unreadable> {
        // Each further delete gets a smaller index, so that all of them take about as much as a flush.
        let earlier = self.kv.store.active().bulk_deletes().count();
        let max_bytes = self.kv.store.options().flush_bytes / 4 / (1 + earlier);
        let written = &mut self.kv.written;
        let keys = Census::take(&scope, self.kv.store.layers(), from, max_bytes, |key| {
            count_written(written, key, 0);
        })?;
        let first = self.take_places(keys.count);
        // Watchers read these events from the store.
        self.kv.drop_events();
        self.kv.store.active_mut().seal(|below| BulkDelete {
            below,
            scope,
            first,
            keys,
        });
        Ok(())
    }
}
