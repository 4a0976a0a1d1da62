//! Accepts client connections, limits their number, completes the TLS handshake, and passes each connection to
//! a protocol's [`ConnectionHandler`] on the least busy thread. Each connection has one task, and an idle one
//! costs its socket and little more.

mod shares;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use quorate::tls::common_name;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::Handle as Runtime;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};

use self::shares::{Share, Shares};
use crate::config::{Port, ServerConfig};
use crate::sockets::{Detached, Socket, Stream};
use crate::tls::{ClientTls, SchemeMismatches, begins_with_tls, refuse_scheme};
use crate::zookeeper::subject;

/// Connections accepted between two polls of the sockets, so that a burst does not delay the established ones.
const ACCEPT_BATCH: usize = 16;

/// The pause when the process has no descriptors left, so that accepting does not spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// How often the log warns that slots are scarce.
const WARN_AGAIN: Duration = Duration::from_secs(10);

/// How long a client may take to begin, unless it may use plain HTTP.
const FIRST_BYTE: Duration = Duration::from_secs(10);

/// Speaks a protocol on the connections of one socket and one thread.
pub(crate) trait ConnectionHandler: Send + Sync {
    /// Serves a connection until it ends.
    fn serve(self: Arc<Self>, connection: Connection) -> BoxFuture<'static, ()>;
}

/// A byte stream of any transport. One boxed type for all keeps the protocol code from being compiled for each.
pub(crate) trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for T {}

/// An accepted connection, after its TLS handshake if it has one.
pub(crate) struct Connection {
    pub stream: Box<dyn ByteStream>,
    /// `None` on a Unix socket.
    pub address: Option<SocketAddr>,
    /// The name in the client's verified certificate: the common name for HTTP, the whole subject for ZooKeeper.
    pub certificate_name: Option<Arc<str>>,
    /// The handler keeps this for as long as it uses the stream.
    pub slot: ConnectionSlot,
    /// Becomes true when the server shuts down. The handler then finishes the requests in progress.
    pub stop: watch::Receiver<bool>,
}

/// A thread that serves a socket's connections.
pub(crate) struct Worker {
    pub runtime: Runtime,
    pub handler: Arc<dyn ConnectionHandler>,
    /// Each connection of the thread, on any socket, holds a clone, so the number of clones shows its load.
    pub load: Arc<()>,
}

/// What the listeners of a server share.
#[derive(Clone)]
pub(crate) struct Connections {
    /// One permit for each connection that may be open.
    slots: Arc<Semaphore>,
    /// Each connection holds a clone until it has ended. Nothing is ever sent.
    open: mpsc::Sender<()>,
    count: Arc<AtomicUsize>,
    /// Counts the clients that fail their TLS handshake or use the wrong scheme.
    failed_handshakes: Arc<AtomicU64>,
}

impl Connections {
    /// Allows `limit` connections and keeps their number in `count`. The receiver closes when all have ended and
    /// all clones of this are dropped.
    pub fn new(
        limit: usize,
        count: Arc<AtomicUsize>,
        failed_handshakes: Arc<AtomicU64>,
    ) -> (Connections, mpsc::Receiver<()>) {
        let (open, ended) = mpsc::channel(1);
        let slots = Arc::new(Semaphore::new(limit));
        let connections = Connections {
            slots,
            open,
            count,
            failed_handshakes,
        };
        (connections, ended)
    }
}

/// A socket for clients, and how they may connect.
pub(crate) struct Listener {
    socket: Socket,
    schemes: Schemes,
}

/// How the clients of a socket may connect.
#[derive(Clone)]
struct Schemes {
    tls: Option<ClientTls>,
    plain: bool,
    protocol: Protocol,
    mismatches: SchemeMismatches,
}

/// What the clients of a socket speak.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protocol {
    Http,
    ZooKeeper,
    Dns,
}

