//! Consul's keys and sessions on the store. `checks/protocols/consul` compares their rules with a real Consul; these tests cover
//! what only Quorate has.

use std::time::Duration;

use bytes::Bytes;
use quorate_base::{LogId, StateMachine};
use quorate_kv::consul::*;
use quorate_kv::reserved::Limit;
use quorate_kv::{Expiry, Kv, Options, RangeRequest};
use quorate_testkit::disk::MemDisk;

use crate::support::{self, text};

const ID: SessionId = SessionId(0x0123_4567_89ab_cdef_0123_4567_89ab_cdef);
const OTHER: SessionId = SessionId(7 << 100);

fn open() -> Kv {
    Kv::open(MemDisk::default().shared(), Options::default()).unwrap()
}

fn proposal(command: Command) -> Bytes {
    let (who, id) = (None, 9);
    Proposal { who, id, command }.encode()
}

fn run(kv: &mut Kv, command: Command) -> Outcome {
    let at = LogId::new(1, kv.applied().index.next().get());
    kv.apply(at, &proposal(command)).unwrap();
    kv.take_consul_outcome().unwrap().1
}

pub fn txn(ops: impl Into<Vec<Op>>) -> Command {
    let (ops, elapsed_delay) = (ops.into(), 0);
    Command::Txn { ops, elapsed_delay }
}

fn write(kv: &mut Kv, ops: impl Into<Vec<Op>>) -> TxnResult {
    match run(kv, txn(ops)) {
        Outcome::Txn(result) => result,
        other => panic!("{other:?}"),
    }
}

fn set(key: &str, value: impl Into<Bytes>) -> Op {
    let value = value.into();
    Op {
        value,
        ..Op::new(Verb::Set, text(key))
    }
}

pub fn lock(key: &str, id: SessionId) -> Op {
    let (verb, session) = (Verb::Lock, id.to_string().into());
    Op {
        verb,
        session,
        ..set(key, "v")
    }
}

pub fn session(id: SessionId, behavior: Behavior) -> Command {
    Command::CreateSession(Session {
        id,
        name: "s".into(),
        node: "n1".into(),
        has_node_check: true,
        behavior,
        ttl: Duration::from_millis(10_200),
        ttl_text: "10.2s".into(),
        lock_delay: 1_500_000,
        index: 0,
    })
}

fn tree(kv: &Kv, prefix: &str) -> (i64, Vec<Entry>) {
    let found = kv
        .consul(None)
        .query(&Query::Tree(text(prefix)), &mut { Limit::NONE });
    match found.unwrap() {
        Found {
            index,
            items: Items::Entries(entries),
        } => (index, entries),
        other => panic!("{other:?}"),
    }
}

fn expire(kv: &mut Kv, id: SessionId) {
    let expiry = Some(Expiry {
        term: quorate_base::Term(1),
        grant: None,
    });
    support::apply(
        kv,
        &quorate_kv::Command::LeaseRevoke {
            id: id.lease(),
            expiry,
        },
    )
    .unwrap();
}

#[test]
fn commands_and_rows_keep_their_bytes() {
    let flagged = Op {
        flags: u64::MAX,
        ..set("f", "v")
    };
    let commands = [
        session(ID, Behavior::Release),
        session(OTHER, Behavior::Delete),
        txn([
            set("a", "v"),
            flagged,
            set("h", "#consul 1"),
            lock("l", ID),
            lock("m", OTHER),
        ]),
        Command::DestroySession(OTHER),
        Command::EndDelays(vec![(text("m"), 1)]),
    ];
    let (mut kv, mut lines) = (open(), String::new());
    for command in commands {
        lines += &format!("{}\n", proposal(command.clone()).escape_ascii());
        run(&mut kv, command);
    }
    let rows = RangeRequest {
        key: text("__quorate/c"),
        range_end: text("__quorate0"),
        ..RangeRequest::default()
    };
    for row in kv.range(&rows).unwrap().kvs {
        lines += &format!(
            "{} = {} (lease {:x})\n",
            row.key.escape_ascii(),
            row.value.escape_ascii(),
            row.lease
        );
    }
    assert_eq!(lines, include_str!("fixtures/consul.txt"));
    assert_eq!(tree(&kv, "h").1[0].value, "#consul 1");
}

