//! The file of a store. A new one is built under another name and then replaces the old one. The functions at
//! the end serve everything that writes to a store.

use std::fmt;
use std::io;
use std::ops::Deref;
use std::sync::{Arc, Weak};

use quorate_base::Disk;
use quorate_base::disk::is_full;
use redb::{
    Builder, Database, ReadTransaction, ReadableDatabase, ReadableTable, TableError, WriteTransaction,
};

use crate::codec::DecodeError;
use crate::options::Options;
use crate::store::backend::Backend;
use crate::store::buffered::{Buffered, Traffic};
use crate::store::checked::{self, ChecksummedFile};
use crate::store::first_damage::FirstDamage;
use crate::store::meta::{self, Flushed, Format};
use crate::store::recent::{Parts, Recent};
use crate::store::reserve::Reserve;
use crate::store::row::{Definition, OnDisk, TABLES};
use crate::store::view::RawTable;

/// The store's file.
pub(crate) const FILE: &str = "store";
/// An unfinished store. It is renamed to [`FILE`] when it is complete. A start removes what a crash left of
/// it.
pub(crate) const NEW_FILE: &str = "store.new";

/// The maximum cache of an unfinished store. The current store keeps its own cache meanwhile.
const BUILD_CACHE_BYTES: usize = 24 << 20;

/// The maximum cache of a defragmentation's copy. It is hardly read, and its memory is reused while the processor still has it.
pub(crate) const COPY_CACHE_BYTES: usize = 4 << 20;

/// An unfinished store commits after this many bytes. redb would write the pages of a larger transaction twice, since
/// they do not fit in its cache.
pub(crate) fn commit_bytes(options: &Options) -> usize {
    options.cache_bytes.clamp(128 << 10, BUILD_CACHE_BYTES) / 4
}

/// It holds all pages of an ordinary flush.
const MAX_WRITE_BUFFER: usize = 12 << 20;

/// The store's file has no bytes.
#[derive(Debug, thiserror::Error)]
#[error("{FILE} is empty although it was completely written: the disk has lost its contents")]
pub(crate) struct EmptyFile;

/// redb's database. Closing it commits once more, which may panic if the file is damaged.
pub(crate) struct Engine(Option<Database>, FirstDamage, Arc<()>);

impl Engine {
    /// A reference that expires when this is dropped.
    pub(super) fn while_open(&self) -> Weak<()> {
        Arc::downgrade(&self.2)
    }

    /// Closes the database, and reports errors. The caller must replace it, or use it no more.
    pub(super) fn close(&mut self) -> io::Result<()> {
        let db = self.0.take();
        self.1
            .guard(|| db.map_or(Ok(()), Database::close).map_err(engine))
    }
}

impl Deref for Engine {
    type Target = Database;

    fn deref(&self) -> &Database {
        self.0.as_ref().expect("it is open until it is dropped")
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        // The file is then as after a crash. If it is used again, its next commit reports the damage.
        let _ = self.1.guard(|| {
            drop(self.0.take());
            Ok(())
        });
    }
}

/// An open database file.
#[derive(Clone)]
pub(crate) struct File {
    pub(crate) db: Arc<Engine>,
    pub(crate) backend: Backend,
    pub(super) traffic: Arc<Traffic>,
}

impl fmt::Debug for File {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("File")
    }
}

impl File {
    /// Opens the current store.
    pub(crate) fn open(disk: &dyn Disk, options: &Options) -> io::Result<File> {
        let file = disk.open(FILE, false)?;
        if file.is_empty()? {
            return Err(io::Error::new(io::ErrorKind::InvalidData, EmptyFile));
        }
        File::new(ChecksummedFile::open(FILE, file)?, options.cache_bytes)
    }

    /// Opens an unfinished store that has a commit.
    pub(crate) fn open_unfinished(disk: &dyn Disk, name: &str, options: &Options) -> io::Result<File> {
        let file = ChecksummedFile::open(name, disk.open(name, false)?)?;
        File::new(file, options.cache_bytes.min(BUILD_CACHE_BYTES))
    }

    fn new(file: ChecksummedFile, cache_bytes: usize) -> io::Result<File> {
        File::over(Backend::new(file, cache_bytes), cache_bytes)
    }

