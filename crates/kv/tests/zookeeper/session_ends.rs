//! The end of a session has the rows and effects of a transaction that deletes its nodes, and takes bounded memory.

use std::sync::{Arc, Mutex};

use proptest::collection::vec;
use proptest::prelude::*;
use quorate_testkit::campaign::short_or_full;

use super::*;
use crate::support::{assert_intact, jobs};

const SESSIONS: [i64; 2] = [SESSION, SESSION + 1];

fn writer(session: i64) -> Writer {
    Writer { session, ..WRITER }
}

/// Creates each node, with its ancestors, for one of the sessions if it can.
fn with_nodes(flush_bytes: usize, nodes: &[(String, usize)]) -> Kv {
    let options = Options {
        flush_bytes,
        ..Options::default()
    };
    let mut kv = Kv::open(MemDisk::default().shared(), options).unwrap();
    for session in SESSIONS {
        run(
            &mut kv,
            &Command::Attach(Attach {
                session,
                ..NEW_SESSION
            }),
        );
    }
    for (at, (path, owner)) in nodes.iter().enumerate() {
        let ancestors = path
            .match_indices('/')
            .skip(1)
            .map(|(end, _)| create(&path[..end], Mode::Persistent));
        let requests = ancestors
            .chain([create(path, Mode::Ephemeral(0))])
            .map(|op| vec![op]);
        run(&mut kv, &batch(writer(SESSIONS[*owner]), requests.collect()));
        if at == nodes.len() / 2 {
            jobs(&mut kv, true);
        }
    }
    kv
}

fn last_events(kv: &Kv) -> Vec<Arc<quorate_kv::Event>> {
    kv.history(kv.revision(), usize::MAX, true).unwrap().events
}

fn memory(kv: &Kv) -> usize {
    kv.read_view().pinned_memory().map(|(_, bytes)| bytes).sum()
}

/// Ends both sessions without a flush between them. Returns by how much the memory table has grown.
fn compare(flush_bytes: usize, nodes: &[(String, usize)]) -> usize {
    let [mut small, mut large, mut by_transaction] =
        [flush_bytes, 1 << 30, 1 << 30].map(|bytes| with_nodes(bytes, nodes));
    let streamed = Arc::new(Mutex::new(Vec::new()));
    let sink = streamed.clone();
    small.stream_zookeeper_changes(
        move |effects| sink.lock().unwrap().extend_from_slice(effects),
        |_| true,
    );
    let before = memory(&small);
    for session in SESSIONS {
        let keys = large.lease_keys(lease_id(session)).unwrap();
        let paths = keys.iter().filter_map(|key| path_of(key));
        let deletes = Vec::from_iter(paths.map(|path| Op::Delete { path, version: -1 }));
        if deletes.is_empty() {
            continue;
        }
        let mut expected = run(&mut by_transaction, &batch(writer(session), vec![deletes]));
        let zxid = by_transaction.revision();
        *expected.last_mut().unwrap() = Effect::Ended { session, zxid };

        let close = Command::Close(writer(session));
        assert_eq!(run(&mut large, &close), expected);
        let rest = run(&mut small, &close);
        let first = std::mem::take(&mut *streamed.lock().unwrap());
        assert!(rest.len() < 100);
        assert_eq!(
            small.streamed_deletions().map_or(0, |paths| paths.count),
            first.len() as u64 / 2
        );
        assert_eq!([first, rest].concat(), expected);

        let events = last_events(&large);
        // The last one deletes the session's own row.
        assert_eq!(events[..events.len() - 1], last_events(&by_transaction));
        assert_eq!(last_events(&small), events);
        for event in &events {
            let [a, b] =
                [&small, &large].map(|kv| kv.read_view().change_between(&event.kv.key, zxid - 1, zxid));
            assert_eq!(a, b);
        }
        let [a, b] = [&small, &large].map(|kv| {
            let (key, range_end, revision) = (text("__quorate/zk/"), text("__quorate/zk0"), zxid - 1);
            let earlier = quorate_kv::RangeRequest {
                key,
                range_end,
                revision,
                ..Default::default()
            };
            (
                kv.range(&earlier).unwrap(),
                kv.hash().unwrap(),
                kv.written_bytes(quorate_kv::keyspace::Keyspace::ZooKeeper),
            )
        });
        assert_eq!(a, b);
    }
    let grown = memory(&small) - before;
    jobs(&mut small, true);
    assert_intact(&small);
    assert_eq!(small.hash(), large.hash());
    grown
}

