//! TTL, HTTP and TCP checks. All targets are on loopback.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use quorate_server::{Server, ServerConfig};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use super::client::Client;
use super::{enable, eventually, ready, start_with, three_configs};
use crate::support::Scratch;

fn allowing(networks: &str) -> impl FnOnce(&mut ServerConfig) {
    move |config| config.consul.check_networks = networks.parse().unwrap()
}

/// An HTTP server whose paths select a behavior. It ends when it is dropped.
struct Target {
    port: u16,
    connections: Arc<AtomicUsize>,
    _task: JoinSet<()>,
}

impl Target {
    async fn start() -> Target {
        let (listener, connections) = (
            TcpListener::bind("127.0.0.1:0").await.unwrap(),
            Arc::new(AtomicUsize::new(0)),
        );
        let (port, count, mut task) = (
            listener.local_addr().unwrap().port(),
            connections.clone(),
            JoinSet::new(),
        );
        task.spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let number = count.fetch_add(1, Relaxed);
                tokio::spawn(async move {
                    let mut request = String::new();
                    while !request.ends_with("\r\n\r\n") {
                        request.push(stream.read_u8().await?.into());
                    }
                    let path = request.split(' ').nth(1).unwrap();
                    let head = match path {
                        "/hang" => return stream.read_u8().await.map(drop),
                        "/loop" => "302 Found\r\nLocation: /loop".to_owned(),
                        "/moved" => "302 Found\r\nLocation: /429".to_owned(),
                        "/away" => format!("302 Found\r\nLocation: http://127.0.0.2:{port}/200"),
                        "/endless" => "200 OK".to_owned(),
                        code => format!("{} X", &code[1..]),
                    };
                    stream
                        .write_all(format!("HTTP/1.1 {head}\r\n\r\n#{number} {request}").as_bytes())
                        .await?;
                    if path == "/endless" {
                        tokio::io::copy(&mut tokio::io::repeat(0xff), &mut stream).await?;
                    }
                    Ok(())
                });
            }
        });
        Target {
            port,
            connections,
            _task: task,
        }
    }

    fn check(&self, path: &str) -> Value {
        json!({"HTTP": format!("http://localhost:{}/{path}", self.port), "Interval": "1s"})
    }

    async fn is_probed_again(&self) {
        let before = self.connections.load(Relaxed);
        eventually(async || self.connections.load(Relaxed) >= before + 3).await;
    }
}

async fn until_check(consul: &Client, service: &str, status: &str, output: &str) -> Value {
    let read = async || {
        consul
            .get(&format!("health/checks/{service}?stale"))
            .await
            .json()
            .get(0)
            .cloned()
            .unwrap_or_default()
    };
    eventually(async || {
        let check = read().await;
        check["Status"] == status && check["Output"].as_str().unwrap().contains(output)
    })
    .await;
    read().await
}

#[tokio::test]
async fn probes_are_bounded_and_stay_in_the_networks() {
    let ((_one, consul), target) = (start_with(allowing("127.0.0.1")).await, Target::start().await);
    let with = |path, field: &str, value: Value| {
        let mut check = target.check(path);
        check[field] = value;
        check
    };
    let tcp = |address: String| json!({"TCP": address, "Interval": "1s"});
    let cases = [
        (with("200", "Header", json!({"X-A": ["b"]})), "passing", "X-A: b"),
        // The target reads the header's UTF-8 as Latin-1.
        (
            with("200", "Header", json!({"X-A": ["é"]})),
            "passing",
            "X-A: \u{c3}\u{a9}",
        ),
        (with("503", "Method", json!("POST")), "critical", "POST /503"),
        (with("hang", "Timeout", json!("100ms")), "critical", "timed out"),
        (with("moved", "DisableRedirects", json!(true)), "critical", "302"),
        (target.check("moved"), "warning", "429"),
        (target.check("loop"), "critical", "10 redirects"),
        (
            target.check("away"),
            "critical",
            "127.0.0.2 is not in --consul-check-networks",
        ),
        (target.check("endless"), "passing", "200 OK"),
        (tcp(format!("[127.0.0.1]:{}", target.port)), "passing", "Success"),
        (tcp("127.0.0.1:1".into()), "critical", "refused"),
        // The system's resolver turns this name into an address without asking a server.
        (
            tcp(format!("127.2:{}", target.port)),
            "critical",
            "127.0.0.2 is not in",
        ),
    ];
    for (at, (check, ..)) in cases.iter().enumerate() {
        consul
            .register(json!({"Name": at.to_string(), "Check": check}))
            .await;
    }
    for (at, (_, status, output)) in cases.iter().enumerate() {
        let check = until_check(&consul, &at.to_string(), status, output).await;
        assert!(check["Output"].as_str().unwrap().len() <= 1024 && check["Definition"] == json!({}));
    }
    let elsewhere = json!({"Name": "x", "Address": "127.0.0.2", "Check": target.check("200")});
    consul
        .call("PUT", "agent/service/register", elsewhere.to_string())
        .await
        .assert_refused(400, "127.0.0.2 is not in");
}

