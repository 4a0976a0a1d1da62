//! Shows that every check of disks can fail. Each disk here has one flaw, and a certain check must find it.

use std::collections::BTreeSet;
use std::io::{self, IoSlice};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorate_base::{Disk, DiskFile};
use quorate_conformance::{CrashDisk, Effort, MemDisk, Stacked, disk, log, power};

/// The flaw of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flaw {
    AlwaysCreates,
    TruncatesOnOpen,
    DropsTheLastByteOfLongWrites,
    ReadsZerosBeyondTheEnd,
    FillsGapsWithGarbage,
    GrowsWithGarbage,
    WritesOnlyTheFirstPart,
    GivesEachHandleItsOwnFile,
    CachesTheLength,
    ListsInReverse,
    RenamesByCopying,
    LeavesRemovedContent,
    RenamesAbsentFiles,
    CannotSyncTwice,
    SharesABufferBetweenThreads,
    DropsTheThousandthWrite,
    // Only a crash reveals the following flaws.
    NeverSyncs,
    NeverSyncsNames,
    SyncsNamesOnce,
    HidesWhatItRemoves,
    RewritesBlocks,
    WritesTwice,
    DelaysOddLengths,
}

use Flaw::*;

#[derive(Debug)]
struct Broken {
    inner: Arc<dyn Disk>,
    flaw: Flaw,
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    writes: AtomicU64,
    synced: AtomicU64,
    hidden: Mutex<BTreeSet<String>>,
    /// The shared buffer of [`SharesABufferBetweenThreads`].
    buffer: Mutex<Vec<u8>>,
    writers: AtomicUsize,
}

#[derive(Debug)]
struct BrokenFile {
    inner: Arc<dyn DiskFile>,
    flaw: Flaw,
    shared: Arc<Shared>,
    /// A new length that was not passed on yet.
    held: Mutex<Option<u64>>,
    /// The length when the file was opened, or that this handle has set since.
    cached: AtomicU64,
}

fn broken(inner: Arc<dyn Disk>, flaw: Flaw) -> Arc<dyn Disk> {
    Arc::new(Broken {
        inner,
        flaw,
        shared: Arc::default(),
    })
}

fn content(file: &dyn DiskFile) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; file.len()? as usize];
    file.read_at(0, &mut bytes)?;
    Ok(bytes)
}

impl Disk for Broken {
    fn open(&self, name: &str, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        let mut inner = self.inner.open(name, create || self.flaw == AlwaysCreates)?;
        if self.flaw == TruncatesOnOpen && create {
            inner.set_len(0)?;
        }
        if self.flaw == GivesEachHandleItsOwnFile {
            let copy = MemDisk::new().open(name, true)?;
            copy.write_at(0, &content(&*inner)?)?;
            inner = copy;
        }
        let len = inner.len()?;
        Ok(Arc::new(BrokenFile {
            inner,
            flaw: self.flaw,
            shared: self.shared.clone(),
            held: Mutex::default(),
            cached: len.into(),
        }))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = self.inner.list()?;
        if self.flaw == ListsInReverse {
            names.reverse();
        }
        Ok(names)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        match self.flaw {
            RenamesByCopying if from != to => {
                let bytes = content(&*self.inner.open(from, false)?)?;
                let target = self.inner.open(to, true)?;
                target.set_len(0)?;
                target.write_at(0, &bytes)?;
                target.sync()?;
                self.inner.remove(from)
            }
            RenamesAbsentFiles => self.inner.rename(from, to).or(Ok(())),
            _ => self.inner.rename(from, to),
        }
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        if self.flaw == HidesWhatItRemoves {
            self.shared.hidden.lock().unwrap().insert(name.to_owned());
            return Ok(());
        }
        if self.flaw == LeavesRemovedContent {
            return self.inner.rename(name, "trash");
        }
        self.inner.remove(name)
    }

    fn sync_dir(&self) -> io::Result<()> {
        let before = self.shared.synced.fetch_add(1, Ordering::Relaxed);
        match self.flaw {
            NeverSyncsNames => Ok(()),
            SyncsNamesOnce if before > 0 => Ok(()),
            CannotSyncTwice if before > 0 => Err(io::Error::other("synced enough")),
            _ => self.inner.sync_dir(),
        }
    }
}

impl DiskFile for BrokenFile {
    fn len(&self) -> io::Result<u64> {
        match *self.held.lock().unwrap() {
            Some(len) => Ok(len),
            None if self.flaw == CachesTheLength => Ok(self.cached.load(Ordering::Relaxed)),
            None => self.inner.len(),
        }
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        let len = self.inner.len()?;
        if matches!(self.flaw, ReadsZerosBeyondTheEnd | DelaysOddLengths)
            && offset.saturating_add(buf.len() as u64) > len
        {
            buf.fill(0);
            let there = len.saturating_sub(offset).min(buf.len() as u64) as usize;
            return self.inner.read_at(offset.min(len), &mut buf[..there]);
        }
        self.inner.read_at(offset, buf)
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let len = self.inner.len()?;
        let end = offset + data.len() as u64;
        if !data.is_empty() {
            self.cached.fetch_max(end, Ordering::Relaxed);
        }
        let nth = self.shared.writes.fetch_add(1, Ordering::Relaxed);
        match self.flaw {
            DropsTheLastByteOfLongWrites if data.len() > 4096 => {
                self.inner.write_at(offset, &data[..data.len() - 1])
            }
            FillsGapsWithGarbage if offset > len => {
                self.inner.write_at(len, &vec![0xaa; (offset - len) as usize])?;
                self.inner.write_at(offset, data)
            }
            DropsTheThousandthWrite if nth == 999 => Ok(()),
            SharesABufferBetweenThreads => self.write_through_buffer(offset, data),
            RewritesBlocks => {
                // Erases the whole block and then writes it, like a careless flash translation layer.
                let (from, to) = (offset / 4096 * 4096, end.next_multiple_of(4096).min(len.max(end)));
                let mut block = content(&*self.inner)?;
                block.resize(len.max(end) as usize, 0);
                block[offset as usize..end as usize].copy_from_slice(data);
                self.inner.write_at(from, &vec![0xaa; (to - from) as usize])?;
                self.inner.write_at(from, &block[from as usize..to as usize])
            }
            WritesTwice if data.len() > 2048 => {
                self.inner.write_at(offset, &vec![0xaa; data.len()])?;
                self.inner.write_at(offset, data)
            }
            _ => self.inner.write_at(offset, data),
        }
    }

