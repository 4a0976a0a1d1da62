//! The medium. It knows the names of files, now and after a crash, and the effect of each operation on them.
//! An armed fault makes one operation go wrong.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use super::file::{Contents, Keep, SECTOR, Tally};
use super::{Blow, CrashReport, IO_ERROR, LOG};
use crate::parts::rng::Rng;

pub(super) type FileId = u64;

/// An unsynced change of names. A rename is one change of two names.
#[derive(Clone, Debug)]
pub(super) struct NameChange {
    set: Option<(String, FileId)>,
    unset: Option<String>,
}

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
    pub(super) files: BTreeMap<FileId, Contents>,
    pub(super) names: BTreeMap<String, FileId>,
    pub(super) durable_names: BTreeMap<String, FileId>,
    pub(super) changes: Vec<NameChange>,
    pub(super) next_id: FileId,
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
            files: BTreeMap::new(),
            names: BTreeMap::new(),
            durable_names: BTreeMap::new(),
            changes: Vec::new(),
            next_id: 0,
            operations: 0,
            corrupt: BTreeSet::new(),
            failed: None,
        }
    }

    pub(super) fn used(&self) -> u64 {
        self.names
            .values()
            .map(|id| self.files[id].now.len() as u64)
            .sum()
    }

    pub(super) fn crash(&mut self, keep: Keep) -> CrashReport {
        let mut report = CrashReport::default();
        for change in std::mem::take(&mut self.changes) {
            if keep.draw(&mut self.rng) {
                change.carry_out(&mut self.durable_names);
            } else {
                report.lost_names += 1;
            }
        }
        self.names = self.durable_names.clone();
        let linked: Vec<FileId> = self.names.values().copied().collect();
        self.files.retain(|id, _| linked.contains(id));
        for file in self.files.values_mut() {
            let Tally { kept, lost } = file.crash(keep, &mut self.rng);
            report.kept += kept;
            report.lost += lost;
        }
        self.end_run();
        report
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
    pub(super) fn files_of(&self, name: &str) -> Vec<FileId> {
        let names = self.names.iter().filter(|(of, _)| of.starts_with(name));
        names.map(|(_, id)| *id).collect()
    }

    /// Records the sectors that are corrupt now in files with this prefix.
    pub(super) fn note_corrupt(&mut self, name: &str) {
        for id in self.files_of(name) {
            let sectors = self.files[&id].corrupt_sectors();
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

    pub(super) fn change_name(
        &mut self,
        set: Option<(String, FileId)>,
        unset: Option<String>,
    ) -> io::Result<()> {
        let change = NameChange { set, unset };
        change.carry_out(&mut self.names);
        self.changes.push(change);
        self.finish()
    }

    /// Reports an I/O error from the armed fault to the process.
    pub(super) fn fail(&mut self, blow: Blow) -> io::Error {
        (self.armed, self.failed) = (None, Some(blow));
        self.faulted = true;
        io::Error::other(IO_ERROR)
    }

    pub(super) fn write(&mut self, id: FileId, offset: usize, data: &[u8]) -> io::Result<()> {
        let blow = self.armed.filter(|armed| armed.0 == 0).map(|armed| armed.1);
        match blow {
            Some(Blow::WriteError) => return Err(self.fail(Blow::WriteError)),
            Some(Blow::ShortWrite) if data.len() > 1 => {
                let part = self.part_of(offset, data.len());
                file_of(&mut self.files, id).write(offset, &data[..part]);
                return Err(self.fail(Blow::ShortWrite));
            }
            Some(Blow::Lose { cached }) if self.is_of_log(id, offset, data) => {
                self.lose(id, offset, data, cached);
            }
            Some(Blow::Misdirect { cached }) if self.is_of_log(id, offset, data) => {
                let files = self.files_of(LOG);
                let target = self.rng.pick(&files);
                let room = self.files[&target].len().saturating_sub(data.len()) / SECTOR;
                let place = self.rng.below(room + 1) * SECTOR;
                if (target, place) == (id, offset) {
                    file_of(&mut self.files, id).write(offset, data);
                    return self.finish();
                }
                self.lose(id, offset, data, cached);
                file_of(&mut self.files, target).stray(place, data, cached);
            }
            _ => file_of(&mut self.files, id).write(offset, data),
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

    /// Fails a sync of the directory. The medium gets the first changes of names, or none. The process sees
    /// all of them. The others are lost if power fails before another sync succeeds. (File systems keep names
    /// in a journal, and accept no more changes once they cannot write it. So a failed sync does not make
    /// them forget names, unlike contents.)
    pub(super) fn fail_sync_dir(&mut self) -> io::Error {
        let reached = self.rng.below(self.changes.len() + 1);
        for change in self.changes.drain(..reached) {
            change.carry_out(&mut self.durable_names);
        }
        self.fail(Blow::DirSyncError)
    }

    /// Loses a write without an error.
    fn lose(&mut self, id: FileId, offset: usize, data: &[u8], cached: bool) {
        self.struck = self.armed.take().map(|armed| armed.1);
        if cached {
            file_of(&mut self.files, id).pretend(offset, data);
        }
    }

    /// Whether this write puts data into space that the log has allocated before.
    fn is_of_log(&self, id: FileId, offset: usize, data: &[u8]) -> bool {
        let inside = offset + data.len() <= self.files[&id].len();
        inside && data.iter().any(|byte| *byte != 0) && self.files_of(LOG).contains(&id)
    }

    pub(super) fn make_room(&mut self, file: FileId, end: u64) -> io::Result<()> {
        let Some(capacity) = self.capacity else {
            return Ok(());
        };
        let growth = end.saturating_sub(self.files[&file].now.len() as u64);
        if growth > 0 && self.used() + growth > capacity {
            self.ran_full = true;
            return Err(io::Error::from(io::ErrorKind::StorageFull));
        }
        Ok(())
    }

    pub(super) fn sync(&mut self, id: FileId) -> io::Result<()> {
        if self.count_operation() {
            return Err(io::Error::other("power failed inside a sync"));
        }
        let file = self.files.get_mut(&id).expect("an open file exists");
        match self.armed {
            Some((0, Blow::SyncError)) if file.is_dirty() => {
                file.fail_sync(&mut self.rng);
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

fn file_of(files: &mut BTreeMap<FileId, Contents>, id: FileId) -> &mut Contents {
    files.get_mut(&id).expect("an open file exists")
}

impl NameChange {
    pub(super) fn carry_out(&self, names: &mut BTreeMap<String, FileId>) {
        if let Some(name) = &self.unset {
            names.remove(name);
        }
        if let Some((name, id)) = &self.set {
            names.insert(name.clone(), *id);
        }
    }
}
