//! The store: two memory tables over redb. [`Store`] freezes the active table, hands out background jobs and
//! takes in their results. It does not know what the rows mean.
//!
//! | | |
//! | --- | --- |
//! | rows | their definition in [`row`], [`table`] in memory and its [`chunked_map`], a [`bulk_delete`] or [`cascade`] in it, [`view`] of the disk and [`old_views`], [`recent`] ones on their way to the table `keys`, long values in [`pieces`], [`chain`] of a key's changes, counts of keys in [`spans`], ranges of tombstones in [`vacancies`], [`meta`] about the whole |
//! | writing | [`flush`] of a table through a [`table_writer`] and a [`writer`], [`compaction`] of history, [`rewrite`] of the whole file, [`snapshot`] with its rows on the [`wire`] or its [`pin`] of a commit |
//! | the file | [`file`], redb's [`cache`] and [`buffered`] [`backend`], [`checked`] blocks and their [`layout`], [`reserve`] of disk space, [`write_errors`] |
//! | damage | the [`first_damage`] in a file, [`scrub`], [`rebuild`] and its [`placeholder`], [`damage_marker`], the [`pages`] and rows that are still [`readable`] |

pub(crate) mod backend;

mod buffered;
pub(crate) mod build;
pub(crate) mod bulk_delete;
mod cache;
pub(crate) mod cascade;
pub(crate) mod chain;
pub(crate) mod checked;
mod chunked_map;
mod compaction;
mod damage_marker;
pub(crate) mod file;
mod first_damage;
pub(crate) mod flush;
pub mod layout;
mod lock;
pub(crate) mod meta;
mod old_views;
pub(crate) mod pages;
pub(crate) mod pieces;
mod pin;
mod placeholder;
pub(crate) mod readable;
pub(crate) mod rebuild;
pub(crate) mod recent;
mod reserve;
pub(crate) mod rewrite;
pub(crate) mod row;
pub(crate) mod scrub;
pub(crate) mod snapshot;
mod spans;
pub(crate) mod table;
mod table_writer;
mod vacancies;
pub(crate) mod view;
pub(crate) mod wire;
mod write_errors;
pub(crate) mod writer;

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};

use quorate_base::disk::is_full;
use quorate_base::{Disk, Index, Job};
use quorate_marks::reached;

use crate::options::Options;
use checked::damage_error;
use file::{FILE, File, NEW_FILE, remove_if_there};
use flush::{Flush, Frozen, Outcome, Shared};
use lock::lock;
use meta::{Flushed, Meta};
use old_views::OldViews;
use reserve::{MAX_PAGE_RATIO, Reserve};
use rewrite::{AutoRewrite, Requests, Rewrite, SharedRewrite};
use scrub::{ScrubPosition, Scrubber};
use snapshot::{Incoming, Sender, Stream};
use table::Table;
use vacancies::Vacancies;
use view::{Layers, View};
use write_errors::RecordingDisk;

/// Freeing a larger file at once delays the log's syncs noticeably.
const MAX_FREED_AT_ONCE: u64 = 256 << 20;

/// Opens the store's file. Returns it with the state that it holds, and whether the disk is full.
fn open_file(
    disk: &RecordingDisk,
    options: &Options,
    reserve: &Reserve,
) -> io::Result<(File, Flushed, bool)> {
    let file = File::open(disk, options)?;
    let flushed = file.state()?;
    if reserve.keep(file.backend.allocated()?, flushed.live(), false)? {
        return Ok((file, flushed, false));
    }
    // A flush that found the disk full may have made the file much longer. redb cuts it when it closes the
    // file.
    drop(file);
    disk.check()?;
    let file = File::open(disk, options)?;
    let full = !reserve.keep(file.backend.allocated()?, flushed.live(), false)?;
    Ok((file, flushed, full))
}

