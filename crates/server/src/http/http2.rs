//! Serves the streams of an HTTP/2 connection, each in a task of its own.
//!
//! This uses `h2` directly, because hyper cannot end a stream whose client has paused it. A proxy carries many clients on
//! one connection, so a stream that holds memory which others need must end alone, and with a reason that makes its
//! client try again.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{self, Poll, ready};
use std::time::SystemTime;

use axum::body::Body;
use axum::http::{HeaderValue, Request, Response, header};
use bytes::Bytes;
use futures_util::FutureExt;
use h2::server::SendResponse;
use h2::{Ping, PingPong, Reason, RecvStream, SendStream};
use hyper::body::{Body as _, Frame, SizeHint};
use quorate::when_woken;
use quorate_etcd::{GrpcResponse, Peer, Repeatable, is_grpc};
use quorate_member::budget::Link;
use tokio::sync::{Notify, watch};
use tonic::Status;

use super::Context;
use super::connection::Socket;

/// Bytes of headers that a request may have: the default of etcd's gRPC library. Users' tokens are in
/// headers.
const MAX_HEADERS: u32 = 16 << 20;

/// Bytes that a client may send on all its streams before they are read.
const CONNECTION_WINDOW: u32 = 40 << 20;
const _: () = assert!(CONNECTION_WINDOW as usize > Link::MAX_QUEUED_BYTES);

/// `h2` counts 256 bytes for each small unread frame, and ends the connection beyond this. etcd's Go client sends each
/// renewal or cancellation in a frame of its own, from 9 bytes long. This allows for as many as fit into the window of
/// one stream, 1 MiB. Then the client waits.
const SMALL_FRAME_BUDGET: usize = 32 << 20;

/// In each keep-alive interval, a connection is checked this often for activity.
const ACTIVITY_CHECKS: u32 = 4;

/// What the streams of a connection share.
struct Shared {
    ctx: Arc<Context>,
    remote: Option<SocketAddr>,
    /// Whether the client has sent anything since the last check.
    is_active: AtomicBool,
    /// Notified if the socket still holds the memory of a stream that was reset.
    is_blocked: Notify,
}

/// Serves requests until the connection ends. `respond` gets each with the link of its stream.
pub(super) async fn serve(
    ctx: &Arc<Context>,
    peer: &Peer,
    socket: Socket,
    respond: impl Fn(Arc<Link>, Request<Body>) -> GrpcResponse,
    stop: &mut watch::Receiver<bool>,
) -> Result<(), h2::Error> {
    let mut builder = h2::server::Builder::new();
    builder
        .max_header_list_size(MAX_HEADERS)
        // A request that waits for memory is not read, so the window bounds what the connection holds of it.
        .initial_window_size(ctx.replica.common().budget().receive_window() as u32)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .data_frame_budget(SMALL_FRAME_BUDGET)
        // Clients cancel calls and watches in bursts.
        .max_pending_accept_reset_streams(4096);
    // A client has one stream for each call in flight. h2 remembers twice this many reset streams for five
    // seconds, but only 8,192 if there is no limit.
    if ctx.config.max_concurrent_streams < u32::MAX {
        builder.max_concurrent_streams(ctx.config.max_concurrent_streams);
    }
    let mut connection = Box::pin(builder.handshake(socket)).await?;
    let shared = Arc::new(Shared {
        ctx: ctx.clone(),
        remote: peer.address,
        is_active: AtomicBool::new(false),
        is_blocked: Notify::new(),
    });
    let pings = connection.ping_pong().expect("they are taken only here");
    let mut closing = pin!(when_woken(async {
        tokio::select! {
            () = shared.keep_alive(pings) => {}
            () = shared.is_blocked.notified() => {}
        }
    }));
    let mut stopping = pin!(when_woken(async { drop(stop.wait_for(|stop| *stop).await) }).fuse());
    poll_fn(|cx| {
        if closing.poll_unpin(cx).is_ready() {
            return Poll::Ready(Ok(()));
        }
        if stopping.poll_unpin(cx).is_ready() {
            connection.graceful_shutdown();
        }
        while let Some((request, reply)) = ready!(connection.poll_accept(cx)).transpose()? {
            shared.is_active.store(true, Relaxed);
            let (link, is_grpc) = (peer.link.stream(), is_grpc(&request));
            let response = respond(link.clone(), RequestBody::wrap(request, &shared));
            let stream = Stream {
                reply,
                is_grpc,
                repeatable: None,
            };
            tokio::spawn(stream.serve(response, link, shared.clone()));
        }
        Poll::Ready(Ok(()))
    })
    .await
}

impl Shared {
    /// Completes when an idle client does not answer a ping. That also finds one that is gone behind a proxy.
    async fn keep_alive(&self, mut pings: PingPong) {
        let config = &self.ctx.config;
        loop {
            let mut idle = 0;
            while idle < ACTIVITY_CHECKS {
                tokio::time::sleep(config.keep_alive_interval / ACTIVITY_CHECKS).await;
                idle = if self.is_active.swap(false, Relaxed) {
                    0
                } else {
                    idle + 1
                };
            }
            let pong = tokio::time::timeout(config.keep_alive_timeout, pings.ping(Ping::opaque()));
            if !matches!(pong.await, Ok(Ok(_))) {
                return;
            }
        }
    }
}

/// The sending side of a stream.
struct Stream {
    reply: SendResponse<Bytes>,
    is_grpc: bool,
    repeatable: Option<Repeatable>,
}

