//! The connections of HTTP, TCP and gRPC checks. Clients choose the targets, so every connection is made in one place, after
//! name resolution, and only to the operator's [`Networks`].

mod grpc;
mod http;
mod networks;
mod tls;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_kv::consul::catalog::{Probe, Status, truncated};
use quorate_member::{Prober, Verdict};
use quorate_net::{Resolver, connect_to_any};
use tokio::net::TcpStream;
use tokio::runtime::Handle as Runtime;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};
use url::Url;

pub use networks::{InvalidNetwork, Networks};

/// Runs HTTP and TCP checks for a replica.
#[derive(Debug)]
pub struct NetworkProber {
    networks: Networks,
    runtime: Runtime,
    concurrency: usize,
    /// The leader's schedule has the same limit, but another member's may be higher.
    slots: Semaphore,
    resolver: Resolver,
    tls: tls::Connectors,
}

/// Why a probe got no response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("HTTP and TCP checks are off; start every member with --consul-check-networks")]
    Disabled,
    #[error("{0} is not in --consul-check-networks")]
    Forbidden(IpAddr),
    #[error("cannot connect to {0}: {1}")]
    Connect(SocketAddr, io::Error),
    #[error("{0}")]
    Invalid(&'static str),
    #[error("invalid target: {0}")]
    Url(#[from] url::ParseError),
    #[error(transparent)]
    Request(#[from] hyper::http::Error),
    #[error(transparent)]
    Http(#[from] hyper::Error),
    #[error(transparent)]
    Grpc(#[from] h2::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("timed out")]
    Timeout(#[from] tokio::time::error::Elapsed),
}

/// Whether a host name or address refers to the local machine.
pub(crate) fn is_local(host: &str) -> bool {
    let is_own = |ip: IpAddr| ip.is_loopback() || ip.is_unspecified();
    host.trim_end_matches('.').eq_ignore_ascii_case("localhost")
        || host.parse().is_ok_and(|ip: IpAddr| is_own(ip.to_canonical()))
}

fn host_of(url: &Url) -> &str {
    url.host_str().unwrap_or_default().trim_matches(['[', ']'])
}

/// Where to connect. In a check, `localhost` means the host of the service.
fn destination<'a>(url: &'a Url, probe: &'a Probe) -> Result<(&'a str, u16), Failure> {
    let (host, own) = (host_of(url), probe.local_host.trim_matches(['[', ']']));
    let is_on_one_machine = is_local(own) && host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    let host = if is_local(host) && !is_on_one_machine {
        own
    } else {
        host
    };
    let port = url.port_or_known_default().filter(|_| !host.is_empty());
    Ok((
        host,
        port.ok_or(Failure::Invalid("the target needs a host and a port"))?,
    ))
}

/// Finds what would fail without resolving a name.
pub(crate) fn validate(probe: &Probe, networks: &Networks) -> Result<(), Failure> {
    if networks.is_empty() {
        return Err(Failure::Disabled);
    }
    let url = Url::parse(&probe.target)?;
    if url.scheme() != "tcp" && !probe.is_grpc() {
        http::request(&url, probe)?;
    }
    match destination(&url, probe)?.0.parse() {
        Ok(ip) if !networks.allows(ip) => Err(Failure::Forbidden(ip)),
        _ => Ok(()),
    }
}

impl NetworkProber {
    /// A prober with at most `concurrency` connections, which runs on `runtime`.
    pub fn new(networks: Networks, concurrency: usize, runtime: Runtime) -> NetworkProber {
        NetworkProber {
            networks,
            runtime,
            concurrency,
            slots: Semaphore::new(concurrency),
            resolver: Resolver::default(),
            tls: tls::Connectors::default(),
        }
    }

    /// Extends the deadline by the wait for other lookups, which is not the fault of this target.
    async fn connect(&self, url: &Url, probe: &Probe, deadline: &mut Instant) -> Result<TcpStream, Failure> {
        let (host, port) = destination(url, probe)?;
        let queued = Instant::now();
        let lookup = self.resolver.look_up(host).await;
        *deadline += queued.elapsed();
        let mut addresses = timeout_at(*deadline, lookup.addresses(port)).await??;
        let forbidden = Failure::Forbidden(addresses[0].ip());
        addresses.retain(|address| self.networks.allows(address.ip()));
        let first = *addresses.first().ok_or(forbidden)?;
        let connected = timeout_at(*deadline, connect_to_any(addresses)).await;
        connected
            .unwrap_or_else(|elapsed| Err((first, elapsed.into())))
            .map_err(|(address, error)| Failure::Connect(address, error))
    }

    async fn run(&self, url: &Url, probe: &Probe) -> Result<(Status, String), Failure> {
        let _slot = self.slots.acquire().await;
        let mut deadline = Instant::now() + Duration::from_millis(probe.timeout_ms);
        if url.scheme() == "tcp" {
            self.connect(url, probe, &mut deadline).await?;
            return Ok((Status::Passing, "Success".to_owned()));
        }
        if probe.is_grpc() {
            return Box::pin(grpc::check(self, url, probe, deadline)).await;
        }
        http::check(self, url, probe, deadline).await
    }
}

impl Prober for NetworkProber {
    fn probe<'a>(&'a self, probe: &'a Probe) -> BoxFuture<'a, Verdict> {
        Box::pin(async move {
            let url = match Url::parse(&probe.target) {
                Ok(url) => url,
                Err(error) => return Verdict::Unreachable(Failure::from(error).to_string()),
            };
            // Everyone who may read the service sees the output, so it omits the URL's credentials and query.
            let target = &url[url::Position::BeforeHost..url::Position::AfterPath];
            let describe = |result: &str| match url.scheme() {
                "tcp" => truncated(&format!("TCP connect {target}: {result}")),
                _ if probe.is_grpc() => truncated(&format!("gRPC check {target}: {result}")),
                scheme => truncated(&format!("HTTP {} {scheme}://{target}: {result}", probe.method)),
            };
            match self.run(&url, probe).await {
                Ok((status, output)) => Verdict::Responded(status, describe(&output)),
                Err(failure @ Failure::Forbidden(_)) => Verdict::Forbidden(describe(&failure.to_string())),
                Err(failure) => Verdict::Unreachable(describe(&failure.to_string())),
            }
        })
    }

    fn concurrency(&self) -> usize {
        self.concurrency
    }

    fn runtime(&self) -> Runtime {
        self.runtime.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn localhost_is_the_host_of_the_service() {
        let probe = Probe {
            local_host: "web1".into(),
            ..Probe::default()
        };
        for host in [
            "localhost",
            "LOCALHOST.",
            "127.0.0.1",
            "127.1",
            "[::1]",
            "[::ffff:127.0.0.1]",
            "0.0.0.0",
        ] {
            let url = Url::parse(&format!("http://{host}/")).unwrap();
            assert_eq!(destination(&url, &probe).unwrap(), ("web1", 80), "{host}");
        }
    }
}
