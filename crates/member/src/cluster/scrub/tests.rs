//! When scrubs run, and what they report.

use quorate_testkit::disk::MemDisk;

use super::*;
use crate::cluster::tests::*;

#[test]
fn the_rate_meets_the_interval_within_its_limits() {
    const MAX_RATE: u64 = 64 << 20;
    let rate = |total, within| rate(total, within, MAX_RATE);
    let (gigabyte, hour) = (1 << 30, Duration::from_secs(3600));
    assert_eq!(rate(gigabyte, 6 * hour), MIN_RATE);
    assert_eq!(rate(36 * gigabyte, hour), gigabyte / 100);
    assert_eq!(rate(gigabyte, Duration::from_secs(1)), MAX_RATE);
    assert_eq!(rate(0, Duration::ZERO), MAX_RATE, "on request");
}

/// A handle with this schedule.
fn scrubbing(members: &Members, seconds: Option<u32>) -> Arc<Cluster> {
    members.detached(1, |options| {
        options.repair.scrub_interval = seconds.map(|it| it * SECOND)
    })
}

fn flushed_store(disk: &MemDisk) -> Kv {
    let mut kv = empty_store(disk);
    for key in 0..20 {
        apply(&mut kv, put(&format!("key-{key}"), 3000));
    }
    while let Some(job) = kv.job(true) {
        job().unwrap();
    }
    kv
}

#[test]
fn a_request_is_answered_by_one_scrub_that_began_after_it() {
    simulate(async |machine| {
        let members = Members::new(machine, 1).ready().await;
        let member = &members[1];
        let is_answered = |number| member.scrub_result(ROOT, number).is_some();
        let first = member.request_scrub(ROOT);
        until(|| is_answered(first)).await;
        let second = member.request_scrub(ROOT);
        assert_eq!([second, first].map(is_answered), [false, true]);
        sleep(SECOND).await;
        assert!(is_answered(second));
        // A request from before a restart is unknown.
        until(|| is_answered(second + 1)).await;
        let completed = member.scrub_report().last_completed;
        sleep(SECOND).await;
        assert_eq!(member.scrub_report().last_completed, completed);
    });
}

#[test]
fn an_interrupted_scrub_is_reported_as_running_if_something_will_continue_it() {
    simulate(async |machine| {
        let members = Members::new(machine, 1).ready().await;
        for reason in ["none", "schedule", "request"] {
            let member = scrubbing(&members, (reason == "schedule").then_some(60));
            let history = &member.repairs().history;
            history.update(|saved| saved.scrub_bytes = 7);
            if reason == "request" {
                member.request_scrub(ROOT);
            }
            assert!(!member.scrub_report().running, "{reason}");
            history.update(|saved| saved.scrub_position = Some(Vec::new()));
            let report = member.scrub_report();
            let expected = if reason == "none" { (false, 0) } else { (true, 7) };
            assert_eq!((report.running, report.done_bytes), expected, "{reason}");
        }
    });
}

#[test]
fn a_scrub_is_overdue_after_twice_the_interval() {
    simulate(async |machine| {
        let members = Members::new(machine, 1).ready().await;
        for (interval, age, is_overdue) in
            [(Some(1), 2000, false), (Some(1), 2002, true), (None, 9000, false)]
        {
            let member = scrubbing(&members, interval);
            let history = &member.repairs().history;
            history.update(|saved| saved.scrub_completed = Some(now_millis() - age));
            assert_eq!(member.scrub_report().overdue, is_overdue, "{age}");
        }
    });
}

#[test]
fn a_scrub_resumes_at_once_and_begins_after_three_quarters_of_the_interval() {
    simulate(async |machine| {
        let members = Members::new(machine, 1).ready().await;
        // The result is whether a scrub begins, and whether one ends.
        for (age, position, expected) in [
            (59_999, None, (false, false)),
            (60_000, None, (true, true)),
            (1, Some(Vec::new()), (false, true)),
        ] {
            let (member, started) = (scrubbing(&members, Some(80)), now_millis() - age);
            let history = &member.repairs().history;
            history.update(|saved| (saved.scrub_started, saved.scrub_position) = (started, position));
            run_for(2, in_background(&member)).await;
            let saved = history.read(Clone::clone);
            assert_eq!(
                (saved.scrub_started != started, saved.scrub_completed.is_some()),
                expected
            );
        }
    });
}

