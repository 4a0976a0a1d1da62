//! The file stays in proportion to its content, however long clients overwrite keys. Freed pages are reused,
//! and the file is rewritten when that is not enough. A rewrite loses nothing if power fails or the disk runs
//! full.

use crate::support::{apply, jobs, put, read};

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::{Disk, Index, LogId, StateMachine};
use quorate_kv::*;
use quorate_testkit::Random;
use quorate_testkit::campaign::stride;
use quorate_testkit::disk::{Fault, MemDisk};

const SLACK: u64 = 2 << 20;

fn options() -> Options {
    Options {
        flush_bytes: 128 << 10,
        cache_bytes: 1 << 20,
        compact_chunk: 500,
        recent_share: 1,
        recent_from: 0,
        slack_bytes: SLACK,
        ..Options::default()
    }
}

fn open(disk: &MemDisk) -> io::Result<Kv> {
    Kv::open(Arc::new(disk.clone()), options())
}

/// Overwrites the same keys, with a compaction now and then.
struct Life {
    disk: MemDisk,
    kv: Kv,
    random: Random,
    /// The greatest length of the file, and the greatest size of its content.
    longest: u64,
    most: u64,
}

impl Life {
    fn new() -> Life {
        let disk = MemDisk::default();
        let kv = open(&disk).unwrap();
        let (random, longest, most) = (Random(1), 0, 0);
        Life {
            disk,
            kv,
            random,
            longest,
            most,
        }
    }

    fn command(&mut self, command: &Command) {
        apply(&mut self.kv, command).unwrap();
        jobs(&mut self.kv, false);
        let Size { total, in_use } = self.kv.size();
        self.longest = self.longest.max(total);
        self.most = self.most.max(in_use);
    }

    /// Puts to 300 keys, about 400 KB in all, and a compaction.
    fn round(&mut self, puts: usize) {
        for _ in 0..puts {
            let len = 200 + self.random.below(2000) as usize;
            let (key, byte) = (self.random.below(300), self.random.word() as u8);
            self.command(&Command::Put(put(format!("key{key:04}"), vec![byte; len])));
        }
        let revision = self.kv.revision() - 100;
        self.command(&Command::Compact {
            revision,
            physical: false,
        });
        jobs(&mut self.kv, true);
    }
}

#[test]
fn endless_overwrites_do_not_grow_the_file() {
    let mut life = Life::new();
    (0..20).for_each(|_| life.round(500));
    let (longest, most) = (life.longest, life.most);
    (0..100).for_each(|_| life.round(500));
    assert!(life.most < most * 3 / 2, "the content is what it was");
    // The file still takes a little more space, until all of its blocks were used once.
    assert!(
        life.longest <= longest * 3 / 2,
        "{} after {longest}",
        life.longest
    );
    assert!(longest <= 4 * most + SLACK, "{longest} for {most}");
}

#[test]
fn long_values_come_back_whole_and_go_whole() {
    let disk = MemDisk::default();
    let mut kv = open(&disk).unwrap();
    let apply = |kv: &mut Kv, command: Command| {
        apply(kv, &command).unwrap();
        jobs(kv, true);
    };
    let empty = kv.size().in_use;
    let lens = [8191, 8192, 10_000, 65_536, 100_000, 1 << 20, 3];
    let value = |len: usize| Bytes::from_iter((0..len).map(|n| (n * 7 + len) as u8));
    for len in lens {
        apply(&mut kv, Command::Put(put("k", value(len))));
    }
    let all = kv.size().in_use;
    assert!(all > lens.iter().sum::<usize>() as u64);
    drop(kv);
    let mut kv = open(&disk).unwrap();
    for (revision, len) in (2..).zip(lens) {
        let request = RangeRequest {
            key: Bytes::from_static(b"k"),
            revision,
            ..RangeRequest::default()
        };
        assert_eq!(
            kv.range(&request).unwrap().kvs[0].value,
            value(len),
            "{len} bytes"
        );
    }
    for revision in [7, 8] {
        let physical = true;
        apply(&mut kv, Command::Compact { revision, physical });
    }
    let left = kv.size().in_use;
    assert!(left < all - (1 << 20), "{left} of {all}");
    assert!(left < empty + 1000, "{left} bytes for one short value");
}

