//! Disk space. A defragmentation gives back the store's free space while the store goes on, and a power
//! failure in it loses nothing. A member on a full disk recovers when clients delete.

use crate::support::{self, all_keys, jobs};

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::{Disk, Index, StateMachine};
use quorate_kv::*;
use quorate_testkit::campaign::stride;
use quorate_testkit::disk::{Fault, MemDisk};

const VALUE: usize = 3000;
/// The capacity of the disk that runs full.
const SMALL: usize = 12 << 20;

fn options() -> Options {
    Options {
        flush_bytes: 64 << 10,
        cache_bytes: 1 << 20,
        compact_chunk: 200,
        slack_bytes: 4 << 20,
        ..Options::default()
    }
}

fn open(disk: &MemDisk) -> Kv {
    Kv::open(Arc::new(disk.clone()), options()).unwrap()
}

fn apply(kv: &mut Kv, command: &Command) {
    support::apply(kv, command).unwrap();
}

fn put(kv: &mut Kv, n: usize) {
    let put = support::put(format!("key{n:06}"), vec![n as u8; VALUE]);
    apply(kv, &Command::Put(put));
}

/// Deletes the keys from number `n` on.
fn delete_from(kv: &mut Kv, n: usize) {
    let delete = DeleteRangeRequest {
        key: format!("key{n:06}").into_bytes().into(),
        range_end: Bytes::from_static(b"\0"),
        ..DeleteRangeRequest::default()
    };
    apply(kv, &Command::DeleteRange(delete));
}

/// Compacts at the revision of the deletion, as etcd's manual says.
fn compact(kv: &mut Kv) {
    let (revision, physical) = (kv.revision(), false);
    apply(kv, &Command::Compact { revision, physical });
}

/// A restored store may have a revision that is a billion above its changes.
#[test]
fn revisions_without_changes_are_compacted_at_once() {
    let disk = MemDisk::default();
    let mut kv = open(&disk);
    (0..500).for_each(|n| put(&mut kv, n));
    kv.raise_revision(1_000_000_000, true);
    put(&mut kv, 0);
    let revision = kv.compacted_revision();
    let mut steps = 0;
    while let Some(job) = kv.job(true) {
        job().expect("the disk is sound");
        steps += 1;
        assert!(steps < 20, "{steps} jobs");
    }
    assert!(kv.physically_compacted(revision));
}

/// Runs jobs until the defragmentation ends, and calls `meanwhile` between them.
fn finish(kv: &mut Kv, asked: &Defragmentation, mut meanwhile: impl FnMut(&mut Kv)) -> Result<(), NoRoom> {
    for _ in 0..10_000 {
        if let Some(end) = asked.end() {
            return end;
        }
        if let Some(job) = kv.job(false) {
            job().unwrap();
        }
        meanwhile(kv);
    }
    panic!("it does not end");
}

#[test]
fn a_defragmentation_frees_the_space_of_compacted_deletions() {
    let disk = MemDisk::default();
    let mut kv = open(&disk);
    (0..1000).for_each(|n| put(&mut kv, n));
    jobs(&mut kv, false);
    let taken = || disk.open("store", false).unwrap().allocated().unwrap();
    let before = taken();
    delete_from(&mut kv, 0);
    compact(&mut kv);
    let asked = kv.defragment();
    assert_eq!(asked.end(), None);
    assert_eq!(finish(&mut kv, &asked, |_| {}), Ok(()));
    let after = taken();
    assert!(
        after < before / 10,
        "{after} bytes of {before}, and nothing is in it"
    );
    let Size { total, in_use } = kv.size();
    assert_eq!(total, after, "it says what the disk says");
    assert!(in_use < total, "{in_use}");
}

#[test]
fn writes_during_a_defragmentation_are_kept() {
    let disk = MemDisk::default();
    // `other` gets the same commands and is never rewritten.
    let (mut kv, mut other) = (open(&disk), open(&MemDisk::default()));
    for kv in [&mut kv, &mut other] {
        (0..1000).for_each(|n| put(kv, n));
        delete_from(kv, 500);
        compact(kv);
    }
    let (asked, mut n, mut steps) = (kv.defragment(), 0, 0);
    let end = finish(&mut kv, &asked, |kv| {
        // Changes keys before and after the copied part: new ones, existing ones, and deletions.
        steps += 1;
        for _ in 0..10 {
            n += 7919;
            put(kv, n % 1500);
            put(&mut other, n % 1500);
        }
        if steps % 5 == 0 {
            for kv in [kv, &mut other] {
                delete_from(kv, 1200);
                compact(kv);
            }
        }
    });
    assert_eq!(end, Ok(()));
    assert!(steps > 10, "it took {steps} steps, too few to tell");
    jobs(&mut kv, true);
    assert_eq!(kv.durable(), kv.applied().index);
    assert_eq!(kv.hash().unwrap(), other.hash().unwrap());
    drop(kv);
    assert_eq!(open(&disk).hash().unwrap(), other.hash().unwrap());
}

