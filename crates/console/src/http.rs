//! The admin API as JSON over HTTP. Every call is a `POST`, so a browser always names the page's origin, which the
//! server has checked before the request arrives here. `quorate ui` uses the same encoding.

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::{Body, HttpBody as _};
use axum::http::{HeaderMap, Method, Request, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::{Bytes, BytesMut};
use futures_util::stream::{self, StreamExt};
use http_body_util::BodyExt;
use quorate_admin::wire::{Failure, Frame, HTTP_PREFIX};
use quorate_replica::Caller;
use quorate_replica::budget::{Link, Reservation, UNACCOUNTED_BYTES};
use tonic::Code;

pub use crate::calls::{Frames, kind};
use crate::{Console, Error};

/// A request is in memory up to this many times: as JSON, decoded, as a command and as a log entry.
const COPIES: usize = 4;

/// The connection of a request.
#[derive(Clone, Debug)]
pub struct Client {
    /// Its address and certificate. The token is taken from the request.
    pub caller: Caller,
    /// The transfers on the connection.
    pub link: Arc<Link>,
}

impl Client {
    /// The caller of a request with these headers. `token` is the header of gRPC clients.
    pub(crate) fn caller(&self, headers: &HeaderMap) -> Caller {
        let mut caller = self.caller.clone();
        let token = headers.get("token").or(headers.get(header::AUTHORIZATION));
        caller.credentials.token = token.map(|token| {
            let token = token.to_str().unwrap_or_default();
            token.strip_prefix("Bearer ").unwrap_or(token).into()
        });
        caller
    }
}

impl Console {
    /// Serves a request for a path below [`HTTP_PREFIX`].
    pub async fn serve_http(&self, client: &Client, request: Request<Body>) -> Response {
        let (parts, body) = request.into_parts();
        let (json, memory) = match self.receive(client, body).await {
            Ok(received) => received,
            Err(error) => return failed(&error.into()),
        };
        if parts.method != Method::POST {
            return post_required();
        }
        let name = parts.uri.path().strip_prefix(HTTP_PREFIX).unwrap_or_default();
        let frames = self.call(client.caller(&parts.headers), name.to_owned(), json, memory);
        respond(name, watched(frames, client)).await
    }

    /// Reads a request's body within the memory budget.
    pub(crate) async fn receive(
        &self,
        client: &Client,
        mut body: Body,
    ) -> Result<(Bytes, Reservation), Error> {
        // Base64 turns three bytes into four.
        let limit = self.replica.max_request_bytes() / 3 * 4 + UNACCOUNTED_BYTES;
        let too_large = || Error::from(quorate_replica::Error::NotExecuted(quorate::Reason::TooLarge));
        let length = body.size_hint().upper().map_or(limit, |length| length as usize);
        if length > limit {
            return Err(too_large());
        }
        let budget = self.replica.budget();
        let (mut received, mut memory) = (BytesMut::new(), None);
        let mut transfer = client.link.begin();
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| Error::Invalid(format!("cannot read the request: {error}")))?;
            received.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
            if received.len() > limit {
                return Err(too_large());
            }
            if received.len() > UNACCOUNTED_BYTES && memory.is_none() {
                // Waiting for memory is not the client's stall.
                drop(transfer);
                let admitted = budget.admit(&client.link, received.len(), COPIES * length).await;
                memory = Some(admitted.map_err(quorate_replica::Error::from)?);
                transfer = client.link.begin();
            }
        }
        let memory = memory.unwrap_or_else(|| budget.charge_response(0));
        Ok((received.freeze(), memory))
    }
}

/// A result whose connection is closed if the client does not read it.
struct Watched {
    json: Bytes,
    _transfer: quorate_replica::budget::Transfer,
}

impl AsRef<[u8]> for Watched {
    fn as_ref(&self) -> &[u8] {
        &self.json
    }
}

pub(crate) fn watched(frames: Frames, client: &Client) -> Frames {
    let link = client.link.clone();
    let watch = move |frame| match frame {
        Frame::Result(json) => {
            let _transfer = link.begin();
            Frame::Result(Bytes::from_owner(Watched { json, _transfer }))
        }
        other => other,
    };
    frames.map(watch).boxed()
}

/// The HTTP response with the frames of the call `name`. A long call gets one line for each frame, unless it
/// fails before its first progress report.
pub async fn respond(name: &str, mut frames: Frames) -> Response {
    let is_long = kind(name).is_some_and(quorate_admin::Kind::is_long);
    match frames.next().await {
        Some(Frame::Error(failure)) => failed(&failure),
        Some(Frame::Result(json)) if !is_long => succeeded(json),
        first => {
            let lines = stream::iter(first)
                .chain(frames)
                .flat_map(|frame| stream::iter(line(frame)));
            let body = Body::from_stream(lines.map(Ok::<_, Infallible>));
            response(StatusCode::OK, "application/x-ndjson", body)
        }
    }
}

/// A frame as a line of JSON, in pieces so that a result is not copied.
fn line(frame: Frame<Bytes>) -> Vec<Bytes> {
    let frame: Frame<()> = match frame {
        Frame::Result(json) => return vec![r#"{"result":"#.into(), json, "}\n".into()],
        Frame::Progress(progress) => Frame::Progress(progress),
        Frame::Error(failure) => Frame::Error(failure),
    };
    let json = serde_json::to_string(&frame).expect("frames are valid JSON");
    vec![(json + "\n").into()]
}

/// The response to a short call that has succeeded.
pub fn succeeded(json: Bytes) -> Response {
    response(StatusCode::OK, "application/json", json.into())
}

/// The response to a call that has failed.
pub fn failed(failure: &Failure) -> Response {
    let status = match Code::from_i32(failure.code.into()) {
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound | Code::Unimplemented => StatusCode::NOT_FOUND,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    let body = Bytes::from(line(Frame::Error(failure.clone())).concat());
    response(status, "application/json", body.into())
}

/// The response to any other method than `POST`.
pub fn post_required() -> Response {
    let mut response = failed(&Error::Invalid("admin calls use the POST method".into()).into());
    *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
    ([(header::ALLOW, "POST")], response).into_response()
}

fn response(status: StatusCode, kind: &'static str, body: Body) -> Response {
    let headers = [
        (header::CONTENT_TYPE, kind),
        (header::CACHE_CONTROL, "no-store"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    (status, headers, body).into_response()
}
