//! Writes a snapshot and a transaction log of ZooKeeper, and recovers them. The first part of the input is the
//! snapshot, and each other part is a transaction. Whatever is accepted must be a consistent tree.
#![no_main]

#[allow(dead_code)]
#[path = "../../../../../crates/backup/src/zookeeper"]
mod zookeeper {
    pub mod error;
    pub mod files;
    pub mod jute;
    pub mod log;
    pub mod node;
    pub mod replay;
    pub mod snappy;
    pub mod snapshot;
    pub mod source;
    pub mod survey;
    pub mod txn;
}

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::{fs, iter};

use adler2::adler32_slice;
use libfuzzer_sys::fuzz_target;
use quorate_fuzz::{parts, seed};
use quorate_testkit::TempDir;
use zookeeper::files::Files;
use zookeeper::node;
use zookeeper::snapshot::SnapshotReader;
use zookeeper::source::Source;

/// Option bits. A raw part is written as it is; otherwise the target adds checksums and consecutive zxids.
const RAW_SNAPSHOT: u8 = 1;
const RAW_LOG: u8 = 2;
const GZIP: u8 = 4;
const SNAPPY: u8 = 8;

/// The zxid of the fixtures' newest snapshot.
const BASE: i64 = 0x13;
const LOG_HEADER: &[u8] = b"ZKLG\0\0\0\x02\0\0\0\0\0\0\0\0";
const SEAL: usize = 13;

fuzz_target!(init: seeds(), |input: &[u8]| {
    let Some((&options, input)) = input.split_first() else {
        return;
    };
    let (dir, parts) = (TempDir::new(), parts(input));
    write(&dir.0, options, parts[0], &parts[1..]);
    if let Ok(source) = Source::open(&dir.0, None)
        && !repeats_a_path(&dir.0)
    {
        check(&source);
    }
});

fn write(dir: &Path, options: u8, snapshot: &[u8], txns: &[&[u8]]) {
    let checksum = |bytes| u64::from(adler32_slice(bytes)).to_be_bytes();
    let (extension, seal) = match options & (RAW_SNAPSHOT | GZIP | SNAPPY) {
        GZIP => (".gz", Vec::new()),
        SNAPPY => (".snappy", Vec::new()),
        RAW_SNAPSHOT => ("", Vec::new()),
        _ => ("", [&checksum(snapshot)[..], b"\0\0\0\x01/"].concat()),
    };
    let path = dir.join(format!("snapshot.{BASE:x}{extension}"));
    fs::write(path, [snapshot, &seal].concat()).expect("a temporary file");

    let mut log = LOG_HEADER.to_vec();
    for (zxid, txn) in (BASE + 1..).zip(txns) {
        let mut txn = txn.to_vec();
        if options & RAW_LOG == 0 {
            if let Some(field) = txn.get_mut(12..20) {
                field.copy_from_slice(&zxid.to_be_bytes());
            }
            log.extend(u64::from(adler32_slice(&txn)).to_be_bytes());
            log.extend((txn.len() as u32).to_be_bytes());
            txn.push(b'B');
        }
        log.extend(txn);
    }
    fs::write(dir.join(format!("log.{:x}", BASE + 1)), log).expect("a temporary file");
}

/// ZooKeeper cannot write such a snapshot, and the importer does not spend memory on detecting it.
fn repeats_a_path(dir: &Path) -> bool {
    let files = Files::find(dir, None).expect("the files were accepted");
    let mut reader = SnapshotReader::open(&files.snapshots[0]).expect("the snapshot was accepted");
    let mut paths = BTreeSet::new();
    iter::from_fn(|| reader.next_node().expect("the snapshot was accepted"))
        .any(|(path, _)| !paths.insert(path))
}

fn check(source: &Source) {
    let nodes: Result<Vec<_>, _> = source.nodes().and_then(Iterator::collect);
    let nodes = nodes.expect("the files were accepted");
    assert_eq!(nodes.len() as u64, source.summary.nodes);
    let mut children: BTreeMap<&str, u32> = nodes.iter().map(|(path, _)| (&path[..], 0)).collect();
    assert_eq!(children.len(), nodes.len(), "paths are unique");
    for parent in nodes.iter().filter_map(|(path, _)| node::parent(path)) {
        *children.get_mut(parent).expect("each node has a parent") += 1;
    }
    for (path, node) in &nodes {
        assert_eq!(node.children, children[&path[..]], "{path:?}");
        assert!(node.acl.is_some(), "{path:?}");
        assert!(
            node.czxid.max(node.mzxid).max(node.pzxid) <= source.summary.zxid,
            "{path:?}"
        );
        assert!(
            node.session()
                .is_none_or(|id| source.sessions().contains_key(&id)),
            "{path:?}"
        );
    }
}

fn seeds() {
    macro_rules! fixture {
        ($name:literal, $file:literal) => {
            &include_bytes!(concat!(
                "../../../../../crates/backup/tests/fixtures/zookeeper/",
                $name,
                "/version-2/",
                $file
            ))[..]
        };
    }
    let unsealed = fixture!("3.5", "snapshot.13");
    for (options, snapshot, log) in [
        (0, &unsealed[..unsealed.len() - SEAL], fixture!("3.5", "log.14")),
        (
            RAW_SNAPSHOT,
            fixture!("3.9", "snapshot.13"),
            fixture!("3.9", "log.14"),
        ),
        (
            GZIP,
            fixture!("3.6-gzip", "snapshot.13.gz"),
            fixture!("3.6-gzip", "log.14"),
        ),
        (
            SNAPPY,
            fixture!("3.9-snappy", "snapshot.13.snappy"),
            fixture!("3.9-snappy", "log.14"),
        ),
    ] {
        let mut records = &log[LOG_HEADER.len()..];
        seed(&[options | RAW_LOG], &[snapshot, records]);
        let txns = iter::from_fn(|| {
            let length = u32::from_be_bytes(*records.get(8..)?.first_chunk()?) as usize;
            Some(&records.split_off(..12 + length + 1)?[12..12 + length])
        });
        seed(&[options], &iter::once(snapshot).chain(txns).collect::<Vec<_>>());
    }
}
