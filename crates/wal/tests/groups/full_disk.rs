//! On a full disk, cleaning frees space if it can, and otherwise leaves the reserved space to appends.

use quorate_base::GroupId;
use quorate_wal::Space;

use super::{Rig, create, quiet_groups, remove, segments, write};
use crate::common::{Random, mark, state};

const SEGMENT: u32 = 64 << 10;

/// A log on a disk with space for `count` segments.
fn rig(count: usize, budget: u64) -> Rig {
    let mut rig = Rig::new(SEGMENT);
    rig.disk.set_capacity(Some(count * SEGMENT as usize + 1000));
    rig.wal.set_budget(budget);
    rig
}

#[test]
fn cleaning_keeps_a_log_going_on_a_disk_smaller_than_its_budget() {
    let mut rig = rig(5, u64::MAX);
    rig.append(&quiet_groups(60, &mut Random(1)));
    rig.append(&[create(1)]);
    for _ in 0..200 {
        rig.churn(1);
        rig.settle();
        assert_eq!(rig.wal.space(), Space::Ok);
    }
    rig.check();
}

#[test]
fn cleaning_that_cannot_finish_leaves_the_reserve_to_appends() {
    let mut rig = rig(5, 0);
    // The oldest segment is three quarters live.
    for group in 10..22 {
        rig.append(&[create(group)]);
        rig.fill(group, 1, 4000);
    }
    while segments(&rig.disk).len() < 5 {
        rig.churn(0);
    }
    let reserved = rig.wal.reserved();
    rig.settle();
    assert!(rig.wal.is_stuck() && rig.wal.space() == Space::Low);
    assert_eq!(rig.wal.reserved(), reserved, "cleaning used the reserve");
    let blocker = rig.wal.cleaning_blocked_by();
    assert!(matches!(blocker, Some(GroupId(10..22))), "{blocker:?}");
    rig.check();

    // With fewer live records it is affordable.
    rig.append(&(10..20).map(remove).collect::<Vec<_>>());
    assert!(!rig.wal.is_stuck() && rig.wal.needs_cleaning());
    assert_eq!(rig.wal.cleaning_blocked_by(), None);
    rig.settle();
    assert_eq!(rig.wal.space(), Space::Ok);
    rig.check();
}

/// Group 7 is overdue, and the disk has no space for the longer spare that its rewrite needs.
fn rig_with_postponed_rewrite() -> Rig {
    let mut rig = rig(11, 2 * u64::from(SEGMENT));
    rig.append(&[create(7)]);
    (0..3).for_each(|_| rig.fill(7, 50, 1000));
    while segments(&rig.disk).len() < 9 {
        rig.churn(0);
    }
    rig.settle();
    rig
}

#[test]
fn a_postponed_rewrite_is_not_retried_until_it_is_shorter() {
    let mut rig = rig_with_postponed_rewrite();
    for _ in 0..3 {
        rig.compact(0);
        assert!(!rig.wal.needs_maintenance(), "another group's mark frees nothing");
        rig.fill(7, 1, 10);
        assert!(
            !rig.wal.needs_maintenance(),
            "a longer rewrite does not fit either"
        );
    }
    assert_eq!(rig.wal.cleaning_blocked_by(), Some(GroupId(7)));
    // The group still needs the oldest segment.
    rig.append(&[write(7, vec![mark(40, b"checkpoint")])]);
    assert!(rig.wal.needs_cleaning());
    rig.disk.set_capacity(None);
    rig.settle();
    assert!(segments(&rig.disk)[0] > 1);
    rig.check();
}

#[test]
fn a_rewrite_that_needs_a_longer_segment_waits_for_space() {
    let mut rig = rig_with_postponed_rewrite();
    assert_eq!(segments(&rig.disk)[0], 1);
    assert!(
        rig.wal.reserved() >= u64::from(SEGMENT) - 512,
        "the spare is still there"
    );
    assert_eq!(rig.wal.take_compaction_requests(), [GroupId(7)]);

    // The next attempt comes with the next segment.
    rig.disk.set_capacity(None);
    (0..8).for_each(|_| rig.churn(0));
    rig.settle();
    assert!(segments(&rig.disk)[0] >= 9);
    rig.check();
}

/// Removing a segment takes a floor record, and there is no space for a new segment to hold it.
#[test]
fn the_last_append_that_fits_can_still_free_segments() {
    let mut rig = rig(3, u64::MAX);
    rig.append(&[create(7)]);
    rig.fill(7, 50, 1000);
    while segments(&rig.disk).len() < 3 || rig.wal.reserved() >= 3 * 1024 {
        rig.append(&[write(7, vec![state(b"vote")])]);
    }
    rig.append(&[remove(7)]);
    assert!(rig.wal.reserved() < 2 * 1024);
    rig.settle();
    assert_eq!((segments(&rig.disk), rig.wal.space()), (vec![3, 4], Space::Ok));
    rig.churn(0);
    rig.check();
}

/// The caller takes the space that cleaning frees, so the reserve is never refilled.
#[test]
fn a_long_shortage_costs_at_most_half_of_the_reserve() {
    let mut rig = rig(30, u64::MAX);
    for group in 1..=20 {
        rig.append(&[create(group)]);
        rig.fill(group, 1, 4000);
        while segments(&rig.disk).len() <= group as usize {
            rig.churn(0);
        }
    }
    rig.wal.leave_room(true).unwrap();
    let reserved = rig.wal.reserved();
    rig.settle();
    assert!((3..20).contains(&segments(&rig.disk)[0]));
    assert!(
        rig.wal.reserved() >= reserved / 2,
        "{} of {reserved}",
        rig.wal.reserved()
    );
    rig.check();
}
