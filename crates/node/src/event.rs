//! The boundary of a node. Its driver feeds in an [`Event`] and carries out the [`Effects`]. There are two
//! drivers: the runtime in `quorate` with sockets, threads and a real clock, and the simulator.

use bytes::Bytes;
use quorate_base::{Index, LogId, NodeId};
use quorate_raft::{Change, Membership, SnapMeta, WriteId};
use quorate_wal::Record;

pub use crate::failure::{ChangeError, ChangeRefusal, Failure, Reason};
use crate::message::PeerMessage;
pub use crate::message::StreamId;

/// The caller's name for a request; unique within one run of the node.
pub type Token = u64;

/// Nanoseconds on the driver's monotonic clock.
pub type Nanos = u64;

/// Whether the disk has room for the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Space {
    /// No shortage is known.
    #[default]
    Ok,
    /// The disk is full, and the log uses its reserve. Writes should be refused; deletes may be served.
    Low,
    /// The reserve is nearly used up. This node takes no proposals.
    Out,
}

/// What the driver tells a node.
#[derive(Clone, Debug)]
pub enum Event {
    /// Time has passed, and a deadline of [`Node::next_deadline`](crate::Node::next_deadline) may have been
    /// reached. The driver first takes what the peers have sent. Otherwise a node that was paused would
    /// campaign against a leader that never stopped sending.
    Wake,
    /// A frame from a peer whose handshake was accepted.
    Peer {
        /// Who sent it.
        from: NodeId,
        /// What it says.
        message: PeerMessage,
    },
    /// A link to this peer is up (again).
    LinkUp(NodeId),
    /// The link to this peer is down. Messages that were queued or in flight may be lost.
    LinkDown(NodeId),
    /// The link to this peer broke, and nobody listens at its address any more, so its process has probably
    /// ended. The driver repeats this while its new connections are refused. Only a refused connection
    /// counts; a timeout proves nothing.
    Gone(NodeId),
    /// A handshake showed a peer's feature level.
    Met {
        /// The peer.
        peer: NodeId,
        /// Its feature level.
        features: u32,
    },
    /// The driver did not send a message: the peer's queue was full, or there was no connection.
    Dropped {
        /// To whom it should have gone.
        to: NodeId,
        /// The message.
        message: PeerMessage,
    },
    /// Replicate a command. The answer is in [`Effects::answers`], or with [`ToApply::token`] when the
    /// command is applied here.
    Propose {
        /// The request.
        token: Token,
        /// The command.
        command: Bytes,
        /// After this the request fails: as "not done" if it was never appended, else as "unknown".
        deadline: Nanos,
    },
    /// Serve a linearizable read. The answer is in [`Effects::reads`].
    Read {
        /// The request.
        token: Token,
        /// Whether a follower may ask the leader. Otherwise the read fails unless this node leads.
        forward: bool,
        /// After this the read fails.
        deadline: Nanos,
    },
    /// Change the membership, wherever the leader is. The answer is in [`Effects::changed`].
    Reconfigure {
        /// The request.
        token: Token,
        /// What is to change, all at once.
        changes: Vec<Change>,
        /// Change it even if a promoted learner has not caught up, or the members now alive are no quorum of
        /// the new configuration.
        force: bool,
        /// After this the request fails: as "not done" if it never began, else as "unknown".
        deadline: Nanos,
    },
    /// Transfer leadership to this member, or to the most suitable one.
    Transfer(Option<NodeId>),
    /// Whether this node hands over if it leads, and counts as one of the lowest priority, whatever its own
    /// is. Its state may be damaged.
    AvoidLeading(bool),
    /// The [`LogOp::Write`]s up to this one are durable.
    Written(WriteId),
    /// The room on the log's disk has changed. A node starts with [`Space::Ok`].
    Space(Space),
    /// [`LogOp::Read`] is done. It gives at least one of the bodies asked for, from the first on.
    LogRead {
        /// The read's number.
        id: u64,
        /// The bodies, or why they could not be read. They may have been compacted meanwhile.
        bodies: Result<Vec<Bytes>, String>,
    },
    /// The state machine has applied a [`MachineOp::Apply`] up to here.
    Applied(Index),
    /// The state machine keeps everything up to here in a crash.
    MachineDurable(Index),
    /// [`MachineOp::Restore`] is done.
    Restored(LogId),
    /// [`SnapshotOp::Open`] is done: a view of the state machine as of `at`.
    SnapshotOpened {
        /// Which.
        stream: StreamId,
        /// The last entry it covers; `None` if it could not be opened.
        at: Option<LogId>,
    },
    /// [`SnapshotOp::Read`] is done.
    SnapshotChunk {
        /// Which.
        stream: StreamId,
        /// The piece, empty at the end, or `None` if reading failed.
        chunk: Option<Bytes>,
    },
    /// [`StageOp::Check`] is done.
    StageChecked {
        /// What [`StageOp::Begin`] recorded about the transfer. `None` if there is no usable staging file.
        about: Option<Bytes>,
        /// Bytes of the snapshot that were read so far and are intact.
        len: u64,
        /// Their CRC32C.
        crc: u32,
        /// Whether there is nothing more to read.
        end: bool,
    },
    /// [`StageOp::Sync`] or [`StageOp::Finish`] is done.
    Staged {
        /// Which transfer, as numbered in [`StageOp`].
        stream: StreamId,
        /// Bytes staged durably so far.
        len: u64,
        /// Whether this answers `Finish`.
        finished: bool,
    },
    /// [`StageOp::Begin`], [`StageOp::Write`], [`StageOp::Sync`] or [`StageOp::Finish`] found no space. What
    /// was staged is lost, and the driver ignores further operations of the same transfer.
    StageFailed {
        /// Which transfer, as numbered in [`StageOp`].
        stream: StreamId,
    },
}

