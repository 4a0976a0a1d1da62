//! A disk in memory whose faults the test chooses. Any call can fail, a write can end after any byte, the
//! disk can run full, and power can fail at any moment. A crash keeps what was synced. Of the rest the test
//! chooses what survives, for each length, sector and name.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use quorate_base::{Disk, DiskFile};
pub use quorate_test_disk::SECTOR;
use quorate_test_disk::rng::Rng;
use quorate_test_disk::{Contents, Crash, Drive, Inode, Keep, ROOT};

/// The file system allocates space in blocks of this size.
const BLOCK: usize = 4096;

/// How a call of the disk fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The call has no effect.
    Nothing(io::ErrorKind),
    /// A write fails after the first half of its bytes. Other calls have no effect.
    Short(io::ErrorKind),
    /// A write fails after this many bytes. Other calls have no effect.
    Cut(usize, io::ErrorKind),
    /// The machine crashes. The call has its effect, unless it is a sync, but fails. All later calls fail
    /// without effect.
    Crash,
}

impl Fault {
    fn error(self) -> io::Error {
        match self {
            Fault::Nothing(kind) | Fault::Short(kind) | Fault::Cut(_, kind) => kind.into(),
            Fault::Crash => gone(),
        }
    }
}

fn gone() -> io::Error {
    io::Error::other("the machine is gone")
}

#[derive(Clone, Debug, Default)]
struct State {
    drive: Drive,
    /// For each block of a file, whether it is allocated because it was written.
    blocks: BTreeMap<Inode, Vec<bool>>,
    calls: u64,
    fault: Option<(u64, Fault)>,
    looks: u64,
    look_fault: Option<(u64, io::ErrorKind)>,
    /// The disk is full from this changing call on.
    full_from: Option<u64>,
    capacity: Option<usize>,
    down: bool,
    syncs: u64,
    most_parts: usize,
    reads: Vec<usize>,
}

impl State {
    /// Counts a changing call, and returns its fault if it has one.
    fn call(&mut self) -> io::Result<Option<Fault>> {
        if self.down {
            return Err(gone());
        }
        let fault = self.fault.filter(|(at, _)| *at == self.calls);
        self.calls += 1;
        let fault = fault.map(|(_, fault)| fault);
        self.down = fault == Some(Fault::Crash);
        Ok(fault)
    }

    fn is_full(&self) -> bool {
        self.full_from.is_some_and(|call| self.calls >= call)
    }

    fn blocks_of(&self, inode: &Inode) -> usize {
        self.blocks[inode].iter().filter(|it| **it).count()
    }

    /// Writes everything, or nothing if the disk is full.
    fn write(&mut self, inode: Inode, offset: usize, data: &[u8]) -> io::Result<()> {
        if data.is_empty() {
            return Ok(());
        }
        let wanted = offset / BLOCK..(offset + data.len()).div_ceil(BLOCK);
        let has = &self.blocks[&inode];
        let more = wanted
            .clone()
            .filter(|block| has.get(*block) != Some(&true))
            .count();
        // A removed file frees its space at once, as if it were closed.
        let inodes = || self.drive.names().values();
        let taken = || inodes().map(|inode| self.blocks_of(inode)).sum::<usize>();
        let is_over = |capacity: usize| more > 0 && taken() + more > capacity / BLOCK;
        if self.is_full() || self.capacity.is_some_and(is_over) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let blocks = self.blocks.entry(inode).or_default();
        blocks.resize(blocks.len().max(wanted.end), false);
        blocks[wanted].fill(true);
        self.drive.file(inode).write_sparse(offset, data);
        Ok(())
    }
}

/// A directory in memory. Clones are the same directory.
#[derive(Clone, Debug, Default)]
pub struct MemDisk(Arc<Mutex<State>>);

impl MemDisk {
    /// A disk with these files, which are durable.
    pub fn of(files: &BTreeMap<String, Vec<u8>>) -> MemDisk {
        let files = files
            .iter()
            .map(|(name, bytes)| (name.clone(), Contents::of(bytes)));
        MemDisk::on(Drive::of(files))
    }

