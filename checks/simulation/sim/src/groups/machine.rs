//! The state machine of a replica: a hash of all commands so far and, in group 0, the catalog. Its checkpoints
//! and snapshots have the same bytes.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, ErrorKind};

use bytes::{Buf, Bytes};
use quorate_base::disk::replace_file;
use quorate_base::{Disk, GroupId, Index, LogId, NodeId};
use quorate_node::event::StreamId;
use quorate_node::groups::{Catalog, Command};
use quorate_node::{Event, MachineOp, SnapshotOp, ToApply};

use super::replica::Replica;
use super::storage::Work;
use super::world::World;
use crate::effects::MachineWork;
use crate::failure::Failure;
use crate::rng::hash;

const CHECKPOINT: &str = "checkpoint";

#[derive(Clone, Debug, Default)]
pub(super) struct State {
    pub applied: LogId,
    pub hash: u64,
    pub catalog: Catalog,
}

impl State {
    pub fn load(disk: &dyn Disk) -> io::Result<State> {
        let file = match disk.open(CHECKPOINT, false) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(State::default()),
            file => file?,
        };
        let mut bytes = vec![0; file.len()? as usize];
        file.read_at(0, &mut bytes)?;
        State::decode(bytes.into())
    }

    pub fn save(&self, disk: &dyn Disk) -> io::Result<()> {
        replace_file(disk, CHECKPOINT, "checkpoint.new", &self.encode())
    }

    pub fn decode(mut bytes: Bytes) -> io::Result<State> {
        Ok(State {
            applied: LogId::new(bytes.try_get_u64()?, bytes.try_get_u64()?),
            hash: bytes.try_get_u64()?,
            catalog: Catalog::decode(bytes).map_err(io::Error::other)?,
        })
    }

    fn encode(&self) -> Bytes {
        let numbers = [self.applied.term.0, self.applied.index.0, self.hash];
        let numbers = numbers.into_iter().flat_map(u64::to_be_bytes);
        numbers.chain(self.catalog.encode()).collect()
    }
}

#[derive(Default)]
pub(super) struct Machine {
    pub state: State,
    pub tasks: VecDeque<MachineWork>,
    /// The disk thread restores a snapshot, and all tasks wait for that.
    pub is_restoring: bool,
    /// The last entry of the newest checkpoint, which may not be durable yet.
    pub checkpointed: Index,
    /// The log waits for a checkpoint.
    pub is_urgent: bool,
    /// The unsent part of each outgoing snapshot.
    views: BTreeMap<StreamId, Bytes>,
}

impl Machine {
    pub fn new(state: State, first: Vec<MachineOp>) -> Machine {
        Machine {
            checkpointed: state.applied.index,
            tasks: first.into_iter().map(MachineWork::Op).collect(),
            state,
            ..Machine::default()
        }
    }

    pub fn has_work(&self) -> bool {
        !self.is_restoring && (self.is_urgent || !self.tasks.is_empty())
    }

    fn serve_snapshot(&mut self, op: SnapshotOp) -> Option<Event> {
        match op {
            SnapshotOp::Open { stream } => {
                self.views.insert(stream, self.state.encode());
                let at = Some(self.state.applied);
                Some(Event::SnapshotOpened { stream, at })
            }
            SnapshotOp::Read { stream, max } => {
                let view = self.views.get_mut(&stream);
                let chunk = view.map(|view| view.split_to(max.min(view.len())));
                Some(Event::SnapshotChunk { stream, chunk })
            }
            SnapshotOp::Close { stream } => {
                self.views.remove(&stream);
                None
            }
        }
    }
}

impl World {
    /// Carries out the machine's tasks, and begins a checkpoint if one is due.
    pub fn run_machine(&mut self, host: NodeId, replica: &mut Replica) -> Result<(), Failure> {
        let now = self.hosts[&host].clock.local(self.now);
        while !replica.machine.is_restoring
            && let Some(task) = replica.machine.tasks.pop_front()
        {
            match task {
                MachineWork::Op(MachineOp::Apply(entries)) => {
                    entries.iter().try_for_each(|entry| self.apply(replica, entry))?;
                    replica
                        .node
                        .step(now, Event::Applied(replica.machine.state.applied.index));
                }
                MachineWork::Op(MachineOp::Level(_)) => {}
                MachineWork::Op(MachineOp::Restore(_)) => {
                    replica.machine.is_restoring = true;
                    self.queue(host, replica.group, replica.id, Work::Restore);
                }
                MachineWork::Snapshot(op) => {
                    if let Some(event) = replica.machine.serve_snapshot(op) {
                        replica.node.step(now, event);
                    }
                }
                MachineWork::Read(token, Ok(())) => self.serve_read(host, replica, token)?,
                MachineWork::Read(_, Err(_)) => unreachable!("a failed read is not queued"),
            }
        }
        let machine = &mut replica.machine;
        if machine.is_restoring {
            return Ok(());
        }
        let is_urgent = std::mem::take(&mut machine.is_urgent);
        let unsaved = machine.state.applied.index.0 - machine.checkpointed.0;
        if unsaved >= self.params.checkpoint_every || (is_urgent && unsaved > 0) {
            machine.checkpointed = machine.state.applied.index;
            let work = Work::Checkpoint(machine.state.clone());
            self.queue(host, replica.group, replica.id, work);
        }
        Ok(())
    }

    fn apply(&mut self, replica: &mut Replica, entry: &ToApply) -> Result<(), Failure> {
        let (group, state) = (replica.group, &mut replica.machine.state);
        let command = entry.command.as_deref().unwrap_or_default();
        (state.applied, state.hash) = (entry.at, hash(state.hash ^ entry.at.term.0, command));
        let mut accepted = None;
        if let Some(command) = entry.command.clone().filter(|_| group == GroupId::ZERO) {
            let command = Command::decode(command).expect("only commands are proposed to the catalog");
            accepted = state.catalog.apply(&command).is_ok().then_some(command);
            state.hash = hash(state.hash, &state.catalog.encode());
            replica.has_changed_catalog = true;
        }
        if self.oracle.applied(group, replica.id, state)? {
            match (&entry.command, accepted) {
                (Some(_), Some(command)) => self.catalog_changed(&command, &state.catalog)?,
                (Some(_), None) if group == GroupId::ZERO => self.count("catalog commands refused"),
                (Some(command), None) => self.write_committed(group, command)?,
                (None, _) => {}
            }
        }
        match entry.token {
            Some(token) if group != GroupId::ZERO => self.write_acknowledged(token, command),
            _ => Ok(()),
        }
    }
}
