//! The first half of a start: takes the data directory, the executor and the sockets, and opens the data. Work
//! on files runs on the blocking pool, so that it does not delay the caller's runtime.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use quorate_base::{Disk, StateMachine};
use quorate_dir::StartError;
use quorate_dir::displaced::state::StateDisk;
use quorate_dir::kind::Kind;
use quorate_dir::lock::{DirLock, lock_directory};
use quorate_dir::repairs::MachineDisk;
use quorate_net::{TcpTransport, Transport};
use quorate_node::handshake::Gathering;
use tracing::Span;

use super::Resources;
use crate::config::Config;
use crate::config::tuning::Tuning;
use crate::group::handle::Shared;
use crate::host::executor::{Executor, Spawner};
use crate::host::peer::requests::PeerRequests;
use crate::host::peer::{Links, dead_after, max_request};
use crate::host::watch::WatchedDisk;
use crate::host::work::blocking;
use crate::lifecycle::start::opened::{Opened, open_node, open_stored};

/// Makes the transport from the listeners. The second argument says after how much silence a connection ends.
pub(crate) type Connections =
    Box<dyn FnOnce(Vec<TcpListener>, Duration) -> Result<Arc<dyn Transport>, StartError> + Send>;

/// What a node has before its data is opened.
pub(crate) struct Site {
    pub config: Config,
    pub tuning: Tuning,
    pub disk: Arc<dyn Disk>,
    pub lock: Option<Arc<DirLock>>,
    pub executor: Spawner,
    /// `disk` with its own type.
    pub states: StateDisk,
    /// The same disk, unless it is the application's own.
    pub(super) watched: Option<Arc<WatchedDisk>>,
    pub(super) transport: Arc<dyn Transport>,
    pub(super) own_executor: Option<Executor>,
    listens: bool,
    span: Span,
}

impl Site {
    /// `connections` is not used if the configuration has a transport.
    pub(crate) async fn prepare(
        config: Config,
        tuning: Tuning,
        resources: Resources,
        connections: Connections,
        span: Span,
    ) -> Result<Site, StartError> {
        if let Some(problem) = config.problem() {
            return Err(StartError::Config(problem));
        }
        if config.transport.is_some() && !(config.listen_peers.is_empty() && resources.listeners.is_empty()) {
            let both =
                "a custom transport does its own listening: do not also set listen addresses or sockets";
            return Err(StartError::Config(both.into()));
        }
        let (disk, lock, watched) = match resources.disk {
            Some(disk) => (disk, None, None),
            None => {
                let dir = config.data_dir.clone();
                let (disk, lock) = blocking(move || lock_directory(&dir)).await?;
                let watched = Arc::new(WatchedDisk::new(disk));
                (watched.clone() as Arc<dyn Disk>, Some(lock), Some(watched))
            }
        };
        let listens = !(config.listen_peers.is_empty() && resources.listeners.is_empty());
        let (own_executor, executor) = match Spawner::current() {
            Some(shared) => (None, shared),
            None => {
                let executor =
                    Executor::start().map_err(StartError::io("start the threads that run Raft"))?;
                let spawner = executor.spawner();
                (Some(executor), spawner)
            }
        };
        executor.limit_delay(config.heartbeat / 4);
        let transport = match &config.transport {
            Some(transport) => transport.clone(),
            None => {
                let _entered = executor.runtime().enter();
                connections(bind(&config, resources.listeners)?, dead_after(&config))?
            }
        };
        let states = StateDisk::new(disk);
        Ok(Site {
            config,
            tuning,
            disk: Arc::new(states.clone()),
            states,
            lock,
            executor,
            watched,
            transport,
            own_executor,
            listens,
            span,
        })
    }

