//! A minimal Consul client with one connection for each request. It never retries.

use std::net::SocketAddr;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{HeaderMap, Request};
use hyper_util::rt::TokioIo;
use quorate_server::Server;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;

use crate::support::in_time;

/// The largest value.
pub const MAX_VALUE: usize = 512 << 10;

#[derive(Clone)]
pub struct Client {
    pub address: SocketAddr,
    headers: HeaderMap,
}

#[derive(Debug)]
pub struct Reply {
    pub status: u16,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl Client {
    pub fn of(server: &Server) -> Client {
        Client {
            address: server.consul_addresses()[0],
            headers: HeaderMap::new(),
        }
        .with("host", "127.0.0.1")
    }

    /// A client that also sends this header.
    pub fn with(&self, name: &'static str, value: &str) -> Client {
        let mut client = self.clone();
        client
            .headers
            .insert(name, value.parse().expect("a header value"));
        client
    }

    /// Sends a request. A path without a leading slash is below `/v1/`.
    pub async fn call(&self, method: &str, path: &str, body: impl AsRef<[u8]>) -> Reply {
        let stream = TcpStream::connect(self.address).await.expect("a connection");
        self.call_on(stream, method, path, body).await
    }

    /// The same on a given connection. Dropping the future closes it.
    pub async fn call_on(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin,
        method: &str,
        path: &str,
        body: impl AsRef<[u8]>,
    ) -> Reply {
        let base = if path.starts_with('/') { "" } else { "/v1/" };
        let request = Request::builder().method(method).uri(format!("{base}{path}"));
        let mut request = request
            .body(Full::new(Bytes::copy_from_slice(body.as_ref())))
            .expect("a request");
        *request.headers_mut() = self.headers.clone();
        let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream));
        let (mut sender, connection) = handshake.await.expect("no I/O yet");
        let exchange = async move {
            let (head, body) = sender
                .send_request(request)
                .await
                .expect("a response")
                .into_parts();
            Reply {
                status: head.status.as_u16(),
                headers: head.headers,
                body: body.collect().await.expect("a whole body").to_bytes(),
            }
        };
        in_time(async { tokio::join!(exchange, connection).0 }).await
    }

    pub async fn get(&self, path: &str) -> Reply {
        self.call("GET", path, "").await
    }

    /// A `PUT` that answers with a boolean.
    pub async fn put(&self, path: &str, body: impl AsRef<[u8]>) -> bool {
        self.call("PUT", path, body)
            .await
            .json()
            .as_bool()
            .expect("a boolean")
    }

    pub async fn delete(&self, path: &str) -> bool {
        self.call("DELETE", path, "")
            .await
            .json()
            .as_bool()
            .expect("a boolean")
    }

    /// A call under `agent/` that must succeed.
    pub async fn agent(&self, path: &str, body: Value) {
        let reply = self.call("PUT", &format!("agent/{path}"), body.to_string()).await;
        assert_eq!(reply.status, 200, "{path}: {}", reply.text());
    }

    pub async fn register(&self, service: Value) {
        self.agent("service/register", service).await;
    }

    /// The nodes of the instances that a health query returns.
    pub async fn nodes(&self, query: &str) -> Vec<Value> {
        let found = self.get(&format!("health/service/{query}")).await.json();
        found
            .as_array()
            .expect("a list")
            .iter()
            .map(|entry| entry["Node"]["Node"].clone())
            .collect()
    }

    /// The entry of a key that must exist.
    pub async fn entry(&self, key: &str) -> Value {
        self.get(&format!("kv/{key}")).await.json()[0].take()
    }

    /// Creates a session and returns its ID.
    pub async fn session(&self, fields: Value) -> String {
        let created = self
            .call("PUT", "session/create", fields.to_string())
            .await
            .json();
        created["ID"].as_str().expect("an ID").to_owned()
    }

    pub async fn acquire(&self, key: &str, session: &str) -> bool {
        self.put(&format!("kv/{key}?acquire={session}"), "held").await
    }

    pub async fn destroy(&self, session: &str) {
        assert!(self.put(&format!("session/destroy/{session}"), "").await);
    }

    /// A transaction of these KV operations.
    pub async fn txn(&self, operations: impl IntoIterator<Item = Value>) -> Reply {
        let operations: Value = operations.into_iter().map(|op| json!({ "KV": op })).collect();
        self.call("PUT", "txn", operations.to_string()).await
    }

    /// Begins a blocking query that would wait for longer than any test.
    pub fn block_at(&self, path: &str, index: u64) -> JoinHandle<Reply> {
        let joint = if path.contains('?') { '&' } else { '?' };
        let (client, path) = (self.clone(), format!("{path}{joint}index={index}&wait=10m"));
        tokio::spawn(async move { client.get(&path).await })
    }

    /// The same from the result's current index, which it also returns.
    pub async fn block(&self, path: &str) -> (JoinHandle<Reply>, u64) {
        let index = self.get(path).await.index();
        (self.block_at(path, index), index)
    }
}

impl Reply {
    /// The body of a successful response.
    #[track_caller]
    pub fn json(&self) -> Value {
        self.json_of(200)
    }

    #[track_caller]
    pub fn json_of(&self, status: u16) -> Value {
        assert_eq!(self.status, status, "{}", self.text());
        serde_json::from_slice(&self.body).expect("JSON")
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(|value| value.to_str().expect("ASCII"))
    }

    #[track_caller]
    pub fn index(&self) -> u64 {
        let index = self.header("x-consul-index");
        index
            .unwrap_or_else(|| panic!("no index in {self:?}"))
            .parse()
            .expect("a number")
    }

    /// The keys of a list of entries.
    #[track_caller]
    pub fn keys(&self) -> Vec<String> {
        let key = |entry: &Value| entry["Key"].as_str().expect("a key").to_owned();
        self.json().as_array().expect("a list").iter().map(key).collect()
    }

    #[track_caller]
    pub fn assert_refused(&self, status: u16, part: &str) {
        let text = self.text();
        assert!(
            self.status == status && text.contains(part),
            "expected {status} {part:?}: {} {text}",
            self.status
        );
    }
}

pub fn base64(value: impl AsRef<[u8]>) -> String {
    BASE64_STANDARD.encode(value)
}

/// An operation of a transaction that needs only a key.
pub fn op(verb: &str, key: &str) -> Value {
    json!({ "Verb": verb, "Key": key })
}

pub fn set(key: &str, value: impl AsRef<[u8]>) -> Value {
    json!({ "Verb": "set", "Key": key, "Value": base64(value) })
}
