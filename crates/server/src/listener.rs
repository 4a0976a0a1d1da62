//! Client connections: accepting them, telling gRPC from HTTP, ending them in order. Each connection has one
//! task, and an idle one costs its socket and little more. What is not HTTP closes its connection and nothing
//! else.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use quorate::tls::common_name;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{HeaderValue, Request, Response, header};
use tonic::codegen::{BoxFuture, Service};
use tonic::service::Routes;

use crate::auth::Peer;
use crate::authority::AnyAuthority;
use crate::client_threads::ClientThread;
use crate::config::{ServerConfig, Serves};
use crate::context::Context;
use crate::cork::{Cork, drive};
use crate::grpc::{self, Api, slow, unary};
use crate::http;
use crate::sockets::{Detached, Socket, Stream};
use crate::tls::{ClientTls, begins_with_tls, refuse_scheme};

/// Bytes of headers that a request may have: the default of etcd's gRPC library. Users' tokens are in
/// headers.
const MAX_HEADERS: u32 = 16 << 20;

/// Bytes that a client may send on all its streams before they are read. `h2` takes many small unread frames
/// for an attack and ends the connection, but allows more of them in a larger window. etcd's Go client sends
/// each lease renewal in a frame of its own, 15 bytes long. With this window, `h2` allows as many of these as
/// fit into the window of one stream, 1 MiB. Then the client waits.
const CONNECTION_WINDOW: u32 = 40 << 20;

/// The pause when the process has no descriptors left, so that accepting does not spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// How often the log warns that no slot is free.
const WARN_AGAIN: Duration = Duration::from_secs(10);

/// How long a client that must use TLS may take to begin.
const FIRST_BYTE: Duration = Duration::from_secs(10);

/// A socket for clients, and the certificates if they may use TLS.
pub(crate) struct Listener {
    pub socket: Socket,
    pub tls: Option<ClientTls>,
    pub serves: Serves,
}

/// How the clients of a socket may connect.
#[derive(Clone)]
struct Schemes {
    tls: Option<ClientTls>,
    plain: bool,
}

impl Schemes {
    fn of(listener: &Listener, config: &ServerConfig) -> Schemes {
        let address = listener.socket.local_address().ok();
        let both =
            address.filter(|address| listener.tls.is_some() && config.allows_plain(address, listener.serves));
        if let Some(address) = &both {
            tracing::warn!(%address, "clients may connect with or without TLS: those without show no certificate");
        }
        Schemes {
            tls: listener.tls.clone(),
            plain: listener.tls.is_none() || both.is_some(),
        }
    }
}

/// Counts as an open connection until its last clone is dropped. A WebSocket keeps a clone, since it outlives
/// HTTP on its connection.
#[derive(Clone)]
pub(crate) struct ConnectionSlot {
    _guards: Arc<Guards>,
}

/// What ends with a connection. One `Arc` holds all of it, since each request clones it.
struct Guards {
    _slot: OwnedSemaphorePermit,
    /// The server waits for its end.
    _connected: mpsc::Sender<()>,
    _count: ConnectionCount,
    _on_thread: Arc<()>,
}

