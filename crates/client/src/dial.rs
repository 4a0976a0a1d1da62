//! Connections to endpoints: TCP or a socket in the file system, and TLS for `https://` and `unixs://`.

use std::collections::BTreeMap;
use std::future::Future;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::task::{Context, Poll};

use http::Uri;
use http::uri::InvalidUri;
use hyper_util::rt::TokioIo;
use quorate_net::tls::{Tls, TlsError, TlsOptions, explain};
use quorate_net::{Resolver, Stream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::UnixStream;
use tonic::codegen::Service;

/// Connects to the host of a URL. Reads the system's authorities for the first connection that needs them.
#[derive(Clone, Debug)]
pub struct Dialer {
    /// Connects to this socket in the file system, whatever the URL's host.
    socket: Option<PathBuf>,
    resolver: Resolver,
    options: TlsOptions,
    /// Hosts whose certificate must be valid for another name than their own.
    server_names: Arc<BTreeMap<String, String>>,
    tls: Arc<OnceLock<Arc<Tls>>>,
    refusal: Arc<Mutex<Option<Refusal>>>,
}

/// Why a server has refused this client, or does not speak its protocol. The HTTP library drops the reason.
#[derive(Clone, Debug)]
pub(crate) struct Refusal {
    /// One sentence.
    pub why: String,
    /// Whether the server may have read the request nevertheless.
    pub in_doubt: bool,
}

impl Dialer {
    /// A dialer that uses these options for `https://` and `unixs://`.
    pub fn new(options: TlsOptions) -> Dialer {
        Dialer {
            socket: None,
            resolver: Resolver::default(),
            options,
            server_names: Arc::default(),
            tls: Arc::default(),
            refusal: Arc::default(),
        }
    }

    /// Reads the certificate files now, instead of at the first TLS connection.
    pub fn load_certificates(&self) -> Result<(), TlsError> {
        self.tls().map(drop)
    }

    /// Verifies the certificate of each of these hosts against the given name instead of the host's own.
    pub fn with_server_names(self, names: BTreeMap<String, String>) -> Dialer {
        Dialer {
            server_names: Arc::new(names),
            ..self
        }
    }

    /// Shares the lookups and the last addresses of `resolver`.
    pub fn with_resolver(self, resolver: Resolver) -> Dialer {
        Dialer { resolver, ..self }
    }

    /// Waits until the host of `url` has an address. Call this before a connection's time limit begins: a lookup
    /// takes five seconds for each name server that is down.
    pub async fn resolve(&self, url: &Uri) -> io::Result<()> {
        if self.socket.is_some() {
            return Ok(());
        }
        let lookup = self.resolver.look_up(url.host().unwrap_or_default()).await;
        lookup.addresses(0).await.map(drop)
    }

    /// The URL of an endpoint in the form that HTTP needs, and the dialer for it. HTTP has no URLs for
    /// sockets in the file system.
    pub fn to(&self, endpoint: &str) -> Result<(Uri, Dialer), InvalidUri> {
        let (url, path) = match endpoint.split_once("://") {
            Some(("unix", path)) => ("http://localhost", Some(path)),
            Some(("unixs", path)) => ("https://localhost", Some(path)),
            _ => (endpoint, None),
        };
        let dialer = Dialer {
            socket: path.map(PathBuf::from),
            ..self.clone()
        };
        Ok((url.parse()?, dialer))
    }

    /// Why a server has refused this client last, if one has.
    pub fn refusal(&self) -> Option<String> {
        self.refusal
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
            .map(|refusal| refusal.why)
    }

    /// Why a server has refused this client last, if one has. Forgets the reason.
    pub(crate) fn take_refusal(&self) -> Option<Refusal> {
        self.refusal.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    fn tls(&self) -> Result<Arc<Tls>, TlsError> {
        if let Some(tls) = self.tls.get() {
            return Ok(tls.clone());
        }
        let tls = Arc::new(Tls::new(self.options.clone())?);
        Ok(self.tls.get_or_init(|| tls).clone())
    }

    /// Connects like [`Dialer::dial`], for the gRPC API. The connection notes why, if the server refuses this
    /// client or does not speak HTTP/2.
    pub async fn dial_api(&self, url: &Uri) -> io::Result<Box<dyn Stream>> {
        Ok(Box::new(Observed {
            stream: self.dial(url).await?,
            refusal: self.refusal.clone(),
            accepted: false,
            is_plain: url.scheme_str() != Some("https"),
        }))
    }

    /// Connects to the host of `url`, with TLS if it begins with `https`.
    pub async fn dial(&self, url: &Uri) -> io::Result<Box<dyn Stream>> {
        let host = url.host().unwrap_or_default();
        let port = url.port_u16().unwrap_or(2379);
        let stream: Box<dyn Stream> = match &self.socket {
            Some(path) => Box::new(UnixStream::connect(path).await?),
            None => {
                let stream = self.resolver.connect(host, port).await?;
                stream.set_nodelay(true)?;
                Box::new(stream)
            }
        };
        if url.scheme_str() != Some("https") {
            return Ok(stream);
        }
        let tls = self.tls().map_err(io::Error::other)?;
        let name = self.server_names.get(host).map_or(host, String::as_str);
        let connected = tls.connect(name, stream).await;
        let connected = connected.map_err(|error| match (explain(&error), error.kind()) {
            (Some(why), _) => io::Error::other(why),
            (None, kind @ (ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset)) => {
                io::Error::new(kind, WANTS_NO_TLS)
            }
            (None, _) => error,
        })?;
        Ok(Box::new(connected))
    }
}

/// A connection that notes why it was refused.
struct Observed<T> {
    stream: T,
    refusal: Arc<Mutex<Option<Refusal>>>,
    /// The server has sent something, so it has accepted this client.
    accepted: bool,
    /// It goes without TLS.
    is_plain: bool,
}

impl<T: AsyncRead + Unpin> AsyncRead for Observed<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, into);
        if self.accepted || read.is_pending() {
            return read;
        }
        let mut in_doubt = false;
        let why = match &read {
            Poll::Ready(Err(error)) => explain(error).or_else(|| {
                in_doubt = true;
                self.is_plain.then(|| WANTS_TLS.to_owned())
            }),
            _ => {
                let first = &into.filled()[before..];
                self.accepted = !first.is_empty();
                no_api(first, self.is_plain).map(str::to_owned)
            }
        };
        let Some(why) = why else { return read };
        self.note(&why, in_doubt);
        Poll::Ready(Err(io::Error::other(why)))
    }
}

