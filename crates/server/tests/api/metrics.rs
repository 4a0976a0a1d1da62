//! `/metrics`: the names that others rely on, and what they count.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use quorate_backup::archive::{BackupOptions, Place};
use quorate_proto::etcdserverpb as pb;
use quorate_server::{ConsulPort, ZooKeeperPort};

use crate::cluster::Three;
use crate::gateway::{metric, metric_if_there};
use crate::support::{One, Scratch, compact_to, get, http, in_time, ok, post, put, watch_on};

#[tokio::test]
async fn metrics_count_what_the_server_does() {
    let one = One::start().await;
    let at = one.address;
    assert_eq!(metric(at, "etcd_server_has_leader").await, "1");
    assert_eq!(metric(at, "etcd_server_is_leader").await, "1");
    // Once this put is done, the leader's own first entry is applied.
    post(at, "/v3/kv/put", r#"{"key":"YQ=="}"#).await;
    let before: u64 = metric(at, "etcd_server_proposals_applied_total")
        .await
        .parse()
        .expect("a number");
    post(at, "/v3/kv/put", r#"{"key":"YQ=="}"#).await;
    let after: u64 = metric(at, "etcd_server_proposals_applied_total")
        .await
        .parse()
        .expect("a number");
    assert_eq!(after, before + 1);
    assert_eq!(metric(at, "quorate_commit_latency_seconds_count").await, "2");
    assert_ne!(
        metric(at, "etcd_disk_wal_fsync_duration_seconds_count").await,
        "0"
    );
    assert_eq!(metric(at, "etcd_debugging_mvcc_current_revision").await, "3");
}

/// What alerts and dashboards for etcd read: its own, which are in `contrib/mixin` of its repository, and
/// widely used others.
const DASHBOARD_SERIES: [&str; 49] = [
    "etcd_cluster_version",
    "etcd_debugging_lease_granted_total",
    "etcd_debugging_mvcc_db_compaction_keys_total",
    "etcd_debugging_mvcc_keys_total",
    "etcd_debugging_mvcc_slow_watcher_total",
    "etcd_debugging_mvcc_watch_stream_total",
    "etcd_debugging_mvcc_watcher_total",
    "etcd_debugging_snap_save_total_duration_seconds",
    "etcd_disk_backend_commit_duration_seconds",
    "etcd_disk_wal_fsync_duration_seconds",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    "etcd_mvcc_delete_total",
    "etcd_mvcc_put_total",
    "etcd_mvcc_range_total",
    "etcd_mvcc_txn_total",
    "etcd_network_active_peers",
    "etcd_network_client_grpc_received_bytes_total",
    "etcd_network_client_grpc_sent_bytes_total",
    "etcd_network_peer_received_bytes_total",
    "etcd_network_peer_round_trip_time_seconds",
    "etcd_network_peer_sent_bytes_total",
    "etcd_network_peer_sent_failures_total",
    "etcd_server_client_requests_total",
    "etcd_server_has_leader",
    "etcd_server_health_failures",
    "etcd_server_health_success",
    "etcd_server_heartbeat_send_failures_total",
    "etcd_server_is_leader",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_applied_total",
    "etcd_server_proposals_committed_total",
    "etcd_server_proposals_failed_total",
    "etcd_server_proposals_pending",
    "etcd_server_quota_backend_bytes",
    "etcd_server_slow_apply_total",
    "etcd_server_slow_read_indexes_total",
    "grpc_server_handled_total",
    "grpc_server_handling_seconds",
    "grpc_server_msg_received_total",
    "grpc_server_msg_sent_total",
    "grpc_server_started_total",
    "process_cpu_seconds_total",
    "process_max_fds",
    "process_open_fds",
    "process_resident_memory_bytes",
    "process_start_time_seconds",
    "process_virtual_memory_bytes",
    "process_virtual_memory_max_bytes",
];

#[tokio::test]
async fn dashboards_for_etcd_find_their_series() {
    let one = One::start_with(|config| config.etcd.extensive_metrics = true).await;
    let mut kv = one.kv();
    kv.put(put("a", "b")).await.expect("a put");
    kv.put(put("", "b")).await.expect_err("no key");
    kv.range(get("a")).await.expect("a range");
    let mut watch = ok(one.watch().watch(tokio_stream::pending())).await;
    let canceled = tokio::time::timeout(std::time::Duration::from_millis(1), watch.message()).await;
    assert!(canceled.is_err());
    drop(watch);
    let (_, page) = http(one.address, "GET", "/metrics", "").await;
    for series in DASHBOARD_SERIES {
        assert!(page.contains(&format!("# TYPE {series} ")), "{series} is missing");
    }
    // Without a quota no alert for one may fire.
    assert!(page.contains("\netcd_server_quota_backend_bytes +Inf\n"));
    let of = |method: &str, kind: &str| {
        format!("grpc_method=\"{method}\",grpc_service=\"etcdserverpb.KV\",grpc_type=\"{kind}\"")
    };
    for line in [
        format!("grpc_server_started_total{{{}}} 2", of("Put", "unary")),
        format!(
            "grpc_server_handled_total{{grpc_code=\"OK\",{}}} 1",
            of("Put", "unary")
        ),
        format!(
            "grpc_server_handled_total{{grpc_code=\"InvalidArgument\",{}}} 1",
            of("Put", "unary")
        ),
        format!(
            "grpc_server_started_total{{{}}} 0",
            of("RangeStream", "server_stream")
        ),
        format!("grpc_server_msg_received_total{{{}}} 2", of("Put", "unary")),
        format!("grpc_server_msg_sent_total{{{}}} 1", of("Put", "unary")),
        format!("grpc_server_handling_seconds_count{{{}}} 2", of("Put", "unary")),
        format!(
            "grpc_server_handling_seconds_bucket{{{},le=\"+Inf\"}} 1",
            of("Range", "unary")
        ),
        "etcd_mvcc_put_total 1".to_owned(),
        "etcd_mvcc_range_total 1".to_owned(),
        "etcd_debugging_mvcc_keys_total 1".to_owned(),
    ] {
        assert!(page.lines().any(|found| found == line), "{line} is missing");
    }
}

#[tokio::test]
async fn series_have_the_labels_and_the_meaning_of_etcds() {
    let one = One::start().await;
    let mut kv = one.kv();
    let versions = ["3.4", "3.7", "3.4", "3.99", "\"", ""];
    for version in versions {
        let mut request = tonic::Request::new(get("a"));
        let version = version.parse().expect("a value");
        request.metadata_mut().insert("client-api-version", version);
        kv.range(request).await.expect("a range");
    }
    let too_large = kv.put(put("a", &"x".repeat(1_572_864))).await;
    too_large.expect_err("too large");
    let (_, page) = http(one.address, "GET", "/metrics", "").await;
    for line in [
        r#"etcd_server_client_requests_total{client_api_version="3.4",type="unary"} 2"#,
        r#"etcd_server_client_requests_total{client_api_version="3.7",type="unary"} 1"#,
        r#"etcd_server_client_requests_total{client_api_version="unknown",type="unary"} 4"#,
        r#"etcd_cluster_version{cluster_version="3.6"} 1"#,
        r#"etcd_network_known_peers{Local="7",Remote="7"} 1"#,
        r#"quorate_leader{member="7",member_name="n7"} 1"#,
        // One client can raise no alert for the cluster with requests that are wrong.
        "etcd_server_proposals_failed_total 0",
    ] {
        assert!(page.lines().any(|found| found == line), "{line} is missing");
    }
}

#[tokio::test]
async fn what_is_compacted_and_asked_is_counted() {
    let one = One::start().await;
    let at = one.address;
    for _ in 0..3 {
        one.kv().put(put("a", "b")).await.expect("a put");
    }
    let compact = async |revision| {
        let done = one.kv().compact(compact_to(revision)).await;
        done.expect("a compaction");
    };
    compact(4).await;
    one.kv().put(put("a", "b")).await.expect("a put");
    compact(5).await;
    assert_eq!(http(at, "GET", "/health", "").await.0, 200);
    post(at, "/v3/lease/grant", r#"{"TTL":10,"ID":7}"#).await;
    post(at, "/v3/lease/revoke", r#"{"ID":7}"#).await;
    for (name, count) in [
        ("etcd_debugging_mvcc_db_compaction_keys_total", "3"),
        ("etcd_debugging_lease_granted_total", "1"),
        ("etcd_debugging_lease_revoked_total", "1"),
        ("etcd_server_health_success", "1"),
        ("etcd_server_health_failures", "0"),
    ] {
        assert_eq!(metric(at, name).await, count, "{name}");
    }
}

#[tokio::test]
async fn how_long_calls_take_is_exported_on_request_only() {
    let one = One::start().await;
    let (_, page) = http(one.address, "GET", "/metrics", "").await;
    assert!(!page.contains("grpc_server_handling_seconds"));
    assert!(page.contains("# TYPE grpc_server_handled_total "));
}

#[tokio::test]
async fn messages_of_streams_are_counted() {
    let one = One::start().await;
    let create = watch_on("a");
    let requests = tokio_stream::StreamExt::chain(tokio_stream::iter([create]), tokio_stream::pending());
    let mut watch = ok(one.watch().watch(requests)).await;
    assert!(crate::support::next(&mut watch).await.created);
    one.kv().put(put("a", "b")).await.expect("a put");
    assert_eq!(crate::support::next(&mut watch).await.events.len(), 1);
    let (_, page) = http(one.address, "GET", "/metrics", "").await;
    let of = "grpc_method=\"Watch\",grpc_service=\"etcdserverpb.Watch\",grpc_type=\"bidi_stream\"";
    for (name, count) in [("received", 1), ("sent", 2)] {
        let line = format!("grpc_server_msg_{name}_total{{{of}}} {count}");
        assert!(page.lines().any(|found| found == line), "{line} is missing");
    }
}

#[tokio::test]
async fn members_measure_the_way_to_each_other() {
    let three = Three::start().await;
    let at = three.servers[0].addresses()[0];
    let measured = async {
        loop {
            let (_, page) = http(at, "GET", "/metrics", "").await;
            let name = "etcd_network_peer_round_trip_time_seconds_count";
            let done = |peer| {
                let line = format!("{name}{{To=\"{peer}\"}} ");
                page.lines()
                    .any(|found| found.strip_prefix(&line).is_some_and(|count| count != "0"))
            };
            if done(2) && done(3) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    in_time(measured).await;
}

#[tokio::test]
async fn applying_compacting_and_defragmenting_are_timed() {
    let one = One::start().await;
    let at = one.address;
    let last_compaction = "etcd_debugging_mvcc_db_compaction_last";
    assert_eq!(metric(at, last_compaction).await, "0");
    let mut kv = one.kv();
    for value in ["1", "2", "3"] {
        kv.put(put("a", value)).await.expect("a put");
    }
    kv.compact(compact_to(4)).await.expect("a compaction");
    kv.compact(compact_to(99)).await.expect_err("a future revision");
    // It ends after the compaction.
    let defragmented = one.maintenance().defragment(pb::DefragmentRequest {}).await;
    defragmented.expect("a defragmentation");

    assert_ne!(metric(at, last_compaction).await, "0");
    let (_, page) = http(at, "GET", "/metrics", "").await;
    for line in [
        r#"etcd_server_apply_duration_seconds_count{op="Put",success="true",version="v3"} 3"#,
        r#"etcd_server_apply_duration_seconds_count{op="Compaction",success="true",version="v3"} 1"#,
        r#"etcd_server_apply_duration_seconds_count{op="Compaction",success="false",version="v3"} 1"#,
        r#"etcd_debugging_mvcc_db_compaction_total_duration_milliseconds_bucket{le="+Inf"} 1"#,
        r#"etcd_disk_backend_defrag_duration_seconds_bucket{le="+Inf"} 1"#,
        "etcd_disk_defrag_inflight 0",
    ] {
        assert!(page.lines().any(|found| found == line), "{line} is missing");
    }
}

/// Labels whose names begin like those of series.
const LABELS: [&str; 4] = ["grpc_code", "grpc_method", "grpc_service", "grpc_type"];

/// The series that a text names, without what is added to the names of histograms.
fn series(text: &str) -> BTreeSet<&str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let prefixes = ["etcd_", "grpc_", "process_", "quorate_"];
    let named = words.filter(|word| prefixes.iter().any(|prefix| word.starts_with(prefix)));
    named
        .filter(|word| !LABELS.contains(word))
        .map(|word| {
            let ends = ["_bucket", "_sum", "_count"];
            ends.iter().find_map(|end| word.strip_suffix(end)).unwrap_or(word)
        })
        .collect()
}

#[tokio::test]
async fn our_dashboard_and_alerts_name_series_that_exist() {
    let backups = Scratch::new();
    let one = One::start_with(|config| {
        config.zookeeper_ports = vec![ZooKeeperPort::new(([127, 0, 0, 1], 0).into(), false)];
        config.consul_ports = vec![ConsulPort::new(([127, 0, 0, 1], 0).into(), false)];
        config.etcd.extensive_metrics = true;
        config.backup = Some(BackupOptions {
            place: Place::new(backups.0.to_str().expect("text")).expect("a directory"),
            retention: Duration::from_secs(3600),
        });
    })
    .await;
    let lag = "quorate_backup_seconds_behind";
    in_time(async { while metric_if_there(one.address, lag).await.is_none() {} }).await;
    let (_, page) = http(one.address, "GET", "/metrics", "").await;
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../packaging/monitoring");
    for file in ["dashboard.json", "alerts.yml"] {
        let text = std::fs::read_to_string(dir.join(file)).expect(file);
        let named = series(&text);
        assert!(named.len() > 10, "{file} names {named:?}");
        for name in named {
            assert!(
                page.contains(&format!("# TYPE {name} ")),
                "{file}: nobody exports {name}"
            );
        }
    }
}
