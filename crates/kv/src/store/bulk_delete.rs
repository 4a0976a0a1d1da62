//! [`BulkDelete`]: a delete of many keys whose rows are not in memory.
//!
//! A deleted key needs a row in `changes` and a tombstone in `keys`, and millions of those do not fit in a memory
//! table. But they follow from the state before the delete: its n-th key has the n-th position in the revision. So
//! the table records only what was deleted, and seals its earlier rows beneath that record. Reads
//! [derive](crate::store::view::Deleted) the rows, and the flush writes them in portions. The disk, snapshots and
//! hashes get the same rows as if each key had been deleted singly, so members need not agree on when to do this.
//!
//! A read recurses through the records of a table. To keep them few, one record can take further deletes as [`Run`]s.

use std::collections::BTreeSet;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use bytes::Bytes;

use crate::ranges::interval::prefix_end;
use crate::store::cascade::Cascade;
use crate::store::chain::Place;
use crate::store::chunked_map::ChunkedMap;
use crate::store::row::Attached;
use crate::store::table::Table;
use crate::store::view::{Bounds, Layers, ReadError};

/// At first the index has one key in this many rows. The stride doubles whenever the index becomes too large.
const MIN_STRIDE: usize = 32;
/// What the rows of a change take on disk, besides its value and two copies of its key.
const ROW_BYTES: u64 = 48;
/// The memory of a run, besides its keys.
const RUN_BYTES: usize = 400;

/// About how many bytes the rows of a change take on disk.
pub(crate) fn row_bytes(key: &[u8], value_bytes: usize) -> u64 {
    ROW_BYTES + (2 * key.len() + value_bytes) as u64
}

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
#[derive(Clone, Debug)]
pub(crate) struct BulkDelete {
    /// The rows that the memory table had before the first run.
    pub(crate) below: Table,
    /// By the place of their last change. All are of one kind, and a cascade is alone.
    runs: ChunkedMap<Place, Arc<Run>>,
    /// The same by their lease, or 0 for a range, and their last key. Those of one lease, or of ranges, do not overlap.
    by_key: ChunkedMap<(i64, Bytes), Arc<Run>>,
    /// The memory of the runs.
    pub(crate) bytes: usize,
    /// The part of it that their indexes could do without.
    pub(crate) index_bytes: usize,
    /// About how many bytes of rows the flush writes for them.
    pub(crate) row_bytes: u64,
}

/// Consecutive changes of one revision. Nothing has changed their keys since the state beneath the record, so they
/// follow from that state alone.
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) kind: RunKind,
    /// The place of the first change.
    pub(crate) first: Place,
    pub(crate) keys: Census,
}

/// What a [`Run`] does.
#[derive(Debug)]
pub(crate) enum RunKind {
    /// It deletes all keys from its first to its last.
    Range,
    /// It deletes those of them that are attached to this lease.
    Lease(i64),
    /// Its census has the names of the cascade's steps instead of keys.
    Cascade {
        cascade: Box<dyn Cascade>,
        deleted: Extent,
    },
}

impl Run {
    /// The place of the change with this number.
    pub(crate) fn place(&self, number: u32) -> Place {
        (self.first.0, self.first.1 + number)
    }
}

impl BulkDelete {
    /// A record that has yet to get its first run.
    pub(super) fn over(below: Table) -> BulkDelete {
        BulkDelete {
            below,
            runs: ChunkedMap::default(),
            by_key: ChunkedMap::default(),
            bytes: 0,
            index_bytes: 0,
            row_bytes: 0,
        }
    }

    /// Adds a run that counts as at least `min_bytes` of memory, and returns what it counts.
    pub(super) fn push(&mut self, run: Run, min_bytes: usize) -> usize {
        let (keys, lease) = (&run.keys, if let RunKind::Lease(id) = run.kind { id } else { 0 });
        let bytes = min_bytes.max(RUN_BYTES + keys.index_bytes + 2 * keys.last.len());
        self.bytes += bytes;
        self.index_bytes += keys.index_bytes - entry_bytes(keys.first_key());
        self.row_bytes += keys.row_bytes;
        let (last_key, last_place) = (Bytes::copy_from_slice(&keys.last), run.place(keys.count - 1));
        let run = Arc::new(run);
        self.by_key.insert((lease, last_key), run.clone());
        self.runs.insert(last_place, run);
        bytes
    }

