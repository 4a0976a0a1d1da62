//! The state of a simulated disk, and how an armed fault makes one operation go wrong.

use std::collections::BTreeSet;
use std::io;

use super::{Blow, Drive, IO_ERROR, Inode, LOG, ROOT, SECTOR};
use crate::parts::rng::Rng;

#[derive(Debug)]
pub(super) struct Medium {
    pub(super) rng: Rng,
    pub(super) run: u64,
    pub(super) dead: bool,
    pub(super) armed: Option<(u64, Blow)>,
    /// The silent fault that has struck.
    pub(super) struck: Option<Blow>,
    /// This run got an I/O error. Power failures and a full disk are none.
    pub(super) faulted: bool,
    /// A write of this run found no free space.
    pub(super) ran_full: bool,
    pub(super) lies: bool,
    pub(super) capacity: Option<u64>,
    pub(super) drive: Drive,
    pub(super) operations: u64,
    /// All sectors that were ever corrupt, by file prefix.
    pub(super) corrupt: BTreeSet<(String, usize)>,
    /// The last I/O error, until the world takes it.
    pub(super) failed: Option<Blow>,
}

impl Medium {
    pub(super) fn new(rng: Rng) -> Medium {
        Medium {
            rng,
            run: 0,
            dead: false,
            armed: None,
            struck: None,
            faulted: false,
            ran_full: false,
            lies: false,
            capacity: None,
            drive: Drive::default(),
            operations: 0,
            corrupt: BTreeSet::new(),
            failed: None,
        }
    }

    pub(super) fn end_run(&mut self) {
        self.run += 1;
        self.dead = false;
        self.faulted = false;
        self.ran_full = false;
        self.failed = None;
        self.armed = None;
        self.struck = None;
    }

    /// The files with this prefix.
    pub(super) fn files_of(&self, name: &str) -> Vec<Inode> {
        let names = self.drive.names().iter().filter(|(of, _)| of.starts_with(name));
        names.map(|(_, id)| *id).collect()
    }

    /// Records the sectors that are corrupt now in files with this prefix.
    pub(super) fn note_corrupt(&mut self, name: &str) {
        for id in self.files_of(name) {
            let sectors = self.drive.files[&id].corrupt_sectors();
            self.corrupt
                .extend(sectors.map(|sector| (name.to_owned(), sector)));
        }
    }

    /// Fails if this run may not use the disk any more.
    pub(super) fn alive(&self, run: u64) -> io::Result<()> {
        if self.dead || run != self.run {
            return Err(io::Error::other("the simulated machine has no power"));
        }
        Ok(())
    }

    /// Counts a changing operation. Returns whether power fails during it.
    pub(super) fn count_operation(&mut self) -> bool {
        self.operations += 1;
        match &mut self.armed {
            Some((0, Blow::PowerLoss)) => {
                self.dead = true;
                true
            }
            Some((left, blow)) => {
                if *blow != Blow::ReadError {
                    *left = left.saturating_sub(1);
                }
                false
            }
            None => false,
        }
    }

    /// Ends a changing operation. Its effect is visible, but not durable.
    pub(super) fn finish(&mut self) -> io::Result<()> {
        match self.count_operation() {
            true => Err(io::Error::other("power failed inside a disk operation")),
            false => Ok(()),
        }
    }

    /// Reports an I/O error from the armed fault to the process.
    pub(super) fn fail(&mut self, blow: Blow) -> io::Error {
        (self.armed, self.failed) = (None, Some(blow));
        self.faulted = true;
        io::Error::other(IO_ERROR)
    }

    pub(super) fn write(&mut self, id: Inode, offset: usize, data: &[u8]) -> io::Result<()> {
        let blow = self.armed.filter(|armed| armed.0 == 0).map(|armed| armed.1);
        match blow {
            Some(Blow::WriteError) => return Err(self.fail(Blow::WriteError)),
            Some(Blow::ShortWrite) if data.len() > 1 => {
                let part = self.part_of(offset, data.len());
                self.drive.file(id).write(offset, &data[..part]);
                return Err(self.fail(Blow::ShortWrite));
            }
            Some(Blow::Lose { cached }) if self.is_of_log(id, offset, data) => {
                self.lose(id, offset, data, cached);
            }
            Some(Blow::Misdirect { cached }) if self.is_of_log(id, offset, data) => {
                let files = self.files_of(LOG);
                let target = self.rng.pick(&files);
                let room = self.drive.files[&target].len().saturating_sub(data.len()) / SECTOR;
                let place = self.rng.below(room + 1) * SECTOR;
                if (target, place) == (id, offset) {
                    self.drive.file(id).write(offset, data);
                    return self.finish();
                }
                self.lose(id, offset, data, cached);
                self.drive.file(target).stray(place, data, cached);
            }
            _ => self.drive.file(id).write(offset, data),
        }
        self.finish()
    }

    /// Draws the length of a short write. It may end at any byte, and now and then at the end of a sector,
    /// since page caches and devices write whole ones.
    fn part_of(&mut self, offset: usize, len: usize) -> usize {
        let sectors = (offset + len - 1) / SECTOR - offset / SECTOR;
        if sectors == 0 || self.rng.below(3) > 0 {
            return 1 + self.rng.below(len - 1);
        }
        (offset / SECTOR + 1 + self.rng.below(sectors)) * SECTOR - offset
    }

    /// Fails a sync of the directory. The medium gets the first changes of names, or none.
    pub(super) fn fail_sync_dir(&mut self) -> io::Error {
        let written = self.rng.below(self.drive.unsynced_changes() + 1);
        self.drive.fail_sync_dir(written);
        self.fail(Blow::DirSyncError)
    }

    /// Loses a write without an error.
    fn lose(&mut self, id: Inode, offset: usize, data: &[u8], cached: bool) {
        self.struck = self.armed.take().map(|armed| armed.1);
        if cached {
            self.drive.file(id).pretend(offset, data);
        }
    }

    /// Whether this write puts data into space that the log has allocated before.
    fn is_of_log(&self, id: Inode, offset: usize, data: &[u8]) -> bool {
        let inside = offset + data.len() <= self.drive.files[&id].len();
        inside && data.iter().any(|byte| *byte != 0) && self.files_of(LOG).contains(&id)
    }

    pub(super) fn make_room(&mut self, file: Inode, end: u64) -> io::Result<()> {
        let Some(capacity) = self.capacity else {
            return Ok(());
        };
        let growth = end.saturating_sub(self.drive.size(file));
        if growth > 0 && self.drive.size(ROOT) + growth > capacity {
            self.ran_full = true;
            return Err(io::Error::from(io::ErrorKind::StorageFull));
        }
        Ok(())
    }

    pub(super) fn sync(&mut self, id: Inode) -> io::Result<()> {
        if self.count_operation() {
            return Err(io::Error::other("power failed inside a sync"));
        }
        let file = self.drive.file(id);
        match self.armed {
            Some((0, Blow::SyncError)) if file.is_dirty() => {
                file.fail_sync_with(|| self.rng.coin());
                Err(self.fail(Blow::SyncError))
            }
            _ if self.lies && self.rng.chance(300_000) => {
                // The data stays unsynced. Reads show it now, and a crash may lose a part of it.
                Ok(())
            }
            _ => {
                file.sync();
                Ok(())
            }
        }
    }
}
