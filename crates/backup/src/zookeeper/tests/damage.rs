//! Truncates and corrupts the fixtures. The result is an error that names the file, or the correct tree, or the
//! tree before a torn record.

use std::fs;
use std::path::Path;

use adler2::adler32_slice;
use quorate_testkit::Random;
use quorate_testkit::campaign::{short_or_full, stride};

use super::encode::Writer;
use super::{FIXTURES, State, copy_of, newest, recover, store_of};
use crate::zookeeper::{DataDir, Defect, SourceError, Summary, Warning};

const PADDING: [u8; 5000] = [0; 5000];

/// The offsets at which the records of a log begin, and the end of the last.
fn boundaries(log: &[u8]) -> Vec<usize> {
    let next = |&at: &usize| Some(at + 13 + u32::from_be_bytes(*log.get(at + 8..)?.first_chunk()?) as usize);
    std::iter::successors(Some(16), next).collect()
}

fn recover_with(file: &Path, bytes: &[u8]) -> Result<(State, Summary), SourceError> {
    fs::write(file, bytes).unwrap();
    recover(file.parent().unwrap())
}

/// Each bit of the file flipped, and the offset of its byte. A short campaign takes some of them.
fn flips(file: &[u8]) -> impl Iterator<Item = (usize, Vec<u8>)> {
    (0..file.len() * 8).step_by(short_or_full(37, 1)).map(|bit| {
        let mut flipped = file.to_vec();
        flipped[bit / 8] ^= 1 << (bit % 8);
        (bit / 8, flipped)
    })
}

#[test]
fn a_truncated_last_log_loses_only_its_incomplete_record() {
    for name in ["3.4", "3.9"] {
        let dir = copy_of(name);
        let path = newest(&dir.0, "log.");
        let log = fs::read(&path).unwrap();
        let (ends, last) = (boundaries(&log), recover(&dir.0).unwrap().1.zxid);
        for length in (0..log.len()).step_by(stride()) {
            let start = ends.iter().rfind(|&&end| end <= length).map_or(0, |&end| end);
            let lost = ends[1..].iter().filter(|&&end| end > length).count();
            let (before, _) = recover_with(&path, &log[..start]).unwrap();
            // The padding is written after the file's header.
            for padding in [0, if start == 0 { 0 } else { PADDING.len() }] {
                let recovered = recover_with(&path, &[&log[..length], &PADDING[..padding]].concat());
                let (state, summary) = recovered.unwrap_or_else(|error| panic!("{name}, {length}: {error}"));
                assert_eq!(
                    (&state, summary.zxid),
                    (&before, last - lost as i64),
                    "{name}, {length}"
                );
                let (path, offset) = (path.clone(), start as u64);
                let is_reported = summary.warnings.contains(&Warning::TornRecord { path, offset });
                assert_eq!(is_reported, log[start..length].iter().any(|&byte| byte != 0));
            }
        }
    }
}

#[test]
fn a_flipped_bit_in_a_log_is_refused_with_its_records_offset() {
    let dir = copy_of("3.9");
    let file = newest(&dir.0, "log.");
    let (log, (intact, _)) = (fs::read(&file).unwrap(), recover(&dir.0).unwrap());
    let starts = boundaries(&log);
    for (at, flipped) in flips(&log) {
        match recover_with(&file, &[&flipped[..], &PADDING].concat()) {
            // The database ID is unused, and has no checksum.
            Ok((state, _)) => assert!((8..16).contains(&at) && state == intact, "offset {at}"),
            Err(SourceError::Log { path, offset, .. }) => {
                let start = starts.iter().rfind(|&&start| start <= at).unwrap_or(&0);
                assert_eq!((&path, offset), (&file, *start as u64), "offset {at}");
            }
            Err(error) => panic!("offset {at}: {error}"),
        }
    }
}

#[test]
fn damage_before_the_last_record_is_not_taken_for_the_end() {
    let dir = copy_of("3.9");
    let file = newest(&dir.0, "log.");
    let log = [&fs::read(&file).unwrap()[..], &PADDING].concat();
    let (start, end) = (boundaries(&log)[3], boundaries(&log)[4]);
    let into_padding = Writer::default().long(1).int(4000).0;
    for (at, bytes) in [
        (start, &PADDING[..end - start]),
        (end - 1, &[0]),
        (start, &into_padding),
    ] {
        let mut damaged = log.clone();
        damaged[at..at + bytes.len()].copy_from_slice(bytes);
        let error = recover_with(&file, &damaged).unwrap_err();
        assert!(
            matches!(error, SourceError::Log { offset, .. } if offset == start as u64),
            "{error}"
        );
    }
}

