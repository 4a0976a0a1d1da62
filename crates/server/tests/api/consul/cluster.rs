//! Three members: queries on followers, a change of leader, a lost majority, and a member that installs a snapshot.

use std::net::TcpListener;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate::{Accepted, Connecting, Stream, TcpTransport, Transport};
use serde_json::json;
use tokio::io::{copy_bidirectional, duplex};
use tokio::sync::watch;

use super::client::{Client, MAX_VALUE};
use super::{start_all, three_configs, until_blocked};
use crate::support::{Scratch, in_time, status_when};
use crate::zookeeper::eventually;

#[tokio::test]
async fn every_member_serves_writes_sessions_and_blocking_queries() {
    let scratch = Scratch::new();
    let servers = start_all(three_configs(&scratch)).await;
    let clients: Vec<Client> = servers.iter().map(Client::of).collect();
    let session = clients[0].session(json!({"TTL": "1h"})).await;
    for (n, writer) in clients.iter().enumerate() {
        let mut queries = Vec::new();
        for (server, client) in servers.iter().zip(&clients) {
            queries.push(client.block("kv/a?raw").await.0);
            queries.push(client.block("kv/a?raw&stale").await.0);
            until_blocked(server, 2).await;
        }
        // A leader that is deposed meanwhile fails its own write.
        let acquire = format!("kv/a?acquire={session}");
        eventually(async || writer.call("PUT", &acquire, n.to_string()).await.body == "true").await;
        for client in &clients {
            assert_eq!(client.get("kv/a?raw").await.body, n.to_string());
        }
        let index = writer.get("kv/a").await.index();
        for query in queries {
            let reply = query.await.unwrap();
            assert_eq!((reply.text(), reply.index()), (n.to_string(), index));
        }
        assert_eq!(
            writer
                .call("PUT", &format!("session/renew/{session}"), "")
                .await
                .status,
            200
        );
        assert_eq!(
            writer.get("status/peers").await.json().as_array().unwrap().len(),
            3
        );
    }
}

/// The `consul` command shows only the first digits of an ID.
#[tokio::test]
async fn node_ids_begin_with_the_member_id() {
    let scratch = Scratch::new();
    let servers = start_all(three_configs(&scratch)).await;
    for server in &servers {
        let consul = Client::of(server);
        let id = format!(
            "00000000-0000-{:04x}-0000-000000000000",
            server.node().status().id.0
        );
        assert_eq!(consul.get("agent/self").await.json()["Config"]["NodeID"], id);
        let nodes = consul.get("catalog/nodes").await.json();
        let same = nodes.as_array().unwrap().iter().filter(|node| node["ID"] == id);
        assert_eq!(same.count(), 1, "{nodes}");
    }
}

#[tokio::test]
async fn locks_and_lock_delay_outlast_the_leader() {
    let scratch = Scratch::new();
    let mut servers = start_all(three_configs(&scratch)).await;
    let consul = Client::of(&servers[0]);
    let (holder, gone) = (
        consul.session(json!({"TTL": "1h"})).await,
        consul.session(json!({"LockDelay": "3s"})).await,
    );
    assert!(consul.acquire("held", &holder).await && consul.acquire("delayed", &gone).await);
    let abandoned = Instant::now();
    consul.destroy(&gone).await;
    let (query, _) = consul.block("kv/delayed?stale").await;
    until_blocked(&servers[0], 1).await;
    drop(servers.pop());

    let acquire = format!("kv/delayed?acquire={holder}");
    eventually(async || consul.call("PUT", &acquire, "").await.body == "true").await;
    assert!(abandoned.elapsed() >= Duration::from_secs(3));
    assert_eq!(query.await.unwrap().json()[0]["Session"], holder);
    assert_eq!(consul.entry("held").await["Session"], holder);
}

#[tokio::test]
async fn without_a_majority_only_stale_reads_succeed() {
    let scratch = Scratch::new();
    let mut servers = start_all(three_configs(&scratch)).await;
    let consul = Client::of(&servers[0]);
    assert!(consul.put("kv/a", "1").await);
    let session = consul.session(json!({"TTL": "1h"})).await;
    let (query, _) = consul.block("kv/a").await;
    until_blocked(&servers[0], 1).await;
    servers.truncate(1);
    status_when(&servers[0], |now| now.leader.is_none()).await;

    let stale = consul.get("kv/a?raw&stale").await;
    assert_eq!(
        (&*stale.text(), stale.header("x-consul-knownleader")),
        ("1", Some("false"))
    );
    assert_eq!(consul.get("status/leader").await.json(), "");
    let renew = format!("session/renew/{session}");
    let (read, write, renewal) = tokio::join!(
        consul.get("kv/a"),
        consul.call("PUT", "kv/a", "2"),
        consul.call("PUT", &renew, "")
    );
    // The lock monitor of the Go client retries on 500 only.
    assert_eq!(
        [read, write, renewal, query.await.unwrap()].map(|reply| reply.status),
        [500; 4]
    );
}

