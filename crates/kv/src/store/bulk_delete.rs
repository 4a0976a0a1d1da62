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
use crate::store::row::{Attached, Summary};
use crate::store::table::Table;
use crate::store::view::{Bounds, Layers, Moment, ReadError};

/// At first the index has one key in this many rows. The stride doubles whenever the index becomes too large.
const MIN_STRIDE: usize = 32;
/// What the rows of a change take on disk, besides its value and two copies of its key.
const ROW_BYTES: u64 = 48;
/// The memory of a run, besides its keys.
const RUN_BYTES: usize = 400;

/// The next possible key.
pub(crate) fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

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
    /// `visit` gets the key of each, and its lease or 0 if it is to be deleted. With the `moment` of the layers, tombstones
    /// may be left out.
    pub(crate) fn scan(
        &self,
        layers: Layers<'_>,
        from: Option<&Bytes>,
        moment: Option<Moment>,
        mut visit: impl FnMut(&[u8], Option<i64>) -> ControlFlow<()>,
    ) -> Result<(), ReadError> {
        match self {
            Scope::Range { bounds, except } => {
                let start = from.cloned().map_or_else(|| bounds.0.clone(), Bound::Included);
                let bounds = (start, bounds.1.clone());
                let visit = |key: &[u8], row: Summary| {
                    let is_deleted = row.version != 0 && !except.contains(key);
                    Ok(visit(key, is_deleted.then_some(row.lease)))
                };
                match moment {
                    Some(moment) => layers.scan_existing(&bounds, moment, visit),
                    None => layers.scan_keys(&bounds, visit),
                }
            }
            Scope::Lease(id) => {
                let bounds = Attached::bounds(*id, from.cloned().unwrap_or_default());
                for row in layers.range::<Attached>(&bounds)? {
                    if visit(&row?.key.1, Some(*id)).is_break() {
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
    /// By the place of their last change. A cascade is alone.
    runs: ChunkedMap<Place, Arc<Run>>,
    /// The same by their lease, or 0 for a range, and their end. Those of one lease, or of ranges, do not overlap.
    by_key: ChunkedMap<(i64, Bytes), Arc<Run>>,
    has_ranges: bool,
    has_leases: bool,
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
    /// The exclusive upper bound of its keys. Unused for a cascade.
    pub(crate) end: Bytes,
}

/// What a [`Run`] does.
#[derive(Debug)]
pub(crate) enum RunKind {
    /// It deletes all keys within its bounds that the earlier runs have left.
    Range,
    /// It deletes those of them that are attached to this lease.
    Lease(i64),
    /// Its census has the names of the cascade's steps instead of keys.
    Cascade(Box<dyn Cascade>),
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
            has_ranges: false,
            has_leases: false,
            bytes: 0,
            index_bytes: 0,
            row_bytes: 0,
        }
    }

    /// Adds a run that counts as at least `min_bytes` of memory, and returns what it counts.
    pub(super) fn push(&mut self, run: Run, min_bytes: usize) -> usize {
        let (keys, lease) = (&run.keys, if let RunKind::Lease(id) = run.kind { id } else { 0 });
        let bytes = min_bytes.max(RUN_BYTES + keys.index_bytes + run.end.len());
        self.has_ranges |= matches!(run.kind, RunKind::Range);
        self.has_leases |= lease != 0;
        self.bytes += bytes;
        self.index_bytes += keys.index_bytes - entry_bytes(keys.start());
        self.row_bytes += keys.row_bytes;
        let last_place = run.place(keys.count - 1);
        let run = Arc::new(run);
        self.by_key.insert((lease, run.end.clone()), run.clone());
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

    pub(crate) fn has_only_ranges(&self) -> bool {
        self.has_ranges && !self.has_leases
    }

    /// The first run of a lease, or for 0 of a range, that ends after `key`.
    pub(crate) fn next_run(&self, lease: i64, key: &Bytes) -> Option<&Run> {
        let after = (Bound::Excluded((lease, key.clone())), Bound::Unbounded);
        let ((found, _), run) = self.by_key.range(after).next()?;
        (*found == lease).then_some(run)
    }

    /// The end of the run before [`next_run`](Self::next_run).
    pub(crate) fn previous_end(&self, lease: i64, key: &Bytes) -> Option<Bytes> {
        let (found, end) = self.by_key.floor_key(&(lease, key.clone()))?;
        (*found == lease).then(|| end.clone())
    }

    /// The run that deletes a key that exists beneath the record with this lease. The record is not a cascade.
    pub(crate) fn run_of(&self, key: &Bytes, lease: i64) -> Option<&Run> {
        let owners = [self.has_ranges.then_some(0), self.has_leases.then_some(lease)];
        let runs = owners.into_iter().filter_map(|owner| self.next_run(owner?, key));
        runs.filter(|run| run.keys.start() <= key)
            .min_by_key(|run| run.first)
    }

    /// Whether a key within the bounds of the run at `first` was deleted earlier, by a run of the other kind.
    pub(crate) fn is_deleted_before(&self, first: Place, key: &Bytes, lease: i64) -> bool {
        self.has_ranges && self.has_leases && self.run_of(key, lease).is_some_and(|run| run.first < first)
    }

    /// If this removes a row of `attached`: the next key of that lease that it may keep.
    pub(crate) fn detaches_until(&self, lease: i64, key: &Bytes) -> Option<Bytes> {
        if let RunKind::Cascade(cascade) = &self.first_run().kind {
            let prefix = cascade.attached_prefix();
            return (lease == cascade.lease() && key.starts_with(prefix)).then(|| prefix_end(prefix));
        }
        Some(self.run_of(key, lease)?.end.clone())
    }
}

/// A summary of keys that come in any order.
#[derive(Clone, Debug, Default)]
pub(crate) struct Extent {
    pub(crate) lowest: Bytes,
    pub(crate) highest: Bytes,
    pub(crate) count: u64,
}

impl Extent {
    pub(crate) fn add(&mut self, key: &Bytes) {
        self.add_many(key, key, 1);
    }

    pub(super) fn add_many(&mut self, lowest: &Bytes, highest: &Bytes, count: u64) {
        if self.count == 0 || count > 0 && *lowest < self.lowest {
            self.lowest = lowest.clone();
        }
        if *highest > self.highest {
            self.highest = highest.clone();
        }
        self.count += count;
    }
}

/// The changes of a [`Run`]: their number, and a sparse index by which a read finds the position of a key, or the key
/// at a position, with a short scan.
#[derive(Debug, Default)]
pub(crate) struct Census {
    pub(crate) count: u32,
    /// Keys in order, each with the number of changes before it. The first is the [start](Self::start).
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
    /// The index will take about `max_bytes` at most, and has at most one key in `stride` rows.
    pub(crate) fn new(max_bytes: usize, stride: usize) -> Census {
        Census {
            max_bytes,
            stride: stride.max(MIN_STRIDE),
            ..Census::default()
        }
    }

    /// Counts a row that a read has to pass, such as a tombstone.
    pub(crate) fn pass(&mut self) {
        self.passed += 1;
    }

    /// Makes the next key as likely to be indexed as a whole stride of others.
    pub(crate) fn prefer_next(&mut self) {
        self.passed += MIN_STRIDE - 1;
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

    /// Gives up the first and the last key, which may be long. A lower bound replaces the first.
    pub(crate) fn take_extent(&mut self, start: Bytes) -> Extent {
        self.index.shrink_to_fit();
        self.index_bytes = self.index_bytes + start.len() - self.start().len();
        Extent {
            lowest: std::mem::replace(&mut self.index[0].0, start),
            highest: std::mem::take(&mut self.last).into(),
            count: self.count.into(),
        }
    }

    /// The first key, or a lower bound from which a scan finds it first.
    pub(crate) fn start(&self) -> &Bytes {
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