/// Opens a copy of the store.
fn begin(whole: &MemDisk) -> (MemDisk, Kv) {
    let disk = MemDisk::of(&whole.files());
    let kv = open(&disk);
    (disk, kv)
}

/// Defragments, and puts a key after each job, until the defragmentation ends or fails.
fn live(kv: &mut Kv) -> io::Result<()> {
    let asked = kv.defragment();
    let mut n = 0;
    while asked.end().is_none() {
        if let Some(job) = kv.job(true) {
            job()?;
        }
        put(kv, n % 130);
        n += 17;
    }
    Ok(())
}

#[test]
fn a_crash_at_any_operation_of_a_defragmentation_loses_nothing_durable() {
    let whole = MemDisk::default();
    let mut kv = open(&whole);
    (0..120).for_each(|n| put(&mut kv, n));
    delete_from(&mut kv, 60);
    compact(&mut kv);
    jobs(&mut kv, true);
    drop(kv);

    let (disk, mut kv) = begin(&whole);
    let before = disk.calls();
    live(&mut kv).unwrap();
    let ops = disk.calls() - before;
    assert!(ops > 50, "too short to tell: {ops}");
    for op in (0..ops).step_by(stride()) {
        let (disk, mut kv) = begin(&whole);
        disk.fail_at(op, Fault::Crash);
        live(&mut kv).unwrap_err();
        let durable = kv.durable();
        for seed in 0..2 {
            let left = disk.after_random_crash(seed);
            let mut found = open(&left);
            let names = left.list().unwrap();
            assert!(!names.iter().any(|name| name == "store.new"), "{names:?}");
            assert!(
                found.durable() >= durable,
                "crash at operation {op}: lost what was durable"
            );
            // Replaying the rest of the log leads to the same state.
            let mut n = 17 * (found.applied().index.get() - 122) as usize;
            while found.applied() < kv.applied() {
                put(&mut found, n % 130);
                n += 17;
            }
            let goal = hash_of_log(found.applied().index);
            assert_eq!(found.hash().unwrap(), goal, "crash at operation {op}");
        }
    }
}

/// The hash of the state after the log of the test above.
fn hash_of_log(upto: Index) -> u32 {
    let mut kv = open(&MemDisk::default());
    (0..120).for_each(|n| put(&mut kv, n));
    delete_from(&mut kv, 60);
    compact(&mut kv);
    let mut n = 0;
    while kv.applied().index < upto {
        put(&mut kv, n % 130);
        n += 17;
    }
    kv.hash().unwrap()
}

/// If a key changes several times between two flushes and is compacted, only its last change is written.
#[test]
fn changes_compacted_before_a_flush_take_no_space() {
    let disk = MemDisk::default();
    let mut kv = open(&disk);
    let flush = |kv: &mut Kv| {
        jobs(kv, true);
        assert_eq!(kv.durable(), kv.applied().index);
    };
    for _ in 0..300 {
        put(&mut kv, 1);
        put(&mut kv, 2);
    }
    flush(&mut kv);
    let before = kv.size().in_use;
    (0..3).for_each(|_| put(&mut kv, 1));
    delete_from(&mut kv, 1);
    put(&mut kv, 2);
    put(&mut kv, 2);
    put(&mut kv, 3);
    compact(&mut kv);
    // Changes at the compacted revision may be watched, so the next compaction removes them.
    put(&mut kv, 3);
    compact(&mut kv);
    flush(&mut kv);
    let after = kv.size().in_use;
    assert!(after < before / 100, "{after} bytes of {before}, for two keys");

    let snapshot = support::snapshot(&kv);
    let mut restored = open(&MemDisk::default());
    restored.restore(kv.applied(), &mut snapshot.as_slice()).unwrap();
    for kv in [&kv, &restored] {
        let found = kv.range(&all_keys()).unwrap().kvs;
        let keys: Vec<_> = found.iter().map(|kv| &kv.key[..]).collect();
        assert_eq!(keys, [b"key000002", b"key000003"]);
    }
}

