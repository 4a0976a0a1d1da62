//! The exact sets of outcomes. `quorate-test-cluster` and `quorate-conformance` test the model through their disks.

use std::collections::BTreeSet;

use crate::rng::Rng;
use crate::{Contents, Crash, Drive, Keep, Order, ROOT, SECTOR};

/// The different results of many crashes, in order and separated by commas.
fn outcomes(after: impl Fn(&mut Crash) -> String) -> String {
    let after = |seed| after(&mut Crash::Random(Keep::Any, &mut Rng::new(seed)));
    Vec::from_iter(BTreeSet::from_iter((0..500).map(after))).join(",")
}

/// Describes each outcome by the last byte of each sector.
fn survivors(file: &Contents) -> String {
    outcomes(|crash| {
        let bytes = file.after_crash(crash).get(0, usize::MAX);
        bytes
            .chunks(SECTOR)
            .map(|it| it[it.len() - 1].to_string())
            .collect()
    })
}

#[test]
fn any_version_of_a_sector_may_survive() {
    let mut file = Contents::of(&[1; SECTOR]);
    [2, 3, 0, 4, 5]
        .map(|byte| [byte; SECTOR])
        .iter()
        .for_each(|data| file.write_sparse(0, data));
    assert_eq!(survivors(&file), "0,1,2,3,4,5");
    file.sync();
    assert_eq!(survivors(&file), "5");
}

#[test]
fn a_lost_truncation_may_have_discarded_any_sector() {
    let mut file = Contents::of(&[1; 2 * SECTOR]);
    file.set_len(10);
    assert_eq!(survivors(&file), "00,01,1,10,11");
}

#[test]
fn a_failed_sync_leaves_sectors_undecided_until_they_are_written_again() {
    let mut file = Contents::of(&[1; 2 * SECTOR]);
    file.write(0, &[2; 2 * SECTOR]);
    file.fail_sync();
    file.write(0, &[2; SECTOR]);
    file.sync();
    assert_eq!(survivors(&file), "21,22");
}

#[test]
fn a_sync_does_not_cover_writes_after_its_start() {
    let mut file = Contents::of(&[1; 2 * SECTOR]);
    file.write(0, &[2; 2 * SECTOR]);
    let begun = file.clone();
    file.write(0, &[3; SECTOR]);
    file.finish_sync(&begun);
    assert_eq!(survivors(&file), "22,32");
}

/// Tests count the choices in one crash, and then try all combinations of so many.
#[test]
fn a_lost_length_or_name_hides_no_choice() {
    let mut drive = Drive::default();
    let inode = drive.create(ROOT, "a");
    drive
        .file(inode)
        .write(0, &[[1; SECTOR], [0; SECTOR], [1; SECTOR]].concat());
    for answer in [false, true] {
        let mut choices = 0;
        drive.after_crash(&mut Crash::Chosen(&mut || {
            choices += 1;
            answer
        }));
        assert_eq!(choices, 4, "the name, the length and two sectors");
    }
}

#[test]
fn names_survive_in_order_in_any_order_or_one_by_one() {
    let mut drive = Drive::of([("a".into(), Contents::default())]);
    drive.rename(ROOT, "a", "b").unwrap();
    drive.create(ROOT, "c");
    let names = |drive: Drive| drive.names().keys().cloned().collect();
    for (order, expected) in [(Order::Journaled, "a,b,bc"), (Order::Any, "a,ac,b,bc")] {
        let found = outcomes(|crash| {
            let mut drive = drive.clone();
            drive.crash_dirs(order, crash);
            names(drive)
        });
        assert_eq!(found, expected);
    }
    assert_eq!(
        outcomes(|crash| names(drive.after_crash(crash))),
        "a,ab,abc,ac,b,bc"
    );
}
