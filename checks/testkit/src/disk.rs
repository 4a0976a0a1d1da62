//! A disk in memory whose faults the test chooses. Any call can fail, a write can end after any byte, the
//! disk can run full, and power can fail at any moment. A crash keeps what was synced. Of the rest the test
//! chooses what survives, for each length, sector and name. (The simulator has its own disk, with faults
//! drawn from the seed.)

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use quorate_base::{Disk, DiskFile};

use crate::Random;

/// A device writes a sector whole or not at all.
pub const SECTOR: usize = 512;
/// The file system allocates space in blocks of this size.
const BLOCK: usize = 4096;

type Sector = [u8; SECTOR];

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
struct Inode {
    now: Vec<u8>,
    durable: Vec<u8>,
    /// The sectors that the next sync writes. Each has its contents after earlier writes since the last sync.
    /// A failed sync forgets them, as Linux does.
    dirty: BTreeMap<usize, Vec<Sector>>,
    /// The allocated blocks: those that were ever written.
    blocks: BTreeSet<usize>,
}

/// A sector of a file, with zeros after the file's end.
fn sector(bytes: &[u8], number: usize) -> Sector {
    let start = (number * SECTOR).min(bytes.len());
    let end = (start + SECTOR).min(bytes.len());
    let mut sector = [0; SECTOR];
    sector[..end - start].copy_from_slice(&bytes[start..end]);
    sector
}

impl Inode {
    fn durable(bytes: Vec<u8>) -> Inode {
        Inode {
            blocks: (0..bytes.len().div_ceil(BLOCK)).collect(),
            durable: bytes.clone(),
            now: bytes,
            dirty: BTreeMap::new(),
        }
    }

    fn write(&mut self, offset: usize, data: &[u8]) {
        let end = offset + data.len();
        if self.now.len() < end {
            self.now.resize(end, 0);
        }
        for number in offset / SECTOR..end.div_ceil(SECTOR) {
            match self.dirty.get_mut(&number) {
                Some(earlier) => earlier.push(sector(&self.now, number)),
                None => drop(self.dirty.insert(number, Vec::new())),
            }
        }
        self.now[offset..end].copy_from_slice(data);
    }

    fn set_len(&mut self, len: usize) {
        let first = self.now.len().min(len) / SECTOR;
        self.now.resize(len, 0);
        self.blocks.split_off(&len.div_ceil(BLOCK));
        self.dirty.split_off(&first);
        let end = len.max(self.durable.len()).div_ceil(SECTOR);
        self.dirty.extend((first..end).map(|number| (number, Vec::new())));
    }

    fn sync(&mut self) {
        self.durable.resize(self.now.len(), 0);
        for number in std::mem::take(&mut self.dirty).into_keys() {
            let end = ((number + 1) * SECTOR).min(self.now.len());
            let range = (number * SECTOR).min(end)..end;
            self.durable[range.clone()].copy_from_slice(&self.now[range]);
        }
    }

    /// See [`MemDisk::crash`].
    fn after_crash(&self, choose: &mut dyn FnMut(usize) -> usize) -> Vec<u8> {
        let (now, before) = (self.now.len(), self.durable.len());
        let length = if now == before || choose(1) == 1 {
            now
        } else {
            before
        };
        let mut bytes = self.durable.clone();
        bytes.resize(length, 0);
        for number in 0..length.div_ceil(SECTOR) {
            let (old, new) = (sector(&self.durable, number), sector(&self.now, number));
            let between = self.dirty.get(&number).map_or(&[][..], Vec::as_slice);
            if old == new && between.is_empty() {
                continue;
            }
            let chosen = match choose(between.len() + 1) {
                0 => continue,
                n => between.get(n - 1).unwrap_or(&new),
            };
            let (start, end) = (number * SECTOR, ((number + 1) * SECTOR).min(length).min(now));
            if start < end {
                bytes[start..end].copy_from_slice(&chosen[..end - start]);
            }
        }
        bytes
    }
}

#[derive(Clone, Debug, Default)]
struct State {
    inodes: Vec<Inode>,
    names: BTreeMap<String, usize>,
    durable_names: BTreeMap<String, usize>,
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

    /// Writes everything, or nothing if the disk is full.
    fn write(&mut self, inode: usize, offset: usize, data: &[u8]) -> io::Result<()> {
        if data.is_empty() {
            return Ok(());
        }
        let wanted = offset / BLOCK..(offset + data.len()).div_ceil(BLOCK);
        let has = &self.inodes[inode].blocks;
        let more = wanted.clone().filter(|block| !has.contains(block)).count();
        // A removed file frees its space at once, as if it were closed.
        let taken = || {
            self.names
                .values()
                .map(|inode| self.inodes[*inode].blocks.len())
                .sum::<usize>()
        };
        let is_over = |capacity: usize| more > 0 && taken() + more > capacity / BLOCK;
        if self.is_full() || self.capacity.is_some_and(is_over) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.inodes[inode].blocks.extend(wanted);
        self.inodes[inode].write(offset, data);
        Ok(())
    }
}

/// A directory in memory. Clones are the same directory.
#[derive(Clone, Debug, Default)]
pub struct MemDisk(Arc<Mutex<State>>);

