//! Starts a node: lock, identity, log and state machine, then connections and threads.

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use quorate_base::{Disk, NodeId, StateMachine};
use quorate_node::Node;
use quorate_node::event::MachineOp;
use quorate_node::handshake::Gathering;
use quorate_wal::OpenError;
use tokio::runtime::{Handle as Runtime, RuntimeFlavor};
use tokio::sync::{oneshot, watch};
use tokio::task::{JoinError, JoinSet};

use crate::config::Config;
use crate::data_dir::identity::Identity;
use crate::data_dir::lock::DirLock;
use crate::data_dir::refused;
use crate::error::{Fatal, StartError};
use crate::group::driver::{DirectoryGuard, Driver, Machine, Parts};
use crate::group::handle::{Handle, Shared};
use crate::group::inbox::{Done, Inbox};
use crate::group::membership::Membership;
use crate::group::status::Status;
use crate::host::disk::DirDisk;
use crate::host::disk_thread::DiskThread;
use crate::host::executor::{Executor, Spawner};
use crate::host::flusher::Flusher;
use crate::host::peer::requests::PeerRequests;
use crate::host::peer::{KnownPeersFile, Links, Network, Runtimes, Setup, dead_after, max_request};
use crate::host::transport::{TcpTransport, Transport};
use crate::host::work::{Reports, panic_text};
use crate::opened::{Opened, open_state};

mod founders;
#[cfg(feature = "tls")]
mod secure;

use founders::{Founders, note_service};
#[cfg(feature = "tls")]
pub(crate) use secure::start_secure;

/// Resolves when the node has ended and its data directory is free again: with `Ok` after
/// [`Handle::shutdown`], or with the error that ended the node. If it is dropped, the node keeps running.
///
/// A hanging disk delays this. After [`Handle::shutdown`] the node waits for the state machine's flush, for
/// at most four times [`Config::timeout`]. Then, and after an error, it waits for its threads, again for at
/// most that long. If they do not end, the result is [`Fatal::DiskHangs`], or the error that ended the node
/// before, and the directory stays in use until the process ends.
#[derive(Debug)]
pub struct Running {
    ended: oneshot::Receiver<Result<(), Fatal>>,
}

impl Future for Running {
    type Output = Result<(), Fatal>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let ended = std::task::ready!(Pin::new(&mut self.ended).poll(context));
        Poll::Ready(ended.unwrap_or_else(|_| Err(Fatal::Panic("the runtime was shut down".into()))))
    }
}

/// Starts a node from the current tokio runtime, which needs its I/O and time drivers. The node runs on an
/// [`Executor`], and ends if the current runtime does. `open` opens the state
/// machine on the node's disk. The node itself uses the file names `wal-…`, `identity`, `boots`, `peers`,
/// `whereabouts`, `refused`, `LOCK`, `incoming-snapshot` and `quorate-unfinished` there, some of them also
/// with `.new` at the end.
///
/// # Errors
/// If the node cannot start; nothing is left running then.
pub async fn start<S: StateMachine>(
    config: Config,
    open: impl FnOnce(Arc<dyn Disk>) -> io::Result<S>,
) -> Result<(Handle<S>, Running), StartError> {
    start_with(config, Resources::default(), open).await
}

/// Resources that [`start`] opens itself, and that [`start_with`] can take from the caller.
#[derive(Debug, Default)]
pub struct Resources {
    /// The disk to use in place of [`Config::data_dir`]. That directory is then neither locked nor touched.
    pub disk: Option<Arc<dyn Disk>>,
    /// Bound listeners for peers, in place of [`Config::listen_peers`].
    pub listeners: Vec<TcpListener>,
}

/// Like [`start`], with resources of the caller.
///
/// # Errors
/// As [`start`].
pub async fn start_with<S: StateMachine>(
    config: Config,
    resources: Resources,
    open: impl FnOnce(Arc<dyn Disk>) -> io::Result<S>,
) -> Result<(Handle<S>, Running), StartError> {
    start_over(plain, config, resources, open).await
}