#[test]
fn a_session_is_a_lease_of_twice_its_ttl_whose_expiry_releases_and_delays() {
    let mut kv = open();
    run(&mut kv, session(ID, Behavior::Release));
    run(&mut kv, session(OTHER, Behavior::Delete));
    assert_eq!(kv.lease(ID.lease()).unwrap().unwrap().ttl, 21);
    assert_eq!(
        run(&mut kv, session(SessionId(ID.0 + 1), Behavior::Release)),
        Outcome::IdInUse
    );
    write(&mut kv, [lock("a", ID), lock("b", OTHER)]).unwrap();

    expire(&mut kv, ID);
    let (revision, released) = (kv.revision(), tree(&kv, "a").1.remove(0));
    assert_eq!(
        (released.session, released.lock_index, released.modify_index),
        (None, 1, revision)
    );
    let delayed = Err(vec![(0, Failure::Delayed(Delay { revision, millis: 2 }))]);
    run(&mut kv, Command::EndDelays(vec![(text("a"), revision - 1)]));
    assert_eq!(write(&mut kv, [lock("a", OTHER)]), delayed);
    let (ops, elapsed_delay) = (vec![lock("a", OTHER)], revision);
    assert!(matches!(
        run(&mut kv, Command::Txn { ops, elapsed_delay }),
        Outcome::Txn(Ok(_))
    ));

    // The end of the first delay must not end the second.
    expire(&mut kv, OTHER);
    run(&mut kv, Command::EndDelays(vec![(text("a"), revision)]));
    assert_eq!(kv.consul(None).delays().unwrap().len(), 2);
    assert!(tree(&kv, "").1.is_empty() && kv.leases().unwrap().is_empty());
}

#[test]
fn the_index_of_a_prefix_ignores_other_keys_and_survives_compaction() {
    let mut kv = open();
    assert_eq!(tree(&kv, "a/").0, 1);
    write(&mut kv, [set("a/1", "v"), set("a/2", "v")]).unwrap();
    write(&mut kv, [Op::new(Verb::Delete, text("a/2"))]).unwrap();
    let deleted = kv.revision();
    write(&mut kv, [set("a0", "v"), set("a/1", "v")]).unwrap();
    assert_eq!(tree(&kv, "a/").0, deleted);
    let (revision, physical) = (kv.revision(), true);
    support::apply(&mut kv, &quorate_kv::Command::Compact { revision, physical }).unwrap();
    let before = tree(&kv, "a/");
    support::jobs(&mut kv, true);
    assert_eq!((before.0, tree(&kv, "a/")), (revision, before));
}

#[test]
fn a_large_tree_is_replaced_in_one_revision_with_one_change_per_key() {
    let mut kv = open();
    write(
        &mut kv,
        (0..2500)
            .map(|n| set(&format!("t/{n}"), "old"))
            .collect::<Vec<_>>(),
    )
    .unwrap();
    kv.take_events();
    let delete = |prefix| Op::new(Verb::DeleteTree, text(prefix));
    let ops = [
        set("t/new", "v"),
        delete("t/"),
        delete("t/1"),
        set("t/7", "old"),
        Op::new(Verb::GetTree, text("t")),
    ];
    let results = write(&mut kv, ops).unwrap();
    let (index, entries) = tree(&kv, "t/");
    assert_eq!(entries, results[2..]);
    assert_eq!((entries.len(), entries[0].create_index), (1, index));
    assert_eq!(kv.take_events().unwrap().events.len(), 2500);
}

