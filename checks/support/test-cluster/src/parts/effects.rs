//! Interprets a node's [`Effects`] for the test cluster and both modes of `quorate-sim`. This file decides which
//! thread of a member gets each kind of effect, and how the disk thread answers. A simulator supplies only its
//! queues, its network and its clients, by carrying out each [`Action`].

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_base::{Index, NodeId};
use quorate_node::event::Token;
use quorate_node::{
    ChangeError, Effects, Event, Failure, LogOp, MachineOp, PeerMessage, SnapshotOp, StageOp,
};
use quorate_raft::{Membership, WriteId};
use quorate_wal::{ReadError, Record};

/// One thing that a simulator does for its node.
pub enum Action {
    /// Queue work for the disk thread.
    Disk(DiskWork),
    /// Queue work for the state machine.
    Machine(MachineWork),
    /// Tell a client that its proposal has failed.
    Fail(Token, Failure),
    /// Report the result of a membership change.
    EndChange(Token, Result<Index, ChangeError>),
    /// Send a message to a peer.
    Send(NodeId, PeerMessage),
    /// Connect to these members.
    Connect(Membership),
    /// Stop, because the node was removed from its cluster.
    Leave,
}

/// Work for the disk thread.
pub enum DiskWork {
    /// Append records to the log durably, and answer with [`Event::Written`].
    Write(WriteId, Vec<Record>),
    /// Read entries from the log.
    Read(LogRead),
    /// Change the staging file of an incoming snapshot.
    Stage(StageOp),
}

/// Work for the state machine.
pub enum MachineWork {
    /// Apply entries, restore a snapshot or change the feature level.
    Op(MachineOp),
    /// Open, read or close an outgoing snapshot.
    Snapshot(SnapshotOp),
    /// Answer a client's read, which has failed or may be served after the earlier work.
    Read(Token, Result<(), Failure>),
}

/// Returns the actions for `effects`, or the reason why the node cannot continue.
///
/// Actions draw random numbers, so a change to their order changes the run of every seed.
pub fn interpret(effects: Effects) -> Result<Vec<Action>, String> {
    // The pattern names every field, so that a new kind of effect cannot be dropped unnoticed.
    let Effects {
        log,
        stage,
        machine,
        snapshots,
        reads,
        answers,
        changed,
        send,
        membership,
        removed,
        fatal,
    } = effects;
    if let Some(why) = fatal {
        return Err(why);
    }
    let log = log.into_iter().map(|op| match op {
        LogOp::Write { id, records } => DiskWork::Write(id, records),
        LogOp::Read {
            id,
            first,
            last,
            max_bytes,
        } => DiskWork::Read(LogRead {
            id,
            first,
            last,
            max_bytes,
        }),
    });
    let disk = log.chain(stage.into_iter().map(DiskWork::Stage));
    let machine = machine
        .into_iter()
        .map(MachineWork::Op)
        .chain(snapshots.into_iter().map(MachineWork::Snapshot))
        .chain(
            reads
                .into_iter()
                .map(|(token, end)| MachineWork::Read(token, end)),
        );
    let mut actions = Vec::from_iter(disk.map(Action::Disk));
    actions.extend(machine.map(Action::Machine));
    actions.extend(answers.into_iter().map(|(token, why)| Action::Fail(token, why)));
    actions.extend(
        changed
            .into_iter()
            .map(|(token, end)| Action::EndChange(token, end)),
    );
    actions.extend(send.into_iter().map(|(to, message)| Action::Send(to, message)));
    actions.extend(membership.map(Action::Connect));
    actions.extend(removed.then_some(Action::Leave));
    Ok(actions)
}

/// Consecutive writes to the log, which share one sync.
pub struct Batch {
    /// The records of each write.
    pub writes: Vec<Vec<Record>>,
    /// The ID of the last write.
    pub last: WriteId,
}

impl Batch {
    /// Joins a write with those at the front of `queue`.
    pub fn gather(mut last: WriteId, records: Vec<Record>, queue: &mut VecDeque<DiskWork>) -> Batch {
        let mut writes = vec![records];
        let is_write = |work: &mut DiskWork| matches!(work, DiskWork::Write(..));
        while let Some(DiskWork::Write(id, records)) = queue.pop_front_if(is_write) {
            last = id;
            writes.push(records);
        }
        Batch { writes, last }
    }
}

/// The fields of a [`LogOp::Read`].
#[expect(missing_docs)]
pub struct LogRead {
    pub id: u64,
    pub first: Index,
    pub last: Index,
    pub max_bytes: usize,
}

impl LogRead {
    /// Turns the log's result into the node's event. An error must end the process.
    pub fn answer(&self, result: Result<Vec<Bytes>, ReadError>) -> Result<Event, ReadError> {
        let bodies = match result {
            // The node has dropped these entries since it asked for them, and expects the read to fail.
            Err(error @ (ReadError::Compacted { .. } | ReadError::Absent { .. })) => Err(error.to_string()),
            result => Ok(result?),
        };
        Ok(Event::LogRead { id: self.id, bodies })
    }
}
