//! Serves HTTP/1.1 and HTTP/2 on a connection. gRPC calls and Consul requests go straight to their front end;
//! all other requests go through the router. What is not HTTP closes its connection and nothing else.

use std::convert::Infallible;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::http::{Request, header};
use axum::response::Response;
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::service::Service;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use quorate::when_woken;
use quorate_admin::wire::GRPC_METHOD;
use quorate_etcd::{GrpcResponse, Peer, is_grpc};
use quorate_replica::budget::Link;
use tokio::sync::watch;

use super::authority::AnyAuthority;
use super::consul::Consul;
use super::cork::{Cork, drive};
use super::half_close::Peekable;
use super::{Context, console, not_found, routes};
use crate::config::Serves;
use crate::listener::{ByteStream, Connection, ConnectionHandler, ConnectionSlot};

/// Bytes of headers that a request may have: the default of etcd's gRPC library. Users' tokens are in
/// headers.
const MAX_HEADERS: u32 = 16 << 20;

/// Bytes that a client may send on all its streams before they are read. `h2` takes many small unread frames
/// for an attack and ends the connection, but allows more of them in a larger window. etcd's Go client sends
/// each lease renewal in a frame of its own, 15 bytes long. With this window, `h2` allows as many of these as
/// fit into the window of one stream, 1 MiB. Then the client waits.
const CONNECTION_WINDOW: u32 = 40 << 20;
const _: () = assert!(CONNECTION_WINDOW as usize > Link::MAX_QUEUED_BYTES);

/// The handler for a port that speaks HTTP.
pub(crate) struct HttpHandler {
    ctx: Arc<Context>,
    api: Api,
}

/// What a port serves.
enum Api {
    Etcd { serves: Serves, router: Router },
    Consul(Consul),
}

impl HttpHandler {
    pub fn new(ctx: Arc<Context>, serves: Serves) -> HttpHandler {
        let router = routes(&ctx, serves);
        let api = Api::Etcd { serves, router };
        HttpHandler { ctx, api }
    }

    /// The handler for a port of Consul clients.
    pub fn for_consul(ctx: Arc<Context>) -> HttpHandler {
        let api = Api::Consul(Consul::new(ctx.clone()));
        HttpHandler { ctx, api }
    }
}

impl ConnectionHandler for HttpHandler {
    fn serve(self: Arc<Self>, connection: Connection) -> BoxFuture<'static, ()> {
        let (stream, input): (Box<dyn ByteStream>, _) = match self.api {
            Api::Etcd { .. } => (connection.stream, None),
            Api::Consul(_) => {
                let stream = Peekable::new(connection.stream);
                (Box::new(stream.clone()), Some(stream))
            }
        };
        let service = ConnectionService {
            input,
            handler: self,
            peer: Peer {
                address: connection.address,
                certificate_name: connection.certificate_name,
                link: Arc::default(),
            },
            slot: connection.slot,
        };
        let (replica, peer) = (service.handler.ctx.replica.clone(), service.peer.clone());
        let served: BoxFuture<'static, ()> = Box::pin(serve_connection(stream, service, connection.stop));
        Box::pin(async move {
            tokio::select! {
                biased;
                () = served => {}
                // The HTTP layer holds the stalled bytes, and releases them only with the connection.
                () = when_woken(replica.common().budget().stalled(&peer.link)) => {
                    let remote = peer.address.map(|address| address.to_string());
                    tracing::warn!(remote, "closing a client connection that does not read its response or finish its request");
                }
            }
        })
    }
}

/// Serves the requests of one connection.
struct ConnectionService {
    handler: Arc<HttpHandler>,
    peer: Peer,
    slot: ConnectionSlot,
    /// Set if clients may shut down their sending side.
    input: Option<Peekable>,
}

impl Service<Request<Incoming>> for ConnectionService {
    type Response = Response;
    type Error = Infallible;
    type Future = GrpcResponse;

    fn call(&self, mut request: Request<Incoming>) -> Self::Future {
        let HttpHandler { ctx, api } = &*self.handler;
        let (serves, router) = match api {
            Api::Etcd { serves, router } => (serves, router),
            Api::Consul(consul) => {
                let peer = quorate_consul::Peer {
                    address: self.peer.address,
                    link: self.peer.link.clone(),
                };
                return consul.serve(peer, self.input.clone(), request.map(Body::new));
            }
        };
        if matches!(serves, Serves::Everything | Serves::Grpc) && is_grpc(&request) {
            if request.uri().path() == GRPC_METHOD {
                return console::serve_grpc(ctx, &self.peer, request);
            }
            return ctx.etcd.serve_grpc(&self.peer, request);
        }
        if *serves == Serves::Grpc {
            return Box::pin(async { Ok(not_found()) });
        }
        if request.headers().contains_key(header::UPGRADE) {
            request.extensions_mut().insert(self.slot.clone());
        }
        request.extensions_mut().insert(self.peer.clone());
        Box::pin(TowerToHyperService::new(router.clone()).call(request.map(Body::new)))
    }
}

async fn serve_connection(
    stream: impl ByteStream + 'static,
    service: ConnectionService,
    mut stop: watch::Receiver<bool>,
) {
    let config = &service.handler.ctx.config;
    // A request that waits for memory is not read, so the window bounds what the connection holds of it.
    let stream_window = service.handler.ctx.replica.common().budget().receive_window() as u32;
    let mut server = auto::Builder::new(TokioExecutor::new());
    // A client may be silent between two requests for as long as it likes.
    server
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(None)
        .half_close(service.input.is_some());
    server
        .http2()
        .timer(TokioTimer::new())
        // Pings also find a client that is gone behind a proxy that is still there.
        .keep_alive_interval(config.keep_alive_interval)
        .keep_alive_timeout(config.keep_alive_timeout)
        // A client has one stream for each call in flight.
        .max_concurrent_streams(config.max_concurrent_streams)
        .max_header_list_size(MAX_HEADERS)
        .initial_stream_window_size(stream_window)
        .initial_connection_window_size(CONNECTION_WINDOW)
        // Clients cancel calls and watches in bursts.
        .max_pending_accept_reset_streams(4096);
    let cork = Cork::new(AnyAuthority::new(stream));
    let connection = server.serve_connection_with_upgrades(TokioIo::new(cork.clone()), service);
    tokio::pin!(connection);
    tokio::select! {
        ended = drive(connection.as_mut(), &cork) => return log_end(ended),
        _ = when_woken(stop.wait_for(|stop| *stop)) => connection.as_mut().graceful_shutdown(),
    }
    log_end(drive(connection.as_mut(), &cork).await);
}

fn log_end(ended: Result<(), Box<dyn std::error::Error + Send + Sync>>) {
    if let Err(error) = ended {
        tracing::debug!(%error, "a client connection ended");
    }
}
