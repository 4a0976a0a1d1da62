//! The configuration of a server. Each setting is a field of the layer that reads it, and [`ServerConfig`] contains
//! the settings of those layers.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use quorate::tls::Tls;
use quorate_backup::NodeConfigSource;
use quorate_backup::archive::BackupOptions;
use quorate_backup::witness::Credentials;
use quorate_base::NodeId;
use quorate_member::{Member, peer_address};

use crate::{ConsulOptions, ConsulPort, ZooKeeperOptions, ZooKeeperPort};

/// Where clients or members connect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    /// A port.
    Tcp(SocketAddr),
    /// A Unix domain socket.
    Unix(PathBuf),
}

impl Address {
    /// The port, if it is one.
    pub fn port(&self) -> Option<SocketAddr> {
        match self {
            Address::Tcp(address) => Some(*address),
            Address::Unix(_) => None,
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Address::Tcp(address) => address.fmt(f),
            Address::Unix(path) => path.display().fmt(f),
        }
    }
}

/// What is served at an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Serves {
    /// gRPC and HTTP.
    Everything,
    /// gRPC alone.
    Grpc,
    /// The JSON gateway, metrics and health checks.
    Http,
    /// Metrics and health checks.
    Metrics,
}

/// An address to listen on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Port {
    /// Where.
    pub address: Address,
    /// Whether clients must use TLS, with the certificates of [`ServerConfig::client_tls`]. An address that is
    /// listed both with and without TLS serves both kinds of clients.
    pub tls: bool,
    /// What is served there.
    pub serves: Serves,
}

impl Port {
    /// A TCP port that serves gRPC and HTTP without TLS.
    pub fn plain(address: impl Into<SocketAddr>) -> Port {
        Port {
            address: Address::Tcp(address.into()),
            tls: false,
            serves: Serves::Everything,
        }
    }
}

/// How to start a server. Create it with [`ServerConfig::new`], then set fields.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ServerConfig {
    /// The Raft node: identity, members, data directory, peer connections and timing. The server supplies
    /// `peer_runtime`. Change the election timeout with [`set_election_timeout`](ServerConfig::set_election_timeout).
    pub node: quorate::Config,
    /// The store: authentication, limits, retention and repair. The server supplies `archiver`, `witness_store` and
    /// `watch_runtime`, and a `prober` if service checks are allowed. If `client_urls` is empty, the member list shows
    /// those of the bound ports.
    pub member: quorate_member::Options,
    /// The front end for etcd's clients.
    pub etcd: quorate_etcd::Options,
    /// The front end for ZooKeeper's clients.
    pub zookeeper: ZooKeeperOptions,
    /// The front end for Consul's clients and DNS.
    pub consul: ConsulOptions,
    /// The continuous backup. `None`: there is none.
    pub backup: Option<BackupOptions>,
    /// How this member authenticates to the witness.
    pub witness_credentials: Credentials,

    /// Where to listen for etcd's clients, and for metrics and health checks.
    pub ports: Vec<Port>,
    /// Where to listen for ZooKeeper clients. Without a port, their front end is not started.
    pub zookeeper_ports: Vec<ZooKeeperPort>,
    /// Where to listen for Consul clients.
    pub consul_ports: Vec<ConsulPort>,
    /// Where to answer DNS queries for services, over UDP and TCP.
    pub dns_ports: Vec<SocketAddr>,
    /// Sockets that already listen. A port with the same address takes the socket over, with its waiting clients.
    pub listeners: Vec<Arc<TcpListener>>,
    /// The certificates for clients.
    pub client_tls: Option<Arc<Tls>>,
    /// The certificates of the node's transport, to show when they expire.
    pub peer_tls: Option<Arc<Tls>>,
    /// How many threads serve client connections. With 1, the node's thread does.
    pub client_threads: usize,

    /// Whether the API is also served as JSON over HTTP.
    pub json_gateway: bool,
    /// Whether the web console is served under `/ui/`. The admin API is served in any case.
    pub console: bool,
    /// Origins of web pages that may use the HTTP API, besides those of this server's own address. `*`: all.
    pub cors: Vec<String>,
    /// Host names of this server for such pages, besides those that are advertised. `*`: all.
    pub host_whitelist: Vec<String>,
    /// The maximum number of concurrent calls on one connection.
    pub max_concurrent_streams: u32,
    /// A client that has been silent for this long is pinged.
    pub keep_alive_interval: Duration,
    /// A client that does not answer a ping within this time is disconnected.
    pub keep_alive_timeout: Duration,
    /// The number of lines that the program's own log has dropped, for the metrics.
    pub dropped_log_lines: Arc<AtomicU64>,
}

