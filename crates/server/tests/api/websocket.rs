//! The JSON gateway over WebSocket, as web pages use it.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::{SinkExt, StreamExt};
use quorate_proto::{etcdserverpb as pb, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::Role;

use crate::memory;
use crate::support::{One, ok, post, put};

const CREATE: &str = r#"{"create_request":{"key":"YQ=="}}"#;

/// Asks for a WebSocket, and returns the head of the response with the connection.
async fn ask(at: SocketAddr, path: &str, headers: &str) -> (String, TcpStream) {
    let mut stream = TcpStream::connect(at).await.expect("a connection");
    let head = format!(
        "GET {path} HTTP/1.1\r\nhost: {at}\r\nconnection: keep-alive, Upgrade\r\nupgrade: websocket\r\n\
         sec-websocket-version: 13\r\n{headers}\r\n"
    );
    stream.write_all(head.as_bytes()).await.expect("sent");
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.expect("a response"));
    }
    (
        String::from_utf8(head).expect("text").to_ascii_lowercase(),
        stream,
    )
}

async fn open(at: SocketAddr, path: &str) -> WebSocketStream<TcpStream> {
    let (head, stream) = ask(at, path, "sec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n").await;
    assert!(head.starts_with("http/1.1 101 "), "{head}");
    assert!(
        head.contains("sec-websocket-accept: s3pplmbitxaq9kygzzhzrbk+xoo=\r\n"),
        "{head}"
    );
    WebSocketStream::from_raw_socket(stream, Role::Client, None).await
}

/// The next message, which must come.
async fn next(socket: &mut WebSocketStream<TcpStream>) -> Message {
    let next = tokio::time::timeout(Duration::from_secs(60), socket.next());
    next.await.expect("in time").expect("no end").expect("no error")
}

async fn next_text(socket: &mut WebSocketStream<TcpStream>) -> String {
    match next(socket).await {
        Message::Text(text) => text.to_string(),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_watch_stream_takes_requests_while_it_delivers() {
    let one = One::start().await;
    let mut socket = open(one.address, "/v3/watch").await;
    for id in ["", r#""watch_id":"1","#] {
        socket.send(CREATE.into()).await.expect("sent");
        let created = next_text(&mut socket).await;
        assert!(
            created.ends_with(&format!(r#"}},{id}"created":true}}}}"#)),
            "{created}"
        );
    }
    post(one.address, "/v3/kv/put", r#"{"key":"YQ==","value":"Yg=="}"#).await;
    for _ in 0..2 {
        let event = next_text(&mut socket).await;
        assert!(event.contains(r#""value":"Yg==""#), "{event}");
    }
    socket.send(Message::Ping("x".into())).await.expect("sent");
    assert_eq!(next(&mut socket).await, Message::Pong("x".into()));
    socket.close(None).await.expect("sent");
    assert!(matches!(next(&mut socket).await, Message::Close(_)));
    assert!(socket.next().await.is_none(), "the connection ends");
}

#[tokio::test]
async fn watch_responses_of_any_size_are_one_message_of_canonical_json() {
    let one = One::start().await;
    let mut socket = open(one.address, "/v3/watch").await;
    let create = r#"{"create_request":{"key":"YQ==","range_end":"Yg==","prev_kv":true}}"#;
    socket.send(create.into()).await.expect("sent");
    next_text(&mut socket).await;
    let mut events = async || {
        let text = next_text(&mut socket).await;
        let text = &text.as_bytes()[r#"{"result":"#.len()..text.len() - 1];
        let response: pb::WatchResponse = json::decode(text).expect("a response");
        assert!(json::encode(&response) == text);
        response.events
    };
    post(one.address, "/v3/lease/grant", r#"{"ID":7,"TTL":3600}"#).await;
    for (key, length, lease) in [("a", 0, 0), ("a", 50_000, 7), ("a1", 1, 0), ("a", 1_000_000, 7)] {
        let value = "v".repeat(length);
        ok(one.kv().put(pb::PutRequest {
            lease,
            ..put(key, &value)
        }))
        .await;
        let kv = events().await.remove(0).kv.expect("a key");
        assert!(kv.key == key && kv.value == value && kv.lease == lease);
    }
    post(
        one.address,
        "/v3/kv/deleterange",
        r#"{"key":"YQ==","range_end":"Yg=="}"#,
    )
    .await;
    let deleted = events()
        .await
        .into_iter()
        .map(|event| (event.r#type, event.prev_kv.expect("a version").value.len()));
    assert_eq!(Vec::from_iter(deleted), [(1, 1_000_000), (1, 1)]);
}

#[tokio::test]
async fn other_calls_take_the_first_message_and_end() {
    let one = One::start().await;
    let mut socket = open(one.address, "/v3/kv/range").await;
    socket.send(r#"{"key":""}"#.into()).await.expect("sent");
    let said = next_text(&mut socket).await;
    assert_eq!(said, r#"{"code":3,"message":"etcdserver: key is not provided"}"#);
    assert!(matches!(next(&mut socket).await, Message::Close(_)));
}

#[tokio::test]
async fn a_server_that_stops_ends_the_stream_as_unavailable() {
    let one = One::start().await;
    let mut socket = open(one.address, "/v3/watch").await;
    socket.send(CREATE.into()).await.expect("sent");
    next_text(&mut socket).await;
    let One { server, .. } = one;
    let (end, ()) = tokio::join!(server.shutdown(), async {
        let last = next_text(&mut socket).await;
        assert_eq!(
            last,
            r#"{"error":{"code":14,"message":"etcdserver: server stopped"}}"#
        );
        assert!(matches!(next(&mut socket).await, Message::Close(_)));
    });
    end.expect("in order");
}

#[tokio::test]
async fn what_is_no_websocket_is_refused() {
    let one = One::start().await;
    for headers in ["", "sec-websocket-key: short\r\n"] {
        let (head, _) = ask(one.address, "/v3/watch", headers).await;
        assert!(head.starts_with("http/1.1 400 "), "{head}");
    }
    let page = "origin: http://other.example\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
    let (head, _) = ask(one.address, "/v3/watch", page).await;
    assert!(
        head.starts_with("http/1.1 403 "),
        "a page of another origin: {head}"
    );
}

#[tokio::test]
async fn a_streamed_list_is_one_message() {
    let one = memory::start(memory::NEVER).await;
    memory::fill(&one, 15, 200_000).await;
    let all = r#"{"key":"YQ==","range_end":"Yg=="}"#;
    let mut socket = open(one.address, "/v3/kv/range").await;
    socket
        .send(Message::text(format!("{all:>10000}")))
        .await
        .expect("sent");
    assert!(next(&mut socket).await == Message::text(post(one.address, "/v3/kv/range", all).await.1));
}
