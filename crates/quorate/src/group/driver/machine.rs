//! Runs the state machine. Entries are applied on the driver's task. The flusher runs the machine's jobs, and
//! has the whole machine while it restores a snapshot. Operations wait in order while the machine is with the
//! flusher, or has used up its share of the turn.

use std::collections::{BTreeMap, VecDeque};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use quorate_base::{Index, SnapshotReader, StateMachine};
use quorate_node::event::{Event, MachineOp, Nanos, SnapshotOp, StreamId, ToApply};

use super::pace::{Lag, Pace};
use super::replies::Replies;
use super::waiting::{MAX_READS, Queue, Waiting};
use crate::error::{Fatal, ReadError, Reason};
use crate::group::handle::Shared;
use crate::group::inbox::{Done, ReadFn};
use crate::group::status::Space;
use crate::host::flusher::{FlushOp, Flusher};
use crate::host::work::{Report, explain_panic, panic_text};

/// An outgoing snapshot. It has no reader while another thread reads a chunk.
struct OpenSnapshot {
    reader: Option<Box<dyn SnapshotReader>>,
    asked: VecDeque<usize>,
}

/// See the module.
pub(crate) struct MachineHost<S: StateMachine> {
    /// `None` while it is being restored.
    machine: Option<Box<S>>,
    /// The rest of a batch of entries that took longer than the machine's share of a turn. It comes before
    /// everything in `waiting`.
    applying: VecDeque<ToApply>,
    waiting: Queue<S>,
    /// Reads for which earlier turns had no time, and until when each may wait.
    reads: VecDeque<(ReadFn<S>, Nanos)>,
    pace: Pace,
    flusher: Flusher<S>,
    job_runs: bool,
    /// The node stops: every job makes everything durable.
    urgent: bool,
    /// The log lacks disk space: until it has some again, every job makes everything durable, too.
    log_space: Space,
    /// The last durable index that was reported to the node.
    durable: Index,
    applied: Index,
    snapshots: BTreeMap<StreamId, OpenSnapshot>,
    shared: Arc<Shared<S>>,
}

impl<S: StateMachine> MachineHost<S> {
    pub(crate) fn new(machine: S, flusher: Flusher<S>, shared: Arc<Shared<S>>, pace: Pace) -> MachineHost<S> {
        MachineHost {
            durable: machine.durable(),
            applied: machine.applied().index,
            machine: Some(Box::new(machine)),
            applying: VecDeque::new(),
            waiting: Queue::new(),
            reads: VecDeque::new(),
            pace,
            flusher,
            job_runs: false,
            urgent: false,
            log_space: Space::Ok,
            snapshots: BTreeMap::new(),
            shared,
        }
    }

    /// The machine, unless it is being restored.
    pub(crate) fn get(&self) -> Option<&S> {
        self.machine.as_deref()
    }

    /// The last index applied.
    pub(crate) fn applied(&self) -> Index {
        self.applied
    }

    /// The last index that would survive a crash.
    pub(crate) fn durable(&self) -> Index {
        self.durable
    }

    /// Carries out one operation. Its results for the node go to `events`.
    pub(crate) fn carry_out(&mut self, op: MachineOp, replies: &mut Replies<S>, events: &mut Vec<Event>) {
        if !self.must_wait() {
            return self.begin(op, replies, events);
        }
        if let MachineOp::Apply(entries) = &op {
            replies.delayed(entries);
        }
        self.waiting.push(Waiting::Op(op));
    }

    fn begin(&mut self, op: MachineOp, replies: &mut Replies<S>, events: &mut Vec<Event>) {
        match op {
            MachineOp::Apply(entries) => {
                self.applying = entries.into();
                self.apply(replies, events);
                replies.delayed(&self.applying);
            }
            MachineOp::Level(level) => self.machine.as_mut().expect("asked before").level(level),
            MachineOp::Restore(meta) => {
                let machine = self.machine.take().expect("asked before");
                for (read, until) in self.reads.drain(..) {
                    self.waiting.push(Waiting::Read(read, until));
                }
                tracing::info!(upto = %meta.last, "restoring a snapshot");
                self.flusher.put(FlushOp::Restore {
                    machine,
                    at: meta.last,
                });
            }
        }
    }

