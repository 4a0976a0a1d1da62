//! Counts of long ranges stay exact under writes, flushes and rewrites, and read little of the file.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_base::StateMachine;
use quorate_kv::*;
use quorate_testkit::Random;
use quorate_testkit::disk::MemDisk;

use crate::support::{apply, jobs, put};

fn key(number: u64) -> Bytes {
    format!("key{number:08}").into()
}

fn count(from: u64, to: u64) -> RangeRequest {
    RangeRequest {
        key: key(from),
        range_end: key(to),
        count_only: true,
        ..RangeRequest::default()
    }
}

fn write(kv: &mut Kv, number: u64) {
    apply(kv, &Command::Put(put(key(number), "v"))).unwrap();
}

#[test]
fn counts_match_a_model_at_every_stage_of_a_flush() {
    const KEYS: u64 = 12_000;
    let options = Options {
        recent_from: 500,
        ..Options::default()
    };
    let mut kv = Kv::open(MemDisk::default().shared(), options).unwrap();
    let mut random = Random(1);
    let mut below = |limit: u64| random.below(limit);
    let mut model: BTreeSet<u64> = (0..KEYS).step_by(2).collect();
    model.iter().for_each(|number| write(&mut kv, *number));
    let (mut job, mut past) = (None, Vec::new());
    for round in 0..300 {
        let (old_view, old_revision, old_model) = (kv.read_view(), kv.revision(), model.clone());
        past.push((old_revision, old_model.clone()));
        for _ in 0..60 {
            // Some keys are created and deleted many times between two flushes.
            let number = if below(2) == 0 {
                below(KEYS)
            } else {
                below(10) * 1000
            };
            if below(2) == 0 {
                model.insert(number);
                write(&mut kv, number);
            } else {
                model.remove(&number);
                let delete = DeleteRangeRequest {
                    key: key(number),
                    ..Default::default()
                };
                apply(&mut kv, &Command::DeleteRange(delete)).unwrap();
            }
        }
        match below(20) {
            0 => drop(kv.defragment()),
            1 => drop(
                apply(
                    &mut kv,
                    &Command::Compact {
                        revision: old_revision,
                        physical: true,
                    },
                )
                .unwrap(),
            ),
            _ => {
                job = job.take().map_or_else(
                    || kv.job(true),
                    |job: quorate_base::Job| job().map(|()| None).unwrap(),
                )
            }
        }
        let (from, mut to) = (below(KEYS / 2), KEYS - below(KEYS / 2));
        let mut request = count(from, to);
        if below(3) == 0 {
            (request.range_end, to) = (Bytes::from_static(b"\0"), KEYS);
        }
        if below(2) == 0 {
            (request.count_only, request.limit) = (false, 5);
        }
        let check = |found: Result<RangeResponse, Error>, model: &BTreeSet<u64>| {
            assert_eq!(
                found.unwrap().count,
                model.range(from..to).count() as i64,
                "round {round}"
            );
        };
        check(old_view.range(&request), &old_model);
        past.retain(|(revision, _)| *revision >= kv.compacted_revision());
        let (earlier, earlier_model) = &past[below(past.len() as u64) as usize];
        for (revision, model) in [(0, &model), (old_revision, &old_model), (*earlier, earlier_model)] {
            request.revision = revision;
            check(kv.range(&request), model);
            check(kv.read_view_for(&request).unwrap().range(&request), model);
        }
    }
}

#[test]
fn only_the_first_count_reads_the_whole_range() {
    let disk = MemDisk::default();
    let mut kv = Kv::open(
        disk.shared(),
        Options {
            cache_bytes: 64 << 10,
            ..Options::default()
        },
    )
    .unwrap();
    let reads = |kv: &mut Kv, request, expected| {
        jobs(kv, true);
        disk.take_reads();
        assert_eq!(kv.range(&request).unwrap().count, expected);
        disk.take_reads().len()
    };
    (0..100_000).step_by(2).for_each(|number| write(&mut kv, number));
    let first = reads(&mut kv, count(0, 100_000), 50_000);
    (1..100_000)
        .step_by(100)
        .for_each(|number| write(&mut kv, number));
    let later = reads(&mut kv, count(5000, 95_000), 45_900);
    assert!(later * 10 < first, "{first} reads, then {later}");

    // Updates change no count, so a count at a revision before them uses the same spans.
    let revision = kv.revision();
    (0..100_000).step_by(2).for_each(|number| write(&mut kv, number));
    let request = RangeRequest {
        revision,
        ..count(5000, 95_000)
    };
    let earlier = reads(&mut kv, request, 45_900);
    assert!(earlier * 10 < first, "{first} reads, then {earlier}");
}
