//! The public errors: one type for each operation.
//!
//! Callers need to know whether a command can still take effect. After [`ProposeError::NotDone`] it cannot.
//! After [`ProposeError::Unknown`] this node does not know.

use quorate_base::{Index, NodeId};
pub use quorate_node::event::{ChangeError, ChangeRefusal, Reason};
use quorate_node::supervisor::{Cause, Fault};
use thiserror::Error;

/// Why a running node ended by itself. The process should exit with a code other than 0. Everything that was
/// acknowledged is on disk.
#[derive(Debug, Error)]
pub enum Fatal {
    /// The log could not be written. Nothing that depended on the failed write was acknowledged.
    #[error("this node is stopping because the log cannot be written: {0}")]
    Log(String),
    /// Staging an incoming snapshot failed.
    #[error("stopped because a snapshot from the leader cannot be staged: {0}")]
    Stage(String),
    /// This node could not record what the other members show in their greetings. It did not accept their
    /// connections.
    #[error("this node is stopping because the peers' identities cannot be recorded: {0}")]
    Peers(String),
    /// The state machine could not write or replace its state.
    #[error("stopped because the state machine failed: {0}")]
    Machine(Fault),
    /// The node found an error in its own data.
    #[error("stopped: {0}")]
    Node(String),
    /// Another member refused this node for good. This data directory is not the one that the member knew,
    /// has lost data, or was founded with other members than the cluster. Or the node itself found that its data
    /// was deleted, moved or replaced while it ran. It must not be restarted automatically.
    #[error("{REFUSED}: {}", .0.explain())]
    Refused(Fault),
    /// This node was removed from the cluster for good. It has no more use for its data directory.
    #[error("the member has been permanently removed from the cluster")]
    Removed,
    /// The node was stopped, but its disk hangs. Everything that was acknowledged is on disk. The data
    /// directory stays in use until the process has ended.
    #[error("the disk is stalled, so the data directory stays locked until this process exits")]
    DiskHangs,
    /// There was a panic: in the state machine, in the application's transport, or in Quorate itself. Or the
    /// node's tokio runtime was shut down.
    #[error("stopped after a panic: {0}")]
    Panic(String),
}

const REFUSED: &str = "this node is stopping because it must not take part in the cluster";

impl Fatal {
    /// The state machine has failed, although its data is not known to be damaged.
    pub(crate) fn machine(why: String) -> Fatal {
        Fatal::Machine(Fault::new(Cause::Storage, why))
    }

    /// The cause, and this error's message without remedies. Which of those apply depends on the supervisor.
    pub(crate) fn fault(&self) -> Fault {
        match self {
            Fatal::Refused(fault) => Fault::new(fault.cause.clone(), format!("{REFUSED}: {fault}")),
            Fatal::Machine(fault) => Fault::new(fault.cause.clone(), self),
            Fatal::Removed => Fault::new(Cause::Removed, self),
            Fatal::Log(_) | Fatal::Stage(_) | Fatal::Peers(_) => Fault::new(Cause::Storage, self),
            Fatal::Node(_) | Fatal::DiskHangs | Fatal::Panic(_) => Fault::new(Cause::Failed, self),
        }
    }
}

/// Why a proposal has no answer of the state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Error)]
pub enum ProposeError {
    /// The command was not executed, and never will be.
    #[error("not executed: {0}")]
    NotDone(Reason),
    /// The command may have been executed, or may still be.
    #[error("outcome unknown: {0}")]
    Unknown(Reason),
}

impl ProposeError {
    /// The reason.
    pub fn reason(&self) -> Reason {
        match self {
            ProposeError::NotDone(reason) | ProposeError::Unknown(reason) => *reason,
        }
    }
}

/// Why a read was not served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Error)]
#[error("read failed: {0}")]
pub struct ReadError(pub Reason);

/// Why [`Handle::checkpoint`](crate::Handle::checkpoint) failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Error)]
#[non_exhaustive]
pub enum CheckpointError {
    /// The state machine offers no [job](crate::StateMachine::job) that would make it durable, for example
    /// because the disk is full.
    #[error("the state machine did not write a checkpoint: it is durable only up to entry {0}")]
    NotDurable(Index),
    /// The node has stopped.
    #[error("the node has stopped")]
    Stopped,
}

/// Why a [`LogReader`](crate::LogReader) returned no entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum LogReadError {
    /// The entry was compacted, or replaced by a snapshot.
    #[error("the entry is compacted: the log starts at entry {first}")]
    Compacted {
        /// The first entry in the log.
        first: Index,
    },
    /// The range is empty, or the node has not applied its first entry.
    #[error("the entry has not been applied yet")]
    NotApplied,
    /// The log is closed.
    #[error("the node has stopped")]
    Stopped,
}

/// Why leadership was not transferred.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Error)]
pub enum TransferError {
    /// This node does not lead and cannot ask the leader. The value is the leader, if known.
    #[error("not the leader")]
    NotLeader(Option<NodeId>),
    /// There is no such voter, or no other voter at all.
    #[error("the leadership transfer has no valid target: it must be another voting member")]
    NotMember,
    /// The other member did not take over in time.
    #[error("the leadership transfer timed out")]
    Timeout,
    /// The node is stopping.
    #[error("node is stopping")]
    Stopped,
}

/// Why a request to another member ([`ask`](crate::Handle::ask)) was not answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Error)]
pub enum PeerRequestError {
    /// There is no connection to that member, or its queue is full. Nothing was sent.
    #[error("member is not reachable")]
    Unreachable,
    /// There is no such member.
    #[error("no such member")]
    NotMember,
    /// The member refused the request. If it serves none, or has too many, it did nothing. If it dropped the
    /// request without an answer, or its answer was too long, it may have carried the request out.
    #[error("member refused the request")]
    Refused,
    /// The request is too long to be sent.
    #[error("request is too large")]
    TooLarge,
    /// The connection broke before the answer. The request may have been carried out.
    #[error("the connection was lost before the response arrived")]
    Lost,
    /// There was no answer in time. The request may have been carried out.
    #[error("request timed out")]
    Timeout,
    /// The node is stopping. The request may have been carried out.
    #[error("node is stopping")]
    Stopped,
}
