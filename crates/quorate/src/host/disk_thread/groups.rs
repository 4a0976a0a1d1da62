//! The disk thread's service to groups other than 0. Their writes join group 0's in one write and one sync.
//! Their staging files are written on their own lanes, so that a snapshot does not delay the shared log.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate_base::GroupId;
use quorate_node::Boot;
use quorate_node::event::{Event, LogOp, StageOp};
use quorate_wal::GroupOp;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::repair::for_node;
use super::{DiskOp, DiskThread, Fetch, LogSource, SharedLog, Worker, entry_bytes};
use crate::error::Fatal;
use crate::host::pool::Lane;
use crate::host::staging::Staging;
use crate::host::work::{Report, Reports, WorkQueue, catch_panic};

/// The groups' reads in one turn end after this many, or after this many bytes. When a host returns, thousands of
/// groups read at once, and writes must not wait for them all.
const MAX_READS: (usize, usize) = (64, 4 << 20);
/// The interval of the warning that the log cannot be cleaned.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The host's access to the log. It does not keep the disk thread running.
#[derive(Clone)]
pub(crate) struct HostLog {
    queue: Arc<WorkQueue<DiskOp>>,
    log: Arc<SharedLog>,
}

/// One replica's access to the log.
#[derive(Clone)]
pub(crate) struct GroupLog {
    host: HostLog,
    client: Arc<Client>,
}

/// What the disk thread knows of a replica.
pub(crate) struct Client {
    group: GroupId,
    reports: Reports,
    lane: Lane,
    staging: Mutex<Staging>,
    /// The group's ID may belong to a later replica by now.
    is_removed: AtomicBool,
}

/// An operation for a replica.
pub(crate) enum GroupWork {
    Create(Bytes),
    Log(LogOp),
    Stage(StageOp),
    Fetch(Fetch),
}

/// The groups' operations of one turn of the disk thread.
#[derive(Default)]
pub(super) struct Gathered {
    pub ops: Vec<GroupOp>,
    bytes: usize,
    reports: Vec<(Reports, Report)>,
    changes: Vec<oneshot::Sender<()>>,
    pub loads: Vec<(GroupId, oneshot::Sender<Box<Boot>>)>,
    /// Those that follow the write.
    later: Vec<(Arc<Client>, GroupWork)>,
}

/// What the disk thread carries over from turn to turn.
#[derive(Default)]
pub(super) struct Backlog {
    reads: VecDeque<(Arc<Client>, GroupWork)>,
    /// The group that holds up cleaning, and since when that has not been logged.
    blocker: Option<(GroupId, Instant)>,
}

impl Backlog {
    pub(super) fn has_reads(&self) -> bool {
        !self.reads.is_empty()
    }
}

impl DiskThread {
    pub(crate) fn for_host(&self) -> HostLog {
        HostLog {
            queue: self.queue.clone(),
            log: self.log.clone(),
        }
    }
}

impl HostLog {
    pub(crate) fn group(&self, group: GroupId, reports: Reports, lane: Lane, staging: Staging) -> GroupLog {
        let client = Arc::new(Client {
            group,
            reports,
            lane,
            staging: Mutex::new(staging),
            is_removed: AtomicBool::new(false),
        });
        let host = self.clone();
        GroupLog { host, client }
    }

    /// Removes a group's records, after the operations queued before. Returns whether that is durable.
    pub(crate) async fn remove(&self, group: GroupId, replica: Option<GroupLog>) -> bool {
        if let Some(replica) = replica {
            replica.client.is_removed.store(true, Relaxed);
        }
        self.change(vec![GroupOp::Remove { group }]).await
    }

    /// Changes the log of a group that has no driver. Returns whether that is durable.
    pub(crate) async fn change(&self, ops: Vec<GroupOp>) -> bool {
        let (done, durable) = oneshot::channel();
        self.queue.put([DiskOp::Change(ops, done)]);
        durable.await.is_ok()
    }

    /// Reads a group's log, after the operations queued before. `None` if the log has failed.
    pub(crate) async fn load(&self, group: GroupId) -> Option<Box<Boot>> {
        let (reply, answer) = oneshot::channel();
        self.queue.put([DiskOp::Load(group, reply)]);
        answer.await.ok()
    }

    /// The bytes of all segments.
    pub(crate) fn size(&self) -> u64 {
        self.log.size.load(Relaxed)
    }

    /// Asks again for the compactions that the log needs. Replicas miss requests while they start.
    pub(crate) fn repeat_compaction_requests(&self) {
        self.queue.put([DiskOp::RepeatCompactionRequests]);
    }

    /// Wakes the disk thread for the groups' operations. This task runs after the groups that were ready at the
    /// same time, so their writes share a sync.
    pub(crate) async fn submit_regularly(self) {
        loop {
            self.log.submitted.notified().await;
            self.queue.put([]);
        }
    }

    /// The bytes of the groups' entries that wait to be written.
    pub(crate) fn backlog(&self) -> Arc<AtomicUsize> {
        self.log.backlog.clone()
    }

    /// How often groups other than 0 have written.
    pub(crate) fn group_writes(&self) -> u64 {
        self.log.group_writes.load(Relaxed)
    }

    /// A number for the operation on the disk that is in progress, if any is.
    pub(crate) fn current_operation(&self) -> Option<u64> {
        Some(self.log.phase.load(Relaxed)).filter(|phase| phase % 2 == 1)
    }
}

impl GroupLog {
    /// Begins the replica's log. The node's first write makes it durable.
    pub(crate) fn create(&self, label: Bytes) {
        self.put([GroupWork::Create(label)]);
    }

