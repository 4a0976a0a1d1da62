//! Consul's KV, locks and service discovery, as a front end of a [`Replica`]. `docs/operations/consul.md` lists what is
//! served. Status codes and the beginnings of error texts are Consul's, since clients act on them.
//!
//! This crate is internal to Quorate, and may change in any release.
//!
//! | Modules | Job |
//! | --- | --- |
//! | `routes` | Finds the handler of a request, and refuses what is out of scope |
//! | `kv`, `txn`, `session`, `cluster`, `catalog` | The handlers |
//! | `probe` | The connections of HTTP and TCP checks |
//! | `dns` | Answers DNS queries for services |
//! | `request`, `body`, `object`, `duration`, `text` | Decoding: the URL, the body, and Go's conventions for JSON, time and text |
//! | `response`, `json`, `error` | Encoding |
//! | `failures` | Reports failed requests for `quorate top` |

mod body;
mod catalog;
mod cluster;
mod dns;
mod error;
mod failures;
mod json;
mod kv;
mod object;
mod probe;
mod request;
mod response;
mod routes;
mod session;
mod text;
mod txn;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http;
use axum::response::Response;
use futures_util::future::BoxFuture;
use quorate_member::budget::Link;
use quorate_member::{Consul, Replica};

pub use dns::{Domain, InvalidDomain, Transport as DnsTransport};
pub use probe::{InvalidNetwork, NetworkProber, Networks};
use request::Request;

/// The settings of the front end.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Options {
    /// The name of the datacenter. Requests for another one are refused.
    pub datacenter: String,
    /// Where HTTP and TCP checks may connect.
    pub check_networks: Networks,
    /// Whether DNS, which has no logins, names services while authentication is enabled.
    pub dns_anonymous: bool,
    /// For how long a member without a leader answers DNS queries. `None`: indefinitely.
    pub dns_max_stale: Option<Duration>,
    /// The domain under which DNS has the services.
    pub domain: Domain,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            datacenter: "dc1".to_owned(),
            check_networks: Networks::default(),
            dns_anonymous: false,
            dns_max_stale: None,
            domain: Domain::default(),
        }
    }
}

/// The connection of a request.
#[derive(Clone, Debug, Default)]
pub struct Peer {
    /// The client's address.
    pub address: Option<SocketAddr>,
    /// The transfers on the connection.
    pub link: Arc<Link>,
}

/// Serves Consul's API on one thread.
#[derive(Clone, Debug)]
pub struct Frontend {
    handle: Arc<Consul>,
    options: Arc<Options>,
    dns_cache: Arc<dns::Cache>,
    dns_refusals: Arc<dns::Refusals>,
}

impl Frontend {
    /// A front end for this replica.
    pub fn new(replica: Arc<Replica>, options: Options) -> Frontend {
        let options = Arc::new(options);
        Frontend {
            handle: replica.consul().clone(),
            options,
            dns_cache: Arc::default(),
            dns_refusals: Arc::default(),
        }
    }

    /// Serves a request. The caller must have checked its origin.
    pub fn serve(&self, peer: Peer, request: http::Request<Body>) -> BoxFuture<'static, Response> {
        let frontend = self.clone();
        Box::pin(async move {
            let address = peer.address;
            let request = match Request::receive(frontend.clone(), peer, request).await {
                Ok(request) => request,
                Err(error) => return failures::unreadable(&frontend.handle, address, error),
            };
            let attempt = failures::Attempt::begin(&request);
            attempt.end(routes::serve(&request).await)
        })
    }
}
