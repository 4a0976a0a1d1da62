//! What cleaning achieves, and what it costs: the size of the log, compaction requests, and bounded work.

use quorate_base::GroupId;
use quorate_wal::{SharedRecord, inspect_groups};

use super::{Rig, create, quiet_groups, segments, write};
use crate::common::{Random, entry, state};

const SEGMENT: u32 = 64 << 10;
const BUDGET: u64 = 8 * SEGMENT as u64;

/// The group that writes garbage.
const BUSY: u64 = 1;

fn rig() -> Rig {
    let mut rig = Rig::new(SEGMENT);
    rig.wal.set_budget(BUDGET);
    rig.append(&[create(BUSY)]);
    rig
}

/// Writes about `count` segments of garbage, with all upkeep. Returns the largest size after upkeep.
fn churn(rig: &mut Rig, count: u64, each: &mut dyn FnMut(&mut Rig)) -> u64 {
    let sizes = (0..count * 7).map(|_| {
        rig.churn(BUSY);
        each(rig);
        rig.settle();
        rig.wal.size()
    });
    sizes.max().unwrap()
}

fn newest(rig: &Rig) -> u64 {
    *segments(&rig.disk).last().unwrap()
}

#[test]
fn quiet_groups_do_not_make_the_log_grow() {
    let mut rig = rig();
    rig.append(&quiet_groups(500, &mut Random(1)));
    let largest = churn(&mut rig, 60, &mut |rig| {
        assert_eq!(rig.wal.take_compaction_requests(), [])
    });
    assert!(largest <= BUDGET, "{largest}");
    assert!(newest(&rig) < 100, "cleaning wrote too much: {}", newest(&rig));
    rig.check();
}

#[test]
fn a_busy_caller_needs_one_step_per_append() {
    let mut rig = rig();
    rig.append(&quiet_groups(500, &mut Random(1)));
    for _ in 0..400 {
        rig.churn(BUSY);
        if rig.wal.needs_cleaning() {
            rig.wal.maintain().unwrap();
        }
        assert!(rig.wal.size() <= 2 * BUDGET, "{}", rig.wal.size());
    }
    rig.check();
}

#[test]
fn nothing_is_rewritten_without_a_budget_or_below_it() {
    for budget in [None, Some(100 * BUDGET)] {
        let mut rig = Rig::new(SEGMENT);
        budget.inspect(|budget| rig.wal.set_budget(*budget));
        rig.append(&[create(BUSY)]);
        rig.fill(0, 100, 1000);
        churn(&mut rig, 20, &mut |rig| {
            assert!(!rig.wal.needs_cleaning() && rig.wal.take_compaction_requests().is_empty());
        });
        assert!(segments(&rig.disk).len() > 20);
    }
}

#[test]
fn a_quiet_group_0_alone_is_cleaned_in_the_released_format() {
    let mut rig = Rig::new(SEGMENT);
    rig.wal.set_budget(BUDGET);
    rig.fill(0, 10, 100);
    for round in 0..200 {
        rig.append(&[write(
            0,
            vec![quorate_wal::Record::State(vec![round; 8000].into())],
        )]);
        rig.settle();
        assert!(rig.wal.size() <= BUDGET);
    }
    rig.check();
    let verdict = inspect_groups(&rig.disk, &mut |_, shared| assert_eq!(shared, None));
    verdict.unwrap().unwrap();
}

/// The group's entries outlive the segment with its base record, label and vote.
#[test]
fn a_group_that_compacts_regularly_keeps_its_label_and_is_not_copied() {
    let mut rig = rig();
    rig.append(&[create(7), write(7, vec![state(b"vote")])]);
    for round in 1..=150 {
        rig.fill(7, 10, 1000);
        let mark = crate::common::mark((round * 10_u64).saturating_sub(100), b"checkpoint");
        rig.append(&[write(7, vec![mark])]);
        rig.settle();
        assert!(rig.wal.size() <= BUDGET);
        assert_eq!(rig.wal.take_compaction_requests(), []);
        if round % 5 == 0 {
            rig.check();
        }
    }
    assert!(newest(&rig) <= 32, "entries were copied: {}", newest(&rig));
}

#[test]
fn a_large_group_is_asked_to_compact_before_the_budget_is_reached() {
    for group in [0, 7] {
        let mut rig = rig();
        rig.append(&[create(7)]);
        rig.fill(group, 50, 1000);
        let mut requests = Vec::new();
        let largest = churn(&mut rig, 20, &mut |rig| {
            for asked in rig.wal.take_compaction_requests() {
                assert!(rig.wal.size() < BUDGET);
                requests.push(asked);
                rig.compact(asked.0);
            }
        });
        assert_eq!(requests, [GroupId(group)]);
        assert!(largest <= BUDGET);
        rig.check();
    }
}