impl MemDisk {
    /// A disk with these files, which are durable.
    pub fn of(files: &BTreeMap<String, Vec<u8>>) -> MemDisk {
        let names: BTreeMap<String, usize> = files.keys().cloned().zip(0..).collect();
        MemDisk(Arc::new(Mutex::new(State {
            inodes: files.values().cloned().map(Inode::durable).collect(),
            durable_names: names.clone(),
            names,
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
        let state = self.state();
        let file = |(name, inode): (&String, &usize)| (name.clone(), state.inodes[*inode].now.clone());
        state.names.iter().map(file).collect()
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
        let differing = |inode: &Inode| {
            let numbers = 0..inode.now.len().div_ceil(SECTOR);
            let differs = |n: &usize| sector(&inode.now, *n) != sector(&inode.durable, *n);
            numbers.filter(differs).count()
        };
        self.state().inodes.iter().map(differing).sum()
    }

    /// The disk after a crash at this moment. `keep` decides for each unsynced length, sector and name
    /// whether the new state survives or the old.
    pub fn after_crash(&self, keep: &mut dyn FnMut() -> bool) -> MemDisk {
        self.crash(&mut |last| if keep() { last } else { 0 })
    }

    /// The disk after a crash, chosen at random. A sector may also have a state in between.
    pub fn after_random_crash(&self, seed: u64) -> MemDisk {
        let mut random = Random(seed);
        self.crash(&mut |last| random.below(last as u64 + 1) as usize)
    }

    /// Like [`after_random_crash`](MemDisk::after_random_crash), with only the file that durably has this name.
    pub fn file_after_random_crash(&self, name: &str, seed: u64) -> MemDisk {
        let (state, mut random) = (self.state(), Random(seed));
        let inode = &state.inodes[state.durable_names[name]];
        let bytes = inode.after_crash(&mut |last| random.below(last as u64 + 1) as usize);
        MemDisk::of(&BTreeMap::from([(name.to_owned(), bytes)]))
    }

    /// `choose` gets the number of the latest version of a length, sector or name, and returns the number of
    /// the one that survives. Version 0 is the synced one.
    fn crash(&self, choose: &mut dyn FnMut(usize) -> usize) -> MemDisk {
        let state = self.state();
        let mut contents = Vec::new();
        for inode in &state.inodes {
            contents.push(inode.after_crash(choose));
        }
        let mut files = BTreeMap::new();
        let all: BTreeSet<&String> = state.names.keys().chain(state.durable_names.keys()).collect();
        for name in all {
            let (new, old) = (state.names.get(name), state.durable_names.get(name));
            let chosen = if new == old || choose(1) == 1 { new } else { old };
            if let Some(inode) = chosen {
                files.insert(name.clone(), *inode);
            }
        }
        // A rename is atomic: a file that did not get its new name still has the old one.
        for (name, inode) in &state.durable_names {
            if state.names.values().any(|it| it == inode) && !files.values().any(|it| it == inode) {
                files.entry(name.clone()).or_insert(*inode);
            }
        }
        let file = |(name, inode): (String, usize)| (name, contents[inode].clone());
        MemDisk::of(&files.into_iter().map(file).collect())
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
        let is_there = self.state().names.contains_key(name);
        if !is_there && !create {
            return Err(io::ErrorKind::NotFound.into());
        }
        if !is_there {
            self.change(|state| {
                state.names.insert(name.to_owned(), state.inodes.len());
                state.inodes.push(Inode::default());
                Ok(())
            })?;
        }
        let inode = self.look(|state| state.names[name])?;
        let disk = self.clone();
        Ok(Arc::new(MemFile { disk, inode }))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.look(|state| state.names.keys().cloned().collect())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.change(|state| {
            let inode = state.names.remove(from).ok_or(io::ErrorKind::NotFound)?;
            state.names.insert(to.to_owned(), inode);
            Ok(())
        })
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.change(|state| {
            state.names.remove(name).ok_or(io::ErrorKind::NotFound)?;
            Ok(())
        })
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.change(|state| {
            state.durable_names = state.names.clone();
            Ok(())
        })
    }
}

#[derive(Debug)]
struct MemFile {
    disk: MemDisk,
    inode: usize,
}

impl DiskFile for MemFile {
    fn reserve(&self, offset: u64, len: u64) -> io::Result<()> {
        self.write_at(offset, &vec![0; len as usize])
    }

    fn len(&self) -> io::Result<u64> {
        self.disk.look(|state| state.inodes[self.inode].now.len() as u64)
    }

    fn allocated(&self) -> io::Result<u64> {
        self.disk
            .look(|state| (state.inodes[self.inode].blocks.len() * BLOCK) as u64)
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        let at = offset as usize;
        let read = self.disk.look(|state| {
            state.reads.push(buf.len());
            let end = at.checked_add(buf.len())?;
            let found = state.inodes[self.inode].now.get(at..end)?;
            buf.copy_from_slice(found);
            Some(())
        })?;
        read.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.write_vectored_at(offset, &[io::IoSlice::new(data)])
    }

    fn write_vectored_at(&self, offset: u64, parts: &[io::IoSlice<'_>]) -> io::Result<()> {
        let mut data = Vec::new();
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
                state.inodes[self.inode].sync();
                state.syncs += 1;
                Ok(())
            }
            // If power fails in a sync, the test chooses what survives.
            Some(Fault::Crash) => Err(gone()),
            Some(fault) => {
                state.inodes[self.inode].dirty.clear();
                Err(fault.error())
            }
        }
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.disk.change(|state| {
            if state.is_full() {
                return Err(io::ErrorKind::StorageFull.into());
            }
            state.inodes[self.inode].set_len(len as usize);
            Ok(())
        })
    }
}
