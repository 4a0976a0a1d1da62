//! Accounts for the bytes on their way to and from a client. A large request waits for memory before the rest of it
//! is read, and a response is charged until the transport has written it. Both are cut into [`Transfer`]s, by which
//! the server notices a stalled client.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http_body::{Body, Frame, SizeHint};
use quorate_member::budget::{Claim, Holds, MemoryError, Reservation, Transfer, UNACCOUNTED_BYTES};
use tokio::time::Sleep;
use tonic::Status;
use tonic::codegen::http::HeaderMap;

use crate::calls::Messages;
use crate::errors::status;
use crate::grpc::Api;
use crate::time_limit;

/// The most bytes in one transfer.
const PIECE: usize = 128 << 10;

/// A request is in memory up to this many times: as received, as a command and as a log entry.
pub(crate) const COPIES: usize = 3;

/// The memory for the request that a client is sending.
pub(crate) struct Upload {
    api: Api,
    received: usize,
    admitting: Option<BoxFuture<'static, Result<Reservation, MemoryError>>>,
    /// The task that waits for `admitting`. Another task may finish the upload meanwhile.
    waiting: Option<Waker>,
    reservation: Option<Reservation>,
    /// The piece that is expected, and the value of `received` with which it ends.
    transfer: Option<(Transfer, usize)>,
}

impl Upload {
    pub fn new(api: &Api) -> Upload {
        Upload {
            api: api.clone(),
            received: 0,
            admitting: None,
            waiting: None,
            reservation: None,
            transfer: None,
        }
    }

    /// Notes that bytes have arrived.
    pub fn add(&mut self, bytes: usize) {
        self.received += bytes;
    }

    /// Completes when more of a request of up to `length` bytes may be read.
    pub fn poll_admit(&mut self, cx: &mut Context<'_>, length: usize) -> Poll<Result<(), Status>> {
        if self.received <= UNACCOUNTED_BYTES {
            return Poll::Ready(Ok(()));
        }
        // A message of unknown length is refused only when it outgrows what one request can get.
        let max = self.api.budget().max_request();
        let mut bytes = COPIES * length;
        if COPIES * self.received > max {
            self.reservation = None;
        } else if length >= self.api.shared.message_limit() {
            // The maximum itself would be granted only while no other request is under way.
            bytes = bytes.min(max / 3 * 2);
        }
        if self.reservation.is_none() {
            let admitting = self.admitting.get_or_insert_with(|| {
                let (api, received) = (self.api.clone(), self.received);
                Box::pin(async move {
                    let buffered = length.min(received + api.budget().receive_window());
                    api.budget().admit(&api.link, buffered, bytes).await
                })
            });
            let Poll::Ready(admitted) = admitting.as_mut().poll(cx) else {
                self.waiting = Some(cx.waker().clone());
                return Poll::Pending;
            };
            (self.admitting, self.waiting) = (None, None);
            self.reservation = Some(admitted.map_err(status)?);
        }
        if self
            .transfer
            .as_ref()
            .is_none_or(|(_, end)| self.received >= *end)
        {
            self.transfer = Some((self.api.link.begin(Holds::Request), self.received + PIECE));
        }
        Poll::Ready(Ok(()))
    }

    /// Awaits [`poll_admit`](Upload::poll_admit).
    pub async fn admit(&mut self, length: usize) -> Result<(), Status> {
        std::future::poll_fn(|cx| self.poll_admit(cx, length)).await
    }

    /// The request has arrived. Returns its memory.
    pub fn finish(&mut self) -> Option<Reservation> {
        (self.received, self.admitting, self.transfer) = (0, None, None);
        if let Some(task) = self.waiting.take() {
            task.wake();
        }
        self.reservation.take()
    }
}

