//! The public side of the repair of a damaged state machine: reports of damage, and the repair's status.
//! `quorate_node::repair` decides, and `group::driver::repair` carries out.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use quorate_base::{Damage, NodeId, StateMachine};
use quorate_node::history::HistoryStatus;
pub use quorate_node::repair::{Absence, Audit, RepairObstacle, RepairPhase, Verdict};
use thiserror::Error;
use tokio::sync::{oneshot, watch};

use crate::error::Reason;
use crate::group::handle::{Handle, Shared};
use crate::group::inbox::{Done, Request};

/// The repairs of a node's state machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RepairStatus {
    /// The repair in progress. Until it ends, the node refuses proposals and reads with
    /// [`Reason::Busy`](crate::Reason::Busy).
    pub current: Option<Repair>,
    /// The last repair that was completed since the node started.
    pub last: Option<Repair>,
    /// The repairs that count toward the [limit](crate::Builder::repair_limit), including those before a restart.
    /// It is computed at the start and during repairs.
    pub recent: u32,
    /// Which history the node belongs to, and which members conflict with it.
    pub history: HistoryStatus,
}

impl RepairStatus {
    /// Whether the node refuses proposals and reads, because it is under repair or suspended.
    pub fn refuses_requests(&self) -> bool {
        self.current.is_some() || self.history.is_suspended
    }
}

/// Why [`Handle::compare_states`] has no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum CompareError {
    /// This node has no leader, is under repair, lags too far behind, or has stopped.
    #[error("cannot compare the members' states now: {0}")]
    Unavailable(Reason),
    /// The node is one of [many groups](crate::Groups), which compare only their
    /// [state hashes](StateMachine::state_hash).
    #[error("one of many groups cannot compare its replicas on request")]
    ManyGroups,
}

/// One repair.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Repair {
    /// Its cause.
    pub damage: Damage,
    /// How far it has come.
    pub phase: RepairPhase,
    /// What holds it up, if anything.
    pub obstacle: Option<RepairObstacle>,
    /// The member whose snapshot is used.
    pub source: Option<NodeId>,
    /// The bytes received of that snapshot.
    pub bytes: u64,
    /// When it began, or continued after a restart.
    pub started: SystemTime,
    /// How long it took, once it has ended.
    pub took: Option<Duration>,
}

/// What the driver publishes about repairs.
#[derive(Debug, Default)]
pub(crate) struct RepairState {
    pub status: watch::Sender<RepairStatus>,
    pub history: watch::Sender<quorate_node::history::History>,
    /// Whether repair is enabled, and there is another voter.
    pub is_possible: AtomicBool,
}

impl<S: StateMachine> Shared<S> {
    /// Starts a repair if that is possible. Returns whether it is.
    pub(crate) fn try_repair(&self, damage: Damage) -> bool {
        let is_possible = self.repair.is_possible.load(Ordering::Acquire);
        if is_possible {
            self.inbox.done(Done::Damage(damage));
        }
        is_possible
    }

    /// Starts a repair if that is possible, and the error reports damage.
    pub(crate) fn repair_after(&self, error: &io::Error) {
        if let Some(damage) = Damage::of(error) {
            self.try_repair(damage.clone());
        }
    }
}

impl<S: StateMachine> Handle<S> {
    /// Reports that this node's state is damaged. The node stops using it, and rebuilds it from a peer. Without
    /// another voter, or if repair is off, the node ends with [`Fatal::Machine`](crate::Fatal::Machine).
    ///
    /// A report is ignored until the state that is being repaired has been replaced. After that, it starts
    /// another repair.
    pub fn report_damage(&self, damage: Damage) {
        self.shared().inbox.done(Done::Damage(damage));
    }

    /// Compares the [digests](StateMachine::digest) of all members after one entry, which reads each member's whole
    /// state. A member that a majority of independent copies outvotes is repaired, and keeps its former state. A state
    /// that came from a snapshot counts as independent only after such a comparison, or after an equal
    /// [state hash](StateMachine::state_hash).
    ///
    /// # Errors
    /// If this node cannot take part itself. Other members that cannot are listed in the result.
    pub async fn compare_states(&self) -> Result<Audit, CompareError> {
        let (reply, answer) = oneshot::channel();
        self.shared().inbox.request(Request::Compare(reply));
        answer
            .await
            .unwrap_or(Err(CompareError::Unavailable(Reason::Stopped)))
    }

    /// Keeps the spare for the operator, if there still is one, because it differs from the state. If that state has just
    /// become the spare, it is kept instead. Returns `None` if the node has stopped.
    #[doc(hidden)]
    pub async fn keep_spare(&self) -> Option<io::Result<()>> {
        let (reply, answer) = oneshot::channel();
        self.shared().inbox.request(Request::KeepSpare(reply));
        answer.await.ok()
    }

    /// The repairs of this node's state machine.
    pub fn repair_status(&self) -> RepairStatus {
        self.shared().repair.status.borrow().clone()
    }

    /// A receiver of [`repair_status`](Handle::repair_status). As with [`subscribe`](Handle::subscribe), do not
    /// keep its value borrowed.
    pub fn watch_repair(&self) -> watch::Receiver<RepairStatus> {
        self.shared().repair.status.subscribe()
    }
}
