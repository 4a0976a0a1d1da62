//! The store releases a cache that holds mostly history, by reopening its database before a flush.

use std::io::ErrorKind;

use quorate_base::{Disk, StateMachine};
use quorate_kv::*;
use quorate_testkit::disk::{Fault, MemDisk};

use crate::support::{all_keys, apply, assert_intact, jobs, put, read};

fn options() -> Options {
    Options {
        cache_bytes: 64 << 10,
        slack_bytes: 1 << 20,
        ..Options::default()
    }
}

fn write(kv: &mut Kv, keys: usize, bytes: usize) {
    for key in 0..keys {
        apply(kv, &Command::Put(put(format!("{key:04}"), vec![7; bytes]))).unwrap();
    }
}

/// A store whose next flush releases the cache.
fn filled() -> (MemDisk, Kv) {
    let disk = MemDisk::default();
    let mut kv = Kv::open(disk.shared(), options()).unwrap();
    let _postpones_the_release = kv.read_view();
    for _ in 0..4 {
        write(&mut kv, 18, 3500);
        jobs(&mut kv, true);
    }
    write(&mut kv, 1, 10);
    (disk, kv)
}

/// Flushes, and returns whether the database was reopened first.
fn flush_reopens(disk: &MemDisk, kv: &mut Kv) -> bool {
    disk.take_reads();
    let calls = disk.calls();
    let job = kv.job(true).unwrap();
    assert_eq!(disk.calls(), calls, "only the job writes and syncs");
    let reopened = !disk.take_reads().is_empty();
    job().unwrap();
    jobs(kv, true);
    reopened
}

#[test]
fn written_pages_leave_the_cache_and_read_pages_stay() {
    let disk = MemDisk::default();
    let mut kv = Kv::open(disk.shared(), Options::default()).unwrap();
    for is_released in [true, false] {
        write(&mut kv, 150, 60_000);
        jobs(&mut kv, true);
        write(&mut kv, 1, 10);
        assert_eq!(flush_reopens(&disk, &mut kv), is_released);
        disk.take_reads();
        assert_eq!(kv.range(&all_keys()).unwrap().count, 150);
        assert_eq!(disk.take_reads().iter().sum::<usize>() > 8 << 20, is_released);
    }
}

#[test]
fn a_cache_with_the_only_intact_copy_of_a_page_stays_for_a_defragmentation() {
    let disk = MemDisk::default();
    let mut kv = Kv::open(disk.shared(), Options::default()).unwrap();
    write(&mut kv, 150, 60_000);
    apply(&mut kv, &Command::Put(put("marked", vec![9; 20_000]))).unwrap();
    write(&mut kv, 1, 60_000);
    jobs(&mut kv, true);
    let chunk = disk.files()["store"]
        .chunks(512)
        .position(|it| it == [9; 512])
        .unwrap();
    let file = disk.open("store", false).unwrap();
    file.write_at(chunk as u64 * 512, b"x").unwrap();
    file.sync().unwrap();
    kv.scrubber()
        .step(&ScrubPosition::default(), |_| false)
        .unwrap_err();
    write(&mut kv, 1, 10);
    assert!(!flush_reopens(&disk, &mut kv));
    kv.defragment();
    jobs(&mut kv, true);
    assert_intact(&kv);
}

#[test]
fn a_reader_of_any_age_postpones_the_release() {
    let (disk, mut kv) = filled();
    let view = kv.read_view();
    for _ in 0..2 {
        assert!(!flush_reopens(&disk, &mut kv));
        write(&mut kv, 1, 10);
    }
    drop(view);
    assert!(flush_reopens(&disk, &mut kv));
}

#[test]
fn reads_scrubs_and_copies_work_before_the_job_runs() {
    let (_, mut kv) = filled();
    kv.level(7);
    let (hash, job) = (kv.hash().unwrap(), kv.job(true).unwrap());
    assert_eq!(kv.hash(), Ok(hash));
    assert_intact(&kv);
    let pages = kv.snapshot_by_pages(|error| panic!("{error}")).unwrap();
    job().unwrap();
    let mut copy = Kv::open(MemDisk::default().shared(), options()).unwrap();
    copy.restore(kv.applied(), &mut &read(pages)[..]).unwrap();
    assert_eq!(copy.hash(), Ok(hash));
    assert_intact(&copy);
}

#[test]
fn the_release_survives_a_crash_or_a_full_disk_at_any_call() {
    let recovered = |disk: &MemDisk, seed| {
        let disk = disk.after_random_crash(seed);
        Kv::open_verified(disk.shared(), options()).unwrap().hash()
    };
    let (disk, mut kv) = filled();
    let (before, calls) = (recovered(&disk, 0), disk.calls());
    assert!(flush_reopens(&disk, &mut kv));
    let (after, calls) = (kv.hash(), disk.calls() - calls);
    for call in 0..calls {
        for is_full in [false, true] {
            let (disk, mut kv) = filled();
            if is_full {
                disk.full_after(Some(call + 1));
            } else {
                disk.fail_at(call, Fault::Nothing(ErrorKind::Other));
            }
            let result = kv.job(true).unwrap()();
            for seed in 0..4 {
                let hash = recovered(&disk, 4 * call + seed);
                assert!(hash == before || hash == after, "call {call}");
            }
            if is_full {
                result.unwrap();
                assert_intact(&kv);
                disk.full_after(None);
                (0..3).for_each(|_| jobs(&mut kv, true));
                assert_eq!(recovered(&disk, call), after, "call {call}");
            }
        }
    }
}

#[test]
fn after_a_failed_release_reads_are_right_or_report_the_error_of_the_disk() {
    let (disk, mut kv) = filled();
    let (keys, hash) = (kv.range(&all_keys()).unwrap(), kv.hash().unwrap());
    let before = disk.looks();
    drop(kv.job(true));
    let (looks, mut failed_reads) = (disk.looks() - before, 0);
    for look in 0..looks {
        let (disk, mut kv) = filled();
        disk.fail_look_at(look, ErrorKind::TimedOut);
        let job = kv.job(true).unwrap();
        let results = [
            kv.range(&all_keys()).map(|found| assert_eq!(found, keys)),
            kv.hash().map(|found| assert_eq!(found, hash)),
        ];
        let cause = job().unwrap_err().to_string();
        for error in results.into_iter().filter_map(Result::err) {
            assert_eq!(error, Error::Storage(cause.clone()), "look {look}");
            failed_reads += 1;
        }
    }
    assert!(failed_reads > 0);
}
