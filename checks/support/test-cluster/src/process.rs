//! A running member. It steps the node, carries out the node's effects on the simulated disk and network, and
//! turns what the runtime does on other threads into tasks at random later moments.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;

use quorate_base::{Index, NodeId, StateMachine};
use quorate_node::event::StreamId;
use quorate_node::groups::{Content, Envelope, Hosted, Placement, View};
use quorate_node::handshake::FEATURE_LEVEL;
use quorate_node::{Boot, Event, MachineOp, Node, NodeConfig, SnapshotOp, Staging};
use quorate_raft::{Membership, RoleKind};
use quorate_wal::Wal;

use crate::failure::{Stop, guard};
use crate::machine::{Machine, Work};
use crate::parts::disk::SimDisk;
use crate::parts::effects::{Action, Batch, DiskWork, MachineWork, interpret};
use crate::parts::{MS, Nanos};
use crate::setup::Open;
use crate::storage::open_log;
use crate::world::{Context, Reply};

/// The chance, per million, that a member notices a partition when it checks a link.
const NOTICE_CUT: u32 = 300_000;

/// Something that a member will do.
pub(crate) enum Task {
    Step(Event),
    Receive {
        from: NodeId,
        connection: u64,
        content: Content,
    },
    /// What a replica of one of many groups learns from its host.
    Host(Arc<View>, Box<Placement>),
    CheckLinks,
    Disk,
    Machine,
    /// Asks an idle machine for a job, once a second.
    Poll,
    Job,
    ReadSnapshot {
        stream: StreamId,
        max: usize,
    },
}

pub(crate) struct Process<S> {
    id: NodeId,
    disk: SimDisk,
    pub node: Node,
    /// `None` in a single group.
    pub hosted: Option<Hosted>,
    pub machine: Machine<S>,
    /// The node's next deadline.
    pub wake_at: Option<Nanos>,
    wal: Wal,
    staging: Staging,
    disk_queue: VecDeque<DiskWork>,
    // Whether each of these tasks is scheduled.
    disk_due: bool,
    machine_due: bool,
    job_due: bool,
}

impl<S: StateMachine> Process<S> {
    /// Starts a member with the data on `disk`. `founding` is `None` for a member that joins.
    pub(crate) fn boot(
        id: NodeId,
        disk: &SimDisk,
        open: &Open<S>,
        founding: Option<Membership>,
        promised: Option<Index>,
        cx: &mut Context<S>,
    ) -> Result<Process<S>, Stop> {
        let mut machine = Machine::open(id, disk, open, promised.is_some())?;
        let mut boot = Boot::new();
        let wal = guard(id, disk, "opening the log", || {
            open_log(id, disk, &mut |record| boot.record(record))
        })?;
        // The log drops entries as soon as they are durable, so a member that lags needs a snapshot.
        let config = NodeConfig {
            keep_entries: 0,
            lag_bytes: if cx.hosts.is_empty() { 0 } else { 1 << 20 },
            ..NodeConfig::new(id, cx.rng.word(), cx.rng.word())
        };
        let booted = boot.finish(config, founding, machine.applied, machine.durable);
        let restores = match booted.as_ref().map(|(_, first)| first.first()) {
            Ok(Some(MachineOp::Restore(meta))) => Some(meta.last.index),
            _ => None,
        };
        // A restore that a crash has interrupted is repeated. It may have destroyed the old state.
        if let Some(promised) = promised.filter(|promised| restores.is_none_or(|index| index <= *promised)) {
            machine.check_promise(promised, cx)?;
        }
        let (mut node, first) = booted.map_err(|error| Stop::member_failed(id, error))?;
        node.set_conflict_key(S::conflict_key);
        node.set_log_retention(machine.retention);
        first.into_iter().for_each(|op| machine.push(op));
        if restores.is_none() {
            machine.check_loaded(cx)?;
        }
        for task in [
            Task::Step(Event::Wake),
            Task::CheckLinks,
            Task::Machine,
            Task::Poll,
        ] {
            cx.after(0..MS, id, task);
        }
        let hosted = cx
            .hosts
            .get(&id)
            .map(|host| Hosted::new(cx.group, *host, &mut node, Arc::default()));
        Ok(Process {
            hosted,
            id,
            disk: disk.clone(),
            node,
            machine,
            wake_at: None,
            wal,
            staging: Staging::new(disk.mount()),
            disk_queue: VecDeque::new(),
            disk_due: false,
            machine_due: true,
            job_due: false,
        })
    }

