//! `etcd gateway start`: passes the connections of clients on to the members of a cluster, byte by byte. It
//! exists for set-ups that run it beside their clients, and starts only under the name `etcd`. `migrate`
//! passes clients on in the same way.

use std::ffi::OsString;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use clap::{CommandFactory, Parser, Subcommand};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{Semaphore, oneshot};

use crate::args::connection::switch;
use crate::args::rewrite::{Variables, rewrite};
use crate::client::Failure;
use crate::discovery::Resolver;
use crate::flags::value::parse_duration;
use crate::flags::{Program, Values};
use crate::{logging, notify, urls};

/// How long an endpoint may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause when the machine has no descriptors or memory left for a connection, so that accepting does not
/// spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// So many clients may wait at a socket when all reconnect at once.
const BACKLOG: u32 = 4096;

/// How long a member that cannot be reached comes after the others, unless an option says otherwise.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// Open files that are not for clients.
const RESERVED_FILES: u64 = 32;

/// Open files of a client: its connection, the one to a member, and one while the member's name is looked up.
const FILES_OF_A_CLIENT: u64 = 3;

/// Pass connections of clients on to the members of a cluster
#[derive(Debug, Parser)]
#[command(name = "etcd gateway", args_override_self = true)]
struct Gateway {
    #[command(subcommand)]
    command: GatewayCommand,
}

#[derive(Debug, Subcommand)]
enum GatewayCommand {
    /// Start the gateway
    Start {
        /// Where clients connect
        #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:23790")]
        listen_addr: String,
        /// The members
        #[arg(
            long,
            value_name = "HOST:PORT,...",
            value_delimiter = ',',
            default_value = "127.0.0.1:2379"
        )]
        endpoints: Vec<String>,
        /// A domain whose SRV records name the members, in place of --endpoints
        #[arg(long, value_name = "DOMAIN", default_value = "")]
        discovery_srv: String,
        /// Part of the records' names, where a domain has several clusters
        #[arg(long, value_name = "NAME", default_value = "")]
        discovery_srv_name: String,
        /// Whether members without TLS count that are found in this way
        #[arg(long, default_value = "false", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        #[arg(value_parser = switch)]
        insecure_discovery: bool,
        /// Has no effect: clients check the members' certificates themselves
        #[arg(long, value_name = "FILE")]
        trusted_ca_file: Option<String>,
        /// How long a member that cannot be reached comes after the others
        #[arg(long, default_value = "1m0s", value_parser = duration)]
        retry_delay: Duration,
    },
}

fn duration(text: &str) -> Result<Duration, String> {
    parse_duration(text).ok_or_else(|| "it is not a duration such as 30s or 1m".to_owned())
}

/// Parses what follows `etcd gateway`. As in etcd, flags may also stand before `start`.
fn parse(args: &[String]) -> Result<GatewayCommand, clap::Error> {
    let mut command = Gateway::command();
    command.build();
    let words = std::iter::once("etcd gateway".into()).chain(args.iter().map(OsString::from));
    let words = rewrite(&mut command, words.collect(), &Variables::default())?;
    Ok(Gateway::try_parse_from(words)?.command)
}

/// Runs the gateway with what follows `etcd gateway` on the command line.
pub fn run(args: &[String]) -> Result<(), Failure> {
    let GatewayCommand::Start {
        listen_addr,
        mut endpoints,
        discovery_srv,
        discovery_srv_name,
        insecure_discovery,
        trusted_ca_file: _,
        retry_delay,
    } = parse(args).unwrap_or_else(|error| error.exit());
    let mut defaults = Values::default();
    defaults.run_as(Program::Etcd);
    logging::start(&defaults).map_err(Failure::refused)?;
    if !discovery_srv.is_empty() {
        let found = Resolver::of_system().urls("etcd-client", &discovery_srv_name, &discovery_srv);
        endpoints = found.map_err(|why| Failure::refused(format!("--discovery-srv: {why}")))?;
        endpoints.retain(|url| insecure_discovery || url.starts_with("https"));
        if endpoints.is_empty() {
            return Err(Failure::refused(
                "--discovery-srv: no member has TLS; see --insecure-discovery",
            ));
        }
    }
    let endpoints: Vec<String> = endpoints
        .iter()
        .map(|endpoint| without_scheme(endpoint))
        .collect();
    crate::block_on(async {
        let listener = TcpListener::bind(&listen_addr).await;
        let listener =
            listener.map_err(|error| Failure::refused(format!("cannot listen on {listen_addr}: {error}")))?;
        tracing::info!(
            listen_addr,
            endpoints = endpoints.join(","),
            "ready to proxy client requests"
        );
        notify::tell("READY=1");
        serve(&listener, Arc::new(Members::new(endpoints, retry_delay))).await
    })
}