#[tokio::test]
async fn passing_checks_write_nothing_but_their_output_is_shown() {
    let ((one, consul), target) = (start_with(allowing("127.0.0.1")).await, Target::start().await);
    consul
        .register(json!({"Name": "web", "Checks": [target.check("200"), {"TTL": "1h", "Status": "passing"}]}))
        .await;
    let stored = until_check(&consul, "web", "passing", "#").await;
    target.is_probed_again().await;
    let commit = one.server.node().status().commit;
    consul
        .agent("check/pass/service:web:2?note=fresh", json!({}))
        .await;
    target.is_probed_again().await;
    assert_eq!(one.server.node().status().commit, commit);
    let latest = consul.get("agent/checks").await.json();
    assert_ne!(latest["service:web:1"]["Output"], stored["Output"]);
    assert_eq!(latest["service:web:2"]["Output"], "fresh");
}

async fn make_leader(servers: &[Server], wanted: &Server) {
    eventually(async || {
        for server in servers.iter().filter(|server| server.node().status().is_leader()) {
            let _ = server.node().transfer(Some(wanted.node().status().id)).await;
        }
        wanted.node().status().is_leader()
    })
    .await;
}

#[tokio::test]
async fn a_status_does_not_depend_on_who_leads() {
    let (scratch, target, mut servers) = (Scratch::new(), Target::start().await, Vec::new());
    // The last member cannot reach the target.
    for (mut config, networks) in three_configs(&scratch)
        .into_iter()
        .zip(["127.0.0.1", "127.0.0.1", ""])
    {
        enable(&mut config);
        allowing(networks)(&mut config);
        servers.push(quorate_server::start(config).await.unwrap());
    }
    let consul = ready(&servers[0]).await;
    let succeed = async |path: &str, body: Value| {
        eventually(async || consul.call("PUT", path, body.to_string()).await.status == 200).await
    };
    succeed(
        "agent/service/register",
        json!({"Name": "web", "Checks": [target.check("200"), {"TTL": "1h", "Status": "passing"}]}),
    )
    .await;
    until_check(&consul, "web", "passing", "200").await;
    let (query, index) = consul.block("health/service/web?passing&stale").await;
    for server in &servers {
        make_leader(&servers, server).await;
        succeed("agent/check/pass/service:web:2", json!({})).await;
        target.is_probed_again().await;
        assert_eq!(consul.get("health/service/web?stale").await.index(), index);
    }
    drop(target);
    assert_eq!(query.await.unwrap().json(), json!([]));
}

#[tokio::test]
async fn a_grpc_check_asks_the_health_service() {
    let ((one, consul), other) = (start_with(allowing("127.0.0.1")).await, Target::start().await);
    crate::support::status_when(&one.server, |now| now.membership.level >= 6).await;
    for (target, status, output) in [
        (one.address.to_string(), "passing", "success"),
        (format!("{}/unknown.Service", one.address), "critical", "error 5"),
        (format!("127.0.0.1:{}", other.port), "critical", "gRPC check"),
    ] {
        let check = json!({"GRPC": target, "Interval": "1s", "Timeout": "2s"});
        consul.register(json!({"Name": "rpc", "Check": check})).await;
        eventually(async || {
            let check = &consul.get("agent/checks").await.json()["service:rpc"];
            let text = check["Output"].as_str().unwrap();
            (&check["Status"], &check["Type"]) == (&json!(status), &json!("grpc"))
                && text.contains(&target)
                && text.contains(output)
        })
        .await;
    }
    let forbidden = json!({"Name": "rpc", "Check": {"GRPC": "127.0.0.2:1", "Interval": "1s"}});
    let refusal = consul
        .call("PUT", "agent/service/register", forbidden.to_string())
        .await;
    refusal.assert_refused(400, "is not in --consul-check-networks");
}

#[tokio::test]
async fn an_instance_that_passes_its_probe_is_not_taken_for_moved() {
    let ((one, consul), target) = (start_with(allowing("127.0.0.0/8")).await, Target::start().await);
    crate::support::status_when(&one.server, |now| now.membership.level >= 6).await;
    for (name, path, nodes) in [
        ("alive", "200", &["127.0.0.2", "127.0.0.3"][..]),
        ("dead", "503", &["127.0.0.3"]),
    ] {
        for address in ["127.0.0.2", "127.0.0.3"] {
            let check = json!({"HTTP": format!("http://127.0.0.1:{}/{path}", target.port), "Interval": "1h"});
            consul
                .register(
                    json!({"Name": name, "ID": format!("{name}-80"), "Address": address, "Check": check}),
                )
                .await;
        }
        assert_eq!(consul.nodes(name).await, nodes);
    }
}