    pub(crate) fn run(&mut self, task: Task, cx: &mut Context<S>) -> Result<(), Stop> {
        match task {
            Task::Step(event) => self.node.step(cx.now, event),
            Task::Receive {
                from,
                connection,
                content,
            } => {
                if cx.net.delivers((from, self.id), connection) {
                    self.receive(from, content, cx);
                }
            }
            Task::Host(view, placement) => {
                let hosted = self.hosted.as_mut().expect("only replicas have a host");
                hosted.observe(cx.now, &mut self.node, &view);
                hosted.set_placement(*placement);
            }
            Task::CheckLinks => self.check_links(cx),
            Task::Disk => self.use_disk(cx)?,
            Task::Machine => {
                self.machine_due = false;
                self.machine.work(cx)?;
            }
            Task::Poll => {
                cx.after(900 * MS..1100 * MS, self.id, Task::Poll);
                self.machine.poll(cx)?;
                // A transfer that has ended since may have kept the log from being compacted.
                let durable = self.machine.durable;
                self.machine.events.push(Event::MachineDurable(durable));
            }
            Task::Job => {
                self.job_due = false;
                self.machine.run_job(cx)?;
            }
            Task::ReadSnapshot { stream, max } => self.machine.read_view(stream, max, cx)?,
        }
        self.node.set_log_retention(self.machine.retention);
        for event in self.machine.events.drain(..) {
            self.node.step(cx.now, event);
        }
        self.carry_out_effects(cx)?;
        while self
            .hosted
            .as_mut()
            .is_some_and(|hosted| hosted.end_turn(cx.now, &mut self.node))
        {
            self.carry_out_effects(cx)?;
        }
        if let Some(hosted) = &mut self.hosted {
            let deadline = hosted
                .next_deadline()
                .into_iter()
                .chain(self.node.next_deadline())
                .min();
            self.wake_at = deadline.map(|at| at.max(cx.now + 1));
            cx.commands.extend(hosted.take_command());
            for (_, envelope) in hosted.take_notices() {
                self.send(envelope.to, envelope.content, cx);
            }
        }
        Ok(())
    }

    fn receive(&mut self, from: NodeId, content: Content, cx: &Context<S>) {
        let received = match &mut self.hosted {
            Some(hosted) => hosted.receive(
                cx.now,
                &mut self.node,
                cx.hosts[&from],
                Envelope::new(cx.group, from, self.id, content),
            ),
            None => Some((from, content)),
        };
        if let Some((from, Content::Message(message))) = received {
            self.node.step(cx.now, Event::Peer { from, message });
        }
    }

    fn carry_out_effects(&mut self, cx: &mut Context<S>) -> Result<(), Stop> {
        let (id, queued) = (self.id, self.machine.queue.len());
        let actions = interpret(self.node.take_effects()).map_err(|why| Stop::member_failed(id, why))?;
        self.node.take_notes();
        for action in actions {
            self.carry_out(action, cx);
        }
        let has_disk_work = !self.disk_queue.is_empty() || self.wal.needs_maintenance();
        if has_disk_work && !mem::replace(&mut self.disk_due, true) {
            cx.after(MS / 10..4 * MS, id, Task::Disk);
        }
        if self.machine.queue.len() > queued && !mem::replace(&mut self.machine_due, true) {
            cx.after(0..2 * MS, id, Task::Machine);
        }
        if self.machine.has_job() && !mem::replace(&mut self.job_due, true) {
            cx.after(MS..40 * MS, id, Task::Job);
        }
        self.wake_at = self.node.next_deadline().map(|at| at.max(cx.now + 1));
        if self.node.raft().role() == RoleKind::Leader {
            cx.note_leader(id, self.node.raft().term());
        }
        Ok(())
    }