/// Passes the clients of some addresses on, on a thread of its own.
pub struct ClientForwarder {
    listeners: Vec<Arc<std::net::TcpListener>>,
    members: Arc<Members>,
    /// What ends the thread, if it runs.
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl ClientForwarder {
    /// Listens there. This needs a runtime. Clients wait at the sockets until they are passed on.
    pub fn new<'a>(
        addresses: &[SocketAddr],
        endpoints: impl Iterator<Item = &'a str>,
    ) -> Result<ClientForwarder, Failure> {
        let listen = |at: &SocketAddr| {
            let listener = listen(*at).map(Arc::new);
            listener.map_err(|error| Failure::refused(format!("cannot listen on {at}: {error}")))
        };
        Ok(ClientForwarder {
            listeners: addresses.iter().map(listen).collect::<Result<_, _>>()?,
            members: Arc::new(Members::new(endpoints.map(without_scheme).collect(), RETRY_DELAY)),
            running: None,
        })
    }

    /// The sockets, for who accepts clients after this.
    pub fn listeners(&self) -> Vec<Arc<std::net::TcpListener>> {
        self.listeners.clone()
    }

    /// Passes clients on from now on.
    pub fn pass_on(&mut self) -> Result<(), Failure> {
        if self.running.is_none() {
            let started = self.start();
            let cannot = |error| Failure::refused(format!("cannot pass clients on: {error}"));
            self.running = Some(started.map_err(cannot)?);
        }
        Ok(())
    }

    fn start(&self) -> io::Result<(oneshot::Sender<()>, JoinHandle<()>)> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        for listener in &self.listeners {
            let (listener, members) = (listener.try_clone()?, self.members.clone());
            let _entered = runtime.enter();
            let listener = TcpListener::from_std(listener)?;
            runtime.spawn(async move { serve(&listener, members).await });
        }
        let (stop, stopped) = oneshot::channel::<()>();
        // The end of the runtime closes all connections.
        let thread = std::thread::spawn(move || drop(runtime.block_on(stopped)));
        Ok((stop, thread))
    }

    /// Closes the connections of all clients.
    pub fn stop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            let _ = thread.join();
        }
    }
}

impl Drop for ClientForwarder {
    fn drop(&mut self) {
        self.stop();
    }
}

fn listen(at: SocketAddr) -> io::Result<std::net::TcpListener> {
    let socket = if at.is_ipv4() {
        TcpSocket::new_v4()?
    } else {
        TcpSocket::new_v6()?
    };
    socket.set_reuseaddr(true)?;
    socket.bind(at)?;
    socket.listen(BACKLOG)?.into_std()
}

/// Members are reached over TCP here, whatever clients speak with them.
fn without_scheme(endpoint: &str) -> String {
    let address = endpoint
        .split_once("://")
        .map_or(endpoint, |(_, address)| address);
    urls::dial_address(address)
}

/// How many clients may be connected. One more would make a member look unreachable.
fn max_clients() -> usize {
    let files = quorate_server::raise_descriptor_limit();
    files.map_or(Semaphore::MAX_PERMITS, |files| {
        let clients = files.saturating_sub(RESERVED_FILES) / FILES_OF_A_CLIENT;
        usize::try_from(clients).map_or(Semaphore::MAX_PERMITS, |most| {
            most.clamp(1, Semaphore::MAX_PERMITS)
        })
    })
}

