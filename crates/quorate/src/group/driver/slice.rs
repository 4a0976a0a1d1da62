//! A *slice* is one period of work on the state machine: the waiting reads, then committed entries, then a
//! request for the next job. It runs outside the runtime, so the driver continues however long it takes. No
//! other code of the driver calls the machine, except to hand it to the flusher for a restore.
//!
//! A slice asks for the machine's [failure](StateMachine::failure) after each of these steps, and ends at the first.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_base::machine::Overflow;
use quorate_base::{Digest, Index, Job, LogId, LogRetention, SnapshotReader, StateMachine};
use quorate_dir::machine_failure;
use quorate_node::event::{MachineOp, StreamId, ToApply, Token};
use tokio::time::Instant;

use super::read_queue::ReadQueue;
use super::state_check::Sampler;
use crate::error::Fatal;
use crate::group::log_reader::LogAccess;
use crate::host::work::explain_panic;
use crate::status::Space;

/// The state machine with the input and the output of a slice. It is reused, so that its lists keep their
/// memory.
pub(crate) struct Slice<S: StateMachine> {
    pub machine: Box<S>,
    pub input: Input,
    pub output: Output<S>,
    pub sampler: Sampler,
}

/// What the driver asks of a slice.
#[derive(Default)]
pub(crate) struct Input {
    /// The rest of a batch that an earlier slice began. It comes before `ops`.
    pub entries: VecDeque<ToApply>,
    /// A slice stops at a restore and leaves it here.
    pub ops: VecDeque<MachineOp>,
    /// The snapshots to open, and whether each needs a digest.
    pub opens: Vec<(StreamId, bool)>,
    /// A repair has ended, which the machine hears when it is asked for a job.
    pub is_repaired: bool,
    /// Whether to ask for a job. A machine may count on a pause between two requests, so reads alone cause none.
    pub wants_job: bool,
    pub job_runs: bool,
    /// The next job must make everything durable: the node stops, or a checkpoint was requested.
    pub is_urgent: bool,
    pub checks_state: bool,
    pub log_space: Space,
}

/// The results of a slice.
pub(crate) struct Output<S: StateMachine> {
    pub answers: Vec<(Token, S::Output)>,
    pub opened: Vec<(StreamId, io::Result<OpenedSnapshot>)>,
    pub job: Option<Job>,
    pub failure: Option<MachineFailure>,
    /// The proposals of a batch that has failed. Their outputs are discarded.
    pub abandoned: Vec<Token>,
    /// The number of entries applied, and how long that took.
    pub applied: (u64, Duration),
    /// How long the whole slice took.
    pub took: Duration,
    pub state: MachineState,
}

/// An error that the machine has reported.
pub(crate) struct MachineFailure {
    pub error: io::Error,
    /// The error, and when it occurred.
    pub text: String,
}

/// A view of the state after this entry.
pub(crate) type OpenedSnapshot = (LogId, Box<dyn SnapshotReader>, Option<Digest>);

/// What the driver knows about the machine, as of the end of the last slice.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MachineState {
    pub applied: Index,
    pub durable: Index,
    pub retention: Option<LogRetention>,
    pub waits_for_room: bool,
    pub overflow: Overflow,
    /// The machine takes no entries until its job has made progress.
    pub backlog: bool,
    pub needs_polling: bool,
}

/// What a slice shares with the driver.
pub(crate) struct Context<S> {
    pub reads: ReadQueue<S>,
    pub log: Arc<LogAccess>,
    /// A slice begins no further read after this time, and no further entry after as long again. So each kind
    /// of work gets its turn, and the first answers do not wait for a long queue.
    pub length: Duration,
    /// The runtime that started the node, for a machine that spawns tasks.
    pub runtime: tokio::runtime::Handle,
    pub span: tracing::Span,
}

impl MachineState {
    fn of<S: StateMachine>(machine: &S, applied: Index, job_runs: bool) -> MachineState {
        MachineState {
            applied,
            durable: machine.durable(),
            retention: machine.log_retention(),
            waits_for_room: machine.waits_for_room(),
            overflow: machine.overflow(),
            backlog: job_runs && machine.backlog(),
            needs_polling: machine.needs_polling(),
        }
    }
}

impl Input {
    /// Whether entries or other operations are left.
    pub(crate) fn has_ops(&self) -> bool {
        !(self.entries.is_empty() && self.ops.is_empty())
    }
}

impl<S: StateMachine> Slice<S> {
    pub(crate) fn new(machine: Box<S>, applied: Index) -> Slice<S> {
        Slice {
            input: Input::default(),
            output: Output {
                answers: Vec::new(),
                opened: Vec::new(),
                job: None,
                failure: None,
                abandoned: Vec::new(),
                applied: (0, Duration::ZERO),
                took: Duration::ZERO,
                state: MachineState::of(&*machine, applied, false),
            },
            machine,
            sampler: Sampler::new(),
        }
    }

    /// Runs the slice. It blocks for as long as the machine does.
    pub(crate) fn run(&mut self, context: &Context<S>) -> Result<(), Fatal> {
        let (_runtime, _span) = (context.runtime.enter(), context.span.enter());
        self.output.applied = (0, Duration::ZERO);
        if let Err(failure) = self.work(context) {
            (self.output.failure, self.output.job) = (Some(failure), None);
            self.input.wants_job = false;
        }
        Ok(())
    }

