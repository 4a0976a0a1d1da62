//! A disk in memory that never fails and never loses data. It is for tests of what uses a disk. For power
//! failures see [`CrashDisk`].
//!
//! [`CrashDisk`]: crate::CrashDisk

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_base::{Disk, DiskFile};

type Bytes = Arc<Mutex<Vec<u8>>>;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // Nothing here panics in the middle of a change, so the data is consistent.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// In a debug build, `Vec::resize` adds one byte at a time, and the log preallocates many megabytes.
fn resize(bytes: &mut Vec<u8>, len: usize) {
    if cfg!(debug_assertions) {
        bytes.truncate(len);
        bytes.extend_from_slice(&vec![0; len - bytes.len()]);
    } else {
        bytes.resize(len, 0);
    }
}

/// A directory in memory. Clones are the same directory.
#[derive(Clone, Debug, Default)]
pub struct MemDisk(Arc<Mutex<BTreeMap<String, Bytes>>>);

#[derive(Debug)]
struct MemFile(Bytes);

impl MemDisk {
    /// An empty directory.
    pub fn new() -> MemDisk {
        MemDisk::default()
    }
}

impl Disk for MemDisk {
    fn open(&self, name: &str, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        let mut files = lock(&self.0);
        if !create && !files.contains_key(name) {
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok(Arc::new(MemFile(
            files.entry(name.to_owned()).or_default().clone(),
        )))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(lock(&self.0).keys().cloned().collect())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut files = lock(&self.0);
        let file = files.remove(from).ok_or(io::ErrorKind::NotFound)?;
        files.insert(to.to_owned(), file);
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        lock(&self.0).remove(name).ok_or(io::ErrorKind::NotFound)?;
        Ok(())
    }

    fn sync_dir(&self) -> io::Result<()> {
        Ok(())
    }
}

impl DiskFile for MemFile {
    fn len(&self) -> io::Result<u64> {
        Ok(lock(&self.0).len() as u64)
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        let bytes = lock(&self.0);
        let start = usize::try_from(offset).map_err(io::Error::other)?;
        let found = start.checked_add(buf.len()).and_then(|end| bytes.get(start..end));
        buf.copy_from_slice(found.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.write_vectored_at(offset, &[io::IoSlice::new(data)])
    }

    fn write_vectored_at(&self, offset: u64, parts: &[io::IoSlice<'_>]) -> io::Result<()> {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        if len == 0 {
            return Ok(());
        }
        let mut at = usize::try_from(offset).map_err(io::Error::other)?;
        let end = at.checked_add(len).ok_or(io::ErrorKind::FileTooLarge)?;
        let mut bytes = lock(&self.0);
        if bytes.len() < end {
            resize(&mut bytes, end);
        }
        for part in parts {
            bytes[at..at + part.len()].copy_from_slice(part);
            at += part.len();
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let len = usize::try_from(len).map_err(io::Error::other)?;
        resize(&mut lock(&self.0), len);
        Ok(())
    }
}
