//! Connections between members over TLS, and over plain TCP to members whose address says so: a cluster
//! changes from one to the other member by member.

use std::any::Any;
use std::io;
use std::net::TcpListener;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::server::TlsStream;

use super::certificate::Contents;
use super::{Handshake, Tls, TlsError, TlsOptions, explain};
use crate::{Accepted, Connecting, SOCKET_SCHEME, Stream, TcpTransport, Transport, UnixSocket};

/// A connection that only asks a question ends when the other machine has not answered for this long.
const OUTGOING_DEAD_AFTER: Duration = Duration::from_secs(3);

/// A [`Transport`] over TLS. `Builder::tls` makes one. This type is for programs that
/// need more: [`new`](TlsTransport::new) also speaks plain TCP, so that a running cluster can change to TLS
/// member by member. Members that are reached over TLS then have addresses like `https://10.0.0.1:7000`.
#[derive(Debug)]
pub struct TlsTransport {
    secure: TcpTransport,
    /// `None`: everything goes over TLS, whatever the address begins with.
    plain: Option<TcpTransport>,
    tls: Arc<Tls>,
}

impl TlsTransport {
    /// Accepts TLS on the listeners `secure`, and plain connections on `plain`. A connection ends when the
    /// other machine has not answered for `dead_after`.
    ///
    /// # Errors
    /// If the listeners cannot be registered with the current tokio runtime.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn new(
        secure: Vec<TcpListener>,
        plain: Vec<TcpListener>,
        tls: Arc<Tls>,
        dead_after: Duration,
    ) -> io::Result<TlsTransport> {
        Ok(TlsTransport {
            secure: TcpTransport::new(secure, dead_after)?,
            plain: Some(TcpTransport::new(plain, dead_after)?),
            tls,
        })
    }

    /// Accepts on these Unix domain sockets as well: TLS on `secure`, plain connections on `plain`. Members
    /// that are reached over TLS there have addresses like `unixs:///run/n1.sock`, and certificates for
    /// `localhost`.
    ///
    /// # Errors
    /// As [`new`](TlsTransport::new).
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn with_sockets(self, secure: Vec<UnixSocket>, plain: Vec<UnixSocket>) -> io::Result<TlsTransport> {
        Ok(TlsTransport {
            secure: self.secure.with_sockets(secure)?,
            plain: self.plain.map(|tcp| tcp.with_sockets(plain)).transpose()?,
            tls: self.tls,
        })
    }

    /// Connects and accepts over TLS only. Addresses are `host:port`.
    pub fn secure(listeners: Vec<TcpListener>, tls: Tls, dead_after: Duration) -> io::Result<TlsTransport> {
        Ok(TlsTransport {
            secure: TcpTransport::new(listeners, dead_after)?,
            plain: None,
            tls: Arc::new(tls),
        })
    }

    /// Returns a transport that only connects, and only over TLS, to addresses like `10.0.0.1:7000`. A new
    /// member uses it with `quorate::join_over` to find out its id.
    ///
    /// # Errors
    /// If a file cannot be used, or the options make no sense.
    pub fn outgoing(options: TlsOptions) -> Result<TlsTransport, TlsError> {
        let transport = TlsTransport::secure(Vec::new(), Tls::new(options)?, OUTGOING_DEAD_AFTER);
        Ok(transport.expect("without listeners nothing can fail"))
    }
}

impl Transport for TlsTransport {
    fn connect<'a>(&'a self, address: &'a str) -> Connecting<'a, Box<dyn Stream>> {
        Box::pin(async move {
            let (scheme, rest) = address.split_once("://").unwrap_or(("", address));
            let (stream, host) = match (scheme, &self.plain) {
                ("unixs", _) => {
                    let socket = format!("{SOCKET_SCHEME}{rest}");
                    (self.secure.connect(&socket).await?, "localhost")
                }
                ("https", _) | (_, None) => {
                    let host = rest.rsplit_once(':').map_or(rest, |(host, _)| host);
                    (self.secure.connect(rest).await?, host)
                }
                (_, Some(plain)) => return plain.connect(address).await,
            };
            let connected = self.tls.connect(host, stream).await;
            Ok(Box::new(Explained(connected.map_err(explained)?)) as Box<dyn Stream>)
        })
    }

