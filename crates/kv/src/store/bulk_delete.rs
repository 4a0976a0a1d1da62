//! [`BulkDelete`]: a delete of many keys whose rows are not in memory.
//!
//! A deleted key needs a row in `changes` and a tombstone in `keys`, and millions of those do not fit in a memory
//! table. But they follow from the state before the delete: its n-th key has the n-th position in the revision. So
//! the table records only what was deleted, and seals its earlier rows beneath that record. Reads
//! [derive](crate::store::view::Deleted) the rows, and the flush writes them in portions. The disk, snapshots and
//! hashes get the same rows as if each key had been deleted singly, so members need not agree on when to do this.

use std::collections::BTreeSet;
use std::ops::{Bound, ControlFlow, RangeBounds};

use bytes::Bytes;

use crate::store::chain::Place;
use crate::store::row::Attached;
use crate::store::table::Table;
use crate::store::view::{Bounds, Layers, ReadError};

/// At first the index has one key in this many rows. The stride doubles whenever the index becomes too large.
const MIN_STRIDE: usize = 32;
/// What the rows of a deleted key take on disk, besides two copies of the key.
const ROW_BYTES: u64 = 48;

/// The keys that a delete removes, if they exist.
#[derive(Clone, Debug)]
pub(crate) enum Scope {
    /// Those within the bounds, but for some.
    Range {
        bounds: Bounds<Bytes>,
        except: BTreeSet<Bytes>,
    },
    /// Those attached to a lease.
    Lease(i64),
}

impl Scope {
    /// Whether this includes an existing key with this lease.
    pub(crate) fn includes(&self, key: &Bytes, lease: i64) -> bool {
        match self {
            Scope::Range { bounds, except } => bounds.contains(key) && !except.contains(key),
            Scope::Lease(id) => lease == *id,
        }
    }

    /// The first row of `attached` after this included one that may be outside the scope.
    pub(crate) fn next_attached(&self, lease: i64, key: &Bytes) -> Option<(i64, Bytes)> {
        let key = match self {
            Scope::Range { bounds, except } => match (except.range::<Bytes, _>(key..).next(), &bounds.1) {
                (Some(kept), _) if bounds.contains(kept) => Some(kept.clone()),
                (_, Bound::Excluded(end)) => Some(end.clone()),
                (_, Bound::Included(last)) => Some([last, &[0][..]].concat().into()),
                (_, Bound::Unbounded) => None,
            },
            Scope::Lease(_) => None,
        };
        key.map(|key| (lease, key))
            .or_else(|| Some((lease.checked_add(1)?, Bytes::new())))
    }

    /// Visits in order the rows that a search for the keys has to pass, from the key `from` or from the beginning.
    /// `visit` gets the key of each, and whether it is to be deleted.
    pub(crate) fn scan(
        &self,
        layers: Layers<'_>,
        from: Option<&Bytes>,
        mut visit: impl FnMut(&[u8], bool) -> ControlFlow<()>,
    ) -> Result<(), ReadError> {
        match self {
            Scope::Range { bounds, except } => {
                let start = from.cloned().map_or_else(|| bounds.0.clone(), Bound::Included);
                layers.scan_keys(&(start, bounds.1.clone()), |key, row| {
                    Ok(visit(key, row.version != 0 && !except.contains(key)))
                })
            }
            Scope::Lease(id) => {
                let bounds = Attached::bounds(*id, from.cloned().unwrap_or_default());
                for row in layers.range::<Attached>(&bounds)? {
                    if visit(&row?.key.1, true).is_break() {
                        break;
                    }
                }
                Ok(())
            }
        }
    }
}

/// See the module.
#[derive(Debug)]
pub(crate) struct BulkDelete {
    /// The rows that the memory table had before the delete.
    pub(crate) below: Table,
    pub(crate) scope: Scope,
    /// The place of the first deletion.
    pub(crate) first: Place,
    pub(crate) keys: Census,
}

/// The keys that a [`BulkDelete`] removes: their number, and a sparse index by which a read finds the position of a
/// key, or the key at a position, with a short scan.
#[derive(Debug, Default)]
pub(crate) struct Census {
    pub(crate) count: u32,
    /// Deleted keys in order, each with the number of deleted keys before it. The first deleted key is among them.
    index: Vec<(Bytes, u32)>,
    index_bytes: usize,
    last: Vec<u8>,
    key_bytes: u64,
}

impl Census {
    /// Finds the keys of a scope, the first of which is `from`, and shows each to `found`. The index takes about
    /// `max_bytes` at most.
    pub(crate) fn take(
        scope: &Scope,
        layers: Layers<'_>,
        from: &Bytes,
        max_bytes: usize,
        mut found: impl FnMut(&[u8]),
    ) -> Result<Census, ReadError> {
        let mut census = Census::default();
        // Tombstones count as passed rows, since a read has to pass them too.
        let (mut stride, mut passed) = (MIN_STRIDE, usize::MAX);
        scope.scan(layers, Some(from), |key, is_deleted| {
            passed = passed.saturating_add(1);
            if !is_deleted {
                return ControlFlow::Continue(());
            }
            if passed >= stride {
                passed = 0;
                census.index.push((Bytes::copy_from_slice(key), census.count));
                census.index_bytes += entry_bytes(key);
                if census.index_bytes > max_bytes {
                    census.halve_index();
                    stride = stride.saturating_mul(2);
                }
            }
            census.count = census
                .count
                .checked_add(1)
                .expect("no command makes 2^32 changes");
            census.key_bytes += key.len() as u64;
            key.clone_into(&mut census.last);
            found(key);
            ControlFlow::Continue(())
        })?;
        assert_eq!(census.first_key(), from, "the first key exists");
        Ok(census)
    }

    fn halve_index(&mut self) {
        self.index = std::mem::take(&mut self.index).into_iter().step_by(2).collect();
        self.index_bytes = self.index.iter().map(|(key, _)| entry_bytes(key)).sum();
    }

    pub(crate) fn first_key(&self) -> &Bytes {
        &self.index[0].0
    }

    pub(crate) fn last_key(&self) -> &[u8] {
        &self.last
    }

    /// The last indexed key that is not after this deleted key, with its number.
    pub(crate) fn before_key(&self, key: &Bytes) -> &(Bytes, u32) {
        &self.index[self.index.partition_point(|(indexed, _)| indexed <= key) - 1]
    }

    /// The last indexed key whose number is at most this one, with its number.
    pub(crate) fn before_number(&self, number: u32) -> &(Bytes, u32) {
        &self.index[self.index.partition_point(|(_, indexed)| *indexed <= number) - 1]
    }

    /// The memory that this takes.
    pub(crate) fn bytes(&self) -> usize {
        self.index_bytes + self.last.len()
    }

    /// About how many bytes of rows the flush writes for these keys.
    pub(crate) fn row_bytes(&self) -> u64 {
        2 * self.key_bytes + ROW_BYTES * u64::from(self.count)
    }
}

fn entry_bytes(key: &[u8]) -> usize {
    size_of::<(Bytes, u32)>() + key.len()
}
