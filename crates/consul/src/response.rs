//! Builds responses. A large one is encoded on a blocking thread, and counts against the memory budget until its
//! client has read it.

use std::convert::Infallible;

use axum::body::Body;
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::Response;
use futures_util::stream;
use quorate_member::Charged;
use quorate_member::budget::{Payload, UNACCOUNTED_BYTES};
use serde::Serialize;

use crate::error::Error;
use crate::request::Request;

const JSON: &str = "application/json";
const TEXT: &str = "text/plain; charset=utf-8";

/// A result of more than this size is not encoded on the thread that serves other requests.
const MAX_INLINE_BYTES: usize = 1 << 20;

/// Texts contain what clients have sent, so browsers must not interpret them.
pub(crate) fn text(status: StatusCode, body: impl Into<Body>) -> Response {
    let mut response = with_type(body.into(), TEXT);
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(
        header::X_CONTENT_TYPE_OPTIONS,
        HeaderValue::from_static("nosniff"),
    );
    response
}

pub(crate) fn empty(status: StatusCode) -> Response {
    let mut response = Response::default();
    *response.status_mut() = status;
    response
}

fn with_type(body: Body, kind: &'static str) -> Response {
    let mut response = Response::new(body);
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

/// How JSON is written.
pub(crate) struct Encoder {
    is_pretty: bool,
    buffer: Vec<u8>,
}

impl Encoder {
    pub fn encode(self, value: &impl Serialize) -> Vec<u8> {
        let mut json = self.buffer;
        let written = if self.is_pretty {
            let formatter = serde_json::ser::PrettyFormatter::with_indent(b"    ");
            let written = value.serialize(&mut serde_json::Serializer::with_formatter(&mut json, formatter));
            json.push(b'\n');
            written
        } else {
            serde_json::to_writer(&mut json, value)
        };
        written.expect("all keys of objects are strings");
        json
    }
}

impl Request {
    fn encoder(&self) -> Encoder {
        let is_pretty = self.has("pretty");
        let buffer = Vec::with_capacity(512);
        Encoder { is_pretty, buffer }
    }

    /// A small response.
    pub fn json(&self, value: &impl Serialize) -> Response {
        self.respond(self.encoder().encode(value), |body| with_type(body, JSON))
    }

    /// A response of any size.
    pub async fn charged_json<T: Send + 'static>(
        &self,
        result: Charged<T>,
        encode: impl FnOnce(Encoder, &T) -> Vec<u8> + Send + 'static,
    ) -> Result<Response, Error> {
        let mut encoder = self.encoder();
        let reserved = result.memory.as_ref().map_or(0, |memory| memory.bytes());
        let is_large = reserved > MAX_INLINE_BYTES;
        if is_large {
            // This thread will free the buffer. The allocator would keep one for each blocking thread that allocated it.
            encoder.buffer.reserve(reserved / 3 * 2);
        }
        let job = move || (encode(encoder, &result.value), result.memory);
        let (json, _memory) = if is_large {
            self.handle().convert(job).await?
        } else {
            job()
        };
        Ok(self.respond(json, |body| with_type(body, JSON)))
    }

    /// A value as it is.
    pub fn raw(&self, value: &[u8]) -> Response {
        self.respond(value.to_vec(), |body| text(StatusCode::OK, body))
    }

    fn respond(&self, mut bytes: Vec<u8>, build: fn(Body) -> Response) -> Response {
        let length = bytes.len();
        if length <= UNACCOUNTED_BYTES {
            return build(bytes.into());
        }
        bytes.shrink_to_fit();
        let pieces = Payload::charged(bytes, self.handle().budget(), &self.link).into_pieces();
        let mut response = build(Body::from_stream(stream::iter(pieces.map(Ok::<_, Infallible>))));
        response
            .headers_mut()
            .insert(header::CONTENT_LENGTH, length.into());
        response
    }

    /// Adds the headers of a read. The Go client fails without them.
    pub fn with_query_headers(&self, mut response: Response, index: Option<i64>) -> Response {
        let (leaderless, headers) = (self.handle().time_without_leader(), response.headers_mut());
        if let Some(index) = index {
            headers.insert(HeaderName::from_static("x-consul-index"), index.into());
        }
        let known = HeaderValue::from_static(if leaderless.is_none() { "true" } else { "false" });
        headers.insert(HeaderName::from_static("x-consul-knownleader"), known);
        let millis = leaderless.unwrap_or_default().as_millis() as u64;
        headers.insert(HeaderName::from_static("x-consul-lastcontact"), millis.into());
        response
    }
}