    fn work(&mut self, context: &Context<S>) -> Result<(), MachineFailure> {
        let began = Instant::now();
        self.take_levels();
        // A job, or a thread of the machine itself, may have failed since the last slice.
        self.check("after")?;
        // Reads come first, so that they see no entry that the node's status does not show yet.
        while let Some(read) = context.reads.pop() {
            read(Ok(&self.machine));
            self.check("reading the state after")?;
            if began.elapsed() >= context.length {
                break;
            }
        }
        for (stream, needs_digest) in std::mem::take(&mut self.input.opens) {
            let opened = self.machine.snapshot_for_peer().and_then(|reader| {
                let digest = needs_digest.then(|| self.machine.digest()).transpose()?;
                Ok((self.machine.applied(), reader, digest))
            });
            self.check("taking a snapshot after")?;
            self.output.opened.push((stream, opened));
        }
        let before = self.output.state.applied;
        self.apply(context).inspect_err(|_| self.abandon_batch(before))?;
        if self.input.checks_state {
            self.sampler.check(&*self.machine, self.output.state.applied);
        }
        if self.input.wants_job {
            self.ask_for_job();
        }
        self.check("after")?;
        let job_runs = self.input.job_runs || self.output.job.is_some();
        self.output.state = MachineState::of(&*self.machine, self.output.state.applied, job_runs);
        self.output.took = began.elapsed();
        Ok(())
    }

    /// `when` precedes the last applied entry in the error's text.
    fn check(&mut self, when: &str) -> Result<(), MachineFailure> {
        machine_failure::check(&mut *self.machine).map_err(|error| MachineFailure {
            text: format!("{when} entry {}: {error}", self.output.state.applied),
            error,
        })
    }

    fn take_levels(&mut self) {
        while self.input.entries.is_empty()
            && let Some(MachineOp::Level(level)) = self.input.ops.front()
        {
            self.machine.level(*level);
            self.input.ops.pop_front();
        }
    }

    /// The next entry, unless a restore comes first or the machine holds too much in memory.
    fn next_entry(&mut self, is_first: bool) -> Option<ToApply> {
        let has_backlog = |slice: &Self| slice.input.job_runs && slice.machine.backlog();
        if is_first && has_backlog(self) || self.machine.overflow() == Overflow::StopApplying {
            return None;
        }
        while self.input.entries.is_empty() {
            self.take_levels();
            if !matches!(self.input.ops.front(), Some(MachineOp::Apply(_))) || has_backlog(self) {
                return None;
            }
            if let Some(MachineOp::Apply(entries)) = self.input.ops.pop_front() {
                self.input.entries = entries.into();
            }
        }
        self.input.entries.pop_front()
    }

    /// Applies one batch of entries.
    fn apply(&mut self, context: &Context<S>) -> Result<(), MachineFailure> {
        if !self.input.has_ops() {
            return Ok(());
        }
        let began = Instant::now();
        let mut count = 0;
        let mut follows_key = false;
        while let Some(entry) = self.next_entry(count == 0) {
            // A confirmation may wait for an entry with a conflict key, but not for a long command after it.
            let has_key = entry.command.as_ref().and_then(S::conflict_key).is_some();
            if std::mem::replace(&mut follows_key, has_key) && !has_key {
                self.input.entries.push_front(entry);
                break;
            }
            let index = entry.at.index;
            self.apply_entry(entry);
            self.check("applying")?;
            self.sampler.applied(&*self.machine, index);
            count += 1;
            if began.elapsed() >= context.length {
                break;
            }
        }
        if count > 0 {
            self.machine.batch_applied();
            self.check("completing the batch that ends at")?;
            let applied = self.output.state.applied;
            context.log.applied.store(applied.0, Ordering::Release);
            self.output.applied = (count, began.elapsed());
        }
        Ok(())
    }

    /// Takes back the entries after `before`. The machine may commit them only at the end of the batch, so its state
    /// can lack all of them.
    #[cold]
    fn abandon_batch(&mut self, before: Index) {
        let output = &mut self.output;
        output.state.applied = before;
        output
            .abandoned
            .extend(output.answers.drain(..).map(|(token, _)| token));
    }

    fn apply_entry(&mut self, entry: ToApply) {
        let (machine, output) = (&mut self.machine, &mut self.output);
        assert_eq!(
            entry.at.index,
            output.state.applied.next(),
            "entries are applied in order, each once"
        );
        output.state.applied = entry.at.index;
        let Some(command) = entry.command else {
            entry.level.into_iter().for_each(|level| machine.level(level));
            return machine.skip(entry.at);
        };
        explain_panic(
            || match entry.token {
                Some(token) => output.answers.push((token, machine.apply(entry.at, &command))),
                None => machine.apply_without_output(entry.at, &command),
            },
            |panic| format!("applying entry {}: {panic}", entry.at.index),
        );
    }

    fn ask_for_job(&mut self) {
        if std::mem::take(&mut self.input.is_repaired)
            && let Err(error) = self.machine.repaired()
        {
            tracing::warn!(%error, "cannot delete the damaged copy of the state");
        }
        let unflushed = self
            .output
            .state
            .applied
            .0
            .saturating_sub(self.machine.durable().0);
        let Input {
            is_urgent, log_space, ..
        } = self.input;
        let urgent = is_urgent || log_space != Space::Ok || unflushed > self.machine.hurry_after();
        let must_flush = log_space == Space::Out || self.machine.overflow() >= Overflow::Flush;
        self.machine.log_is_out_of_room(must_flush);
        if !self.input.job_runs {
            self.output.job = self.machine.job(urgent);
        }
    }
}
