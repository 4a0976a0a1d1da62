//! Deletes all keys of a range or of a lease, in key order. The first ones are deleted singly. If they would take too
//! much memory, a [`BulkDelete`] removes the rest, with the same result. On a full disk it removes all of them.
//! The end of a session is written either singly or in bulk as a whole.

use std::collections::BTreeSet;
use std::ops::{Bound, ControlFlow, RangeBounds};

use bytes::Bytes;

use crate::ranges::interval;
use crate::reserved;
use crate::rules::apply::Writes;
use crate::rules::kv::Kv;
use crate::rules::range::key_bounds;
use crate::rules::reserved::count_written;
use crate::rules::unreadable::Unreadable;
use crate::store::bulk_delete::{BulkDelete, Census, Extent, Run, RunKind, Scope, row_bytes, successor};
use crate::store::cascade::{Cascade, Write};
use crate::store::row::Attached;
use crate::types::EventKind;

/// Keys are listed this many at a time.
const BATCH_KEYS: usize = 64;
/// A batch of long keys ends earlier, at the size of a flush divided by this.
const BATCH_SHARE: usize = 128;

/// A read recurses through the bulk deletes of both memory tables. So once a table has this many, the last one takes
/// further deletes. That makes reads at the revisions between them slower.
const SEPARATE_BULK_DELETES: usize = 4;
/// Only the ends of large sessions, while no flush is possible, approach this number. A member
/// [stops applying](super::overflow) before it.
pub(super) const MAX_BULK_DELETES: usize = 128;

/// When memory is short, a run's bounds keep this much of its first and last key.
const BOUND_BYTES: usize = 64;
/// Its index then takes about this much per key.
const INDEX_BYTES_PER_KEY: usize = 4;

/// However long the keys are, a read of a run at first scans no more rows than this.
const MAX_STRIDE: usize = 256;

/// The memory of a change that is written singly, besides its key and value.
const CHANGE_BYTES: usize = 400;

/// Of a cascade's similar steps, one in this many is measured.
const SAMPLE_STEPS: usize = 61;
/// A larger value is not taken as typical of the next ones.
const MAX_SAMPLE_BYTES: usize = 2048;

/// Keys that one revision has deleted: a single one, or many from `first` to `last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeletedKeys<'a> {
    /// The lowest key.
    pub first: &'a [u8],
    /// The highest key.
    pub last: &'a [u8],
    /// How many there are.
    pub count: u64,
}

impl DeletedKeys<'_> {
    pub(crate) fn of(keys: &Extent) -> Option<DeletedKeys<'_>> {
        (keys.count > 0).then(|| DeletedKeys {
            first: &keys.lowest,
            last: &keys.highest,
            count: keys.count,
        })
    }
}

impl Kv {
    /// The keys that the latest revision deleted. Call this directly after the command that made the revision:
    /// it reads only memory, and finds nothing once a flush has begun. It lists only some keys of a very large
    /// delete; [`just_deleted_ranges`](Kv::just_deleted_ranges) accounts for all.
    pub fn just_deleted(&self) -> impl Iterator<Item = &[u8]> {
        let mut single = self.just_deleted_singly();
        let first = single.next().or_else(|| Some(self.just_deleted_in_bulk()?.first));
        first.into_iter().chain(single)
    }

