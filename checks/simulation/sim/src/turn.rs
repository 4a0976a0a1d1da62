//! What a running node does. This file steps the deterministic `quorate-node`, carries out its effects, and
//! runs the disk thread at moments of its own. The invariants are checked after every step, and the checker
//! sees all effects before they leave the node. The node's state machine is in [`state`](crate::state).

use std::mem;

use quorate_base::NodeId;
use quorate_node::event::{Event, LogOp, SnapshotOp, StageOp};
use quorate_node::message::SnapshotOutcome;
use quorate_node::stored::{LogStart, Origin};
use quorate_node::{Node, PeerMessage};
use quorate_raft::invariants;
use quorate_wal::{Record, Space};

use crate::coverage::Kind;
use crate::disk::IO_ERROR;
use crate::effects::{Action, Batch, DiskWork, MachineWork, interpret};
use crate::failure::{Failure, catch};
use crate::history::Outcome;
use crate::host::{Process, read_log};
use crate::log_repair::is_checkpoint;
use crate::params::{MS, US};
use crate::picture::Topic;
use crate::scanning::staged_durably;
use crate::stores::damaged_bytes;
use crate::world::{Happening, World};

/// One in this many appends is followed by a check of the disk's durable data, besides the full scans.
const IMAGE_EVERY: usize = 200;

impl World {
    /// The running process of a machine.
    pub(crate) fn process(&mut self, id: NodeId) -> Option<&mut Process> {
        self.host(id).process.as_mut()
    }

    /// Gives the node one event, and checks the core's invariants for that step.
    pub(crate) fn step_node(&mut self, id: NodeId, event: Event) -> Result<(), Failure> {
        let Some(process) = self.process(id) else {
            return Ok(());
        };
        if let Event::Written(id) = &event {
            process.outstanding.retain(|write| write.0 > *id);
            process.truncating = process.truncating.filter(|write| write > id);
            process.compacting = process.compacting.filter(|write| write > id);
        }
        if let Event::LogRead { id, .. } = &event {
            process.cold_reads.remove(id);
        }
        self.step_node_by(id, |node, local| node.step(local, event))
    }

    /// The same for any call that steps the node. `step` gets the time on the node's clock.
    pub(crate) fn step_node_by(
        &mut self,
        id: NodeId,
        step: impl FnOnce(&mut Node, u64),
    ) -> Result<(), Failure> {
        let host = &self.hosts[&id];
        let (local, run) = (host.local(self.now), host.run);
        let process = self.process(id).expect("it is running");
        let before = process.node.raft().clone();
        catch(|| step(&mut process.node, local)).map_err(|why| Failure::Crash(format!("n{id}: {why}")))?;
        let after = process.node.raft();
        catch(|| {
            invariants::check(after);
            invariants::check_delta(&before, after);
        })
        .map_err(|why| Failure::Correctness(format!("n{id}: {why}")))?;
        let changing = after.config().is_joint();
        let idle = !mem::replace(&mut process.undrained, true);
        if changing {
            self.spare_disks();
        }
        // Real drivers step all waiting events before they take effects.
        if !idle {
            return Ok(());
        }
        match self.rng.below(4) {
            0 => {
                let delay = self.rng.within(0..300 * US);
                self.after(delay, Happening::Drain { id, run });
                Ok(())
            }
            _ => self.drain(id),
        }
    }

    /// Takes the node's effects, checks them, and carries them out.
    pub(crate) fn drain(&mut self, id: NodeId) -> Result<(), Failure> {
        let Some(process) = self.hosts.get_mut(&id).and_then(|host| host.process.as_mut()) else {
            return Ok(());
        };
        process.undrained = false;
        process.has_been_led |= process.node.raft().leader().is_some();
        let effects = catch(|| process.node.take_effects())
            .map_err(|why| Failure::Crash(format!("n{id} taking effects: {why}")))?;
        for note in process.node.take_notes() {
            self.trace.event(self.now, Some(id), format_args!("{note}"));
        }
        if process.node.raft().config().is_joint() {
            self.spare_disks();
        }
        let Some(process) = self.hosts.get(&id).and_then(|host| host.process.as_ref()) else {
            return Ok(());
        };
        for op in &effects.log {
            if let LogOp::Write { id: write, records } = op {
                self.checker.emitted(id, *write, records)?;
            }
        }
        self.checker.stepped(id, process.node.raft())?;
        for (to, message) in &effects.send {
            let raft = process.node.raft();
            self.checker.sent(id, raft, *to, message)?;
            if let PeerMessage::SnapshotAck { stream, len, outcome } = message {
                let staged = match outcome {
                    SnapshotOutcome::More => staged_durably(&self.hosts[&id].disk, (*to, *stream)),
                    _ => 0,
                };
                self.checker
                    .acknowledged(id, raft, (*to, *stream), (*len, *outcome), staged)?;
            }
        }
        self.note_leader();
        self.note_membership()?;
        match interpret(effects) {
            Ok(actions) => self.carry_out(id, actions)?,
            Err(why) => self.end_by_node(id, &why)?,
        }
        if self.process(id).is_some() {
            self.set_wake(id);
            self.watch_leadership(id);
        }
        Ok(())
    }

