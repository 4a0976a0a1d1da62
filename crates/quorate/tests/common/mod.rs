//! Helpers for tests of whole nodes: a state machine that sums numbers, temporary directories, and clusters
//! on loopback.
#![allow(dead_code, unused_imports, reason = "every test file uses another part")]

mod asking;
pub mod certs;
mod count;
mod lines;
mod nodes;

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, mpsc};
use std::time::Duration;

pub use asking::*;
use bytes::Bytes;
pub use count::Count;
pub use lines::Lines;
pub use nodes::{Nodes, commit, compact_past};
use quorate::{
    Config, Disk, Fatal, Handle, Index, Job, LogId, NodeId, ReadError, Resources, Running, SnapshotReader,
    StartError, StateMachine, Status, start_with,
};
use quorate_base::machine::Overflow;
pub use quorate_testkit::TempDir;
use tokio::runtime::{Builder, Runtime};

/// Length of a snapshot of [`Sum`], and how much of it can be read while the gate is held.
const SNAPSHOT: usize = 3 << 20;
pub const GATE: usize = 2 << 20;

/// Adds up numbers and returns the sum. It saves the sum in the file `sum` when a job is urgent, or after
/// every batch if it is eager.
pub struct Sum {
    disk: Arc<dyn Disk>,
    pub applied: LogId,
    pub sum: u64,
    /// The sum when a batch was complete.
    pub published: u64,
    /// Commands applied since the start. After a restart, those are the replayed ones.
    pub commands: u64,
    /// The feature levels that it was told since the start, by the sum from which each applies.
    pub levels: BTreeMap<u64, u32>,
    durable: Arc<AtomicU64>,
    pub eager: bool,
    /// For this many calls it has no job, although it has something to save.
    pub reluctance: u32,
    /// The next job first waits for the other end. Until the job is done there is a backlog.
    pub hold: Option<mpsc::Receiver<()>>,
    /// Whether the running job has written enough, so that more can be applied.
    pub has_room: Arc<AtomicBool>,
    /// From this sum on it refuses commands, and from twice as much it applies none.
    pub overflows_at: Arc<AtomicU64>,
    pub views: Views,
    pub needs_polling: bool,
    /// How often it was asked for a job without a new entry.
    pub idle_polls: u64,
    polled_at: LogId,
}

/// The snapshots taken of a [`Sum`].
#[derive(Clone, Default)]
pub struct Views {
    /// The number of snapshots.
    pub taken: Arc<AtomicU64>,
    /// They cannot be read further than [`GATE`] while this is set.
    gate: Arc<(Mutex<bool>, Condvar)>,
}

impl Views {
    pub fn close_gate(&self) {
        *self.gate.0.lock().unwrap() = true;
    }

    pub fn open_gate(&self) {
        *self.gate.0.lock().unwrap() = false;
        self.gate.1.notify_all();
    }

    /// This has a limit, since a failed test must end.
    fn pass_gate(&self) -> io::Result<()> {
        let closed = self.gate.0.lock().unwrap();
        let limit = Duration::from_secs(120);
        let (_closed, waited) = self
            .gate
            .1
            .wait_timeout_while(closed, limit, |closed| *closed)
            .unwrap();
        match waited.timed_out() {
            true => Err(io::Error::other("the gate stays closed")),
            false => Ok(()),
        }
    }
}

/// A command of [`Sum`]; 0 makes the machine panic.
pub fn add(n: u64) -> Bytes {
    Bytes::copy_from_slice(&n.to_le_bytes())
}

/// A command that takes the machine this long.
pub fn add_slowly(n: u64, time: Duration) -> Bytes {
    let nanos = u64::try_from(time.as_nanos()).unwrap();
    [n, nanos].into_iter().flat_map(u64::to_le_bytes).collect()
}

