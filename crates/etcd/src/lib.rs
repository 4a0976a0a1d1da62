//! The etcd v3 API as a front end of a [`Replica`]: the gRPC services and the JSON gateway. A handler decodes a
//! request, calls the replica and encodes the result. The replica decides what is allowed.
//!
//! This crate is internal to Quorate, and may change in any release.
//!
//! | Modules | Job |
//! | --- | --- |
//! | `grpc` | The services, and the fast path for the four common unary calls |
//! | `gateway` | JSON over HTTP and WebSocket, through the same services |
//! | `caller`, `errors` | Credentials from headers; errors as gRPC statuses |
//! | `transfer`, `time_limit` | The memory budget and the deadline of a call |
//! | `calls` | The `grpc_server_*` metrics |
//!
//! Responses follow etcd 3.6 in status codes, texts and JSON. `docs/reference/compatibility.md` lists the
//! differences.

mod caller;
mod calls;
mod errors;
mod gateway;
mod grpc;
mod handles;
mod time_limit;
mod transfer;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::Request;
use quorate::MetricsText;
use quorate_member::Replica;
use tonic::service::Routes;

use crate::calls::Calls;
use crate::grpc::{Api, Shared};
use crate::handles::Handles;

pub use caller::Peer;
pub use gateway::ChunkJoiner;
pub use grpc::{GrpcResponse, Repeatable, is_grpc};
pub use quorate_backup::CLUSTER_VERSION;

/// The version that clients are told. Some parse every dotted part as a number, so it is a plain 3.6 release
/// of the API spoken.
pub const API_VERSION: &str = "3.6.6";

/// The settings of a [`Frontend`].
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Calls that take longer are logged, except those that wait for other clients.
    pub slow_request: Duration,
    /// Whether the metrics include each method's latency.
    pub extensive_metrics: bool,
}

/// Serves the etcd API on one thread.
#[derive(Clone)]
pub struct Frontend {
    shared: Arc<Shared>,
    routes: Routes,
}

impl Frontend {
    /// A front end for this replica.
    pub fn new(replica: Arc<Replica>, options: Options) -> Frontend {
        Frontend::of(Shared {
            handles: Handles::of(&replica),
            calls: Arc::new(Calls::new(options.extensive_metrics)),
            frames: Arc::default(),
            timers: Arc::default(),
            slow_request: options.slow_request,
        })
    }

    /// The same front end for another thread, with that thread's [replica](Replica::for_thread). The two share
    /// their metrics and their encoded watch events.
    pub fn for_thread(&self, replica: Arc<Replica>) -> Frontend {
        Frontend::of(Shared {
            handles: Handles::of(&replica),
            timers: Arc::default(),
            ..Shared::clone(&self.shared)
        })
    }

    fn of(shared: Shared) -> Frontend {
        let shared = Arc::new(shared);
        let routes = Api::new(shared.clone(), &Peer::default()).routes();
        Frontend { shared, routes }
    }

    /// Serves a request for which [`is_grpc`] holds.
    pub fn serve_grpc(&self, peer: &Peer, request: Request<Body>) -> GrpcResponse {
        let api = Api::new(self.shared.clone(), peer);
        grpc::serve(api, &self.routes, peer, request)
    }

    /// The routes of the JSON gateway. Requests should carry their [`Peer`] as an extension.
    pub fn gateway(&self) -> Router {
        gateway::routes(self.shared.clone())
    }

    /// Reads and discards the body of an HTTP request that needs none, within the gateway's limits. Closing a
    /// socket with unread bytes would cost the client the response.
    pub async fn discard_body(&self, body: Body) {
        gateway::discard(body, &self.shared).await;
    }

    /// How many gRPC calls have ended with each code. The codes have their names in the metrics.
    pub fn calls_by_code(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.shared.calls.by_code()
    }

    /// Adds the series about gRPC calls.
    pub fn render_metrics(&self, page: &mut MetricsText) {
        self.shared.calls.render(page);
    }
}
