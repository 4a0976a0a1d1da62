//! A simulated disk. It holds files and a directory in memory. A crash keeps what was synced, and a random
//! part of the rest. The disk can lose power during any operation, fail a sync and run full. For the
//! simulator's own tests it can also lie about syncs. This file has the operations of the world. Those of
//! programs are in `mounted`, and their faults in `medium`. `quorate-test-disk` decides what survives a crash.

mod medium;
mod mounted;

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};

use quorate_base::Disk;

use crate::parts::rng::Rng;

use medium::Medium;
use mounted::Mounted;

pub use quorate_test_disk::{Contents, Crash, Drive, Edit, Inode, Order, ROOT, SECTOR};

/// The disk of one simulated machine, which outlives its processes. [`mount`](SimDisk::mount) gives each run
/// its own view. A crash makes that view useless for good.
#[derive(Clone, Debug)]
pub struct SimDisk {
    shared: Arc<Mutex<Medium>>,
}

/// A fault that can be armed to strike a later operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Blow {
    /// Power fails during the operation.
    PowerLoss,
    /// The next sync fails, and the machine runs on.
    SyncError,
    /// The next write fails, and writes nothing.
    WriteError,
    /// The next write fails, and writes a part.
    ShortWrite,
    /// The next sync of a changed directory fails, and the machine runs on.
    DirSyncError,
    /// The next read fails.
    ReadError,
    /// The disk confirms the next write to the log, and loses it.
    Lose {
        /// Reads show the write as long as the machine has power.
        cached: bool,
    },
    /// The disk confirms the next write to the log, and puts it in another place of the log.
    Misdirect {
        /// Reads show the write in its right place as long as the machine has power.
        cached: bool,
    },
}

/// The message of all I/O errors. A panic over one must contain it too.
pub const IO_ERROR: &str = "simulated I/O error";

/// The prefix of the log's file names.
const LOG: &str = "wal-";

/// The prefix of the store's file names.
pub const STORE: &str = "store";

/// What a crash kept and lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CrashReport {
    /// Unsynced sectors that the crash kept.
    pub kept: u64,
    /// Unsynced sectors that the crash lost.
    pub lost: u64,
    /// Directory operations that the crash lost.
    pub lost_names: u64,
}

impl CrashReport {
    /// Whether the crash kept some unsynced sectors and lost others.
    pub fn is_torn(&self) -> bool {
        self.kept > 0 && self.lost > 0
    }
}

impl SimDisk {
    /// An empty disk. `rng` decides what its crashes keep.
    pub fn new(rng: Rng) -> SimDisk {
        SimDisk {
            shared: Arc::new(Mutex::new(Medium::new(rng))),
        }
    }

    fn medium(&self) -> MutexGuard<'_, Medium> {
        // The code under test may panic while it holds the lock. The world catches the panic and ends that
        // run. The medium is consistent at every point that can panic.
        self.shared
            .lock()
            .unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// A view for the machine's current run.
    pub fn mount(&self) -> Arc<dyn Disk> {
        let run = self.medium().run;
        Arc::new(Mounted {
            disk: self.clone(),
            run,
        })
    }

    /// Arms a fault for the operation after the next `operations` changing ones.
    pub fn arm(&self, operations: u64, blow: Blow) {
        self.medium().armed = Some((operations, blow));
    }

    /// Removes the armed fault.
    pub fn disarm(&self) {
        self.medium().armed = None;
    }

    /// Whether a read error is armed.
    pub fn is_read_to_fail(&self) -> bool {
        matches!(self.medium().armed, Some((_, Blow::ReadError)))
    }

    /// Whether a fault is armed.
    pub fn is_armed(&self) -> bool {
        self.medium().armed.is_some()
    }

    /// Takes the last I/O error of this run, unless it was taken before. A full disk is none.
    pub fn take_failed(&self) -> Option<Blow> {
        self.medium().failed.take()
    }

    /// The last I/O error of this run, unless it was taken.
    pub fn failed(&self) -> Option<Blow> {
        self.medium().failed
    }

    /// Takes the silent fault that has struck since the last call.
    pub fn take_struck(&self) -> Option<Blow> {
        self.medium().struck.take()
    }

    /// Whether the disk's size is limited.
    pub fn is_limited(&self) -> bool {
        self.medium().capacity.is_some()
    }

    /// Whether power failed during an operation. The run is over, and [`crash`](SimDisk::crash) must follow.
    pub fn is_dead(&self) -> bool {
        self.medium().dead
    }

