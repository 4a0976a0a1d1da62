//! Checks the flags of `quorate serve`, and writes them into a [`ServerConfig`]. Nothing is bound here.
//!
//! To find where a flag of `flags::table` takes effect, look up the field that it sets in [`Settings::new`] or
//! [`read_options`], and then the code that reads this field. The flags that only this program acts on, such as those
//! of the logs, are read from [`Values`] in `serve` and `logging`.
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

use std::fmt;

use quorate::Priority;
use quorate::tls::TlsOptions;
use quorate_member::ids;
use quorate_server::{Address, ServerConfig};

pub use addresses::Listen;
use addresses::{TakenAddresses, advertised, flag_of, peer_addresses, ports, texts, urls};
pub(crate) use limits::memory_limit;
use members::{Founders, founders, returning};

use crate::flags::Values;
use crate::tls::Side;
use crate::urls::UrlError;

/// The configuration of a server, and what `serve` still has to open for it.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The IDs in its `node` are those that this member has if it bootstraps the cluster.
    pub server: ServerConfig,
    /// All addresses to bind for peers. The node can bind only plain TCP ports; the others need a transport.
    pub listen_peers: Listen,
    /// The certificate files for connections between members.
    pub peer_tls: Option<TlsOptions>,
    /// The certificate files for clients.
    pub client_tls: Option<TlsOptions>,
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
        let Founders { id, members } = errors.or_nothing(members);
        let cluster = ids::cluster_id(members.keys().copied());
        let mut server = ServerConfig::new(id, cluster, members, values.get("data-dir"));
        server.node.name = values.get("name").to_owned();
        server.node.join = values.get("initial-cluster-state") == "existing";
        server.node.token = Some(values.get("initial-cluster-token").to_owned());
        server.member.client_urls = texts(&advertise_clients);

        let listen_peers = errors.or_nothing(peer_addresses(values, &listen_peer_urls));
        server.node.listen_peers = listen_peers.plain.iter().filter_map(Address::port).collect();
        server.ports = errors.or_nothing(ports(values, &listen_client_urls));
        let mut taken = TakenAddresses::new(&server.ports, &listen_peers);
        server.zookeeper_ports = errors.or_nothing(zookeeper::ports(values, &mut taken));
        server.zookeeper = zookeeper::options(values, &mut errors);
        server.consul_ports = errors.or_nothing(consul::ports(values, &mut taken));
        server.dns_ports = errors.or_nothing(consul::dns_ports(values, &mut taken));
        server.consul = errors.or_nothing(consul::options(values));

        errors.or_nothing(check_data_dir(values));
        read_options(values, &mut server, &mut errors);

        let mut tls = |side: Side, needed_by: Option<&str>| {
            let options = side.options(values, &server.node.data_dir, needed_by);
            errors.or_nothing(options.map_err(SettingsError::Wrong))
        };
        let peer_tls = tls(Side::Peer, listen_peers.tls.first().map(|_| "listen-peer-urls"));
        let client_tls = tls(Side::Client, flag_with_client_tls(&server));
        if !errors.0.is_empty() {
            return Err(errors);
        }
        assert!(
            server.node.members.contains_key(&id),
            "this member is one of the members"
        );
        Ok(Settings {
            server,
            listen_peers,
            peer_tls,
            client_tls,
        })
    }
}

