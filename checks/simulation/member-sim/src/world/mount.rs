//! One process's view of a [`Volume`]. After the process has ended, every operation fails and changes nothing.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, ErrorKind, IoSlice};
use std::path::Path;
use std::sync::{Arc, MutexGuard};

use quorate_base::{Disk, DiskFile};
use quorate_dir::names;
use quorate_env::fs::{Directory, File, FileId, FileSystem, Lock, Metadata};
use quorate_test_cluster::parts::disk::{Contents, Edit, Inode};

use super::process::Life;
use super::volume::{Erased, Medium, Tree, Volume};
use crate::marker;

#[derive(Clone, Debug)]
pub(super) struct Mount {
    volume: Volume,
    life: Arc<Life>,
}

/// An open file or directory.
#[derive(Debug)]
struct Open(Mount, Inode);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    Name,
    Content,
}

impl Mount {
    pub fn new(volume: Volume, life: Arc<Life>) -> Mount {
        Mount { volume, life }
    }

    fn reading(&self) -> io::Result<MutexGuard<'_, Medium>> {
        if !self.life.is_alive() {
            return Err(io::Error::other("the simulated process has ended"));
        }
        Ok(self.volume.medium())
    }

    /// Begins an operation before which the power can fail.
    fn changing(&self, change: Change) -> io::Result<MutexGuard<'_, Medium>> {
        let mut medium = self.reading()?;
        let counts = medium
            .countdown
            .as_mut()
            .filter(|it| change == Change::Name || !it.only_names);
        match counts {
            Some(countdown) if countdown.operations > 0 => countdown.operations -= 1,
            Some(_) => {
                medium.journal.log("fault", "the power fails");
                medium.lose_power();
                self.life.lose_power();
            }
            None => {}
        }
        drop(medium);
        self.reading()
    }

    /// Changes directory entries, and notes the writes that the disk loses by that.
    fn edit(&self, edits: Vec<Edit>) -> io::Result<()> {
        let mut medium = self.changing(Change::Name)?;
        let (dir, name, new) = edits.last().expect("an edit").clone();
        // Code that moves, deletes or recognizes files would overlook any other name.
        let is_volume_root = medium.resolve(Path::new("/")).is_ok_and(|root| root == dir);
        assert!(
            new.is_none() || is_volume_root || names::is_registered(&name),
            "`quorate_dir::names` lacks the name {name}"
        );
        let displaced = medium
            .child(dir, &name)
            .ok()
            .and_then(|inode| medium.files.get(&inode));
        let is_file = displaced.is_some();
        let mut markers = displaced.map(marker::find).unwrap_or_default();
        // A process can still work in a directory that a fault has deleted.
        if !markers.is_empty() {
            markers = &markers & &medium.markers();
        }
        medium.journal.note(name.as_bytes());
        medium.change(edits);
        let at = medium.journal.now();
        medium.named.extend(new.map(|_| (at, name.clone())));
        if is_file {
            let left = (!markers.is_empty()).then(|| medium.markers());
            drop(medium);
            let last_copies = &markers - &left.unwrap_or_default();
            let elsewhere = if !last_copies.is_empty() && self.volume.is_filled() {
                self.volume.find_elsewhere(&last_copies)
            } else {
                Vec::new()
            };
            self.volume.medium().erased.push(Erased {
                file: name,
                at,
                last_copies,
                markers,
                was_replaced: new.is_some(),
                elsewhere,
            });
        }
        Ok(())
    }

    fn create(&self, (dir, name): (Inode, String), empty: Tree) -> io::Result<Inode> {
        let inode = self.reading()?.insert(empty);
        self.edit(vec![(dir, name, Some(inode))]).map(|()| inode)
    }

    fn open(&self, dir: Inode, name: &str, create: bool) -> io::Result<Inode> {
        let found = self.reading()?.child(dir, name);
        match found {
            Err(error) if create && error.kind() == ErrorKind::NotFound => {
                self.create((dir, name.to_owned()), Tree::File(Contents::default()))
            }
            Ok(inode) if !self.reading()?.files.contains_key(&inode) => Err(ErrorKind::IsADirectory.into()),
            found => found,
        }
    }

    fn move_entry(&self, from: (Inode, String), to: (Inode, String)) -> io::Result<()> {
        let medium = self.reading()?;
        let inode = medium.child(from.0, &from.1)?;
        let displaced = medium.child(to.0, &to.1).ok().and_then(|inode| medium.dir(inode));
        if displaced.is_some_and(|dir| !dir.is_empty()) {
            return Err(ErrorKind::DirectoryNotEmpty.into());
        }
        drop(medium);
        self.edit(vec![(from.0, from.1, None), (to.0, to.1, Some(inode))])
    }

    fn unlink(&self, (dir, name): (Inode, String)) -> io::Result<()> {
        self.open(dir, &name, false)?;
        self.edit(vec![(dir, name, None)])
    }

    fn entry(&self, path: &Path) -> io::Result<(Inode, String)> {
        self.reading()?.entry(path)
    }

    fn resolve(&self, path: &Path) -> io::Result<Inode> {
        self.reading()?.resolve(path)
    }
}

