//! The disk as the programs of one run see it.

use std::io;
use std::sync::{Arc, MutexGuard};

use quorate_base::{Disk, DiskFile};

use super::medium::Medium;
use super::{Blow, Inode, ROOT, STORE, SimDisk};

/// The view of one run of a machine.
#[derive(Clone, Debug)]
pub(super) struct Mounted {
    pub(super) disk: SimDisk,
    pub(super) run: u64,
}

impl Mounted {
    fn medium(&self) -> io::Result<MutexGuard<'_, Medium>> {
        let medium = self.disk.medium();
        medium.alive(self.run)?;
        Ok(medium)
    }
}

impl Disk for Mounted {
    fn open(&self, name: &str, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        let mut medium = self.medium()?;
        let id = match medium.drive.names().get(name) {
            Some(id) => *id,
            None if !create => return Err(io::Error::from(io::ErrorKind::NotFound)),
            None => {
                let id = medium.drive.create(ROOT, name);
                if name.starts_with(STORE) {
                    medium.drive.file(id).remember_writes();
                }
                medium.finish()?;
                id
            }
        };
        Ok(Arc::new(OpenFile {
            view: self.clone(),
            id,
        }))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.medium()?.drive.names().keys().cloned().collect())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut medium = self.medium()?;
        medium.drive.rename(ROOT, from, to)?;
        medium.finish()
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut medium = self.medium()?;
        medium.drive.remove(ROOT, name)?;
        medium.finish()
    }

    fn sync_dir(&self) -> io::Result<()> {
        let mut medium = self.medium()?;
        if medium.count_operation() {
            return Err(io::Error::other("power failed inside a directory sync"));
        }
        if medium.armed == Some((0, Blow::DirSyncError)) && medium.drive.unsynced_changes() > 0 {
            return Err(medium.fail_sync_dir());
        }
        medium.drive.sync_dir(ROOT);
        Ok(())
    }
}

/// An open file in one run of a machine.
#[derive(Debug)]
struct OpenFile {
    view: Mounted,
    id: Inode,
}

impl DiskFile for OpenFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.view.medium()?.drive.size(self.id))
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        let mut medium = self.view.medium()?;
        match &mut medium.armed {
            Some((0, Blow::ReadError)) => return Err(medium.fail(Blow::ReadError)),
            Some((left, Blow::ReadError)) => *left -= 1,
            _ => {}
        }
        medium.drive.files[&self.id].read_at(offset, buf)
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut medium = self.view.medium()?;
        medium.make_room(self.id, offset + data.len() as u64)?;
        medium.write(self.id, offset as usize, data)
    }

    /// This is one operation, as `pwritev` is. No reader sees a sector between two parts.
    fn write_vectored_at(&self, offset: u64, parts: &[io::IoSlice<'_>]) -> io::Result<()> {
        let mut whole = Vec::with_capacity(parts.iter().map(|part| part.len()).sum());
        parts.iter().for_each(|part| whole.extend_from_slice(part));
        self.write_at(offset, &whole)
    }

    fn sync(&self) -> io::Result<()> {
        self.view.medium()?.sync(self.id)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut medium = self.view.medium()?;
        medium.make_room(self.id, len)?;
        medium.drive.file(self.id).set_len(len as usize);
        medium.finish()
    }
}
