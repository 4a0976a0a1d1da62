//! Health checks of a process that waits for its place in the cluster: it is live, and not ready. Only HTTP/1 is
//! spoken, so gRPC clients fail to connect and use another member.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderValue, Request, Response, StatusCode, header};
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::AsyncWriteExt;
use tokio::runtime::Handle as Runtime;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::config::{Port, ServerConfig};
use crate::listener::{self, Connection, ConnectionHandler, Connections, Listener, Worker};
use crate::server::ServeError;
use crate::sockets::Socket;
use crate::tls::ClientTls;

const MAX_CONNECTIONS: usize = 256;
/// The time limit of a connection.
const TIMEOUT: Duration = Duration::from_secs(10);
const WHY: &str = "this member is waiting to join the cluster; its log says why";
/// The response to HTTP/2's preface, from which Quorate's own client learns why it cannot connect.
const NOT_YET: &[u8] = b"HTTP/1.1 503 Waiting To Join\r\ncontent-length: 0\r\n\r\n";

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
        Waiting::listen(config, config.distinct_ports(), &(Arc::new(Probes) as _))
    }

    pub(crate) fn listen(
        config: &ServerConfig,
        ports: Vec<Port>,
        handler: &Arc<dyn ConnectionHandler>,
    ) -> Result<Waiting, ServeError> {
        let tls = config.client_tls.clone().map(ClientTls::new);
        let (stop, stopped) = watch::channel(false);
        let (connections, _) = Connections::new(MAX_CONNECTIONS, Arc::default(), Arc::default());
        let mut tasks = JoinSet::new();
        for port in ports {
            let socket = Socket::bind(&port.address, &config.listeners).map_err(|source| {
                let address = port.address.clone();
                ServeError::Listen { address, source }
            })?;
            let listener = Listener::new(socket, &port, tls.as_ref(), config);
            let workers = vec![Worker {
                runtime: Runtime::current(),
                handler: handler.clone(),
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
            let mut stream = connection.stream;
            let served = async {
                let served = http1::Builder::new()
                    .keep_alive(false)
                    .serve_connection(TokioIo::new(&mut stream), service);
                if served.await.is_err_and(|error| error.is_parse_version_h2()) {
                    stream.write_all(NOT_YET).await?;
                    stream.shutdown().await?;
                    // Closing with unread data would reset the connection, and the client might lose the response.
                    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await?;
                }
                std::io::Result::Ok(())
            };
            // A client's failure concerns only that client.
            let _ = tokio::time::timeout(TIMEOUT, served).await;
        })
    }
}

fn respond(request: &Request<Incoming>) -> Response<Body> {
    const TEXT: &str = "text/plain; charset=utf-8";
    const JSON: &str = "application/json";
    let first = request.uri().path().split('/').nth(1).unwrap_or_default();
    // Clients of the JSON APIs parse every error. The code is gRPC's UNAVAILABLE.
    let (kind, text) = match first {
        "livez" => (TEXT, "ok".to_owned()),
        "health" => (TEXT, format!(r#"{{"health":"false","reason":"{WHY}"}}"#)),
        "v3" => (
            JSON,
            format!(r#"{{"error":"{WHY}","code":14,"message":"{WHY}"}}"#),
        ),
        "admin" => (JSON, format!(r#"{{"error":{{"code":14,"message":"{WHY}"}}}}"#)),
        _ => (TEXT, WHY.to_owned()),
    };
    let mut response = Response::new(Body::from(text + "\n"));
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    if first != "livez" {
        *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    }
    response
}
