//! A simulated cluster that records its inputs. Replaying a prefix of them gives an exact copy of the cluster
//! as it was earlier, which then continues on its own: a fork.

use std::collections::BTreeMap;

use quorate_archive::{Journal, Millis, Position};
use quorate_base::{Index, LogRetention, NodeId, StateMachine};
use quorate_kv::{Kv, RangeRequest};
use quorate_node::event::Event;
use quorate_raft::RoleKind;

use super::{BackupProcess, BackupSetup, EPOCH, TICK};
use crate::failure::Failure;
use crate::history::Action;
use crate::host::Process;
use crate::params::{MS, SEC};
use crate::rng::hash;
use crate::scenario::Scenario;
use crate::trace::Nanos;
use crate::world::World;

/// Everything that the outside does to a cluster.
#[derive(Clone)]
pub(super) enum Input {
    Tick,
    Ask(NodeId, Action),
    Transfer(NodeId, NodeId),
    Crash(NodeId, Nanos),
    Pause(NodeId, Nanos),
    /// All processes restart, and draw other random numbers than they would have.
    Restart {
        salt: u64,
    },
    Position(NodeId, Position),
    /// The wall clock jumps by the time for which the copy was not running.
    Clock(Millis),
    /// The wall clock of a machine is wrong by this much from now on.
    Step(NodeId, i64),
}

pub(super) struct Cluster {
    pub id: u64,
    pub world: World,
    /// The digest of the keys at each revision, from the cluster's own stores.
    pub states: BTreeMap<i64, u64>,
    /// The last revision after each tick, by the wall clock.
    pub revisions: BTreeMap<Millis, i64>,
    seed: u64,
    retain_bytes: u64,
    inputs: Vec<Input>,
    /// The times that a writer has reported something missing from the archive, or corrupt.
    pub losses: u64,
    /// What a writer has last reported as abandoned.
    pub abandoned: Option<u64>,
    /// The furthest position that a writer has reported.
    archived: u64,
}

/// A digest of all keys at a revision, which does not use the archive's own hash.
pub(super) fn digest(kv: &Kv, revision: i64) -> Option<u64> {
    let all = RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        revision,
        ..RangeRequest::default()
    };
    let found = kv.range(&all).ok()?;
    Some(hash(0, format!("{:?}", found.kvs).as_bytes()))
}

impl Cluster {
    pub const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    pub fn new(seed: u64, retain_bytes: u64) -> Cluster {
        // Without the retention, the log would keep next to nothing.
        let scenario = Scenario::with(3, seed, |params| {
            (params.keep_entries, params.keep_bytes, params.flush_bytes) = (4, 1 << 10, 4 << 10);
        });
        let mut world = scenario.world;
        world.backup = Some(BackupSetup {
            retain_bytes,
            clock_offset: EPOCH,
            clock_errors: [0; 3],
        });
        Cluster {
            id: 1,
            world,
            states: BTreeMap::new(),
            revisions: BTreeMap::new(),
            seed,
            retain_bytes,
            inputs: Vec::new(),
            losses: 0,
            abandoned: None,
            archived: 0,
        }
    }

    /// This cluster as it was `lag` ago.
    pub fn copy(&self, lag: Millis, now: Millis) -> Result<Cluster, Failure> {
        let mut copy = Cluster {
            id: self.id,
            ..Cluster::new(self.seed, self.retain_bytes)
        };
        let end = self.world.now.saturating_sub(lag * MS);
        for input in &self.inputs {
            if copy.world.now >= end {
                break;
            }
            copy.apply(input.clone())?;
        }
        let is_prefix = copy
            .states
            .iter()
            .all(|(revision, state)| self.states.get(revision) == Some(state));
        assert!(is_prefix, "the same inputs lead to the same states");
        copy.apply(Input::Clock(now - copy.world.now / MS))?;
        Ok(copy)
    }

    /// Returns the number of the call, if the input is a request.
    pub fn apply(&mut self, input: Input) -> Result<usize, Failure> {
        self.inputs.push(input.clone());
        let call = self.world.calls.len();
        match input {
            Input::Tick => self.tick()?,
            Input::Ask(node, action) if self.run_of(node).is_some() => self.world.ask(0, node, action),
            Input::Transfer(from, to) if !self.is_paused(from) => {
                self.world.step_node(from, Event::Transfer(Some(to)))?
            }
            Input::Crash(node, down) if self.run_of(node).is_some() => self.world.end(node, true, down),
            Input::Pause(node, lasts) if self.run_of(node).is_some() => self.world.pause(node, lasts),
            Input::Ask(..) | Input::Transfer(..) | Input::Crash(..) | Input::Pause(..) => {}
            Input::Restart { salt } => {
                for node in Cluster::NODES {
                    if self.run_of(node).is_some() {
                        self.world.end(node, true, SEC);
                    }
                    self.world.host(node).run += salt;
                }
            }
            Input::Position(node, position) => self.set_position(node, position)?,
            Input::Clock(offset) => self
                .world
                .backup
                .iter_mut()
                .for_each(|setup| setup.clock_offset = offset),
            Input::Step(node, error) => {
                let setup = self.world.backup.as_mut().expect("this world has backups");
                setup.clock_errors[node.0 as usize - 1] = error;
            }
        }
        Ok(call)
    }

