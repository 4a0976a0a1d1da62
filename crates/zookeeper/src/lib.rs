//! The front end for ZooKeeper clients. The protocol's logic is in `quorate-zookeeper-proto` and the rules of the
//! tree are in `quorate-kv`; this crate connects them to sockets, the clock and a [`Replica`].
//!
//! This crate is internal to Quorate, and may change in any release.
//!
//! | Module | Job |
//! | --- | --- |
//! | `shared` | The member's sessions behind one lock, and their link to the state machine |
//! | `connection`, `input` | The task of one connection; reading frames within the memory budget |
//! | `jobs` | Proposals, reads, syncs and renewals |
//! | `words`, `metrics`, `totals`, `node_count` | Monitoring: the four-letter words, Prometheus series, and the size of the tree |
//! | `jaas` | The file with the SASL users |

mod audit;
mod connection;
mod input;
mod jaas;
mod jobs;
mod metrics;
mod node_count;
mod shared;
mod totals;
mod words;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_member::{Replica, ZooKeeper};
use quorate_zookeeper_proto::{Audit, Config};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;

use crate::shared::Shared;

pub use jaas::{JaasError, parse_jaas};
pub use quorate_zookeeper_proto::{Credentials, MIN_TIMEOUT_MS, Required};

/// The settings of the front end. Start from the default, which follows ZooKeeper, and set fields.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Options {
    /// The longest session timeout that a client gets.
    pub max_session_timeout: Duration,
    /// How clients are authenticated.
    pub credentials: Credentials,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            max_session_timeout: Duration::from_millis(Config::default().max_timeout_ms.into()),
            credentials: Credentials::default(),
        }
    }
}

/// What the four-letter words report about the member.
#[derive(Clone, Debug)]
pub struct Member {
    /// Its first port for ZooKeeper clients without TLS.
    pub plain_port: Option<u16>,
    /// The first with TLS.
    pub tls_port: Option<u16>,
    /// Its role in the cluster.
    pub status: watch::Receiver<quorate::Status>,
}

/// A connection of any transport.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for T {}

/// What the transport knows about a client.
#[derive(Clone, Debug, Default)]
pub struct Peer {
    /// Its address, for the scheme `ip`.
    pub address: Option<SocketAddr>,
    /// The subject of its verified certificate, for the scheme `x509`.
    pub subject: Option<Arc<str>>,
}

/// Serves the ZooKeeper clients of one member.
#[derive(Clone, Debug)]
pub struct Frontend {
    handle: Arc<ZooKeeper>,
    shared: Arc<Shared>,
}

impl Frontend {
    /// Creates the front end of a replica. It needs [`run`](Frontend::run).
    ///
    /// # Panics
    /// If the replica has one already.
    pub fn new(replica: Arc<Replica>, options: Options, member: Member) -> Frontend {
        let handle = replica.zookeeper().clone();
        let memory = handle.budget().limit().bytes();
        let mut config = Config::default();
        let max_timeout_ms = options.max_session_timeout.as_millis().min(i32::MAX as u128);
        config.max_timeout_ms = max_timeout_ms as u32;
        config.credentials = options.credentials;
        config.max_batch_bytes = config.max_batch_bytes.min(handle.max_request_bytes() / 2);
        (config.max_watch_bytes, config.max_output_bytes) = (memory / 12, memory / 96);
        config.output_borrows_watch_memory = true;
        config.audit = match handle.audit_log() {
            None => Audit::Off,
            Some(log) if log.includes_reads() => Audit::All,
            Some(_) => Audit::Changes,
        };
        let shared = Arc::new(Shared::new(config, member));
        handle.observe_tree(shared.clone());
        Frontend { handle, shared }
    }

    /// The same front end, for a thread with its own handle on the replica.
    pub fn for_thread(&self, replica: Arc<Replica>) -> Frontend {
        let (handle, shared) = (replica.zookeeper().clone(), self.shared.clone());
        Frontend { handle, shared }
    }

    /// Renews sessions, enforces their deadlines, and counts nodes for monitoring. It never completes.
    pub fn run(&self) -> BoxFuture<'static, ()> {
        let frontend = self.clone();
        Box::pin(async move {
            let totals = frontend.shared.totals.run(|| frontend.handle.tree_totals());
            let resources = frontend
                .shared
                .resources
                .run(|| words::resources::Resources::measure(&frontend.handle));
            tokio::join!(jobs::renew_sessions(frontend.clone()), totals, resources);
        })
    }

    /// Serves a connection until it ends, or `stop` becomes true.
    pub fn serve(
        &self,
        stream: Box<dyn ByteStream>,
        peer: Peer,
        stop: watch::Receiver<bool>,
    ) -> BoxFuture<'static, ()> {
        Box::pin(connection::serve(self.clone(), stream, peer, stop))
    }
}
