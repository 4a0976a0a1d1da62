//! Three members with the ports of all protocols, and the ways in which one of them can miss changes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate::{Audit, Damage, DamageKind, Index, Repair};
use quorate_base::NodeId;
use quorate_member::{Jwt, JwtOptions};
use quorate_server::{ConsulPort, Port, Server};
use tonic::transport::Channel;

use super::network::Network;
use super::wire::{Encoded, Response};
use crate::lifecycle::routes::Protocol;
use crate::support::{
    Scratch, channel, configure, in_time, members, status_when, truncate_log, wait_until_ready,
};
use crate::zookeeper::eventually;

pub const MEMBERS: usize = 3;
/// The credentials of ZooKeeper's super user.
pub const SUPER: &str = "super:secret";

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Fault {
    /// The member is down, and then reads the log.
    Restart,
    /// The member is cut off, and then gets a snapshot without a restart.
    Snapshot,
    /// The member rebuilds its store from a peer without a restart.
    Repair,
}

pub const FAULTS: [Fault; 3] = [Fault::Snapshot, Fault::Restart, Fault::Repair];

pub struct Member {
    pub server: Server,
    pub client: Channel,
    consul: Channel,
}

pub struct Cluster {
    members: [Option<Member>; MEMBERS],
    /// The member that has a fault, with its last repair before that.
    absent: Option<(usize, Fault, Option<Repair>)>,
    network: Network,
    jwt: Option<Arc<Jwt>>,
    scratch: Scratch,
}

/// It only names the member in the [`Network`].
fn peer_address(member: usize) -> String {
    format!("127.0.0.1:{}", member + 1)
}

impl Cluster {
    pub async fn start(signs_tokens: bool) -> Cluster {
        let scratch = Scratch::new();
        std::fs::write(scratch.0.join("key"), [7; 32]).expect("a file");
        let jwt = Jwt::new(&JwtOptions {
            method: "HS256".into(),
            public_key: None,
            private_key: Some(scratch.0.join("key")),
            ttl: Duration::from_secs(86_400),
        });
        let mut cluster = Cluster {
            members: Default::default(),
            absent: None,
            network: Network::default(),
            jwt: signs_tokens.then(|| Arc::new(jwt.expect("a key"))),
            scratch,
        };
        for member in 0..MEMBERS {
            cluster.start_member(member).await;
        }
        for member in cluster.members.iter().flatten() {
            wait_until_ready(&member.server).await;
            status_when(&member.server, |now| {
                now.membership.level >= quorate_kv::consul::FEATURE_LEVEL
            })
            .await;
        }
        cluster
    }

    async fn start_member(&mut self, member: usize) {
        let (id, any) = (member as u64 + 1, SocketAddr::from(([127, 0, 0, 1], 0)));
        let data = self.scratch.0.join(format!("n{id}"));
        let mut config = configure(NodeId(id), 77, members(&[(1, 1), (2, 2), (3, 3)]), data);
        config.node.transport = Some(self.network.listen(peer_address(member)));
        config.ports = vec![Port::plain(any)];
        config.member.auth.bcrypt_cost = 4;
        config.member.auth.token_ttl = Duration::from_secs(86_400);
        config.member.auth.jwt = self.jwt.clone();
        crate::zookeeper::enable(&mut config);
        config.zookeeper.credentials.super_digest = Some(super::zookeeper::digest(SUPER));
        config.consul_ports = vec![ConsulPort::new(any, false)];
        config.member.repair.store_limit = 1000;
        let server = quorate_server::start(config).await.expect("the server starts");
        self.members[member] = Some(Member {
            client: channel(server.addresses()[0]).await,
            consul: channel(server.consul_addresses()[0]).await,
            server,
        });
    }

    pub fn member(&self, member: usize) -> &Member {
        self.members[member].as_ref().expect("a running member")
    }

    /// The members without a fault.
    pub fn healthy(&self) -> impl Iterator<Item = usize> + Clone + use<> {
        let absent = self.absent.as_ref().map(|(member, ..)| *member);
        (0..MEMBERS).filter(move |member| Some(*member) != absent)
    }

    pub async fn send(&self, member: usize, request: &Encoded, token: Option<&str>) -> Response {
        let Member { client, consul, .. } = self.member(member);
        let channel = if request.protocol == Protocol::Consul {
            consul
        } else {
            client
        };
        request.send(channel, token).await
    }

    /// Waits until the healthy members have applied all that is committed. Each identifies users by its own state.
    pub async fn catch_up(&self) {
        for member in self.healthy() {
            eventually(async || self.member(member).server.node().catch_up().await.is_ok()).await;
        }
    }

    pub async fn begin(&mut self, fault: Fault, member: usize) {
        println!("{fault:?} of member {member}");
        let node = self.member(member).server.node().clone();
        self.absent = Some((member, fault, node.repair_status().last));
        if node.status().is_leader() {
            // This only saves the time of an election.
            let _ = node.transfer(None).await;
        }
        match fault {
            Fault::Restart => {
                let server = self.members[member].take().expect("a running member").server;
                server.shutdown().await.expect("a clean shutdown");
            }
            Fault::Snapshot => self.network.isolate(Some(peer_address(member))),
            Fault::Repair => {
                // A repair needs independent copies, and a state from a snapshot is one only after a comparison.
                // Each member runs its own, since the isolation could drop another member's message with the result.
                let confirms_all = |audit: Audit| audit.confirmed.len() == MEMBERS;
                for each in (0..MEMBERS).map(|each| self.member(each).server.node()) {
                    eventually(async || each.compare_states().await.is_ok_and(confirms_all)).await;
                }
                self.network.isolate(Some(peer_address(member)));
                node.report_damage(Damage::new(DamageKind::Diverged, "a test"));
            }
        }
    }

    /// Ends the fault, and waits until its member is ready. `root` is a token for etcd's API.
    pub async fn end(&mut self, root: &str) {
        let (member, fault, earlier_repair) = self.absent.clone().expect("a fault");
        match fault {
            Fault::Restart => self.start_member(member).await,
            Fault::Snapshot => {
                let missing = self.member(member).server.node().status().last_log.index;
                for other in self.healthy() {
                    truncate_log(&self.member(other).server, Index(missing.0 + 1), root).await;
                }
            }
            Fault::Repair => {}
        }
        self.network.isolate(None);
        let server = &self.member(member).server;
        if fault == Fault::Repair {
            let mut status = server.node().watch_repair();
            let repaired = status.wait_for(|now| now.current.is_none() && now.last != earlier_repair);
            in_time(repaired).await.expect("a running member");
        }
        wait_until_ready(server).await;
        self.absent = None;
        self.catch_up().await;
    }
}