/// Reads the flags that do not depend on the members or the addresses. Errors are reported in this order.
fn read_options(values: &Values, server: &mut ServerConfig, errors: &mut SettingsErrors) {
    let (heartbeat, election) = errors.or_nothing(limits::timing(values));
    server.node.heartbeat = heartbeat;
    server.set_election_timeout(election);
    server.member.max_learners = errors.or_nothing(limits::max_learners(values));
    server.node.max_proposal = errors.or_nothing(limits::max_request_bytes(values));
    server.max_concurrent_streams = errors.or_nothing(limits::max_concurrent_streams(values));
    server.client_threads = errors.or_nothing(limits::client_threads(values));
    server.member.memory_limit = errors.or_nothing(limits::memory_limit(values));
    server.member.zookeeper_retention = errors.or_nothing(limits::retention(values, "zookeeper-retention"));
    server.member.consul_retention = errors.or_nothing(limits::retention(values, "consul-retention"));
    server.member.finalize_after = errors.or_nothing(limits::finalize_after(values));
    server.member.initial_witness = errors.or_nothing(witness::initial(values));
    server.witness_credentials = errors.or_nothing(witness::credentials(values));
    server.member.auto_compaction = errors.or_nothing(limits::auto_compaction(values));
    server.backup = errors.or_nothing(limits::backup(values));
    server.member.auth = errors.or_nothing(auth::options(values));
    server.member.repair = errors.or_nothing(consistency::repair(values));
    server.member.consistency = errors.or_nothing(consistency::checks(values));

    // Any value that the flag table accepts is valid for these.
    server.node.priority = match values.get("election-priority") {
        "low" => Priority::Low,
        "high" => Priority::High,
        _ => Priority::Normal,
    };
    server.node.leases = values.is_true("lease-reads");
    server.member.quota = limits::quota(values);
    server.member.lease_checkpoints = consistency::lease_checkpoints(values);
    server.member.strict_reconfig_check = values.is_true("strict-reconfig-check");
    server.member.max_txn_ops = usize::try_from(values.number("max-txn-ops")).unwrap_or(usize::MAX);
    server.member.progress_interval = limits::progress_interval(values);
    server.etcd.slow_request = limits::slow_request(values);
    server.etcd.extensive_metrics = values.get("metrics") == "extensive";
    server.json_gateway = values.is_true("enable-grpc-gateway");
    server.console = values.is_true("enable-console");
    server.cors = given_list(values, "cors");
    server.host_whitelist = given_list(values, "host-whitelist");
    (server.keep_alive_interval, server.keep_alive_timeout) = limits::keep_alive(values);
}

/// The first flag that asks for a client port with TLS.
fn flag_with_client_tls(server: &ServerConfig) -> Option<&'static str> {
    let for_etcd = server.ports.iter().find(|port| port.tls).map(flag_of);
    let for_zookeeper = server.zookeeper_ports.iter().any(|port| port.tls);
    let for_consul = server.consul_ports.iter().any(|port| port.tls);
    for_etcd
        .or(for_zookeeper.then_some(zookeeper::URLS))
        .or(for_consul.then_some(consul::URLS))
}

fn check_data_dir(values: &Values) -> Result<()> {
    match values.get("data-dir") {
        "" => wrong("--data-dir must not be empty"),
        _ => Ok(()),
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
    use std::time::Duration;

    use quorate_server::{Port, Serves};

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
            (
                s.server.node.name.as_str(),
                s.server.node.data_dir.to_str().unwrap()
            ),
            ("default", "quorate.data")
        );
        let address = |text: &str| Address::Tcp(text.parse().unwrap());
        let port = Port {
            address: address("127.0.0.1:2379"),
            tls: false,
            serves: Serves::Everything,
        };
        assert_eq!(s.server.ports, [port]);
        assert_eq!(s.listen_peers.plain, [address("127.0.0.1:2380")]);
        assert_eq!(s.server.node.members.len(), 1);
        assert_eq!(
            format!("{:x} {:x}", s.server.node.id.get(), s.server.node.cluster),
            "8e9e05c52164694d cdf818194e3a8c32"
        );
        assert_eq!(
            (s.server.node.heartbeat, s.server.node.election),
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
        assert!(
            settings(&["--initial-cluster-state=existing"])
                .unwrap()
                .server
                .node
                .join
        );
        assert!(
            settings(&["--metrics=extensive"])
                .unwrap()
                .server
                .etcd
                .extensive_metrics
        );
        assert!(refusal(&["--max-learners=-1"]).contains("must not be negative"));
        assert!(refusal(&["--election-timeout=499"]).contains("at least 5 times"));
        assert!(refusal(&["--election-timeout=50001"]).contains("at most 50000"));
        assert!(refusal(&["--heartbeat-interval=0"]).contains("at least 1"));
        assert!(refusal(&["--max-request-bytes=0"]).contains("at least 1"));
        assert!(refusal(&["--data-dir="]).contains("must not be empty"));
    }
}
