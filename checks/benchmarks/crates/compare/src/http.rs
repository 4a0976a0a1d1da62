//! HTTP requests whose responses are read as a stream: metrics, and lists that are too large to hold.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::header::{CONTENT_TYPE, HOST, TE};
use hyper::{Method, Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpStream;

/// An HTTP/1.1 connection that stays open between requests.
#[derive(Debug)]
pub struct Connection {
    sender: http1::SendRequest<Full<Bytes>>,
    host: String,
}

impl Connection {
    /// Connects to an `http` URL.
    pub async fn open(endpoint: &str) -> Result<Connection> {
        let (sender, connection) = http1::handshake(connect(endpoint).await?).await?;
        tokio::spawn(connection);
        let host = address(endpoint)?.to_owned();
        Ok(Connection { sender, host })
    }

    /// Sends a request, once the previous response has been read.
    pub async fn send(&mut self, method: Method, path: &str, body: Bytes) -> Result<Response<Incoming>> {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(HOST, &self.host)
            .body(Full::new(body))?;
        self.sender.ready().await?;
        successful(self.sender.send_request(request).await?).await
    }
}

/// Sends an HTTP/1.1 request on a new connection.
pub async fn request(endpoint: &str, method: Method, path: &str, body: Bytes) -> Result<Response<Incoming>> {
    Connection::open(endpoint).await?.send(method, path, body).await
}

/// Sends a unary gRPC call on a new connection. The caller checks `grpc-status`.
pub async fn grpc(endpoint: &str, path: &str, message: &[u8]) -> Result<Response<Incoming>> {
    let (mut sender, connection) = http2::handshake(TokioExecutor::new(), connect(endpoint).await?).await?;
    tokio::spawn(connection);
    let frame = [&[0][..], &u32::try_from(message.len())?.to_be_bytes(), message].concat();
    let request = Request::post(format!("{endpoint}{path}"))
        .header(CONTENT_TYPE, "application/grpc")
        .header(TE, "trailers")
        .body(Full::new(Bytes::from(frame)))?;
    successful(sender.send_request(request).await?).await
}

/// Reads a whole response as text.
pub async fn text(response: Response<Incoming>) -> Result<String> {
    let body = response.into_body().collect().await?.to_bytes();
    Ok(String::from_utf8_lossy(&body).into_owned())
}

async fn successful(response: Response<Incoming>) -> Result<Response<Incoming>> {
    let status = response.status();
    ensure!(status.is_success(), "HTTP {status}: {}", text(response).await?);
    Ok(response)
}

fn address(endpoint: &str) -> Result<&str> {
    endpoint.strip_prefix("http://").context("not an http URL")
}

async fn connect(endpoint: &str) -> Result<TokioIo<TcpStream>> {
    let stream = TcpStream::connect(address(endpoint)?).await?;
    stream.set_nodelay(true)?;
    Ok(TokioIo::new(stream))
}
