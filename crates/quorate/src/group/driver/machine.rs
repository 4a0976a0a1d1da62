//! Schedules the work of the state machine. The machine is in one of three places: here and idle, in a
//! [slice](super::slice) on the executor, or with the flusher, which restores a snapshot. Operations and reads
//! wait in order while it is away, and the driver never waits for it. A damaged machine gets no work until it is
//! rebuilt, except that the flusher saves one that was only outvoted.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_base::machine::Overflow;
use quorate_base::{Damage, DamageKind, Index, LogId, LogRetention, StateMachine};
use quorate_node::displaced::Disposal;
use quorate_node::event::{Event, MachineOp, Nanos, SnapshotOp, StreamId, Token};
use quorate_node::repair::Ledger;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::outgoing::OutgoingSnapshots;
use super::pace::{Lag, Pace};
use super::read_queue::ReadQueue;
use super::replies::Replies;
use super::slice::{Context, MachineState, Slice};
use super::state_check::{self, Sample};
use crate::config::{Config, nanos};
use crate::error::{CheckpointError, ReadError, Reason};
use crate::group::handle::Shared;
use crate::group::inbox::{CheckpointReply, Done, ReadFn};
use crate::host::executor::{Placement, Spawner};
use crate::host::flusher::{FlushOp, Flusher, Rebuild};
use crate::host::pool::Lane;
use crate::host::work::{Report, catch_panic};
use crate::status::Space;

/// A slice applies entries for this fraction of a heartbeat interval, and runs reads for as long.
const SLICES_PER_HEARTBEAT: u32 = 10;
/// After a slice that took longer, the next one runs in parallel with the runtime. A wake-up then costs
/// little in comparison.
const MAX_INLINE: Duration = Duration::from_millis(2);
/// A machine without a job after its last slice may have one later. It is asked this often.
const JOB_POLL: Nanos = 1_000_000_000;
/// While entries wait for the machine's job, it is asked this often whether it can take some of them.
const BACKLOG_POLL: Nanos = 2_000_000;

/// A state machine, and the threads that work on it.
pub(crate) struct Machine<S> {
    pub machine: S,
    pub flusher: Flusher<S>,
    pub executor: Spawner,
    /// The runtime that started the node.
    pub runtime: tokio::runtime::Handle,
    pub guard: DirectoryGuard,
    /// `None` for group 0.
    pub sharing: Option<Sharing>,
}

/// What a machine shares with those of the other groups on its host.
pub(crate) struct Sharing {
    /// One permit for each outgoing snapshot.
    pub snapshots: Arc<Semaphore>,
    /// Where their chunks are read.
    pub lane: Lane,
}

/// Keeps the data directory locked while a slice, which may outlive the driver, has the machine.
pub(crate) struct DirectoryGuard {
    _lock: Box<dyn Send + Sync>,
    _released: oneshot::Sender<()>,
}

impl DirectoryGuard {
    /// The receiver resolves when the guard has been dropped.
    pub(crate) fn new(lock: impl Send + Sync + 'static) -> (DirectoryGuard, oneshot::Receiver<()>) {
        let (_released, gone) = oneshot::channel();
        (
            DirectoryGuard {
                _lock: Box::new(lock),
                _released,
            },
            gone,
        )
    }
}

enum Place<S: StateMachine> {
    Here(Box<Slice<S>>),
    /// In a slice, which has entries to apply or not.
    Working {
        applies: bool,
    },
    Restoring,
    /// Damaged, and waiting to be rebuilt.
    Stopped(Box<S>),
}