impl ServerConfig {
    /// The member `id` of `members`, with etcd's defaults and without any port.
    pub fn new(
        id: NodeId,
        cluster: u64,
        members: BTreeMap<NodeId, Member>,
        data_dir: impl Into<PathBuf>,
    ) -> ServerConfig {
        let name = members
            .get(&id)
            .map_or_else(String::new, |member| member.name.clone());
        let members = members.into_iter().map(|(id, member)| {
            let member = quorate::Member {
                name: member.name,
                addresses: member.peer_urls.iter().map(|url| peer_address(url)).collect(),
                ..quorate::Member::default()
            };
            (id, member)
        });
        ServerConfig {
            node: quorate::Config::new(id, cluster, name, BTreeMap::from_iter(members), data_dir),
            member: quorate_member::Options::default(),
            etcd: quorate_etcd::Options {
                slow_request: Duration::from_millis(300),
                extensive_metrics: false,
            },
            zookeeper: ZooKeeperOptions::default(),
            consul: ConsulOptions::default(),
            backup: None,
            witness_credentials: Credentials::default(),
            ports: Vec::new(),
            zookeeper_ports: Vec::new(),
            consul_ports: Vec::new(),
            dns_ports: Vec::new(),
            listeners: Vec::new(),
            client_tls: None,
            peer_tls: None,
            client_threads: 1,
            json_gateway: true,
            console: true,
            cors: Vec::new(),
            host_whitelist: Vec::new(),
            max_concurrent_streams: u32::MAX,
            keep_alive_interval: Duration::from_secs(2 * 3600),
            keep_alive_timeout: Duration::from_secs(20),
            dropped_log_lines: Arc::default(),
        }
    }

    /// Sets the node's election timeout, and derives its request timeout from that as etcd does.
    pub fn set_election_timeout(&mut self, election: Duration) {
        self.node.election = election;
        self.node.timeout = Duration::from_secs(5) + election * 2;
    }

    /// The ports to bind. As in etcd, entries for the same address share one socket, which is marked with TLS if any
    /// of them is.
    pub(crate) fn distinct_ports(&self) -> Vec<Port> {
        let mut ports: Vec<Port> = Vec::new();
        for port in &self.ports {
            // Port 0 is a new free port each time.
            let is_fixed = port.address.port().is_none_or(|address| address.port() != 0);
            let is_same = |other: &&mut Port| other.address == port.address && other.serves == port.serves;
            match ports.iter_mut().find(is_same) {
                Some(same) if is_fixed => same.tls |= port.tls,
                _ => ports.push(port.clone()),
            }
        }
        ports
    }

    /// Whether this address is listed without TLS for this role.
    pub(crate) fn allows_plain(&self, address: &Address, serves: Serves) -> bool {
        self.ports
            .iter()
            .any(|port| !port.tls && port.address == *address && port.serves == serves)
    }
}

impl NodeConfigSource for ServerConfig {
    fn node_config(&self) -> quorate::Config {
        self.node.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_metrics_do_not_open_the_client_port_to_plain_clients() {
        let address = Address::Tcp(([127, 0, 0, 1], 2379).into());
        let mut config = ServerConfig::new(NodeId(1), 1, BTreeMap::new(), "unused");
        for (tls, serves, allowed) in [
            (true, Serves::Everything, false),
            (false, Serves::Metrics, false),
            (false, Serves::Everything, true),
        ] {
            config.ports.push(Port {
                address: address.clone(),
                tls,
                serves,
            });
            assert_eq!(config.allows_plain(&address, Serves::Everything), allowed);
        }
    }

    #[test]
    fn the_request_timeout_follows_the_election_timeout() {
        let mut config = ServerConfig::new(NodeId(1), 1, BTreeMap::new(), "unused");
        assert_eq!(config.node.timeout, Duration::from_secs(7));
        config.set_election_timeout(Duration::from_millis(5000));
        assert_eq!(config.node.timeout, Duration::from_secs(15));
    }
}
