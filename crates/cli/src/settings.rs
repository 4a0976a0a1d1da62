//! The checked settings of `quorate serve`: addresses, members, ids, limits. Nothing is bound here.
//!
//! The checks and defaults are etcd's, with one exception. etcd makes the operator write the same URL twice.
//! Here an advertised URL that is not given comes from `--initial-cluster` or from the listening URL.

mod addresses;
mod auth;
mod consistency;
mod consul;
mod limits;
mod members;
mod witness;
mod zookeeper;

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use quorate::Priority;
use quorate::tls::TlsOptions;
use quorate_base::NodeId;
use quorate_server::backup::archive::BackupOptions;
use quorate_server::{
    AuthOptions, ConsistencyChecks, ConsulOptions, ConsulPort, MemoryLimit, Port, Retention,
    ZooKeeperOptions, ZooKeeperPort, ids,
};

pub use addresses::Listen;
use addresses::{TakenAddresses, advertised, flag_of, peer_addresses, ports, urls};
pub(crate) use limits::memory_limit;
use limits::{
    auto_compaction, backup, client_threads, finalize_after, keep_alive, max_concurrent_streams,
    max_learners, max_request_bytes, progress_interval, slow_request, timing,
};
pub use members::Member;
use members::{Founders, founders, returning};

use crate::flags::Values;
use crate::tls::Side;
use crate::urls::{Url, UrlError};

/// All settings of a server.
#[derive(Clone, Debug)]
pub struct Settings {
    /// This member's name.
    pub name: String,
    /// This member's id, if it founds the cluster.
    pub id: NodeId,
    /// The cluster's id, if this member founds it.
    pub cluster_id: u64,
    /// All members that the flags name, this one included.
    pub members: BTreeMap<NodeId, Member>,
    /// `--initial-cluster-state=existing`: without a data directory the member joins a running cluster.
    pub joins: bool,
    /// `--initial-cluster-token`
    pub token: String,
    /// The directory of the log and the store.
    pub data_dir: PathBuf,
    /// Addresses to bind for peers.
    pub listen_peers: Listen,
    /// Addresses to bind for clients, and what is served at each.
    pub ports: Vec<Port>,
    /// Addresses to bind for ZooKeeper clients.
    pub zookeeper_ports: Vec<ZooKeeperPort>,
    /// The settings of their front end.
    pub zookeeper: ZooKeeperOptions,
    /// Addresses to bind for Consul clients.
    pub consul_ports: Vec<ConsulPort>,
    /// The settings of their front end.
    pub consul: ConsulOptions,
    /// Addresses to bind for DNS.
    pub dns_ports: Vec<std::net::SocketAddr>,
    /// How much history is kept.
    pub auto_compaction: Option<Retention>,
    /// How many bytes the store may take.
    pub quota: Option<u64>,
    /// Where everything that is committed is saved, too.
    pub backup: Option<BackupOptions>,
    /// Whether the API is served as JSON over HTTP.
    pub json_gateway: bool,
    /// How many calls a client may have under way on one connection.
    pub max_concurrent_streams: u32,
    /// When a silent client is pinged, and how long it may take to answer.
    pub keep_alive: (Duration, Duration),
    /// Certificates for connections between members.
    pub peer_tls: Option<TlsOptions>,
    /// Certificates for clients.
    pub client_tls: Option<TlsOptions>,
    /// Client URLs for the member list.
    pub advertise_clients: Vec<Url>,
    /// How users log in.
    pub auth: AuthOptions,
    /// Origins of web pages that may use the HTTP API.
    pub cors: Vec<String>,
    /// Further names of this server for such pages.
    pub host_whitelist: Vec<String>,
    /// The time between two heartbeats of a leader.
    pub heartbeat: Duration,
    /// The shortest silence after which a follower campaigns.
    pub election: Duration,
    /// The election priority.
    pub priority: Priority,
    /// Whether reads rely on the clocks of the members.
    pub lease_reads: bool,
    /// Whether the leader records the remaining TTL of leases.
    pub lease_checkpoints: bool,
    /// When members compare their keys.
    pub consistency: ConsistencyChecks,
    /// Scrubbing and the repair of the store.
    pub repair: quorate_member::RepairOptions,
    /// Whether changes that cost the quorum are refused.
    pub strict_reconfig_check: bool,
    /// How many learners may be added.
    pub max_learners: usize,
    /// How many operations a transaction may have.
    pub max_txn_ops: usize,
    /// Largest request, in bytes.
    pub max_request_bytes: usize,
    /// Requests that take longer are logged.
    pub slow_request: Duration,
    /// The time between two progress notifications to an idle watcher.
    pub progress_interval: Duration,
    pub extensive_metrics: bool,
    /// How many threads serve clients.
    pub client_threads: usize,
    /// `None`: the server derives it.
    pub memory_limit: Option<MemoryLimit>,
    /// `None`: upgrades are finalized only on request.
    pub finalize_after: Option<Duration>,
    pub initial_witness: Option<String>,
    pub witness_credentials: quorate_server::backup::witness::Credentials,
    /// How long ZooKeeper's and Consul's history is kept.
    pub retentions: [Duration; 2],
}

