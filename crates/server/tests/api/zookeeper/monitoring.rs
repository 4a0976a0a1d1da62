//! The four-letter words, the metrics, and what the admin API shows of clients.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::client::*;
use super::{disconnects, eventually, metric_becomes, start_one};
use crate::support::post;

/// The lines of a response, each of which must have a name and a value.
fn fields<'a>(text: &'a str, separator: &str) -> BTreeMap<&'a str, &'a str> {
    let field = |line: &'a str| {
        let field = line
            .split_once(separator)
            .filter(|(name, value)| !name.is_empty() && !value.is_empty());
        field.unwrap_or_else(|| panic!("{line:?} in {text}"))
    };
    text.lines().map(field).collect()
}

#[tokio::test]
async fn words_and_metrics_report_the_state() {
    let (one, address) = start_one().await;
    let (mut writer, mut watcher) = (Client::connect(address).await, Client::connect(address).await);
    writer.ok(create("/a", "", PERSISTENT)).await;
    writer.ok(create("/b", "", EPHEMERAL)).await;
    writer.ok(exists("/b", true)).await;
    watcher.ok(exists("/a", true)).await;
    watcher.ok(exists("/b", true)).await;
    assert_eq!(
        word(address, "wchs").await,
        "2 connections watching 2 paths\nTotal watches:3\n"
    );
    let zxid = writer.ok(set_data("/a", "1")).await.zxid;
    watcher.notification().await;
    assert_eq!(
        word(address, "wchs").await,
        "2 connections watching 1 paths\nTotal watches:2\n"
    );

    // The root, /zookeeper, /zookeeper/config and /zookeeper/quota exist from the start.
    eventually(async || word(address, "srvr").await.ends_with("Node count: 6\n")).await;
    let srvr = word(address, "srvr").await;
    let (head, tail) = srvr.split_once("\nReceived").unwrap();
    let version = format!("3.9.0-quorate-{}, built on ", env!("CARGO_PKG_VERSION"));
    assert!(
        head.starts_with(&format!("Zookeeper version: {version}")),
        "{head}"
    );
    assert_eq!(
        fields(head, ": ")["Latency min/avg/max"]
            .split('/')
            .filter(|n| n.parse::<f64>().is_ok())
            .count(),
        3
    );
    assert_eq!(
        tail,
        format!(
            ": 8\nSent: 9\nConnections: 2\nOutstanding: 0\nZxid: {zxid:#x}\nMode: standalone\nNode count: 6\n"
        )
    );

    let client = format!(
        " /{}[1](queued=0,recved=3,sent=4",
        watcher.stream.local_addr().unwrap()
    );
    let stat = word(address, "stat").await;
    assert!(
        stat.contains("\nClients:\n /")
            && stat.contains(&format!("{client})\n"))
            && stat.contains(")\n\nLatency"),
        "{stat}"
    );
    let cons = word(address, "cons").await;
    assert!(
        cons.contains(&format!(
            "{client},sid={:#x},to={LONG_TIMEOUT_MS})\n",
            watcher.session.id
        )),
        "{cons}"
    );

    let mntr = word(address, "mntr").await;
    let mntr = fields(&mntr, "\t");
    for (name, value) in [
        ("server_state", "standalone"),
        ("znode_count", "6"),
        ("ephemerals_count", "1"),
        ("global_sessions", "2"),
        ("watch_count", "2"),
        ("num_alive_connections", "2"),
    ] {
        assert_eq!(mntr[&*format!("zk_{name}")], value, "{name}");
    }
    let conf = word(address, "conf").await;
    let conf = fields(&conf, "=");
    assert_eq!(
        [
            "secureClientPort",
            "minSessionTimeout",
            "maxSessionTimeout",
            "serverId"
        ]
        .map(|name| conf[name]),
        ["-1", "4000", "600000", "7"]
    );
    assert!(
        word(address, "envi")
            .await
            .starts_with(&format!("Environment:\nzookeeper.version={version}"))
    );
    assert_eq!(word(address, "isro").await, "rw");
    assert_eq!(
        word(address, "wchp").await,
        "wchp is not executed because it is not in the whitelist.\n"
    );

    for (name, value) in [
        ("connections", 2),
        ("sessions", 2),
        ("nodes", 6),
        ("ephemeral_nodes", 1),
        ("watches", 2),
        ("notifications_total", 1),
        ("outstanding_requests", 0),
        ("requests_total{kind=\"read\"}", 3),
        ("requests_total{kind=\"write\"}", 3),
        (&disconnects("client"), 0),
    ] {
        metric_becomes(&one.server, name, value).await;
    }
    drop(watcher);
    for (name, value) in [("connections", 1), ("watches", 1), (&disconnects("client"), 1)] {
        metric_becomes(&one.server, name, value).await;
    }
}

