//! Calls any route over HTTP/2, and classifies its response.

use std::fmt;
use std::net::SocketAddr;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use quorate_server::Server;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::codegen::Service;
use tonic::codegen::http::Request;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::routes::{Protocol, Route};
use crate::support::{channel, in_time};

const DENIED: [&str; 3] = ["permission denied", "Permission denied", "user name is empty"];
const UNAVAILABLE: [&str; 8] = [
    "no leader",
    "there is no connection available",
    "No cluster leader",
    "has not caught up",
    "timed out",
    "leader changed",
    "RAFT NO LEADER",
    "REPAIRING",
];

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Answer {
    Served,
    Denied,
    Unavailable,
    /// The origin check has refused it.
    ForeignPage,
    NoSuchRoute,
    /// Any other error.
    Failed,
}

#[derive(Clone, Copy)]
pub enum User<'a> {
    Anonymous,
    /// With her token.
    Ann(&'a str),
}

impl fmt::Display for User<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if let User::Anonymous = self {
            "nobody"
        } else {
            "ann"
        })
    }
}

#[derive(Clone, Copy, Debug)]
pub enum PortKind {
    Everything,
    Grpc,
    Http,
    Metrics,
    Consul,
}

pub struct Port {
    pub kind: PortKind,
    address: SocketAddr,
    channel: Channel,
}

/// The HTTP ports of a member of the [`Pair`](super::Pair).
pub async fn ports(server: &Server) -> Vec<Port> {
    use PortKind::*;
    let addresses = server.addresses().iter().chain(server.consul_addresses());
    let mut ports = Vec::new();
    for (kind, &address) in [Everything, Grpc, Http, Metrics, Consul]
        .into_iter()
        .zip(addresses)
    {
        let channel = channel(address).await;
        ports.push(Port {
            kind,
            address,
            channel,
        });
    }
    ports
}

impl Port {
    pub fn serves(&self, route: &Route) -> bool {
        use PortKind::*;
        match route.protocol {
            Protocol::Grpc => matches!(self.kind, Everything | Grpc),
            // The Consul port has a page of its own there.
            Protocol::Http if route.path == "/" => matches!(self.kind, Everything | Http | Consul),
            Protocol::Http => matches!(self.kind, Everything | Http),
            Protocol::Monitoring => matches!(self.kind, Everything | Http | Metrics),
            Protocol::Consul => matches!(self.kind, Consul),
        }
    }

    /// Returns the answer with the text of the response. Of a stream, only the first message is read.
    pub async fn call(&self, route: &Route, user: User<'_>) -> (Answer, String) {
        self.call_with(route, user, &[]).await
    }

    /// Like [`Port::call`]. The headers replace the usual ones.
    pub async fn call_with(
        &self,
        route: &Route,
        user: User<'_>,
        headers: &[(&'static str, &str)],
    ) -> (Answer, String) {
        let uri = format!("http://{}{}", self.address, route.path);
        let mut request = Request::builder().method(route.method).uri(uri);
        if route.protocol == Protocol::Grpc {
            request = request.header("content-type", "application/grpc");
        }
        if route.path == "/" {
            request = request.header("accept", "text/html");
        }
        if let User::Ann(token) = user {
            request = request.header("authorization", token);
            request = request.header("x-consul-token", "ann:ann's password");
        }
        let body = tonic::body::Body::new(Full::new(Bytes::from(route.body.clone())));
        let mut request = request.body(body).expect("a request");
        for (name, value) in headers {
            request
                .headers_mut()
                .insert(*name, value.parse().expect("a header"));
        }
        in_time(async {
            let mut channel = self.channel.clone();
            std::future::poll_fn(|cx| channel.poll_ready(cx))
                .await
                .expect("a connection");
            let (head, mut body) = channel.call(request).await.expect("a response").into_parts();
            let (mut status, mut content) = (Status::from_header_map(&head.headers), Vec::new());
            while let Some(frame) = body.frame().await {
                match frame.expect("a complete response").into_data() {
                    Ok(data) => content.extend(data),
                    Err(other) => status = other.trailers_ref().and_then(Status::from_header_map),
                }
                if route.is_stream && !content.is_empty() {
                    break;
                }
            }
            let error = status.filter(|status| status.code() != Code::Ok);
            let mut text = String::from_utf8_lossy(&content).into_owned();
            text += error.as_ref().map_or("", Status::message);
            let is_error = head.status.as_u16() >= 400 || error.is_some() || text.contains(r#"{"error":"#);
            let has_any = |parts: &[&str]| parts.iter().any(|part| text.contains(part));
            let answer = if head.status == 404 && (text.is_empty() || text == "404 page not found\n") {
                Answer::NoSuchRoute
            } else if head.status == 403 && has_any(&["--cors", "--host-whitelist"]) {
                Answer::ForeignPage
            } else if route.refusal.is_some_and(|refusal| text.as_bytes() == refusal) {
                Answer::Unavailable
            } else if route
                .expected_error
                .is_some_and(|expected| text.contains(expected))
            {
                Answer::Served
            } else if (is_error || route.is_stream) && has_any(&DENIED) {
                Answer::Denied
            } else if !is_error {
                Answer::Served
            } else if has_any(&UNAVAILABLE) {
                Answer::Unavailable
            } else {
                Answer::Failed
            };
            (answer, text)
        })
        .await
    }
}

pub async fn four_letter_word(address: SocketAddr, word: &str) -> String {
    let (mut stream, mut text) = (crate::zookeeper::client::dial(address).await, String::new());
    stream.write_all(word.as_bytes()).await.expect("sent");
    in_time(stream.read_to_string(&mut text))
        .await
        .expect("a response");
    text
}
