//! Requests that violate HTTP or gRPC. A proxy may read them differently, so they have no effect.

use bytes::Bytes;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use quorate_proto::etcdserverpb as pb;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::{Code, Status};

use crate::memory::framed;
use crate::support::{One, channel, get, http, in_time, ok};

/// Makes a call whose request has these frames, and returns its status.
async fn call(one: &One, path: &str, frames: Vec<Frame<Bytes>>) -> Code {
    let frames = frames.into_iter().map(Ok::<_, Status>);
    let body = Body::new(StreamBody::new(tokio_stream::iter(frames)));
    let request = http::Request::post(path).header("content-type", "application/grpc");
    let mut channel = channel(one.address).await;
    std::future::poll_fn(|cx| channel.poll_ready(cx)).await.unwrap();
    let response = in_time(channel.call(request.body(body).unwrap())).await;
    let (head, body) = response.unwrap().into_parts();
    let body = in_time(body.collect()).await.unwrap();
    let status = Status::from_header_map(body.trailers().unwrap_or(&head.headers));
    status.expect("a status").code()
}

#[tokio::test]
async fn a_call_that_takes_one_message_refuses_two() {
    let one = One::start().await;
    let grants = [1, 2].map(|id| Frame::data(framed(&pb::LeaseGrantRequest { ttl: 3600, id })));
    let status = call(&one, "/etcdserverpb.Lease/LeaseGrant", grants.into()).await;
    assert_eq!(status, Code::Internal);
    let (_, leases) = http(one.address, "POST", "/v3/lease/leases", "{}").await;
    assert!(!leases.contains("\"leases\""), "{leases}");
}

#[tokio::test]
async fn a_token_in_the_trailers_identifies_nobody() {
    let one = One::start_with(|config| config.member.auth.bcrypt_cost = 4).await;
    crate::auth::set_up(&one.channel).await;
    let token = crate::auth::token(&one.channel, "root").await;
    let lease = pb::LeaseTimeToLiveRequest { id: 1, keys: true };
    for (path, message) in [
        ("/etcdserverpb.Auth/UserList", framed(&())),
        ("/etcdserverpb.Maintenance/Snapshot", framed(&())),
        ("/etcdserverpb.Lease/LeaseTimeToLive", framed(&lease)),
    ] {
        let mut trailers = http::HeaderMap::new();
        trailers.insert("token", token.parse().unwrap());
        let frames = vec![Frame::data(message), Frame::trailers(trailers)];
        assert_eq!(call(&one, path, frames).await, Code::InvalidArgument, "{path}");
    }
}

/// Sends a chunked request whose trailer has a bare line feed, and then a second request. Returns everything that
/// arrives until the server closes the connection.
pub async fn send_with_bad_trailer(mut stream: TcpStream, head: &str, body: &[u8]) -> String {
    let length = body.len();
    let head = format!("{head}\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n{length:x}\r\n");
    let end = b"\r\n0\r\na: 1\n\r\n\r\nGET /version HTTP/1.1\r\nhost: a\r\n\r\n";
    let sent = [head.as_bytes(), body, end].concat();
    stream.write_all(&sent).await.unwrap();
    let mut received = Vec::new();
    in_time(stream.read_to_end(&mut received)).await.unwrap();
    String::from_utf8_lossy(&received).into_owned()
}

#[tokio::test]
async fn a_bare_line_feed_in_a_trailer_fails_the_request_and_ends_the_connection() {
    let one = One::start().await;
    let put = pb::PutRequest {
        key: "a".into(),
        ..Default::default()
    };
    let grpc = "POST /etcdserverpb.KV/Put HTTP/1.1\r\ncontent-type: application/grpc";
    for (head, body) in [
        ("POST /v3/kv/put HTTP/1.1", &br#"{"key":"YQ=="}"#[..]),
        (grpc, &framed(&put)),
    ] {
        let stream = TcpStream::connect(one.address).await.unwrap();
        let received = send_with_bad_trailer(stream, head, body).await;
        assert!(!received.contains("etcdcluster"), "{received}");
        assert_eq!(ok(one.kv().range(get("a"))).await.count, 0, "{head}");
    }
}
