//! The state machine of a running node and the threads around it: they apply entries, answer requests, send
//! and restore snapshots, and flush to disk. The effect of each entry is compared with the checker's model.

use std::mem;

use quorate_base::{NodeId, StateMachine};
use quorate_node::event::{Event, MachineOp, SnapshotOp, ToApply};
use quorate_node::session::Answer;
use quorate_raft::SnapMeta;

use crate::checker::applying::Output;
use crate::coverage::Kind;
use crate::effects::MachineWork;
use crate::failure::{Failure, catch};
use crate::history::Outcome;
use crate::leases;
use crate::params::{MS, US};
use crate::picture::Topic;
use crate::sessions::{Logged, take_in};
use crate::trace::Nanos;
use crate::turn::is_disk_error;
use crate::world::{Happening, World};
use crate::zookeeper::{self, Work};

/// State hashes are compared at every index that is a multiple of this.
const HASH_EVERY: u64 = 32;
/// A store is defragmented at every index that is a multiple of this. That takes several jobs.
const DEFRAGMENT_EVERY: u64 = 96;

impl World {
    /// Schedules a turn of the state machine.
    pub(crate) fn machine_start(&mut self, id: NodeId) {
        let run = self.hosts[&id].run;
        let delay = match self.rng.below(3) {
            0 => self.rng.within(0..5 * MS),
            _ => 0,
        };
        let Some(process) = self.process(id) else { return };
        if process.machine_queue.is_empty() || mem::replace(&mut process.machine_due, true) {
            return;
        }
        self.after(delay, Happening::MachineTurn { id, run });
    }

    /// The state machine does no work for a while. The node is stepped as usual.
    pub(crate) fn stall_machine(&mut self, id: NodeId, lasts: Nanos) {
        self.struck(Kind::StallMachine, &[id]);
        let (run, until) = (self.hosts[&id].run, self.now + lasts);
        if let Some(process) = self.process(id) {
            process.machine_stalled_until = process.machine_stalled_until.max(until);
            self.at(until, Happening::MachineTurn { id, run });
        }
    }

    /// Ends the stall of a state machine.
    pub(crate) fn free_machine(&mut self, id: NodeId) {
        let (run, now) = (self.hosts[&id].run, self.now);
        if let Some(process) = self.process(id)
            && mem::take(&mut process.machine_stalled_until) > now
        {
            self.after(0, Happening::MachineTurn { id, run });
        }
    }

    /// The state machine does the queued work. Like a slice of the real driver, a turn may end in the middle
    /// of a batch.
    pub(crate) fn machine_turn(&mut self, id: NodeId) -> Result<(), Failure> {
        let now = self.now;
        if let Some(process) = self.process(id) {
            if process.machine_stalled_until > now {
                return Ok(());
            }
            process.machine_due = false;
        }
        while let Some(work) = self
            .process(id)
            .and_then(|process| process.machine_queue.pop_front())
        {
            match work {
                MachineWork::Op(MachineOp::Apply(mut entries))
                    if entries.len() > 1 && self.rng.below(4) == 0 =>
                {
                    let rest = entries.split_off(self.rng.within(1..entries.len() as u64) as usize);
                    let process = self.process(id).expect("its machine is at work");
                    process
                        .machine_queue
                        .push_front(MachineWork::Op(MachineOp::Apply(rest)));
                    self.apply(id, entries)?;
                    self.machine_start(id);
                    break;
                }
                MachineWork::Op(MachineOp::Apply(entries)) => self.apply(id, entries)?,
                MachineWork::Snapshot(op) => self.snapshot_op(id, op)?,
                MachineWork::Op(MachineOp::Level(level)) => {
                    let founder = self.hosts[&id].founder;
                    let process = self.process(id).expect("its machine is at work");
                    process.kv.level(level);
                    let applied = process.kv.applied().index;
                    self.checker.check_level(id, applied, level, founder)?;
                }
                MachineWork::Op(MachineOp::Restore(meta)) => self.restore_snapshot(id, meta)?,
                MachineWork::Read(token, result) if token >= zookeeper::FIRST_TOKEN => {
                    let revision = self.process(id).expect("its machine is at work").kv.revision();
                    let work = Work::Synced(token, result.ok().map(|()| revision));
                    self.wake_zookeeper_task(id, self.hosts[&id].run, work);
                }
                MachineWork::Read(token, result) if token >= leases::FIRST_TOKEN => {
                    self.lease_read(id, token, result)?;
                }
                MachineWork::Read(token, Ok(())) => self.serve_read(id, token)?,
                MachineWork::Read(token, Err(failure)) => self.answer(id, token, Outcome::from(failure)),
            }
        }
        self.job_start(id)
    }

