//! Turns what the driver sees of its node into [events](crate::Event). The observer only watches: nothing here
//! affects the node.

mod causes;
mod describe;

use std::collections::BTreeMap;

use quorate_base::{Index, NodeId, StateMachine, Term};
use quorate_node::event::{Event as NodeEvent, Nanos};
use quorate_node::{PeerMessage, SnapshotOutcome};
use quorate_raft::{self as raft, Body, Note, NoteKind, Raft};

use super::Context;
use super::stop::Stop;
use crate::config::Config;
use crate::group::events::{Event, EventKind, WitnessEvent};
use crate::group::repair::RepairObstacle;
use crate::membership::Membership;
use crate::status::Space;
pub(super) use causes::Trigger;
use causes::{Causes, Condition};
use describe::Names;

/// What the driver remembers in order to explain events.
pub(super) struct Observer {
    causes: Causes,
    names: Names,
    /// The last committed configuration that was not joint.
    committed: Membership,
    /// At the last comparison with `committed`: the latest configuration entry, and the commit index up to it.
    compared: Option<(Index, Index)>,
    /// The bytes that each follower has acknowledged of the snapshot that it is being sent.
    snapshots: BTreeMap<NodeId, u64>,
}

impl Observer {
    pub(super) fn new(config: &Config, committed: Membership) -> Observer {
        Observer {
            causes: Causes::default(),
            names: Names::new(config),
            committed,
            compared: None,
            snapshots: BTreeMap::new(),
        }
    }

    /// The bytes that this follower has acknowledged of the snapshot that it is being sent.
    pub(super) fn snapshot_bytes(&self, follower: NodeId) -> u64 {
        self.snapshots.get(&follower).copied().unwrap_or(0)
    }

    /// Looks at a message before the node gets it. Returns the event that it stands for, if any.
    #[inline]
    pub(super) fn observe_message(
        &mut self,
        now: Nanos,
        raft: &Raft,
        from: NodeId,
        message: &PeerMessage,
    ) -> Option<EventKind> {
        let term = match message {
            PeerMessage::Append { term, .. } | PeerMessage::SnapshotBegin { term, .. } => *term,
            PeerMessage::Raft(raft::Message { term, body }) if body.is_from_leader() => *term,
            PeerMessage::Raft(raft::Message {
                term,
                body: Body::PreVote { .. },
            }) => {
                self.causes.pre_vote_requested(from, *term);
                return None;
            }
            PeerMessage::SnapshotAck { len, outcome, .. } => return self.observe_ack(from, *len, *outcome),
            _ => return None,
        };
        if term >= raft.term() {
            self.causes.heard_leader(now, from, term);
        }
        None
    }

    fn observe_ack(&mut self, to: NodeId, len: u64, outcome: SnapshotOutcome) -> Option<EventKind> {
        let bytes = self.snapshots.get_mut(&to)?;
        *bytes = len.max(*bytes);
        if outcome != SnapshotOutcome::Done {
            return None;
        }
        let bytes = self.snapshots.remove(&to)?;
        // A follower that has caught up in another way declines the snapshot.
        (bytes > 0).then_some(EventKind::SnapshotSent { to, bytes })
    }

    /// Looks at the reports of the connections before the node gets them.
    pub(super) fn observe_events(&mut self, events: &[NodeEvent]) {
        for event in events {
            if let NodeEvent::Gone(peer) = event {
                self.causes.exited(*peer);
            }
        }
    }
}

/// Logs the core's notes, for example who was refused a vote and why, and publishes their events. `trigger`
/// is what the node was given since the last call.
pub(super) fn take_notes<S: StateMachine>(cx: &mut Context<S>, now: Nanos, trigger: Trigger) {
    for note in cx.node.take_notes() {
        let Note { term, peer, kind } = note;
        tracing::debug!(
            term = term.0,
            peer = peer.map(|id| tracing::field::display(format!("{:x}", id.0))),
            "{kind}"
        );
        if let Some(kind) = event_of(cx, now, note, trigger) {
            publish(cx, term, kind);
        }
    }
}

