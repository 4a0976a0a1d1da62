//! Rebuilds a damaged state machine from a peer. Term, vote and log are intact, so the member keeps its ID, and
//! Raft continues. `docs/internals/repair.md` describes the protocol and its safety rules.
//!
//! `target` is the damaged member's side, and `source` that of its peers. [`Ledger`] is the durable record. The
//! snapshot travels like one from a leader, in a transfer of term 0. `audit` finds states that differ, with the same
//! digests, and `detector` decides which of them is right.
//!
//! A driver enables repair with [`Boot::enable_repair`](crate::Boot::enable_repair), reports damage with
//! [`Node::machine_damaged`](crate::Node::machine_damaged), and exchanges [`RepairOp`]s and [`RepairEvent`]s with
//! the node.

pub(crate) mod audit;
pub(crate) mod detector;
mod ledger;
mod message;
pub(crate) mod source;
mod sources;
pub(crate) mod target;

use quorate_base::{Damage, LogId, NodeId};
use quorate_raft::{Membership, Raft};

use crate::apply::Applier;
use crate::config::NodeConfig;
use crate::event::{Nanos, StreamId};
use crate::history::{History, HistoryStatus, Provenance, Relation};
use crate::outbox::Outbox;
use crate::snapshot::incoming::Incoming;
use crate::snapshot::outgoing::Outgoing;
use crate::upgrade::Levels;
pub use audit::{Absence, Audit, Verdict};
pub use ledger::{LEDGER, Ledger};
pub use message::{RepairMessage, Report};
pub(crate) use sources::Sources;

/// A peer that is silent for this many election timeouts no longer takes part in a repair.
const SILENCE: Nanos = 5;

/// How many repairs may begin within a period. A member that needs more stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RepairLimit {
    /// The number of repairs.
    pub count: u32,
    /// The period in seconds.
    pub seconds: u64,
}

impl RepairLimit {
    /// At most `count` repairs within `seconds`.
    pub fn new(count: u32, seconds: u64) -> RepairLimit {
        RepairLimit { count, seconds }
    }
}

/// What a driver has found on its disk, and its settings.
#[derive(Clone, Debug)]
pub struct RepairSetup {
    /// The record of earlier runs.
    pub ledger: Ledger,
    /// The limit.
    pub limit: RepairLimit,
    /// The wall clock, in seconds, when the node's clock shows 0.
    pub epoch: u64,
    /// The damage that the state machine found when it was opened.
    pub damage: Option<Damage>,
    /// The result of [`staging::staged`](crate::staging::staged).
    pub staged: Option<LogId>,
    /// The state machine receives a snapshot directly into its new state, so that nothing is stored twice.
    pub has_sink: bool,
}

impl RepairSetup {
    /// A setup without damage and without a staged snapshot.
    pub fn new(ledger: Ledger, limit: RepairLimit, epoch: u64) -> RepairSetup {
        RepairSetup {
            ledger,
            limit,
            epoch,
            damage: None,
            staged: None,
            has_sink: false,
        }
    }
}

/// How far a repair has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RepairPhase {
    /// The other voters compare their states.
    Comparing,
    /// A snapshot arrives from one that agrees with a majority.
    Fetching,
    /// The snapshot replaces the state, and the result is verified.
    Rebuilding,
    /// The entries after the snapshot are applied.
    CatchingUp,
    /// The member serves requests again.
    Done,
    /// The member has needed too many repairs, and stops.
    Failed,
}

impl RepairPhase {
    /// The phase in lower case.
    pub fn as_str(self) -> &'static str {
        match self {
            RepairPhase::Comparing => "comparing",
            RepairPhase::Fetching => "fetching",
            RepairPhase::Rebuilding => "rebuilding",
            RepairPhase::CatchingUp => "catching up",
            RepairPhase::Done => "done",
            RepairPhase::Failed => "failed",
        }
    }
}

/// Why a repair makes no progress. The member keeps trying.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RepairObstacle {
    /// There is no leader, or too few healthy voters have answered so far. The others may only be slow.
    NoQuorum,
    /// The intact states differ, and no majority of independent copies has the same one.
    Disagreement,
    /// This member's disk is full.
    NoSpace,
    /// All other voters have answered, and too few of them have an intact state.
    NoIntactMajority,
}

impl RepairObstacle {
    /// Whether only an operator can remove it, by deciding which state is right.
    pub fn needs_decision(self) -> bool {
        matches!(
            self,
            RepairObstacle::Disagreement | RepairObstacle::NoIntactMajority
        )
    }
}

