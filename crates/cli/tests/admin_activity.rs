//! `top` against real servers: request rates, failed and slow requests, lagging watchers and the terminal. `locks` has the tests
//! of locks and leases.

#[path = "admin_activity/locks.rs"]
mod locks;

use std::fs::File;
use std::io::Read;
use std::process::Command;

use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::{self as pb, request_op, watch_request::RequestUnion};
use rustix::process::Signal;
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};
use serde_json::{Value, json};
use tokio_stream::StreamExt;
use tonic::Streaming;
use tonic::transport::Endpoint;

use crate::common::admin::{blob, http};
use crate::common::{self, Cluster, Process, Server, quorate_ok, says, wait_for, words};

fn put(key: &str, bytes: usize) -> pb::PutRequest {
    pb::PutRequest {
        key: key.to_owned().into(),
        value: vec![b'v'; bytes].into(),
        ..Default::default()
    }
}

fn run(server: &Server, command: &str) -> String {
    quorate_ok(&[&words(command)[..], &["--endpoints", &server.url()]].concat())
}

fn gateway(server: &Server, path: &str, request: &Value) -> Value {
    let address = format!("127.0.0.1:{}", server.client_port);
    let (status, _, body) = http(&address, &format!("POST /v3/{path}"), &[], &request.to_string());
    assert_eq!(status, 200, "{body}");
    serde_json::from_str(&body).unwrap()
}

/// The reads, writes, bytes read and bytes written in one member's window.
fn amounts(top: &Value, list: &str, name: &str) -> Option<[u64; 4]> {
    let row = top[list]
        .as_array()?
        .iter()
        .find(|row| row["name"] == blob(name))?;
    let amount =
        |field| (row[field].as_f64().unwrap() * top["window_seconds"].as_f64().unwrap()).round() as u64;
    Some(["reads", "writes", "read_bytes", "written_bytes"].map(amount))
}

/// The member's report once it has `expected` for a prefix. A window may have moved on while the machine was busy, so
/// each attempt sends its requests under a new prefix.
async fn counted(server: &Server, name: &str, expected: [u64; 4], send: impl AsyncFn(&str)) -> Value {
    let mut seen = Vec::new();
    for attempt in 0..3 {
        let prefix = format!("/registry/{name}{attempt}/");
        send(&prefix).await;
        let top = server.admin("top", &json!({ "limit": 100 }));
        seen.push(amounts(&top, "prefixes", &prefix));
        if seen.last() == Some(&Some(expected)) {
            return top;
        }
    }
    panic!("{name}: {seen:?} instead of {expected:?}");
}

