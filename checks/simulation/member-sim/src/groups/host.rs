//! A machine that runs a host with many groups, and the state machine of those groups.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use quorate::{Builder, Checkpointed, GroupId, Groups, LogId, NodeId, State};
use tokio::time::timeout;

use crate::marker;
use crate::world::{Port, Process, Volume, World, lock};

pub const DATA: &str = "/data";
pub const HOSTS: u64 = 5;

/// The numbers of the applied writes, in order, and its host's [`surplus`](Host::surplus).
pub struct List(pub Vec<u32>, Surplus);

type Surplus = Arc<Mutex<Option<Vec<u32>>>>;

impl State for List {
    type Output = ();

    fn apply(&mut self, _at: LogId, command: &Bytes) {
        self.0
            .push(marker::parse(command).expect("each command is a marker"));
        if let Some(surplus) = &mut *lock(&self.1) {
            self.0.append(surplus);
        }
    }

    fn state_hash(&self) -> Option<u64> {
        lock(&self.1).is_some().then_some(self.0.len() as u64)
    }

    fn save(&self) -> Vec<u8> {
        self.0.iter().flat_map(|number| number.to_le_bytes()).collect()
    }

    fn load(&mut self, saved: &[u8]) -> io::Result<()> {
        self.0 = saved
            .as_chunks()
            .0
            .iter()
            .map(|bytes| u32::from_le_bytes(*bytes))
            .collect();
        Ok(())
    }
}

pub type Lists = Groups<Checkpointed<List>>;

pub struct Host<'a> {
    world: &'a World,
    pub id: NodeId,
    pub volume: Volume,
    /// It has lost its data, and so must never take part again.
    pub is_lost: Cell<bool>,
    /// The groups whose state machines it has opened, since the scenario last removed them from this set.
    pub opened: Arc<Mutex<BTreeSet<GroupId>>>,
    /// Replaces the default from the next start on.
    pub log_budget: Cell<Option<u64>>,
    /// The same for the request timeout.
    pub timeout: Cell<Option<Duration>>,
    /// What the next write also appends on this host, so that its state diverges. With `None`, states have no hash.
    pub surplus: Surplus,
    current: RefCell<Option<Started>>,
}

#[derive(Clone)]
struct Started {
    process: Arc<Process>,
    port: Arc<Port>,
    groups: Arc<Mutex<Option<Lists>>>,
}

pub fn address(id: NodeId) -> String {
    format!("127.0.0.{}:7000", id.0)
}

impl<'a> Host<'a> {
    pub fn new(world: &'a World, id: NodeId) -> Host<'a> {
        Host {
            world,
            id,
            volume: world.volume(),
            is_lost: Cell::new(false),
            opened: Arc::default(),
            log_budget: Cell::default(),
            timeout: Cell::default(),
            surplus: Arc::default(),
            current: RefCell::default(),
        }
    }

    fn started(&self) -> Option<Started> {
        self.current
            .borrow()
            .clone()
            .filter(|started| started.process.is_alive())
    }

    pub fn is_running(&self) -> bool {
        self.started().is_some()
    }

    /// Starts a process, unless one is running.
    pub fn start(&self) {
        if self.is_running() {
            return;
        }
        self.kill();
        let process = Process::start(self.world, &format!("host {}", self.id.0), &self.volume);
        let port = self
            .world
            .network
            .listen(0, &address(self.id), process.life.clone());
        let builder = Builder::new(self.id, 1, DATA)
            .transport(port.clone())
            .configure(|config| config.timeout = self.timeout.get().unwrap_or(config.timeout))
            .log_retention(4, 1 << 10);
        let builder = (1..=HOSTS)
            .map(NodeId)
            .fold(builder, |builder, id| builder.member(id, address(id)));
        let builder = self
            .log_budget
            .get()
            .into_iter()
            .fold(builder, Builder::log_budget);
        let started = Started {
            process,
            port,
            groups: Arc::default(),
        };
        let (life, shared, opened) = (
            started.process.life.clone(),
            started.groups.clone(),
            self.opened.clone(),
        );
        let surplus = self.surplus.clone();
        let open = move |group, disk| {
            lock(&opened).insert(group);
            Checkpointed::open(disk, List(Vec::new(), surplus.clone()))
        };
        drop(started.process.run(async move {
            let ended = match builder.start_groups(open).await {
                Ok((groups, running)) => {
                    *lock(&shared) = Some(groups);
                    running.await.map_err(|fatal| fatal.to_string())
                }
                Err(error) => Err(error.to_string()),
            };
            ended.unwrap_or_else(|why| tracing::error!("process exits: {why}"));
            life.end();
        }));
        self.current.replace(Some(started));
    }

    /// Ends the process at once.
    pub fn kill(&self) {
        if let Some(Started { process, groups, .. }) = self.current.take() {
            process.kill();
            process.enter(|| drop(lock(&groups).take()));
        }
    }

    /// Shuts the process down cleanly, if it can do that.
    pub async fn stop(&self) {
        let stopping = self.call(Duration::from_secs(5), |groups| async move {
            groups.shutdown().await;
            std::future::pending::<()>().await;
        });
        stopping.await;
        self.kill();
    }

    pub fn lose_power(&self) {
        self.volume.lose_power();
        self.started()
            .inspect(|started| started.process.life.lose_power());
        self.kill();
    }

    pub fn isolate(&self, is_isolated: bool) {
        self.started()
            .inspect(|started| started.port.isolate(is_isolated));
    }

    /// Only cheap getters may be called outside of [`call`](Host::call).
    pub fn groups(&self) -> Option<Lists> {
        lock(&self.started()?.groups).clone()
    }

    /// Starts a request. Its result is `None` if the host is not running, or does not respond in time.
    pub fn call<T, F, R>(&self, limit: Duration, request: R) -> impl Future<Output = Option<T>> + use<T, F, R>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
        R: FnOnce(Lists) -> F,
    {
        let started = self.started().zip(self.groups());
        let running = started.map(|(started, groups)| started.process.run(timeout(limit, request(groups))));
        async { running?.await?.ok() }
    }
}

impl Drop for Host<'_> {
    fn drop(&mut self) {
        self.kill();
    }
}
