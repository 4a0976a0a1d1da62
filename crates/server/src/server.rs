//! Starts a server: binds the ports, then starts the replica, then its front ends. Ends it: accepts no
//! more connections, then stops the node, which lets the backup save the last changes.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use quorate::{Executor, Fatal, Handle, StartError};
use quorate_backup::archive::Backup;
use quorate_consul::NetworkProber;
use quorate_etcd::Frontend;
use quorate_member::supervise::{first_panic, supervise};
use quorate_member::{KvMachine, Replica, Running};
use thiserror::Error;
use tokio::runtime::Handle as Runtime;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use crate::client_threads::Runtimes;
use crate::config::{Address, Port, ServerConfig, Serves};
use crate::dns::{self, DnsHandler};
use crate::http::metrics::round_trips;
use crate::http::{Context, HttpHandler, peer_port, recent};
use crate::listener::{self, ConnectionHandler, Connections, Listener, Protocol, Worker};
use crate::open_files::{max_connections, max_probes, raise_descriptor_limit};
use crate::sockets::Socket;
use crate::tls::ClientTls;
use crate::zookeeper::{self, ZooKeeperHandler};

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

/// A running server.
#[derive(Debug)]
pub struct Server {
    handle: Handle<KvMachine>,
    replica: Weak<Replica>,
    running: Running,
    addresses: Vec<SocketAddr>,
    zookeeper_addresses: Vec<SocketAddr>,
    consul_addresses: Vec<SocketAddr>,
    dns_addresses: Vec<SocketAddr>,
    stop: watch::Sender<bool>,
    /// Accept connections.
    tasks: JoinSet<()>,
    /// Closes when all connections have ended: each holds a sender, and nothing is ever sent.
    connections: mpsc::Receiver<()>,
    /// For the connections of clients and members.
    _runtimes: Runtimes,
    /// Runs the node and the server's tasks. Last, because dropping it ends them.
    executor: Option<Executor>,
}

/// Starts a server on threads of its own, which end when it is dropped. It answers from the moment this
/// returns; requests for data wait until this member has caught up with what it had shown before.
///
/// # Errors
/// If a client address is taken or the node does not start; nothing is left running then.
pub async fn start(config: ServerConfig) -> Result<Server, ServeError> {
    start_boxed(config).await
}

/// The body of an `async fn` is compiled in the crate that awaits it. Boxing it here compiles the server once, at
/// this crate's optimization level, instead of in every program that starts one.
#[inline(never)]
fn start_boxed(config: ServerConfig) -> BoxFuture<'static, Result<Server, ServeError>> {
    Box::pin(on_executor(assemble(config)))
}

/// Starts the server on the executor of its node. Clients that are served there wake no other thread.
async fn on_executor(
    start: impl Future<Output = Result<Server, ServeError>> + Send + 'static,
) -> Result<Server, ServeError> {
    let executor = Executor::start().map_err(|source| StartError::Io {
        what: "start the threads that run Raft".into(),
        source,
    })?;
    let started = executor.runtime().spawn(start).await;
    let mut server = started.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))?;
    server.executor = Some(executor);
    Ok(server)
}

