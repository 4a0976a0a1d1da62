//! The reserved key space that holds Consul's rows, beside etcd's keys and ZooKeeper's tree.

use quorate_proto::etcdserverpb as pb;
use serde_json::json;
use tonic::Code;

use super::{start, start_with};
use crate::support::{deletion, get, ok, put, refused, with_lease};
use crate::zookeeper::{self, client as zk};

#[tokio::test]
async fn etcd_clients_cannot_change_the_rows() {
    const ROW: &str = "__quorate/consul/kv/lock";
    let (one, consul) = start().await;
    let session = consul.session(json!({})).await;
    assert!(consul.acquire("lock", &session).await);
    let before = consul.entry("lock").await;
    let mut kv = one.kv();
    let id = ok(kv.range(get(ROW))).await.kvs[0].lease;

    for (code, _) in [
        refused(kv.put(put(ROW, "forged")).await),
        refused(kv.put(put("__quorate/consul/delay/lock", "60000")).await),
        refused(kv.put(with_lease(id, put("own", ""))).await),
        refused(kv.delete_range(deletion(ROW)).await),
        refused(one.lease().lease_revoke(pb::LeaseRevokeRequest { id }).await),
    ] {
        assert_eq!(code, Code::PermissionDenied);
    }
    ok(kv.put(put("lock", "etcd's"))).await;
    let everything = pb::DeleteRangeRequest {
        range_end: "\0".into(),
        ..deletion("\0")
    };
    assert_eq!(ok(kv.delete_range(everything)).await.deleted, 1);
    assert_eq!(consul.entry("lock").await, before);
}

#[tokio::test]
async fn consul_and_zookeeper_clients_can_come_in_either_order() {
    for consul_is_first in [true, false] {
        let (one, consul) = start_with(zookeeper::enable).await;
        let lock = async || {
            let session = consul.session(json!({"Behavior": "delete"})).await;
            assert!(consul.acquire("a", &session).await);
        };
        if consul_is_first {
            lock().await;
        }
        let mut tree = zk::Client::connect(zookeeper::address(&one.server)).await;
        assert_eq!(tree.ok(zk::get_children("/")).await.strings(), ["zookeeper"]);
        tree.ok(zk::create("/a", "node", zk::EPHEMERAL)).await;
        if !consul_is_first {
            lock().await;
        }

        // Neither the end of a session nor a deletion of everything reaches the other protocol's data.
        let mut passing = zk::Client::connect(zookeeper::address(&one.server)).await;
        passing.ok(zk::close_session()).await;
        assert_eq!(consul.get("kv/?recurse").await.keys(), ["a"]);
        let sessions = consul.get("session/list").await.json();
        assert_eq!(sessions.as_array().unwrap().len(), 1);
        consul.destroy(sessions[0]["ID"].as_str().unwrap()).await;
        assert!(consul.delete("kv/?recurse").await);
        assert_eq!(tree.ok(zk::get_data("/a", false)).await.string(), "node");
    }
}

#[tokio::test]
async fn an_occupied_prefix_is_refused_until_it_is_cleared() {
    const ROW: &str = "__quorate/consul/kv/a";
    let (one, consul) = start().await;
    ok(one.kv().put(put(ROW, "etcd's"))).await;
    for (method, path) in [("PUT", "kv/a"), ("PUT", "session/create")] {
        consul
            .call(method, path, "")
            .await
            .assert_refused(500, "__quorate/");
    }
    // Until it is reserved, the row is an etcd client's key.
    assert!(consul.delete("kv/?recurse").await);
    assert_eq!(consul.get("kv/a").await.status, 404);
    assert_eq!(consul.get("kv/?recurse").await.status, 404);
    assert_eq!(ok(one.kv().range(get(ROW))).await.kvs[0].value, "etcd's");

    ok(one.kv().delete_range(deletion(ROW))).await;
    assert!(consul.put("kv/a", "Consul's").await);
}