    /// Opens a database on a backend that has no other open one.
    pub(super) fn over(backend: Backend, cache_bytes: usize) -> io::Result<File> {
        let min_buffer = if cache_bytes < COPY_CACHE_BYTES {
            0
        } else {
            COPY_CACHE_BYTES / 2
        };
        let buffered = Buffered::new(
            backend.clone(),
            (cache_bytes / 8).clamp(min_buffer, MAX_WRITE_BUFFER),
        );
        let traffic = buffered.traffic.clone();
        let open = || {
            Builder::new()
                .set_cache_size(cache_bytes)
                .create_with_backend(buffered)
                .map_err(engine)
        };
        let db = backend.damage().guard(open)?;
        let db = Arc::new(Engine(Some(db), backend.damage().clone(), Arc::default()));
        Ok(File { db, backend, traffic })
    }

    /// Builds a new store and replaces the current file by it. `fill` writes the rows and returns their
    /// state.
    pub(crate) fn create(
        disk: &dyn Disk,
        options: &Options,
        fill: impl FnOnce(&File) -> io::Result<Flushed>,
    ) -> io::Result<()> {
        let created = File::begin(disk, options, None).and_then(|file| {
            let flushed = fill(&file)?;
            file.put_in_place(disk, &flushed, None)
        });
        if created.as_ref().is_err_and(is_full) {
            // The log may need the space until the next attempt.
            remove_if_there(disk, NEW_FILE)?;
        }
        created
    }

    /// Creates `store.new` with empty tables. On a full disk it takes room from the reserve.
    pub(crate) fn begin(disk: &dyn Disk, options: &Options, reserve: Option<&Reserve>) -> io::Result<File> {
        let generation = checked::generation(disk, FILE)? + 1;
        let create = || {
            remove_if_there(disk, NEW_FILE)?;
            ChecksummedFile::create(NEW_FILE, disk.open(NEW_FILE, true)?, generation)
        };
        let file = match create() {
            Err(error) if is_full(&error) && reserve.map_or(Ok(false), |reserve| reserve.release(0))? => {
                create()
            }
            done => done,
        }?;
        let file = File::new(file, options.cache_bytes.min(BUILD_CACHE_BYTES))?;
        let txn = begin(&file.db)?;
        for table in TABLES {
            txn.open_table(table).map_err(engine)?;
        }
        txn.commit().map_err(engine)?;
        file.ensure_written(reserve)?;
        Ok(file)
    }

    /// Replaces the current file by the one that [`begin`](File::begin) created, which by now holds this
    /// state.
    pub(crate) fn put_in_place(
        self,
        disk: &dyn Disk,
        flushed: &Flushed,
        reserve: Option<&Reserve>,
    ) -> io::Result<()> {
        self.put_in_place_from(NEW_FILE, disk, flushed, reserve)
    }

    /// The same for an unfinished store of this name.
    pub(crate) fn put_in_place_from(
        self,
        name: &str,
        disk: &dyn Disk,
        flushed: &Flushed,
        reserve: Option<&Reserve>,
    ) -> io::Result<()> {
        commit(begin(&self.db)?, flushed)?;
        self.ensure_written(reserve)?;
        drop(self);
        // If the rename or the sync fails, nobody knows which file has the name. So the process must not go
        // on with the old one, and even "disk full" becomes an error that ends it.
        let placed = disk.rename(name, FILE).and_then(|()| disk.sync_dir());
        placed.map_err(|error| io::Error::other(format!("cannot replace {FILE}: {error}")))
    }

    /// Ensures that all commits are on the disk, and none waits in memory for room.
    pub(crate) fn ensure_written(&self, reserve: Option<&Reserve>) -> io::Result<()> {
        if !self.backend.drain_with(reserve)? {
            return Err(io::Error::new(
                io::ErrorKind::StorageFull,
                "the disk is too full for the snapshot",
            ));
        }
        Ok(())
    }

    /// Closes a file that was replaced and has no readers. `gradually`: its space comes back bit by bit,
    /// which spares the log's syncs.
    pub(crate) fn close(self, gradually: bool) {
        let File { db, backend, .. } = self;
        // redb writes once more when it closes the file.
        let is_closed = Arc::into_inner(db).map(drop).is_some();
        if is_closed && gradually {
            backend.release();
        }
    }

