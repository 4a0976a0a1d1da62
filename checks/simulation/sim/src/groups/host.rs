//! A machine and the processes that run on it, one after the other: their start, their beats and their end.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;

use quorate_base::{Disk, GroupId, NodeId};
use quorate_node::Boot;
use quorate_node::groups::{Label, Presence, View};
use quorate_raft::{Membership, RoleKind};
use quorate_wal::{Options, Wal};

use super::files;
use super::lifecycle::Slot;
use super::params::{ELECTION, HEARTBEAT};
use super::replica::Replica;
use super::storage::DiskThread;
use super::world::{Happening, Local, World};
use crate::clock::Clock;
use crate::disk::SimDisk;
use crate::failure::Failure;
use crate::params::{MS, SEC};
use crate::rng::Rng;
use crate::trace::Nanos;

/// The error of a clock's rate, in millionths. Lease reads allow rates that differ by an eighth.
const MAX_DRIFT: u64 = 50_000;

pub(super) struct Host {
    pub disk: SimDisk,
    pub clock: Clock,
    /// Counts processes.
    pub run: u64,
    pub process: Option<Process>,
    /// Without power, connections to it time out instead of being refused.
    pub has_power: bool,
    /// No disk operation returns before this time.
    pub hangs_until: Nanos,
    /// No state machine but the catalog's works before this time.
    pub blocked_until: Nanos,
    /// Before the time, this share per million of its frames for a peer does not fit the queue.
    pub congested: BTreeMap<NodeId, (Nanos, u32)>,
}

pub(super) struct Process {
    pub disk: Arc<dyn Disk>,
    pub wal: Wal,
    pub thread: DiskThread,
    pub presence: Presence,
    /// The view for which the replicas' turns have been scheduled.
    view: Arc<View>,
    /// The peers that it is connected to, each with the run that accepted the connection.
    pub links: BTreeMap<NodeId, u64>,
    /// The running replicas, including that of group 0.
    pub replicas: BTreeMap<GroupId, Box<Replica>>,
    /// The replicas of the other groups in every stage of their life.
    pub slots: BTreeMap<GroupId, Slot>,
    pub has_caught_up: bool,
    /// While it is paused: what has happened meanwhile.
    pub paused: Option<Vec<Local>>,
}

impl Host {
    pub fn new(rng: &mut Rng) -> Host {
        Host {
            disk: SimDisk::new(rng.fork()),
            clock: Clock::new(rng.within(0..2 * MAX_DRIFT) as i64 - MAX_DRIFT as i64),
            run: 0,
            process: None,
            has_power: true,
            hangs_until: 0,
            blocked_until: 0,
            congested: BTreeMap::new(),
        }
    }
}

impl World {
    pub fn start(&mut self, id: NodeId) -> Result<(), Failure> {
        if self.host(id).process.is_some() {
            return Ok(());
        }
        self.trace(id, format_args!("starts"));
        self.host(id).has_power = true;
        if let Err(error) = self.boot(id) {
            return self.disk_failed(id, &*error);
        }
        let process = self.hosts[&id].process.as_ref().expect("it has started");
        self.oracle.host_started(id, &process.slots)?;
        for (group, replica) in &process.replicas {
            self.oracle.replica_started(id, *group, replica)?;
        }
        self.catch_up(id);
        self.follow_catalog(id)?;
        self.locally(0, id, Local::Dial { repeats: true });
        let phase = self.rng.within(0..HEARTBEAT);
        self.locally(phase, id, Local::Tick);
        Ok(())
    }