    fn write_vectored_at(&self, offset: u64, parts: &[IoSlice<'_>]) -> io::Result<()> {
        if self.flaw == WritesOnlyTheFirstPart {
            return parts.first().map_or(Ok(()), |part| self.write_at(offset, part));
        }
        let whole: Vec<u8> = parts.iter().flat_map(|part| part.iter().copied()).collect();
        self.write_at(offset, &whole)
    }

    fn sync(&self) -> io::Result<()> {
        match self.flaw {
            NeverSyncs => Ok(()),
            _ => self.inner.sync(),
        }
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let now = self.inner.len()?;
        self.cached.store(len, Ordering::Relaxed);
        match self.flaw {
            GrowsWithGarbage if len > now => self.inner.write_at(now, &vec![0xaa; (len - now) as usize]),
            DelaysOddLengths if len >= now && !len.is_multiple_of(512) => {
                *self.held.lock().unwrap() = Some(len);
                Ok(())
            }
            _ => self.inner.set_len(len),
        }
    }
}

impl BrokenFile {
    /// Copies the data into a buffer that all threads share, and from there to the file. The first two
    /// writers of the shared file wait for each other in between, so the flaw shows with any scheduling of
    /// the threads.
    fn write_through_buffer(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        *self.shared.buffer.lock().unwrap() = data.to_vec();
        if data.len() == 700
            && self.inner.len()? == 5600
            && self.shared.writers.fetch_add(1, Ordering::SeqCst) < 2
        {
            let patience = Instant::now();
            while self.shared.writers.load(Ordering::SeqCst) < 2
                && patience.elapsed() < Duration::from_secs(60)
            {
                std::thread::yield_now();
            }
        }
        let buffer = self.shared.buffer.lock().unwrap();
        self.inner.write_at(offset, &buffer)
    }
}

#[test]
fn each_check_of_the_contract_can_fail() {
    let flaws = [
        (AlwaysCreates, "opening a missing file returns NotFound"),
        (TruncatesOnOpen, "opening a missing file returns NotFound"),
        (DropsTheLastByteOfLongWrites, "reads return what was written"),
        (ReadsZerosBeyondTheEnd, "a read past the end"),
        (FillsGapsWithGarbage, "a write past the end"),
        (GrowsWithGarbage, "set_len truncates"),
        (WritesOnlyTheFirstPart, "a vectored write"),
        (
            GivesEachHandleItsOwnFile,
            "opening a missing file returns NotFound",
        ),
        (CachesTheLength, "two handles to one file"),
        (ListsInReverse, "list returns exactly"),
        (RenamesByCopying, "a rename replaces"),
        (LeavesRemovedContent, "removed files are gone"),
        (RenamesAbsentFiles, "renaming or removing a missing file"),
        (CannotSyncTwice, "syncing succeeds"),
        (SharesABufferBetweenThreads, "concurrent writes"),
        (DropsTheThousandthWrite, "a long random sequence"),
    ];
    for (flaw, check) in flaws {
        let failure = disk::contract(|| Ok(broken(Arc::new(MemDisk::new()), flaw))).expect_err(check);
        assert!(failure.check.starts_with(check), "{flaw:?}: {failure}");
    }
}

fn stacked(seed: u64, flaw: Flaw) -> impl quorate_conformance::Medium {
    let raw = CrashDisk::over(Arc::new(MemDisk::new()), seed);
    Stacked::new(raw, move |raw| Ok(broken(raw, flaw)))
}

#[test]
fn each_check_of_power_failures_can_fail() {
    let flaws = [
        (NeverSyncs, "synced data"),
        (NeverSyncsNames, "synced data"),
        (RewritesBlocks, "synced data"),
        (WritesTwice, "a power failure leaves each sector"),
        (RenamesByCopying, "replacing a file by a rename"),
        (SyncsNamesOnce, "replacing a file by a rename"),
        (HidesWhatItRemoves, "creations, renames and removals"),
        (DelaysOddLengths, "a file that was extended"),
    ];
    for (flaw, check) in flaws {
        let failure = power::survival(|seed| stacked(seed, flaw), Effort::thorough()).expect_err(check);
        assert!(failure.check.starts_with(check), "{flaw:?}: {failure}");
    }
}

#[test]
fn the_log_notices_a_disk_that_loses_synced_data() {
    for flaw in [NeverSyncs, NeverSyncsNames, RewritesBlocks] {
        let failure = log::survival(|seed| stacked(seed, flaw), Effort::thorough());
        failure.expect_err(&format!("{flaw:?}"));
    }
}
