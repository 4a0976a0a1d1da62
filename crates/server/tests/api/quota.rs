//! `--quota-backend-bytes`: a store that has become too large, and the way back.

use std::time::Duration;

use quorate_proto::etcdserverpb as pb;

use crate::gateway::metric;
use crate::support::{One, Scratch, compact_to, in_time, ok, put};
use crate::zookeeper::eventually;

#[tokio::test]
async fn a_store_over_its_quota_refuses_writes_until_it_is_smaller() {
    const QUOTA: u64 = 16 << 20;
    let one = One::start_with(|config| config.member.quota = Some(QUOTA)).await;
    let mut kv = one.kv();
    let value = "v".repeat(1 << 20);
    let mut written = 0;
    let refused = loop {
        match kv.put(put(&format!("k{written:03}"), &value)).await {
            Ok(_) => written += 1,
            Err(refused) => break refused,
        }
        assert!(written < 500, "the quota has no effect");
    };
    assert_eq!(refused.message(), "etcdserver: mvcc: database space exceeded");
    assert!(written >= 8, "{written} MiB fit");

    // How many more than the quota were taken depends on the machine. What is left fits, and is more than
    // half.
    let left = (QUOTA >> 20) as usize * 3 / 5;
    let some = pb::DeleteRangeRequest {
        key: "k".into(),
        range_end: format!("k{:03}", written - left).into(),
        ..Default::default()
    };
    let deleted = ok(kv.delete_range(some)).await;
    // As clients ask for it, and no other write brings it to the disk.
    let compact = pb::CompactionRequest {
        revision: deleted.header.expect("a header").revision,
        physical: false,
    };
    kv.compact(compact).await.expect("a compaction");
    // The store gives space back, and the alarm ends by itself a while later.
    let taken = async {
        while kv.put(put("k", "small")).await.is_err() {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    in_time(taken).await;
}

#[tokio::test]
async fn without_a_quota_the_limit_is_that_of_the_disk() {
    let mut data = None;
    let one = One::start_with(|config| data = Some(config.node.data_dir.clone())).await;
    let status = ok(one.maintenance().status(pb::StatusRequest {})).await;
    let disk = rustix::fs::statvfs(data.expect("a directory")).expect("a file system");
    let whole_disk = i64::try_from(disk.f_blocks * disk.f_frsize).expect("no disk is as large");
    let quota = status.db_size_quota;
    assert!((status.db_size..=whole_disk).contains(&quota), "{quota}");
}

#[tokio::test]
async fn the_tombstones_of_the_compacted_revision_do_not_count() {
    const QUOTA: i64 = 2 << 20;
    let one = One::start_with(|config| config.member.quota = Some(QUOTA as u64)).await;
    let (mut kv, mut maintenance) = (one.kv(), one.maintenance());
    let mut written = 0;
    while kv.put(put(&format!("k{written:010000}"), "")).await.is_ok() {
        written += 1;
        assert!(written < 5000, "the quota has no effect");
    }
    let all = pb::DeleteRangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        ..Default::default()
    };
    let compaction = |header: Option<pb::ResponseHeader>| pb::CompactionRequest {
        revision: header.expect("a header").revision,
        physical: true,
    };
    let deleted = ok(kv.delete_range(all)).await;
    ok(kv.compact(compaction(deleted.header))).await;
    ok(maintenance.defragment(pb::DefragmentRequest {})).await;
    let mut size = async || ok(maintenance.status(pb::StatusRequest {})).await.db_size;
    assert!(size().await > QUOTA);
    let pause = || tokio::time::sleep(Duration::from_millis(100));
    in_time(async {
        while kv.put(put("k", "")).await.is_err() {
            pause().await;
        }
        // The next compaction removes them, and their space raises no alarm while it is returned.
        let last = ok(kv.put(put("k", ""))).await;
        ok(kv.compact(compaction(last.header))).await;
        while size().await > QUOTA / 2 {
            pause().await;
        }
        ok(kv.put(put("k", ""))).await;
    })
    .await;
}

#[tokio::test]
async fn a_restart_during_the_recovery_raises_no_alarm() {
    const QUOTA: u64 = 2 << 20;
    let scratch = Scratch::new();
    let start = async |quota| {
        One::start_with(|config| {
            (config.node.data_dir, config.member.quota) = (scratch.0.join("data"), quota)
        })
        .await
    };
    let one = start(None).await;
    for n in 0..400 {
        ok(one.kv().put(put(&format!("k{n:030000}"), ""))).await;
    }
    let all = pb::DeleteRangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        ..Default::default()
    };
    let deleted = ok(one.kv().delete_range(all)).await;
    ok(one
        .kv()
        .compact(compact_to(deleted.header.expect("a header").revision)))
    .await;
    ok(one.maintenance().defragment(pb::DefragmentRequest {})).await;
    one.server.shutdown().await.expect("a clean shutdown");

    let one = start(Some(QUOTA)).await;
    eventually(async || metric(one.address, "quorate_quota_exempt_bytes").await != "0").await;
    let last = ok(one.kv().put(put("k", ""))).await;
    one.server.shutdown().await.expect("a clean shutdown");

    // Without a quota, the member does not return the space that the next compaction frees.
    let one = start(None).await;
    ok(one
        .kv()
        .compact(compact_to(last.header.expect("a header").revision)))
    .await;
    one.server.shutdown().await.expect("a clean shutdown");

    let one = start(Some(QUOTA)).await;
    eventually(async || ok(one.maintenance().status(pb::StatusRequest {})).await.db_size < QUOTA as i64)
        .await;
    ok(one.kv().put(put("k", ""))).await;
}
