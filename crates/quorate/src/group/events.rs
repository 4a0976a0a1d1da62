//! What has happened to a node, and why: elections, leadership transfers, membership changes and snapshots.
//! The driver publishes these events to a bounded buffer and never waits for a subscriber.

use std::collections::VecDeque;
use std::time::{Duration, SystemTime};

use quorate_base::{DamageKind, Index, LogId, NodeId, Term};
use quorate_node::repair::RepairObstacle;
use tokio::sync::watch;

/// The number of events that a node retains for its subscribers.
const MAX_EVENTS: usize = 256;
/// The same for a group that shares its host with thousands.
const MAX_SHARED_EVENTS: usize = 8;

/// Something that happened at this node. See [`Handle::events`](crate::Handle::events).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Event {
    /// When it happened.
    pub time: SystemTime,
    /// This node's term at that time.
    pub term: Term,
    /// What happened.
    pub kind: EventKind,
    /// The same as a sentence, with the members' names. The wording may change between releases.
    pub message: String,
}

/// The subject of an [`Event`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum EventKind {
    /// This node has given up on its leader and starts an election. Further attempts are not reported.
    LeaderLost(ElectionCause),
    /// This node has become the leader.
    Elected(ElectionCause),
    /// This node is no longer the leader.
    SteppedDown(StepDownCause),
    /// This leader has started to transfer leadership.
    #[non_exhaustive]
    TransferStarted {
        /// The intended successor.
        to: NodeId,
        /// Why.
        reason: TransferReason,
    },
    /// This member did not take over in time, and this node remains the leader.
    TransferFailed(NodeId),
    /// This member has joined as a learner. Like the other membership events, it is reported when this node
    /// learns that the change is committed, which can happen again after a restart.
    MemberAdded(NodeId),
    /// This learner has become a voter.
    MemberPromoted(NodeId),
    /// This member was removed.
    MemberRemoved(NodeId),
    /// This member's peer addresses have changed.
    MemberMoved(NodeId),
    /// A follower has received a snapshot from this leader.
    #[non_exhaustive]
    SnapshotSent {
        /// The follower.
        to: NodeId,
        /// The snapshot's size.
        bytes: u64,
    },
    /// A snapshot transfer to this follower failed. The leader will try again.
    SnapshotFailed(NodeId),
    /// The state machine was replaced by a snapshot that ends with this entry.
    SnapshotInstalled(LogId),
    /// Another member's [state hash](crate::StateMachine::state_hash) differs from this node's. If so many differ
    /// that the rest are no majority, the node repairs its state or stops.
    #[non_exhaustive]
    Diverged {
        /// The other member.
        member: NodeId,
        /// The entry after which the states were compared.
        index: Index,
    },
    /// The state machine is damaged, and is rebuilt from a peer. See
    /// [`Handle::repair_status`](crate::Handle::repair_status).
    RepairStarted(DamageKind),
    /// The repair cannot make progress. The node keeps trying.
    RepairBlocked(RepairObstacle),
    /// The state machine was rebuilt and verified, and the node serves requests again.
    #[non_exhaustive]
    RepairFinished {
        /// The member that sent the snapshot.
        source: NodeId,
        /// The snapshot's size.
        bytes: u64,
        /// How long the repair took.
        took: Duration,
    },
    /// The [witness's status](crate::Handle::witness) has changed.
    Witness(WitnessEvent),
}

/// What has happened with the witness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WitnessEvent {
    /// This leader has added it.
    Added,
    /// This leader has removed it.
    Removed,
    /// This member cannot reach or use it.
    Unusable,
    /// It can again.
    Usable,
    /// This leader commits on fewer copies than usual.
    InUse,
    /// It refuses this member its vote, because others have gone on without it.
    Outdated,
}

impl EventKind {
    /// Replaces the IDs that come from the Raft core. Those of membership events do not.
    pub(crate) fn translate(mut self, public: impl Fn(NodeId) -> NodeId) -> EventKind {
        let id = match &mut self {
            EventKind::LeaderLost(cause) | EventKind::Elected(cause) => cause.member(),
            EventKind::SteppedDown(cause) => cause.member(),
            EventKind::TransferStarted { to: id, .. }
            | EventKind::TransferFailed(id)
            | EventKind::SnapshotSent { to: id, .. }
            | EventKind::SnapshotFailed(id)
            | EventKind::RepairFinished { source: id, .. }
            | EventKind::Diverged { member: id, .. } => Some(id),
            EventKind::MemberAdded(_)
            | EventKind::MemberPromoted(_)
            | EventKind::MemberRemoved(_)
            | EventKind::MemberMoved(_)
            | EventKind::RepairStarted(_)
            | EventKind::RepairBlocked(_)
            | EventKind::Witness(_)
            | EventKind::SnapshotInstalled(_) => None,
        };
        if let Some(id) = id {
            *id = public(*id);
        }
        self
    }
}

impl ElectionCause {
    fn member(&mut self) -> Option<&mut NodeId> {
        match self {
            ElectionCause::Startup | ElectionCause::Renewal => None,
            ElectionCause::Transfer(id)
            | ElectionCause::LeaderExited(id)
            | ElectionCause::LeaderResigned(id)
            | ElectionCause::Timeout { leader: id, .. } => Some(id),
            ElectionCause::SteppedDown(cause) => cause.member(),
        }
    }
}