/// The store.
#[derive(Debug)]
pub(crate) struct Store {
    disk: RecordingDisk,
    options: Options,
    active: Arc<Table>,
    /// Bytes of the commands that were applied to the active table.
    pub(crate) log_bytes: usize,
    pub(crate) frozen: Option<Arc<Frozen>>,
    pub(crate) view: Arc<View>,
    /// Earlier views of the current file. They are dropped first, so that closing the file frees their pages.
    views: OldViews,
    file: File,
    flushed: Flushed,
    /// A frozen table that is on disk. Freeing its rows takes milliseconds, so a job does it.
    to_free: Option<Arc<Frozen>>,
    /// The [write amplification](Frozen::amplification) of the last table.
    amplification: u64,
    shared: Arc<Shared>,
    /// A job was handed out, and its outcome is not yet taken.
    running: bool,
    /// The last job found the disk full. The driver asks for a job after each finished one, so the next
    /// question is answered with none: otherwise the driver would spin.
    pause: bool,
    /// The last job found the disk full. What it wrote waits in memory.
    waits_for_room: bool,
    /// The log is nearly out of space and the node takes no commands, so no flush may wait for a compaction.
    pub(crate) log_is_out_of_room: bool,
    /// The next job flushes, although the table is not full.
    flush_requested: bool,
    /// The last entry applied when the driver last asked for a job.
    asked_at: Index,
    auto_rewrite: AutoRewrite,
    /// Requests to rewrite the file.
    requests: Arc<Requests>,
    /// The rewrite under way.
    rewrite: Option<SharedRewrite>,
    reserve: Arc<Reserve>,
    replaced_files: Vec<ReplacedFile>,
    /// An earlier process hit a corrupt block of the current file.
    pub(crate) was_damaged: bool,
}

impl Drop for Store {
    /// Damage that is not repaired ends the process in several ways. All of them drop the store.
    fn drop(&mut self) {
        // redb writes when it closes the file, which a scrub must not see.
        let was_replaced = std::mem::replace(&mut *self.shared.replaced(), true);
        // A rewrite may have left an open file there. A scrub or a snapshot that outlives the store must not be the one to close it.
        drop(self.shared.take_outcome());
        if !was_replaced && self.file.backend.damage().get().is_some() {
            // The damage itself is being reported, so a failure here would add nothing.
            let _ = damage_marker::create(&self.disk);
        }
    }
}

/// A file that a rewrite or a snapshot replaced. Readers may still use it. Closing it takes a while, so a job does
/// that after the last reader.
#[derive(Debug)]
struct ReplacedFile {
    file: File,
    views: OldViews,
    /// The current file is a copy of this one, and may share its damage.
    is_source: bool,
}

impl Store {
    /// Opens the store, creating it if absent.
    pub(crate) fn open(disk: Arc<dyn Disk>, options: Options) -> io::Result<Store> {
        let disk = RecordingDisk::new(disk);
        remove_if_there(&disk, NEW_FILE)?;
        if !disk.list()?.iter().any(|file| file == FILE) {
            File::create(&disk, &options, |_| Ok(Flushed::default()))?;
        }
        // A process may have ended between a rename and the sync of the directory. A crash could still undo
        // that rename, but from now on the file's content counts as durable.
        disk.sync_dir()?;
        let reserve = Arc::new(Reserve::open(
            disk.clone(),
            options.backlog_bytes as u64,
            options.slack_bytes,
        )?);
        let (file, flushed, full) = open_file(&disk, &options, &reserve)?;
        let view = Arc::new(View::new(&file, &flushed)?);
        let shared = Arc::new(Shared::new(&flushed, full));
        shared.pins.follow(&file, &view);
        let was_damaged = damage_marker::exists(&disk)?;
        let mut store = Store {
            disk,
            options,
            active: Arc::default(),
            frozen: None,
            view,
            file,
            flushed,
            to_free: None,
            amplification: MAX_PAGE_RATIO * 100,
            shared,
            running: false,
            pause: false,
            waits_for_room: false,
            log_is_out_of_room: false,
            flush_requested: false,
            asked_at: Index::ZERO,
            log_bytes: 0,
            auto_rewrite: AutoRewrite::default(),
            requests: Arc::default(),
            rewrite: None,
            reserve,
            views: OldViews::default(),
            replaced_files: Vec::new(),
            was_damaged,
        };
        store.update_auto_rewrite()?;
        Ok(store)
    }

