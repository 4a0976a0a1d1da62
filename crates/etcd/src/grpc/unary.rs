//! Serves the unary calls that make up nearly all traffic, without the router and the codec that other calls
//! pass. A message is decoded from the received bytes and encoded into the bytes that are sent. This file
//! frames, counts and times the calls; [`super::kv`] carries them out.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use axum::body::Body;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use http_body::Frame;
use prost::Message;
use quorate_proto::etcdserverpb::kv_server::Kv;
use tonic::Status;
use tonic::codegen::StdError;
use tonic::codegen::http::{HeaderMap, HeaderValue, Method, Request, Response, header};
use tonic::metadata::MetadataMap;

use super::pieces::Pieces;
use super::{Api, slow};
use crate::errors;

/// The bytes before a message: a flag that says whether it is compressed, and its length.
const PREFIX: usize = 5;
const SERVICE: &str = "/etcdserverpb.KV/";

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
    /// The request's call. `None` if it is not one of these or is compressed.
    pub fn of<B>(request: &Request<B>) -> Option<Call> {
        let call = match request.uri().path().strip_prefix(SERVICE)? {
            "Range" => Call::Range,
            "Put" => Call::Put,
            "DeleteRange" => Call::DeleteRange,
            "Txn" => Call::Txn,
            _ => return None,
        };
        let plain = match request.headers().get("grpc-encoding") {
            None => true,
            Some(encoding) => encoding == "identity",
        };
        (request.method() == Method::POST && plain).then_some(call)
    }
}

/// A message with its prefix.
pub(super) enum Framed {
    Whole(Bytes),
    Pieces(Pieces),
}

impl Framed {
    fn len(&self) -> usize {
        match self {
            Framed::Whole(message) => message.len(),
            Framed::Pieces(pieces) => pieces.left,
        }
    }
}

/// Serves a call.
pub(crate) async fn serve<B>(call: Call, api: Api, request: Request<B>) -> Response<Body>
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<StdError>,
{
    let counted = api.shared.calls.begin_unary(call, request.headers());
    let response = match call {
        Call::Range => unary(request, &api, slow::range, |request| api.framed_range(request)).await,
        Call::Put => unary(request, &api, slow::put, |request| answer(api.put(request))).await,
        Call::DeleteRange => {
            unary(request, &api, slow::delete, |request| {
                answer(api.delete_range(request))
            })
            .await
        }
        Call::Txn => unary(request, &api, slow::txn, |request| answer(api.txn(request))).await,
    };
    counted.end(response.as_ref().map_or_else(Status::code, |_| tonic::Code::Ok));
    response.map_or_else(Status::into_http, into_response)
}

/// The response of a call as a framed message.
async fn answer<A: Message>(
    call: impl Future<Output = Result<tonic::Response<A>, Status>>,
) -> Result<Framed, Status> {
    framed(call.await?.get_ref()).map(Framed::Whole)
}

/// Carries out one call. Returns the response with its prefix.
async fn unary<B, Q, F>(
    request: Request<B>,
    api: &Api,
    describe: impl FnOnce(Q) -> String,
    call: impl FnOnce(tonic::Request<Q>) -> F,
) -> Result<Framed, Status>
where
    B: http_body::Body<Data = Bytes>,
    B::Error: Into<StdError>,
    Q: Message + Default,
    F: Future<Output = Result<Framed, Status>>,
{
    let (head, body) = request.into_parts();
    let received = receive(body, api.shared.message_limit()).await?;
    let calls = &api.shared.calls;
    calls.received_bytes.fetch_add(received.len() as u64, Relaxed);
    let begun = Instant::now();
    let message = Q::decode(received.clone()).map_err(|error| undecodable(&error.to_string()))?;
    let metadata = MetadataMap::from_headers(head.headers);
    let response = call(tonic::Request::from_parts(metadata, head.extensions, message)).await;
    let took = begun.elapsed();
    if took >= api.shared.slow_request {
        let what = Q::decode(received).map_or_else(|_| String::new(), describe);
        let answer_bytes = response.as_ref().ok().map(Framed::len);
        slow::log(api, took, &what, response.as_ref().err(), answer_bytes);
    }
    let response = response?;
    calls.sent_bytes.fetch_add(response.len() as u64, Relaxed);
    Ok(response)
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

/// The bytes of a request's only message. They are not copied if they came in one piece, as they nearly
/// always do.
async fn receive<B>(body: B, limit: usize) -> Result<Bytes, Status>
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
        check_message(if all.is_empty() { &first } else { &all }, limit)?;
        if body.is_end_stream() {
            break;
        }
    }
    let mut message = if all.is_empty() { first } else { all.freeze() };
    if message.len() < PREFIX || message.len() - PREFIX < message_length(&message) {
        return Err(Status::internal("the request ended in the middle of a message"));
    }
    message.advance(PREFIX);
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
    if framed[0] != 0 {
        return Err(Status::internal(
            "received a compressed message without a grpc-encoding header",
        ));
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

fn into_response(message: Framed) -> Response<Body> {
    let mut response = Response::new(Body::new(ResponseBody(match message {
        Framed::Whole(message) => Step::Message(message),
        Framed::Pieces(pieces) => Step::Pieces(pieces),
    })));
    let grpc = HeaderValue::from_static("application/grpc");
    response.headers_mut().insert(header::CONTENT_TYPE, grpc);
    response
}

/// The body of a response: the message, then the trailers with the status.
struct ResponseBody(Step);

enum Step {
    Message(Bytes),
    Pieces(Pieces),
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
        if let Step::Pieces(pieces) = &mut self.0 {
            match ready!(pieces.poll_next(context)) {
                Some(Ok(piece)) => return Poll::Ready(Some(Ok(Frame::data(piece)))),
                Some(Err(status)) => {
                    self.0 = Step::Done;
                    let mut trailers = HeaderMap::new();
                    // Its text is plain, so that it fits into a header.
                    let _ = status.add_header(&mut trailers);
                    return Poll::Ready(Some(Ok(Frame::trailers(trailers))));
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
            Step::Pieces(_) | Step::Done => None,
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
        receive(Pieces(pieces), limit)
            .await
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
        assert_eq!(code(&[b"\x01\0\0\0\x04abcd"]).await, Code::Internal, "compressed");
        assert_eq!(
            code(&[b"\0\0\0\0\x05a"]).await,
            Code::ResourceExhausted,
            "over the limit"
        );
    }

    #[test]
    fn only_plain_calls_of_the_kv_service_are_served_here() {
        let request = |path: &str| Request::post(format!("http://a{path}"));
        let call = |request: Request<()>| Call::of(&request);
        let range = || request("/etcdserverpb.KV/Range");
        assert_eq!(call(range().body(()).expect("a request")), Some(Call::Range));
        let zipped = range().header("grpc-encoding", "gzip");
        assert_eq!(call(zipped.body(()).expect("a request")), None);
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
