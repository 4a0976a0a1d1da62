//! Rewrites the store's file while the member serves. redb reuses the pages that it frees, but gives hardly
//! any back to the disk. So the content is copied into a new file, which then replaces the old one.
//!
//! Each step of the copy runs in the same job as a flush, so even a large store delays nobody for long. A
//! flush also updates the part that is copied already ([`CopyTxn`]), and the next step reads the rest as it
//! is then. So at the end of each job both files agree on the copied part, and after the last step the copy
//! is the whole store. Until then the copy has another name, so a crash leaves the old file.

use std::io;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use quorate_base::Disk;
use quorate_base::disk::is_full;
use redb::{ReadTransaction, ReadableDatabase, WriteTransaction};

use crate::options::Options;
use crate::store::backend::Backend;
use crate::store::file::{
    COPY_CACHE_BYTES, DiskTable, Engine, File, NEW_FILE, commit_bytes, engine, remove_if_there,
};
use crate::store::lock::lock;
use crate::store::meta::Flushed;
use crate::store::pages::scan::{Committed, Scan, through_engine};
use crate::store::reserve::Reserve;
use crate::store::row::{Definition, OnDisk, TABLES};
use crate::store::writer::{BATCH_BYTES, Writer};

/// A step copies this many times the bytes of the flush beside it, or of `Options::flush_bytes` if that is
/// more. So the copy ends under any load.
const COPY_RATIO: usize = 2;
/// A step copies at least this many bytes.
const MIN_COPY_BYTES: usize = 64 << 10;
/// The pages of a commit should fit in the write buffer. Otherwise they reach the file in many short runs.
const MAX_COMMIT_BYTES: usize = 1 << 20;
/// A file may take this many times the bytes of its content, before it is rewritten without a request.
const MAX_SIZE_RATIO: u64 = 4;

/// Decides when to rewrite the file without a request.
#[derive(Debug, Default)]
pub(crate) struct AutoRewrite {
    /// The file's size after the last attempt.
    size_after_last: u64,
    due: bool,
}

impl AutoRewrite {
    /// The store calls this after a flush and at the start. The file takes `total` bytes, of which `live` are
    /// content.
    pub(crate) fn update(&mut self, total: u64, live: u64, slack: u64) {
        let too_long = total > live.saturating_mul(MAX_SIZE_RATIO).saturating_add(slack);
        self.due = too_long && total > self.size_after_last.saturating_add(slack);
    }

    /// An attempt ended and left a file of `total` bytes.
    pub(crate) fn done(&mut self, total: u64) {
        (self.size_after_last, self.due) = (total, false);
    }

    /// Whether the file takes too much space.
    pub(crate) fn is_due(&self) -> bool {
        self.due
    }
}

/// The state of a rewrite.
#[derive(Debug)]
pub(crate) enum Rewrite {
    /// It begins when physical compaction is done.
    Due,
    /// The copy is under way.
    Copying(Copy),
    /// The disk had no room for the copy, and the copy is removed.
    NoRoom,
}

/// A rewrite, shared by the store and its jobs.
pub(crate) type SharedRewrite = Arc<Mutex<Rewrite>>;

/// The last commit of the store.
pub(crate) enum Source {
    File(Committed),
    Engine(Box<ReadTransaction>),
}

impl Source {
    pub(crate) fn new(db: &Engine, backend: &Backend, is_suspect: bool) -> io::Result<Source> {
        Ok(match Committed::last(db, backend)? {
            Some(commit) if !is_suspect => Source::File(commit),
            _ => Source::Engine(Box::new(db.begin_read().map_err(engine)?)),
        })
    }

    fn rows<'a>(&'a self, table: Definition, from: &'a [u8]) -> io::Result<Scan<'a>> {
        match self {
            Source::File(commit) => commit.rows(table, from),
            Source::Engine(txn) => through_engine(txn, table, from),
        }
    }
}

/// An unfinished copy of the store.
#[derive(Debug)]
pub(crate) struct Copy {
    file: File,
    /// The tables before this one are copied.
    table: usize,
    /// Of this table, the rows up to this key are copied.
    copied_to: Option<Vec<u8>>,
    /// The copy takes room from here when the disk is full, which is when a rewrite is needed most. `None` if
    /// the reserve is too small for the whole copy.
    reserve: Option<Arc<Reserve>>,
}

