//! Snapshots over the API, and new clusters that begin with them.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use quorate_backup::{Bump, Snapshot, SnapshotError};
use quorate_base::NodeId;
use quorate_proto::etcdserverpb as pb;
use quorate_server::Port;

use crate::support::{
    Lease, Maintenance, One, Scratch, at_revision, compact_to, configure, get, members, ok, put, put_op,
    refused, transaction, wait_for_leader, with_lease,
};

/// A server with some history.
pub async fn with_history() -> One {
    let one = One::start().await;
    let mut kv = one.kv();
    for n in 0..300 {
        let key = format!("k{}", n % 70);
        kv.put(put(&key, &"v".repeat(n * 7))).await.expect("a put");
    }
    let txn = transaction(vec![put_op(put("x", "1")), put_op(put("y", "2"))]);
    kv.txn(txn).await.expect("a transaction");
    for (id, ttl) in [(7, 900), (-7, 800)] {
        let lease = pb::LeaseGrantRequest { id, ttl };
        one.lease().lease_grant(lease).await.expect("a lease");
        let leased = with_lease(id, put(&format!("leased{id}"), ""));
        kv.put(leased).await.expect("a put");
    }
    let compaction = compact_to(100);
    kv.compact(compaction).await.expect("compacted");
    let delete = pb::DeleteRangeRequest {
        key: "k1".into(),
        range_end: "k2".into(),
        ..Default::default()
    };
    kv.delete_range(delete).await.expect("deleted");
    one
}

/// Saves a snapshot as a client does, and returns its path.
pub async fn save(one: &One, dir: &Path) -> PathBuf {
    let answer = one.maintenance().snapshot(pb::SnapshotRequest {}).await;
    let mut parts = answer.expect("a snapshot").into_inner();
    let mut file = Vec::new();
    let mut remaining = None;
    while let Some(part) = parts.message().await.expect("a part") {
        assert_eq!(part.version, "3.6.0");
        let before = remaining.replace(part.remaining_bytes);
        assert!(
            before
                .is_none_or(|before| before - part.remaining_bytes == part.blob.len() as u64 || before == 0)
        );
        file.extend_from_slice(&part.blob);
    }
    assert_eq!(remaining, Some(0));
    let path = dir.join("snapshot.db");
    fs::write(&path, file).expect("written");
    path
}

/// The hash of all keys with their history.
pub async fn hash(mut maintenance: Maintenance) -> (u32, i64, i64) {
    let hash = maintenance.hash_kv(pb::HashKvRequest { revision: 0 }).await;
    let hash = hash.expect("a hash").into_inner();
    (hash.hash, hash.compact_revision, hash.hash_revision)
}

/// The TTL of a lease, and its keys.
pub async fn attached(mut lease: Lease, id: i64) -> (i64, Vec<bytes::Bytes>) {
    let found = lease
        .lease_time_to_live(pb::LeaseTimeToLiveRequest { id, keys: true })
        .await;
    let found = found.expect("a lease").into_inner();
    (found.granted_ttl, found.keys)
}

/// A new cluster of one that begins with a snapshot.
async fn restored(file: &Path, bump: Bump) -> One {
    One::start_with(|config| {
        let mut snapshot = Snapshot::open(file, false).expect("a snapshot");
        snapshot.restore(config, bump).expect("restored");
    })
    .await
}

#[tokio::test]
async fn a_new_cluster_begins_with_all_that_a_snapshot_has() {
    let (one, scratch) = (with_history().await, Scratch::new());
    let file = save(&one, &scratch.0).await;
    let summary = Snapshot::open(&file, false)
        .expect("whole")
        .summary()
        .expect("readable");
    assert_eq!(
        (summary.revision, summary.compacted, summary.keys),
        (305, 100, 63)
    );

    let new = restored(&file, Bump::default()).await;
    assert_eq!(hash(new.maintenance()).await, hash(one.maintenance()).await);
    for id in [7, -7] {
        let (before, after) = (attached(one.lease(), id).await, attached(new.lease(), id).await);
        assert_eq!((before.1.len(), &before), (1, &after));
    }
    let answer = ok(new.kv().put(put("new", ""))).await;
    assert_eq!(answer.header.expect("a header").revision, 306);
}

#[tokio::test]
async fn a_raised_revision_is_a_compacted_one() {
    let (one, scratch) = (with_history().await, Scratch::new());
    let file = save(&one, &scratch.0).await;
    let bump = Bump {
        revisions: 1_000_000,
        mark_compacted: true,
    };
    let new = restored(&file, bump).await;
    let found = ok(new.kv().range(get("x"))).await;
    assert_eq!(
        (found.header.expect("a header").revision, found.count),
        (1_000_305, 1)
    );
    let old = at_revision(305, get("x"));
    let (_, why) = refused(new.kv().range(old).await);
    assert_eq!(why, "etcdserver: mvcc: required revision has been compacted");
}

/// A snapshot of an etcd that was restored twice with `--bump-revision`.
pub fn bumped_etcd() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/etcd-bumped.db")
}