/// Like [`start_with`]. `connections` makes the transport from the listeners, unless the configuration has
/// one. Its second argument says after how much silence a connection ends.
async fn start_over<S: StateMachine>(
    connections: impl FnOnce(Vec<TcpListener>, Duration) -> Result<Arc<dyn Transport>, StartError>,
    config: Config,
    resources: Resources,
    open: impl FnOnce(Arc<dyn Disk>) -> io::Result<S>,
) -> Result<(Handle<S>, Running), StartError> {
    if let Some(problem) = config.problem() {
        return Err(StartError::Config(problem));
    }
    if config.transport.is_some() && !(config.listen_peers.is_empty() && resources.listeners.is_empty()) {
        let both = "a custom transport does its own listening: do not also set listen addresses or sockets";
        return Err(StartError::Config(both.into()));
    }
    let (disk, lock) = match resources.disk {
        Some(disk) => (disk, None),
        None => open_directory(&config.data_dir)?,
    };
    let listens = !(config.listen_peers.is_empty() && resources.listeners.is_empty());
    let (own_executor, executor) = match Spawner::current() {
        Some(shared) => (None, shared),
        None => {
            let executor = Executor::start().map_err(StartError::io("start the threads that run Raft"))?;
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
    let mut config = config;
    let opened = open_state(&mut config, &disk, listens, open)?;
    let (shared, links) = share(&config, &opened);
    let incarnation = opened.myself.info.incarnation;
    let refusal_disk = disk.clone();
    let shutdown_timeout = config.shutdown_timeout();
    // Requests wait for the driver meanwhile, and need an answer in time.
    let gathering = config.election.min(config.timeout / 2);
    let Assembled {
        driver,
        first,
        threads,
        known_peers,
        founders,
    } = assemble(
        config,
        opened,
        (disk, &lock),
        transport,
        (shared.clone(), links),
        &executor,
    )?;
    // Dropping the set ends the driver, so the node ends with the current runtime.
    let mut task = JoinSet::new();
    let run = async move {
        founders.gather(gathering).await;
        driver.run(first).await
    };
    task.spawn_on(run, executor.runtime());
    let (sender, ended) = oneshot::channel();
    let ending = Ending(shared.clone());
    tokio::spawn(async move {
        // This logs the result at once, since the rest may take long.
        let mut result = driver_result(task.join_next().await.expect("the driver was spawned"));
        let released = async {
            // The driver's end has closed the threads' queues. The threads finish their work and release the
            // directory.
            for gone in threads {
                let _ = gone.await;
            }
            known_peers.close().await;
        };
        if tokio::time::timeout(shutdown_timeout, released).await.is_err() {
            tracing::error!(
                "the disk or the state machine is stalled: the data directory stays locked until this process exits"
            );
            result = result.and(Err(Fatal::DiskHangs));
        } else if let Err(Fatal::Refused(why)) = &result
            // The node ends either way. Without the record it may start again, and is refused again. Only
            // after very many such starts do the peers no longer recognise it.
            && let Err(error) = refused::note(&*refusal_disk, incarnation, why)
        {
            tracing::error!(%error, "cannot record that this data directory was rejected");
        }
        drop(own_executor);
        drop(refusal_disk);
        drop(lock);
        drop(ending);
        let _ = sender.send(result);
    });
    let (handle, runtime) = (Handle::new(shared), Runtime::current());
    let handle = match runtime.runtime_flavor() {
        RuntimeFlavor::CurrentThread => handle.for_thread(&runtime),
        _ => handle,
    };
    Ok((handle, Running { ended }))
}

/// The member to which a data directory belongs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owner {
    /// The cluster.
    pub cluster: u64,
    /// The member.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// The cluster's token, if the directory was founded with one.
    pub token: Option<String>,
}

/// Returns the member to which a data directory belongs. `None` if the directory does not exist, or if no
/// node was started there yet. It locks nothing, and changes nothing but the modes of files that other users
/// can read.
///
/// # Errors
/// If the `identity` file cannot be read or is damaged.
pub fn owner(dir: &Path) -> Result<Option<Owner>, StartError> {
    Ok(identity_in(dir)?.map(|identity| Owner {
        cluster: identity.cluster(),
        id: identity.member(),
        name: identity.name().to_owned(),
        token: identity.token().map(str::to_owned),
    }))
}

/// Records another name for the member that owns a data directory, so that it starts with that
/// [`Config::name`]. The member keeps its id. Its description in the membership does not change.
///
/// # Errors
/// If the directory is in use, belongs to no member, or cannot be written.
pub fn rename_owner(dir: &Path, name: &str) -> Result<(), StartError> {
    let failed = || StartError::io(format!("rename the member in {}", dir.display()));
    let absent = || failed()(io::ErrorKind::NotFound.into());
    // This comes before the lock, which would create the directory.
    identity_in(dir)?.ok_or_else(absent)?;
    let (disk, _lock) = open_directory(dir)?;
    let mut identity = Identity::read(&*disk, dir)?.ok_or_else(absent)?;
    identity.rename(&*disk, name).map_err(failed())
}

/// Whether this is the directory of a founder whose cluster is not founded yet, so that its log is empty. It
/// must be started with the same list of members as before. Like [`owner`], this locks nothing.
///
/// # Errors
/// If the `identity` file or the log cannot be read.
pub fn awaits_founding(dir: &Path) -> Result<bool, StartError> {
    if identity_in(dir)?.is_none_or(|identity| identity.joins()) {
        return Ok(false);
    }
    let disk = DirDisk::open(dir).map_err(StartError::io(format!("open {}", dir.display())))?;
    Ok(!quorate_wal::is_written(&disk).map_err(OpenError::Disk)?)
}

/// The identity in a directory, if there is one.
pub(crate) fn identity_in(dir: &Path) -> Result<Option<Identity>, StartError> {
    if !dir.exists() {
        return Ok(None);
    }
    let disk = DirDisk::open(dir).map_err(StartError::io(format!(
        "open the data directory {}",
        dir.display()
    )))?;
    Identity::read(&disk, dir)
}

/// A node ready to run.
struct Assembled<S: StateMachine> {
    driver: Driver<S>,
    /// The state machine's first operations.
    first: Vec<MachineOp>,
    /// Each resolves when its thread has released everything.
    threads: [oneshot::Receiver<()>; 3],
    /// The caller closes it at the end.
    known_peers: Arc<KnownPeersFile>,
    /// The caller waits for them before it runs the driver.
    founders: Arc<Founders>,
}

/// Starts connections and threads, and makes the driver.
fn assemble<S: StateMachine>(
    config: Config,
    opened: Opened<S>,
    (disk, lock): (Arc<dyn Disk>, &Option<Arc<DirLock>>),
    transport: Arc<dyn Transport>,
    (shared, links): (Arc<Shared<S>>, Links),
    executor: &Spawner,
) -> Result<Assembled<S>, StartError> {
    let runtime = Runtime::current();
    let _entered = executor.runtime().enter();
    let reports: Reports = {
        let shared = shared.clone();
        Arc::new(move |report| shared.inbox.done(Done::Report(report)))
    };
    let began = Instant::now();
    let known_peers = Arc::new(KnownPeersFile::new(
        opened.known_peers,
        disk.clone(),
        lock.clone(),
        reports.clone(),
    ));
    let served = opened.myself.info.served.clone();
    let founders = Founders::new(Gathering::of(opened.node.raft()));
    let setup = Setup {
        myself: Arc::new(opened.myself),
        links: links.clone(),
        known_peers: known_peers.clone(),
        requests: shared.requests.clone(),
        metrics: shared.metrics.clone(),
        reports: founders.clone().watching(reports.clone()),
        transport,
        runtimes: Runtimes {
            node: Runtime::current(),
            peers: config.peer_runtime.clone().unwrap_or_else(Runtime::current),
        },
    };
    let (network, frames) = Network::start(setup);
    tokio::spawn(note_service(served, shared.status.subscribe()));
    let spawned = |what| StartError::io(format!("start the {what} thread"));
    let (log, log_gone) = DiskThread::spawn(
        opened.wal,
        disk.clone(),
        lock.clone(),
        shared.metrics.clone(),
        reports,
        executor.clone(),
    )
    .map_err(spawned("disk"))?;
    let flushed = shared.clone();
    let (flusher, flusher_gone) = Flusher::spawn(disk, lock.clone(), move |done| {
        flushed.inbox.done(Done::Flushed(done))
    })
    .map_err(spawned("flusher"))?;
    announce(&config, &opened.node);
    let Opened {
        node,
        machine,
        first,
        known_addresses,
        ..
    } = opened;
    let (guard, machine_gone) = DirectoryGuard::new(lock.clone());
    let parts = Parts {
        config,
        node,
        machine: Machine {
            machine,
            flusher,
            executor: executor.clone(),
            runtime,
            guard,
        },
        log,
        links,
        known_addresses,
        network,
        frames,
        shared,
        began,
    };
    Ok(Assembled {
        driver: Driver::new(parts),
        first,
        threads: [log_gone, flusher_gone, machine_gone],
        known_peers,
        founders,
    })
}

fn announce(config: &Config, node: &Node) {
    tracing::info!(
        member = %format_args!("{:x}", config.id.0),
        cluster = %format_args!("{:x}", config.cluster),
        name = %config.name,
        last_log = %node.raft().last(),
        "started"
    );
}

/// Wakes the callers of [`Handle::shutdown`] however the node ends, even if its runtime shuts down.
struct Ending<S: StateMachine>(Arc<Shared<S>>);

impl<S: StateMachine> Drop for Ending<S> {
    fn drop(&mut self) {
        self.0.ended.send_replace(true);
    }
}

/// A disk, and the lock on its directory if it has one.
pub(crate) type Directory = (Arc<dyn Disk>, Option<Arc<DirLock>>);

pub(crate) fn open_directory(dir: &Path) -> Result<Directory, StartError> {
    let disk = DirDisk::open(dir).map_err(StartError::io(format!(
        "open the data directory {}",
        dir.display()
    )))?;
    let lock = DirLock::take(dir)?;
    Ok((Arc::new(disk), Some(Arc::new(lock))))
}

/// These listeners, or else new ones on the configured addresses.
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
fn plain(listeners: Vec<TcpListener>, dead_after: Duration) -> Result<Arc<dyn Transport>, StartError> {
    let transport = TcpTransport::new(listeners, dead_after).map_err(StartError::io("listen for peers"))?;
    Ok(Arc::new(transport))
}

fn share<S: StateMachine>(config: &Config, opened: &Opened<S>) -> (Arc<Shared<S>>, Links) {
    let links = Links::new(config.id);
    let raft = opened.node.raft();
    // Removed members are refused from the beginning. Only founders dial before the driver runs, since the
    // driver waits until they have connected.
    let removed = raft.log().config_at(raft.commit()).removed.clone();
    let dialled = match Gathering::of(raft).is_complete() {
        true => BTreeMap::new(),
        false => opened.known_addresses.clone(),
    };
    links.set_members(dialled, raft.config().clone(), removed);
    let status = Status {
        id: config.id,
        cluster: config.cluster,
        term: raft.term(),
        commit: raft.commit(),
        applied: opened.machine.applied().index,
        durable: opened.machine.durable(),
        last_log: raft.last(),
        membership: Arc::new(Membership::of(raft.config())),
        ..Status::default()
    };
    let shared = Arc::new(Shared {
        inbox: Inbox::new(),
        status: watch::channel(status).0,
        events: Default::default(),
        ended: watch::channel(false).0,
        metrics: Arc::default(),
        requests: Arc::new(PeerRequests::new(
            config.id,
            Arc::new(links.clone()),
            config.timeout,
            max_request(config),
        )),
        election: config.election,
        mailboxes: Mutex::default(),
        log: Arc::default(),
    });
    (shared, links)
}

fn driver_result(driver: Result<Result<(), Fatal>, JoinError>) -> Result<(), Fatal> {
    let result = match driver {
        Ok(result) => result,
        Err(error) => Err(Fatal::Panic(match error.try_into_panic() {
            Ok(panic) => panic_text(&*panic),
            Err(_) => "the runtime was shut down".to_owned(),
        })),
    };
    match &result {
        Ok(()) => tracing::info!("stopped"),
        Err(fatal) => tracing::error!(%fatal, "stopped"),
    }
    result
}
