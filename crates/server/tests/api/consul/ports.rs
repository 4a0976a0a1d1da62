//! The listeners: off by default, what they serve and refuse, web pages, TLS and metrics.

use std::net::TcpListener;
use std::sync::Arc;

use quorate::tls::{Tls, TlsOptions};
use quorate_base::NodeId;
use quorate_server::{ConsulPort, ServeError};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{start, start_with};
use crate::gateway::metric;
use crate::support::{Kv, One, Scratch, channel, configure, get, http, in_time, members};
use crate::zookeeper::ports::certificates;

#[tokio::test]
async fn there_is_no_port_and_no_metric_by_default() {
    let one = One::start().await;
    assert_eq!(one.server.consul_addresses(), []);
    let (_, page) = http(one.address, "GET", "/metrics", "").await;
    assert!(page.contains("quorate_client_connections") && !page.contains("consul"));
}

#[tokio::test]
async fn a_port_in_use_or_without_a_certificate_stops_the_start() {
    let (scratch, taken) = (Scratch::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    for (tls, why) in [(false, "in use"), (true, "no TLS certificate")] {
        let mut config = configure(NodeId(7), 77, members(&[(7, 0)]), scratch.0.join("data"));
        config.consul_ports = vec![ConsulPort::new(taken.local_addr().unwrap(), tls)];
        let error = quorate_server::start(config).await.unwrap_err();
        assert!(
            matches!(error, ServeError::Listen { .. }) && error.to_string().contains(why),
            "{error}"
        );
        assert!(!scratch.0.join("data").exists());
    }
}

#[tokio::test]
async fn each_port_serves_only_its_own_api() {
    let (one, consul) = start().await;
    for (method, path) in [
        ("GET", "/metrics"),
        ("GET", "/health"),
        ("GET", "/version"),
        ("GET", "/ui/"),
        ("POST", "/v3/kv/range"),
    ] {
        assert_eq!(consul.call(method, path, "").await.status, 404, "{path}");
    }
    assert!(
        Kv::new(channel(consul.address).await)
            .range(get("a"))
            .await
            .is_err()
    );
    assert_eq!(http(one.address, "GET", "/v1/status/leader", "").await.0, 404);
}

#[tokio::test]
async fn discovery_is_refused_and_responses_are_counted_by_class() {
    let (one, consul) = start().await;
    let counts = async || {
        let mut counts = Vec::new();
        for class in 2..=5 {
            let series = format!("quorate_consul_requests_total{{class=\"{class}xx\"}}");
            counts.push(metric(one.address, &series).await.parse::<u64>().unwrap());
        }
        counts
    };
    let before = counts().await;
    for (method, path) in [
        ("PUT", "event/fire/web"),
        ("POST", "query"),
        ("GET", "catalog/connect/web"),
        ("GET", "health/connect/web"),
        ("PUT", "acl/bootstrap"),
        ("GET", "connect/intentions"),
    ] {
        let reply = consul.call(method, path, r#"{"Name":"web"}"#).await;
        assert!(reply.status == 501 && !reply.body.is_empty(), "{path}: {reply:?}");
    }
    assert!(consul.put("kv/a", "").await && consul.delete("kv/a").await);
    assert_eq!(consul.get("kv/a").await.status, 404);
    let added: Vec<u64> = counts()
        .await
        .iter()
        .zip(before)
        .map(|(now, before)| now - before)
        .collect();
    assert_eq!(added, [2, 0, 1, 6]);
}

#[tokio::test]
async fn the_datacenter_has_the_configured_name() {
    let (_one, consul) = start_with(|config| {
        config.consul.datacenter = "east".to_owned();
    })
    .await;
    assert_eq!(consul.get("catalog/datacenters").await.json(), json!(["east"]));
    let config = &consul.get("agent/self").await.json()["Config"];
    assert_eq!(
        (&config["Datacenter"], &config["NodeName"]),
        (&json!("east"), &json!("n7"))
    );
    assert!(consul.put("kv/a?dc=east", "").await);
    consul
        .get("kv/a?dc=dc1")
        .await
        .assert_refused(500, "No path to datacenter");
}

#[tokio::test]
async fn web_pages_need_an_allowed_origin_or_a_known_host() {
    const ALLOWED: &str = "https://app.example";
    let (_one, consul) = start_with(|config| {
        config.cors = vec![ALLOWED.to_owned()];
        config.host_whitelist = vec!["consul.example".to_owned()];
    })
    .await;
    assert!(consul.put("kv/a", "secret").await);
    let browser = consul.with("user-agent", "Mozilla/5.0");
    let rebound = browser.with("host", "evil.example");
    for (page, flag) in [
        (browser.with("origin", "http://evil.example"), "--cors"),
        (rebound.with("origin", "http://evil.example"), "--cors"),
        (rebound, "--host-whitelist"),
    ] {
        for method in ["GET", "PUT", "DELETE", "OPTIONS"] {
            let reply = page.call(method, "kv/a", "changed").await;
            reply.assert_refused(403, flag);
            assert_eq!(reply.header("access-control-allow-origin"), None);
        }
    }
    for client in [
        browser.with("origin", "http://127.0.0.1"),
        browser.with("host", "consul.example:8500"),
        consul
            .with("host", "any.example")
            .with("user-agent", "Go-http-client/1.1"),
        browser.clone(),
    ] {
        assert_eq!(client.get("kv/a?raw").await.body, "secret");
    }

    let options = consul.call("OPTIONS", "txn", "").await;
    assert_eq!(options.header("allow"), Some("OPTIONS,PUT"));

    let page = browser.with("origin", ALLOWED);
    let preflight = page.call("OPTIONS", "kv/a", "").await;
    assert_eq!(preflight.status, 200);
    assert!(
        preflight
            .header("access-control-allow-headers")
            .unwrap()
            .contains("x-consul-token")
    );
    let read = page.get("kv/a").await;
    assert_eq!(read.header("access-control-allow-origin"), Some(ALLOWED));
    let exposed = read.header("access-control-expose-headers").unwrap();
    let own = read
        .headers
        .keys()
        .filter(|name| name.as_str().starts_with("x-consul-"));
    assert!(
        own.inspect(|name| assert!(exposed.contains(name.as_str()), "{name}"))
            .count()
            >= 3
    );
}

#[tokio::test]
async fn an_https_port_needs_tls_and_a_trusted_certificate() {
    let (scratch, other) = (Scratch::new(), Scratch::new());
    let [server, ann] = certificates(&scratch.0, ["server", "ann"]);
    let (one, consul) = start_with(|config| {
        config
            .consul_ports
            .push(ConsulPort::new(([127, 0, 0, 1], 0).into(), true));
        config.client_tls = Some(Arc::new(server));
    })
    .await;
    let dial = async || {
        TcpStream::connect(one.server.consul_addresses()[1])
            .await
            .unwrap()
    };

    let stream = in_time(ann.connect("127.0.0.1", dial().await)).await.unwrap();
    assert_eq!(consul.call_on(stream, "PUT", "kv/a", "1").await.json(), true);
    consul
        .call_on(dial().await, "PUT", "kv/a", "2")
        .await
        .assert_refused(400, "needs https://");

    // This client trusts the server, but another CA signed its own certificate.
    certificates(&other.0, ["bob"]);
    let bob = Tls::new(TlsOptions {
        client_identity: Some((other.0.join("bob.crt"), other.0.join("bob.key"))),
        authorities: Some(scratch.0.join("ca.crt")),
        ..TlsOptions::default()
    });
    let mut response = Vec::new();
    let attempt = async {
        let mut stream = bob.unwrap().connect("127.0.0.1", dial().await).await?;
        stream
            .write_all(b"DELETE /v1/kv/a HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n")
            .await?;
        stream.read_to_end(&mut response).await
    };
    assert!(in_time(attempt).await.is_err() && response.is_empty());
    assert_eq!(consul.get("kv/a?raw").await.body, "1");
}