/// Why the flags are not accepted.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum SettingsError {
    /// A URL of a flag is wrong.
    #[error("{flag}: {error}")]
    Url {
        /// The flag or variable.
        flag: String,
        /// What is wrong.
        error: UrlError,
    },
    /// DNS does not name the members at the moment. The flags may be right.
    #[error("--discovery-srv: {0}")]
    Discovery(String),
    /// Any other error about one flag, as a sentence.
    #[error("{0}")]
    Wrong(String),
}

type Result<T> = std::result::Result<T, SettingsError>;

fn wrong<T>(text: impl Into<String>) -> Result<T> {
    Err(SettingsError::Wrong(text.into()))
}

/// Everything that is wrong with the settings. It is never empty.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub struct SettingsErrors(Vec<SettingsError>);

impl fmt::Display for SettingsErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let texts: Vec<String> = self.0.iter().map(ToString::to_string).collect();
        f.write_str(&texts.join("\n"))
    }
}

impl SettingsErrors {
    /// Whether another start with the same flags may succeed.
    pub fn is_transient(&self) -> bool {
        self.0
            .iter()
            .all(|error| matches!(error, SettingsError::Discovery(_)))
    }

    /// The value. After an error, notes that and returns the default, so that the other checks go on.
    fn or_nothing<T: Default>(&mut self, checked: Result<T>) -> T {
        checked.unwrap_or_else(|error| {
            self.0.push(error);
            T::default()
        })
    }
}

