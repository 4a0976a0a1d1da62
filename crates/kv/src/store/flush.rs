//! Writes to disk. One [`Flush`] is one durable redb transaction: it writes the frozen table, if there is
//! one, removes a portion of compacted history, and records the applied entry. It runs as a background job,
//! so `apply` does not wait for it.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};

use quorate_base::Index;
use redb::{Database, ReadableTableMetadata, WriteTransaction};

use crate::codec::put_bytes;
use crate::options::Options;
use crate::store::backend::Backend;
use crate::store::chain::{Links, Place};
use crate::store::compaction::compact;
use crate::store::file::{File, begin, commit, engine};
use crate::store::lock::lock;
use crate::store::meta::{Flushed, Meta};
use crate::store::pieces::{self, Pieces};
use crate::store::recent::{self, Parts, Rows};
use crate::store::reserve::Reserve;
use crate::store::rewrite::{self, CopyTxn, Rewrite, SharedRewrite};
use crate::store::row::{Attached, Changes, Keys, Layer, Leases, Row};
use crate::store::table::Table;
use crate::store::write_errors::RecordingDisk;
use crate::store::writer::Writer;

/// Rows of `changes` are handed to redb in batches of about this size.
const BATCH_BYTES: usize = 256 << 10;

/// A table that takes no more writes, and the state after them.
#[derive(Debug)]
pub(crate) struct Frozen {
    pub(crate) table: Arc<Table>,
    pub(crate) meta: Meta,
    /// The [bytes written](Backend::written) to the store's file before this table.
    written_before: u64,
    /// The bytes to write for this table, estimated from the last one.
    expected: u64,
    /// Bytes of the table that the running job has inserted into redb. redb writes most of them at the end.
    inserted: AtomicU64,
    /// How many changes a compaction made garbage before the job wrote them. The job leaves them out.
    left_out: AtomicU64,
}

impl Frozen {
    /// `amplification` is the [write amplification](Frozen::amplification) of the last table.
    pub(crate) fn new(table: Arc<Table>, meta: Meta, written_before: u64, amplification: u64) -> Frozen {
        Frozen {
            written_before,
            expected: (table.bytes() as u64 * amplification / 100).max(1),
            inserted: AtomicU64::new(0),
            left_out: AtomicU64::new(0),
            table,
            meta,
        }
    }

    /// The bytes that still wait, after `written` bytes to the file. Inserting and writing take about as
    /// long, so each counts for half.
    pub(crate) fn pending_bytes(&self, written: u64) -> usize {
        let half = self.table.bytes() as u64 / 2;
        let inserted = self.inserted.load(Ordering::Relaxed).min(half * 2) / 2;
        let written = (written - self.written_before).min(self.expected) * half / self.expected;
        self.table.bytes() - (inserted + written) as usize
    }

    /// The write amplification in percent: how many bytes went to the file for a hundred bytes of the table.
    pub(crate) fn amplification(&self, written: u64) -> u64 {
        (written - self.written_before) * 100 / (self.table.bytes() as u64).max(1)
    }
}

/// The state that the running job shares with the store.
#[derive(Debug, Default)]
pub(crate) struct Shared {
    durable: AtomicU64,
    space_low: AtomicBool,
    /// Set by the job at its end, taken by the store.
    outcome: Mutex<Option<Outcome>>,
    /// The state after a transaction that completed in memory only and waits for disk space.
    waiting: Mutex<Option<Flushed>>,
    /// Held while a job writes to the file, and while a scrub reads it. It is taken before `replaced`.
    writing: Mutex<()>,
    /// A snapshot has replaced the store that the job works on, or the store was closed.
    replaced: Mutex<bool>,
    /// How many changes compactions have removed, or kept from being written.
    compacted: AtomicU64,
}

/// How a job ended.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// The frozen table is on disk.
    Flushed(Flushed),
    /// The frozen table is on disk, and this new file has replaced the old one.
    Rewritten(File, Flushed),
    /// The disk is full. The next job retries.
    NoSpace,
    /// The job only freed memory or closed a file.
    Freed,
}