#[tokio::test]
async fn top_shows_errors_counts_and_watches() {
    let (one, address) = start_one().await;
    let mut client = Client::connect(address).await;
    client
        .ok(create_for(("ip", "127.0.0.2"), "/locked", "", PERSISTENT))
        .await;
    client.ok(create("/a", "", PERSISTENT)).await;
    client.ok(create("/a/b", "", PERSISTENT)).await;
    let mut top = Value::Null;
    eventually(async || {
        assert_eq!(client.call(get_data("/locked", false)).await.error, NO_AUTH);
        assert_ne!(client.call(create("/a", "", PERSISTENT)).await.error, 0);
        assert_eq!(client.call(exists("/missing", true)).await.error, NO_NODE);
        client.ok(exists("/a", true)).await;
        // getAllChildrenNumber
        client.ok(Record::request(104).string("/a")).await;
        let mut unknown = Session::new(LONG_TIMEOUT_MS);
        unknown.id = 77;
        let refused = Client::handshake(dial(address).await, unknown).await.unwrap();
        assert_eq!(refused.session.timeout_ms, 0);
        top = serde_json::from_str(&post(one.address, "/admin/v1/top", "").await.1).unwrap();
        let errors = top["errors"].to_string();
        let has_errors = ["NoAuth", "NodeExists", "session has expired"].map(|error| errors.contains(error));
        has_errors == [true; 3] && top["total"]["scanned_keys"].as_f64() > Some(0.0)
    })
    .await;
    assert!(!top["errors"].to_string().contains("NoNode"), "{top}");
    assert_eq!(top["clients"][0]["failures"], top["total"]["failures"]);
    assert_eq!(
        top["watching_clients"],
        json!([{ "client": "127.0.0.1", "user": null, "protocol": "zookeeper", "watchers": 2 }])
    );
}

#[tokio::test]
async fn the_history_names_the_client_or_the_session_that_deleted_a_node() {
    let (one, address) = start_one().await;
    let mut client = Client::connect(address).await;
    client.ok(create("/a", "", PERSISTENT)).await;
    client.ok(create("/b", "", EPHEMERAL)).await;
    let deleted = client.ok(Record::request(2).string("/a").int(-1)).await.zxid;
    // The reply may precede the record, but this request waits for it.
    client.ok(set_data("/b", "")).await;
    client.ok(close_session()).await;
    let request = json!({"key": crate::consul::client::base64("__quorate/zk/data"), "prefix": true});
    let (_, body) = post(one.address, "/admin/v1/history", &request.to_string()).await;
    let page: Value = serde_json::from_str(body.lines().last().unwrap()).unwrap();
    let deletions = page["result"]["deletions"].as_array().unwrap().iter();
    assert_eq!(
        Vec::from_iter(deletions.map(|it| json!([it["revision"], it["cause"], it["client"]]))),
        [
            json!([deleted + 2, "session_closed", null]),
            json!([deleted, "request", "127.0.0.1"])
        ]
    );
}
