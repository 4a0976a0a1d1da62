//! The JSON gateway over WebSocket, for browsers, which cannot send and receive at once over plain HTTP. Each
//! message of the client is a request, and each response is a message: what would be a line over HTTP. The
//! path, and so the call, is that of the gateway.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use sha1::{Digest, Sha1};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::Frame as WebSocketFrame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message, Utf8Bytes};
use tonic::codegen::http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, header,
};

use super::{Fragmented, TEXT, text};
use crate::gateway;
use crate::grpc::Api;
use crate::transfer::SharedUpload;

/// What the server adds to the client's key (RFC 6455, §4.2.2).
const GUID: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// How long a client may take to answer the close frame.
const CLOSING: Duration = Duration::from_secs(5);

/// The memory that an idle connection takes for reading.
const READ_BUFFER: usize = 4 << 10;

/// A longer message is sent in several frames.
const MAX_FRAME: usize = 256 << 10;

/// A connection from which a long message is read only when there is memory for it.
struct Socket {
    io: TokioIo<Upgraded>,
    upload: SharedUpload,
    limit: usize,
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let (mut upload, before) = (this.upload.lock(), into.filled().len());
        ready!(upload.poll_admit(cx, this.limit)).map_err(io::Error::other)?;
        ready!(Pin::new(&mut this.io).poll_read(cx, into))?;
        upload.add(into.filled().len() - before);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, from: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, from)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

/// Whether the client wants to go on with WebSocket.
pub(super) fn is_asked_for(headers: &HeaderMap) -> bool {
    let names = |header: HeaderName, name: &str| {
        let values = headers
            .get_all(header)
            .into_iter()
            .filter_map(|value| value.to_str().ok());
        values
            .flat_map(|value| value.split(','))
            .any(|value| value.trim().eq_ignore_ascii_case(name))
    };
    names(header::CONNECTION, "upgrade") && names(header::UPGRADE, "websocket")
}

/// Accepts a WebSocket, and serves the call on it once the response has left.
pub(super) fn serve(api: Api, call: String, mut request: Request<Body>) -> Response<Body> {
    if request.method() != Method::GET {
        return refused(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
    }
    let headers = request.headers();
    let is_13 = headers
        .get(header::SEC_WEBSOCKET_VERSION)
        .is_some_and(|version| version == "13");
    let key = headers.get(header::SEC_WEBSOCKET_KEY);
    let key = key.filter(|key| BASE64.decode(key).is_ok_and(|key| key.len() == 16));
    let Some(accept) = key.filter(|_| is_13).map(accept) else {
        return refused(StatusCode::BAD_REQUEST, "Bad Request\n");
    };
    let protocol = headers.get(header::SEC_WEBSOCKET_PROTOCOL).cloned();
    if let Some(token) = token(headers) {
        request.headers_mut().insert(header::AUTHORIZATION, token);
    }
    let upgrade = hyper::upgrade::on(&mut request);
    tokio::spawn(async move {
        // The server no longer watches a connection that has been upgraded.
        tokio::select! {
            () = run(api.clone(), call, request, upgrade) => {}
            () = api.budget().stalled(&api.link) => {}
        }
    });

    let mut response = text(StatusCode::SWITCHING_PROTOCOLS, TEXT, "");
    let headers = response.headers_mut();
    headers.remove(header::CONTENT_TYPE);
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
    headers.insert(header::SEC_WEBSOCKET_ACCEPT, accept);
    if protocol.is_some_and(|protocol| protocol.as_bytes().starts_with(b"Bearer")) {
        headers.insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static("Bearer"));
    }
    response
}

fn refused(status: StatusCode, why: &'static str) -> Response<Body> {
    let mut refused = text(status, TEXT, why);
    let version = HeaderValue::from_static("13");
    refused
        .headers_mut()
        .insert(header::SEC_WEBSOCKET_VERSION, version);
    refused
}

/// Shows the client that this server understood its key.
fn accept(key: &HeaderValue) -> HeaderValue {
    let hash = Sha1::new().chain_update(key).chain_update(GUID).finalize();
    HeaderValue::try_from(BASE64.encode(hash)).expect("base64 may be in a header")
}

/// The header `Authorization` for a web page, which cannot set it: from the cookie `token`, or else from the
/// protocols `Bearer, TOKEN`.
fn token(headers: &HeaderMap) -> Option<HeaderValue> {
    let text = |name| {
        headers
            .get(name)
            .and_then(|value: &HeaderValue| value.to_str().ok())
    };
    let cookies = text(header::COOKIE).unwrap_or_default().split(';');
    let cookie = cookies
        .filter_map(|cookie| cookie.trim().strip_prefix("token="))
        .next();
    let protocol = text(header::SEC_WEBSOCKET_PROTOCOL).and_then(|said| said.strip_prefix("Bearer,"));
    let token = cookie.or(protocol)?.trim();
    HeaderValue::try_from(format!("Bearer {token}")).ok()
}

