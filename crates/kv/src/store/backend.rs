//! redb's storage backend over a [`ChecksummedFile`]. It survives a full disk, and it syncs often.
//!
//! After any failed write redb refuses all further work on the database, reads included. So the backend does
//! not report a full disk as an error. It collects the writes in memory ([`Deferred`]), one layer between two
//! syncs of redb, and reads see them. The commit then completes in memory only. The job learns that from
//! [`Backend::is_deferred`]: nothing of the commit counts as durable, and no other transaction begins.
//! [`Backend::drain`] writes the layers in order and syncs after each, as redb would have done. redb is built
//! for a crash in between. Every other error is passed on and ends the process.
//!
//! The log's syncs, for which clients wait, are slow while a disk writes much at once. So the backend syncs
//! after every [`SYNC_BYTES`], or after more where rows are long. Many syncs would make the store slower than
//! the log then, and clients would wait for the store.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use quorate_base::DiskFile;
use quorate_base::disk::is_full;
use quorate_marks::reached;
use redb::{BackendError, StorageBackend};

use crate::store::checked::{ChecksummedFile, damage_error};
use crate::store::first_damage::FirstDamage;
use crate::store::layout::BLOCK;
use crate::store::lock::lock;
use crate::store::reserve::Reserve;

/// Neighbouring blocks are written together up to this size.
const RUN_BYTES: usize = 1 << 20;
/// Bytes that may be written without a sync. A disk writes them in about a millisecond.
const SYNC_BYTES: usize = 512 << 10;
/// This many rows may be written without a sync, as long as they have at most [`MAX_SYNC_BYTES`].
const SYNC_ROWS: usize = 64;
const MAX_SYNC_BYTES: usize = 8 << 20;

/// The file, shared by redb and the jobs. Any thread may call any method. Calls that change the file take turns, and
/// reads wait for neither their writes nor their syncs.
#[derive(Clone, Debug)]
pub(crate) struct Backend {
    file: Arc<ChecksummedFile>,
    /// Held throughout each call that changes the file or `deferred`.
    writer: Arc<Mutex<Writer>>,
    deferred: Arc<RwLock<Option<Deferred>>>,
    max_sync_bytes: usize,
    /// Bytes written to the file since it was opened, without those that had to wait for room.
    written: Arc<AtomicU64>,
}

#[derive(Debug)]
struct Writer {
    /// Bytes written since the last sync.
    unsynced: usize,
    /// The backend syncs after this many.
    sync_after: usize,
    /// The first error. redb ignores some errors, and a later sync may succeed although the data is lost.
    failure: Option<String>,
}

/// Writes that wait for disk space.
#[derive(Debug)]
struct Deferred {
    /// The oldest comes first. New writes go to the last. There is at least one.
    layers: Vec<Layer>,
    /// The file's length as redb sees it.
    len: u64,
}

/// The writes between two syncs, or after a change of length.
#[derive(Debug, Default)]
struct Layer {
    /// The length that the file gets before the blocks are written.
    set_len: Option<u64>,
    blocks: BTreeMap<u64, Box<[u8]>>,
}

/// Neighbouring blocks on their way to the file.
#[derive(Default)]
struct Run {
    start: u64,
    bytes: Vec<u8>,
}

impl Run {
    fn end(&self) -> u64 {
        self.start + self.bytes.len() as u64
    }
}

impl Backend {
    /// A store with a tiny cache also syncs more often, so that tests reach those syncs with little data.
    pub(crate) fn new(file: ChecksummedFile, cache_bytes: usize) -> Backend {
        let writer = Writer {
            unsynced: 0,
            sync_after: SYNC_BYTES,
            failure: None,
        };
        Backend {
            file: Arc::new(file),
            writer: Arc::new(Mutex::new(writer)),
            deferred: Arc::default(),
            max_sync_bytes: cache_bytes.clamp(8 * BLOCK as usize, MAX_SYNC_BYTES),
            written: Arc::default(),
        }
    }

    /// The file, to read from. It lacks the writes that [wait in memory](Backend::is_deferred).
    pub(crate) fn file(&self) -> Arc<ChecksummedFile> {
        self.file.clone()
    }

    /// The first damage found in the file.
    pub(crate) fn damage(&self) -> &FirstDamage {
        self.file.damage()
    }

    /// Lets all further writes fail, including those with which redb closes the file.
    pub(crate) fn refuse_writes(&self, why: String) {
        lock(&self.writer).failure.get_or_insert(why);
    }

    /// Bytes written to the file since it was opened, without those that had to wait for room. They show the
    /// progress of a job.
    pub(crate) fn written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    /// From now on rows of about this length are written.
    pub(crate) fn expect_rows_of(&self, bytes: usize) {
        lock(&self.writer).sync_after = bytes.saturating_mul(SYNC_ROWS).max(SYNC_BYTES);
    }

    /// From now on, few syncs are needed besides those of commits.
    pub(crate) fn sync_rarely(&self) {
        lock(&self.writer).sync_after = MAX_SYNC_BYTES;
    }