impl Copy {
    /// Begins a transaction for what a flush writes to the store meanwhile.
    pub(crate) fn begin(&self) -> io::Result<CopyTxn<'_>> {
        let txn = self.file.db.begin_write().map_err(engine)?;
        Ok(CopyTxn { txn, copy: self })
    }

    /// Copies about `max_bytes` more bytes from `store`. Returns whether the copy is complete.
    fn step(&mut self, store: &Source, options: &Options, max_bytes: usize) -> io::Result<bool> {
        let commits = max_bytes.div_ceil(commit_bytes(options).min(MAX_COMMIT_BYTES));
        for _ in 0..commits {
            if self.copy_and_commit(store, max_bytes / commits)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn copy_and_commit(&mut self, store: &Source, max_bytes: usize) -> io::Result<bool> {
        let txn = self.file.db.begin_write().map_err(engine)?;
        let mut copied = 0;
        while let Some(definition) = TABLES.get(self.table)
            && copied < max_bytes
        {
            let mut table = Writer::of(&txn, *definition)?;
            let mut write = |rows: Vec<(Bytes, Bytes)>| {
                table.put_sorted(&Vec::from_iter(rows.iter().map(|(key, value)| (key, &value[..]))))
            };
            let from = self
                .copied_to
                .as_ref()
                .map_or(Vec::new(), |key| [key, &[0][..]].concat());
            let (mut last, mut batch, mut written) = (None, Vec::new(), copied);
            for row in store.rows(*definition, &from)? {
                let (key, value) = row?;
                copied += key.len() + value.len();
                last = (copied >= max_bytes).then(|| key.to_vec());
                batch.push((key, value));
                if last.is_some() {
                    break;
                }
                if copied - written >= BATCH_BYTES {
                    write(std::mem::take(&mut batch))?;
                    written = copied;
                }
            }
            write(batch)?;
            if last.is_none() {
                self.table += 1;
            }
            self.copied_to = last;
        }
        txn.commit().map_err(engine)?;
        self.file.ensure_written(self.reserve.as_deref())?;
        Ok(self.table == TABLES.len())
    }
}

/// A transaction of the copy. It runs beside one of the store.
pub(crate) struct CopyTxn<'copy> {
    txn: WriteTransaction,
    copy: &'copy Copy,
}

/// A table of the copy. The rows up to `copied_to` are copied, or all if that is `None`.
pub(crate) struct CopiedTable<'txn> {
    pub(crate) table: DiskTable<'txn>,
    copied_to: Option<&'txn [u8]>,
}

impl CopiedTable<'_> {
    /// Whether the copy includes this key. Later keys are copied later, as they are then.
    pub(crate) fn includes(&self, key: &[u8]) -> bool {
        self.copied_to.is_none_or(|copied_to| key <= copied_to)
    }
}

impl CopyTxn<'_> {
    /// The copied part of a table; `None` if there is none.
    pub(crate) fn table<T: OnDisk>(&self) -> io::Result<Option<CopiedTable<'_>>> {
        let copied_to = match self.copy.copied_to.as_deref() {
            _ if T::SLOT < self.copy.table => None,
            Some(copied_to) if T::SLOT == self.copy.table => Some(copied_to),
            _ => return Ok(None),
        };
        let table = self.txn.open_table(T::TABLE).map_err(engine)?;
        Ok(Some(CopiedTable { table, copied_to }))
    }

    /// Tries to write what a full disk has left in memory. `Ok(false)` if the disk is still full.
    pub(crate) fn drain(&self) -> io::Result<bool> {
        self.copy.file.backend.drain_with(self.copy.reserve.as_deref())
    }

    /// # Errors
    /// [`StorageFull`](io::ErrorKind::StorageFull) if there is no room. The copy is useless then.
    pub(crate) fn commit(self) -> io::Result<()> {
        self.txn.commit().map_err(engine)?;
        self.copy.file.ensure_written(self.copy.reserve.as_deref())
    }
}

