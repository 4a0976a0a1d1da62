//! Frames whose sectors are zero or have a single 1 bit. A tear and a flipped bit can leave the same bytes there,
//! so recovery must neither refuse such a frame nor drop it.

use crate::common;

use common::{Fault, IDENTITY, MemDisk, Model, Random, SECTOR, entry, open, state};
use quorate_wal::{OpenError, Record};

const NAME: &str = "wal-0000000000000001";
const LENGTH: u32 = 5120;
/// The offset of the second frame, and that of the body of its first entry.
const FRAME: usize = 3 * SECTOR;
const BODY: usize = FRAME + 40 + 20;

/// An entry that fills the first sector of its frame, and then has these sectors.
fn sparse(sectors: &[Vec<u8>]) -> [Vec<Record>; 1] {
    let body = [vec![7; FRAME + SECTOR - BODY], sectors.concat()].concat();
    [vec![entry(1, body)]]
}

fn lone_bit(bit: usize) -> Vec<u8> {
    let mut sector = vec![0; SECTOR];
    sector[bit / 8] = 1 << (bit % 8);
    sector
}

fn frames() -> Vec<[Vec<Record>; 1]> {
    let zeros = || vec![0; SECTOR];
    vec![
        sparse(&[vec![4]]),
        sparse(&[lone_bit(0), lone_bit(4095)]),
        sparse(&[zeros(), lone_bit(777), vec![9; SECTOR]]),
        sparse(&[vec![9; SECTOR], zeros()]),
    ]
}

/// The disk after an append with this fault, and the log before and after the append.
fn appended(batches: &[Vec<Record>], fault: Option<Fault>) -> (MemDisk, Model, Model) {
    let disk = MemDisk::default();
    let (mut wal, mut before) = open(&disk, LENGTH).unwrap();
    let first = [vec![state(b"term 1")]];
    wal.append(&first).unwrap();
    before.apply_all(&first);
    if let Some(fault) = fault {
        disk.fail_at(1, fault);
    }
    assert_eq!(wal.append(batches).is_ok(), fault.is_none());
    let mut after = before.clone();
    after.apply_all(batches);
    (disk, before, after)
}

#[test]
fn no_tear_is_reported_as_corruption() {
    for batches in frames() {
        let (disk, before, after) = appended(&batches, Some(Fault::Crash));
        for mask in 0..1_u64 << disk.unsynced() {
            let mut bit = 0;
            let image = disk.after_crash(&mut || {
                bit += 1;
                mask >> (bit - 1) & 1 == 1
            });
            let files = image.files();
            let (_, found) = open(&image, LENGTH).unwrap_or_else(|error| panic!("{mask:b}: {error}"));
            assert!(found == before || found == after, "{mask:b}");
            for nth in 0.. {
                let image = MemDisk::of(&files);
                image.fail_at(nth, Fault::Crash);
                let is_done = open(&image, LENGTH).is_ok();
                let crashed = image.after_random_crash(nth ^ mask);
                assert_eq!(open(&crashed, LENGTH).unwrap().1, found, "{mask:b}, call {nth}");
                if is_done {
                    break;
                }
            }
        }
    }
    assert!(quorate_marks::hits("wal.restore.data_bit") > 0);
}

#[test]
fn no_flipped_bit_passes_as_a_tear() {
    for batches in frames() {
        let (disk, _, after) = appended(&batches, None);
        let files = disk.files();
        for bit in FRAME * 8..(FRAME + 5 * SECTOR) * 8 {
            // Every set bit of the sparse sectors, every bit at the start of a sector, and a sample of the rest.
            let byte = files[NAME][bit / 8];
            if !byte.is_power_of_two() && bit / 8 % SECTOR >= 64 && bit % 61 != 0 {
                continue;
            }
            let mut files = files.clone();
            files.get_mut(NAME).unwrap()[bit / 8] ^= 1 << (bit % 8);
            match open(&MemDisk::of(&files), LENGTH) {
                Ok((_, found)) => assert!(found == after, "bit {bit} dropped an acknowledged frame"),
                Err(error) => assert!(matches!(error, OpenError::Damaged(_)), "{error}"),
            }
        }
    }
}

#[test]
fn a_garbled_footer_checksum_is_no_tear_although_a_sector_is_zero() {
    let (disk, ..) = appended(&sparse(&[vec![0; SECTOR], vec![9; SECTOR]]), None);
    let mut files = disk.files();
    files.get_mut(NAME).unwrap()[FRAME + 3 * SECTOR + 5] ^= 0xff;
    assert!(matches!(
        open(&MemDisk::of(&files), LENGTH),
        Err(OpenError::Damaged(_))
    ));
}

/// The checksum alone cannot tell that a lost sector had a single bit.
#[test]
fn a_lost_sector_with_the_checksum_of_a_single_bit_is_torn() {
    // Any bytes followed by their checksum have the same checksum. So two such sectors differ by a pattern that
    // no checksum notices.
    let closed = |seed| {
        let bytes = Random(seed).bytes(SECTOR - 4);
        [&bytes[..], &crc32c::crc32c(&bytes).to_le_bytes()].concat()
    };
    let (one, two, bit) = (closed(1), closed(2), lone_bit(100));
    let twin: Vec<u8> = (0..SECTOR).map(|i| one[i] ^ two[i] ^ bit[i]).collect();
    assert_eq!(crc32c::crc32c(&twin), crc32c::crc32c(&bit));
    let (disk, before, _) = appended(&sparse(&[twin]), None);
    let mut files = disk.files();
    files.get_mut(NAME).unwrap()[FRAME + SECTOR..][..SECTOR].fill(0);
    assert_eq!(open(&MemDisk::of(&files), LENGTH).unwrap().1, before);
}

/// A frame of version 1 has no parity, so the sector's content is not certain.
#[test]
fn a_lost_bit_in_a_frame_of_version_1_is_reported() {
    let (disk, _, after) = appended(&sparse(&[lone_bit(9)]), None);
    let mut files = disk.files();
    let bytes = files.get_mut(NAME).unwrap();
    let mut sum = |to: usize, at: usize, of: std::ops::Range<usize>| {
        bytes[FRAME + 36..FRAME + 38].fill(0);
        let place = [
            &IDENTITY.to_le_bytes()[..],
            &1_u64.to_le_bytes(),
            &(at as u32).to_le_bytes(),
        ];
        let sum = crc32c::crc32c(&[&place.concat(), &bytes[of]].concat());
        bytes[to..to + 4].copy_from_slice(&sum.to_le_bytes());
    };
    let footer = FRAME + 2 * SECTOR;
    sum(FRAME + 4, FRAME, FRAME + 8..FRAME + 40);
    sum(footer + 40, FRAME, FRAME..FRAME + SECTOR);
    sum(footer + 4, footer, footer + 8..footer + SECTOR);
    assert_eq!(open(&MemDisk::of(&files), LENGTH).unwrap().1, after);
    files.get_mut(NAME).unwrap()[FRAME + SECTOR..footer].fill(0);
    let error = open(&MemDisk::of(&files), LENGTH).unwrap_err();
    assert!(error.to_string().contains("only set bit"), "{error}");
}