    /// Runs a call that changes the file. After one has failed, all others do.
    fn change<T>(&self, call: impl FnOnce(&mut Writer) -> io::Result<T>) -> io::Result<T> {
        let mut writer = lock(&self.writer);
        // In a damaged file, redb may take intact pages for free ones.
        if let Some(damage) = self.damage().get() {
            return Err(damage_error(damage));
        }
        if let Some(failure) = &writer.failure {
            return Err(io::Error::other(format!("cannot write the store: {failure}")));
        }
        call(&mut writer).inspect_err(|error| writer.failure = Some(error.to_string()))
    }

    /// Syncs the file. The checksums are written first. If they find the disk full, they wait in memory like
    /// other writes.
    fn sync(&self, writer: &mut Writer) -> io::Result<()> {
        writer.unsynced = 0;
        let end_layer = |deferred: &mut Deferred| {
            deferred.layers.push(Layer::default());
            Ok(())
        };
        self.write_or_defer(writer, || self.file.write_checksums(), end_layer)?;
        // If only the sync finds the disk full, nobody knows what is lost. That is final, like any failed
        // sync.
        if self.is_deferred() {
            Ok(())
        } else {
            self.file.sync()
        }
    }

    /// Keeps further writes in memory until the next [`drain`](Backend::drain), as if the disk were full.
    pub(crate) fn defer(&self) -> io::Result<()> {
        self.change(|writer| self.begin_deferral(writer))
    }

    fn begin_deferral(&self, _writer: &mut Writer) -> io::Result<()> {
        // The first layer also stands for the unsynced writes that did reach the file. Even if it stays empty,
        // its sync must separate them from the header that commits them.
        let (layers, len) = (vec![Layer::default()], self.file.len()?);
        self.exclusive().get_or_insert(Deferred { layers, len });
        Ok(())
    }

    /// Whether writes wait in memory.
    pub(crate) fn is_deferred(&self) -> bool {
        self.shared().is_some()
    }

    /// Gives the space of a replaced file back bit by bit.
    pub(crate) fn release(&self) {
        self.file.release();
    }

    /// Disk space that the file takes.
    pub(crate) fn allocated(&self) -> io::Result<u64> {
        self.file.allocated()
    }

    /// Tries to write what waits in memory. `Ok(false)` if the disk is still full.
    pub(crate) fn drain(&self) -> io::Result<bool> {
        self.change(|_| {
            loop {
                // Reads take a layer's blocks from memory until the file has all of them.
                let written = match &*self.shared() {
                    Some(deferred) => self.write_layer(&deferred.layers[0]),
                    None => return Ok(true),
                };
                match written.and_then(|()| self.file.write_checksums()) {
                    Err(error) if is_full(&error) => return Ok(false),
                    written => written?,
                }
                self.file.sync()?;
                self.exclusive().take_if(|deferred| {
                    deferred.layers.remove(0);
                    deferred.layers.is_empty()
                });
            }
        })
    }

