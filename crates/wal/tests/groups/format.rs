//! The records of a shared log have the bytes that `docs/internals/wal.md` specifies, and `inspect` shows them.

use quorate_base::{GroupId, Index};
use quorate_wal::{Item, SharedRecord, inspect, inspect_groups};

use super::{Rig, SEGMENT, create, remove, write};
use crate::common::{IDENTITY, entry, mark, state, truncate};

fn written() -> Rig {
    let mut rig = Rig::new(SEGMENT);
    let records = vec![entry(1, "e"), state(b"s"), truncate(1), mark(1, b"m")];
    rig.append(&[create(7), write(7, records), remove(7)]);
    rig
}

#[test]
fn the_bytes_are_as_specified() {
    let seven = |rest: &[u8]| [&7_u64.to_le_bytes(), rest].concat();
    let records: [(u8, u64, Vec<u8>); 8] = [
        (0x05, 0, vec![0; 8]),
        (0x87, 1, vec![0xff; 8]),
        (0x85, 0, seven(b"\0\0\0\0\0\0\0\0label 7")),
        (0x81, 1, seven(b"e")),
        (0x82, 0, seven(b"s")),
        (0x83, 1, seven(b"")),
        (0x84, 1, seven(b"m")),
        (0x86, 0, seven(b"")),
    ];
    let segment = &written().disk.files()["wal-0000000000000001"];
    let mut at = 512 + 40;
    for (kind, index, body) in records {
        let length = (body.len() as u32).to_le_bytes();
        let rest = [&length[..], &index.to_le_bytes(), &[kind, 0, 0, 0], &body].concat();
        let place = [
            &IDENTITY.to_le_bytes()[..],
            &1_u64.to_le_bytes(),
            &(at as u32).to_le_bytes(),
        ];
        let checksum = crc32c::crc32c(&[&place.concat()[..], &rest].concat());
        let record = [&checksum.to_le_bytes()[..], &rest].concat();
        assert_eq!(segment[at..at + record.len()], record, "kind {kind:#x}");
        at += record.len();
    }
    assert!(segment[at..1024].iter().all(|byte| *byte == 0));
}

#[test]
fn inspect_shows_the_records_of_all_groups() {
    let disk = written().disk;
    let mut shown = Vec::new();
    inspect_groups(&disk, &mut |_, shared| shown.extend(shared))
        .unwrap()
        .unwrap();
    let (group, start, last, label) = (GroupId(7), Index(0), Index(0), "label 7".into());
    let records = [entry(1, "e"), state(b"s"), truncate(1), mark(1, b"m")];
    let mut expected = vec![
        SharedRecord::Floor { segment: 1 },
        SharedRecord::Base {
            group,
            start,
            last,
            label,
        },
    ];
    expected.extend(records.map(|record| SharedRecord::Record { group, record }));
    expected.push(SharedRecord::Remove { group });
    assert_eq!(shown, expected);

    let mut of_group = 0;
    let mut count =
        |located: quorate_wal::Located| of_group += u32::from(located.item == Item::OfGroup(group));
    inspect(&disk, &mut count).unwrap().unwrap();
    assert_eq!(of_group, 6);
}