    fn update_auto_rewrite(&mut self) -> io::Result<()> {
        let (total, live) = (self.allocated()?, self.flushed.live());
        // On a full disk even a little free space is worth a rewrite, if the reserve has room for the copy.
        let slack = match self.reserve.is_depleted() && self.reserve.suffices(live) {
            true => self.options.slack_bytes / 16,
            false => self.options.slack_bytes,
        };
        self.auto_rewrite.update(total, live, slack);
        Ok(())
    }

    /// Replaces the whole store by one that `fill` writes. Readers keep the old file. A job still running
    /// finishes with it too, and changes nothing here.
    pub(crate) fn replace(&mut self, fill: impl FnOnce(&File) -> io::Result<Flushed>) -> io::Result<()> {
        self.replace_file(|disk, options| File::create(disk, options, fill))
    }

    /// Like [`replace`](Store::replace), by a snapshot.
    pub(crate) fn restore(&mut self, snapshot: Incoming<'_>) -> io::Result<()> {
        if snapshot.generation == Some(self.file.backend.file().generation()) {
            // The call is repeated, and the file must not be opened twice.
            return Ok(());
        }
        let has_pages = snapshot.generation.is_some();
        self.replace_file(|disk, options| {
            let expendable = snapshot.expendable;
            let installed = snapshot.install(disk, options, || Ok(()));
            if let Some(name) = expendable.filter(|_| installed.as_ref().is_err_and(is_full)) {
                // The log may need the space until the next attempt.
                remove_if_there(disk, name)?;
            }
            installed
        })?;
        self.want_scrub(has_pages);
        Ok(())
    }

    fn replace_file(&mut self, create: impl FnOnce(&dyn Disk, &Options) -> io::Result<()>) -> io::Result<()> {
        {
            let mut replaced = self.shared.replaced();
            create(&self.disk, &self.options)?;
            *replaced = true;
        }
        let (disk, requests) = (self.disk.clone(), self.requests.clone());
        let new = Store::open(disk.inner(), self.options.clone())?;
        self.replaced_files = std::mem::replace(self, new).into_files_in_use();
        reached!("kv.view.open_across_restore", !self.replaced_files.is_empty());
        // The new file has no free space, so requests to rewrite it are done.
        requests.end(false);
        self.requests = requests;
        self.forget_damage()?;
        // If redb closed the old file above, it dropped any error.
        disk.check()
    }

    /// Closes a store that was replaced, except for the files that still have readers.
    fn into_files_in_use(mut self) -> Vec<ReplacedFile> {
        let mut files = std::mem::take(&mut self.replaced_files);
        files.iter_mut().for_each(|replaced| replaced.is_source = false);
        self.views.add(&self.view);
        files.push(ReplacedFile {
            file: self.file.clone(),
            views: std::mem::take(&mut self.views),
            is_source: false,
        });
        drop(self);
        files.retain(|replaced| replaced.views.are_in_use());
        files
    }

    /// A new file has replaced one that may have been damaged.
    fn forget_damage(&mut self) -> io::Result<()> {
        if std::mem::take(&mut self.was_damaged) {
            damage_marker::remove(&self.disk)?;
        }
        Ok(())
    }

    pub(crate) fn options(&self) -> &Options {
        &self.options
    }

    pub(crate) fn disk(&self) -> Arc<dyn Disk> {
        self.disk.inner()
    }

    pub(crate) fn scrubber(&self) -> Scrubber {
        Scrubber {
            disk: self.disk(),
            shared: self.shared.clone(),
        }
    }

    /// Scrubs the whole file. If it is damaged, nothing more is written to it, so that a salvage finds all that is left.
    pub(crate) fn verify(&self) -> io::Result<()> {
        let scrubbed = self.scrubber().step(&ScrubPosition::default(), |_| false);
        scrubbed
            .map(drop)
            .inspect_err(|error| self.file.backend.refuse_writes(error.to_string()))
    }

    /// The state on disk.
    pub(crate) fn flushed(&self) -> &Flushed {
        &self.flushed
    }

    /// Completes the state on disk with what was derived from its rows. Call this before the first job.
    pub(crate) fn derived(&mut self, meta: &Meta) {
        self.flushed.meta.own = meta.own;
        Arc::make_mut(&mut self.flushed.meta.auth).set_reserved_keys(meta.auth.has_reserved_keys());
        *self.shared.writing() = Some(self.flushed.clone());
    }