impl StepDownCause {
    fn member(&mut self) -> Option<&mut NodeId> {
        match self {
            StepDownCause::Transfer { to: id, .. } | StepDownCause::HigherTerm(id) => Some(id),
            StepDownCause::QuorumLost
            | StepDownCause::StalledDisk
            | StepDownCause::Removed
            | StepDownCause::Shutdown
            | StepDownCause::Witness => None,
        }
    }
}

/// Why a node started an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ElectionCause {
    /// It has not heard from a leader since it started.
    Startup,
    /// This leader transferred leadership to it. Only that leader knows the [`TransferReason`].
    Transfer(NodeId),
    /// The connection to this leader broke and a new one was refused, so its process has ended.
    LeaderExited(NodeId),
    /// This leader asked for pre-votes, so it has stepped down or restarted.
    LeaderResigned(NodeId),
    /// The leader was silent for an election timeout.
    #[non_exhaustive]
    Timeout {
        /// The leader.
        leader: NodeId,
        /// The time from its last message to the start of the election.
        silence: Duration,
    },
    /// This node was the last leader that it knows of, and had stepped down.
    SteppedDown(StepDownCause),
    /// This node led with the witness's help, and the voters that it can count on have changed.
    Renewal,
}

/// Why a leader stepped down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StepDownCause {
    /// It transferred leadership.
    #[non_exhaustive]
    Transfer {
        /// The successor.
        to: NodeId,
        /// Why.
        reason: TransferReason,
    },
    /// A majority did not respond within an election timeout.
    QuorumLost,
    /// This member is in a higher term.
    HigherTerm(NodeId),
    /// Its disk is stalled, and no other voter has taken over.
    StalledDisk,
    /// It is no longer a voter.
    Removed,
    /// The witness has voted in a higher term.
    Witness,
    /// It is shutting down, and has released the witness.
    Shutdown,
}

/// Why a leader transfers leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TransferReason {
    /// [`Handle::transfer`](crate::Handle::transfer) was called.
    Requested,
    /// It is shutting down.
    Shutdown,
    /// The successor has a higher [priority](crate::Config::priority).
    Priority,
    /// Its disk is stalled.
    StalledDisk,
    /// Its state machine has stopped applying entries.
    StuckMachine,
    /// Its disk is full.
    FullDisk,
    /// Its state is under repair, or [`Handle::avoid_leading`](crate::Handle::avoid_leading) was called.
    Corrupt,
    /// It was removed from the cluster.
    Removed,
}

/// The latest events of a node.
#[derive(Debug, Default)]
struct Buffer {
    events: VecDeque<Event>,
    /// The number of earlier events, which is the sequence number of the first in `events`.
    dropped: u64,
    closed: bool,
    is_small: bool,
}

/// The driver's end of the buffer.
#[derive(Debug, Default)]
pub(crate) struct Publisher(watch::Sender<Buffer>);

impl Publisher {
    pub(crate) fn new(is_small: bool) -> Publisher {
        Publisher(watch::Sender::new(Buffer {
            is_small,
            ..Buffer::default()
        }))
    }

    pub(crate) fn publish(&self, event: Event) {
        self.0.send_modify(|buffer| {
            let limit = if buffer.is_small {
                MAX_SHARED_EVENTS
            } else {
                MAX_EVENTS
            };
            if buffer.events.len() == limit {
                buffer.events.pop_front();
                buffer.dropped += 1;
            }
            buffer.events.push_back(event);
        });
    }

    pub(crate) fn close(&self) {
        self.0.send_modify(|buffer| buffer.closed = true);
    }

    pub(crate) fn subscribe(&self) -> Events {
        Events {
            buffer: self.0.subscribe(),
            next: 0,
        }
    }
}

/// A subscription to a node's events. The node retains the latest 256, or 8 if it is one of many groups. A
/// subscriber that falls further behind skips the older ones.
#[derive(Debug)]
pub struct Events {
    buffer: watch::Receiver<Buffer>,
    next: u64,
}

impl Events {
    /// Waits for the next event. Returns `None` after the last event of a node that has stopped. No event is
    /// lost if the future is dropped.
    pub async fn recv(&mut self) -> Option<Event> {
        let next = self.next;
        let is_ready = |buffer: &Buffer| buffer.closed || next < buffer.dropped + buffer.events.len() as u64;
        let buffer = self.buffer.wait_for(is_ready).await.ok()?;
        let next = next.max(buffer.dropped);
        let event = buffer.events.get((next - buffer.dropped) as usize)?.clone();
        self.next = next + 1;
        Some(event)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_slow_subscriber_gets_the_latest_events_and_then_the_end() {
        let publisher = Publisher::default();
        let mut events = publisher.subscribe();
        let count = MAX_EVENTS as u64 + 10;
        for term in 0..count {
            publisher.publish(Event {
                time: SystemTime::UNIX_EPOCH,
                term: Term(term),
                kind: EventKind::Elected(ElectionCause::Startup),
                message: String::new(),
            });
        }
        publisher.close();
        let mut terms = Vec::new();
        while let Some(event) = events.recv().await {
            terms.push(event.term.0);
        }
        assert_eq!(terms, (10..count).collect::<Vec<_>>());
    }
}
