//! The ports for ZooKeeper clients: their settings, and the handler that passes connections to the front end.

mod subject;

use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use quorate_member::Replica;
use quorate_zookeeper::{Frontend, Member, Peer};

use crate::ServerConfig;
use crate::listener::{Connection, ConnectionHandler};
pub(crate) use subject::subject;

/// An address to listen on for ZooKeeper clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ZooKeeperPort {
    /// The address to bind.
    pub address: SocketAddr,
    /// Whether clients must use TLS, with the certificates of
    /// [`ServerConfig::client_tls`]. Otherwise they must not.
    pub tls: bool,
}

impl ZooKeeperPort {
    /// A port with or without TLS.
    pub fn new(address: SocketAddr, tls: bool) -> ZooKeeperPort {
        ZooKeeperPort { address, tls }
    }
}

/// The front end, if there is a port for it. `bound` has the address of each port.
pub(crate) fn frontend(
    replica: &Arc<Replica>,
    config: &ServerConfig,
    bound: &[SocketAddr],
) -> Option<Frontend> {
    let first = |tls| {
        let mut ports = config.zookeeper_ports.iter().zip(bound);
        ports
            .find(|(port, _)| port.tls == tls)
            .map(|(_, address)| address.port())
    };
    let member = || Member {
        plain_port: first(false),
        tls_port: first(true),
        status: replica.node().subscribe(),
    };
    (!bound.is_empty()).then(|| Frontend::new(replica.clone(), config.zookeeper.clone(), member()))
}

/// The handler for a port that speaks ZooKeeper's protocol.
pub(crate) struct ZooKeeperHandler(pub Frontend);

impl ConnectionHandler for ZooKeeperHandler {
    fn serve(self: Arc<Self>, connection: Connection) -> BoxFuture<'static, ()> {
        let peer = Peer {
            address: connection.address,
            subject: connection.certificate_name,
        };
        let served = self.0.serve(Box::new(connection.stream), peer, connection.stop);
        let slot = connection.slot;
        Box::pin(async move {
            served.await;
            drop(slot);
        })
    }
}