/// A member's connections to its peers, which all end while `is_cut` is true.
#[derive(Debug)]
struct CuttableTransport {
    tcp: TcpTransport,
    is_cut: watch::Receiver<bool>,
}

impl CuttableTransport {
    fn relay(&self, mut stream: Box<dyn Stream>) -> Box<dyn Stream> {
        let ((near, mut far), mut is_cut) = (duplex(64 << 10), self.is_cut.clone());
        tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = is_cut.wait_for(|is_cut| *is_cut) => {}
                _ = copy_bidirectional(&mut stream, &mut far) => {}
            }
        });
        Box::new(near)
    }
}

impl Transport for CuttableTransport {
    fn connect<'a>(&'a self, address: &'a str) -> Connecting<'a, Box<dyn Stream>> {
        Box::pin(async move { Ok(self.relay(self.tcp.connect(address).await?)) })
    }

    fn accept(&self) -> Connecting<'_, Accepted> {
        Box::pin(async move {
            let Accepted { stream, from } = self.tcp.accept().await?;
            let stream = self.relay(stream);
            Ok(Accepted { stream, from })
        })
    }
}

#[tokio::test]
async fn changes_that_arrive_in_a_snapshot_wake_queries() {
    let (scratch, (cut, is_cut)) = (Scratch::new(), watch::channel(false));
    let mut configs = three_configs(&scratch);
    let listener = TcpListener::bind(configs[0].node.listen_peers.remove(0)).unwrap();
    let tcp = TcpTransport::new(vec![listener], Duration::from_secs(60)).unwrap();
    configs[0].node.transport = Some(Arc::new(CuttableTransport { tcp, is_cut }));
    let id = configs[0].node.id;
    let mut others = start_all(configs).await;
    let behind = others.remove(
        others
            .iter()
            .position(|server| server.node().status().id == id)
            .unwrap(),
    );
    let (reader, writer) = (Client::of(&behind), Client::of(&others[0]));
    for key in ["changed", "deleted/1", "untouched"] {
        eventually(async || reader.call("PUT", &format!("kv/{key}"), "old").await.status == 200).await;
    }
    let (changed, _) = reader.block("kv/changed?raw&stale").await;
    let (deleted, _) = reader.block("kv/deleted/?recurse&stale").await;
    let (untouched, _) = reader.block("kv/untouched?raw&stale").await;
    until_blocked(&behind, 3).await;

    cut.send_replace(true);
    // These writes are idempotent, so they may be repeated if the others must elect a leader.
    let write = async |method: &str, path: &str, body: &[u8]| {
        eventually(async || writer.call(method, path, body).await.status == 200).await;
    };
    write("PUT", "kv/changed", b"new").await;
    write("DELETE", "kv/deleted/1", b"").await;
    // Fill the others' logs until they have dropped what the member needs.
    in_time(async {
        for server in &others {
            while server.node().raft_state().await.unwrap().first_index
                <= behind.node().status().last_log.index.next()
            {
                for _ in 0..8 {
                    write("PUT", "kv/filler", &vec![0; MAX_VALUE]).await;
                }
                server.node().checkpoint().await.unwrap();
            }
        }
    })
    .await;
    cut.send_replace(false);

    assert_eq!(changed.await.unwrap().body, "new");
    assert_eq!(deleted.await.unwrap().status, 404);
    write("PUT", "kv/untouched", b"new").await;
    assert_eq!(untouched.await.unwrap().body, "new");
}

#[tokio::test]
async fn only_a_session_without_a_ttl_ends_with_its_node() {
    let scratch = Scratch::new();
    let mut configs = three_configs(&scratch);
    for config in &mut configs {
        config.node.heartbeat = Duration::from_millis(50);
        config.set_election_timeout(Duration::from_millis(500));
    }
    let mut servers = start_all(configs).await;
    let (lost, survivor) = (Client::of(&servers[0]), Client::of(&servers[1]));
    let kept = [
        lost.session(json!({"TTL": "1h"})).await,
        lost.session(json!({"Checks": []})).await,
        survivor.session(json!({})).await,
    ];
    let bound = lost.session(json!({})).await;
    servers.remove(0).node().shutdown().await;
    eventually(async || survivor.get(&format!("session/info/{bound}")).await.body == "[]").await;
    let listed = survivor.get("session/list?stale").await.text();
    assert!(kept.iter().all(|id| listed.contains(id)), "{listed}");
}
