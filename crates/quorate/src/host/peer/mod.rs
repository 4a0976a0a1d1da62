//! The connections between members: greetings, queues and frames. The node knows what the frames mean.
//!
//! A member dials two connections to every other, and only writes on them. The *control* connection is always
//! open. The *bulk* connection carries snapshots, so that a long transfer never delays a heartbeat. The other
//! member writes on the two that it dials.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_env::JoinSet;
use quorate_env::thread::panic_text;
use quorate_net::Transport;
use tokio::runtime::Handle as Runtime;
use tokio::sync::{Semaphore, mpsc};
use tracing::Instrument;

use crate::config::{Config, MAX_PROPOSAL};
use crate::error::Fatal;
use crate::host::work::{Report, Reports};
use crate::metrics::Metrics;

pub(crate) mod admission;
mod certificates;
mod dial;
mod frame;
pub(crate) mod http;
pub(crate) mod inquire;
mod known_peers;
mod link;
mod links;
pub(crate) mod listen;
mod outbox;
pub(crate) mod own_addresses;
mod releases;
pub(crate) mod requests;
mod strangers;

use admission::{LocalNode, MAX_REQUESTS};
pub(crate) use known_peers::KnownPeersFile;
use links::Dialing;
pub(crate) use links::{Links, Myself};
pub(crate) use listen::Inbound;
use listen::Listener;
pub(crate) use outbox::is_commit;
use requests::PeerRequests;

/// The most batches of frames that may wait for the driver. No connection is read while as many wait.
const MAX_INBOUND: usize = 256;

/// Which of the two connections; a byte of the greeting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(crate) enum Lane {
    Control = 0,
    Bulk = 1,
}

impl Lane {
    fn from_byte(byte: u8) -> Option<Lane> {
        match byte {
            0 => Some(Lane::Control),
            1 => Some(Lane::Bulk),
            _ => None,
        }
    }
}

/// All connections of a node. Dropping it ends them.
pub(crate) struct Network {
    _tasks: JoinSet<()>,
    /// Keeps the channel of frames open even if nothing listens.
    listener: Arc<Listener>,
    links: Links,
    pub runtimes: Runtimes,
}

impl Network {
    /// The cluster and the incarnation of this node's data directory.
    pub(crate) fn directory(&self) -> (u64, u64) {
        let myself = &self.listener.myself;
        (myself.cluster, myself.info.incarnation)
    }

    /// Resolves when no peer is connected here any more.
    pub(crate) async fn disconnected(&self) {
        while !self.listener.is_disconnected() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

/// Where the parts of a network run.
#[derive(Clone)]
pub(crate) struct Runtimes {
    /// The node's own.
    pub node: Runtime,
    /// That of the connections, which may be the same.
    pub peers: Runtime,
}

impl Runtimes {
    /// Runs a task that the node cannot do without: a panic in it ends the node, and so does the end of the
    /// connections' runtime. (A panic on an accepted connection only ends that connection, since strangers
    /// can connect.)
    fn spawn(
        &self,
        tasks: &mut JoinSet<()>,
        part: impl Future<Output = ()> + Send + 'static,
        reports: Reports,
    ) {
        let (peers, part) = (self.peers.clone(), part.in_current_span());
        let watched = async move {
            // Dropping the set ends its task.
            let mut task = JoinSet::new();
            task.spawn_on(part, &peers);
            if let Some(Err(error)) = task.join_next().await {
                let why = match error.try_into_panic() {
                    Ok(panic) => panic_text(&*panic),
                    Err(_) => "the runtime for peer connections has shut down".to_owned(),
                };
                reports(Report::Failed(Fatal::Panic(why)));
            }
        };
        tasks.spawn_on(watched, &self.node);
    }

    /// Lets the connections read what has arrived.
    pub(crate) async fn poll_sockets(&self) {
        // A task that yields goes on when its runtime has polled the sockets.
        let _ = quorate_env::spawn_on(tokio::task::yield_now(), &self.peers).await;
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.links.end();
    }
}

/// The parts of a network.
pub(crate) struct Setup {
    pub myself: Arc<Myself>,
    pub links: Links,
    pub known_peers: Arc<KnownPeersFile>,
    pub node: Box<dyn LocalNode>,
    pub requests: Arc<PeerRequests>,
    pub metrics: Arc<Metrics>,
    pub reports: Reports,
    /// Makes and accepts the connections.
    pub transport: Arc<dyn Transport>,
    /// Where all this runs.
    pub runtimes: Runtimes,
}

impl Network {
    /// Listens and dials. The receiver gets the frames, `reports` everything else.
    pub(crate) fn start(setup: Setup) -> (Network, mpsc::Receiver<Inbound>) {
        let (frames, inbound) = mpsc::channel(MAX_INBOUND);
        let mut tasks = JoinSet::new();
        let listener = Arc::new(Listener {
            myself: setup.myself.clone(),
            links: setup.links.clone(),
            known_peers: setup.known_peers.clone(),
            node: setup.node,
            transport: setup.transport.clone(),
            admissions: Semaphore::new(MAX_REQUESTS),
            frames,
            requests: setup.requests.clone(),
            metrics: setup.metrics.clone(),
            reports: setup.reports.clone(),
            pending_connections: Listener::pending_connections(),
            current: Mutex::default(),
            complaints: Mutex::default(),
        });
        let listen = listener.clone().listen(setup.transport.clone());
        let runtimes = setup.runtimes;
        runtimes.spawn(&mut tasks, listen, setup.reports.clone());
        let save = setup.known_peers.clone().save_regularly();
        runtimes.spawn(&mut tasks, save, setup.reports.clone());
        let links = setup.links;
        links.begin(Dialing {
            links: links.clone(),
            myself: setup.myself,
            requests: setup.requests,
            metrics: setup.metrics,
            reports: setup.reports,
            known_peers: setup.known_peers,
            transport: setup.transport,
            runtimes: runtimes.clone(),
        });
        let network = Network {
            _tasks: tasks,
            listener,
            links,
            runtimes,
        };
        (network, inbound)
    }
}

/// A connection ends when the other machine has not answered for this long.
pub(crate) fn dead_after(config: &Config) -> Duration {
    (config.election * 3).max(Duration::from_secs(3))
}

/// The longest frame that is read: twice what any member can be configured to send. This node's own limit
/// does not count. Members may differ in that, and a connection that ended for an entry of the log would end
/// again for the same entry. A promised length costs no memory, see [`frame`].
const MAX_FRAME: usize = 2 * MAX_PROPOSAL + (8 << 20);

/// The longest request or answer that this node sends.
pub(crate) fn max_request(config: &Config) -> usize {
    config.max_proposal + (4 << 20)
}

/// Spreads retries, so that members do not dial in step.
pub(crate) struct Jitter(u64);

impl Jitter {
    /// Between half and one and a half of `pause`.
    fn around(&mut self, pause: Duration) -> Duration {
        // xorshift64.
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        pause / 2 + pause.mul_f64((self.0 % 1024) as f64 / 1024.0)
    }
}
