//! Where clients connect: ports and sockets of several kinds, and the limits of a connection.

use std::net::SocketAddr;

use quorate_proto::etcdserverpb as pb;
use quorate_server::{Address, Port, Serves};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::transport::Endpoint;

use crate::support::{Kv, One, Scratch, Watch, channel, get, http, ok, post, put};

fn port(serves: Serves) -> Port {
    Port {
        address: Address::Tcp(([127, 0, 0, 1], 0).into()),
        tls: false,
        serves,
    }
}

async fn status(at: SocketAddr, path: &str) -> u16 {
    http(at, "GET", path, "").await.0
}

#[tokio::test]
async fn a_port_serves_what_it_is_for() {
    let one = One::start_with(|config| {
        config
            .ports
            .extend([Serves::Metrics, Serves::Http, Serves::Grpc].map(port));
    })
    .await;
    let [all, pages, only_http, only_grpc] = *one.server.addresses() else {
        panic!("four ports");
    };
    for path in ["/metrics", "/health", "/livez", "/readyz"] {
        for (at, expected) in [(all, 200), (pages, 200), (only_http, 200), (only_grpc, 404)] {
            assert_eq!(status(at, path).await, expected, "{path}");
        }
    }
    let read = r#"{"key":"YQ=="}"#;
    for (at, expected) in [(all, 200), (pages, 404), (only_http, 200), (only_grpc, 404)] {
        assert_eq!(post(at, "/v3/kv/range", read).await.0, expected);
    }
    Kv::new(channel(only_grpc).await)
        .put(put("a", "1"))
        .await
        .expect("a put");
    let refused = Kv::new(channel(only_http).await).range(get("a")).await;
    refused.expect_err("no gRPC there");
    let list = post(all, "/v3/cluster/member/list", "{}").await.1;
    for (at, is_listed) in [(all, true), (pages, false), (only_http, false), (only_grpc, true)] {
        let at = format!("127.0.0.1:{}\"", at.port());
        assert_eq!(list.contains(&at), is_listed, "{at} in {list}");
    }
}

#[tokio::test]
async fn clients_connect_to_a_socket_in_the_file_system() {
    let scratch = Scratch::new();
    std::fs::create_dir_all(&scratch.0).expect("a directory");
    let path = scratch.0.join("client.sock");
    let one = One::start_with(|config| {
        let address = Address::Unix(path.clone());
        config.ports.push(Port {
            address,
            ..port(Serves::Everything)
        });
    })
    .await;
    let socket = Endpoint::from_shared(format!("unix://{}", path.display())).expect("an address");
    let channel = socket.connect().await.expect("it listens");
    Kv::new(channel).put(put("a", "1")).await.expect("a put");
    one.server.shutdown().await.expect("it ends in order");
    assert!(!path.exists(), "the file goes with the server");
}

#[tokio::test]
async fn a_client_has_no_more_streams_than_allowed() {
    let one = One::start_with(|config| config.max_concurrent_streams = 2).await;
    let mut streams = Vec::new();
    for _ in 0..2 {
        let (requests, receiver) = tokio::sync::mpsc::channel::<pb::WatchRequest>(1);
        let receiver = tokio_stream::wrappers::ReceiverStream::new(receiver);
        let create = pb::WatchCreateRequest {
            key: "a".into(),
            ..Default::default()
        };
        let union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
        requests
            .send(pb::WatchRequest { request_union: union })
            .await
            .expect("room");
        let mut answers = ok(Watch::new(one.channel.clone()).watch(receiver)).await;
        answers.message().await.expect("an answer").expect("created");
        streams.push((requests, answers));
    }
    // A third call on this connection waits until one of them ends.
    let third = tokio::spawn({
        let mut kv = one.kv();
        async move { kv.range(get("a")).await }
    });
    // Another connection is not held up. It is served in the meantime.
    Kv::new(channel(one.address).await)
        .range(get("a"))
        .await
        .expect("an answer");
    assert!(!third.is_finished());
    streams.pop();
    third.await.expect("no panic").expect("it is served then");
}

/// With any limit, however high, h2 would remember twice as many reset streams.
#[tokio::test]
async fn no_stream_limit_is_advertised_by_default() {
    const MAX_CONCURRENT_STREAMS: [u8; 2] = [0, 3];
    for limit in [None, Some(100)] {
        let one = One::start_with(|config| {
            config.max_concurrent_streams = limit.unwrap_or(config.max_concurrent_streams);
        })
        .await;
        let mut socket = TcpStream::connect(one.address).await.expect("a connection");
        let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
        socket.write_all(preface).await.expect("sent");
        let mut head = [0; 9];
        socket.read_exact(&mut head).await.expect("a frame");
        let mut settings = vec![0; head[2].into()];
        socket.read_exact(&mut settings).await.expect("the settings");
        let advertised = settings
            .chunks(6)
            .find_map(|it| it.strip_prefix(&MAX_CONCURRENT_STREAMS));
        assert_eq!(
            advertised.map(|it| u32::from_be_bytes(it.try_into().unwrap())),
            limit
        );
    }
}

#[tokio::test]
async fn without_the_json_gateway_only_its_paths_are_gone() {
    let one = One::start_with(|config| config.json_gateway = false).await;
    assert_eq!(
        post(one.address, "/v3/kv/range", r#"{"key":"YQ=="}"#).await.0,
        404
    );
    assert_eq!(status(one.address, "/health").await, 200);
}

#[tokio::test]
async fn debug_vars_are_etcds() {
    let one = One::start().await;
    let (code, page) = http(one.address, "GET", "/debug/vars", "").await;
    let page: serde_json::Value = serde_json::from_str(&page).expect("JSON");
    assert_eq!(code, 200);
    assert!(
        page["cmdline"][0].is_string() && page["memstats"]["Sys"].is_u64(),
        "{page}"
    );
    assert_eq!(page["raft.status"]["raftState"], "StateLeader");
}