    /// Like [`drain`](Backend::drain), but takes room from the reserve while the disk is full.
    pub(crate) fn drain_with(&self, reserve: Option<&Reserve>) -> io::Result<bool> {
        while !self.drain()? {
            if !reserve.map_or(Ok(false), |reserve| reserve.release(self.deferred_bytes()))? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The size of the writes that wait in memory.
    pub(crate) fn deferred_bytes(&self) -> u64 {
        let guard = self.shared();
        let layers = guard.iter().flat_map(|deferred| &deferred.layers);
        layers.map(|layer| layer.blocks.len() as u64 * BLOCK).sum()
    }

    /// Writes a layer. After a failure half-way it can be written again.
    fn write_layer(&self, layer: &Layer) -> io::Result<()> {
        if let Some(len) = layer.set_len {
            self.file.set_len(len)?;
        }
        let end = self.file.len()?;
        let mut run = Run::default();
        for (block, data) in &layer.blocks {
            let offset = block * BLOCK;
            if run.end() != offset || run.bytes.len() >= RUN_BYTES {
                self.write_run(&mut run, end)?;
                run.start = offset;
            }
            run.bytes.extend_from_slice(data);
        }
        self.write_run(&mut run, end)
    }

    /// Writes neighbouring blocks together. It cuts the last block at the length that redb set.
    fn write_run(&self, run: &mut Run, end: u64) -> io::Result<()> {
        let room = usize::try_from(end.saturating_sub(run.start)).unwrap_or(usize::MAX);
        let bytes = &run.bytes[..run.bytes.len().min(room)];
        if !bytes.is_empty() {
            self.file.write_at(run.start, bytes)?;
        }
        run.bytes.clear();
        Ok(())
    }

    fn shared(&self) -> RwLockReadGuard<'_, Option<Deferred>> {
        self.deferred.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn exclusive(&self) -> RwLockWriteGuard<'_, Option<Deferred>> {
        self.deferred.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Does `direct` on the file. If writes are deferred already, or `direct` finds the disk full, it does
    /// `later` instead.
    fn write_or_defer(
        &self,
        writer: &mut Writer,
        direct: impl FnOnce() -> io::Result<()>,
        later: impl FnOnce(&mut Deferred) -> io::Result<()>,
    ) -> io::Result<()> {
        if !self.is_deferred() {
            match direct() {
                Err(error) if is_full(&error) => reached!("kv.backend.deferred"),
                other => return other,
            }
            self.begin_deferral(writer)?;
        }
        later(
            self.exclusive()
                .as_mut()
                .expect("only the writer ends a deferral"),
        )
    }
}

impl Deferred {
    /// A block as redb sees it now.
    fn block(&self, file: &dyn DiskFile, block: u64) -> io::Result<Box<[u8]>> {
        let start = block * BLOCK;
        let mut data = vec![0; BLOCK as usize].into_boxed_slice();
        for layer in self.layers.iter().rev() {
            if let Some(written) = layer.blocks.get(&block) {
                return Ok(written.clone());
            }
            if layer.set_len.is_some_and(|len| len <= start) {
                return Ok(data); // The file was cut before this block. If it grew again, it has zeros here.
            }
        }
        let on_disk = file.len()?.saturating_sub(start).min(BLOCK) as usize;
        if on_disk > 0 {
            file.read_at(start, &mut data[..on_disk])?;
        }
        Ok(data)
    }

    fn read(&self, file: &dyn DiskFile, offset: u64, out: &mut [u8]) -> io::Result<()> {
        if offset + out.len() as u64 > self.len {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        for (block, skip, piece) in pieces(offset, out.len()) {
            let data = self.block(file, block)?;
            out[piece.clone()].copy_from_slice(&data[skip..skip + piece.len()]);
        }
        Ok(())
    }

    fn write(&mut self, file: &dyn DiskFile, offset: u64, bytes: &[u8]) -> io::Result<()> {
        for (block, skip, piece) in pieces(offset, bytes.len()) {
            // A whole block is not read first: a failed write may have left it with a wrong checksum.
            let mut data = match piece.len() == BLOCK as usize {
                true => vec![0; BLOCK as usize].into_boxed_slice(),
                false => self.block(file, block)?,
            };
            data[skip..skip + piece.len()].copy_from_slice(&bytes[piece]);
            let last = self.layers.last_mut().expect("there is always a layer");
            last.blocks.insert(block, data);
        }
        Ok(())
    }
}

/// Cuts `[offset, offset + len)` at block borders. Yields the block, the offset in it, and the part of the
/// buffer.
fn pieces(offset: u64, len: usize) -> impl Iterator<Item = (u64, usize, std::ops::Range<usize>)> {
    let mut done = 0;
    std::iter::from_fn(move || {
        if done == len {
            return None;
        }
        let at = offset + done as u64;
        let skip = (at % BLOCK) as usize;
        let piece = done..len.min(done + BLOCK as usize - skip);
        done = piece.end;
        Some((at / BLOCK, skip, piece))
    })
}

impl StorageBackend for Backend {
    fn len(&self) -> Result<u64, BackendError> {
        match &*self.shared() {
            Some(deferred) => Ok(deferred.len),
            None => Ok(self.file.len()?),
        }
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        match &*self.shared() {
            Some(deferred) => Ok(deferred.read(&*self.file, offset, out)?),
            None => Ok(self.file.read_at(offset, out)?),
        }
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let later = |deferred: &mut Deferred| {
            deferred.len = len;
            deferred.layers.push(Layer {
                set_len: Some(len),
                blocks: BTreeMap::new(),
            });
            Ok(())
        };
        Ok(self.change(|writer| self.write_or_defer(writer, || self.file.set_len(len), later))?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.change(|writer| self.sync(writer))?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let direct = || {
            self.file.write_at(offset, data)?;
            self.written.fetch_add(data.len() as u64, Ordering::Relaxed);
            Ok(())
        };
        self.change(|writer| {
            self.write_or_defer(writer, direct, |deferred| {
                deferred.write(&*self.file, offset, data)
            })?;
            writer.unsynced += data.len();
            if writer.unsynced >= writer.sync_after.min(self.max_sync_bytes) && !self.is_deferred() {
                reached!("kv.backend.early_sync");
                self.sync(writer)?;
            }
            Ok(())
        })?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use quorate_base::Disk;
    use quorate_testkit::disk::{Fault, MemDisk};

    use super::*;

    /// redb ignores the error of a write that only frees space in its cache, and that write may include a sync.
    #[test]
    fn no_sync_succeeds_after_a_failed_one() {
        let disk = MemDisk::default();
        let file = ChecksummedFile::create("store", disk.open("store", true).unwrap(), 1).unwrap();
        let backend = Backend::new(file, 0);
        backend.set_len(20 * BLOCK).unwrap();
        disk.fail_at(2, Fault::Nothing(io::ErrorKind::Other));
        backend.write(BLOCK, &[1; 8 * BLOCK as usize]).unwrap_err();
        backend.sync_data().unwrap_err();
    }
}
