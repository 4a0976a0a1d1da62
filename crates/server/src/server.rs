//! Starts a server: binds the ports, then starts the node, then the tasks that need it. Ends it: accepts no
//! more connections, then stops the node, which lets the backup save the last changes.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use quorate::{Fatal, Handle, Running, StartError};
use quorate_kv::Options;
use quorate_kv::watch::{Hub, HubOptions};
use thiserror::Error;
use tokio::runtime::Handle as Runtime;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;

use crate::auth::Authentication;
use crate::backup::archive::{self, BackupState};
use crate::calls::Calls;
use crate::client_threads::{ClientThread, Runtimes};
use crate::config::{Address, Port, ServerConfig, Serves};
use crate::context::Context;
use crate::http::metrics::round_trips;
use crate::leases::Leases;
use crate::list_threads::ListThreads;
use crate::listener::Listener;
use crate::machine::{KvMachine, Observers, StoreStatus};
use crate::members::MemberAttributes;
use crate::open_files::{max_connections, raise_descriptor_limit};
use crate::sockets::Socket;
use crate::supervise::supervise;
use crate::tls::ClientTls;
use crate::{auto_compaction, consistency, hub, leases, listener, members, peer_requests, ready, space};

/// At most this many clients get a snapshot at a time. Others wait.
const SNAPSHOTS: usize = 4;

/// How long open connections may take to finish their requests when the server stops.
pub(crate) const GRACE: Duration = Duration::from_secs(2);