    /// Whether an operation has to wait, for others before it or for the machine.
    fn must_wait(&self) -> bool {
        !self.applying.is_empty()
            || !self.waiting.is_empty()
            || self.pace.entries.is_over()
            || !self.can_apply()
    }

    /// Whether the machine is here and does not hold too much in memory.
    fn can_apply(&self) -> bool {
        let backlog = |machine: &S| self.job_runs && machine.backlog();
        self.machine.as_deref().is_some_and(|machine| !backlog(machine))
    }

    /// Whether entries wait for the job that writes the machine's memory to disk.
    pub(crate) fn waits_for_job(&self) -> bool {
        self.machine.is_some() && !self.can_apply() && !(self.applying.is_empty() && self.waiting.is_empty())
    }

    /// Whether the next turn has entries or reads to continue with at once.
    pub(crate) fn has_work(&self) -> bool {
        self.has_entries() || (self.machine.is_some() && !self.reads.is_empty())
    }

    fn has_entries(&self) -> bool {
        self.can_apply() && !(self.applying.is_empty() && self.waiting.is_empty())
    }

    /// Applies the entries of the current batch, as long as this turn allows.
    fn apply(&mut self, replies: &mut Replies<S>, events: &mut Vec<Event>) {
        let machine = self.machine.as_mut().expect("only called while it is here");
        let mut answers = Vec::new();
        let mut applied = 0;
        self.pace.begin_entries(Instant::now());
        while let Some(entry) = self.applying.pop_front() {
            assert_eq!(
                entry.at.index,
                self.applied.next(),
                "entries are applied in order, each once"
            );
            self.applied = entry.at.index;
            match entry.command {
                Some(command) => {
                    explain_panic(
                        || match entry.token {
                            Some(token) => answers.push((token, machine.apply(entry.at, &command))),
                            None => machine.apply_without_output(entry.at, &command),
                        },
                        |panic| format!("applying entry {}: {panic}", entry.at.index),
                    );
                }
                None => {
                    entry.level.into_iter().for_each(|level| machine.level(level));
                    machine.skip(entry.at);
                }
            }
            applied += 1;
            self.pace.applied(Instant::now());
            if self.pace.entries.is_over() {
                break;
            }
        }
        // This comes before the answers: a caller with an answer may rely on what the machine has published.
        self.shared.log.applied.store(self.applied.0, Ordering::Release);
        machine.batch_applied();
        for (token, output) in answers {
            replies.applied(token, output);
        }
        self.shared.metrics.applied.add(applied);
        events.push(Event::Applied(self.applied));
        self.schedule_job(events);
    }

    /// Reports to the node what became durable, and gives the next job to the flusher.
    pub(crate) fn schedule_job(&mut self, events: &mut Vec<Event>) {
        let Some(machine) = &mut self.machine else { return };
        let durable = machine.durable();
        if durable > self.durable {
            self.durable = durable;
            events.push(Event::MachineDurable(durable));
        }
        let many = self.applied.0.saturating_sub(durable.0) > machine.hurry_after();
        let urgent = self.urgent || self.log_space != Space::Ok || many;
        machine.log_is_out_of_room(self.log_space == Space::Out);
        if !self.job_runs
            && let Some(job) = machine.job(urgent)
        {
            self.job_runs = true;
            self.flusher.put(FlushOp::Job(job));
        }
    }

    /// The flusher has finished a job. Continues with what waited for it.
    pub(crate) fn job_done(&mut self, replies: &mut Replies<S>, events: &mut Vec<Event>) {
        self.job_runs = false;
        self.schedule_job(events);
        self.resume(replies, events);
    }

