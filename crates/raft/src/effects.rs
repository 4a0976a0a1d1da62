//! The boundary of the core: everything that goes in ([`Input`]) and everything that comes out ([`Effects`]).
//!
//! The driver steps any number of inputs and then takes the effects once. Effects name ranges of the log. The
//! driver fills in the payloads. It checks each range's [`epoch`](Range::epoch) first, since a truncation may
//! have overtaken the range.

use quorate_base::{Index, LogId, NodeId, Term};

use crate::config::{BadChange, Change, Membership};
use crate::message::{Message, Round};

/// The number of a log write. Numbers count up, and `Persisted(w)` covers all writes up to `w`.
pub type WriteId = u64;

/// What can happen to a core.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Input {
    /// A timer that the core has armed runs out.
    Fired(Timer),
    /// A message from another member. No content makes the core panic.
    Message {
        /// The sender, as the handshake knows it.
        from: NodeId,
        /// What it says.
        message: Message,
    },
    /// The driver has seen that the leader's process is gone: the connection ended, and nobody listens at its
    /// address any more. This node then no longer waits for the leader (§4.2.3) and may ask for votes at
    /// once, until it hears from the leader again.
    ///
    /// This is only a hint. It may be wrong, late, or never come. The core ignores it while lease reads are
    /// on.
    LeaderDead {
        /// Who is gone.
        leader: NodeId,
        /// The term in which it led.
        term: Term,
    },
    /// A connection to this peer is up (again). Messages sent to it before may be lost.
    Reachable(NodeId),
    /// A client's command, for a leader. Answered in [`Effects::placed`] or [`Effects::refused`].
    Propose {
        /// The caller's number for it, which the answer has too.
        token: u64,
        /// Length of the entry's encoded body in bytes.
        size: u32,
    },
    /// A linearizable read (§6.4). Answered in [`Effects::reads`].
    Read {
        /// The caller's name for it.
        token: u64,
        /// Whether a follower may ask the leader. Otherwise it refuses the read, so an answer with an index
        /// proves that this node leads.
        forward: bool,
    },
    /// Changes the membership (§4), on a leader. Answered in [`Effects::changed`] once the new configuration
    /// is committed.
    Reconfigure {
        /// The caller's name for it.
        token: u64,
        /// The changes, which take effect together.
        changes: Vec<Change>,
        /// Changes it even if a promoted learner has not caught up, or the members now alive are no quorum of
        /// the new configuration.
        force: bool,
    },
    /// A log write has taken so long that this node must not lead.
    DiskStalled,
    /// Hands leadership to this member, or to the best follower (§3.10). Ignored if this node does not lead
    /// or the member is no voter.
    Transfer(Option<NodeId>),
    /// All writes up to this one are durable.
    Persisted(WriteId),
    /// The state machine has applied everything up to here.
    Applied(Index),
    /// The driver has dropped the log up to here. The durable state machine covers it, so this is at most the
    /// applied index.
    Compacted(Index),
    /// The driver did not send an Append to `to` from `first` on: the queue was full, the link was down, or
    /// the log no longer holds the range.
    NotSent {
        /// The peer.
        to: NodeId,
        /// The first index that was not sent.
        first: Index,
    },
    /// The snapshot that [`Outgoing::Snapshot`] asked for is installed at the peer, or it was given up.
    SnapshotSent {
        /// The peer.
        to: NodeId,
        /// The last entry that it covers; `None` if it failed.
        last: Option<LogId>,
    },
    /// A whole snapshot is received, checked and durable in staging.
    SnapshotStaged {
        /// The leader that sent it.
        from: NodeId,
        /// The leader's term.
        term: Term,
        /// What it covers.
        meta: Box<SnapMeta>,
    },
}

/// The core's timers. The driver owns the clock and the random source. Each `Fired` answers the last `Set`. T
/// is the minimum election timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Timer {
    /// No leader was heard from for too long, so this node asks for pre-votes. The driver draws a new length
    /// each time (§3.4): from [T, 2T), or from a range that ends earlier for a high priority and begins later
    /// for a low one.
    Election,
    /// The leader was last heard from T ago. This node answers requests for votes again (§4.2.3).
    Fresh,
    /// The leader's heartbeat interval.
    Heartbeat,
    /// The leader must have heard from a quorum within T (check-quorum, §6.2).
    Quorum,
    /// A leadership transfer is given up after T (§3.10).
    Transfer,
    /// The leader has not answered a request for a read index within a heartbeat interval. Ask again.
    Read,
    /// A step of a fast election: some milliseconds, T/200 or less.
    FastElection,
}

/// What to do with a timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Arm {
    /// (Re)start it.
    Set,
    /// Stop it.
    Off,
}

/// What a node must remember across restarts besides the log (Figure 3.1). It becomes durable with the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HardState {
    /// The latest term seen.
    pub term: Term,
    /// The candidate that got this node's vote in `term`.
    pub vote: Option<NodeId>,
    /// The commit index. It saves time at a restart; safety does not need it.
    pub commit: Index,
}

/// What a snapshot covers.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SnapMeta {
    /// The last entry that it covers.
    pub last: LogId,
    /// The configuration as of that entry.
    pub config: Membership,
}

/// The entries after `prev` up to and including `last`. They are named here, not carried.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Range {
    /// The entry before the first.
    pub prev: LogId,
    /// The last entry. Equal to `prev` if the range is empty.
    pub last: LogId,
    /// The log's epoch when the range was named. Every truncation and every install advances it.
    pub epoch: u64,
}