    pub(crate) fn first_run(&self) -> &Run {
        self.runs.iter().next().expect("a record has a run").1
    }

    /// The runs that have changes from `start` on, in order.
    pub(crate) fn runs_from(&self, start: Bound<Place>) -> impl Iterator<Item = &Run> {
        self.runs.range((start, Bound::Unbounded)).map(|(_, run)| &**run)
    }

    /// The first run of a lease, or for 0 of a range, that does not end before `key`.
    pub(crate) fn next_run(&self, lease: i64, key: &Bytes) -> Option<&Run> {
        let ((found, _), run) = self.by_key.range((lease, key.clone())..).next()?;
        (*found == lease).then_some(run)
    }

    /// The run that deletes a key that exists beneath the record with this lease. The record is not a cascade.
    pub(crate) fn run_of(&self, key: &Bytes, lease: i64) -> Option<&Run> {
        let is_range = matches!(self.first_run().kind, RunKind::Range);
        let run = self.next_run(if is_range { 0 } else { lease }, key)?;
        (run.keys.first_key() <= key).then_some(run)
    }

    /// If this removes a row of `attached`: the next key of that lease that it may keep.
    pub(crate) fn detaches_until(&self, lease: i64, key: &Bytes) -> Option<Bytes> {
        if let RunKind::Cascade { cascade, .. } = &self.first_run().kind {
            let prefix = cascade.attached_prefix();
            return (lease == cascade.lease() && key.starts_with(prefix)).then(|| prefix_end(prefix));
        }
        Some([self.run_of(key, lease)?.keys.last_key(), &[0]].concat().into())
    }
}

/// A summary of keys that come in any order.
#[derive(Debug, Default)]
pub(crate) struct Extent {
    pub(crate) lowest: Bytes,
    pub(crate) highest: Bytes,
    pub(crate) count: u64,
}

impl Extent {
    pub(crate) fn add(&mut self, key: &Bytes) {
        if self.count == 0 || *key < self.lowest {
            self.lowest = key.clone();
        }
        if *key > self.highest {
            self.highest = key.clone();
        }
        self.count += 1;
    }
}

/// The changes of a [`Run`]: their number, and a sparse index by which a read finds the position of a key, or the key
/// at a position, with a short scan.
#[derive(Debug, Default)]
pub(crate) struct Census {
    pub(crate) count: u32,
    /// Keys in order, each with the number of changes before it. The first key is among them.
    index: Vec<(Bytes, u32)>,
    index_bytes: usize,
    max_bytes: usize,
    stride: usize,
    /// The rows since the last indexed one.
    passed: usize,
    last: Vec<u8>,
    row_bytes: u64,
}

impl Census {
    /// The index will take about `max_bytes` at most.
    pub(crate) fn new(max_bytes: usize) -> Census {
        Census {
            max_bytes,
            stride: MIN_STRIDE,
            ..Census::default()
        }
    }

    /// Counts a row that a read has to pass, such as a tombstone.
    pub(crate) fn pass(&mut self) {
        self.passed += 1;
    }

    /// Adds the next key, which stands for some changes with these [`row_bytes`].
    pub(crate) fn add(&mut self, key: &[u8], changes: u32, row_bytes: u64) {
        self.pass();
        if self.index.is_empty() || self.passed >= self.stride {
            self.passed = 0;
            self.index.push((Bytes::copy_from_slice(key), self.count));
            self.index_bytes += entry_bytes(key);
            if self.index_bytes > self.max_bytes {
                self.halve_index();
                self.stride = self.stride.saturating_mul(2);
            }
        }
        self.count = self
            .count
            .checked_add(changes)
            .expect("no command makes 2^32 changes");
        self.row_bytes += row_bytes;
        key.clone_into(&mut self.last);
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
}

fn entry_bytes(key: &[u8]) -> usize {
    size_of::<(Bytes, u32)>() + key.len()
}