/// While the NOSPACE alarm refuses writes, nothing else brings the compaction to the disk.
#[test]
fn a_compaction_frees_space_without_other_writes() {
    let mut kv = open(&MemDisk::default());
    (0..1000).for_each(|n| put(&mut kv, n));
    jobs(&mut kv, true);
    let before = kv.size().in_use;
    delete_from(&mut kv, 0);
    jobs(&mut kv, false);
    compact(&mut kv);
    // The driver asks after the batch of entries, and a second later.
    (0..2).for_each(|_| jobs(&mut kv, false));
    let after = kv.size().in_use;
    assert!(after < before / 10, "{after} bytes of {before}");

    // With entries between the questions, the next flush has time until the table is large.
    let durable = kv.durable();
    for n in 0..10 {
        put(&mut kv, n);
        compact(&mut kv);
        jobs(&mut kv, false);
    }
    assert_eq!(kv.durable(), durable);
}

/// Puts keys until the disk is full. Returns their number.
fn fill(kv: &mut Kv, from: usize) -> usize {
    for n in from.. {
        put(kv, n);
        jobs(kv, false);
        if kv.space_low() {
            return n + 1;
        }
        assert!(n < SMALL / VALUE, "more was taken than there is room for");
    }
    unreachable!()
}

/// Whether the disk has room again after some jobs.
fn recovers(kv: &mut Kv) -> bool {
    (0..20).any(|_| {
        jobs(kv, false);
        !kv.space_low()
    })
}

#[test]
fn deleting_makes_a_full_disk_usable_again() {
    let disk = MemDisk::default();
    disk.set_capacity(Some(SMALL));
    let mut kv = open(&disk);
    let first = fill(&mut kv, 0);
    assert!(first * VALUE > SMALL / 3, "full after {first} puts");
    for round in 0..3 {
        delete_from(&mut kv, 0);
        compact(&mut kv);
        let asked = kv.defragment();
        assert_eq!(finish(&mut kv, &asked, |_| {}), Ok(()), "round {round}");
        assert!(recovers(&mut kv), "round {round}");
        assert_eq!(kv.durable(), kv.applied().index);
        let again = fill(&mut kv, 0);
        assert!(again > first / 2, "{again} after {first}");
    }
    // The same works after a restart, which applies the log again.
    drop(kv);
    let mut kv = open(&disk);
    delete_from(&mut kv, 0);
    compact(&mut kv);
    let asked = kv.defragment();
    assert_eq!(finish(&mut kv, &asked, |_| {}), Ok(()));
    assert!(recovers(&mut kv));
}

#[test]
fn free_space_in_the_file_counts_as_room() {
    let disk = MemDisk::default();
    disk.set_capacity(Some(SMALL));
    let mut kv = open(&disk);
    let first = fill(&mut kv, 0);
    // A copy of the remaining keys would not fit on the disk.
    delete_from(&mut kv, first / 3);
    compact(&mut kv);
    assert!(recovers(&mut kv));
    for n in first..first + first / 4 {
        put(&mut kv, n);
        jobs(&mut kv, false);
        assert!(!kv.space_low(), "full again after {} puts", n - first);
    }
}

/// A file system that compresses or deduplicates stores repeated bytes in almost no space.
#[test]
fn the_reserve_has_no_repeated_content_even_if_an_earlier_release_wrote_it() {
    let disk = MemDisk::default();
    let assert_no_repeats = || {
        let reserve = disk.open("store.reserve", false).unwrap();
        let mut bytes = vec![0; reserve.len().unwrap() as usize];
        reserve.read_at(0, &mut bytes).unwrap();
        assert!(bytes.len() >= 2 << 20, "{} bytes", bytes.len());
        let distinct: std::collections::HashSet<_> = bytes.chunks(16).collect();
        assert_eq!(distinct.len(), bytes.len() / 16);
        reserve
    };
    let mut kv = open(&disk);
    (0..1000).for_each(|n| put(&mut kv, n));
    jobs(&mut kv, false);
    drop(kv);
    let reserve = assert_no_repeats();

    let zeros = vec![0; reserve.len().unwrap() as usize];
    reserve.write_at(0, &zeros).unwrap();
    open(&disk);
    assert_no_repeats();
}

/// JSON leaves out a field that is 0, and scripts divide by the size in use.
#[test]
fn an_empty_store_has_bytes_in_use() {
    let Size { total, in_use } = open(&MemDisk::default()).size();
    assert!(0 < in_use && in_use <= total, "{in_use} of {total}");
}