    /// Opens the log and the state machine, and sets cluster and ID in the configuration to the directory's.
    pub(crate) async fn open<S: StateMachine, F: Future<Output = io::Result<S>>>(
        &mut self,
        kind: Kind,
        open: impl FnOnce(Arc<dyn Disk>) -> F,
    ) -> Result<Box<Opened<S>>, StartError> {
        // The work continues if this future is dropped, and must keep the directory locked.
        let (mut config, listens, shrink) = (self.config.clone(), self.listens, self.tuning.shrink);
        let (disk, lock) = (self.disk.clone(), self.lock.clone());
        let states = self.states.clone();
        let stored = blocking(move || {
            states.recover();
            (
                open_stored(&mut config, &disk, kind, listens, shrink),
                config,
                lock,
            )
        });
        let (stored, config, lock) = stored.await;
        let mut stored = stored?;
        if config.id != self.config.id {
            self.span.record("id", format_args!("{:x}", config.id.0));
        }
        self.config = config.clone();
        let mut limit = self.tuning.repair_limit;
        if kind == Kind::ManyGroups {
            limit.count = 0;
        }
        let can_repair = limit.count > 0 && stored.has_other_voter(config.id);
        let machine_disk = MachineDisk::new(self.disk.clone(), can_repair);
        let machine = open(machine_disk.clone()).await.map_err(StartError::Machine)?;
        let (disk, tuning) = (self.disk.clone(), self.tuning);
        let opened = blocking(move || {
            let opened = { machine_disk }
                .setup(&|name| config.data_dir.join(name), limit)
                .and_then(|setup| {
                    if let Some(mut setup) = setup {
                        setup.has_sink = machine.snapshot_sink().is_some();
                        stored.enable_repair(setup);
                    }
                    open_node(&config, tuning, &disk, stored, machine)
                });
            (opened.map(Box::new), lock)
        });
        opened.await.0
    }

    /// Opens a state machine on the blocking pool, for [`open`](Site::open).
    pub(crate) fn in_background<S: StateMachine, O>(
        &self,
        open: O,
    ) -> impl FnOnce(Arc<dyn Disk>) -> Opening<S> + use<S, O>
    where
        O: FnOnce(Arc<dyn Disk>) -> io::Result<S> + Send + 'static,
    {
        let lock = self.lock.clone();
        |disk| Box::pin(async { blocking(|| (open(disk), lock)).await.0 })
    }

    /// Makes what handles, driver and connections share.
    pub(crate) fn share<S: StateMachine>(&self, opened: &Opened<S>) -> (Arc<Shared<S>>, Links) {
        let config = &self.config;
        let links = Links::new(config.id);
        let configured = config
            .members
            .iter()
            .map(|(id, member)| (*id, member.addresses.clone()));
        links.set_configured_addresses(configured.collect());
        links.set_history(opened.node.history().cloned().unwrap_or_default());
        let raft = opened.node.raft();
        // Removed members are refused from the beginning. Only founders dial before the driver runs, since the
        // driver waits until they have connected.
        let removed = raft.log().config_at(raft.commit()).removed.clone();
        let dialled = match Gathering::of(raft).is_complete() {
            true => BTreeMap::new(),
            false => opened.known_addresses.clone(),
        };
        links.set_members(dialled, raft.config().clone(), removed);
        let queues = Arc::new(links.clone());
        let requests = PeerRequests::new(config.id, queues, config.timeout, max_request(config));
        (
            Shared::new(config, Arc::default(), Arc::new(requests), None),
            links,
        )
    }
}

type Opening<S> = std::pin::Pin<Box<dyn Future<Output = io::Result<S>> + Send>>;

/// These listeners, or else new ones on the configured addresses.
#[allow(clippy::disallowed_methods, reason = "a simulation binds no socket")]
fn bind(config: &Config, listeners: Vec<TcpListener>) -> Result<Vec<TcpListener>, StartError> {
    let bind = |address: &SocketAddr| {
        TcpListener::bind(address).map_err(StartError::io(format!("listen for peers on {address}")))
    };
    match listeners.is_empty() {
        true => config.listen_peers.iter().map(bind).collect(),
        false => Ok(listeners),
    }
}

/// Connections over plain TCP.
pub(crate) fn plain(
    listeners: Vec<TcpListener>,
    dead_after: Duration,
) -> Result<Arc<dyn Transport>, StartError> {
    let transport = TcpTransport::new(listeners, dead_after).map_err(StartError::io("listen for peers"))?;
    Ok(Arc::new(transport))
}
