//! The formats of the first release, commit 4e30b4e, which every later release reads. `fixtures/4e30b4e` has
//! a log, and the store, the snapshot and the state that the first release made of it.

use crate::support::{all_keys, apply, jobs, put, snapshot};

use std::fmt::Write as _;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::{Disk, LogId, StateMachine};
use quorate_kv::*;
use quorate_testkit::disk::MemDisk;

const LOG: &str = include_str!("fixtures/4e30b4e/log");
const STORE: &[u8] = include_bytes!("fixtures/4e30b4e/store");
const SNAPSHOT: &[u8] = include_bytes!("fixtures/4e30b4e/snapshot");
const STATE: &str = include_str!("fixtures/4e30b4e/state");

/// The entries of the log. `None` is an entry without a command.
fn log() -> Vec<(LogId, Option<Bytes>)> {
    let entry = |(line, index): (&str, u64)| {
        let (term, command) = line.split_once(' ').unwrap();
        let byte = |at: usize| u8::from_str_radix(&command[at..at + 2], 16).unwrap();
        let command = (command != "-").then(|| (0..command.len()).step_by(2).map(byte).collect());
        (LogId::new(term.parse().unwrap(), index), command)
    };
    LOG.lines().zip(1..).map(entry).collect()
}

fn open(disk: &MemDisk) -> Kv {
    Kv::open(Arc::new(disk.clone()), Options::default()).unwrap()
}

fn restored(at: LogId, mut snapshot: &[u8]) -> Kv {
    let mut kv = open(&MemDisk::default());
    kv.restore(at, &mut snapshot).unwrap();
    kv
}

fn short(bytes: &Bytes) -> String {
    match bytes.len() {
        0..=40 => format!("{bytes:?}"),
        len => format!("{len} bytes, crc32c {:08x}", crc32c::crc32c(bytes)),
    }
}

/// Everything that can be read, as text like the fixture `state`.
fn state(kv: &Kv) -> String {
    let applied = kv.applied();
    let mut out = format!("applied {}/{}\n", applied.term.get(), applied.index.get());
    let mut line = |text: String| writeln!(out, "{text}").unwrap();
    line(format!("revision {}", kv.revision()));
    line(format!("compacted {}", kv.compacted_revision()));
    line(format!("hash {:08x}", kv.hash().unwrap()));
    for alarm in kv.alarms() {
        line(format!("alarm {:?} of {}", alarm.kind, alarm.member));
    }
    for Lease { id, ttl, grant } in kv.leases().unwrap() {
        let keys = kv.lease_keys(id).unwrap();
        line(format!(
            "lease {id} ttl {ttl} grant {} keys {keys:?}",
            grant.get()
        ));
    }
    for revision in kv.compacted_revision()..=kv.revision() {
        let all = RangeRequest {
            revision,
            ..all_keys()
        };
        line(format!(
            "at {revision} hash {:08x}",
            kv.hash_kv(revision).unwrap().hash
        ));
        for kv in kv.range(&all).unwrap().kvs {
            line(format!(
                "  {:?} create {} mod {} version {} lease {} = {}",
                kv.key,
                kv.create_revision,
                kv.mod_revision,
                kv.version,
                kv.lease,
                short(&kv.value)
            ));
        }
    }
    for event in kv.history(0, usize::MAX, true).unwrap().events {
        let kv = &event.kv;
        let before = event.prev_kv.as_ref();
        let before = before.map(|kv| format!("{} {}", kv.mod_revision, short(&kv.value)));
        line(format!(
            "event {}.{} {:?} {:?} before {before:?}",
            kv.mod_revision, event.sub, event.kind, kv.key
        ));
    }
    out
}

#[test]
fn the_log_of_the_first_release_leads_to_its_state() {
    let mut kv = open(&MemDisk::default());
    for (at, command) in log() {
        match command {
            // Some commands are refused, as in the first release.
            Some(command) => drop(kv.apply(at, &command)),
            None => kv.skip(at),
        }
    }
    assert_eq!(state(&kv), STATE);
}

#[test]
fn commands_of_the_first_release_are_encoded_as_before() {
    for command in log().into_iter().filter_map(|(_, command)| command) {
        let decoded = Command::decode(&command).unwrap();
        assert_eq!(decoded.encode(), command, "{decoded:?}");
    }
}

#[test]
fn the_store_of_the_first_release_opens_and_goes_on() {
    let disk = MemDisk::default();
    let file = disk.open("store", true).unwrap();
    file.write_at(0, STORE).unwrap();
    file.sync().unwrap();
    disk.sync_dir().unwrap();

    let mut kv = open(&disk);
    assert_eq!(state(&kv), STATE);
    // The fixture is in the middle of a compaction.
    let compacted = kv.compacted_revision();
    assert!(!kv.physically_compacted(compacted));
    crate::support::assert_intact(&kv);
    jobs(&mut kv, true);
    crate::support::assert_intact(&kv);
    assert!(kv.physically_compacted(compacted));
    assert_eq!(state(&kv), STATE, "compacted");
    let defragmentation = kv.defragment();
    jobs(&mut kv, true);
    assert_eq!(defragmentation.end(), Some(Ok(())));
    assert_eq!(state(&kv), STATE, "defragmented");
    drop(kv);
    assert_eq!(state(&open(&disk)), STATE, "opened again");
}

#[test]
fn the_snapshot_of_the_first_release_is_restored_and_can_be_sent_again() {
    let (at, _) = log().pop().unwrap();
    let kv = restored(at, SNAPSHOT);
    assert_eq!(state(&kv), STATE);
    assert_eq!(state(&restored(at, &snapshot(&kv))), STATE);
}

#[test]
fn a_snapshot_contains_each_value_once() {
    const KEYS: usize = 50;
    const VALUE: usize = 5_000;
    let mut kv = open(&MemDisk::default());
    for n in 0..KEYS {
        apply(
            &mut kv,
            &Command::Put(put(format!("key {n}"), vec![n as u8; VALUE])),
        )
        .unwrap();
    }
    let bytes = snapshot(&kv);
    let overhead = bytes.len() - KEYS * VALUE;
    assert!(overhead < KEYS * 60, "{overhead} bytes besides the values");
    assert_eq!(restored(kv.applied(), &bytes).hash(), kv.hash());
}

#[test]
fn a_later_version_of_the_file_is_refused() {
    let disk = MemDisk::default();
    drop(open(&disk));
    let file = disk.open("store", false).unwrap();
    let mut head = [0; 512];
    file.read_at(0, &mut head).unwrap();
    head[8] = 2;
    let identity = [[0; 8], [0xff; 8]].concat();
    let sum = crc32c::crc32c_append(crc32c::crc32c(&identity), &head[..508]);
    head[508..].copy_from_slice(&sum.to_le_bytes());
    file.write_at(0, &head).unwrap();
    let error = Kv::open(Arc::new(disk), Options::default()).unwrap_err();
    assert!(error.to_string().contains("has format version 2"), "{error}");
}
