//! Starting servers on free ports, and a minimal HTTP/1.1 client.

mod requests;

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use quorate::{Index, LogReadError};
use quorate_base::NodeId;
use quorate_proto::etcdserverpb as pb;
use quorate_server::{Member, Port, Server, ServerConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::transport::Channel;

pub use quorate_testkit::TempDir as Scratch;
pub use requests::*;

pub type Kv = pb::kv_client::KvClient<Channel>;
pub type Watch = pb::watch_client::WatchClient<Channel>;
pub type Lease = pb::lease_client::LeaseClient<Channel>;
pub type Maintenance = pb::maintenance_client::MaintenanceClient<Channel>;
pub type Cluster = pb::cluster_client::ClusterClient<Channel>;

/// The configuration of a member. Clients are served by as many threads as the environment says.
pub fn configure(
    id: NodeId,
    cluster: u64,
    members: BTreeMap<NodeId, Member>,
    data: impl Into<PathBuf>,
) -> ServerConfig {
    let mut config = ServerConfig::new(id, cluster, members, data);
    if let Ok(threads) = std::env::var("QUORATE_TEST_CLIENT_THREADS") {
        config.client_threads = threads.parse().expect("a number of threads");
    }
    config
}

/// A cluster of one server, with its data directory.
pub struct One {
    pub server: Server,
    pub address: SocketAddr,
    pub channel: Channel,
    pub scratch: Scratch,
}

impl One {
    pub async fn start() -> One {
        One::start_with(|_| {}).await
    }

    /// Starts a cluster of one, on a configuration changed by `adjust`, and waits until it leads.
    pub async fn start_with(adjust: impl FnOnce(&mut ServerConfig)) -> One {
        let scratch = Scratch::new();
        let mut config = configure(NodeId(7), 77, members(&[(7, 0)]), scratch.0.join("data"));
        config.ports = vec![Port::plain(([127, 0, 0, 1], 0))];
        adjust(&mut config);
        let server = quorate_server::start(config).await.expect("the server starts");
        wait_until_ready(&server).await;
        let address = server.addresses()[0];
        One {
            server,
            address,
            channel: channel(address).await,
            scratch,
        }
    }

    pub fn kv(&self) -> Kv {
        Kv::new(self.channel.clone())
    }

    pub fn watch(&self) -> Watch {
        Watch::new(self.channel.clone())
    }

    pub fn lease(&self) -> Lease {
        Lease::new(self.channel.clone())
    }

    pub fn maintenance(&self) -> Maintenance {
        Maintenance::new(self.channel.clone())
    }
}

/// Members on loopback, by id and peer port.
pub fn members(all: &[(u64, u16)]) -> BTreeMap<NodeId, Member> {
    let member = |(id, port): &(u64, u16)| {
        let member = Member {
            name: format!("n{id}"),
            peer_urls: vec![format!("http://127.0.0.1:{port}")],
        };
        (NodeId(*id), member)
    };
    all.iter().map(member).collect()
}

/// Free ports below the range that the system uses for outgoing connections.
pub fn free_ports(n: usize) -> Vec<u16> {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let start = 10_000 + (std::process::id() % 200) as u16 * 100;
    let tried = (0..10_000).map(|_| start + NEXT.fetch_add(1, Ordering::Relaxed));
    let free = |port: &u16| *port < 32_000 && TcpListener::bind(("127.0.0.1", *port)).is_ok();
    let ports: Vec<u16> = tried.filter(free).take(n).collect();
    assert_eq!(ports.len(), n, "free ports");
    ports
}

/// Joins through the member at the peer port `member`, retrying while it is unreachable.
pub async fn join(member: u16, own: u16) -> quorate::Joined {
    let [member, own] = [member, own].map(|port| [format!("127.0.0.1:{port}")]);
    in_time(async {
        loop {
            match quorate::join(&member, &own).await {
                Err(quorate::JoinError::Unreachable(_)) => {
                    tokio::time::sleep(Duration::from_millis(100)).await
                }
                joined => return joined.expect("a member that may join"),
            }
        }
    })
    .await
}

pub async fn wait_for_leader(server: &Server) {
    status_when(server, |now| now.leader.is_some()).await;
}

/// Waits until the server has a leader and serves requests at once.
pub async fn wait_until_ready(server: &Server) {
    wait_for_leader(server).await;
    in_time(async {
        while http(server.addresses()[0], "GET", "/readyz/linearizable_read", "")
            .await
            .0
            != 200
        {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
}

/// Waits for a status of the server's node.
pub async fn status_when(server: &Server, wanted: impl FnMut(&quorate::Status) -> bool) {
    let mut status = server.node().subscribe();
    in_time(status.wait_for(wanted)).await.expect("a running node");
}

/// Awaits what must come. Only a hang takes as long as the limit.
pub async fn in_time<F: IntoFuture>(what: F) -> F::Output {
    let limit = Duration::from_secs(120);
    tokio::time::timeout(limit, what).await.expect("in time")
}

/// Awaits a state hash in the archive. Each waits 50 times as long as the last one took, which multiplies a stall.
pub async fn until_hashed(what: impl Future<Output = ()>) {
    let limit = Duration::from_secs(900);
    tokio::time::timeout(limit, what)
        .await
        .expect("a hash in the archive");
}

pub async fn channel(address: SocketAddr) -> Channel {
    let endpoint = Channel::from_shared(format!("http://{address}")).expect("an address");
    endpoint.connect().await.expect("a connection")
}

/// Sends an HTTP request and returns the response's status and body.
pub async fn http(address: SocketAddr, method: &str, path: &str, body: &str) -> (u16, String) {
    receive_http(send_http(address, method, path, body).await).await
}

/// Posts with another header.
pub async fn http_with(address: SocketAddr, header: &str, path: &str, body: &str) -> (u16, String) {
    let header = format!("{header}\r\n");
    receive_http(send_http_with(address, "POST", path, &header, body).await).await
}

pub async fn receive_http(mut stream: TcpStream) -> (u16, String) {
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await.expect("an answer");
    let answer = String::from_utf8(answer).expect("text");
    let (head, body) = answer.split_once("\r\n\r\n").expect("a head");
    let status = head
        .split(' ')
        .nth(1)
        .and_then(|s| s.parse().ok())
        .expect("a status");
    let chunked = head.to_ascii_lowercase().contains("transfer-encoding: chunked");
    (status, if chunked { unchunk(body) } else { body.to_owned() })
}

/// Sends an HTTP request. The caller reads the response.
pub async fn send_http(address: SocketAddr, method: &str, path: &str, body: &str) -> TcpStream {
    send_http_with(address, method, path, "", body).await
}

async fn send_http_with(
    address: SocketAddr,
    method: &str,
    path: &str,
    headers: &str,
    body: &str,
) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.expect("a connection");
    let head = format!(
        "{method} {path} HTTP/1.1\r\nhost: test\r\nconnection: close\r\n{headers}content-length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all(head.as_bytes()).await.expect("sent");
    stream.write_all(body.as_bytes()).await.expect("sent");
    stream
}

fn unchunk(mut body: &str) -> String {
    let mut whole = String::new();
    while let Some((size, rest)) = body.split_once("\r\n") {
        let size = usize::from_str_radix(size, 16).expect("a chunk size");
        whole += &rest[..size];
        body = rest[size..].trim_start_matches("\r\n");
        if size == 0 {
            break;
        }
    }
    whole
}

pub async fn post(address: SocketAddr, path: &str, body: &str) -> (u16, String) {
    http(address, "POST", path, body).await
}

/// Fills a member's log until it drops this entry. The store does not grow, because the large value is in a branch
/// that does not run.
pub async fn truncate_log(server: &Server, entry: Index, token: &str) {
    let filler = pb::TxnRequest {
        failure: vec![put_op(put("filler", &"x".repeat(1 << 20)))],
        ..Default::default()
    };
    let mut kv = Kv::new(channel(server.addresses()[0]).await);
    crate::zookeeper::eventually(async || {
        let _ = server.node().checkpoint().await;
        let read = server.node().log_reader().read(entry, entry, 1).await;
        let is_dropped = matches!(read, Err(LogReadError::Compacted { .. }));
        for _ in 0..if is_dropped { 0 } else { 6 } {
            let _ = kv.txn(crate::auth::with(token, filler.clone())).await;
        }
        is_dropped
    })
    .await;
}