async fn run(api: Api, call: String, request: Request<Body>, upgrade: OnUpgrade) {
    let socket = match upgrade.await {
        Ok(socket) => socket,
        Err(error) => return tracing::debug!(%error, "a WebSocket upgrade failed"),
    };
    let holds = super::holds_of(&call);
    let (head, _) = request.into_parts();
    // The server counts the connection as open while the request's extensions live.
    let _extensions = head.extensions.clone();
    let config = WebSocketConfig::default()
        .read_buffer_size(READ_BUFFER)
        .max_message_size(Some(gateway::limit(&api.shared)))
        .max_frame_size(Some(gateway::limit(&api.shared)));
    let upload = SharedUpload::new(&api);
    let socket = Socket {
        io: TokioIo::new(socket),
        upload: upload.clone(),
        limit: gateway::limit(&api.shared),
    };
    let socket = WebSocketStream::from_raw_socket(socket, Role::Server, Some(config)).await;
    let (mut responses, mut requests) = socket.split();

    let (body_in, body) = mpsc::channel::<Bytes>(1);
    let body = ReceiverStream::new(body).map(|text| Ok::<_, std::convert::Infallible>(Frame::data(text)));
    let mut request = Request::from_parts(head, Body::new(StreamBody::new(body)));
    *request.method_mut() = Method::POST;
    let takes_many = gateway::takes_many(&call);
    let respond = async {
        let response = gateway::serve(api.clone(), &call, request).await;
        let is_fragmented = response.extensions().get::<Fragmented>().is_some();
        let (mut body, mut kind) = (response.into_body(), Data::Text);
        while let Some(frame) = body.frame().await {
            let Ok(frame) = frame else {
                return CloseCode::Error;
            };
            let mut text = frame.into_data().unwrap_or_default();
            let ends_value = !is_fragmented || text.ends_with(b"\n");
            if ends_value {
                text.truncate(text.trim_ascii_end().len());
            }
            let _memory = api.budget().charge_response(text.len());
            while !text.is_empty() {
                let piece = text.split_to(text.len().min(MAX_FRAME));
                let is_last = ends_value && text.is_empty();
                let frame = WebSocketFrame::message(piece, OpCode::Data(kind), is_last);
                kind = if is_last { Data::Text } else { Data::Continue };
                let _transfer = api.link.begin(holds);
                if responses.send(Message::Frame(frame)).await.is_err() {
                    return CloseCode::Normal;
                }
            }
        }
        if kind == Data::Continue {
            let last = WebSocketFrame::message(Bytes::new(), OpCode::Data(kind), true);
            let _transfer = api.link.begin(holds);
            // This fails only if the client is gone.
            let _ = responses.send(Message::Frame(last)).await;
        }
        CloseCode::Normal
    };
    let end = tokio::select! {
        end = respond => end,
        end = receive(&mut requests, &upload, body_in, takes_many) => end,
    };
    let _transfer = api.link.begin(holds);
    let frame = CloseFrame {
        code: end,
        reason: Utf8Bytes::default(),
    };
    // Both fail if the client is gone, or has closed the connection first.
    let _ = responses.send(Message::Close(Some(frame))).await;
    let _ = tokio::time::timeout(CLOSING, async {
        while let Some(Ok(_)) = requests.next().await {}
    })
    .await;
}

/// Passes the client's messages on until the connection ends, and returns why it does.
async fn receive(
    messages: &mut futures_util::stream::SplitStream<WebSocketStream<Socket>>,
    upload: &SharedUpload,
    body: mpsc::Sender<Bytes>,
    takes_many: bool,
) -> CloseCode {
    let mut body = Some(body);
    while let Some(message) = messages.next().await {
        // The call reserves for the message again, so this must not be held meanwhile.
        upload.lock().finish();
        let text = match message {
            Ok(message @ (Message::Text(_) | Message::Binary(_))) => message.into_data(),
            Ok(_) => continue,
            Err(Error::Capacity(_)) => return CloseCode::Size,
            Err(_) => return CloseCode::Protocol,
        };
        // The service may have ended already. Then the response ends, too.
        if let Some(open) = &body {
            let _ = open.send(text).await;
        }
        // The end of the body is the end of a single request.
        body = body.filter(|_| takes_many);
    }
    CloseCode::Normal
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answer_to_a_key_is_that_of_the_standard() {
        let key = HeaderValue::from_static("dGhlIHNhbXBsZSBub25jZQ==");
        assert_eq!(accept(&key), "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
    }

    #[test]
    fn web_pages_send_their_token_as_protocol_or_cookie() {
        let sent = |name: HeaderName, value: &'static str| {
            let headers = HeaderMap::from_iter([(name, HeaderValue::from_static(value))]);
            token(&headers).map(|token| token.to_str().expect("text").to_owned())
        };
        let bearer = Some("Bearer abc.1".to_owned());
        assert_eq!(sent(header::SEC_WEBSOCKET_PROTOCOL, "Bearer, abc.1"), bearer);
        assert_eq!(sent(header::SEC_WEBSOCKET_PROTOCOL, "Bearer,abc.1"), bearer);
        assert_eq!(sent(header::COOKIE, "a=b; token=abc.1"), bearer);
        assert_eq!(sent(header::SEC_WEBSOCKET_PROTOCOL, "chat"), None);
        assert_eq!(sent(header::COOKIE, "mytoken=abc.1"), None);
    }
}
