//! Serves the unary calls that make up nearly all traffic, without the router and the codec that other calls
//! pass. A message is decoded from the received bytes and encoded into the bytes that are sent. This file
//! frames, counts and times the calls; [`super::kv`] carries them out.

use std::convert::Infallible;
use std::future::poll_fn;
use std::io::Read;
use std::pin::{Pin, pin};
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use axum::body::Body;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use http_body::Frame;
use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use quorate_member::Chunks;
use quorate_member::budget::UNACCOUNTED_BYTES;
use tokio_stream::Stream;
use tonic::Status;
use tonic::codegen::StdError;
use tonic::codegen::http::{HeaderMap, HeaderValue, Method, Request, Response, header};

use super::encoder::GrpcEncoder;
use super::failures::{Attempt, HasKey};
use super::{Api, Repeatable, Reply, slow};
use crate::transfer::{self, Outgoing, Upload};
use crate::{caller, errors, time_limit};

/// The bytes before a message: a flag that says whether it is compressed, and its length.
pub(super) const PREFIX: usize = 5;
const SERVICE: &str = "/etcdserverpb.KV/";

/// The memory of a decoded compare or operation of a transaction, in both of its forms.
const OPERATION_BYTES: usize = 512;
/// A transaction whose decoded form is larger is not decoded on an async thread.
const MAX_INLINE_DECODED: usize = 2 << 20;

