//! [`Tls`]: the handshakes of both sides, with certificates that may be renewed at any time.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::{Duration, SystemTime};
use std::{fmt, io};

use rustls::pki_types::ServerName;
use rustls::server::{Acceptor, ServerConfig};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio_rustls::server::TlsStream;
use tokio_rustls::{LazyConfigAcceptor, TlsConnector};

use super::TlsError;
use super::config::{Configs, TlsOptions};
use super::reload::Reloaded;
use super::thread::Thread;
use crate::Stream;
use crate::pending_connections::PendingConnections;

/// The time limit for the handshake of an accepted connection.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The most handshakes that wait for an answer of the other side. Each takes about 30 KiB.
const MAX_UNANSWERED: usize = 1000;

/// Makes TLS handshakes, as a server and as a client, with the files and rules of [`TlsOptions`]. It reads
/// changed files again, so renewed certificates, authorities and revocation lists apply to every connection
/// that begins later.
pub struct Tls {
    options: TlsOptions,
    current: Reloaded,
    thread: OnceLock<Thread>,
    /// The handshakes that wait for an answer of the other side.
    unanswered: Arc<PendingConnections>,
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Tls").field(&self.options).finish()
    }
}

impl Tls {
    /// Reads the files. A certificate that most others will refuse is only logged as an error, since some
    /// clients do not check it.
    ///
    /// # Errors
    /// If a file cannot be used, or the options make no sense.
    pub fn new(options: TlsOptions) -> Result<Tls, TlsError> {
        let current = Reloaded::start(&options)?;
        if options.admits_the_public() {
            tracing::warn!(
                "no CA file is given, so any of the system's CAs can issue an accepted certificate"
            );
        }
        Ok(Tls {
            options,
            current,
            thread: OnceLock::new(),
            unanswered: PendingConnections::new(MAX_UNANSWERED),
        })
    }

    pub(super) fn options(&self) -> &TlsOptions {
        &self.options
    }

    pub(super) fn configs(&self) -> Configs {
        self.current.configs()
    }

    /// When the first certificate of this side expires, if it has one.
    pub fn expires(&self) -> Option<SystemTime> {
        self.configs().expires
    }

    /// See [`Configs::client_name`].
    pub(super) fn client_name(&self) -> Option<String> {
        self.configs().client_name
    }

    /// Begins the handshake of an accepted connection. Dropping the [`Handshake`] ends the connection. If too
    /// many handshakes wait for an answer of their client, the oldest of them fails.
    pub fn accept<T>(&self, stream: T) -> Handshake<T>
    where
        T: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        self.accept_with(stream, |config| config)
    }

    /// Like [`accept`](Tls::accept). The peer port speaks only HTTP/1.1, but members offer only HTTP/2.
    pub(super) fn accept_peer(&self, stream: Box<dyn Stream>) -> Handshake<Box<dyn Stream>> {
        self.accept_with(stream, |config| {
            let mut config = Arc::unwrap_or_clone(config);
            config
                .alpn_protocols
                .sort_by_key(|protocol| protocol != b"http/1.1");
            Arc::new(config)
        })
    }

    fn accept_with<T>(&self, stream: T, adjust: fn(Arc<ServerConfig>) -> Arc<ServerConfig>) -> Handshake<T>
    where
        T: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let (server, unanswered) = (self.configs().server, self.unanswered.clone());
        let handshake = move || async move {
            let server = server.ok_or_else(|| io::Error::other("no server certificate is configured"))?;
            let mut place = unanswered.enter("");
            let accept = async {
                let mut acceptor = LazyConfigAcceptor::new(Acceptor::default(), stream);
                let begun = (&mut acceptor)
                    .await
                    .map_err(|error| (error, acceptor.take_io()))?;
                let config = adjust(server.choose(&begun.client_hello()));
                let accepted = begun.into_stream(config).into_fallible().await;
                accepted.map_err(|(error, stream)| (error, Some(stream)))
            };
            let accepted = tokio::select! {
                biased;
                accepted = tokio::time::timeout(TIMEOUT, accept) => accepted,
                () = place.lost() => return Err(io::Error::other("too many incomplete TLS handshakes")),
            };
            drop(place);
            match accepted {
                Err(_) => Err(io::Error::new(
                    io::ErrorKind::TimedOut,
                    "the TLS handshake timed out",
                )),
                Ok(Ok(stream)) => Ok(stream),
                Ok(Err((error, stream))) => {
                    // The other side learns why from an alert.
                    if let Some(stream) = stream {
                        close(stream).await;
                    }
                    Err(error)
                }
            }
        };
        Handshake(self.thread.get_or_init(Thread::start).run(handshake))
    }

    /// Makes the handshake with the server at `host`, a name or an IP address.
    ///
    /// # Errors
    /// If the server does not speak TLS or is refused. [`explain`](super::explain) says why.
    pub async fn connect<T>(&self, host: &str, stream: T) -> io::Result<tokio_rustls::client::TlsStream<T>>
    where
        T: AsyncRead + AsyncWrite + Unpin,
    {
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let name = ServerName::try_from(host.to_owned());
        let name = name.map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let connector: TlsConnector = self.configs().client.into();
        connector.connect(name, stream).await
    }
}

