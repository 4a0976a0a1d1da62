//! Writes a log, corrupts it, optionally recomputes its checksums, and opens it. `inspect` must agree with
//! `open`, and a log that opens must be readable and open again with the same content. Unless checksums were
//! recomputed, that content must be a state that was written.
#![no_main]

#[path = "../../../../../crates/wal/tests/common/mod.rs"]
mod common;
#[allow(dead_code)]
#[path = "../../../../../crates/wal/src/format.rs"]
mod format;

use arbitrary::Arbitrary;
use common::{MemDisk, Model, SMALL, entry, maintain_all, open};
use format::{FRAME_HEADER, SECTOR, SUMS, SegmentId, get_u32, get_u64};
use libfuzzer_sys::fuzz_target;
use quorate_base::Index;
use quorate_fuzz::Edit;
use quorate_wal::Record;

const RECORD_HEADER: usize = 20;

#[derive(Arbitrary, Debug)]
struct Input {
    fix_checksums: bool,
    remove_segment: Option<u8>,
    /// Each edit with the segment that it applies to.
    edits: Vec<(u8, Edit)>,
    batches: Vec<Vec<Write>>,
}

#[derive(Arbitrary, Debug)]
enum Write {
    Entry { words: u8 },
    State(u8),
    Truncate { back: u8 },
    Mark { ahead: u8 },
}

fuzz_target!(|input: Input| {
    let (disk, states) = write(&input.batches);
    let mut files = disk.files();
    let names: Vec<String> = files.keys().cloned().collect();
    let name = |number: u8| &names[usize::from(number) % names.len()];
    for (segment, edit) in &input.edits {
        edit.apply(files.get_mut(name(*segment)).expect("listed"), SECTOR);
    }
    if let Some(segment) = input.remove_segment.filter(|_| names.len() > 1) {
        files.remove(name(segment));
    }
    if input.fix_checksums {
        files.values_mut().for_each(|segment| fix_checksums(segment));
    }

    let disk = MemDisk::of(&files);
    let verdict = quorate_wal::inspect(&disk, &mut |_| ()).expect("the disk does not fail");
    let is_intact = input.edits.is_empty() && input.remove_segment.is_none();
    let (wal, found) = match open(&disk, SMALL) {
        Ok(opened) => opened,
        // `inspect` accepts a log of any identity.
        Err(quorate_wal::OpenError::Foreign { .. }) if !is_intact => return,
        Err(error) => {
            assert!(!is_intact && verdict.is_err(), "{error}");
            return;
        }
    };
    verdict.expect("`inspect` accepts what opens");
    if is_intact {
        assert_eq!(Some(&found), states.last());
    } else if !input.fix_checksums {
        assert!(states.contains(&found), "this state was never written: {found:?}");
    }
    for (index, body) in (found.start + 1..=found.last()).zip(&found.entries) {
        let read = wal.read(Index(index), Index(index), usize::MAX);
        assert_eq!(read.expect("readable"), std::slice::from_ref(body));
    }
    drop(wal);
    assert_eq!(open(&disk, SMALL).expect("it opened before").1, found);
});

/// Returns the disk, and the log's state before and after each batch.
fn write(batches: &[Vec<Write>]) -> (MemDisk, Vec<Model>) {
    let disk = MemDisk::default();
    let (mut wal, mut model) = open(&disk, SMALL).expect("a new log");
    let mut states = vec![model.clone()];
    for writes in batches.iter().take(16) {
        let mut batch = Vec::new();
        for write in writes.iter().take(8) {
            let record = match *write {
                Write::Entry { words } => entry(model.last() + 1, vec![words; 4 * usize::from(words)]),
                Write::State(byte) => Record::State(vec![byte; 4].into()),
                Write::Truncate { back } => Record::Truncate {
                    after: Index(model.last().saturating_sub(back.into()).max(model.start)),
                },
                Write::Mark { ahead } => common::mark(model.start + u64::from(ahead), b"mark"),
            };
            model.apply(&record);
            batch.push(record);
        }
        wal.append(&[batch]).expect("a valid batch");
        maintain_all(&mut wal).expect("the disk does not fail");
        states.push(model.clone());
    }
    (disk, states)
}

/// Recomputes the checksums of a segment's header, frames and records, and rewrites the footers.
fn fix_checksums(segment: &mut [u8]) {
    if segment.len() < SECTOR {
        return;
    }
    put_u32(segment, 12, 0);
    put_u32(segment, 12, crc32c::crc32c(&segment[..SECTOR]));
    let id = SegmentId {
        identity: get_u64(segment, 16),
        segment: get_u64(segment, 24),
    };
    let sum = |segment: &[u8], at: usize, from: usize, to: usize| id.checksum(at as u32, &segment[from..to]);
    let mut start = SECTOR;
    while start + SECTOR <= segment.len() && segment[start..].starts_with(b"QwFr") {
        put_u32(
            segment,
            start + 4,
            sum(segment, start, start + 8, start + FRAME_HEADER),
        );
        let header = format::decode_frame_header(id, start as u32, &segment[start..]);
        let Some((shape, _)) = header.filter(|(shape, _)| start + shape.size() <= segment.len()) else {
            return;
        };
        let (mut record, end) = (start + FRAME_HEADER, start + shape.payload as usize);
        while record + RECORD_HEADER <= end {
            let next = record + RECORD_HEADER + get_u32(segment, record + 4) as usize;
            put_u32(segment, record, sum(segment, record, record + 4, next.min(end)));
            record = next;
        }
        let sectors = (start..end).step_by(SECTOR);
        let sums: Vec<u32> = sectors.map(|at| sum(segment, at, at, at + SECTOR)).collect();
        for (part, sums) in sums.chunks(SUMS).enumerate() {
            let at = start + (shape.data_sectors() + part) * SECTOR;
            let footer = format::encode_footer(id, at as u32, start as u32, &shape, part as u32, sums);
            segment[at..at + SECTOR].copy_from_slice(&footer);
        }
        start += shape.size();
    }
}

fn put_u32(bytes: &mut [u8], at: usize, value: u32) {
    bytes[at..at + 4].copy_from_slice(&value.to_le_bytes());
}
