//! Members that rebuild a damaged store from a peer. This file stands in for the driver's part of a repair, and
//! checks the safety rules of `docs/internals/repair.md`. `faults` damages the stores.
//!
//! A store is damaged by deleting it, or by a *taint*: a number that stands for wrong content. It changes the
//! store's digest and travels with a repair's snapshot. The real content stays right, so all other checks
//! still apply.

mod faults;

use std::collections::{BTreeMap, VecDeque};
use std::io;

use quorate_base::disk::is_full;
use quorate_base::{Damage, DamageKind, Disk, LogId, NodeId};
use quorate_node::event::{Event as NodeEvent, MachineOp, SnapshotOp, StageOp, StreamId};
use quorate_node::groups::{Content, Envelope, HOST};
use quorate_node::repair::{
    Ledger, RepairEvent, RepairLimit, RepairMessage, RepairOp, RepairPhase, RepairSetup,
};
use quorate_node::staging::{self, STAGING};
use quorate_node::{Failure as Refusal, Reason, Staging, transfer_in};

use crate::failure::{Failure, catch};
use crate::history::Outcome;
use crate::host::MachineWork;
use crate::net::Pair;
use crate::params::{MS, SEC};
use crate::picture::Topic;
use crate::trace::Nanos;
use crate::world::{Happening, World};
use crate::zookeeper::Counts;
pub use faults::draw;

/// The settings of a cluster whose members repair their stores.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// The limit of each member.
    pub limit: RepairLimit,
    /// The usual pause between two damages or membership changes. `None` if a test chooses them.
    pub pause: Option<Nanos>,
}

/// A future event.
pub(crate) enum Event {
    /// A store is damaged, or the membership changes.
    Strike,
    /// A member notices its taint, if it has one.
    Scrub(NodeId),
    /// Work of this process.
    Member { id: NodeId, run: u64, work: Work },
}

pub(crate) enum Work {
    Arrival(Pair, u64, RepairMessage),
    Inspect(StreamId),
    Digest(StreamId, u64),
    Flusher,
}

/// The state of the whole run.
#[derive(Default)]
pub(crate) struct Workload {
    /// The taint of each view, by its member and its number there.
    views: BTreeMap<(NodeId, StreamId), u64>,
    last_taint: u64,
    /// The member that is being removed.
    leaving: Option<NodeId>,
    pub counts: Counts,
}

/// The state of a machine's store.
#[derive(Default)]
pub(crate) struct Health {
    taint: u64,
    /// It was damaged, and its repair has not ended.
    is_suspect: bool,
    /// Its ledger is known to record damage.
    is_recorded: bool,
    /// The next rebuild gives a wrong state.
    spoils_rebuild: bool,
    /// When the repairs that the limit has allowed were reported, on its own clock.
    repairs: Vec<Nanos>,
}

/// The state of a process.
#[derive(Default)]
pub(crate) struct Member {
    flusher: VecDeque<RepairOp>,
    /// Its store is known to be wrong.
    is_unsound: bool,
    /// Its repair has not ended.
    is_repairing: bool,
    /// When the damage was reported, until the limit has decided on it.
    reported: Option<Nanos>,
}

/// What a starting process finds on its disk.
pub(crate) fn setup(disk: &dyn Disk, settings: Settings) -> io::Result<RepairSetup> {
    // A machine's clock continues across restarts, so it serves as the wall clock.
    let mut setup = RepairSetup::new(Ledger::load(disk)?, settings.limit, 0);
    setup.staged = staging::staged(disk)?;
    Ok(setup)
}

fn violation(rule: u8, id: NodeId, what: &str) -> Failure {
    Failure::Correctness(format!("repair rule {rule}: n{id} {what}"))
}

impl World {
    fn count_repair(&mut self, what: &'static str) {
        *self.repairs.counts.entry(what).or_default() += 1;
    }

    fn repair_work(&mut self, delay: Nanos, id: NodeId, work: Work) {
        let run = self.hosts[&id].run;
        self.after(delay, Happening::Repair(Event::Member { id, run, work }));
    }

    pub(crate) fn repair_event(&mut self, event: Event) -> Result<(), Failure> {
        match event {
            Event::Strike => self.strike_store(),
            Event::Scrub(id) => self.scrub(id),
            Event::Member { id, work, .. } => match work {
                Work::Arrival(pair, connection, message) if self.net.delivers(pair, connection) => {
                    self.step_repair(id, RepairEvent::Message(pair.0, message))
                }
                Work::Arrival(..) => Ok(()),
                Work::Inspect(stream) => self.inspect(id, stream),
                Work::Digest(stream, digest) => {
                    self.step_repair(id, RepairEvent::Digest(stream, Some(digest)))
                }
                Work::Flusher => self.flush_repair(id),
            },
        }
    }

    fn step_repair(&mut self, id: NodeId, event: RepairEvent) -> Result<(), Failure> {
        if self.process(id).is_none() || self.gatherings.contains_key(&id) {
            return Ok(());
        }
        self.step_node_by(id, |node, local| node.step_repair(local, event))
    }

