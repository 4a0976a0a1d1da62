//! How a server's streams end when the server ends. They must end with an error. After an end without one, a
//! client would not continue on another member. etcd's Go client opens its watches again after `Unavailable`,
//! and gives them up after OK or "no leader".

use std::fs;
use std::time::Duration;

use quorate_proto::etcdserverpb as pb;
use quorate_proto::health::HealthCheckRequest;
use quorate_proto::health::health_client::HealthClient;
use quorate_server::Server;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Streaming};

use crate::support::{Maintenance, One, Scratch, channel, next, ok, send_http};

/// A request stream with one request in it. It stays open until its sender is dropped.
fn open_request<T: std::fmt::Debug>(
    first: T,
    requires_leader: bool,
) -> (mpsc::Sender<T>, Request<ReceiverStream<T>>) {
    let (requests_in, requests) = mpsc::channel(1);
    requests_in.try_send(first).expect("there is room for one");
    let mut request = Request::new(ReceiverStream::new(requests));
    if requires_leader {
        let yes = "true".parse().expect("a value");
        request.metadata_mut().insert("hasleader", yes);
    }
    (requests_in, request)
}

/// Reads a stream to its end and returns how it ends.
async fn end_of<T>(mut answers: Streaming<T>) -> Result<(), (Code, String)> {
    let end = async {
        loop {
            match answers.message().await {
                Ok(Some(_)) => {}
                Ok(None) => return Ok(()),
                Err(status) => return Err((status.code(), status.message().to_owned())),
            }
        }
    };
    let end = tokio::time::timeout(Duration::from_secs(60), end);
    end.await.expect("it ends")
}

/// Reads a stream of the gateway and returns its last line.
async fn last_line(mut stream: TcpStream) -> String {
    let mut text = String::new();
    let read = tokio::time::timeout(Duration::from_secs(60), stream.read_to_string(&mut text));
    read.await.expect("it ends").expect("in order");
    let last = text.lines().rfind(|line| line.starts_with('{'));
    last.expect("a line").to_owned()
}

/// Opens every kind of stream, ends the server and checks how they end.
async fn all_streams_end_as_unavailable(end: impl AsyncFnOnce(Server, &Scratch)) {
    let one = One::start().await;
    let watch = || pb::WatchRequest {
        request_union: Some(pb::watch_request::RequestUnion::CreateRequest(
            pb::WatchCreateRequest {
                key: "a".into(),
                ..Default::default()
            },
        )),
    };
    let (mut watches, mut open) = (Vec::new(), Vec::new());
    for requires_leader in [false, true] {
        let (requests_in, request) = open_request(watch(), requires_leader);
        let mut answers = ok(one.watch().watch(request)).await;
        assert!(next(&mut answers).await.created);
        watches.push(answers);
        open.push(requests_in);
    }
    let mut health = HealthClient::new(one.channel.clone());
    let health = health.watch(HealthCheckRequest::default()).await;
    let mut health = health.expect("a stream").into_inner();
    next(&mut health).await;
    let mut lines = send_http(
        one.address,
        "POST",
        "/v3/watch",
        r#"{"create_request":{"key":"YQ=="}}"#,
    )
    .await;
    let mut seen = String::new();
    while !seen.contains("created") {
        let mut some = [0; 1024];
        let read = lines.read(&mut some).await.expect("an answer");
        assert!(read > 0, "it stays open: {seen}");
        seen += std::str::from_utf8(&some[..read]).expect("text");
    }

    let One { server, scratch, .. } = one;
    end(server, &scratch).await;
    let stopped = Err((Code::Unavailable, "etcdserver: server stopped".to_owned()));
    for answers in watches {
        assert_eq!(end_of(answers).await, stopped, "a watch");
    }
    assert_eq!(end_of(health).await, stopped, "health");
    assert_eq!(
        last_line(lines).await,
        r#"{"error":{"code":14,"message":"etcdserver: server stopped"}}"#
    );
}

#[tokio::test]
async fn a_server_that_is_shut_down_ends_its_streams_as_unavailable() {
    all_streams_end_as_unavailable(async |server, _| server.shutdown().await.expect("in order")).await;
}

#[tokio::test]
async fn a_server_that_fails_ends_its_streams_as_unavailable() {
    all_streams_end_as_unavailable(async |mut server, scratch| {
        // This is in the way of the store's next file.
        fs::create_dir(scratch.0.join("data/store.new")).expect("a directory");
        let mut maintenance = Maintenance::new(channel(server.addresses()[0]).await);
        let request = maintenance.defragment(pb::DefragmentRequest {});
        request.await.expect_err("it fails");
        server.ended().await.expect_err("a reason");
    })
    .await;
}