    /// The state that the file holds.
    pub(crate) fn state(&self) -> io::Result<Flushed> {
        self.backend.damage().guard(|| self.read_state())
    }

    fn read_state(&self) -> io::Result<Flushed> {
        let txn = self.db.begin_read().map_err(engine)?;
        let mut flushed = state_record(&txn)?;
        flushed.recent = recent(&txn)?;
        let table = txn.open_table(meta::TABLE).map_err(engine)?;
        if let Some(row) = table.get(meta::SWEPT_KEY).map_err(engine)? {
            let ([zookeeper, consul], []) = row.value().as_chunks() else {
                return Err(io::Error::other(DecodeError::Short("the compaction record")));
            };
            flushed.swept = [*zookeeper, *consul].map(i64::from_be_bytes);
        }
        Ok(flushed)
    }
}

/// The state without the rows of the table `recent`.
fn state_record(txn: &ReadTransaction) -> io::Result<Flushed> {
    let table = txn.open_table(meta::TABLE).map_err(engine)?;
    let row = table.get(meta::KEY).map_err(engine)?;
    decode_state(row.as_ref().map(|row| row.value()))
}

/// Decodes the state record. Any error is damage, except for an unknown format, which may be that of a later release.
pub(crate) fn decode_state(row: Option<&[u8]>) -> io::Result<Flushed> {
    let row = row.ok_or_else(|| io::Error::other(DecodeError::Short("the state record")))?;
    Flushed::decode(row, &[Format::Store, Format::ExtendedStore]).map_err(|error| match error {
        DecodeError::Undefined { what: "format", .. } => io::Error::new(
            io::ErrorKind::InvalidData,
            format!("{FILE} has an {error}, and may be of a later release"),
        ),
        error => io::Error::new(io::ErrorKind::InvalidData, error),
    })
}

/// The rows in the table `recent`.
fn recent(txn: &ReadTransaction) -> io::Result<Recent> {
    let Some(table) = open_if_there(txn, Parts::TABLE)? else {
        return Ok(Recent::default());
    };
    let Some((_, last)) = table.last().map_err(engine)? else {
        return Ok(Recent::default());
    };
    let parts = table.iter().map_err(engine)?.map(|row| {
        let (number, part) = row.map_err(engine)?;
        Ok((number.value().to_vec(), part.value().to_vec()))
    });
    Recent::load(last.value(), parts)
}

/// Opens a table, if there is one. Stores of earlier releases lack some.
pub(crate) fn open_if_there(txn: &ReadTransaction, table: Definition) -> io::Result<Option<RawTable>> {
    match txn.open_table(table) {
        Err(TableError::TableDoesNotExist(_)) => Ok(None),
        table => table.map(Some).map_err(engine),
    }
}

pub(crate) fn remove_if_there(disk: &dyn Disk, name: &str) -> io::Result<()> {
    if disk.list()?.iter().any(|file| file == name) {
        disk.remove(name)?;
        disk.sync_dir()?;
    }
    Ok(())
}

/// Begins a durable transaction after which a crash needs no repair.
pub(crate) fn begin(db: &Database) -> io::Result<WriteTransaction> {
    let mut txn = db.begin_write().map_err(engine)?;
    txn.set_quick_repair(true);
    Ok(txn)
}

/// Records the state and commits.
pub(crate) fn commit(txn: WriteTransaction, after: &Flushed) -> io::Result<()> {
    let mut table = txn.open_table(meta::TABLE).map_err(engine)?;
    table
        .insert(meta::KEY, after.encode(after.store_format()).as_slice())
        .map_err(engine)?;
    if after.meta.own != [None; 2] {
        table
            .insert(meta::SWEPT_KEY, after.swept.map(i64::to_be_bytes).as_flattened())
            .map_err(engine)?;
    }
    drop(table);
    txn.commit().map_err(engine)
}

/// An error of redb as an I/O error.
pub(crate) fn engine(error: impl Into<redb::Error>) -> io::Error {
    match error.into() {
        redb::Error::Io(e) => e,
        other => io::Error::other(other),
    }
}

/// A table of a transaction.
pub(crate) type DiskTable<'txn> = redb::Table<'txn, &'static [u8], &'static [u8]>;
