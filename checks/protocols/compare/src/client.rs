//! Sends requests to one server by gRPC and by HTTP. Messages pass as bytes, so that one function serves all
//! methods.

use std::time::Duration;

use anyhow::{Context, Result};
use bytes::{Buf, BufMut, Bytes};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::SendRequest;
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};

use crate::schema;

/// How long an answer may take.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// The largest answer that is taken.
const MAX_ANSWER: usize = 64 << 20;

/// What a server says to one request.
#[derive(Debug, Clone, PartialEq)]
pub struct Answer {
    /// The gRPC status code by name, or the HTTP status.
    pub code: String,
    /// The status message.
    pub text: String,
    /// The messages before the status: one for a unary call that succeeds.
    pub messages: Vec<Value>,
}

impl Answer {
    /// The answer to a step that asks nothing.
    pub fn nothing() -> Self {
        Answer::status(Vec::new(), &Status::ok(""))
    }

    pub fn is_ok(&self) -> bool {
        self.code == "Ok" || self.code == "200"
    }

    fn status(messages: Vec<Value>, status: &Status) -> Self {
        Answer {
            code: format!("{:?}", status.code()),
            text: status.message().to_owned(),
            messages,
        }
    }

    fn silence(messages: Vec<Value>) -> Self {
        Answer::status(
            messages,
            &Status::new(Code::DeadlineExceeded, "(no answer in time)"),
        )
    }
}

/// A token, and the header that carries it.
#[derive(Debug, Clone)]
pub struct Credential {
    pub header: &'static str,
    pub value: String,
}

pub struct Client {
    channel: Channel,
    pub address: String,
    http: Option<SendRequest<Full<Bytes>>>,
}

impl Client {
    pub fn new(channel: Channel, address: String) -> Self {
        Client {
            channel,
            address,
            http: None,
        }
    }

    /// Another client of the same server.
    pub fn another(&self) -> Client {
        Client::new(self.channel.clone(), self.address.clone())
    }

    pub async fn unary(&self, method: &str, request: &Value, who: Option<&Credential>) -> Result<Answer> {
        self.send(method, schema::encode(method, request)?, who).await
    }

    /// Sends any bytes as the message of a unary call.
    pub async fn send(&self, method: &str, request: Bytes, who: Option<&Credential>) -> Result<Answer> {
        let request = with_credential(request, who);
        let mut grpc = self.grpc();
        let call = async {
            ready(&mut grpc).await?;
            grpc.unary(request, path(method), Raw).await
        };
        Ok(match tokio::time::timeout(PATIENCE, call).await {
            Ok(Ok(answer)) => {
                let messages = vec![schema::decode(method, answer.into_inner())?];
                Answer::status(messages, &Status::ok(""))
            }
            Ok(Err(status)) => Answer::status(Vec::new(), &status),
            Err(_) => Answer::silence(Vec::new()),
        })
    }

    /// Sends all requests, and collects what the server says until it ends the stream or has sent `enough`
    /// messages.
    pub async fn collect(
        &self,
        method: &str,
        requests: &[Value],
        enough: Option<usize>,
        who: Option<&Credential>,
    ) -> Result<Answer> {
        let encoded: Result<Vec<Bytes>> = requests.iter().map(|r| schema::encode(method, r)).collect();
        let mut messages = Vec::new();
        let call = async {
            let mut grpc = self.grpc();
            ready(&mut grpc).await?;
            let request = with_credential(tokio_stream::iter(encoded?), who);
            let mut stream = grpc.streaming(request, path(method), Raw).await?.into_inner();
            while enough.is_none_or(|enough| messages.len() < enough)
                && let Some(message) = stream.message().await?
            {
                messages.push(schema::decode(method, message)?);
            }
            anyhow::Ok(())
        };
        Ok(match tokio::time::timeout(PATIENCE, call).await {
            Ok(Ok(())) => Answer::status(messages, &Status::ok("")),
            Ok(Err(error)) => Answer::status(messages, &error.downcast()?),
            Err(_) => Answer::silence(messages),
        })
    }