    fn carry_out(&mut self, action: Action, cx: &mut Context<S>) {
        match action {
            Action::Disk(work) => self.disk_queue.push_back(work),
            Action::Machine(MachineWork::Op(op)) => self.machine.push(op),
            Action::Machine(MachineWork::Snapshot(op)) => match op {
                SnapshotOp::Open { stream } => self.machine.queue.push_back(Work::OpenSnapshot(stream)),
                SnapshotOp::Read { stream, max } => {
                    cx.after(0..20 * MS, self.id, Task::ReadSnapshot { stream, max })
                }
                SnapshotOp::Close { stream } => self.machine.close_view(stream),
            },
            Action::Machine(MachineWork::Read(token, Ok(()))) => {
                self.machine.queue.push_back(Work::Read(token))
            }
            Action::Machine(MachineWork::Read(token, Err(failure))) | Action::Fail(token, failure) => {
                cx.replies.insert(token, Reply::Failed(failure));
            }
            Action::EndChange(token, result) => match &mut self.hosted {
                Some(hosted) => hosted.change_ended(cx.now, result.is_ok()),
                None => drop(cx.replies.insert(token, Reply::Changed(result.ok()))),
            },
            Action::Send(to, message) => {
                let content = match &mut self.hosted {
                    Some(hosted) => hosted
                        .address(&self.node, to, message)
                        .map_or_else(Content::Message, |sent| sent.1.content),
                    None => Content::Message(message),
                };
                self.send(to, content, cx);
            }
            // A member dials every running peer, and never stops by itself.
            Action::Connect(_) | Action::Leave => {}
        }
    }

    fn send(&self, to: NodeId, content: Content, cx: &mut Context<S>) {
        let (from, pair) = (self.id, (self.id, to));
        let Some(connection) = cx
            .net
            .link(pair)
            .filter(|link| link.up)
            .map(|link| link.connection)
        else {
            if let Content::Message(message) = content {
                cx.at(cx.now, from, Task::Step(Event::Dropped { to, message }));
            }
            return;
        };
        if let Some(&at) = cx.net.send(cx.now, pair, None).arrivals.first() {
            let task = Task::Receive {
                from,
                connection,
                content,
            };
            cx.at(at, to, task);
        }
    }

    /// Closes connections that a partition has broken, and dials the peers that can be reached.
    fn check_links(&mut self, cx: &mut Context<S>) {
        for &peer in cx.running.iter().filter(|peer| **peer != self.id) {
            let pair = (self.id, peer);
            let is_cut = cx.net.link(pair).is_some_and(|link| link.up && link.cut);
            if (cx.net.is_broken(pair) || (is_cut && cx.rng.chance(NOTICE_CUT))) && cx.net.reset(pair) {
                self.node.step(cx.now, Event::LinkDown(peer));
            }
            if cx.net.connect(cx.now, pair) {
                let features = FEATURE_LEVEL;
                self.node.step(cx.now, Event::Met { peer, features });
                self.node.step(cx.now, Event::LinkUp(peer));
            }
        }
        cx.after(100 * MS..400 * MS, self.id, Task::CheckLinks);
    }

    /// Does all queued disk work. Consecutive writes of the log share one sync.
    fn use_disk(&mut self, cx: &mut Context<S>) -> Result<(), Stop> {
        self.disk_due = false;
        let (id, disk) = (self.id, &self.disk);
        if self.disk_queue.is_empty() {
            guard(id, disk, "maintaining the log", || self.wal.maintain())?;
        }
        while let Some(work) = self.disk_queue.pop_front() {
            let event = match work {
                DiskWork::Write(write, records) => {
                    let batch = Batch::gather(write, records, &mut self.disk_queue);
                    guard(id, disk, "writing the log", || self.wal.append(&batch.writes))?;
                    Some(Event::Written(batch.last))
                }
                DiskWork::Read(read) => Some(guard(id, disk, "reading the log", || {
                    read.answer(self.wal.read(read.first, read.last, read.max_bytes))
                })?),
                DiskWork::Stage(op) => guard(id, disk, "staging a snapshot", || self.staging.carry_out(op))?,
            };
            if let Some(event) = event {
                self.node.step(cx.now, event);
            }
        }
        Ok(())
    }
}