    /// Opens the log and starts every replica in it from its label, without the catalog.
    fn boot(&mut self, id: NodeId) -> Result<(), Box<dyn Error>> {
        let disk = self.host(id).disk.mount();
        let options = Options {
            segment_bytes: self.params.segment_bytes,
            ..Options::new(id.0)
        };
        let mut root = Boot::new();
        let mut wal = Wal::open(disk.clone(), options, &mut |record| root.record(record))?;
        wal.set_budget(self.params.log_budget);
        let mut boots: BTreeMap<GroupId, Boot> = BTreeMap::new();
        wal.visit_groups(&mut |group, record| boots.entry(group).or_default().record(record))?;
        let mut labels = BTreeMap::new();
        for (group, label) in wal.groups() {
            labels.insert(group, Label::decode(label.clone())?);
        }
        // A crash may have interrupted a deletion. A successor must not find the files.
        files::remove(&*disk, |group| {
            group != GroupId::ZERO && !labels.contains_key(&group)
        })?;
        let presence = Presence::new(self.rng.word(), HEARTBEAT, ELECTION);
        self.host(id).process = Some(Process {
            disk,
            wal,
            thread: DiskThread::default(),
            view: presence.view().clone(),
            presence,
            links: BTreeMap::new(),
            replicas: BTreeMap::new(),
            slots: BTreeMap::new(),
            has_caught_up: false,
            paused: None,
        });
        let hosts = Membership::of(self.host_ids());
        self.start_replica(id, GroupId::ZERO, id, Some(hosts), root)?;
        for (group, label) in labels {
            let boot = boots.remove(&group).unwrap_or_default();
            self.start_replica(id, group, label.id(), label.initial(), boot)?;
        }
        Ok(())
    }

    /// An operation on the disk has failed. That ends the process, and is correct only after an injected fault.
    pub fn disk_failed(&mut self, id: NodeId, error: &dyn Error) -> Result<(), Failure> {
        let disk = self.host(id).disk.clone();
        if !disk.is_dead() && !disk.has_faulted() {
            return Err(Failure::Crash(format!("host {id}: {error}")));
        }
        self.count("crashes inside a disk operation");
        self.crash(id, disk.is_dead());
        Ok(())
    }

    /// Ends the process, and starts another one later.
    pub fn crash(&mut self, id: NodeId, loses_power: bool) {
        self.end(id, loses_power);
        let down = self.rng.log_within(MS..6 * SEC);
        self.after(down, Happening::Start(id));
    }

    pub fn end(&mut self, id: NodeId, loses_power: bool) {
        self.trace(id, format_args!("ends, loses power: {loses_power}"));
        let host = self.host(id);
        host.disk.disarm();
        if loses_power {
            host.disk.crash();
        } else {
            host.disk.kill();
        }
        (host.process, host.has_power, host.hangs_until) = (None, !loses_power, 0);
        host.run += 1;
        self.hang_up(id);
    }

    /// Ends a pause. With `reads`, each replica gets a read before it hears of any new leader.
    pub fn resume(&mut self, id: NodeId, reads: bool) -> Result<(), Failure> {
        let host = self.host(id);
        let run = host.run;
        let Some(waiting) = host.process.as_mut().and_then(|process| process.paused.take()) else {
            return Ok(());
        };
        self.trace(id, format_args!("resumes"));
        if reads {
            for group in self.process(id).slots.keys().copied().collect::<Vec<_>>() {
                self.read(id, group);
                self.take_turn(id, group)?;
            }
        }
        waiting
            .into_iter()
            .try_for_each(|local| self.deliver(id, run, local))
    }

    pub fn tick(&mut self, id: NodeId) {
        let now = self.now;
        let process = self.process(id);
        let is_healthy = process
            .thread
            .writing_since
            .is_none_or(|since| now - since < 2 * ELECTION);
        let replicas = process.replicas.values();
        let leaders = replicas.filter(|replica| replica.node.raft().role() == RoleKind::Leader);
        for (to, beat) in process.presence.tick(is_healthy, leaders.count() as u64) {
            self.send_beat(id, to, beat);
        }
        if !is_healthy {
            self.count("unhealthy beats");
        }
        let clock = self.hosts[&id].clock;
        self.locally(clock.global(clock.local(now) + HEARTBEAT) - now, id, Local::Tick);
    }

    /// After a change of the view, the replicas get their turns gradually.
    pub fn spread_view(&mut self, id: NodeId) {
        let Some(process) = &mut self.host(id).process else {
            return;
        };
        if Arc::ptr_eq(&process.view, process.presence.view()) {
            return;
        }
        process.view = process.presence.view().clone();
        let (view, groups): (_, Vec<_>) = (process.view.clone(), process.slots.keys().copied().collect());
        self.trace(id, format_args!("{view:?}"));
        for group in groups {
            let delay = self.rng.within(0..self.params.pacing);
            self.schedule_turn(id, group, delay);
        }
    }
}