#[tokio::test]
async fn a_snapshot_of_an_etcd_with_a_raised_revision_is_restored() {
    let new = restored(&bumped_etcd(), Bump::default()).await;
    let all = pb::RangeRequest {
        range_end: "\0".into(),
        ..get("\0")
    };
    let found = ok(new.kv().range(all)).await;
    let revisions: Vec<i64> = found.kvs.iter().map(|kv| kv.mod_revision).collect();
    assert_eq!(revisions, [2, 1003, 2004]);
    assert_eq!(hash(new.maintenance()).await.1, 2003);
}

#[tokio::test]
async fn a_snapshot_records_a_raised_revision_in_its_last_row() {
    let scratch = Scratch::new();
    // Without a compaction, only that row has the revision. etcd 3.4 relies on it in any case.
    let bump = Bump {
        revisions: 1000,
        mark_compacted: false,
    };
    let file = save(&restored(&bumped_etcd(), bump).await, &scratch.0).await;
    let summary = Snapshot::open(&file, false).expect("whole").summary();
    let summary = summary.expect("readable");
    assert_eq!((summary.revision, summary.keys), (3004, 3));
    let again = restored(&file, Bump::default()).await;
    let answer = ok(again.kv().put(put("new", ""))).await;
    assert_eq!(answer.header.expect("a header").revision, 3005);
}

#[tokio::test]
async fn a_permission_that_allows_nothing_in_etcd_is_not_restored() {
    let file = bumped_etcd().with_file_name("etcd-empty-key-permission.db");
    let new = restored(&file, Bump::default()).await;
    let mut auth = pb::auth_client::AuthClient::new(new.channel.clone());
    let role = ok(auth.role_get(pb::AuthRoleGetRequest { role: "r".into() })).await;
    let keys: Vec<_> = role.perm.iter().map(|permission| &permission.key).collect();
    assert_eq!(keys, ["a"]);
}

#[tokio::test]
async fn a_put_that_the_store_cannot_represent_is_refused_by_revision() {
    let scratch = Scratch::new();
    let mut bytes = fs::read(bumped_etcd()).expect("readable");
    // The key `a`, and its create revision.
    let row = bytes.windows(5).position(|row| row == b"\x0a\x01a\x10\x02");
    bytes[row.expect("the first put") + 4] = 0;
    let file = scratch.0.join("damaged.db");
    fs::write(&file, bytes).expect("written");
    let config = configure(NodeId(7), 77, members(&[(7, 0)]), scratch.0.join("data"));
    let mut snapshot = Snapshot::open(&file, true).expect("opened");
    let error = snapshot.restore(&config, Bump::default()).expect_err("refused");
    assert!(error.to_string().contains("the put at revision 2"), "{error}");
}

#[tokio::test]
async fn damaged_and_foreign_files_are_refused() {
    let (one, scratch) = (with_history().await, Scratch::new());
    let file = save(&one, &scratch.0).await;
    let whole = fs::read(&file).expect("readable");
    let open = |bytes: &[u8], skip_checksum| {
        fs::write(&file, bytes).expect("written");
        Snapshot::open(&file, skip_checksum)
    };
    let mut damaged = whole.clone();
    damaged[whole.len() / 2] ^= 1;
    let mut page = whole.clone();
    page[3 * 4096] ^= 1;
    for (bytes, why) in [
        (&damaged[..], "checksum mismatch"),
        (&page, "page 3 is corrupt"),
        (&whole[..whole.len() / 2], "the file is truncated"),
        (&whole[..whole.len() - 1], "size is not valid for a snapshot"),
        (b"", "not an etcd database"),
        (&[7; 10_000], "not an etcd database"),
    ] {
        let error = open(bytes, false).err().expect("refused").to_string();
        assert!(error.contains(why), "{error}");
    }
    let database = &whole[..whole.len() - 32];
    assert!(matches!(open(database, false), Err(SnapshotError::NoChecksum(_))));
    assert!(open(database, true).expect("taken").summary().is_ok());
}

#[tokio::test]
async fn a_restore_that_was_interrupted_begins_again() {
    let (one, scratch) = (with_history().await, Scratch::new());
    let file = save(&one, &scratch.0).await;
    let mut config = configure(NodeId(7), 77, members(&[(7, 0)]), scratch.0.join("data"));
    config.ports = vec![Port::plain(([127, 0, 0, 1], 0))];
    let member = quorate::Member::new("n7", "127.0.0.1:0");
    let node = quorate::Config::new(
        NodeId(7),
        77,
        "n7",
        [(NodeId(7), member)].into(),
        &config.node.data_dir,
    );
    let interrupted = quorate::found(node, |disk, _| {
        disk.open("store.new", true)?;
        Err(io::ErrorKind::Interrupted.into())
    });
    assert!(interrupted.is_err());
    let error = quorate_server::start(config.clone())
        .await
        .expect_err("refused")
        .to_string();
    assert!(error.contains("run the restore again"), "{error}");

    let restore = || {
        Snapshot::open(&file, false)
            .expect("whole")
            .restore(&config, Bump::default())
    };
    assert_eq!(restore().expect("restored").revision, 305);
    let error = restore().expect_err("it is there already").to_string();
    assert!(error.contains("it already contains a member's data"), "{error}");
    let server = quorate_server::start(config.clone()).await.expect("a server");
    wait_for_leader(&server).await;
    server.shutdown().await.expect("ended");
}