    fn just_deleted_in_bulk(&self) -> Option<DeletedKeys<'_>> {
        let (revision, keys) = &self.store.active().deleted_in_bulk;
        DeletedKeys::of(keys).filter(|_| *revision == self.meta.revision)
    }

    fn just_deleted_singly(&self) -> impl Iterator<Item = &[u8]> {
        let tables = self.store.active().stack();
        let changes = tables.flat_map(|table| table.changes.range((self.meta.revision, 0)..));
        changes
            .filter_map(|(_, change)| change.as_ref())
            .filter(|change| change.put.is_none())
            .map(|change| &change.key[..])
    }

    /// Like [`just_deleted`](Kv::just_deleted), in any order, and with a summary of the keys that it leaves out.
    pub fn just_deleted_ranges(&self) -> impl Iterator<Item = DeletedKeys<'_>> {
        let single = self.just_deleted_singly().map(|key| DeletedKeys {
            first: key,
            last: key,
            count: 1,
        });
        single.chain(self.just_deleted_in_bulk())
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
            from = match next {
                Some(next) if self.needs_bulk_delete() => self.delete_in_bulk(&scope, next)?,
                next => next,
            };
            if from.is_none() {
                return Ok(());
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
        let max_keys = if self.kv.is_short_of_memory() {
            0
        } else if self.is_large() {
            // A transaction may have thousands of deletes.
            1
        } else {
            BATCH_KEYS
        };
        let (mut keys, mut bytes, mut next) = (Vec::new(), 0, None);
        let reader = self.reader();
        let moment = reader.moment((reader.latest, u32::MAX));
        scope.scan(reader.layers, from, Some(moment), |key, lease| {
            if lease.is_none() {
                return ControlFlow::Continue(());
            }
            let key = Bytes::copy_from_slice(key);
            if keys.len() == max_keys || bytes > max_bytes {
                next = Some(key);
                return ControlFlow::Break(());
            }
            bytes += key.len();
            keys.push(key);
            ControlFlow::Continue(())
        })?;
        Ok((keys, next))
    }

    /// The memory from which a command counts as large.
    fn large_bytes(&self) -> usize {
        self.kv.store.options().flush_bytes / 2
    }

    fn is_large(&self) -> bool {
        self.kv.store.active().bytes() - self.table_bytes >= self.large_bytes()
    }

    /// Whether this command, or the commands since the last flush, have taken too much memory.
    fn needs_bulk_delete(&self) -> bool {
        self.is_large()
            || self.kv.is_short_of_memory()
            || self.kv.store.active().bytes() >= self.kv.store.options().backlog_bytes
    }

    /// The more the earlier indexes have taken, the smaller is that of the next run.
    fn begin_census(&self, stride: usize) -> Census {
        let share = self.kv.store.options().flush_bytes / 4;
        let used: usize = self
            .kv
            .store
            .active()
            .bulk_deletes()
            .map(|bulk| bulk.index_bytes)
            .sum();
        Census::new(share / (1 + used / share.max(1)).saturating_pow(2), stride)
    }

    /// Deletes as much of a scope as one run can, from its key `from` on. Returns where the rest begins.
    fn delete_in_bulk(&mut self, scope: &Scope, from: Bytes) -> Result<Option<Bytes>, Unreadable> {
        let kind = match scope {
            Scope::Range { .. } => RunKind::Range,
            Scope::Lease(id) => RunKind::Lease(*id),
        };
        let layers = self.kv.store.layers();
        let records = layers.active.bulk_deletes().count();
        let extended = layers.after_bulk_delete().map(|(last, _)| last).filter(|last| {
            records >= SEPARATE_BULK_DELETES && !matches!(last.bulk.first_run().kind, RunKind::Cascade(_))
        });
        // A run cannot take keys that have changed since its record began. Those are in memory already.
        let has_changed =
            |key: &[u8]| extended.is_some() && layers.active.keys.contains_key(&Bytes::copy_from_slice(key));
        if has_changed(&from) || extended.is_none() && records >= MAX_BULK_DELETES {
            self.delete(from.clone())?;
            return Ok(Some(from));
        }
        let (bound_bytes, stride) = if self.kv.is_short_of_memory() {
            (BOUND_BYTES, (from.len() / INDEX_BYTES_PER_KEY).min(MAX_STRIDE))
        } else {
            (usize::MAX, 0)
        };
        let bulk = extended.map(|last| last.bulk);
        let is_left = |key: &[u8], lease| {
            bulk.is_none_or(|bulk| bulk.run_of(&Bytes::copy_from_slice(key), lease).is_none())
        };
        let start = self.start_of_run(scope, &from, bulk, bound_bytes);
        let mut rest = self.end_of_run(scope, &from, bulk);
        let (mut keys, written) = (self.begin_census(stride), &mut self.kv.written);
        scope.scan(
            extended.map_or(layers, |last| last.below),
            Some(&from),
            None,
            |key, lease| {
                if rest.as_ref().is_some_and(|rest| rest[..] <= *key) {
                    return ControlFlow::Break(());
                }
                // A range's run already ends at the first such key.
                if matches!(scope, Scope::Lease(_)) && has_changed(key) {
                    rest = Some(Bytes::copy_from_slice(key));
                    return ControlFlow::Break(());
                }
                if lease.is_some_and(|lease| is_left(key, lease)) {
                    keys.add(key, 1, row_bytes(key, 0));
                    count_written(written, key, 0);
                } else {
                    keys.pass();
                }
                ControlFlow::Continue(())
            },
        )?;
        assert_eq!(*keys.start(), from, "the first key exists");
        let (extends, first) = (extended.is_some(), self.take_places(keys.count));
        // Watchers read these events from the store.
        self.kv.record_deletions(first, &keys);
        // Tombstones may lie between the bound and the first key. In a long run, too many reads would pass them.
        let deleted = keys.take_extent(if keys.count as usize > MAX_STRIDE {
            from
        } else {
            start
        });
        let end = upper_bound(scope, &deleted.highest, rest.as_ref(), bound_bytes);
        let (table, run) = (
            self.kv.store.active_mut(),
            Run {
                kind,
                first,
                keys,
                end,
            },
        );
        table.note_deleted(self.main, deleted);
        if extends {
            table.extend_bulk_delete(run);
        } else {
            table.seal(run, 0);
        }
        Ok(rest)
    }

    /// The lower bound of a run: its first key `from`, truncated to `max_bytes`. It stays within the scope, and after
    /// anything that would [end](Self::end_of_run) a run.
    fn start_of_run(
        &self,
        scope: &Scope,
        from: &Bytes,
        extended: Option<&BulkDelete>,
        max_bytes: usize,
    ) -> Bytes {
        let above = extended.map(|_| self.kv.store.active());
        let limits: &[_] = match scope {
            Scope::Range { bounds, except } => &[
                match &bounds.0 {
                    Bound::Included(start) => Some(start.clone()),
                    Bound::Excluded(before) => Some(successor(before)),
                    Bound::Unbounded => None,
                },
                except
                    .range::<Bytes, _>(..from)
                    .next_back()
                    .map(|key| successor(key)),
                above.and_then(|table| Some(successor(table.keys.floor_key(from)?))),
                extended.and_then(|bulk| bulk.previous_end(0, from)),
            ],
            Scope::Lease(id) => &[
                above
                    .and_then(|table| table.attached.floor_key(&(*id, from.clone())))
                    .and_then(|(lease, key)| (lease == id).then(|| successor(key))),
                extended.and_then(|bulk| bulk.previous_end(*id, from)),
            ],
        };
        let limits = limits.iter().filter_map(Option::as_deref);
        // The bounds of a scope may be slices of a large buffer.
        Bytes::copy_from_slice(limits.fold(&from[..from.len().min(max_bytes)], Ord::max))
    }

    /// The first key after `from` that the scope spares, or that has entered or left it since the record began.
    fn end_of_run(&self, scope: &Scope, from: &Bytes, extended: Option<&BulkDelete>) -> Option<Bytes> {
        let above = extended.map(|_| self.kv.store.active());
        match scope {
            Scope::Range { bounds, except } => {
                let ends = [
                    except.range::<Bytes, _>(from..).next(),
                    above.and_then(|table| Some(table.keys.range::<Bytes, _>(from..).next()?.0)),
                    extended.and_then(|bulk| Some(bulk.next_run(0, from)?.keys.start())),
                ];
                let end = ends.into_iter().flatten().min();
                end.cloned().filter(|end| bounds.contains(end))
            }
            Scope::Lease(id) => {
                let ((_, key), _) = above?
                    .attached
                    .range(Attached::bounds(*id, from.clone()))
                    .next()?;
                Some(key.clone())
            }
        }
    }

    /// Makes the changes of a cascade.
    pub(crate) fn cascade(&mut self, cascade: Box<dyn Cascade>) -> Result<(), Unreadable> {
        let Some(writes) = self.resolve_if_small(&*cascade)? else {
            return self.cascade_in_bulk(cascade);
        };
        writes
            .into_iter()
            .try_for_each(|Write { key, put, latest }| match put {
                Some(put) => self.replace_row(key, latest, put.value, put.lease),
                None => self.delete_existing(&key, latest.expect("a resolved deletion has a key")),
            })
    }

    fn resolve_if_small(&self, cascade: &(dyn Cascade + 'static)) -> Result<Option<Vec<Write>>, Unreadable> {
        let layers = self.kv.store.layers();
        let may_seal = layers.active.bulk_deletes().count() < MAX_BULK_DELETES;
        let max_bytes = if may_seal { self.large_bytes() } else { usize::MAX };
        // The keys alone usually decide, and are much quicker to read.
        let (mut keys, mut writes, mut bytes) = (Vec::new(), Vec::new(), 0);
        for step in cascade.steps(layers, &[])? {
            for write in step?.writes {
                bytes += CHANGE_BYTES + write.0.len();
                keys.push(write);
            }
            if bytes >= max_bytes {
                return Ok(None);
            }
        }
        for write in keys {
            let write = cascade.resolve(layers, write, self.main)?;
            bytes += write.value_bytes();
            if bytes >= max_bytes {
                return Ok(None);
            }
            writes.push(write);
        }
        Ok(Some(writes))
    }

    fn cascade_in_bulk(&mut self, cascade: Box<dyn Cascade>) -> Result<(), Unreadable> {
        let (layers, mut keys) = (self.kv.store.layers(), self.begin_census(0));
        let (mut changed, mut deleted) = (Extent::default(), Extent::default());
        // The sizes of the values in the last step that was measured. They only serve this member's estimates.
        let mut sizes = Vec::new();
        for (number, step) in cascade.steps(layers, &[])?.enumerate() {
            let (step, mut bytes) = (step?, 0);
            sizes.resize(step.writes.len(), 0);
            for ((key, kind), size) in step.writes.iter().zip(&mut sizes) {
                changed.add(key);
                let value_bytes = if *kind == EventKind::Put {
                    if !cascade.has_similar_steps() || number % SAMPLE_STEPS == 0 || *size > MAX_SAMPLE_BYTES
                    {
                        *size = cascade.value(layers, key, layers.current(key)?)?.len();
                    }
                    // Other sessions may change this key too, and each then needs the place of this change.
                    if !cascade.has_similar_steps() {
                        keys.prefer_next();
                    }
                    *size
                } else {
                    deleted.add(key);
                    0
                };
                bytes += row_bytes(key, value_bytes);
                count_written(&mut self.kv.written, key, value_bytes);
            }
            keys.add(&step.name, step.writes.len() as u32, bytes);
        }
        let first = self.take_places(keys.count);
        self.kv
            .record_unlisted(first, keys.count, &changed.lowest, &changed.highest);
        // It counts as much as any large command, so that the backlog limits the number of records.
        let min_bytes = self.large_bytes();
        let (kind, end) = (RunKind::Cascade(cascade), Bytes::new());
        // The end of a Consul session creates the rows of its lock-delays.
        self.kv.store.vacancies().create_unknown((self.main, u32::MAX));
        let table = self.kv.store.active_mut();
        table.note_deleted(self.main, deleted);
        table.seal(
            Run {
                kind,
                first,
                keys,
                end,
            },
            min_bytes,
        );
        Ok(())
    }
}

/// The exclusive upper bound of a run, from `max_bytes` of its last key. It exceeds neither the scope nor `rest`.
fn upper_bound(scope: &Scope, last: &[u8], rest: Option<&Bytes>, max_bytes: usize) -> Bytes {
    let end_of_scope = match scope {
        Scope::Range { bounds, .. } => match &bounds.1 {
            Bound::Included(key) => Some(successor(key)),
            Bound::Excluded(end) => Some(end.clone()),
            Bound::Unbounded => None,
        },
        Scope::Lease(_) => None,
    };
    // A prefix of only 0xff has no end.
    let short = last
        .get(..max_bytes)
        .map(interval::prefix_end)
        .filter(|end| **end > *last);
    let end = short.unwrap_or_else(|| successor(last));
    let end = rest.into_iter().chain(&end_of_scope).fold(&end, Ord::min);
    Bytes::copy_from_slice(end)
}
