//! The separate histories of the three keyspaces, under random writes, compactions, flushes, restarts and snapshots.

use std::collections::BTreeMap;

use proptest::prelude::*;
use quorate_kv::consul::{self, Found, Items, Proposal, Query, Verb};
use quorate_kv::keyspace::{self, Keyspace, Object, Restore, Restored};
use quorate_kv::watch::{Cursor, Hub, HubOptions, WatchRequest};
use quorate_kv::{Compare, CompareOp, CompareTarget, Error, RangeRequest, Response, TxnRequest, prefix_end};

use super::*;
use crate::support::{all_keys, apply, jobs, put, snapshot};

const NAMES: [&str; 8] = ["a", "aa", "aab", "ab", "abb", "b", "ba", "c"];

fn own(kv: &mut Kv, command: keyspace::Command) {
    kv.apply(next_entry(kv), &command.encode(None)).unwrap();
}

/// The entries for one random step.
fn entries(kv: &Kv, kind: u8, name: &str, back: i64) -> Vec<Bytes> {
    let (path, value, revision) = (
        format!("/{name}"),
        kv.revision().to_string(),
        (kv.revision() - back).max(1),
    );
    let tree = |op| batch(WRITER, vec![vec![op]]).encode();
    let key = |verb| {
        let ops = vec![consul::Op {
            value: text(&value),
            ..consul::Op::new(verb, text(name))
        }];
        Proposal {
            who: None,
            id: 0,
            command: consul::Command::Txn {
                ops,
                elapsed_delay: 0,
            },
        }
        .encode()
    };
    let compact = |keyspace| keyspace::Command::Compact(keyspace, revision).encode(None);
    vec![match kind {
        0 => quorate_kv::Command::Put(put(text(name), value)).encode(),
        1 => tree(create(&path, Mode::Persistent)),
        2 => tree(delete(&path)),
        3 | 4 => key(Verb::Set),
        5 | 6 => key(Verb::Delete),
        7 => quorate_kv::Command::Compact {
            revision,
            physical: false,
        }
        .encode(),
        8 => compact(Keyspace::ZooKeeper),
        9 => {
            return vec![
                keyspace::Command::Mark(kv.read_view().deletion_marks(revision).unwrap()).encode(None),
                compact(Keyspace::Consul),
            ];
        }
        _ => return Vec::new(),
    }]
}

fn ranges() -> [RangeRequest; 3] {
    let [tree, keys] = Keyspace::ALL.map(|it| RangeRequest {
        key: it.prefix().into(),
        range_end: prefix_end(it.prefix()),
        ..all_keys()
    });
    [all_keys(), tree, keys]
}

fn lists(kv: &Kv) -> Vec<Found> {
    let list = |prefix: &&str| {
        kv.consul(None)
            .query(&Query::Tree(text(prefix)), &mut { Limit::NONE })
            .unwrap()
    };
    NAMES.iter().chain(&[""]).map(list).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn each_keyspace_keeps_exactly_its_own_history(steps in prop::collection::vec((0..14u8, 0..8usize, 0..9i64), 150)) {
        check_steps(&steps);
    }
}

