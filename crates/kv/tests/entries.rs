//! What holds for log entries of every kind: their effect is the same on every member, a failed read is never their
//! result, and their tag chooses their decoder.

use std::collections::BTreeSet;
use std::io;

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use quorate_base::{LogId, StateMachine};
use quorate_kv::consul::catalog;
use quorate_kv::lease::CheckpointCommand;
use quorate_kv::*;
use quorate_proto::authpb::permission::Type;
use quorate_testkit::campaign::short_or_full;
use quorate_testkit::disk::MemDisk;

use crate::auth::Store;
use crate::streamed::after_large_read;
use crate::support::entries::{entry, etcd};
use crate::support::{jobs, put, strategy};

const RETURNING: [Returning; 3] = [Returning::AllKeys, Returning::NoKeys, Returning::Detail];

/// With authentication, `ann` may write some keys that she may not read.
fn store(has_auth: bool) -> Store {
    if has_auth {
        Store::of_ann(&[(Type::Write, "a", "e"), (Type::Read, "c", "\0")])
    } else {
        Store::new()
    }
}

fn next(kv: &Kv) -> LogId {
    LogId::new(1, kv.applied().index.next().get())
}

fn as_root(kv: &mut Kv, command: &Command) {
    let root = Requester {
        user: "root".to_owned(),
        revision: u64::MAX,
    };
    kv.apply(next(kv), &command.encode_from(Some(&root))).unwrap();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(short_or_full(32, 1000)))]

    #[test]
    fn what_a_member_returns_does_not_change_what_an_entry_does(
        has_auth in any::<bool>(),
        entries in vec(
            (prop_oneof![12 => entry(), 1 => etcd(strategy::txn().prop_map(after_large_read))], 0..3usize),
            0..120,
        ),
    ) {
        let mut members = RETURNING.map(|_| store(has_auth).kv);
        for kv in &mut members {
            as_root(kv, &Command::Put(put("\u{7f}large", vec![0; (2 << 20) + 1])));
        }
        for (entry, mut turn) in entries {
            // Each member takes each part in turn, since any of them may be the one that a client has chosen.
            let [first, others @ ..] = members.each_mut().map(|kv| {
                turn += 1;
                let result = kv.apply_entry(next(kv), &entry.bytes, RETURNING[turn % 3]).result;
                let result = result.map(|applied| applied.revision);
                (result, kv.revision(), kv.take_events(), kv.zookeeper_effects().to_vec())
            });
            prop_assert!(others.iter().all(|other| *other == first), "{:?}", entry);
        }
        let [first, others @ ..] = members.map(|kv| kv.digest().unwrap()().unwrap());
        prop_assert_eq!(others, [first; 2]);
    }
}

/// Opens a copy of the store, whose reads all go to the disk.
fn uncached(disk: &MemDisk) -> (MemDisk, Kv) {
    let options = Options {
        cache_bytes: 0,
        ..Options::default()
    };
    let disk = disk.copy();
    let kv = Kv::open_repairable(disk.shared(), options).unwrap();
    (disk, kv)
}

/// Fails each read of an entry in turn, and returns how many it makes.
fn fail_each_read(disk: &MemDisk, entry: &Bytes, returning: Returning) -> u64 {
    let (healthy, mut kv) = uncached(disk);
    let before = healthy.looks();
    kv.apply_entry(next(&kv), entry, returning);
    assert!(kv.failure().is_none(), "a refusal is no failure: {entry:?}");
    let reads = healthy.looks() - before;
    for nth in 0..reads {
        let (failing, mut kv) = uncached(disk);
        failing.fail_look_at(nth, io::ErrorKind::Other);
        let output = kv.apply_entry(next(&kv), entry, returning);
        assert!(
            matches!(output.result, Err(Error::Storage(_))) && output.detail.is_none(),
            "read {nth} of {entry:?}: {output:?}"
        );
        assert!(kv.failure().is_some(), "read {nth} of {entry:?}");
        assert!(kv.job(true).unwrap()().is_err(), "the state must not be flushed");
    }
    reads
}

#[test]
fn any_failed_read_fails_the_store() {
    let (mut runner, entries) = (TestRunner::deterministic(), entry());
    let (mut all, mut reading, mut reads) = (BTreeSet::new(), BTreeSet::new(), 0);
    for round in 0..short_or_full(4, 40) {
        let Store { disk, mut kv } = store(round % 2 == 1);
        // A table that has only one page is not read again after the store is opened.
        for lease in 1000..1300 {
            let filler = PutRequest {
                lease,
                ..put(format!("\u{7f}{lease}"), "")
            };
            as_root(&mut kv, &Command::grant(lease, 10));
            as_root(&mut kv, &Command::Put(filler));
        }
        for returning in RETURNING.into_iter().cycle().take(120) {
            let entry = entries.new_tree(&mut runner).unwrap().current();
            jobs(&mut kv, true);
            let count = fail_each_read(&disk, &entry.bytes, returning);
            reads += count;
            reading.extend((count > 0).then(|| entry.name.clone()));
            all.insert(entry.name);
            kv.apply_without_output(next(&kv), &entry.bytes);
        }
    }
    println!("{reads} reads of {reading:?}");
    assert_eq!(
        Vec::from_iter(all.difference(&reading)),
        ["etcd Alarm", "etcd Compact"],
        "only these read nothing"
    );
}

/// The error of an entry that does not decode, as version 0.2.0 finds it.
fn released_error(entry: &Bytes) -> Option<Error> {
    let error = if zookeeper::Command::is_encoded_in(entry) {
        zookeeper::Command::decode(entry).err()
    } else if consul::Proposal::is_encoded_in(entry) {
        consul::Proposal::decode(entry).err()
    } else {
        match Command::decode(entry).err()? {
            _ if CheckpointCommand::is_encoded_in(entry) => CheckpointCommand::decode(entry).err(),
            _ if keyspace::Command::is_encoded_in(entry) => keyspace::Command::decode(entry).err(),
            _ if catalog::Proposal::is_encoded_in(entry) => catalog::Proposal::from_entry(entry).err(),
            error => return Some(error),
        }
    };
    error.map(|error| Error::Malformed(error.to_string()))
}

#[test]
fn malformed_entries_keep_their_errors() {
    let mut kv = store(false).kv;
    let users: [&[u8]; 4] = [b"", b"\x0b\x01u\x05", b"\x0b\x09u", b"\x0b\x01u\x05\x0b\x01u\x05"];
    // The last two are whole commands after the tags of checkpoints and of ZooKeeper.
    let bodies: [&[u8]; 4] = [
        b"",
        b"\x01",
        b"\x00\x00",
        &zookeeper::Command::Sweep {
            time: 0,
            paths: Vec::new(),
        }
        .encode()[2..],
    ];
    for (version, user) in (0..3).flat_map(|version| users.map(|user| (version, user))) {
        for (tag, body) in (0..20).flat_map(|tag| bodies.map(|body| (tag, body))) {
            let whole = Bytes::from([&[version], user, &[tag], body].concat());
            for entry in (0..=whole.len()).map(|end| whole.slice(..end)) {
                let error = kv.apply(next(&kv), &entry).err();
                let error = error.filter(|error| matches!(error, Error::Malformed(_)));
                assert_eq!(error, released_error(&entry), "{entry:?}");
            }
        }
    }
}
