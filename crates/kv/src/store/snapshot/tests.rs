//! Copies by pages of stores that are wrong under valid block checksums, and of streams that are malformed.

use proptest::prelude::*;
use quorate_base::{Damage, Disk, DiskFile, StateMachine};
use quorate_testkit::disk::MemDisk;

use super::record::Head;
use super::*;
use crate::store::file::FILE;
use crate::store::layout::{BLOCK, place};
use crate::store::pages::{Checks, Pages};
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
fn an_unknown_format_of_the_engine_is_hashed_and_sent_by_rows() {
    use redb::StorageBackend;

    let mut kv = source(|_| {});
    let (store, mut header) = (&mut kv.store, [0; 320]);
    store.file.backend.read(0, &mut header).unwrap();
    (header[64], header[192]) = (4, 4);
    store.file.backend.write(0, &header).unwrap();
    store.file.backend.sync_data().unwrap();
    let view = crate::store::view::View::new(&store.file, &store.flushed).unwrap();
    let _pinnable = std::mem::replace(&mut store.view, view.into());
    assert_eq!(kv.hash(), source(|_| {}).hash());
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

#[test]
fn a_record_that_is_out_of_bounds_is_refused() {
    let kv = source(|_| {});
    let records = records(&stream(&kv).unwrap());
    let blocks = Head::decode(&records[1]).unwrap().block;
    let refusal = |at: usize, tag, page, bytes: &[u8]| {
        let mut changed = records[..at].concat();
        record::put(&mut changed, tag, page, bytes);
        changed.extend(records[at..].concat());
        let restored = open(&MemDisk::default()).restore(kv.applied(), &mut &changed[..]);
        restored.unwrap_err().to_string()
    };
    assert!(refusal(2, record::SYSTEM, 1..2, &[0; 4097]).contains("out of bounds"));
    for page in [0..1, blocks..blocks + 1] {
        assert!(refusal(2, record::SYSTEM, page, &[]).contains("out of place"));
    }
    let header = &records[1][Head::BYTES..];
    assert!(refusal(1, record::HEADER, blocks + 1..blocks + 1, header).contains("header is corrupt"));
}

#[test]
fn a_checkpoint_needs_all_pages_and_its_own_file() {
    let (kv, disk) = (source(|_| {}), MemDisk::default());
    let (records, mut copy) = (records(&stream(&kv).unwrap()), open(&disk));
    let mut sink = copy.snapshot_sink().unwrap();
    sink.write(&records[..records.len() - 3].concat()).unwrap();
    let early = [&sink.sync().unwrap()[..], records.last().unwrap()].concat();
    sink.write(&records[records.len() - 3..].concat()).unwrap();
    let mut foreign = sink.sync().unwrap();
    foreign[receiver::CHECKPOINT.len() + 1] ^= 1;
    sink.resume(&foreign).unwrap_err();
    for checkpoint in [early, foreign] {
        copy.restore(kv.applied(), &mut &checkpoint[..]).unwrap_err();
    }
}

#[test]
fn the_pages_before_a_checkpoint_survive_a_crash() {
    let (kv, disk) = (source(|_| {}), MemDisk::default());
    let mut sink = open(&disk).snapshot_sink().unwrap();
    sink.write(&stream(&kv).unwrap()).unwrap();
    let checkpoint = sink.sync().unwrap();
    for seed in 0..20 {
        let mut copy = open(&disk.after_random_crash(seed));
        copy.restore(kv.applied(), &mut &checkpoint[..]).unwrap();
        assert_eq!(copy.hash(), kv.hash());
    }
}

#[test]
fn the_receiver_reads_the_pages_of_the_engine_again_at_the_end() {
    let (records, disk) = (records(&stream(&source(|_| {})).unwrap()), MemDisk::default());
    let (pages, end) = records.split_at(records.len() - 2);
    let mut sink = open(&disk).snapshot_sink().unwrap();
    sink.write(&pages.concat()).unwrap();
    let file = disk.open(receiver::INCOMING, false).unwrap();
    file.write_at(place(Head::decode(&records[2]).unwrap().block), b"x")
        .unwrap();
    sink.write(&end.concat()).unwrap();
    Receiver::generation_in(&mut &sink.sync().unwrap()[..]).unwrap_err();
}

#[test]
fn a_tail_must_follow_its_pages_in_order() {
    let kv = source(|_| {});
    let records = records(&stream(&kv).unwrap());
    for (index, revisions, is_valid) in [(52, [52, 53], true), (49, [52, 53], false), (52, [53, 52], false)] {
        let (mut state, at) = (kv.store.flushed.clone(), LogId::new(1, index));
        (state.meta.applied, state.meta.revision) = (at, 53);
        let mut tail = Output::of(&state);
        for (revision, deletion) in revisions.into_iter().zip([b"\x03001", b"\x03002"]) {
            let mut key = Vec::new();
            Changes::put_key(&(revision, 0), &mut key);
            tail.row(wire::EVENTS, &key, deletion);
        }
        tail.trailer();
        let stream = [&records[..records.len() - 1].concat(), &tail.buffer[..]].concat();
        let restored = open(&MemDisk::default()).restore(at, &mut &stream[..]);
        assert_eq!(restored.is_ok(), is_valid, "{index}, {revisions:?}: {restored:?}");
    }
}

#[test]
fn a_tail_has_the_horizon_of_each_keyspace() {
    let kv = source(|kv| {
        let at = LogId::new(1, kv.applied().index.next().get());
        kv.apply(at, &crate::keyspace::Command::Separate.encode(None))
            .unwrap();
    });
    let tail = records(&stream(&kv).unwrap()).pop().unwrap();
    let (mut source, mut keyspaces) = (&tail[..], Vec::new());
    let (mut input, _) = Input::open(&mut source, kv.applied()).unwrap();
    while let Some(tag) = input.row().unwrap() {
        keyspaces.extend((tag == tail::HORIZON).then(|| input.key.clone()));
    }
    assert_eq!(keyspaces, [[0], [1]]);
}

#[test]
fn a_tail_that_is_added_twice_changes_nothing() {
    let (kv, disk) = (source(|_| {}), MemDisk::default());
    let mut sink = open(&disk).snapshot_sink().unwrap();
    sink.write(&stream(&kv).unwrap()).unwrap();
    let checkpoint = sink.sync().unwrap();
    for _ in 0..2 {
        let mut copy = open(&disk);
        copy.restore(kv.applied(), &mut &checkpoint[..]).unwrap();
        assert_eq!(copy.hash(), kv.hash());
        // The event has the previous version, which it finds by the links of its change.
        let [copied, original] = [&copy, &kv].map(|kv| kv.history(52, usize::MAX, true).unwrap().events);
        assert_eq!(copied, original);
        scrub(&copy).unwrap();
        drop(copy);
        disk.rename(FILE, receiver::INCOMING).unwrap();
    }
}

#[test]
fn only_the_file_that_the_store_uses_can_be_pinned() {
    let disk = MemDisk::default();
    let mut kv = open(&disk);
    let can_hold = |kv: &Kv| {
        let pages = Pages::open(disk.open(FILE, false).unwrap(), Checks::All).unwrap();
        kv.store.shared.pins.hold(&pages).is_some()
    };
    assert!(can_hold(&kv));
    kv.defragment();
    kv.job(true).unwrap()().unwrap();
    assert!(!can_hold(&kv));

    let mut kv = source(|_| {});
    let (copy, mut reader) = (stream(&kv).unwrap(), kv.snapshot_for_peer().unwrap());
    kv.restore(kv.applied(), &mut &copy[..]).unwrap();
    assert!(reader.read_chunk(100).unwrap().starts_with(MAGIC));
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
