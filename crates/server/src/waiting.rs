//! Health checks of a process that waits for its place in the cluster: it is live, and not ready. Only HTTP/1 is
//! spoken, so gRPC clients fail to connect and use another member.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{Request, Response, StatusCode};
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::runtime::Handle as Runtime;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::config::ServerConfig;
use crate::listener::{self, Connection, ConnectionHandler, Connections, Listener, Worker};
use crate::server::ServeError;
use crate::sockets::Socket;
use crate::tls::ClientTls;

const MAX_CONNECTIONS: usize = 256;
/// The time limit of a connection.
const TIMEOUT: Duration = Duration::from_secs(10);
const WHY: &str = "this member is waiting to join the cluster; its log says why";

/// Answers health checks on the client and metrics ports until it is closed.
#[derive(Debug)]
pub struct Waiting {
    stop: watch::Sender<bool>,
    tasks: JoinSet<()>,
}

impl Waiting {
    /// Listens on the current runtime.
    ///
    /// # Errors
    /// If an address is taken.
    pub fn start(config: &ServerConfig) -> Result<Waiting, ServeError> {
        let tls = config.client_tls.clone().map(ClientTls::new);
        let (stop, stopped) = watch::channel(false);
        let (connections, _) = Connections::new(MAX_CONNECTIONS, Arc::default(), Arc::default());
        let mut tasks = JoinSet::new();
        for port in config.ports() {
            let socket = Socket::bind(&port.address, &config.listeners).map_err(|source| {
                let address = port.address.clone();
                ServeError::Listen { address, source }
            })?;
            let listener = Listener::new(socket, &port, tls.as_ref(), config);
            let workers = vec![Worker {
                runtime: Runtime::current(),
                handler: Arc::new(Probes),
                load: Arc::default(),
            }];
            tasks.spawn(listener::accept(
                listener,
                workers,
                connections.clone(),
                stopped.clone(),
            ));
        }
        Ok(Waiting { stop, tasks })
    }

    /// Releases the ports.
    pub async fn close(mut self) {
        self.stop.send_replace(true);
        self.tasks.shutdown().await;
    }
}

struct Probes;

impl ConnectionHandler for Probes {
    fn serve(self: Arc<Self>, connection: Connection) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let _slot = connection.slot;
            let service = service_fn(|request| async move { Ok::<_, Infallible>(respond(&request)) });
            let served = http1::Builder::new()
                .keep_alive(false)
                .serve_connection(TokioIo::new(connection.stream), service);
            // A client's failure concerns only that client.
            let _ = tokio::time::timeout(TIMEOUT, served).await;
        })
    }
}

fn respond(request: &Request<Incoming>) -> Response<Body> {
    let (status, text) = match request.uri().path() {
        path if path == "/livez" || path.starts_with("/livez/") => (StatusCode::OK, "ok".to_owned()),
        "/health" => (
            StatusCode::SERVICE_UNAVAILABLE,
            format!(r#"{{"health":"false","reason":"{WHY}"}}"#),
        ),
        _ => (StatusCode::SERVICE_UNAVAILABLE, WHY.to_owned()),
    };
    let mut response = Response::new(Body::from(text + "\n"));
    *response.status_mut() = status;
    response
}
