//! The ports for Consul clients: their settings, their CORS headers, and the metrics. Requests go
//! straight to the front end; these ports serve nothing else.

use std::future::{pending, poll_fn};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, Request, StatusCode, Version, header};
use axum::response::Response;
use quorate::MetricsText;
use quorate_consul::{Frontend, Peer};
use quorate_etcd::GrpcResponse;

use super::connection::Socket;
use super::{Context, TEXT, origins, text};

/// How long a request continues after its client has shut down its sending side, or gone.
const GRACE: Duration = Duration::from_secs(3);
const ABANDONED: &str =
    "the client closed its side of the connection; the outcome of the request is unknown\n";

/// The approximate memory of a blocked query, without its connection.
const QUERY_BYTES: usize = 4 << 10;

const ALLOWED_HEADERS: &str = "accept, content-type, authorization, x-consul-token";
const EXPOSED_HEADERS: &str = "x-consul-index, x-consul-knownleader, x-consul-lastcontact";

/// An address to listen on for Consul clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsulPort {
    /// The address to bind.
    pub address: SocketAddr,
    /// Whether clients must use TLS, with the certificates of
    /// [`ServerConfig::client_tls`](crate::ServerConfig::client_tls). Otherwise they must not.
    pub tls: bool,
}

impl ConsulPort {
    /// A port with or without TLS.
    pub fn new(address: SocketAddr, tls: bool) -> ConsulPort {
        ConsulPort { address, tls }
    }
}

/// Serves the Consul requests of one port and thread.
pub(super) struct Consul {
    ctx: Arc<Context>,
    frontend: Frontend,
}

impl Consul {
    pub fn new(ctx: Arc<Context>) -> Consul {
        let frontend = Frontend::new(ctx.replica.clone(), ctx.config.consul.clone());
        Consul { ctx, frontend }
    }

    /// Dropping the future ends a blocking query. HTTP/2 does that when its client disconnects; with HTTP/1,
    /// this watches `input`.
    pub fn serve(&self, peer: Peer, input: &Socket, request: Request<Body>) -> GrpcResponse {
        let input = (request.version() < Version::HTTP_2).then(|| input.clone());
        let may_block = may_block(&request);
        let memory = may_block.then(|| peer.link.overhead(QUERY_BYTES));
        let abandoned = async move {
            let Some(input) = input else {
                return pending().await;
            };
            if poll_fn(|cx| input.poll_end(cx)).await.is_ok() {
                tokio::time::sleep(if may_block { GRACE / 10 } else { GRACE }).await;
            }
        };
        let ctx = self.ctx.clone();
        let response = self.frontend.serve(peer, request);
        Box::pin(async move {
            let _memory = memory;
            let response = tokio::select! {
                biased;
                response = response => response,
                () = abandoned => return Ok(text(StatusCode::INTERNAL_SERVER_ERROR, TEXT, ABANDONED)),
            };
            ctx.consul_responses.count(&response);
            Ok(response)
        })
    }
}

pub(super) fn may_block<B>(request: &Request<B>) -> bool {
    request
        .uri()
        .query()
        .is_some_and(|query| query.contains("index="))
}

/// Like [`origins::allow`], with Consul's headers.
pub(super) fn allow(headers: &mut HeaderMap, origin: HeaderValue) {
    origins::allow(headers, origin);
    for (name, value) in [
        (header::ACCESS_CONTROL_ALLOW_HEADERS, ALLOWED_HEADERS),
        (header::ACCESS_CONTROL_EXPOSE_HEADERS, EXPOSED_HEADERS),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
}

/// The number of responses in each status class, from 2xx to 5xx.
#[derive(Debug, Default)]
pub(crate) struct ResponseCounts([AtomicU64; 4]);

impl ResponseCounts {
    const FIRST_CLASS: usize = 2;

    /// All responses, and those with a 5xx status.
    pub fn totals(&self) -> (u64, u64) {
        let counts = self.0.each_ref().map(|count| count.load(Relaxed));
        (counts.iter().sum(), counts[5 - Self::FIRST_CLASS])
    }

    fn count(&self, response: &Response) {
        let class = usize::from(response.status().as_u16() / 100);
        if let Some(count) = class.checked_sub(Self::FIRST_CLASS).and_then(|at| self.0.get(at)) {
            count.fetch_add(1, Relaxed);
        }
    }
}

/// Adds the series about Consul clients, if this member serves them or runs their checks.
pub(super) fn render_metrics(ctx: &Context, page: &mut MetricsText) {
    if ctx.config.consul_ports.is_empty() && ctx.config.consul.check_networks.is_empty() {
        return;
    }
    ctx.replica.consul().render_check_metrics(page);
    let name = "quorate_consul_requests_total";
    let help = "Answered Consul requests. The class is that of the HTTP status: 2xx, 3xx, 4xx or 5xx.";
    page.family(name, "counter", help);
    for (class, count) in (ResponseCounts::FIRST_CLASS..).zip(&ctx.consul_responses.0) {
        page.sample(name, &format!("class=\"{class}xx\""), count.load(Relaxed));
    }
    page.gauge(
        "quorate_consul_blocked_queries",
        "Consul blocking queries that wait for a change.",
        ctx.replica.consul().blocked_queries(),
    );
}