    /// The whole store as a stream, in its current state.
    pub(crate) fn snapshot(&self, meta: &Meta) -> Stream {
        let state = Flushed {
            meta: meta.clone(),
            physically_compacted: self.flushed.physically_compacted,
            ..Flushed::default()
        };
        let tables = (self.active.clone(), self.frozen.clone());
        Stream::new(tables, self.view.clone(), &state)
    }

    /// The same by pages. See [`Sender::new`].
    pub(crate) fn snapshot_by_pages(&self, meta: &Meta, on_fallback: fn(&io::Error)) -> Sender {
        let pin = self.shared.pins.request(&self.file);
        Sender::new(pin, self.snapshot(meta), self.shared.clone(), on_fallback)
    }

    /// Sets whether a scrub is wanted, and returns whether one was.
    pub(crate) fn want_scrub(&self, is_wanted: bool) -> bool {
        self.shared.wants_scrub.swap(is_wanted, Relaxed)
    }

    /// The active table, to write to. If a reader still holds it, this makes a copy that shares the rows.
    pub(crate) fn active_mut(&mut self) -> &mut Table {
        Arc::make_mut(&mut self.active)
    }

    /// Whoever creates a key must report it here.
    pub(crate) fn vacancies(&self) -> MutexGuard<'_, Vacancies> {
        lock(&self.view.vacancies)
    }

    /// The active table as it is now, to read from.
    pub(crate) fn active(&self) -> &Arc<Table> {
        &self.active
    }

    /// The tables in memory and on disk, seen as one.
    pub(crate) fn layers(&self) -> Layers<'_> {
        Layers {
            active: &self.active,
            frozen: self.frozen.as_ref().map(|frozen| &*frozen.table),
            view: &self.view,
        }
    }

    /// The last entry whose effects are on disk.
    pub(crate) fn durable(&self) -> Index {
        self.shared.durable()
    }

    /// Whether the disk counts as full: the last job found no room, or the reserve is too small.
    pub(crate) fn space_low(&self) -> bool {
        self.shared.space_low()
    }

    /// Whether the last job found the disk full, so that what it wrote waits in memory.
    pub(crate) fn waits_for_room(&self) -> bool {
        self.waits_for_room
    }

    /// Bytes that wait to be written. The number falls while a job writes, so clients are slowed to the speed
    /// of the disk and not stopped. The rows of a bulk delete are not in memory, and do not count.
    pub(crate) fn pending_bytes(&self) -> usize {
        let written = self.file.backend.written();
        let frozen = self.frozen.as_ref();
        self.active.bytes() + frozen.map_or(0, |frozen| frozen.pending_bytes(written))
    }

    /// See [`Kv::write_pressure`](crate::Kv::write_pressure).
    pub(crate) fn pressure(&self) -> u32 {
        if !self.running || self.space_low() {
            return 0;
        }
        let Options {
            flush_bytes,
            backlog_bytes,
            ..
        } = self.options;
        let range = (backlog_bytes.saturating_sub(flush_bytes) / 4 * 3).max(1) as u64;
        let room = backlog_bytes.saturating_sub(self.pending_bytes()) as u64;
        (range.saturating_sub(room).saturating_mul(100) / range) as u32
    }

    /// Whether a reader keeps a replaced file open.
    pub(crate) fn has_readers_of_old_file(&self) -> bool {
        self.replaced_files
            .iter()
            .any(|replaced| replaced.views.are_in_use())
    }

    /// Disk space that the file takes.
    pub(crate) fn allocated(&self) -> io::Result<u64> {
        self.file.backend.allocated()
    }

    /// How many changes compactions have removed since the store was opened.
    pub(crate) fn compacted_changes(&self) -> u64 {
        self.shared.compacted()
    }

    /// Requests to rewrite the file.
    pub(crate) fn rewrite_requests(&self) -> &Arc<Requests> {
        &self.requests
    }

    /// Whether a rewrite is under way.
    pub(crate) fn is_rewriting(&self) -> bool {
        self.rewrite.is_some()
    }

    /// The next job flushes, which also begins physical compaction.
    pub(crate) fn request_flush(&mut self) {
        self.flush_requested = true;
    }

    /// The next job for the current state. There is none while one runs.
    ///
    /// # Errors
    /// Errors of the disk, and damage that a read has found: a damaged file must not be used further.
    pub(crate) fn job(&mut self, meta: &Meta, urgent: bool) -> io::Result<Option<Job>> {
        let sources = self.replaced_files.iter().filter(|replaced| replaced.is_source);
        for file in sources.map(|replaced| &replaced.file).chain([&self.file]) {
            if let Some(damage) = file.backend.damage().get() {
                return Err(damage_error(damage));
            }
        }
        self.finish_job()?;
        if self.running || std::mem::take(&mut self.pause) {
            return Ok(None);
        }
        if let Some(job) = self.cleanup_job() {
            return Ok(Some(job));
        }
        if self.rewrite.is_none() && (self.requests.begin() || self.auto_rewrite.is_due()) {
            self.rewrite = Some(Arc::new(Mutex::new(Rewrite::Due)));
        }
        // The next job writes what the last one could not.
        let retry = self.frozen.is_some() || self.shared.is_waiting();
        let unflushed = *meta != self.flushed.meta;
        let held_back = !retry && unflushed && !self.has_room_for(meta);
        if !retry {
            let full = self.active.bytes() >= self.options.flush_bytes
                || self.active.bulk_delete.is_some()
                || self.log_bytes >= self.options.log_bytes;
            // A rewrite must contain every compaction that came before its request.
            let due = self
                .rewrite
                .as_deref()
                .is_some_and(|rewrite| matches!(*lock(rewrite), Rewrite::Due));
            let compacts = self.flushes_compaction(meta);
            let asked = urgent || due || compacts || std::mem::take(&mut self.flush_requested);
            if !held_back && (full || asked && unflushed) {
                self.log_bytes = 0;
                let (table, written) = (std::mem::take(&mut self.active), self.file.backend.written());
                let frozen = Frozen::new(table, meta.clone(), written, self.amplification);
                self.frozen = Some(Arc::new(frozen));
            } else if self.rewrite.is_none() && !self.space_low() && self.flushed.is_compacted() {
                return Ok(None);
            }
        }
        self.views.end_unused();
        reached!("kv.view.open_across_flush", self.views.are_in_use());
        self.running = true;
        let reopened = !retry && self.release_cache()?;
        let flush = Flush {
            reopened,
            view: self.view.clone(),
            db: self.file.db.clone(),
            backend: self.file.backend.clone(),
            shared: self.shared.clone(),
            frozen: self.frozen.clone(),
            before: self.flushed.clone(),
            disk: self.disk.clone(),
            options: self.options.clone(),
            rewrite: self.rewrite.clone(),
            reserve: self.reserve.clone(),
            shrink_only: urgent && !held_back,
            use_reserve: self.waits_for_room,
        };
        let disk = self.disk.clone();
        // If the store is closed meanwhile, this job closes the file.
        Ok(Some(Box::new(move || flush.run().and_then(|()| disk.check()))))
    }

    /// A job that frees a flushed table, or closes a replaced file without readers.
    fn cleanup_job(&mut self) -> Option<Job> {
        let (to_free, unread) = (self.to_free.take(), self.take_unread_file());
        if to_free.is_none() && unread.is_none() {
            return None;
        }
        self.running = true;
        let (shared, disk) = (self.shared.clone(), self.disk.clone());
        // If the log waits for the space, the disk has it back at once. For a client, that must not stall the others.
        let is_small = |(file, _): &(File, bool)| {
            file.backend
                .allocated()
                .is_ok_and(|bytes| bytes < MAX_FREED_AT_ONCE)
        };
        let is_awaited = self.requests.are_awaited() && unread.as_ref().is_some_and(is_small);
        let is_urgent = self.space_low() || self.log_is_out_of_room || is_awaited;
        Some(Box::new(move || {
            drop(to_free);
            if let Some((file, is_source)) = unread {
                // The node may keep a file that a snapshot has replaced, so its space must not be released.
                file.close(is_source && !is_urgent);
            }
            shared.finish(Outcome::Freed);
            disk.check()
        }))
    }

    /// Whether to flush because of a compaction, which frees space only then. Nothing else may cause a flush,
    /// since the NOSPACE alarm refuses writes. The driver also asks every second. Only a question without new
    /// entries counts, so many compactions share a flush, and the members do not all flush at once.
    fn flushes_compaction(&mut self, meta: &Meta) -> bool {
        let asked_at = std::mem::replace(&mut self.asked_at, meta.applied.index);
        asked_at == meta.applied.index && meta.has_compacted_since(&self.flushed.meta)
    }

    /// Whether a flush is likely to find room. A flush that finds none holds up everything after it,
    /// deletions too. So on a full disk a flush waits for a compaction, and frees space in the same
    /// transaction.
    fn has_room_for(&self, meta: &Meta) -> bool {
        !self.space_low()
            || self.log_is_out_of_room
            || meta.has_compacted_since(&self.flushed.meta)
            || self.reserve.suffices(self.active.row_bytes())
    }

    /// Takes the result of a finished job. The view then shows what the job wrote, and the frozen table is
    /// dropped.
    fn finish_job(&mut self) -> io::Result<()> {
        match self.shared.take_outcome() {
            None => return Ok(()),
            Some(Outcome::Freed) => self.running = false,
            Some(Outcome::NoSpace) => {
                self.running = false;
                (self.pause, self.waits_for_room) = (true, true);
            }
            Some(Outcome::Flushed(flushed)) => {
                // On a full disk a job looks for room now and then, not all the time.
                self.pause = self.space_low() && self.rewrite.is_none();
                self.finish_flush(None, flushed)?;
            }
            Some(Outcome::Rewritten(file, flushed)) => {
                self.finish_flush(Some(file), flushed)?;
                self.auto_rewrite.done(self.allocated()?);
                self.rewrite = None;
                self.shared.is_suspect.store(false, Relaxed);
                self.forget_damage()?;
            }
        }
        let given_up = |rewrite: &SharedRewrite| matches!(*lock(rewrite), Rewrite::NoRoom);
        if self.rewrite.take_if(|rewrite| given_up(rewrite)).is_some() {
            self.auto_rewrite.done(self.allocated()?);
            self.requests.end(true);
        }
        // The disk has the space back when the old file is closed. A request waits for that, but not for a reader, which
        // may be a slow client.
        let is_read = |replaced: &ReplacedFile| replaced.views.are_in_use();
        if self.rewrite.is_none() && self.replaced_files.iter().all(is_read) {
            self.requests.end(false);
        }
        Ok(())
    }

    /// A replaced file without readers, and whether the current file is a copy of it.
    fn take_unread_file(&mut self) -> Option<(File, bool)> {
        let unread = |replaced: &ReplacedFile| !replaced.views.are_in_use();
        let at = self.replaced_files.iter().position(unread)?;
        let ReplacedFile { file, is_source, .. } = self.replaced_files.remove(at);
        Some((file, is_source))
    }

    /// The frozen table is on disk. `file` is the new file if a rewrite has ended.
    fn finish_flush(&mut self, file: Option<File>, flushed: Flushed) -> io::Result<()> {
        (self.running, self.waits_for_room) = (false, false);
        // A small table, or one with a bulk delete, says little about the next large one.
        let is_typical = |frozen: &&Arc<Frozen>| {
            frozen.table.bytes() >= self.options.flush_bytes / 2 && frozen.table.bulk_delete.is_none()
        };
        if let Some(frozen) = self.frozen.as_ref().filter(is_typical) {
            self.amplification = frozen.amplification(self.file.backend.written());
        }
        let closed = self.views.end_unused();
        reached!("kv.view.closed_during_job", closed > 0);
        self.views.add(&self.view);
        if let Some(file) = file {
            reached!("kv.view.open_across_rewrite", Arc::strong_count(&self.view) > 1);
            let file = std::mem::replace(&mut self.file, file);
            let views = std::mem::take(&mut self.views);
            self.replaced_files.push(ReplacedFile {
                file,
                views,
                is_source: true,
            });
        }
        let mut view = View::new(&self.file, &flushed)?;
        view.inherit(&self.view, self.frozen.as_ref().map(|frozen| &*frozen.table));
        let view = Arc::new(view);
        self.shared.pins.follow(&self.file, &view);
        self.view = view;
        self.to_free = self.frozen.take();
        self.flushed = flushed;
        self.update_auto_rewrite()
    }
}