#[test]
fn the_end_of_a_large_session_takes_little_memory() {
    // Half of the nodes have one parent, and the others one each.
    let path = |n| {
        if n % 4 < 2 {
            format!("/e/{n}")
        } else {
            format!("/e/{n}/node")
        }
    };
    let nodes = Vec::from_iter((0..1200).map(|n| (path(n), n % 2)));
    let grown = compare(16 << 10, &nodes);
    assert!(grown < 20 << 10, "{grown} bytes");
}

#[test]
fn the_reads_for_sessions_with_the_same_parents_grow_linearly_with_the_records() {
    const PARENTS: usize = 100;
    let [(records, hash), (rows, expected)] = [200 << 10, 1 << 30].map(|flush_bytes| {
        // Without a cache, each look-up reads the disk.
        let options = Options {
            flush_bytes,
            cache_bytes: 0,
            ..Options::default()
        };
        let (disk, sessions) = (MemDisk::default(), SESSION..SESSION + 6);
        let mut kv = Kv::open(disk.shared(), options).unwrap();
        for session in sessions.clone() {
            run(
                &mut kv,
                &Command::Attach(Attach {
                    session,
                    ..NEW_SESSION
                }),
            );
            let nodes = (0..PARENTS).flat_map(|n| {
                [
                    (format!("/{n}"), Mode::Persistent),
                    (format!("/{n}/{session}"), Mode::Ephemeral(0)),
                ]
            });
            let requests = nodes.map(|(path, mode)| vec![create(&path, mode)]);
            run(&mut kv, &batch(writer(session), requests.collect()));
        }
        jobs(&mut kv, true);
        let before = disk.looks();
        sessions.for_each(|session| drop(run(&mut kv, &Command::Close(writer(session)))));
        jobs(&mut kv, true);
        (disk.looks() - before, kv.hash().unwrap())
    });
    assert_eq!(hash, expected);
    // Six records may take up to six times the reads, but not the square or the cube of that.
    assert!(
        records != rows && records < 6 * rows,
        "{records:?} reads, and {rows:?} as rows"
    );
}

#[test]
fn a_large_session_reads_only_the_acls_of_watched_nodes() {
    let mut kv = with_nodes(
        16 << 10,
        &Vec::from_iter((100..300).map(|n| (format!("/e/{n}"), 0))),
    );
    let (sink, streamed) = std::sync::mpsc::channel();
    kv.stream_zookeeper_changes(
        move |effects| sink.send(effects.to_vec()).unwrap(),
        |path| path == "/e/250",
    );
    let rest = run(&mut kv, &Command::Close(WRITER));
    let readable = streamed
        .try_iter()
        .skip(1)
        .flatten()
        .chain(rest)
        .filter_map(|effect| match effect {
            Effect::Changed(change) if change.acl.allows(permission::READ, &[]) => Some(change.path),
            _ => None,
        });
    assert_eq!(Vec::from_iter(readable.filter(|path| path != "/e")), ["/e/250"]);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: short_or_full(16, 500), failure_persistence: None, ..ProptestConfig::default() })]

    /// `-` sorts before the slash, and letters after it.
    #[test]
    fn nodes_and_parents_change_in_the_order_of_their_paths(nodes in vec(("(/[a-]{1,2}){0,3}/[ab-]{2,3}", 0..2usize), 1..300)) {
        compare(4 << 10, &nodes);
    }
}
