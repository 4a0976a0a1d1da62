//! The HTTP side of the client ports: the routes for the JSON gateway, the console, health checks, metrics and
//! the version. `connection` serves them, and lets gRPC calls and `consul` requests bypass the router. Every request
//! passes the check in `origins` first.

mod authority;
mod connection;
mod console;
pub(crate) mod consul;
mod cork;
mod environment;
mod http2;
pub(crate) mod metrics;
mod origins;
mod parked;
pub(crate) mod peer_port;
mod probes;
pub(crate) mod recent;
mod socket_turns;
mod variables;

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::SystemTime;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::handler::Handler;
use axum::http::{Method, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state, map_request_with_state};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{MethodRouter, any, get};
use bytes::Bytes;
use quorate_backup::archive::Backup;
use quorate_etcd::{API_VERSION, CLUSTER_VERSION, Frontend};
use quorate_member::Replica;
use tokio::runtime::Handle as Runtime;

use crate::config::{ServerConfig, Serves};
pub(crate) use connection::HttpHandler;
use metrics::round_trips::RoundTrips;
use probes::HealthChecks;
pub(crate) use probes::until_ready;

const JSON: &str = "application/json";
const TEXT: &str = "text/plain; charset=utf-8";
/// Prometheus' text format.
const METRICS: &str = "text/plain; version=0.0.4; charset=utf-8";

/// What the routes on one thread share.
#[derive(Clone)]
pub(crate) struct Context {
    pub config: Arc<ServerConfig>,
    pub replica: Arc<Replica>,
    pub etcd: Frontend,
    /// `None` without a port for ZooKeeper clients.
    pub zookeeper: Option<quorate_zookeeper::Frontend>,
    pub consul_responses: Arc<consul::ResponseCounts>,
    pub backup: Option<Backup>,
    pub round_trips: Arc<RoundTrips>,
    pub recent: Arc<recent::Recent>,
    pub health_checks: Arc<HealthChecks>,
    pub started: SystemTime,
    /// Open client connections.
    pub connections: Arc<AtomicUsize>,
    pub socket_turns: socket_turns::SocketTurns,
    pub scrape_turn: Arc<tokio::sync::Mutex<()>>,
}

impl Context {
    /// The same for the thread of another runtime.
    pub fn for_thread(&self, runtime: &Runtime) -> Context {
        let replica = self.replica.for_thread(runtime);
        Context {
            etcd: self.etcd.for_thread(replica.clone()),
            zookeeper: self
                .zookeeper
                .as_ref()
                .map(|zookeeper| zookeeper.for_thread(replica.clone())),
            replica,
            socket_turns: Default::default(),
            ..self.clone()
        }
    }
}

type Ctx = State<Arc<Context>>;

/// The routes of a port. One of `--listen-metrics-urls` has only metrics, health checks and the version.
fn routes(ctx: &Arc<Context>, serves: Serves) -> Router {
    let mut pages = Router::new()
        .route("/version", page(version))
        .route("/metrics", page(metrics))
        .route("/health", page(probes::health))
        .route("/livez", page(probes::livez))
        .route("/livez/{*check}", page(probes::livez))
        .route("/readyz", page(probes::readyz))
        .route("/readyz/{*check}", page(probes::readyz))
        .fallback(async || not_found());
    if serves != Serves::Metrics {
        pages = pages
            .route("/debug/vars", page(variables))
            .route("/v3", any(async || Redirect::temporary("/v3/")));
    }
    let mut router = pages
        .layer(map_request_with_state(ctx.clone(), discard_body))
        .with_state(ctx.clone());
    if serves == Serves::Metrics {
        return router;
    }
    router = router.merge(console::routes(ctx));
    if ctx.config.json_gateway {
        router = router.merge(ctx.etcd.gateway());
    }
    router.layer(from_fn_with_state(ctx.clone(), answer_options))
}

/// A route for `GET` and `HEAD`. Other methods get etcd's response.
fn page<T: 'static>(handler: impl Handler<T, Arc<Context>>) -> MethodRouter<Arc<Context>> {
    get(handler).fallback(async || {
        let refused = text(StatusCode::METHOD_NOT_ALLOWED, TEXT, "Method Not Allowed\n");
        ([(header::ALLOW, "GET")], refused)
    })
}

/// Like etcd, answers `OPTIONS` on any path.
async fn answer_options(State(ctx): Ctx, request: Request, next: Next) -> Response {
    if request.method() != Method::OPTIONS {
        return next.run(request).await;
    }
    ctx.etcd.discard_body(request.into_body()).await;
    text(StatusCode::OK, TEXT, "")
}

async fn discard_body(State(ctx): Ctx, request: Request) -> Request {
    let (parts, body) = request.into_parts();
    ctx.etcd.discard_body(body).await;
    Request::from_parts(parts, Body::empty())
}

async fn version() -> Response {
    let versions = format!(
        r#"{{"etcdserver":"{API_VERSION}","etcdcluster":"{CLUSTER_VERSION}","storage":"{CLUSTER_VERSION}"}}"#
    );
    text(StatusCode::OK, JSON, versions)
}

async fn metrics(State(ctx): Ctx) -> Response {
    text(StatusCode::OK, METRICS, metrics::render(&ctx).await)
}

async fn variables(State(ctx): Ctx) -> Response {
    text(StatusCode::OK, JSON, variables::render(&ctx.replica))
}

fn not_found() -> Response {
    text(StatusCode::NOT_FOUND, TEXT, "404 page not found\n")
}

/// A complete response.
fn text(status: StatusCode, kind: &'static str, content: impl Into<Bytes>) -> Response {
    (status, [(header::CONTENT_TYPE, kind)], content.into()).into_response()
}
