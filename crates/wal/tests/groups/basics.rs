//! The interface for many groups: operations, the caller's mistakes, and the number of disk calls.

use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use quorate_base::{GroupId, Index};
use quorate_wal::{GroupOp, ReadError, Record};

use super::{Rig, SEGMENT, create, remove, write};
use crate::common::{self, MemDisk, SMALL, Step, entry, mark, state};

#[test]
fn a_group_that_is_created_again_starts_empty() {
    let mut rig = Rig::new(SEGMENT);
    let records = vec![state(b"vote"), entry(1, "old"), entry(2, "old"), mark(1, b"mark")];
    let (group, label) = (GroupId(7), Bytes::from("second life"));
    rig.append(&[
        create(7),
        write(7, records),
        remove(7),
        GroupOp::Create { group, label },
        write(7, vec![entry(1, "new")]),
    ]);
    rig.check();

    rig.append(&[remove(7), remove(7)]);
    let read = rig.wal.read_group(group, Index(1), Index(1), 100);
    assert!(matches!(read, Err(ReadError::Absent { .. })), "{read:?}");
    rig.wal
        .visit_group(group, &mut |record| panic!("{record:?}"))
        .unwrap();
    rig.check();
}

#[test]
fn a_mistake_of_the_caller_panics_before_anything_is_written() {
    let mut rig = Rig::new(SEGMENT);
    rig.append(&[create(7)]);
    let calls = rig.disk.calls();
    for ops in [
        vec![create(0)],
        vec![remove(0)],
        vec![create(7)],
        vec![create(8), create(8)],
        vec![write(8, vec![])],
        vec![remove(7), write(7, vec![])],
        vec![write(7, vec![entry(1, "")]), write(7, vec![entry(1, "")])],
    ] {
        let result = catch_unwind(AssertUnwindSafe(|| rig.wal.append_groups(&ops)));
        assert!(result.is_err(), "{ops:?}");
    }
    assert_eq!(rig.disk.calls(), calls);
    rig.check();
}

#[test]
fn group_0_has_the_same_bytes_through_either_method() {
    let disk = MemDisk::default();
    let (mut wal, model) = common::open(&disk, SMALL).unwrap();
    common::run(&disk, &mut wal, model, &common::workload());
    let mut rig = Rig::new(SMALL);
    rig.append(&[remove(7)]);
    for step in common::workload() {
        match step {
            Step::Append(batches) => {
                rig.append(
                    &batches
                        .into_iter()
                        .map(|batch| write(0, batch))
                        .collect::<Vec<_>>(),
                );
            }
            Step::Maintain => drop(rig.wal.maintain().unwrap()),
        }
    }
    assert!(rig.disk.files() == disk.files());
}

#[test]
fn the_log_keeps_no_buffer_of_the_caller() {
    let mut rig = Rig::new(SEGMENT);
    let buffer = Bytes::from(vec![1; 1000]);
    let (group, index, part) = (GroupId(7), Index(1), || buffer.slice(..10));
    let records = vec![
        Record::State(part()),
        Record::Mark { index, body: part() },
        entry(2, part()),
    ];
    let ops = vec![GroupOp::Create { group, label: part() }, write(7, records)];
    rig.wal.append_groups(&ops).unwrap();
    drop(ops);
    assert!(buffer.is_unique());
}

#[test]
fn a_thousand_interleaved_groups_take_few_disk_calls() {
    let mut rig = Rig::new(1 << 20);
    rig.append(&(1..=1000).map(create).collect::<Vec<_>>());
    for index in 1..=10 {
        let calls = rig.disk.calls();
        let ops = (1..=1000).map(|group| write(group, vec![entry(index, vec![group as u8; 50])]));
        rig.append(&ops.collect::<Vec<_>>());
        assert_eq!(rig.disk.calls() - calls, 2, "one write and one sync");
    }
    rig.disk.take_reads();
    let mut entries = 0;
    rig.wal.visit_groups(&mut |_, _| entries += 1).unwrap();
    assert_eq!(entries, 10_000);
    assert!(rig.disk.take_reads().len() <= 2);

    rig.wal.visit_group(GroupId(500), &mut drop).unwrap();
    assert_eq!(rig.disk.take_reads(), [78; 10], "only the group's own records");
    rig.check();
}
