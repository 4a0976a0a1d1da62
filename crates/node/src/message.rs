//! The messages between nodes: the core's messages with their payloads, forwarded requests, and snapshot
//! transfers. Their bytes are in [`crate::wire`].

use bytes::Bytes;
use quorate_base::{Index, LogId, Term};
use quorate_raft::{Change, ChangeEnd, Message, SnapMeta};

use crate::failure::Reason;

/// The number of a snapshot transfer. The sender never uses one again, even after a restart. The receiver
/// counts its own for the staging file.
pub type StreamId = u64;

/// One frame between two members of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerMessage {
    /// A message of the core that carries no entries.
    Raft(Message),
    /// AppendEntries with the entries' bodies. The log's records hold the same bytes.
    Append {
        /// The leader's term.
        term: Term,
        /// The entry before the first.
        prev: LogId,
        /// The bodies.
        entries: Vec<Bytes>,
        /// The leader's commit index.
        commit: Index,
    },
    /// A follower forwards a client's command to the leader. Sent at most once: another attempt gets a new
    /// request id.
    Forward {
        /// The term of the leader that it is meant for. In any other term it is refused.
        term: Term,
        /// The follower's id for the command. The entry holds it, so that the follower recognises the command
        /// when it applies it.
        request: RequestId,
        /// The command.
        command: Bytes,
    },
    /// The leader did not take a forwarded command, so it was certainly not done.
    Refuse {
        /// The command's id.
        request: RequestId,
        /// Why.
        why: Reason,
    },
    /// The leader appended a forwarded command to its log.
    Accept {
        /// The command's id.
        request: RequestId,
        /// The entry's term and index.
        at: LogId,
    },
    /// A follower forwards a membership change to the leader. Sent at most once: another attempt gets a new
    /// request id.
    Reconfigure {
        /// The term of the leader that it is meant for. In any other term it is refused.
        term: Term,
        /// The follower's id for the change. Changes and commands are numbered separately.
        request: RequestId,
        /// The change.
        changes: Vec<Change>,
        /// Change it even if a promoted learner has not caught up, or the members now alive are no quorum of
        /// the new configuration.
        force: bool,
    },
    /// How a forwarded membership change ended.
    Reconfigured {
        /// The change's id.
        request: RequestId,
        /// The outcome.
        end: ChangeEnd,
    },
    /// A snapshot transfer begins.
    SnapshotBegin {
        /// Its number.
        stream: StreamId,
        /// The leader's term.
        term: Term,
        /// The last entry that it covers, and the configuration there.
        meta: SnapMeta,
    },
    /// A piece of a snapshot.
    SnapshotChunk {
        /// Which transfer.
        stream: StreamId,
        /// The leader's term.
        term: Term,
        /// The bytes of the snapshot before this piece.
        offset: u64,
        /// The piece.
        bytes: Bytes,
        /// CRC32C of the snapshot up to the end of this piece.
        crc: u32,
        /// Whether this was the last piece.
        done: bool,
    },
    /// The receiver has staged this much of a transfer, or wants no more of it.
    SnapshotAck {
        /// Which transfer.
        stream: StreamId,
        /// Bytes staged durably.
        len: u64,
        /// How the transfer stands.
        outcome: SnapshotOutcome,
    },
}

/// The receiver's answer to a piece or to the beginning of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotOutcome {
    /// Continue from `len`.
    More,
    /// The receiver has everything that the snapshot covers.
    Done,
    /// The receiver takes no more of this transfer: the sender does not lead in the current term, the
    /// receiver does not know the transfer, a piece was damaged on the way, or the receiver's disk is full.
    Refused,
    /// The receiver has restarted and is still reading what it had staged, `len` bytes so far. Answers only
    /// `SnapshotBegin`.
    Checking,
}

/// Identifies a request across nodes and restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct RequestId {
    /// The node whose client sent it.
    pub node: u64,
    /// That node's run. No two runs have the same number.
    pub boot: u64,
    /// Counts up within the run.
    pub seq: u64,
}
