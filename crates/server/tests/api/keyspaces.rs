//! The three keyspaces side by side: retention, undo, locks, and the limits that an operator can change.

use std::time::Duration;

use bytes::Buf;
use quorate_server::ServerConfig;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;

use crate::consul::client::{Client as Consul, base64};
use crate::consul::until_blocked;
use crate::support::{One, at_revision, compact_to, get, ok, post, put, status_when};
use crate::zookeeper::client::*;
use crate::zookeeper::{address, eventually};

async fn start(adjust: impl FnOnce(&mut ServerConfig)) -> (One, Client, Consul) {
    let one = One::start_with(|config| {
        crate::zookeeper::enable(config);
        crate::consul::enable(config);
        adjust(config);
    })
    .await;
    status_when(&one.server, |now| {
        now.membership.level >= quorate_kv::keyspace::FEATURE_LEVEL
    })
    .await;
    let (tree, consul) = (
        Client::connect(address(&one.server)).await,
        Consul::of(&one.server),
    );
    (one, tree, consul)
}

async fn admin(one: &One, call: &str, request: Value) -> Value {
    let (_, text) = post(one.address, &format!("/admin/v1/{call}"), &request.to_string()).await;
    let mut last: Value =
        serde_json::from_str(text.lines().rfind(|line| line.starts_with('{')).unwrap()).unwrap();
    assert!(last["error"].is_null(), "{text}");
    last.get_mut("result").map(Value::take).unwrap_or(last)
}

/// Returns the numbers of objects created, updated, deleted and left to their sessions.
async fn revert(one: &One, prefix: &str, to: i64) -> Value {
    let mut request = json!({"prefix": base64(prefix), "to_revision": to});
    request["preview_revision"] =
        admin(one, "revert/preview", request.clone()).await["preview_revision"].take();
    let done = admin(one, "revert/apply", request.clone()).await;
    let again = admin(one, "revert/apply", request).await;
    assert_eq!(
        [
            &done["conflicts"]["count"],
            &again["conflicts"]["count"],
            &again["transactions"]
        ],
        [0; 3]
    );
    json!([
        done["created"],
        done["updated"],
        done["deleted"],
        done["leased"]["count"]
    ])
}

fn delete(path: &str) -> Record {
    Record::request(2).string(path).int(-1)
}

#[tokio::test]
async fn a_deleted_subtree_comes_back_without_its_ephemeral_nodes_and_nothing_goes_back() {
    let (one, mut tree, _) = start(|_| {}).await;
    for (path, flags) in [
        ("/a", PERSISTENT),
        ("/a/q", PERSISTENT),
        ("/a/q/n", SEQUENTIAL),
        ("/a/q/e", EPHEMERAL),
    ] {
        tree.ok(create(path, "old", flags)).await;
    }
    let target = tree.ok(create("/a/q2", "", PERSISTENT)).await.zxid;
    tree.ok(create("/a/q/n", "", SEQUENTIAL)).await;
    for _ in 0..3 {
        tree.ok(set_data("/a/q", "new")).await;
    }
    for path in [
        "/a/q/n0000000000",
        "/a/q/n0000000002",
        "/a/q/e",
        "/a/q",
        "/a/q2",
        "/a",
    ] {
        tree.ok(delete(path)).await;
    }
    let latest = tree.call(exists("/a/q", true)).await.zxid;
    ok(one.kv().compact(compact_to(latest))).await;

    assert_eq!(
        revert(&one, "__quorate/zk/data/a/q", target).await,
        json!([3, 0, 0, 1])
    );
    assert_eq!(tree.notification().await, (1, "/a/q".to_owned()));
    assert_eq!(tree.ok(get_children("/a")).await.strings(), ["q"]);
    assert_eq!(tree.ok(get_children("/a/q")).await.strings(), ["n0000000000"]);
    let mut reply = tree.ok(get_data("/a/q", false)).await;
    assert_eq!(
        (reply.string(), reply.body.slice(32..).get_i32()),
        ("old".to_owned(), 4)
    );
    assert_eq!(
        tree.ok(create("/a/q/n", "", SEQUENTIAL)).await.string(),
        "/a/q/n0000000004"
    );
}

