//! Blocking queries on one member: what wakes them, what does not, and how else they end.

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::client::{MAX_VALUE, base64, set};
use super::{start, until_blocked};
use crate::support::{compact_to, http_with, in_time, ok, put};

#[tokio::test]
async fn creation_change_and_deletion_wake_queries_for_the_key_and_its_prefix() {
    let (one, consul) = start().await;
    for change in ["create", "change", "delete", "create again", "delete tree"] {
        let mut queries = Vec::new();
        for path in ["kv/app/a", "kv/app/?recurse", "kv/app/?keys"] {
            queries.push(consul.block(path).await);
        }
        until_blocked(&one.server, 3).await;
        let (done, status) = match change {
            "delete" => (consul.delete("kv/app/a").await, 404),
            "delete tree" => (consul.delete("kv/?recurse").await, 404),
            value => (consul.put("kv/app/a", value).await, 200),
        };
        assert!(done);
        let mut replies = Vec::new();
        for (query, index) in queries {
            let reply = query.await.unwrap();
            assert!(
                reply.status == status && reply.index() > index,
                "{change}: {reply:?}"
            );
            replies.push(reply);
        }
        if status == 200 {
            assert_eq!(replies[0].json()[0]["Value"], base64(change));
            assert_eq!(replies[1].json(), replies[0].json());
        }
    }
}

#[tokio::test]
async fn a_query_wakes_only_for_its_own_keys() {
    const KEYS: usize = 50;
    let (one, consul) = start().await;
    let key = |n: usize| format!("k/{n}");
    assert_eq!(
        consul.txn((0..KEYS).map(|n| set(&key(n), "old"))).await.status,
        200
    );
    let mut queries = Vec::new();
    for n in 0..KEYS {
        queries.push(consul.block(&format!("kv/{}?raw", key(n))).await.0);
    }
    let (missing, _) = consul.block("kv/k?raw").await;
    let (prefix, _) = consul.block("kv/l/?keys").await;
    until_blocked(&one.server, KEYS + 2).await;

    // An early return would show the old state.
    ok(one.kv().put(put("k/0", "etcd's key"))).await;
    assert!(consul.put("kv/k/0", "old").await && consul.put("kv/l", "").await);
    consul.session(json!({})).await;
    for (n, query) in queries.into_iter().enumerate() {
        assert!(consul.put(&format!("kv/{}", key(n)), "new").await);
        assert_eq!(query.await.unwrap().body, "new", "{n}");
    }
    assert!(consul.put("kv/k", "new").await && consul.put("kv/l/1", "").await);
    assert_eq!(missing.await.unwrap().body, "new");
    assert_eq!(prefix.await.unwrap().json(), json!(["l/1"]));
}

#[tokio::test]
async fn an_old_index_returns_at_once_and_a_current_or_future_one_when_time_runs_out() {
    let (one, consul) = start().await;
    assert!(consul.put("kv/a", "1").await);
    let index = consul.get("kv/a").await.index();
    for old in [0, index - 1] {
        assert_eq!(consul.block_at("kv/a", old).await.unwrap().index(), index);
    }
    for given in [index, u64::MAX] {
        assert_eq!(
            consul.get(&format!("kv/a?index={given}&wait=20ms")).await.index(),
            index
        );
    }
    let future = consul.block_at("kv/a?raw", index + 1);
    until_blocked(&one.server, 1).await;
    assert!(consul.put("kv/a", "2").await && consul.put("kv/a", "3").await);
    assert_eq!(future.await.unwrap().body, "3");
}