#[tokio::test]
async fn every_kind_of_request_is_counted_exactly_at_a_low_rate() {
    let server = common::single("top-counts", &["--warning-unary-request-duration=1ns"]).await;
    let kv = server.kv().await;
    let range = |prefix: &str| pb::RangeRequest {
        key: prefix.to_owned().into(),
        range_end: format!("{prefix}~").into(),
        ..Default::default()
    };
    // Each key has 17 bytes.
    let top = counted(&server, "grpc", [1, 3, 117, 117 + 117 + 17], async |prefix| {
        let (mut kv, key) = (kv.clone(), format!("{prefix}a"));
        kv.put(put(&key, 100)).await.unwrap();
        kv.put(put(&key, 100)).await.unwrap();
        kv.range(range(prefix)).await.unwrap();
        let key = key.into();
        let delete = pb::DeleteRangeRequest {
            key,
            ..Default::default()
        };
        kv.delete_range(delete).await.unwrap();
    })
    .await;
    assert!(
        amounts(&top, "clients", "127.0.0.1").is_some_and(|amounts| amounts[1] >= 3),
        "{top}"
    );
    assert_eq!(top["users"], json!([]));
    let slow = &top["slow_requests"];
    assert_eq!(
        (&slow[0]["client"], &slow[0]["member"]),
        (&json!("127.0.0.1"), &json!("n1"))
    );
    says(slow[0]["request"].as_str().unwrap(), &["delete \"/registry/grpc"]);
    assert!(!slow.to_string().contains("vvv"), "{slow}");

    counted(&server, "json", [1, 1, 20, 20], async |prefix| {
        let key = blob(format!("{prefix}a"));
        gateway(&server, "kv/put", &json!({ "key": key, "value": blob("abc") }));
        gateway(&server, "kv/range", &json!({ "key": key }));
    })
    .await;

    // Only the branch that runs counts, and a transaction counts once for a prefix.
    let top = counted(&server, "txns", [0, 1, 0, 2 * 27], async |prefix| {
        let op = |key: &str| pb::RequestOp {
            request: Some(request_op::Request::RequestPut(put(key, 10))),
        };
        let txn = pb::TxnRequest {
            compare: vec![],
            success: vec![op(&format!("{prefix}a")), op("user:1"), op(&format!("{prefix}b"))],
            failure: vec![op("/never/a")],
        };
        kv.clone().txn(txn).await.unwrap();
    })
    .await;
    assert!(amounts(&top, "prefixes", "user:").is_some() && amounts(&top, "prefixes", "/never/").is_none());

    // Both responses are too large to be built at once.
    let bytes = 3 * (17 + 1_000_000);
    counted(&server, "huge", [2, 3, 2 * bytes, bytes], async |prefix| {
        let mut kv = kv.clone();
        for name in ["a", "b", "c"] {
            kv.put(put(&format!("{prefix}{name}"), 1_000_000)).await.unwrap();
        }
        kv.range(range(prefix)).await.unwrap();
        let mut pages = kv.range_stream(range(prefix)).await.unwrap().into_inner();
        while pages.message().await.unwrap().is_some() {}
    })
    .await;

    for _ in 0..60 {
        kv.clone()
            .put(put(&format!("\x1b[2J{}", "k".repeat(500)), 1))
            .await
            .unwrap();
        kv.clone()
            .put(put(&format!("/\u{202e}{}/a", "k".repeat(80)), 1))
            .await
            .unwrap();
    }
    let top = server.admin("top", &json!({ "limit": 100 }));
    assert_eq!(top["slow_requests"].as_array().unwrap().len(), 50);
    let text = run(&server, "top");
    says(&text, &["PREFIX", "/\\u{202e}kkk", "127.0.0.1", "SLOW REQUEST"]);
    assert!(
        !text.contains(['\x1b', '\u{202e}']) && text.lines().all(|line| line.chars().count() <= 80),
        "{text}"
    );
    for limit in [0, 101] {
        let refused = server
            .admin_as(None, "top", &json!({ "limit": limit }))
            .unwrap_err();
        assert_eq!(refused["message"], "the limit must be between 1 and 100");
    }
    redraws_within_a_small_terminal(&server).await;
}

/// One field of a row, as an amount in the member's window.
fn amount(top: &Value, row: &Value, field: &str) -> u64 {
    (row[field].as_f64().unwrap() * top["window_seconds"].as_f64().unwrap()).round() as u64
}

/// Repeats `send` until a report has this error of this user, and returns the report.
async fn fails_with(
    server: &Server,
    token: &str,
    error: &str,
    user: Option<&str>,
    send: impl AsyncFn(),
) -> Value {
    wait_for(error, async || {
        send().await;
        let top = server
            .admin_as(Some(token), "top", &json!({ "limit": 100 }))
            .unwrap();
        let is_expected = |row: &Value| {
            row["error"].as_str().unwrap().contains(error)
                && row["client"] == "127.0.0.1"
                && row["user"] == json!(user)
        };
        top["errors"]
            .as_array()
            .unwrap()
            .iter()
            .any(is_expected)
            .then_some(top)
    })
    .await
}

