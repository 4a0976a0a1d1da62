//! The sockets that clients connect to: TCP ports, and sockets in the file system (`unix://`).

use std::io;
use std::net::{
    IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener as StdListener, TcpStream as StdTcpStream,
};
use std::os::unix::net::UnixStream as StdUnixStream;
use std::sync::Arc;
use std::time::Duration;

use quorate::UnixSocket;
use rustix::net::{RecvFlags, sockopt};
use tokio::io::Interest;
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

use crate::config::Address;

/// After this much silence, the system probes whether the client is still there, and probes again after the
/// same time. This is etcd's interval. Systems usually give up after nine probes, so a client that has
/// vanished is disconnected after five minutes, whatever it was doing.
const TCP_KEEP_ALIVE: Duration = Duration::from_secs(30);

/// At most this many connections may wait to be accepted. The system may allow fewer.
const BACKLOG: i32 = 4096;

/// A socket that listens.
#[derive(Debug)]
pub(crate) enum Socket {
    /// A port.
    Tcp(TcpListener),
    /// A file.
    Unix {
        listener: UnixListener,
        /// Removes the socket's file when it is dropped.
        file: UnixSocket,
    },
}

/// A connection of a client.
pub(crate) enum Stream {
    Tcp(TcpStream),
    Unix(UnixStream),
}

/// A connection that belongs to no runtime.
pub(crate) enum Detached {
    Tcp(StdTcpStream),
    Unix(StdUnixStream),
}

impl Stream {
    /// The client's first byte, which stays unread. `None` if the client hangs up first.
    pub async fn peek(&self) -> Option<u8> {
        let mut first = [0];
        let read = match self {
            Stream::Tcp(stream) => stream.peek(&mut first).await,
            Stream::Unix(stream) => {
                let peek = || Ok(rustix::net::recv(stream, &mut first[..], RecvFlags::PEEK)?.0);
                stream.async_io(Interest::READABLE, peek).await
            }
        };
        (read.ok()? > 0).then_some(first[0])
    }

    /// Takes the connection out of the current runtime.
    pub fn detach(self) -> io::Result<Detached> {
        match self {
            Stream::Tcp(stream) => stream.into_std().map(Detached::Tcp),
            Stream::Unix(stream) => stream.into_std().map(Detached::Unix),
        }
    }
}

impl Detached {
    /// Adds the connection to the current runtime.
    pub fn attach(self) -> io::Result<Stream> {
        match self {
            Detached::Tcp(stream) => TcpStream::from_std(stream).map(Stream::Tcp),
            Detached::Unix(stream) => UnixStream::from_std(stream).map(Stream::Unix),
        }
    }
}

impl Socket {
    /// Binds the address for the current runtime, or takes the socket that is `open` there.
    pub fn bind(address: &Address, open: &[Arc<StdListener>]) -> io::Result<Socket> {
        match address {
            Address::Tcp(address) => {
                let listener = bind_tcp(*address, open)?;
                listener.set_nonblocking(true)?;
                Ok(Socket::Tcp(TcpListener::from_std(listener)?))
            }
            Address::Unix(path) => {
                let file = UnixSocket::bind(path)?;
                let listener = file.listener()?;
                Ok(Socket::Unix { listener, file })
            }
        }
    }

    /// The port, if it is one.
    pub fn address(&self) -> io::Result<Option<SocketAddr>> {
        match self {
            Socket::Tcp(listener) => listener.local_addr().map(Some),
            Socket::Unix { .. } => Ok(None),
        }
    }

    /// The port or the file.
    pub fn local_address(&self) -> io::Result<Address> {
        match self {
            Socket::Tcp(listener) => listener.local_addr().map(Address::Tcp),
            Socket::Unix { file, .. } => Ok(Address::Unix(file.path().to_owned())),
        }
    }

    /// The next connection, and the client's address unless this is a file.
    pub async fn accept(&self) -> io::Result<(Stream, Option<IpAddr>)> {
        match self {
            Socket::Tcp(listener) => {
                let (stream, from) = listener.accept().await?;
                Ok((Stream::Tcp(stream), Some(from.ip().to_canonical())))
            }
            Socket::Unix { listener, .. } => Ok((Stream::Unix(listener.accept().await?.0), None)),
        }
    }
}

/// Listens at an address. As in etcd, `0.0.0.0` includes IPv6, unless the system lacks that or keeps it apart.
///
/// # Errors
/// If the address cannot be bound.
pub fn listen(address: SocketAddr) -> io::Result<StdListener> {
    let both = dual_stack(address).and_then(|both| StdListener::bind(both).ok());
    match both.filter(|listener| sockopt::ipv6_v6only(listener) == Ok(false)) {
        Some(listener) => Ok(listener),
        None => StdListener::bind(address),
    }
}

/// Like [`listen`], but non-blocking and with the options of a member's client port.
///
/// # Errors
/// If the address cannot be bound.
pub fn listen_for_clients(address: SocketAddr) -> io::Result<StdListener> {
    let listener = bind_tcp(address, &[])?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

fn dual_stack(address: SocketAddr) -> Option<SocketAddr> {
    (address.ip() == Ipv4Addr::UNSPECIFIED).then(|| (Ipv6Addr::UNSPECIFIED, address.port()).into())
}

/// The address of a socket as it was requested, with the port that it got.
pub(crate) fn as_requested(requested: SocketAddr, bound: SocketAddr) -> SocketAddr {
    dual_stack(requested).map_or(bound, |_| SocketAddr::new(requested.ip(), bound.port()))
}

fn bind_tcp(address: SocketAddr, open: &[Arc<StdListener>]) -> io::Result<StdListener> {
    let is_there = |socket: &&Arc<StdListener>| {
        socket
            .local_addr()
            .is_ok_and(|at| at == address || Some(at) == dual_stack(address))
    };
    let listener = match open.iter().find(is_there) {
        Some(socket) => socket.try_clone()?,
        None => listen(address)?,
    };
    // The standard library's queue of 128 overflows when many clients reconnect at once. A client that
    // finds it full waits a second before its next try.
    rustix::net::listen(&listener, BACKLOG)?;
    // Accepted connections inherit this.
    sockopt::set_socket_keepalive(&listener, true)?;
    sockopt::set_tcp_keepidle(&listener, TCP_KEEP_ALIVE)?;
    sockopt::set_tcp_keepintvl(&listener, TCP_KEEP_ALIVE)?;
    Ok(listener)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepted_connections_have_tcp_keepalive() {
        let listener = bind_tcp(([127, 0, 0, 1], 0).into(), &[]).expect("a free port");
        let _client =
            std::net::TcpStream::connect(listener.local_addr().expect("bound")).expect("a connection");
        let (accepted, _) = listener.accept().expect("the connection");
        assert!(sockopt::socket_keepalive(&accepted).expect("an option"));
        let (idle, again) = (
            sockopt::tcp_keepidle(&accepted),
            sockopt::tcp_keepintvl(&accepted),
        );
        assert_eq!((idle, again), (Ok(TCP_KEEP_ALIVE), Ok(TCP_KEEP_ALIVE)));
    }

    #[test]
    fn a_client_that_waits_at_an_open_socket_is_accepted() {
        let open = [Arc::new(StdListener::bind("127.0.0.1:0").expect("a free port"))];
        let address = open[0].local_addr().expect("bound");
        let client = std::net::TcpStream::connect(address).expect("it waits");
        let listener = bind_tcp(address, &open).expect("the same socket");
        let (_, from) = listener.accept().expect("the client");
        assert_eq!(from, client.local_addr().expect("connected"));
    }
}
