//! The layers beneath redb, under any calls from any threads. A block has one writer at a time.
//! An upper layer's lock can hide a race in a lower one, so each of the three is sometimes the top.
//!
//! - A read returns the last write, and does not wait for a sync.
//! - After a sync, or the drain that follows it on a full disk, a crash keeps all earlier writes and their checksums.
//! - A crash that keeps a header also keeps what was synced before that header was written.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};

use quorate_base::{Disk, DiskFile};
use quorate_kv::{Backend, Buffered, ChecksummedFile};
use quorate_marks::reached;
use redb::{BackendError, StorageBackend};

use super::on_threads;
use crate::disk::{BLOCK, ScheduledDisk};
use crate::random::{below, one_in, pause, pick};
use crate::scheduler::without_waiting;

/// The blocks in use: the header, and runs at the start, across two sectors of checksums, and across groups.
const BLOCKS: [usize; 19] = [
    0, 1, 2, 3, 4, 5, 6, 126, 127, 128, 129, 1021, 1022, 1023, 1024, 2044, 2045, 2046, 2047,
];
/// The positions in [`BLOCKS`] of the runs. The end of the file moves within the last one.
const RUNS: [Range<usize>; 4] = [1..7, 7..11, 11..15, TAIL];
const TAIL: Range<usize> = 15..19;
const HEADER_BYTES: usize = 320;

/// The number of a write for each of [`BLOCKS`]; 0 if its content is undefined.
type Versions = [u32; BLOCKS.len()];

#[derive(Default)]
struct Record {
    writes: u32,
    begun: Versions,
    completed: Versions,
    /// Covered by a sync that has returned, although they may wait for disk space.
    synced: Versions,
    durable: Versions,
    /// The version of each header, and what was synced before it.
    headers: Vec<(u32, Versions)>,
    /// The number of readers, or -1 for a writer.
    users: [i32; BLOCKS.len()],
    /// How many of [`BLOCKS`] the file has.
    len: usize,
}

struct Stack {
    disk: Arc<ScheduledDisk>,
    top: Box<dyn StorageBackend>,
    backend: Option<Backend>,
    may_fill: bool,
    record: Mutex<Record>,
}

fn offset(at: usize) -> u64 {
    (BLOCKS[at] * BLOCK) as u64
}

fn content(at: usize, version: u32) -> Vec<u8> {
    let len = if at == 0 { HEADER_BYTES } else { BLOCK };
    (u64::from(version) | (at as u64) << 32)
        .to_le_bytes()
        .repeat(len / 8)
}

fn version_of(bytes: &[u8]) -> u32 {
    u32::from_le_bytes(*bytes.first_chunk().unwrap())
}

fn raise(versions: &mut Versions, to: Versions) {
    *versions = std::array::from_fn(|at| versions[at].max(to[at]));
}

fn open(disk: &ScheduledDisk) -> ChecksummedFile {
    ChecksummedFile::open("file", disk.open("file", false).unwrap()).unwrap()
}

/// A disk with version 1 of every block.
fn prepared_disk() -> Arc<ScheduledDisk> {
    let disk = ScheduledDisk::default();
    let file = ChecksummedFile::create("file", disk.open("file", true).unwrap(), 1).unwrap();
    file.set_len(offset(TAIL.end - 1) + BLOCK as u64).unwrap();
    (0..BLOCKS.len()).for_each(|at| file.write_at(offset(at), &content(at, 1)).unwrap());
    file.sync().unwrap();
    disk.sync_dir().unwrap();
    disk.into()
}

impl Stack {
    fn new() -> Stack {
        let disk = prepared_disk();
        disk.device.sync_time.store(pick(&[0, 100, 10_000]), Relaxed);
        let backend =
            (!one_in(5)).then(|| Backend::new.construct(open(&disk), pick(&[16 << 10, 1 << 20, 24 << 20])));
        let top: Box<dyn StorageBackend> = match backend.clone() {
            None => Box::new(Bare(open(&disk))),
            Some(backend) if one_in(3) => Box::new(backend),
            Some(backend) => Box::new(Buffered::new(backend, pick(&[0, 2, 4, 100]) * BLOCK)),
        };
        let all = [1; BLOCKS.len()];
        let record = Record {
            writes: 1,
            begun: all,
            completed: all,
            durable: all,
            len: BLOCKS.len(),
            ..Record::default()
        };
        Stack {
            disk,
            top,
            may_fill: backend.is_some() && one_in(2),
            backend,
            record: record.into(),
        }
    }

