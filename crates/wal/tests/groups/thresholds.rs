//! Both sides of each threshold that `docs/internals/wal.md` gives for cleaning.

use quorate_base::GroupId;
use quorate_wal::{Record, SharedRecord, Space, inspect_groups};

use super::{Rig, create, remove, segments, write};
use crate::common::{Fault, entry, mark};

const SEGMENT: u32 = 32 << 10;
/// With such segments, both the limit of a step and the longest rewrite that is not large.
const HALF: usize = 16 << 10;
/// Two segments and the spare.
const SIZE: u64 = 3 * SEGMENT as u64;

/// Creates a group whose rewrite takes `bytes`. All of them are live, except 28 for the truncation.
fn add(rig: &mut Rig, group: u64, bytes: usize) {
    rig.append(&[create(group), write(group, vec![entry(1, vec![1; bytes - 99])])]);
}

/// Two segments. The groups from 1 on hold the first, and have rewrites of these lengths.
fn without_spare(segment_bytes: u32, rewrites: &[usize]) -> Rig {
    let mut rig = Rig::new(segment_bytes);
    for (group, bytes) in (1..).zip(rewrites) {
        add(&mut rig, group, *bytes);
    }
    while segments(&rig.disk).len() < 2 {
        rig.churn(0);
    }
    rig
}

fn with_spare(segment_bytes: u32, rewrites: &[usize], budget: u64) -> Rig {
    let mut rig = without_spare(segment_bytes, rewrites);
    rig.settle();
    rig.wal.set_budget(budget);
    rig
}

/// Only the lack of space makes this log clean.
fn short_of_space(mut rig: Rig) -> Rig {
    rig.wal.set_budget(u64::MAX);
    rig.wal.leave_room(true).unwrap();
    rig
}

/// Writes one frame of garbage, after which `bytes` are reserved.
fn leave_reserved(rig: &mut Rig, bytes: u64) {
    let index = rig.wal.last_index().0 + 1;
    let garbage = vec![7; (rig.wal.reserved() - bytes) as usize - 1024];
    rig.append(&[write(0, vec![entry(index, garbage), mark(index, b"checkpoint")])]);
    assert_eq!(rig.wal.reserved(), bytes);
}

/// The number of groups that one step of upkeep rewrites.
fn step(rig: &mut Rig) -> usize {
    let bases = || {
        let mut count = 0;
        let verdict = inspect_groups(&rig.disk, &mut |_, shared| {
            count += usize::from(matches!(shared, Some(SharedRecord::Base { .. })))
        });
        verdict.unwrap().unwrap();
        count
    };
    let before = bases();
    rig.wal.maintain().unwrap();
    bases() - before
}

#[test]
fn a_small_group_is_rewritten_above_the_budget_and_a_large_one_at_twice_the_budget() {
    for (bytes, budget, blocks, rewritten) in [
        (HALF, SIZE, false, 0),
        (HALF, SIZE - 1, false, 1),
        (HALF + 1, SIZE, false, 0),
        (HALF + 1, SIZE - 1, true, 0),
        (HALF + 1, SIZE / 2 + 1, true, 0),
        (HALF + 1, SIZE / 2, false, 1),
    ] {
        let mut rig = with_spare(SEGMENT, &[bytes], budget);
        let found = (rig.wal.cleaning_blocked_by().is_some(), step(&mut rig));
        assert_eq!(found, (blocks, rewritten), "{bytes} bytes, budget {budget}");
    }
}

#[test]
fn a_large_group_that_has_nothing_to_compact_is_neither_asked_nor_waited_for() {
    let mut rig = with_spare(SEGMENT, &[1000], SIZE - 1);
    rig.append(&[write(1, vec![mark(1, b""), Record::State(vec![1; HALF].into())])]);
    assert_eq!(rig.wal.take_compaction_requests(), []);
    assert_eq!(step(&mut rig), 1);
}

#[test]
fn cleaning_needs_a_third_of_garbage() {
    // 38,400 bytes are written.
    for (live, cleans) in [(25_600, true), (25_601, false)] {
        assert_eq!(with_spare(SEGMENT, &[live + 28], 0).wal.needs_cleaning(), cleans);
    }
}

#[test]
fn an_unneeded_segment_is_urgent_only_above_the_budget_or_in_a_shortage() {
    for has_floor in [false, true] {
        for (mut rig, has_spare) in [
            (with_spare(SEGMENT, &[1000], 0), true),
            (without_spare(SEGMENT, &[1000]), false),
        ] {
            rig.append(&[remove(1)]);
            if has_floor {
                rig.churn(0);
            }
            rig.wal.set_budget(rig.wal.size());
            assert!(rig.wal.needs_maintenance() && !rig.wal.needs_cleaning());
            rig.wal.leave_room(true).unwrap();
            assert_eq!(rig.wal.needs_cleaning(), !has_spare);
            rig.wal.set_budget(rig.wal.size() - 1);
            assert!(rig.wal.needs_cleaning());
            rig.disk.fail_at(0, Fault::Crash);
            rig.wal.append_groups(&[create(1)]).unwrap_err();
            assert!(!rig.wal.needs_cleaning(), "the log is closed");
        }
    }
}