#[tokio::test]
async fn every_kind_of_failure_is_shown_with_its_client() {
    let server = common::single("top-failures", &["--bcrypt-cost=4"]).await;
    let address = format!("127.0.0.1:{}", server.client_port);
    let post = |path: &str, token: &str, body: Value| {
        let header = format!("Authorization: {token}");
        http(
            &address,
            &format!("POST /v3/{path}"),
            &[&header],
            &body.to_string(),
        )
        .0
    };
    let failures = |top: &Value, prefix: &str| {
        let row = top["prefixes"]
            .as_array()
            .unwrap()
            .iter()
            .find(|row| row["name"] == blob(prefix));
        row.map_or(0, |row| amount(top, row, "failures"))
    };
    let top = fails_with(&server, "", "lease not found", None, async || {
        let request = pb::PutRequest {
            lease: 7,
            ..put("/grpc/a", 1)
        };
        server.kv().await.put(request).await.unwrap_err();
    })
    .await;
    assert!(failures(&top, "/grpc/") > 0, "{top}");
    assert_eq!(top["clients"][0]["failures"], top["total"]["failures"]);
    assert_eq!(top["total"]["writes"], 0.0);

    let top = fails_with(&server, "", "future revision", None, async || {
        post("kv/range", "", json!({ "key": blob("/json/a"), "revision": 99 }));
    })
    .await;
    assert!(failures(&top, "/json/") > 0, "{top}");
    let top = fails_with(&server, "", "invalid argument", None, async || {
        post("kv/put", "", json!({ "value": "secret!" }));
    })
    .await;
    assert!(!top.to_string().contains("secret"), "{top}");
    fails_with(&server, "", "exhausted", None, async || {
        server.kv().await.put(put("large", 3 << 20)).await.unwrap_err();
    })
    .await;

    // The watcher is created, and then canceled.
    for _ in 0..2 {
        server.kv().await.put(put("old", 1)).await.unwrap();
    }
    run(&server, "compaction 3");
    fails_with(&server, "", "has been compacted", None, async || {
        let create = pb::WatchCreateRequest {
            key: "old".into(),
            start_revision: 1,
            ..Default::default()
        };
        let request_union = Some(RequestUnion::CreateRequest(create));
        let requests = tokio_stream::once(pb::WatchRequest { request_union }).chain(tokio_stream::pending());
        let mut client = WatchClient::connect(server.url()).await.unwrap();
        let mut responses = client.watch(requests).await.unwrap().into_inner();
        while !responses.message().await.unwrap().unwrap().canceled {}
    })
    .await;

    for line in [
        "user add root:pw",
        "user grant-role root root",
        "user add app:pw",
        "auth enable",
    ] {
        run(&server, line);
    }
    let (root, app) = (server.admin_login("root", "pw"), server.admin_login("app", "pw"));
    fails_with(&server, &root, "permission denied", Some("app"), async || {
        post("kv/put", &app, json!({ "key": blob("k") }));
    })
    .await;
    fails_with(
        &server,
        &root,
        "admin API: etcdserver: permission",
        Some("app"),
        async || {
            server.admin_as(Some(&app), "top", &json!({})).unwrap_err();
        },
    )
    .await;
    fails_with(&server, &root, "lease not found", Some("app"), async || {
        post("lease/keepalive", &app, json!({ "ID": 7 }));
    })
    .await;
    fails_with(&server, &root, "user name is empty", None, async || {
        let request = pb::CompactionRequest::default();
        server.kv().await.compact(request).await.unwrap_err();
    })
    .await;
    let text = run(&server, "top --user root:pw");
    says(&text, &["Failed: ", "FAILED/S", "etcdserver: user name is empty"]);
    assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
}

#[tokio::test]
async fn a_count_is_ranked_by_the_keys_that_it_scans() {
    let server = common::single("top-scans", &["--max-txn-ops=3000"]).await;
    let op = |n| pb::RequestOp {
        request: Some(request_op::Request::RequestPut(put(&format!("/many/{n:04}"), 0))),
    };
    let txn = pb::TxnRequest {
        success: (0..3000).map(op).collect(),
        ..Default::default()
    };
    let revision = server
        .kv()
        .await
        .txn(txn)
        .await
        .unwrap()
        .into_inner()
        .header
        .unwrap()
        .revision;
    // The ranges begin before the keys, so that each has a row of its own.
    let range = |from: &str, to: &str, limit, revision| pb::RangeRequest {
        key: from.to_owned().into(),
        range_end: to.to_owned().into(),
        count_only: limit == 0,
        limit,
        revision,
        ..Default::default()
    };
    let mut attempt = 0;
    wait_for("a window with all requests", async || {
        attempt += 1;
        let [all, first, few, later, gets] =
            ["all", "first", "few", "later", "gets"].map(|name| format!("/a{attempt}/{name}/"));
        let mut requests = vec![
            range(&all, "/many0", 0, 0),
            range(&first, "/many0", 1, 0),
            range(&few, "/many/0500", 0, 0),
            range(&later, "/many0", 1, revision),
        ];
        requests.extend(vec![range(&gets, "", 1, 0); 5]);
        let mut kv = server.kv().await;
        for request in requests {
            kv.range(request).await.unwrap();
        }
        let top = server.admin("top", &json!({ "limit": 100 }));
        let name = |row: &Value| {
            [&all, &first, &few, &gets, &later]
                .iter()
                .position(|name| row["name"] == blob(name))
        };
        let rows = top["prefixes"].as_array().unwrap().iter();
        let rows = rows.filter_map(|row| Some((name(row)?, amount(&top, row, "scanned_keys"))));
        rows.eq([(0, 3000), (1, 2999), (2, 500), (3, 0), (4, 0)])
            .then_some(())
    })
    .await;
    says(&run(&server, "top"), &["SCANNED/S"]);
}