/// The handshake of an accepted connection. Its error says why the other side is refused, see
/// [`explain`](super::explain).
#[derive(Debug)]
pub struct Handshake<T>(JoinSet<io::Result<TlsStream<T>>>);

impl<T: Send + 'static> Future for Handshake<T> {
    type Output = io::Result<TlsStream<T>>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Poll::Ready(match ready!(self.0.poll_join_next(cx)) {
            Some(ended) => ended.unwrap_or_else(|error| Err(io::Error::other(error))),
            None => Err(io::Error::other("the TLS handshake has already finished")),
        })
    }
}

/// Ends a connection in such a way that the other side gets all that was written. A socket that is closed
/// with unread bytes would reset the connection.
pub async fn close(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    let closed = async {
        stream.shutdown().await?;
        let mut rest = [0; 4096];
        while stream.read(&mut rest).await? > 0 {}
        io::Result::Ok(())
    };
    // A peer that is gone, or goes on sending, gets no more time.
    let _ = tokio::time::timeout(Duration::from_secs(1), closed).await;
}

#[cfg(test)]
mod tests {
    use quorate_testkit::TempDir;
    use rcgen::{CertificateParams, KeyPair};
    use tokio::io::{DuplexStream, duplex};

    use super::*;

    /// Room for all that one side says before the other has to answer.
    const ROOM: usize = 64 << 10;

    /// A server that has a certificate of its own and waits for two answers at the most.
    fn server(dir: &TempDir) -> Tls {
        let key = KeyPair::generate().unwrap();
        let cert = CertificateParams::new(["localhost".to_owned()])
            .unwrap()
            .self_signed(&key)
            .unwrap();
        let files = ["crt", "key"].map(|end| dir.path().join(end));
        std::fs::write(&files[0], cert.pem()).unwrap();
        std::fs::write(&files[1], key.serialize_pem()).unwrap();
        let mut tls = Tls::new(TlsOptions {
            identity: Some(files.into()),
            any_server: true,
            ..TlsOptions::default()
        });
        tls.as_mut().unwrap().unanswered = PendingConnections::new(2);
        tls.unwrap()
    }

    /// What a client says first.
    async fn client_hello(tls: &Tls) -> Vec<u8> {
        let (ours, mut theirs) = duplex(ROOM);
        let mut hello = vec![0; ROOM];
        tokio::select! {
            _ = tls.connect("localhost", ours) => unreachable!("nobody answers"),
            read = theirs.read(&mut hello) => hello.truncate(read.unwrap()),
        }
        hello
    }

    #[tokio::test]
    async fn slow_key_exchange_groups_are_only_for_clients_without_a_fast_one() {
        use rustls::NamedGroup::{X25519, secp384r1, secp521r1};
        let dir = TempDir::new();
        let tls = server(&dir);
        let mut roots = rustls::RootCertStore::empty();
        roots.add_parsable_certificates(super::super::files::certificates(&dir.path().join("crt")).unwrap());
        for (offered, chosen) in [
            (&[X25519, secp384r1, secp521r1][..], X25519),
            (&[secp384r1], secp384r1),
            (&[secp521r1], secp521r1),
        ] {
            let mut provider = super::super::crypto::provider();
            provider.kx_groups.retain(|group| offered.contains(&group.name()));
            let config = rustls::ClientConfig::builder_with_provider(Arc::new(provider));
            let config = config.with_safe_default_protocol_versions().unwrap();
            let config = config.with_root_certificates(roots.clone()).with_no_client_auth();
            let (ours, theirs) = duplex(ROOM);
            let connect = TlsConnector::from(Arc::new(config)).connect("localhost".try_into().unwrap(), ours);
            let (connected, accepted) = tokio::join!(connect, tls.accept(theirs));
            let (_client, server) = (connected.unwrap(), accepted.unwrap());
            assert_eq!(
                server.get_ref().1.negotiated_key_exchange_group().unwrap().name(),
                chosen
            );
        }
    }

    #[tokio::test]
    async fn clients_that_do_not_answer_are_bounded_and_others_are_served() {
        let dir = TempDir::new();
        let tls = server(&dir);
        let hello = client_hello(&tls).await;
        let mut silent: Vec<(DuplexStream, Handshake<DuplexStream>)> = Vec::new();
        for _ in 0..10 {
            let (mut ours, theirs) = duplex(ROOM);
            ours.write_all(&hello).await.unwrap();
            let handshake = tls.accept(theirs);
            // The server has answered, so it waits for the client now.
            ours.read_u8().await.unwrap();
            silent.push((ours, handshake));
        }
        let (ours, theirs) = duplex(ROOM);
        let (connected, accepted) = tokio::join!(tls.connect("localhost", ours), tls.accept(theirs));
        assert!(connected.is_ok() && accepted.is_ok());
        for (_, handshake) in silent.drain(..9) {
            let why = handshake.await.unwrap_err().to_string();
            assert!(why.contains("incomplete TLS handshakes"), "{why}");
        }
    }
}
