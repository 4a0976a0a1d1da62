//! A disk whose power can fail, over any other disk. It passes every call on at once, and repeats the changes on the
//! model of `quorate-test-disk`. After a power failure, it undoes on the disk below what the model has lost.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_base::{Disk, DiskFile};
use quorate_test_disk::rng::Rng;
use quorate_test_disk::{Contents, Crash, Drive, Inode, Order, ROOT, SECTOR};

use crate::medium::Medium;

/// A disk whose power can fail. Clones are the same disk.
#[derive(Clone, Debug)]
pub struct CrashDisk(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    inner: Arc<dyn Disk>,
    model: Drive,
    rng: Rng,
    /// The number of the machine's run. Handles of earlier runs fail.
    run: u64,
    off: bool,
    operations_left: Option<u64>,
    operations: u64,
}

impl CrashDisk {
    /// Creates the disk over `inner`, which nobody else may use meanwhile. The contents of `inner` count as
    /// durable. A copy of them is kept in memory.
    ///
    /// # Panics
    /// If `inner` cannot be listed or its files cannot be read.
    pub fn over(inner: Arc<dyn Disk>, seed: u64) -> CrashDisk {
        let read = |name: String| {
            let file = inner.open(&name, false).expect("its files can be opened");
            let mut bytes = vec![0; file.len().expect("and have a length") as usize];
            file.read_at(0, &mut bytes).expect("and can be read");
            (name, Contents::of(&bytes))
        };
        let names = inner.list().expect("the disk below can be listed");
        CrashDisk(Arc::new(Mutex::new(State {
            model: Drive::of(names.into_iter().map(read)),
            inner,
            rng: Rng::new(seed),
            run: 0,
            off: false,
            operations_left: None,
            operations: 0,
        })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // A panic in the tested code does not happen inside a change, so the state is consistent.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The disk for the machine's current run.
    ///
    /// # Errors
    /// None. The signature is that of [`Medium::mount`].
    pub fn mount(&self) -> io::Result<Arc<dyn Disk>> {
        let run = self.state().run;
        Ok(Arc::new(Mounted {
            disk: self.clone(),
            run,
        }))
    }

    /// See [`Medium::cut_power_after`].
    pub fn cut_power_after(&self, operations: u64) {
        self.state().operations_left = Some(operations);
    }

    /// See [`Medium::power_off`].
    ///
    /// # Errors
    /// If the disk below fails.
    pub fn power_off(&self) -> io::Result<()> {
        self.state().power_off()
    }

    /// Whether power has failed inside an operation. [`power_off`](CrashDisk::power_off) must follow.
    pub fn is_off(&self) -> bool {
        self.state().off
    }

    /// See [`Medium::operations`].
    pub fn operations(&self) -> u64 {
        self.state().operations
    }
}

impl Medium for CrashDisk {
    fn mount(&mut self) -> io::Result<Arc<dyn Disk>> {
        CrashDisk::mount(self)
    }

    fn cut_power_after(&mut self, operations: u64) {
        CrashDisk::cut_power_after(self, operations);
    }

    fn power_off(&mut self) -> io::Result<()> {
        CrashDisk::power_off(self)
    }

    fn operations(&self) -> u64 {
        CrashDisk::operations(self)
    }
}

impl State {
    /// Counts a changing operation after it was passed on. Fails if power fails inside it.
    fn finish(&mut self) -> io::Result<()> {
        self.operations += 1;
        match &mut self.operations_left {
            Some(0) => {
                self.off = true;
                Err(io::Error::other(
                    "simulated power failure during a disk operation",
                ))
            }
            Some(left) => {
                *left -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }

    fn power_off(&mut self) -> io::Result<()> {
        let (before, mut after) = (&self.model, self.model.clone());
        let crash = &mut Crash::draw(4, &mut self.rng);
        after.crash_dirs(Order::Any, crash);
        after.crash_files(crash);
        let is_in_place = |name| before.names().get(name) == after.names().get(name);
        for name in before.names().keys().filter(|name| !is_in_place(*name)) {
            self.inner.remove(name)?;
        }
        let (empty, mut files) = (Contents::default(), Vec::new());
        for (name, id) in after.names() {
            let present = if is_in_place(name) {
                &before.files[id]
            } else {
                &empty
            };
            let (file, survivor) = (self.inner.open(name, !is_in_place(name))?, &after.files[id]);
            // Only the differences are written, so that mistakes of the disk below stay visible.
            if survivor.len() != present.len() {
                file.set_len(survivor.len() as u64)?;
            }
            for start in survivor.differences(present).into_iter().map(|n| n * SECTOR) {
                file.write_at(start as u64, &survivor.get(start, SECTOR))?;
            }
            file.sync()?;
            files.push((name.clone(), survivor.clone()));
        }
        // If only some of its renames survive, a file can have two names. It has then become two files.
        self.model = Drive::of(files);
        self.run += 1;
        self.off = false;
        self.operations_left = None;
        self.inner.sync_dir()
    }
}

/// The disk during one run of the machine.
#[derive(Debug)]
struct Mounted {
    disk: CrashDisk,
    run: u64,
}

/// The state, or an error if this run has no power any more.
fn powered(disk: &CrashDisk, run: u64) -> io::Result<MutexGuard<'_, State>> {
    let state = disk.state();
    match state.off || state.run != run {
        true => Err(io::Error::other("the simulated machine is powered off")),
        false => Ok(state),
    }
}

impl Disk for Mounted {
    fn open(&self, name: &str, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        let mut state = powered(&self.disk, self.run)?;
        let file = state.inner.open(name, create)?;
        if create && !state.model.names().contains_key(name) {
            state.model.create(ROOT, name);
            state.finish()?;
        }
        Ok(Arc::new(OpenFile {
            disk: self.disk.clone(),
            run: self.run,
            id: state.model.child(ROOT, name)?,
            file,
        }))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(powered(&self.disk, self.run)?
            .model
            .names()
            .keys()
            .cloned()
            .collect())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = powered(&self.disk, self.run)?;
        state.inner.rename(from, to)?;
        state.model.rename(ROOT, from, to)?;
        state.finish()
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut state = powered(&self.disk, self.run)?;
        state.inner.remove(name)?;
        state.model.remove(ROOT, name)?;
        state.finish()
    }

    fn sync_dir(&self) -> io::Result<()> {
        let mut state = powered(&self.disk, self.run)?;
        state.finish()?;
        state.inner.sync_dir()?;
        state.model.sync_dir(ROOT);
        state.model.drop_nameless();
        Ok(())
    }

    fn is_shared(&self) -> bool {
        self.disk.state().inner.is_shared()
    }
}

#[derive(Debug)]
struct OpenFile {
    disk: CrashDisk,
    run: u64,
    /// The model drops the file once no crash can restore its name.
    id: Inode,
    file: Arc<dyn DiskFile>,
}

impl OpenFile {
    /// Passes a change on, and counts it.
    fn change(
        &self,
        below: impl FnOnce() -> io::Result<()>,
        model: impl FnOnce(&mut Contents),
    ) -> io::Result<()> {
        let mut state = powered(&self.disk, self.run)?;
        below()?;
        if let Some(file) = state.model.files.get_mut(&self.id) {
            model(file);
        }
        state.finish()
    }
}

impl DiskFile for OpenFile {
    fn len(&self) -> io::Result<u64> {
        let _state = powered(&self.disk, self.run)?;
        self.file.len()
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        let _state = powered(&self.disk, self.run)?;
        self.file.read_at(offset, buf)
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.change(
            || self.file.write_at(offset, data),
            |file| file.write(offset as usize, data),
        )
    }

    fn write_vectored_at(&self, offset: u64, parts: &[io::IoSlice<'_>]) -> io::Result<()> {
        let data = Vec::from_iter(parts.iter().map(|part| &**part)).concat();
        self.change(
            || self.file.write_vectored_at(offset, parts),
            |file| file.write(offset as usize, &data),
        )
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = powered(&self.disk, self.run)?;
        // If power fails inside a sync, any part of it may be undone.
        state.finish()?;
        self.file.sync()?;
        if let Some(file) = state.model.files.get_mut(&self.id) {
            file.sync();
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.change(|| self.file.set_len(len), |file| file.set_len(len as usize))
    }
}
