//! The memory limit: streamed responses, queueing, refusals, stalled clients and deadlines.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use http_body_util::{BodyExt, Full};
use prost::{Message, Name};
use quorate_proto::etcdserverpb::{self as pb, request_op::Request as Op, response_op::Response as Done};
use quorate_proto::json;
use quorate_proto::v3lockpb::{LockRequest, lock_client::LockClient};
use quorate_server::MemoryLimit;
use tokio_stream::StreamExt;
use tonic::body::Body;
use tonic::codec::CompressionEncoding;
use tonic::codegen::{Service, http};
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::support::*;

const MIB: usize = 1 << 20;

/// A server with the smallest limit. About 10 MiB of it are for large responses.
pub async fn start(stall_timeout: Duration) -> One {
    One::start_with(|config| {
        (config.member.memory_limit, config.member.stall_timeout) = (Some(MemoryLimit::MIN), stall_timeout);
        config.member.auth.bcrypt_cost = 4;
    })
    .await
}

/// No test waits this long.
pub const NEVER: Duration = Duration::from_secs(3600);

/// Puts keys that begin with `a`. Their values are in the opposite order.
pub async fn fill(one: &One, keys: usize, bytes: usize) {
    for n in 0..keys {
        let value = format!("{:05}{}", keys - n, "v".repeat(bytes));
        ok(one.kv().put(put(&format!("a{n:05}"), &value))).await;
    }
}

pub fn all() -> pb::RangeRequest {
    let range_end = "b".into();
    pb::RangeRequest {
        range_end,
        ..get("a")
    }
}

fn op(request: Op) -> pb::RequestOp {
    let request = Some(request);
    pb::RequestOp { request }
}

fn kv(one: &One) -> Kv {
    one.kv().max_decoding_message_size(usize::MAX)
}

/// A connection on which the server can send little that the client does not read.
pub async fn narrow(address: SocketAddr) -> Channel {
    let endpoint = Channel::from_shared(format!("http://{address}")).expect("an address");
    endpoint
        .initial_stream_window_size(16 << 10)
        .connect()
        .await
        .expect("a connection")
}

pub fn framed(message: &impl Message) -> Bytes {
    let length = u32::try_from(message.encoded_len()).unwrap().to_be_bytes();
    Bytes::from([&[0], &length[..], &message.encode_to_vec()].concat())
}

/// Begins a call. The caller reads the response's body.
pub async fn call(channel: &Channel, path: &str, message: &impl Message) -> http::Response<Body> {
    let request = http::Request::post(path).header("content-type", "application/grpc");
    let mut channel = channel.clone();
    std::future::poll_fn(|cx| channel.poll_ready(cx)).await.unwrap();
    in_time(channel.call(request.body(Body::new(Full::new(framed(message)))).unwrap()))
        .await
        .unwrap()
}

pub async fn message_of(response: http::Response<Body>) -> Bytes {
    in_time(response.into_body().collect())
        .await
        .unwrap()
        .to_bytes()
        .slice(5..)
}

pub const RANGE: &str = "/etcdserverpb.KV/Range";
pub const TXN: &str = "/etcdserverpb.KV/Txn";

