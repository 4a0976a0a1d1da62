//! Scrubs, and stores that report their damage and are rebuilt.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use quorate_base::DiskFile;
use quorate_testkit::disk::Fault;

use super::*;
use crate::support::{apply, assert_intact};

/// Scrubs in steps of about three blocks, through the saved form of the position. Returns the bytes read.
pub(super) fn scrub(kv: &Kv) -> io::Result<u64> {
    let (mut next, mut total) = (Some(ScrubPosition::default()), 0);
    while let Some(position) = next {
        let position = ScrubPosition::from_bytes(&position.to_bytes());
        let step = kv.scrubber().step(&position, |bytes| bytes > 12 * BLOCK as u64)?;
        let step = step.expect("the store is open");
        (next, total) = (step.next, total + step.bytes);
    }
    Ok(total)
}

pub(super) fn is_reported(error: &io::Error) -> bool {
    quorate_base::Damage::of(error).is_some()
}

fn flipped(whole: &[u8], at: usize) -> Vec<u8> {
    let mut damaged = whole.to_vec();
    damaged[at] ^= 4;
    damaged
}

#[test]
fn a_scrub_finds_what_any_read_would_find_although_it_is_cached() {
    let disk = store(400);
    let (kv, uncached) = (open(&disk).unwrap(), disk.copy());
    let (right, whole) = (answers(&kv), bytes(&disk));
    assert!(scrub(&kv).unwrap() >= kv.size().in_use);
    assert_eq!(bytes(&disk), whole, "a scrub writes nothing");
    let (mut found, mut unused) = (0, 0);
    for block in HEADER + 1..whole.len() / BLOCK {
        let damaged = flipped(&whole, block * BLOCK + 9);
        put(&uncached, &whole);
        let reader = open_with(&uncached, 0).unwrap();
        put(&uncached, &damaged);
        let is_needed = answers(&reader) != right;

        // Damage that comes after the first row must be found by the walk itself.
        let mut calls = 0;
        let walked = kv.scrubber().step(&ScrubPosition::default(), |_| {
            calls += 1;
            if calls == 1 {
                put(&disk, &damaged);
            }
            false
        });
        found += usize::from(walked.is_err());
        match scrub(&kv) {
            Err(error) => {
                let place = format!("corrupt at bytes {}", block * BLOCK);
                assert!(
                    is_reported(&error) && error.to_string().contains(&place),
                    "{error}"
                );
            }
            Ok(_) => {
                assert!(!is_needed, "block {block} was not verified");
                unused += 1;
            }
        }
        put(&disk, &whole);
    }
    assert!(found > 20 && unused > 0, "{found} found, {unused} unused");
    assert_eq!(answers(&kv), right, "a finding does not disturb the store");
    for at in [9, BLOCK + 4 * 5, HEADER * BLOCK + 9] {
        let mut damaged = flipped(&whole, at);
        if at / BLOCK == 1 {
            damaged[BLOCK..2 * BLOCK].fill(0);
        }
        put(&disk, &damaged);
        assert!(is_reported(&scrub(&kv).unwrap_err()), "byte {at}");
    }
}

#[test]
fn a_scrub_finds_nothing_after_a_crash() {
    let before = store(100);
    let mut crashes = 0;
    for nth in 1.. {
        let disk = before.copy();
        let mut kv = open(&disk).unwrap();
        for n in 100..200 {
            let _ = kv.apply(LogId::new(1, n as u64 + 1), &command(n).encode());
        }
        disk.fail_at(nth, Fault::Crash);
        if kv.job(true).unwrap()().is_ok() {
            break;
        }
        for seed in 0..3 {
            scrub(&open(&disk.after_random_crash(seed)).unwrap()).unwrap();
            crashes += 1;
        }
    }
    assert!(crashes > 10, "only {crashes}");
}

#[test]
fn a_scrub_finds_nothing_beside_flushes_and_defragmentations() {
    let disk = store(100);
    let mut kv = open(&disk).unwrap();
    let (scrubber, is_done) = (kv.scrubber(), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let scrubs = scope.spawn(|| {
            while !is_done.load(Relaxed) {
                scrubber.step(&ScrubPosition::default(), |_| false).unwrap();
                // The lock is not fair.
                std::thread::sleep(std::time::Duration::from_micros(200));
            }
        });
        for round in 1..8 {
            live(&mut kv, round * 100..(round + 1) * 100);
            kv.defragment();
        }
        is_done.store(true, Relaxed);
        scrubs.join().unwrap();
    });
    drop(kv);
    let closed = scrubber.step(&ScrubPosition::default(), |_| false);
    assert_eq!(closed.unwrap(), None);
}

/// The disk of a member that has peers. It records a request for a repair.
#[derive(Debug)]
struct WithPeers(MemDisk, Mutex<Option<String>>);

impl Disk for WithPeers {
    fn open(&self, name: &str, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        self.0.open(name, create)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.0.list()
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.0.sync_dir()
    }