impl Listener {
    /// The listener for a port that is bound to `socket`.
    pub fn new(socket: Socket, port: &Port, tls: Option<&ClientTls>, config: &ServerConfig) -> Listener {
        let tls = tls.filter(|_| port.tls).cloned();
        let address = socket
            .local_address()
            .ok()
            .map(|bound| match port.address.port().zip(bound.port()) {
                Some((requested, bound)) => {
                    crate::Address::Tcp(crate::sockets::as_requested(requested, bound))
                }
                None => bound,
            });
        let both = address.filter(|address| tls.is_some() && config.allows_plain(address, port.serves));
        if let Some(address) = &both {
            tracing::warn!(%address, "this port accepts clients with and without TLS: those without TLS present no certificate");
        }
        let plain = tls.is_none() || both.is_some();
        let schemes = Schemes {
            tls,
            plain,
            protocol: Protocol::Http,
            mismatches: SchemeMismatches::default(),
        };
        Listener { socket, schemes }
    }

    /// A listener whose clients either all use TLS, or none.
    pub fn with_one_scheme(socket: Socket, tls: Option<ClientTls>, protocol: Protocol) -> Listener {
        let schemes = Schemes {
            plain: tls.is_none(),
            tls,
            protocol,
            mismatches: SchemeMismatches::default(),
        };
        Listener { socket, schemes }
    }
}

/// Counts as an open connection until its last clone is dropped. A WebSocket keeps a clone, since it outlives
/// HTTP on its connection.
#[derive(Clone)]
pub(crate) struct ConnectionSlot {
    _guards: Arc<Guards>,
}

/// What ends with a connection. One `Arc` holds all of it, since each request clones it.
struct Guards {
    _slot: OwnedSemaphorePermit,
    _share: Share,
    /// The server waits for its end.
    _connected: mpsc::Sender<()>,
    count: Arc<AtomicUsize>,
    _on_thread: Arc<()>,
}

impl ConnectionSlot {
    fn new(
        permit: OwnedSemaphorePermit,
        share: Share,
        connections: &Connections,
        worker: &Worker,
    ) -> ConnectionSlot {
        connections.count.fetch_add(1, Relaxed);
        let guards = Guards {
            _slot: permit,
            _share: share,
            _connected: connections.open.clone(),
            count: connections.count.clone(),
            _on_thread: worker.load.clone(),
        };
        ConnectionSlot {
            _guards: Arc::new(guards),
        }
    }
}

impl Drop for Guards {
    fn drop(&mut self) {
        self.count.fetch_sub(1, Relaxed);
    }
}

/// Accepts connections for these workers until `stop` becomes true. It runs on the thread of the first. Without
/// a free slot, connections wait. Those beyond their address's [share](shares) are closed.
pub(crate) async fn accept(
    listener: Listener,
    workers: Vec<Worker>,
    connections: Connections,
    mut stop: watch::Receiver<bool>,
) {
    let slots = &connections.slots;
    let mut shares = Shares::default();
    let (mut warned_full, mut warned_refusal) = (None, None);
    for place in (1..=ACCEPT_BATCH).cycle() {
        if place == ACCEPT_BATCH {
            tokio::task::yield_now().await;
        }
        if slots.available_permits() == 0 && may_warn(&mut warned_full) {
            tracing::warn!("the open file limit is reached: new client connections wait until others close");
        }
        let next = async {
            let slot = slots.clone().acquire_owned().await.expect("it is never closed");
            listener.socket.accept().await.map(|client| (client, slot))
        };
        let accepted = tokio::select! {
            accepted = next => accepted,
            _ = stop.wait_for(|stop| *stop) => return,
        };
        let ((stream, from), permit) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a client connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let Some(share) = shares.take(from, slots.available_permits()) else {
            if may_warn(&mut warned_refusal) {
                tracing::warn!(
                    from = from.map(tracing::field::display),
                    "the open file limit is nearly reached: refusing new connections from a client that has many"
                );
            }
            continue;
        };
        let by_load = workers.iter().enumerate();
        let least_busy = by_load.min_by_key(|(_, worker)| Arc::strong_count(&worker.load));
        let (at, worker) = least_busy.expect("there is at least one worker");
        let client = Accepted {
            schemes: listener.schemes.clone(),
            handler: worker.handler.clone(),
            slot: ConnectionSlot::new(permit, share, &connections, worker),
            failed_handshakes: connections.failed_handshakes.clone(),
            stop: stop.clone(),
        };
        if at == 0 {
            tokio::spawn(client.serve(stream));
            continue;
        }
        let detached = stream.detach();
        worker.runtime.spawn(async move {
            match detached.and_then(Detached::attach) {
                Ok(stream) => client.serve(stream).await,
                Err(error) => tracing::warn!(%error, "cannot serve a client connection"),
            }
        });
    }
}

