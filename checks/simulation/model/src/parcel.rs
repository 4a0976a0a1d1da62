//! Messages and snapshots between nodes, and their text form.

use std::fmt;

use quorate_base::{LogId, NodeId, Term};
use quorate_raft::{Body, Message, SnapMeta};
use quorate_testkit::raft::{Image, Machine, Payload, body, config};

use crate::witness::Version;

/// A message or a snapshot on the network.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Parcel {
    /// The sender.
    pub from: NodeId,
    /// The receiver.
    pub to: NodeId,
    /// The contents.
    pub what: What,
}

/// The contents of a parcel.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum What {
    /// A message. An Append has its payloads too.
    Message(Message, Vec<Payload>),
    /// A whole snapshot from a leader.
    Snapshot {
        /// The leader's term.
        term: Term,
        /// The last entry covered, and the configuration.
        meta: SnapMeta,
        /// The state machine.
        machine: Machine,
    },
    /// The receiver of a snapshot answers the leader's driver.
    SnapshotDone {
        /// The leader's term.
        term: Term,
        /// The last entry covered; `None` if there was nothing to send.
        last: Option<LogId>,
    },
    /// A version of the witness's record, as read.
    Record(Version),
    /// A conditional write of the record. It is addressed to its sender, so that its arrival is an action of a node.
    Swap(Version),
}

impl Parcel {
    /// The message, if it is one.
    pub fn body(&self) -> Option<(Term, &Body)> {
        match &self.what {
            What::Message(message, _) => Some((message.term, &message.body)),
            _ => None,
        }
    }

    /// Whether a follower asks its leader for a read index.
    pub fn asks_for_a_read(&self) -> bool {
        matches!(self.body(), Some((_, Body::ReadIndex { .. })))
    }

    /// Whether it can no longer affect its receiver, whose durable term only grows. That is so for answers to
    /// leaders and candidates of earlier terms. Requests still have an effect, since the receiver answers
    /// with the newer term.
    pub fn is_dead(&self, receiver: &Image) -> bool {
        let durable = receiver.hard.term;
        match &self.what {
            What::Message(message, _) if message.term < durable => match &message.body {
                Body::PreVoteResponse { next, .. } => *next <= durable,
                Body::VoteResponse { .. }
                | Body::Appended { .. }
                | Body::Conflict { .. }
                | Body::HeartbeatResponse { .. }
                | Body::ReadIndex { .. }
                | Body::ReadIndexResponse { .. }
                | Body::NewerTerm => true,
                Body::PreVote { .. }
                | Body::Vote { .. }
                | Body::Append { .. }
                | Body::Heartbeat { .. }
                | Body::Commit { .. }
                | Body::InstallSnapshot { .. }
                | Body::TimeoutNow => false,
            },
            What::SnapshotDone { term, .. } => *term < durable,
            What::Message(..) | What::Snapshot { .. } | What::Record(_) | What::Swap(_) => false,
        }
    }
}

impl fmt::Display for Parcel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{} → n{}  ", self.from, self.to)?;
        match &self.what {
            What::Message(message, payloads) => {
                write!(f, "[{}] {}", message.term, message_text(&message.body))?;
                match payloads.iter().filter(|payload| **payload < 1 << 60).count() {
                    0 => Ok(()),
                    _ => write!(f, ", {}", contents(payloads)),
                }
            }
            What::Snapshot { term, meta, .. } => {
                write!(f, "[{term}] the snapshot {}{}", meta.last, config(&meta.config))
            }
            What::SnapshotDone {
                term,
                last: Some(last),
            } => write!(f, "[{term}] (got the snapshot {last})"),
            What::SnapshotDone { term, last: None } => write!(f, "[{term}] (no snapshot to send)"),
            What::Record(version) => write!(f, "{version}"),
            What::Swap(version) => write!(f, "(the store gets {version})"),
        }
    }
}

/// The proposals among these payloads, by number.
fn contents(payloads: &[Payload]) -> String {
    let name = |payload: &Payload| match payload {
        p if *p < 1 << 60 => format!("p{p}"),
        _ => "-".into(),
    };
    payloads.iter().map(name).collect::<Vec<_>>().join(" ")
}

/// One message without its term.
fn message_text(message: &Body) -> String {
    match message {
        Body::ReadIndex { id } => format!("ReadIndex {id}"),
        Body::ReadIndexResponse { id, index } => format!("ReadIndexResponse {id}: {index}"),
        message => body(message),
    }
}