    pub(crate) fn submit(&self, log: Vec<LogOp>, stage: Vec<StageOp>) {
        self.host
            .log
            .backlog
            .fetch_add(log.iter().map(entry_bytes).sum(), Relaxed);
        let stage = stage.into_iter().map(GroupWork::Stage);
        self.put(log.into_iter().map(GroupWork::Log).chain(stage));
    }

    pub(crate) fn source(&self) -> LogSource {
        LogSource {
            queue: Arc::downgrade(&self.host.queue),
            client: Some(Arc::downgrade(&self.client)),
            repairs: self.host.log.repairs.clone(),
        }
    }

    fn put(&self, work: impl IntoIterator<Item = GroupWork>) {
        let ops = work
            .into_iter()
            .map(|work| DiskOp::Group(self.client.clone(), work));
        if self.host.queue.put_quietly(ops) {
            self.host.log.submitted.notify_one();
        }
    }
}

impl Gathered {
    pub(super) fn add(&mut self, client: Arc<Client>, work: GroupWork) {
        let group = client.group;
        if let GroupWork::Log(op) = &work {
            self.bytes += entry_bytes(op);
        }
        match work {
            GroupWork::Create(label) => self.ops.push(GroupOp::Create { group, label }),
            GroupWork::Log(LogOp::Write { id, records }) => {
                self.ops.push(GroupOp::Write { group, records });
                self.reports.push((client.reports.clone(), Report::Written(id)));
            }
            work => self.later.push((client, work)),
        }
    }

    pub(super) fn change(&mut self, ops: Vec<GroupOp>, done: oneshot::Sender<()>) {
        self.ops.extend(ops);
        self.changes.push(done);
    }
}

impl Worker {
    /// Reports what has been written, then carries out the rest.
    pub(super) fn finish_groups(&mut self, shared: &SharedLog) -> Result<(), Fatal> {
        let gathered = std::mem::take(&mut self.gathered);
        assert!(
            gathered.ops.is_empty(),
            "nothing is reported before it is written"
        );
        if !gathered.reports.is_empty() {
            shared.backlog.fetch_sub(gathered.bytes, Relaxed);
            shared.group_writes.fetch_add(1, Relaxed);
            (self.reports)(Report::Batch(gathered.reports));
        }
        for change in gathered.changes {
            let _ = change.send(());
        }
        for (client, work) in gathered.later {
            match work {
                GroupWork::Stage(op) => client.lane.clone().put(move || client.stage(op)),
                read => self.backlog.reads.push_back((client, read)),
            }
        }
        for (group, reply) in gathered.loads {
            let mut boot = Box::<Boot>::default();
            let visited = self.wal.visit_group(group, &mut |record| boot.record(record));
            visited.map_err(|error| Fatal::Log(error.to_string()))?;
            let _ = reply.send(boot);
        }
        if self.backlog.has_reads() {
            self.read_for_groups()?;
        }
        Ok(())
    }

    fn read_for_groups(&mut self) -> Result<(), Fatal> {
        let mut reads = Vec::new();
        let (mut count, mut bytes) = (0, 0);
        while count < MAX_READS.0
            && bytes < MAX_READS.1
            && let Some((client, work)) = self.backlog.reads.pop_front()
        {
            count += 1;
            if client.is_removed.load(Relaxed) {
                continue;
            }
            match work {
                GroupWork::Log(LogOp::Read {
                    id,
                    first,
                    last,
                    max_bytes,
                }) => {
                    let bodies = for_node(self.wal.read_group(client.group, first, last, max_bytes))?;
                    bytes += bodies.iter().flatten().map(Bytes::len).sum::<usize>();
                    let report = Report::Events(vec![Event::LogRead { id, bodies }]);
                    reads.push((client.reports.clone(), report));
                }
                GroupWork::Fetch(fetch) => {
                    bytes = bytes.saturating_add(fetch.max_bytes.min(MAX_READS.1));
                    let bodies = self
                        .wal
                        .read_group(client.group, fetch.first, fetch.last, fetch.max_bytes);
                    fetch.answer(bodies)?;
                }
                _ => unreachable!("only reads are queued here"),
            }
        }
        if !reads.is_empty() {
            (self.reports)(Report::Batch(reads));
        }
        Ok(())
    }

    /// Cleans the log in proportion to what was written, and asks groups to compact their part of it.
    pub(super) fn clean(&mut self, written: usize) -> Result<(), Fatal> {
        // A step rewrites up to 1 MiB, and the oldest segments may be half alive.
        for _ in 0..=written >> 19 {
            if self.wal.needs_cleaning() {
                self.maintain()?;
            }
        }
        for group in self.wal.take_compaction_requests() {
            (self.reports)(Report::Compact(group));
        }
        let blocker = self.wal.cleaning_blocked_by();
        match &mut self.backlog.blocker {
            Some((group, since)) if blocker == Some(*group) => {
                if since.elapsed() >= WARNING_INTERVAL {
                    *since = Instant::now();
                    let (group, bytes) = (group.0, self.wal.size());
                    tracing::warn!(
                        group,
                        bytes,
                        "the log is over its budget because a group does not compact its part"
                    );
                }
            }
            known => *known = blocker.map(|group| (group, Instant::now())),
        }
        Ok(())
    }

    pub(super) fn gathered_bytes(&self) -> usize {
        self.gathered.bytes
    }
}

impl Client {
    fn stage(&self, op: StageOp) {
        let mut staging = self.staging.lock().unwrap_or_else(PoisonError::into_inner);
        match catch_panic(|| staging.carry_out(op).map_err(Fatal::Stage)) {
            Ok(None) => {}
            Ok(Some(event)) => (self.reports)(Report::Events(vec![event])),
            Err(fatal) => (self.reports)(Report::Failed(fatal)),
        }
    }
}