async fn assemble(config: ServerConfig) -> Result<Server, ServeError> {
    let ports = config.distinct_ports();
    let tls = config.client_tls.clone().map(ClientTls::new);
    let no_threads = |source| StartError::Io {
        what: "start threads for clients".into(),
        source,
    };
    let mut runtimes = Runtimes::start(config.client_threads).map_err(no_threads)?;
    // The first thread for clients also accepts their connections and tells watchers what changes.
    let clients_on = runtimes.for_clients().next().unwrap_or_else(Runtime::current);
    // This comes before anything is started: a port in use is found first, and leaves nothing running.
    let wanted = ports.iter().map(|port| (port.address.clone(), port.tls));
    let sockets = bind(wanted, &config, &clients_on)?;
    let wanted = config
        .zookeeper_ports
        .iter()
        .map(|port| (Address::Tcp(port.address), port.tls));
    let zookeeper_sockets = bind(wanted, &config, &clients_on)?;
    let wanted = config
        .consul_ports
        .iter()
        .map(|port| (Address::Tcp(port.address), port.tls));
    let consul_sockets = bind(wanted, &config, &clients_on)?;
    let bound = [&sockets, &zookeeper_sockets, &consul_sockets];
    let [addresses, zookeeper_addresses, consul_addresses] = bound.map(|sockets| {
        sockets
            .iter()
            .filter_map(|(_, address)| *address)
            .collect::<Vec<_>>()
    });
    let (mut dns_sockets, mut dns_addresses) = (Vec::new(), Vec::new());
    for &address in &config.dns_ports {
        let runtime = runtimes.add("quorate-dns").map_err(no_threads)?;
        let _entered = runtime.enter();
        let (tcp, udp, bound) = dns::bind(address).map_err(|source| ServeError::Listen {
            address: Address::Tcp(address),
            source,
        })?;
        dns_sockets.push((tcp, udp, runtime.clone()));
        dns_addresses.push(bound);
    }
    let max_connections = max_connections(raise_descriptor_limit());
    let max_probes = max_probes(max_connections, &config);

    let backup = config.backup.clone().map(Backup::new);
    let backup = backup.map(|backup| backup.with_bootstrap_cluster(config.node.cluster));
    let mut node = config.node.clone();
    node.peer_runtime = runtimes.for_peers();
    let mut options = config.member.clone();
    if options.client_urls.is_empty() {
        options.client_urls = client_urls(&ports, &sockets);
    }
    let (stores, started) = crate::witness::stores(&config);
    options.witness_store = Some(stores);
    if max_probes > 0 {
        let runtime = runtimes.add("quorate-checks").map_err(no_threads)?;
        options.prober = Some(Arc::new(NetworkProber::new(
            config.consul.check_networks.clone(),
            max_probes,
            runtime,
        )));
    }
    options.archiver = backup.as_ref().map(Backup::archiver);
    options.watch_runtime = Some(clients_on.clone());
    let (replica, mut running) = Replica::start(node, options).await?;
    started.send_replace(Arc::downgrade(&replica));
    if let Some(backup) = &backup {
        running.spawn(backup.clone().run(replica.clone()));
    }

    let zookeeper = zookeeper::frontend(&replica, &config, &zookeeper_addresses);
    if let Some(zookeeper) = &zookeeper {
        running.spawn(zookeeper.run());
    }
    let ctx = Arc::new(Context {
        etcd: Frontend::new(replica.clone(), config.etcd),
        config: Arc::new(config),
        zookeeper,
        replica,
        backup,
        consul_responses: Arc::default(),
        round_trips: Arc::default(),
        recent: Arc::default(),
        health_checks: Arc::default(),
        started: SystemTime::now(),
        connections: Arc::default(),
        socket_turns: Default::default(),
        scrape_turn: Arc::default(),
    });
    peer_port::serve(&ctx);
    let measured = ctx.clone();
    running.spawn(supervise("round-trip metrics", move || {
        round_trips::measure(measured.clone())
    }));
    let sampled = ctx.clone();
    running.spawn(supervise("recent counts", move || {
        recent::sample(sampled.clone())
    }));

    let replica = ctx.replica.clone();
    running.spawn(supervise("root password reset", move || {
        crate::root_password::serve(replica.clone())
    }));

    let console = ctx.console();
    running.spawn(supervise("admin API", move || console.clone().answer_peers()));

    let threads = client_threads(&runtimes, &ctx);
    let (stop, stopped) = watch::channel(false);
    let failed_handshakes = ctx.recent.failed_handshakes.clone();
    let (open, connections) = Connections::new(
        max_connections - max_probes,
        ctx.connections.clone(),
        failed_handshakes,
    );
    let mut tasks = JoinSet::new();
    let mut accept = |listener, handler: &dyn Fn(&Arc<Context>) -> Arc<dyn ConnectionHandler>| {
        let workers = threads.iter().map(|thread| Worker {
            runtime: thread.runtime.clone(),
            handler: handler(&thread.ctx),
            load: thread.load.clone(),
        });
        let accept = listener::accept(listener, workers.collect(), open.clone(), stopped.clone());
        tasks.spawn_on(accept, &clients_on);
    };
    for (port, (socket, _)) in ports.iter().zip(sockets) {
        let listener = Listener::new(socket, port, tls.as_ref(), &ctx.config);
        accept(listener, &|ctx| {
            Arc::new(HttpHandler::new(ctx.clone(), port.serves))
        });
    }
    for (port, (socket, _)) in ctx.config.zookeeper_ports.iter().zip(zookeeper_sockets) {
        let listener =
            Listener::with_one_scheme(socket, tls.clone().filter(|_| port.tls), Protocol::ZooKeeper);
        accept(listener, &|ctx| {
            Arc::new(ZooKeeperHandler(
                ctx.zookeeper.clone().expect("a port starts the front end"),
            ))
        });
    }
    for (port, (socket, _)) in ctx.config.consul_ports.iter().zip(consul_sockets) {
        let listener = Listener::with_one_scheme(socket, tls.clone().filter(|_| port.tls), Protocol::Http);
        accept(listener, &|ctx| Arc::new(HttpHandler::for_consul(ctx.clone())));
    }
    for (tcp, udp, runtime) in dns_sockets {
        let frontend = quorate_consul::Frontend::new(ctx.replica.clone(), ctx.config.consul.clone());
        tasks.spawn_on(dns::serve_udp(udp, frontend.clone(), stopped.clone()), &runtime);
        let worker = Worker {
            runtime: runtime.clone(),
            handler: Arc::new(DnsHandler(frontend)),
            load: Arc::default(),
        };
        let listener = Listener::with_one_scheme(tcp, None, Protocol::Dns);
        tasks.spawn_on(
            listener::accept(listener, vec![worker], open.clone(), stopped.clone()),
            &runtime,
        );
    }
    Ok(Server {
        handle: ctx.replica.node().clone(),
        replica: Arc::downgrade(&ctx.replica),
        running,
        addresses,
        zookeeper_addresses,
        consul_addresses,
        dns_addresses,
        stop,
        tasks,
        connections,
        _runtimes: runtimes,
        executor: None,
    })
}

