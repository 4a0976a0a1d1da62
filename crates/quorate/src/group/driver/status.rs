//! Publishes the status and the gauges, logs each change of leader or role, and describes the
//! [Raft state](crate::RaftState).

use std::sync::atomic::Ordering;

use quorate_base::{NodeId, StateMachine};
use quorate_node::event::{Event, Nanos};
use quorate_raft::{self as raft, RoleKind};

use super::Context;
use crate::config::Config;
use crate::group::raft_state::{Progress, RaftState, Replication, term_starts};
use crate::status::{PeerStatus, Role, Space, Status};

/// The parts of the status that the node does not know.
pub(crate) struct LocalState {
    pub(super) id: NodeId,
    cluster: u64,
    pub(crate) space: Space,
    /// Whether the state machine has no memory for further commands until the disk has space.
    overflows: bool,
    pub(crate) stopping: bool,
    /// Whether the application wants this node to avoid leading.
    pub(super) avoids_leading: bool,
}

impl LocalState {
    pub(crate) fn new(config: &Config) -> LocalState {
        LocalState {
            id: config.id,
            cluster: config.cluster,
            space: Space::Ok,
            overflows: false,
            stopping: false,
            avoids_leading: false,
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

pub(super) fn current<S: StateMachine>(cx: &Context<S>) -> Status {
    let raft = cx.node.raft();
    let others = cx.members.membership.members.keys().copied();
    let unmatched = |id| PeerStatus {
        connected: cx.is_connected(id),
        matched: None,
    };
    let others = others.filter(|id| *id != cx.local.id);
    let mut status = Status {
        id: cx.local.id,
        cluster: cx.local.cluster,
        term: raft.term(),
        leader: public_leader(cx),
        role: role(raft.role()),
        space: space(cx),
        restoring: cx.machine.is_restoring(),
        stopping: cx.local.stopping,
        membership: cx.members.membership.clone(),
        peers: others.map(|id| (id, unmatched(id))).collect(),
        ..Status::default()
    };
    update_indexes(cx, &mut status);
    status
}

/// Tells the node when the state machine begins or ceases to refuse commands.
pub(super) fn observe_overflow<S: StateMachine>(cx: &mut Context<S>, now: Nanos) {
    let overflows = cx.machine.refuses_commands();
    if std::mem::replace(&mut cx.local.overflows, overflows) != overflows {
        if overflows {
            tracing::error!(
                "the disk is full and no more unwritten changes fit in memory: proposals are rejected"
            );
        }
        cx.node.step(now, Event::Space(cx.local.usable_space()));
    }
}

/// A node that waits for a snapshot without room for it stores no commands either.
fn space<S: StateMachine>(cx: &Context<S>) -> Space {
    if cx.node.lacks_room_for_snapshot() {
        Space::Out
    } else {
        cx.local.usable_space()
    }
}

fn public_leader<S: StateMachine>(cx: &Context<S>) -> Option<NodeId> {
    cx.node.raft().leader().map(|id| cx.attachment.public_id(id))
}

/// Whether at most the indexes of `status` are out of date.
fn is_current<S: StateMachine>(cx: &Context<S>, status: &Status) -> bool {
    let raft = cx.node.raft();
    (status.term, status.leader, status.role) == (raft.term(), public_leader(cx), role(raft.role()))
        && (status.space, status.stopping) == (space(cx), cx.local.stopping)
        && status.restoring == cx.machine.is_restoring()
        && status.membership == cx.members.membership
        && status
            .peers
            .iter()
            .all(|(id, peer)| peer.connected == cx.is_connected(*id))
}

/// Returns whether any index has changed.
fn update_indexes<S: StateMachine>(cx: &Context<S>, status: &mut Status) -> bool {
    let raft = cx.node.raft();
    let own = (
        raft.commit(),
        cx.machine.applied(),
        cx.machine.durable(),
        raft.last(),
    );
    let mut changed = own != (status.commit, status.applied, status.durable, status.last_log);
    (status.commit, status.applied, status.durable, status.last_log) = own;
    for (id, progress) in raft.peers().filter(|(id, _)| raft.config().is_member(*id)) {
        if let Some(peer) = status.peers.get_mut(&cx.attachment.public_id(id)) {
            changed |= peer.matched.replace(progress.matched) != peer.matched;
        }
    }
    changed
}

pub(super) fn publish_level<S: StateMachine>(cx: &Context<S>) {
    let level = &cx.shared.level;
    if level.load(Ordering::Relaxed) < cx.node.raft().config().level {
        level.fetch_max(cx.node.committed_level(), Ordering::Release);
    }
}

/// Publishes the status. New indexes alone are frequent, and do not wake its receivers.
pub(super) fn publish<S: StateMachine>(cx: &mut Context<S>) {
    cx.replies.publish_pending();
    publish_level(cx);
    let mut changed = true;
    cx.shared.status.send_if_modified(|before| {
        if is_current(cx, before) {
            changed = update_indexes(cx, before);
            return false;
        }
        let now = current(cx);
        if now.leader.is_some() && before.leader != now.leader {
            cx.shared.metrics.leader_changes.add(1);
        }
        if cx.attachment.logs_routine_events() {
            log_changes(before, &now);
        }
        if before.leader != now.leader {
            cx.attachment.announce_leader(now.leader);
        }
        *before = now;
        true
    });
    if changed {
        cx.shared.log.progress.notify_waiters();
    }
}

pub(super) fn raft_state<S: StateMachine>(cx: &Context<S>) -> RaftState {
    let raft = cx.node.raft();
    let progress = |(id, peer): (NodeId, raft::PeerStatus)| {
        let replication = match peer.pace {
            "replicate" => Replication::Replicate,
            "snapshot" => Replication::Snapshot {
                bytes: cx.observer.snapshot_bytes(id),
            },
            _ => Replication::Probe,
        };
        let progress = Progress {
            matched: peer.matched,
            next: peer.next,
            replication,
        };
        (cx.attachment.public_id(id), progress)
    };
    RaftState {
        status: current(cx),
        voted_for: raft.vote().map(|id| cx.attachment.public_id(id)),
        first_index: raft.log().first(),
        terms: term_starts(raft.log()),
        config_index: raft.log().config_index(),
        followers: raft.peers().map(progress).collect(),
        upgrade: cx.attachment.upgrade(&cx.node, cx.now()),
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