#[test]
fn a_damaged_snapshot_is_refused_or_rebuilt_with_a_warning() {
    for name in ["3.6-gzip", "3.9", "3.9-snappy"] {
        let dir = copy_of(name);
        let file = newest(&dir.0, "snapshot.");
        let (snapshot, (intact, _)) = (fs::read(&file).unwrap(), recover(&dir.0).unwrap());
        let truncations = (0..snapshot.len()).step_by(stride());
        let truncations = truncations.map(|length| (length, snapshot[..length].to_vec()));
        for (at, damaged) in truncations.chain(flips(&snapshot)) {
            match recover_with(&file, &damaged) {
                Ok((state, summary)) => {
                    assert_eq!(state, intact, "{name}, {at}");
                    let is_rebuilt = summary
                        .warnings
                        .contains(&Warning::IncompleteSnapshot(file.clone()));
                    assert_eq!(
                        is_rebuilt,
                        summary.snapshot.as_ref() != Some(&file),
                        "{name}, {at}"
                    );
                    // Compression has redundant bits, and the trailers are optional.
                    let may_be_valid = file.extension().is_some_and(|it| it == "gz" || it == "snappy")
                        || damaged.len() < snapshot.len() && damaged.ends_with(b"\x01/");
                    assert!(is_rebuilt || may_be_valid, "{name}, {at}");
                }
                Err(SourceError::Snapshot { path, .. }) => {
                    assert_eq!(path, file);
                    // A prefix of the digest can have the length of the other trailer.
                    assert!(damaged.len() + 33 >= snapshot.len(), "{name}, {at}");
                }
                Err(error) => panic!("{name}, {at}: {error}"),
            }
        }
    }
}

#[test]
fn lengths_are_limited() {
    let dir = copy_of("3.4-no-snapshot");
    for length in [i32::MAX, -2] {
        let snapshot = Writer::file(b"ZKSN").int(0).int(0).buffer("").int(length);
        let error = recover_with(&dir.0.join("snapshot.1"), &snapshot.0).unwrap_err();
        let SourceError::Snapshot { offset, defect, .. } = error else {
            panic!("{error}");
        };
        assert!(offset == 28 && matches!(defect, Defect::Length(found) if found == length));
    }
    let header = Writer(b"\x82SNAPPY\0".to_vec()).int(1).int(1);
    for block in [
        header.clone().int(i32::MAX),
        header.buffer(b"\xff\xff\xff\xff\x0f"),
    ] {
        let error = recover_with(&dir.0.join("snapshot.2.snappy"), &block.0).unwrap_err();
        assert!(
            error.to_string().contains("invalid Snappy block length"),
            "{error}"
        );
    }
}

/// Valid checksums let the damage reach the decoders, replay and the store.
#[test]
fn random_damage_with_valid_checksums_never_panics() {
    let (mut accepted, mut refused) = (0, 0);
    for seed in 0..short_or_full(100, 500) {
        let mut random = Random(seed);
        let dir = copy_of(random.pick(&FIXTURES[1..3]));
        let mut mutate = |bytes: &mut [u8]| {
            let at = random.below(bytes.len() as u64) as usize;
            bytes[at] = random.pick(&[0, 1, b'/', b'a', 0x7f, 0x80, 0xff]);
        };
        let file = newest(&dir.0, if seed % 2 == 0 { "log." } else { "snapshot." });
        let mut bytes = fs::read(&file).unwrap();
        if seed % 2 == 0 {
            for record in boundaries(&bytes)
                .windows(2)
                .skip(seed as usize / 2 % 7)
                .step_by(7)
            {
                let txn = record[0] + 12..record[1] - 1;
                mutate(&mut bytes[txn.clone()]);
                let checksum = u64::from(adler32_slice(&bytes[txn]));
                bytes[record[0]..][..8].copy_from_slice(&checksum.to_be_bytes());
            }
        } else {
            bytes.truncate(bytes.len() - 13);
            (0..3).for_each(|_| mutate(&mut bytes));
            bytes = Writer(bytes).seal().0;
        }
        fs::write(file, bytes).unwrap();
        match DataDir::open(&dir.0, None) {
            Ok(source) => {
                let nodes = store_of(&source).tree().totals().unwrap().nodes;
                assert_eq!(nodes, source.summary().nodes, "seed {seed}");
                accepted += 1;
            }
            Err(_) => refused += 1,
        }
    }
    assert!(
        accepted > 0 && refused > 0,
        "{accepted} accepted, {refused} refused"
    );
}
