//! The configuration of a node. There are few options: where only one value is safe, there is none.

pub(crate) mod tuning;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::NodeId;
use quorate_net::Transport;
use quorate_node::event::Nanos;
use quorate_node::handshake::FEATURE_LEVEL;
use quorate_raft::Priority;
use tokio::runtime::Handle as Runtime;

use crate::membership::Member;

/// The configuration of a node. [`Config::new`] makes one with defaults, and each field can be changed.
#[derive(Clone, Debug)]
pub struct Config {
    /// The id of this member.
    pub id: NodeId,
    /// The id of the cluster. Nodes of different clusters refuse each other.
    pub cluster: u64,
    /// The member's name, for logs and the `identity` file.
    pub name: String,
    /// All members with their addresses, this one included. The founders of a cluster need the same list,
    /// which becomes its first membership. From then on the membership is in the log, and this list may go
    /// out of date. A later start adds no member from this list. The member tells the others its own
    /// addresses from it, and tries theirs after those in the log.
    pub members: BTreeMap<NodeId, Member>,
    /// The directory for all data. It is created if it does not exist. Nothing else may use it.
    pub data_dir: PathBuf,
    /// The addresses to listen on for peers. May be empty for a cluster of one.
    pub listen_peers: Vec<SocketAddr>,
    /// Makes and accepts the connections between members, in place of TCP. It listens by itself, so
    /// [`listen_peers`](Config::listen_peers) must be empty.
    pub transport: Option<Arc<dyn Transport>>,
    /// The runtime that serves the connections between members. `None`: the node's own. A runtime on another
    /// thread takes work off the node's thread, at the price of a wake-up for each turn of the node. It needs
    /// the drivers for I/O and time. If it ends before the node, it ends the node.
    pub peer_runtime: Option<Runtime>,
    /// The interval of the leader's heartbeats.
    pub heartbeat: Duration,
    /// The election timeout. It must be at least five heartbeat intervals. A follower campaigns when it has
    /// had no message from a leader for a random time between this and twice this. A high or low
    /// [priority](Config::priority) changes that range. Without [leases](Config::leases), followers campaign
    /// sooner if the leader's process is certainly gone.
    pub election: Duration,
    /// The longest command in bytes.
    pub max_proposal: usize,
    /// The time limit of a proposal, a read, a membership change or an [`ask`](crate::Handle::ask). A host of many
    /// groups that has just started may first hold a request for half as long.
    pub timeout: Duration,
    /// This member's priority as a leader. If the voters have different priorities, leadership moves to one
    /// with the highest priority that has caught up. Priorities do not affect votes, so the others elect a
    /// leader while the preferred ones are down.
    pub priority: Priority,
    /// Whether a leader serves linearizable reads by a lease, without asking the others (thesis §6.4.1). All
    /// members must have the same value, and with leases also the same election timeout. Members that differ
    /// refuse each other.
    ///
    /// **Sound only while the rates of the members' monotonic clocks differ by less than an eighth.** With a
    /// slower clock, a leader that was replaced may answer stale reads. Without leases, reads cost a round
    /// trip to a majority and do not depend on clocks.
    pub leases: bool,
    /// The feature level that this node claims to support. The cluster uses the highest level that all
    /// members support, once the upgrade is [finalized](crate::Builder::finalize_after), and never goes back to a
    /// lower one. With level 1 the membership cannot change.
    pub features: u32,
    /// Whether a new data directory joins a running cluster instead of founding one. The member must have
    /// been [added](crate::MemberChange::AddLearner) before. [`join`](crate::join) returns the values for
    /// [`id`](Config::id), [`cluster`](Config::cluster) and [`members`](Config::members).
    pub join: bool,
    /// A text that tells this cluster from others. The data directory records it. With a token, later starts
    /// compare the token and the [`name`](Config::name), and take id and cluster from the directory. Without
    /// one, they compare [`id`](Config::id) and [`cluster`](Config::cluster).
    pub token: Option<String>,
}

/// The highest value of [`Config::max_proposal`].
pub(crate) const MAX_PROPOSAL: usize = 1 << 30;

impl Config {
    /// A configuration with the defaults: heartbeat 100 ms, election timeout 1 s, commands up to 1.5 MiB,
    /// requests up to 7 s.
    pub fn new(
        id: NodeId,
        cluster: u64,
        name: impl Into<String>,
        members: BTreeMap<NodeId, impl Into<Member>>,
        data_dir: impl Into<PathBuf>,
    ) -> Config {
        Config {
            id,
            cluster,
            name: name.into(),
            members: members
                .into_iter()
                .map(|(id, member)| (id, member.into()))
                .collect(),
            data_dir: data_dir.into(),
            listen_peers: Vec::new(),
            transport: None,
            peer_runtime: None,
            heartbeat: Duration::from_millis(100),
            election: Duration::from_secs(1),
            max_proposal: 3 << 19,
            timeout: Duration::from_secs(7),
            priority: Priority::Normal,
            leases: false,
            features: FEATURE_LEVEL,
            join: false,
            token: None,
        }
    }