    /// Opens a watch stream. The future borrows nothing, so the caller can send the first request meanwhile:
    /// etcd answers only after that.
    pub fn watch(
        &self,
        requests: mpsc::Receiver<Bytes>,
        who: Option<Credential>,
    ) -> impl Future<Output = Result<Streaming<Bytes>, Status>> + Send + 'static {
        let mut grpc = self.grpc();
        async move {
            ready(&mut grpc).await?;
            let request = with_credential(ReceiverStream::new(requests), who.as_ref());
            Ok(grpc
                .streaming(request, path("Watch/Watch"), Raw)
                .await?
                .into_inner())
        }
    }

    fn grpc(&self) -> tonic::client::Grpc<Channel> {
        tonic::client::Grpc::new(self.channel.clone()).max_decoding_message_size(MAX_ANSWER)
    }

    /// A POST to the JSON gateway.
    pub async fn post(&mut self, path: &str, body: &str, who: Option<&Credential>) -> Result<Answer> {
        let mut request = hyper::Request::post(path).header("host", &self.address);
        if let Some(who) = who {
            request = request.header("authorization", &who.value);
        }
        self.http(request.body(Full::new(Bytes::from(body.to_owned())))?)
            .await
    }

    /// Whether the server knows its cluster's version. Before that, etcd refuses some requests.
    pub async fn version_is_known(&mut self) -> bool {
        let request = hyper::Request::get("/version").header("host", &self.address);
        let Ok(request) = request.body(Full::default()) else {
            return false;
        };
        let version = self
            .http(request)
            .await
            .ok()
            .and_then(|answer| answer.messages.into_iter().next());
        version.is_some_and(|version| {
            version["etcdcluster"]
                .as_str()
                .is_some_and(|v| v.starts_with(|c: char| c.is_ascii_digit()))
        })
    }

    /// The page `/metrics`.
    pub async fn metrics(&mut self) -> Result<String> {
        let request = hyper::Request::get("/metrics").header("host", &self.address);
        let answer = self.http(request.body(Full::default())?).await?;
        let page = answer.messages.first().and_then(Value::as_str);
        Ok(page.context("/metrics has no text")?.to_owned())
    }

    async fn http(&mut self, request: hyper::Request<Full<Bytes>>) -> Result<Answer> {
        let usable = match &mut self.http {
            Some(open) => open.ready().await.is_ok(),
            None => false,
        };
        if !usable {
            let socket = tokio::net::TcpStream::connect(&self.address).await?;
            let (sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(socket)).await?;
            tokio::spawn(connection);
            self.http = Some(sender);
        }
        let sender = self.http.as_mut().context("a connection was just made")?;
        let exchange = async {
            let answer = sender.send_request(request).await?;
            let code = answer.status().as_u16().to_string();
            let body = answer.into_body().collect().await?.to_bytes();
            // What is no JSON is compared as text.
            let message = json_of(&body).unwrap_or_else(|| json!(String::from_utf8_lossy(&body)));
            let text = message["message"].as_str().unwrap_or_default().to_owned();
            anyhow::Ok(Answer {
                code,
                text,
                messages: vec![message],
            })
        };
        match tokio::time::timeout(PATIENCE, exchange).await {
            Ok(answer) => answer,
            Err(_) => {
                self.http = None;
                Ok(Answer::silence(Vec::new()))
            }
        }
    }
}

/// Parses the whole text as one JSON value.
fn json_of(text: &[u8]) -> Option<Value> {
    let mut reader = serde_json::Deserializer::from_slice(text);
    // Transactions may be nested 128 deep, and so are their answers.
    reader.disable_recursion_limit();
    let value = Value::deserialize(&mut reader).ok()?;
    reader.end().ok().map(|()| value)
}

async fn ready(grpc: &mut tonic::client::Grpc<Channel>) -> Result<(), Status> {
    grpc.ready()
        .await
        .map_err(|e| Status::unknown(format!("(no connection: {e})")))
}

fn path(method: &str) -> PathAndQuery {
    let (service, method) = method.split_once('/').expect("a method is SERVICE/METHOD");
    let path = format!("/{}/{method}", schema::full_name(service));
    PathAndQuery::try_from(path).expect("the names of methods are paths")
}

fn with_credential<T>(message: T, who: Option<&Credential>) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(who) = who
        && let Ok(value) = who.value.parse()
    {
        request.metadata_mut().insert(who.header, value);
    }
    request
}

/// Passes messages as they are.
struct Raw;

impl Codec for Raw {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Raw;
    type Decoder = Raw;

    fn encoder(&mut self) -> Raw {
        Raw
    }

    fn decoder(&mut self) -> Raw {
        Raw
    }
}

impl Encoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        to.put(item);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }
}