    fn record(&self) -> MutexGuard<'_, Record> {
        self.record.lock().unwrap()
    }

    fn write(&self, run: Range<usize>) {
        let mut record = self.record();
        if run.end > record.len || record.users[run.clone()].iter().any(|users| *users != 0) {
            return;
        }
        reached!("schedules.layers.concurrent_writes", record.users.contains(&-1));
        record.writes += 1;
        let (version, synced) = (record.writes, record.synced);
        record.users[run.clone()].fill(-1);
        record.begun[run.clone()].fill(version);
        record
            .headers
            .extend((run.start == 0).then_some((version, synced)));
        drop(record);
        let blocks: Vec<_> = run.clone().map(|at| content(at, version)).collect();
        self.top.write(offset(run.start), &blocks.concat()).unwrap();
        self.record().completed[run.clone()].fill(version);
        self.record().users[run].fill(0);
    }

    fn read(&self, run: Range<usize>) {
        let mut record = self.record();
        if run
            .clone()
            .any(|at| record.users[at] < 0 || record.completed[at] == 0)
        {
            return;
        }
        run.clone().for_each(|at| record.users[at] += 1);
        let expected: Vec<_> = run.clone().map(|at| content(at, record.completed[at])).collect();
        drop(record);
        let mut found = vec![0xff; expected.len() * expected[0].len()];
        without_waiting("a read", || self.top.read(offset(run.start), &mut found).unwrap());
        for ((at, expected), found) in run.zip(expected).zip(found.chunks(BLOCK)) {
            assert!(
                found == expected,
                "block {} reads as write {} after write {}",
                BLOCKS[at],
                version_of(found),
                version_of(&expected)
            );
            self.record().users[at] -= 1;
        }
    }

    /// Reads a block without excluding its writers. Either version will do, but not an error or a mixture.
    fn read_beside_writes(&self, at: usize) {
        let (oldest, mut found) = (self.record().completed[at], content(at, 0));
        self.top.read(offset(at), &mut found).unwrap();
        let (version, newest) = (version_of(&found), self.record().begun[at]);
        reached!("schedules.layers.read_beside_write", oldest < newest);
        assert!(
            (oldest..=newest).contains(&version) && found == content(at, version),
            "block {} reads as write {version} after write {oldest}",
            BLOCKS[at]
        );
    }

    fn resize(&self) {
        let mut record = self.record();
        if record.users[TAIL].iter().any(|users| *users != 0) {
            return;
        }
        let bytes = |len: usize| offset(TAIL.start) + ((len - TAIL.start) * BLOCK) as u64;
        let (old, new) = (record.len, TAIL.start + below(TAIL.len() + 1));
        reached!("schedules.layers.grown", new > old);
        record.users[TAIL].fill(-1);
        record.begun[new..].fill(0);
        record.completed[new..].fill(0);
        record.len = new;
        drop(record);
        assert_eq!(self.top.len().unwrap(), bytes(old), "the length has changed");
        self.top.set_len(bytes(new)).unwrap();
        assert_eq!(self.top.len().unwrap(), bytes(new), "the length was not set");
        self.record().users[TAIL].fill(0);
    }

    fn sync(&self) {
        let completed = self.record().completed;
        self.top.sync_data().unwrap();
        raise(&mut self.record().synced, completed);
        if self.may_fill && self.backend.as_ref().is_some_and(Backend::is_deferred) {
            return reached!("schedules.layers.sync_deferred");
        }
        raise(&mut self.record().durable, completed);
        self.crash();
    }

    fn drain(&self) -> bool {
        let synced = self.record().synced;
        let is_drained = self
            .backend
            .as_ref()
            .is_none_or(|backend| backend.drain().unwrap());
        if is_drained {
            raise(&mut self.record().durable, synced);
        }
        is_drained
    }

    fn crash(&self) {
        let synced = self.record().synced;
        if self.may_fill
            && self
                .backend
                .as_ref()
                .is_some_and(|backend| !backend.is_deferred())
        {
            raise(&mut self.record().durable, synced);
        }
        let record = self.record();
        let (image, begun, mut required) = (self.disk.crash_image(), record.begun, record.durable);
        drop(record);
        let (file, mut found) = (open(&image), vec![0; BLOCK]);
        file.read_at(0, &mut found[..HEADER_BYTES]).unwrap();
        let (header, durable) = (version_of(&found), required);
        assert!(header >= required[0], "a crash lost a synced header");
        if let Some((_, synced)) = self
            .record()
            .headers
            .iter()
            .find(|(version, _)| *version == header)
        {
            raise(&mut required, *synced);
        }
        // A block that was written again may be torn.
        for at in (1..BLOCKS.len()).filter(|at| required[*at] == begun[*at]) {
            let read = file.read_at(offset(at), &mut found);
            let why = if durable[at] == required[at] {
                "was synced"
            } else {
                "precedes the header"
            };
            assert!(
                read.is_ok() && found == content(at, required[at]),
                "a crash lost write {} of block {}, which {why}: {read:?}",
                required[at],
                BLOCKS[at]
            );
        }
    }

    fn step(&self, favorite: usize) {
        let run = &RUNS[if one_in(3) { below(RUNS.len()) } else { favorite }];
        let start = run.start + below(run.len());
        let run = if one_in(10) {
            0..1
        } else {
            start..run.end.min(start + pick(&[1, 1, 2, 3, 4]))
        };
        match below(20) {
            0..7 => self.write(run),
            7 => self.resize(),
            8 => self.sync(),
            9 => {
                self.sync();
                self.write(0..1);
            }
            10 | 11 if self.may_fill => reached!("schedules.layers.drain_failed", !self.drain()),
            // A write that fails halfway leaves its blocks undefined until the call returns.
            10..13 if !self.may_fill && run.start < TAIL.start => self.read_beside_writes(run.start),
            12 if self.may_fill => self.disk.device.is_full.store(one_in(2), Relaxed),
            13 | 14 if self.may_fill => {
                self.disk.device.is_full.store(true, Relaxed);
                self.write(run);
                self.sync();
                self.disk.device.is_full.store(false, Relaxed);
                self.drain();
            }
            _ => self.read(run),
        }
    }
}