#[test]
fn every_start_reads_the_store_until_it_is_verified() {
    for is_corrupt in [false, true] {
        let (disk, repairs) = (MemDisk::default(), Repairs::default());
        let kv = flushed_store(&disk);
        if is_corrupt {
            corrupt(&disk, "store", "key-7");
        }
        let start_reads = |()| {
            disk.take_reads();
            verify_at_start(&repairs, &disk, &kv).unwrap();
            !disk.take_reads().is_empty()
        };
        assert_eq!([(); 3].map(start_reads), [true, is_corrupt, is_corrupt]);
        assert_eq!(repairs.history.read(|saved| saved.damage.is_some()), is_corrupt);
    }
}

#[test]
fn a_store_that_is_empty_or_cannot_be_opened_again_is_not_verified() {
    let (disk, repairs) = (MemDisk::default(), Repairs::default());
    verify_at_start(&repairs, &disk, &empty_store(&MemDisk::default())).unwrap();
    let kv = flushed_store(&disk);
    disk.remove("store").unwrap();
    let error = verify_at_start(&repairs, &disk, &kv).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::NotFound);
    assert!(!repairs.history.read(|saved| saved.structure_verified));
}

#[test]
fn an_interrupted_verification_does_not_begin_again() {
    let disk = MemDisk::default();
    let kv = flushed_store(&disk);
    let reads_from = |position: ScrubPosition| {
        let repairs = Repairs::default();
        repairs
            .history
            .update(|saved| saved.verified_until = position.to_bytes());
        disk.take_reads();
        verify_at_start(&repairs, &disk, &kv).unwrap();
        assert!(repairs.history.read(|saved| saved.structure_verified));
        disk.take_reads().len()
    };
    let first = kv
        .scrubber()
        .step(&ScrubPosition::default(), |bytes| bytes > 30_000);
    assert!(reads_from(first.unwrap().unwrap().next.unwrap()) < reads_from(ScrubPosition::default()));
}

#[tokio::test(start_paused = true)]
async fn a_step_on_a_fast_disk_ends_as_soon_as_it_has_read_its_bytes() {
    let kv = flushed_store(&MemDisk::default());
    let read = |bytes| {
        step(&kv.scrubber(), None, &ScrubPosition::default(), bytes)
            .unwrap()
            .unwrap()
    };
    let whole = read(u64::MAX);
    let half = read(whole.bytes / 2);
    assert_eq!(whole.next, None);
    assert!((whole.bytes / 2..whole.bytes).contains(&half.bytes));
    assert_eq!(read(half.bytes), half);
}

#[test]
fn only_a_spare_that_contradicts_the_store_is_kept() {
    for (key, bytes, is_kept) in [
        ("key-0", 3000, false),
        ("key-0", 2999, true),
        ("other", 3000, true),
    ] {
        simulate(async |machine| {
            let other = MemDisk::default();
            let mut earlier = empty_store(&other);
            apply(&mut earlier, put(key, bytes));
            while let Some(job) = earlier.job(true) {
                job().unwrap();
            }
            drop(earlier);
            let members = Members::new(machine, 1).ready().await;
            let (member, disk) = (&members[1], members.disk(1));
            members.propose(put("key-0", 3000)).await;
            member.node().checkpoint().await.unwrap();
            let spares = [SPARE, "wal-00000000000000ff.spare"];
            for name in spares {
                disk.open(name, true)
                    .unwrap()
                    .write_at(0, &other.files()["store"])
                    .unwrap();
            }
            let scrubbed = Pass::new(member, Duration::ZERO).run(None).await.unwrap();
            assert_eq!(scrubbed.damage.len(), usize::from(is_kept));
            let has = |name: &str| disk.open(name, false).is_ok();
            assert_eq!(
                ["store.outvoted-1", "wal-00000000000000ff.kept"].map(has),
                [is_kept; 2]
            );
            assert_eq!(spares.map(has), [!is_kept; 2]);
            members.propose(put("later", 1)).await;
        });
    }
}
