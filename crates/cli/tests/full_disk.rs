//! Room on the disk. One full disk does not stop a cluster. If no majority has room, writes are refused with a clear error, reads and deletes are still
//! served, and nothing acknowledged is lost. Writes are accepted again once there is room and the alarm is
//! cleared: the disk has grown, or deletions and a defragmentation have made room, as in etcd's manual.
//! Tests with a small file system need root. They are skipped elsewhere and required in CI.

use crate::common;

use std::fs::File;
use std::io::Write;

use common::small_disk::SmallDisk;
use common::{Cluster, Server, fresh_dir, http_get, quorate, quorate_ok, says, single, wait_for};
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::{
    AlarmRequest, CompactionRequest, DefragmentRequest, DeleteRangeRequest, MoveLeaderRequest, PutRequest,
    RangeRequest, WatchRequest,
};
use quorate_testkit::{Random, TempDir};
use tonic::transport::Channel;
use tonic::{Code, Status};

const VALUE: usize = 256 << 10;

fn key(n: usize) -> Vec<u8> {
    format!("fill/{n:06}").into_bytes()
}

async fn put(server: &Server, n: usize) -> Result<(), Status> {
    let request = PutRequest {
        key: key(n).into(),
        value: vec![n as u8; VALUE].into(),
        ..PutRequest::default()
    };
    server.kv().await.put(request).await.map(drop)
}

/// Writes keys until one is refused, and returns how many were acknowledged.
async fn fill(server: &Server, room: usize) -> usize {
    let mut n = 0;
    let refusal = loop {
        assert!(n * VALUE < room, "more was acknowledged than there is room for");
        match put(server, n).await {
            Ok(()) => n += 1,
            Err(status) => break status,
        }
    };
    let expected = (
        Code::ResourceExhausted,
        "etcdserver: mvcc: database space exceeded",
    );
    assert_eq!(
        (refusal.code(), refusal.message()),
        expected,
        "{}",
        server.log_text()
    );
    n
}

/// Checks that these keys are there.
async fn check(server: &Server, acknowledged: impl Iterator<Item = usize>) {
    let mut kv = server.kv().await;
    for n in acknowledged {
        let range = RangeRequest {
            key: key(n).into(),
            ..RangeRequest::default()
        };
        let answer = kv.range(range).await.expect("reads are served").into_inner();
        assert_eq!(answer.kvs.len(), 1, "{n} was acknowledged");
        assert_eq!(answer.kvs[0].value, vec![n as u8; VALUE], "{n}");
    }
}

/// Deletes the keys from number `n` on, and compacts at the revision of the deletion.
async fn delete_from(server: &Server, n: usize) {
    let mut kv = server.kv().await;
    let delete = DeleteRangeRequest {
        key: key(n).into(),
        range_end: vec![0].into(),
        ..DeleteRangeRequest::default()
    };
    let deleted = kv.delete_range(delete).await.expect("deletes are served");
    let revision = deleted.into_inner().header.expect("a header").revision;
    let compact = CompactionRequest {
        revision,
        physical: false,
    };
    kv.compact(compact).await.expect("compactions are served");
}

async fn maintenance(server: &Server) -> MaintenanceClient<Channel> {
    MaintenanceClient::new(server.try_channel().await.expect("a connection"))
}

async fn defragment(server: &Server) {
    let done = maintenance(server).await.defragment(DefragmentRequest {}).await;
    done.expect("there is room for a copy");
}

/// Clears the alarm until a write is accepted. An operator need not wait for the alarm to end. It returns if
/// there is still no room.
async fn writes_again(server: &Server, n: usize) {
    wait_for("writes to be accepted again", async || {
        let header = server.status().await?.header?;
        let clear = AlarmRequest {
            action: AlarmAction::Deactivate.into(),
            member_id: header.member_id,
            alarm: 1,
        };
        let cleared = maintenance(server).await.alarm(clear).await;
        cleared.expect("the alarm is cleared");
        put(server, n).await.ok()
    })
    .await;
}

/// A server on a disk of this size, if one can be mounted here.
async fn on_small_disk(test: &str, size: &str) -> Option<(TempDir, SmallDisk, Server)> {
    let dir = fresh_dir(test);
    let disk = SmallDisk::mount(&dir.path().join("disk"), size)?;
    let mut server = Server::single(&disk.0, &[]);
    server.log = dir.path().join("n1.log");
    server.explain("full-disk");
    server.start_and_serve().await;
    Some((dir, disk, server))
}

#[tokio::test]
async fn a_full_disk_refuses_writes_and_loses_nothing() {
    let Some((_dir, disk, mut server)) = on_small_disk("full", "320m").await else {
        return;
    };
    let count = fill(&server, 2 << 30).await;
    assert!(count > 0 && server.ended().is_none(), "the server still runs");
    check(&server, 0..count).await;
    disk.resize("1g");
    writes_again(&server, count).await;
    server.kill();
    server.start_and_serve().await;
    check(&server, 0..=count).await;
}

