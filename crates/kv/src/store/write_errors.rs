//! redb writes once more when a file is closed, which is when its last reader is done, and drops the error.
//! After a failed write or sync the process must end. So [`RecordingDisk`] records the error, and renames no
//! file after it. The code that closes a file calls [`check`](RecordingDisk::check).

use std::io;
use std::sync::{Arc, OnceLock};

use quorate_base::disk::is_full;
use quorate_base::{Disk, DiskFile};

/// A disk that records the first failed write or sync.
#[derive(Clone, Debug)]
pub(crate) struct RecordingDisk {
    disk: Arc<dyn Disk>,
    error: Arc<OnceLock<String>>,
}

impl RecordingDisk {
    pub(crate) fn new(disk: Arc<dyn Disk>) -> RecordingDisk {
        RecordingDisk {
            disk,
            error: Arc::default(),
        }
    }

    /// The disk without the recording.
    pub(crate) fn inner(&self) -> Arc<dyn Disk> {
        self.disk.clone()
    }

    /// # Errors
    /// If any write or sync has failed. A write that found the disk full does not count, since
    /// [`Backend`](crate::store::backend::Backend) repeats it. A sync that did so counts: what it has lost
    /// is unknown.
    pub(crate) fn check(&self) -> io::Result<()> {
        match self.error.get() {
            None => Ok(()),
            Some(error) => Err(io::Error::other(format!("cannot write the store: {error}"))),
        }
    }

    fn synced(&self, done: io::Result<()>) -> io::Result<()> {
        if let Err(error) = &done {
            // Only the first one counts.
            let _ = self.error.set(error.to_string());
        }
        done
    }

    fn written(&self, done: io::Result<()>) -> io::Result<()> {
        match done {
            Err(error) if is_full(&error) => Err(error),
            done => self.synced(done),
        }
    }
}

impl Disk for RecordingDisk {
    fn open(&self, name: &str, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.disk.open(name, create)?;
        let disk = self.clone();
        Ok(Arc::new(RecordingFile { file, disk }))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.disk.list()
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.check()?;
        self.disk.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.disk.remove(name)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.disk.sync_dir()
    }
}

#[derive(Debug)]
struct RecordingFile {
    file: Arc<dyn DiskFile>,
    disk: RecordingDisk,
}

impl DiskFile for RecordingFile {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn allocated(&self) -> io::Result<u64> {
        self.file.allocated()
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        self.file.read_at(offset, buf)
    }

    fn read_uncached_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        self.file.read_uncached_at(offset, buf)
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.disk.written(self.file.write_at(offset, data))
    }

    fn write_vectored_at(&self, offset: u64, parts: &[io::IoSlice<'_>]) -> io::Result<()> {
        self.disk.written(self.file.write_vectored_at(offset, parts))
    }

    fn reserve(&self, offset: u64, len: u64) -> io::Result<()> {
        self.file.reserve(offset, len)
    }

    fn reserves_blocks(&self) -> bool {
        self.file.reserves_blocks()
    }

    fn sync(&self) -> io::Result<()> {
        self.disk.synced(self.file.sync())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.disk.written(self.file.set_len(len))
    }

    fn release(&self) {
        self.file.release();
    }
}