#[tokio::test]
async fn a_revert_in_several_batches_deletes_children_first_and_keeps_the_parents_of_a_lock() {
    let (one, mut tree, _) = start(|_| {}).await;
    let target = tree.ok(sync()).await.zxid;
    for path in ["/a", "/a-b", "/a-b/c", "/held", "/held/in"] {
        tree.ok(create(path, "", PERSISTENT)).await;
    }
    tree.send((0..1200).map(|_| create("/a/", "", SEQUENTIAL))).await;
    for _ in 0..1200 {
        assert_eq!(tree.receive().await.unwrap().error, 0);
    }
    tree.ok(create("/held/in/lock", "", EPHEMERAL)).await;
    assert!(
        word(address(&one.server), "srvr")
            .await
            .ends_with("Node count: 1210\n")
    );
    assert_eq!(
        revert(&one, "__quorate/zk/data/", target).await,
        json!([0, 0, 1203, 3])
    );
    assert!(
        word(address(&one.server), "srvr")
            .await
            .ends_with("Node count: 7\n")
    );
}

#[tokio::test]
async fn a_consul_prefix_comes_back_with_its_flags_but_without_locks() {
    let (one, _, consul) = start(|_| {}).await;
    assert!(
        consul.put("kv/app/a?flags=7", "1").await
            && consul.acquire("app/lock", &consul.session(json!({})).await).await
    );
    let target = consul.get("kv/app/?recurse").await.index();
    consul.delete("kv/app/?recurse").await;
    let (query, index) = consul.block("kv/app/?recurse").await;
    assert_eq!(
        revert(&one, "__quorate/consul/kv/app/", target as i64).await,
        json!([1, 0, 0, 1])
    );
    let reply = query.await.unwrap();
    assert!(
        reply.index() > index && reply.keys() == ["app/a"] && reply.json()[0]["Flags"] == 7,
        "{}",
        reply.text()
    );
}

#[tokio::test]
async fn old_nodes_give_way_to_the_quota_and_etcds_history_stays() {
    let (one, mut tree, _) = start(|config| config.member.quota = Some(128 << 20)).await;
    let first = ok(one.kv().put(put("key", "1"))).await.header.unwrap().revision;
    ok(one.kv().put(put("key", "2"))).await;
    tree.ok(create("/a", "", PERSISTENT)).await;
    for _ in 0..400 {
        tree.ok(set_data("/a", vec![1; 500_000])).await;
    }
    ok(one.kv().put(put("key", "3"))).await;
    assert_eq!(
        ok(one.kv().range(at_revision(first, get("key")))).await.kvs[0].value,
        "1"
    );
}

#[tokio::test]
async fn a_prefix_keeps_the_index_of_its_last_deletion_after_the_retention() {
    let (one, _, consul) = start(|config| config.member.consul_retention = Duration::from_millis(100)).await;
    assert!(
        consul.put("kv/app/a", "").await
            && consul.put("kv/app/b", "").await
            && consul.delete("kv/app/b").await
    );
    let index = consul.get("kv/app/?recurse").await.index();
    consul.put("kv/other", "").await;
    eventually(async || {
        one.kv()
            .range(at_revision(index as i64, get("__quorate/consul/kv/other")))
            .await
            .is_err()
    })
    .await;
    assert_eq!(consul.get("kv/app/?recurse").await.index(), index);
}

#[tokio::test]
async fn each_keyspace_has_its_own_retention() {
    const KEYS: [&str; 3] = ["__quorate/zk/data/a", "__quorate/consul/kv/a", "a"];
    for short in [0, 1] {
        let mut retentions = [Duration::from_secs(86_400); 2];
        retentions[short] = Duration::from_millis(50);
        let set = |config: &mut ServerConfig| {
            [config.member.zookeeper_retention, config.member.consul_retention] = retentions;
        };
        let (one, mut tree, consul) = start(set).await;
        tree.ok(create("/a", "", PERSISTENT)).await;
        let mut count = 0;
        let mut write_all = async || {
            // Consul ignores a write that changes nothing.
            count += 1;
            tree.ok(set_data("/a", "")).await;
            assert!(consul.put(&format!("kv/a?flags={count}"), "").await);
            ok(one.kv().put(put("a", ""))).await.header.unwrap().revision
        };
        let is_kept = async |key, revision| one.kv().range(at_revision(revision, get(key))).await.is_ok();
        let first = write_all().await;
        // The keyspaces are compacted in turn, so each has had its turn when one is compacted again.
        for _ in 0..3 {
            let revision = write_all().await;
            eventually(async || {
                write_all().await;
                !is_kept(KEYS[short], revision).await
            })
            .await;
        }
        for key in KEYS {
            assert_eq!(
                is_kept(key, first).await,
                key != KEYS[short],
                "{key} with {retentions:?}"
            );
        }
    }
}