/// Enlarges the reservation of a request of `length` bytes whose decoded form takes `decoded` more.
pub(crate) async fn reserve_decoded(
    api: &Api,
    reservation: &mut Option<Reservation>,
    length: usize,
    decoded: usize,
) -> Result<(), Status> {
    let bytes = decoded.saturating_add(COPIES * length);
    // A reservation has a margin of one piece, so that an ordinary request does not queue twice.
    if reservation
        .as_ref()
        .is_some_and(|held| held.bytes() + PIECE < bytes)
    {
        // Waiting for more while holding a part could deadlock.
        *reservation = None;
        *reservation = Some(
            api.budget()
                .admit(&api.link, length, bytes)
                .await
                .map_err(status)?,
        );
    }
    Ok(())
}

/// An [`Upload`] that one part of a call feeds and another finishes.
#[derive(Clone)]
pub(crate) struct SharedUpload(Arc<Mutex<Upload>>);

impl SharedUpload {
    pub fn new(api: &Api) -> SharedUpload {
        SharedUpload(Arc::new(Mutex::new(Upload::new(api))))
    }

    pub fn lock(&self) -> MutexGuard<'_, Upload> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A request body that is read only as far as there is memory for it.
pub(crate) struct Admitted<B> {
    body: B,
    upload: SharedUpload,
    /// The maximum length of a message.
    length: usize,
    /// Finds the ends of gRPC messages. For other protocols, the reader finishes the upload.
    messages: Option<Messages>,
}

impl<B> Admitted<B> {
    pub fn new(body: B, upload: SharedUpload, length: usize) -> Admitted<B> {
        Admitted {
            body,
            upload,
            length,
            messages: None,
        }
    }

    pub fn grpc(body: B, api: &Api) -> Admitted<B> {
        Admitted {
            messages: Some(Messages::default()),
            ..Admitted::new(body, SharedUpload::new(api), api.shared.message_limit())
        }
    }
}

impl<B: Body<Data = Bytes, Error = Status> + Unpin> Body for Admitted<B> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        let mut upload = this.upload.lock();
        ready!(upload.poll_admit(cx, this.length))?;
        let frame = ready!(Pin::new(&mut this.body).poll_frame(cx));
        if let Some(data) = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()) {
            upload.add(data.len());
            if this
                .messages
                .as_mut()
                .is_some_and(|messages| messages.count(data) > 0)
            {
                upload.finish();
            }
        }
        Poll::Ready(frame)
    }
}

/// Encodes or decodes a large message on a blocking thread.
pub(crate) async fn off_thread<T: Send + 'static>(
    api: &Api,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    api.shared.handles.convert(work).await.map_err(status)
}

/// The memory of a response that is not encoded yet. It travels in the response's extensions.
#[derive(Clone)]
pub(crate) struct Held {
    _memory: Arc<Reservation>,
}

/// A response is in memory up to this many times: as a message, and encoded with base64.
const RESPONSE_COPIES: usize = 3;

/// How long the memory for a response is held while that is read again.
const MAX_SECOND_READ: Duration = Duration::from_secs(2);

/// Waits for memory for a response of this encoded length, unless it is small.
pub(crate) async fn reserve_message(api: &Api, length: usize) -> Result<Option<Held>, Status> {
    if length <= UNACCOUNTED_BYTES {
        return Ok(None);
    }
    let memory = api.budget().reserve_result(RESPONSE_COPIES * length).await;
    Ok(Some(Held {
        _memory: Arc::new(api.link.attribute(memory.map_err(status)?)),
    }))
}

/// Builds a response whose size is not known beforehand. If there is no memory for it, it is dropped, and read again when
/// there is. So a small response never waits, and a waiting one holds nothing.
pub(crate) async fn within_budget<M: prost::Message, F: Future<Output = Result<M, Status>>>(
    api: &Api,
    read: impl Fn() -> F,
) -> Result<tonic::Response<M>, Status> {
    let mut message = read().await?;
    let mut reserving = Box::pin(reserve_message(api, message.encoded_len()));
    let held = match (&mut reserving).now_or_never() {
        Some(held) => held?,
        None => {
            drop(message);
            let (held, mut again) = (reserving.await?, Box::pin(read()));
            if let Ok(read) = tokio::time::timeout(MAX_SECOND_READ, &mut again).await {
                message = read?;
                held
            } else {
                // The read may be waiting for the memory that such responses hold.
                drop(held);
                message = again.await?;
                let _memory = Arc::new(
                    api.budget()
                        .charge_response(RESPONSE_COPIES * message.encoded_len()),
                );
                Some(Held { _memory })
            }
        }
    };
    let mut response = tonic::Response::new(message);
    if let Some(held) = held {
        response.extensions_mut().insert(held);
    }
    Ok(response)
}