/// The response cannot be completed, or the client has reset the stream.
struct Incomplete;

impl From<h2::Error> for Incomplete {
    fn from(error: h2::Error) -> Incomplete {
        tracing::debug!(%error, "cannot send on a client's stream");
        Incomplete
    }
}

impl Stream {
    async fn serve(mut self, response: GrpcResponse, link: Arc<Link>, shared: Arc<Shared>) {
        let budget = shared.ctx.replica.common().budget();
        let sent = async {
            self.send(response).await?;
            // `h2` holds the end of the response until the client takes it.
            link.drained().await;
            Ok(())
        };
        let remote = || shared.remote.map(|address| address.to_string());
        let sent = tokio::select! {
            biased;
            sent = sent => sent,
            () = budget.stalled(&link) => {
                tracing::warn!(remote = remote(), "ending a client's stream that makes no progress, because its memory is needed");
                Err(Incomplete)
            }
        };
        if sent.is_ok() {
            return;
        }
        // Go's client reports the first as `Unavailable`, and the second as `Internal`, which leaves the outcome open.
        self.reply.send_reset(match self.repeatable {
            Some(_) => Reason::REFUSED_STREAM,
            None => Reason::INTERNAL_ERROR,
        });
        tokio::select! {
            biased;
            () = link.drained() => {}
            () = budget.still_needed(&link) => {
                tracing::warn!(remote = remote(), "closing a client connection that is not read, because its memory is needed");
                shared.is_blocked.notify_one();
            }
        }
    }

    async fn send(&mut self, mut response: GrpcResponse) -> Result<(), Incomplete> {
        let Ok(response) = poll_fn(|cx| match response.poll_unpin(cx) {
            Poll::Ready(response) => Poll::Ready(Ok(response)),
            Poll::Pending => self.reply.poll_reset(cx).map(|_| Err(Incomplete)),
        })
        .await?;
        let (mut head, mut body) = response.into_parts();
        self.repeatable = head.extensions.remove();
        if !self.is_grpc {
            let date = HeaderValue::try_from(httpdate::fmt_http_date(SystemTime::now()));
            head.headers.insert(header::DATE, date.expect("a date is ASCII"));
            if let Some(length) = body.size_hint().exact().filter(|length| *length > 0) {
                head.headers
                    .entry(header::CONTENT_LENGTH)
                    .or_insert(length.into());
            }
        }
        let mut has_ended = body.is_end_stream();
        let mut out = self
            .reply
            .send_response(Response::from_parts(head, ()), has_ended)?;
        while !has_ended {
            let frame = poll_fn(|cx| match out.poll_reset(cx) {
                Poll::Ready(_) => Poll::Ready(Err(Incomplete)),
                Poll::Pending => Pin::new(&mut body).poll_frame(cx).map(Ok),
            });
            let Some(frame) = frame.await? else {
                return Ok(out.send_data(Bytes::new(), true)?);
            };
            match frame.map_err(|_| Incomplete)?.into_data() {
                Ok(data) => {
                    if let Some(repeatable) = &mut self.repeatable {
                        repeatable.sent(&data);
                    }
                    has_ended = body.is_end_stream();
                    if !data.is_empty() {
                        await_credit(&mut out).await?;
                    }
                    out.send_data(data, has_ended)?;
                }
                Err(frame) => {
                    let trailers = frame.into_trailers().map_err(|_| Incomplete)?;
                    if let Some(status) = self.repeatable.as_ref().and_then(|it| it.misreported(&trailers)) {
                        tracing::warn!(
                            error = status.message(),
                            "resetting a stream whose response is incomplete"
                        );
                        return Err(Incomplete);
                    }
                    out.reserve_capacity(0);
                    return Ok(out.send_trailers(trailers)?);
                }
            }
        }
        Ok(())
    }
}

/// Waits until the client accepts more than `h2` has queued for it. Reserving more than a byte would take credit of
/// the connection from other streams.
async fn await_credit(out: &mut SendStream<Bytes>) -> Result<(), Incomplete> {
    out.reserve_capacity(1);
    while out.capacity() == 0 {
        poll_fn(|cx| out.poll_capacity(cx)).await.ok_or(Incomplete)??;
    }
    Ok(())
}

/// The body of a request. The client gets credit for the bytes that are taken from it.
struct RequestBody {
    stream: RecvStream,
    /// The rest of its declared length.
    left: Option<u64>,
    shared: Arc<Shared>,
}

impl RequestBody {
    fn wrap(request: Request<RecvStream>, shared: &Arc<Shared>) -> Request<Body> {
        let length = request.headers().get(header::CONTENT_LENGTH);
        let left = length.and_then(|length| length.to_str().ok()?.parse().ok());
        let shared = shared.clone();
        request.map(|stream| Body::new(RequestBody { stream, left, shared }))
    }
}

impl hyper::body::Body for RequestBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut task::Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Some(data) = ready!(self.stream.poll_data(cx)?) else {
            let trailers = ready!(self.stream.poll_trailers(cx))?;
            return Poll::Ready(trailers.map(Frame::trailers).map(Ok));
        };
        self.stream.flow_control().release_capacity(data.len())?;
        self.left = self.left.map(|left| left.saturating_sub(data.len() as u64));
        self.shared.is_active.store(true, Relaxed);
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    fn is_end_stream(&self) -> bool {
        self.stream.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.left.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}
