//! Sessions and locks on one member: what a session's end does to its keys, lock-delay, expiry and a restart.

use std::time::{Duration, Instant};

use quorate_base::NodeId;
use serde_json::{Value, json};

use super::client::{Client, base64};
use super::{start, start_all, until_blocked};
use crate::support::{Scratch, configure, get, members, ok};
use crate::zookeeper::eventually;

/// The holder and the lock index of a key.
async fn lock(consul: &Client, key: &str) -> Value {
    let entry = consul.entry(key).await;
    json!([entry["Session"], entry["LockIndex"]])
}

#[tokio::test]
async fn a_lock_has_one_holder_and_a_release_causes_no_delay() {
    let (_one, consul) = start().await;
    let (ann, bob) = (
        consul.session(json!({"LockDelay": "60s"})).await,
        consul.session(json!({})).await,
    );
    assert!(consul.acquire("lock", &ann).await && consul.acquire("lock", &ann).await);
    assert!(!consul.acquire("lock", &bob).await);
    assert!(!consul.put(&format!("kv/lock?release={bob}"), "").await);
    assert_eq!(lock(&consul, "lock").await, json!([ann, 1]));

    assert!(consul.put(&format!("kv/lock?release={ann}"), "").await);
    assert_eq!(lock(&consul, "lock").await, json!([null, 1]));
    assert!(consul.acquire("lock", &bob).await);
    // The former holder's end leaves the key alone.
    consul.destroy(&ann).await;
    assert_eq!(lock(&consul, "lock").await, json!([bob, 2]));

    let refused = consul.call("PUT", &format!("kv/other?acquire={ann}"), "").await;
    assert!(
        refused.status == 500 && refused.text().starts_with("invalid session"),
        "{refused:?}"
    );
    assert_eq!(
        consul
            .call("PUT", &format!("session/renew/{ann}"), "")
            .await
            .status,
        404
    );
    assert_eq!(consul.get(&format!("session/info/{ann}")).await.json(), json!([]));
    assert_eq!(consul.get("session/node/n7").await.json()[0]["ID"], bob);
}

#[tokio::test]
async fn the_end_of_a_session_releases_or_deletes_its_keys_and_wakes_queries() {
    let (one, consul) = start().await;
    let next = consul.session(json!({})).await;
    for behavior in ["release", "delete"] {
        let session = consul
            .session(json!({"Behavior": behavior, "LockDelay": "0s"}))
            .await;
        assert!(
            consul
                .put(&format!("kv/{behavior}?acquire={session}&flags=7"), "value")
                .await
        );
        let (key, _) = consul.block(&format!("kv/{behavior}")).await;
        let (info, _) = consul.block(&format!("session/info/{session}")).await;
        until_blocked(&one.server, 2).await;
        consul.destroy(&session).await;

        assert_eq!(info.await.unwrap().json(), json!([]));
        let key = key.await.unwrap();
        if behavior == "delete" {
            assert_eq!(key.status, 404);
        } else {
            let entry = &key.json()[0];
            let kept = ["Session", "Value", "Flags", "LockIndex"].map(|field| entry[field].clone());
            assert_eq!(json!(kept), json!([null, base64("value"), 7, 1]));
        }
        assert!(consul.acquire(behavior, &next).await);
    }
}

#[tokio::test]
async fn lock_delay_lasts_as_long_as_the_holder_asked() {
    let (_one, consul) = start().await;
    let next = consul.session(json!({})).await;
    // Returns a time before the session's end.
    let abandon = async |key: &str, delay: Duration| {
        let fields = json!({"LockDelay": format!("{}ms", delay.as_millis()), "Behavior": "delete"});
        let session = consul.session(fields).await;
        assert!(consul.acquire(key, &session).await);
        let before = Instant::now();
        consul.destroy(&session).await;
        before
    };
    let long = Duration::from_secs(60);
    let abandoned = abandon("long", long).await;
    for (key, delay) in [("shortest", 1), ("short", 300)] {
        let delay = Duration::from_millis(delay);
        let abandoned = abandon(key, delay).await;
        eventually(async || consul.acquire(key, &next).await).await;
        assert!(abandoned.elapsed() >= delay);
    }
    // Only locking is delayed.
    assert!(consul.put("kv/long", "written").await);
    assert!(!consul.acquire("long", &next).await || abandoned.elapsed() >= long);
}

#[tokio::test]
async fn a_session_has_a_lease_of_twice_its_ttl() {
    let (one, consul) = start().await;
    let session = consul.session(json!({"TTL": "1000s"})).await;
    let renewed = consul
        .call("PUT", &format!("session/renew/{session}"), "")
        .await
        .json();
    assert_eq!(renewed[0]["TTL"], "1000s");

    let row = get(&format!("__quorate/consul/session/{session}"));
    let id = ok(one.kv().range(row)).await.kvs[0].lease;
    let lease = one
        .server
        .node()
        .read(move |machine| machine.kv().lease(id))
        .await;
    assert_eq!(lease.unwrap().unwrap().expect("a lease").ttl, 2000);
}

/// The shortest session lasts 20 seconds, which this test spends idle.
#[tokio::test]
async fn expiry_releases_locks_and_starts_the_lock_delay() {
    let (_one, consul) = start().await;
    let (next, before) = (consul.session(json!({})).await, Instant::now());
    let session = consul.session(json!({"TTL": "10s", "LockDelay": "1s"})).await;
    assert!(consul.acquire("lock", &session).await);
    consul.block("kv/lock").await.0.await.unwrap();
    assert!(before.elapsed() >= Duration::from_secs(20));
    assert_eq!(lock(&consul, "lock").await, json!([null, 1]));
    assert_eq!(
        consul.get(&format!("session/info/{session}")).await.json(),
        json!([])
    );
    eventually(async || consul.acquire("lock", &next).await).await;
    assert!(before.elapsed() >= Duration::from_secs(21));
}

#[tokio::test]
async fn keys_sessions_and_lock_delays_survive_a_restart() {
    let scratch = Scratch::new();
    let start = async || {
        let config = configure(NodeId(7), 77, members(&[(7, 0)]), scratch.0.join("data"));
        let server = start_all(vec![config]).await.remove(0);
        (Client::of(&server), server)
    };
    let state = async |consul: &Client| {
        let (keys, sessions) = (consul.get("kv/?recurse").await, consul.get("session/list").await);
        (keys.json(), keys.index(), sessions.json())
    };
    let (consul, server) = start().await;
    let holder = consul
        .session(json!({"TTL": "1h", "Name": "holder", "Behavior": "delete"}))
        .await;
    let gone = consul.session(json!({"LockDelay": "1s"})).await;
    assert!(consul.put("kv/plain?flags=3", "value").await);
    assert!(consul.acquire("held", &holder).await && consul.acquire("delayed", &gone).await);
    let abandoned = Instant::now();
    consul.destroy(&gone).await;
    let before = state(&consul).await;
    server.shutdown().await.unwrap();

    let (consul, _server) = start().await;
    assert_eq!(state(&consul).await, before);
    eventually(async || consul.acquire("delayed", &holder).await).await;
    assert!(abandoned.elapsed() >= Duration::from_secs(1));
    consul.destroy(&holder).await;
    assert_eq!(consul.get("kv/?keys").await.json(), json!(["plain"]));
}