impl Sum {
    pub fn open(disk: Arc<dyn Disk>) -> io::Result<Sum> {
        let mut numbers = [0; 3];
        match disk.open("sum", false) {
            Ok(file) => {
                for (i, number) in numbers.iter_mut().enumerate() {
                    let mut bytes = [0; 8];
                    file.read_at(8 * i as u64, &mut bytes)?;
                    *number = u64::from_le_bytes(bytes);
                }
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        let [term, index, sum] = numbers;
        let durable = Arc::new(AtomicU64::new(index));
        Ok(Sum {
            disk,
            applied: LogId::new(term, index),
            sum,
            published: 0,
            commands: 0,
            levels: BTreeMap::new(),
            durable,
            eager: false,
            reluctance: 0,
            hold: None,
            has_room: Arc::default(),
            overflows_at: Arc::new(u64::MAX.into()),
            views: Views::default(),
            needs_polling: true,
            idle_polls: 0,
            polled_at: LogId::ZERO,
        })
    }

    pub fn open_eager(disk: Arc<dyn Disk>) -> io::Result<Sum> {
        Ok(Sum {
            eager: true,
            ..Sum::open(disk)?
        })
    }
}

fn save(disk: &dyn Disk, at: LogId, sum: u64) -> io::Result<()> {
    let file = disk.open("sum.new", true)?;
    let bytes: Vec<u8> = [at.term.0, at.index.0, sum]
        .into_iter()
        .flat_map(u64::to_le_bytes)
        .collect();
    file.write_at(0, &bytes)?;
    file.sync()?;
    disk.rename("sum.new", "sum")?;
    disk.sync_dir()
}

impl StateMachine for Sum {
    type Output = u64;

    fn apply(&mut self, at: LogId, command: &Bytes) -> u64 {
        let n = u64::from_le_bytes(command[..8].try_into().expect("a command starts with 8 bytes"));
        assert!(n != 0, "zero was proposed");
        if let Ok(nanos) = command[8..].try_into() {
            std::thread::sleep(Duration::from_nanos(u64::from_le_bytes(nanos)));
        }
        self.applied = at;
        self.sum += n;
        self.commands += 1;
        self.sum
    }

    fn skip(&mut self, at: LogId) {
        self.applied = at;
    }

    fn level(&mut self, level: u32) {
        self.levels.insert(self.sum, level);
    }

    fn batch_applied(&mut self) {
        self.published = self.sum;
    }

    fn applied(&self) -> LogId {
        self.applied
    }

    fn durable(&self) -> Index {
        Index(self.durable.load(Ordering::SeqCst))
    }

    fn needs_polling(&self) -> bool {
        self.needs_polling
    }

    fn job(&mut self, urgent: bool) -> Option<Job> {
        self.idle_polls += u64::from(std::mem::replace(&mut self.polled_at, self.applied) == self.applied);
        if self.durable() == self.applied.index || !(urgent || self.eager) {
            return None;
        }
        if self.reluctance > 0 {
            self.reluctance -= 1;
            return None;
        }
        let (disk, at, sum, durable) = (self.disk.clone(), self.applied, self.sum, self.durable.clone());
        let hold = self.hold.take();
        Some(Box::new(move || {
            hold.map(|hold| hold.recv());
            save(&*disk, at, sum)?;
            durable.store(at.index.0, Ordering::SeqCst);
            Ok(())
        }))
    }

    fn overflow(&self) -> Overflow {
        match self.sum / self.overflows_at.load(Ordering::SeqCst) {
            0 => Overflow::None,
            1 => Overflow::RefuseCommands,
            _ => Overflow::StopApplying,
        }
    }

    fn backlog(&self) -> bool {
        self.eager && self.durable() < self.applied.index && !self.has_room.load(Ordering::SeqCst)
    }

    fn snapshot(&self) -> io::Result<Box<dyn SnapshotReader>> {
        struct Whole(Bytes, Views);
        impl SnapshotReader for Whole {
            fn read_chunk(&mut self, max: usize) -> io::Result<Bytes> {
                let left = self.0.len();
                if SNAPSHOT - left >= GATE {
                    self.1.pass_gate()?;
                }
                Ok(self.0.split_to(max.min(left)))
            }
        }
        self.views.taken.fetch_add(1, Ordering::SeqCst);
        // The padding makes a transfer need several chunks.
        let mut bytes = self.sum.to_le_bytes().to_vec();
        bytes.resize(SNAPSHOT, 0x5a);
        Ok(Box::new(Whole(bytes.into(), self.views.clone())))
    }

    fn restore(&mut self, at: LogId, source: &mut dyn io::Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        source.read_to_end(&mut bytes)?;
        if bytes.len() != SNAPSHOT || bytes[8..].iter().any(|byte| *byte != 0x5a) {
            return Err(io::Error::other("the snapshot is damaged"));
        }
        let sum = u64::from_le_bytes(bytes[..8].try_into().expect("8 bytes"));
        save(&*self.disk, at, sum)?;
        (self.applied, self.sum) = (at, sum);
        self.durable.store(at.index.0, Ordering::SeqCst);
        Ok(())
    }
}

pub const CLUSTER: u64 = 0xc1;

/// Timings for quick tests that still pass on a loaded machine.
pub fn config(id: u64, members: &BTreeMap<NodeId, String>, dir: &Path) -> Config {
    Config {
        heartbeat: Duration::from_millis(50),
        election: Duration::from_millis(500),
        timeout: Duration::from_secs(10),
        ..Config::new(NodeId(id), CLUSTER, format!("n{id}"), members.clone(), dir)
    }
}

/// A cluster of one.
pub fn alone(dir: &Path) -> Config {
    config(1, &BTreeMap::from([(NodeId(1), "127.0.0.1:0".to_owned())]), dir)
}

/// A running member on its own runtime, which a test can drop at any moment.
pub struct Live {
    pub handle: Handle<Sum>,
    pub running: Running,
    pub runtime: Runtime,
}

/// No test takes as long.
pub const PATIENCE: Duration = Duration::from_secs(600);

/// How the members of a cluster are started.
pub type Adjust = fn(&mut Config);

/// Members on loopback, each with its own directory.
pub struct Cluster {
    pub dirs: BTreeMap<u64, TempDir>,
    /// The addresses of the founders.
    pub addresses: BTreeMap<NodeId, String>,
    /// The addresses of all members.
    bound: BTreeMap<u64, SocketAddr>,
    /// Listeners stay bound until their first use, so that nobody takes the port.
    listeners: BTreeMap<u64, TcpListener>,
    pub members: BTreeMap<u64, Live>,
    /// The members' disks, if not the real one.
    pub disks: BTreeMap<u64, Arc<dyn Disk>>,
    pub adjust: Adjust,
}

impl Cluster {
    /// `size` members, none of them running.
    pub fn prepare(size: u64) -> Cluster {
        let mut cluster = Cluster {
            dirs: BTreeMap::new(),
            addresses: BTreeMap::new(),
            bound: BTreeMap::new(),
            listeners: BTreeMap::new(),
            members: BTreeMap::new(),
            disks: BTreeMap::new(),
            adjust: |_| {},
        };
        for id in 1..=size {
            let address = cluster.prepare_member(id);
            cluster.addresses.insert(NodeId(id), address);
        }
        cluster
    }

    /// Prepares a directory and a bound listener for a node that is no founder. Returns its address.
    pub fn prepare_member(&mut self, id: u64) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        self.dirs.insert(id, TempDir::new());
        self.bound.insert(id, address);
        self.listeners.insert(id, listener);
        address.to_string()
    }

    pub async fn start(size: u64) -> Cluster {
        Cluster::start_adjusted(size, |_| {}).await
    }

    pub async fn start_adjusted(size: u64, adjust: Adjust) -> Cluster {
        let mut cluster = Cluster::prepare(size);
        cluster.adjust = adjust;
        for id in 1..=size {
            cluster.start_member(id).await;
        }
        cluster
    }

    /// Three members with a leader. Their election timeout is [`PATIENCE`], so none of them campaigns during
    /// a test.
    pub async fn start_patient() -> Cluster {
        Cluster::start_led(|config| config.election = PATIENCE).await
    }

    /// Three members with a leader, although their election timeouts are too long for a first election.
    pub async fn start_led(patient: Adjust) -> Cluster {
        Cluster::prepare(3).led(patient).await
    }

    /// The same with the prepared members.
    pub async fn led(self, patient: Adjust) -> Cluster {
        let mut cluster = self;
        // Member 1 starts with a short timeout, so that there is a first leader.
        cluster.adjust = |config| config.election = Duration::from_secs(2);
        cluster.start_member(1).await;
        cluster.adjust = patient;
        for id in 2..=cluster.addresses.len() as u64 {
            cluster.start_member(id).await;
        }
        within(async {
            while cluster.leader().await == 1 {
                // Whether somebody took over is seen above.
                let _ = cluster.handle(1).transfer(None).await;
            }
        })
        .await;
        cluster.stop(1).await;
        cluster.start_member(1).await;
        cluster
    }

    /// The bound listener of a member that the test starts itself.
    pub fn take_listener(&mut self, id: u64) -> TcpListener {
        self.listeners.remove(&id).unwrap()
    }

    pub fn address(&self, id: u64) -> SocketAddr {
        self.bound[&id]
    }

    pub fn config(&self, id: u64) -> Config {
        let mut config = config(id, &self.addresses, self.dirs[&id].path());
        (self.adjust)(&mut config);
        config
    }

    pub async fn start_member(&mut self, id: u64) {
        let config = self.config(id);
        self.start_with(id, config, self.disks.get(&id).cloned()).await;
    }

    pub async fn start_with(&mut self, id: u64, config: Config, disk: Option<Arc<dyn Disk>>) {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        // The test had this port a moment ago, and std binds with SO_REUSEADDR.
        let mut listener = self.listeners.remove(&id);
        let (handle, running) = within(async {
            loop {
                let bound = listener
                    .take()
                    .map_or_else(|| TcpListener::bind(self.address(id)), Ok);
                let Ok(bound) = bound else {
                    // A runtime that was shut down closes its sockets a moment later.
                    breathe().await;
                    continue;
                };
                let resources = Resources {
                    listeners: vec![bound],
                    disk: disk.clone(),
                };
                match runtime
                    .spawn(start_with(config.clone(), resources, Sum::open_eager))
                    .await
                    .unwrap()
                {
                    // Its threads also release their lock a moment later.
                    Err(StartError::Locked { .. }) => breathe().await,
                    started => return started.unwrap(),
                }
            }
        })
        .await;
        self.members.insert(
            id,
            Live {
                handle,
                running,
                runtime,
            },
        );
    }

    pub fn handle(&self, id: u64) -> &Handle<Sum> {
        &self.members[&id].handle
    }

    /// Waits until all running members agree on a leader among them, and returns it.
    pub async fn leader(&self) -> u64 {
        within(async {
            loop {
                let mut leaders = Vec::new();
                for member in self.members.values() {
                    let now = status_when(&member.handle, |now| now.leader.is_some()).await;
                    leaders.extend(now.leader.map(|leader| leader.0));
                }
                if leaders
                    .iter()
                    .all(|leader| *leader == leaders[0] && self.members.contains_key(leader))
                {
                    return leaders[0];
                }
                breathe().await;
            }
        })
        .await
    }

    /// Stops a member in order.
    pub async fn stop(&mut self, id: u64) {
        let member = self.members.remove(&id).unwrap();
        within(member.handle.shutdown()).await;
        within(member.running).await.unwrap();
        member.runtime.shutdown_background();
    }

    /// Kills a member by dropping its runtime.
    pub fn kill(&mut self, id: u64) {
        let member = self.members.remove(&id).unwrap();
        member.runtime.shutdown_background();
    }

    /// Waits until the running members are connected to each other, and to nobody else.
    pub async fn connected(&self) {
        for member in self.members.values() {
            // A founder that still waits for the others shows no peers.
            let all = |now: &Status| {
                let known = now.peers.len() + 1 >= self.members.len();
                let right = |id: &NodeId| now.peers[id].connected == self.members.contains_key(&id.0);
                known && now.peers.keys().all(right)
            };
            status_when(&member.handle, all).await;
        }
    }

    pub async fn stop_all(mut self) {
        let ids: Vec<u64> = self.members.keys().copied().collect();
        for id in ids {
            self.stop(id).await;
        }
    }
}

/// Awaits with a limit, so that a hanging test says where. Only a hang takes that long.
#[track_caller]
pub fn within<F: IntoFuture>(future: F) -> impl Future<Output = F::Output> {
    let caller = std::panic::Location::caller();
    async move {
        tokio::time::timeout(PATIENCE / 2, future)
            .await
            .unwrap_or_else(|_| panic!("timed out at {caller}"))
    }
}

pub async fn sum(handle: &Handle<Sum>) -> Result<u64, ReadError> {
    within(handle.read(|machine| machine.sum)).await
}

/// Waits for a status, and returns it.
pub async fn status_when<M: StateMachine>(handle: &Handle<M>, wanted: impl FnMut(&Status) -> bool) -> Status {
    let mut status = handle.subscribe();
    let now = within(status.wait_for(wanted)).await;
    now.expect("the node runs").clone()
}

/// Stops a node in order.
pub async fn stop<M: StateMachine>((handle, running): (Handle<M>, Running)) {
    within(handle.shutdown()).await;
    within(running).await.unwrap();
}

/// A node that is expected to end by itself.
pub async fn fate(running: Running) -> Fatal {
    within(running).await.expect_err("the node should have failed")
}

/// A short pause before a test checks a condition again.
pub async fn until(condition: impl Fn() -> bool) {
    within(async {
        while !condition() {
            breathe().await;
        }
    })
    .await;
}

pub async fn breathe() {
    tokio::time::sleep(Duration::from_millis(2)).await;
}

/// Checks why a leader gave up its leadership. On a busy machine it may have lost an election first, or its
/// disk may really have stalled.
pub async fn assert_transfer_reason(handle: &Handle<Sum>, expected: quorate::TransferReason) {
    let mut events = handle.events();
    loop {
        match within(events.recv()).await.expect("a transfer").kind {
            quorate::EventKind::TransferStarted { reason, .. } => {
                return assert!(
                    [expected, quorate::TransferReason::StalledDisk].contains(&reason),
                    "{reason:?}"
                );
            }
            quorate::EventKind::SteppedDown(_) => return,
            _ => {}
        }
    }
}

/// Joins through `others`, retrying while they are unreachable.
pub async fn join_when_reachable(others: &[String], own: &[String]) -> quorate::Joined {
    within(async {
        loop {
            match quorate::join(others, own).await {
                Err(quorate::JoinError::Unreachable(_)) => breathe().await,
                joined => return joined.expect("a member that may join"),
            }
        }
    })
    .await
}

/// Makes the driver of a node that refuses reads panic, through the waker of such a read.
pub async fn panic_in_driver<S: quorate::StateMachine>(node: &quorate::Handle<S>) {
    struct Panics(tokio::sync::Notify);

    impl std::task::Wake for Panics {
        fn wake(self: std::sync::Arc<Self>) {
            self.0.notify_one();
            panic!("injected");
        }
    }

    let refusal = Err(quorate::ReadError(quorate::Reason::Busy));
    assert_eq!(within(node.local(|_| ())).await, refusal);
    let panics = std::sync::Arc::new(Panics(Default::default()));
    let waker = panics.clone().into();
    loop {
        // The driver may answer before the waker is registered.
        let mut read = std::pin::pin!(tokio::task::unconstrained(node.local(|_| ())));
        match read.as_mut().poll(&mut std::task::Context::from_waker(&waker)) {
            std::task::Poll::Ready(answer) => assert_eq!(answer, refusal),
            std::task::Poll::Pending => return within(panics.0.notified()).await,
        }
    }
}