/// Bytes that keep something else alive.
struct Holding<T> {
    bytes: Bytes,
    _held: T,
}

pub(crate) fn holding(bytes: Bytes, held: impl Send + 'static) -> Bytes {
    Bytes::from_owner(Holding { bytes, _held: held })
}

impl<T> AsRef<[u8]> for Holding<T> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// A response body whose bytes are accounted until the transport drops them.
pub(crate) struct Outgoing<B> {
    /// `None` after the deadline.
    body: Option<B>,
    /// The rest of the last frame.
    rest: Bytes,
    api: Api,
    holds: Holds,
    /// Until the first frame is encoded.
    held: Option<(Held, Transfer)>,
    deadline: Option<Pin<Box<Sleep>>>,
    _call: Claim,
}

impl<B> Outgoing<B> {
    pub fn new(body: B, api: &Api) -> Outgoing<B> {
        Outgoing {
            body: Some(body),
            rest: Bytes::new(),
            api: api.clone(),
            holds: Holds::Response,
            held: None,
            deadline: None,
            _call: Claim::default(),
        }
    }

    /// Keeps the memory of a message that the body has yet to encode.
    pub fn keeping(self, held: Option<Held>) -> Outgoing<B> {
        let held = held.map(|held| (held, self.api.link.begin(Holds::Response)));
        Outgoing { held, ..self }
    }

    /// For a response with events. The hub accounts for those that are sent as they are.
    pub fn holding(self, holds: Holds) -> Outgoing<B> {
        Outgoing { holds, ..self }
    }

    /// Counts the memory of the call until its response has ended.
    pub fn of_call(self, _call: Claim) -> Outgoing<B> {
        Outgoing { _call, ..self }
    }

    /// Ends a gRPC response with `DeadlineExceeded` at the deadline.
    pub fn until(self, deadline: Option<tokio::time::Instant>) -> Outgoing<B> {
        let deadline = deadline.map(|at| Box::pin(tokio::time::sleep_until(at)));
        Outgoing { deadline, ..self }
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for Outgoing<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let this = self.get_mut();
        let Some(body) = &mut this.body else {
            return Poll::Ready(None);
        };
        if this
            .deadline
            .as_mut()
            .is_some_and(|deadline| deadline.as_mut().poll(cx).is_ready())
        {
            (this.body, this.rest) = (None, Bytes::new());
            return Poll::Ready(Some(Ok(trailers(&time_limit::exceeded()))));
        }
        if this.rest.is_empty() {
            let Some(frame) = ready!(Pin::new(body).poll_frame(cx)) else {
                return Poll::Ready(None);
            };
            let _held = this.held.take();
            this.rest = match frame?.into_data() {
                Ok(data) if !matches!(this.holds, Holds::Events) && data.len() > UNACCOUNTED_BYTES => {
                    let charge = this.api.budget().charge_response(data.len());
                    holding(data, this.api.link.attribute(charge))
                }
                Ok(data) => data,
                Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
            };
        }
        let piece = if this.rest.len() < 2 * PIECE {
            std::mem::take(&mut this.rest)
        } else {
            this.rest.split_to(PIECE)
        };
        let piece = holding(piece, this.api.link.begin(this.holds));
        Poll::Ready(Some(Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        let exact = self.body.as_ref().and_then(|body| body.size_hint().exact());
        exact.map_or_else(SizeHint::default, |exact| {
            SizeHint::with_exact(exact + self.rest.len() as u64)
        })
    }
}

/// The end of a gRPC response.
pub(crate) fn trailers(status: &Status) -> Frame<Bytes> {
    let mut trailers = HeaderMap::new();
    // The text is percent-encoded, so it fits into a header.
    let _ = status.add_header(&mut trailers);
    Frame::trailers(trailers)
}
