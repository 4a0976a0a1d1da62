//! The actions of the model. Each is written as one line, which can be read back.

use std::fmt;

use quorate_base::{Index, NodeId};
use quorate_raft::Timer;

/// The number of a parcel, unique within one model.
pub type ParcelId = u32;

/// One step of the model: a stimulus to one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Action {
    /// The node.
    pub at: NodeId,
    /// What happens.
    pub what: Stimulus,
    /// How the node's driver reacts.
    pub how: How,
}

/// What happens to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Stimulus {
    /// A timer that runs fires.
    Fire(Timer),
    /// A parcel arrives. If it is a request for a vote, the node's freshness timer fires just before, since
    /// otherwise the node would refuse.
    Deliver(ParcelId),
    /// The disk has finished this many writes, oldest first.
    Persist(u8),
    /// A client's command with this payload.
    Propose(u8),
    /// A linearizable read with this number.
    Read(u8),
    /// Crash and restart from the durable image. This many of the oldest unfinished writes still reached it.
    Restart(u8),
    /// The state machine is flushed, and the log compacted except for this many of the last applied entries.
    Compact(u8),
    /// The state machine is flushed to disk.
    Flush,
    /// A change of the membership, by its position in the menu.
    Change(u8),
    /// Leadership is transferred, to this node or to the best one.
    Transfer(Option<NodeId>),
    /// The disk hangs.
    Stall,
    /// The node learns that its leader's process has ended.
    Hint,
    /// A connection is up again.
    Reachable(NodeId),
    /// An Append was not sent.
    NotSent(NodeId, Index),
    /// A snapshot did not arrive, and its sender learns that.
    SnapshotLost(NodeId),
    /// The payloads of the oldest waiting Append have been read from the log.
    Fill(NodeId),
    /// A leader that has read this version of the witness's record writes a cover. The members are bits.
    Cover(ParcelId, u8),
    /// A leader with a witness campaigns for the next term.
    Renew,
    /// A leader with a witness steps down, and opens its cover whenever it reads the record.
    Resign,
}

/// How a node's driver reacts to a stimulus.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum How {
    /// The driver takes the effects, and disk and state machine finish all their work at once.
    Settled,
    /// The node's writes stay unfinished.
    SlowDisk,
    /// The driver takes the effects only after the node's next input.
    Batched,
    /// The payloads of Appends must be read from the log first.
    Cold,
}

impl fmt::Display for How {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            How::Settled => "",
            How::SlowDisk => ", slow disk",
            How::Batched => ", batched",
            How::Cold => ", cold log",
        })
    }
}

/// A timer's name.
pub(crate) fn timer_name(timer: Timer) -> &'static str {
    match timer {
        Timer::Election => "election",
        Timer::Fresh => "fresh",
        Timer::Heartbeat => "heartbeat",
        Timer::Quorum => "quorum",
        Timer::Transfer => "transfer",
        Timer::Read => "read",
        Timer::FastElection => "fast_election",
    }
}

/// All timers, in the order of their bits.
pub(crate) const TIMERS: [Timer; 7] = [
    Timer::Election,
    Timer::Fresh,
    Timer::Heartbeat,
    Timer::Quorum,
    Timer::Transfer,
    Timer::Read,
    Timer::FastElection,
];

impl Stimulus {
    /// The parcel that the node gets.
    pub(crate) fn parcel(self) -> Option<ParcelId> {
        match self {
            Stimulus::Deliver(id) | Stimulus::Cover(id, _) => Some(id),
            _ => None,
        }
    }

    /// The stimulus in words. `parcel` describes the delivered one.
    pub(crate) fn words(&self, parcel: impl FnOnce(ParcelId) -> String) -> String {
        match self {
            Stimulus::Fire(timer) => format!("fires {}", timer_name(*timer)),
            Stimulus::Deliver(id) => format!("gets {}", parcel(*id)),
            Stimulus::Persist(count) => format!("persists {count}"),
            Stimulus::Propose(payload) => format!("proposes {payload}"),
            Stimulus::Read(token) => format!("reads {token}"),
            Stimulus::Restart(survive) => format!("restarts with {survive} more writes"),
            Stimulus::Compact(keep) => format!("compacts but {keep}"),
            Stimulus::Flush => "flushes the machine".into(),
            Stimulus::Change(menu) => format!("changes the membership by {menu}"),
            Stimulus::Transfer(None) => "transfers to the best".into(),
            Stimulus::Transfer(Some(to)) => format!("transfers to n{to}"),
            Stimulus::Stall => "stalls".into(),
            Stimulus::Hint => "is told that its leader is dead".into(),
            Stimulus::Reachable(peer) => format!("reaches n{peer} again"),
            Stimulus::NotSent(to, first) => format!("did not send n{to} from {first} on"),
            Stimulus::SnapshotLost(to) => format!("loses the snapshot to n{to}"),
            Stimulus::Fill(to) => format!("reads the log for n{to}"),
            Stimulus::Cover(id, bits) => format!("covers {bits:b} after {}", parcel(*id)),
            Stimulus::Renew => "renews its term".into(),
            Stimulus::Resign => "resigns".into(),
        }
    }
}
