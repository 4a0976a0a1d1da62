//! A disk in memory whose calls are scheduling points. Unlike the testkit's, its files are sparse and share their
//! blocks, so that a crash image is cheap enough to take at any step.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use quorate_base::{Disk, DiskFile};
use quorate_marks::reached;
use scheduled::point;

use crate::random::{one_in, pause};

pub const BLOCK: usize = 4096;
type Block = Arc<[u8; BLOCK]>;
type Names = BTreeMap<String, Arc<File>>;

#[derive(Debug, Default)]
pub struct Device {
    /// Writes and growth fail, a write possibly after some of its blocks.
    pub is_full: AtomicBool,
    /// A sync sleeps for up to this many microseconds.
    pub sync_time: AtomicUsize,
    pub syncs: AtomicUsize,
    /// A bit for each of the first threads, set if it has written.
    writers: AtomicUsize,
}

#[derive(Debug, Default)]
pub struct ScheduledDisk {
    pub device: Arc<Device>,
    names: Mutex<Names>,
    durable_names: Mutex<Names>,
}

#[derive(Debug, Default)]
struct File {
    device: Arc<Device>,
    content: Mutex<Content>,
    durable: Mutex<Content>,
}

#[derive(Clone, Debug, Default)]
struct Content {
    len: u64,
    blocks: BTreeMap<u64, Block>,
    /// How many syncs have begun.
    syncs: u64,
    writes: u64,
}

fn thread_bit() -> usize {
    1 << usize::from(shuttle::current::me()).min(usize::BITS as usize - 1)
}

impl ScheduledDisk {
    /// Changes whenever the file of this name is written or replaced.
    pub fn version_of(&self, name: &str) -> (usize, u64) {
        let file = &self.names.lock().unwrap()[name];
        (Arc::as_ptr(file).addr(), file.content.lock().unwrap().writes)
    }

    pub fn was_written_by_this_thread(&self) -> bool {
        self.device.writers.load(Relaxed) & thread_bit() != 0
    }

    /// The disk after a power failure at this step. It has none of the unsynced blocks, or a random half.
    pub fn crash_image(&self) -> Arc<ScheduledDisk> {
        let (image, keeps_some) = (ScheduledDisk::default(), one_in(2));
        let names = if keeps_some && one_in(2) {
            &self.names
        } else {
            &self.durable_names
        };
        for (name, file) in names.lock().unwrap().iter() {
            let mut content = file.durable.lock().unwrap().clone();
            if keeps_some {
                let unsynced = file.content.lock().unwrap().clone();
                content.len = content.len.max(unsynced.len);
                content
                    .blocks
                    .extend(unsynced.blocks.into_iter().filter(|_| one_in(2)));
            }
            let file = File {
                device: image.device.clone(),
                durable: content.clone().into(),
                content: content.into(),
            };
            image.names.lock().unwrap().insert(name.clone(), file.into());
        }
        image.into()
    }
}

impl Disk for ScheduledDisk {
    fn open(&self, name: &str, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        point();
        let mut names = self.names.lock().unwrap();
        if create && !names.contains_key(name) {
            let device = self.device.clone();
            names.insert(
                name.to_owned(),
                Arc::new(File {
                    device,
                    ..File::default()
                }),
            );
        }
        Ok(names.get(name).ok_or(io::ErrorKind::NotFound)?.clone())
    }

    fn list(&self) -> io::Result<Vec<String>> {
        point();
        Ok(self.names.lock().unwrap().keys().cloned().collect())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        point();
        let mut names = self.names.lock().unwrap();
        let file = names.remove(from).ok_or(io::ErrorKind::NotFound)?;
        names.insert(to.to_owned(), file);
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        point();
        self.names
            .lock()
            .unwrap()
            .remove(name)
            .ok_or(io::ErrorKind::NotFound)?;
        Ok(())
    }

    fn sync_dir(&self) -> io::Result<()> {
        point();
        *self.durable_names.lock().unwrap() = self.names.lock().unwrap().clone();
        Ok(())
    }
}

/// Cuts an access at block boundaries. Yields the block, the part of the block, and the part of the buffer.
fn pieces(offset: u64, len: usize) -> impl Iterator<Item = (u64, Range<usize>, Range<usize>)> {
    let offset = offset as usize;
    (offset / BLOCK..(offset + len).div_ceil(BLOCK)).map(move |block| {
        let base = block * BLOCK;
        let (start, end) = (offset.max(base), (offset + len).min(base + BLOCK));
        (
            block as u64,
            start - base..end - base,
            start - offset..end - offset,
        )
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
        Ok(self.content.lock().unwrap().len)
    }

    fn allocated(&self) -> io::Result<u64> {
        point();
        Ok((self.content.lock().unwrap().blocks.len() * BLOCK) as u64)
    }

    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        for (block, inside, part) in pieces(offset, out.len()) {
            point();
            let content = self.content.lock().unwrap();
            if offset + part.end as u64 > content.len {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            match content.blocks.get(&block) {
                Some(block) => out[part].copy_from_slice(&block[inside]),
                None => out[part].fill(0),
            }
        }
        Ok(())
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.device.writers.fetch_or(thread_bit(), Relaxed);
        for (block, inside, part) in pieces(offset, data.len()) {
            point();
            self.check_space()?;
            let mut content = self.content.lock().unwrap();
            content.writes += 1;
            content.len = content.len.max(offset + part.end as u64);
            let block = content
                .blocks
                .entry(block)
                .or_insert_with(|| Arc::new([0; BLOCK]));
            Arc::make_mut(block)[inside].copy_from_slice(&data[part]);
        }
        Ok(())
    }

    /// What was written before the call is durable at its end, and nothing else.
    fn sync(&self) -> io::Result<()> {
        point();
        self.device.syncs.fetch_add(1, Relaxed);
        self.content.lock().unwrap().syncs += 1;
        let synced = self.content.lock().unwrap().clone();
        match self.device.sync_time.load(Relaxed) {
            0 => point(),
            max => pause(max),
        }
        let mut durable = self.durable.lock().unwrap();
        if durable.syncs < synced.syncs {
            *durable = synced;
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        assert!(
            len.is_multiple_of(BLOCK as u64),
            "this disk cuts files only between blocks"
        );
        point();
        let mut content = self.content.lock().unwrap();
        if len > content.len {
            self.check_space()?;
        }
        content.len = len;
        content.blocks.split_off(&(len / BLOCK as u64));
        Ok(())
    }

    /// Truncates the file as the real disk does, so that a late reader fails.
    fn release(&self) {
        reached!("schedules.disk.released");
        self.set_len(0).unwrap();
    }
}
