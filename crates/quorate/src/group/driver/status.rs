//! Publishes the status and the gauges, and logs each change of leader or role.

use std::collections::BTreeMap;

use quorate_base::{NodeId, StateMachine, Term};
use quorate_node::event::Event;
use quorate_raft::RoleKind;

use super::Driver;
use crate::config::Config;
use crate::group::status::{PeerStatus, Role, Space, Status};

/// The parts of the status that the node does not know.
pub(crate) struct LocalState {
    id: NodeId,
    cluster: u64,
    /// Whether each peer that was ever connected is connected now.
    connected: BTreeMap<NodeId, bool>,
    pub(crate) space: Space,
    pub(crate) stopping: bool,
}

impl LocalState {
    pub(crate) fn new(config: &Config) -> LocalState {
        LocalState {
            id: config.id,
            cluster: config.cluster,
            connected: BTreeMap::new(),
            space: Space::Ok,
            stopping: false,
        }
    }

    /// Notes which connections went up or down.
    pub(crate) fn note_links(&mut self, events: &[Event]) {
        for event in events {
            match event {
                Event::LinkUp(peer) => drop(self.connected.insert(*peer, true)),
                Event::LinkDown(peer) => drop(self.connected.insert(*peer, false)),
                _ => {}
            }
        }
    }

    fn is_connected(&self, id: NodeId) -> bool {
        self.connected.get(&id).copied().unwrap_or(false)
    }

    pub(crate) fn set_space(&mut self, space: Space) {
        match space {
            Space::Ok => tracing::info!("disk space is available for the log again"),
            Space::Low => tracing::error!("the disk is full: the log is using its reserved space"),
            Space::Out => {
                tracing::error!(
                    "the disk is full and the log's reserved space is almost exhausted: proposals are \
                     rejected"
                )
            }
        }
        self.space = space;
    }
}

impl<S: StateMachine> Driver<S> {
    pub(super) fn node_leads(&self) -> bool {
        self.leading_term().is_some()
    }

    /// The number of entries that are committed and not applied.
    pub(super) fn unapplied(&self) -> u64 {
        let commit = self.node.raft().commit();
        commit.0.saturating_sub(self.machine.applied().0)
    }

    /// Whether a member that could take over the leadership is connected.
    pub(super) fn successor_is_connected(&self) -> bool {
        let mut voters = self.members.membership.voters.iter();
        voters.any(|id| self.can_succeed(*id))
    }

    /// Whether this member could take over the leadership: another voter that is connected.
    pub(super) fn can_succeed(&self, id: NodeId) -> bool {
        id != self.local.id && self.members.membership.voters.contains(&id) && self.local.is_connected(id)
    }

    /// The term in which this node leads, if it does.
    pub(super) fn leading_term(&self) -> Option<Term> {
        let raft = self.node.raft();
        (raft.role() == RoleKind::Leader).then(|| raft.term())
    }

    pub(super) fn status(&self) -> Status {
        let raft = self.node.raft();
        let others = self.members.membership.members.keys().copied();
        let unmatched = |id| PeerStatus {
            connected: self.local.is_connected(id),
            matched: None,
        };
        let mut peers: BTreeMap<NodeId, PeerStatus> = others
            .filter(|id| *id != self.local.id)
            .map(|id| (id, unmatched(id)))
            .collect();
        for (id, progress) in raft.peers() {
            if let Some(peer) = peers.get_mut(&id) {
                peer.matched = Some(progress.matched);
            }
        }
        Status {
            id: self.local.id,
            cluster: self.local.cluster,
            term: raft.term(),
            leader: raft.leader(),
            role: role(raft.role()),
            commit: raft.commit(),
            applied: self.machine.applied(),
            durable: self.machine.durable(),
            last_log: raft.last(),
            space: self.local.space,
            restoring: self.machine.is_restoring(),
            stopping: self.local.stopping,
            membership: self.members.membership.clone(),
            peers,
        }
    }

    /// Publishes the status if it has changed.
    pub(super) fn publish_status(&mut self) {
        let metrics = &self.shared.metrics;
        metrics.proposals_pending.set(self.replies.waiting() as u64);
        let now = self.status();
        self.shared.status.send_if_modified(|before| {
            if *before == now {
                return false;
            }
            if now.leader.is_some() && before.leader != now.leader {
                metrics.leader_changes.add(1);
            }
            log_changes(before, &now);
            let notify = before.wakes_receivers(&now);
            *before = now;
            notify
        });
    }
}

fn log_changes(before: &Status, now: &Status) {
    if (before.term, before.leader, before.role) == (now.term, now.leader, now.role) {
        return;
    }
    let term = now.term.0;
    match (now.role, now.leader) {
        (Role::Leader, _) => tracing::info!(term, last_log = %now.last_log, "this node is now the leader"),
        (_, Some(leader)) if before.leader != now.leader => {
            tracing::info!(term, leader = %format_args!("{:x}", leader.0), "following a leader");
        }
        (Role::Candidate, _) => tracing::info!(term, last_log = %now.last_log, "campaigning"),
        (_, None) if before.leader.is_some() => tracing::warn!(term, "no leader"),
        _ => {}
    }
}

fn role(role: RoleKind) -> Role {
    match role {
        RoleKind::Follower => Role::Follower,
        RoleKind::PreCandidate => Role::PreCandidate,
        RoleKind::Candidate => Role::Candidate,
        RoleKind::Leader => Role::Leader,
    }
}