/// `witness` never flushes, so it still has every change.
fn check_steps(steps: &[(u8, usize, i64)]) {
    let (disk, options) = (
        MemDisk::default(),
        Options {
            compact_chunk: 3,
            recent_from: 0,
            recent_share: 1,
            ..Options::default()
        },
    );
    let (mut kv, mut witness) = (Kv::open(disk.shared(), options.clone()).unwrap(), with_session());
    run(&mut kv, &Command::Attach(NEW_SESSION));
    for kv in [&mut kv, &mut witness] {
        own(kv, keyspace::Command::Separate);
    }
    let mut states = BTreeMap::new();
    for &(kind, name, back) in steps {
        let (before, revision) = (lists(&kv), kv.revision());
        let hash = kv.hash_kv(revision).unwrap();
        for entry in entries(&kv, kind, NAMES[name], back) {
            assert_eq!(
                kv.apply(next_entry(&kv), &entry),
                witness.apply(next_entry(&witness), &entry)
            );
        }
        match kind {
            10 | 11 => {
                kv.job(true).into_iter().for_each(|job| job().unwrap());
                crate::support::assert_intact(&kv);
            }
            12 => {
                while kv.durable() < kv.applied().index {
                    kv.job(true).unwrap()().unwrap();
                }
                drop(kv);
                kv = Kv::open(disk.shared(), options.clone()).unwrap();
            }
            13 if back < 3 => kv
                .restore(
                    kv.applied(),
                    &mut &snapshot(if back == 0 { &witness } else { &kv })[..],
                )
                .unwrap(),
            _ => {}
        }
        assert_eq!((kv.hash(), lists(&kv)), (witness.hash(), lists(&witness)));
        assert!(
            kind == 7 || kv.hash_kv(revision) == Ok(hash),
            "members that compare a revision would differ"
        );
        for (before, after) in before.iter().zip(lists(&kv)) {
            let may_rise = kind == 9 && after.items == Items::Entries(Vec::new());
            assert!(
                after.index >= before.index
                    && (may_rise || (after.index > before.index) == (after.items != before.items)),
                "{before:?}, then {after:?}"
            );
        }
        states.insert(kv.revision(), ranges().map(|range| kv.range(&range).unwrap().kvs));
        let horizons = [
            kv.compacted_revision(),
            kv.horizons().of(Keyspace::ZooKeeper),
            kv.horizons().of(Keyspace::Consul),
        ];
        for (&revision, expected) in states.iter().rev().take(25) {
            assert!(expected[0].iter().all(|kv| kv.key.len() <= 3));
            for (at, range) in ranges().into_iter().enumerate() {
                let found = kv
                    .range(&RangeRequest { revision, ..range })
                    .map(|found| found.kvs);
                assert_eq!(
                    found,
                    if revision < horizons[at] {
                        Err(Error::Compacted)
                    } else {
                        Ok(expected[at].clone())
                    }
                );
            }
        }
    }
    // Without keys, one mark remains. Each compaction leaves the changes of the one before it.
    let ending = NAMES
        .map(|name| (5, name))
        .into_iter()
        .chain([0, 7, 8, 9, 0, 7, 8, 9].map(|kind| (kind, "a")));
    for (kind, name) in ending {
        for entry in entries(&kv, kind, name, 0) {
            kv.apply(next_entry(&kv), &entry).unwrap();
        }
    }
    jobs(&mut kv, true);
    let live = ranges().map(|range| kv.range(&range).unwrap().kvs.len());
    let stored = kv.read_view().events().unwrap().count();
    assert!(
        live[2] <= 2 && stored <= live.iter().sum::<usize>() + 3,
        "{stored} changes for {live:?} keys"
    );
}

#[test]
fn a_compaction_of_the_tree_interrupts_only_its_own_cursors() {
    for (range, expected) in ranges().into_iter().zip([Ok(1), Err(Error::Compacted)]) {
        let mut kv = with_session();
        own(&mut kv, keyspace::Command::Separate);
        kv.take_events();
        let mut hub = Hub::new(HubOptions::default(), kv.revision(), 0).with_pool(0);
        let stream = hub.open();
        let (key, range_end) = (range.key, range.range_end);
        hub.create(
            stream,
            WatchRequest {
                key,
                range_end,
                prev_kv: true,
                ..WatchRequest::default()
            },
        );
        assert!(hub.next(stream).unwrap().created);
        apply(&mut kv, &quorate_kv::Command::Put(put("key", ""))).unwrap();
        write(&mut kv, [create("/a", Mode::Persistent)]).unwrap();
        hub.publish(&kv.take_events().unwrap().as_gap());
        let revision = kv.revision();
        own(&mut kv, keyspace::Command::Compact(Keyspace::ZooKeeper, revision));
        jobs(&mut kv, true);
        let step = Cursor::new(hub.next(stream).unwrap(), None).step(&kv.event_view(), 1 << 20);
        assert_eq!(step.map(|response| response.unwrap().events.len()), expected);
    }
}

#[test]
fn a_watcher_of_the_tree_is_canceled_by_its_compaction_and_a_wide_one_is_not() {
    let mut kv = with_session();
    own(&mut kv, keyspace::Command::Separate);
    apply(&mut kv, &quorate_kv::Command::Put(put("key", ""))).unwrap();
    own(&mut kv, keyspace::Command::Compact(Keyspace::ZooKeeper, 4));
    for (range, expected) in ranges().into_iter().zip([(0, 1), (4, 0)]) {
        let mut hub = Hub::new(HubOptions::default(), kv.revision(), kv.compacted_revision());
        let stream = hub.open();
        hub.create(
            stream,
            WatchRequest {
                key: range.key,
                range_end: range.range_end,
                start_revision: 1,
                ..WatchRequest::default()
            },
        );
        hub.observe(&kv.horizons());
        hub.history(&kv.history(1, usize::MAX, true).unwrap());
        let last = std::iter::from_fn(|| hub.next(stream)).last().unwrap();
        assert_eq!((last.compact_revision, last.events.len()), expected);
    }
}