    fn request_repair(&self, damage: &quorate_base::Damage) -> bool {
        *self.1.lock().unwrap() = Some(damage.to_string());
        true
    }
}

/// The store, and why it has requested a repair.
pub(super) fn open_with_peers(disk: &MemDisk) -> io::Result<(Kv, Option<String>)> {
    let disk = Arc::new(WithPeers(disk.clone(), Mutex::default()));
    let options = Options {
        cache_bytes: 0,
        ..Options::default()
    };
    let kv = Kv::open_repairable(disk.clone(), options)?;
    let request = disk.1.lock().unwrap().take();
    Ok((kv, request))
}

/// A snapshot of a healthy store after 450 commands, and its digest.
pub(super) fn source() -> (LogId, Vec<u8>, u64) {
    let kv = open(&store(450)).unwrap();
    let digest = kv.digest().unwrap()().unwrap();
    (kv.applied(), crate::support::snapshot(&kv), digest)
}

#[test]
fn a_store_that_does_not_open_is_kept_until_it_is_rebuilt_and_verified() {
    let whole = bytes(&store(400));
    let (at, snapshot, digest) = source();
    let cut = [0, 100, BLOCK, 3 * BLOCK, 5 * BLOCK].map(|len| whole[..len].to_vec());
    for damaged in [flipped(&whole, 9), flipped(&whole, HEADER * BLOCK + 9)]
        .into_iter()
        .chain(cut)
    {
        let disk = disk_of(&damaged);
        let alone = Kv::open_repairable(disk.shared(), Options::default()).unwrap_err();
        assert!(alone.to_string().contains("restore a backup"), "{alone}");
        let (mut kv, request) = open_with_peers(&disk).unwrap();
        assert!(request.is_some() && kv.applied() == LogId::default());
        assert!(kv.rebuild(at, &mut &snapshot[..snapshot.len() - 1]).is_err());
        assert!(disk.files()["store"] == damaged);
        for _ in 0..2 {
            kv.rebuild(at, &mut &snapshot[..]).unwrap();
            assert!(disk.files()["store.corrupt"] == damaged);
        }
        assert_eq!(kv.digest().unwrap()().unwrap(), digest);
        kv.repaired().unwrap();
        drop(kv);
        assert!(!disk.files().contains_key("store.corrupt"));
        let (kv, request) = open_with_peers(&disk).unwrap();
        assert_eq!((kv.applied(), request), (at, None));
    }
}

#[test]
fn the_store_of_a_later_release_is_not_replaced() {
    let mut later = bytes(&store(10));
    later[8] = 2;
    let identity = [[0; 8], [0xff; 8]].concat();
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&identity), &later[..SECTOR - 4]);
    later[SECTOR - 4..SECTOR].copy_from_slice(&checksum.to_le_bytes());
    let error = open_with_peers(&disk_of(&later)).unwrap_err();
    assert!(
        error.to_string().contains("format version 2") && !is_reported(&error),
        "{error}"
    );
}

/// A repairable store whose blocks were destroyed while it was open.
fn destroyed() -> (MemDisk, Kv) {
    let disk = store(400);
    let (kv, _) = open_with_peers(&disk).unwrap();
    let mut damaged = bytes(&disk);
    damaged[HEADER * BLOCK + BLOCK..].fill(1);
    put(&disk, &damaged);
    (disk, kv)
}

#[test]
fn every_way_to_hit_damage_reports_it() {
    let (at, snapshot, digest) = source();
    let ways: [fn(&mut Kv) -> io::Error; 5] = [
        |kv| {
            let applied = kv.apply(LogId::new(1, 401), &command(401).encode());
            assert!(matches!(applied, Err(Error::Storage(_))), "{applied:?}");
            assert!(is_reported(&kv.job(true).unwrap()().unwrap_err()), "no flush");
            kv.failure().unwrap()
        },
        |kv| {
            kv.skip(LogId::new(1, 401));
            kv.job(true).unwrap()().unwrap_err()
        },
        |kv| {
            assert!(kv.hash_kv(0).is_err());
            kv.job(false).unwrap()().unwrap_err()
        },
        |kv| kv.snapshot().unwrap().read_chunk(1 << 20).unwrap_err(),
        |kv| kv.digest().unwrap()().unwrap_err(),
    ];
    for (number, hit) in ways.into_iter().enumerate() {
        let (disk, mut kv) = destroyed();
        let error = hit(&mut kv);
        assert!(is_reported(&error), "{number}: {error}");
        assert!(error.to_string().contains("is corrupt at bytes"), "{error}");
        kv.rebuild(at, &mut &snapshot[..]).unwrap();
        assert_eq!(kv.digest().unwrap()().unwrap(), digest);
        assert!(kv.failure().is_none() && !kv.was_damaged());
        live(&mut kv, 450..470);
        drop(kv);
        assert_eq!(open_with_peers(&disk).unwrap().1, None);
    }
}

