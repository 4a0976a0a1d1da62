//! Directories with missing, misplaced, changing or contradictory files.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use quorate::NodeId;
use quorate_testkit::TempDir;

use super::encode::Writer;
use super::{State, copy_of, files, fixture, newest, recover, state};
use crate::NodeConfigSource;
use crate::zookeeper::node::{self, AclEntry, Node};
use crate::zookeeper::source::Source;
use crate::zookeeper::{DataDir, SourceError, Summary, Warning};

macro_rules! assert_fails {
    ($result:expr, $pattern:pat $(if $guard:expr)?) => {
        match $result.map(drop) {
            Err($pattern) $(if $guard)? => {}
            other => panic!("{other:?}"),
        }
    };
}

fn error_txn(zxid: i64) -> Writer {
    Writer::txn(1, zxid, -1).int(-101)
}

fn write_log(dir: &Path, zxids: &[i64], tail: &[u8]) {
    let log = zxids
        .iter()
        .fold(Writer::file(b"ZKLG"), |log, &zxid| log.record(&error_txn(zxid)));
    fs::write(dir.join(format!("log.{:x}", zxids[0])), log.raw(tail).0).unwrap();
}

/// Recovers a snapshot at zxid 1 that has these nodes below the root, followed by `txn`.
fn recover_nodes(nodes: &[(&str, Node)], txn: Writer) -> Result<(State, Summary), SourceError> {
    let dir = TempDir::new();
    let acls: Vec<_> = nodes
        .iter()
        .filter_map(|(_, node)| node.acl.clone())
        .chain([node::world(node::ALL)])
        .collect();
    let root = Writer::snapshot(&BTreeMap::new(), &acls).node("/", &plain(), &acls);
    let snapshot = nodes
        .iter()
        .fold(root, |out, (path, node)| out.node(path, node, &acls));
    fs::write(dir.0.join("snapshot.1"), snapshot.buffer("/").seal().0).unwrap();
    fs::write(dir.0.join("log.2"), Writer::file(b"ZKLG").record(&txn).0).unwrap();
    recover(&dir.0)
}

fn plain() -> Node {
    Node::built_in(node::ALL)
}

#[test]
fn logs_in_another_directory_must_be_named() {
    let (data, logs) = (copy_of("3.9"), TempDir::new());
    let (intact, _) = recover(&data.0).unwrap();
    assert_fails!(Source::open(&logs.0, None), SourceError::NoData(_));
    assert_fails!(Source::open(&data.0, Some(&logs.0)), SourceError::StrayLogs(_));
    fs::create_dir(logs.0.join("version-2")).unwrap();
    for log in files(&data.0, "log.") {
        fs::rename(&log, logs.0.join("version-2").join(log.file_name().unwrap())).unwrap();
    }
    assert_eq!(state(&Source::open(&data.0, Some(&logs.0)).unwrap()), intact);
    assert_fails!(Source::open(&data.0, None), SourceError::NoLogs(_));
    assert_fails!(
        Source::open(&data.0, Some(&TempDir::new().0)),
        SourceError::NoLogs(_)
    );
    let alone = Source::open(&data.0, Some(&data.0)).unwrap().summary;
    assert!(alone.transactions == 0 && alone.warnings.contains(&Warning::NoLogs(data.0.clone())));
}

#[test]
fn an_election_after_the_last_transaction_raises_the_visible_zxid() {
    let data = copy_of("3.9");
    let zxids = || recover(&data.0).map(|(_, summary)| (summary.zxid, summary.visible_zxid));
    let (last, visible) = zxids().unwrap();
    assert_eq!(visible, last);
    let epoch = files(&data.0, "log.")[0].with_file_name("currentEpoch");
    fs::write(&epoch, "7").unwrap();
    assert_eq!(zxids().unwrap(), (last, 7 << 32));
    fs::write(&epoch, "seven").unwrap();
    assert_fails!(zxids(), SourceError::Io { .. });
}

#[test]
fn gaps_and_repeated_zxids_are_refused() {
    const EPOCH: i64 = 1 << 32;
    for (first, second, offset) in [
        (&[1, 2][..], &[4][..], 0),
        (&[1, 2], &[2, 3], 0),
        (&[1, 2], &[EPOCH + 2], 0),
        (&[1], &[2, 4], 65),
        (&[1], &[2, 1], 65),
    ] {
        let dir = TempDir::new();
        write_log(&dir.0, first, b"");
        write_log(&dir.0, second, b"");
        assert_fails!(recover(&dir.0), SourceError::Gap { offset: found, .. } if found == offset);
    }
    let dir = TempDir::new();
    write_log(&dir.0, &[2 * EPOCH + 1], b"");
    assert_fails!(recover(&dir.0), SourceError::NoSnapshot(_));
    write_log(&dir.0, &[1], b"");
    assert_eq!(recover(&dir.0).unwrap().1.zxid, 2 * EPOCH + 1);
    fs::write(dir.0.join("log.200000005"), "").unwrap();
    assert_fails!(recover(&dir.0), SourceError::Gap { .. });
}

#[test]
fn a_torn_record_is_reported_unless_the_next_log_repeats_it() {
    for (next, warnings) in [(2, 0), (0x1_0000_0001, 1)] {
        let dir = TempDir::new();
        write_log(&dir.0, &[1], &Writer::default().record(&error_txn(2)).0[..30]);
        write_log(&dir.0, &[next], b"");
        let (_, summary) = recover(&dir.0).unwrap();
        assert_eq!((summary.zxid, summary.warnings.len()), (next, warnings));
    }
}

