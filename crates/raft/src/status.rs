//! What a core shows of itself to its node, to tests and to operators. Nothing here changes anything.

use quorate_base::{Index, LogId, NodeId, Term};
use quorate_marks::reached;

use crate::config::Membership;
use crate::log::Log;
use crate::progress::Pace;
use crate::raft::Raft;
use crate::role::{Role, RoleKind};

/// A peer's progress, as its leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// The peer holds the leader's log durably up to here.
    pub matched: Index,
    /// The next entry to send.
    pub next: Index,
    /// `"probe"`, `"replicate"` or `"snapshot"`.
    pub pace: &'static str,
    /// The peer was heard from since the last check-quorum.
    pub active: bool,
}

impl Raft {
    /// This node.
    pub fn id(&self) -> NodeId {
        self.core.id
    }

    /// The current term.
    pub fn term(&self) -> Term {
        self.core.term
    }

    /// The leader of the current term, if this node knows it.
    pub fn leader(&self) -> Option<NodeId> {
        match &self.role {
            Role::Follower(follower) => follower.leader,
            Role::Leader(_) => Some(self.core.id),
            Role::PreCandidate(_) | Role::Candidate(_) => None,
        }
    }

    /// The role.
    pub fn role(&self) -> RoleKind {
        self.role.kind()
    }

    /// The vote given in the current term.
    pub fn vote(&self) -> Option<NodeId> {
        self.core.vote
    }

    /// The commit index.
    pub fn commit(&self) -> Index {
        self.core.commit
    }

    /// The last index the state machine has applied.
    pub fn applied(&self) -> Index {
        self.core.applied
    }

    /// This node's disk has the log up to this index.
    pub fn durable(&self) -> Index {
        self.core.durability.durable()
    }

    /// The log's shape.
    pub fn log(&self) -> &Log {
        &self.core.log
    }

    /// The configuration in force.
    pub fn config(&self) -> &Membership {
        self.core.log.config()
    }

    /// Whether the configuration in force is plain and known to be committed.
    pub fn config_is_settled(&self) -> bool {
        let log = &self.core.log;
        !log.config().is_joint() && log.config_index() <= self.core.commit
    }

    /// Whether a committed configuration says that this node was removed.
    pub fn is_removed(&self) -> bool {
        let config = self.core.log.config_at(self.core.commit);
        !config.is_joint() && config.removed.contains(&self.core.id)
    }

    /// The index at which this leader may serve reads while its lease lasts (§6.4.1): the commit index. There
    /// is none before an entry of the leader's own term is committed, once another member was told to
    /// campaign, or when this leader must step down.
    ///
    /// The owner of the clock decides whether the lease lasts. It counts from the start of the last
    /// [confirmed](crate::effects::Effects::round_confirmed) round.
    pub fn lease_index(&self) -> Option<Index> {
        match &self.role {
            Role::Leader(leader) if leader.may_hold_lease(&self.core) => {
                reached!(
                    "raft.lease.before_own_term_commit",
                    self.core.own_term_commit().is_none()
                );
                self.core.own_term_commit()
            }
            _ => None,
        }
    }

    /// Whether this leader is handing over to another member (§3.10), and so takes no proposals.
    pub fn is_handing_over(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.is_handing_over())
    }

    /// Whether this node leads and has heard from `peer` during the current or the previous quorum check.
    pub fn hears_from(&self, peer: NodeId) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.peers.get(&peer).is_some_and(|peer| peer.is_alive()))
    }

    /// The last entry.
    pub fn last(&self) -> LogId {
        self.core.log.last()
    }

    /// The peers, as this leader sees them. Empty unless this node leads.
    pub fn peers(&self) -> impl Iterator<Item = (NodeId, PeerStatus)> {
        let peers = match &self.role {
            Role::Leader(leader) => Some(&leader.peers),
            _ => None,
        };
        peers.into_iter().flatten().map(|(id, peer)| {
            let pace = match peer.pace {
                Pace::Probe { .. } => "probe",
                Pace::Replicate { .. } => "replicate",
                Pace::Snapshot => "snapshot",
            };
            (
                *id,
                PeerStatus {
                    matched: peer.matched,
                    next: peer.next,
                    pace,
                    active: peer.active,
                },
            )
        })
    }
}
