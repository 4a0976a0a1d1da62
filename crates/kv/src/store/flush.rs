//! Writes to disk. One [`Flush`] is one durable redb transaction: it writes the frozen table, if there is
//! one, removes a portion of compacted history, and records the applied entry. It runs as a background job,
//! so `apply` does not wait for it.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};

use quorate_base::Index;

use crate::error::Damage;
use crate::options::Options;
use crate::store::backend::Backend;
use crate::store::checked::damage_error;
use crate::store::compaction::compact;
use crate::store::file::{Engine, File, begin, commit, engine};
use crate::store::first_damage::panic_text;
use crate::store::lock::lock;
use crate::store::meta::{Flushed, Meta};
use crate::store::pin::Pins;
use crate::store::reserve::Reserve;
use crate::store::rewrite::{self, CopyTxn, Rewrite, SharedRewrite, Source};
use crate::store::scrub::{ScrubPosition, Scrubber};
use crate::store::table::Table;
use crate::store::table_writer::TableWriter;
use crate::store::view::View;
use crate::store::write_errors::RecordingDisk;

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
}

impl Frozen {
    /// `amplification` is the [write amplification](Frozen::amplification) of the last table.
    pub(crate) fn new(table: Arc<Table>, meta: Meta, written_before: u64, amplification: u64) -> Frozen {
        Frozen {
            written_before,
            expected: (table.bytes() as u64 * amplification / 100).max(1),
            inserted: AtomicU64::new(0),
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
    /// Held while a job writes to the file, and while a commit is pinned. It is taken before `replaced`. It has the
    /// state of the last durable commit, which is unknown after a job has failed.
    writing: Mutex<Option<Flushed>>,
    /// A snapshot has replaced the store that the job works on, or the store was closed.
    replaced: Mutex<bool>,
    /// How many changes compactions have removed, or kept from being written.
    compacted: AtomicU64,
    pub(super) pins: Pins,
    /// A scrub or a copy has found damage. If that is in the index, a copy by rows is still intact.
    pub(super) is_suspect: AtomicBool,
    /// See [`Kv::take_scrub_request`](crate::Kv::take_scrub_request).
    pub(super) wants_scrub: AtomicBool,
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
    pub(crate) fn new(durable: &Flushed, space_low: bool) -> Shared {
        Shared {
            durable: AtomicU64::new(durable.meta.applied.index.get()),
            writing: Mutex::new(Some(durable.clone())),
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

    /// The state after that transaction.
    pub(crate) fn waiting(&self) -> Option<Flushed> {
        lock(&self.waiting).clone()
    }

    /// Whether the store was replaced. Nobody can replace it while the guard is held.
    pub(crate) fn replaced(&self) -> MutexGuard<'_, bool> {
        lock(&self.replaced)
    }

    /// No job writes to the file while the guard is held.
    pub(crate) fn writing(&self) -> MutexGuard<'_, Option<Flushed>> {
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
    /// The database was [reopened](super::cache), and the writes of that wait in the backend.
    pub(crate) reopened: bool,
    /// What is on disk before the job.
    pub(crate) view: Arc<View>,
    pub(crate) db: Arc<Engine>,
    pub(crate) backend: Backend,
    pub(crate) shared: Arc<Shared>,
    pub(crate) frozen: Option<Arc<Frozen>>,
    pub(crate) before: Flushed,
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
        let mut on_disk = self.shared.writing();
        Pins::serve(&self.shared, on_disk.as_ref());
        let result = catch_unwind(AssertUnwindSafe(|| self.try_run(&mut on_disk)));
        let result = result.unwrap_or_else(|panic| {
            let bug = || io::Error::other(format!("a flush panicked: {}", panic_text(&*panic)));
            Err(self.find_damage(on_disk.take()).unwrap_or_else(bug))
        });
        result.map_err(|error| {
            *on_disk = None;
            self.backend.damage().explain(error)
        })
    }

    /// Scrubs the file after a panic. If it is intact, the cause is a bug, which a repair must not hide.
    fn find_damage(&self, on_disk: Option<Flushed>) -> Option<io::Error> {
        let (disk, shared) = (self.disk.inner(), self.shared.clone());
        let replaced = self.shared.replaced();
        let on_disk = on_disk.filter(|_| !*replaced)?;
        let scrubbed = Scrubber { disk, shared }.verify(
            &on_disk,
            None,
            &ScrubPosition::default(),
            &mut |_| false,
            &mut |_| {},
        );
        let Damage { bytes, why, .. } = scrubbed.err()?.downcast().ok()?;
        Some(damage_error(self.backend.damage().record_at(bytes, why)))
    }

    fn try_run(&self, state_on_disk: &mut Option<Flushed>) -> io::Result<()> {
        if self.reopened {
            // If the disk is full, the transaction's writes queue behind these.
            self.backend.drain()?;
        }
        let mut none = Rewrite::NoRoom;
        let mut guard = self.rewrite.as_deref().map(lock);
        let rewrite = guard.as_deref_mut().unwrap_or(&mut none);
        let waiting = lock(&self.shared.waiting).take();
        let waited = waiting.is_some();
        let flushed = match waiting {
            Some(flushed) => Some(flushed),
            None => self.transact(rewrite)?,
        };
        // `Store::replace` waits while this guard is held. Afterwards the directory's files, including the reserve and
        // the name of the copy, belong to the new store.
        let replaced = self.shared.replaced();
        if *replaced {
            return Ok(());
        }
        let Some(flushed) = flushed else {
            self.shared.space_low.store(true, Ordering::Release);
            if self.use_reserve || matches!(rewrite, Rewrite::Copying(_)) {
                rewrite::give_up(rewrite, &self.disk, io::ErrorKind::StorageFull.into())?;
            }
            self.shared.finish(Outcome::NoSpace);
            return Ok(());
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
        *state_on_disk = Some(flushed.clone());
        let durable = flushed.meta.applied.index;
        // The log can drop these entries already, before the rewrite goes on.
        self.shared.durable.store(durable.get(), Ordering::Release);
        // A transaction that waited for room is outdated. The rewrite waits for the next flush, and need not
        // copy what was deleted since.
        let file = match waited {
            true => None,
            false => rewrite::advance(
                rewrite,
                &self.disk,
                &self.options,
                &Source::new(
                    &self.db,
                    &self.backend,
                    self.shared.is_suspect.load(Ordering::Relaxed),
                )?,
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

    /// Whether more of a large table may be written. On a full disk, all its pages would otherwise wait in memory.
    fn has_space(&self, copy: Option<&CopyTxn<'_>>) -> io::Result<bool> {
        let is_bounded = self.backend.deferred_bytes() <= self.options.flush_bytes as u64;
        // The reserve belongs to the new store once this one is replaced.
        let replaced = self.shared.replaced();
        Ok(!*replaced
            && copy.map_or(Ok(true), CopyTxn::drain)?
            && (is_bounded
                || self
                    .backend
                    .drain_with(self.use_reserve.then_some(&*self.reserve))?))
    }

    /// `None` if the disk has no space for a bulk delete or a very large table. The transaction is then rolled back.
    fn transact(&self, rewrite: &mut Rewrite) -> io::Result<Option<Flushed>> {
        let all = matches!(rewrite, Rewrite::Due);
        if self.frozen.is_none() && !all && self.before.is_compacted() {
            // Even an empty transaction needs room, and the disk may be full.
            return Ok(Some(self.before.clone()));
        }
        let has_bulk_delete = self
            .frozen
            .as_ref()
            .is_some_and(|frozen| frozen.table.bulk_delete.is_some());
        // A table that a full disk has held back may be too large for its pages to wait in memory, also if a little
        // space has returned since.
        let backlog = self.options.backlog_bytes;
        let bytes = self.frozen.as_ref().map_or(0, |frozen| frozen.table.bytes());
        let in_portions = bytes > backlog && self.shared.space_low() || bytes / 3 > backlog / 2;
        if (has_bulk_delete || in_portions) && !self.has_space(None)? {
            return Ok(None);
        }
        let txn = begin(&self.db)?;
        let copy = match rewrite {
            Rewrite::Copying(copy) => Some(copy.begin()?),
            _ => None,
        };
        let mut after = self.before.clone();
        let mut removed = 0;
        if let Some(frozen) = &self.frozen {
            let rows = frozen.table.changes.len().max(1);
            self.backend.expect_rows_of(frozen.table.own_bytes() / rows);
            // This counts the bytes of one transaction.
            frozen.inserted.store(0, Ordering::Relaxed);
            let mut writer = TableWriter {
                txn: &txn,
                copy: copy.as_ref(),
                options: &self.options,
                state: &mut after,
                horizons: frozen.meta.horizons(),
                inserted: &frozen.inserted,
                left_out: 0,
            };
            if !writer.write_table(&frozen.table, &self.view, in_portions, || {
                self.has_space(copy.as_ref())
            })? {
                txn.abort().map_err(engine)?;
                return Ok(None);
            }
            removed = writer.left_out;
            after.meta = frozen.meta.clone();
        }
        // Compaction reads more than the flush has written, so that it keeps up under any load.
        let written = self.frozen.as_ref().map_or(0, |frozen| frozen.table.bytes());
        let chunk = (
            self.options.compact_chunk,
            2 * self.options.flush_bytes.max(written),
        );
        for keyspace in after.keyspaces() {
            removed += compact(&txn, copy.as_ref(), &mut after, keyspace, chunk, all)?;
        }
        commit(txn, &after)?;
        self.shared.compacted.fetch_add(removed, Ordering::Relaxed);
        let replaced = self.shared.replaced();
        if let Some(copy) = copy.filter(|_| !*replaced)
            && let Err(error) = copy.commit()
        {
            rewrite::give_up(rewrite, &self.disk, error)?;
        }
        Ok(Some(after))
    }
}