#[test]
fn a_slow_reader_of_a_snapshot_does_not_grow_the_file() {
    let mut life = Life::new();
    (0..5).for_each(|_| life.round(500));
    let view = life.kv.snapshot().unwrap();
    let (at, hash) = (life.kv.applied(), life.kv.hash().unwrap());
    (0..100).for_each(|_| life.round(500));
    // redb grows the file by doubling.
    let bound = 2 * (4 * life.most + 2 * SLACK);
    assert!(life.longest <= bound, "{} for {}", life.longest, life.most);
    // The snapshot has the state from then, although the file was replaced since.
    let mut other = open(&MemDisk::default()).unwrap();
    other.restore(at, &mut read(view).as_slice()).unwrap();
    assert_eq!(other.hash().unwrap(), hash);
    let hash = life.kv.hash().unwrap();
    assert_eq!(open(&life.disk).unwrap().hash().unwrap(), hash);
}

fn unflushed(kv: &mut Kv) {
    apply(kv, &Command::Put(put("unflushed", ""))).unwrap();
}

/// A store whose file is far longer than its content.
fn oversized() -> MemDisk {
    let disk = MemDisk::default();
    let never = Options {
        slack_bytes: u64::MAX,
        ..options()
    };
    let mut kv = Kv::open(Arc::new(disk.clone()), never).unwrap();
    let view = kv.snapshot().unwrap();
    while kv.size().total < 4 * SLACK {
        for n in 0..100 {
            let value = vec![kv.applied().index.0 as u8; 1500];
            apply(&mut kv, &Command::Put(put(format!("key{n:04}"), value))).unwrap();
        }
        let (revision, physical) = (kv.revision(), false);
        apply(&mut kv, &Command::Compact { revision, physical }).unwrap();
        kv.job(true).unwrap()().unwrap();
    }
    drop((view, kv));
    disk
}

/// A copy of the store. The next job rewrites the file, with something to flush on top.
fn due(oversized: &MemDisk) -> (MemDisk, Kv) {
    let disk = MemDisk::of(&oversized.files());
    let mut kv = open(&disk).unwrap();
    let Size { total, in_use } = kv.size();
    assert!(total > 4 * in_use + SLACK, "{:?}", kv.size());
    unflushed(&mut kv);
    (disk, kv)
}

#[test]
fn a_crash_during_a_rewrite_loses_nothing() {
    let oversized = oversized();
    let (disk, mut kv) = due(&oversized);
    let (hash, total) = (kv.hash().unwrap(), kv.size().total);
    let (flushed, all) = (kv.durable(), kv.applied().index);
    let before = disk.calls();
    kv.job(true).unwrap()().unwrap();
    let ops = disk.calls() - before;
    assert!(ops > 20, "too short to tell: {ops}");
    assert_eq!(kv.durable(), all);
    jobs(&mut kv, true);
    assert!(kv.size().total < total / 2, "{:?} after {total}", kv.size());
    assert_eq!(kv.hash().unwrap(), hash);

    for op in (0..ops).step_by(stride()) {
        let (disk, mut kv) = due(&oversized);
        disk.fail_at(op, Fault::Crash);
        kv.job(true).unwrap()().unwrap_err();
        for seed in 0..2 {
            let left = disk.after_random_crash(seed);
            let mut found = open(&left).unwrap();
            assert_eq!(left.list().unwrap(), ["store"], "crash at operation {op}");
            let at = found.applied();
            assert!(at.index == flushed || at.index == all, "crash at operation {op}");
            if at.index == flushed {
                unflushed(&mut found);
            }
            assert_eq!(
                found.hash().unwrap(),
                hash,
                "crash at operation {op}, seed {seed}"
            );
        }
    }
}

#[test]
fn without_room_for_a_rewrite_the_old_file_stays_in_use() {
    let (disk, mut kv) = due(&oversized());
    let (hash, total, all) = (kv.hash().unwrap(), kv.size().total, kv.applied().index);
    let job = kv.job(true).unwrap();
    disk.full_after(Some(3));
    job().unwrap();
    assert!(kv.job(true).is_none(), "no room for the flush either");
    assert!(kv.waits_for_room());
    kv.job(true).unwrap()().unwrap();
    assert!(!disk.list().unwrap().iter().any(|name| name == "store.new"));
    assert!(kv.job(true).is_none(), "nor in the reserve");
    disk.full_after(None);
    jobs(&mut kv, true);
    assert_eq!((kv.durable(), kv.hash().unwrap()), (all, hash));
    assert!(kv.size().total >= total / 2, "it is not tried again at once");
    drop(kv);
    assert_eq!(open(&disk).unwrap().hash().unwrap(), hash);
}