impl FileSystem for Mount {
    fn open_dir(&self, path: &Path) -> io::Result<Box<dyn Directory>> {
        if self.resolve(path).is_err() {
            let parent = path.parent().ok_or(ErrorKind::NotFound)?;
            self.open_dir(parent)?;
            self.create(self.entry(path)?, Tree::Dir(BTreeMap::new()))?;
            self.sync_dir(parent)?;
        }
        Ok(Box::new(Open(self.clone(), self.resolve(path)?)))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<OsString>> {
        let medium = self.reading()?;
        let dir = medium.dir(medium.resolve(dir)?).ok_or(ErrorKind::NotADirectory)?;
        Ok(dir.keys().map(OsString::from).collect())
    }

    fn metadata(&self, path: &Path, _follows_links: bool) -> io::Result<Metadata> {
        let medium = self.reading()?;
        let inode = medium.resolve(path)?;
        let file = medium.files.get(&inode);
        Ok(Metadata {
            is_dir: file.is_none(),
            is_file: file.is_some(),
            is_link: false,
            len: file.map_or(0, |file| file.len() as u64),
            allocated: file.map_or(0, |file| file.len() as u64),
            id: (0, inode),
        })
    }

    fn read(&self, path: &Path, limit: u64) -> io::Result<Vec<u8>> {
        let (dir, name) = self.entry(path)?;
        let file = Open(self.clone(), self.open(dir, &name, false)?);
        let mut bytes = vec![0; file.len()?.min(limit) as usize];
        file.read_at(0, &mut bytes).map(|()| bytes)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.move_entry(self.entry(from)?, self.entry(to)?)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.unlink(self.entry(path)?)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        for entry in self.list(path)?.into_iter().map(|name| path.join(name)) {
            if self.metadata(&entry, false)?.is_dir {
                self.remove_dir_all(&entry)?;
            } else {
                self.remove_file(&entry)?;
            }
        }
        self.remove_dir(path)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        if !self.list(path)?.is_empty() {
            return Err(ErrorKind::DirectoryNotEmpty.into());
        }
        let (dir, name) = self.entry(path)?;
        self.edit(vec![(dir, name, None)])
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        Open(self.clone(), self.resolve(path)?).sync_dir()
    }

    fn free_space(&self, _path: &Path) -> io::Result<u64> {
        Ok(self.reading()?.free())
    }

    fn lock(&self, path: &Path) -> io::Result<Lock> {
        let (dir, name) = self.entry(path)?;
        let inode = self.open(dir, &name, true)?;
        let locks = &mut self.reading()?.locks;
        if locks
            .get(&inode)
            .and_then(|held| held.upgrade())
            .is_some_and(|holder| holder.is_alive())
        {
            return Ok(Lock::Busy("a simulated process".into()));
        }
        let held = Arc::new(self.life.clone());
        locks.insert(inode, Arc::downgrade(&held));
        Ok(Lock::Taken(Box::new(held)))
    }
}

impl Directory for Open {
    fn open_file(&self, name: &str, create: bool) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(Open(self.0.clone(), self.0.open(self.1, name, create)?)))
    }

    fn id(&self) -> io::Result<FileId> {
        Ok((0, self.1))
    }
}

impl Disk for Open {
    fn open(&self, name: &str, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.open_file(name, create)?)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let medium = self.0.reading()?;
        let files = medium
            .dir(self.1)
            .ok_or(ErrorKind::NotADirectory)?
            .iter()
            .filter(|(_, inode)| medium.files.contains_key(inode));
        Ok(files.map(|(name, _)| name.clone()).collect())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0
            .move_entry((self.1, from.to_owned()), (self.1, to.to_owned()))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.unlink((self.1, name.to_owned()))
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.0
            .changing(Change::Name)
            .map(|mut medium| medium.sync_dir(self.1))
    }
}

impl Open {
    /// Changes the file, which will be at least `len` bytes long.
    fn change(&self, len: u64, change: impl FnOnce(&mut Contents)) -> io::Result<()> {
        let mut medium = self.0.changing(Change::Content)?;
        let growth = len.saturating_sub(medium.size(self.1));
        if growth > 0 && growth > medium.free() {
            return Err(ErrorKind::StorageFull.into());
        }
        medium.journal.note(&(self.1 ^ len << 16).to_le_bytes());
        change(medium.file(self.1));
        Ok(())
    }
}

impl File for Open {
    fn id(&self) -> io::Result<FileId> {
        Ok((0, self.1))
    }
}

impl DiskFile for Open {
    fn len(&self) -> io::Result<u64> {
        Ok(self.0.reading()?.size(self.1))
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        self.0.reading()?.files[&self.1].read_at(offset, buf)
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.write_vectored_at(offset, &[IoSlice::new(data)])
    }

    fn write_vectored_at(&self, offset: u64, parts: &[IoSlice<'_>]) -> io::Result<()> {
        let mut at = offset as usize;
        self.change(
            offset + parts.iter().map(|part| part.len() as u64).sum::<u64>(),
            |file| {
                for part in parts {
                    file.write_sparse(at, part);
                    at += part.len();
                }
            },
        )
    }

    fn reserve(&self, offset: u64, len: u64) -> io::Result<()> {
        self.set_len(self.len()?.max(offset + len))
    }

    fn reserves_blocks(&self) -> bool {
        true
    }

    fn sync(&self) -> io::Result<()> {
        self.change(0, Contents::sync)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.change(len, |file| file.set_len(len as usize))
    }
}
