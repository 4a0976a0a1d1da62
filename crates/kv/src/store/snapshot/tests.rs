//! Copies by pages of stores that are wrong under valid block checksums, and of streams that are malformed.

use proptest::prelude::*;
use quorate_base::{Damage, Disk, DiskFile, StateMachine};
use quorate_testkit::disk::MemDisk;

use super::record::Head;
use super::*;
use crate::store::layout::BLOCK;
use crate::store::row::Keys;
use crate::{Command, Kv, PutRequest, ScrubPosition};

fn open(disk: &MemDisk) -> Kv {
    let options = Options {
        slack_bytes: 0,
        ..Options::default()
    };
    let mut kv = Kv::open_repairable(disk.shared(), options).unwrap();
    kv.level(PAGES_LEVEL);
    kv
}

fn put(kv: &mut Kv, keys: std::ops::Range<usize>) {
    for n in keys {
        let (key, value) = (format!("{:03}", n % 40).into(), vec![7; n * 97].into());
        let command = Command::Put(PutRequest {
            key,
            value,
            ..PutRequest::default()
        });
        kv.apply(LogId::new(1, kv.applied().index.next().get()), &command.encode())
            .unwrap();
    }
}

/// `change` runs before the flush.
fn source(change: impl FnOnce(&mut Kv)) -> Kv {
    let mut kv = open(&MemDisk::default());
    put(&mut kv, 0..50);
    change(&mut kv);
    while let Some(job) = kv.job(true) {
        job().unwrap();
    }
    put(&mut kv, 1..3);
    kv
}

fn stream(kv: &Kv) -> io::Result<Vec<u8>> {
    let (mut reader, mut bytes) = (kv.snapshot_for_peer()?, Vec::new());
    loop {
        match reader.read_chunk(20_000) {
            Ok(chunk) if chunk.is_empty() => return Ok(bytes),
            Ok(chunk) => bytes.extend_from_slice(&chunk),
            Err(error) => {
                reader
                    .read_chunk(1)
                    .expect_err("a stream that was cut short must not go on");
                return Err(error);
            }
        }
    }
}

/// The magic, each record, and the tail.
fn records(stream: &[u8]) -> Vec<Vec<u8>> {
    let mut rest = stream.strip_prefix(record::MAGIC).expect("it has pages");
    let mut records = vec![record::MAGIC.to_vec()];
    while records[records.len() - 1][0] != record::END {
        let len = Head::BYTES + Head::decode(rest).unwrap().len;
        records.push(rest.split_off(..len).unwrap().to_vec());
    }
    records.push(rest.to_vec());
    records
}

/// Returns the copy. A refused stream must leave the former store.
fn restore(source: &Kv, mut stream: &[u8]) -> Option<Kv> {
    let disk = MemDisk::default();
    let mut copy = open(&disk);
    if copy.restore(source.applied(), &mut stream).is_ok() {
        return Some(copy);
    }
    drop(copy);
    assert_eq!(open(&disk).applied(), LogId::ZERO);
    None
}

fn scrub(kv: &Kv) -> io::Result<()> {
    kv.scrubber().step(&ScrubPosition::default(), |_| false).map(drop)
}

#[test]
fn the_comparison_finds_a_wrong_index_that_was_copied() {
    let (healthy, key) = (source(|_| {}), Bytes::from_static(b"005"));
    let wrong = source(|kv| {
        let mut row = kv.store.layers().get::<Keys>(&key).unwrap().unwrap();
        (row.at.0, row.version) = (row.at.0 - 40, 1);
        kv.store.active_mut().put::<Keys>(key.clone(), row);
    });
    let copy = restore(&wrong, &stream(&wrong).unwrap()).unwrap();
    assert_eq!(copy.hash_kv(0), healthy.hash_kv(0), "only the index is wrong");
    assert_ne!(copy.digest().unwrap()().ok(), healthy.digest().unwrap()().ok());
    for kv in [&copy, &wrong] {
        assert!(kv.take_scrub_request() && !kv.take_scrub_request());
        scrub(kv).unwrap_err();
    }
    let by_rows = restore(&wrong, &stream(&wrong).unwrap()).unwrap();
    assert_eq!(by_rows.hash(), healthy.hash());
}