impl Shared {
    pub(crate) fn new(durable: Index, space_low: bool) -> Shared {
        Shared {
            durable: AtomicU64::new(durable.get()),
            space_low: AtomicBool::new(space_low),
            ..Shared::default()
        }
    }

    /// The last entry whose effects are on disk.
    pub(crate) fn durable(&self) -> Index {
        Index(self.durable.load(Ordering::Acquire))
    }

    /// How many changes compactions have removed.
    pub(crate) fn compacted(&self) -> u64 {
        self.compacted.load(Ordering::Relaxed)
    }

    /// Whether the disk counts as full: the last job found no room, or the reserve is too small.
    pub(crate) fn space_low(&self) -> bool {
        self.space_low.load(Ordering::Acquire)
    }

    /// Whether a transaction completed in memory only and waits for space.
    pub(crate) fn is_waiting(&self) -> bool {
        lock(&self.waiting).is_some()
    }

    /// Whether the store was replaced. Nobody can replace it while the guard is held.
    pub(crate) fn replaced(&self) -> MutexGuard<'_, bool> {
        lock(&self.replaced)
    }

    /// No job writes to the file while the guard is held.
    pub(crate) fn writing(&self) -> MutexGuard<'_, ()> {
        lock(&self.writing)
    }

    /// Records how the job ended.
    pub(crate) fn finish(&self, outcome: Outcome) {
        *lock(&self.outcome) = Some(outcome);
    }

    /// Takes the outcome of the job, once it has ended.
    pub(crate) fn take_outcome(&self) -> Option<Outcome> {
        lock(&self.outcome).take()
    }
}

/// The work of one job.
pub(crate) struct Flush {
    pub(crate) db: Arc<Database>,
    pub(crate) backend: Backend,
    pub(crate) shared: Arc<Shared>,
    pub(crate) frozen: Option<Arc<Frozen>>,
    pub(crate) before: Flushed,
    /// How many revisions to compact physically at most.
    pub(crate) compact_chunk: i64,
    pub(crate) disk: RecordingDisk,
    pub(crate) options: Options,
    /// The rewrite under way.
    pub(crate) rewrite: Option<SharedRewrite>,
    pub(crate) reserve: Arc<Reserve>,
    /// The reserve does not grow, since the log itself may lack room.
    pub(crate) shrink_only: bool,
    /// The flush may use the reserve. That is so only after a job that found no room: the log then takes no
    /// space ahead of need, so it does not take what the reserve gives up.
    pub(crate) use_reserve: bool,
}

impl Flush {
    /// Runs the job. A full disk is no error. Any other failure is final.
    pub(crate) fn run(self) -> io::Result<()> {
        let _writing = self.shared.writing();
        self.try_run().map_err(|error| self.backend.explain(error))
    }

    fn try_run(&self) -> io::Result<()> {
        let mut none = Rewrite::NoRoom;
        let mut guard = self.rewrite.as_deref().map(lock);
        let rewrite = guard.as_deref_mut().unwrap_or(&mut none);
        let waiting = lock(&self.shared.waiting).take();
        let waited = waiting.is_some();
        let flushed = match waiting {
            Some(flushed) => flushed,
            None => self.transact(rewrite)?,
        };
        let on_disk = self
            .backend
            .drain_with(self.use_reserve.then_some(&*self.reserve))?;
        let low = !on_disk
            || !self
                .reserve
                .keep(self.backend.allocated()?, flushed.live(), self.shrink_only)?;
        self.shared.space_low.store(low, Ordering::Release);
        if !on_disk {
            *lock(&self.shared.waiting) = Some(flushed);
            if self.use_reserve {
                rewrite::give_up(rewrite, &self.disk, io::ErrorKind::StorageFull.into())?;
            }
            self.shared.finish(Outcome::NoSpace);
            return Ok(());
        }
        let durable = flushed.meta.applied.index;
        // The log can drop these entries already, before the rewrite goes on.
        self.shared.durable.store(durable.get(), Ordering::Release);
        // `Store::replace` waits while this guard is held. A job must not touch the file of a store that was
        // replaced.
        let replaced = self.shared.replaced();
        // A transaction that waited for room is outdated. The rewrite waits for the next flush, and need not
        // copy what was deleted since.
        let file = match *replaced || waited {
            true => None,
            false => rewrite::advance(
                rewrite,
                &self.disk,
                &self.options,
                &self.db,
                &flushed,
                self.frozen.as_ref().map_or(0, |frozen| frozen.table.bytes()),
                &self.reserve,
            )?,
        };
        self.shared.finish(match file {
            Some(file) => Outcome::Rewritten(file, flushed),
            None => Outcome::Flushed(flushed),
        });
        Ok(())
    }

