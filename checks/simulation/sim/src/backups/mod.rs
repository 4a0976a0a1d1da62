//! Runs the backup archive's writer and reader on simulated clusters, under leader changes, writers that
//! overlap, snapshot installs, write bursts, a failing store, clock steps, and forks of the whole cluster.
//!
//! The invariant: every revision that the archive offers restores to exactly the state that its cluster had
//! at that revision. In the end, every live cluster's latest state can be restored, and there is no gap
//! unless a log really lost entries that were not archived.
//!
//! `cluster` is a simulated cluster that can be forked, `member` and `store` are what the writer sees, and
//! `oracle` restores and compares. [`scripts`] has the situations that random faults do not reach.

mod cluster;
mod member;
mod oracle;
pub mod scripts;
mod store;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use quorate_archive::{Journal, Limits, Millis, Position, Reading, Writer};
use quorate_base::NodeId;
use quorate_kv::{Command, DeleteRangeRequest, PutRequest};

use crate::failure::{Failure, catch};
use crate::history::Action;
use crate::params::MS;
use crate::rng::Rng;
use cluster::{Cluster, Input};
use member::SimMember;
use store::{Bucket, Client};

/// Virtual time advances in steps of this many milliseconds.
const TICK: Millis = 50;
/// Faults strike for this long. A quiet period follows.
const STORM: Millis = 90_000;
const CALM: Millis = 40_000;
/// The wall clock at the start.
const EPOCH: Millis = 1_000_000;
/// The size of a clock step. It is longer than a run, so that a time before `EPOCH` shows a slow clock.
const STEPS: std::ops::Range<u64> = 150_000..900_000;

/// What a process keeps in memory for the backup.
pub(crate) struct BackupProcess {
    pub journal: Journal,
    /// The last reading of the journal's clock.
    pub clock: Reading,
    pub position: Option<Position>,
}

/// How the processes of a world support a backup.
#[derive(Clone, Copy)]
pub(crate) struct BackupSetup {
    /// The limit of the log's retention.
    pub retain_bytes: u64,
    /// The wall clock minus the world's time.
    pub clock_offset: Millis,
    /// How far the wall clock of each machine is ahead.
    pub clock_errors: [i64; 3],
}

/// What happened in a run, by name. A campaign checks that everything happened somewhere.
pub type Coverage = BTreeMap<String, u64>;

/// A writer on one process.
struct Task {
    cluster: usize,
    node: NodeId,
    run: u64,
    /// When it notices that its member no longer leads.
    ends: Option<Millis>,
    future: Pin<Box<dyn Future<Output = std::convert::Infallible>>>,
}

struct Run {
    rng: Rng,
    now: Rc<Cell<Millis>>,
    bucket: Rc<Bucket>,
    /// The machines that have a store of their own instead.
    unshared: BTreeMap<NodeId, Rc<Bucket>>,
    /// Draws the clock steps, if the run has any.
    steps: Option<Rng>,
    clusters: Vec<Rc<RefCell<Cluster>>>,
    /// The clusters that were not lost.
    live: BTreeSet<usize>,
    /// Some checks need a run without forks.
    max_clusters: usize,
    tasks: Vec<Task>,
    /// The writers archive their last entries and stop, as in a clean shutdown.
    is_stopping: Rc<Cell<bool>>,
    limits: Limits,
    /// The log's retention is so small that outages exceed it.
    is_tight: bool,
    /// A gap is possible: a member has led whose log a snapshot had replaced beyond the archive's end, or a
    /// copy is older than the archive.
    has_excuse: bool,
    /// Clients write at many times the usual rate until then.
    burst_until: Millis,
    /// The first revision of each timeline, at the last check.
    starts: BTreeMap<u64, i64>,
    coverage: Coverage,
}

/// Runs one seed.
///
/// # Errors
/// If an invariant of the archive or of a cluster is broken.
pub fn run(seed: u64) -> Result<Coverage, Failure> {
    let mut rng = Rng::new(seed ^ 0x6261_636b_7570);
    let is_tight = rng.below(4) == 0;
    let mut limits = Limits::new(rng.pick(&[20_000, 3_600_000]));
    limits.piece_bytes = rng.log_within(256..8 << 10) as usize;
    limits.snapshot_after_bytes = rng.log_within(4 << 10..64 << 10);
    let mut run = Run::new(seed, rng, limits, is_tight);
    run.max_clusters = run.rng.pick(&[1, 3, 3]);
    let mut steps = Rng::new(seed ^ 0x0063_6c6f_636b);
    run.steps = (steps.below(3) > 0).then_some(steps);
    catch(|| run.play()).map_err(Failure::Crash)??;
    Ok(run.coverage)
}

