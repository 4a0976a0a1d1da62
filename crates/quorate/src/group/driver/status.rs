//! Publishes the status and the gauges, and logs each change of leader or role.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use quorate_base::{NodeId, StateMachine, Term};
use quorate_node::event::{Event, Nanos};
use quorate_raft::RoleKind;

use super::Driver;
use crate::config::Config;
use crate::status::{PeerStatus, Role, Space, Status};

/// The parts of the status that the node does not know.
pub(crate) struct LocalState {
    pub(super) id: NodeId,
    cluster: u64,
    /// Whether each peer that was ever connected is connected now.
    connected: BTreeMap<NodeId, bool>,
    pub(crate) space: Space,
    /// Whether the state machine has no memory for further commands until the disk has space.
    overflows: bool,
    pub(crate) stopping: bool,
}

impl LocalState {
    pub(crate) fn new(config: &Config) -> LocalState {
        LocalState {
            id: config.id,
            cluster: config.cluster,
            connected: BTreeMap::new(),
            space: Space::Ok,
            overflows: false,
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

    /// The space for commands, which need both the log and the state machine.
    pub(crate) fn usable_space(&self) -> Space {
        if self.overflows { Space::Out } else { self.space }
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
        id != self.local.id && self.members.membership.voters.contains(&id) && self.is_connected(id)
    }

    pub(super) fn is_connected(&self, id: NodeId) -> bool {
        let Some(seat) = self.attachment.seat() else {
            return self.local.connected.get(&id).copied().unwrap_or(false);
        };
        let replica = self.attachment.member_id(self.node.raft().config(), id);
        replica.is_some_and(|replica| seat.hosted.is_present(replica))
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
            connected: self.is_connected(id),
            matched: None,
        };
        let others = others.filter(|id| *id != self.local.id);
        let mut status = Status {
            id: self.local.id,
            cluster: self.local.cluster,
            term: raft.term(),
            leader: self.public_leader(),
            role: role(raft.role()),
            space: self.space(),
            restoring: self.machine.is_restoring(),
            stopping: self.local.stopping,
            membership: self.members.membership.clone(),
            peers: others.map(|id| (id, unmatched(id))).collect(),
            ..Status::default()
        };
        self.update_indexes(&mut status);
        status
    }

    /// Tells the node when the state machine begins or ceases to refuse commands.
    pub(super) fn observe_overflow(&mut self, now: Nanos) {
        let overflows = self.machine.refuses_commands();
        if std::mem::replace(&mut self.local.overflows, overflows) != overflows {
            if overflows {
                tracing::error!(
                    "the disk is full and no more unwritten changes fit in memory: proposals are rejected"
                );
            }
            self.node.step(now, Event::Space(self.local.usable_space()));
        }
    }

    /// A node that waits for a snapshot without room for it stores no commands either.
    fn space(&self) -> Space {
        if self.node.lacks_room_for_snapshot() {
            Space::Out
        } else {
            self.local.usable_space()
        }
    }

    fn public_leader(&self) -> Option<NodeId> {
        self.node.raft().leader().map(|id| self.attachment.public_id(id))
    }

    /// Whether at most the indexes of `status` are out of date.
    fn is_current(&self, status: &Status) -> bool {
        let raft = self.node.raft();
        (status.term, status.leader, status.role) == (raft.term(), self.public_leader(), role(raft.role()))
            && (status.space, status.stopping) == (self.space(), self.local.stopping)
            && status.restoring == self.machine.is_restoring()
            && status.membership == self.members.membership
            && status
                .peers
                .iter()
                .all(|(id, peer)| peer.connected == self.is_connected(*id))
    }

    /// Returns whether any index has changed.
    fn update_indexes(&self, status: &mut Status) -> bool {
        let raft = self.node.raft();
        let own = (
            raft.commit(),
            self.machine.applied(),
            self.machine.durable(),
            raft.last(),
        );
        let mut changed = own != (status.commit, status.applied, status.durable, status.last_log);
        (status.commit, status.applied, status.durable, status.last_log) = own;
        for (id, progress) in raft.peers().filter(|(id, _)| raft.config().is_member(*id)) {
            if let Some(peer) = status.peers.get_mut(&self.attachment.public_id(id)) {
                changed |= peer.matched.replace(progress.matched) != peer.matched;
            }
        }
        changed
    }

    pub(super) fn publish_level(&self) {
        let level = &self.shared.level;
        if level.load(Ordering::Relaxed) < self.node.raft().config().level {
            level.fetch_max(self.node.committed_level(), Ordering::Release);
        }
    }

    /// Publishes the status. New indexes alone are frequent, and do not wake its receivers.
    pub(super) fn publish_status(&mut self) {
        self.replies.publish_pending();
        self.publish_level();
        let mut changed = true;
        self.shared.status.send_if_modified(|before| {
            if self.is_current(before) {
                changed = self.update_indexes(before);
                return false;
            }
            let now = self.status();
            if now.leader.is_some() && before.leader != now.leader {
                self.shared.metrics.leader_changes.add(1);
            }
            match self.attachment.seat() {
                None => log_changes(before, &now),
                Some(seat) if before.leader != now.leader => seat.announce_leader(now.leader),
                Some(_) => {}
            }
            *before = now;
            true
        });
        if changed {
            self.shared.log.progress.notify_waiters();
        }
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
