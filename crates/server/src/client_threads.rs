//! The threads that serve clients' connections, and the one for the other members. Each has a runtime of its
//! own and keeps its connections to their end, so a request changes threads only to reach the node or for
//! slow work.

use std::io;
use std::thread;

use tokio::runtime::{Builder, Handle as Runtime};
use tokio::sync::oneshot;

use crate::server::GRACE;

/// With this many threads for clients, the peer connections get a thread too. It relieves the node's thread
/// at saturation, but costs two wake-ups per message at lower rates.
const PEER_THREAD_FROM: usize = 4;

/// Runtimes with a thread each, until this is dropped.
#[derive(Debug, Default)]
pub(crate) struct Runtimes {
    for_clients: Vec<Running>,
    for_peers: Option<Running>,
    for_discovery: Vec<Running>,
}

type Running = (Runtime, oneshot::Sender<()>);

impl Runtimes {
    /// Starts `count` threads for clients, and perhaps one for the other members. If `count` is 1, it starts
    /// none: the node's own thread then serves all connections.
    pub fn start(count: usize) -> io::Result<Runtimes> {
        if count <= 1 {
            return Ok(Runtimes::default());
        }
        Ok(Runtimes {
            for_clients: (0..count)
                .map(|_| start("quorate-clients"))
                .collect::<io::Result<_>>()?,
            for_peers: (count >= PEER_THREAD_FROM)
                .then(|| start("quorate-peers"))
                .transpose()?,
            for_discovery: Vec::new(),
        })
    }

    /// Starts a thread for service checks or for DNS.
    pub fn add(&mut self, name: &str) -> io::Result<Runtime> {
        let running = start(name)?;
        let runtime = running.0.clone();
        self.for_discovery.push(running);
        Ok(runtime)
    }

    pub fn for_clients(&self) -> impl Iterator<Item = Runtime> {
        self.for_clients.iter().map(|(runtime, _)| runtime.clone())
    }

    pub fn for_peers(&self) -> Option<Runtime> {
        self.for_peers.as_ref().map(|(runtime, _)| runtime.clone())
    }
}

fn start(name: &str) -> io::Result<Running> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    let (running, ended) = oneshot::channel();
    thread::Builder::new().name(name.into()).spawn(move || {
        runtime.block_on(async {
            // Nothing is ever sent.
            let _ = ended.await;
            // The last answers still have to leave.
            tokio::time::sleep(GRACE).await;
        });
        // A read that hangs on a broken disk must not keep the thread from ending.
        runtime.shutdown_background();
    })?;
    Ok((handle, running))
}
