//! The messages between members. An Append names the shape of its entries; the node sends the payload bytes
//! along with it.

use quorate_base::{Index, LogId, Term};

use crate::config::Membership;

/// One message between members.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Message {
    /// The sender's current term, in every message (§3.3: terms as a logical clock).
    pub term: Term,
    /// The content.
    pub body: Body,
}

/// The number of a leadership confirmation round. Rounds count up within one leader's term.
pub type Round = u64;

/// The kinds of message. The table in `docs/internals/raft.md` says who sends each and what the answer is.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Body {
    /// "Would you vote for me in term `next`?" (§9.6). Changes nothing at the voter.
    PreVote {
        /// The term that the sender would campaign in: its own plus one.
        next: Term,
        /// The sender's last log entry.
        last: LogId,
    },
    /// Answer to [`Body::PreVote`]. Like every message it carries the voter's term, which the asker adopts if
    /// it is newer.
    PreVoteResponse {
        /// The term that was asked about.
        next: Term,
        /// Whether the voter would vote for the asker.
        granted: bool,
    },
    /// RequestVote (§3.4), for the sender's current term.
    Vote {
        /// The sender's last log entry.
        last: LogId,
        /// The old leader asked for this election ([`Body::TimeoutNow`]), so voters consider it even though
        /// they know of a leader that is alive.
        transfer: bool,
    },
    /// Answer to [`Body::Vote`].
    VoteResponse {
        /// Whether the vote was given. If so, it is durable.
        granted: bool,
    },
    /// AppendEntries (§3.5). Without `entries` it only checks whether the logs match, as a probe.
    Append {
        /// The entry just before `entries`.
        prev: LogId,
        /// Term, size and configuration of each entry after `prev`.
        entries: Vec<EntryShape>,
        /// The leader's commit index.
        commit: Index,
    },
    /// The follower's log equals the leader's up to `upto`, and is durable that far.
    Appended {
        /// Last index known to match.
        upto: Index,
    },
    /// The matching check failed (§3.5).
    Conflict {
        /// The `prev` that did not match. It tells the leader which Append this answers.
        prev: Index,
        /// The follower's last entry at or before `prev` whose term is not above `prev`'s. With it the leader
        /// needs one round trip a term, not one an entry.
        hint: LogId,
    },
    /// The leader is alive. An answer confirms that it still led when `round` began (§6.4).
    Heartbeat {
        /// The commit index, bounded by what this follower is known to match.
        commit: Index,
        /// The round.
        round: Round,
    },
    /// Answer to [`Body::Heartbeat`].
    HeartbeatResponse {
        /// The round of the heartbeat.
        round: Round,
        /// The follower's log is known to equal this leader's up to here, durable or not. It tells the leader
        /// which Append was lost.
        verified: Index,
        /// The same for what is durable. It makes up for a lost [`Body::Appended`].
        matched: Index,
        /// The follower's priority.
        priority: Priority,
    },
    /// The commit index has moved, and no Append carries it. There is no answer.
    Commit {
        /// The commit index, bounded by what this follower is known to match.
        index: Index,
    },
    /// The leader sends a snapshot up to `last` (InstallSnapshot, §5.3). The chunks travel beside the core;
    /// see [`Input::SnapshotStaged`](crate::Input::SnapshotStaged).
    InstallSnapshot {
        /// The last entry that the snapshot covers.
        last: LogId,
    },
    /// "Campaign now" (leadership transfer, §3.10).
    TimeoutNow,
    /// A follower asks for a read index (§6.4).
    ReadIndex {
        /// The follower's own number for this batch of reads. It is never used again, not even after a
        /// restart.
        id: u64,
    },
    /// Answer to [`Body::ReadIndex`].
    ReadIndexResponse {
        /// The number of the batch.
        id: u64,
        /// Reads of the batch may be served once this entry is applied.
        index: Index,
    },
    /// Answer to a leader of a lower term. Its term alone makes that leader step down.
    NewerTerm,
}

impl Body {
    /// Whether only a leader of the message's term sends this.
    pub fn is_from_leader(&self) -> bool {
        matches!(
            self,
            Body::Append { .. }
                | Body::Heartbeat { .. }
                | Body::Commit { .. }
                | Body::InstallSnapshot { .. }
                | Body::TimeoutNow
        )
    }
}

/// How much a member is preferred as the leader. It affects timers and the choice of a successor, but never a
/// vote.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Priority {
    /// Leads only if nobody else does.
    Low,
    /// The default.
    #[default]
    Normal,
    /// A leader of lower priority hands over to it once it has caught up.
    High,
}

/// What the core knows of one log entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EntryShape {
    /// The term of the entry.
    pub term: Term,
    /// Length of its encoded body in bytes, for flow control.
    pub size: u32,
    /// The configuration, if the entry is one.
    pub config: Option<Box<Membership>>,
}
