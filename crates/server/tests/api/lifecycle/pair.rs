//! A cluster of two members with every kind of port, whose second member can be held in the middle of its catch-up.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::{Index, NodeId};
use quorate_member::{Jwt, JwtOptions};
use quorate_proto::etcdserverpb as pb;
use quorate_server::{Address, ConsulPort, Member, Port, Server, ServerConfig, Serves};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::SECRET;
use crate::support::{
    Cluster, Kv, Lease, Scratch, channel, configure, free_ports, http, join, members, ok, put,
    wait_for_leader, with_lease,
};
use crate::zookeeper::eventually;

/// Until the link is opened, each connection between the members carries this many bytes.
const NARROW_LINK_BYTES: u64 = 100_000;
/// An entry of this size is sent alone, and does not pass the narrow link.
const LARGE_VALUE_BYTES: usize = 1_200_000;
/// The lease of the key `secret`.
pub const LEASE: i64 = 7;

pub struct Pair {
    scratch: Scratch,
    listen: Vec<u16>,
    /// The ports of the proxies in front of `listen`.
    advertised: Vec<u16>,
    is_open: watch::Sender<bool>,
}

/// What the second member needs to start.
pub struct Joiner {
    config: ServerConfig,
    /// The entry that added it.
    added_at: Index,
}

impl Pair {
    pub fn new() -> Pair {
        let (scratch, listen, is_open) = (Scratch::new(), free_ports(2), watch::Sender::new(false));
        std::fs::create_dir_all(&scratch.0).expect("a directory");
        std::fs::write(scratch.0.join("key"), [7; 32]).expect("a file");
        let advertised = listen
            .iter()
            .map(|port| proxy(*port, is_open.subscribe()))
            .collect();
        Pair {
            scratch,
            listen,
            advertised,
            is_open,
        }
    }

    pub async fn start_first(&self) -> Server {
        let all = members(&[(1, self.advertised[0])]);
        let config = configure(NodeId(1), 77, all, self.scratch.0.join("first"));
        self.start(config, self.listen[0]).await
    }

    pub async fn start_one_of_two_founders(&self) -> Server {
        let all = members(&[(1, self.advertised[0]), (2, self.advertised[1])]);
        let config = configure(NodeId(1), 77, all, self.scratch.0.join("first"));
        self.start(config, self.listen[0]).await
    }

    /// Makes the first member's directory look like one of version 0.1.2.
    pub fn remove_joining_marker(&self) {
        std::fs::remove_file(self.scratch.0.join("first/joining")).expect("a marker");
    }

    /// Makes the second member's store unreadable.
    pub fn destroy_second_store(&self) {
        std::fs::write(self.scratch.0.join("second/store"), [1; 10_000]).expect("a file");
    }

    pub async fn start_second(&self, joiner: &Joiner) -> Server {
        self.start(joiner.config.clone(), self.listen[1]).await
    }

    async fn start(&self, mut config: ServerConfig, peer_port: u16) -> Server {
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        config.node.listen_peers = vec![([127, 0, 0, 1], peer_port).into()];
        config.ports = vec![Port::plain(any)];
        let port = |serves| Port {
            address: Address::Tcp(any),
            tls: false,
            serves,
        };
        config
            .ports
            .extend([Serves::Grpc, Serves::Http, Serves::Metrics].map(port));
        config.member.auth.bcrypt_cost = 4;
        // Signed tokens stay valid across restarts.
        let jwt = Jwt::new(&JwtOptions {
            method: "HS256".into(),
            public_key: None,
            private_key: Some(self.scratch.0.join("key")),
            ttl: Duration::from_secs(3600),
        });
        config.member.auth.jwt = Some(Arc::new(jwt.expect("a key")));
        crate::zookeeper::enable(&mut config);
        config.consul_ports = vec![ConsulPort::new(any, false)];
        quorate_server::start(config).await.expect("the server starts")
    }

    /// Writes, in this order: the secret, the second member, a large value, and the users.
    pub async fn add_second_and_enable_auth(&self, first: &Server) -> Joiner {
        wait_for_leader(first).await;
        let channel = channel(first.addresses()[0]).await;
        let (mut kv, grant) = (
            Kv::new(channel.clone()),
            pb::LeaseGrantRequest { ttl: 3600, id: LEASE },
        );
        ok(Lease::new(channel.clone()).lease_grant(grant)).await;
        ok(kv.put(with_lease(LEASE, put("secret", SECRET)))).await;
        let add = pb::MemberAddRequest {
            peer_ur_ls: vec![format!("http://127.0.0.1:{}", self.advertised[1])],
            is_learner: false,
        };
        ok(Cluster::new(channel.clone()).member_add(add)).await;
        let added_at = first.node().status().last_log.index;
        ok(kv.put(put("large", &"x".repeat(LARGE_VALUE_BYTES)))).await;
        crate::auth::set_up(&channel).await;

        let joined = join(self.advertised[0], self.advertised[1]).await;
        let known = joined.members.iter().map(|(id, member)| {
            let peer_urls = member.addresses.iter().map(|at| format!("http://{at}")).collect();
            let name = member.name.clone();
            (*id, Member { name, peer_urls })
        });
        let mut config = configure(
            joined.id,
            joined.cluster,
            known.collect(),
            self.scratch.0.join("second"),
        );
        (config.node.name, config.node.join) = ("second".into(), true);
        Joiner { config, added_at }
    }

    pub async fn start_second_until_it_is_stuck(&self, joiner: &Joiner) -> Server {
        let second = self.start_second(joiner).await;
        eventually(async || second.node().status().applied >= joiner.added_at).await;
        second
    }

    /// Opens the link, and waits until both members are ready voters.
    pub async fn until_both_vote(&self, first: &Server, second: &Server) {
        self.is_open.send_replace(true);
        for server in [first, second] {
            eventually(async || {
                let membership = server.node().status().membership;
                membership.voters.len() == 2
                    && http(server.addresses()[0], "GET", "/readyz", "").await.0 == 200
            })
            .await;
        }
    }
}

/// Opens a port that forwards to another one.
fn proxy(port: u16, is_open: watch::Receiver<bool>) -> u16 {
    let listener = std::net::TcpListener::bind(("127.0.0.1", 0)).expect("a port");
    listener.set_nonblocking(true).expect("a socket");
    let listener = TcpListener::from_std(listener).expect("a socket");
    let own = listener.local_addr().expect("bound").port();
    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            let is_open = is_open.clone();
            tokio::spawn(async move {
                let Ok(mut far) = TcpStream::connect(("127.0.0.1", port)).await else {
                    return;
                };
                let ((near_in, near_out), (far_in, far_out)) = (near.split(), far.split());
                tokio::select! {
                    _ = forward(near_in, far_out, is_open.clone()) => {}
                    _ = forward(far_in, near_out, is_open) => {}
                }
            });
        }
    });
    own
}

async fn forward(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    mut is_open: watch::Receiver<bool>,
) -> std::io::Result<()> {
    if copy(&mut (&mut from).take(NARROW_LINK_BYTES), &mut to).await? == NARROW_LINK_BYTES
        && is_open.wait_for(|is_open| *is_open).await.is_ok()
    {
        copy(&mut from, &mut to).await?;
    }
    Ok(())
}
