//! Copies of a store by its pages, while the source continues.

use proptest::collection::vec;
use proptest::prelude::*;
use quorate_base::{Job, LogId, SnapshotReader, StateMachine};
use quorate_kv::*;
use quorate_testkit::campaign::short_or_full;
use quorate_testkit::disk::MemDisk;

use crate::support::entries::{Entry, entry};
use crate::support::{apply, assert_intact, jobs, put, read};

const ROWS: &[u8] = b"QKVS\x01";
const PAGES: &[u8] = b"QKVS\x02";

fn open(disk: &MemDisk, flush_bytes: usize) -> Kv {
    let options = Options {
        flush_bytes,
        cache_bytes: 64 << 10,
        compact_chunk: 3,
        recent_share: 1,
        recent_from: 0,
        slack_bytes: 0,
        ..Options::default()
    };
    let mut kv = Kv::open(disk.shared(), options).unwrap();
    kv.level(7);
    kv
}

#[derive(Clone, Debug)]
enum Step {
    Apply(Entry),
    /// Puts this many keys with values of this length, so that the trees get several levels.
    Fill(usize, usize),
    Compact,
    /// Runs the job that was taken last, or else takes one.
    Job,
    Defragment,
    /// Moves one chunk, if the copy has begun.
    Send(usize),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        30 => entry().prop_map(Step::Apply),
        2 => (1..80usize, prop_oneof![0..200usize, 3000..9000usize]).prop_map(|(keys, len)| Step::Fill(keys, len)),
        2 => Just(Step::Compact),
        14 => Just(Step::Job),
        1 => Just(Step::Defragment),
        6 => (1..30_000usize).prop_map(Step::Send),
    ]
}

fn run(kv: &mut Kv, job: &mut Option<Job>, step: &Step) {
    match step {
        Step::Apply(entry) => {
            kv.apply_without_output(LogId::new(1, kv.applied().index.next().get()), &entry.bytes)
        }
        Step::Fill(keys, len) => {
            (0..*keys).for_each(|n| drop(apply(kv, &Command::Put(put(format!("b{n:0400}"), vec![1; *len])))));
        }
        Step::Compact => drop(apply(
            kv,
            &Command::Compact {
                revision: kv.revision(),
                physical: false,
            },
        )),
        Step::Job => match job.take() {
            Some(job) => job().unwrap(),
            None => *job = kv.job(true),
        },
        Step::Defragment => drop(kv.defragment()),
        Step::Send(_) => {}
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(short_or_full(100, 3000)))]

    #[test]
    fn a_copy_has_the_state_of_its_request_and_continues_like_its_source(
        before in vec(step(), 0..150),
        during in vec(step(), 0..60),
        flush_bytes in prop_oneof![Just(1), Just(30_000)],
    ) {
        let (mut source, mut job) = (open(&MemDisk::default(), flush_bytes), None);
        before.iter().for_each(|step| run(&mut source, &mut job, step));
        let (at, hash) = (source.applied(), source.hash());
        let (mut reader, mut stream) = (source.snapshot_for_peer().unwrap(), Vec::new());
        for step in &during {
            run(&mut source, &mut job, step);
            if let Step::Send(max) = step {
                stream.extend(reader.read_chunk(*max).unwrap());
            }
        }
        stream.extend(read(reader));
        prop_assert!(stream.starts_with(PAGES));

        let (mut copy, mut job) = (open(&MemDisk::default(), flush_bytes), None);
        copy.restore(at, &mut &stream[..]).unwrap();
        prop_assert_eq!((copy.hash(), copy.durable()), (hash, at.index));
        assert_intact(&copy);
        during.iter().for_each(|step| run(&mut copy, &mut job, step));
        job.into_iter().for_each(|job| job().unwrap());
        jobs(&mut copy, true);
        prop_assert_eq!(copy.hash(), source.hash());
        assert_intact(&copy);
    }
}

fn begins_with(reader: std::io::Result<Box<dyn SnapshotReader>>, magic: &[u8]) -> bool {
    read(reader.unwrap()).starts_with(magic)
}

#[test]
fn rows_remain_for_backups_older_members_and_a_commit_that_waits_for_space() {
    let disk = MemDisk::default();
    let mut kv = open(&disk, 1 << 20);
    assert!(begins_with(kv.snapshot(), ROWS));
    kv.level(6);
    assert!(begins_with(kv.snapshot_for_peer(), ROWS));
    kv.level(7);
    assert!(begins_with(kv.snapshot_for_peer(), PAGES));
    run(&mut kv, &mut None, &Step::Fill(10, 5000));
    disk.full_after(Some(0));
    jobs(&mut kv, true);
    assert!(begins_with(kv.snapshot_for_peer(), ROWS));
}

#[test]
fn nothing_that_outlives_a_store_writes_to_its_file() {
    let disk = MemDisk::default();
    let mut kv = open(&disk, 1 << 20);
    let survivors = (kv.scrubber(), kv.snapshot_for_peer().unwrap());
    kv.defragment();
    kv.job(true).unwrap()().unwrap();
    drop(kv);
    let calls = disk.calls();
    drop(survivors);
    assert_eq!(disk.calls(), calls);
}

#[test]
fn flushes_continue_during_a_step_of_a_scrub() {
    let mut kv = open(&MemDisk::default(), 1 << 20);
    let scrubber = kv.scrubber();
    let mut overwrite = |len| {
        [Step::Fill(30, len), Step::Compact]
            .iter()
            .for_each(|step| run(&mut kv, &mut None, step));
        jobs(&mut kv, true);
    };
    overwrite(5000);
    let mut lengths = 5001..5006;
    let step = scrubber.step(&ScrubPosition::default(), |_| {
        lengths.by_ref().for_each(&mut overwrite);
        false
    });
    assert_eq!((step.unwrap().unwrap().next, lengths.len()), (None, 0));
}

#[test]
fn a_step_of_a_scrub_has_no_result_if_the_store_closes_meanwhile() {
    let mut kv = open(&MemDisk::default(), 1 << 20);
    run(&mut kv, &mut None, &Step::Fill(3, 10));
    jobs(&mut kv, true);
    let (scrubber, mut kv) = (kv.scrubber(), Some(kv));
    let step = scrubber.step(&ScrubPosition::default(), |_| kv.take().is_none());
    assert_eq!(step.unwrap(), None);
}