fn may_warn(warned: &mut Option<Instant>) -> bool {
    let is_due = warned.is_none_or(|at| at.elapsed() > WARN_AGAIN);
    if is_due {
        *warned = Some(Instant::now());
    }
    is_due
}

/// A client whose transport is not known yet.
struct Accepted {
    schemes: Schemes,
    handler: Arc<dyn ConnectionHandler>,
    slot: ConnectionSlot,
    failed_handshakes: Arc<AtomicU64>,
    stop: watch::Receiver<bool>,
}

impl Accepted {
    fn serve(self, stream: Stream) -> impl Future<Output = ()> {
        // Boxed, or the task would keep its memory for the whole connection.
        let opening = Box::pin(self.open(stream));
        async move {
            let Some(served) = opening.await else { return };
            served.await;
        }
    }

    /// Passes the client to the handler with or without TLS, as it begins, if the socket allows that.
    async fn open(mut self, stream: Stream) -> Option<BoxFuture<'static, ()>> {
        // Connections that send nothing must not take the slots of clients that have certificates.
        let protocol = self.schemes.protocol;
        let limit = if self.schemes.plain && protocol == Protocol::Http {
            Duration::MAX
        } else {
            FIRST_BYTE
        };
        let begins = tokio::select! {
            begins = tokio::time::timeout(limit, begins_with_tls(&stream)) => begins.unwrap_or_default(),
            _ = self.stop.wait_for(|stop| *stop) => return None,
        };
        let is_tls = begins?;
        let (stream, address): (Box<dyn ByteStream>, _) = match stream {
            Stream::Tcp(stream) => {
                // This fails only if the connection is gone.
                let _ = stream.set_nodelay(true);
                let address = stream.peer_addr().ok();
                let address = address.map(|it| std::net::SocketAddr::new(it.ip().to_canonical(), it.port()));
                (Box::new(stream), address)
            }
            Stream::Unix(stream) => (Box::new(stream), None),
        };
        let (stream, certificate_name): (Box<dyn ByteStream>, _) = match &self.schemes.tls {
            Some(tls) if is_tls => {
                let from = address.map_or_else(String::new, |from| from.to_string());
                // Handshakes and refusals are large. They are boxed, so that a silent client takes little memory.
                let Some(stream) = Box::pin(tls.accept(stream, from)).await else {
                    self.failed_handshakes.fetch_add(1, Relaxed);
                    return None;
                };
                let certificates = stream.get_ref().1.peer_certificates();
                let name = certificates
                    .and_then(<[_]>::first)
                    .and_then(|certificate| match protocol {
                        Protocol::Http | Protocol::Dns => common_name(certificate),
                        Protocol::ZooKeeper => subject(certificate),
                    });
                (Box::new(stream), name.map(Arc::from))
            }
            _ if self.schemes.plain && !is_tls => (stream, None),
            _ => {
                self.failed_handshakes.fetch_add(1, Relaxed);
                match protocol {
                    Protocol::Http => Box::pin(refuse_scheme(stream, !is_tls)).await,
                    Protocol::Dns => (),
                    Protocol::ZooKeeper => {
                        Box::pin(self.schemes.mismatches.refuse(stream, address, !is_tls)).await
                    }
                }
                return None;
            }
        };
        let connection = Connection {
            stream,
            address,
            certificate_name,
            slot: self.slot,
            stop: self.stop,
        };
        Some(self.handler.serve(connection))
    }
}
