//! The disk thread owns the log and the staging file. It takes everything queued, writes all batches with one
//! sync, and wakes the driver once. When idle it maintains the log. After a failed write it never touches the
//! log again.

use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_base::{Disk, Index};
use quorate_node::event::{Event, LogOp, StageOp};
use quorate_wal::{ReadError, Record, Wal};
use tokio::sync::oneshot;

use crate::data_dir::lock::DirLock;
use crate::error::Fatal;
use crate::group::log_reader::LogReadError;
use crate::group::status::Space;
use crate::host::staging::Staging;
use crate::host::work::{Report, Reports, Work, WorkQueue, panic_text};
use crate::metrics::Metrics;

/// The first and the longest pause before a full disk is tried again. Each attempt may write a whole segment,
/// so the pauses grow.
const FIRST_RETRY: Duration = Duration::from_secs(1);
const LAST_RETRY: Duration = Duration::from_secs(4);
/// If a full disk has less than this reserved for the log, the node refuses proposals.
const LAST_RESERVE: u64 = 8 << 20;
/// With less than this reserved, the thread makes the next segment without waiting until it is idle.
const LOW_RESERVE: u64 = 12 << 20;

/// An operation for the disk thread.
pub(crate) enum DiskOp {
    Log(LogOp),
    Stage(StageOp),
    /// Whether the log must leave the free space to the state machine.
    LeaveRoom(bool),
    Fetch(Fetch),
}

/// A read of applied entries for a [`LogReader`](crate::LogReader).
pub(crate) struct Fetch {
    first: Index,
    last: Index,
    max_bytes: usize,
    reply: oneshot::Sender<Result<Vec<Bytes>, LogReadError>>,
}

/// The readers' end of the queue. It does not keep the queue alive, so reads fail once the thread has ended.
pub(crate) struct LogSource(Weak<WorkQueue<DiskOp>>);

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
        self.0
            .upgrade()
            .ok_or(LogReadError::Stopped)?
            .put([DiskOp::Fetch(fetch)]);
        answer.await.unwrap_or(Err(LogReadError::Stopped))
    }
}

/// The driver's end of the queue. After it is dropped, the thread finishes what is queued and ends.
pub(crate) struct DiskThread {
    queue: Arc<WorkQueue<DiskOp>>,
}

impl DiskThread {
    /// Starts the thread. It holds `lock` until it ends. The receiver then resolves.
    pub(crate) fn spawn(
        wal: Wal,
        disk: Arc<dyn Disk>,
        lock: Option<Arc<DirLock>>,
        metrics: Arc<Metrics>,
        reports: Reports,
    ) -> std::io::Result<(DiskThread, oneshot::Receiver<()>)> {
        let queue = Arc::new(WorkQueue::new());
        let (ended, gone) = oneshot::channel::<()>();
        let worker = Worker {
            queue: queue.clone(),
            wal,
            staging: Staging::new(disk),
            metrics,
            space: Space::Ok,
            retry: FIRST_RETRY,
            reports: reports.clone(),
        };
        thread::Builder::new()
            .name("quorate-disk".into())
            .spawn(move || {
                let ran = std::panic::catch_unwind(AssertUnwindSafe(|| worker.run()));
                match ran {
                    Ok(Ok(())) => {}
                    Ok(Err(fatal)) => reports(Report::Failed(fatal)),
                    Err(panic) => reports(Report::Failed(Fatal::Panic(panic_text(&*panic)))),
                }
                drop(lock);
                drop(ended);
            })?;
        Ok((DiskThread { queue }, gone))
    }