async fn redraws_within_a_small_terminal(server: &Server) {
    let screen = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
    grantpt(&screen).and_then(|()| unlockpt(&screen)).unwrap();
    let size = Winsize {
        ws_row: 14,
        ws_col: 60,
        ws_xpixel: 0,
        ws_ypixel: 0,
    };
    tcsetwinsize(&screen, size).unwrap();
    let name = ptsname(&screen, Vec::new()).unwrap();
    let child = Command::new(common::QUORATE)
        .args([
            "top",
            "--interval=50ms",
            "--dial-timeout=60s",
            "--command-timeout=100s",
        ])
        .args(["--endpoints", &server.url()])
        .envs([("TERM", "xterm"), ("NO_COLOR", "1")])
        .stdout(File::options().write(true).open(name.to_str().unwrap()).unwrap())
        .spawn();
    let (mut top, mut screen) = (Process(child.unwrap()), File::from(screen));
    let (mut seen, mut buffer) = (Vec::new(), [0; 4096]);
    while seen.windows(3).filter(|code| code == b"\x1b[J").count() < 2 {
        let count = screen.read(&mut buffer).expect("another frame");
        seen.extend(&buffer[..count]);
    }
    top.signal(Signal::INT);
    let status = wait_for("top to end", async || top.0.try_wait().unwrap()).await;
    assert!(status.success());
    let seen = String::from_utf8_lossy(&seen);
    let frame = seen
        .split("\x1b[J")
        .next()
        .unwrap()
        .replace("\x1b[H", "")
        .replace("\x1b[K", "");
    assert!(frame.starts_with("Last ") && !frame.contains('\x1b'), "{frame}");
    assert!(
        frame.lines().count() < 14 && frame.lines().all(|line| line.chars().count() < 60),
        "{frame}"
    );
}

/// Creates a watcher for each key, on a connection of their own that buffers little.
async fn watch(server: &Server, keys: Vec<String>) -> Streaming<pb::WatchResponse> {
    let endpoint = Endpoint::from_shared(server.url()).unwrap();
    let channel = endpoint
        .initial_stream_window_size(65_535)
        .connect()
        .await
        .unwrap();
    let count = keys.len();
    let requests = keys.into_iter().map(|key| pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(pb::WatchCreateRequest {
            key: key.into(),
            ..Default::default()
        })),
    });
    let requests = tokio_stream::iter(requests).chain(tokio_stream::pending());
    let mut responses = WatchClient::new(channel)
        .watch(requests)
        .await
        .unwrap()
        .into_inner();
    for _ in 0..count {
        assert!(responses.message().await.unwrap().unwrap().created);
    }
    responses
}

