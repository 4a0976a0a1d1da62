//! The admin API as JSON over HTTP. Every call is a `POST`, so a browser always names the page's origin, which the
//! server has checked before the request arrives here. `quorate ui` uses the same encoding.

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::Body;
use axum::http::{HeaderMap, Method, Request, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use quorate_admin::wire::{Failure, Frame, HTTP_PREFIX};
use quorate_member::Caller;
use quorate_member::budget::Link;
use tonic::Code;

pub use crate::calls::{Frames, kind};
pub use crate::transfer::Payload;
use crate::{Console, Error};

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
        let received = match self.receive(&client.link, body, |_| None).await {
            Ok(received) => received,
            Err(error) => return failed(&error.into()),
        };
        if parts.method != Method::POST {
            return post_required();
        }
        let name = parts.uri.path().strip_prefix(HTTP_PREFIX).unwrap_or_default();
        respond(name, self.call(client, &parts.headers, name.to_owned(), received)).await
    }
}

/// The HTTP response with the frames of the call `name`. A long call gets one line for each frame, unless it
/// fails before its first progress report.
pub async fn respond(name: &str, mut frames: Frames) -> Response {
    let is_long = kind(name).is_some_and(quorate_admin::Kind::is_long);
    match frames.next().await {
        Some(Frame::Error(failure)) => failed(&failure),
        Some(Frame::Result(json)) if !is_long => succeeded(json),
        first => {
            let lines = stream::iter(first).chain(frames).flat_map(line);
            let body = Body::from_stream(lines.map(Ok::<_, Infallible>));
            response(StatusCode::OK, "application/x-ndjson", body)
        }
    }
}

/// A frame as a line of JSON, in pieces so that a result is not copied.
fn line(frame: Frame<Payload>) -> BoxStream<'static, Bytes> {
    let whole = match frame {
        Frame::Result(json) => {
            let (start, end) = (Bytes::from(r#"{"result":"#), Bytes::from("}\n"));
            return stream::iter([start].into_iter().chain(json.into_pieces()).chain([end])).boxed();
        }
        Frame::Progress(progress) => small_line(&Frame::Progress(progress)),
        Frame::Error(failure) => small_line(&Frame::Error(failure)),
    };
    stream::iter([whole]).boxed()
}

fn small_line(frame: &Frame<()>) -> Bytes {
    (serde_json::to_string(frame).expect("frames are valid JSON") + "\n").into()
}

/// The response to a short call that has succeeded.
pub fn succeeded(json: Payload) -> Response {
    let length = [(header::CONTENT_LENGTH, json.size())];
    let body = Body::from_stream(stream::iter(json.into_pieces().map(Ok::<_, Infallible>)));
    (length, response(StatusCode::OK, "application/json", body)).into_response()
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
    let body = small_line(&Frame::Error(failure.clone()));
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