/// Advances a rewrite after a flush of `bytes` that led to `flushed`. Returns the new file once it has
/// replaced the old one.
pub(crate) fn advance(
    rewrite: &mut Rewrite,
    disk: &dyn Disk,
    options: &Options,
    store: &Source,
    flushed: &Flushed,
    bytes: usize,
    reserve: &Arc<Reserve>,
) -> io::Result<Option<File>> {
    if matches!(rewrite, Rewrite::Due) && flushed.is_compacted() {
        let reserve = reserve.suffices(flushed.live()).then(|| reserve.clone());
        let cache_bytes = options.cache_bytes.min(COPY_CACHE_BYTES);
        match File::begin(
            disk,
            &Options {
                cache_bytes,
                ..options.clone()
            },
            reserve.as_deref(),
        ) {
            Ok(file) => {
                // Its commits are small, and each one syncs.
                file.backend.sync_rarely();
                *rewrite = Rewrite::Copying(Copy {
                    file,
                    table: 0,
                    copied_to: None,
                    reserve,
                });
            }
            Err(error) => give_up(rewrite, disk, error)?,
        }
    }
    let Rewrite::Copying(copy) = rewrite else {
        return Ok(None);
    };
    match copy.step(
        store,
        options,
        MIN_COPY_BYTES.max(COPY_RATIO * options.flush_bytes.max(bytes)),
    ) {
        Ok(false) => return Ok(None),
        Ok(true) => {}
        Err(error) => {
            give_up(rewrite, disk, error)?;
            return Ok(None);
        }
    }
    // Whatever happens next, the copy is not continued.
    let Rewrite::Copying(copy) = std::mem::replace(rewrite, Rewrite::NoRoom) else {
        unreachable!("it was asked above")
    };
    match copy.file.put_in_place(disk, flushed, copy.reserve.as_deref()) {
        Ok(()) => File::open(disk, options).map(Some),
        Err(error) => {
            give_up(rewrite, disk, error)?;
            Ok(None)
        }
    }
}

/// Gives up a rewrite for which the disk has no room, and removes the copy.
///
/// # Errors
/// `error`, unless it means that the disk is full.
pub(crate) fn give_up(rewrite: &mut Rewrite, disk: &dyn Disk, error: io::Error) -> io::Result<()> {
    if !is_full(&error) {
        return Err(error);
    }
    // Closes the file.
    *rewrite = Rewrite::NoRoom;
    remove_if_there(disk, NEW_FILE)
}

/// Requests to rewrite the file, and how they ended.
#[derive(Debug, Default)]
pub(crate) struct Requests(Mutex<Progress>);

/// Requests are numbered. One rewrite serves all that came before it began.
#[derive(Debug, Default)]
struct Progress {
    requested: u64,
    begun: u64,
    ended: u64,
    /// The last rewrite found no room.
    no_room: bool,
}

impl Requests {
    pub(crate) fn add(self: &Arc<Requests>) -> Defragmentation {
        let mut progress = lock(&self.0);
        progress.requested += 1;
        Defragmentation {
            number: progress.requested,
            requests: self.clone(),
        }
    }

    /// Whether a request has come since the last rewrite began. If so, the caller begins one now.
    pub(crate) fn begin(&self) -> bool {
        let mut progress = lock(&self.0);
        let waiting = progress.requested > progress.begun;
        progress.begun = progress.requested;
        waiting
    }

    /// Whether a caller still holds a [`Defragmentation`] to wait for its end.
    pub(crate) fn are_awaited(self: &Arc<Requests>) -> bool {
        Arc::strong_count(self) > 1
    }

    /// The last rewrite has ended.
    pub(crate) fn end(&self, no_room: bool) {
        let mut progress = lock(&self.0);
        if progress.ended < progress.begun {
            progress.ended = progress.begun;
            progress.no_room = no_room;
        }
    }
}

/// A defragmentation that was requested with [`Kv::defragment`](crate::Kv::defragment).
#[derive(Clone, Debug)]
pub struct Defragmentation {
    requests: Arc<Requests>,
    number: u64,
}

/// The disk has no room for a copy of what the store holds, which a defragmentation makes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no space left on device: defragmentation needs enough free space for a copy of the store")]
pub struct NoRoom;

impl Defragmentation {
    /// How it ended; `None` while it is under way.
    pub fn end(&self) -> Option<Result<(), NoRoom>> {
        let progress = lock(&self.requests.0);
        let end = if progress.no_room { Err(NoRoom) } else { Ok(()) };
        (progress.ended >= self.number).then_some(end)
    }
}