impl<T> Observed<T> {
    fn note(&self, why: &str, in_doubt: bool) {
        let refusal = Refusal {
            why: why.to_owned(),
            in_doubt,
        };
        let mut noted = self.refusal.lock().unwrap_or_else(PoisonError::into_inner);
        // The HTTP library connects again by itself. The first certain reason is then the best one.
        if noted.as_ref().is_none_or(|noted| noted.in_doubt) {
            *noted = Some(refusal);
        }
    }
}

/// The error for a server that does not speak the API.
const NO_API: &str =
    "the server does not speak the etcd API: use a port from --listen-client-urls, not the peer port";

/// The error for a process that has no place in the cluster yet.
const WAITING: &str = "the member is waiting to join the cluster; its log says why";

/// The error for a server that hangs up on plain HTTP, most often because it wants TLS. A peer port may also
/// hang up before its answer has arrived.
const WANTS_TLS: &str = "the server closed the unencrypted connection: if it requires TLS, use https:// or --cacert; also check \
                         that this is a port from --listen-client-urls, not the peer port";

/// The error for a server that hangs up on TLS, most often because it has none.
const WANTS_NO_TLS: &str =
    "the server closed the connection during the TLS handshake: a port without TLS needs http://";

/// Why a server that begins with these bytes has not read any request, if that is so. A server of HTTP/2
/// begins with a SETTINGS frame.
fn no_api(first: &[u8], is_plain: bool) -> Option<&'static str> {
    const SETTINGS: u8 = 4;
    const TLS_ALERT: u8 = 0x15;
    match first {
        [] => is_plain.then_some(WANTS_TLS),
        [TLS_ALERT, 3, ..] if is_plain => Some(WANTS_TLS),
        _ if String::from_utf8_lossy(first).contains("needs https://") => Some(WANTS_TLS),
        _ if first.starts_with(b"HTTP/1.1 503 Waiting To Join") => Some(WAITING),
        [_, _, _, kind, ..] if *kind != SETTINGS => Some(NO_API),
        _ => None,
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> Observed<T> {
    /// After a failed write, reads what the server sent before it hung up. It has often said why, and the
    /// HTTP library does not read that.
    fn listen_after<R>(mut self: Pin<&mut Self>, cx: &mut Context<'_>, written: &Poll<io::Result<R>>) {
        if matches!(written, Poll::Ready(Err(_))) && !self.accepted {
            // `poll_read` notes the reason.
            let read = self.as_mut().poll_read(cx, &mut ReadBuf::new(&mut [0; 512]));
            if read.is_pending() && self.is_plain {
                self.note(WANTS_TLS, true);
            }
        }
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Observed<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.listen_after(cx, &written);
        written
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, parts);
        self.listen_after(cx, &written);
        written
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl Service<Uri> for Dialer {
    type Response = TokioIo<Box<dyn Stream>>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, url: Uri) -> Self::Future {
        let dialer = self.clone();
        Box::pin(async move { dialer.dial_api(&url).await.map(TokioIo::new) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_of_http2_is_known_by_its_first_frame() {
        for (first, is_plain, why) in [
            (&b"\0\0\x06\x04\0"[..], true, None),
            (b"\0\0", true, None),
            (b"HTTP/1.1 400 Bad Request", true, Some(NO_API)),
            (b"\x01\x35\0\0\0the other side", true, Some(NO_API)),
            (b"\x15\x03\x01\0\x02", true, Some(WANTS_TLS)),
            (b"", true, Some(WANTS_TLS)),
            (b"", false, None),
        ] {
            assert_eq!(no_api(first, is_plain), why, "{first:?}");
        }
    }
}