    /// New revisions are recorded after every tick. Clients compact only at recorded ones.
    fn tick(&mut self) -> Result<(), Failure> {
        let end = self.world.now + TICK * MS;
        while self.world.step(end)? {}
        for node in Cluster::NODES {
            let next = self.revision() + 1;
            let Some(process) = self.world.process(node) else {
                continue;
            };
            for revision in next..=process.kv.revision() {
                let state = digest(&process.kv, revision).expect("it is not compacted yet");
                self.states.insert(revision, state);
            }
        }
        let (now, revision) = (self.wall_clock(), self.revision());
        self.revisions.insert(now, revision);
        for node in Cluster::NODES {
            let (wall, steady) = self.world.clocks(node);
            if let Some(Process {
                backup: Some(backup),
                kv,
                has_been_led,
                ..
            }) = self.world.process(node)
            {
                backup.clock = backup.journal.read_clock(wall, steady);
                if *has_been_led && kv.revision() == revision {
                    backup.journal.confirm_current(backup.clock.time());
                }
            }
        }
        Ok(())
    }

    fn wall_clock(&self) -> Millis {
        self.world.now / MS + self.world.backup.map_or(0, |setup| setup.clock_offset)
    }

    fn set_position(&mut self, node: NodeId, position: Position) -> Result<(), Failure> {
        let after = position.retain_after();
        self.archived = self.archived.max(after);
        let Some(process) = self.world.process(node) else {
            return Ok(());
        };
        let backup = process.backup.as_mut().expect("this world has backups");
        backup.position = Some(position);
        backup.journal.forget(after);
        process
            .node
            .set_log_retention(Some(LogRetention::new(Index(after), self.retain_bytes)));
        self.world.drain(node)
    }

    /// Followers ask their leader how far the archive is.
    pub fn share_position(&mut self) -> Result<(), Failure> {
        for node in Cluster::NODES {
            let leader = self
                .process(node)
                .and_then(|process| process.node.raft().leader());
            let leader =
                leader.filter(|leader| *leader != node && !self.is_paused(*leader) && !self.is_paused(node));
            if let Some(position) = leader.and_then(|leader| self.position(leader)) {
                self.apply(Input::Position(node, position))?;
            }
        }
        Ok(())
    }

    pub fn process(&self, node: NodeId) -> Option<&Process> {
        self.world.hosts[&node].process.as_ref()
    }

    pub fn position(&self, node: NodeId) -> Option<Position> {
        self.process(node)?.backup.as_ref()?.position
    }

    /// The last revision that any member has applied.
    pub fn revision(&self) -> i64 {
        self.states.keys().next_back().copied().unwrap_or(0)
    }

    /// Tells the running process of a machine from earlier ones.
    pub fn run_of(&self, node: NodeId) -> Option<u64> {
        self.process(node).map(|_| self.world.hosts[&node].run)
    }

    pub fn leads(&self, node: NodeId) -> bool {
        self.process(node)
            .is_some_and(|process| process.node.raft().role() == RoleKind::Leader)
    }

    pub fn is_paused(&self, node: NodeId) -> bool {
        self.world.hosts[&node].paused_until > self.world.now
    }

    /// Whether a snapshot has replaced entries in this member's log that the archive may still need.
    pub fn lacks_unarchived_entries(&self, node: NodeId) -> bool {
        self.world.hosts[&node].installed.0 > self.archived
    }
}

impl World {
    /// The wall clock and the monotonic clock of a machine.
    pub(super) fn clocks(&self, node: NodeId) -> (Millis, Millis) {
        let setup = self.backup.expect("this world has backups");
        let (steady, error) = (self.now / MS, setup.clock_errors[node.0 as usize - 1]);
        ((steady + setup.clock_offset).strict_add_signed(error), steady)
    }

    /// Prepares a process that starts, if this world has backups.
    pub(crate) fn start_backup(&self, process: &mut Process) {
        let Some(setup) = self.backup else { return };
        let (wall, steady) = self.clocks(process.node.raft().id());
        let mut journal = Journal::new(process.kv.applied().index.0, process.kv.revision(), wall);
        process.backup = Some(BackupProcess {
            clock: journal.read_clock(wall, steady),
            journal,
            position: None,
        });
        process
            .node
            .set_log_retention(Some(LogRetention::new(Index::ZERO, setup.retain_bytes)));
    }

    /// Records the entry or snapshot that a store has just applied.
    pub(crate) fn note_for_backup(&mut self, id: NodeId) {
        if self.backup.is_none() {
            return;
        }
        let (wall, steady) = self.clocks(id);
        if let Some(Process {
            backup: Some(backup),
            kv,
            ..
        }) = self.process(id)
        {
            backup.clock = backup.journal.read_clock(wall, steady);
            backup
                .journal
                .record_at(kv.applied().index.0, kv.revision(), backup.clock);
        }
    }
}
