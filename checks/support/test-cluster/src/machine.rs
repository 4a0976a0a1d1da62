//! Drives the state machine of one member as Quorate's runtime does, checks the rules of its trait, and
//! reports its states and outputs to the history.
//!
//! The runtime looks at a state only between batches, and so does this file. Until two members agree on an
//! entry, it is applied as a batch of its own, so that a difference is traced to one command. After that,
//! batch boundaries and the use of `apply_without_output` vary, since the state must not depend on them.

use std::any::{Any, TypeId};
use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::io;
use std::sync::Arc;

use quorate_base::{Disk, Index, Job, LogId, LogRetention, NodeId, SnapshotReader, StateMachine};
use quorate_node::event::{StreamId, Token};
use quorate_node::session::Answer;
use quorate_node::{Event, MachineOp, ToApply, staging};

use crate::failure::{Failure, FailureKind, Stop, guard};
use crate::history::{Fingerprint, Origin, Witness};
use crate::parts::disk::{Blow, SimDisk};
use crate::setup::Open;
use crate::world::{Context, Reply};

/// The most entries in one batch.
const MAX_BATCH: u64 = 8;
/// The disk operations that a job or a restore is assumed to take before one has been seen.
const MIN_OPERATIONS: u64 = 3;

/// Work for the state machine, in the order of the node's effects.
pub(crate) enum Work {
    Entry(ToApply),
    Level(u32),
    Restore(LogId),
    OpenSnapshot(StreamId),
    Read(Token),
}

/// Disk work of a state machine during which a random run makes power fail.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Trap {
    Job,
    Restore,
}

/// Whether a table of sessions decides which commands reach the state under test.
pub(crate) fn has_sessions<S: StateMachine>() -> bool {
    TypeId::of::<S::Output>() == TypeId::of::<Answer>()
}

/// An outgoing snapshot.
struct View {
    reader: Box<dyn SnapshotReader>,
    read: usize,
}

pub(crate) struct Machine<S> {
    pub state: S,
    witness: Witness,
    disk: SimDisk,
    mounted: Arc<dyn Disk>,
    pub queue: VecDeque<Work>,
    /// What the node has not been told yet.
    pub events: Vec<Event>,
    pub applied: LogId,
    /// The highest index that the machine has promised to keep in a crash.
    pub durable: Index,
    pub retention: Option<LogRetention>,
    /// Jobs are urgent until this index is durable.
    pub flush_to: Option<Index>,
    pub trap: Option<Trap>,
    job: Option<Job>,
    views: BTreeMap<StreamId, View>,
}

impl<S: StateMachine> Machine<S> {
    /// Opens the machine.
    pub(crate) fn open(
        id: NodeId,
        disk: &SimDisk,
        open: &Open<S>,
        restarts: bool,
    ) -> Result<Machine<S>, Stop> {
        let mounted = disk.mount();
        let (state, applied) = guard(id, disk, "opening the state machine", || {
            let state = open(mounted.clone())?;
            let applied = state.applied();
            Ok::<_, io::Error>((state, applied))
        })?;
        let origin = if restarts {
            Origin::Restart(applied.index)
        } else {
            Origin::Initial
        };
        let mut machine = Machine {
            state,
            witness: Witness { id, origin },
            disk: disk.clone(),
            mounted,
            queue: VecDeque::new(),
            events: Vec::new(),
            applied,
            durable: Index::ZERO,
            retention: None,
            flush_to: None,
            trap: None,
            job: None,
            views: BTreeMap::new(),
        };
        machine.poll_durable()?;
        Ok(machine)
    }

    /// Checks that a machine that was just opened has the entries that it reported as durable before the
    /// crash.
    pub(crate) fn check_promise(&self, promised: Index, cx: &Context<S>) -> Result<(), Failure> {
        let (id, applied) = (self.witness.id, self.applied.index);
        if applied >= promised {
            return Ok(());
        }
        let message = format!(
            "member {id} had reported entry {promised} as durable, but has only applied entry {applied} \
             after a crash\n`durable` may advance, and `restore` may return, only after the data is synced"
        );
        let failure = Failure::new(FailureKind::NotDurable, &[id], message);
        Err(failure.at(promised, cx.history.command(promised)))
    }

    /// Applies all committed entries to a new machine.
    pub(crate) fn replay(id: NodeId, open: &Open<S>, level: u32, cx: &mut Context<S>) -> Result<(), Stop> {
        let mut machine = Machine::open(id, &SimDisk::new(cx.rng.fork()), open, false)?;
        machine.witness.origin = Origin::Replay;
        machine.push(MachineOp::Level(level));
        machine.check_loaded(cx)?;
        for entry in cx.history.entries() {
            machine.queue.push_back(Work::Entry(entry));
            machine.run_job(cx)?;
        }
        Ok(())
    }

    fn call<T>(&mut self, what: &str, code: impl FnOnce(&mut S) -> T) -> Result<T, Stop> {
        self.try_call(what, |state| Ok::<T, Infallible>(code(state)))
    }