    /// The flusher has restored the machine. Continues with what waited for it.
    pub(crate) fn restored(
        &mut self,
        mut machine: Box<S>,
        replies: &mut Replies<S>,
        events: &mut Vec<Event>,
    ) {
        // Other threads may read what the machine publishes, and no batch need follow soon.
        machine.batch_applied();
        let at = machine.applied();
        tracing::info!(upto = %at, "restored the snapshot");
        self.applied = at.index;
        self.shared.log.applied.store(at.index.0, Ordering::Release);
        self.machine = Some(machine);
        events.push(Event::Restored(at));
        self.schedule_job(events);
        self.resume(replies, events);
    }

    /// Begins a turn, which gives the machine a new share.
    pub(crate) fn begin_turn(&mut self) {
        self.pace.begin_turn();
    }

    /// Carries out the waiting operations, as far as this turn allows. After a restore among them the rest
    /// keeps waiting.
    pub(crate) fn resume(&mut self, replies: &mut Replies<S>, events: &mut Vec<Event>) {
        if !self.applying.is_empty() && self.can_apply() && !self.pace.entries.is_over() {
            self.apply(replies, events);
        }
        if self.machine.is_none() || self.waiting.is_empty() {
            return;
        }
        for waiting in self.waiting.take() {
            match waiting {
                Waiting::Op(op) if self.must_wait() => self.waiting.push(Waiting::Op(op)),
                Waiting::Op(op) => self.begin(op, replies, events),
                Waiting::Read(read, until) => self.read(read, until),
                Waiting::Open(stream) => self.open_snapshot(stream, events),
            }
        }
    }

    /// The expected time to apply this many entries. Zero unless applying is known to be slow.
    pub(crate) fn delay(&self, entries: u64) -> Duration {
        self.pace.delay(Instant::now(), entries)
    }

    /// Ends a turn. Returns how slow applying is, once for each run of entries that has delayed others for
    /// too long.
    pub(crate) fn end_turn(&mut self) -> Option<Lag> {
        let behind = self.has_entries();
        self.pace.end_turn(Instant::now(), behind)
    }

    /// Runs a read. It waits if this turn has no time left, or while the machine is being restored. If it
    /// still waits at `until`, it fails.
    pub(crate) fn read(&mut self, read: ReadFn<S>, until: Nanos) {
        if self.machine.is_none() {
            self.waiting.push(Waiting::Read(read, until));
        } else if self.reads.len() >= MAX_READS {
            read(Err(ReadError(Reason::Busy)));
        } else if self.pace.reads.is_over() || !self.reads.is_empty() {
            self.reads.push_back((read, until));
        } else {
            self.run_read(read);
        }
    }

    fn run_read(&mut self, read: ReadFn<S>) {
        let machine = self.machine.as_ref().expect("only called while it is here");
        self.pace.begin_reads(Instant::now());
        read(Ok(machine));
        self.pace.read_done(Instant::now());
    }

    /// Runs the reads for which earlier turns had no time.
    pub(crate) fn resume_reads(&mut self, now: Nanos) {
        while self.machine.is_some()
            && !self.pace.reads.is_over()
            && let Some((read, until)) = self.reads.pop_front()
        {
            match now < until {
                true => self.run_read(read),
                false => read(Err(ReadError(Reason::Timeout))),
            }
        }
    }

    /// Whether the flusher is restoring the machine.
    pub(crate) fn is_restoring(&self) -> bool {
        self.machine.is_none()
    }

    /// When to [`expire`](MachineHost::expire).
    pub(crate) fn next_deadline(&self) -> Option<Nanos> {
        self.waiting.next_deadline()
    }

    /// Refuses the reads whose deadline has passed.
    pub(crate) fn expire(&mut self, now: Nanos) {
        self.waiting.expire(now);
    }

    /// The node stops. From now on every job makes everything durable.
    pub(crate) fn make_urgent(&mut self, events: &mut Vec<Event>) {
        self.urgent = true;
        self.schedule_job(events);
    }