    /// How long a stopping node waits for its disk: first until the state machine is flushed, then until its
    /// threads have released the directory.
    pub(crate) fn shutdown_timeout(&self) -> Duration {
        self.timeout.saturating_mul(4)
    }

    /// The first error in these values, if any.
    pub(crate) fn problem(&self) -> Option<String> {
        if self.id == NodeId::ZERO {
            return Some("the member ID must not be 0".into());
        }
        if self.members.contains_key(&NodeId::ZERO) {
            return Some("a member has the ID 0".into());
        }
        if self.heartbeat < Duration::from_millis(1) {
            return Some("the heartbeat interval must be at least 1 ms".into());
        }
        if self.election < self.heartbeat * 5 {
            return Some(format!(
                "the election timeout ({:?}) must be at least five heartbeat intervals ({:?})",
                self.election, self.heartbeat
            ));
        }
        if self.max_proposal == 0 || self.max_proposal > MAX_PROPOSAL {
            return Some("the maximum command size must be between 1 byte and 1 GiB".into());
        }
        if self.timeout.is_zero() {
            return Some("the request timeout must not be zero".into());
        }
        if !(1..=FEATURE_LEVEL).contains(&self.features) {
            return Some(format!(
                "the feature level must be between 1 and {FEATURE_LEVEL}, the highest that this release \
                 supports"
            ));
        }
        None
    }

    /// Why a node with a new data directory could never hear of the others, if it could not. `listens` is
    /// false if no member can connect to it. A transport of the application has addresses of its own form.
    ///
    /// This does not concern later starts: by then the list of members may be out of date.
    pub(crate) fn connection_problem(&self, listens: bool) -> Option<String> {
        if self.transport.is_some() || self.members.keys().all(|id| *id == self.id) {
            return None;
        }
        if !listens {
            return Some(
                "the cluster has other members, but this node has no peer listener: call `Builder::listen`, \
                 or set `Config::listen_peers`, for example to 0.0.0.0:7000"
                    .into(),
            );
        }
        // One good address may be enough, since members that connect tell each other theirs.
        let mut addresses = self.members.values().map(|member| &member.addresses);
        if addresses.any(|known| known.is_empty() || known.iter().any(|address| can_be_dialled(address))) {
            return None;
        }
        Some(format!(
            "member addresses must have the form `host:port`, for example 10.0.0.1:7000, not {:?}",
            self.members.values().next()?.addresses[0]
        ))
    }

    /// Why these values cannot found a new data directory, if they cannot.
    pub(crate) fn founding_problem(&self) -> Option<String> {
        let me = self.id.0;
        if self.join && self.members.keys().all(|id| *id == self.id) {
            return Some("joining a cluster requires the address of at least one other member".into());
        }
        if !self.join && !self.members.contains_key(&self.id) {
            return Some(format!("the member list does not include this member ({me:x})"));
        }
        None
    }
}

/// A duration in the unit of the node's clock.
pub(crate) fn nanos(duration: Duration) -> Nanos {
    Nanos::try_from(duration.as_nanos()).unwrap_or(Nanos::MAX)
}

/// Whether an address has a form that the transports of this crate know.
fn can_be_dialled(address: &str) -> bool {
    let address = match address.split_once("://") {
        Some(("https", rest)) => rest,
        Some((scheme, _)) => return ["unix", "unixs"].contains(&scheme),
        None => address,
    };
    address
        .rsplit_once(':')
        .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sound() -> Config {
        let members = BTreeMap::from([(NodeId(1), "127.0.0.1:1".to_owned())]);
        Config::new(NodeId(1), 7, "one", members, "unused")
    }

    #[test]
    fn the_defaults_are_valid_and_errors_name_the_value() {
        assert_eq!((sound().problem(), sound().founding_problem()), (None, None));
        let wrong = Config {
            id: NodeId(2),
            ..sound()
        };
        assert!(
            wrong
                .founding_problem()
                .unwrap()
                .contains("does not include this member")
        );
        let alone = Config {
            join: true,
            ..sound()
        };
        assert!(
            alone
                .founding_problem()
                .unwrap()
                .contains("at least one other member")
        );
        let wrong = Config {
            features: FEATURE_LEVEL + 1,
            ..sound()
        };
        assert!(wrong.problem().unwrap().contains("feature level"));
        let wrong = Config {
            election: Duration::from_millis(499),
            ..sound()
        };
        assert!(wrong.problem().unwrap().contains("five heartbeat"));
        let wrong = Config {
            max_proposal: 0,
            ..sound()
        };
        assert!(wrong.problem().unwrap().contains("maximum command size"));
    }
}