#[test]
fn a_crash_during_a_rebuild_never_loses_the_damaged_file() {
    let damaged = flipped(&bytes(&store(60)), 9);
    let (at, snapshot, digest) = source();
    for nth in 1.. {
        let disk = MemDisk::of(&[("store".to_owned(), damaged.clone())].into());
        let (mut kv, _) = open_with_peers(&disk).unwrap();
        disk.fail_at(nth, Fault::Crash);
        if kv.rebuild(at, &mut &snapshot[..]).is_ok() {
            return assert!(nth > 10, "only {nth}");
        }
        let disk = disk.after_random_crash(nth);
        let (mut kv, _) = open_with_peers(&disk).unwrap();
        kv.rebuild(at, &mut &snapshot[..]).unwrap();
        assert_eq!(kv.digest().unwrap()().unwrap(), digest);
        assert!(disk.files()["store.corrupt"] == damaged, "crash at {nth}");
    }
}

#[test]
fn every_outvoted_store_outlives_its_repair() {
    let (at, snapshot, _) = source();
    let (disk, mut outvoted) = (MemDisk::default(), Vec::new());
    // The second store does not open, so a placeholder in memory stands in for it.
    for whole in [bytes(&store(40)), flipped(&bytes(&store(60)), 9)] {
        put(&disk, &whole);
        disk.open("store", false).unwrap().sync().unwrap();
        let (mut kv, _) = open_with_peers(&disk).unwrap();
        kv.rebuild(at, &mut &snapshot[..]).unwrap();
        outvoted.push(disk.files()["store.corrupt"].clone());
        kv.keep_damaged().unwrap();
        kv.repaired().unwrap();
        drop(kv);
        let files = disk.after_crash(&mut || false).files();
        for (number, whole) in outvoted.iter().enumerate() {
            let is_kept = files.values().any(|file| file == whole);
            assert!(is_kept, "store {number} is not among {:?}", files.keys());
        }
    }
}

#[test]
fn a_new_cluster_does_not_begin_with_a_damaged_or_suspect_store() {
    let verify = |disk: &MemDisk| Kv::open_verified(disk.shared(), Options::default()).map(drop);
    let whole = bytes(&store(100));
    verify(&disk_of(&whole)).unwrap();
    let suspect = disk_of(&whole);
    suspect.open("store.suspect", true).unwrap();
    assert!(verify(&suspect).is_err_and(|error| is_reported(&error)));

    let (right, mut hidden) = (answers(&open(&disk_of(&whole)).unwrap()), 0);
    for block in HEADER + 1..whole.len() / BLOCK {
        let damaged = flipped(&whole, block * BLOCK + 9);
        let read = disk_of(&damaged);
        if open(&read).is_ok_and(|kv| answers(&kv) != right) {
            hidden += 1;
            assert!(
                verify(&disk_of(&damaged)).is_err_and(|error| is_reported(&error)),
                "block {block}"
            );
        }
    }
    assert!(hidden > 0, "some damage does not show when the store is opened");
}

#[test]
fn a_store_that_was_found_damaged_is_used_again_only_without_peers() {
    let disk = store(10);
    disk.open("store.damaged", true).unwrap();
    assert!(is_reported(
        &Kv::open_verified(disk.copy().shared(), Options::default()).unwrap_err()
    ));
    let alone = Kv::open_repairable(disk.copy().shared(), Options::default()).unwrap();
    assert_eq!(alone.applied(), LogId::new(1, 10));
    let (kv, request) = open_with_peers(&disk).unwrap();
    assert!(request.is_some() && kv.applied() == LogId::default());
}

#[test]
fn a_scrub_finds_nothing_wherever_a_commit_waits_for_space() {
    // Some rows of each flush stay outside the index, so only the right state explains the file.
    let options = Options {
        recent_from: 5,
        // Too little for a reserve, which needs a disk that can truncate a file while it is full.
        slack_bytes: 512 << 10,
        ..Options::default()
    };
    let mut before = store(10);
    // The file grows, and then shrinks after a commit.
    for (bytes, lease) in [(1 << 20, 0), (0, 1), (0, 0), (0, 1), (0, 0)] {
        for nth in 1.. {
            let disk = before.copy();
            let mut kv = Kv::open(disk.shared(), options.clone()).unwrap();
            for (n, bytes) in [(0, bytes), (7, 0), (35, 0)] {
                apply(
                    &mut kv,
                    &Command::Put(PutRequest {
                        lease,
                        ..crate::support::put(key(n), vec![1; bytes])
                    }),
                )
                .unwrap();
            }
            let (revision, physical) = (kv.revision(), true);
            apply(&mut kv, &Command::Compact { revision, physical }).unwrap();
            disk.full_after(Some(nth));
            kv.job(true).unwrap()().unwrap();
            assert_intact(&kv);
            if kv.durable() == kv.applied().index {
                assert!(nth > 2, "only {nth}");
                disk.full_after(None);
                before = disk.copy();
                break;
            }
        }
    }
}
