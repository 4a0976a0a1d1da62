//! The Consul port as a client sees it. This file starts the servers; the modules have the tests.

mod auth;
mod blocking;
mod catalog;
mod checks;
pub mod client;
mod cluster;
mod dns;
mod hosts;
mod keys;
mod limits;
mod ports;
mod reserved;
mod sessions;

use quorate_base::NodeId;
use quorate_kv::consul::FEATURE_LEVEL;
use quorate_server::{ConsulPort, Port, Server, ServerConfig};

use crate::gateway::metric;
use crate::support::{One, Scratch, configure, free_ports, members, status_when};
use crate::zookeeper::eventually;
use client::Client;

/// Gives a server one plain port for Consul clients.
pub fn enable(config: &mut ServerConfig) {
    config.consul_ports = vec![ConsulPort::new(([127, 0, 0, 1], 0).into(), false)];
}

async fn start() -> (One, Client) {
    start_with(|_| {}).await
}

/// A cluster of one, and a client for its first Consul port.
async fn start_with(adjust: impl FnOnce(&mut ServerConfig)) -> (One, Client) {
    let one = One::start_with(|config| {
        enable(config);
        adjust(config);
    })
    .await;
    let client = ready(&one.server).await;
    (one, client)
}

/// A client, once the member has a leader and the feature level.
async fn ready(server: &Server) -> Client {
    status_when(server, |now| {
        now.leader.is_some() && now.membership.level >= FEATURE_LEVEL
    })
    .await;
    Client::of(server)
}

/// The configurations of three members.
pub fn three_configs(scratch: &Scratch) -> Vec<ServerConfig> {
    let all: Vec<(u64, u16)> = (1..).zip(free_ports(3)).collect();
    let config = |(id, port): &(u64, u16)| {
        let mut config = configure(NodeId(*id), 77, members(&all), scratch.0.join(format!("n{id}")));
        config.ports = vec![Port::plain(([127, 0, 0, 1], 0))];
        config.node.listen_peers = vec![([127, 0, 0, 1], *port).into()];
        config
    };
    all.iter().map(config).collect()
}

/// Starts members with a Consul port. The one that was elected is last.
pub async fn start_all(configs: Vec<ServerConfig>) -> Vec<Server> {
    let mut servers = Vec::new();
    for mut config in configs {
        enable(&mut config);
        servers.push(quorate_server::start(config).await.expect("the server starts"));
    }
    for server in &servers {
        ready(server).await;
    }
    servers.sort_by_cached_key(|server| server.node().status().is_leader());
    servers
}

/// Waits until exactly this many queries are blocked.
pub async fn until_blocked(server: &Server, count: usize) {
    let blocked = async || metric(server.addresses()[0], "quorate_consul_blocked_queries").await;
    eventually(async || blocked().await == count.to_string()).await;
}