#[test]
fn an_idle_log_names_the_group_that_blocks_it_and_repeats_a_lost_request() {
    for group in [GroupId(0), GroupId(7)] {
        let mut rig = rig();
        rig.append(&[create(7)]);
        rig.fill(group.0, 50, 1000);
        churn(&mut rig, 2, &mut |_| ());
        assert_eq!(
            rig.wal.cleaning_blocked_by(),
            None,
            "the log is within its budget"
        );
        churn(&mut rig, 7, &mut |_| ());
        assert_eq!(rig.wal.cleaning_blocked_by(), Some(group));
        for _ in 0..2 {
            assert_eq!(rig.wal.take_compaction_requests(), [group]);
            assert_eq!(rig.wal.take_compaction_requests(), []);
            rig.wal.repeat_compaction_requests();
        }
        rig.compact(group.0);
        assert_eq!(rig.wal.cleaning_blocked_by(), None);
        rig.settle();
        assert!(rig.wal.size() <= BUDGET);
    }
}

#[test]
fn a_large_group_that_does_not_compact_is_rewritten_at_twice_the_budget() {
    for group in [0, 7] {
        let mut rig = rig();
        rig.append(&[create(7)]);
        (0..4).for_each(|_| rig.fill(group, 25, 1000));
        let mut requests = 0;
        let largest = churn(&mut rig, 50, &mut |rig| {
            requests += rig.wal.take_compaction_requests().len() as u64;
        });
        assert!((BUDGET * 3 / 2..2 * BUDGET).contains(&largest), "{largest}");
        assert!((3..newest(&rig)).contains(&requests), "{requests}");
        rig.check();
    }
}

#[test]
fn live_data_above_the_budget_is_not_rewritten_again_and_again() {
    let mut rig = rig();
    for group in 100..200 {
        rig.append(&[create(group)]);
        rig.fill(group, 10, 1000);
    }
    rig.settle();
    assert!(rig.wal.size() > 2 * BUDGET);
    assert_eq!(segments(&rig.disk)[0], 1, "there is no garbage to gain");
    // None of the groups is large, but they exceed their shares.
    assert!(rig.wal.take_compaction_requests().contains(&GroupId(100)));

    let before = newest(&rig);
    let largest = churn(&mut rig, 60, &mut |_| ());
    assert!(largest < 2_200_000, "{largest}");
    assert!(newest(&rig) - before < 4 * 60, "{}", newest(&rig) - before);
    rig.check();
}

/// Each group takes just over half of a segment, so the log looks half empty however often it is rewritten.
#[test]
fn padding_is_not_cleaned_forever() {
    for (segment_bytes, entry_bytes) in [(SEGMENT, 33_000), (4096, 600)] {
        let mut rig = Rig::new(segment_bytes);
        rig.wal.set_budget(0);
        for group in 1..=20 {
            rig.append(&[create(group), write(group, vec![entry(1, vec![1; entry_bytes])])]);
        }
        rig.settle();
        let before = newest(&rig);
        for _ in 0..5 {
            rig.append(&[write(1, vec![state(b"vote")])]);
            rig.settle();
        }
        assert!(newest(&rig) - before <= 5, "{}", newest(&rig) - before);
        rig.check();
    }
}

#[test]
fn a_step_rewrites_many_groups_in_one_frame_of_bounded_size() {
    let mut rig = Rig::new(8 << 20);
    rig.wal.set_budget(0);
    let ops = (1..=3000).flat_map(|group| [create(group), write(group, vec![entry(1, vec![1; 900])])]);
    rig.append(&ops.collect::<Vec<_>>());
    (0..6).for_each(|_| rig.churn(0));
    rig.settle();
    assert_eq!(segments(&rig.disk)[0], 2);
    let mut bases_per_frame = Vec::new();
    let verdict = inspect_groups(&rig.disk, &mut |located, shared| match (located.item, shared) {
        (quorate_wal::Item::Frame { length, .. }, _) => {
            assert!(length < (1 << 20) + (16 << 10), "{length}");
            bases_per_frame.push(0);
        }
        (_, Some(SharedRecord::Base { .. })) => *bases_per_frame.last_mut().unwrap() += 1,
        _ => {}
    });
    verdict.unwrap().unwrap();
    bases_per_frame.retain(|bases| *bases > 0);
    assert_eq!((bases_per_frame.len(), bases_per_frame.iter().sum()), (3, 3000));
}