#[test]
fn a_restore_never_breaks_the_tree_or_changes_an_owner() {
    let mut kv = with_session();
    own(&mut kv, keyspace::Command::Separate);
    write(
        &mut kv,
        [
            create("/a", Mode::Persistent),
            create("/a/e", Mode::Ephemeral(SESSION)),
        ],
    )
    .unwrap();
    let unchanged_since = kv.revision();
    write(&mut kv, [create("/brief", Mode::Persistent)]).unwrap();
    write(&mut kv, [delete("/brief")]).unwrap();
    let node = |mode| {
        Some(Object::Node(
            Node {
                mode,
                num_children: 7,
                ..Node::default()
            },
            Bytes::new(),
        ))
    };
    let refused = ["/a", "/a/e", "/zookeeper/quota"]
        .map(|path| (path, None))
        .into_iter()
        .chain(
            ["/brief", "/a/e", "/a/e/child", "/no/parent", "/zookeeper/config"]
                .map(|path| (path, node(Mode::Persistent))),
        )
        .chain([
            ("/owned", node(Mode::Ephemeral(SESSION))),
            ("/", node(Mode::Container)),
        ]);
    for (path, object) in refused {
        let writes = vec![(text("/new"), node(Mode::Persistent)), (text(path), object)];
        let command = keyspace::Command::Restore(Restore {
            keyspace: Keyspace::ZooKeeper,
            unchanged_since,
            is_atomic: true,
            time: 0,
            writes,
        });
        let encoded = command.encode(None);
        assert!((0..encoded.len()).all(|end| keyspace::Command::decode(&encoded.slice(..end)).is_err()));
        own(&mut kv, command);
        assert_eq!(
            (kv.take_restored(), kv.revision()),
            (vec![Restored::Created, Restored::Conflict], unchanged_since + 2),
            "{path}"
        );
    }
}

/// Whether a comparison of all keys leaves out the reserved ones, which version 0.1.2 does not.
fn comparisons_skip_reserved_keys(kv: &mut Kv) -> bool {
    let compare = Compare {
        key: text("\0"),
        range_end: text("\0"),
        op: CompareOp::Equal,
        target: CompareTarget::Value(text("v")),
    };
    let txn = TxnRequest {
        compare: vec![compare],
        ..TxnRequest::default()
    };
    match apply(kv, &quorate_kv::Command::Txn(txn)).unwrap().response {
        Response::Txn(response) => response.succeeded,
        other => panic!("{other:?}"),
    }
}

#[test]
fn horizons_that_an_earlier_release_has_restored_wait_for_finalization() {
    let mut source = with_session();
    own(&mut source, keyspace::Command::Separate);
    apply(&mut source, &quorate_kv::Command::Put(put("key", "v"))).unwrap();
    own(&mut source, keyspace::Command::Compact(Keyspace::ZooKeeper, 3));
    let disk = MemDisk::default();
    let mut kv = open(&disk);
    kv.restore(source.applied(), &mut &snapshot(&source)[..]).unwrap();

    // A member that has joined does not know the level until it reaches a configuration in the log.
    kv.level(0);
    assert_eq!((kv.horizons(), kv.hash()), (source.horizons(), source.hash()));
    kv.level(keyspace::FEATURE_LEVEL - 1);
    assert_eq!(kv.hash(), source.hash(), "the digest depends only on the rows");

    for _ in 0..2 {
        kv.level(keyspace::FEATURE_LEVEL - 1);
        assert!(!comparisons_skip_reserved_keys(&mut kv));
        assert_eq!(kv.horizons().of(Keyspace::ZooKeeper), kv.compacted_revision());
        jobs(&mut kv, true);
        drop(kv);
        kv = open(&disk);
    }
    kv.level(keyspace::FEATURE_LEVEL - 1);
    kv.level(keyspace::FEATURE_LEVEL);
    assert!(comparisons_skip_reserved_keys(&mut kv));
    assert_eq!(
        (kv.horizons(), kv.revision()),
        (source.horizons(), source.revision())
    );
}
