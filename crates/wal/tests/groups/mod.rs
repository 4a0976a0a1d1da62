//! Logs with many groups. This file has the reference model and a seeded workload; the modules have the tests.

mod basics;
mod cleaning;
mod crash;
mod damage;
mod format;
mod full_disk;
mod model;
mod thresholds;

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_base::{GroupId, Index};
use quorate_wal::{GroupOp, OpenError, Record, Wal};

use crate::common::{self, MemDisk, Model, Random, entry, truncate};

/// The segment length of most tests. It holds six small frames.
const SEGMENT: u32 = 8192;

/// What a log should hold: each group's label and log. Group 0 has an empty label.
#[derive(Clone, Debug, PartialEq, Eq)]
struct World(BTreeMap<u64, (Bytes, Model)>);

impl Default for World {
    fn default() -> World {
        World([(0, Default::default())].into())
    }
}

impl World {
    fn log(&self, group: u64) -> &Model {
        &self.0[&group].1
    }

    fn apply(&mut self, op: &GroupOp) {
        match op {
            GroupOp::Create { group, label } => {
                self.0.insert(group.0, (label.clone(), Model::default()));
            }
            GroupOp::Write { group, records } => {
                let (_, log) = self.0.get_mut(&group.0).expect("the group exists");
                records.iter().for_each(|record| log.apply(record));
            }
            GroupOp::Remove { group } => {
                self.0.remove(&group.0);
            }
        }
    }

    /// Reads everything from a log, in both ways.
    fn of(wal: &Wal) -> Result<World, OpenError> {
        let mut world = World::default();
        for (group, label) in wal.groups() {
            world.0.insert(group.0, (label.clone(), Model::default()));
        }
        let mut in_one_pass = world.clone();
        wal.visit_groups(&mut |group, record| in_one_pass.apply(&write(group.0, vec![record])))?;
        for (group, (_, log)) in &mut world.0 {
            wal.visit_group(GroupId(*group), &mut |record| log.apply(&record))?;
        }
        in_one_pass.0.insert(0, world.0[&0].clone());
        assert_eq!(world, in_one_pass, "visit_group and visit_groups agree");
        Ok(world)
    }
}

fn open(disk: &MemDisk, segment_bytes: u32) -> Result<(Wal, World), OpenError> {
    let (wal, group_0) = common::open(disk, segment_bytes)?;
    let world = World::of(&wal)?;
    assert_eq!(*world.log(0), group_0);
    Ok((wal, world))
}

fn create(group: u64) -> GroupOp {
    let (group, label) = (GroupId(group), format!("label {group}").into());
    GroupOp::Create { group, label }
}

fn write(group: u64, records: Vec<Record>) -> GroupOp {
    let group = GroupId(group);
    GroupOp::Write { group, records }
}

fn remove(group: u64) -> GroupOp {
    let group = GroupId(group);
    GroupOp::Remove { group }
}

/// The numbers of the segments on `disk`.
fn segments(disk: &MemDisk) -> Vec<u64> {
    let names = quorate_base::Disk::list(disk).unwrap();
    let number = |name: &String| u64::from_str_radix(name.strip_prefix("wal-")?, 16).ok();
    names.iter().filter_map(number).collect()
}

/// A log and its model, for tests in which no append fails.
struct Rig {
    disk: MemDisk,
    wal: Wal,
    world: World,
    segment_bytes: u32,
    random: Random,
}

impl Rig {
    fn new(segment_bytes: u32) -> Rig {
        let disk = MemDisk::default();
        let (wal, world) = open(&disk, segment_bytes).unwrap();
        let random = Random(1);
        Rig {
            disk,
            wal,
            world,
            segment_bytes,
            random,
        }
    }

    fn append(&mut self, ops: &[GroupOp]) {
        let done = self.wal.append_groups(ops);
        assert!(done.is_ok(), "an append failed: {done:?}");
        ops.iter().for_each(|op| self.world.apply(op));
    }