    fn on(drive: Drive) -> MemDisk {
        let blocks = |(inode, file): (&Inode, &Contents)| (*inode, vec![true; file.len().div_ceil(BLOCK)]);
        MemDisk(Arc::new(Mutex::new(State {
            blocks: drive.files.iter().map(blocks).collect(),
            drive,
            ..State::default()
        })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("nothing panics in the middle of a change")
    }

    /// An independent copy of the disk, with its durable and its unsynced state.
    pub fn copy(&self) -> MemDisk {
        let state = self.state().clone();
        MemDisk(Arc::new(Mutex::new(state)))
    }

    /// The disk as the tested code takes it.
    pub fn shared(&self) -> Arc<dyn Disk> {
        Arc::new(self.clone())
    }

    /// All files as a process sees them.
    pub fn files(&self) -> BTreeMap<String, Vec<u8>> {
        let drive = &self.state().drive;
        let file = |(name, inode): (&String, _)| (name.clone(), drive.files[inode].get(0, usize::MAX));
        drive.names().iter().map(file).collect()
    }

    /// Lets the `nth` changing call from now on fail (0 is the next).
    pub fn fail_at(&self, nth: u64, fault: Fault) {
        let mut state = self.state();
        state.fault = Some((state.calls + nth, fault));
    }

    /// Lets the `nth` reading call from now on fail (0 is the next): listing, opening an existing file,
    /// asking for a length, reading.
    pub fn fail_look_at(&self, nth: u64, kind: io::ErrorKind) {
        let mut state = self.state();
        state.look_fault = Some((state.looks + nth, kind));
    }

    /// Removes all faults that are still to come.
    pub fn heal(&self) {
        let mut state = self.state();
        (state.fault, state.look_fault) = (None, None);
    }

    /// The disk is full from the `nth` changing call from now on (1 is the next). With `None` it has room
    /// again.
    pub fn full_after(&self, nth: Option<u64>) {
        let mut state = self.state();
        state.full_from = nth.map(|nth| state.calls + nth);
    }

    /// Limits the space of all files together, in bytes. Blocks that were never written take none.
    pub fn set_capacity(&self, capacity: Option<usize>) {
        self.state().capacity = capacity;
    }

    /// Changing calls so far.
    pub fn calls(&self) -> u64 {
        self.state().calls
    }

    /// Reading calls so far.
    pub fn looks(&self) -> u64 {
        self.state().looks
    }

    /// Successful syncs of files so far.
    pub fn syncs(&self) -> u64 {
        self.state().syncs
    }

    /// The most parts that one write had.
    pub fn most_parts(&self) -> usize {
        self.state().most_parts
    }

    /// The lengths of all reads since the last call.
    pub fn take_reads(&self) -> Vec<usize> {
        std::mem::take(&mut self.state().reads)
    }

    /// Whether the machine has crashed.
    pub fn is_down(&self) -> bool {
        self.state().down
    }

    /// The number of sectors that are not durable.
    pub fn unsynced(&self) -> usize {
        let unsynced = |file: &Contents| file.differences(&file.durable_only()).len();
        self.state().drive.files.values().map(unsynced).sum()
    }

    /// The disk after a crash at this moment. `keep` decides for each unsynced length, sector and name
    /// whether the new state survives or the old.
    pub fn after_crash(&self, keep: &mut dyn FnMut() -> bool) -> MemDisk {
        MemDisk::on(self.state().drive.after_crash(&mut Crash::Chosen(keep)))
    }

    /// The disk after a crash, chosen at random. A length or a sector may also have a state in between.
    pub fn after_random_crash(&self, seed: u64) -> MemDisk {
        let rng = &mut Rng::new(seed);
        MemDisk::on(self.state().drive.after_crash(&mut Crash::Random(Keep::Any, rng)))
    }

    /// Like [`after_random_crash`](MemDisk::after_random_crash), with only the file that durably has this name.
    pub fn file_after_random_crash(&self, name: &str, seed: u64) -> MemDisk {
        let drive = &self.state().drive;
        let file = &drive.files[&drive.durable_names()[name]];
        let file = file.after_crash(&mut Crash::Random(Keep::Any, &mut Rng::new(seed)));
        MemDisk::on(Drive::of([(name.to_owned(), file)]))
    }

    /// Makes a reading call.
    fn look<T>(&self, look: impl FnOnce(&mut State) -> T) -> io::Result<T> {
        let mut state = self.state();
        let this = state.looks;
        state.looks += 1;
        match state.look_fault {
            _ if state.down => Err(gone()),
            Some((at, kind)) if at == this => Err(kind.into()),
            _ => Ok(look(&mut state)),
        }
    }

    /// Makes a changing call that is neither a write nor a sync of a file.
    fn change(&self, change: impl FnOnce(&mut State) -> io::Result<()>) -> io::Result<()> {
        let mut state = self.state();
        match state.call()? {
            None => change(&mut state),
            Some(Fault::Crash) => change(&mut state).and(Err(gone())),
            Some(fault) => Err(fault.error()),
        }
    }
}

impl Disk for MemDisk {
    fn open(&self, name: &str, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        let is_there = self.state().drive.names().contains_key(name);
        if !is_there && !create {
            return Err(io::ErrorKind::NotFound.into());
        }
        if !is_there {
            self.change(|state| {
                state.blocks.insert(state.drive.create(ROOT, name), Vec::new());
                Ok(())
            })?;
        }
        let inode = self.look(|state| state.drive.child(ROOT, name))??;
        let disk = self.clone();
        Ok(Arc::new(MemFile { disk, inode }))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.look(|state| state.drive.names().keys().cloned().collect())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.change(|state| state.drive.rename(ROOT, from, to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.change(|state| state.drive.remove(ROOT, name))
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.change(|state| {
            state.drive.sync_dir(ROOT);
            Ok(())
        })
    }
}

#[derive(Debug)]
struct MemFile {
    disk: MemDisk,
    inode: Inode,
}

impl DiskFile for MemFile {
    fn reserve(&self, offset: u64, len: u64) -> io::Result<()> {
        self.write_at(offset, &vec![0; len as usize])
    }

    fn len(&self) -> io::Result<u64> {
        self.disk.look(|state| state.drive.size(self.inode))
    }

    fn allocated(&self) -> io::Result<u64> {
        self.disk
            .look(|state| (state.blocks_of(&self.inode) * BLOCK) as u64)
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        self.disk.look(|state| {
            state.reads.push(buf.len());
            state.drive.files[&self.inode].read_at(offset, buf)
        })?
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.write_vectored_at(offset, &[io::IoSlice::new(data)])
    }

    fn write_vectored_at(&self, offset: u64, parts: &[io::IoSlice<'_>]) -> io::Result<()> {
        let mut data = Vec::with_capacity(parts.iter().map(|part| part.len()).sum());
        parts.iter().for_each(|part| data.extend_from_slice(part));
        let mut state = self.disk.state();
        state.most_parts = state.most_parts.max(parts.len());
        let fault = state.call()?;
        data.truncate(match fault {
            None | Some(Fault::Crash) => data.len(),
            Some(Fault::Nothing(_)) => 0,
            Some(Fault::Short(_)) => data.len() / 2,
            Some(Fault::Cut(bytes, _)) => bytes,
        });
        state.write(self.inode, offset as usize, &data)?;
        fault.map_or(Ok(()), |fault| Err(fault.error()))
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.disk.state();
        match state.call()? {
            None => {
                state.drive.file(self.inode).sync();
                state.syncs += 1;
                Ok(())
            }
            // If power fails in a sync, the test chooses what survives.
            Some(Fault::Crash) => Err(gone()),
            Some(fault) => {
                state.drive.file(self.inode).fail_sync();
                Err(fault.error())
            }
        }
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.disk.change(|state| {
            if state.is_full() {
                return Err(io::ErrorKind::StorageFull.into());
            }
            state.drive.file(self.inode).set_len(len as usize);
            let blocks = state.blocks.entry(self.inode).or_default();
            blocks.truncate((len as usize).div_ceil(BLOCK));
            Ok(())
        })
    }
}
