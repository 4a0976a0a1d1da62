//! Bad input, a full store, and large requests and responses under the smallest memory limit.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_proto::etcdserverpb as pb;
use quorate_server::MemoryLimit;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::client::{Client, MAX_VALUE, base64, op, set};
use super::{start, start_with, until_blocked};
use crate::malformed::send_with_bad_trailer;
use crate::memory::{NEVER, metric_when};
use crate::slow_clients::stall_until_one_is_ended;
use crate::support::{One, get, in_time, ok};
use crate::zookeeper::limits::all_released;

async fn start_small(stall_timeout: Duration) -> (One, Client) {
    start_with(|config| {
        (config.member.memory_limit, config.member.stall_timeout) = (Some(MemoryLimit::MIN), stall_timeout);
    })
    .await
}

async fn revision(one: &One) -> i64 {
    ok(one.kv().range(get("any"))).await.header.unwrap().revision
}

/// Sends bytes as they are.
async fn send_raw(consul: &Client, bytes: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(consul.address).await.unwrap();
    stream.write_all(bytes).await.unwrap();
    stream
}

/// What arrives until the server closes the connection, which it may do with a reset.
async fn rest(mut stream: TcpStream) -> String {
    let mut bytes = Vec::new();
    let _ = in_time(stream.read_to_end(&mut bytes)).await;
    String::from_utf8_lossy(&bytes).into_owned()
}