impl Run {
    fn new(seed: u64, mut rng: Rng, limits: Limits, is_tight: bool) -> Run {
        let now = Rc::new(Cell::new(EPOCH));
        let retain_bytes = if is_tight { 4 << 10 } else { u64::MAX };
        Run {
            bucket: Rc::new(Bucket::new(rng.fork(), now.clone())),
            unshared: BTreeMap::new(),
            steps: None,
            clusters: vec![Rc::new(RefCell::new(Cluster::new(seed, retain_bytes)))],
            live: BTreeSet::from([0]),
            max_clusters: 1,
            tasks: Vec::new(),
            is_stopping: Rc::default(),
            rng,
            now,
            limits,
            is_tight,
            has_excuse: false,
            burst_until: 0,
            starts: BTreeMap::new(),
            coverage: Coverage::new(),
        }
    }

    fn play(&mut self) -> Result<(), Failure> {
        while self.now.get() < EPOCH + STORM {
            self.write()?;
            if self.rng.below(60) == 0 {
                self.strike()?;
            }
            self.step_clock()?;
            self.tick()?;
            if self.rng.below(100) == 0 {
                self.check_some()?;
            }
        }
        self.bucket.heal();
        while self.now.get() < EPOCH + STORM + CALM {
            self.tick()?;
        }
        // A clock step that settles now makes the writer commit markers, which are revisions here.
        while self.now.get() < EPOCH + STORM + 2 * CALM && self.has_recent_revision() {
            self.tick()?;
        }
        self.check_all()
    }

    fn has_recent_revision(&self) -> bool {
        self.live.iter().any(|at| {
            let cluster = self.clusters[*at].borrow();
            let mut recent = cluster.revisions.range(self.now.get() - 2 * member::PAUSE..);
            recent.any(|(_, revision)| *revision < cluster.revision())
        })
    }

    fn note(&mut self, what: &str) {
        *self.coverage.entry(what.to_owned()).or_default() += 1;
    }

    /// Each live cluster gets writes of its own. Few keys and values make equal commands likely.
    fn write(&mut self) -> Result<(), Failure> {
        for at in self.live.clone() {
            let count = if self.now.get() < self.burst_until {
                4
            } else {
                u64::from(self.rng.below(10) == 0)
            };
            let mut cluster = self.clusters[at].borrow_mut();
            for _ in 0..count {
                let key = Bytes::from(format!("key{}", self.rng.below(6)));
                let command = match self.rng.below(20) {
                    0 => Command::Compact {
                        revision: cluster.revision(),
                        physical: false,
                    },
                    1..4 => Command::DeleteRange(DeleteRangeRequest {
                        key,
                        ..DeleteRangeRequest::default()
                    }),
                    _ => {
                        let value = vec![b'v'; 40 * self.rng.below(4)].into();
                        Command::Put(PutRequest {
                            key,
                            value,
                            ..PutRequest::default()
                        })
                    }
                };
                let node = self.rng.pick(&Cluster::NODES);
                cluster.apply(Input::Ask(node, Action::Write(command)))?;
            }
        }
        Ok(())
    }

    fn strike(&mut self) -> Result<(), Failure> {
        let at = self.rng.pick(&Vec::from_iter(self.live.iter().copied()));
        let cluster = self.clusters[at].clone();
        let node = self.rng.pick(&Cluster::NODES);
        let leader = cluster.borrow().world.leader().unwrap_or(node);
        let (now, lasts) = (self.now.get(), self.rng.within(500..12_000));
        let input = match self.rng.below(12) {
            0 | 1 => Input::Transfer(leader, node),
            2 => Input::Crash(leader, lasts * MS),
            3 | 4 => Input::Crash(node, lasts * MS),
            5 => Input::Pause(leader, lasts * MS),
            6 | 7 => {
                self.burst_until = now + lasts / 8;
                self.note("burst");
                return Ok(());
            }
            8 => {
                self.bucket.fail(now + 2 * lasts, 1_000_000);
                self.note("outage");
                return Ok(());
            }
            9 => {
                self.bucket.fail(now + lasts, 200_000);
                return Ok(());
            }
            _ if self.clusters.len() < self.max_clusters => return self.fork(at),
            _ => return Ok(()),
        };
        cluster.borrow_mut().apply(input).map(drop)
    }