/// A thread that serves the clients of all ports.
struct ClientThread {
    runtime: Runtime,
    ctx: Arc<Context>,
    load: Arc<()>,
}

/// The threads for clients, or the current one if there are none.
fn client_threads(runtimes: &Runtimes, ctx: &Arc<Context>) -> Vec<ClientThread> {
    let thread = |runtime, ctx| ClientThread {
        runtime,
        ctx,
        load: Arc::default(),
    };
    let dedicated = |runtime: Runtime| thread(runtime.clone(), Arc::new(ctx.for_thread(&runtime)));
    let mut threads: Vec<_> = runtimes.for_clients().map(dedicated).collect();
    if threads.is_empty() {
        threads.push(thread(Runtime::current(), ctx.clone()));
    }
    threads
}

impl Server {
    /// The bound ports, in the order of [`ServerConfig::ports`].
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// The bound ports for ZooKeeper clients, in the order of [`ServerConfig::zookeeper_ports`].
    pub fn zookeeper_addresses(&self) -> &[SocketAddr] {
        &self.zookeeper_addresses
    }

    /// The bound ports for Consul clients, in the order of [`ServerConfig::consul_ports`].
    pub fn consul_addresses(&self) -> &[SocketAddr] {
        &self.consul_addresses
    }

    /// The bound ports for DNS, in the order of [`ServerConfig::dns_ports`].
    pub fn dns_addresses(&self) -> &[SocketAddr] {
        &self.dns_addresses
    }

    /// The node.
    pub fn node(&self) -> &Handle<KvMachine> {
        &self.handle
    }

    /// Completes when the server answers clients' requests.
    pub(crate) fn until_ready(&self) -> impl Future<Output = ()> + use<> {
        crate::http::until_ready(self.replica.clone())
    }

    /// Completes when the node has ended by itself, or had to be stopped since something else here panicked:
    /// a server without watches, or one whose leases never run out, looks healthy and is not. Do not call
    /// this again after it has completed.
    ///
    /// # Errors
    /// Why it could not go on.
    pub async fn ended(&mut self) -> Result<(), Fatal> {
        self.running.ended(first_panic(&mut self.tasks)).await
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
            ..
        } = self;
        // Whatever is in flight is answered by the ending node, and the answers get a moment to leave.
        handle.shutdown().await;
        if tokio::time::timeout(GRACE, connections.recv()).await.is_err() {
            tracing::debug!("some clients were still connected at shutdown");
        }
        running.join().await
    }
}

/// Binds the ports for this runtime, and returns their addresses. Each comes with whether it needs TLS.
fn bind(
    ports: impl Iterator<Item = (Address, bool)>,
    config: &ServerConfig,
    runtime: &Runtime,
) -> Result<Vec<(Socket, Option<SocketAddr>)>, ServeError> {
    let _entered = runtime.enter();
    let bind = |address: &Address, tls: bool| -> io::Result<(Socket, Option<SocketAddr>)> {
        if tls && config.client_tls.is_none() {
            return Err(io::Error::other("no TLS certificate is configured"));
        }
        let socket = Socket::bind(address, &config.listeners)?;
        let bound = address.port().zip(socket.address()?);
        Ok((
            socket,
            bound.map(|(requested, bound)| crate::sockets::as_requested(requested, bound)),
        ))
    };
    let bound = ports
        .map(|(address, tls)| bind(&address, tls).map_err(|source| ServeError::Listen { address, source }));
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use quorate_base::NodeId;

    use super::*;
    use crate::Member;

    #[tokio::test]
    async fn a_part_that_panics_ends_the_server() {
        let dir = std::env::temp_dir().join(format!("quorate-server-{}", std::process::id()));
        let member = Member {
            name: "seven".into(),
            peer_urls: vec!["http://127.0.0.1:0".into()],
        };
        let members = BTreeMap::from([(NodeId(7), member)]);
        let mut config = ServerConfig::new(NodeId(7), 77, members, &dir);
        config.ports = vec![Port::plain(([127, 0, 0, 1], 0))];
        let mut server = start(config).await.unwrap();
        server.running.spawn(async { panic!("a bug of this test") });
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
