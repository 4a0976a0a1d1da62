//! What a server must be told to start. Plain values, already checked for syntax by whoever read the flags.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_backup::NodeConfigSource;
use quorate_backup::archive::BackupOptions;
use quorate_base::NodeId;
use quorate_member::{AuthOptions, ConsistencyChecks, Retention};

use crate::{ConsulOptions, ConsulPort, ZooKeeperOptions, ZooKeeperPort};

pub use quorate_etcd::{API_VERSION, CLUSTER_VERSION};
pub use quorate_member::{Member, peer_address, peer_url};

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

/// How to start a server. Made by [`ServerConfig::new`], then adjusted field by field.
#[derive(Clone, Debug)]
pub struct ServerConfig {
    /// This member.
    pub id: NodeId,
    /// The cluster.
    pub cluster: u64,
    /// This member's name.
    pub name: String,
    /// All members that the cluster is founded with, this one included; or those that [`quorate::join`] has
    /// found. Once the log has content, that says who the members are, and this only where else they may be
    /// reached.
    pub members: BTreeMap<NodeId, Member>,
    /// Whether a fresh data directory joins a running cluster, as a member that was added before, instead of
    /// founding one.
    pub join: bool,
    /// Tells clusters with the same members apart. With a token, a data directory belongs to this member if
    /// it was founded with the same name and token; without one, if it was founded with the same ids.
    pub token: Option<String>,
    /// Where everything is kept.
    pub data_dir: PathBuf,
    /// Where to listen for peers. May be empty for a cluster of one.
    pub listen_peers: Vec<SocketAddr>,
    /// What connects the members in place of TCP, see [`quorate::Config::transport`].
    pub transport: Option<Arc<dyn quorate::Transport>>,
    /// Where to listen for clients: gRPC and HTTP on the same port.
    pub listen_clients: Vec<SocketAddr>,
    /// Further addresses to listen on: with TLS, in the file system, or for some kinds of requests only.
    pub more_ports: Vec<Port>,
    /// Sockets that listen already. Where one has the address of a port, the port begins with the clients
    /// that wait there.
    pub listeners: Vec<Arc<TcpListener>>,
    /// How much history is kept; `None`: all that clients do not compact.
    pub auto_compaction: Option<Retention>,
    /// How many bytes the store may take on the disk; `None`: as many as the disk has.
    pub quota: Option<u64>,
    /// Where all committed changes are saved in addition.
    pub backup: Option<BackupOptions>,
    /// Whether the API is served as JSON over HTTP, too.
    pub json_gateway: bool,
    /// How many calls a client may have under way on one connection.
    pub max_concurrent_streams: u32,
    /// A client that has been silent for this long is pinged.
    pub keep_alive_interval: Duration,
    /// A client that does not answer a ping within this time is disconnected.
    pub keep_alive_timeout: Duration,
    /// The certificates for clients.
    pub client_tls: Option<Arc<quorate::tls::Tls>>,
    /// The certificates of [`transport`](ServerConfig::transport), to show when they expire.
    pub peer_tls: Option<Arc<quorate::tls::Tls>>,
    /// How many threads serve clients' connections; 1: the one that the server is started on.
    pub client_threads: usize,
    /// The client URLs to show in the member list. Empty: those of the listening addresses.
    pub advertise_clients: Vec<String>,
    /// How users log in.
    pub auth: AuthOptions,
    /// Origins of web pages that may use the HTTP API, besides those of this server's own address. `*`: all.
    pub cors: Vec<String>,
    /// Host names of this server for such pages, besides those that are advertised. `*`: all.
    pub host_whitelist: Vec<String>,
    /// The heartbeat interval.
    pub heartbeat: Duration,
    /// How long a follower waits without a leader before it campaigns.
    pub election: Duration,
    /// The priority of this member as a leader.
    pub priority: quorate::Priority,
    /// Whether linearizable reads rely on the members' clocks running about equally fast, see
    /// [`quorate::Config::leases`].
    pub lease_reads: bool,
    /// When members compare their keys.
    pub consistency: ConsistencyChecks,
    /// Whether membership changes that would cost the cluster its quorum are refused.
    pub strict_reconfig_check: bool,
    /// How many learners may be added that stay learners.
    pub max_learners: usize,
    /// How many operations a transaction may have. Until all members are of this release, it is at most
    /// [`quorate_kv::check::MAX_TXN_OPS`].
    pub max_txn_ops: usize,
    /// The longest request in bytes.
    pub max_request_bytes: usize,
    /// Calls that take longer are logged, except those that wait for other clients.
    pub slow_request: Duration,
    /// How often a watcher that asked for it is told the revision while nothing happens.
    pub progress_interval: Duration,
    /// Whether the metrics say how long calls took, method by method.
    pub extensive_metrics: bool,
}

