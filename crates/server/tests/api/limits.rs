//! Bad input and many clients. Nothing that one connection does may harm another.

use quorate_base::NodeId;
use quorate_proto::etcdserverpb as pb;
use quorate_server::Port;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::Code;

use crate::support::{
    One, Scratch, channel, configure, free_ports, get, members, next, ok, post, put, refused, status_when,
};

#[tokio::test]
async fn garbage_closes_its_own_connection_and_nothing_else() {
    let one = One::start().await;
    one.kv().put(put("a", "1")).await.expect("a put");
    for garbage in [
        &b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03"[..],
        b"\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00",
        b"HELO mail.example\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: x\r\n",
        b"POST /v3/kv/put HTTP/1.1\r\nContent-Length: 99999999\r\n\r\n{",
        b"",
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff",
    ] {
        let mut stream = TcpStream::connect(one.address).await.expect("a connection");
        stream.write_all(garbage).await.expect("sent");
        stream.shutdown().await.expect("no more");
        let mut answer = Vec::new();
        // The server responds or resets. Either way it closes the connection.
        let closed = tokio::time::timeout(std::time::Duration::from_secs(120), stream.read_to_end(&mut answer));
        let _ = closed.await.unwrap_or_else(|_| panic!("{garbage:?} is still connected"));
    }
    let read = ok(one.kv().range(get("a"))).await;
    assert_eq!(read.kvs[0].value, "1");
    assert_eq!(
        post(one.address, "/v3/kv/range", r#"{"key":"YQ=="}"#).await.0,
        200,
        "and so does a new one"
    );
}

#[tokio::test]
async fn too_large_requests_are_refused_with_etcds_two_errors() {
    let one = One::start().await;
    let mut kv = one.kv();
    let too_large = (
        Code::InvalidArgument,
        "etcdserver: request is too large".to_owned(),
    );
    let value = |len: usize| "x".repeat(len);
    assert_eq!(
        refused(kv.put(put("a", &value(1_572_864))).await),
        too_large,
        "a little over, with its key"
    );
    let (code, said) = refused(kv.put(put("a", &value(3 << 20))).await);
    assert_eq!(code, Code::ResourceExhausted, "far over: {said}");
    kv.put(put("a", &value(1_500_000))).await.expect("just below");
    let read = ok(kv.max_decoding_message_size(8 << 20).range(get("a"))).await;
    assert_eq!(read.kvs[0].value.len(), 1_500_000);
    let huge = format!(r#"{{"key":"YQ==","value":"{}"}}"#, value(4 << 20));
    assert_eq!(
        post(one.address, "/v3/kv/put", &huge).await.0,
        429,
        "over HTTP, too"
    );
}

#[tokio::test]
async fn unknown_methods_return_unimplemented() {
    let one = One::start().await;
    let mut raw = tonic::client::Grpc::new(one.channel.clone());
    raw.ready().await.expect("a connection");
    let path = tonic::codegen::http::uri::PathAndQuery::from_static("/etcdserverpb.KV/Nothing");
    let codec = tonic_prost::ProstCodec::<pb::RangeRequest, pb::RangeResponse>::default();
    let answer = raw.unary(tonic::Request::new(get("a")), path, codec).await;
    assert_eq!(refused(answer).0, Code::Unimplemented);
}

#[tokio::test]
async fn the_health_service_knows_only_the_whole_server() {
    use quorate_proto::health as hp;
    let one = One::start().await;
    let mut health = hp::health_client::HealthClient::new(one.channel.clone());
    let whole = hp::HealthCheckRequest {
        service: String::new(),
    };
    let answer = ok(health.check(whole)).await;
    assert_eq!(
        answer.status,
        hp::health_check_response::ServingStatus::Serving as i32
    );
    let all = ok(health.list(hp::HealthListRequest {})).await.statuses;
    assert_eq!(all, [(String::new(), answer)].into());
    let other = hp::HealthCheckRequest {
        service: "other".into(),
    };
    assert_eq!(refused(health.check(other).await).0, Code::NotFound);
}

/// Clients that check the health would not send a member without a leader the reads that it can still serve.
#[tokio::test]
async fn a_member_is_healthy_to_grpc_once_it_has_the_clusters_state() {
    use hp::health_check_response::ServingStatus::{NotServing, Serving};
    use quorate_proto::health as hp;
    let scratch = Scratch::new();
    let ports = free_ports(2);
    let start = async |id: u64| {
        let all = members(&[(1, ports[0]), (2, ports[1])]);
        let mut config = configure(NodeId(id), 77, all, scratch.0.join(id.to_string()));
        config.ports = vec![Port::plain(([127, 0, 0, 1], 0))];
        config.node.listen_peers = vec![([127, 0, 0, 1], ports[id as usize - 1]).into()];
        quorate_server::start(config).await.expect("one of two")
    };
    let server = start(1).await;
    let channel = channel(server.addresses()[0]).await;
    let whole = hp::HealthCheckRequest::default();
    let mut health = hp::health_client::HealthClient::new(channel);
    let mut watched = ok(health.watch(whole.clone())).await;
    assert_eq!(next(&mut watched).await.status(), NotServing);
    let other = start(2).await;
    assert_eq!(next(&mut watched).await.status(), Serving);
    other.shutdown().await.expect("a clean shutdown");
    status_when(&server, |now| now.leader.is_none()).await;
    assert_eq!(ok(health.check(whole)).await.status(), Serving);
    server.shutdown().await.expect("an end in order");
    assert_eq!(
        refused(watched.message().await).0,
        Code::Unavailable,
        "a client comes back then"
    );
}

/// Users' tokens are headers and may be long.
#[tokio::test]
async fn headers_may_be_as_long_as_with_etcd() {
    let one = One::start().await;
    let mut request = tonic::Request::new(get("a"));
    let token = "x".repeat(200_000).parse().expect("a value");
    request.metadata_mut().insert("token", token);
    one.kv().range(request).await.expect("an answer");
}