#[tokio::test]
async fn locks_have_their_holders_and_waiters_and_an_operator_can_end_them() {
    let (one, mut holder, consul) = start(|_| {}).await;
    let mut waiter = Client::connect(address(&one.server)).await;
    holder.ok(create("/job", "", PERSISTENT)).await;
    holder
        .ok(create("/job/z-", "first", EPHEMERAL | SEQUENTIAL))
        .await;
    waiter
        .ok(create("/job/a-", "second", EPHEMERAL | SEQUENTIAL))
        .await;
    assert!(consul.acquire("job", &consul.session(json!({})).await).await);
    let _queries = [consul.block("kv/job").await, consul.block("kv/job").await];
    until_blocked(&one.server, 2).await;
    let found = admin(&one, "locks", json!({})).await;
    for (at, name) in ["__quorate/zk/data/job", "__quorate/consul/kv/job"]
        .into_iter()
        .enumerate()
    {
        let lock = &found["locks"][at];
        let shown = json!([
            lock["name"],
            lock["holder"]["owner"]["client"],
            lock["waiter_count"]
        ]);
        assert_eq!(shown, json!([base64(name), "127.0.0.1", 1]));
        admin(
            &one,
            "keyspaces/end-session",
            json!({"lease": lock["holder"]["lease"]}),
        )
        .await;
    }
    assert!(holder.receive().await.is_none());
    let found = admin(&one, "locks", json!({})).await;
    assert_eq!(
        json!([found["locks"][0]["holder"]["value"], found["locks"][1]]),
        json!([base64("second"), null])
    );
}

#[tokio::test]
async fn requests_that_arrive_with_the_end_of_the_input_are_served() {
    let (one, mut observer, consul) = start(|_| {}).await;
    let mut leaving = Client::connect(address(&one.server)).await;
    leaving.ok(create("/lock", "", EPHEMERAL)).await;
    observer.ok(exists("/lock", true)).await;
    leaving
        .send([sync(), sync(), create("/last", "", PERSISTENT), close_session()])
        .await;
    drop(leaving);
    assert_eq!(observer.notification().await.0, DELETED);
    observer.ok(exists("/last", false)).await;

    let mut stream = dial(consul.address).await;
    stream
        .write_all(b"PUT /v1/kv/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\n1")
        .await
        .unwrap();
    stream.shutdown().await.unwrap();
    assert!(read_until_closed(stream).await.starts_with(b"HTTP/1.1 200"));
}

#[tokio::test]
async fn a_raised_request_limit_applies_to_both_protocols() {
    let (_one, mut tree, consul) = start(|config| config.node.max_proposal = 10 << 20).await;
    let value = vec![7; 5 << 20];
    tree.ok(create("/a", &value, PERSISTENT)).await;
    assert!(tree.ok(get_data("/a", false)).await.buffer() == value);
    assert!(consul.put("kv/a", &value).await && consul.get("kv/a?raw").await.body == value);
    consul
        .with("x-consul-namespace", "staging")
        .get("kv/a")
        .await
        .assert_refused(400, "Namespaces");
}

#[tokio::test]
async fn only_a_verified_identity_passes_when_authentication_is_required() {
    let require = |config: &mut ServerConfig| {
        config.zookeeper.credentials.are_required = quorate_zookeeper::Required::Always;
        config.zookeeper.credentials.super_digest = Some("super:D/InIHSb7yEEbrWz8b9l71RjZJU=".into());
    };
    let (one, mut anonymous, _) = start(require).await;
    assert_eq!(anonymous.call(get_children("/")).await.error, -124);
    assert!(anonymous.receive().await.is_none());
    for (login, error) in [("anybody:test", -124), ("super:test", 0)] {
        let mut client = Client::connect(address(&one.server)).await;
        client
            .ok(Record::request(100).int(0).string("digest").string(login))
            .await;
        assert_eq!(client.call(create("/a", "", EPHEMERAL)).await.error, error);
        let dump = word(address(&one.server), "dump").await;
        assert!(dump.starts_with("dump is not executed"), "{dump}");
    }
}