/// See the module.
pub(crate) struct MachineHost<S: StateMachine> {
    place: Place<S>,
    state: MachineState,
    /// The operations and snapshots that the next slice gets.
    ops: VecDeque<MachineOp>,
    opens: Vec<(StreamId, bool)>,
    /// The machine is under repair.
    refuses_reads: bool,
    /// The next slice tells it that the repair has ended.
    is_repaired: bool,
    /// The machine is stopped because it was outvoted, and its latest entries are only in memory.
    is_unsaved: bool,
    context: Arc<Context<S>>,
    placement: Placement,
    /// When the next slice is due, even if it has nothing to apply or read.
    poll_at: Nanos,
    pace: Pace,
    /// The applied index when the running job began.
    pub(super) job_began: Option<Index>,
    /// The node stops: every job makes everything durable.
    stopping: bool,
    /// Jobs are also urgent until the machine is durable up to here.
    checkpoint_upto: Index,
    /// The callers that wait for that, each with the entry that it needs.
    checkpoints: Vec<(Index, CheckpointReply)>,
    /// The machine was asked for an urgent job and had none.
    out_of_jobs: bool,
    /// When the next slice must consider hashing the state.
    check_at: Option<Nanos>,
    /// It shares threads with the machines of other groups.
    is_pooled: bool,
    log_space: Space,
    pub(crate) snapshots: OutgoingSnapshots<S>,
    pub(super) flusher: Flusher<S>,
    executor: Spawner,
    shared: Arc<Shared<S>>,
    /// Last, so that the machine is dropped first.
    guard: Arc<DirectoryGuard>,
}

impl<S: StateMachine> MachineHost<S> {
    pub(crate) fn new(parts: Machine<S>, config: &Config, shared: Arc<Shared<S>>) -> MachineHost<S> {
        let applied = parts.machine.applied().index;
        shared.log.applied.store(applied.0, Ordering::Release);
        let slice = Slice::new(Box::new(parts.machine), applied);
        let poll_at = if slice.output.state.needs_polling {
            JOB_POLL
        } else {
            Nanos::MAX
        };
        MachineHost {
            state: slice.output.state,
            place: Place::Here(Box::new(slice)),
            ops: VecDeque::new(),
            opens: Vec::new(),
            refuses_reads: false,
            is_repaired: false,
            is_unsaved: false,
            context: Arc::new(Context {
                reads: ReadQueue::new(),
                log: shared.log.clone(),
                length: config.heartbeat / SLICES_PER_HEARTBEAT,
                runtime: parts.runtime,
                span: tracing::Span::current(),
            }),
            placement: Placement::Inline,
            poll_at,
            pace: Pace::new(nanos(config.election / 2)),
            job_began: None,
            stopping: false,
            checkpoint_upto: Index::ZERO,
            checkpoints: Vec::new(),
            out_of_jobs: false,
            check_at: None,
            is_pooled: parts.sharing.is_some(),
            log_space: Space::Ok,
            snapshots: OutgoingSnapshots::new(shared.clone(), parts.sharing),
            flusher: parts.flusher,
            executor: parts.executor,
            shared,
            guard: Arc::new(parts.guard),
        }
    }

    /// The last index applied.
    pub(crate) fn applied(&self) -> Index {
        self.state.applied
    }

    /// The last index that would survive a crash.
    pub(crate) fn durable(&self) -> Index {
        self.state.durable
    }

    /// The entries that the log must keep for the machine's readers.
    pub(crate) fn retention(&self) -> Option<LogRetention> {
        self.state.retention
    }

    /// Whether a job of the machine waits for disk space.
    pub(crate) fn waits_for_room(&self) -> bool {
        self.state.waits_for_room
    }

    /// Whether the machine has no memory for further commands. One that is being replaced does not apply them.
    pub(crate) fn refuses_commands(&self) -> bool {
        self.state.overflow >= Overflow::RefuseCommands
            && matches!(self.place, Place::Here(_) | Place::Working { .. })
    }

    /// Whether reads wait for the machine.
    pub(crate) fn has_reads(&self) -> bool {
        !self.context.reads.is_empty()
    }

    /// Whether the flusher is restoring the machine, or it is under repair.
    pub(crate) fn is_restoring(&self) -> bool {
        self.refuses_reads || matches!(self.place, Place::Restoring)
    }

    /// Whether entries are being applied on the runtime's thread, which normally takes microseconds.
    pub(crate) fn applies_inline(&self) -> bool {
        matches!(self.place, Place::Working { applies: true }) && self.placement == Placement::Inline
    }

