//! A repair of the log, one step at a time and without the idle turns of the disk thread.

use quorate_base::Disk;
use quorate_testkit::disk::MemDisk;
use quorate_wal::{Options, Record, Wal};

use super::super::{RETRY, Space, Staging};
use super::*;

/// A worker whose only entry is damaged.
fn damaged() -> (Worker, MemDisk) {
    let (disk, index, body) = (MemDisk::default(), Index(1), "entry".into());
    let options = Options {
        segment_bytes: 1 << 14,
        ..Options::new(1)
    };
    let mut wal = Wal::open(disk.shared(), options, &mut |_| ()).unwrap();
    wal.append(&[vec![Record::Entry { index, body }]]).unwrap();
    for (name, bytes) in disk.files() {
        if let Some(at) = bytes.windows(5).position(|window| window == b"entry") {
            disk.open(&name, false)
                .unwrap()
                .write_at(at as u64, b"?")
                .unwrap();
        }
    }
    let worker = Worker {
        wal,
        staging: Staging::new(disk.shared()),
        metrics: Arc::default(),
        space: Space::Ok,
        retry: RETRY,
        maintained: Instant::now(),
        probation: Arc::default(),
        reports: Arc::new(|_| ()),
        gathered: Default::default(),
        backlog: Default::default(),
        repairs: Repairs::new(Arc::default()),
    };
    (worker, disk)
}

fn fetch(worker: &mut Worker) -> oneshot::Receiver<Result<Vec<Bytes>, LogReadError>> {
    let ((reply, answer), first, last, max_bytes) = (oneshot::channel(), Index(1), Index(1), 100);
    let read = Read::Fetch(Fetch {
        first,
        last,
        max_bytes,
        reply,
    });
    worker.read_or_wait(read, &mut Vec::new()).unwrap();
    answer
}

fn run(worker: &mut Worker) -> Result<(), Fatal> {
    (0..20).try_for_each(|_| worker.continue_repair(&mut Vec::new()))
}

#[test]
fn a_repair_completes_under_load_and_answers_the_readers_that_still_wait() {
    let (mut worker, _) = damaged();
    let mut answer = fetch(&mut worker);
    drop(fetch(&mut worker));
    run(&mut worker).unwrap();
    assert_eq!(worker.repairs.waiting.len(), 1);
    let (index, body) = (Index(1), "mark".into());
    worker.wal.append(&[vec![Record::Mark { index, body }]]).unwrap();
    run(&mut worker).unwrap();
    assert!(matches!(
        answer.try_recv(),
        Ok(Err(LogReadError::Compacted { .. }))
    ));
    let counts = worker.repairs.published.lock().0.clone();
    assert_eq!((counts.found, counts.repaired), (1, 1));
}

#[test]
fn a_repair_does_not_try_a_full_disk_in_every_turn() {
    let (mut worker, disk) = damaged();
    drop(fetch(&mut worker));
    disk.set_capacity(Some(0));
    run(&mut worker).unwrap();
    assert!(worker.wal.is_stuck());
    let calls = disk.calls();
    run(&mut worker).unwrap();
    assert_eq!(disk.calls(), calls);
}

#[test]
fn the_eleventh_repair_within_an_hour_is_fatal() {
    for (earlier, minutes_ago, is_fatal) in [(9, 0, false), (10, 0, true), (10, 61, false)] {
        let (mut worker, _) = damaged();
        worker.repairs.began = vec![Instant::now() - Duration::from_secs(60 * minutes_ago); earlier].into();
        drop(fetch(&mut worker));
        assert_eq!(
            run(&mut worker).is_err(),
            is_fatal,
            "{earlier} repairs, {minutes_ago} minutes ago"
        );
    }
}
