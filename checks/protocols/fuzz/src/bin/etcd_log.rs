//! Writes a write-ahead log of etcd with valid checksums and arbitrary records, and reads it. The requests must
//! be those of a simple model, also if a crash has truncated the last file. Then corrupts the log and reads it
//! again.
#![no_main]

#[allow(dead_code)]
#[path = "../../../../../crates/backup/src/log.rs"]
mod log;

use std::{fs, io};

use arbitrary::Arbitrary;
use libfuzzer_sys::fuzz_target;
use prost::encoding::{bytes, uint64};
use quorate_fuzz::{Edit, Next};
use quorate_testkit::TempDir;

// What `log` imports from crates that would take long to build.
extern crate self as quorate_member;

#[allow(dead_code)]
struct Member {
    name: String,
    peer_urls: Vec<String>,
}

fn invalid(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}
use invalid as unreadable;

const METADATA: u64 = 1;
const ENTRY: u64 = 2;
const STATE: u64 = 3;
const CHECKSUM: u64 = 4;
const SNAPSHOT: u64 = 5;

#[derive(Arbitrary, Debug)]
struct Input {
    /// The last entry in the database.
    applied: Next,
    /// How many bytes the last file loses.
    lost: u8,
    edits: Vec<Edit>,
    records: Vec<Record>,
}

#[derive(Arbitrary, Debug)]
enum Record {
    Request {
        term: u8,
        index: Next,
        data: Vec<u8>,
    },
    /// A membership change as `snapshot restore` writes it, optionally with other JSON.
    Founder {
        member: u8,
        json: Option<Vec<u8>>,
    },
    Metadata {
        member: u8,
    },
    State {
        term: u8,
        commit: Next,
    },
    Snapshot {
        term: u8,
        index: Next,
    },
    /// The model does not cover these.
    Raw {
        kind: u8,
        data: Vec<u8>,
    },
    NextFile,
}

/// An entry's index, its request, and the file and offset at which its record ends.
type Written = (u64, Vec<u8>, (usize, usize));

fuzz_target!(|input: Input| {
    let applied = input.applied.after(0);
    let (mut files, entries) = write(&input.records);
    let last = files.len() - 1;
    let length = files[last].len().saturating_sub(input.lost.into());
    files[last].truncate(length);

    let is_modelled = !input.records.iter().any(|it| matches!(it, Record::Raw { .. }));
    if let Ok(rest) = read(&files, applied)
        && is_modelled
    {
        let mut model: Vec<&Written> = Vec::new();
        for entry in entries.iter().filter(|(.., end)| *end <= (last, length)) {
            model.retain(|(index, ..)| *index < entry.0);
            model.push(entry);
        }
        model.retain(|(index, request, _)| *index > applied && !request.is_empty());
        assert!(model.iter().map(|(_, request, _)| request).eq(&rest.requests));
        assert!(rest.end.index >= applied);
    }
    if !input.edits.is_empty() {
        for (number, edit) in input.edits.iter().enumerate() {
            edit.apply(&mut files[number % (last + 1)], 512);
        }
        let _ = read(&files, applied);
    }
});

fn write(records: &[Record]) -> (Vec<Vec<u8>>, Vec<Written>) {
    let (mut files, mut entries) = (vec![Vec::new()], Vec::new());
    let (mut checksum, mut last) = (0, 0);
    for record in records {
        let mut request = Vec::new();
        let (kind, data) = match record {
            Record::Request { term, index, data } => {
                (last, request) = (index.after(last), data.clone());
                (ENTRY, protobuf(&[0, (*term).into(), last], data))
            }
            Record::Founder { member, json } => {
                last = last.saturating_add(1);
                let usual = br#"{"name":"a","peerURLs":["http://127.0.0.1:2380"]}"#;
                let change = protobuf(&[0, 0, (*member).into()], json.as_deref().unwrap_or(usual));
                (ENTRY, protobuf(&[1, 1, last], &change))
            }
            Record::Metadata { member } => (METADATA, protobuf(&[(*member).into(), 7], &[])),
            Record::State { term, commit } => {
                (STATE, protobuf(&[(*term).into(), 0, commit.after(last)], &[]))
            }
            Record::Snapshot { term, index } => {
                (SNAPSHOT, protobuf(&[index.after(last), (*term).into()], &[]))
            }
            Record::Raw { kind, data } => (u64::from(kind % 8), data.clone()),
            Record::NextFile if files.len() == 3 => continue,
            Record::NextFile => {
                files.push(Vec::new());
                (CHECKSUM, Vec::new())
            }
        };
        checksum = crc32c::crc32c_append(checksum, &data);
        let frame = protobuf(&[kind, checksum.into()], &data);
        let padding = frame.len().next_multiple_of(8) - frame.len();
        let mark = if padding == 0 { 0 } else { 0x80 | padding as u64 };
        let number = files.len() - 1;
        let file = &mut files[number];
        file.extend((frame.len() as u64 | mark << 56).to_le_bytes());
        file.extend(frame);
        file.resize(file.len() + padding, 0);
        if kind == ENTRY {
            entries.push((last, request, (number, file.len())));
        }
    }
    (files, entries)
}

/// A message whose first fields are numbers, and whose next field is `data`.
fn protobuf(numbers: &[u64], data: &[u8]) -> Vec<u8> {
    let mut message = Vec::new();
    for (tag, number) in (1..).zip(numbers) {
        uint64::encode(tag, number, &mut message);
    }
    if !data.is_empty() {
        bytes::encode(numbers.len() as u32 + 1, &data.to_vec(), &mut message);
    }
    message
}

fn read(files: &[Vec<u8>], index: u64) -> io::Result<log::Rest> {
    let dir = TempDir::new();
    for (number, file) in files.iter().enumerate() {
        fs::write(dir.0.join(format!("{number:016x}-0.wal")), file).expect("a temporary file");
    }
    log::read_after(&dir.0, log::End { term: 1, index })
}
