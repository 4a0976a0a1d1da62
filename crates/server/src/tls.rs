//! TLS on client connections: the handshakes, and the answer for a client that uses the wrong scheme.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use quorate::tls::{Tls, close, explain};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio_rustls::server::TlsStream;

use crate::sockets::Stream;

/// Failed handshakes are warnings at most this often. The others are logged at `debug`.
const WARN_EVERY: Duration = Duration::from_secs(1);
/// The first byte of a TLS connection: a handshake record.
const HANDSHAKE: u8 = 0x16;

/// The certificates for clients.
#[derive(Clone, Debug)]
pub(crate) struct ClientTls {
    tls: Arc<Tls>,
    warnings: Throttle,
}

impl ClientTls {
    pub fn new(tls: Arc<Tls>) -> ClientTls {
        ClientTls {
            tls,
            warnings: Throttle::default(),
        }
    }

    /// The handshake with a client. If it fails, the log says why.
    pub async fn accept<T>(&self, stream: T, from: String) -> Option<TlsStream<T>>
    where
        T: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let error = match self.tls.accept(stream).await {
            Ok(stream) => return Some(stream),
            Err(error) => error,
        };
        let why = explain(&error).unwrap_or_else(|| error.to_string());
        match self.warnings.may_warn() {
            true => tracing::warn!(from, "a client's TLS handshake failed: {why}"),
            false => tracing::debug!(from, "a client's TLS handshake failed: {why}"),
        }
        None
    }
}

/// Limits a kind of warning to one in [`WARN_EVERY`].
#[derive(Clone, Debug, Default)]
struct Throttle(Arc<Mutex<Option<Instant>>>);

impl Throttle {
    fn may_warn(&self) -> bool {
        let mut warned = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let due = warned.is_none_or(|at| at.elapsed() >= WARN_EVERY);
        if due {
            *warned = Some(Instant::now());
        }
        due
    }
}

/// Whether a client begins with TLS. `None` if it hangs up first.
pub(crate) async fn begins_with_tls(stream: &Stream) -> Option<bool> {
    Some(stream.peek().await? == HANDSHAKE)
}

/// Answers a client that uses the wrong scheme, in plain HTTP. Many TLS clients show such an answer, too.
pub(crate) async fn refuse_scheme(mut stream: impl AsyncRead + AsyncWrite + Unpin, needs_tls: bool) {
    let why = match needs_tls {
        true => "Client sent an HTTP request to an HTTPS server: this port needs https://",
        false => "Client sent an HTTPS request to an HTTP server: this port needs http://",
    };
    let length = why.len() + 1;
    let response = format!(
        "HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain; charset=utf-8\r\n\
         content-length: {length}\r\nconnection: close\r\n\r\n{why}\n"
    );
    // A client that is gone needs no response.
    let _ = stream.write_all(response.as_bytes()).await;
    close(stream).await;
}

/// Refuses ZooKeeper clients that use the wrong scheme. Their protocol has no response for that, so the log says it.
#[derive(Clone, Debug, Default)]
pub(crate) struct SchemeMismatches(Throttle);

impl SchemeMismatches {
    /// Closes the connection without a response.
    pub async fn refuse(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin,
        from: Option<SocketAddr>,
        needs_tls: bool,
    ) {
        let reason = if needs_tls {
            "the client does not use TLS on a tls:// port"
        } else {
            "the client uses TLS on a tcp:// port"
        };
        let client = from.map(tracing::field::display);
        if self.0.may_warn() {
            tracing::warn!(client, reason, "closed a ZooKeeper connection");
        } else {
            tracing::debug!(client, reason, "closed a ZooKeeper connection");
        }
        close(stream).await;
    }
}
