//! The admin API as one gRPC method, for the command line. The messages are framed here, because a codec would copy
//! a result into memory that the budget does not know.

use std::convert::Infallible;

use axum::body::Body;
use axum::http::{HeaderMap, Request, header};
use axum::response::{IntoResponse, Response};
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::stream::{self, BoxStream, StreamExt};
use http_body_util::StreamBody;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use quorate_admin::wire::{Failure, Frame, GrpcFrame, GrpcRequest};
use tonic::{Code, Status};

use crate::http::Client;
use crate::transfer::{Payload, Received};
use crate::{Console, Error};

/// A message begins with a compression flag and its length.
const HEADER_BYTES: usize = 5;
/// The field number of [`GrpcFrame::json`].
const JSON_FIELD: u32 = 2;

impl Console {
    /// Serves a request for [`GRPC_METHOD`](quorate_admin::wire::GRPC_METHOD).
    pub async fn serve_grpc(&self, client: &Client, request: Request<Body>) -> Response {
        let (parts, body) = request.into_parts();
        let received = self.receive(&client.link, body, framed_length).await;
        let (name, received) = match received.and_then(decode) {
            Ok(decoded) => decoded,
            Err(error) => return status(error.into()).into_http(),
        };
        let frames = self.call(client, &parts.headers, name, received).flat_map(encode);
        let body = Body::new(StreamBody::new(frames.map(Ok::<_, Infallible>)));
        ([(header::CONTENT_TYPE, "application/grpc")], body).into_response()
    }
}

/// The length of the message that begins with these bytes, including its header.
fn framed_length(bytes: &[u8]) -> Option<usize> {
    let [_, length @ ..] = *bytes.first_chunk::<HEADER_BYTES>()?;
    Some(HEADER_BYTES.saturating_add(u32::from_be_bytes(length) as usize))
}

/// The name and the JSON of a call.
fn decode(mut received: Received) -> Result<(String, Received), Error> {
    if framed_length(&received.bytes) != Some(received.bytes.len()) || received.bytes[0] != 0 {
        return Err(Error::Invalid("expected one uncompressed gRPC message".into()));
    }
    let request = GrpcRequest::decode(received.bytes.slice(HEADER_BYTES..));
    let request = request.map_err(|error| Error::Invalid(error.to_string()))?;
    received.bytes = request.json;
    Ok((request.name, received))
}

/// The HTTP/2 frames of a frame of the response. A result or an error ends the response with trailers.
fn encode(frame: Frame<Payload>) -> BoxStream<'static, http_body::Frame<Bytes>> {
    let (is_result, json) = match frame {
        Frame::Progress(progress) => {
            let json = serde_json::to_vec(&progress).expect("progress is valid JSON");
            (false, Bytes::from(json).into())
        }
        Frame::Result(json) => (true, json),
        Frame::Error(failure) => return stream::iter([trailers(&status(failure))]).boxed(),
    };
    let pieces = std::iter::once(message_start(is_result, json.size())).chain(json.into_pieces());
    let end = is_result.then(|| trailers(&Status::ok("")));
    stream::iter(pieces.map(http_body::Frame::data).chain(end)).boxed()
}

/// A framed [`GrpcFrame`], up to the first byte of its JSON.
fn message_start(is_result: bool, json_bytes: usize) -> Bytes {
    let json = Bytes::new();
    let mut fields = GrpcFrame { is_result, json }.encode_to_vec();
    encode_key(JSON_FIELD, WireType::LengthDelimited, &mut fields);
    encode_varint(json_bytes as u64, &mut fields);
    let mut start = BytesMut::new();
    start.put_u8(0);
    start.put_u32(u32::try_from(fields.len() + json_bytes).expect("responses are bounded"));
    start.put_slice(&fields);
    start.freeze()
}

fn trailers(status: &Status) -> http_body::Frame<Bytes> {
    let mut trailers = HeaderMap::new();
    let added = status.add_header(&mut trailers);
    added.expect("a percent-encoded message is a valid header");
    http_body::Frame::trailers(trailers)
}

fn status(failure: Failure) -> Status {
    Status::new(Code::from_i32(failure.code.into()), failure.message)
}