impl Settings {
    /// Checks the flags. A member that belongs to a cluster already (`returns`) knows from its data who it
    /// is, so its flags may name the members of an earlier configuration.
    pub fn new(values: &Values, returns: bool) -> std::result::Result<Settings, SettingsErrors> {
        let mut errors = SettingsErrors(Vec::new());
        let listen_peer_urls = errors.or_nothing(urls(values, "listen-peer-urls"));
        let listen_client_urls = errors.or_nothing(urls(values, "listen-client-urls"));
        let advertise_clients =
            errors.or_nothing(advertised(values, "advertise-client-urls", &listen_client_urls));
        let members = match returns {
            true => returning(values, &listen_peer_urls),
            false => founders(values, &listen_peer_urls),
        };
        let founders = errors.or_nothing(members.map(Some));
        let listen_peers = errors.or_nothing(peer_addresses(values, &listen_peer_urls));
        let ports = errors.or_nothing(ports(values, &listen_client_urls));
        let mut taken = TakenAddresses::new(&ports, &listen_peers);
        let zookeeper_ports = errors.or_nothing(zookeeper::ports(values, &mut taken));
        let zookeeper = zookeeper::options(values, &mut errors);
        let consul_ports = errors.or_nothing(consul::ports(values, &mut taken));
        let dns_ports = errors.or_nothing(consul::dns_ports(values, &mut taken));
        let consul = errors.or_nothing(consul::options(values));
        let data_dir = errors.or_nothing(data_dir(values));
        let (heartbeat, election) = errors.or_nothing(timing(values));
        let max_learners = errors.or_nothing(max_learners(values));
        let max_request_bytes = errors.or_nothing(max_request_bytes(values));
        let max_concurrent_streams = errors.or_nothing(max_concurrent_streams(values));
        let client_threads = errors.or_nothing(client_threads(values));
        let memory_limit = errors.or_nothing(memory_limit(values));
        let retentions = ["zookeeper-retention", "consul-retention"]
            .map(|flag| errors.or_nothing(limits::retention(values, flag)));
        let finalize_after = errors.or_nothing(finalize_after(values));
        let initial_witness = errors.or_nothing(witness::initial(values));
        let witness_credentials = errors.or_nothing(witness::credentials(values));
        let auto_compaction = errors.or_nothing(auto_compaction(values));
        let backup = errors.or_nothing(backup(values));
        let auth = errors.or_nothing(auth::options(values));
        let repair = errors.or_nothing(consistency::repair(values));
        let consistency = errors.or_nothing(consistency::checks(values));
        let mut tls = |side: Side, needed_by: Option<&str>| {
            let options = side.options(values, &data_dir, needed_by);
            errors.or_nothing(options.map_err(SettingsError::Wrong))
        };
        let peer_tls = tls(Side::Peer, listen_peers.tls.first().map(|_| "listen-peer-urls"));
        let for_etcd = ports.iter().find(|port| port.tls).map(flag_of);
        let for_zookeeper = zookeeper_ports
            .iter()
            .find(|port| port.tls)
            .map(|_| zookeeper::URLS);
        let for_consul = consul_ports.iter().find(|port| port.tls).map(|_| consul::URLS);
        let client_tls = tls(Side::Client, for_etcd.or(for_zookeeper).or(for_consul));
        let (Some(Founders { id, members }), []) = (founders, &errors.0[..]) else {
            return Err(errors);
        };
        assert!(members.contains_key(&id), "this member is one of the members");
        Ok(Settings {
            name: values.get("name").to_owned(),
            id,
            cluster_id: ids::cluster_id(members.keys().copied()),
            members,
            joins: values.get("initial-cluster-state") == "existing",
            token: values.get("initial-cluster-token").to_owned(),
            data_dir,
            listen_peers,
            ports,
            retentions,
            zookeeper_ports,
            zookeeper,
            consul_ports,
            dns_ports,
            consul,
            auto_compaction,
            backup,
            // As in etcd, a negative number means no limit. So does 0, which [`Values::run_as`] has replaced
            // under etcd's name.
            quota: values
                .get("quota-backend-bytes")
                .parse()
                .ok()
                .filter(|quota| *quota > 0),
            json_gateway: values.is_true("enable-grpc-gateway"),
            max_concurrent_streams,
            keep_alive: keep_alive(values),
            peer_tls,
            client_tls,
            advertise_clients,
            auth,
            cors: given_list(values, "cors"),
            host_whitelist: given_list(values, "host-whitelist"),
            heartbeat,
            election,
            priority: match values.get("election-priority") {
                "low" => Priority::Low,
                "high" => Priority::High,
                _ => Priority::Normal,
            },
            lease_reads: values.is_true("lease-reads"),
            lease_checkpoints: consistency::lease_checkpoints(values),
            consistency,
            repair,
            strict_reconfig_check: values.is_true("strict-reconfig-check"),
            max_learners,
            max_txn_ops: usize::try_from(values.number("max-txn-ops")).unwrap_or(usize::MAX),
            max_request_bytes,
            slow_request: slow_request(values),
            progress_interval: progress_interval(values),
            extensive_metrics: values.get("metrics") == "extensive",
            client_threads,
            memory_limit,
            finalize_after,
            initial_witness,
            witness_credentials,
        })
    }
}