    /// Whether this run got an I/O error, which gives the process a reason to end.
    pub fn has_faulted(&self) -> bool {
        self.medium().faulted
    }

    /// Whether this run got an error because the disk is full. The process may end for that reason only.
    pub fn has_run_full(&self) -> bool {
        self.medium().ran_full
    }

    /// The process is killed. Its view becomes useless, and everything that it wrote stays, synced or not.
    pub fn kill(&self) {
        self.medium().end_run();
    }

    /// From now on, a sync may leave data unsynced and still succeed. This shows that the checkers notice it.
    pub fn lie(&self) {
        self.medium().lies = true;
    }

    /// Limits the size of all files together; `None` for no limit.
    pub fn limit(&self, capacity: Option<u64>) {
        self.medium().capacity = capacity;
    }

    /// The number of changing operations so far.
    pub fn operations(&self) -> u64 {
        self.medium().operations
    }

    /// The size of all files together.
    pub fn used(&self) -> u64 {
        self.medium().drive.size(ROOT)
    }

    /// Cuts the power, if it has not failed yet. This decides what survives, and ends the run.
    pub fn crash(&self) -> CrashReport {
        let medium = &mut *self.medium();
        let crash = &mut Crash::draw(4, &mut medium.rng);
        let names = medium.drive.crash_dirs(Order::Any, crash);
        medium.drive.drop_nameless();
        let sectors = medium.drive.crash_files(crash);
        medium.end_run();
        CrashReport {
            kept: sectors.kept,
            lost: sectors.lost,
            lost_names: names.lost,
        }
    }

    /// Flips one bit in a non-empty part of a file with this prefix, on the medium and in memory. There must
    /// be such a file.
    pub fn rot(&self, name: &str) {
        let medium = &mut *self.medium();
        let files = medium.files_of(name);
        let file = medium.rng.pick(&files);
        medium.drive.file(file).flip(&mut medium.rng);
        medium.note_corrupt(name);
    }

    /// Loses a confirmed write to the file with this prefix, or moves it to another place in the file
    /// (`astray`). Writes at `but` are safe. If `cached`, reads show the write in its place as long as the
    /// machine has power. Returns whether there was such a write.
    pub fn lose_write(&self, name: &str, but: usize, cached: bool, astray: bool) -> bool {
        let medium = &mut *self.medium();
        let files = medium.files_of(name);
        let file = files.first().and_then(|id| medium.drive.files.get_mut(id));
        let lost = file.is_some_and(|file| file.lose_write(but, cached, astray, &mut medium.rng));
        medium.note_corrupt(name);
        lost
    }

    /// Whether a file with this prefix has corrupt data that was not overwritten since.
    pub fn is_corrupt(&self, name: &str) -> bool {
        let medium = self.medium();
        let mut files = medium.files_of(name).into_iter();
        files.any(|id| medium.drive.files[&id].is_corrupt())
    }

    /// Whether any of these bytes of a file with this prefix was corrupt at some time since the last
    /// [`forget_corrupt`](SimDisk::forget_corrupt).
    pub fn was_corrupt(&self, name: &str, bytes: Range<u64>) -> bool {
        let sectors = bytes.start as usize / SECTOR..(bytes.end as usize).div_ceil(SECTOR);
        let medium = self.medium();
        let mut corrupt = medium.corrupt.iter().filter(|(of, _)| of == name);
        corrupt.any(|(_, sector)| sectors.contains(sector))
    }

    /// Forgets which data was corrupt.
    pub fn forget_corrupt(&self) {
        self.medium().corrupt.clear();
    }

    /// A separate disk with only the data that is certain to survive. This is the worst that a crash could
    /// leave now.
    pub fn durable_copy(&self) -> SimDisk {
        self.durable_view("")
    }

    /// Like [`durable_copy`](SimDisk::durable_copy), but only for files with this prefix.
    pub fn durable_view(&self, prefix: &str) -> SimDisk {
        let drive = &self.medium().drive;
        let names = drive
            .durable_names()
            .iter()
            .filter(|(name, _)| name.starts_with(prefix));
        let mut names = Vec::from_iter(names);
        // A crash draws for the files in the order of their creation.
        names.sort_by_key(|(_, id)| **id);
        let file = |(name, id): (&String, _)| (name.clone(), drive.files[id].durable_only());
        let copy = SimDisk::new(Rng::new(0));
        copy.medium().drive = Drive::of(names.into_iter().map(file));
        copy
    }
}

#[cfg(test)]
mod tests;
