//! The in-memory table: what is applied and not yet on disk. `apply` writes to the active table only. A job
//! flushes the frozen one, which readers still need.

use bytes::Bytes;

use crate::store::row::{Attached, Changes, Keys, Latest, Layer, Leases, Row};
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

    /// Whether the key with this latest change exists in the layers below this table, which is the active one.
    pub(crate) fn exists_below(&self, latest: &Latest) -> bool {
        match self.changes.first_key_value() {
            Some((first, _)) if *first <= latest.at => latest.existed,
            _ => !latest.is_tombstone(),
        }
    }

    /// The keys within the bounds, each with its changes back to the one that was the latest at `revision`.
    /// `None` if these are more than `most` rows.
    pub(crate) fn part(&self, bounds: &Bounds<Bytes>, revision: i64, most: usize) -> Option<Table> {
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
}
