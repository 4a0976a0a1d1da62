//! What the admin API needs from the server process, beyond the replica.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use quorate_admin::cluster::Certificate;
use quorate_backup::archive::Backup;
use quorate_base::NodeId;
use serde::{Deserialize, Serialize};

/// The server process around a replica. Its methods must be quick, unless they say otherwise.
pub trait Environment: Send + Sync {
    /// When the process started.
    fn started(&self) -> SystemTime;

    /// The number of open client connections.
    fn connections(&self) -> usize;

    /// The heartbeat interval.
    fn heartbeat(&self) -> Duration;

    /// The election timeout.
    fn election_timeout(&self) -> Duration;

    /// The recent round-trip times to the other members.
    fn round_trips(&self) -> BTreeMap<NodeId, Duration>;

    /// The certificates in use, checked as the other side of a connection would check them.
    fn certificates(&self) -> Vec<Certificate>;

    /// The continuous backup, if one is configured.
    fn backup(&self) -> Option<&Backup>;

    /// The settings that should be equal on all members, by flag name. They contain no secrets.
    fn settings(&self) -> Vec<(&'static str, String)>;

    /// The value of `--initial-cluster-token`.
    fn cluster_token(&self) -> Option<&str> {
        None
    }

    /// The counts of the last five minutes, if the process keeps them.
    fn recent_counts(&self) -> Option<Counts> {
        None
    }

    /// The use of file descriptors, if it is known. This may block.
    fn open_files(&self) -> Option<OpenFiles> {
        None
    }
}

/// How often things have happened on one member in some period.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Counts {
    /// The gRPC calls that have ended, by the name of their code in the metrics.
    pub calls: BTreeMap<String, u64>,
    /// Writes that were proposed here and applied.
    pub writes: u64,
    /// Those that took more than a second.
    pub slow_writes: u64,
    /// Requests refused because of the memory limit.
    pub memory_refusals: u64,
    /// Client connections closed because a request or response made no progress.
    pub stalled_connections: u64,
    /// Peer connections refused because the member's data was lost, outdated or copied.
    pub rejected_members: u64,
    /// Peer connections refused for any reason.
    pub rejected_peer_connections: u64,
    /// Client connections that failed their TLS handshake or used the wrong scheme.
    pub failed_handshakes: u64,
    /// Requests of web pages that were refused because of their origin.
    pub refused_origins: u64,
    /// ZooKeeper connections that were closed because the member could not serve them.
    #[serde(default)]
    pub zookeeper_disconnects: u64,
    /// ZooKeeper connections that were closed because the client had not authenticated.
    #[serde(default)]
    pub zookeeper_anonymous: u64,
    /// Answered requests of Consul clients.
    #[serde(default)]
    pub consul_requests: u64,
    /// Those with a 5xx status.
    #[serde(default)]
    pub consul_failures: u64,
}

impl Counts {
    /// What has been added to `earlier`.
    pub fn since(&self, earlier: &Counts) -> Counts {
        let added = |field: fn(&Counts) -> u64| field(self).saturating_sub(field(earlier));
        let calls = self.calls.iter().map(|(code, count)| {
            let before = earlier.calls.get(code).copied().unwrap_or(0);
            (code.clone(), count.saturating_sub(before))
        });
        Counts {
            calls: calls.collect(),
            writes: added(|it| it.writes),
            slow_writes: added(|it| it.slow_writes),
            memory_refusals: added(|it| it.memory_refusals),
            stalled_connections: added(|it| it.stalled_connections),
            rejected_members: added(|it| it.rejected_members),
            rejected_peer_connections: added(|it| it.rejected_peer_connections),
            failed_handshakes: added(|it| it.failed_handshakes),
            refused_origins: added(|it| it.refused_origins),
            zookeeper_disconnects: added(|it| it.zookeeper_disconnects),
            zookeeper_anonymous: added(|it| it.zookeeper_anonymous),
            consul_requests: added(|it| it.consul_requests),
            consul_failures: added(|it| it.consul_failures),
        }
    }
}

/// A process's use of file descriptors.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OpenFiles {
    /// The open descriptors.
    pub open: u64,
    /// The most that may be open.
    pub limit: u64,
    /// The client connections among them.
    pub connections: u64,
    /// The most client connections that the limit allows.
    pub max_connections: u64,
}
