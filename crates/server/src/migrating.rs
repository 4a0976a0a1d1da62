//! Health checks and metrics of a process that migrates from etcd, on the ports of `--listen-metrics-urls`. The
//! process is live, and it is ready while the source cluster serves the clients that it forwards.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use futures_util::future::BoxFuture;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use quorate::MetricsText;
use tokio::time::timeout;

use crate::listener::{Connection, ConnectionHandler};
use crate::{ServeError, ServerConfig, Serves, Waiting};

/// A connection is asked to close after this time, and is closed after twice this time.
const TIMEOUT: Duration = Duration::from_secs(5);
const NOT_READY: &str = "this member is migrating, and cannot forward clients to a healthy etcd member";

/// The state of a migration before its switchover.
#[derive(Clone, Copy, Debug)]
pub struct MigrationStatus {
    /// Whether a client that connects now reaches a healthy member of the source cluster.
    pub is_forwarding: bool,
    /// Whether the copy has been verified, so that this member can switch over.
    pub is_copy_ready: bool,
}

impl Waiting {
    /// Listens on the metrics ports only, on the current runtime, and answers from `status`.
    ///
    /// # Errors
    /// If an address is taken.
    pub fn for_switchover(
        config: &ServerConfig,
        status: impl Fn() -> MigrationStatus + Send + Sync + 'static,
    ) -> Result<Waiting, ServeError> {
        let mut ports = config.distinct_ports();
        ports.retain(|port| port.serves == Serves::Metrics);
        Waiting::listen(config, ports, &(Arc::new(Probes(Box::new(status))) as _))
    }
}

struct Probes(Box<dyn Fn() -> MigrationStatus + Send + Sync>);

impl ConnectionHandler for Probes {
    fn serve(self: Arc<Self>, connection: Connection) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let _slot = connection.slot;
            let service = service_fn(move |request: hyper::Request<_>| {
                std::future::ready(Ok::<_, Infallible>(respond(request.uri(), (self.0)())))
            });
            let http = auto::Builder::new(TokioExecutor::new());
            let mut served = pin!(http.serve_connection(TokioIo::new(connection.stream), service));
            // A client's failure concerns only that client.
            if timeout(TIMEOUT, &mut served).await.is_err() {
                served.as_mut().graceful_shutdown();
                let _ = timeout(TIMEOUT, served).await;
            }
        })
    }
}

fn respond(url: &Uri, status: MigrationStatus) -> Response {
    // kubeadm's liveness probe.
    let is_serializable = url
        .query()
        .unwrap_or_default()
        .split('&')
        .any(|pair| pair == "serializable=true");
    let (code, text) = match url.path().split('/').nth(1).unwrap_or_default() {
        "livez" => (StatusCode::OK, "ok".to_owned()),
        "readyz" if status.is_forwarding => (StatusCode::OK, "ok".to_owned()),
        "readyz" => (StatusCode::SERVICE_UNAVAILABLE, NOT_READY.to_owned()),
        "health" if status.is_forwarding || is_serializable => {
            (StatusCode::OK, r#"{"health":"true","reason":""}"#.to_owned())
        }
        "health" => (
            StatusCode::SERVICE_UNAVAILABLE,
            format!(r#"{{"health":"false","reason":"{NOT_READY}"}}"#),
        ),
        "metrics" => return metrics(status).into_response(),
        _ => (StatusCode::NOT_FOUND, "404 page not found".to_owned()),
    };
    (code, text + "\n").into_response()
}

fn metrics(status: MigrationStatus) -> String {
    let mut page = MetricsText::default();
    page.gauge(
        "quorate_migration_forwarding",
        "1 while clients are forwarded to a healthy member of the source cluster.",
        u8::from(status.is_forwarding),
    );
    page.gauge(
        "quorate_migration_copy_ready",
        "1 once the copy is verified, so that this member can switch over.",
        u8::from(status.is_copy_ready),
    );
    page.to_string()
}