pub fn run() {
    let (stack, favorite, writers) = (Stack::new(), below(RUNS.len()), 2 + below(2));
    let (running, is_full): (_, &AtomicBool) = (AtomicUsize::new(writers), &stack.disk.device.is_full);
    on_threads(writers + 1, &|number| {
        if number < writers {
            (0..5 + below(25)).for_each(|_| stack.step(favorite));
            running.fetch_sub(1, Relaxed);
            return;
        }
        // This thread never queues behind a writer, so it acts while one is stalled.
        for _ in (0..60).take_while(|_| running.load(Relaxed) > 0) {
            pause(20_000);
            match below(8) {
                0 => stack.crash(),
                1..4 if stack.may_fill => is_full.store(one_in(2), Relaxed),
                _ => RUNS[favorite].clone().for_each(|at| stack.read(at..at + 1)),
            }
        }
    });
    is_full.store(false, Relaxed);
    stack.sync();
    assert!(stack.drain(), "the disk has space again");
    stack.crash();
    (0..BLOCKS.len()).for_each(|at| stack.read(at..at + 1));
}

/// The backend counts the same bytes, and syncs as often, whether the writes come from one thread or from several.
pub fn counters() {
    let cache_bytes = pick(&[512 << 10, 1 << 20]);
    let [alone, together] = [1, 3].map(|threads| {
        let disk = prepared_disk();
        let backend = Backend::new.construct(open(&disk), cache_bytes);
        on_threads(threads, &|number| {
            (0..129 / threads).for_each(|_| backend.write(offset(1 + number), &[1; BLOCK]).unwrap());
        });
        (backend.written(), disk.device.syncs.load(Relaxed))
    });
    assert!(alone.1 > 1, "the backend never synced by itself");
    assert_eq!(alone, together, "the bytes written and the syncs differ");
}

/// `Backend::new` takes no cache size in version 0.3.0, whose races show that this check works.
trait Constructor<Arguments> {
    fn construct(self, file: ChecksummedFile, cache_bytes: usize) -> Backend;
}

impl<F: Fn(ChecksummedFile) -> Backend> Constructor<()> for F {
    fn construct(self, file: ChecksummedFile, _: usize) -> Backend {
        self(file)
    }
}

impl<F: Fn(ChecksummedFile, usize) -> Backend> Constructor<usize> for F {
    fn construct(self, file: ChecksummedFile, cache_bytes: usize) -> Backend {
        self(file, cache_bytes)
    }
}

/// The lowest layer alone.
#[derive(Debug)]
struct Bare(ChecksummedFile);

impl StorageBackend for Bare {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.len()?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(self.0.read_at(offset, out)?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        Ok(self.0.write_at(offset, data)?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        Ok(self.0.set_len(len)?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.0.sync()?)
    }
}
