//! Why a run or a step failed, and how errors and panics of the code under test become such a failure.

use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use quorate_base::{GroupId, Index, NodeId};

use crate::parts::disk::SimDisk;

/// A message shows this many bytes of a command.
const COMMAND_BYTES: usize = 200;

/// A failed run or step. `Debug` prints the same text as `Display`, so `unwrap` and `?` give a readable
/// report.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Failure {
    /// What went wrong.
    pub kind: FailureKind,
    /// The seed of the cluster.
    pub seed: u64,
    /// The members involved. If two differ, the one that reached the index first comes first.
    pub members: Vec<NodeId>,
    /// The entry at which it went wrong.
    pub index: Option<Index>,
    /// The command of that entry, if it has one.
    pub command: Option<Bytes>,
    message: String,
    pub(crate) scripted: bool,
}

/// The kind of a [`Failure`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FailureKind {
    /// Two members have different states before the first entry.
    InitialStateDiffers,
    /// Two members have different states after applying the same entry.
    StateDiffers,
    /// The same command gave different outputs.
    OutputDiffers,
    /// The state that a member opened after a crash is not the state at that index.
    RestartDiffers,
    /// The state that a member restored from a snapshot is not the state at that index.
    SnapshotDiffers,
    /// A crash lost entries that the state machine had reported as durable.
    NotDurable,
    /// The state machine panicked, returned an error or broke a rule of its trait, or a member cannot use its
    /// disk.
    MemberFailed,
    /// A request was not executed, for example in a minority partition. The script can continue.
    NotExecuted,
    /// A command may or may not take effect. The script can continue.
    OutcomeUnknown,
    /// A step did not finish within a minute of simulated time. The script can continue.
    Stalled,
    /// A setting is invalid or a step is impossible, such as a proposal to a crashed member.
    Usage,
}

impl Failure {
    /// The seed is filled in where the failure leaves the cluster.
    pub(crate) fn new(kind: FailureKind, members: &[NodeId], message: impl Into<String>) -> Failure {
        Failure {
            kind,
            seed: 0,
            members: members.to_vec(),
            index: None,
            command: None,
            message: message.into(),
            scripted: false,
        }
    }

    /// Names the group, and translates its replicas to their hosts.
    pub(crate) fn in_group(mut self, group: GroupId, hosts: &BTreeMap<NodeId, NodeId>) -> Failure {
        self.message = format!("group {group}: {}", self.message);
        for member in &mut self.members {
            self.message += &format!("\nmember {member} is on host {}", hosts[member]);
            *member = hosts[member];
        }
        self
    }

    pub(crate) fn at(self, index: Index, command: Option<Bytes>) -> Failure {
        Failure {
            index: Some(index),
            command,
            ..self
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seed = self.seed;
        writeln!(f, "seed {seed}: {}", self.message)?;
        match (self.index, &self.command) {
            (Some(index), Some(command)) => {
                let shown = command.slice(..command.len().min(COMMAND_BYTES));
                let rest = if shown.len() < command.len() { "..." } else { "" };
                writeln!(f, "entry {index} is the command {shown:?}{rest}")?;
            }
            (Some(index), None) if index > Index::ZERO => writeln!(f, "entry {index} has no command")?,
            _ => {}
        }
        if self.scripted {
            write!(f, "to replay, repeat the steps after `.start({seed})`")
        } else {
            write!(f, "to replay, add `.seed({seed})` before `.run(..)`")
        }
    }
}

impl fmt::Debug for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Failure {}

/// Why a member cannot continue.
pub(crate) enum Stop {
    /// Power failed during a disk operation.
    PowerLoss,
    Failed(Failure),
}

impl Stop {
    pub(crate) fn member_failed(id: NodeId, why: impl fmt::Display) -> Stop {
        let message = format!("member {id}: {why}");
        Stop::Failed(Failure::new(FailureKind::MemberFailed, &[id], message))
    }

    pub(crate) fn at(self, index: Index, command: &Option<Bytes>) -> Stop {
        match self {
            Stop::PowerLoss => Stop::PowerLoss,
            Stop::Failed(failure) => Stop::Failed(failure.at(index, command.clone())),
        }
    }
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Stop {
        Stop::Failed(failure)
    }
}

/// Runs code of member `id` that may use `disk`. If power fails meanwhile, whatever the code returns is void,
/// and errors and panics are expected.
pub(crate) fn guard<T, E: fmt::Display>(
    id: NodeId,
    disk: &SimDisk,
    what: &str,
    code: impl FnOnce() -> Result<T, E>,
) -> Result<T, Stop> {
    // A panic ends the member, so nothing uses what it left half changed.
    let result = catch_unwind(AssertUnwindSafe(code));
    if disk.is_dead() {
        return Err(Stop::PowerLoss);
    }
    match result {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(error)) => Err(Stop::member_failed(id, format_args!("{what} failed: {error}"))),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or(panic.downcast_ref::<&str>().copied());
            let text = text.unwrap_or("no message");
            Err(Stop::member_failed(id, format_args!("{what} panicked: {text}")))
        }
    }
}
