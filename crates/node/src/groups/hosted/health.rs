//! Tracks whether the state machines of a group work. Raft only shows that a replica stores entries.
//!
//! A replica tells the others when its machine becomes blocked or damaged, and when it recovers. A leader also
//! *probes*: the receiver answers as soon as it is healthy and has applied a given entry.

use quorate_base::{Index, NodeId, Term};
use quorate_marks::reached;
use quorate_raft::RoleKind;

use super::Hosted;
use crate::event::Nanos;
use crate::groups::envelope::Content;
use crate::node::Node;

/// A state machine is blocked after this many election timeouts without progress.
const BLOCKED_AFTER: Nanos = 2;

#[derive(Debug, Default)]
pub(super) struct Health {
    /// The applied index at the end of the last turn.
    applied: Index,
    /// When the machine counts as blocked, unless it makes progress.
    blocked_at: Option<Nanos>,
    is_blocked: bool,
    /// While this replica is unhealthy: the last term in which it has said so.
    announced: Option<Term>,
    /// The probe that has not been answered yet.
    probe: Option<(NodeId, Index)>,
    /// When this leader next probes its unhealthy peers, whose notice of recovery may be lost.
    probe_at: Option<Nanos>,
}

impl Health {
    pub(super) fn next_deadline(&self) -> Option<Nanos> {
        self.blocked_at.into_iter().chain(self.probe_at).min()
    }

    pub(super) fn probed(&mut self, from: NodeId, index: Index) {
        self.probe = Some((from, index));
    }
}

impl Hosted {
    /// Whether this replica's state machine has work and makes no progress.
    pub fn is_blocked(&self) -> bool {
        self.health.is_blocked
    }

    /// Whether a replica is present, and is not known to be blocked or damaged.
    pub(super) fn is_healthy(&self, id: NodeId) -> bool {
        if id == self.me.id {
            return self.health.announced.is_none();
        }
        self.is_present(id) && self.peer(id).is_some_and(|peer| peer.is_healthy)
    }

    /// Whether a replica is healthy and has applied this entry.
    pub(super) fn has_applied(&self, node: &Node, id: NodeId, index: Index) -> bool {
        self.is_healthy(id)
            && match self.peer(id) {
                None => node.applied() >= index,
                Some(peer) => peer.applied >= index,
            }
    }

    pub(super) fn take_health(
        &mut self,
        now: Nanos,
        node: &mut Node,
        from: NodeId,
        applied: Index,
        is_healthy: bool,
    ) {
        if let Some(peer) = self.peers.iter_mut().find(|peer| peer.replica.id == from) {
            if is_healthy && !peer.is_healthy {
                node.retry_snapshot(now, from);
            }
            (peer.applied, peer.is_healthy) = (applied, is_healthy);
        }
    }

    pub(super) fn update_health(&mut self, now: Nanos, node: &Node) {
        let (raft, applied, health) = (node.raft(), node.applied(), &mut self.health);
        let has_progressed = std::mem::replace(&mut health.applied, applied) != applied;
        let has_work = node.is_applying() || self.flow.waits_for_job(node);
        if has_progressed || !has_work {
            (health.blocked_at, health.is_blocked) = (None, false);
        }
        if has_work
            && !health.is_blocked
            && *health
                .blocked_at
                .get_or_insert(now + BLOCKED_AFTER * self.election)
                <= now
        {
            reached!("node.health.blocked");
            (health.blocked_at, health.is_blocked) = (None, true);
        }

        let is_healthy = !health.is_blocked && node.repair().is_none();
        let announced = (!is_healthy).then(|| raft.term());
        let answered = health.probe.take_if(|(_, index)| is_healthy && applied >= *index);
        if std::mem::replace(&mut health.announced, announced) != announced {
            for position in 0..self.peers.len() {
                self.notify(
                    self.peers[position].replica.id,
                    Content::Health { applied, is_healthy },
                );
            }
        } else if let Some((to, _)) = answered {
            self.notify(to, Content::Health { applied, is_healthy });
        }

        let due = self.health.probe_at.take();
        if raft.role() != RoleKind::Leader || self.peers.iter().all(|peer| peer.is_healthy) {
            return;
        }
        for id in raft.config().members() {
            if id != self.me.id && self.is_present(id) && !self.is_healthy(id) {
                self.health.probe_at = due
                    .filter(|at| now < *at)
                    .or(Some(now + BLOCKED_AFTER * self.election));
                if self.health.probe_at != due {
                    self.notify(id, Content::Probe(Index::ZERO));
                }
            }
        }
    }
}
