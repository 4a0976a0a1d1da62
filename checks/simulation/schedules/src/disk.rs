//! The crashing disk of `quorate-test-disk`, with a scheduling point in each call and between the blocks of an access.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};

use quorate_base::{Disk, DiskFile};
use quorate_marks::reached;
use quorate_test_disk::rng::Rng;
use quorate_test_disk::{Crash, Drive, Inode, Keep, ROOT};
use scheduled::point;

use crate::random::{below, one_in, pause, pick};

pub const BLOCK: usize = 4096;

#[derive(Debug, Default)]
pub struct Device {
    /// Writes and growth fail, a write possibly after some of its blocks.
    pub is_full: AtomicBool,
    /// A sync sleeps for up to this many microseconds.
    pub sync_time: AtomicUsize,
    pub syncs: AtomicUsize,
    /// A bit for each of the first threads, set if it has written.
    writers: AtomicUsize,
    drive: Mutex<Drive>,
    /// The number of blocks written to each file.
    writes: Mutex<BTreeMap<Inode, u64>>,
    /// The number of each file's latest completed sync. Syncs may end out of order.
    last_syncs: Mutex<BTreeMap<Inode, usize>>,
}

impl Device {
    fn drive(&self) -> MutexGuard<'_, Drive> {
        self.drive.lock().unwrap()
    }
}

#[derive(Debug, Default)]
pub struct ScheduledDisk {
    pub device: Arc<Device>,
}

#[derive(Debug)]
struct File {
    device: Arc<Device>,
    inode: Inode,
}

fn thread_bit() -> usize {
    1 << usize::from(shuttle::current::me()).min(usize::BITS as usize - 1)
}

impl ScheduledDisk {
    /// Changes whenever the file of this name is written or replaced.
    pub fn version_of(&self, name: &str) -> (Inode, u64) {
        let inode = self.device.drive().names()[name];
        (
            inode,
            *self.device.writes.lock().unwrap().entry(inode).or_default(),
        )
    }

    pub fn was_written_by_this_thread(&self) -> bool {
        self.device.writers.load(Relaxed) & thread_bit() != 0
    }

    /// The disk after a power failure at this step. It has none of the unsynced sectors, or a random share.
    pub fn crash_image(&self) -> Arc<ScheduledDisk> {
        // With the larger share, about half of the blocks are whole.
        let share = pick(&[Keep::Any, Keep::Some(920_000)]);
        let keep = if one_in(2) { share } else { Keep::Nothing };
        let (image, mut rng) = (ScheduledDisk::default(), Rng::new(below(usize::MAX) as u64));
        *image.device.drive() = self
            .device
            .drive()
            .after_crash(&mut Crash::Random(keep, &mut rng));
        image.into()
    }
}

impl Disk for ScheduledDisk {
    fn open(&self, name: &str, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        point();
        let mut drive = self.device.drive();
        if create && !drive.names().contains_key(name) {
            drive.create(ROOT, name);
        }
        let (device, inode) = (self.device.clone(), drive.child(ROOT, name)?);
        Ok(Arc::new(File { device, inode }))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        point();
        Ok(self.device.drive().names().keys().cloned().collect())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        point();
        self.device.drive().rename(ROOT, from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        point();
        self.device.drive().remove(ROOT, name)
    }

    fn sync_dir(&self) -> io::Result<()> {
        point();
        self.device.drive().sync_dir(ROOT);
        Ok(())
    }
}

/// Cuts an access at block boundaries. Yields the offset in the file, and the part of the buffer.
fn pieces(offset: u64, len: usize) -> impl Iterator<Item = (usize, Range<usize>)> {
    let offset = offset as usize;
    (offset / BLOCK..(offset + len).div_ceil(BLOCK)).map(move |block| {
        let base = block * BLOCK;
        let (start, end) = (offset.max(base), (offset + len).min(base + BLOCK));
        (start, start - offset..end - offset)
    })
}

impl File {
    fn check_space(&self) -> io::Result<()> {
        if self.device.is_full.load(Relaxed) {
            reached!("schedules.disk.full");
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }
}

impl DiskFile for File {
    fn len(&self) -> io::Result<u64> {
        point();
        Ok(self.device.drive().size(self.inode))
    }

    fn allocated(&self) -> io::Result<u64> {
        point();
        Ok(self.device.drive().file(self.inode).allocated() as u64)
    }

    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        for (at, part) in pieces(offset, out.len()) {
            point();
            self.device.drive().files[&self.inode].read_at(at as u64, &mut out[part])?;
        }
        Ok(())
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.device.writers.fetch_or(thread_bit(), Relaxed);
        for (at, part) in pieces(offset, data.len()) {
            point();
            self.check_space()?;
            *self.device.writes.lock().unwrap().entry(self.inode).or_default() += 1;
            self.device.drive().file(self.inode).write(at, &data[part]);
        }
        Ok(())
    }

    /// What was written before the call is durable at its end, and nothing else.
    fn sync(&self) -> io::Result<()> {
        point();
        let number = self.device.syncs.fetch_add(1, Relaxed);
        let begun = self.device.drive().file(self.inode).clone();
        match self.device.sync_time.load(Relaxed) {
            0 => point(),
            max => pause(max),
        }
        let mut last_syncs = self.device.last_syncs.lock().unwrap();
        if last_syncs.get(&self.inode) < Some(&number) {
            last_syncs.insert(self.inode, number);
            self.device.drive().file(self.inode).finish_sync(&begun);
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        point();
        if len > self.device.drive().size(self.inode) {
            self.check_space()?;
        }
        self.device.drive().file(self.inode).set_len(len as usize);
        Ok(())
    }

    /// Truncates the file as the real disk does, so that a late reader fails.
    fn release(&self) {
        reached!("schedules.disk.released");
        self.set_len(0).unwrap();
    }
}