#[test]
fn the_active_segment_is_never_cleaned() {
    let mut rig = short_of_space(Rig::new(SEGMENT));
    add(&mut rig, 1, 1000);
    assert_eq!(step(&mut rig), 0);
}

#[test]
fn compaction_is_requested_of_large_groups_near_the_budget_and_of_smaller_ones_in_a_crowded_log() {
    for (bytes, budget, asked) in [
        (HALF + 1, SIZE / 3 * 4, 0),
        (HALF + 1, SIZE / 3 * 4 - 2, 1),
        (HALF, SIZE, 0),
        (8000 + 28, 2 * 8000, 0),
        (8001 + 28, 2 * 8000, 1),
        (1024, 0, 0),
        (1025, 0, 1),
    ] {
        let requests = with_spare(SEGMENT, &[bytes], budget)
            .wal
            .take_compaction_requests();
        assert_eq!(requests.len(), asked, "{bytes} bytes, budget {budget}");
    }
    let mut rig = short_of_space(without_spare(SEGMENT, &[HALF + 1]));
    assert_eq!(rig.wal.take_compaction_requests(), [GroupId(1)]);
}

#[test]
fn the_holders_are_searched_once_per_segment_and_only_the_first_in_between() {
    let mut rig = with_spare(SEGMENT, &[1000, 1000, 2000], 0);
    rig.fill(0, 1, 2000);
    assert_eq!(rig.wal.take_compaction_requests(), [GroupId(3)]);
    (1..=2).for_each(|group| rig.fill(group, 1, 1000));
    assert_eq!(rig.wal.take_compaction_requests(), [GroupId(1)]);
    assert_eq!(rig.wal.take_compaction_requests(), []);
    rig.fill(0, 1, 25_000);
    assert_eq!(rig.wal.take_compaction_requests(), [1, 2, 3].map(GroupId));
}

/// Two groups hold one segment each. A pass moves the older one to a new segment, and writes 8192 bytes.
#[test]
fn a_pass_begins_once_the_caller_has_written_half_as_much_as_the_last_one() {
    let mut rig = with_spare(SEGMENT, &[6200], 0);
    add(&mut rig, 2, 6200);
    for (oldest, appended, is_due) in [(2, 4096, true), (3, 4096 - 512, false)] {
        leave_reserved(&mut rig, u64::from(SEGMENT) + 1024);
        rig.settle();
        assert_eq!(segments(&rig.disk)[0], oldest);
        let left = rig.wal.reserved() - appended;
        leave_reserved(&mut rig, left);
        assert_eq!(rig.wal.needs_cleaning(), is_due);
    }
}

#[test]
fn a_step_ends_at_its_limits_and_before_a_group_that_has_time_to_compact() {
    const LONG: u32 = 512 << 10;
    for (excess, rewritten) in [(0, 2), (1, 1)] {
        assert_eq!(
            step(&mut with_spare(SEGMENT, &[1000, HALF - 1000 + excess], 0)),
            rewritten
        );
        let rewrites = [1000, (64 << 10) + excess];
        assert_eq!(
            step(&mut with_spare(LONG, &rewrites, 2 * u64::from(LONG))),
            rewritten
        );
        assert_eq!(step(&mut short_of_space(without_spare(LONG, &rewrites))), 2);
        let mut rig = with_spare(LONG, &[100, 100], 0);
        rig.fill(1, 8192 - 2 + excess as u64, 0);
        assert_eq!(step(&mut rig), rewritten);
    }
}

#[test]
fn a_step_uses_up_the_active_segment_before_the_spare() {
    for (room, rewritten) in [(12 << 10, 2), (8 << 10, 1), (2 << 10, 2)] {
        let mut rig = with_spare(SEGMENT, &[4000, 4000], 0);
        leave_reserved(&mut rig, u64::from(SEGMENT) + room);
        assert_eq!(step(&mut rig), rewritten, "{room}");
    }
    let mut rig = with_spare(SEGMENT, &[24_000], 0);
    assert_eq!(
        (step(&mut rig), rig.wal.size()),
        (1, SIZE),
        "it needs no longer spare"
    );
}

#[test]
fn in_a_shortage_cleaning_may_take_half_of_the_reserve_whatever_it_wrote_before() {
    // The rewrite and the floor take 12 KiB.
    for (reserved, rewritten) in [(24 << 10, 1), ((24 << 10) - 512, 0)] {
        let mut rig = with_spare(SEGMENT, &[10_500], 0);
        assert_eq!(step(&mut rig), 1);
        let mut rig = short_of_space(rig);
        while rig.wal.space() == Space::Ok {
            rig.churn(0);
        }
        leave_reserved(&mut rig, reserved);
        assert_eq!(step(&mut rig), rewritten);
    }
}