/// Why a server did not start.
#[derive(Debug, Error)]
pub enum ServeError {
    /// A client address could not be bound.
    #[error("cannot listen for clients on {address}: {source}")]
    Listen {
        /// The address.
        address: Address,
        /// The system's answer.
        source: io::Error,
    },
    /// The node did not start.
    #[error(transparent)]
    Node(#[from] StartError),
}

/// Why a server that was serving ended.
#[derive(Debug, Error)]
pub enum EndError {
    /// It did not start.
    #[error(transparent)]
    Start(#[from] ServeError),
    /// The node could not go on.
    #[error(transparent)]
    Fatal(#[from] Fatal),
}

/// A running server.
#[derive(Debug)]
pub struct Server {
    handle: Handle<KvMachine>,
    running: Running,
    addresses: Vec<SocketAddr>,
    stop: watch::Sender<bool>,
    /// Accept connections.
    tasks: JoinSet<()>,
    /// Background tasks. The server ends if one panics that is not supervised.
    helpers: JoinSet<()>,
    /// Closes when all connections have ended: each holds a sender, and nothing is ever sent.
    connections: mpsc::Receiver<()>,
    /// Why this member must end, if a part of it finds out.
    failed: mpsc::Receiver<Fatal>,
    /// For the connections of clients and members.
    _runtimes: Runtimes,
}

/// Starts a server and serves until `shutdown` completes or the node cannot go on. After `shutdown`,
/// leadership is handed over and everything is written before this returns.
///
/// # Errors
/// If the server does not start, or ends by itself.
pub async fn serve(config: ServerConfig, shutdown: impl Future<Output = ()>) -> Result<(), EndError> {
    let mut server = start(config).await?;
    tokio::select! {
        ended = server.ended() => Ok(ended?),
        () = shutdown => Ok(server.shutdown().await?),
    }
}

/// Starts a server on the current tokio runtime. It answers from the moment this returns; requests
/// for data wait until this member has caught up with what it had shown before.
///
/// # Errors
/// If a client address is taken or the node does not start; nothing is left running then.
pub async fn start(config: ServerConfig) -> Result<Server, ServeError> {
    let ports = config.ports();
    let tls = config.client_tls.clone().map(ClientTls::new);
    let runtimes = Runtimes::start(config.client_threads).map_err(|source| StartError::Io {
        what: "start threads for clients".into(),
        source,
    })?;
    // The first thread for clients also accepts their connections and tells watchers what changes.
    let clients_on = runtimes.for_clients().next().unwrap_or_else(Runtime::current);
    // This comes before anything is started: a port in use is found first, and leaves nothing running.
    let sockets = bind(&ports, tls.is_some(), &config.listeners, &clients_on)?;
    let addresses = sockets.iter().filter_map(|(_, address)| *address).collect();
    let slots = Arc::new(Semaphore::new(max_connections(raise_descriptor_limit())));
    let (store_status, leases) = (Arc::new(StoreStatus::default()), Arc::new(Leases::default()));
    let auth = Arc::new(Authentication::new(&config.auth));
    let (events, events_out) = mpsc::unbounded_channel();
    let backup = config.backup.is_some().then(Arc::<BackupState>::default);
    let observers = Observers {
        store_status: store_status.clone(),
        leases: leases.clone(),
        auth: auth.clone(),
        events,
        backup: backup.clone(),
    };
    let mut at_open = None;
    let mut config = config;
    let options = Options::of_member(config.id.0);
    let mut node = config.node();
    node.peer_runtime = runtimes.for_peers();
    let (handle, running) = quorate::start(node, |disk| {
        let machine = KvMachine::open(disk, options, observers)?;
        let (revision, compacted) = (machine.kv().revision(), machine.kv().compacted_revision());
        at_open = Some((revision, compacted, machine.shared()));
        Ok(machine)
    })
    .await?;
    // The ids in the data directory count. Those in the flags may date from before this member's cluster
    // changed.
    let owner = handle.status();
    (config.id, config.cluster) = (owner.id, owner.cluster);
    let (revision, compacted, kv) = at_open.expect("a node that has started has opened its machine");
    let options = HubOptions {
        fragment_bytes: config.max_request_bytes,
        ..HubOptions::default()
    };
    let hub = Hub::new(options, revision, compacted);
    let (hub, hub_task) = hub::connect(
        hub,
        handle.clone(),
        config.cluster,
        config.progress_interval,
        events_out,
        auth.subscribe(),
    );

    let client_urls = match config.advertise_clients.is_empty() {
        true => client_urls(&ports, &sockets),
        false => config.advertise_clients.clone(),
    };
    let (caught_up, ready) = watch::channel(false);
    let (fail, failed) = mpsc::channel(1);
    let extensive_metrics = config.extensive_metrics;
    let ctx = Arc::new(Context {
        ready,
        attributes: Arc::new(MemberAttributes::new(config.id, &config.name, client_urls)),
        status: handle.subscribe(),
        handle: handle.clone(),
        kv: None,
        config: Arc::new(config),
        store_status,
        leases,
        auth,
        hub,
        fail,
        backup,
        snapshots: Arc::new(Semaphore::new(SNAPSHOTS)),
        list_threads: ListThreads::new(),
        calls: Arc::new(Calls::new(extensive_metrics)),
        round_trips: Default::default(),
        health_checks: Default::default(),
        started: SystemTime::now(),
        connections: Default::default(),
    });
    let (stop, stopped) = watch::channel(false);
    let mut tasks = JoinSet::new();
    let (connected, connections) = mpsc::channel(1);
    let mut helpers = start_helpers(&ctx, caught_up);
    helpers.spawn_on(hub_task.run(), &clients_on);
    let mut threads = ClientThread::on(runtimes.for_clients(), &ctx, &kv);
    if threads.is_empty() {
        threads.push(ClientThread::new(clients_on.clone(), ctx));
    }
    for (port, (socket, _)) in ports.iter().zip(sockets) {
        let listener = Listener {
            socket,
            tls: tls.clone().filter(|_| port.tls),
            serves: port.serves,
        };
        let threads = threads.clone();
        let accept = listener::accept(
            listener,
            threads,
            stopped.clone(),
            connected.clone(),
            slots.clone(),
        );
        tasks.spawn_on(accept, &clients_on);
    }
    Ok(Server {
        handle,
        running,
        addresses,
        stop,
        tasks,
        helpers,
        connections,
        failed,
        _runtimes: runtimes,
    })
}

impl Server {
    /// The bound ports, in the order of the configuration: [`ServerConfig::listen_clients`], then those of
    /// [`ServerConfig::more_ports`].
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// The node.
    pub fn node(&self) -> &Handle<KvMachine> {
        &self.handle
    }

    /// Completes when the node has ended by itself, or had to be stopped since something else here panicked:
    /// a server without watches, or one whose leases never run out, looks healthy and is not. Do not call
    /// this again after it has completed.
    ///
    /// # Errors
    /// Why it could not go on.
    pub async fn ended(&mut self) -> Result<(), Fatal> {
        let why = tokio::select! {
            ended = &mut self.running => return ended,
            Some(fatal) = self.failed.recv() => {
                self.handle.shutdown().await;
                return Err(fatal);
            }
            why = panicked(&mut self.helpers) => why,
            why = panicked(&mut self.tasks) => why,
        };
        tracing::error!(%why, "a part of this server panicked: stopping");
        self.handle.shutdown().await;
        Err(Fatal::Panic(why))
    }

    /// Ends the server in order: no new connections, leadership handed over, everything written.
    ///
    /// # Errors
    /// If the node could not go on before or while it stopped.
    pub async fn shutdown(mut self) -> Result<(), Fatal> {
        self.stop.send_replace(true);
        while self.tasks.join_next().await.is_some() {}
        let Server {
            handle,
            running,
            mut connections,
            helpers: _helpers,
            ..
        } = self;
        // Whatever is in flight is answered by the ending node, and the answers get a moment to leave.
        handle.shutdown().await;
        if tokio::time::timeout(GRACE, connections.recv()).await.is_err() {
            tracing::debug!("some clients did not hang up");
        }
        running.await
    }
}

/// Binds the ports for this runtime, and returns their addresses.
fn bind(
    ports: &[Port],
    has_certificate: bool,
    open: &[Arc<TcpListener>],
    runtime: &Runtime,
) -> Result<Vec<(Socket, Option<SocketAddr>)>, ServeError> {
    let _entered = runtime.enter();
    let bind = |port: &Port| -> io::Result<(Socket, Option<SocketAddr>)> {
        if port.tls && !has_certificate {
            return Err(io::Error::other("there is no certificate for it"));
        }
        let socket = Socket::bind(&port.address, open)?;
        let address = socket.address()?;
        Ok((socket, address))
    };
    let bound = ports.iter().map(|port| {
        bind(port).map_err(|source| ServeError::Listen {
            address: port.address.clone(),
            source,
        })
    });
    bound.collect()
}

/// The URLs of the ports for clients.
fn client_urls(ports: &[Port], sockets: &[(Socket, Option<SocketAddr>)]) -> Vec<String> {
    let is_for_clients = |port: &Port| matches!(port.serves, Serves::Everything | Serves::Grpc);
    let clients = ports.iter().zip(sockets).filter(|(port, _)| is_for_clients(port));
    let url = |(port, (_, address)): (&Port, &(Socket, Option<SocketAddr>))| match port.tls {
        true => address.map(|address| format!("https://{address}")),
        false => address.map(|address| format!("http://{address}")),
    };
    clients.filter_map(url).collect()
}

/// Starts the background tasks that need only the context. One of them sets `caught_up`.
fn start_helpers(ctx: &Arc<Context>, caught_up: watch::Sender<bool>) -> JoinSet<()> {
    let mut helpers = JoinSet::new();
    helpers.spawn(peer_requests::serve(ctx.clone(), ctx.handle.peer_requests()));
    helpers.spawn(leases::run(ctx.clone()));
    helpers.spawn(space::run(ctx.clone()));
    helpers.spawn(ready::run(ctx.clone(), caught_up));
    // The backup supervises itself, on its own thread.
    helpers.spawn(archive::keep(ctx.clone()));
    helpers.spawn(optional(ctx, "member attributes", members::exchange_attributes));
    helpers.spawn(optional(ctx, "member publication", members::publish));
    helpers.spawn(optional(ctx, "auto compaction", auto_compaction::run));
    helpers.spawn(optional(ctx, "consistency checks", consistency::run));
    helpers.spawn(optional(ctx, "round-trip metrics", round_trips::measure));
    helpers
}

/// A task that the server can serve without. It is restarted after a panic.
fn optional<F: Future<Output = ()>>(
    ctx: &Arc<Context>,
    name: &'static str,
    task: fn(Arc<Context>) -> F,
) -> impl Future<Output = ()> + use<F> {
    let ctx = ctx.clone();
    supervise(name, move || task(ctx.clone()))
}

/// Waits until a task panics, and returns the panic's message. Tasks that end without a panic are ignored.
async fn panicked(tasks: &mut JoinSet<()>) -> String {
    loop {
        match tasks.join_next().await {
            Some(Err(error)) if error.is_panic() => return error.to_string(),
            Some(_) => {}
            None => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use quorate_base::NodeId;

    use super::*;
    use crate::config::Member;

    #[tokio::test]
    async fn a_part_that_panics_ends_the_server() {
        let dir = std::env::temp_dir().join(format!("quorate-server-{}", std::process::id()));
        let member = Member {
            name: "seven".into(),
            peer_urls: vec!["http://127.0.0.1:0".into()],
        };
        let members = BTreeMap::from([(NodeId(7), member)]);
        let mut config = ServerConfig::new(NodeId(7), 77, members, &dir);
        config.listen_clients = vec![([127, 0, 0, 1], 0).into()];
        let mut server = start(config).await.unwrap();
        server.helpers.spawn(async { panic!("a bug of this test") });
        let ended = tokio::time::timeout(Duration::from_secs(120), server.ended()).await;
        let fatal = ended.expect("it ends").unwrap_err();
        assert!(
            matches!(&fatal, Fatal::Panic(why) if why.contains("a bug of this test")),
            "{fatal}"
        );
        assert!(server.node().status().stopping, "the node, too");
        drop(server);
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
