//! A TCP proxy that forwards client connections to the members of a cluster in turn, byte by byte. It is behind
//! `etcd gateway`, and serves a new member's clients during a migration.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use quorate_net::Resolver;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{Notify, Semaphore, oneshot};

/// How long an endpoint may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause when the machine has no descriptors or memory left for a connection, so that accepting does not
/// spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// So many clients may wait at a socket when all reconnect at once.
const BACKLOG: u32 = 4096;

/// How long a member that cannot be reached comes after the others.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// Open files that are not for clients.
const RESERVED_FILES: u64 = 32;

/// Open files of a client: its connection, the one to a member, and one while the member's name is looked up.
const FILES_OF_A_CLIENT: u64 = 3;

/// An address could not be bound.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address}: {error}")]
pub struct ListenError {
    address: SocketAddr,
    error: io::Error,
}

/// Passes the clients of some addresses on, on a thread of its own.
pub struct ClientForwarder {
    listeners: Vec<Arc<std::net::TcpListener>>,
    proxy: Arc<Proxy>,
    /// What ends the thread, if it runs.
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
    /// Whether clients are accepted, for other threads.
    is_accepting: Arc<AtomicBool>,
}

impl ClientForwarder {
    /// Listens there. This needs a runtime. Clients wait at the sockets until they are passed on.
    /// `members` and `max_files` are as for [`Proxy::new`].
    pub fn new(
        addresses: &[SocketAddr],
        members: Vec<String>,
        max_files: Option<u64>,
    ) -> Result<ClientForwarder, ListenError> {
        ClientForwarder::listening_with(listen, addresses, members, max_files)
    }

    /// Like [`new`](ClientForwarder::new), with the caller's way to make a non-blocking listener.
    pub fn listening_with(
        listen: fn(SocketAddr) -> io::Result<std::net::TcpListener>,
        addresses: &[SocketAddr],
        members: Vec<String>,
        max_files: Option<u64>,
    ) -> Result<ClientForwarder, ListenError> {
        let listen = |&address: &SocketAddr| {
            let listener = listen(address).map(Arc::new);
            listener.map_err(|error| ListenError { address, error })
        };
        Ok(ClientForwarder {
            listeners: addresses.iter().map(listen).collect::<Result<_, _>>()?,
            proxy: Arc::new(Proxy::new(members, RETRY_DELAY, max_files)),
            running: None,
            is_accepting: Arc::default(),
        })
    }

    /// The sockets, for who accepts clients after this.
    pub fn listeners(&self) -> Vec<Arc<std::net::TcpListener>> {
        self.listeners.clone()
    }

    /// The proxy that chooses a member for each client.
    pub fn proxy(&self) -> Arc<Proxy> {
        self.proxy.clone()
    }

    /// Returns a function that tells whether a client that connects now reaches a healthy member.
    pub fn readiness(&self) -> impl Fn() -> bool + Send + Sync + use<> {
        let (is_accepting, proxy) = (self.is_accepting.clone(), self.proxy());
        move || is_accepting.load(Relaxed) && proxy.has_healthy_member()
    }

    /// Passes clients on from now on.
    pub fn pass_on(&mut self) -> io::Result<()> {
        if self.running.is_none() {
            self.running = Some(self.start()?);
            self.is_accepting.store(!self.listeners.is_empty(), Relaxed);
        }
        Ok(())
    }

    fn start(&self) -> io::Result<(oneshot::Sender<()>, JoinHandle<()>)> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        for listener in &self.listeners {
            let _entered = runtime.enter();
            let listener = TcpListener::from_std(listener.try_clone()?)?;
            runtime.spawn(self.proxy.clone().serve(listener));
        }
        let (stop, stopped) = oneshot::channel::<()>();
        // The end of the runtime closes all connections.
        let thread = std::thread::spawn(move || drop(runtime.block_on(stopped)));
        Ok((stop, thread))
    }

    /// Closes the connections of all clients.
    pub fn stop(&mut self) {
        self.is_accepting.store(false, Relaxed);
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

/// How many clients may be connected. One more would make a member look unreachable.
fn max_clients(max_files: Option<u64>) -> usize {
    max_files.map_or(Semaphore::MAX_PERMITS, |files| {
        let clients = files.saturating_sub(RESERVED_FILES) / FILES_OF_A_CLIENT;
        usize::try_from(clients).map_or(Semaphore::MAX_PERMITS, |most| {
            most.clamp(1, Semaphore::MAX_PERMITS)
        })
    })
}

/// What the owner of a proxy knows about a member. The proxy itself sees only whether connections are accepted,
/// and the kernel accepts them even for a process that hangs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The member receives clients in turn. All members start in this condition.
    Healthy,
    /// The member receives clients only if no healthy one accepts them.
    Unhealthy,
    /// The member receives no clients.
    Excluded,
}

