//! Carries bytes between members: over TCP, Unix domain sockets, or the application's own transport (TLS, a
//! tunnel, memory in tests). The connections above it decide what the bytes mean, whom to accept and when to
//! retry.

use std::any::Any;
use std::fmt::Debug;
use std::future::{Future, poll_fn};
use std::io;
use std::net::TcpListener;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixListener, UnixStream};

use super::unix_socket::UnixSocket;
use crate::connect::{connect_to_any, split_address};
use crate::resolver::Resolver;

/// A connection that carries bytes in order, in both directions.
pub trait Stream: AsyncRead + AsyncWrite + Any + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream for T {}

/// A future of a [`Transport`].
pub type Connecting<'a, T> = Pin<Box<dyn Future<Output = io::Result<T>> + Send + 'a>>;

/// A connection that another member has made.
pub struct Accepted {
    /// The connection.
    pub stream: Box<dyn Stream>,
    /// Its origin, for log messages. The same warning about the same origin, or about another port of its IP
    /// address, is not repeated for a while.
    pub from: String,
}

/// Makes and accepts the connections between members.
///
/// Requirements:
/// - Bytes arrive as they were written and in order, or the connection ends.
/// - Written and flushed bytes arrive even if nothing more is written.
/// - When one side drops its end, the other reads all flushed bytes, and then the end of the stream or an
///   error. If the other side's machine vanishes, the connection ends after a while as well.
/// - A writer waits while the reader does not read.
/// - Connections do not wait for each other.
/// - [`connect`](Transport::connect) fails if nobody listens. It returns [`io::ErrorKind::ConnectionRefused`]
///   if, and only if, the process that listened there is certainly gone. If that process led, the members
///   then elect another leader without waiting for the election timeout. A wrong `ConnectionRefused` costs at
///   most an election. After other kinds of errors they wait for the timeout. A tunnel or proxy that refuses
///   for reasons of its own should report another kind.
/// - A future that is dropped before it is ready loses no connection and blocks no other. So a handshake of
///   the transport itself (of TLS, say) belongs in a task or in the first reads and writes. In
///   [`accept`](Transport::accept), a client that sends nothing would keep members waiting.
/// - A dropped transport no longer listens.
///
/// Members greet each other over the transport, and refuse nodes of other clusters. That does not protect
/// against attackers: for that, authenticate in the transport. `quorate-conformance` tests a transport.
pub trait Transport: Send + Sync + Debug + 'static {
    /// Connects to a member's address, as given in the membership.
    fn connect<'a>(&'a self, address: &'a str) -> Connecting<'a, Box<dyn Stream>>;

    /// Waits for the next connection. One task calls it again after each connection. An error is logged, and
    /// the task continues. If the transport listens nowhere, as in a cluster of one, this never resolves.
    fn accept(&self) -> Connecting<'_, Accepted>;
}

/// Shorter than the limit of a whole attempt to reach a peer, so that the error does not blame the peer. The lookup
/// continues, and serves the next attempt.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(4);

/// The address of a Unix domain socket begins with this. The rest is the path.
pub const SOCKET_SCHEME: &str = "unix://";

/// Plain TCP, the default transport. Members on one machine can also connect over Unix domain sockets, with
/// addresses like `unix:///run/n1.sock`.
#[derive(Debug)]
pub struct TcpTransport {
    listeners: Vec<tokio::net::TcpListener>,
    /// Each with the [`UnixSocket`] that keeps its file.
    sockets: Vec<(UnixListener, UnixSocket)>,
    dead_after: Duration,
    resolver: Resolver,
}

impl TcpTransport {
    /// Accepts on these listeners. A connection ends if the other machine has not answered for `dead_after`.
    ///
    /// # Errors
    /// If the listeners cannot be registered with the current tokio runtime.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn new(listeners: Vec<TcpListener>, dead_after: Duration) -> io::Result<TcpTransport> {
        let mut ours = Vec::new();
        for listener in listeners {
            listener.set_nonblocking(true)?;
            ours.push(tokio::net::TcpListener::from_std(listener)?);
        }
        Ok(TcpTransport {
            listeners: ours,
            sockets: Vec::new(),
            dead_after,
            resolver: Resolver::default(),
        })
    }

    /// Accepts on these Unix domain sockets as well.
    ///
    /// # Errors
    /// As [`new`](TcpTransport::new).
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn with_sockets(mut self, sockets: Vec<UnixSocket>) -> io::Result<TcpTransport> {
        for socket in sockets {
            self.sockets.push((socket.listener()?, socket));
        }
        Ok(self)
    }

    fn poll_accept(&self, context: &mut Context<'_>) -> Poll<io::Result<Accepted>> {
        for listener in &self.listeners {
            if let Poll::Ready(accepted) = listener.poll_accept(context) {
                let (stream, address) = accepted?;
                // If the connection has ended already, the first read reports it.
                let _ = tune(&stream, self.dead_after);
                return Poll::Ready(Ok(Accepted {
                    stream: Box::new(stream),
                    from: std::net::SocketAddr::new(address.ip().to_canonical(), address.port()).to_string(),
                }));
            }
        }
        for (listener, socket) in &self.sockets {
            if let Poll::Ready(accepted) = listener.poll_accept(context) {
                // The client's end of a Unix domain socket has no address.
                let (stream, _) = accepted?;
                return Poll::Ready(Ok(Accepted {
                    stream: Box::new(stream),
                    from: format!("{SOCKET_SCHEME}{}", socket.path().display()),
                }));
            }
        }
        Poll::Pending
    }
}

impl Transport for TcpTransport {
    fn connect<'a>(&'a self, address: &'a str) -> Connecting<'a, Box<dyn Stream>> {
        Box::pin(async move {
            if let Some(path) = address.strip_prefix(SOCKET_SCHEME) {
                return Ok(Box::new(UnixStream::connect(path).await?) as Box<dyn Stream>);
            }
            if ["https://", "unixs://"]
                .iter()
                .any(|tls| address.starts_with(tls))
            {
                let why = "the address requires TLS, but this member has no certificates";
                return Err(io::Error::new(io::ErrorKind::Unsupported, why));
            }
            let (host, port) = split_address(address)?;
            let lookup = async { self.resolver.look_up(host).await.addresses(port).await };
            let addresses = tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await;
            let addresses = addresses
                .map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "no name server has answered yet"))??;
            let stream = connect_to_any(addresses).await.map_err(|(_, error)| error)?;
            tune(&stream, self.dead_after)?;
            Ok(Box::new(stream) as Box<dyn Stream>)
        })
    }

    fn accept(&self) -> Connecting<'_, Accepted> {
        Box::pin(poll_fn(|context| self.poll_accept(context)))
    }
}

/// Sends small frames at once, and notices a peer whose machine has vanished.
fn tune(stream: &TcpStream, dead_after: Duration) -> io::Result<()> {
    stream.set_nodelay(true)?;
    rustix::net::sockopt::set_socket_keepalive(stream, true)?;
    #[cfg(target_os = "linux")]
    {
        use rustix::net::sockopt;
        let millis = u32::try_from(dead_after.as_millis()).unwrap_or(u32::MAX);
        sockopt::set_tcp_keepidle(stream, dead_after.max(Duration::from_secs(1)))?;
        sockopt::set_tcp_keepintvl(stream, Duration::from_secs(1))?;
        sockopt::set_tcp_keepcnt(stream, 3)?;
        sockopt::set_tcp_user_timeout(stream, millis)?;
    }
    #[cfg(not(target_os = "linux"))]
    let _ = dead_after;
    Ok(())
}
