//! The disk thread owns the log and the staging file. It takes everything queued, writes all batches with one
//! sync, and wakes the driver once. When idle it maintains the log. After a failed write it never touches the
//! log again.
//!
//! On a fast disk, waking this thread and then the driver costs more than a small write. So while the thread is
//! idle and syncs are quick, the executor does such writes inline.

mod groups;
mod repair;
#[cfg(test)]
mod tests;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use quorate_base::{Backoff, GroupId, Index};
use quorate_dir::lock::DirLock;
use quorate_node::event::{Event, LogOp, StageOp};
use quorate_wal::{GroupOp, Record, Wal};
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use crate::error::{Fatal, LogReadError};
use crate::host::executor::{Placement, Spawner};
use crate::host::staging::Staging;
use crate::host::work::{Loan, Report, Reports, Work, WorkQueue, catch_panic, spawn_thread};
use crate::metrics::Metrics;
use crate::status::Space;
use groups::{Backlog, Client, Gathered, GroupWork};
pub(crate) use groups::{GroupLog, HostLog};
use repair::{Published, Read, Repairs, Scrub};

/// The pauses before a full disk is tried again. They grow, because each attempt may write a whole segment.
const RETRY: Backoff<Duration> = Backoff::new(Duration::from_secs(1), Duration::from_secs(4));
/// If a full disk has less than this reserved for the log, the node refuses proposals.
const LAST_RESERVE: u64 = 8 << 20;
/// With less than this reserved, the thread makes the next segment without waiting until it is idle.
const LOW_RESERVE: u64 = 12 << 20;
/// A write is quick if it takes less than this with its sync. Reads wait that long for an inline write.
const QUICK_WRITE: Duration = Duration::from_millis(1);
/// After a slow write, this many must be quick before the next one is done inline.
const PROBATION: u32 = 8;
/// The most records and bytes of an inline write. Larger batches show a load under which the runtime has other
/// work to do meanwhile.
const MAX_INLINE: (usize, usize) = (4, 32 << 10);

/// An operation for the disk thread.
pub(crate) enum DiskOp {
    Log(LogOp),
    Stage(StageOp),
    /// Whether the log must leave the free space to the state machine.
    LeaveRoom(bool),
    Fetch(Fetch),
    Scrub(Scrub),
    /// For a group other than 0.
    Group(Arc<Client>, GroupWork),
    /// Changes the log of such a group that has no driver, and answers when that is durable.
    Change(Vec<GroupOp>, oneshot::Sender<()>),
    /// Reads the whole log of such a group.
    Load(GroupId, oneshot::Sender<Box<quorate_node::Boot>>),
    /// The replicas have started, and missed the requests to compact so far.
    RepeatCompactionRequests,
    /// Only wakes the thread, since an inline write has left it something to maintain.
    Wake,
}

/// A read of applied entries for a [`LogReader`](crate::LogReader).
pub(crate) struct Fetch {
    first: Index,
    last: Index,
    max_bytes: usize,
    reply: oneshot::Sender<Result<Vec<Bytes>, LogReadError>>,
}

/// The readers' end of the queue. It does not keep the queue alive, so reads fail once the thread has ended.
pub(crate) struct LogSource {
    queue: Weak<WorkQueue<DiskOp>>,
    /// `None` for group 0.
    client: Option<Weak<Client>>,
    repairs: Arc<Published>,
}

impl LogSource {
    /// Reads the bodies of entries.
    pub(crate) async fn read(
        &self,
        first: Index,
        last: Index,
        max_bytes: usize,
    ) -> Result<Vec<Bytes>, LogReadError> {
        let (reply, answer) = oneshot::channel();
        let fetch = Fetch {
            first,
            last,
            max_bytes,
            reply,
        };
        let op = match &self.client {
            None => DiskOp::Fetch(fetch),
            Some(client) => DiskOp::Group(
                client.upgrade().ok_or(LogReadError::Stopped)?,
                GroupWork::Fetch(fetch),
            ),
        };
        self.queue.upgrade().ok_or(LogReadError::Stopped)?.put([op]);
        answer.await.unwrap_or(Err(LogReadError::Stopped))
    }
}

/// The driver's end of the queue. After it is dropped, the thread finishes what is queued and ends.
pub(crate) struct DiskThread {
    queue: Arc<WorkQueue<DiskOp>>,
    log: Arc<SharedLog>,
    executor: Spawner,
}

