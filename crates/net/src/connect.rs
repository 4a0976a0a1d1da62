//! Connects to a host name. Peers, client commands, the witness and service checks all use this: the [`Resolver`]
//! finds the addresses, and [`connect_to_any`] races them, so that one silent address delays no other.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::timeout;

use super::attempts::Attempts;
use crate::resolver::Resolver;

/// Once an address has refused, the server has probably stopped, and the caller should retry instead of waiting for
/// silent addresses. This still allows for one lost packet.
const AFTER_REFUSAL: Duration = Duration::from_secs(2);

impl Resolver {
    /// Connects to a host name or an IP address. An IPv6 address may have brackets.
    ///
    /// # Errors
    /// If the name has no address, or no address accepts the connection.
    pub async fn connect(&self, host: &str, port: u16) -> io::Result<TcpStream> {
        let addresses = self.look_up(host).await.addresses(port).await?;
        connect_to_any(addresses).await.map_err(|(_, error)| error)
    }

    /// Connects to `HOST:PORT`. The time limit begins once the name is resolved.
    ///
    /// # Errors
    /// As [`connect`](Resolver::connect), and if the time runs out.
    pub async fn connect_within(&self, address: &str, limit: Duration) -> io::Result<TcpStream> {
        let (host, port) = split_address(address)?;
        let addresses = self.look_up(host).await.addresses(port).await?;
        let connected = timeout(limit, connect_to_any(addresses)).await;
        let connected = connected.map_err(|_| io::Error::new(ErrorKind::TimedOut, "connection timed out"))?;
        connected.map_err(|(_, error)| error)
    }
}

/// Splits `HOST:PORT`.
pub(crate) fn split_address(address: &str) -> io::Result<(&str, u16)> {
    let parts = address.rsplit_once(':');
    let parts = parts.and_then(|(host, port)| Some((host, port.parse().ok()?)));
    parts.ok_or_else(|| io::Error::new(ErrorKind::InvalidInput, "the address must be HOST:PORT"))
}

/// Returns the first connection to any of these addresses (RFC 8305).
///
/// # Errors
/// The address that has refused the connection, if one has, and otherwise the last one that has failed.
///
/// # Panics
/// If there is no address.
pub async fn connect_to_any(addresses: Vec<SocketAddr>) -> Result<TcpStream, (SocketAddr, io::Error)> {
    race(addresses, TcpStream::connect).await
}

async fn race<T, F>(
    addresses: Vec<SocketAddr>,
    connect: fn(SocketAddr) -> F,
) -> Result<T, (SocketAddr, io::Error)>
where
    T: Send + 'static,
    F: Future<Output = io::Result<T>> + Send + 'static,
{
    let mut attempts = Attempts::new(alternate_families(addresses), |address| {
        let connecting = connect(address);
        async move { connecting.await.map_err(|error| (address, error)) }
    });
    let mut failure: Option<(SocketAddr, io::Error)> = None;
    loop {
        let refusal = failure.take_if(|(_, error)| error.kind() == ErrorKind::ConnectionRefused);
        let ended = if refusal.is_some() {
            timeout(AFTER_REFUSAL, attempts.next()).await.unwrap_or(None)
        } else {
            attempts.next().await
        };
        match ended {
            Some(Ok(connection)) => return Ok(connection),
            Some(Err(failed)) => failure = refusal.or(Some(failed)),
            None => return Err(refusal.or(failure).expect("there is an address")),
        }
    }
}

/// A firewall usually drops all addresses of one family, so the second attempt uses the other.
fn alternate_families(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let prefers_ipv6 = addresses.first().is_some_and(SocketAddr::is_ipv6);
    let (preferred, others): (Vec<_>, Vec<_>) =
        addresses.into_iter().partition(|it| it.is_ipv6() == prefers_ipv6);
    let pairs = (0..preferred.len().max(others.len())).flat_map(|at| [preferred.get(at), others.get(at)]);
    pairs.flatten().copied().collect()
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    const SILENT: u16 = 1;
    const REFUSES: u16 = 2;
    const UNREACHABLE: u16 = 3;
    const ACCEPTS: u16 = 4;
    const ACCEPTS_SLOWLY: u16 = 5;

    /// The port says how the address behaves.
    async fn connect(address: SocketAddr) -> io::Result<()> {
        match address.port() {
            SILENT => std::future::pending().await,
            REFUSES => return Err(ErrorKind::ConnectionRefused.into()),
            UNREACHABLE => return Err(ErrorKind::NetworkUnreachable.into()),
            ACCEPTS_SLOWLY => tokio::time::sleep(Duration::from_secs(4)).await,
            _ => {}
        }
        Ok(())
    }

    /// The result, and the simulated milliseconds until then.
    async fn outcome(ipv6: &[u16], ipv4: &[u16]) -> (Result<(), ErrorKind>, u128) {
        let ipv6 = ipv6.iter().map(|port| format!("[::1]:{port}"));
        let ipv4 = ipv4.iter().map(|port| format!("127.0.0.1:{port}"));
        let (addresses, began) = (ipv6.chain(ipv4).map(|it| it.parse().unwrap()), Instant::now());
        let result = race(addresses.collect(), connect).await;
        (
            result.map_err(|(_, error)| error.kind()),
            began.elapsed().as_millis(),
        )
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_family_delays_the_other_by_one_attempt() {
        assert_eq!(outcome(&[SILENT; 4], &[ACCEPTS]).await, (Ok(()), 250));
        assert_eq!(outcome(&[], &[SILENT, SILENT, ACCEPTS]).await, (Ok(()), 500));
        assert_eq!(outcome(&[UNREACHABLE], &[ACCEPTS_SLOWLY]).await, (Ok(()), 4000));
    }

    #[tokio::test(start_paused = true)]
    async fn a_refusal_is_reported_unless_another_address_accepts() {
        let refused = Err(ErrorKind::ConnectionRefused);
        assert_eq!(outcome(&[REFUSES], &[ACCEPTS]).await, (Ok(()), 0));
        assert_eq!(outcome(&[REFUSES], &[UNREACHABLE]).await, (refused, 0));
        assert_eq!(outcome(&[UNREACHABLE], &[REFUSES]).await, (refused, 0));
        assert_eq!(outcome(&[SILENT], &[REFUSES]).await, (refused, 2250));
    }
}