    fn apply(&mut self, id: NodeId, entries: Vec<ToApply>) -> Result<(), Failure> {
        let Some(last) = entries.last().map(|entry| entry.at.index) else {
            return Ok(());
        };
        for entry in &entries {
            self.checker.check_apply(id, entry)?;
            let process = self.process(id).expect("its machine is at work");
            let logged = catch(|| {
                let bytes = entry.command.as_ref();
                bytes.map(|bytes| take_in(&mut process.sessions, entry.at.index, bytes))
            });
            let logged = logged.map_err(|why| Failure::Crash(format!("n{id} applying: {why}")))?;
            let (command, answer) = match logged {
                None => (None, None),
                Some(Logged::Store(bytes)) => (Some(bytes), None),
                Some(Logged::Session(bytes, answer)) => (Some(bytes), Some(answer)),
            };
            let result = catch(|| match &command {
                Some(command) => Ok(Some(process.kv.apply(entry.at, command))),
                None => {
                    if let Some(level) = entry.level {
                        process.kv.level(level);
                    }
                    process.kv.skip(entry.at);
                    Ok(None)
                }
            });
            let Some(output) = self.settle(id, result)? else {
                return Ok(());
            };
            self.note_applied(id, entry, output.as_ref(), answer.as_ref())?;
            self.note_for_backup(id);
            if entry.at.index.0.is_multiple_of(DEFRAGMENT_EVERY)
                && let Some(process) = self.process(id)
            {
                process.kv.defragment();
            }
            if entry.at.index.0.is_multiple_of(HASH_EVERY) && !self.check_hash(id)? {
                return Ok(());
            }
            if let (Some(token), Some(output)) = (entry.token, output) {
                match answer {
                    Some(answer) => {
                        self.note_session(id, entry.at.index, token, &answer)?;
                        self.answer(id, token, Outcome::Session(answer));
                    }
                    None => {
                        if let Ok(applied) = &output {
                            self.note_grant(id, token, applied)?;
                        }
                        self.answer(id, token, Outcome::Written(output));
                    }
                }
            }
        }
        self.trace
            .mark(Topic::Disk, self.now, Some(id), format_args!("applied {last}"));
        let process = self.process(id).expect("settled");
        process.kv.batch_applied();
        self.publish(id)?;
        self.step_node(id, Event::Applied(last))
    }

    /// The state machine has applied `entry` with `output`. `answer` is the answer to a client session.
    fn note_applied(
        &mut self,
        id: NodeId,
        entry: &ToApply,
        output: Option<&Output>,
        answer: Option<&Answer>,
    ) -> Result<(), Failure> {
        let reached = self.checker.applied(self.now, id, entry, output)?;
        reached.into_iter().for_each(|kind| self.coverage.hit(kind));
        if let Some(answer) = answer {
            self.checker.machines.check_session(id, entry.at.index, answer)?;
        }
        if let (Some(command), Some(Ok(applied))) = (&entry.command, output) {
            self.tell_lease_leader(id, command, applied);
            self.consul_applied(id, entry.at.index)?;
            self.zookeeper_applied(id)?;
        }
        Ok(())
    }

    /// Compares the state with that of other nodes at the same index. Returns whether the process continues.
    pub(crate) fn check_hash(&mut self, id: NodeId) -> Result<bool, Failure> {
        let process = self.process(id).expect("its machine is at work");
        let result = catch(|| process.kv.hash().map_err(|error| error.to_string()));
        let Some(hash) = self.settle(id, result)? else {
            return Ok(false);
        };
        let index = self.process(id).expect("settled").kv.applied().index;
        self.checker.machines.check_hash(id, index, hash)?;
        Ok(true)
    }

    fn restore_snapshot(&mut self, id: NodeId, meta: SnapMeta) -> Result<(), Failure> {
        let process = self.process(id).expect("its machine is at work");
        let result = catch(|| {
            let restored = process.restore(meta.last);
            restored.map_err(|error| format!("restoring: {error}"))
        });
        if self.settle(id, result)?.is_none() {
            return Ok(());
        }
        self.trace.mark(
            Topic::Snapshot,
            self.now,
            Some(id),
            format_args!("restored {}", meta.last),
        );
        let kv = &self.process(id).expect("settled").kv;
        if kv.applied() != meta.last {
            let what = format!("S12: n{id} restored {} and is at {}", meta.last, kv.applied());
            return Err(Failure::Correctness(what));
        }
        self.zookeeper_restored(id)?;
        if !self.check_hash(id)? {
            return Ok(());
        }
        self.host(id).installed = meta.last.index;
        self.note_for_backup(id);
        self.load_sessions(id)?;
        if self.process(id).is_none() {
            return Ok(());
        }
        self.publish(id)?;
        let process = self.process(id).expect("settled");
        // The damage was in the file that this snapshot has replaced.
        (process.installing, process.met_damage, process.last_job) = (false, false, false);
        self.step_node(id, Event::Restored(meta.last))?;
        self.report_durable(id)
    }