    fn accept(&self) -> Connecting<'_, Accepted> {
        Box::pin(async move {
            let plain = async {
                match &self.plain {
                    Some(plain) => plain.accept().await,
                    None => std::future::pending().await,
                }
            };
            let accepted = tokio::select! {
                accepted = plain => return accepted,
                accepted = self.secure.accept() => accepted?,
            };
            let Accepted { stream, from } = accepted;
            let stream = Box::new(Accepting {
                state: State::Handshake(self.tls.accept_peer(stream)),
                tls: self.tls.clone(),
            });
            Ok(Accepted { stream, from })
        })
    }
}

/// The same error in words for operators.
fn explained(error: io::Error) -> io::Error {
    match explain(&error) {
        Some(why) => io::Error::other(why),
        None => error,
    }
}

/// What the certificate of an accepted connection says about its holder.
#[derive(Debug, Default)]
pub struct PeerCertificate {
    /// The common name of its subject.
    pub common_name: Option<String>,
    /// The names and addresses that it is valid for.
    pub hosts: Vec<String>,
    /// It can only be a client's, and not a member's.
    pub is_clients: bool,
    /// The options allow its name explicitly, or the name is this side's own.
    pub is_allowed: bool,
    /// The trusted CAs issue certificates to anybody.
    pub is_public: bool,
}

/// The certificate that the other side of an accepted connection has shown. There is none before the first
/// read.
pub fn certificate_of(stream: &dyn Stream) -> Option<PeerCertificate> {
    let stream: &dyn Any = stream;
    let Accepting {
        state: State::Connected(stream),
        tls,
    } = stream.downcast_ref()?
    else {
        return None;
    };
    let shown = stream.get_ref().1.peer_certificates()?.first()?;
    let Some(Contents {
        common_name,
        hosts,
        for_servers,
        ..
    }) = Contents::of(shown)
    else {
        // `None` would let it speak for any member.
        return Some(PeerCertificate {
            is_clients: true,
            ..PeerCertificate::default()
        });
    };
    let options = tls.options();
    let (is_restricted, is_public) = (options.restricts_names(), options.admits_the_public());
    let may_look_like_a_clients = is_restricted || options.has_separate_client_identity();
    let is_like_own = !is_public && common_name.is_some() && common_name == tls.client_name();
    Some(PeerCertificate {
        is_clients: (hosts.is_empty() || !for_servers) && !may_look_like_a_clients,
        is_allowed: is_restricted || is_like_own,
        is_public,
        common_name,
        hosts,
    })
}

/// An accepted connection. Its handshake is part of the first read, so that a stranger who says nothing keeps
/// no member waiting.
struct Accepting {
    state: State,
    tls: Arc<Tls>,
}

enum State {
    Handshake(Handshake<Box<dyn Stream>>),
    Connected(Box<TlsStream<Box<dyn Stream>>>),
}

impl Accepting {
    fn poll_connected(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<&mut TlsStream<Box<dyn Stream>>>> {
        if let State::Handshake(handshake) = &mut self.state {
            let connected = ready!(Pin::new(handshake).poll(cx)).map_err(explained)?;
            self.state = State::Connected(Box::new(connected));
        }
        let State::Connected(stream) = &mut self.state else {
            unreachable!("connected just now")
        };
        Poll::Ready(Ok(stream))
    }
}

impl AsyncRead for Accepting {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let stream = ready!(self.get_mut().poll_connected(cx))?;
        Pin::new(stream).poll_read(cx, into)
    }
}

impl AsyncWrite for Accepting {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let stream = ready!(self.get_mut().poll_connected(cx))?;
        Pin::new(stream).poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let stream = ready!(self.get_mut().poll_connected(cx))?;
        Pin::new(stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let stream = ready!(self.get_mut().poll_connected(cx))?;
        Pin::new(stream).poll_shutdown(cx)
    }
}

/// A connection made from here. In TLS 1.3 this side learns only when it reads that its certificate is
/// refused.
struct Explained<T>(T);

impl<T: AsyncRead + Unpin> AsyncRead for Explained<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, into).map_err(explained)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Explained<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