#[test]
fn what_is_refused_changes_nothing() {
    let mut kv = open();
    write(&mut kv, [Op::new(Verb::DeleteTree, text(""))]).unwrap();
    assert!(write(&mut kv, [set("a", "v"), Op::new(Verb::Get, text("b"))]).is_err());
    assert!(!kv.auth().has_reserved_keys());

    write(&mut kv, [set("large", vec![0; MAX_WRITE_TXN_READ_BYTES / 16])]).unwrap();
    let (revision, mut ops) = (kv.revision(), vec![Op::new(Verb::Get, text("large")); 16]);
    ops.insert(0, set("a", "v"));
    assert_eq!(
        (run(&mut kv, txn(ops)), kv.revision()),
        (Outcome::TooLarge, revision)
    );

    let mut kv = open();
    let foreign = support::put("__quorate/consul/kv/a", "etcd's");
    support::apply(&mut kv, &quorate_kv::Command::Put(foreign)).unwrap();
    write(&mut kv, [Op::new(Verb::Delete, text("a"))]).unwrap();
    assert_eq!(run(&mut kv, txn([set("b", "v")])), Outcome::Occupied);
    assert_eq!(run(&mut kv, session(ID, Behavior::Release)), Outcome::Occupied);
    assert_eq!((tree(&kv, "").1, kv.revision()), (Vec::new(), 2));
}

#[test]
fn the_work_of_one_entry_is_limited() {
    let mut kv = open();
    write(
        &mut kv,
        (0..8000).map(|n| set(&format!("t/{n}"), "v")).collect::<Vec<_>>(),
    )
    .unwrap();
    for (prefix, repeats) in [("t/", 15), ("empty/", 18)] {
        let mut ops = vec![Op::new(Verb::GetTree, text(prefix)); repeats];
        ops.insert(0, Op::new(Verb::DeleteTree, text("t/")));
        assert_eq!(run(&mut kv, txn(ops)), Outcome::TooLarge, "{prefix}");
    }

    // The end of a session writes all its values again.
    run(&mut kv, session(ID, Behavior::Release));
    let large = |n: usize| Op {
        value: vec![n as u8; MAX_HELD_BYTES / 32].into(),
        ..lock(&n.to_string(), ID)
    };
    (0..31).for_each(|n| drop(write(&mut kv, [large(n)]).unwrap()));
    assert_eq!(run(&mut kv, txn([large(31)])), Outcome::HoldsTooMuch);
    write(
        &mut kv,
        [
            lock("small", ID),
            Op {
                key: text("0"),
                ..large(31)
            },
        ],
    )
    .unwrap();
    assert_eq!(
        run(&mut kv, txn([set("small", large(31).value)])),
        Outcome::HoldsTooMuch
    );
}

/// Lists and counts the rows with a prefix at a revision.
fn rows_at(kv: &Kv, prefix: &str, revision: i64) -> Vec<quorate_kv::KeyValue> {
    let mut request = RangeRequest {
        key: text(prefix),
        range_end: format!("{}0", prefix.trim_end_matches('/')).into(),
        revision,
        ..RangeRequest::default()
    };
    let rows = kv.range(&request).unwrap().kvs;
    request.count_only = true;
    assert_eq!(kv.range(&request).unwrap().count, rows.len() as i64);
    rows
}

#[test]
fn a_list_at_an_earlier_revision_does_not_rely_on_consecutive_versions() {
    // The marker of the reservation begins with a high version, here after a deletion.
    let mut kv = open();
    support::apply(
        &mut kv,
        &quorate_kv::Command::Put(support::put("__quorate/", "v")),
    )
    .unwrap();
    let delete = quorate_kv::DeleteRangeRequest {
        key: text("__quorate/"),
        ..Default::default()
    };
    support::apply(&mut kv, &quorate_kv::Command::DeleteRange(delete)).unwrap();
    let deleted = kv.revision();
    write(&mut kv, [set("k", "first")]).unwrap();
    assert_eq!(rows_at(&kv, "__quorate/", deleted), []);

    // A key that one transaction deletes and sets has version 1 twice in a row.
    let (revision, before) = (kv.revision(), rows_at(&kv, "__quorate/consul/kv/", 0));
    write(&mut kv, [Op::new(Verb::Delete, text("k")), set("k", "second")]).unwrap();
    assert_eq!(before.len(), 1);
    assert_eq!(rows_at(&kv, "__quorate/consul/kv/", revision), before);
}