/// What the driver has to carry out. The disk thread takes `log` and `stage` in order. The state machine
/// takes `machine` in order, and `reads` follow it. Nothing else depends on order.
#[derive(Debug, Default)]
pub struct Effects {
    /// For the log's disk, in order.
    pub log: Vec<LogOp>,
    /// For the staging file of an incoming snapshot, in order with `log`.
    pub stage: Vec<StageOp>,
    /// For the state machine, in order.
    pub machine: Vec<MachineOp>,
    /// Views of the state machine for outgoing snapshots.
    pub snapshots: Vec<SnapshotOp>,
    /// For the peers. A message that does not fit a peer's queue comes back as [`Event::Dropped`].
    pub send: Vec<(NodeId, PeerMessage)>,
    /// Proposals that ended without being applied here.
    pub answers: Vec<(Token, Failure)>,
    /// Reads that failed, or that may be served once `machine` is carried out.
    pub reads: Vec<(Token, Result<(), Failure>)>,
    /// Membership changes that have ended. A successful one is committed here too, at this index.
    pub changed: Vec<(Token, Result<Index, ChangeError>)>,
    /// The members to connect to. Set at the start and whenever the configuration changes.
    pub membership: Option<Membership>,
    /// A committed configuration has removed this node. The driver stops it.
    pub removed: bool,
    /// Why the node cannot go on, such as an entry that its own log cannot read. The driver must stop it.
    pub fatal: Option<String>,
}

impl Effects {
    /// Whether there is nothing to do.
    pub fn is_empty(&self) -> bool {
        let Effects {
            log,
            stage,
            machine,
            snapshots,
            send,
            answers,
            reads,
            changed,
            membership,
            removed,
            fatal,
        } = self;
        fatal.is_none()
            && log.is_empty()
            && stage.is_empty()
            && machine.is_empty()
            && snapshots.is_empty()
            && send.is_empty()
            && answers.is_empty()
            && reads.is_empty()
            && changed.is_empty()
            && membership.is_none()
            && !removed
    }
}

