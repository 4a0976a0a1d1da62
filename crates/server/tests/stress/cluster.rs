//! Starts and restarts the members. Their disks and peer connections are in memory, and clients use loopback sockets.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate::Handle;
use quorate_base::{NodeId, Shrink};
use quorate_server::{KvMachine, MemoryLimit, Port, ServerConfig};
use quorate_testkit::disk::MemDisk;
use quorate_testkit::{Random, TempDir};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tonic::transport::Channel;

use crate::delay::Delayed;
use crate::monitor::lock;
use crate::network::Network;

const CLIENT_THREADS: usize = 8;

/// A member from its start to its shutdown.
pub struct Member {
    pub id: u64,
    pub node: Handle<KvMachine>,
    pub disk: MemDisk,
    pub address: SocketAddr,
    /// One connection for each client thread.
    pub channels: Vec<Channel>,
    /// The highest revision in its responses.
    pub shown: AtomicI64,
    pub is_stopped: AtomicBool,
    owner: Mutex<Option<(oneshot::Sender<()>, JoinHandle<()>)>>,
}

impl Member {
    pub async fn stop(&self) {
        self.is_stopped.store(true, SeqCst);
        let (stop, owner) = lock(&self.owner).take().expect("a running member");
        drop(stop);
        owner.await.expect("no panic");
    }
}

pub struct Cluster {
    pub size: u64,
    /// The member that is cut off from its peers.
    pub isolated: watch::Sender<Option<u64>>,
    members: Mutex<Vec<Arc<Member>>>,
    network: Network,
    directory: TempDir,
}

/// Only a name in the [`Network`].
fn peer_address(id: u64) -> String {
    format!("127.0.0.1:{id}")
}

pub fn config(id: u64, size: u64, directory: &Path) -> ServerConfig {
    let member = |id| quorate_server::Member {
        name: format!("n{id}"),
        peer_urls: vec![format!("http://{}", peer_address(id))],
    };
    let members = (1..=size).map(|id| (NodeId(id), member(id)));
    ServerConfig::new(NodeId(id), 77, members.collect(), directory.join(id.to_string()))
}

impl Cluster {
    pub async fn new(size: u64, random: &mut Random) -> Cluster {
        let cluster = Cluster {
            size,
            isolated: Default::default(),
            members: Default::default(),
            network: Network::default(),
            directory: TempDir::new(),
        };
        for id in 1..=size {
            cluster.start(id, MemDisk::default(), random.word()).await;
        }
        cluster
    }

    pub fn members(&self) -> Vec<Arc<Member>> {
        lock(&self.members).clone()
    }

    pub fn isolate(&self, id: Option<u64>) {
        self.isolated.send_replace(id);
        self.network.isolate(id.map(peer_address));
    }

    /// Starts a stopped member with other limits. It gets a copy of the disk, since its former threads may not have
    /// ended yet.
    pub async fn start_again(&self, member: &Member, random: &mut Random) {
        self.start(member.id, MemDisk::of(&member.disk.files()), random.word())
            .await;
    }

    async fn start(&self, id: u64, disk: MemDisk, seed: u64) {
        let mut config = config(id, self.size, self.directory.path());
        std::fs::create_dir_all(&config.node.data_dir).expect("a directory");
        config.node.transport = Some(self.network.listen(peer_address(id)));
        config.ports = vec![Port::plain(([127, 0, 0, 1], 0))];
        config.client_threads = CLIENT_THREADS;
        // The standby thread takes over after a quarter of this.
        config.node.heartbeat = Duration::from_millis(Random(seed).pick(&[20, 50, 100]));
        config.node.max_proposal = 256 << 10;
        config.etcd.slow_request = Duration::from_secs(10);
        config.member.memory_limit = MemoryLimit::new(1 << 30).ok();
        config.member.stall_timeout = 10 * crate::run::DEADLINE;
        config.member.shrink = Shrink::by(seed);
        config.member.disk = Some(Delayed::disk(disk.shared(), seed));
        let mut server = quorate_server::start(config).await.expect("the member starts");
        let (node, address) = (server.node().clone(), server.addresses()[0]);
        let (stop, stopped) = oneshot::channel();
        let owner = tokio::spawn(async move {
            let mut repairs = server.node().watch_repair();
            let repaired = async {
                let status = repairs.wait_for(|now| now.current.is_some() || now.last.is_some());
                status.await.map(|status| status.clone())
            };
            tokio::select! {
                biased;
                Ok(status) = repaired => panic!("member {id} repairs itself: {status:?}"),
                ended = server.ended() => panic!("member {id} has exited: {ended:?}"),
                _ = stopped => server.shutdown().await.expect("a clean shutdown"),
            }
        });
        // With a small window, a slow client makes the server wait.
        let endpoint = Channel::from_shared(format!("http://{address}")).expect("a URL");
        let endpoint = endpoint.initial_stream_window_size(64 << 10);
        let member = Member {
            id,
            node,
            disk,
            address,
            channels: (0..CLIENT_THREADS).map(|_| endpoint.connect_lazy()).collect(),
            shown: AtomicI64::new(0),
            is_stopped: AtomicBool::new(false),
            owner: Mutex::new(Some((stop, owner))),
        };
        let mut members = lock(&self.members);
        members.retain(|member| member.id != id);
        members.push(Arc::new(member));
    }
}