/// The state of a repair.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RepairProgress {
    /// Its cause.
    pub damage: Damage,
    /// How far it has come.
    pub phase: RepairPhase,
    /// What holds it up.
    pub obstacle: Option<RepairObstacle>,
    /// The member whose snapshot is used.
    pub source: Option<NodeId>,
    /// The bytes received of that snapshot.
    pub bytes: u64,
}

/// What the driver has to carry out, after the node's [`Effects`](crate::Effects).
#[derive(Clone, Debug)]
pub enum RepairOp {
    /// Send this message. It may be lost.
    Send(NodeId, RepairMessage),
    /// [Save](Ledger::save) the ledger, in order with earlier ones. Answer with [`RepairEvent::Saved`].
    Save(Ledger),
    /// Like [`SnapshotOp::Open`](crate::SnapshotOp::Open). Also compute the digest of the same state, and answer
    /// with [`RepairEvent::Digest`].
    Inspect(StreamId),
    /// When no job runs, rebuild the state machine from the staged snapshot, remove the staging file, and compute
    /// the digest. Answer with [`RepairEvent::Rebuilt`].
    Rebuild {
        /// The last entry that the snapshot covers.
        at: LogId,
        /// The cluster's feature level there, which the machine learns before the digest.
        level: u32,
        /// The majority's digest.
        digest: u64,
    },
    /// The state is verified and has caught up, so the state machine may delete its damaged copy.
    DeleteCopy,
    /// The repair is over. If it has [failed](RepairPhase::Failed), stop the node.
    End(RepairProgress),
    /// The [comparison](crate::Node::compare_states) has ended. `None` if this member had no leader or no digest.
    Audited(Option<Audit>),
    /// A comparison has found this damage. Report it with [`Node::machine_damaged`](crate::Node::machine_damaged).
    Outvoted(Damage),
    /// Send this in an envelope. It may be lost.
    Announce(NodeId, Provenance),
    /// [Save](crate::history::HistoryFile::save) this before any later restore or rebuild. Answer only a failure, with
    /// [`RepairEvent::HistoryNotSaved`].
    SaveHistory(Provenance),
    /// Use this history in handshakes from now on, and show this status.
    PublishHistory(History, HistoryStatus),
    /// Stop the node for this reason, and keep it from starting again. Carry out the other operations first.
    Contradicted(String),
}

/// What the driver tells the node.
#[derive(Clone, Debug)]
pub enum RepairEvent {
    /// A message from a peer.
    Message(NodeId, RepairMessage),
    /// Whether [`RepairOp::Save`] succeeded. Only a full disk may prevent it.
    Saved(bool),
    /// The digest of a view, or `None` if it could not be computed.
    Digest(StreamId, Option<u64>),
    /// The digest of the rebuilt state, or `None` if the snapshot or the new state was damaged.
    Rebuilt(Option<u64>),
    /// [`RepairOp::Rebuild`] found the disk full.
    NoSpace,
    /// A peer has [announced](RepairOp::Announce) where its data comes from.
    Announced(NodeId, Provenance),
    /// [`RepairOp::SaveHistory`] has failed. The node repeats it.
    HistoryNotSaved,
    /// The process at this member's address has a conflicting history.
    Conflict(NodeId, Relation),
    /// A process of a forked history has tried to connect as this member, which is not connected otherwise.
    ForkedCaller(NodeId),
    /// This member of a cluster with the same ID has tried to connect, and its cluster has had a leader.
    Claimed(NodeId),
}

/// The parts of a node that a repair works with.
pub(crate) struct Context<'a> {
    pub now: Nanos,
    pub config: &'a NodeConfig,
    pub raft: &'a Raft,
    pub levels: &'a Levels,
    pub sources: &'a Sources,
    /// The disk is so full that the log takes no commands.
    pub is_log_full: bool,
    pub applier: &'a mut Applier,
    pub incoming: &'a mut Incoming,
    pub outgoing: &'a mut Outgoing,
    pub out: &'a mut Outbox,
    pub ops: &'a mut Vec<RepairOp>,
}

impl Context<'_> {
    fn send(&mut self, to: NodeId, message: RepairMessage) {
        self.ops.push(RepairOp::Send(to, message));
    }
}

/// The voters except `id`, in both halves of a joint configuration.
pub(crate) fn other_voters(config: &Membership, id: NodeId) -> impl Iterator<Item = NodeId> {
    let voters = config.voters.union(&config.outgoing).copied();
    voters.filter(move |voter| *voter != id)
}