/// The members, and which of them could not be reached lately.
#[derive(Debug)]
pub struct Proxy {
    addresses: Vec<String>,
    retry_delay: Duration,
    max_clients: usize,
    state: Mutex<State>,
    /// For each member, closes the connections to it.
    disconnects: Vec<Notify>,
    resolver: Resolver,
}

#[derive(Debug)]
struct State {
    /// Where the next client begins.
    next: usize,
    failed: Vec<Option<Instant>>,
    conditions: Vec<Condition>,
}

impl Proxy {
    /// A proxy to members at these `host:port` addresses, of which there must be at least one. An unreachable
    /// member is tried last for `retry_delay`. `max_files` is the process's limit on open files.
    pub fn new(addresses: Vec<String>, retry_delay: Duration, max_files: Option<u64>) -> Proxy {
        let state = State {
            next: 0,
            failed: vec![None; addresses.len()],
            conditions: vec![Condition::Healthy; addresses.len()],
        };
        Proxy {
            disconnects: addresses.iter().map(|_| Notify::new()).collect(),
            resolver: Resolver::default(),
            addresses,
            retry_delay,
            max_clients: max_clients(max_files),
            state: Mutex::new(state),
        }
    }

    /// Sets the condition of the member at this position in the addresses. Open connections are not affected.
    pub fn set_condition(&self, member: usize, condition: Condition) {
        let mut state = self.state();
        state.conditions[member] = condition;
        if condition == Condition::Healthy {
            state.failed[member] = None;
        }
    }

    /// Whether any member is [`Condition::Healthy`].
    pub fn has_healthy_member(&self) -> bool {
        self.state().conditions.contains(&Condition::Healthy)
    }

    /// Closes the connections to the member at this position in the addresses, so that its clients reconnect.
    pub fn disconnect(&self, member: usize) {
        self.disconnects[member].notify_waiters();
    }

    /// Forwards the listener's clients for as long as it is polled.
    pub async fn serve(self: Arc<Self>, listener: TcpListener) -> Infallible {
        let slots = Arc::new(Semaphore::new(self.max_clients));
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
            let proxy = self.clone();
            tokio::spawn(async move {
                if let Some((at, mut member)) = proxy.connect().await {
                    // These fail only if a connection is gone.
                    let _ = (client.set_nodelay(true), member.set_nodelay(true));
                    tokio::select! {
                        _ = copy_bidirectional(&mut client, &mut member) => {}
                        () = proxy.disconnects[at].notified() => {}
                    }
                }
                drop(slot);
            });
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The members in the order in which to try them: in turn, and those that are unhealthy or failed lately at the
    /// end.
    fn order(&self, now: Instant) -> Vec<usize> {
        let mut state = self.state();
        let count = self.addresses.len();
        let mut order: Vec<usize> = (0..count).map(|at| (state.next + at) % count).collect();
        state.next = (state.next + 1) % count;
        order.retain(|at| state.conditions[*at] != Condition::Excluded);
        order.sort_by_key(|at| {
            let has_failed = state.failed[*at].is_some_and(|failed| now < failed + self.retry_delay);
            (state.conditions[*at] == Condition::Unhealthy, has_failed)
        });
        order
    }

    fn note(&self, at: usize, failed: Option<Instant>) {
        self.state().failed[at] = failed;
    }

    /// The position of a member and a connection to it; `None` if there is none.
    async fn connect(&self) -> Option<(usize, TcpStream)> {
        for at in self.order(Instant::now()) {
            let address = &self.addresses[at];
            let error = match self.resolver.connect_within(address, CONNECT_TIMEOUT).await {
                Ok(stream) => {
                    self.note(at, None);
                    return Some((at, stream));
                }
                Err(error) => error.to_string(),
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
    fn clients_go_to_the_members_in_turn_and_last_to_those_that_failed() {
        let addresses = ["a:1", "b:1", "c:1"].map(str::to_owned);
        let members = Proxy::new(addresses.to_vec(), Duration::from_secs(60), None);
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

    #[test]
    fn an_unhealthy_member_is_the_last_resort_and_an_excluded_one_is_never_tried() {
        let addresses = ["a:1", "b:1", "c:1"].map(str::to_owned);
        let members = Proxy::new(addresses.to_vec(), Duration::from_secs(60), None);
        let now = Instant::now();
        members.set_condition(0, Condition::Unhealthy);
        members.set_condition(1, Condition::Excluded);
        members.note(2, Some(now));
        assert_eq!([(); 3].map(|()| members.order(now)), [[2, 0]; 3]);
        members.set_condition(2, Condition::Excluded);
        assert_eq!(
            (members.order(now), members.has_healthy_member()),
            (vec![0], false)
        );
    }
}