/// Waits until the sum of the series with this prefix satisfies `wanted`.
pub async fn metric_when(one: &One, prefix: &str, wanted: impl Fn(usize) -> bool) {
    in_time(async {
        loop {
            let (_, page) = http(one.address, "GET", "/metrics", "").await;
            let lines: Vec<_> = page.lines().filter(|line| line.starts_with(prefix)).collect();
            assert!(!lines.is_empty(), "{prefix}");
            let value = |line: &&str| line.rsplit(' ').next().unwrap().parse::<usize>().unwrap();
            if wanted(lines.iter().map(value).sum()) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
}

pub async fn all_released(one: &One) {
    for pool in ["queued", "requests", "views", "responses"] {
        metric_when(
            one,
            &format!("quorate_memory_pool_used_bytes{{pool=\"{pool}\""),
            |used| used == 0,
        )
        .await;
    }
}

/// Reads by gRPC and by JSON. Both must be encoded exactly as their whole message would be.
async fn both<A>(one: &One, paths: [&str; 2], request: &impl Name) -> A
where
    A: Message + Name + Default + PartialEq,
{
    let bytes = message_of(call(&one.channel, paths[0], request).await).await;
    let message = A::decode(bytes.clone()).unwrap();
    assert!(bytes == message.encode_to_vec());
    let (status, text) = post(
        one.address,
        paths[1],
        str::from_utf8(&json::encode(request)).unwrap(),
    )
    .await;
    assert!(status == 200 && text.as_bytes() == json::encode(&message));
    message
}

#[tokio::test]
async fn streamed_responses_are_encoded_like_whole_ones() {
    let one = start(NEVER).await;
    fill(&one, 60, 200_000).await;
    let lease = pb::LeaseGrantRequest { ttl: 3600, id: -5 };
    let lease = ok(one.lease().lease_grant(lease)).await.id;
    ok(one.kv().put(with_lease(lease, put("a99999", "")))).await;

    let found: pb::RangeResponse = both(&one, [RANGE, "/v3/kv/range"], &all()).await;
    assert_eq!((found.kvs.len(), found.count, found.more), (61, 61, false));
    let limited = pb::RangeRequest { limit: 20, ..all() };
    let counted = pb::RangeRequest {
        count_only: true,
        ..all()
    };
    let nested = transaction(vec![
        get_op(limited),
        get_op(get("none")),
        op(Op::RequestTxn(transaction(vec![]))),
    ]);
    let txn = transaction(vec![get_op(counted), op(Op::RequestTxn(nested)), get_op(all())]);
    let done: pb::TxnResponse = both(&one, [TXN, "/v3/kv/txn"], &txn).await;
    assert!(matches!(&done.responses[2].response, Some(Done::ResponseRange(last)) if last.kvs == found.kvs));
    let mut gzip = kv(&one).send_compressed(CompressionEncoding::Gzip);
    assert!(ok(gzip.range(all())).await == found);
    all_released(&one).await;
}

#[tokio::test]
async fn a_write_streams_a_response_that_is_larger_than_the_pool() {
    for as_json in [false, true] {
        let one = start(NEVER).await;
        fill(&one, 70, 200_000).await;
        ok(one.kv().put(put("z", "before"))).await;
        let before = ok(kv(&one).range(all())).await.kvs;
        let delete = pb::DeleteRangeRequest {
            range_end: "b".into(),
            prev_kv: true,
            ..deletion("a")
        };
        let replace = pb::PutRequest {
            prev_kv: true,
            ..put("z", "after")
        };
        let txn = transaction(vec![
            get_op(all()),
            op(Op::RequestDeleteRange(delete)),
            put_op(replace),
            get_op(all()),
        ]);
        let done: pb::TxnResponse = if as_json {
            let (_, text) = post(
                one.address,
                "/v3/kv/txn",
                str::from_utf8(&json::encode(&txn)).unwrap(),
            )
            .await;
            let done = json::decode(text.as_bytes()).unwrap();
            assert!(text.as_bytes() == json::encode(&done));
            done
        } else {
            ok(kv(&one).txn(txn)).await
        };
        let done: Vec<_> = done.responses.into_iter().filter_map(|op| op.response).collect();
        let [
            Done::ResponseRange(first),
            Done::ResponseDeleteRange(deleted),
            Done::ResponsePut(put),
            Done::ResponseRange(last),
        ] = &done[..]
        else {
            panic!("other kinds of responses");
        };
        assert!(first.kvs == before && deleted.prev_kvs == before);
        assert_eq!((deleted.deleted, last.count), (70, 0));
        assert_eq!(put.prev_kv.as_ref().unwrap().value, "before");
        all_released(&one).await;
    }
}

#[tokio::test]
async fn large_lists_queue_and_small_requests_pass_them() {
    let one = start(NEVER).await;
    fill(&one, 60, 200_000).await;
    let expected = ok(kv(&one).range(all())).await.kvs;
    let channel = narrow(one.address).await;
    let (resume, resumed) = tokio::sync::watch::channel(false);
    let list = |_| {
        let (channel, mut resumed) = (channel.clone(), resumed.clone());
        tokio::spawn(async move {
            let response = call(&channel, RANGE, &all()).await;
            resumed.wait_for(|resumed| *resumed).await.unwrap();
            pb::RangeResponse::decode(message_of(response).await).unwrap().kvs
        })
    };
    let lists: Vec<_> = (0..6).map(list).collect();
    metric_when(&one, "quorate_memory_pool_waiting", |waiting| waiting >= 4).await;

    in_time(ok(one.kv().put(put("z", "small")))).await;
    let keys = pb::RangeRequest {
        keys_only: true,
        ..all()
    };
    assert!(
        in_time(ok(one.kv().txn(transaction(vec![get_op(keys)]))))
            .await
            .succeeded
    );
    assert_eq!(in_time(ok(one.kv().range(get("a00001")))).await.count, 1);

    resume.send_replace(true);
    for list in lists {
        assert!(list.await.unwrap() == expected);
    }
    all_released(&one).await;
}

#[tokio::test]
async fn large_requests_wait_for_memory() {
    let one = start(NEVER).await;
    let value = "v".repeat(MIB);
    let puts = (0..16).map(|n| {
        let (mut kv, put) = (one.kv(), put(&format!("a{n}"), &value));
        async move { ok(kv.put(put)).await }
    });
    in_time(join_all(puts)).await;
    all_released(&one).await;
}

#[tokio::test]
async fn what_can_never_fit_is_refused() {
    let one = start(NEVER).await;
    fill(&one, 60, 200_000).await;
    let by_value = pb::RangeRequest {
        sort_target: pb::range_request::SortTarget::Value as i32,
        sort_order: pb::range_request::SortOrder::Ascend as i32,
        ..all()
    };
    let assert_refused = |(code, text): (Code, String), what: &str| {
        assert_eq!(code, Code::ResourceExhausted, "{text}");
        assert!(
            text.contains("--memory-limit=192MiB") && text.contains(what),
            "{text}"
        );
    };
    assert_refused(refused(one.kv().range(by_value.clone()).await), "the response");
    let first = ok(one.kv().range(pb::RangeRequest {
        limit: 1,
        ..by_value.clone()
    }))
    .await;
    assert_eq!(first.kvs[0].key, "a00059");

    let later = json::encode(&transaction(vec![get_op(all()), get_op(by_value.clone())]));
    assert_eq!(
        post(one.address, "/v3/kv/txn", str::from_utf8(&later).unwrap())
            .await
            .0,
        429
    );

    let write = transaction(vec![put_op(put("z", "written")), get_op(by_value)]);
    assert_refused(refused(one.kv().txn(write).await), "the write was applied");
    assert_eq!(ok(one.kv().range(get("z"))).await.count, 1);

    let inflating = transaction(vec![pb::RequestOp::default(); 500_000]);
    assert_refused(refused(one.kv().txn(inflating).await), "the request");
    metric_when(&one, "quorate_memory_refusals_total", |refusals| refusals == 4).await;
    all_released(&one).await;
}

#[tokio::test]
async fn slow_downloads_outlast_deletion_compaction_and_defragmentation() {
    let one = start(NEVER).await;
    fill(&one, 60, 200_000).await;
    let expected = ok(kv(&one).range(all())).await;
    let response = call(&narrow(one.address).await, RANGE, &all()).await;
    let mut snapshot = ok(Maintenance::new(narrow(one.address).await).snapshot(pb::SnapshotRequest {})).await;
    next(&mut snapshot).await;
    let delete = pb::DeleteRangeRequest {
        range_end: "b".into(),
        ..deletion("a")
    };
    let revision = ok(one.kv().delete_range(delete)).await.header.unwrap().revision;
    ok(one.kv().compact(compact_to(revision))).await;
    in_time(ok(one.maintenance().defragment(pb::DefragmentRequest {}))).await;
    assert!(pb::RangeResponse::decode(message_of(response).await).unwrap() == expected);
    while in_time(snapshot.message()).await.unwrap().is_some() {}
}

#[tokio::test]
async fn a_list_ends_with_its_client_and_does_not_delay_shutdown() {
    let one = start(NEVER).await;
    fill(&one, 60, 200_000).await;
    let channel = narrow(one.address).await;
    let response = call(&channel, RANGE, &all()).await;
    metric_when(
        &one,
        "quorate_memory_pool_used_bytes{pool=\"responses\"",
        |used| used > MIB,
    )
    .await;
    drop(response);
    all_released(&one).await;

    let _unread = call(&channel, RANGE, &all()).await;
    in_time(one.server.shutdown()).await.unwrap();
}

/// Sends a call over a bare HTTP/2 connection, since `tonic`'s client enforces `grpc-timeout` itself.
async fn status_with_timeout(one: &One, path: &str, timeout: &str, message: &impl Message) -> Code {
    raw_status(one, path, timeout, framed(message)).await
}

async fn raw_status(one: &One, path: &str, timeout: &str, framed: bytes::Bytes) -> Code {
    let socket = tokio::net::TcpStream::connect(one.address).await.unwrap();
    let (executor, socket) = (
        hyper_util::rt::TokioExecutor::new(),
        hyper_util::rt::TokioIo::new(socket),
    );
    let (mut client, connection) = hyper::client::conn::http2::handshake(executor, socket)
        .await
        .unwrap();
    tokio::spawn(connection);
    let request =
        http::Request::post(format!("http://{}{path}", one.address)).header("grpc-timeout", timeout);
    let request = request
        .header("content-type", "application/grpc")
        .body(Full::new(framed));
    let (head, body) = in_time(client.send_request(request.unwrap()))
        .await
        .unwrap()
        .into_parts();
    if let Some(status) = Status::from_header_map(&head.headers) {
        return status.code();
    }
    let body = in_time(body.collect()).await.unwrap();
    Status::from_header_map(body.trailers().unwrap()).unwrap().code()
}

#[tokio::test]
async fn a_compressed_message_needs_a_grpc_encoding() {
    let one = start(NEVER).await;
    let mut message = framed(&all()).to_vec();
    message[0] = 1;
    assert_eq!(
        raw_status(&one, RANGE, "100S", message.into()).await,
        Code::Internal
    );
}

#[tokio::test]
async fn calls_end_at_their_grpc_timeout() {
    let one = start(NEVER).await;
    let lock = LockRequest {
        name: "lock".into(),
        lease: 0,
    };
    ok(LockClient::new(one.channel.clone()).lock(lock.clone())).await;
    assert_eq!(
        status_with_timeout(&one, "/v3lockpb.Lock/Lock", "50m", &lock).await,
        Code::DeadlineExceeded
    );
    let watch = status_with_timeout(&one, "/etcdserverpb.Watch/Watch", "50m", &watch_on("a")).await;
    assert_eq!(watch, Code::DeadlineExceeded);
    for (timeout, code) in [
        ("1H", Code::Ok),
        ("0n", Code::DeadlineExceeded),
        ("soon", Code::Internal),
    ] {
        assert_eq!(
            status_with_timeout(&one, RANGE, timeout, &get("a")).await,
            code,
            "{timeout}"
        );
    }

    fill(&one, 60, 200_000).await;
    let channel = narrow(one.address).await;
    // These fill the large lane, whether or not each of them is admitted.
    let hold = |_| {
        let channel = channel.clone();
        tokio::spawn(async move { call(&channel, RANGE, &all()).await })
    };
    let _unread: Vec<_> = (0..3).map(hold).collect();
    metric_when(&one, "quorate_memory_pool_waiting", |waiting| waiting > 0).await;
    let queued = status_with_timeout(&one, RANGE, "50m", &all()).await;
    assert_eq!(queued, Code::DeadlineExceeded);
}

#[tokio::test]
async fn a_slow_watcher_gets_every_event_from_a_bounded_queue() {
    let one = start(NEVER).await;
    let requests = tokio_stream::iter([watch_on("a")]).chain(tokio_stream::pending());
    let mut events = ok(Watch::new(narrow(one.address).await).watch(requests)).await;
    assert!(next(&mut events).await.created);
    let value = "v".repeat(100_000);
    for _ in 0..150 {
        ok(one.kv().put(put("a", &value))).await;
    }
    metric_when(&one, "quorate_memory_pool_used_bytes{pool=\"events\"", |used| {
        used > 0 && used < 5 * MIB
    })
    .await;
    let mut versions = Vec::new();
    while versions.len() < 150 {
        versions.extend(
            next(&mut events)
                .await
                .events
                .into_iter()
                .map(|event| event.kv.unwrap().version),
        );
    }
    assert!(versions.into_iter().eq(1..=150));
}

#[tokio::test]
async fn the_memory_limit_does_not_limit_the_keys_of_a_lease() {
    let one = start(NEVER).await;
    for id in [1, 2] {
        ok(one.lease().lease_grant(pb::LeaseGrantRequest { id, ttl: 3600 })).await;
    }
    let long = |n: usize, lease| with_lease(lease, put(&format!("a{n}{}", "k".repeat(MIB / 4)), ""));
    for n in 0..240 {
        ok(one.kv().put(long(n, 1))).await;
    }
    ok(one.kv().put(long(240, 2))).await;
    ok(one.lease().lease_revoke(pb::LeaseRevokeRequest { id: 1 })).await;
    assert_eq!(ok(one.kv().range(all())).await.count, 1);
}