fn event_of<S: StateMachine>(
    cx: &mut Context<S>,
    now: Nanos,
    note: Note,
    trigger: Trigger,
) -> Option<EventKind> {
    let (raft, observer) = (cx.node.raft(), &mut cx.observer);
    match (note.kind, note.peer) {
        (NoteKind::SnapshotBegun { .. }, Some(to)) => drop(observer.snapshots.insert(to, 0)),
        (NoteKind::SnapshotFailed, Some(to)) => {
            observer.snapshots.remove(&to);
            return Some(EventKind::SnapshotFailed(to));
        }
        (NoteKind::SteppedDown(_), _) => observer.snapshots.clear(),
        _ => {}
    }
    let condition = Condition {
        trigger,
        is_removed: !raft.config().is_voter(raft.id()),
        is_stopping: matches!(cx.stop, Stop::Witness { .. }),
        disk_is_full: cx.local.space != Space::Ok,
        disk_is_stalled: cx.attachment.has_overdue_write(now),
        avoids_leading: cx.local.avoids_leading || cx.node.repair().is_some(),
    };
    observer.causes.event_of(now, note, condition)
}

/// Publishes the membership changes that were committed since the last call.
pub(super) fn observe_membership<S: StateMachine>(cx: &mut Context<S>) {
    let raft = cx.node.raft();
    let (index, term) = (raft.log().config_index(), raft.term());
    let position = (index, raft.commit().min(index));
    if cx.observer.compared.replace(position) == Some(position) {
        return;
    }
    let config = raft.log().config_at(raft.commit());
    if config.is_joint() {
        return;
    }
    let after = cx.attachment.membership(config);
    if after == cx.observer.committed {
        return;
    }
    let before = std::mem::replace(&mut cx.observer.committed, after);
    cx.observer.names.remember(&before);
    for kind in changes(&before, &cx.observer.committed) {
        publish(cx, term, kind);
    }
}

/// Logs an event, and sends it to the subscribers.
pub(super) fn publish<S: StateMachine>(cx: &Context<S>, term: Term, kind: EventKind) {
    let kind = kind.translate(|id| cx.attachment.public_id(id));
    let memberships = [&cx.observer.committed, &*cx.members.membership];
    let witness = cx.shared.witness.status.borrow().clone();
    let message = cx
        .observer
        .names
        .describe(memberships, witness.as_ref(), term, kind);
    let logs_routine = cx.attachment.logs_routine_events();
    match kind {
        EventKind::RepairBlocked(RepairObstacle::NoQuorum) => tracing::warn!(term = term.0, "{message}"),
        EventKind::Diverged { .. }
        | EventKind::RepairBlocked(_)
        | EventKind::Witness(WitnessEvent::Outdated) => {
            tracing::error!(term = term.0, "{message}")
        }
        EventKind::Witness(WitnessEvent::Unusable | WitnessEvent::InUse) => {
            tracing::warn!(term = term.0, "{message}")
        }
        EventKind::Witness(_) => tracing::info!(term = term.0, "{message}"),
        EventKind::SnapshotFailed(to) if cx.is_connected(to) && !logs_routine && cx.attachment.may_warn() => {
            tracing::warn!(term = term.0, "{message}")
        }
        EventKind::RepairStarted(_) | EventKind::RepairFinished { .. } => {
            tracing::info!(term = term.0, "{message}")
        }
        _ if !logs_routine => tracing::debug!(term = term.0, "{message}"),
        EventKind::LeaderLost(_)
        | EventKind::Elected(_)
        | EventKind::SteppedDown(_)
        | EventKind::TransferStarted { .. }
        | EventKind::TransferFailed(_)
        | EventKind::SnapshotSent { .. } => tracing::info!(term = term.0, "{message}"),
        // These are logged elsewhere, or repeat after a restart or for as long as a follower is down.
        _ => tracing::debug!(term = term.0, "{message}"),
    }
    let time = quorate_env::wall_clock();
    cx.shared.events.publish(Event {
        time,
        term,
        kind,
        message,
    });
}

/// The events that lead from one committed membership to another.
fn changes(before: &Membership, after: &Membership) -> Vec<EventKind> {
    // A node that has just joined had no membership.
    if before.voters.is_empty() {
        return Vec::new();
    }
    // Removals come first, because a member that rejoins is replaced by one of the same name.
    let removed = before.members.keys().filter(|id| !after.members.contains_key(id));
    let mut changes = Vec::from_iter(removed.map(|id| EventKind::MemberRemoved(*id)));
    for (id, member) in &after.members {
        match before.members.get(id) {
            None => changes.push(EventKind::MemberAdded(*id)),
            // Below the feature level of membership changes, the log has no addresses.
            Some(old) if !old.addresses.is_empty() && old.addresses != member.addresses => {
                changes.push(EventKind::MemberMoved(*id));
            }
            Some(_) => {}
        }
        if after.voters.contains(id) && !before.voters.contains(id) {
            changes.push(EventKind::MemberPromoted(*id));
        }
    }
    changes
}
