//! Copies a store by its pages. The source's file is changed under valid block checksums, or the stream is. A store that
//! is installed must be intact, and have the source's state.
#![no_main]

use std::collections::BTreeMap;
use std::io;
use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use quorate_base::{Disk, LogId, StateMachine};
use quorate_fuzz::Edit;
use quorate_kv::{Command, Kv, Options, PutRequest, ScrubPosition};
use quorate_testkit::disk::MemDisk;

const BLOCK: usize = 4096;
/// The blocks before redb's first page: the file's header, the checksums and redb's header.
const HEADERS: usize = 3;

/// The source's files, and its hash after the puts of the tail.
static SOURCE: LazyLock<(BTreeMap<String, Vec<u8>>, u32)> = LazyLock::new(|| {
    let disk = MemDisk::default();
    let mut kv = open(&disk);
    put(&mut kv, 20);
    kv.job(true).expect("a flush")().expect("the disk works");
    put(&mut kv, 2);
    let hash = kv.hash().expect("it is intact");
    drop(kv);
    (disk.files(), hash)
});

fuzz_target!(|edits: (Vec<Edit>, Vec<Edit>)| {
    let disk = MemDisk::of(&SOURCE.0);
    let mut source = open(&disk);
    put(&mut source, 2);
    forge(&disk, &edits.0);
    let Ok(mut stream) = read(&source) else {
        assert!(!edits.0.is_empty(), "an intact store can be read");
        return;
    };
    edits.1.iter().for_each(|edit| edit.apply(&mut stream, 256));
    let mut copy = open(&MemDisk::default());
    if copy.restore(source.applied(), &mut &stream[..]).is_ok() {
        assert_eq!(copy.hash(), Ok(SOURCE.1));
        copy.scrubber()
            .step(&ScrubPosition::default(), |_| false)
            .expect("the copy is intact");
    } else {
        assert!(
            !edits.1.is_empty(),
            "the receiver accepts what the source has sent"
        );
        assert_eq!(copy.applied(), LogId::ZERO);
    }
});

fn open(disk: &MemDisk) -> Kv {
    let options = Options {
        slack_bytes: 0,
        ..Options::default()
    };
    let mut kv = Kv::open(disk.shared(), options).expect("the store is intact");
    kv.level(7);
    kv
}

fn put(kv: &mut Kv, count: u8) {
    for n in 1..=count {
        let (key, value) = (vec![n; 600].into(), vec![n; 230 * usize::from(n)].into());
        let command = Command::Put(PutRequest {
            key,
            value,
            ..PutRequest::default()
        });
        kv.apply_without_output(LogId::new(1, kv.applied().index.next().get()), &command.encode());
    }
}

fn read(kv: &Kv) -> io::Result<Vec<u8>> {
    let (mut reader, mut stream) = (kv.snapshot_for_peer()?, Vec::new());
    while let chunk = reader.read_chunk(1 << 16)?
        && !chunk.is_empty()
    {
        stream.extend_from_slice(&chunk);
    }
    Ok(stream)
}

/// The open store has its block checksums in memory, so the last four bytes of each changed block make up for the change.
fn forge(disk: &MemDisk, edits: &[Edit]) {
    let old = disk
        .files()
        .remove("store")
        .expect("it exists")
        .split_off(HEADERS * BLOCK);
    let (mut new, file) = (old.clone(), disk.open("store", false).expect("it exists"));
    edits.iter().for_each(|edit| edit.apply(&mut new, BLOCK));
    for (number, (new, old)) in
        (HEADERS..).zip(new.as_chunks_mut::<BLOCK>().0.iter_mut().zip(old.chunks(BLOCK)))
    {
        if new != old {
            // A CRC's state is combined with the next four bytes by an exclusive or.
            let difference = crc32c::crc32c(&old[..BLOCK - 4]) ^ crc32c::crc32c(&new[..BLOCK - 4]);
            let last = u32::from_le_bytes(*old.last_chunk().expect("it is a block"));
            new[BLOCK - 4..].copy_from_slice(&(last ^ difference).to_le_bytes());
            file.write_at((number * BLOCK) as u64, new)
                .expect("the disk works");
        }
    }
}
