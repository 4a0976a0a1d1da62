//! The in-memory table: what is applied and not yet on disk. `apply` writes to the active table only. A job
//! flushes the frozen one, which readers still need.

use std::sync::Arc;

use bytes::Bytes;

use crate::store::bulk_delete::{BulkDelete, Extent, Run};
use crate::store::chain::Place;
use crate::store::row::{Attached, Change, Changes, Keys, Latest, Layer, Leases, Row, Version};
use crate::store::view::Bounds;

/// A row takes this much memory beyond its bytes: map nodes, reference counts, fixed fields.
const ROW_OVERHEAD: usize = 112;

/// Rows that override those on disk.
#[derive(Clone, Debug, Default)]
pub(crate) struct Table {
    pub(crate) keys: Layer<Keys>,
    pub(crate) changes: Layer<Changes>,
    pub(crate) leases: Layer<Leases>,
    pub(crate) attached: Layer<Attached>,
    /// The last bulk delete. The rows above came after its first run, and it holds those before that.
    pub(crate) bulk_delete: Option<Arc<BulkDelete>>,
    /// The revision of the last run, and the keys that its runs have deleted.
    pub(crate) deleted_in_bulk: (i64, Extent),
    /// The memory of all this, with that of the bulk delete.
    bytes: usize,
}

impl Table {
    /// Writes a row.
    pub(crate) fn put<R: Row>(&mut self, key: R::Key, value: R::Value) {
        self.set::<R>(key, Some(value));
    }

    /// Marks a row deleted.
    pub(crate) fn delete<R: Row>(&mut self, key: R::Key) {
        self.set::<R>(key, None);
    }

    /// Overwriting does not reduce `bytes`: a row of `keys` is soon written again, and its old values live on
    /// in `changes`.
    fn set<R: Row>(&mut self, key: R::Key, value: Option<R::Value>) {
        self.bytes += ROW_OVERHEAD + R::weight(&key, value.as_ref());
        R::layer_mut(self).insert(key, value);
    }

    /// Writes the change at `place` of a key whose latest change was `latest`. `put` is `None` for a deletion.
    pub(crate) fn put_change(
        &mut self,
        place: Place,
        key: Bytes,
        put: Option<Version>,
        latest: Option<Latest>,
    ) {
        let existed = latest.as_ref().is_some_and(|latest| self.exists_below(latest));
        let (chain, links) = Latest::follow(latest, place);
        let latest = Latest {
            existed,
            ..Latest::of(place, put.as_ref(), chain)
        };
        self.put::<Keys>(key.clone(), latest);
        self.put::<Changes>(place, Change { key, put, links });
    }

    /// Moves a key from one lease to another. 0 means no lease.
    pub(crate) fn attach(&mut self, key: &Bytes, from: i64, to: i64) {
        if from == to {
            return;
        }
        if from != 0 {
            self.delete::<Attached>((from, key.clone()));
        }
        if to != 0 {
            self.put::<Attached>((to, key.clone()), ());
        }
    }

    /// Moves all rows beneath a new bulk delete, which counts as at least `min_bytes`.
    pub(crate) fn seal(&mut self, run: Run, min_bytes: usize) {
        let mut bulk = BulkDelete::over(std::mem::take(self));
        self.deleted_in_bulk = std::mem::take(&mut bulk.below.deleted_in_bulk);
        self.bytes = bulk.below.bytes + bulk.push(run, min_bytes);
        self.bulk_delete = Some(Arc::new(bulk));
    }

    /// Adds a run to the last bulk delete.
    pub(crate) fn extend_bulk_delete(&mut self, run: Run) {
        let bulk = self.bulk_delete.as_mut().expect("there is a bulk delete");
        self.bytes += Arc::make_mut(bulk).push(run, 0);
    }

    /// Notes the keys that the last run has deleted. The run itself keeps only bounds.
    pub(crate) fn note_deleted(&mut self, revision: i64, keys: Extent) {
        match &mut self.deleted_in_bulk {
            (last, all) if *last == revision => all.add_many(&keys.lowest, &keys.highest, keys.count),
            other => *other = (revision, keys),
        }
    }

    /// The bulk deletes, newest first.
    pub(crate) fn bulk_deletes(&self) -> impl Iterator<Item = &BulkDelete> {
        std::iter::successors(self.bulk_delete.as_deref(), |bulk| {
            bulk.below.bulk_delete.as_deref()
        })
    }

    /// This table and those beneath its bulk deletes, newest first.
    pub(crate) fn stack(&self) -> impl Iterator<Item = &Table> {
        [self]
            .into_iter()
            .chain(self.bulk_deletes().map(|bulk| &bulk.below))
    }

    /// Whether the key with this latest change exists in the layers below this table, which is the active one.
    fn exists_below(&self, latest: &Latest) -> bool {
        match self.changes.first_key() {
            Some(first) if *first <= latest.at => latest.existed,
            _ => !latest.is_tombstone(),
        }
    }

    /// The keys within the bounds, each with its changes back to the one that was the latest at `revision`.
    /// `None` if these are more than `most` rows, or if there is a bulk delete.
    pub(crate) fn part(&self, bounds: &Bounds<Bytes>, revision: i64, most: usize) -> Option<Table> {
        if self.bulk_delete.is_some() {
            return None;
        }
        let mut part = Table::default();
        for (key, latest) in self
            .keys
            .range::<Bytes, _>((bounds.0.as_ref(), bounds.1.as_ref()))
        {
            let mut next = latest.as_ref().map(|latest| latest.at);
            part.set::<Keys>(key.clone(), latest.clone());
            while let Some(place) = next
                && let Some(change) = self.changes.get(&place)
            {
                part.set::<Changes>(place, change.clone());
                let links = change
                    .as_ref()
                    .filter(|_| place.0 > revision)
                    .map(|change| &change.links);
                next = links.and_then(|links| links.towards((revision, u32::MAX)));
            }
            if part.keys.len() + part.changes.len() > most {
                return None;
            }
        }
        Some(part)
    }

    /// The approximate memory that the table takes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The same without the bulk delete and what is beneath it.
    pub(crate) fn own_bytes(&self) -> usize {
        let bulk = self.bulk_delete.as_ref();
        self.bytes - bulk.map_or(0, |bulk| bulk.below.bytes + bulk.bytes)
    }

    /// The approximate size of the rows that a flush writes.
    pub(crate) fn row_bytes(&self) -> u64 {
        self.bytes as u64 + self.bulk_deletes().map(|bulk| bulk.row_bytes).sum::<u64>()
    }
}