    /// Sets how much disk space the log has. If it is low, the machine makes everything durable, so that the
    /// log can drop its entries.
    pub(crate) fn set_log_space(&mut self, space: Space, events: &mut Vec<Event>) {
        self.log_space = space;
        self.schedule_job(events);
    }

    /// Whether a job of the machine waits for disk space.
    pub(crate) fn waits_for_room(&self) -> bool {
        self.machine
            .as_ref()
            .is_some_and(|machine| machine.waits_for_room())
    }

    /// Whether everything up to `upto` is flushed, or the machine has no job that would flush it.
    pub(crate) fn is_flushed(&self, upto: Index) -> bool {
        self.machine.is_some() && (self.durable >= upto || !self.job_runs)
    }

    /// Carries out an operation on an outgoing snapshot.
    pub(crate) fn snapshot(&mut self, op: SnapshotOp, events: &mut Vec<Event>) {
        match op {
            SnapshotOp::Open { stream } if self.machine.is_none() => {
                self.waiting.push(Waiting::Open(stream));
            }
            SnapshotOp::Open { stream } => self.open_snapshot(stream, events),
            SnapshotOp::Read { stream, max } => match self.snapshots.get_mut(&stream) {
                Some(snapshot) => {
                    snapshot.asked.push_back(max);
                    self.read_snapshot(stream);
                }
                None => events.push(Event::SnapshotChunk { stream, chunk: None }),
            },
            SnapshotOp::Close { stream } => drop(self.snapshots.remove(&stream)),
        }
    }

    fn open_snapshot(&mut self, stream: StreamId, events: &mut Vec<Event>) {
        let Some(machine) = &self.machine else {
            self.waiting.push(Waiting::Open(stream));
            return;
        };
        let at = match machine.snapshot() {
            Ok(reader) => {
                self.snapshots.insert(
                    stream,
                    OpenSnapshot {
                        reader: Some(reader),
                        asked: VecDeque::new(),
                    },
                );
                Some(machine.applied())
            }
            Err(error) => {
                tracing::error!(%error, "cannot take a snapshot of the state machine");
                None
            }
        };
        events.push(Event::SnapshotOpened { stream, at });
    }

    /// Reads the next requested chunk on a blocking thread, if the reader is here.
    fn read_snapshot(&mut self, stream: StreamId) {
        let Some(snapshot) = self.snapshots.get_mut(&stream) else {
            return;
        };
        if snapshot.reader.is_none() || snapshot.asked.is_empty() {
            return;
        }
        let (Some(mut reader), Some(max)) = (snapshot.reader.take(), snapshot.asked.pop_front()) else {
            return;
        };
        let shared = self.shared.clone();
        tokio::task::spawn_blocking(move || {
            let read = std::panic::catch_unwind(AssertUnwindSafe(|| reader.read_chunk(max)));
            shared.inbox.done(match read {
                Ok(chunk) => Done::Chunk {
                    stream,
                    reader,
                    chunk,
                },
                Err(panic) => Done::Report(Report::Failed(Fatal::Panic(panic_text(&*panic)))),
            });
        });
    }

    /// A blocking thread has read a chunk.
    pub(crate) fn chunk_read(
        &mut self,
        stream: StreamId,
        reader: Box<dyn SnapshotReader>,
        chunk: std::io::Result<bytes::Bytes>,
        events: &mut Vec<Event>,
    ) {
        // The snapshot was closed meanwhile, and nobody needs the chunk.
        let Some(snapshot) = self.snapshots.get_mut(&stream) else {
            return;
        };
        snapshot.reader = Some(reader);
        if let Err(error) = &chunk {
            tracing::error!(%error, "cannot read a snapshot of the state machine");
        }
        events.push(Event::SnapshotChunk {
            stream,
            chunk: chunk.ok(),
        });
        self.read_snapshot(stream);
    }
}