#[tokio::test]
async fn only_a_watcher_with_undelivered_events_lags() {
    let server = common::single("top-lag", &[]).await;
    // More than two slices of the search come before the watcher that lags.
    let _quiet = watch(&server, (0..2500).map(|n| format!("quiet{n}")).collect()).await;
    let mut stuck = watch(&server, vec!["idle".into(), "busy".into()]).await;
    let mut kv = server.kv().await;
    let lag = |at: usize| {
        server.admin("top", &json!({}))["watchers"][at]["lag"]
            .as_i64()
            .unwrap()
    };
    // The transport accepts the first events. Then they wait in the queues, and finally only in the history.
    let mut lags = Vec::new();
    for _ in 0..80 {
        kv.put(put("busy", 100_000)).await.unwrap();
        lags.push(lag(0));
    }
    assert!((60..80).contains(&lags[79]), "{lags:?}");
    let top = server.admin("top", &json!({ "limit": 3 }));
    let slowest = &top["watchers"][0];
    assert_eq!(
        (&slowest["key"], &slowest["client"]),
        (&blob("busy"), &json!("127.0.0.1"))
    );
    assert!(slowest["queued_bytes"].as_u64().unwrap() > 1_000_000, "{slowest}");
    assert_eq!(
        (&top["watcher_count"], &top["watchers"][1]["lag"]),
        (&json!(2502), &json!(0))
    );
    assert_eq!(
        top["watching_clients"],
        json!([{ "client": "127.0.0.1", "user": null, "protocol": "etcd", "watchers": 2502 }])
    );
    says(
        &run(&server, "top"),
        &["2502 watchers", "WATCHING CLIENT", "LAGGING WATCHER", "\nbusy "],
    );

    let mut events = 0;
    while events < 80 {
        events += stuck.message().await.unwrap().unwrap().events.len();
        assert!(
            lag(0) <= 80 - events as i64,
            "events that have arrived do not count"
        );
    }
    kv.put(put("other", 1)).await.unwrap();
    assert_eq!(lag(0), 0);
    assert!(!run(&server, "top").contains("LAGGING"));
}

#[tokio::test]
async fn all_members_are_merged_and_no_leader_is_needed() {
    let mut cluster = Cluster::start("top-cluster", 3, &["--warning-unary-request-duration=50ms"]).await;
    let prefixes = ["/first/", "/second/", "/third/"];
    wait_for("the writes of all members", async || {
        for (server, prefix) in cluster.servers.iter().zip(prefixes) {
            server.kv().await.put(put(&format!("{prefix}a"), 1)).await.ok()?;
        }
        let top = cluster.servers[0].admin("top", &json!({}));
        let has_all = prefixes
            .iter()
            .all(|prefix| amounts(&top, "prefixes", prefix).is_some());
        (has_all && top["missing"] == json!([]) && top["clients"][0]["writes"] == top["total"]["writes"])
            .then_some(())
    })
    .await;
    cluster.servers[1].kill();
    cluster.servers[2].kill();
    let server = &cluster.servers[0];
    wait_for("no leader", async || {
        server.status().await.filter(|status| status.leader == 0)
    })
    .await;
    wait_for("a request whose client gave up", async || {
        let mut request = tonic::Request::new(put("/first/stuck", 1));
        request.set_timeout(std::time::Duration::from_millis(200));
        server
            .kv()
            .await
            .put(request)
            .await
            .expect_err("there is no quorum");
        let top = server.admin("top", &json!({}));
        let (slow, errors) = (
            top["slow_requests"].to_string(),
            top["errors"].to_string().to_lowercase(),
        );
        (slow.contains(r#"/first/stuck\", 1 byte (cancelled)"#) && errors.contains("deadline")).then_some(())
    })
    .await;
    says(&run(server, "top"), &["Not included: n2", "Not included: n3"]);
}

#[tokio::test]
async fn top_and_a_snapshot_tell_the_keyspaces_apart() {
    let consul = format!("127.0.0.1:{}", common::free_port());
    let server = common::single(
        "top-keyspace",
        &[&format!("--listen-consul-urls=http://{consul}")],
    )
    .await;
    wait_for("only the selected prefixes", async || {
        run(&server, "put /for-etcd/a 1");
        http(&consul, "PUT /v1/kv/for-consul/a", &[], "1");
        let [etcd, consul] = ["etcd", "consul"].map(|name| run(&server, &format!("top --keyspace {name}")));
        assert!(
            !etcd.contains("for-consul") && !consul.contains("for-etcd"),
            "{etcd}{consul}"
        );
        (etcd.contains("for-etcd") && consul.contains("for-consul")).then_some(())
    })
    .await;
    let dir = common::fresh_dir("top-keyspace-snapshot");
    let saved = run(
        &server,
        &format!("snapshot save {}", dir.0.join("saved.db").display()),
    );
    says(&saved, &["with 1 key and ZooKeeper or Consul data"]);
}