    /// Appends `count` entries of `bytes` each, in one batch.
    fn fill(&mut self, group: u64, count: u64, bytes: usize) {
        let last = self.world.log(group).last();
        let entries = (1..=count).map(|n| entry(last + n, self.random.bytes(bytes)));
        let op = write(group, entries.collect());
        self.append(&[op]);
    }

    fn compact(&mut self, group: u64) {
        let last = self.world.log(group).last();
        self.append(&[write(group, vec![common::mark(last, b"checkpoint")])]);
    }

    /// Writes an eighth of a segment of garbage to `group`.
    fn churn(&mut self, group: u64) {
        let index = self.world.log(group).last() + 1;
        let garbage = entry(index, vec![7; self.segment_bytes as usize / 8]);
        self.append(&[write(group, vec![garbage, common::mark(index, b"checkpoint")])]);
    }

    /// Does all upkeep that can make progress.
    fn settle(&mut self) {
        for _ in 0..10_000 {
            let done = self.wal.maintain();
            assert!(done.is_ok(), "upkeep failed: {done:?}");
            if !self.wal.needs_maintenance() || self.wal.is_stuck() {
                return assert!(!self.wal.needs_cleaning());
            }
        }
        panic!("upkeep never ends");
    }

    /// Compares the open log with the model, and also what a power loss would leave.
    fn check(&self) {
        assert!(
            World::of(&self.wal).unwrap() == self.world,
            "the open log differs from the model"
        );
        match open(&self.disk.after_crash(&mut || false), self.segment_bytes) {
            Ok((_, found)) => assert!(found == self.world, "the recovered log differs from the model"),
            Err(error) => panic!("the log does not open again: {error}"),
        }
    }
}

/// Groups from this id on are written once and then stay quiet.
const QUIET: u64 = 1000;

/// Creates `count` quiet groups with different kinds of remainders, and gives group 0 some entries.
fn quiet_groups(count: u64, random: &mut Random) -> Vec<GroupOp> {
    let mut ops = vec![write(0, vec![entry(1, "first"), entry(2, "second")])];
    for group in QUIET..QUIET + count {
        let mut records = vec![common::state(b"vote")];
        records.extend((1..=4).map(|index| entry(index, random.bytes(30))));
        records.push(common::mark(1, b"checkpoint"));
        records.truncate([6, 0, 5, 1][group as usize % 4]);
        ops.extend([create(group), write(group, records)]);
    }
    ops
}

/// A valid operation on one of `groups`, which is also applied to `world`.
fn random_op(world: &mut World, groups: std::ops::Range<u64>, random: &mut Random) -> GroupOp {
    let group = groups.start + random.below(groups.end - groups.start);
    let op = match world.0.get(&group) {
        None if random.one_in(8) => remove(group),
        None => GroupOp::Create {
            group: GroupId(group),
            label: random_body(random, 40),
        },
        Some(_) if group > 0 && random.one_in(10) => remove(group),
        Some((_, log)) => write(group, random_batch(log.start, log.last(), random)),
    };
    world.apply(&op);
    op
}

fn random_batch(mut start: u64, mut last: u64, random: &mut Random) -> Vec<Record> {
    let count = random.below(5);
    let record = |_| match random.below(10) {
        0 => Record::State(random_body(random, 20)),
        1 => {
            let after = start + random.below(last - start + 2);
            last = last.min(after);
            truncate(after)
        }
        2 | 3 => {
            start += random.below(last - start + 3);
            last = last.max(start);
            let (index, body) = (Index(start), random_body(random, 20));
            Record::Mark { index, body }
        }
        _ => {
            last += 1;
            let longest = if random.one_in(60) { 10_000 } else { 200 };
            entry(last, random_body(random, longest))
        }
    };
    (0..count).map(record).collect()
}

fn random_body(random: &mut Random, longest: u64) -> Bytes {
    let length = random.below(longest);
    random.bytes(length as usize)
}
