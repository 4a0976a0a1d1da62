//! Sends requests of etcd, Consul and the admin API over HTTP/2, and keeps all of the response as text.

use std::fmt;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use prost::{Message, Name};
use quorate_admin::wire::{GRPC_METHOD, GrpcRequest, HTTP_PREFIX};
use serde_json::Value;
use tonic::codegen::{Service, http};
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::lifecycle::routes::{Protocol, Route};
use crate::support::in_time;

const DENIED: [&str; 5] = [
    "permission denied",
    "user name is empty",
    "invalid auth token",
    "revision of auth store is old",
    "authentication failed",
];
const UNAVAILABLE: [&str; 6] = [
    "no leader",
    "has not caught up",
    "timed out",
    "leader changed",
    "too many requests",
    r#""code":14"#,
];

/// A request that can be sent over gRPC or as JSON.
#[derive(Clone)]
pub struct Request {
    api: Api,
    pub path: String,
    pub body: String,
}

#[derive(Clone)]
enum Api {
    Etcd {
        method: &'static str,
        encode: fn(&str) -> Vec<u8>,
    },
    Admin,
    Consul(&'static str),
}

impl fmt::Debug for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.api {
            Api::Etcd { method, .. } | Api::Consul(method) => {
                write!(f, "{method} {} {}", self.path, self.body)
            }
            Api::Admin => write!(f, "admin {} {}", self.path, self.body),
        }
    }
}

impl Request {
    /// `gateway` is empty if the method has no such path.
    pub fn etcd<M: Message + Name + Default>(method: &'static str, gateway: &str, body: Value) -> Request {
        let encode = |json: &str| {
            let message: M = quorate_proto::json::decode(json.as_bytes()).expect("a valid request");
            message.encode_to_vec()
        };
        Request::new(Api::Etcd { method, encode }, gateway, &body)
    }

    pub fn admin(call: &str, body: Value) -> Request {
        Request::new(Api::Admin, call, &body)
    }

    pub fn consul(method: &'static str, path: &str, body: Value) -> Request {
        Request::new(Api::Consul(method), path, &body)
    }

    fn new(api: Api, path: &str, body: &Value) -> Request {
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let path = path.to_owned();
        Request { api, path, body }
    }

    /// Uses gRPC if the request has no other form, or if it has both and `prefers_grpc` is set.
    pub fn encode(&self, prefers_grpc: bool) -> Encoded {
        let (path, json) = (&self.path, self.body.clone().into_bytes());
        let frame = |message: Vec<u8>| [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat();
        let (protocol, method, path, body) = match self.api {
            Api::Etcd { method, encode } if prefers_grpc || path.is_empty() => {
                let package = if method.contains('.') { "" } else { "etcdserverpb." };
                (
                    Protocol::Grpc,
                    "POST",
                    format!("/{package}{method}"),
                    frame(encode(&self.body)),
                )
            }
            Api::Etcd { .. } => (Protocol::Http, "POST", format!("/v3/{path}"), json),
            Api::Admin if prefers_grpc => {
                let (name, json) = (path.clone(), self.body.clone().into());
                let message = GrpcRequest { name, json }.encode_to_vec();
                (Protocol::Grpc, "POST", GRPC_METHOD.to_owned(), frame(message))
            }
            Api::Admin => (Protocol::Http, "POST", format!("{HTTP_PREFIX}{path}"), json),
            Api::Consul(method) => (Protocol::Consul, method, format!("/v1/{path}"), json),
        };
        let is_endless = ["watch", "lease/keepalive", "election/observe"].contains(&&self.path[..]);
        Encoded {
            protocol,
            method,
            path,
            body,
            is_endless,
        }
    }
}

pub struct Encoded {
    pub protocol: Protocol,
    method: &'static str,
    pub path: String,
    body: Vec<u8>,
    /// Only the first message of the response is read.
    is_endless: bool,
}

impl From<&Route> for Encoded {
    fn from(route: &Route) -> Encoded {
        Encoded {
            protocol: route.protocol,
            method: route.method,
            path: route.path.clone(),
            body: route.body.clone(),
            is_endless: route.is_stream,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Outcome {
    Served,
    Denied,
    /// A busy machine can cause this at any time. A write may have happened.
    Unavailable,
    /// Any other error.
    Failed,
}

#[derive(Debug)]
pub struct Response {
    pub outcome: Outcome,
    pub body: String,
    /// The status, the headers, the body and the trailers.
    pub text: String,
}

impl Response {
    /// The last line of a JSON body.
    pub fn json(&self) -> Value {
        let line = self.body.lines().last().unwrap_or_default();
        serde_json::from_str(line).unwrap_or_else(|_| panic!("not JSON: {}", self.text))
    }
}

impl Encoded {
    pub async fn send(&self, channel: &Channel, token: Option<&str>) -> Response {
        let response = in_time(self.try_send(channel.clone(), token)).await;
        response.unwrap_or_else(|| Response {
            outcome: Outcome::Unavailable,
            body: String::new(),
            text: "the connection failed".into(),
        })
    }

    async fn try_send(&self, mut channel: Channel, token: Option<&str>) -> Option<Response> {
        let mut request = http::Request::builder().method(self.method).uri(&self.path);
        let token_header = match self.protocol {
            Protocol::Grpc => {
                request = request.header("content-type", "application/grpc");
                "token"
            }
            Protocol::Consul => "x-consul-token",
            Protocol::Http | Protocol::Monitoring => "authorization",
        };
        if let Some(token) = token {
            request = request.header(token_header, token);
        }
        let body = tonic::body::Body::new(Full::new(Bytes::from(self.body.clone())));
        std::future::poll_fn(|cx| channel.poll_ready(cx)).await.ok()?;
        let response = channel.call(request.body(body).expect("a request")).await.ok()?;

        let (head, mut frames) = response.into_parts();
        let (mut headers, mut content) = (head.headers, Vec::new());
        while let Some(frame) = frames.frame().await {
            match frame.ok()?.into_data() {
                Ok(data) => content.extend(data),
                Err(other) => headers.extend(other.into_trailers().ok()?),
            }
            if self.is_endless && !content.is_empty() {
                break;
            }
        }
        let error = Status::from_header_map(&headers).filter(|status| status.code() != Code::Ok);
        let (status, body) = (
            head.status.as_u16(),
            String::from_utf8_lossy(&content).into_owned(),
        );
        let text = format!(
            "{status} {headers:?} {body} {}",
            error.as_ref().map_or("", Status::message)
        );
        let has_any = |parts: &[&str]| parts.iter().any(|part| text.contains(part));
        let is_error =
            status >= 400 || error.is_some() || body.lines().any(|line| line.starts_with(r#"{"error":"#));
        let is_consul = self.protocol == Protocol::Consul;
        // A watcher is refused in a successful response.
        let outcome = if status == 403 || ((is_error || self.is_endless) && has_any(&DENIED)) {
            Outcome::Denied
        } else if !is_error || (is_consul && status == 404) {
            Outcome::Served
        } else if has_any(&UNAVAILABLE)
            || (is_consul && status >= 500)
            || error.is_some_and(|error| error.code() == Code::Unavailable)
        {
            Outcome::Unavailable
        } else {
            Outcome::Failed
        };
        Some(Response { outcome, body, text })
    }
}
