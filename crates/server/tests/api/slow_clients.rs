//! Clients that read slowly or not at all. They lose a stream, and only when others need its memory or its disk space.

use std::time::Duration;

use http_body_util::BodyExt;
use prost::Message;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::json;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::body::Body;
use tonic::codegen::http::Response;
use tonic::{Code, Status};

use crate::memory::{RANGE, TXN, all, all_released, call, fill, message_of, metric_when, narrow, start};
use crate::support::*;

const STALL: Duration = Duration::from_millis(100);
const WATCH: &str = "/etcdserverpb.Watch/Watch";
const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";

async fn stalls(one: &One) -> usize {
    let (_, page) = http(one.address, "GET", "/metrics", "").await;
    let count = page
        .lines()
        .find_map(|line| line.strip_prefix("quorate_stalled_connections_total "));
    count.expect("the series").parse().expect("a count")
}

/// Adds clients that stall until the member ends one. Dropping the result disconnects them.
pub async fn stall_until_one_is_ended<F>(one: &One, client: impl Fn() -> F) -> JoinSet<F::Output>
where
    F: Future<Output: Send> + Send + 'static,
{
    let (before, mut clients) = (stalls(one).await, JoinSet::new());
    in_time(async {
        while stalls(one).await == before {
            if clients.len() < 64 {
                clients.spawn(client());
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    clients
}

fn watch_from(start_revision: i64) -> pb::WatchRequest {
    let create = pb::WatchCreateRequest {
        key: "a".into(),
        range_end: "b".into(),
        start_revision,
        ..Default::default()
    };
    pb::WatchRequest {
        request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)),
    }
}

/// The code of a response that is reset, or of its trailers.
async fn end_of(response: Response<Body>) -> Result<Code, Code> {
    let body = in_time(response.into_body().collect())
        .await
        .map_err(|reset| reset.code())?;
    Ok(Status::from_header_map(body.trailers().expect("trailers"))
        .expect("a status")
        .code())
}

#[tokio::test]
async fn nothing_is_ended_while_its_memory_is_not_needed() {
    let one = start(STALL).await;
    fill(&one, 60, 200_000).await;
    let channel = narrow(one.address).await;
    let list = call(&channel, RANGE, &all()).await;
    let mut watcher = Watch::new(channel.clone());
    let mut watcher = ok(watcher.watch(tokio_stream::iter([watch_from(60)]))).await;
    tokio::time::sleep(10 * STALL).await;
    assert_eq!(
        pb::RangeResponse::decode(message_of(list).await)
            .unwrap()
            .kvs
            .len(),
        60
    );
    assert!(next(&mut watcher).await.created);
    assert_eq!(
        next(&mut watcher).await.events[0]
            .kv
            .as_ref()
            .unwrap()
            .mod_revision,
        60
    );
    assert_eq!(stalls(&one).await, 0);
}

#[tokio::test]
async fn a_stalled_list_ends_alone_and_only_a_read_may_be_repeated() {
    let one = start(STALL).await;
    fill(&one, 60, 200_000).await;
    let channel = narrow(one.address).await;
    // This watcher is stalled too, but holds no memory that lists need.
    let mut watcher = Watch::new(channel.clone());
    let mut watcher = ok(watcher.watch(tokio_stream::iter([watch_from(61)]))).await;
    let read = transaction(vec![get_op(all())]);
    let write = transaction(vec![put_op(put("z", "")), get_op(all())]);
    for (txn, code) in [(read, Code::Unavailable), (write, Code::Internal)] {
        // The memory is enough for two. Each later one gets its headers when an earlier one has been ended.
        let mut unread = Vec::new();
        for _ in 0..4 {
            unread.push(call(&channel, TXN, &txn).await);
        }
        assert_eq!(end_of(unread.remove(0)).await, Err(code));
        drop(unread);
        all_released(&one).await;
    }
    assert!(next(&mut watcher).await.created);
    assert_eq!(next(&mut watcher).await.events.len(), 1);
}

#[tokio::test]
async fn every_kind_of_stalled_transfer_gives_up_memory_that_is_needed() {
    let one = start(STALL).await;
    fill(&one, 60, 200_000).await;
    let address = one.address;
    let released = async || {
        all_released(&one).await;
        metric_when(&one, "etcd_debugging_mvcc_watch_stream_total", |streams| {
            streams == 0
        })
        .await;
    };
    let start = std::cell::Cell::new(0);
    let watcher = || {
        // Watchers at the same revision would share their events.
        let request = watch_from(start.replace(start.get() + 1) % 50 + 2);
        async move { call(&narrow(address).await, WATCH, &request).await }
    };
    drop(stall_until_one_is_ended(&one, watcher).await);
    released().await;
    let pages = || async move { call(&narrow(address).await, "/etcdserverpb.KV/RangeStream", &all()).await };
    drop(stall_until_one_is_ended(&one, pages).await);
    released().await;
    let snapshot = || async move { call(&narrow(address).await, SNAPSHOT, &pb::SnapshotRequest {}).await };
    drop(stall_until_one_is_ended(&one, snapshot).await);
    released().await;
    let list = || async move {
        let request = json::encode(&transaction(vec![get_op(all()); 8]));
        send_http(address, "POST", "/v3/kv/txn", str::from_utf8(&request).unwrap()).await
    };
    drop(stall_until_one_is_ended(&one, list).await);
    released().await;
    let upload = || async move {
        let mut unfinished = TcpStream::connect(address).await.unwrap();
        let head = "POST /v3/kv/put HTTP/1.1\r\nhost: test\r\ncontent-length: 1000000\r\n\r\n";
        unfinished
            .write_all(format!("{head}{:10000}", "").as_bytes())
            .await
            .unwrap();
        unfinished
    };
    drop(stall_until_one_is_ended(&one, upload).await);
    released().await;
}

#[tokio::test]
async fn a_connection_that_is_not_read_is_closed_after_its_streams() {
    let one = start(STALL).await;
    fill(&one, 60, 200_000).await;
    let address = one.address;
    let frame = |kind: u8, flags: u8, stream: u32, payload: &[u8]| {
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
    };
    let literal = |(name, value): (&str, &str)| {
        [
            &[0, name.len() as u8],
            name.as_bytes(),
            &[value.len() as u8],
            value.as_bytes(),
        ]
        .concat()
    };
    let headers = [
        (":method", "POST"),
        (":scheme", "http"),
        (":authority", "test"),
        (":path", RANGE),
        ("content-type", "application/grpc"),
    ];
    // The windows are larger than the response, so only the socket stops it.
    let request = [
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
        frame(4, 0, 0, &[0, 4, 64, 0, 0, 0]),
        frame(8, 0, 0, &[64, 0, 0, 0]),
        frame(1, 4, 1, &headers.map(literal).concat()),
        frame(0, 1, 1, &crate::memory::framed(&all())),
    ];
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(4096).unwrap();
    let mut deaf = socket.connect(address).await.unwrap();
    deaf.write_all(&request.concat()).await.unwrap();
    let mut others = std::collections::VecDeque::new();
    // Writing fails once the member has closed the connection.
    in_time(async {
        while deaf.write_all(&frame(8, 0, 0, &[0, 0, 0, 1])).await.is_ok() {
            others.push_front(call(&narrow(address).await, RANGE, &all()).await);
            others.truncate(4);
        }
    })
    .await;
    drop(others);
    all_released(&one).await;
}

#[tokio::test]
async fn unread_responses_end_before_their_views_fill_the_quota() {
    const QUOTA: u64 = 64 << 20;
    let one = One::start_with(|config| {
        config.member.memory_limit = Some(quorate_server::MemoryLimit::new(512 << 20).unwrap());
        config.member.stall_timeout = crate::memory::NEVER;
        config.member.quota = Some(QUOTA);
    })
    .await;
    fill(&one, 50, 200_000).await;
    let compact = async |revision| {
        let physical = pb::CompactionRequest {
            revision,
            physical: true,
        };
        ok(one.kv().compact(physical)).await;
    };
    compact(51).await;
    let channel = narrow(one.address).await;
    let many = transaction(vec![get_op(all()); 8]);
    let list = call(&channel, TXN, &many).await;
    let snapshot = call(&channel, SNAPSHOT, &pb::SnapshotRequest {}).await;
    let value = "v".repeat(500_000);
    for n in 0..2 * QUOTA / 500_000 {
        let revision = ok(one.kv().put(put("z", &value))).await.header.unwrap().revision;
        if n % 4 == 0 {
            compact(revision).await;
        }
    }
    assert_eq!(end_of(list).await, Err(Code::Unavailable));
    assert_eq!(end_of(snapshot).await, Ok(Code::Unavailable));
}

#[tokio::test]
async fn requests_wait_behind_unread_answers_instead_of_ending_the_stream() {
    // This is more than a stream's queue holds.
    const WATCHERS: usize = 17_000;
    let one = One::start().await;
    fill(&one, 10, 200_000).await;
    let (sender, requests) = tokio::sync::mpsc::unbounded_channel();
    let mut client = Watch::new(narrow(one.address).await);
    sender.send(watch_from(1)).unwrap();
    let mut responses = ok(client.watch(UnboundedReceiverStream::new(requests))).await;
    (0..WATCHERS).for_each(|_| sender.send(watch_on("idle")).unwrap());
    metric_when(&one, "etcd_debugging_mvcc_watcher_total", |count| count >= 16_384).await;
    let mut created = 0;
    while created <= WATCHERS {
        created += usize::from(next(&mut responses).await.created);
    }
}

#[tokio::test]
async fn a_stalled_list_does_not_keep_a_defragmented_file() {
    let one = start(STALL).await;
    fill(&one, 60, 200_000).await;
    let list = call(&narrow(one.address).await, RANGE, &all()).await;
    ok(one.maintenance().defragment(pb::DefragmentRequest {})).await;
    all_released(&one).await;
    assert_eq!(end_of(list).await, Err(Code::Unavailable));
}