/// For the log.
#[derive(Clone, Debug)]
pub enum LogOp {
    /// Append these records durably as one atomic batch. Answer with [`Event::Written`].
    Write {
        /// Its number, which counts up.
        id: WriteId,
        /// The records.
        records: Vec<Record>,
    },
    /// Read entry bodies. Answer with [`Event::LogRead`].
    Read {
        /// Its number.
        id: u64,
        /// First index.
        first: Index,
        /// Last index.
        last: Index,
        /// Roughly the most bytes to read. At least one entry is read.
        max_bytes: usize,
    },
}

/// For the staging file (`incoming-snapshot`), which survives restarts until the state machine has restored
/// it. [`Staging`](crate::Staging) carries these out. The receiver numbers the transfers, so that a late
/// answer is not taken for one of another transfer.
#[derive(Clone, Debug)]
pub enum StageOp {
    /// Read the next part, about 1 MiB, of the file that an earlier run left. Answer with
    /// [`Event::StageChecked`].
    Check,
    /// Start a new file.
    Begin {
        /// The transfer.
        stream: StreamId,
        /// What it is. [`Event::StageChecked`] returns this after a restart.
        about: Bytes,
    },
    /// Continue after the part that was checked.
    Resume {
        /// The transfer.
        stream: StreamId,
    },
    /// Append a piece at `offset`, which is the snapshot's length so far.
    Write {
        /// The transfer.
        stream: StreamId,
        /// The offset.
        offset: u64,
        /// CRC32C of the snapshot up to the end of this piece.
        crc: u32,
        /// The piece.
        bytes: Bytes,
    },
    /// Make everything written so far durable. Answer with [`Event::Staged`].
    Sync {
        /// The transfer.
        stream: StreamId,
    },
    /// Mark the end and make the file durable. Answer with [`Event::Staged`] and `finished`.
    Finish {
        /// The transfer.
        stream: StreamId,
    },
    /// Remove the file, if there is one.
    Discard,
}

impl StageOp {
    /// The transfer that it belongs to.
    pub fn stream(&self) -> Option<StreamId> {
        match self {
            StageOp::Begin { stream, .. }
            | StageOp::Resume { stream }
            | StageOp::Write { stream, .. }
            | StageOp::Sync { stream }
            | StageOp::Finish { stream } => Some(*stream),
            StageOp::Check | StageOp::Discard => None,
        }
    }
}

/// For the state machine.
#[derive(Clone, Debug)]
pub enum MachineOp {
    /// Apply these. Answer with [`Event::Applied`] and the last index.
    Apply(Vec<ToApply>),
    /// The cluster's feature level at the last applied entry. It comes at the start and after a snapshot;
    /// later levels come with [`ToApply::level`].
    Level(u32),
    /// Replace the state by the staged snapshot, durably. Then discard the staging file and answer with
    /// [`Event::Restored`].
    Restore(SnapMeta),
}

/// One committed entry.
#[derive(Clone, Debug)]
pub struct ToApply {
    /// Its term and index.
    pub at: LogId,
    /// The command; `None` for an entry without one (`StateMachine::skip`).
    pub command: Option<Bytes>,
    /// The request here that waits for the command's output.
    pub token: Option<Token>,
    /// The cluster's feature level from this entry on. The machine learns it before `skip`.
    pub level: Option<u32>,
}

/// For outgoing snapshots.
#[derive(Clone, Debug)]
pub enum SnapshotOp {
    /// Take a view of the state machine. Answer with [`Event::SnapshotOpened`].
    Open {
        /// Its number.
        stream: StreamId,
    },
    /// Read the next piece. Answer with [`Event::SnapshotChunk`].
    Read {
        /// Its number.
        stream: StreamId,
        /// The most bytes to read.
        max: usize,
    },
    /// Release the view. This comes for every `Open`, even a failed one. It may come before
    /// [`Event::SnapshotOpened`], and then comes again afterwards.
    Close {
        /// Its number.
        stream: StreamId,
    },
}