    pub(crate) fn source(&self) -> LogSource {
        LogSource(Arc::downgrade(&self.queue))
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

struct Worker {
    queue: Arc<WorkQueue<DiskOp>>,
    wal: Wal,
    staging: Staging,
    metrics: Arc<Metrics>,
    space: Space,
    /// The pause before the next attempt on a full disk.
    retry: Duration,
    reports: Reports,
}

impl Worker {
    fn run(mut self) -> Result<(), Fatal> {
        let mut maintenance_delay = self.maintenance_delay();
        let mut maintained = Instant::now();
        loop {
            let idle = match self.queue.wait(maintenance_delay) {
                Work::Items(ops) => {
                    self.carry_out(ops)?;
                    false
                }
                Work::Idle => true,
                Work::Closed => return Ok(()),
            };
            if idle || self.maintenance_is_due(maintained) {
                self.maintain()?;
                // Under load one step a round would come too late: without a spare segment a full disk ends
                // the process.
                while self.wal.reserved() < LAST_RESERVE
                    && self.wal.needs_maintenance()
                    && !self.wal.is_stuck()
                {
                    self.maintain()?;
                }
                maintained = Instant::now();
            }
            self.notice_space();
            maintenance_delay = self.maintenance_delay();
        }
    }

    /// Whether the log needs maintenance although there is work, since its reserved space runs out. On a full
    /// disk that is so after each pause: otherwise a busy thread would not notice that there is space again.
    fn maintenance_is_due(&self, maintained: Instant) -> bool {
        match self.wal.is_stuck() {
            true => maintained.elapsed() >= self.retry,
            false => self.wal.needs_maintenance() && self.wal.reserved() < LOW_RESERVE,
        }
    }

    /// How long to wait for work before maintaining the log. `None`: the log needs no maintenance.
    fn maintenance_delay(&self) -> Option<Duration> {
        match (self.wal.needs_maintenance(), self.wal.is_stuck()) {
            (false, _) => None,
            (true, false) => Some(Duration::ZERO),
            (true, true) => Some(self.retry),
        }
    }

    fn carry_out(&mut self, ops: Vec<DiskOp>) -> Result<(), Fatal> {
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
                    reads.push((id, first, last, max_bytes));
                }
                DiskOp::Fetch(fetch) => fetches.push(fetch),
                DiskOp::LeaveRoom(leave) => {
                    let left = self.wal.leave_room(leave);
                    left.map_err(|error| Fatal::Log(error.to_string()))?;
                }
                DiskOp::Stage(op) => {
                    self.write(&mut batches, last.take(), &mut events)?;
                    events.extend(self.staging.carry_out(op).map_err(Fatal::Stage)?);
                }
            }
        }
        self.write(&mut batches, last.take(), &mut events)?;
        for (id, first, last, max_bytes) in reads {
            let bodies = match self.wal.read(first, last, max_bytes) {
                Ok(bodies) => Ok(bodies),
                Err(error @ (ReadError::Compacted { .. } | ReadError::Absent { .. })) => {
                    Err(error.to_string())
                }
                Err(error) => return Err(Fatal::Log(error.to_string())),
            };
            events.push(Event::LogRead { id, bodies });
        }
        if !events.is_empty() {
            (self.reports)(Report::Events(events));
        }
        // These come after the report, so that they do not delay this batch's acknowledgements.
        fetches.into_iter().try_for_each(|fetch| self.fetch(fetch))
    }

    fn fetch(&self, fetch: Fetch) -> Result<(), Fatal> {
        let bodies = match self.wal.read(fetch.first, fetch.last, fetch.max_bytes) {
            Ok(bodies) => Ok(bodies),
            Err(ReadError::Compacted { first, .. }) => Err(LogReadError::Compacted { first }),
            Err(error) => return Err(Fatal::Log(error.to_string())),
        };
        // The reader may have given up.
        let _ = fetch.reply.send(bodies);
        Ok(())
    }

    fn write(
        &mut self,
        batches: &mut Vec<Vec<Record>>,
        last: Option<u64>,
        events: &mut Vec<Event>,
    ) -> Result<(), Fatal> {
        let Some(last) = last else { return Ok(()) };
        let began = Instant::now();
        self.wal
            .append(batches)
            .map_err(|error| Fatal::Log(error.to_string()))?;
        self.metrics.fsync_duration.observe(began.elapsed());
        self.metrics.log_writes.add(1);
        self.metrics.log_batches.add(batches.len() as u64);
        batches.clear();
        events.push(Event::Written(last));
        Ok(())
    }

    fn maintain(&mut self) -> Result<(), Fatal> {
        let space = self.wal.maintain();
        match space.map_err(|error| Fatal::Log(error.to_string()))? {
            quorate_wal::Space::Low => self.retry = LAST_RETRY.min(2 * self.retry),
            quorate_wal::Space::Ok if self.wal.space() == quorate_wal::Space::Ok => self.retry = FIRST_RETRY,
            quorate_wal::Space::Ok => {}
        }
        Ok(())
    }

    fn notice_space(&mut self) {
        let space = match self.wal.space() {
            quorate_wal::Space::Ok => Space::Ok,
            quorate_wal::Space::Low if self.wal.reserved() < LAST_RESERVE => Space::Out,
            quorate_wal::Space::Low => Space::Low,
        };
        if space != self.space {
            self.space = space;
            (self.reports)(Report::Space(space));
        }
    }
}
