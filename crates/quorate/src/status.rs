//! The status of a node: a small value that anybody can read without waiting for the driver.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_base::{Index, LogId, NodeId, Term};
pub use quorate_node::Space;

use crate::membership::Membership;

/// A node's role (paper §5.1, thesis §9.6).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Role {
    /// Answers leaders and candidates.
    #[default]
    Follower,
    /// Asks the others whether it could win an election.
    PreCandidate,
    /// Asks for votes.
    Candidate,
    /// Replicates its log to the others.
    Leader,
}

impl Role {
    /// The role in one lower-case word.
    pub fn as_str(self) -> &'static str {
        match self {
            Role::Follower => "follower",
            Role::PreCandidate => "pre-candidate",
            Role::Candidate => "candidate",
            Role::Leader => "leader",
        }
    }
}

/// What this node knows of another member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerStatus {
    /// Whether the connection to it is up.
    pub connected: bool,
    /// Up to here its durable log is known to equal this node's. Only the leader knows this.
    pub matched: Option<Index>,
}

/// A node's state at one moment.
///
/// Receivers of [`Handle::subscribe`](crate::Handle::subscribe) are woken when the term, leader, role, space,
/// membership or a connection changes, when a restore begins or ends, and when the node begins to stop. New
/// indexes alone wake only [`Handle::wait_for`](crate::Handle::wait_for).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// This member.
    pub id: NodeId,
    /// The cluster.
    pub cluster: u64,
    /// The current term.
    pub term: Term,
    /// The leader of this term, if known.
    pub leader: Option<NodeId>,
    /// This node's role.
    pub role: Role,
    /// The last committed entry known here.
    pub commit: Index,
    /// The last entry applied to the state machine.
    pub applied: Index,
    /// The last entry whose effects on the state machine survive a crash.
    pub durable: Index,
    /// The last entry of the log.
    pub last_log: LogId,
    /// Whether the disk has room for the log.
    pub space: Space,
    /// Whether a snapshot is replacing the state machine. Reads wait until it is restored, and a large
    /// snapshot takes long.
    pub restoring: bool,
    /// Whether the node is stopping or has stopped.
    pub stopping: bool,
    /// The membership. Empty on a node that has joined and has had no message from a leader yet.
    pub membership: Arc<Membership>,
    /// The other members, learners included.
    pub peers: BTreeMap<NodeId, PeerStatus>,
}

impl Status {
    /// Whether this node leads.
    pub fn is_leader(&self) -> bool {
        self.role == Role::Leader
    }
}