#[test]
fn a_source_with_any_wrong_page_continues_and_sends_rows() {
    let records = records(&stream(&source(|_| {})).unwrap());
    for record in records
        .iter()
        .filter(|it| matches!(it[0], record::SYSTEM | record::DATA))
    {
        let (head, kv) = (Head::decode(record).unwrap(), source(|_| {}));
        let mut page = record[Head::BYTES..].to_vec();
        page[head.len - 1] ^= 1;
        page.resize((BLOCK << head.order) as usize, 0);
        kv.store
            .file
            .backend
            .file()
            .write_at(head.block * BLOCK, &page)
            .unwrap();
        kv.store.file.backend.file().sync().unwrap();
        let stream = stream(&kv).or_else(|error| {
            assert!(Damage::of(&error).is_none());
            stream(&kv)
        });
        assert!(stream.unwrap().starts_with(MAGIC));
        assert!(kv.take_scrub_request() && !kv.store.view.is_damaged());
    }
}

#[test]
fn what_a_page_holds_after_its_rows_is_not_sent() {
    let kv = source(|_| {});
    let (clean, file) = (stream(&kv).unwrap(), kv.store.file.backend.file());
    for record in records(&clean)
        .iter()
        .filter(|it| matches!(it[0], record::SYSTEM | record::DATA))
    {
        let (head, mut page) = (Head::decode(record).unwrap(), record[Head::BYTES..].to_vec());
        assert!((head.len as u64) < BLOCK << head.order || !page.ends_with(&[0; 16]));
        page.resize((BLOCK << head.order) as usize, b'x');
        file.write_at(head.block * BLOCK, &page).unwrap();
    }
    file.sync().unwrap();
    assert!(stream(&kv).unwrap() == clean);
}

#[test]
fn an_unknown_format_of_the_engine_is_sent_by_rows() {
    let kv = source(|_| {});
    let (file, mut header) = (kv.store.file.backend.file(), [0; 320]);
    file.read_at(0, &mut header).unwrap();
    (header[64], header[192]) = (4, 4);
    file.write_at(0, &header).unwrap();
    let stream = stream(&kv).unwrap();
    assert!(stream.starts_with(MAGIC));
    assert_eq!(restore(&kv, &stream).unwrap().hash(), source(|_| {}).hash());
}

#[test]
fn a_stream_that_lacks_any_record_is_refused() {
    let kv = source(|_| {});
    let records = records(&stream(&kv).unwrap());
    for at in 0..records.len() {
        assert!(restore(&kv, &records[..at].concat()).is_none(), "cut at {at}");
        let others = [&records[..at], &records[at + 1..]].concat();
        assert!(restore(&kv, &others.concat()).is_none(), "without {at}");
    }
}

#[test]
fn pages_that_are_lost_before_the_restore_are_reported_as_damage() {
    let (kv, disk) = (source(|_| {}), MemDisk::default());
    let mut copy = open(&disk);
    let mut sink = copy.snapshot_sink().unwrap();
    assert!(sink.write(&stream(&kv).unwrap()).unwrap());
    let checkpoint = sink.sync().unwrap();
    disk.open(receiver::INCOMING, false)
        .unwrap()
        .set_len(9 * BLOCK)
        .unwrap();
    for _ in ["truncated", "deleted"] {
        sink.resume(&checkpoint).unwrap_err();
        let error = copy.restore(kv.applied(), &mut &checkpoint[..]).unwrap_err();
        assert!(Damage::of(&error).is_some(), "{error}");
        sink.discard().unwrap();
    }
}

proptest! {
    #[test]
    fn a_changed_stream_is_refused_or_gives_the_same_store(
        edits in prop::collection::vec((any::<usize>(), prop_oneof![0..30usize, 0..9000usize], 0..10u8), 1..3),
    ) {
        let kv = source(|_| {});
        let mut records = records(&stream(&kv).unwrap());
        for (record, at, edit) in edits {
            let (record, other) = (record % records.len(), at % records.len());
            let at = at % records[record].len();
            match edit {
                8 => records.swap(record, other),
                9 => records.insert(other, records[record].clone()),
                bit => records[record][at] ^= 1 << bit,
            }
        }
        if let Some(copy) = restore(&kv, &records.concat()) {
            prop_assert_eq!(copy.hash(), kv.hash());
            scrub(&copy).unwrap();
        }
    }
}
