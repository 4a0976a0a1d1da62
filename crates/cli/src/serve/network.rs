//! The certificates, listeners and peer transport of a server.

use std::net::{Ipv4Addr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use quorate::tls::{Tls, TlsOptions, TlsTransport};
use quorate::{TcpTransport, Transport, UnixSocket};
use quorate_server::Address;

use crate::client::Failure;
use crate::demo::partition::Partition;
use crate::settings::Settings;

/// Certificates, where there are any.
pub(super) type Certificates = Option<Arc<Tls>>;

/// Reads the certificates for members and for clients. What is wrong with either is said at once.
pub(super) fn certificates(settings: &Settings) -> Result<(Certificates, Certificates), Failure> {
    let read = |options: &Option<TlsOptions>| options.clone().map(Tls::new).transpose();
    match (read(&settings.peer_tls), read(&settings.client_tls)) {
        (Ok(peers), Ok(clients)) => Ok((peers.map(Arc::new), clients.map(Arc::new))),
        (peers, clients) => {
            let errors = [peers.err(), clients.err()].into_iter().flatten();
            let mut errors: Vec<String> = errors.map(|error| error.to_string()).collect();
            // Both may name the same file.
            errors.dedup();
            Err(Failure::usage(errors.join("\n")))
        }
    }
}

/// The connections between members, if they have certificates, sockets in the file system, or all addresses. The node
/// listens by itself otherwise.
pub(super) fn transport(
    settings: &Settings,
    tls: &Certificates,
    partition: Option<&Partition>,
) -> Result<Option<Arc<dyn Transport>>, Failure> {
    let listen = &settings.listen_peers;
    let is_one_port = |address: &Address| address.port().is_some_and(|at| at.ip() != Ipv4Addr::UNSPECIFIED);
    if tls.is_none() && partition.is_none() && listen.plain.iter().all(is_one_port) {
        return Ok(None);
    }
    let ((plain, sockets), (secure, secure_sockets)) = (bind(&listen.plain)?, bind(&listen.tls)?);
    let dead_after = dead_after(settings);
    let made = || -> std::io::Result<Arc<dyn Transport>> {
        Ok(match tls {
            Some(tls) => {
                let transport = TlsTransport::new(secure, plain, tls.clone(), dead_after)?;
                Arc::new(transport.with_sockets(secure_sockets, sockets)?)
            }
            None => Arc::new(TcpTransport::new(plain, dead_after)?.with_sockets(sockets)?),
        })
    };
    let made = made().map_err(cannot_listen);
    Ok(Some(match partition {
        Some(partition) => partition.apply_to(made?),
        None => made?,
    }))
}

fn dead_after(settings: &Settings) -> Duration {
    (settings.server.node.election * 3).max(Duration::from_secs(3))
}

fn cannot_listen(error: std::io::Error) -> Failure {
    Failure::refused(format!("cannot listen for peers: {error}"))
}

/// Ports and sockets in the file system that listen.
pub type Listening = (Vec<TcpListener>, Vec<UnixSocket>);

/// Listens at these addresses.
pub fn bind(addresses: &[Address]) -> Result<Listening, Failure> {
    let (mut ports, mut sockets) = Listening::default();
    for address in addresses {
        let bound = match address {
            Address::Tcp(at) => quorate_server::listen(*at).map(|port| ports.push(port)),
            Address::Unix(path) => UnixSocket::bind(path).map(|socket| sockets.push(socket)),
        };
        bound.map_err(|error| Failure::refused(format!("cannot listen on {address}: {error}")))?;
    }
    Ok((ports, sockets))
}