async fn serve(listener: &TcpListener, members: Arc<Members>) -> Result<(), Failure> {
    let slots = Arc::new(Semaphore::new(max_clients()));
    loop {
        // Clients beyond the limit wait in the listener's queue until others leave.
        let slot = slots.clone().acquire_owned().await.expect("it is never closed");
        let mut client = match listener.accept().await {
            Ok((client, _)) => client,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a client connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let members = members.clone();
        tokio::spawn(async move {
            if let Some(mut member) = members.connect().await {
                // These fail only if a connection is gone.
                let _ = (client.set_nodelay(true), member.set_nodelay(true));
                let _ = copy_bidirectional(&mut client, &mut member).await;
            }
            drop(slot);
        });
    }
}

/// The members, and which of them could not be reached lately.
#[derive(Debug)]
struct Members {
    addresses: Vec<String>,
    retry_delay: Duration,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// Where the next client begins.
    next: usize,
    failed: Vec<Option<Instant>>,
}

impl Members {
    fn new(addresses: Vec<String>, retry_delay: Duration) -> Members {
        let state = State {
            next: 0,
            failed: vec![None; addresses.len()],
        };
        Members {
            addresses,
            retry_delay,
            state: Mutex::new(state),
        }
    }

    /// The members in the order in which to try them: in turn, and those that failed lately at the end.
    fn order(&self, now: Instant) -> Vec<usize> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let count = self.addresses.len();
        let mut order: Vec<usize> = (0..count).map(|at| (state.next + at) % count).collect();
        state.next = (state.next + 1) % count;
        order.sort_by_key(|at| state.failed[*at].is_some_and(|failed| now < failed + self.retry_delay));
        order
    }

    fn note(&self, at: usize, failed: Option<Instant>) {
        self.state.lock().unwrap_or_else(PoisonError::into_inner).failed[at] = failed;
    }

    /// A connection to a member; `None` if there is none.
    async fn connect(&self) -> Option<TcpStream> {
        for at in self.order(Instant::now()) {
            let address = &self.addresses[at];
            let error = match tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
                Ok(Ok(stream)) => {
                    self.note(at, None);
                    return Some(stream);
                }
                Ok(Err(error)) => error.to_string(),
                Err(_) => "no answer".to_owned(),
            };
            tracing::warn!(address, error, "cannot reach a member");
            self.note(at, Some(Instant::now()));
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_may_stand_on_both_sides_of_start() {
        for line in [
            "--listen-addr=a:1 --insecure-discovery --endpoints=b:1,c:1 start",
            "--endpoints b:1 --listen-addr a:1 start --endpoints c:1 --insecure-discovery=1",
            "--listen-addr z:9 start --listen-addr a:1 --endpoints b:1,c:1 --insecure-discovery",
        ] {
            let args: Vec<String> = line.split(' ').map(str::to_owned).collect();
            let GatewayCommand::Start {
                listen_addr,
                endpoints,
                insecure_discovery,
                ..
            } = parse(&args).expect(line);
            assert_eq!(
                (&*listen_addr, &*endpoints.join(","), insecure_discovery),
                ("a:1", "b:1,c:1", true),
                "{line}"
            );
        }
        assert!(parse(&["--listen=a:1".to_owned(), "start".to_owned()]).is_err());
    }

    #[test]
    fn clients_go_to_the_members_in_turn_and_last_to_those_that_failed() {
        let addresses = ["http://a:1/", "b:1", "https://c:1"].map(without_scheme);
        assert_eq!(addresses, ["a:1", "b:1", "c:1"]);
        let members = Members::new(addresses.to_vec(), Duration::from_secs(60));
        let now = Instant::now();
        assert_eq!(
            (members.order(now), members.order(now)),
            (vec![0, 1, 2], vec![1, 2, 0])
        );
        members.note(0, Some(now));
        assert_eq!(
            (members.order(now), members.order(now)),
            (vec![2, 1, 0], vec![1, 2, 0])
        );
        let later = now + Duration::from_secs(60);
        assert_eq!(
            (members.order(later), members.order(later)),
            (vec![1, 2, 0], vec![2, 0, 1])
        );
    }
}
