//! Turns what the driver sees of its node into [events](crate::Event) and answers requests for the
//! [Raft state](crate::RaftState). It only watches: nothing here affects the node.

mod causes;
mod describe;

use std::collections::BTreeMap;

use quorate_base::{Index, NodeId, StateMachine, Term};
use quorate_node::event::{Event as NodeEvent, Nanos};
use quorate_node::{PeerMessage, SnapshotOutcome};
use quorate_raft::{self as raft, Body, Note, NoteKind};

use super::Driver;
use super::stop::Stop;
use crate::config::Config;
use crate::group::events::{Event, EventKind, TransferReason, WitnessEvent};
use crate::group::raft_state::{Progress, RaftState, Replication, term_starts};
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
    /// Whether the application wants this node to avoid leading.
    pub(super) avoids_leading: bool,
}

impl Observer {
    pub(super) fn new(config: &Config, committed: Membership) -> Observer {
        Observer {
            causes: Causes::default(),
            names: Names::new(config),
            committed,
            compared: None,
            snapshots: BTreeMap::new(),
            avoids_leading: false,
        }
    }
}

impl<S: StateMachine> Driver<S> {
    /// Looks at a message before the node gets it.
    pub(super) fn observe_message(&mut self, now: Nanos, from: NodeId, message: &PeerMessage) {
        let term = match message {
            PeerMessage::Append { term, .. } | PeerMessage::SnapshotBegin { term, .. } => *term,
            PeerMessage::Raft(raft::Message { term, body }) if body.is_from_leader() => *term,
            PeerMessage::Raft(raft::Message {
                term,
                body: Body::PreVote { .. },
            }) => return self.observer.causes.pre_vote_requested(from, *term),
            PeerMessage::SnapshotAck { len, outcome, .. } => return self.observe_ack(from, *len, *outcome),
            _ => return,
        };
        if term >= self.node.raft().term() {
            self.observer.causes.heard_leader(now, from, term);
        }
    }

    fn observe_ack(&mut self, to: NodeId, len: u64, outcome: SnapshotOutcome) {
        let Some(bytes) = self.observer.snapshots.get_mut(&to) else {
            return;
        };
        *bytes = len.max(*bytes);
        if outcome == SnapshotOutcome::Done {
            let bytes = *bytes;
            self.observer.snapshots.remove(&to);
            // A follower that has caught up in another way declines the snapshot.
            if bytes > 0 {
                self.publish(self.node.raft().term(), EventKind::SnapshotSent { to, bytes });
            }
        }
    }

    /// Looks at the reports of the connections before the node gets them.
    pub(super) fn observe_links(&mut self, events: &[NodeEvent]) {
        for event in events {
            if let NodeEvent::Gone(peer) = event {
                self.observer.causes.exited(*peer);
            }
        }
    }

    /// Steps an event that may start a leadership transfer for this reason.
    pub(super) fn step_transfer(&mut self, now: Nanos, event: NodeEvent, reason: TransferReason) {
        self.take_notes(now, Trigger::Other);
        self.node.step(now, event);
        self.take_notes(now, Trigger::Driver(reason));
    }

    /// Logs the core's notes, for example who was refused a vote and why, and publishes their events. `trigger`
    /// is what the node was given since the last call.
    pub(super) fn take_notes(&mut self, now: Nanos, trigger: Trigger) {
        for note in self.node.take_notes() {
            let Note { term, peer, kind } = note;
            tracing::debug!(
                term = term.0,
                peer = peer.map(|id| tracing::field::display(format!("{:x}", id.0))),
                "{kind}"
            );
            if let Some(kind) = self.event_of(now, note, trigger) {
                self.publish(term, kind);
            }
        }
    }

    fn event_of(&mut self, now: Nanos, note: Note, trigger: Trigger) -> Option<EventKind> {
        let (raft, observer) = (self.node.raft(), &mut self.observer);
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
            is_stopping: matches!(self.stop, Stop::Witness { .. }),
            disk_is_full: self.local.space != Space::Ok,
            disk_is_stalled: self.watchdog.has_overdue_write(now),
            avoids_leading: observer.avoids_leading || self.node.repair().is_some(),
        };
        observer.causes.event_of(now, note, condition)
    }

    /// Publishes the membership changes that were committed since the last call.
    pub(super) fn observe_membership(&mut self) {
        let raft = self.node.raft();
        let (index, term) = (raft.log().config_index(), raft.term());
        let position = (index, raft.commit().min(index));
        if self.observer.compared.replace(position) == Some(position) {
            return;
        }
        let config = raft.log().config_at(raft.commit());
        if config.is_joint() {
            return;
        }
        let after = self.attachment.membership(config);
        if after == self.observer.committed {
            return;
        }
        let before = std::mem::replace(&mut self.observer.committed, after);
        self.observer.names.remember(&before);
        for kind in changes(&before, &self.observer.committed) {
            self.publish(term, kind);
        }
    }

    pub(super) fn publish(&self, term: Term, kind: EventKind) {
        let kind = kind.translate(|id| self.attachment.public_id(id));
        let memberships = [&self.observer.committed, &*self.members.membership];
        let message =
            self.observer
                .names
                .describe(memberships, self.witnessing.published.as_ref(), term, kind);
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
            EventKind::SnapshotFailed(to)
                if self.is_connected(to)
                    && self.attachment.seat().is_some_and(|seat| seat.router.may_warn()) =>
            {
                tracing::warn!(term = term.0, "{message}")
            }
            EventKind::RepairStarted(_) | EventKind::RepairFinished { .. } => {
                tracing::info!(term = term.0, "{message}")
            }
            // The loss of a host would log thousands of these.
            _ if self.attachment.seat().is_some() => tracing::debug!(term = term.0, "{message}"),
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
        self.shared.events.publish(Event {
            time,
            term,
            kind,
            message,
        });
    }

    pub(super) fn raft_state(&self) -> RaftState {
        let raft = self.node.raft();
        let progress = |(id, peer): (NodeId, raft::PeerStatus)| {
            let replication = match peer.pace {
                "replicate" => Replication::Replicate,
                "snapshot" => Replication::Snapshot {
                    bytes: self.observer.snapshots.get(&id).copied().unwrap_or(0),
                },
                _ => Replication::Probe,
            };
            let progress = Progress {
                matched: peer.matched,
                next: peer.next,
                replication,
            };
            (self.attachment.public_id(id), progress)
        };
        RaftState {
            status: self.status(),
            voted_for: raft.vote().map(|id| self.attachment.public_id(id)),
            first_index: raft.log().first(),
            terms: term_starts(raft.log()),
            config_index: raft.log().config_index(),
            followers: raft.peers().map(progress).collect(),
            upgrade: self.upgrade(),
        }
    }

    fn upgrade(&self) -> quorate_node::Upgrade {
        let mut upgrade = self.node.upgrade(self.now());
        // Only group 0 sees handshakes.
        if self.attachment.seat().is_some() {
            upgrade.unreachable.clear();
        }
        upgrade
    }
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
