//! Random pauses, and a sound disk that makes them before and after its calls.

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::{Disk, DiskFile, Shrink};
use quorate_testkit::Random;

/// Pauses in one of this many calls.
#[derive(Clone, Copy, Debug)]
pub struct Delay(u64);

impl Delay {
    pub fn new(seed: u64, name: &str, one_in: RangeInclusive<u32>) -> Delay {
        Delay(Shrink::by(seed).limit(name, u64::MAX, one_in))
    }

    pub fn pause(self) {
        let mut random = Random(RandomState::new().hash_one(()));
        if random.one_in(self.0) {
            std::thread::sleep(heavy_tailed(&mut random));
        }
    }

    fn around<T>(self, call: impl FnOnce() -> T) -> T {
        self.pause();
        let result = call();
        self.pause();
        result
    }
}

/// From 0.1 to 50 ms, with a Pareto distribution. The mean is 0.7 ms.
pub fn heavy_tailed(random: &mut Random) -> Duration {
    Duration::from_micros(50_000 / (1 + random.below(500)))
}

/// A disk or a file.
#[derive(Debug)]
pub struct Delayed<T: ?Sized> {
    inner: Arc<T>,
    read: Delay,
    write: Delay,
    sync: Delay,
}

impl Delayed<dyn Disk> {
    pub fn disk(inner: Arc<dyn Disk>, seed: u64) -> Arc<dyn Disk> {
        Arc::new(Delayed {
            inner,
            read: Delay::new(seed, "read", 16..=256),
            write: Delay::new(seed, "write", 1..=16),
            sync: Delay::new(seed, "sync", 1..=4),
        })
    }
}

impl Disk for Delayed<dyn Disk> {
    fn open(&self, name: &str, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        let Delayed {
            read, write, sync, ..
        } = *self;
        let inner = sync.around(|| self.inner.open(name, create))?;
        Ok(Arc::new(Delayed {
            inner,
            read,
            write,
            sync,
        }))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.read.around(|| self.inner.list())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.sync.around(|| self.inner.rename(from, to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.sync.around(|| self.inner.remove(name))
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.sync.around(|| self.inner.sync_dir())
    }
}

impl DiskFile for Delayed<dyn DiskFile> {
    fn len(&self) -> io::Result<u64> {
        self.read.around(|| self.inner.len())
    }

    fn allocated(&self) -> io::Result<u64> {
        self.inner.allocated()
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        self.read.around(|| self.inner.read_at(offset, buf))
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.write.around(|| self.inner.write_at(offset, data))
    }

    fn reserve(&self, offset: u64, len: u64) -> io::Result<()> {
        self.write.around(|| self.inner.reserve(offset, len))
    }

    fn sync(&self) -> io::Result<()> {
        self.sync.around(|| self.inner.sync())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.write.around(|| self.inner.set_len(len))
    }

    /// Like a real file, it loses its contents, so a reader that was overlooked fails.
    fn release(&self) {
        self.set_len(0).expect("a sound disk");
    }
}
