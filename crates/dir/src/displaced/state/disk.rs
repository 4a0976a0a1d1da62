//! [`StateDisk`] as a [`Disk`]. Whatever takes space is repeated once the spare has given way. A sync never is, since
//! nobody knows what a failed one has lost.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use quorate_base::{Disk, DiskFile};

use super::{CHECKPOINT, STATES, StateDisk, lock};
use crate::names::{SPARE_SEGMENT, is_held_segment, is_segment};

impl Disk for StateDisk {
    fn open(&self, name: &str, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        if name == CHECKPOINT {
            self.own.uses_checkpoint.store(true, SeqCst);
        }
        let file = self.with_space(|| self.disk.open(name, create))?;
        let disk = self.clone();
        Ok(Arc::new(File { file, disk }))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.disk.list()
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let outgoing = *self.outgoing();
        if to == CHECKPOINT && outgoing.is_some() {
            *lock(&self.own.is_expendable) = false;
        }
        match STATES.iter().find(|names| names.current == to).zip(outgoing) {
            Some((names, outgoing)) => self.swap(from, names, outgoing),
            None => self.with_space(|| self.disk.rename(from, to)),
        }
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        if is_segment(name) || is_held_segment(name, SPARE_SEGMENT) {
            self.own.placeholders.remove(name)
        } else {
            self.disk.remove(name)
        }
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.disk.sync_dir()
    }

    fn is_shared(&self) -> bool {
        self.disk.is_shared()
    }
}

#[derive(Debug)]
struct File {
    file: Arc<dyn DiskFile>,
    disk: StateDisk,
}

impl DiskFile for File {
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

    fn drop_cache(&self, offset: u64, len: u64) -> io::Result<()> {
        self.file.drop_cache(offset, len)
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.disk.with_space(|| self.file.write_at(offset, data))
    }

    fn write_vectored_at(&self, offset: u64, parts: &[io::IoSlice<'_>]) -> io::Result<()> {
        self.disk
            .with_space(|| self.file.write_vectored_at(offset, parts))
    }

    fn reserve(&self, offset: u64, len: u64) -> io::Result<()> {
        self.disk.with_space(|| self.file.reserve(offset, len))
    }

    fn reserves_blocks(&self) -> bool {
        self.file.reserves_blocks()
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.disk.with_space(|| self.file.set_len(len))
    }

    fn release(&self) {
        self.file.release();
    }
}