    fn transact(&self, rewrite: &mut Rewrite) -> io::Result<Flushed> {
        let all = matches!(rewrite, Rewrite::Due);
        if self.frozen.is_none() && !all && self.before.is_compacted() {
            // Even an empty transaction needs room, and the disk may be full.
            return Ok(self.before.clone());
        }
        let txn = begin(&self.db)?;
        let copy = match rewrite {
            Rewrite::Copying(copy) => Some(copy.begin()?),
            _ => None,
        };
        let mut after = self.before.clone();
        if let Some(frozen) = &self.frozen {
            let rows = frozen.table.changes.len().max(1);
            self.backend.expect_rows_of(frozen.table.bytes() / rows);
            after.stored += write_table(&txn, copy.as_ref(), frozen, &mut after.extended)?;
            after.stored += write_keys(&txn, copy.as_ref(), &frozen.table.keys, &mut after, &self.options)?;
            after.meta = frozen.meta.clone();
        }
        let mut removed = 0;
        for keyspace in after.keyspaces() {
            removed += compact(&txn, copy.as_ref(), &mut after, keyspace, self.compact_chunk, all)?;
        }
        if let Some(frozen) = &self.frozen {
            removed += frozen.left_out.load(Ordering::Relaxed);
        }
        commit(txn, &after)?;
        self.shared.compacted.fetch_add(removed, Ordering::Relaxed);
        if let Some(copy) = copy
            && let Err(error) = copy.commit()
        {
            rewrite::give_up(rewrite, &self.disk, error)?;
        }
        Ok(after)
    }
}

/// Writes all rows of a frozen table but those of `keys`, in order. Returns the bytes gained.
fn write_table(
    txn: &WriteTransaction,
    copy: Option<&CopyTxn<'_>>,
    frozen: &Frozen,
    extended: &mut bool,
) -> io::Result<i64> {
    let table = &frozen.table;
    // This counts the bytes of one transaction.
    frozen.inserted.store(0, Ordering::Relaxed);
    Ok(write_changes(txn, copy, frozen, extended)?
        + write_rows::<Leases>(txn, copy, table)?
        + write_rows::<Attached>(txn, copy, table)?)
}

fn write_rows<R: Row>(txn: &WriteTransaction, copy: Option<&CopyTxn<'_>>, table: &Table) -> io::Result<i64> {
    let mut writer = Writer::with_copy::<R>(txn, copy)?;
    for (key, value) in R::layer(table) {
        writer.set::<R>(key, value.as_ref())?;
    }
    Ok(writer.gained)
}

