//! Serves HTTP/1.1 and HTTP/2 on a connection. After the origin check, gRPC calls and Consul requests go straight to
//! their front end; all other requests go through the router. What is not HTTP closes its connection and nothing else.

use std::convert::Infallible;
use std::future::{pending, poll_fn, ready};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;

use axum::Router;
use axum::body::Body;
use axum::http::{Method, Request, StatusCode, header};
use axum::response::Response;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::Service;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use quorate::when_woken;
use quorate_admin::wire::GRPC_METHOD;
use quorate_etcd::{ChunkJoiner, GrpcResponse, Peer, is_grpc};
use tokio::sync::watch;

use super::authority::{AnyAuthority, PREFACE};
use super::consul::{self, Consul, may_block};
use super::cork::{Cork, drive};
use super::parked::{self, Parked, Parking};
use super::{Context, TEXT, console, http2, not_found, origins, routes, text};
use crate::config::Serves;
use crate::listener::{ByteStream, Connection, ConnectionHandler, ConnectionSlot};

/// The approximate resident memory of a connection's protocol.
const HTTP1_BYTES: usize = 12 << 10;
const HTTP2_BYTES: usize = 20 << 10;

pub(super) type Socket = Cork<AnyAuthority<Box<dyn ByteStream>>>;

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
        let link = self
            .ctx
            .replica
            .common()
            .budget()
            .connect(connection.address.map(|address| address.ip()));
        let service = ConnectionService {
            socket: Cork::new(
                AnyAuthority::new(connection.stream),
                self.ctx.socket_turns.clone(),
            ),
            parking: Parking::default(),
            joiner: ChunkJoiner::default(),
            handler: self,
            peer: Peer {
                address: connection.address,
                certificate_name: connection.certificate_name,
                link,
            },
            slot: connection.slot,
        };
        let (replica, peer) = (service.handler.ctx.replica.clone(), service.peer.clone());
        let served: BoxFuture<'static, ()> = Box::pin(serve_connection(Arc::new(service), connection.stop));
        Box::pin(async move {
            tokio::select! {
                biased;
                () = served => {}
                // The HTTP layer holds the stalled bytes, and releases them only with the connection.
                () = when_woken(replica.common().budget().stalled(&peer.link)) => {
                    let remote = peer.address.map(|address| address.to_string());
                    tracing::warn!(remote, "closing a client connection that makes no progress, because its memory is needed");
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
    socket: Socket,
    parking: Parking,
    joiner: ChunkJoiner,
}

impl Service<Request<Incoming>> for ConnectionService {
    type Response = Response;
    type Error = Infallible;
    type Future = GrpcResponse;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        let request = request.map(Body::new);
        if let Api::Etcd { .. } = self.handler.api {
            return self.check_and_dispatch(&self.peer, request);
        }
        if let Some(answered) = self.parking.take() {
            return answered.response;
        }
        let keeps_alive = parked::keeps_alive(&request).filter(|_| may_block(&request));
        let response = self.check_and_dispatch(&self.peer, request);
        let Some(keeps_alive) = keeps_alive else {
            return response;
        };
        self.parking.put(Parked {
            response,
            keeps_alive,
        });
        Box::pin(pending())
    }
}

impl ConnectionService {
    /// The only way to a front end, so that no route or fast path can skip the origin check.
    fn check_and_dispatch(&self, peer: &Peer, request: Request<Body>) -> GrpcResponse {
        let HttpHandler { ctx, api } = &*self.handler;
        let is_consul = matches!(api, Api::Consul(_));
        let origin = match origins::check(&ctx.config, !is_consul, &request) {
            Ok(None) => return self.dispatch(peer, request),
            Ok(Some(origin)) => origin,
            Err(refusal) => {
                ctx.recent.refused_origins.fetch_add(1, Relaxed);
                return self.answer(request, refusal.into_response());
            }
        };
        // A preflight succeeds on any path, so that the page can see the real request's error.
        let response = if request.method() == Method::OPTIONS {
            self.answer(request, text(StatusCode::OK, TEXT, ""))
        } else {
            self.dispatch(peer, request)
        };
        let allow = if is_consul { consul::allow } else { origins::allow };
        Box::pin(response.map_ok(move |mut response| {
            allow(response.headers_mut(), origin);
            response
        }))
    }

    /// Responds without serving the request.
    fn answer(&self, request: Request<Body>, response: Response) -> GrpcResponse {
        let ctx = self.handler.ctx.clone();
        Box::pin(async move {
            ctx.etcd.discard_body(request.into_body()).await;
            Ok(response)
        })
    }

    fn dispatch(&self, peer: &Peer, mut request: Request<Body>) -> GrpcResponse {
        let HttpHandler { ctx, api } = &*self.handler;
        let (serves, router) = match api {
            Api::Etcd { serves, router } => (serves, router),
            Api::Consul(consul) => {
                let peer = quorate_consul::Peer {
                    address: peer.address,
                    link: peer.link.clone(),
                };
                return consul.serve(peer, &self.socket, request);
            }
        };
        if matches!(serves, Serves::Everything | Serves::Grpc) && is_grpc(&request) {
            if request.uri().path() == GRPC_METHOD {
                return console::serve_grpc(ctx, peer, request);
            }
            return ctx.etcd.serve_grpc(peer, request);
        }
        if *serves == Serves::Grpc {
            return Box::pin(async { Ok(not_found()) });
        }
        if request.headers().contains_key(header::UPGRADE) {
            request.extensions_mut().insert(self.slot.clone());
        }
        request.extensions_mut().insert(peer.clone());
        request.extensions_mut().insert(self.joiner.clone());
        Box::pin(TowerToHyperService::new(router.clone()).call(request))
    }
}

/// The protocols are boxed, so that a parked connection has the memory of neither.
async fn serve_connection(service: Arc<ConnectionService>, mut stop: watch::Receiver<bool>) {
    let socket = &service.socket;
    let is_http2 = tokio::select! {
        is_http2 = poll_fn(|cx| socket.poll_starts_with(cx, PREFACE)) => is_http2,
        _ = stop.wait_for(|stop| *stop) => return,
    };
    match is_http2 {
        Ok(true) => return Box::pin(serve_http2(&service, &mut stop)).await,
        Ok(false) => {}
        Err(error) => return log_end(Err(error)),
    }
    while let Some((mut query, pipelined)) = Box::pin(serve_http1(&service, &mut stop)).await {
        // A shutdown ends the query too.
        query.response = Box::pin(ready(drive(Pin::new(&mut query.response), socket).await));
        socket.put_back(&pipelined);
        socket.put_back(parked::placeholder(query.keeps_alive && !*stop.borrow()));
        service.parking.put(query);
    }
}

/// Serves requests until the connection ends, or a query is [parked]. Returns that query and the input after it.
async fn serve_http1(
    service: &Arc<ConnectionService>,
    stop: &mut watch::Receiver<bool>,
) -> Option<(Parked, Vec<u8>)> {
    let (socket, _memory) = (&service.socket, service.peer.link.overhead(HTTP1_BYTES));
    let is_consul = matches!(service.handler.api, Api::Consul(_));
    let mut connection = http1::Builder::new()
        // A client may be silent between two requests for as long as it likes.
        .header_read_timeout(None)
        .half_close(is_consul)
        .serve_connection(TokioIo::new(service.joiner.wrap(socket.clone())), service.clone())
        .with_upgrades();
    let mut stopping = pin!(when_woken(async { drop(stop.wait_for(|stop| *stop).await) }).fuse());
    let served = poll_fn(|cx| {
        if let Poll::Ready(ended) = connection.poll_unpin(cx) {
            log_end(ended);
            return Poll::Ready(None);
        }
        // This comes second, because hyper closes at once if it has not read the placeholder.
        if stopping.poll_unpin(cx).is_ready() {
            Pin::new(&mut connection).graceful_shutdown();
            cx.waker().wake_by_ref();
        }
        // The end of the previous response must not be dropped with the connection.
        if is_consul
            && !socket.is_writing()
            && let Some(query) = service.parking.take()
        {
            return Poll::Ready(Some(query));
        }
        Poll::Pending
    });
    let query = drive(pin!(served), socket).await?;
    Some((query, connection.into_parts()?.read_buf.to_vec()))
}

async fn serve_http2(service: &Arc<ConnectionService>, stop: &mut watch::Receiver<bool>) {
    let (socket, _memory) = (&service.socket, service.peer.link.overhead(HTTP2_BYTES));
    let respond = |link, request| {
        let peer = Peer {
            link,
            ..service.peer.clone()
        };
        service.check_and_dispatch(&peer, request)
    };
    let served = http2::serve(&service.handler.ctx, &service.peer, socket.clone(), respond, stop);
    log_end(drive(pin!(served), socket).await);
}

fn log_end(ended: Result<(), impl std::error::Error>) {
    if let Err(error) = ended {
        tracing::debug!(%error, "a client connection ended");
    }
}