#[tokio::test]
async fn malformed_requests_get_consuls_status_and_change_nothing() {
    let (one, consul) = start().await;
    assert!(consul.put("kv/a", "0").await);
    let before = revision(&one).await;
    let nested = "[".repeat(100_000);
    let with_parameters = |count| format!("kv/a?{}", vec!["p"; count].join("&"));
    assert_eq!(consul.get(&with_parameters(64)).await.status, 200);
    for (method, path, body, status, text) in [
        ("PUT", "kv/", "1", 400, "Missing key name"),
        ("DELETE", "kv/", "", 400, "Missing key name"),
        ("PUT", "kv/a%00", "1", 400, ""),
        ("PUT", "kv/a%zz", "1", 400, ""),
        ("PUT", "kv/a?cas=0&acquire=x", "1", 400, "Conflicting flags"),
        ("DELETE", "kv/a?cas=1&recurse", "", 400, "Conflicting flags"),
        ("PUT", "kv/a?cas=-1", "1", 500, "invalid syntax"),
        ("PUT", "kv/a?flags=18446744073709551616", "1", 500, "out of range"),
        (
            "PUT",
            "kv/a?acquire=short",
            "1",
            500,
            "UUID must be 36 characters",
        ),
        ("PUT", "kv/a?dc=elsewhere", "1", 500, "No path to datacenter"),
        (
            "PUT",
            &with_parameters(65),
            "1",
            400,
            "More than 64 query parameters",
        ),
        ("POST", "kv/a", "1", 405, "method POST not allowed"),
        ("GET", "kv/a?index=x", "", 400, "Invalid index"),
        ("GET", "kv/a?index=1&wait=5", "", 400, "Invalid wait time"),
        ("GET", "kv/a?stale&consistent", "", 400, "conflicting semantics"),
        ("PUT", "txn", "", 400, "Failed to parse body"),
        ("PUT", "txn", &nested, 400, "Failed to parse body"),
        (
            "PUT",
            "txn",
            r#"[{"KV":{"Verb":"delete","Key":"a"}}"#,
            400,
            "Failed to parse body",
        ),
        (
            "PUT",
            "txn",
            r#"[{"KV":{"Verb":"set","Key":"a","Value":"!"}}]"#,
            400,
            "Failed to parse body",
        ),
        (
            "PUT",
            "txn",
            r#"[{"KV":{"Verb":"delete","Key":"a"}},{"KV":{"Verb":"x","Key":"a"}}]"#,
            409,
            "unknown KV verb",
        ),
        ("PUT", "session/create", "{", 400, "Request decode failed"),
        (
            "PUT",
            "session/create",
            r#"{"TTL":"9s"}"#,
            500,
            "Invalid Session TTL",
        ),
        (
            "PUT",
            "session/create",
            r#"{"TTL":"25h"}"#,
            500,
            "Invalid Session TTL",
        ),
        (
            "PUT",
            "session/create",
            r#"{"Behavior":"x"}"#,
            500,
            "Invalid Behavior",
        ),
        ("PUT", "session/create", r#"{"Checks":["web"]}"#, 500, "web"),
        ("PUT", "session/destroy/", "", 400, "Missing session"),
    ] {
        println!("{method} {path}");
        consul.call(method, path, body).await.assert_refused(status, text);
    }
    for truncated in [
        &b"PUT /v1/kv/a HTTP/1.1\r\nhost: a\r\ncontent-length: 10\r\n\r\n12345"[..],
        b"PUT /v1/kv/a HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n5\r\n12345\r\n",
        b"\x00\x01 no HTTP\r\n\r\n",
    ] {
        let mut stream = send_raw(&consul, truncated).await;
        // The server may have closed the connection already.
        let _ = stream.shutdown().await;
        assert!(!rest(stream).await.starts_with("HTTP/1.1 200"));
    }
    assert_eq!(revision(&one).await, before);
}

/// The server replaces hyper's connection while the query waits, and must hand over all input unchanged.
#[tokio::test]
async fn a_bare_line_feed_in_a_trailer_is_refused_also_after_a_blocking_query() {
    let (_one, consul) = start().await;
    let stream = TcpStream::connect(consul.address).await.unwrap();
    let heads = "GET /v1/kv/a?index=1000&wait=50ms HTTP/1.1\r\nhost: a\r\n\r\nPUT /v1/kv/a HTTP/1.1";
    let received = send_with_bad_trailer(stream, heads, b"12345").await;
    assert!(received.starts_with("HTTP/1.1 404"), "{received}");
    assert!(!received.contains("HTTP/1.1 200"), "{received}");
    assert_eq!(consul.get("kv/a").await.status, 404);
}

#[tokio::test]
async fn values_and_transactions_fit_up_to_their_limits() {
    let (one, consul) = start().await;
    let sets = |count| (0..count).map(|n| set(&format!("k{n}"), "v"));
    assert!(consul.put("kv/a", vec![1; MAX_VALUE]).await);
    assert_eq!(consul.txn(sets(128)).await.status, 200);

    let before = revision(&one).await;
    let too_large = vec![2; MAX_VALUE + 1];
    consul
        .call("PUT", "kv/a", &too_large)
        .await
        .assert_refused(413, "too large");
    consul
        .txn([set("a", &too_large)])
        .await
        .assert_refused(413, "too large");
    consul
        .txn(sets(129))
        .await
        .assert_refused(413, "too many operations");
    let head = "PUT /v1/kv/a HTTP/1.1\r\nhost: a\r\nconnection: close\r\ntransfer-encoding: chunked\r\n\r\n80001\r\n";
    let chunked = send_raw(&consul, &[head.as_bytes(), &too_large, b"\r\n0\r\n\r\n"].concat()).await;
    assert!(rest(chunked).await.starts_with("HTTP/1.1 413"));
    assert_eq!(revision(&one).await, before);
    assert!(consul.get("kv/a?raw").await.body == vec![1; MAX_VALUE]);
}

#[tokio::test]
async fn a_full_store_still_deletes_keys_and_ends_sessions() {
    let (one, consul) = start().await;
    let session = consul.session(json!({"TTL": "1h"})).await;
    assert!(consul.acquire("lock", &session).await);
    for key in ["a", "b", "tree/1"] {
        assert!(consul.put(&format!("kv/{key}"), "0").await);
    }
    // In another member's name, since this one would end its own alarm.
    let alarm = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Activate.into(),
        member_id: 9,
        alarm: pb::AlarmType::Nospace.into(),
    };
    consul
        .register(json!({"Name": "web", "Check": {"TTL": "1h"}}))
        .await;
    ok(one.maintenance().alarm(alarm)).await;

    consul
        .call("PUT", "agent/service/register", r#"{"Name":"db"}"#)
        .await
        .assert_refused(500, "space");
    for path in [
        "check/pass/service:web",
        "service/maintenance/web?enable=true",
        "service/deregister/web",
    ] {
        consul.agent(path, json!({})).await;
    }

    consul.call("PUT", "kv/a", "1").await.assert_refused(500, "space");
    consul
        .txn([op("delete", "b"), set("a", "1")])
        .await
        .assert_refused(500, "space");
    assert_eq!(consul.get("kv/a?raw").await.body, "0");
    assert_eq!(consul.get("kv/b").await.status, 200);

    assert!(consul.delete("kv/a").await && consul.delete("kv/tree/?recurse").await);
    assert_eq!(consul.txn([op("delete", "b")]).await.status, 200);
    assert_eq!(
        consul
            .call("PUT", &format!("session/renew/{session}"), "")
            .await
            .status,
        200
    );
    consul.destroy(&session).await;
    assert_eq!(consul.get("kv/?keys").await.json(), json!(["lock"]));
    assert!(consul.entry("lock").await.get("Session").is_none());
}

#[tokio::test]
async fn large_requests_queue_for_memory_and_a_list_that_cannot_fit_is_refused() {
    // About 10 MiB are for responses.
    const VALUES: u8 = 32;
    let (one, consul) = start_small(NEVER).await;
    let write = async |n: u8| consul.put(&format!("kv/big/{n:02}"), vec![n; MAX_VALUE]).await;
    assert!(
        join_all((0..VALUES).map(write))
            .await
            .into_iter()
            .all(|done| done)
    );
    let read = async |n: u8| consul.get(&format!("kv/big/{n:02}?raw")).await.body == vec![n; MAX_VALUE];
    assert!(join_all((0..VALUES).map(read)).await.into_iter().all(|same| same));

    // Together, these lists need more memory than there is, so they take turns.
    for list in join_all((0..8).map(|_| consul.get("kv/big/3?recurse"))).await {
        let entries = list.json();
        assert!((0..2).all(|n| entries[usize::from(n)]["Value"] == base64(vec![30 + n; MAX_VALUE])));
    }
    consul.get("kv/big/?recurse").await.assert_refused(500, "memory");
    assert_eq!(
        consul.get("kv/big/?keys").await.json().as_array().unwrap().len(),
        usize::from(VALUES)
    );
    assert!(consul.delete("kv/big/?recurse").await);
    all_released(&one).await;
}

#[tokio::test]
async fn a_client_that_stalls_in_its_request_is_disconnected_when_its_memory_is_needed() {
    let (one, consul) = start_small(Duration::from_millis(200)).await;
    let writer = || {
        let consul = consul.clone();
        let head = format!(
            "PUT /v1/kv/a HTTP/1.1\r\nhost: a\r\ncontent-length: {MAX_VALUE}\r\n\r\n{:10000}",
            ""
        );
        async move { send_raw(&consul, head.as_bytes()).await }
    };
    drop(stall_until_one_is_ended(&one, writer).await);
    all_released(&one).await;
    assert_eq!(revision(&one).await, 1);
}

#[tokio::test]
async fn blocked_queries_keep_no_memory_for_their_bodies() {
    let (one, consul) = start_small(NEVER).await;
    let query =
        |consul: Client| async move { consul.call("GET", "kv/a?index=1000", vec![0; MAX_VALUE]).await };
    let _queries: Vec<_> = (0..4).map(|_| tokio::spawn(query(consul.clone()))).collect();
    until_blocked(&one.server, 4).await;
    all_released(&one).await;
    until_blocked(&one.server, 4).await;
}

#[tokio::test]
async fn a_write_waits_for_the_memory_of_its_reads_without_blocking_others() {
    // The large lane has 24 MiB. A transaction needs 16 of them to begin, and 10 for its response.
    let (one, consul) = start_with(|config| {
        (config.member.memory_limit, config.member.stall_timeout) =
            (Some(MemoryLimit::new(320 << 20).unwrap()), NEVER);
    })
    .await;
    for n in 0..15 {
        assert!(consul.put(&format!("kv/big/{n:02}"), vec![n; MAX_VALUE]).await);
    }
    let txn = |key: &str| [set(key, "v"), op("get-tree", "big/")];
    // The sockets cannot take this response, so it keeps its memory.
    let body = json!(txn("first").map(|op| json!({ "KV": op }))).to_string();
    let request = format!(
        "PUT /v1/txn HTTP/1.1\r\nhost: a\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(4096).unwrap();
    let mut unread = socket.connect(consul.address).await.unwrap();
    unread.write_all(request.as_bytes()).await.unwrap();
    let mut status = [0; 12];
    in_time(unread.read_exact(&mut status)).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");

    let others = async {
        metric_when(&one, "quorate_memory_pool_waiting", |waiting| waiting > 0).await;
        assert_eq!(consul.get("kv/big/1?recurse").await.keys().len(), 5);
        assert_eq!(consul.get("kv/second").await.status, 404);
        assert_eq!(
            consul
                .txn([set("small", "v"), op("get-tree", "small")])
                .await
                .status,
            200
        );
        drop(unread);
    };
    let (second, ()) = tokio::join!(consul.txn(txn("second")), others);
    assert_eq!(second.json()["Results"].as_array().unwrap().len(), 16);
    all_released(&one).await;
}
