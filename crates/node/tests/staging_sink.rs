//! Staging in front of a [`SnapshotSink`]. The sink here verifies nothing, so it cannot hide a fault of the staging code.

use std::io::{self, Read};

use bytes::Bytes;
use quorate_base::Disk;
use quorate_base::machine::SnapshotSink;
use quorate_node::Staging;
use quorate_node::event::{Event, StageOp};
use quorate_node::staging::{STAGING, StagingReader};
use quorate_testkit::disk::{Fault, MemDisk};

const SUNK: &str = "sunk";

/// Appends lowercase chunks to a file. Its checkpoint is that file in brackets.
struct Sink(MemDisk);

impl SnapshotSink for Sink {
    fn write(&mut self, chunk: &[u8]) -> io::Result<bool> {
        if !chunk[0].is_ascii_lowercase() {
            return Ok(false);
        }
        let file = self.0.open(SUNK, true)?;
        file.write_at(file.len()?, chunk).map(|()| true)
    }

    fn sync(&mut self) -> io::Result<Vec<u8>> {
        self.0.open(SUNK, false)?.sync()?;
        Ok([b"[", &self.0.files()[SUNK][..], b"]"].concat())
    }

    fn resume(&mut self, _: &[u8]) -> io::Result<()> {
        self.0.open(SUNK, false).map(drop)
    }

    fn discard(&mut self) -> io::Result<()> {
        let file = self.0.open(SUNK, true)?;
        file.set_len(0).and_then(|()| file.sync())
    }
}

fn staging(disk: &MemDisk) -> Staging {
    Staging::new(disk.shared()).with_sink(Some(Box::new(Sink(disk.clone()))))
}

/// Begins a transfer, and writes each letter as a chunk.
fn receive(disk: &MemDisk, letters: &str, last: StageOp) {
    let (mut staging, stream, about) = (staging(disk), 1, Bytes::from("a transfer"));
    let letters = letters.as_bytes();
    let writes = (0..letters.len()).map(|at| StageOp::Write {
        stream,
        offset: at as u64,
        crc: crc32c::crc32c(&letters[..=at]),
        bytes: vec![letters[at]].into(),
    });
    for op in [StageOp::Begin { stream, about }]
        .into_iter()
        .chain(writes)
        .chain([last])
    {
        staging.carry_out(op).unwrap();
    }
}

fn interrupted() -> MemDisk {
    let disk = MemDisk::default();
    receive(&disk, "abc", StageOp::Sync { stream: 1 });
    disk.after_crash(&mut || false)
}

fn resumes_at(mut staging: Staging) -> u64 {
    match staging.carry_out(StageOp::Check).unwrap() {
        Some(Event::StageChecked { len, end: true, .. }) => len,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_checkpoint_replaces_the_chunks_before_the_first_that_the_sink_declines() {
    for (letters, expected) in [("xyz", "[xyz]"), ("xYz", "[x]Yz"), ("Xyz", "Xyz")] {
        let (disk, mut read) = (interrupted(), String::new());
        receive(&disk, letters, StageOp::Finish { stream: 1 });
        StagingReader::open(&disk)
            .unwrap()
            .read_to_string(&mut read)
            .unwrap();
        assert_eq!(read, expected);
    }
}

#[test]
fn a_transfer_resumes_only_if_the_sink_does() {
    let disk = interrupted();
    assert_eq!(resumes_at(staging(&disk)), 3);
    assert_eq!(resumes_at(Staging::new(disk.shared())), 0);
    disk.remove(SUNK).unwrap();
    assert_eq!(resumes_at(staging(&disk)), 0);
}

#[test]
fn a_corrupt_checkpoint_is_not_resumed() {
    let intact = interrupted().files();
    for at in 0..intact[STAGING].len() {
        let mut files = intact.clone();
        files.get_mut(STAGING).unwrap()[at] ^= 1;
        assert_eq!(resumes_at(staging(&MemDisk::of(&files))), 0, "byte {at}");
    }
}

#[test]
fn no_checkpoint_outlives_the_data_of_the_sink() {
    for call in 0.. {
        let disk = interrupted();
        disk.fail_at(call, Fault::Crash);
        let result = staging(&disk).carry_out(StageOp::Discard);
        let disk = disk.after_crash(&mut || false);
        let sunk = disk.files()[SUNK].len() as u64;
        assert!(resumes_at(staging(&disk)) <= sunk, "call {call}");
        if result.is_ok() {
            assert_eq!(sunk, 0);
            break;
        }
    }
}
