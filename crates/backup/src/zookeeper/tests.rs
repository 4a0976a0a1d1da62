//! Imports the files that real ZooKeepers wrote, and compares the store with what those servers reported.

mod damage;
mod encode;
mod fuzzy;
mod layout;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use quorate_kv::zookeeper::{Limit, Tree, lease_id, lease_seconds};
use quorate_testkit::TempDir;
use quorate_testkit::disk::MemDisk;

use super::*;

const FIXTURES: [&str; 7] = [
    "3.4-no-snapshot",
    "3.4",
    "3.5",
    "3.6-gzip",
    "3.9",
    "3.9-snappy",
    "3.9-ensemble",
];

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/fixtures/zookeeper")
        .join(name)
}

/// A writable copy of a fixture's `version-2`.
fn copy_of(name: &str) -> TempDir {
    let copy = TempDir::new();
    for file in files(&fixture(name).join("version-2"), "") {
        fs::copy(&file, copy.0.join(file.file_name().unwrap())).unwrap();
    }
    copy
}

/// The files whose names have this prefix, by zxid.
fn files(dir: &Path, prefix: &str) -> Vec<PathBuf> {
    let name = |path: &PathBuf| path.file_name().unwrap().to_str().unwrap().to_owned();
    let all = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let mut paths: Vec<_> = all.filter(|path| name(path).starts_with(prefix)).collect();
    paths.sort_by_key(|path| (name(path).len(), name(path)));
    paths
}

fn newest(dir: &Path, prefix: &str) -> PathBuf {
    files(dir, prefix).pop().unwrap()
}

type State = (BTreeMap<String, Node>, snapshot::Sessions);

fn state(source: &Source) -> State {
    let nodes: BTreeMap<_, _> = source.nodes().unwrap().map(Result::unwrap).collect();
    assert_eq!(nodes.len() as u64, source.summary.nodes);
    (nodes, source.sessions().clone())
}

fn recover(dir: &Path) -> Result<(State, Summary), SourceError> {
    Source::open(dir, None).map(|source| (state(&source), source.summary))
}

fn store_of(source: &DataDir) -> Kv {
    let (disk, options) = (MemDisk::default(), Options::of_member(1));
    source
        .create_store(&disk, &options, LogId::ZERO, &mut |_| ())
        .unwrap();
    Kv::open(disk.shared(), options).unwrap()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Describes a subtree in the format of the files `expected`.
fn describe(tree: Tree, path: &str, lines: &mut BTreeMap<String, String>) {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    let node = tree.node(path.as_bytes()).unwrap().unwrap();
    let data = tree.data(path.as_bytes(), &node).unwrap();
    let data = data.map_or("null".to_owned(), |data| format!("0x{}", hex(&data)));
    let stat = node.stat();
    let fields = [
        stat.czxid,
        stat.mzxid,
        stat.ctime,
        stat.mtime,
        stat.version.into(),
        stat.cversion.into(),
        stat.aversion.into(),
        stat.ephemeral_owner,
        stat.data_length.into(),
        stat.num_children.into(),
        stat.pzxid,
    ];
    let fields = fields.map(|field| field.to_string()).join(" ");
    let entries = node.acl.entries();
    let acl: Vec<_> = entries
        .map(|it| format!("{}:{}:{}", it.permissions, text(&it.id.scheme), text(&it.id.id)))
        .collect();
    lines.insert(
        path.to_owned(),
        format!("{path} {data} {fields} {}", acl.join(",")),
    );
    for name in tree
        .children(path.as_bytes(), &node, &mut { Limit::NONE })
        .unwrap()
    {
        describe(
            tree,
            &format!("{}/{}", path.trim_end_matches('/'), text(&name)),
            lines,
        );
    }
}

#[test]
fn the_store_has_what_zookeeper_reports() {
    for name in FIXTURES {
        let source = DataDir::open(&fixture(name), None).unwrap();
        let (store, mut nodes) = (store_of(&source), BTreeMap::new());
        describe(store.tree(), "/", &mut nodes);
        assert_eq!(store.tree().totals().unwrap().nodes, nodes.len() as u64, "{name}");
        let mut lines: Vec<String> = nodes.into_values().collect();
        for (&id, &timeout) in source.0.sessions() {
            assert!(store.tree().has_session(id).unwrap(), "{name}");
            let lease = store.lease(lease_id(id)).unwrap().unwrap();
            assert_eq!(lease.ttl, lease_seconds(timeout as u32), "{name}");
            let owned = store.tree().ephemerals(id, b"/", &mut { Limit::NONE }).unwrap();
            assert_eq!(owned.len(), 1, "{name}");
            lines.push(format!("session {id} {timeout} {}", hex(&session_password(id))));
        }
        lines.push(format!("zxid {}", store.revision()));
        let expected = fs::read_to_string(fixture(name).join("expected")).unwrap();
        assert_eq!(lines, expected.lines().collect::<Vec<_>>(), "{name}");

        let summary = source.summary();
        let timeouts = Warning::LongTimeouts {
            count: source.0.sessions().len() as u64,
            seconds: 600,
        };
        assert_eq!(
            summary.warnings,
            [Warning::Quotas { count: 1 }, timeouts],
            "{name}"
        );
        assert_eq!(summary.snapshot.is_none(), name == "3.4-no-snapshot", "{name}");
        let has_digest = matches!(name, "3.6-gzip" | "3.9" | "3.9-ensemble");
        assert_eq!(summary.matches_digest, has_digest, "{name}");
    }
}

#[test]
fn containers_and_ttl_nodes_keep_their_mode() {
    for name in FIXTURES.iter().filter(|name| !name.starts_with("3.4")) {
        let store = store_of(&DataDir::open(&fixture(name), None).unwrap());
        let mode = |path: String| store.tree().node(path.as_bytes()).unwrap().unwrap().mode;
        for root in ["/a", "/b"] {
            assert_eq!(mode(format!("{root}/container")), Mode::Container, "{name}");
            assert_eq!(
                mode(format!("{root}/ttl")),
                Mode::Ttl(1_000_000_000_000),
                "{name}"
            );
        }
        assert_eq!(store.tree().expired(i64::MAX, 100).unwrap(), ["/a/ttl", "/b/ttl"]);
    }
}
