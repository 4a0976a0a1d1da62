//! Crashes and errors at every call of the disk while groups are created, written, removed and rewritten, and
//! while segments are removed. Recovery must find what was acknowledged, plus a prefix of the operations in
//! flight. Upkeep must change nothing.

use std::io::ErrorKind;

use quorate_wal::{GroupOp, Wal, WriteError};

use super::{QUIET, SEGMENT, World, create, open, quiet_groups, random_op, segments, write};
use crate::common::{Fault, MemDisk, Random, entry, mark};
use crate::crash::{for_each_crash, thoroughness};

const BUDGET: u64 = 2 * SEGMENT as u64;

/// An append, or one step of upkeep.
type Step = Option<Vec<GroupOp>>;

/// Three groups come and go. Group 0 and five others, one of them longer than a segment, stay quiet.
fn workload(seed: u64) -> Vec<Step> {
    let mut random = Random(seed);
    let mut first = quiet_groups(4, &mut random);
    let long = (1..=3).map(|index| entry(index, random.bytes(2600)));
    first.extend([create(QUIET + 4), write(QUIET + 4, long.collect())]);
    let mut world = World::default();
    first.iter().for_each(|op| world.apply(op));
    let mut steps = vec![Some(first)];
    for _ in 0..24 {
        steps.push(Some(
            (0..4).map(|_| random_op(&mut world, 1..4, &mut random)).collect(),
        ));
        steps.extend((0..random.below(5)).map(|_| None));
    }
    steps.extend((0..12).map(|_| None));
    steps
}

/// Runs steps until one fails. Returns the states that the log may hold, and whether a step failed.
fn run(wal: &mut Wal, mut world: World, steps: &[Step]) -> (Vec<World>, bool) {
    wal.set_budget(BUDGET);
    for step in steps {
        let mut possible = vec![world.clone()];
        for op in step.iter().flatten() {
            world.apply(op);
            possible.push(world.clone());
        }
        let done = match step {
            Some(ops) => wal.append_groups(ops),
            None => wal.maintain().map(drop),
        };
        if done.is_err() {
            assert!(matches!(wal.append_groups(&[]), Err(WriteError::Closed(_))));
            assert!(!wal.needs_cleaning() && !wal.needs_maintenance());
            return (possible, true);
        }
    }
    (vec![world], false)
}

/// Runs the workload once for each call of the disk, with `fault` at that call.
fn fail_everywhere(seed: u64, fault: Fault, check: &mut dyn FnMut(u64, &MemDisk, &[World])) {
    let steps = workload(seed);
    for nth in 0.. {
        let disk = MemDisk::default();
        let (mut wal, world) = open(&disk, SEGMENT).unwrap();
        let before = disk.calls();
        disk.fail_at(nth, fault);
        let (possible, failed) = run(&mut wal, world, &steps);
        if !failed && disk.calls() - before <= nth {
            // The quiet groups were in the first two segments.
            return assert!(segments(&disk)[0] > 2, "seed {seed} cleaned too little");
        }
        check(nth, &disk, &possible);
    }
}

fn recover(image: &MemDisk, possible: &[World]) -> (Wal, World) {
    let (wal, found) = open(image, SEGMENT).unwrap_or_else(|error| panic!("a crash is not damage: {error}"));
    assert!(
        possible.contains(&found),
        "recovered a state that was never written:\n{found:?}"
    );
    (wal, found)
}

/// A recovered log must keep working, and cleaning, without losing anything.
fn check_usable(image: &MemDisk, mut wal: Wal, found: World) {
    let mut steps = vec![Some(vec![create(9)])];
    for index in 1..=3 {
        let records = vec![entry(index, vec![9; 3000]), mark(index, b"")];
        steps.extend([Some(vec![write(9, records)]), None, None, None]);
    }
    let (possible, failed) = run(&mut wal, found, &steps);
    assert!(!failed);
    recover(&image.after_crash(&mut || false), &possible);
}

#[test]
fn a_crash_at_any_call_loses_nothing_acknowledged() {
    let (mut whole, mut cut) = (0, 0);
    for seed in 0..2 * thoroughness() {
        fail_everywhere(seed, Fault::Crash, &mut |nth, disk, possible| {
            let mut images = 0;
            for_each_crash(disk, nth, 8, &mut |image| {
                let (wal, found) = recover(image, possible);
                whole += u32::from(found != possible[0]);
                cut += u32::from(found != possible[possible.len() - 1]);
                images += 1;
                if images <= 3 {
                    check_usable(image, wal, found);
                }
            });
        });
    }
    assert!(whole > 50 && cut > 50, "both outcomes occur: {whole} and {cut}");
}

#[test]
fn a_second_crash_in_recovery_or_the_upkeep_after_it_changes_nothing() {
    let mut crashes = 0;
    fail_everywhere(2, Fault::Crash, &mut |first, disk, possible| {
        let files = disk.after_random_crash(first).files();
        let found = [recover(&MemDisk::of(&files), possible).1];
        for nth in 0.. {
            let image = MemDisk::of(&files);
            image.fail_at(nth, Fault::Crash);
            if let Ok((mut wal, world)) = open(&image, SEGMENT)
                && !run(&mut wal, world, &[None, None, None]).1
            {
                break;
            }
            recover(&image.after_crash(&mut || false), &found);
            recover(&image.after_random_crash(first ^ nth), &found);
            crashes += 1;
        }
    });
    assert!(crashes > 1000, "only {crashes} second crashes");
}

/// The process restarts with the page cache intact, and the power fails later.
#[test]
fn an_error_at_any_call_loses_nothing_acknowledged() {
    for kind in [ErrorKind::Other, ErrorKind::StorageFull] {
        for fault in [Fault::Nothing(kind), Fault::Short(kind)] {
            fail_everywhere(3, fault, &mut |_, disk, possible| {
                disk.heal();
                let (wal, found) = recover(disk, possible);
                check_usable(disk, wal, found);
            });
        }
    }
}