    fn try_call<T, E: std::fmt::Display>(
        &mut self,
        what: &str,
        code: impl FnOnce(&mut S) -> Result<T, E>,
    ) -> Result<T, Stop> {
        guard(self.witness.id, &self.disk, what, || code(&mut self.state))
    }

    /// Runs disk work. If its trap is set, power fails in a random one of as many operations as such work has
    /// taken so far.
    fn write(
        &mut self,
        kind: Trap,
        what: &str,
        cx: &mut Context<S>,
        code: impl FnOnce(&mut S) -> io::Result<()>,
    ) -> Result<(), Stop> {
        let before = self.disk.operations();
        let operations = cx.operations.entry(kind).or_insert(MIN_OPERATIONS);
        if self.trap.take_if(|trap| *trap == kind).is_some() {
            self.disk.arm(cx.rng.within(0..*operations), Blow::PowerLoss);
        }
        self.try_call(what, code)?;
        *operations = (self.disk.operations() - before).max(*operations);
        Ok(())
    }

    fn broke_rule(&self, why: std::fmt::Arguments<'_>) -> Stop {
        Stop::member_failed(self.witness.id, why)
    }

    pub(crate) fn push(&mut self, op: MachineOp) {
        match op {
            MachineOp::Apply(entries) => self.queue.extend(entries.into_iter().map(Work::Entry)),
            MachineOp::Level(level) => self.queue.push_back(Work::Level(level)),
            MachineOp::Restore(meta) => self.queue.push_back(Work::Restore(meta.last)),
        }
    }

    pub(crate) fn has_job(&self) -> bool {
        self.job.is_some()
    }

    /// Whether a snapshot is being sent.
    pub(crate) fn is_sending(&self) -> bool {
        !self.views.is_empty()
    }

    /// Does the queued work that need not wait for the current job, and asks for the next job.
    pub(crate) fn work(&mut self, cx: &mut Context<S>) -> Result<(), Stop> {
        while let Some(work) = self.queue.pop_front() {
            let waits = match work {
                Work::Entry(_) => self.has_job() && self.call("`backlog`", |state| state.backlog())?,
                // In the runtime, jobs and restores share one thread.
                Work::Restore(_) => self.has_job(),
                _ => false,
            };
            if waits {
                self.queue.push_front(work);
                break;
            }
            match work {
                Work::Entry(entry) => self.apply_batch(entry, cx)?,
                Work::Level(level) => self.call("`level`", |state| state.level(level))?,
                Work::Restore(at) => self.restore(at, cx)?,
                Work::OpenSnapshot(stream) => {
                    let reader = self.try_call("`snapshot`", |state| state.snapshot())?;
                    self.views.insert(stream, View { reader, read: 0 });
                    let at = Some(self.applied);
                    self.events.push(Event::SnapshotOpened { stream, at });
                }
                Work::Read(token) => drop(cx.replies.insert(token, Reply::Readable)),
            }
        }
        if self.poll_durable()? {
            cx.report.checkpoints += 1;
            self.events.push(Event::MachineDurable(self.durable));
        }
        self.ask_for_job()
    }

    /// Asks for a job although nothing has happened, unless the machine has declared that unnecessary.
    pub(crate) fn poll(&mut self, cx: &mut Context<S>) -> Result<(), Stop> {
        if self.call("`needs_polling`", |state| state.needs_polling())? {
            self.work(cx)?;
        }
        Ok(())
    }

    /// Runs the current job, if there is one, and then the work that has waited for it.
    pub(crate) fn run_job(&mut self, cx: &mut Context<S>) -> Result<(), Stop> {
        if let Some(job) = self.job.take() {
            self.write(Trap::Job, "a job", cx, |_| job())?;
        }
        self.work(cx)
    }

    fn ask_for_job(&mut self) -> Result<(), Stop> {
        self.flush_to = self.flush_to.filter(|index| self.durable < *index);
        if !self.has_job() {
            let (requested, unflushed) = (self.flush_to.is_some(), self.applied.index.0 - self.durable.0);
            self.job = self.call("`job`", |state| {
                state.log_is_out_of_room(false);
                state.job(requested || unflushed > state.hurry_after())
            })?;
            if !self.has_job() {
                self.flush_to = None;
            }
        }
        self.check_failure()
    }

    fn check_failure(&mut self) -> Result<(), Stop> {
        self.try_call("the state machine", |state| state.failure().map_or(Ok(()), Err))
    }

    /// Returns whether the durable index has advanced.
    fn poll_durable(&mut self) -> Result<bool, Stop> {
        let (durable, retention) =
            self.call("`durable`", |state| (state.durable(), state.log_retention()))?;
        let applied = self.applied.index;
        if durable > applied {
            return Err(self.broke_rule(format_args!(
                "`durable` returns {durable}, but only entry {applied} is applied"
            )));
        }
        self.retention = retention;
        let advanced = durable > self.durable;
        self.durable = self.durable.max(durable);
        Ok(advanced)
    }