/// Accepts connections for these threads until `stop` becomes true. It runs on the first of them.
///
/// Each connection holds a clone of `connected` and one of the `slots` until it has ended. Without a free
/// slot, connections wait.
pub(crate) async fn accept(
    listener: Listener,
    threads: Vec<ClientThread>,
    mut stop: watch::Receiver<bool>,
    connected: mpsc::Sender<()>,
    slots: Arc<Semaphore>,
) {
    let schemes = Schemes::of(&listener, &threads[0].api.ctx.config);
    let mut warned: Option<Instant> = None;
    loop {
        if slots.available_permits() == 0 && warned.is_none_or(|at| at.elapsed() > WARN_AGAIN) {
            tracing::warn!("client connections wait until others end: the limit of open files is reached");
            warned = Some(Instant::now());
        }
        let next = async {
            let slot = slots.clone().acquire_owned().await.expect("it is never closed");
            listener.socket.accept().await.map(|stream| (stream, slot))
        };
        let accepted = tokio::select! {
            accepted = next => accepted,
            _ = stop.wait_for(|stop| *stop) => return,
        };
        match accepted {
            Ok((stream, slot)) => {
                let at = ClientThread::least_busy(&threads);
                let thread = &threads[at];
                let guards = Guards {
                    _slot: slot,
                    _connected: connected.clone(),
                    _count: ConnectionCount::new(thread.api.ctx.clone()),
                    _on_thread: thread.connections.clone(),
                };
                let service = ConnectionService {
                    api: thread.api.clone(),
                    routes: thread.routes.clone(),
                    serves: listener.serves,
                    peer: Peer::default(),
                    slot: ConnectionSlot {
                        _guards: Arc::new(guards),
                    },
                };
                let (schemes, stop) = (schemes.clone(), stop.clone());
                if at == 0 {
                    tokio::spawn(serve_client(stream, schemes, service, stop));
                    continue;
                }
                let detached = stream.detach();
                thread.runtime.spawn(async move {
                    match detached.and_then(Detached::attach) {
                        Ok(stream) => serve_client(stream, schemes, service, stop).await,
                        Err(error) => tracing::warn!(%error, "cannot serve a client connection"),
                    }
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a client connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn serve_client(
    stream: Stream,
    schemes: Schemes,
    mut service: ConnectionService,
    mut stop: watch::Receiver<bool>,
) {
    // Connections that send nothing must not take the slots of clients that have certificates.
    let limit = if schemes.plain { Duration::MAX } else { FIRST_BYTE };
    let begins = tokio::select! {
        begins = tokio::time::timeout(limit, begins_with_tls(&stream)) => begins.unwrap_or_default(),
        _ = stop.wait_for(|stop| *stop) => return,
    };
    let Some(is_tls) = begins else { return };
    match stream {
        Stream::Tcp(stream) => {
            // This fails only if the connection is gone.
            let _ = stream.set_nodelay(true);
            let from = stream.peer_addr().ok();
            service.peer.address = from.map(|from| from.ip());
            service.api.remote = from;
            serve_scheme(stream, is_tls, schemes, service, stop).await;
        }
        Stream::Unix(stream) => serve_scheme(stream, is_tls, schemes, service, stop).await,
    }
}

/// Serves a client in the way that it has begun, if the socket allows that.
async fn serve_scheme(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    is_tls: bool,
    schemes: Schemes,
    service: ConnectionService,
    stop: watch::Receiver<bool>,
) {
    match schemes.tls {
        Some(tls) if is_tls => {
            let from = service
                .api
                .remote
                .map_or_else(String::new, |from| from.to_string());
            serve_tls(stream, from, &tls, service, stop).await;
        }
        _ if schemes.plain && !is_tls => serve_connection(stream, service, stop).await,
        _ => refuse_scheme(stream, !is_tls).await,
    }
}

/// Serves a client that begins with TLS.
async fn serve_tls(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    from: String,
    tls: &ClientTls,
    mut service: ConnectionService,
    stop: watch::Receiver<bool>,
) {
    if let Some(stream) = tls.accept(stream, from).await {
        let certificates = stream.get_ref().1.peer_certificates();
        let own = certificates.and_then(|certificates| certificates.first());
        service.peer.certificate_name = own.and_then(common_name).map(Arc::from);
        serve_connection(stream, service, stop).await;
    }
}

async fn serve_connection(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    service: ConnectionService,
    mut stop: watch::Receiver<bool>,
) {
    let config = &service.api.ctx.config;
    let mut server = auto::Builder::new(TokioExecutor::new());
    // A client may be silent between two requests for as long as it likes.
    server.http1().timer(TokioTimer::new()).header_read_timeout(None);
    server
        .http2()
        .timer(TokioTimer::new())
        // Pings also find a client that is gone behind a proxy that is still there.
        .keep_alive_interval(config.keep_alive_interval)
        .keep_alive_timeout(config.keep_alive_timeout)
        // A client has one stream for each call in flight.
        .max_concurrent_streams(config.max_concurrent_streams)
        .max_header_list_size(MAX_HEADERS)
        .initial_connection_window_size(CONNECTION_WINDOW)
        // Clients cancel calls and watches in bursts.
        .max_pending_accept_reset_streams(4096);
    let cork = Cork::new(AnyAuthority::new(stream));
    let connection = TowerToHyperService::new(service);
    let connection = server.serve_connection_with_upgrades(TokioIo::new(cork.clone()), connection);
    tokio::pin!(connection);
    tokio::select! {
        ended = drive(connection.as_mut(), &cork) => return log_end(ended),
        _ = stop.wait_for(|stop| *stop) => connection.as_mut().graceful_shutdown(),
    }
    log_end(drive(connection.as_mut(), &cork).await);
}

fn log_end(ended: Result<(), Box<dyn std::error::Error + Send + Sync>>) {
    if let Err(error) = ended {
        tracing::debug!(%error, "a client connection ended");
    }
}

/// Counts as one open connection until it is dropped.
struct ConnectionCount(Arc<Context>);

impl ConnectionCount {
    fn new(ctx: Arc<Context>) -> ConnectionCount {
        ctx.connections.fetch_add(1, Relaxed);
        ConnectionCount(ctx)
    }
}

impl Drop for ConnectionCount {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Relaxed);
    }
}

/// Serves the requests of one connection.
#[derive(Clone)]
struct ConnectionService {
    api: Api,
    routes: Routes,
    serves: Serves,
    peer: Peer,
    slot: ConnectionSlot,
}

impl<B> Service<Request<B>> for ConnectionService
where
    B: http_body::Body<Data = bytes::Bytes> + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    type Response = Response<Body>;
    type Error = std::convert::Infallible;
    type Future = BoxFuture<Self::Response, Self::Error>;

    fn poll_ready(&mut self, _: &mut std::task::Context<'_>) -> std::task::Poll<Result<(), Self::Error>> {
        std::task::Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        let (api, serves) = (self.api.clone(), self.serves);
        if request.headers().contains_key(header::UPGRADE) {
            request.extensions_mut().insert(self.slot.clone());
        }
        match serves {
            Serves::Metrics => {
                return Box::pin(async move { Ok(http::serve_page(api, request.map(Body::new)).await) });
            }
            Serves::Http => {
                return Box::pin(async move { Ok(http::serve(api, request.map(Body::new)).await) });
            }
            Serves::Everything | Serves::Grpc => {}
        }
        let call = unary::Call::of(&request);
        // Nearly all calls are these. They need only the name in the client's certificate, and most clients
        // have none, which saves a clone.
        if call.is_none() || self.peer.certificate_name.is_some() {
            request.extensions_mut().insert(self.peer.clone());
        }
        if let Some(call) = call {
            return Box::pin(async move { Ok(unary::serve(call, api, request).await) });
        }
        let request = request.map(Body::new);
        let kind = request.headers().get(header::CONTENT_TYPE);
        if kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc")) {
            let uri = request.uri().clone();
            let calls = self.api.ctx.calls.clone();
            let call = calls.begin(request.uri().path(), request.headers());
            let answer = self.routes.call(request.map(|body| calls.request(&call, body)));
            let begun = Instant::now();
            Box::pin(async move {
                let response = grpc::name_unknown(answer.await.map(with_etcd_status)?, uri.path());
                let error = Status::from_header_map(response.headers());
                slow::check(&api, begun, uri.path(), error.as_ref());
                Ok(calls.response(call, response))
            })
        } else if serves == Serves::Grpc {
            Box::pin(async { Ok(http::not_found()) })
        } else {
            Box::pin(async move { Ok(http::serve(api, request).await) })
        }
    }
}

/// Gives a message over the limit etcd's status, `ResourceExhausted`. The gRPC library here says
/// `OutOfRange`, which etcd's clients take for a compacted revision.
fn with_etcd_status(mut response: Response<Body>) -> Response<Body> {
    let headers = response.headers_mut();
    let is =
        |name: &str, test: fn(&[u8]) -> bool| headers.get(name).is_some_and(|value| test(value.as_bytes()));
    if is("grpc-status", |code| code == b"11")
        && is("grpc-message", |text| text.starts_with(b"Error,%20decoded"))
    {
        headers.insert("grpc-status", HeaderValue::from_static("8"));
        let said = HeaderValue::from_static("grpc:%20received%20message%20larger%20than%20max");
        headers.insert("grpc-message", said);
    }
    response
}