    fn carry_out(&mut self, id: NodeId, mut actions: Vec<Action>) -> Result<(), Failure> {
        self.note_lease_reads(id, &actions);
        let resumes =
            |action: &Action| matches!(action, Action::Disk(DiskWork::Stage(StageOp::Resume { .. })));
        if actions.iter().any(resumes) {
            self.coverage.hit(Kind::SnapshotResumed);
        }
        // Reading a snapshot can end the process, so messages and answers leave before it.
        actions.sort_by_key(|action| match action {
            Action::Send(..) => 1,
            Action::Fail(..) | Action::EndChange(..) => 2,
            Action::Machine(MachineWork::Snapshot(_)) => 3,
            _ => 0,
        });
        let idle = self.process(id).expect("just drained").outstanding.is_empty();
        let (now, mut renewals, mut removed) = (self.now, Vec::new(), false);
        for action in actions {
            match (action, self.process(id)) {
                (Action::Send(to, message), _) => self.transmit(id, to, message),
                (Action::Fail(token, failure), _) => self.answer(id, token, Outcome::from(failure)),
                (Action::EndChange(token, end), _) => self.reconfigured(id, token, end)?,
                (Action::Leave, _) => removed = true,
                // An earlier action has ended the process.
                (_, None) => {}
                (Action::Connect(config), Some(process)) => process.contacts = config.members(),
                (Action::Disk(work), Some(process)) => process.queue_for_disk(now, work),
                (Action::Machine(work), Some(process)) => match work {
                    // Neither lease renewals nor open snapshots wait for the state machine.
                    MachineWork::Read(token, result) if process.lease_driver.is_for_renewal(token) => {
                        renewals.push((token, result))
                    }
                    MachineWork::Snapshot(op) if !matches!(op, SnapshotOp::Open { .. }) => {
                        self.snapshot_op(id, op)?
                    }
                    work => process.machine_queue.push_back(work),
                },
            }
        }
        for (token, result) in renewals {
            if self.process(id).is_some() {
                self.lease_read(id, token, result)?;
            }
        }
        if removed {
            return self.leave(id);
        }
        if idle {
            self.watch_stall(id);
        }
        self.disk_start(id);
        self.machine_start(id);
        Ok(())
    }

    fn note_leader(&mut self) {
        let leader = self.leader();
        if leader.is_some() && leader != self.last_leader {
            if self.last_leader.is_some() {
                self.coverage.hit(Kind::LeaderChange);
            }
            self.last_leader = leader;
            self.trace
                .mark(Topic::Leader, self.now, leader, format_args!("LEADS"));
        }
    }

    /// Schedules the node's next wake-up at its deadline.
    pub(crate) fn set_wake(&mut self, id: NodeId) {
        let host = &self.hosts[&id];
        let run = host.run;
        let deadline = host
            .process
            .as_ref()
            .map(|process| (process, process.node.next_deadline()));
        let Some((process, Some(deadline))) = deadline else {
            return;
        };
        let at = host.global(deadline).max(self.now);
        if process.wake_at.is_none_or(|wake| at < wake || wake < self.now) {
            self.process(id).expect("just seen").wake_at = Some(at);
            self.at(at, Happening::Wake { id, run });
        }
    }