#[tokio::test]
async fn a_full_disk_takes_writes_again_after_deletions() {
    let Some((_dir, _disk, mut server)) = on_small_disk("way-back", "100m").await else {
        return;
    };
    for round in 0..2 {
        let count = fill(&server, 100 << 20).await;
        assert!(count > 20, "round {round}: full after {count} puts");
        if round == 1 {
            server.kill();
            server.start_and_serve().await;
        }
        delete_from(&server, 0).await;
        defragment(&server).await;
        writes_again(&server, 0).await;
    }
}

/// Three members. The third has a small disk, and leads.
async fn with_small_leader(test: &str) -> Option<(Cluster, SmallDisk)> {
    let mut cluster = Cluster::new(test, 3, &[]);
    let disk = SmallDisk::mount(&cluster.servers[2].data_dir, "400m")?;
    for (server, fault) in cluster
        .servers
        .iter()
        .zip(["full-peer", "full-peer", "full-disk"])
    {
        server.explain(fault);
    }
    cluster.servers.iter_mut().for_each(Server::start);
    wait_for("the third member to lead", async || {
        let target_id = cluster.servers[2].status().await?.header?.member_id;
        let mut leader = maintenance(&cluster.servers[cluster.leader().await]).await;
        leader.move_leader(MoveLeaderRequest { target_id }).await.ok()
    })
    .await;
    Some((cluster, disk))
}

/// Takes all free space, as another program might.
fn add_ballast(disk: &SmallDisk) -> File {
    let mut ballast = File::create(disk.0.join("ballast")).expect("a file");
    while ballast.write_all(&[1; 1 << 16]).is_ok() {}
    ballast
}

/// Writes these keys. A put may fail in an election.
async fn put_all(server: &Server, keys: std::ops::Range<usize>) {
    for n in keys {
        wait_for("a put to succeed", async || put(server, n).await.ok()).await;
    }
}

fn probe(server: &Server, path: &str) -> bool {
    http_get(server.client_port, path).is_some_and(|answer| answer.starts_with("HTTP/1.1 200"))
}

async fn until_withdrawn(server: &Server) {
    wait_for("the member to refuse clients", async || {
        let range = RangeRequest {
            key: key(0).into(),
            serializable: true,
            ..RangeRequest::default()
        };
        let refusal = server.kv().await.range(range).await.err()?;
        (refusal.message() == "etcdserver: member's disk is full").then_some(())
    })
    .await;
}

async fn until_alarms(server: &Server, count: usize) {
    wait_for(&format!("{count} alarms"), async || {
        let mut client = maintenance(server).await;
        let listed = client.alarm(AlarmRequest::default()).await.ok()?;
        (listed.into_inner().alarms.len() == count).then_some(())
    })
    .await;
}

async fn assert_no_space(server: &Server) {
    let refusal = put(server, 0).await.expect_err("no majority has space");
    assert_eq!(refusal.code(), Code::ResourceExhausted, "{refusal}");
}