    /// Completes when inline work has taken so long that another thread drives the runtime.
    pub(crate) fn taken_over(&self) -> impl Future<Output = ()> + use<'_, S> {
        self.executor.taken_over()
    }

    /// Whether everything up to `upto` is flushed, or the machine has no job that would flush it.
    pub(crate) fn is_flushed(&self, upto: Index) -> bool {
        match self.place {
            Place::Here(_) => self.state.durable >= upto || self.out_of_jobs,
            Place::Stopped(_) => true,
            Place::Working { .. } | Place::Restoring => false,
        }
    }

    /// Whether a command behind `ahead` entries would probably not be applied within `timeout`.
    pub(crate) fn is_overloaded(&self, now: Nanos, ahead: u64, timeout: Nanos) -> bool {
        nanos(self.pace.delay(ahead)) > timeout / 2 || self.pace.stalled_for(now) > timeout
    }

    /// Queues an operation of the node.
    pub(crate) fn carry_out(&mut self, op: MachineOp, replies: &mut Replies<S>) {
        if let MachineOp::Apply(entries) = &op {
            replies.delayed(entries);
        }
        self.ops.push_back(op);
    }

    /// Queues reads. Those that still wait at `until` fail.
    pub(crate) fn read(&mut self, reads: Vec<ReadFn<S>>, until: Nanos) {
        if self.refuses_reads {
            return reads
                .into_iter()
                .for_each(|read| read(Err(ReadError(Reason::Busy))));
        }
        self.context.reads.push(reads, until);
    }

    /// Carries out an operation on an outgoing snapshot.
    pub(crate) fn snapshot(&mut self, op: SnapshotOp, events: &mut Vec<Event>) {
        match op {
            SnapshotOp::Open { stream } => self
                .opens
                .extend(self.snapshots.admit(stream).then_some((stream, false))),
            SnapshotOp::Read { stream, max } => self.snapshots.read(stream, max, events),
            SnapshotOp::Close { stream } => self.snapshots.close(stream),
        }
    }

    /// The host allows an outgoing snapshot that had to wait.
    pub(crate) fn permitted(&mut self, stream: StreamId, permit: OwnedSemaphorePermit) {
        self.opens.extend(
            self.snapshots
                .permitted(stream, permit)
                .then_some((stream, false)),
        );
    }

    /// The node stops. From now on every job makes everything durable.
    pub(crate) fn make_urgent(&mut self) {
        (self.stopping, self.out_of_jobs, self.poll_at) = (true, false, 0);
    }

    /// Makes everything durable that is applied now, and then answers.
    pub(crate) fn checkpoint(&mut self, reply: Option<CheckpointReply>) {
        (self.checkpoint_upto, self.poll_at) = (self.checkpoint_upto.max(self.state.applied), 0);
        self.checkpoints
            .extend(reply.map(|reply| (self.state.applied, reply)));
        if matches!(self.place, Place::Stopped(_)) {
            self.settle_checkpoints(true);
        }
    }

    /// Makes jobs urgent until this entry is durable, or the machine has nothing left to save.
    pub(crate) fn save_through(&mut self, upto: Index) {
        if self.state.durable < upto && matches!(self.place, Place::Here(_) | Place::Working { .. }) {
            (self.checkpoint_upto, self.poll_at) = (self.checkpoint_upto.max(upto), 0);
        }
    }

    /// Whether a requested checkpoint is unfinished, and the machine can still finish it.
    pub(crate) fn is_saving(&self) -> bool {
        self.state.durable < self.checkpoint_upto && !self.state.waits_for_room
    }

    /// Answers the callers whose checkpoint is durable, or all if there will be no further one.
    fn settle_checkpoints(&mut self, is_final: bool) {
        let durable = self.state.durable;
        for (upto, reply) in self
            .checkpoints
            .extract_if(.., |(upto, _)| is_final || *upto <= durable)
        {
            let _ = reply.send(
                (upto <= durable)
                    .then_some(durable)
                    .ok_or(CheckpointError::NotDurable(durable)),
            );
        }
        if is_final {
            self.checkpoint_upto = Index::ZERO;
        }
    }

    /// Frees the room that a burst of entries has left.
    pub(crate) fn shrink(&mut self) {
        self.ops.shrink_to_fit();
        if let Place::Here(slice) = &mut self.place {
            slice.input.ops.shrink_to_fit();
            slice.input.entries.shrink_to_fit();
            slice.output.answers.shrink_to_fit();
        }
    }

    /// Sets how much disk space the log has. If it is low, the machine makes everything durable, so that the
    /// log can drop its entries.
    pub(crate) fn set_log_space(&mut self, space: Space) {
        (self.log_space, self.poll_at) = (space, 0);
    }

    /// The flusher has finished a job.
    pub(crate) fn job_done(&mut self) {
        (self.job_began, self.poll_at) = (None, 0);
    }

    /// Hands the machine to the flusher if its next operation is a restore.
    pub(crate) fn begin_restore(&mut self, disposal: impl FnOnce() -> Disposal) {
        let Place::Here(slice) = &mut self.place else {
            return;
        };
        slice.input.ops.append(&mut self.ops);
        let Some(MachineOp::Restore(meta)) =
            slice.input.ops.front().filter(|_| slice.input.entries.is_empty())
        else {
            return;
        };
        let at = meta.last;
        tracing::info!(upto = %at, "restoring a snapshot");
        self.ops.extend(slice.input.ops.drain(..).skip(1));
        if let Place::Here(slice) = std::mem::replace(&mut self.place, Place::Restoring) {
            let machine = slice.machine;
            self.state.waits_for_room = false;
            self.flusher.put(FlushOp::Replace {
                machine,
                at,
                disposal: disposal(),
                repair: None,
            });
        }
    }

    /// The flusher has restored the machine.
    pub(crate) fn restored(&mut self, machine: Box<S>, at: LogId) {
        tracing::info!(upto = %at, "restored the snapshot");
        self.resume(machine, at);
    }

    fn resume(&mut self, machine: Box<S>, at: LogId) {
        self.shared.log.applied.store(at.index.0, Ordering::Release);
        self.flusher.set_damaged(false);
        let slice = Slice::new(machine, at.index);
        (self.state, self.poll_at) = (slice.output.state, 0);
        self.place = Place::Here(Box::new(slice));
    }

    /// Whether no other thread has the machine.
    pub(crate) fn is_idle(&self) -> bool {
        matches!(self.place, Place::Here(_) | Place::Stopped(_))
    }

    /// Fails the waiting reads and all further ones, or ends that.
    pub(crate) fn refuse_reads(&mut self, refuses: bool) {
        self.refuses_reads = refuses;
        if refuses {
            self.context.reads.expire(Nanos::MAX, Reason::Busy);
        }
    }

    /// The machine has failed or is corrupt, so it must not be flushed, even if it is also outvoted.
    pub(crate) fn mark_damaged(&self) {
        self.flusher.set_damaged(true);
    }

    /// Stops an idle machine that is damaged. Returns the proposals whose entries it will not apply.
    pub(crate) fn stop(&mut self, damage: DamageKind) -> Vec<Token> {
        let (mut ops, mut tokens) = (std::mem::take(&mut self.ops), Vec::new());
        self.place = match std::mem::replace(&mut self.place, Place::Restoring) {
            Place::Here(mut slice) => {
                ops.append(&mut slice.input.ops);
                tokens.append(&mut slice.output.abandoned);
                tokens.extend(slice.input.entries.iter().filter_map(|entry| entry.token));
                self.is_unsaved = damage == DamageKind::Diverged && self.state.durable < self.state.applied;
                Place::Stopped(slice.machine)
            }
            stopped => stopped,
        };
        for op in ops {
            if let MachineOp::Apply(entries) = op {
                tokens.extend(entries.iter().filter_map(|entry| entry.token));
            }
        }
        self.opens.clear();
        (self.check_at, self.is_repaired, self.state.waits_for_room) = (None, false, false);
        self.refuse_reads(true);
        self.settle_checkpoints(true);
        tokens
    }

    /// Opens a view for another member's repair, and computes its digest.
    pub(crate) fn inspect(&mut self, stream: StreamId) {
        self.opens.push((stream, true));
        // If the digest differs, a snapshot may replace the log, and a verdict waits until the state is saved.
        self.checkpoint(None);
    }

    /// The flusher also gets an outvoted machine that it has yet to save.
    pub(crate) fn save_ledger(&mut self, ledger: Ledger) {
        // A ledger without damage ends the previous repair, and may come in the same turn.
        let machine = (self.is_unsaved && ledger.damage().is_some()).then(|| self.take_stopped());
        self.flusher.put(FlushOp::Ledger(ledger, machine));
    }

    /// Adds damage to the ledger of a node that ends, and so can wait neither for the machine nor for disk space.
    pub(crate) fn save_last_damage(&mut self, damage: Damage) {
        if self.is_idle() {
            self.stop(damage.kind());
        }
        let machine = self.is_idle().then(|| self.take_stopped());
        self.flusher.put(FlushOp::LastDamage(damage, machine));
    }

    /// The flusher returns the outvoted machine.
    pub(crate) fn outvoted_saved(&mut self, machine: Box<S>, is_saved: bool) {
        self.state.waits_for_room = !is_saved && machine.waits_for_room();
        (self.place, self.is_unsaved) = (Place::Stopped(machine), !is_saved);
    }

    fn take_stopped(&mut self) -> Box<S> {
        match std::mem::replace(&mut self.place, Place::Restoring) {
            Place::Stopped(machine) => machine,
            _ => panic!("the machine is not stopped"),
        }
    }

    /// Hands the stopped machine to the flusher.
    pub(crate) fn rebuild(&mut self, at: LogId, level: u32, expected: u64, disposal: Disposal) {
        assert!(
            !self.is_unsaved,
            "an outvoted state is saved before it is replaced"
        );
        let machine = self.take_stopped();
        self.flusher.put(FlushOp::Replace {
            machine,
            at,
            disposal,
            repair: Some(Rebuild { level, expected }),
        });
    }

    /// The flusher returns the machine: with a verified state up to this entry, or still damaged.
    pub(crate) fn rebuilt(&mut self, machine: Box<S>, verified: Option<LogId>) {
        match verified {
            Some(at) => self.resume(machine, at),
            None => self.place = Place::Stopped(machine),
        }
    }

    pub(crate) fn retire_damaged_copy(&self, disposal: Disposal, was_missing: bool) {
        self.flusher.put(FlushOp::Retire {
            disposal,
            was_missing,
        });
    }

    pub(crate) fn delete_damaged_copy(&mut self) {
        (self.is_repaired, self.poll_at) = (true, 0);
    }

    /// Begins a slice if the machine is here and has something to do.
    pub(crate) fn begin_slice(&mut self, now: Nanos) {
        let Place::Here(slice) = &mut self.place else {
            return;
        };
        slice.input.ops.append(&mut self.ops);
        // Only a job ends an overflow, and polling would repeat that job on the full disk without a pause.
        let applies = slice.input.has_ops() && self.state.overflow != Overflow::StopApplying;
        if applies {
            let delay = if self.state.backlog { BACKLOG_POLL } else { 0 };
            self.poll_at = self.poll_at.min(now + delay);
        }
        let checks_state = self.check_at.take_if(|at| *at <= now).is_some();
        if now < self.poll_at && !checks_state && self.opens.is_empty() && self.context.reads.is_empty() {
            return;
        }
        let Place::Here(mut slice) = std::mem::replace(&mut self.place, Place::Working { applies }) else {
            unreachable!("the machine is here");
        };
        slice.input.opens.append(&mut self.opens);
        slice.input.job_runs = self.job_began.is_some();
        slice.input.is_urgent = self.stopping || self.state.durable < self.checkpoint_upto;
        slice.input.checks_state = checks_state;
        slice.input.log_space = self.log_space;
        slice.input.wants_job = now >= self.poll_at;
        if slice.input.wants_job {
            slice.input.is_repaired = std::mem::take(&mut self.is_repaired);
            self.poll_at = if self.state.needs_polling {
                now + JOB_POLL
            } else {
                Nanos::MAX
            };
        }
        let (context, shared, guard) = (self.context.clone(), self.shared.clone(), self.guard.clone());
        // The fields of a tuple are dropped in order, also if the work never runs.
        let held = (slice, guard);
        let work = move || {
            let (mut slice, guard) = { held };
            let done = match catch_panic(|| slice.run(&context)) {
                Ok(()) => Done::Slice(slice),
                Err(fatal) => {
                    drop(slice);
                    Done::Report(Report::Failed(fatal))
                }
            };
            (done, guard)
        };
        let done = move |(done, _guard)| shared.inbox.done(done);
        if self.is_pooled {
            self.executor.run_pooled(self.placement, work, done);
        } else {
            self.executor.run(self.placement, work, done);
        }
    }

    /// A slice has ended. Its results for the node go to `events`. Returns the hashes that it has computed.
    pub(crate) fn slice_done(
        &mut self,
        now: Nanos,
        mut slice: Box<Slice<S>>,
        replies: &mut Replies<S>,
        events: &mut Vec<Event>,
    ) -> Vec<Sample> {
        let output = &mut slice.output;
        let before = std::mem::replace(&mut self.state, output.state);
        for (token, answer) in output.answers.drain(..) {
            replies.applied(token, answer);
        }
        for (stream, opened) in output.opened.drain(..) {
            events.push(self.snapshots.opened(stream, opened));
        }
        if self.state.applied > before.applied {
            self.shared.metrics.applied.add(output.applied.0);
            events.push(Event::Applied(self.state.applied));
        }
        if self.state.durable > before.durable {
            events.push(Event::MachineDurable(self.state.durable));
        }
        if slice.input.wants_job {
            // A request that arrived during the slice has not been put to the machine yet.
            let was_asked = slice.input.is_urgent && !slice.input.job_runs && self.poll_at > 0;
            self.out_of_jobs = was_asked && output.job.is_none();
            self.settle_checkpoints(self.out_of_jobs);
        }
        if self.state.needs_polling {
            self.poll_at = self.poll_at.min(now + JOB_POLL);
        }
        if self.check_at.is_none() && slice.sampler.needs_check(self.state.applied) {
            self.check_at = Some(now + nanos(state_check::INTERVAL));
        }
        if let Some(job) = output.job.take() {
            self.job_began = Some(self.state.applied);
            self.flusher.put(FlushOp::Job(job));
        }
        self.pace.applied(now, output.applied);
        self.placement = if output.took > MAX_INLINE {
            Placement::Parallel
        } else {
            Placement::Inline
        };
        let samples = std::mem::take(&mut slice.sampler.samples);
        self.place = Place::Here(slice);
        samples
    }

    /// Ends a turn. Returns how slow applying is, once for each run of entries that has delayed others for
    /// too long.
    pub(crate) fn end_turn(&mut self, now: Nanos) -> Option<Lag> {
        let behind = match self.place {
            Place::Working { applies } => applies || !self.ops.is_empty(),
            Place::Here(_) | Place::Restoring | Place::Stopped(_) => false,
        };
        self.pace.end_turn(now, behind)
    }

    /// When the driver must take its next turn.
    pub(crate) fn next_deadline(&self) -> Option<Nanos> {
        let poll = self.poll_at.min(self.check_at.unwrap_or(Nanos::MAX));
        let poll = Some(poll).filter(|at| matches!(self.place, Place::Here(_)) && *at < Nanos::MAX);
        let deadlines = [
            poll,
            self.context.reads.next_deadline(),
            self.pace.next_deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Refuses the reads whose deadline has passed.
    pub(crate) fn expire(&mut self, now: Nanos) {
        self.context.reads.expire(now, Reason::Timeout);
    }
}

impl<S: StateMachine> Drop for MachineHost<S> {
    /// A slice that is stuck keeps the queue alive, so its reads must be answered here.
    fn drop(&mut self) {
        self.context.reads.expire(Nanos::MAX, Reason::Stopped);
    }
}