#[test]
fn an_incomplete_snapshot_is_refused_if_the_logs_cannot_replace_it() {
    let dir = copy_of("3.9");
    let snapshot = newest(&dir.0, "snapshot.");
    fs::write(&snapshot, "").unwrap();
    fs::remove_file(dir.0.join("log.1")).unwrap();
    assert_fails!(recover(&dir.0), SourceError::Snapshot { path, .. } if path == snapshot);

    // The leader sent this snapshot, so the logs have a gap that their zxids do not show.
    let dir = TempDir::new();
    write_log(&dir.0, &[1, 2], b"");
    write_log(&dir.0, &[0x1_0000_0001], b"");
    fs::write(dir.0.join("snapshot.9"), "").unwrap();
    assert_fails!(recover(&dir.0), SourceError::Snapshot { .. });
}

#[test]
fn files_with_other_names_are_reported() {
    let dir = copy_of("3.9");
    let names = ["log.ff.gz", "snapshot.ff.tmp", "snapshot.x"].map(|name| dir.0.join(name));
    names.iter().for_each(|path| fs::write(path, "text").unwrap());
    let (_, summary) = recover(&dir.0).unwrap();
    assert!(
        names
            .into_iter()
            .all(|path| summary.warnings.contains(&Warning::UnknownFile(path)))
    );
}

#[test]
fn contradictions_are_refused() {
    let newer = Node { mzxid: 3, ..plain() };
    let recovered = recover_nodes(&[("/a", newer)], error_txn(2));
    assert_fails!(
        recovered,
        SourceError::LogsEndEarly {
            needed: 3,
            last: 2,
            ..
        }
    );
    let recovered = recover_nodes(
        &[("/a", plain()), ("/a/b", plain())],
        Writer::txn(1, 2, 2).buffer("/a"),
    );
    assert_fails!(recovered, SourceError::DeletedWithChildren { zxid: 2, .. });
    let recovered = recover_nodes(&[("/a", Node { acl: None, ..plain() })], error_txn(2));
    assert_fails!(recovered, SourceError::MissingAcl { .. });
    let recovered = recover_nodes(&[("/a/b", plain())], error_txn(2));
    assert_fails!(recovered, SourceError::Snapshot { .. });
    let recovered = recover_nodes(&[("/\u{7f}", plain())], error_txn(2));
    assert_fails!(recovered, SourceError::InvalidPath { .. });
    assert_fails!(recover_nodes(&[], Writer::txn(1, 2, 99)), SourceError::Log { .. });
}

#[test]
fn what_is_dropped_or_may_not_work_is_reported() {
    let custom = AclEntry {
        permissions: node::ALL,
        scheme: "custom".to_owned(),
        id: String::new(),
    };
    let nodes = [
        (
            "/custom",
            Node {
                acl: Some([custom].into()),
                ..plain()
            },
        ),
        (
            "/large",
            Node {
                data: Some(vec![0; 1 << 20]),
                ..plain()
            },
        ),
        ("/orphan", Node { owner: 7, ..plain() }),
    ];
    let ((nodes, _), summary) = recover_nodes(&nodes, error_txn(2).int(2).long(1)).unwrap();
    let example = str::to_owned;
    let expected = [
        Warning::DigestMismatch { zxid: 2 },
        Warning::OrphanedEphemerals {
            count: 1,
            example: example("/orphan"),
        },
        Warning::UnsupportedScheme {
            count: 1,
            example: example("/custom"),
        },
        Warning::LargeNodes {
            count: 1,
            example: example("/large"),
        },
    ];
    assert_eq!(summary.warnings, expected);
    assert!(!summary.matches_digest && !nodes.contains_key("/orphan"));
    assert_eq!((nodes["/"].children, nodes["/"].pzxid), (3, 2));
}

struct Member<'a>(u64, &'a Path);

impl NodeConfigSource for Member<'_> {
    fn node_config(&self) -> quorate::Config {
        let address = |id| (NodeId(id), format!("127.0.0.1:{id}"));
        let members = BTreeMap::from([1, 2].map(address));
        let mut config = quorate::Config::new(NodeId(self.0), 1, self.0.to_string(), members, self.1);
        config.token = Some("token".to_owned());
        config
    }
}

#[test]
fn members_agree_on_the_cluster_only_if_they_import_the_same_files() {
    let import = |id, source: &Path| {
        let (source, target) = (DataDir::open(source, None).unwrap(), TempDir::new());
        source.import(&Member(id, &target.0), &mut |_| ()).unwrap()
    };
    let first = import(1, &fixture("3.9"));
    assert_eq!(first, import(2, &copy_of("3.9").0));
    assert_ne!(first.cluster, import(2, &fixture("3.9-snappy")).cluster);
}

#[test]
fn a_source_that_changes_leaves_no_usable_directory() {
    let (dir, target) = (copy_of("3.9"), TempDir::new());
    let source = DataDir::open(&dir.0, None).unwrap();
    let log = fs::File::options()
        .write(true)
        .open(newest(&dir.0, "log."))
        .unwrap();
    // A write to a preallocated log changes only its modification time.
    let mut touch = |_| log.set_modified(std::time::UNIX_EPOCH).unwrap();
    let error = source.import(&Member(1, &target.0), &mut touch).unwrap_err();
    assert!(
        error.to_string().contains("changed while they were read"),
        "{error}"
    );
    assert!(quorate::is_unfinished(&target.0));
    let again = DataDir::open(&dir.0, None).unwrap();
    again.import(&Member(1, &target.0), &mut |_| ()).unwrap();
}