#[tokio::test]
async fn compaction_hides_no_deletion_and_lowers_no_index() {
    let (one, consul) = start().await;
    assert!(consul.put("kv/p/kept", "").await && consul.put("kv/p/gone", "").await);
    let seen = consul.get("kv/p/?recurse").await.index();
    let (kept, _) = consul.block("kv/p/kept?raw").await;
    assert!(consul.delete("kv/p/gone").await);
    let deleted = consul.get("kv/p/?recurse").await.index();
    until_blocked(&one.server, 1).await;
    let latest = ok(one.kv().put(put("other", ""))).await.header.unwrap().revision;
    ok(one.kv().compact(compact_to(latest))).await;

    let list = consul.block_at("kv/p/?recurse", seen).await.unwrap();
    assert!(list.keys() == ["p/kept"] && list.index() >= deleted);
    let gone = consul.block_at("kv/p/gone", seen).await.unwrap();
    assert!(gone.status == 404 && gone.index() >= deleted);

    // The key's index is now older than the history, and queries from it must still wait.
    let (late, _) = consul.block("kv/p/kept?raw").await;
    until_blocked(&one.server, 2).await;
    assert!(consul.put("kv/p/kept", "new").await);
    for query in [kept, late] {
        assert_eq!(query.await.unwrap().body, "new");
    }
}

#[tokio::test]
async fn a_query_ends_with_its_connection() {
    let (one, consul) = start().await;
    let queries = ["kv/a", "kv/a?recurse", "session/list"].map(|path| consul.block_at(path, 1000));
    until_blocked(&one.server, 3).await;
    for (left, query) in (0..3).rev().zip(queries) {
        query.abort();
        until_blocked(&one.server, left).await;
    }
}

#[tokio::test]
async fn shutdown_answers_blocked_queries() {
    let (one, consul) = start().await;
    assert!(consul.put("kv/a", "1").await);
    let (query, index) = consul.block("kv/a").await;
    until_blocked(&one.server, 1).await;
    in_time(one.server.shutdown()).await.unwrap();
    // Clients repeat the query after either answer.
    let reply = query.await.unwrap();
    assert!(
        reply.status == 500 || (reply.status, reply.index()) == (200, index),
        "{reply:?}"
    );
}

#[tokio::test]
async fn a_blocked_query_keeps_its_place_among_pipelined_requests() {
    let (one, consul) = start().await;
    let large = "v".repeat(MAX_VALUE);
    assert!(consul.put("kv/large", &large).await && consul.put("kv/a", "old").await);
    let index = consul.get("kv/a").await.index();
    let get =
        |path: &str, headers| format!("GET /v1/kv/{path}&raw HTTP/1.1\r\nhost: localhost\r\n{headers}\r\n");
    let blocked = format!("a?index={index}");
    let requests = [
        get("large?index=1", "").repeat(20),
        get(&blocked, ""),
        get("large?stale", ""),
        get(&blocked, "Connection: Close\r\n"),
    ];
    let mut stream = TcpStream::connect(consul.address).await.unwrap();
    stream.write_all(requests.concat().as_bytes()).await.unwrap();
    let mut received = vec![0; 20 * MAX_VALUE];
    in_time(stream.read_exact(&mut received)).await.unwrap();
    until_blocked(&one.server, 1).await;
    assert!(consul.put("kv/a", "new").await);
    in_time(stream.read_to_end(&mut received)).await.unwrap();
    let received = String::from_utf8(received).unwrap();
    let responses = received.split("HTTP/1.1 200 OK").skip(1);
    let bodies = responses.map(|response| response.split_once("\r\n\r\n").unwrap().1);
    assert!(bodies.eq([&*large; 20].into_iter().chain(["new", &large, "new"])));
}

#[tokio::test]
async fn top_names_a_client_with_many_queries_and_one_change_answers_all() {
    const QUERIES: usize = 150;
    let (one, consul) = start().await;
    assert!(consul.put("kv/a", "old").await);
    let index = consul.get("kv/a").await.index();
    let queries = [(); QUERIES].map(|()| consul.block_at("kv/a?raw", index));
    until_blocked(&one.server, QUERIES).await;
    let memory = async || {
        let (_, top) = http_with(one.address, "accept: */*", "/admin/v1/top", "{}").await;
        serde_json::from_str::<Value>(&top).unwrap()["memory"].take()
    };
    let client = &memory().await[0];
    assert_eq!(client["client"], "127.0.0.1");
    let each = client["bytes"].as_u64().unwrap() / client["connections"].as_u64().unwrap();
    assert!(each < 10 << 10, "the connections are parked: {client}");
    assert!(consul.put("kv/a", "new").await);
    for query in queries {
        assert_eq!(query.await.unwrap().body, "new");
    }
    crate::zookeeper::eventually(async || memory().await == json!([])).await;
}