    /// A process has started. Damage must survive a restart.
    pub(crate) fn note_repair_at_start(&mut self, id: NodeId) -> Result<(), Failure> {
        let process = self.process(id).expect("it has just started");
        let is_repairing = process.node.repair().is_some();
        (process.repair.is_unsound, process.repair.is_repairing) = (is_repairing, is_repairing);
        let health = &mut self.host(id).health;
        if health.is_recorded && !is_repairing {
            return Err(violation(9, id, "has forgotten its damage in a restart"));
        }
        health.is_suspect = is_repairing;
        if is_repairing {
            self.count_repair("starts under repair");
        }
        Ok(())
    }

    /// Whether the state machine waits to be rebuilt.
    pub(crate) fn is_machine_stopped(&self, id: NodeId) -> bool {
        let process = self.hosts[&id].process.as_ref();
        process.is_some_and(|process| process.node.is_machine_stopped())
    }

    /// The state machine applies an entry, opens a view, or deletes its damaged copy.
    pub(crate) fn check_store_is_used(&mut self, id: NodeId) -> Result<(), Failure> {
        match self.process(id) {
            Some(process) if process.repair.is_unsound => Err(violation(7, id, "uses a wrong state")),
            _ => Ok(()),
        }
    }

    /// A client gets data.
    pub(crate) fn check_store_is_served(&mut self, id: NodeId) -> Result<(), Failure> {
        match self.process(id) {
            Some(process) if process.repair.is_repairing => {
                Err(violation(9, id, "serves a read under repair"))
            }
            _ => Ok(()),
        }
    }

    /// A serializable read, which the driver refuses during a repair.
    pub(crate) fn serve_local_read(&mut self, id: NodeId, token: u64) -> Result<(), Failure> {
        if self
            .process(id)
            .is_some_and(|process| process.repair.is_repairing)
        {
            self.answer(id, token, Outcome::NotDone);
            return Ok(());
        }
        self.serve_read(id, token)
    }

    /// Tells a running node that its store is damaged, and drops the work that waits for the store.
    fn report_damage(&mut self, id: NodeId) -> Result<(), Failure> {
        let (now, local) = (self.now, self.hosts[&id].local(self.now));
        self.trace.mark(
            Topic::Fault,
            now,
            Some(id),
            format_args!("finds its store damaged"),
        );
        self.host(id).health.is_suspect = true;
        let process = self.process(id).expect("it is running");
        (process.repair.is_unsound, process.repair.is_repairing) = (true, true);
        process.repair.reported = Some(local);
        // The deadlines were derived from the store, and the member may lead throughout its repair.
        process.lease_driver.lease_leader.follow(None);
        let mut tokens = Vec::new();
        for work in std::mem::take(&mut process.machine_queue) {
            match work {
                MachineWork::Op(MachineOp::Apply(entries)) => {
                    tokens.extend(entries.iter().filter_map(|entry| entry.token));
                }
                MachineWork::Read(token, _) => {
                    let refused = MachineWork::Read(token, Err(Refusal::NotDone(Reason::Busy)));
                    process.machine_queue.push_back(refused);
                }
                _ => {}
            }
        }
        for token in tokens {
            self.answer(id, token, Outcome::Unknown);
        }
        let damage = Damage::new(DamageKind::Corrupt, "tainted");
        self.step_node_by(id, |node, local| node.machine_damaged(local, damage))
    }

    /// Carries out the node's operations, after its effects.
    pub(crate) fn carry_out_repairs(&mut self, id: NodeId) -> Result<(), Failure> {
        let ops = self.process(id).map(|process| process.node.take_repair_ops());
        for op in ops.unwrap_or_default() {
            self.trace
                .event(self.now, Some(id), format_args!("repair: {op:?}"));
            match op {
                RepairOp::Send(to, message) => self.send_repair(id, to, message),
                RepairOp::Inspect(stream) => {
                    let delay = self.rng.within(0..5 * MS);
                    self.repair_work(delay, id, Work::Inspect(stream));
                }
                RepairOp::DeleteCopy => self.check_store_is_used(id)?,
                RepairOp::End(progress) if progress.phase == RepairPhase::Failed => {
                    self.count_repair("stops at the limit");
                    let down = self.rng.within(2 * SEC..8 * SEC);
                    self.end(id, false, down);
                    return Ok(());
                }
                RepairOp::End(_) => self.end_repair(id),
                op => {
                    let delay = self.params.disk_delay(&mut self.rng, self.hosts[&id].slowness);
                    self.process(id)
                        .expect("it is running")
                        .repair
                        .flusher
                        .push_back(op);
                    self.repair_work(3 * delay, id, Work::Flusher);
                }
            }
        }
        Ok(())
    }

    fn end_repair(&mut self, id: NodeId) {
        self.trace
            .mark(Topic::Snapshot, self.now, Some(id), format_args!("IS REPAIRED"));
        self.count_repair("repairs");
        let process = self.process(id).expect("it is running");
        // It may have found more damage since.
        let is_repairing = process.node.repair().is_some();
        process.repair.is_repairing = is_repairing;
        self.host(id).health.is_suspect = is_repairing;
    }