/// The log, for the disk thread and for inline writes.
struct SharedLog {
    /// `None` after a failure, and when the thread has ended.
    worker: Mutex<Option<Worker>>,
    /// How many quick writes are still needed before one is done inline.
    probation: Arc<AtomicU32>,
    reports: Reports,
    /// Counts up before and after each use of the worker.
    phase: AtomicU64,
    /// Signalled when a group other than 0 has queued an operation without waking the thread.
    submitted: Notify,
    /// The bytes of those groups' entries that are not written yet.
    backlog: Arc<AtomicUsize>,
    /// The number of writes that had entries of theirs.
    group_writes: AtomicU64,
    /// The size of the log as of the last such write or maintenance.
    size: AtomicU64,
    repairs: Arc<Published>,
    span: tracing::Span,
}

impl SharedLog {
    fn lock(&self) -> MutexGuard<'_, Option<Worker>> {
        // Panics are caught inside the lock.
        self.worker.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Calls `work`, unless the log has failed. A failure is reported and closes the log.
    fn with<T>(&self, work: impl FnOnce(&mut Worker) -> Result<T, Fatal>) -> Option<T> {
        let mut guard = self.lock();
        let worker = guard.as_mut()?;
        self.phase.fetch_add(1, Relaxed);
        let result = catch_panic(|| work(worker));
        self.phase.fetch_add(1, Relaxed);
        let fatal = match result {
            Ok(result) => return Some(result),
            Err(fatal) => fatal,
        };
        *guard = None;
        (self.reports)(Report::Failed(fatal));
        None
    }

    /// The body of the disk thread.
    async fn run(&self, queue: &WorkQueue<DiskOp>) -> Option<()> {
        let mut maintenance_delay = self.with(|worker| Ok(worker.maintenance_delay()))?;
        loop {
            let ops = match queue.wait(maintenance_delay).await {
                Work::Items(ops) => ops,
                Work::Idle => Vec::new(),
                Work::Closed => return Some(()),
            };
            maintenance_delay = self.with(|worker| worker.turn(ops, self))?;
        }
    }

    /// Does the queued work in place of the thread, and returns the events to report.
    fn run_inline(&self, loan: &Loan<DiskOp>, queue: &WorkQueue<DiskOp>) -> Vec<Event> {
        let _span = self.span.enter();
        let written = self.with(|worker| {
            let (events, fetches) = worker.carry_out(loan.take())?;
            worker.finish_groups(self)?;
            let wake = worker.maintenance_delay().is_some()
                || worker.space() != worker.space
                || worker.wal.is_repairing();
            queue.put(
                fetches
                    .into_iter()
                    .map(DiskOp::Fetch)
                    .chain(wake.then_some(DiskOp::Wake)),
            );
            Ok(events)
        });
        written.unwrap_or_default()
    }
}

impl DiskThread {
    /// Starts the thread. It holds `lock` until it ends. The receiver then resolves.
    pub(crate) fn spawn(
        wal: Wal,
        staging: Staging,
        lock: Option<Arc<DirLock>>,
        metrics: Arc<Metrics>,
        reports: Reports,
        executor: Spawner,
    ) -> std::io::Result<(DiskThread, oneshot::Receiver<()>)> {
        let queue = Arc::new(WorkQueue::new());
        let (ended, gone) = oneshot::channel::<()>();
        let probation = Arc::new(AtomicU32::new(PROBATION));
        let repairs = Arc::new(Published::default());
        let mut worker = Worker {
            wal,
            staging,
            metrics,
            space: Space::Ok,
            retry: RETRY,
            maintained: Instant::now(),
            probation: probation.clone(),
            reports: reports.clone(),
            gathered: Gathered::default(),
            backlog: Backlog::default(),
            repairs: Repairs::new(repairs.clone()),
        };
        worker.publish_repair();
        let log = Arc::new(SharedLog {
            size: AtomicU64::new(worker.wal.size()),
            worker: Mutex::new(Some(worker)),
            probation,
            reports,
            phase: AtomicU64::new(0),
            submitted: Notify::new(),
            backlog: Arc::default(),
            group_writes: AtomicU64::new(0),
            repairs,
            span: tracing::Span::current(),
        });
        let (own_log, own_queue) = (log.clone(), queue.clone());
        spawn_thread("quorate-disk", async move {
            own_log.run(&own_queue).await;
            drop(own_log.lock().take());
            drop(lock);
            drop(ended);
        })?;
        Ok((DiskThread { queue, log, executor }, gone))
    }