    /// A wake-up that was scheduled some time ago. The node is woken if the deadline still holds. If an
    /// earlier one was scheduled since, that one has scheduled the next.
    pub(crate) fn wake(&mut self, id: NodeId) -> Result<(), Failure> {
        let (now, local) = (self.now, self.hosts[&id].local(self.now));
        let process = self.process(id).expect("a void wake is dropped");
        if process.wake_at.is_none_or(|at| at > now) {
            return Ok(());
        }
        process.wake_at = None;
        if process
            .node
            .next_deadline()
            .is_some_and(|deadline| deadline <= local)
        {
            return self.step_node(id, Event::Wake);
        }
        self.set_wake(id);
        Ok(())
    }

    /// Checks the `result` of a thread of the process. Returns the value if the process continues.
    pub(crate) fn settle<T>(
        &mut self,
        id: NodeId,
        result: Result<Result<T, String>, String>,
    ) -> Result<Option<T>, Failure> {
        self.notice_corruption(id);
        let host = &self.hosts[&id];
        let (disk, doubted, in_store) = (&host.disk, host.rotted_by.is_some(), host.in_store);
        if disk.is_dead() {
            self.end_in_disk(id, false, 0)?;
            return Ok(None);
        }
        let (faulted, ran_full) = (disk.has_faulted(), disk.has_run_full());
        let excused =
            |why: &str| (faulted && is_disk_error(why)) || (ran_full && (is_disk_error(why) || is_full(why)));
        let damaged = |why: &str| match in_store {
            true => damaged_bytes(why).is_some(),
            false => doubted && is_damage(why),
        };
        match result {
            Ok(Ok(value)) => {
                self.check_reported_error(id)?;
                Ok(Some(value))
            }
            Ok(Err(why)) | Err(why) if excused(&why) || damaged(&why) => {
                if is_damage(&why) {
                    self.coverage.hit(Kind::DamageRead);
                }
                if in_store && damaged_bytes(&why).is_some() {
                    self.names_damage(id, &why)?;
                    self.coverage.hit(Kind::StoreDamageRead);
                }
                self.trace
                    .mark(Topic::Life, self.now, Some(id), format_args!("stops: {why}"));
                let down = self.rng.within(MS..2_000 * MS);
                self.end(id, false, down);
                Ok(None)
            }
            Ok(Err(why)) | Err(why) => Err(Failure::Crash(format!("n{id}: {why}"))),
        }
    }

    /// The node reports that it cannot go on. This is correct only after a disk error.
    fn end_by_node(&mut self, id: NodeId, why: &str) -> Result<(), Failure> {
        if !(is_disk_error(why) || is_damage(why) && self.hosts[&id].has_log_in_doubt()) {
            return Err(Failure::Crash(format!("n{id} cannot go on: {why}")));
        }
        self.trace
            .mark(Topic::Life, self.now, Some(id), format_args!("ends: {why}"));
        let down = self.rng.within(MS..2_000 * MS);
        self.end(id, false, down);
        Ok(())
    }

    /// Schedules a turn of the disk thread, if it is idle and has work.
    pub(crate) fn disk_start(&mut self, id: NodeId) {
        let host = &self.hosts[&id];
        let (run, slowness) = (host.run, host.slowness);
        let Some(process) = &host.process else { return };
        if process.disk_busy || (process.disk_queue.is_empty() && !process.wal.needs_maintenance()) {
            return;
        }
        let delay = self.params.disk_delay(&mut self.rng, slowness);
        self.process(id).expect("just seen").disk_busy = true;
        self.after(delay, Happening::DiskTurn { id, run });
    }

