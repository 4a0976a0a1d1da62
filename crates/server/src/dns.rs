//! The DNS ports of service discovery: datagrams, and messages on TCP connections.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
use quorate_consul::{DnsTransport, Frontend};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UdpSocket;
use tokio::sync::watch;

use crate::config::Address;
use crate::listener::{ByteStream, Connection, ConnectionHandler};
use crate::sockets::Socket;

/// A query has one name of at most 255 bytes, and some options.
const MAX_QUERY_BYTES: usize = 1024;
/// Datagrams beyond these numbers of unanswered ones are dropped, and their clients retry.
const MAX_PENDING: usize = 1024;
const MAX_PENDING_PER_CLIENT: usize = 256;
/// The time for one query and its response on a connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Binds both transports to one port.
pub(crate) fn bind(address: SocketAddr) -> io::Result<(Socket, UdpSocket, SocketAddr)> {
    let attempt = || {
        let tcp = Socket::bind(&Address::Tcp(address), &[])?;
        let bound = tcp.address()?.expect("a TCP socket has an address");
        let address = crate::sockets::as_requested(address, bound);
        let udp = std::net::UdpSocket::bind(bound).or_else(|_| std::net::UdpSocket::bind(address))?;
        udp.set_nonblocking(true)?;
        Ok((tcp, UdpSocket::from_std(udp)?, address))
    };
    // A free TCP port may be in use for UDP.
    let retries = if address.port() == 0 { 10 } else { 0 };
    (0..retries).fold(attempt(), |bound, _| bound.or_else(|_| attempt()))
}

/// Answers datagrams until `stop` becomes true.
pub(crate) async fn serve_udp(socket: UdpSocket, frontend: Frontend, mut stop: watch::Receiver<bool>) {
    let answer = async |query: Vec<u8>, from: SocketAddr| {
        let response = std::panic::AssertUnwindSafe(frontend.serve_dns(&query, DnsTransport::Udp));
        // As on a connection, a panic ends only its request. A lost response is repeated on demand.
        if let Ok(Some(response)) = response.catch_unwind().await {
            let _ = socket.send_to(&response, from).await;
        }
        from.ip()
    };
    let (mut pending, mut by_client) = (FuturesUnordered::new(), HashMap::<IpAddr, usize>::new());
    let mut buffer = [0; MAX_QUERY_BYTES];
    loop {
        tokio::select! {
            _ = stop.changed() => return,
            Some(client) = pending.next() => {
                let left = by_client.remove(&client).expect("each query is counted") - 1;
                by_client.extend((left > 0).then_some((client, left)));
            }
            received = socket.recv_from(&mut buffer), if pending.len() < MAX_PENDING => {
                // An error concerns one datagram.
                let Ok((length, from)) = received else { continue };
                let count = by_client.entry(from.ip()).or_default();
                if *count < MAX_PENDING_PER_CLIENT {
                    *count += 1;
                    pending.push(answer(buffer[..length].to_vec(), from));
                }
            }
        }
    }
}

/// The handler for DNS over TCP.
pub(crate) struct DnsHandler(pub Frontend);

impl DnsHandler {
    /// `None` ends the connection.
    async fn exchange(&self, stream: &mut Box<dyn ByteStream>) -> Option<()> {
        let mut buffer = [0; MAX_QUERY_BYTES];
        let query = buffer.get_mut(..stream.read_u16().await.ok()?.into())?;
        stream.read_exact(query).await.ok()?;
        let mut response = self.0.serve_dns(query, DnsTransport::Tcp).await?;
        response.splice(..0, (response.len() as u16).to_be_bytes());
        stream.write_all(&response).await.ok()
    }
}

impl ConnectionHandler for DnsHandler {
    fn serve(self: Arc<Self>, connection: Connection) -> BoxFuture<'static, ()> {
        let Connection {
            mut stream,
            mut stop,
            slot,
            ..
        } = connection;
        Box::pin(async move {
            let serve = async {
                while let Ok(Some(())) = tokio::time::timeout(IDLE_TIMEOUT, self.exchange(&mut stream)).await
                {
                }
            };
            tokio::select! {
                () = serve => {}
                _ = stop.wait_for(|stop| *stop) => {}
            }
            drop(slot);
        })
    }
}
