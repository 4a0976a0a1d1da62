//! Requests that violate their protocol, but that earlier releases served.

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
use crate::support::{One, channel, http, in_time};

/// Sends a request in pieces of this size, and returns the call's status.
async fn call(one: &One, path: &str, bytes: &[u8], size: usize) -> Code {
    let pieces = bytes.chunks(size).map(Bytes::copy_from_slice);
    let (head, body) = send(one, path, pieces.map(Frame::data).collect())
        .await
        .into_parts();
    let body = in_time(body.collect()).await.unwrap();
    let status = Status::from_header_map(body.trailers().unwrap_or(&head.headers));
    status.expect("a status").code()
}

async fn send(one: &One, path: &str, frames: Vec<Frame<Bytes>>) -> http::Response<Body> {
    let frames = frames.into_iter().map(Ok::<_, Status>);
    let body = Body::new(StreamBody::new(tokio_stream::iter(frames)));
    let request = http::Request::post(path).header("content-type", "application/grpc");
    let mut channel = channel(one.address).await;
    std::future::poll_fn(|cx| channel.poll_ready(cx)).await.unwrap();
    in_time(channel.call(request.body(body).unwrap())).await.unwrap()
}

#[tokio::test]
async fn a_call_that_takes_one_message_ignores_the_next() {
    const GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
    let one = One::start().await;
    let grant = |id| framed(&pb::LeaseGrantRequest { ttl: 3600, id });
    for (id, size) in [(1, 1), (2, 7), (3, 100)] {
        let two = [grant(id), grant(9)].concat();
        assert_eq!(call(&one, GRANT, &two, size).await, Code::Ok, "{size}");
    }
    assert_eq!(call(&one, GRANT, &grant(4)[..6], 100).await, Code::Internal);
    let (_, leases) = http(one.address, "POST", "/v3/lease/leases", "{}").await;
    let leases: serde_json::Value = serde_json::from_str(&leases).unwrap();
    let leases = leases["leases"].as_array().unwrap().iter();
    let mut ids: Vec<_> = leases.map(|lease| lease["ID"].as_str().unwrap()).collect();
    ids.sort_unstable();
    assert_eq!(ids, ["1", "2", "3"]);

    let empty = framed(&pb::SnapshotRequest::default()).repeat(2);
    let snapshot = call(&one, "/etcdserverpb.Maintenance/Snapshot", &empty, 100);
    assert_eq!(snapshot.await, Code::Ok);
}

#[tokio::test]
async fn a_call_that_takes_one_message_may_have_its_token_in_the_trailers() {
    let one = One::start().await;
    let mut answer = String::new();
    for (path, body) in [
        ("lease/grant", r#"{"ID":1,"TTL":3600}"#),
        ("auth/user/add", r#"{"name":"root","password":"p"}"#),
        ("auth/user/grant", r#"{"user":"root","role":"root"}"#),
        ("auth/enable", "{}"),
        ("auth/authenticate", r#"{"name":"root","password":"p"}"#),
    ] {
        let status;
        (status, answer) = http(one.address, "POST", &format!("/v3/{path}"), body).await;
        assert_eq!(status, 200, "{path}: {answer}");
    }
    let answer: serde_json::Value = serde_json::from_str(&answer).unwrap();
    let token = answer["token"].as_str().unwrap();
    let lease = pb::LeaseTimeToLiveRequest { id: 1, keys: true };
    for (path, message) in [
        ("/etcdserverpb.Auth/UserList", framed(&())),
        ("/etcdserverpb.Maintenance/Snapshot", framed(&())),
        ("/etcdserverpb.Lease/LeaseTimeToLive", framed(&lease)),
    ] {
        for (sent, is_served) in [(token, true), ("wrong", false)] {
            let mut trailers = http::HeaderMap::new();
            trailers.insert("token", sent.parse().unwrap());
            let frames = vec![Frame::data(message.clone()), Frame::trailers(trailers)];
            let mut response = send(&one, path, frames).await;
            let first = in_time(response.body_mut().frame()).await.map(Result::unwrap);
            let has_message =
                first.is_some_and(|frame| frame.data_ref().is_some_and(|data| !data.is_empty()));
            assert_eq!(has_message, is_served, "{path}: {response:?}");
        }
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

/// A proxy may disagree about where such a request ends, so nothing after it may be served.
#[tokio::test]
async fn a_request_with_a_bare_line_feed_in_its_trailer_is_the_last_of_its_connection() {
    let one = One::start().await;
    let put = pb::PutRequest {
        key: "b".into(),
        ..Default::default()
    };
    let grpc = "POST /etcdserverpb.KV/Put HTTP/1.1\r\ncontent-type: application/grpc";
    for (head, body, key) in [
        ("POST /v3/kv/put HTTP/1.1", &br#"{"key":"YQ=="}"#[..], "YQ=="),
        (grpc, &framed(&put), "Yg=="),
    ] {
        let stream = TcpStream::connect(one.address).await.unwrap();
        let received = send_with_bad_trailer(stream, head, body).await;
        assert!(received.starts_with("HTTP/1.1 200"), "{received}");
        assert_eq!(received.matches("HTTP/1.1 ").count(), 1, "{received}");
        assert!(received.contains("\r\nconnection: close\r\n"), "{received}");
        let range = format!(r#"{{"key":"{key}"}}"#);
        let (_, found) = http(one.address, "POST", "/v3/kv/range", &range).await;
        assert!(found.contains(key), "{found}");
    }
}

#[tokio::test]
async fn a_watch_with_a_bare_line_feed_in_its_trailer_ends_when_its_client_leaves() {
    let one = One::start().await;
    let mut stream = TcpStream::connect(one.address).await.unwrap();
    let head = "POST /v3/watch HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked";
    let body = r#"{"create_request":{"key":"YQ=="}}"#;
    let request = format!("{head}\r\n\r\n{:x}\r\n{body}\r\n0\r\na: 1\n\r\n\r\n", body.len());
    stream.write_all(request.as_bytes()).await.unwrap();
    read_until(&mut stream, b"created").await;
    http(one.address, "POST", "/v3/kv/put", r#"{"key":"YQ=="}"#).await;
    read_until(&mut stream, b"events").await;
    stream.shutdown().await.unwrap();
    in_time(stream.read_to_end(&mut Vec::new())).await.unwrap();
}

#[tokio::test]
async fn a_websocket_gets_its_frames_unchanged_and_nothing_of_a_bad_trailer() {
    let one = One::start().await;
    let head = "GET /v3/watch HTTP/1.1\r\nhost: a\r\nconnection: upgrade\r\nupgrade: websocket\r\n\
                sec-websocket-version: 13\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
    for rest in ["\r\n", "transfer-encoding: chunked\r\n\r\n0\r\na: 1\n\r\n\r\n"] {
        let mut stream = TcpStream::connect(one.address).await.unwrap();
        stream.write_all([head, rest].concat().as_bytes()).await.unwrap();
        read_until(&mut stream, b"HTTP/1.1 101").await;
        // A ping whose mask is zero, and whose payload resembles a request with a bad trailer.
        let payload = b"a\ntransfer-encoding:\n\n0\n\nend";
        let ping = [&[0x89, 0x80 | payload.len() as u8, 0, 0, 0, 0], &payload[..]].concat();
        stream.write_all(&ping).await.unwrap();
        read_until(&mut stream, payload).await;
    }
}

async fn read_until(stream: &mut TcpStream, end: &[u8]) {
    let mut received = Vec::new();
    while !received.ends_with(end) {
        received.push(in_time(stream.read_u8()).await.expect("more of the response"));
    }
}