    /// The disk thread does all queued work and then reports it.
    pub(crate) fn disk_turn(&mut self, id: NodeId) -> Result<(), Failure> {
        let (run, stalled) = (self.hosts[&id].run, self.hosts[&id].stalled_until);
        if stalled > self.now {
            self.at(stalled, Happening::DiskTurn { id, run });
            return Ok(());
        }
        let mut pause = self.rng.within(0..100 * US);
        let mut done = Vec::new();
        if self
            .process(id)
            .is_some_and(|process| process.disk_queue.is_empty())
        {
            let process = self.process(id).expect("just seen");
            let result = catch(|| process.wal.maintain().map_err(|error| error.to_string()));
            match self.settle(id, result)? {
                None => return Ok(()),
                Some(Space::Low) => pause = 100 * MS,
                Some(Space::Ok) => {}
            }
        }
        let mut reads = Vec::new();
        while let Some(process) = self.process(id)
            && let Some(work) = process.disk_queue.pop_front()
        {
            match work {
                DiskWork::Write(write, records) => {
                    let batch = Batch::gather(write, records, &mut process.disk_queue);
                    done.push(Event::Written(batch.last));
                    if !self.append(id, batch)? {
                        return Ok(());
                    }
                }
                // As in the runtime, reads come after all writes.
                DiskWork::Read(read) => reads.push(read),
                DiskWork::Stage(op) => {
                    let result = catch(|| process.staging.carry_out(op).map_err(|error| error.to_string()));
                    let Some(event) = self.settle(id, result)? else {
                        return Ok(());
                    };
                    done.extend(event);
                }
            }
        }
        for read in reads {
            let process = self.process(id).expect("settled");
            let result = catch(|| process.read_entries(read));
            let Some(event) = self.settle(id, result)? else {
                return Ok(());
            };
            self.coverage.hit(Kind::ColdRead);
            done.extend(event);
        }
        done.extend(self.space_event(id));
        for event in done {
            self.after(pause, Happening::Completion { id, run, event });
        }
        self.after(pause, Happening::DiskFree { id, run });
        Ok(())
    }

    /// Tells the node when the room for its log has changed.
    fn space_event(&mut self, id: NodeId) -> Option<Event> {
        let last_reserve = u64::from(self.params.segment_bytes) / 2;
        let process = self.process(id)?;
        let space = match process.wal.space() {
            Space::Ok => quorate_node::Space::Ok,
            Space::Low if process.wal.reserved() < last_reserve => quorate_node::Space::Out,
            Space::Low => quorate_node::Space::Low,
        };
        (std::mem::replace(&mut process.reported_space, space) != space).then_some(Event::Space(space))
    }

    /// Makes one append. Returns whether the process continues.
    fn append(&mut self, id: NodeId, batch: Batch) -> Result<bool, Failure> {
        self.checker.appending(id, batch.last);
        let process = self.process(id).expect("its disk thread is at work");
        let result = catch(|| {
            process
                .wal
                .append(&batch.writes)
                .map_err(|error| error.to_string())
        });
        if self.settle(id, result)?.is_none() {
            return Ok(false);
        }
        self.checker.appended(id)?;
        let last = self.process(id).expect("settled").wal.last_index();
        self.trace.mark(
            Topic::Disk,
            self.now,
            Some(id),
            format_args!("disk has write {}, log to {last}", batch.last),
        );
        for record in batch
            .writes
            .iter()
            .filter(|write| !is_checkpoint(write))
            .flatten()
        {
            self.note_record(record);
        }
        if self.rng.below(IMAGE_EVERY) == 0 && !self.params.lying_disks && !self.hosts[&id].has_log_in_doubt()
        {
            let copy = self.hosts[&id].disk.durable_view("wal-");
            let (params, member) = (&self.params, self.hosts[&id].member);
            let found = catch(|| read_log(&copy, params, member)).and_then(|found| found);
            let found = found.map_err(|why| Failure::Correctness(format!("S20: image of n{id}: {why}")))?;
            self.checker.check_image(id, &found)?;
        }
        Ok(true)
    }

    fn note_record(&mut self, record: &Record) {
        match record {
            Record::Truncate { .. } => self.coverage.hit(Kind::Truncation),
            Record::Mark { index, body } => match LogStart::decode(*index, body).map(|mark| mark.origin) {
                Ok(Origin::Installed) => self.coverage.hit(Kind::SnapshotInstall),
                Ok(Origin::Compacted) => self.coverage.hit(Kind::Compaction),
                _ => {}
            },
            _ => {}
        }
    }
}

/// Whether a panic is the right reaction to a disk error. The message names the error, or it is that of redb,
/// which refuses to continue after one.
pub(crate) fn is_disk_error(why: &str) -> bool {
    why.contains(IO_ERROR) || why.contains("Previous I/O error")
}

/// Whether an error says that the disk is full.
pub(crate) fn is_full(why: &str) -> bool {
    why.contains(&std::io::ErrorKind::StorageFull.to_string()) || why.contains("the disk is too full")
}

/// Whether an error says that the log is damaged.
fn is_damage(why: &str) -> bool {
    why.starts_with("the log cannot be read")
}