/// The paths of the calls, in the order of [`Call`].
pub(crate) const CALLS: [&str; 4] = [
    "/etcdserverpb.KV/Range",
    "/etcdserverpb.KV/Put",
    "/etcdserverpb.KV/DeleteRange",
    "/etcdserverpb.KV/Txn",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Call {
    Range,
    Put,
    DeleteRange,
    Txn,
}

impl Call {
    /// The request's call. `None` if it is not one of these, or if its compression is unknown.
    pub fn of<B>(request: &Request<B>) -> Option<Call> {
        let call = match request.uri().path().strip_prefix(SERVICE)? {
            "Range" => Call::Range,
            "Put" => Call::Put,
            "DeleteRange" => Call::DeleteRange,
            "Txn" => Call::Txn,
            _ => return None,
        };
        let is_known = match request.headers().get("grpc-encoding") {
            None => true,
            Some(encoding) => encoding == "identity" || encoding == "gzip",
        };
        (request.method() == Method::POST && is_known).then_some(call)
    }
}

/// Serves a call.
pub(crate) async fn serve<B>(call: Call, api: Api, request: Request<B>) -> Response<Body>
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<StdError>,
{
    let counted = api.shared.calls.begin_unary(call, request.headers());
    let deadline = time_limit::grpc_deadline(request.headers());
    let peer = request.extensions().get().cloned();
    let mut caller = caller::from_metadata(request.headers(), peer);
    caller.address = api.remote.map(|remote| remote.ip());
    let caller = &caller;
    let mut attempt = Attempt::begin(api.handles(), caller);
    let response = {
        let (api, attempt) = (&api, &mut attempt);
        let served = pin!(async {
            match call {
                Call::Range => {
                    let start = |range| api.start_range(caller, range);
                    unary(call, request, api, attempt, slow::range, start).await
                }
                Call::Put => {
                    let start = |put| api.start_put(caller, put);
                    unary(call, request, api, attempt, slow::put, start).await
                }
                Call::DeleteRange => {
                    let start = |delete| api.start_delete_range(caller, delete);
                    unary(call, request, api, attempt, slow::delete, start).await
                }
                Call::Txn => {
                    let start = |txn| api.start_txn(caller, txn);
                    unary(call, request, api, attempt, slow::txn, start).await
                }
            }
        });
        match deadline {
            Ok(deadline) => {
                let response = api.shared.timers.until(deadline, served).await;
                response.map(|body| into_response(call, body, api, deadline))
            }
            Err(status) => Err(status),
        }
    };
    attempt.end(response.as_ref().err());
    counted.end(response.as_ref().map_or_else(Status::code, |_| tonic::Code::Ok));
    response.unwrap_or_else(|status| match call {
        Call::Range => status.into_http(),
        Call::Put | Call::DeleteRange | Call::Txn => errors::for_write(status).into_http(),
    })
}

/// Carries out one call.
async fn unary<B, Q, A, F>(
    kind: Call,
    request: Request<B>,
    api: &Api,
    attempt: &mut Attempt<'_>,
    describe: impl Fn(Q) -> String,
    call: impl FnOnce(Q) -> F,
) -> Result<ResponseBody, Status>
where
    B: http_body::Body<Data = Bytes>,
    B::Error: Into<StdError>,
    Q: Message + Default + HasKey + 'static,
    A: Message,
    F: Future<Output = Result<Reply<A>, Status>>,
{
    let (head, body) = request.into_parts();
    let (limit, mut upload) = (api.shared.message_limit(), Upload::new(api));
    let mut received = receive(body, limit, Some(&mut upload)).await?;
    let calls = &api.shared.calls;
    calls
        .received_bytes
        .fetch_add((received.len() - PREFIX) as u64, Relaxed);
    if received[0] != 0 {
        received = Box::pin(decompress(&head.headers, &received[PREFIX..], limit, &mut upload)).await?;
    } else {
        received.advance(PREFIX);
    }
    upload.admit(received.len()).await?;
    let mut memory = upload.finish();
    if let Some(memory) = &mut memory {
        // A compressed message has reserved for the longest.
        memory.shrink_to(transfer::COPIES * received.len());
    }
    let begun = Instant::now();
    let mut decoded_bytes = 0;
    if kind == Call::Txn && memory.is_some() {
        decoded_bytes = OPERATION_BYTES * count_operations(&received, 0);
        Box::pin(transfer::reserve_decoded(
            api,
            &mut memory,
            received.len(),
            decoded_bytes,
        ))
        .await?;
    }
    let bytes = received.clone();
    let message = if decoded_bytes > MAX_INLINE_DECODED {
        transfer::off_thread(api, || Q::decode(bytes)).await?
    } else {
        Q::decode(bytes)
    };
    let message = message.map_err(|error| undecodable(&error.to_string()))?;
    drop(head);
    let caller = attempt.caller;
    let (received, _) = &*attempt
        .request
        .insert((received, |bytes| Q::decode(bytes).ok()?.first_key()));
    let what = || {
        let described = (decoded_bytes <= MAX_INLINE_DECODED).then(|| Q::decode(received.clone()).ok());
        described
            .flatten()
            .map_or_else(|| CALLS[kind as usize].to_owned(), &describe)
    };
    let cancelled = slow::OnCancel::new(|| {
        let took = begun.elapsed();
        if took >= api.shared.slow_request {
            api.handles()
                .record_slow_request(caller, took, &format!("{} (cancelled)", what()));
        }
    });
    let response = match call(message).await {
        Ok(Reply::Message(message)) => framed(&message).map(|bytes| (bytes.len(), Step::Message(bytes))),
        Ok(Reply::Large(download)) => {
            let chunks = Box::pin(download.encode(GrpcEncoder::new(api.partial_header()))).await;
            chunks.map_err(errors::status).and_then(|chunks| {
                let length = chunks.length().expect("the encoder measures");
                prefix(length - PREFIX).map(|_| (length, Step::Chunks(chunks)))
            })
        }
        Err(status) => Err(status),
    };
    cancelled.disarm();
    let took = begun.elapsed();
    if took >= api.shared.slow_request {
        let answer_bytes = response.as_ref().ok().map(|(length, _)| *length);
        slow::log(api, caller, took, &what(), response.as_ref().err(), answer_bytes);
    }
    let (length, step) = response?;
    calls.sent_bytes.fetch_add(length as u64, Relaxed);
    Ok(ResponseBody(step))
}

/// The content of a compressed message.
async fn decompress(
    headers: &HeaderMap,
    message: &[u8],
    limit: usize,
    upload: &mut Upload,
) -> Result<Bytes, Status> {
    if headers
        .get("grpc-encoding")
        .is_none_or(|encoding| encoding != "gzip")
    {
        return Err(Status::internal(
            "received a compressed message without a grpc-encoding header",
        ));
    }
    let (mut decoder, mut content) = (flate2::read::GzDecoder::new(message), Vec::new());
    let mut read_up_to = |content: &mut Vec<u8>, length: usize| {
        let mut rest = (&mut decoder).take((length + 1 - content.len()) as u64);
        let failed = |error| {
            Status::internal(format!(
                "grpc: failed to decompress the received message: {error}"
            ))
        };
        rest.read_to_end(content).map_err(failed)
    };
    if read_up_to(&mut content, UNACCOUNTED_BYTES)? > UNACCOUNTED_BYTES {
        // The length is unknown, so this reserves for the longest.
        upload.finish();
        upload.add(message.len().max(content.len()));
        upload.admit(limit).await?;
        read_up_to(&mut content, limit)?;
    }
    if content.len() > limit {
        return Err(errors::message_too_long(limit));
    }
    Ok(content.into())
}

/// Counts the compares and operations of an encoded transaction, up to its first error. An operation of two bytes
/// takes a hundred times as much when it is decoded.
fn count_operations(txn: &[u8], depth: usize) -> usize {
    /// The field of a `RequestOp` with a nested transaction.
    const NESTED: u32 = 4;
    /// `prost` decodes no deeper.
    const MAX_DEPTH: usize = 50;
    let nested = |(number, op)| {
        let txns = submessages(op).filter(|(field, _)| number > 1 && *field == NESTED && depth < MAX_DEPTH);
        txns.map(|(_, txn)| count_operations(txn, depth + 1))
            .sum::<usize>()
    };
    submessages(txn).map(|field| 1 + nested(field)).sum()
}

/// The length-delimited fields of a message with their numbers, up to its first error.
fn submessages(mut message: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    std::iter::from_fn(move || {
        while !message.is_empty() {
            let (number, kind) = decode_key(&mut message).ok()?;
            if kind == WireType::LengthDelimited {
                let length = usize::try_from(decode_varint(&mut message).ok()?).ok()?;
                return Some((number, message.split_off(..length)?));
            }
            skip_field(kind, number, &mut message, DecodeContext::default()).ok()?;
        }
        None
    })
}

/// Why a message was not decoded, after the words of etcd's gRPC library.
fn undecodable(error: &str) -> Status {
    nested_too_deep(error)
        .unwrap_or_else(|| Status::internal(format!("grpc: error unmarshalling request: {error}")))
}

/// The error of a decoder that gives up, since messages are nested too deep. Only transactions can be, and
/// etcd counts their depth among their operations.
pub(crate) fn nested_too_deep(error: &str) -> Option<Status> {
    let is_too_deep = error.contains("recursion limit");
    is_too_deep.then(|| errors::status(quorate_kv::Error::TooManyOps))
}

/// A request's only message with its prefix. The bytes are not copied if they came in one piece, as they nearly
/// always do.
async fn receive<B>(body: B, limit: usize, mut upload: Option<&mut Upload>) -> Result<Bytes, Status>
where
    B: http_body::Body<Data = Bytes>,
    B::Error: Into<StdError>,
{
    let mut body = pin!(body);
    let mut first = Bytes::new();
    let mut all = BytesMut::new();
    while let Some(frame) = poll_fn(|context| body.as_mut().poll_frame(context)).await {
        let frame =
            frame.map_err(|error| Status::cancelled(format!("cannot read the request: {}", error.into())))?;
        let Ok(data) = frame.into_data() else { continue };
        let arrived = data.len();
        if first.is_empty() && all.is_empty() {
            first = data;
        } else {
            if all.is_empty() {
                // Room for the whole message takes no memory before it is written to.
                let length = if first.len() < PREFIX {
                    0
                } else {
                    message_length(&first)
                };
                all.reserve(PREFIX + length);
                all.extend_from_slice(&std::mem::take(&mut first));
            }
            all.extend_from_slice(&data);
        }
        let so_far: &[u8] = if all.is_empty() { &first } else { &all };
        check_message(so_far, limit)?;
        if let Some(upload) = &mut upload
            && so_far.len() >= PREFIX
        {
            upload.add(arrived);
            upload.admit(message_length(so_far)).await?;
        }
        if body.is_end_stream() {
            break;
        }
    }
    let message = if all.is_empty() { first } else { all.freeze() };
    if message.len() < PREFIX || message.len() - PREFIX < message_length(&message) {
        return Err(Status::internal("the request ended in the middle of a message"));
    }
    Ok(message)
}

/// The message's length, from its prefix, which must be there.
fn message_length(framed: &[u8]) -> usize {
    let (_, mut length) = framed.split_at(1);
    length.get_u32() as usize
}

/// Checks the part of a request that has come so far.
fn check_message(framed: &[u8], limit: usize) -> Result<(), Status> {
    if framed.len() < PREFIX {
        return Ok(());
    }
    let length = message_length(framed);
    if length > limit {
        return Err(errors::message_too_long(limit));
    }
    if framed.len() - PREFIX > length {
        return Err(Status::internal("received more than one message in a unary call"));
    }
    Ok(())
}

/// The bytes before a message of this length.
pub(super) fn prefix(length: usize) -> Result<[u8; PREFIX], Status> {
    let Ok(length) = u32::try_from(length) else {
        return Err(Status::resource_exhausted(
            "the response exceeds the gRPC message limit of 4 GiB",
        ));
    };
    let [a, b, c, d] = length.to_be_bytes();
    Ok([0, a, b, c, d])
}

/// A message with its prefix.
pub(super) fn framed(message: &impl Message) -> Result<Bytes, Status> {
    let length = message.encoded_len();
    let prefix = prefix(length)?;
    let mut bytes = BytesMut::with_capacity(PREFIX + length);
    bytes.put_slice(&prefix);
    message.encode(&mut bytes).expect("there is room");
    Ok(bytes.freeze())
}

fn into_response(
    call: Call,
    body: ResponseBody,
    api: &Api,
    deadline: Option<tokio::time::Instant>,
) -> Response<Body> {
    let is_repeatable = match &body.0 {
        Step::Message(message) => call == Call::Range && message.len() > UNACCOUNTED_BYTES,
        Step::Chunks(chunks) => !chunks.is_of_write(),
        Step::Trailers | Step::Done => false,
    };
    let mut response = Response::new(match &body.0 {
        Step::Message(message) if message.len() <= UNACCOUNTED_BYTES => Body::new(body),
        Step::Message(_) => Body::new(Outgoing::new(body, api)),
        _ => Body::new(Outgoing::new(body, api).until(deadline)),
    });
    if is_repeatable {
        response.extensions_mut().insert(Repeatable::default());
    }
    let grpc = HeaderValue::from_static("application/grpc");
    response.headers_mut().insert(header::CONTENT_TYPE, grpc);
    response
}

/// The body of a response: the message, then the trailers with the status.
pub(super) struct ResponseBody(pub Step);

pub(super) enum Step {
    Message(Bytes),
    Chunks(Chunks),
    Trailers,
    Done,
}

impl http_body::Body for ResponseBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if let Step::Chunks(chunks) = &mut self.0 {
            match ready!(Pin::new(chunks).poll_next(context)) {
                Some(Ok(piece)) => return Poll::Ready(Some(Ok(Frame::data(piece)))),
                Some(Err(error)) => {
                    self.0 = Step::Done;
                    return Poll::Ready(Some(Ok(transfer::trailers(&errors::status(error)))));
                }
                None => self.0 = Step::Trailers,
            }
        }
        Poll::Ready(match std::mem::replace(&mut self.0, Step::Done) {
            Step::Message(message) => {
                self.0 = Step::Trailers;
                Some(Ok(Frame::data(message)))
            }
            Step::Trailers => {
                let mut trailers = HeaderMap::with_capacity(1);
                trailers.insert(Status::GRPC_STATUS, HeaderValue::from_static("0"));
                Some(Ok(Frame::trailers(trailers)))
            }
            Step::Chunks(_) | Step::Done => None,
        })
    }

    fn is_end_stream(&self) -> bool {
        matches!(self.0, Step::Done)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use tonic::Code;

    use super::*;

    struct Pieces(VecDeque<Bytes>);

    impl http_body::Body for Pieces {
        type Data = Bytes;
        type Error = Infallible;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
            Poll::Ready(self.0.pop_front().map(|piece| Ok(Frame::data(piece))))
        }
    }

    async fn received(pieces: &[&[u8]], limit: usize) -> Result<Bytes, (Code, String)> {
        let pieces = pieces.iter().map(|piece| Bytes::copy_from_slice(piece)).collect();
        receive(Pieces(pieces), limit, None)
            .await
            .map(|framed| framed.slice(PREFIX..))
            .map_err(|status| (status.code(), status.message().to_owned()))
    }

    #[tokio::test]
    async fn a_message_is_read_however_it_is_split() {
        let whole = b"\0\0\0\0\x04abcd";
        for cut in 0..=whole.len() {
            let (one, two) = whole.split_at(cut);
            assert_eq!(
                received(&[one, two], 4).await,
                Ok(Bytes::from_static(b"abcd")),
                "{cut}"
            );
        }
        let bytes: Vec<&[u8]> = whole.chunks(1).collect();
        assert_eq!(received(&bytes, 4).await, Ok(Bytes::from_static(b"abcd")));
        assert_eq!(
            received(&[b"\0\0\0\0\0"], 4).await,
            Ok(Bytes::new()),
            "an empty one"
        );
    }

    #[tokio::test]
    async fn malformed_messages_are_refused() {
        let code = async |pieces: &[&[u8]]| received(pieces, 4).await.expect_err("refused").0;
        assert_eq!(code(&[]).await, Code::Internal, "nothing");
        assert_eq!(code(&[b"\0\0\0"]).await, Code::Internal, "half a prefix");
        assert_eq!(code(&[b"\0\0\0\0\x04abc"]).await, Code::Internal, "too short");
        assert_eq!(code(&[b"\0\0\0\0\x04abcde"]).await, Code::Internal, "too long");
        assert_eq!(
            code(&[b"\0\0\0\0\x05a"]).await,
            Code::ResourceExhausted,
            "over the limit"
        );
    }

    /// prost's kinds of errors are private, so this fails if it rewords the one that we recognize.
    #[test]
    fn prost_still_names_its_recursion_limit() {
        use quorate_proto::etcdserverpb::{RequestOp, TxnRequest, request_op};

        let mut txn = TxnRequest::default();
        for _ in 0..60 {
            let request = Some(request_op::Request::RequestTxn(txn));
            txn = TxnRequest {
                success: vec![RequestOp { request }],
                ..TxnRequest::default()
            };
        }
        let error = TxnRequest::decode(&txn.encode_to_vec()[..]).expect_err("it is too deep");
        assert!(nested_too_deep(&error.to_string()).is_some(), "{error}");
    }

    #[test]
    fn only_the_common_calls_of_the_kv_service_are_served_here() {
        let request = |path: &str| Request::post(format!("http://a{path}"));
        let call = |request: Request<()>| Call::of(&request);
        let range = || request("/etcdserverpb.KV/Range");
        assert_eq!(call(range().body(()).expect("a request")), Some(Call::Range));
        let zipped = range().header("grpc-encoding", "gzip");
        assert_eq!(call(zipped.body(()).expect("a request")), Some(Call::Range));
        let unknown = range().header("grpc-encoding", "zstd");
        assert_eq!(call(unknown.body(()).expect("a request")), None);
        let plain = range().header("grpc-encoding", "identity");
        assert_eq!(call(plain.body(()).expect("a request")), Some(Call::Range));
        assert_eq!(call(range().method("GET").body(()).expect("a request")), None);
        for path in [
            "/etcdserverpb.KV/Compact",
            "/etcdserverpb.KV/Rang",
            "/etcdserverpb.Lease/Range",
            "/",
        ] {
            assert_eq!(call(request(path).body(()).expect("a request")), None, "{path}");
        }
    }
}