    /// Queues the node's operations on the log. Small writes may be done inline.
    pub(crate) fn write(&self, ops: Vec<LogOp>) {
        // Other groups' operations would join an inline write, and may be large.
        let is_alone = self.log.group_writes.load(Relaxed) == 0;
        let is_quick = is_alone && self.log.probation.load(Relaxed) == 0 && is_small(&ops);
        let ops = ops.into_iter().map(DiskOp::Log);
        if !is_quick {
            return self.queue.put(ops);
        }
        let Some(loan) = self.queue.put_or_lend(ops) else {
            return;
        };
        let (log, queue, reports) = (self.log.clone(), self.queue.clone(), self.log.reports.clone());
        let work = move || (log.run_inline(&loan, &queue), loan);
        // The loan ends after the report, so that the thread cannot report a later write first.
        self.executor
            .run(Placement::Inline, work, move |(events, _loan)| {
                reports(Report::Events(events));
            });
    }

    pub(crate) fn source(&self) -> LogSource {
        LogSource {
            queue: Arc::downgrade(&self.queue),
            client: None,
            repairs: self.log.repairs.clone(),
        }
    }

    /// Queues the operations, in order.
    pub(crate) fn put(&self, ops: impl IntoIterator<Item = DiskOp>) {
        self.queue.put(ops);
    }
}

impl Drop for DiskThread {
    fn drop(&mut self) {
        self.queue.close();
    }
}

/// Whether these operations are one write that may be done inline.
fn is_small(ops: &[LogOp]) -> bool {
    let [op @ LogOp::Write { records, .. }] = ops else {
        return false;
    };
    records.len() <= MAX_INLINE.0 && entry_bytes(op) <= MAX_INLINE.1
}

/// The bytes of the entries that an operation writes.
fn entry_bytes(op: &LogOp) -> usize {
    let LogOp::Write { records, .. } = op else {
        return 0;
    };
    let bytes = records.iter().map(|record| match record {
        Record::Entry { body, .. } => body.len(),
        _ => 0,
    });
    bytes.sum()
}

struct Worker {
    wal: Wal,
    staging: Staging,
    metrics: Arc<Metrics>,
    space: Space,
    /// The pause before the next attempt on a full disk.
    retry: Backoff<Duration>,
    /// When the log was last maintained.
    maintained: Instant,
    probation: Arc<AtomicU32>,
    reports: Reports,
    gathered: Gathered,
    backlog: Backlog,
    repairs: Repairs,
}

impl Worker {
    /// Carries out `ops`, or maintains the log if there are none. Returns how long to wait for more.
    fn turn(&mut self, ops: Vec<DiskOp>, shared: &SharedLog) -> Result<Option<Duration>, Fatal> {
        let idle = ops.is_empty() && !self.backlog.has_reads();
        let (mut events, fetches) = self.carry_out(ops)?;
        // If this batch exhausts the reserve, the node hears of that before the batch is acknowledged. Inline writes
        // and those of other groups are acknowledged at once.
        let became_exhausted = self.space != Space::Out && self.space() == Space::Out;
        if !became_exhausted {
            self.report(&mut events);
        }
        // These come after the report, so that they do not delay this batch's acknowledgements.
        let written = self.gathered_bytes();
        self.finish_groups(shared)?;
        fetches
            .into_iter()
            .try_for_each(|fetch| self.read_or_wait(Read::Fetch(fetch), &mut events))?;
        self.clean(written)?;
        if idle || self.maintenance_is_due(self.maintained) {
            self.maintain()?;
            // Under load one step a round would come too late: without a spare segment a full disk ends the
            // process.
            while self.wal.reserved() < LAST_RESERVE && self.wal.needs_maintenance() && !self.wal.is_stuck() {
                self.maintain()?;
            }
            self.maintained = Instant::now();
        }
        if self.wal.is_repairing() {
            self.continue_repair(&mut events)?;
        }
        if idle || written > 0 {
            shared.size.store(self.wal.size(), Relaxed);
        }
        self.notice_space();
        self.report(&mut events);
        Ok(self.maintenance_delay())
    }

    fn report(&self, events: &mut Vec<Event>) {
        if !events.is_empty() {
            (self.reports)(Report::Events(std::mem::take(events)));
        }
    }

    /// Whether the log needs maintenance although there is work, since its reserved space runs out. On a full
    /// disk that is so after each pause: otherwise a busy thread would not notice that there is space again.
    fn maintenance_is_due(&self, maintained: Instant) -> bool {
        match self.wal.is_stuck() {
            true => maintained.elapsed() >= self.retry.peek(),
            false => self.wal.needs_maintenance() && self.wal.reserved() < LOW_RESERVE,
        }
    }