    pub(crate) fn snapshot_op(&mut self, id: NodeId, op: SnapshotOp) -> Result<(), Failure> {
        let (run, delay) = (self.hosts[&id].run, 500 * US);
        // An earlier operation of the node may have ended the process.
        let Some(process) = self.process(id) else {
            return Ok(());
        };
        let event = match op {
            SnapshotOp::Open { stream } => {
                let result = catch(|| process.kv.snapshot().map_err(|error| error.to_string()));
                let Some(view) = self.settle(id, result)? else {
                    return Ok(());
                };
                if !self.check_hash(id)? {
                    return Ok(());
                }
                let process = self.process(id).expect("settled");
                process.views.insert(stream, view);
                let several = process.views.len() > 1;
                let at = Some(process.kv.applied());
                if several {
                    self.coverage.hit(Kind::SeveralSnapshots);
                }
                Event::SnapshotOpened { stream, at }
            }
            SnapshotOp::Read { stream, max } => {
                let result = catch(|| Ok(process.read_view(stream, max)));
                let Some(chunk) = self.settle(id, result)? else {
                    return Ok(());
                };
                let chunk = match chunk {
                    Ok(chunk) => chunk,
                    Err(why) => {
                        self.view_failed(id, &why)?;
                        None
                    }
                };
                Event::SnapshotChunk { stream, chunk }
            }
            SnapshotOp::Close { stream } => {
                process.views.remove(&stream);
                return Ok(());
            }
        };
        self.after(delay, Happening::Completion { id, run, event });
        Ok(())
    }

    /// A snapshot cannot be read. This is correct only after a read error or with damage in the store.
    fn view_failed(&mut self, id: NodeId, why: &str) -> Result<(), Failure> {
        if self.hosts[&id].disk.has_faulted() && is_disk_error(why) {
            return Ok(());
        }
        if !self.hosts[&id].in_store {
            return Err(Failure::Crash(format!("n{id} reading its state out: {why}")));
        }
        self.names_damage(id, why)?;
        self.read_store_damage(id, why);
        Ok(())
    }

    /// Gives the flusher a job, if it is idle and there is one.
    pub(crate) fn job_start(&mut self, id: NodeId) -> Result<(), Failure> {
        let urgent = self.healing || self.rng.below(20) == 0;
        let (run, slowness) = (self.hosts[&id].run, self.hosts[&id].slowness);
        let Some(process) = self.process(id) else {
            return Ok(());
        };
        if process.job.is_some() {
            return Ok(());
        }
        let out = process.reported_space == quorate_node::Space::Out;
        process.kv.log_is_out_of_room(out);
        let job = catch(|| Ok(process.kv.job(urgent || process.log_repair.wants_flush)));
        let Some(job) = self.settle(id, job)? else {
            return Ok(());
        };
        let process = self.process(id).expect("settled");
        if process.met_damage && job.is_none() {
            return Err(continues_with_damage(id));
        }
        let leave = process.kv.waits_for_room();
        let left = catch(|| process.wal.leave_room(leave).map_err(|error| error.to_string()));
        if self.settle(id, left)?.is_none() || job.is_none() {
            return Ok(());
        }
        let process = self.process(id).expect("settled");
        process.job = job;
        process.last_job = process.met_damage;
        let delay = self.params.disk_delay(&mut self.rng, slowness) * 3;
        self.after(delay, Happening::JobTurn { id, run });
        Ok(())
    }

    /// The flusher carries out its job.
    pub(crate) fn job_turn(&mut self, id: NodeId) -> Result<(), Failure> {
        let (run, stalled) = (self.hosts[&id].run, self.hosts[&id].stalled_until);
        if stalled > self.now {
            self.at(stalled, Happening::JobTurn { id, run });
            return Ok(());
        }
        let Some(job) = self.process(id).and_then(|process| process.job.take()) else {
            return Ok(());
        };
        let result = catch(|| job().map_err(|error| format!("flushing: {error}")));
        if self.settle(id, result)?.is_none() {
            return Ok(());
        }
        if self.process(id).is_some_and(|process| process.last_job) {
            return Err(continues_with_damage(id));
        }
        self.report_durable(id)?;
        self.job_start(id)
    }

    /// Tells the node when more of the state machine has become durable.
    fn report_durable(&mut self, id: NodeId) -> Result<(), Failure> {
        let Some(process) = self.process(id) else {
            return Ok(());
        };
        let durable = process.kv.durable();
        if durable.0 <= process.reported_durable {
            return Ok(());
        }
        process.reported_durable = durable.0;
        self.host(id).stored = durable;
        self.coverage.hit(Kind::Flush);
        self.trace.mark(
            Topic::Disk,
            self.now,
            Some(id),
            format_args!("store has {durable}"),
        );
        self.step_node(id, Event::MachineDurable(durable))
    }
}

/// The failure of a process that continues after it has read damage in its store (S19).
fn continues_with_damage(id: NodeId) -> Failure {
    Failure::Correctness(format!("S19: n{id} has read damage in its store, and goes on"))
}