    fn send_repair(&mut self, id: NodeId, to: NodeId, message: RepairMessage) {
        let envelope = Envelope::new(HOST, id, to, Content::Repair(message));
        let decoded = Envelope::decode(envelope.encode().to_vec().into());
        assert_eq!(decoded, Ok(envelope), "a message changes on the wire");
        let pair = (id, to);
        if !self.net.is_up(pair) {
            return;
        }
        let fate = self.net.send(self.now, pair, None);
        let connection = self.net.link(pair).expect("it is up").connection;
        for at in fate.arrivals {
            self.repair_work(at - self.now, to, Work::Arrival(pair, connection, message));
        }
    }

    fn digest(&mut self, id: NodeId) -> Result<Option<u64>, Failure> {
        let Some(process) = self.process(id) else {
            return Ok(None);
        };
        let result = catch(|| process.kv.hash().map_err(|error| error.to_string()));
        let hash = self.settle(id, result)?;
        Ok(hash.map(|hash| u64::from(hash) | self.hosts[&id].health.taint << 32))
    }

    fn inspect(&mut self, id: NodeId, stream: StreamId) -> Result<(), Failure> {
        if self.is_machine_stopped(id) {
            return Ok(());
        }
        self.snapshot_op(id, SnapshotOp::Open { stream })?;
        if let Some(digest) = self.digest(id)? {
            self.repairs.views.insert((id, stream), digest >> 32);
            let delay = self.rng.log_within(MS..2 * SEC);
            self.repair_work(delay, id, Work::Digest(stream, digest));
        }
        Ok(())
    }

    /// The flusher takes the next operation of a repair, after its job.
    fn flush_repair(&mut self, id: NodeId) -> Result<(), Failure> {
        let is_stalled = self.hosts[&id].stalled_until > self.now;
        let process = self.process(id).expect("its flusher is at work");
        if is_stalled || process.job.is_some() {
            self.repair_work(20 * MS, id, Work::Flusher);
            return Ok(());
        }
        match process.repair.flusher.pop_front() {
            Some(RepairOp::Save(ledger)) => self.save_ledger(id, &ledger),
            Some(RepairOp::Rebuild { at, .. }) => self.rebuild(id, at),
            other => panic!("{other:?} is not for the flusher"),
        }
    }

    fn save_ledger(&mut self, id: NodeId, ledger: &Ledger) -> Result<(), Failure> {
        let is_damaged = ledger.damage().is_some();
        self.host(id).health.is_recorded &= is_damaged;
        let process = self.process(id).expect("its flusher is at work");
        let result = catch(|| match ledger.save(&*process.mounted) {
            Err(error) if !is_full(&error) => Err(error.to_string()),
            saved => Ok(saved.is_ok()),
        });
        let Some(is_saved) = self.settle(id, result)? else {
            return Ok(());
        };
        if is_saved && is_damaged {
            self.host(id).health.is_recorded = true;
            self.check_limit(id)?;
        }
        self.step_repair(id, RepairEvent::Saved(is_saved))
    }

    /// A member has recorded its damage. It may continue only within its limit.
    fn check_limit(&mut self, id: NodeId) -> Result<(), Failure> {
        let limit = self.params.repairs.expect("it repairs").limit;
        let process = self.process(id).expect("settled");
        let has_failed = process
            .node
            .repair()
            .is_some_and(|it| it.phase == RepairPhase::Failed);
        let is_latest = process.repair.flusher.is_empty() && !process.undrained;
        let Some(now) = process.repair.reported.take_if(|_| is_latest && !has_failed) else {
            return Ok(());
        };
        let repairs = &mut self.host(id).health.repairs;
        // The ledger counts whole seconds.
        repairs.retain(|at| now - at < limit.seconds.saturating_sub(1) * SEC);
        repairs.push(now);
        if repairs.len() > limit.count as usize {
            return Err(violation(8, id, "begins more repairs than its limit allows"));
        }
        Ok(())
    }

    fn rebuild(&mut self, id: NodeId, at: LogId) -> Result<(), Failure> {
        let mut staged = Staging::new(self.hosts[&id].disk.durable_view(STAGING).mount());
        let view = match staged.carry_out(StageOp::Check) {
            Ok(Some(NodeEvent::StageChecked {
                about: Some(about), ..
            })) => transfer_in(about),
            _ => None,
        };
        let Some(mut taint) = view.and_then(|view| self.repairs.views.get(&view).copied()) else {
            return Err(violation(
                7,
                id,
                "is rebuilt from a snapshot that nobody has hashed",
            ));
        };
        if taint != 0 {
            return Err(violation(7, id, "is rebuilt from a wrong state"));
        }
        if !self.replace_store(id, at)? {
            return Ok(());
        }
        if std::mem::take(&mut self.host(id).health.spoils_rebuild) {
            self.count_repair("wrong rebuilds");
            taint = self.new_taint();
        }
        self.host(id).health.taint = taint;
        self.process(id).expect("it was rebuilt").repair.is_unsound = taint != 0;
        self.report_durable(id)?;
        match self.digest(id)? {
            Some(digest) => self.step_repair(id, RepairEvent::Rebuilt(Some(digest))),
            None => Ok(()),
        }
    }
}