    /// How long to wait for work before maintaining the log. `None`: the log needs no maintenance.
    fn maintenance_delay(&self) -> Option<Duration> {
        match (self.wal.needs_maintenance(), self.wal.is_stuck()) {
            _ if self.backlog.has_reads() => Some(Duration::ZERO),
            (false, _) => None,
            (true, false) => Some(Duration::ZERO),
            (true, true) => Some(self.retry.peek()),
        }
    }

    /// Returns the events to report, and the fetches, which are left to the caller.
    fn carry_out(&mut self, ops: Vec<DiskOp>) -> Result<(Vec<Event>, Vec<Fetch>), Fatal> {
        let mut events = Vec::new();
        let mut batches: Vec<Vec<Record>> = Vec::new();
        let mut last = None;
        let mut reads = Vec::new();
        let mut fetches = Vec::new();
        for op in ops {
            match op {
                DiskOp::Log(LogOp::Write { id, records }) => {
                    batches.push(records);
                    last = Some(id);
                }
                // Reads come after all writes, so that these need only one sync. The entries were durable
                // when the node requested them. The node knows which of them a later write replaces, and
                // checks what it gets.
                DiskOp::Log(LogOp::Read {
                    id,
                    first,
                    last,
                    max_bytes,
                }) => {
                    reads.push(Read::Node {
                        id,
                        first,
                        last,
                        max_bytes,
                    });
                }
                DiskOp::Fetch(fetch) => fetches.push(fetch),
                DiskOp::Scrub(scrub) => self.scrub(scrub),
                DiskOp::Group(client, work) => self.gathered.add(client, work),
                DiskOp::Change(ops, done) => self.gathered.change(ops, done),
                DiskOp::Load(group, reply) => self.gathered.loads.push((group, reply)),
                DiskOp::RepeatCompactionRequests => self.wal.repeat_compaction_requests(),
                DiskOp::Wake => {}
                DiskOp::LeaveRoom(leave) => {
                    let left = self.wal.leave_room(leave);
                    left.map_err(|error| Fatal::Log(error.to_string()))?;
                }
                DiskOp::Stage(op) => {
                    self.write(&mut batches, last.take(), &mut events)?;
                    // This may take long, so acknowledgements go first, unless `turn` has to hold them back.
                    if self.space() != Space::Out {
                        self.report(&mut events);
                    }
                    events.extend(self.staging.carry_out(op).map_err(Fatal::Stage)?);
                }
            }
        }
        self.write(&mut batches, last.take(), &mut events)?;
        for read in reads {
            self.read_or_wait(read, &mut events)?;
        }
        Ok((events, fetches))
    }

    fn write(
        &mut self,
        batches: &mut Vec<Vec<Record>>,
        last: Option<u64>,
        events: &mut Vec<Event>,
    ) -> Result<(), Fatal> {
        let mut ops = std::mem::take(&mut self.gathered.ops);
        let count = batches.len() + ops.len();
        if count == 0 {
            return Ok(());
        }
        let began = Instant::now();
        let appended = if ops.is_empty() {
            self.wal.append(batches)
        } else {
            let group = GroupId::ZERO;
            ops.extend(batches.drain(..).map(|records| GroupOp::Write { group, records }));
            self.wal.append_groups(&ops)
        };
        appended.map_err(|error| Fatal::Log(error.to_string()))?;
        let took = began.elapsed();
        let probation = if took < QUICK_WRITE {
            self.probation.load(Relaxed).saturating_sub(1)
        } else {
            PROBATION
        };
        self.probation.store(probation, Relaxed);
        self.metrics.fsync_duration.observe(took);
        self.metrics.log_writes.add(1);
        self.metrics.log_batches.add(count as u64);
        batches.clear();
        events.extend(last.map(Event::Written));
        Ok(())
    }

    fn maintain(&mut self) -> Result<(), Fatal> {
        let space = self.wal.maintain();
        match space.map_err(|error| Fatal::Log(error.to_string()))? {
            quorate_wal::Space::Low => _ = self.retry.advance(),
            quorate_wal::Space::Ok if self.wal.space() == quorate_wal::Space::Ok => self.retry.reset(),
            quorate_wal::Space::Ok => {}
        }
        Ok(())
    }

    fn space(&self) -> Space {
        match self.wal.space() {
            quorate_wal::Space::Ok => Space::Ok,
            quorate_wal::Space::Low if self.wal.reserved() < LAST_RESERVE => Space::Out,
            quorate_wal::Space::Low => Space::Low,
        }
    }

    fn notice_space(&mut self) {
        let space = self.space();
        if space != self.space {
            self.space = space;
            (self.reports)(Report::Space(space));
        }
    }
}
