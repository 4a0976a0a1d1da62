//! Tokens with authentication on. `ann` may read and write the keys that begin with `a`.

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use serde_json::{Value, json};

use super::client::{Client, base64, op, set};
use super::{start_with, until_blocked};
use crate::auth::{revoke, set_up, token, with};
use crate::support::{One, http_with, in_time, ok};
use crate::zookeeper::eventually;

/// A server with the keys `a/1`, `a/2` and `b/1`, and a client without a token.
async fn start() -> (One, Client) {
    let (one, consul) = start_with(|config| config.member.auth.bcrypt_cost = 4).await;
    // Tokens are ignored while authentication is off.
    let keys = ["a/1", "a/2", "b/1"].map(|key| set(key, "old"));
    assert_eq!(
        consul.with("x-consul-token", "anything").txn(keys).await.status,
        200
    );
    set_up(&one.channel).await;
    (one, consul)
}

fn user(consul: &Client, name: &str) -> Client {
    consul.with("x-consul-token", &format!("{name}:{name}'s password"))
}

#[tokio::test]
async fn a_token_is_a_name_and_a_password() {
    let (_one, consul) = start().await;
    assert_eq!(user(&consul, "ann").get("kv/a/1").await.status, 200);
    let bearer = consul.with("authorization", "Bearer ann:ann's password");
    assert_eq!(bearer.get("kv/a/1").await.status, 200);
    assert_eq!(
        consul.get("kv/a/1?token=ann%3Aann%27s+password").await.status,
        200
    );

    // Each wrong password is answered after a pause, so there are few of them.
    for wrong in ["ann", "ann:root's password", "nobody:x"] {
        let reply = consul
            .with("x-consul-token", wrong)
            .call("PUT", "kv/a/1", "")
            .await;
        assert_eq!(reply.status, 403, "{wrong}");
    }
    for (method, path) in [
        ("GET", "kv/a/1"),
        ("GET", "kv/?recurse"),
        ("PUT", "kv/a/1"),
        ("DELETE", "kv/a/1"),
        ("PUT", "session/create"),
        ("GET", "session/list"),
    ] {
        assert_eq!(consul.call(method, path, "").await.status, 403, "{method} {path}");
    }
    assert_eq!(consul.get("status/leader").await.status, 200);
    assert_eq!(user(&consul, "root").get("kv/a/1?raw").await.body, "old");
}

#[tokio::test]
async fn roles_refuse_keys_and_filter_lists() {
    let (_one, consul) = start().await;
    let (ann, root) = (user(&consul, "ann"), user(&consul, "root"));
    let before = root.get("kv/?recurse").await;
    assert_eq!(before.keys(), ["a/1", "a/2", "b/1"]);
    assert_eq!(ann.get("kv/?recurse").await.keys(), ["a/1", "a/2"]);
    assert_eq!(ann.get("kv/?keys&separator=/").await.json(), json!(["a/"]));
    for (method, path) in [
        ("GET", "kv/b/1"),
        ("GET", "kv/b/missing"),
        ("PUT", "kv/b/1"),
        ("DELETE", "kv/b/1"),
        ("DELETE", "kv/?recurse"),
    ] {
        assert_eq!(ann.call(method, path, "").await.status, 403, "{method} {path}");
    }
    for other in [
        set("b/1", "new"),
        op("get", "b/1"),
        op("check-not-exists", "b/2"),
        op("delete-tree", ""),
    ] {
        assert_eq!(ann.txn([set("a/1", "new"), other]).await.status, 403);
    }
    assert_eq!(root.get("kv/?recurse").await.body, before.body);
    assert!(ann.put("kv/a/3", "new").await && ann.delete("kv/a/?recurse").await);
    assert_eq!(root.get("kv/?keys").await.json(), json!(["b/1"]));
}

#[tokio::test]
async fn a_session_needs_permission_for_all_of_its_keys() {
    let (_one, consul) = start().await;
    let (ann, root) = (user(&consul, "ann"), user(&consul, "root"));
    let others = root.session(json!({})).await;
    let renew = async |id| ann.call("PUT", &format!("session/renew/{id}"), "").await.status;
    assert_eq!(renew(others.clone()).await, 403);
    assert!(root.acquire("a/1", &others).await);
    assert_eq!(renew(others.clone()).await, 200);
    let own = ann.session(json!({})).await;
    assert!(root.acquire("z/1", &others).await && root.acquire("z/2", &own).await);
    assert_eq!(renew(own).await, 200, "its creator keeps it");
    for path in [
        format!("session/renew/{others}"),
        format!("session/destroy/{others}"),
        format!("kv/a/2?acquire={others}"),
    ] {
        assert_eq!(ann.call("PUT", &path, "").await.status, 403, "{path}");
    }
    let lock = json!({"Verb": "lock", "Key": "a/2", "Session": others});
    assert_eq!(ann.txn([lock]).await.status, 403);
    assert_eq!(ann.entry("a/1").await["Session"], others);
    assert_eq!(ann.get("kv/a/2?raw").await.body, "old");

    for client in [&ann, &root] {
        let own = ann.session(json!({"TTL": "1h", "LockDelay": "0s"})).await;
        assert!(client.acquire("a/2", &own).await);
        assert_eq!(
            client
                .call("PUT", &format!("session/renew/{own}"), "")
                .await
                .status,
            200
        );
        client.destroy(&own).await;
        assert!(ann.entry("a/2").await.get("Session").is_none());
    }
}