#[tokio::test]
async fn a_member_with_a_full_disk_withdraws_and_resumes_from_a_snapshot() {
    let Some((mut cluster, disk)) = with_small_leader("minority").await else {
        return;
    };
    let [first, second, full] = &mut cluster.servers[..] else {
        unreachable!("there are three");
    };
    put_all(full, 0..1).await;
    let mut watches = WatchClient::new(full.try_channel().await.expect("a connection"));
    let watch = watches.watch(tokio_stream::pending::<WatchRequest>()).await;
    let mut watch = watch.expect("a stream").into_inner();
    let ballast = add_ballast(&disk);
    put_all(first, 0..160).await;

    until_withdrawn(full).await;
    let ended = tokio::time::timeout(common::WAIT_LIMIT, watch.message()).await;
    assert_eq!(
        ended.expect("it ends").expect_err("in an error").code(),
        Code::Unavailable
    );
    let refusal = put(full, 0).await.expect_err("it has withdrawn");
    assert_eq!(refusal.message(), "there is no connection available");
    assert!(!probe(full, "/readyz") && !probe(full, "/health"));
    assert!(probe(full, "/livez") && probe(full, "/health?serializable=true"));
    let both = format!("{},{}", full.url(), first.url());
    quorate_ok(&["put", "a", "b", "--endpoints", &both]);
    let metrics = http_get(full.client_port, "/metrics").expect("metrics");
    says(&metrics, &["quorate_disk_full 1", "etcd_server_is_leader 0"]);
    for (command, text) in [
        ("status", "disk is full"),
        ("doctor", "The disk of n3 is full"),
        ("events", "the disk of n3 is full"),
    ] {
        wait_for(&format!("`{command}` to report it"), async || {
            let output = quorate(&[command, "--endpoints", &both], None);
            let printed = [output.stdout, output.stderr].concat();
            String::from_utf8_lossy(&printed).contains(text).then_some(())
        })
        .await;
    }
    assert!(!first.log_text().contains("NOSPACE") && !full.log_text().contains("NOSPACE"));

    for line in full.log_text().lines() {
        assert!(
            !line.contains("n3 is transferring") || line.contains("full disk"),
            "{line}"
        );
    }

    // The others drop the log that it needs.
    assert!(full.ended().is_none(), "{}", full.log_text());
    full.kill();
    put_all(first, 160..240).await;
    full.start();
    until_withdrawn(full).await;

    // It is too far behind to stand in for another member.
    second.kill();
    until_alarms(first, 1).await;
    assert_no_space(first).await;
    second.start();
    put_all(first, 240..241).await;

    // The store has 60 MiB, and one copy of it must be enough. The old
    // store, its reserve and the log may take part of the freed space first, so each failed transfer frees more.
    let taken = ballast.metadata().expect("its size").len();
    let failures = |full: &Server| {
        let log = full.log_text();
        (log.matches("cannot stage a snapshot").count() + log.matches("cannot restore the snapshot").count())
            as u64
    };
    let earlier = failures(full);
    wait_for("the snapshot to be installed", async || {
        assert!(full.ended().is_none(), "{}", full.log_text());
        let freed = (80 + 15 * (failures(full) - earlier)) << 20;
        ballast
            .set_len(taken.saturating_sub(freed))
            .expect("space is freed");
        full.log_text().contains("restored the snapshot").then_some(())
    })
    .await;
    ballast.set_len(0).expect("space is freed");
    wait_for("it to be ready", async || probe(full, "/readyz").then_some(())).await;
    check(full, [0, 160, 240].into_iter()).await;
    // A running member would report the unmounting of its disk.
    full.kill();
}

#[tokio::test]
async fn a_full_disk_raises_the_alarm_while_another_member_is_down() {
    let Some((mut cluster, disk)) = with_small_leader("one-down").await else {
        return;
    };
    let [first, second, full] = &mut cluster.servers[..] else {
        unreachable!("there are three");
    };
    let _ballast = add_ballast(&disk);
    put_all(first, 0..40).await;
    until_withdrawn(full).await;

    second.kill();
    until_alarms(first, 1).await;
    assert_no_space(first).await;
    delete_from(first, 1).await;

    // The alarm ends even though its member cannot clear it.
    full.kill();
    second.start();
    put_all(first, 1..2).await;

    // It also ends if no running member remembers the full disk.
    full.start();
    put_all(first, 2..42).await;
    until_withdrawn(full).await;
    second.kill();
    until_alarms(first, 1).await;
    [&mut *full, &mut *first].into_iter().for_each(Server::kill);
    second.start();
    first.start_and_serve().await;
    put_all(first, 1..2).await;
}

/// With compression or copy-on-write, the zeros of a log segment would hold no space for its frames.
#[tokio::test]
async fn the_log_has_its_space_when_another_program_fills_a_compressing_file_system() {
    let dir = fresh_dir("btrfs");
    let Some(disk) = SmallDisk::mount_btrfs(&dir.path().join("disk"), 250 << 20) else {
        return;
    };
    let mut server = Server::single(&disk.0, &[]);
    server.log = dir.path().join("n1.log");
    server.explain("full-disk");
    server.start_and_serve().await;

    let mut random = Random(1);
    let noise = random.bytes(128 << 10);
    let mut other = File::create(disk.0.join("other")).expect("a file");
    for length in [noise.len(), 4096] {
        while other.write_all(&noise[..length]).is_ok() {}
        other.sync_all().expect("what was written has its space");
    }

    // Deletions are logged even under the NOSPACE alarm.
    let mut kv = server.kv().await;
    for _ in 0..100 {
        let delete = DeleteRangeRequest {
            key: random.bytes(20_000),
            ..DeleteRangeRequest::default()
        };
        let deleted = kv.delete_range(delete).await;
        assert!(deleted.is_ok(), "{deleted:?}: {}", server.log_text());
    }
    server.kill();
    server.start_and_serve().await;
}

#[tokio::test]
async fn a_defragmentation_returns_deleted_space_to_the_disk() {
    let server = single("defragment", &[]).await;
    let store_bytes = async || server.status().await.expect("it serves").db_size;
    for n in 0..120 {
        put(&server, n).await.expect("there is room");
    }
    wait_for("the store to be written", async || {
        (store_bytes().await > 20 << 20).then_some(())
    })
    .await;
    delete_from(&server, 1).await;
    defragment(&server).await;
    // There is no need to wait, since the call has returned.
    let after = store_bytes().await;
    assert!(after < 4 << 20, "{after} bytes for one value of {VALUE}");
    check(&server, 0..1).await;
}