    fn apply_batch(&mut self, first: ToApply, cx: &mut Context<S>) -> Result<(), Stop> {
        let mut batch = vec![first];
        if cx.history.is_confirmed(batch[0].at.index) {
            for _ in 0..cx.rng.within(0..MAX_BATCH) {
                let is_confirmed = |work: &mut Work| match work {
                    Work::Entry(next) => cx.history.is_confirmed(next.at.index),
                    _ => false,
                };
                let Some(Work::Entry(next)) = self.queue.pop_front_if(is_confirmed) else {
                    break;
                };
                batch.push(next);
            }
        }
        for entry in &batch {
            self.apply(entry, cx)
                .map_err(|stop| stop.at(entry.at.index, &entry.command))?;
        }
        let last = &batch[batch.len() - 1];
        self.end_batch(last.at)
            .map_err(|stop| stop.at(last.at.index, &last.command))?;
        self.check_state(batch.len() as u64, cx)?;
        self.events.push(Event::Applied(last.at.index));
        Ok(())
    }

    fn apply(&mut self, entry: &ToApply, cx: &mut Context<S>) -> Result<(), Stop> {
        cx.history.record(entry, &mut cx.report);
        let at = entry.at;
        let Some(command) = &entry.command else {
            return self.call("`skip`", |state| {
                entry.level.into_iter().for_each(|level| state.level(level));
                state.skip(at);
            });
        };
        let compares = cx.compare_outputs.is_some()
            && (!cx.history.is_confirmed(at.index) || self.witness.origin == Origin::Replay || cx.rng.coin());
        let needs_answer = has_sessions::<S>() && !cx.history.has_executed;
        if entry.token.is_none() && !compares && !needs_answer {
            self.call("`apply`", |state| state.apply_without_output(at, command))?;
            return self.check_failure();
        }
        let output = self.call("`apply`", |state| state.apply(at, command))?;
        self.check_failure()?;
        let answer = (&output as &dyn Any).downcast_ref::<Answer>();
        cx.history.has_executed |= matches!(answer, Some(Answer::Done(_)));
        if let Some(projection) = &cx.compare_outputs {
            let value = self.call("comparing an output", |_| projection(&output))?;
            cx.history
                .check_output(self.witness, at.index, value, &mut cx.report)?;
        }
        if let Some(token) = entry.token {
            cx.replies.insert(token, Reply::Output(output));
        }
        Ok(())
    }

    fn end_batch(&mut self, at: LogId) -> Result<(), Stop> {
        self.applied = self.call("`batch_applied`", |state| {
            state.batch_applied();
            state.applied()
        })?;
        self.check_failure()?;
        let applied = self.applied;
        if applied != at {
            return Err(self.broke_rule(format_args!("`applied` returns {applied} instead of {at}")));
        }
        Ok(())
    }

    fn restore(&mut self, at: LogId, cx: &mut Context<S>) -> Result<(), Stop> {
        let disk = self.mounted.clone();
        self.write(Trap::Restore, "`restore`", cx, |state| {
            staging::restore(&*disk, |staged| state.restore(at, staged))
        })?;
        self.durable = at.index;
        self.witness.origin = Origin::Snapshot(at.index);
        cx.report.snapshot_installs += 1;
        self.end_batch(at)?;
        self.check_loaded(cx)?;
        self.events.push(Event::Restored(at));
        Ok(())
    }

    /// Compares a state that was just opened or restored. As in the runtime, it learns the feature level
    /// first.
    pub(crate) fn check_loaded(&mut self, cx: &mut Context<S>) -> Result<(), Stop> {
        while let Some(&Work::Level(level)) = self.queue.front() {
            self.queue.pop_front();
            self.call("`level`", |state| state.level(level))?;
        }
        self.check_state(0, cx)
    }

    fn check_state(&mut self, batch: u64, cx: &mut Context<S>) -> Result<(), Stop> {
        let projection = cx.compare_states.as_deref();
        let state = self.try_call("reading the state", |state| Fingerprint::of(state, projection))?;
        let at = (self.applied.index, batch);
        Ok(cx.history.check_state(self.witness, at, state, &mut cx.report)?)
    }

    /// Reads the next piece of an outgoing snapshot. The first pieces are short, so that even a small state
    /// is read in several steps while the machine continues.
    pub(crate) fn read_view(
        &mut self,
        stream: StreamId,
        max: usize,
        cx: &mut Context<S>,
    ) -> Result<(), Stop> {
        let mut chunk = None;
        if let Some(view) = self.views.get_mut(&stream) {
            let max = max.min(4 * view.read + 1 + cx.rng.below(32));
            let read = || view.reader.read_chunk(max);
            let bytes = guard(self.witness.id, &self.disk, "`read_chunk`", read)?;
            view.read += bytes.len();
            if bytes.len() > max {
                let len = bytes.len();
                return Err(self.broke_rule(format_args!("`read_chunk({max})` returns {len} bytes")));
            }
            chunk = Some(bytes);
        }
        self.events.push(Event::SnapshotChunk { stream, chunk });
        Ok(())
    }

    pub(crate) fn close_view(&mut self, stream: StreamId) {
        self.views.remove(&stream);
    }
}