/// Settings beyond those of [`ServerConfig`], for [`start_with`](crate::start_with). Start from the default and set
/// fields.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ServerOptions {
    /// How much memory the server may use. `None`: derived from the control group's limit or the machine.
    pub memory_limit: Option<quorate_member::MemoryLimit>,
    /// How long a client may take for one piece of a request or response while others need its memory.
    pub stall_timeout: Duration,
    /// How the server looks for damage and repairs it.
    pub repair: quorate_member::RepairOptions,
    /// Whether the web console is served under `/ui/`. The admin API is served in any case.
    pub console: bool,
    /// Where to listen for ZooKeeper clients. Without a port, their front end is not started.
    pub zookeeper_ports: Vec<ZooKeeperPort>,
    /// The settings of that front end.
    pub zookeeper: ZooKeeperOptions,
    /// Where to listen for Consul clients.
    pub consul_ports: Vec<ConsulPort>,
    /// The settings of their front end.
    pub consul: ConsulOptions,
    /// Where to answer DNS queries for services, over UDP and TCP.
    pub dns_ports: Vec<SocketAddr>,
    /// How long all members must have run this version before the upgrade is finalized. `None`: only on request.
    pub finalize_after: Option<Duration>,
    /// For how long the history of ZooKeeper's nodes is kept, as far as the quota allows.
    pub zookeeper_retention: Duration,
    /// The same for Consul's keys.
    pub consul_retention: Duration,
    /// Whether the leader records the remaining TTL of leases, so that the next one does not restart them.
    pub lease_checkpoints: bool,
    /// The [URL](quorate_backup::witness::Location) of a witness for a cluster that has never had one.
    pub initial_witness: Option<String>,
    /// How this member authenticates to the witness.
    pub witness_credentials: quorate_backup::witness::Credentials,
    /// The queue of an [`AuditWriter`](crate::AuditWriter). `None`: there is no audit log.
    pub audit_log: Option<Arc<quorate_member::audit::AuditLog>>,
    /// The number of lines that the program's own log has dropped, for the metrics.
    pub dropped_log_lines: Arc<std::sync::atomic::AtomicU64>,
    /// Lowers the sizes of all caches, buffers and thresholds, for tests.
    #[doc(hidden)]
    pub shrink: quorate_base::Shrink,
    /// A test's disk for the log and the store, in place of the data directory.
    #[doc(hidden)]
    pub disk: Option<Arc<dyn quorate_base::Disk>>,
}

// Released versions had these, and the witness's store would take them away. The options never call it.
impl std::panic::UnwindSafe for ServerOptions {}
impl std::panic::RefUnwindSafe for ServerOptions {}

impl Default for ServerOptions {
    fn default() -> ServerOptions {
        let replica = quorate_member::Options::default();
        ServerOptions {
            memory_limit: replica.memory_limit,
            stall_timeout: replica.stall_timeout,
            finalize_after: replica.finalize_after,
            zookeeper_retention: replica.zookeeper_retention,
            consul_retention: replica.consul_retention,
            lease_checkpoints: replica.lease_checkpoints,
            repair: replica.repair,
            initial_witness: None,
            audit_log: None,
            dropped_log_lines: Arc::default(),
            witness_credentials: Default::default(),
            shrink: replica.shrink,
            disk: None,
            console: true,
            zookeeper_ports: Vec::new(),
            zookeeper: ZooKeeperOptions::default(),
            consul_ports: Vec::new(),
            dns_ports: Vec::new(),
            consul: ConsulOptions::default(),
        }
    }
}