impl Range {
    /// Index of the first entry.
    pub fn first(&self) -> Index {
        self.prev.index.next()
    }

    /// Number of entries.
    pub fn len(&self) -> u64 {
        self.last.index.0 - self.prev.index.0
    }

    /// Whether there is no entry.
    pub fn is_empty(&self) -> bool {
        self.last.index == self.prev.index
    }
}

/// One atomic log write. Its parts apply in this order: install or truncate, append, hard state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Write {
    /// Its number.
    pub id: WriteId,
    /// Term, vote and commit, if any changed.
    pub hard: Option<HardState>,
    /// Removes all entries after this one first (§3.5: conflicting entries).
    pub truncate_after: Option<Index>,
    /// A staged snapshot replaces the whole log. This write is the commit point of the install.
    pub installed: Option<Box<SnapMeta>>,
    /// Entries to append.
    pub append: Option<Range>,
}

/// Something to send at once. The core has already held back whatever had to wait for the disk.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Outgoing {
    /// A message without entries.
    Message {
        /// The receiver.
        to: NodeId,
        /// The message.
        message: Message,
    },
    /// [`Body::Append`](crate::Body::Append) with the entries of `range`. The driver may split it, but must
    /// not skip a part. It reports what it cannot send with [`Input::NotSent`].
    Append {
        /// The receiver.
        to: NodeId,
        /// The leader's term.
        term: Term,
        /// The entries.
        range: Range,
        /// The commit index to carry.
        commit: Index,
    },
    /// The peer needs entries that the log no longer has. The driver streams a snapshot and reports
    /// [`Input::SnapshotSent`].
    Snapshot {
        /// The receiver.
        to: NodeId,
        /// The leader's term.
        term: Term,
    },
}

/// The content of an entry that this leader has just placed in its log.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Placed {
    /// The empty entry at the start of a leader's term (§6.4, §3.6.2).
    Noop {
        /// The entry.
        at: LogId,
    },
    /// A configuration.
    Config {
        /// The entry.
        at: LogId,
        /// The configuration.
        config: Box<Membership>,
    },
    /// A proposal.
    Proposal {
        /// The proposer's name for it.
        token: u64,
        /// The entry. The proposal is committed if and only if this very entry is.
        at: LogId,
    },
}

/// Why a request was refused. Nothing was done in any of these cases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Refused {
    /// This node does not lead. The leader, if known.
    NotLeader(Option<NodeId>),
    /// Leadership is being transferred.
    Transferring,
    /// Too many bytes are waiting to be committed.
    Busy,
}

/// How a membership change ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ChangeEnd {
    /// The new configuration is committed, at this index.
    Done(Index),
    /// It was not begun.
    Refused(ChangeRefused),
    /// This node stopped leading before the end. The next leader may still carry the change out.
    Unknown,
}

/// Why a membership change was not begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ChangeRefused {
    /// This node does not lead. The leader, if known.
    NotLeader(Option<NodeId>),
    /// Leadership is being transferred.
    Transferring,
    /// Another change is under way, or the leader has not committed an entry of its own term yet (§4.1).
    Pending,
    /// The change makes no sense.
    Bad(BadChange),
    /// The learner to be promoted is silent or too far behind (§4.2.1). `force` overrides this.
    NotCaughtUp(NodeId),
    /// The members heard from lately are no quorum of the new configuration. `force` overrides this.
    WouldLoseQuorum,
}

/// Everything the driver has to do. The order is free, with two exceptions: the driver fills in a range
/// before the next input, and it restores before it applies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Effects {
    /// The next log write.
    pub write: Option<Write>,
    /// Messages.
    pub send: Vec<Outgoing>,
    /// Entries that this leader appended to its log, in log order.
    pub placed: Vec<Placed>,
    /// Refused proposals.
    pub refused: Vec<(u64, Refused)>,
    /// The install of this snapshot is durable. Replace the state machine, then answer with `Applied`.
    pub restore: Option<Box<SnapMeta>>,
    /// Entries to apply, which are committed and durable here. Each is handed out once. Answer with
    /// `Applied`.
    pub apply: Option<Range>,
    /// Answers to reads. Serve a read once its index is applied.
    pub reads: Vec<(u64, Result<Index, Refused>)>,
    /// Membership changes that have ended.
    pub changed: Vec<(u64, ChangeEnd)>,
    /// The last confirmation round that this leader has begun since the last call of `take_effects`. Its
    /// messages are in [`send`](Effects::send).
    pub round_begun: Option<Round>,
    /// The last confirmation round that a quorum has answered, if it is a new one. The leader's lease runs
    /// from the time when this round began (§6.4.1).
    pub round_confirmed: Option<Round>,
    /// Timers, each at most once.
    pub timers: Vec<(Timer, Arm)>,
}

impl Effects {
    /// Empties the lists and keeps their memory.
    pub(crate) fn clear(&mut self) {
        let Effects {
            write,
            send,
            placed,
            refused,
            restore,
            apply,
            reads,
            changed,
            round_begun,
            round_confirmed,
            timers,
        } = self;
        (*write, *restore, *apply) = (None, None, None);
        (*round_begun, *round_confirmed) = (None, None);
        send.clear();
        placed.clear();
        refused.clear();
        reads.clear();
        changed.clear();
        timers.clear();
    }
}