#[test]
fn a_rewrite_does_not_overwrite_a_restored_snapshot() {
    let mut other = Life::new();
    (0..3).for_each(|_| other.round(500));
    let (to, hash) = (other.kv.applied(), other.kv.hash().unwrap());
    let stream = read(other.kv.snapshot().unwrap());

    let (disk, mut kv) = due(&oversized());
    let job = kv.job(true).unwrap();
    kv.restore(to, &mut stream.as_slice()).unwrap();
    job().unwrap();
    jobs(&mut kv, true);
    assert_eq!((kv.applied(), kv.hash().unwrap()), (to, hash));
    assert_eq!(kv.durable(), Index(to.index.get()));
    drop(kv);
    assert_eq!(open(&disk).unwrap().hash().unwrap(), hash);
}

#[test]
fn commands_that_change_nothing_still_lead_to_a_flush() {
    let mut kv = Kv::open(
        Arc::new(MemDisk::default()),
        Options {
            log_bytes: 1 << 20,
            ..Options::default()
        },
    )
    .unwrap();
    jobs(&mut kv, false);
    // This command fails and changes nothing, but takes space in the log.
    let failing = Command::Txn(TxnRequest {
        compare: vec![Compare {
            key: Bytes::from_static(b"k"),
            range_end: Bytes::new(),
            op: CompareOp::Equal,
            target: CompareTarget::Mod(100),
        }],
        success: vec![RequestOp::Put(put("k", vec![7; 100_000]))],
        failure: Vec::new(),
    });
    let bytes = failing.encode();
    let mut flushed = Vec::new();
    for index in 1..=33 {
        kv.apply(LogId::new(1, index), &bytes).unwrap();
        jobs(&mut kv, false);
        if kv.durable() == Index(index) {
            flushed.push(index);
        }
    }
    assert_eq!(flushed, [11, 22, 33], "once for each MiB of the log");
}

#[test]
fn write_pressure_rises_gradually_while_a_flush_falls_behind() {
    let options = Options {
        backlog_bytes: 512 << 10,
        ..options()
    };
    let mut kv = Kv::open(Arc::new(MemDisk::default()), options).unwrap();
    let (mut job, mut pressure) = (None, 0);
    while !kv.backlog() {
        apply(&mut kv, &Command::Put(put("key", vec![7; 10_000]))).unwrap();
        job = job.or_else(|| kv.job(false));
        assert!((pressure..=pressure + 5).contains(&kv.write_pressure()));
        pressure = kv.write_pressure();
    }
    assert_eq!(pressure, 100);
    job.unwrap()().unwrap();
    jobs(&mut kv, false);
    assert_eq!(kv.write_pressure(), 0);
}

#[test]
fn written_bytes_no_longer_count_as_backlog() {
    let options = Options {
        flush_bytes: 128 << 10,
        backlog_bytes: 512 << 10,
        ..options()
    };
    let mut kv = Kv::open(Arc::new(MemDisk::default()), options).unwrap();
    while !kv.backlog() {
        let key = kv.applied().index.0.to_be_bytes().to_vec();
        apply(&mut kv, &Command::Put(put(key, vec![7; 10_000]))).unwrap();
    }
    let job = kv.job(false).unwrap();
    assert!(kv.backlog(), "handed out, and nothing is written yet");
    job().unwrap();
    // The store does not know yet that the job is done.
    assert!(!kv.backlog());
}

/// Clients read a long list in pages, all at the revision of the first. Each answer has the number of all
/// keys that follow.
#[test]
fn a_page_at_an_earlier_revision_reads_only_its_own_values() {
    let mut life = Life::new();
    let put = |key: u64| Command::Put(put(format!("key{key:04}"), vec![7; 4000]));
    (0..1000).for_each(|key| life.command(&put(key)));
    let revision = life.kv.revision();
    life.command(&put(1000));
    jobs(&mut life.kv, true);
    // Nothing is in memory.
    let disk = life.disk.clone();
    drop(life);
    let kv = open(&disk).unwrap();
    disk.take_reads();
    let page = RangeRequest {
        key: Bytes::from_static(b"key"),
        range_end: Bytes::from_static(b"kez"),
        revision,
        limit: 10,
        ..RangeRequest::default()
    };
    let found = kv.range(&page).unwrap();
    assert_eq!((found.count, found.kvs.len(), found.more), (1000, 10, true));
    let read: usize = disk.take_reads().iter().sum();
    assert!(read < 1_000_000, "{read} bytes were read");
}