fn data_dir(values: &Values) -> Result<PathBuf> {
    match values.get("data-dir") {
        "" => wrong("--data-dir must not be empty"),
        dir => Ok(PathBuf::from(dir)),
    }
}

/// The items of a list that was set. The default does not count.
fn given_list(values: &Values, flag: &str) -> Vec<String> {
    let given = if values.is_set(flag) { values.get(flag) } else { "" };
    let items = given.split(',').map(str::trim);
    items.filter(|item| !item.is_empty()).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use quorate_server::{Address, Serves};

    use super::*;

    pub fn settings(args: &[&str]) -> std::result::Result<Settings, SettingsErrors> {
        Settings::new(&values(args), false)
    }

    pub fn values(args: &[&str]) -> Values {
        Values::parse(args.iter().map(|s| (*s).to_owned()), []).expect("flags parse")
    }

    pub fn refusal(args: &[&str]) -> String {
        settings(args).expect_err("refused").to_string()
    }

    #[test]
    fn no_flags_make_a_single_node() {
        let s = settings(&[]).unwrap();
        assert_eq!(
            (s.name.as_str(), s.data_dir.to_str().unwrap()),
            ("default", "quorate.data")
        );
        let address = |text: &str| Address::Tcp(text.parse().unwrap());
        let port = Port {
            address: address("127.0.0.1:2379"),
            tls: false,
            serves: Serves::Everything,
        };
        assert_eq!(s.ports, [port]);
        assert_eq!(s.listen_peers.plain, [address("127.0.0.1:2380")]);
        assert_eq!(s.members.len(), 1);
        assert_eq!(
            format!("{:x} {:x}", s.id.get(), s.cluster_id),
            "8e9e05c52164694d cdf818194e3a8c32"
        );
        assert_eq!(
            (s.heartbeat, s.election),
            (Duration::from_millis(100), Duration::from_secs(1))
        );
    }

    #[test]
    fn wrong_settings_are_refused_with_a_reason() {
        assert_eq!(
            refusal(&["--name=n9", "--initial-cluster=n1=http://127.0.0.1:1"]),
            "--initial-cluster lists n1, but not this member (--name is \"n9\")"
        );
        assert!(
            refusal(&[
                "--initial-cluster=default=http://a:1",
                "--initial-advertise-peer-urls=http://b:1"
            ])
            .contains("must match")
        );
        assert!(
            refusal(&["--initial-cluster=a=http://a:1,b=http://a:1"]).contains("is listed for both a and b")
        );
        assert!(refusal(&["--initial-cluster=http://a:1"]).contains("name=http://host:port"));
        assert!(
            refusal(&["--listen-client-urls=http://0.0.0.0:2379"])
                .starts_with("--advertise-client-urls is required")
        );
        assert!(refusal(&["--listen-client-urls=https://127.0.0.1:2379"]).contains("--cert-file"));
        assert!(refusal(&["--listen-peer-urls=http://example.org:1"]).contains("IP address"));
        assert!(settings(&["--initial-cluster-state=existing"]).unwrap().joins);
        assert!(settings(&["--metrics=extensive"]).unwrap().extensive_metrics);
        assert!(refusal(&["--max-learners=-1"]).contains("must not be negative"));
        assert!(refusal(&["--election-timeout=499"]).contains("at least 5 times"));
        assert!(refusal(&["--election-timeout=50001"]).contains("at most 50000"));
        assert!(refusal(&["--heartbeat-interval=0"]).contains("at least 1"));
        assert!(refusal(&["--max-request-bytes=0"]).contains("at least 1"));
        assert!(refusal(&["--data-dir="]).contains("must not be empty"));
    }
}
