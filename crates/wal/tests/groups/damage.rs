//! Missing segments and corruption in a log with many groups are reported, never skipped.

use quorate_base::{GroupId, Index};
use quorate_wal::{Damage, OpenError, ReadError, WriteError, inspect};

use super::{Rig, SEGMENT, create, open, quiet_groups, random_op, segments, write};
use crate::common::{MemDisk, Random, entry, state};

fn without_oldest(disk: &MemDisk, count: usize) -> MemDisk {
    MemDisk::of(&disk.files().into_iter().skip(count).collect())
}

#[test]
fn a_missing_segment_with_the_only_records_of_a_group_is_noticed() {
    // The group is created in the first segment, or in a log that has already removed some.
    for before in [0, 20] {
        let mut rig = Rig::new(SEGMENT);
        (0..before).for_each(|_| rig.churn(0));
        rig.settle();
        rig.append(&[create(7), write(7, vec![state(b"vote")])]);
        (0..20).for_each(|_| rig.churn(0));
        rig.settle();
        for count in 1..=3 {
            let image = without_oldest(&rig.disk, count);
            let missing = format!("wal-{:016x}", segments(&image)[0] - 1);
            let opened = open(&image, SEGMENT).map(|(_, world)| world);
            assert!(
                matches!(&opened, Err(OpenError::MissingSegment { file }) if *file == missing),
                "the loss of group 7 went unnoticed: {opened:?}"
            );
            let verdict = inspect(&image, &mut drop).unwrap();
            assert!(matches!(verdict, Err(OpenError::MissingSegment { .. })));
        }
    }
}

#[test]
fn the_loss_of_the_oldest_segments_is_noticed_or_harmless_at_any_time() {
    let mut random = Random(5);
    let mut rig = Rig::new(SEGMENT);
    rig.wal.set_budget(5 * u64::from(SEGMENT));
    rig.append(&quiet_groups(8, &mut random));
    let (mut noticed, mut harmless) = (0, 0);
    for _ in 0..300 {
        if random.one_in(3) {
            rig.wal.maintain().unwrap();
        } else {
            let op = random_op(&mut rig.world.clone(), 0..4, &mut random);
            rig.append(&[op]);
        }
        // The last two segments may be the active one and the spare.
        for count in 1..segments(&rig.disk).len() - 1 {
            match open(&without_oldest(&rig.disk, count), SEGMENT) {
                Ok((_, found)) => {
                    assert!(found == rig.world, "records vanished with a segment");
                    harmless += 1;
                }
                Err(OpenError::MissingSegment { .. }) => noticed += 1,
                Err(other) => panic!("{other}"),
            }
        }
    }
    assert!(noticed > 100 && harmless > 5, "{noticed} and {harmless}");
}

#[test]
fn a_flipped_bit_is_reported_or_harmless() {
    let mut rig = Rig::new(SEGMENT);
    rig.wal.set_budget(0);
    rig.append(&quiet_groups(8, &mut Random(1)));
    for _ in 0..8 {
        rig.churn(0);
        rig.settle();
    }
    assert!(segments(&rig.disk)[0] > 1);
    let files = rig.disk.files();
    let (name, bytes) = files.first_key_value().unwrap();
    let mut reported = 0;
    for at in (0..bytes.len()).step_by(3) {
        let mut files = files.clone();
        files.get_mut(name).unwrap()[at] ^= 1 << (at % 8);
        match open(&MemDisk::of(&files), SEGMENT) {
            Err(OpenError::Damaged(_)) => reported += 1,
            // A bit in the unused rest of the segment looks like a torn write.
            Ok((_, found)) => assert!(found == rig.world, "at {at}"),
            Err(other) => panic!("at {at}: {other}"),
        }
    }
    assert!(reported > 1500, "{reported}");
}

#[test]
fn an_entry_that_rots_in_an_open_log_is_reported_and_never_rewritten() {
    let mut rig = Rig::new(SEGMENT);
    rig.append(&[create(7), write(7, vec![entry(1, "precious")])]);
    (0..20).for_each(|_| rig.churn(0));
    let name = "wal-0000000000000001";
    let at = rig.disk.files()[name]
        .windows(8)
        .position(|bytes| bytes == b"precious");
    let file = rig.disk.shared().open(name, false).unwrap();
    file.write_at(at.unwrap() as u64, b"P").unwrap();

    let read = rig.wal.read_group(GroupId(7), Index(1), Index(1), 100);
    let Err(ReadError::Damaged(damage)) = read else {
        panic!("{read:?}");
    };
    assert_eq!((&damage.file[..], damage.index), (name, Some(Index(1))));
    assert_eq!(damage.why, "record checksum mismatch in group 7");
    let visited = rig.wal.visit_groups(&mut |_, _| ());
    assert!(matches!(visited, Err(OpenError::Damaged(found)) if found == damage));

    rig.wal.set_budget(0);
    let failure = (0..100).find_map(|_| rig.wal.maintain().err());
    let Some(WriteError::Disk(error)) = failure else {
        panic!("{failure:?}");
    };
    assert_eq!(error.source.downcast::<Damage>().unwrap(), damage);
    assert!(matches!(rig.wal.maintain(), Err(WriteError::Closed(_))));
    assert_eq!(segments(&rig.disk)[0], 1);
}