#[tokio::test]
async fn a_changed_password_ends_the_old_token() {
    let (one, consul) = start().await;
    let old = user(&consul, "ann");
    let (query, _) = old.block("kv/a/1").await;
    until_blocked(&one.server, 1).await;
    let change = pb::AuthUserChangePasswordRequest {
        name: "ann".to_owned(),
        password: "with:colon".to_owned(),
        ..Default::default()
    };
    let root = token(&one.channel, "root").await;
    ok(AuthClient::new(one.channel.clone()).user_change_password(with(&root, change))).await;

    assert_eq!(old.get("kv/a/1").await.status, 403);
    assert_eq!(old.call("PUT", "kv/a/1", "stolen").await.status, 403);
    assert!(
        consul
            .with("x-consul-token", "ann:with:colon")
            .put("kv/a/1", "secret")
            .await
    );
    assert_eq!(query.await.unwrap().status, 403);
}

#[tokio::test]
async fn a_blocked_query_shows_nothing_after_its_permission_is_revoked() {
    let (one, consul) = start().await;
    let ann = user(&consul, "ann");
    let ((key, _), (list, _)) = (ann.block("kv/a/1").await, ann.block("kv/a/?recurse").await);
    until_blocked(&one.server, 2).await;
    let root = token(&one.channel, "root").await;
    ok(AuthClient::new(one.channel.clone()).role_revoke_permission(with(&root, revoke()))).await;
    assert!(user(&consul, "root").put("kv/a/1", "secret").await);
    assert_eq!(key.await.unwrap().status, 403);
    assert_eq!(list.await.unwrap().status, 404);
}

async fn admin(one: &One, call: &str, request: Value) -> Value {
    let header = format!("authorization: {}", token(&one.channel, "root").await);
    let (_, body) = http_with(
        one.address,
        &header,
        &format!("/admin/v1/{call}"),
        &request.to_string(),
    )
    .await;
    serde_json::from_str(body.lines().last().unwrap()).unwrap()
}

#[tokio::test]
async fn top_shows_denied_requests_and_blocked_queries() {
    let (one, consul) = start().await;
    let ann = user(&consul, "ann");
    let (blocked, _) = ann.block("kv/a/1").await;
    until_blocked(&one.server, 1).await;
    let mut top = Value::Null;
    eventually(async || {
        assert_eq!(ann.get("kv/b/1").await.status, 403);
        assert_eq!(ann.get("kv/a/missing").await.status, 404);
        assert_eq!(consul.call("PUT", "kv/a/1?flags=secret", "").await.status, 500);
        top = admin(&one, "top", json!({})).await;
        top["errors"].as_array().unwrap().len() >= 2
    })
    .await;
    let errors = top["errors"].as_array().unwrap().iter();
    let mut errors: Vec<_> = errors
        .map(|row| json!([row["error"], row["user"], row["client"]]))
        .collect();
    errors.sort_by_key(Value::to_string);
    assert_eq!(
        errors,
        [
            json!(["Consul: 500 Internal Server Error", null, "127.0.0.1"]),
            json!(["Consul: permission denied", "ann", "127.0.0.1"])
        ]
    );
    assert_eq!(
        top["watching_clients"],
        json!([{ "client": "127.0.0.1", "user": null, "protocol": "consul", "watchers": 1 }])
    );
    assert!(ann.put("kv/a/1", "new").await);
    blocked.await.unwrap();
    assert_eq!(admin(&one, "top", json!({})).await["watching_clients"], json!([]));
}

#[tokio::test]
async fn the_history_names_the_client_or_the_session_that_deleted_a_key() {
    let (one, consul) = start().await;
    let ann = user(&consul, "ann");
    assert!(ann.delete("kv/a/1").await);
    let session = ann.session(json!({ "Behavior": "delete" })).await;
    assert!(ann.acquire("a/2", &session).await);
    ann.destroy(&session).await;
    let page = admin(
        &one,
        "history",
        json!({ "key": base64("__quorate/consul/kv/"), "prefix": true }),
    )
    .await;
    let deletions = page["result"]["deletions"].as_array().unwrap().iter();
    assert_eq!(
        Vec::from_iter(deletions.map(|it| json!([it["cause"], it["client"]]))),
        [
            json!(["session_closed", "127.0.0.1"]),
            json!(["request", "127.0.0.1"])
        ]
    );
}

#[tokio::test]
async fn a_repeated_renewal_does_not_wait_for_the_store_and_is_still_authorized() {
    let (one, consul) = start_with(|config| config.member.auth.bcrypt_cost = 4).await;
    let renew =
        async |client: &Client, id: &str| client.call("PUT", &format!("session/renew/{id}"), "").await;
    let renew_twice = async |client: &Client, id: &str| {
        let first = renew(client, id).await.json();
        let (_release, released) = std::sync::mpsc::channel::<()>();
        let (node, (begin, begun)) = (one.server.node().clone(), tokio::sync::oneshot::channel());
        tokio::spawn(async move { node.local(move |_| (begin.send(()), released.recv())).await });
        in_time(begun).await.expect("the store is blocked");
        assert_eq!(renew(client, id).await.json(), first);
    };
    let anonymous = consul.session(json!({"TTL": "1h"})).await;
    renew_twice(&consul, &anonymous).await;
    set_up(&one.channel).await;
    assert_eq!(renew(&consul, &anonymous).await.status, 403);

    let (ann, root) = (user(&consul, "ann"), user(&consul, "root"));
    let (own, others) = (ann.session(json!({})).await, root.session(json!({})).await);
    renew_twice(&ann, &own).await;
    renew_twice(&root, &others).await;
    assert_eq!(renew(&ann, &others).await.status, 403);
    root.destroy(&own).await;
    assert_eq!(renew(&ann, &own).await.status, 404);
}