impl ServerConfig {
    /// A server with etcd's defaults: heartbeat 100 ms, election 1 s, requests up to 1.5 MiB, progress every
    /// 10 minutes.
    pub fn new(
        id: NodeId,
        cluster: u64,
        members: BTreeMap<NodeId, Member>,
        data_dir: impl Into<PathBuf>,
    ) -> ServerConfig {
        ServerConfig {
            id,
            cluster,
            name: members
                .get(&id)
                .map_or_else(String::new, |member| member.name.clone()),
            members,
            join: false,
            token: None,
            data_dir: data_dir.into(),
            listen_peers: Vec::new(),
            transport: None,
            listen_clients: Vec::new(),
            more_ports: Vec::new(),
            listeners: Vec::new(),
            auto_compaction: None,
            quota: None,
            backup: None,
            json_gateway: true,
            max_concurrent_streams: u32::MAX,
            keep_alive_interval: Duration::from_secs(2 * 3600),
            keep_alive_timeout: Duration::from_secs(20),
            client_tls: None,
            peer_tls: None,
            client_threads: 1,
            advertise_clients: Vec::new(),
            auth: AuthOptions::default(),
            cors: Vec::new(),
            host_whitelist: Vec::new(),
            heartbeat: Duration::from_millis(100),
            election: Duration::from_secs(1),
            priority: quorate::Priority::Normal,
            lease_reads: false,
            consistency: ConsistencyChecks::default(),
            strict_reconfig_check: true,
            max_learners: 1,
            max_txn_ops: quorate_kv::check::MAX_TXN_OPS,
            max_request_bytes: 1_572_864,
            slow_request: Duration::from_millis(300),
            progress_interval: Duration::from_secs(600),
            extensive_metrics: false,
        }
    }

    /// How long a request may take: etcd's rule.
    fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + self.election * 2
    }

    /// Everything to listen on for clients. As in etcd, entries for the same address share one socket. It is
    /// marked with TLS if any of them is.
    pub(crate) fn ports(&self) -> Vec<Port> {
        let mut ports: Vec<Port> = Vec::new();
        for port in self.listed_ports() {
            // Port 0 is a new free port each time.
            let is_fixed = port.address.port().is_none_or(|address| address.port() != 0);
            let is_same = |other: &&mut Port| other.address == port.address && other.serves == port.serves;
            match ports.iter_mut().find(is_same) {
                Some(same) if is_fixed => same.tls |= port.tls,
                _ => ports.push(port),
            }
        }
        ports
    }

    /// Whether this address is listed without TLS for this role.
    pub(crate) fn allows_plain(&self, address: &Address, serves: Serves) -> bool {
        self.listed_ports()
            .any(|port| !port.tls && port.address == *address && port.serves == serves)
    }

    fn listed_ports(&self) -> impl Iterator<Item = Port> {
        let plain = self.listen_clients.iter().map(|address| Port {
            address: Address::Tcp(*address),
            tls: false,
            serves: Serves::Everything,
        });
        plain.chain(self.more_ports.iter().cloned())
    }

    /// The replica's part of this, without what is known only at startup.
    pub(crate) fn replica_options(&self) -> quorate_member::Options {
        let mut options = quorate_member::Options::default();
        options.client_urls = self.advertise_clients.clone();
        options.auth = self.auth.clone();
        options.auto_compaction = self.auto_compaction;
        options.quota = self.quota;
        options.consistency = self.consistency;
        options.strict_reconfig_check = self.strict_reconfig_check;
        options.max_learners = self.max_learners;
        options.max_txn_ops = self.max_txn_ops;
        options.progress_interval = self.progress_interval;
        options
    }
}

impl NodeConfigSource for ServerConfig {
    fn node_config(&self) -> quorate::Config {
        let members = self.members.iter().map(|(id, member)| {
            let addresses = member.peer_urls.iter().map(|url| peer_address(url)).collect();
            let member = quorate::Member {
                name: member.name.clone(),
                addresses,
                ..quorate::Member::default()
            };
            (*id, member)
        });
        let members: BTreeMap<NodeId, quorate::Member> = members.collect();
        let mut node = quorate::Config::new(self.id, self.cluster, &self.name, members, &self.data_dir);
        node.join = self.join;
        node.token = self.token.clone();
        node.priority = self.priority;
        node.leases = self.lease_reads;
        node.listen_peers = self.listen_peers.clone();
        node.transport = self.transport.clone();
        node.heartbeat = self.heartbeat;
        node.election = self.election;
        node.max_proposal = self.max_request_bytes;
        node.timeout = self.request_timeout();
        node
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
            config.more_ports.push(Port {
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
        assert_eq!(config.request_timeout(), Duration::from_secs(7));
        config.election = Duration::from_millis(5000);
        assert_eq!(config.request_timeout(), Duration::from_secs(15));
    }
}