/// Writes rows of `keys`, or keeps them for later: see [`recent`](crate::store::recent). Returns the bytes
/// gained.
fn write_keys(
    txn: &WriteTransaction,
    copy: Option<&CopyTxn<'_>>,
    new: &Layer<Keys>,
    after: &mut Flushed,
    options: &Options,
) -> io::Result<i64> {
    if new.is_empty() {
        return Ok(0);
    }
    let mut keys = Writer::with_copy::<Keys>(txn, copy)?;
    let rows = keys.table.len().map_err(engine)? as usize;
    let max_rows = (rows / options.recent_share).max(options.recent_from.saturating_mul(2));
    let worthwhile = rows >= options.recent_from && max_rows >= new.len();
    if after.recent.is_empty() && !worthwhile {
        keys.put_sorted(&Vec::from_iter(Rows(&recent::encode(new))))?;
        return Ok(keys.gained);
    }
    // When it is not worthwhile any more, the rows that wait go to the table too.
    let max_rows = if worthwhile { max_rows } else { 0 };
    let step = after.recent.add(new, max_rows, options.recent_bytes);
    let mut due = Vec::new();
    for (key, value) in step.due() {
        // Compaction may have passed a deletion before its row reached the table. Then the row is not needed.
        let latest = Keys::get_value(value).map_err(io::Error::other)?;
        let is_garbage =
            latest.is_tombstone() && latest.at.0 <= after.progress(after.meta.horizons().owner(key));
        if is_garbage {
            keys.set_raw(key, None)?;
        } else {
            due.push((key, value));
        }
    }
    // The sweep may have wrapped around.
    due.chunk_by(|a, b| a.0 < b.0)
        .try_for_each(|rows| keys.put_sorted(rows))?;
    let mut parts = Writer::with_copy::<Parts>(txn, copy)?;
    for (number, part) in &step.added {
        parts.set_raw(&number.to_be_bytes(), Some(part))?;
    }
    for number in &step.removed {
        parts.set_raw(&number.to_be_bytes(), None)?;
    }
    after.extended |= !step.added.is_empty();
    after.recent = step.after;
    Ok(keys.gained + parts.gained)
}

/// Writes the changes, except those that a compaction has made garbage already. On a full disk they might
/// find no room, and then neither would the deletions after them. The change that superseded such a change
/// links to the last one on disk, so that [`compact`] removes it.
fn write_changes(
    txn: &WriteTransaction,
    copy: Option<&CopyTxn<'_>>,
    frozen: &Frozen,
    extended: &mut bool,
) -> io::Result<i64> {
    let (changes, horizons) = (Changes::layer(&frozen.table), frozen.meta.horizons());
    let before = |place: &Place| changes.get(place)?.as_ref()?.links.before;
    let superseded = changes
        .range(..(horizons.newest() + 1, 0))
        .filter_map(|(place, change)| {
            let change = change.as_ref()?;
            let compacted = horizons.of_key(&change.key);
            change
                .links
                .before
                .filter(|before| place.0 <= compacted && before.0 < compacted)
        });
    let garbage: BTreeSet<Place> = superseded.filter(|place| changes.contains_key(place)).collect();
    frozen.left_out.store(garbage.len() as u64, Ordering::Relaxed);
    let mut writer = Writer::with_copy::<Changes>(txn, copy)?;
    let mut long = Writer::with_copy::<Pieces>(txn, copy)?;
    let (mut key, mut row) = (Vec::new(), Vec::new());
    let (mut batch, mut batch_pieces, mut batch_bytes) = (Vec::new(), Vec::new(), 0);
    let mut live = changes
        .iter()
        .filter(|(place, _)| !garbage.contains(place))
        .peekable();
    while let Some((place, change)) = live.next() {
        let mut last = before(place);
        while let Some(skipped) = last.filter(|place| garbage.contains(place)) {
            last = before(&skipped);
        }
        let change = change
            .as_ref()
            .expect("only a compaction removes rows of `changes`");
        let relinked = (change.links.before != last).then(|| Links::to(last));
        let value = change.put.as_ref().map_or(&[][..], |version| &version.value);
        let (pieces, rest) = pieces::cut(value);
        for (number, piece) in (0..).zip(&pieces) {
            key.clear();
            pieces::put_key(place, number, &mut key);
            batch_pieces.push((key.clone(), *piece));
            *extended = true;
        }
        key.clear();
        row.clear();
        Changes::put_key(place, &mut key);
        change.put_with(
            &mut row,
            relinked.as_ref().unwrap_or(&change.links),
            pieces.len() as u32,
            rest,
        );
        put_bytes(&mut batch, &key);
        put_bytes(&mut batch, &row);
        batch_bytes += value.len() - rest.len() + row.len();
        if batch_bytes >= BATCH_BYTES || live.peek().is_none() {
            long.put_sorted(&batch_pieces)?;
            writer.put_sorted(&Vec::from_iter(Rows(&batch)))?;
            frozen
                .inserted
                .fetch_add(std::mem::take(&mut batch_bytes) as u64, Ordering::Relaxed);
            batch_pieces.clear();
            batch.clear();
        }
    }
    Ok(writer.gained + long.gained)
}