    /// Now and then, sets the clock of any machine forward or back, or corrects it.
    fn step_clock(&mut self) -> Result<(), Failure> {
        let Some(rng) = &mut self.steps else {
            return Ok(());
        };
        if rng.below(100) > 0 {
            return Ok(());
        }
        let (at, node) = (
            rng.pick(&Vec::from_iter(self.live.iter().copied())),
            rng.pick(&Cluster::NODES),
        );
        let size = rng.within(STEPS).cast_signed();
        let (error, what) = match rng.below(4) {
            0 => (size, "clock ahead"),
            1 => (-size, "clock behind"),
            _ => (0, "clock corrected"),
        };
        self.clusters[at].borrow_mut().apply(Input::Step(node, error))?;
        self.note(what);
        Ok(())
    }

    /// Starts a copy of a cluster as it was up to ten seconds ago. The original may be lost or live on.
    fn fork(&mut self, original: usize) -> Result<(), Failure> {
        let lag = self.rng.within(0..10_000);
        let mut copy = self.clusters[original].borrow().copy(lag, self.now.get())?;
        // A copy from before its first archived entry shares nothing with the archive. Whatever it commits
        // before its own first snapshot is a true gap.
        self.has_excuse |= !self.has_archived(copy.revision())?;
        // Without a restart, it is a copy of running machines, with their memory.
        let kind = self.rng.pick(&["recovery", "rollback", "clone"]);
        if kind != "clone" {
            copy.apply(Input::Restart {
                salt: self.rng.within(1 << 10..1 << 30),
            })?;
        }
        if kind == "recovery" {
            copy.id = self.rng.word();
        }
        if self.rng.below(3) > 0 {
            self.live.remove(&original);
        }
        self.live.insert(self.clusters.len());
        self.clusters.push(Rc::new(RefCell::new(copy)));
        self.note(kind);
        Ok(())
    }

    fn tick(&mut self) -> Result<(), Failure> {
        self.now.set(self.now.get() + TICK);
        self.bucket.land_writes();
        for at in self.live.clone() {
            let mut cluster = self.clusters[at].borrow_mut();
            cluster.apply(Input::Tick)?;
            if self.now.get().is_multiple_of(member::PAUSE) {
                cluster.share_position()?;
            }
        }
        self.end_writers();
        self.start_writers();
        let mut context = Context::from_waker(Waker::noop());
        for task in &mut self.tasks {
            if !self.clusters[task.cluster].borrow().is_paused(task.node) {
                let _ = task.future.as_mut().poll(&mut context);
            }
        }
        Ok(())
    }

    fn end_writers(&mut self) {
        let now = self.now.get();
        self.tasks.retain_mut(|task| {
            let cluster = self.clusters[task.cluster].borrow();
            if cluster.leads(task.node) {
                task.ends = None;
            } else {
                task.ends.get_or_insert(now + self.rng.within(0..4_000));
            }
            self.live.contains(&task.cluster)
                && cluster.run_of(task.node) == Some(task.run)
                && task.ends.is_none_or(|ends| now < ends)
        });
    }

    fn start_writers(&mut self) {
        for (at, node) in self
            .live
            .clone()
            .into_iter()
            .flat_map(|at| Cluster::NODES.map(|node| (at, node)))
        {
            let cluster = self.clusters[at].clone();
            let run = cluster
                .borrow()
                .run_of(node)
                .filter(|_| cluster.borrow().leads(node));
            let Some(run) = run else { continue };
            self.has_excuse |= cluster.borrow().lacks_unarchived_entries(node);
            if self
                .tasks
                .iter()
                .any(|task| (task.cluster, task.node) == (at, node))
            {
                continue;
            }
            if self.tasks.iter().any(|task| task.cluster == at) {
                self.note("two writers");
            }
            let store = Client::new(self.unshared.get(&node).unwrap_or(&self.bucket).clone(), at);
            let member = SimMember::new(cluster, node, store.clone(), self.rng.fork());
            let future = Box::pin(run_writer(store, member, self.limits, self.is_stopping.clone()));
            self.tasks.push(Task {
                cluster: at,
                node,
                run,
                ends: None,
                future,
            });
        }
    }
}

async fn run_writer(
    store: Client,
    member: SimMember,
    limits: Limits,
    is_stopping: Rc<Cell<bool>>,
) -> std::convert::Infallible {
    let mut writer = Writer::new(&store, &member, limits);
    {
        let mut running = pin!(writer.run());
        poll_fn(|context| {
            if is_stopping.get() {
                Poll::Ready(())
            } else {
                running.as_mut().poll(context).map(drop)
            }
        })
        .await;
    }
    writer.finish().await.expect("the store is available");
    std::future::pending().await
}
