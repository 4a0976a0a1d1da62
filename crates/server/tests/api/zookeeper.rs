//! The ZooKeeper port as a client sees it. This file starts the servers; the modules have the tests.

mod anonymous;
pub mod client;
mod cluster;
pub mod limits;
mod monitoring;
pub mod ports;
mod sessions;

use std::net::SocketAddr;
use std::time::Duration;

use quorate_base::NodeId;
use quorate_server::{Port, Server, ServerConfig, ZooKeeperPort};

use crate::gateway::metric_if_there;
use crate::support::{One, Scratch, configure, free_ports, in_time, members, wait_for_leader};

/// Gives a server one plain port for ZooKeeper clients, which allows long session timeouts.
pub fn enable(config: &mut ServerConfig) {
    config.zookeeper_ports = vec![ZooKeeperPort::new(([127, 0, 0, 1], 0).into(), false)];
    config.zookeeper.max_session_timeout = Duration::from_millis(client::LONG_TIMEOUT_MS as u64);
}

pub async fn start_one() -> (One, SocketAddr) {
    start_with(|_| {}).await
}

/// A cluster of one, and the address of its first port for ZooKeeper clients.
pub async fn start_with(adjust: impl FnOnce(&mut ServerConfig)) -> (One, SocketAddr) {
    let one = One::start_with(|config| {
        enable(config);
        adjust(config);
    })
    .await;
    let address = address(&one.server);
    (one, address)
}

/// A server's first address for ZooKeeper clients.
pub fn address(server: &Server) -> SocketAddr {
    server.zookeeper_addresses()[0]
}

/// Three members with a port for ZooKeeper clients. The one that was elected is last.
pub async fn start_three() -> (Vec<Server>, Scratch) {
    let (scratch, mut servers) = (Scratch::new(), Vec::new());
    let all: Vec<(u64, u16)> = (1..).zip(free_ports(3)).collect();
    for (id, port) in &all {
        let mut config = configure(NodeId(*id), 77, members(&all), scratch.0.join(format!("n{id}")));
        config.ports = vec![Port::plain(([127, 0, 0, 1], 0))];
        config.node.listen_peers = vec![([127, 0, 0, 1], *port).into()];
        enable(&mut config);
        servers.push(quorate_server::start(config).await.expect("the server starts"));
    }
    for server in &servers {
        wait_for_leader(server).await;
    }
    servers.sort_by_cached_key(|server| server.node().status().is_leader());
    (servers, scratch)
}

/// Polls until `check` returns true.
pub async fn eventually(mut check: impl AsyncFnMut() -> bool) {
    in_time(async {
        while !check().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
}

/// Waits until the series `quorate_zookeeper_<name>` has this value.
pub async fn metric_becomes(server: &Server, name: &str, value: usize) {
    let (address, name) = (server.addresses()[0], format!("quorate_zookeeper_{name}"));
    eventually(async || metric_if_there(address, &name).await == Some(value.to_string())).await;
}

/// The series of the disconnects for one reason.
pub fn disconnects(reason: &str) -> String {
    format!("disconnects_total{{reason=\"{reason}\"}}")
}
