//! Watches whose events do not fit in memory, and watchers that do not read.

use http_body_util::BodyExt;
use quorate::NodeId;
use quorate_proto::v3electionpb::{LeaderRequest, election_client::ElectionClient};
use quorate_proto::{etcdserverpb as pb, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::net::TcpStream;
use tonic::codegen::{Service, http::Request};

use super::{Watcher, on};
use crate::memory::{NEVER, fill, metric_when, narrow, start};
use crate::support::*;

const EVENTS_USED: &str = "quorate_memory_pool_used_bytes{pool=\"events\"";
const KEYS: usize = 60;

fn on_all() -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        range_end: "b".into(),
        prev_kv: true,
        ..on("a")
    }
}

/// A watcher on a connection of its own, which receives little before it reads.
async fn watcher(one: &One, create: pb::WatchCreateRequest) -> Watcher {
    let client = Watch::new(narrow(one.address).await).max_decoding_message_size(usize::MAX);
    let mut watcher = Watcher::open_by(client).await;
    assert!(watcher.create(create).await.created);
    watcher
}

async fn delete_all(one: &One) -> i64 {
    let delete = pb::DeleteRangeRequest {
        range_end: "b".into(),
        ..deletion("a")
    };
    ok(one.kv().delete_range(delete)).await.header.unwrap().revision
}

/// Reads a stream as etcd3gw does.
struct Chunks(BufReader<TcpStream>);

impl Chunks {
    async fn open(one: &One, path: &str, body: &str) -> Chunks {
        let mut stream = BufReader::new(send_http(one.address, "POST", path, body).await);
        while in_time(stream.read_line(&mut String::new())).await.unwrap() > 2 {}
        Chunks(stream)
    }

    async fn result(&mut self) -> Vec<u8> {
        let mut size = String::new();
        in_time(self.0.read_line(&mut size)).await.unwrap();
        let mut chunk = vec![0; usize::from_str_radix(size.trim_end(), 16).unwrap() + 2];
        in_time(self.0.read_exact(&mut chunk)).await.unwrap();
        let result = chunk
            .strip_prefix(br#"{"result":"#)
            .and_then(|rest| rest.strip_suffix(b"}\n\r\n"));
        result.expect("a whole line").to_vec()
    }

    async fn response(&mut self) -> pb::WatchResponse {
        let text = self.result().await;
        let response = json::decode(&text).unwrap();
        assert!(json::encode(&response) == text);
        response
    }
}

#[tokio::test]
async fn a_revision_larger_than_the_pool_reaches_its_watchers_after_a_compaction() {
    let one = start(NEVER).await;
    fill(&one, KEYS, 200_000).await;
    let mut whole = watcher(&one, on_all()).await;
    let mut fragmented = watcher(
        &one,
        pb::WatchCreateRequest {
            fragment: true,
            ..on_all()
        },
    )
    .await;
    let mut other = watcher(&one, on("b")).await;
    ok(one.kv().put(put("c", ""))).await;
    let start_revision = delete_all(&one).await;
    let mut late = watcher(
        &one,
        pb::WatchCreateRequest {
            start_revision,
            ..on_all()
        },
    )
    .await;
    let events = next(&mut late.responses).await.events;
    assert!(
        events.len() == KEYS
            && events
                .iter()
                .all(|event| event.prev_kv.as_ref().unwrap().value.len() == 200_005)
    );

    metric_when(&one, EVENTS_USED, |used| used < 1 << 20).await;
    ok(one.kv().put(put("a", "later"))).await;
    ok(one.kv().compact(pb::CompactionRequest {
        physical: true,
        ..compact_to(start_revision + 1)
    }))
    .await;
    ok(one.kv().put(put("b", ""))).await;
    assert_eq!(next(&mut other.responses).await.events.len(), 1);
    in_time(ok(one.maintenance().defragment(pb::DefragmentRequest {}))).await;

    assert!(next(&mut whole.responses).await.events == events);
    let mut joined = Vec::new();
    while joined.len() < KEYS {
        let response = next(&mut fragmented.responses).await;
        assert!((1..10).contains(&response.events.len()));
        joined.extend(response.events);
        assert_eq!(response.fragment, joined.len() < KEYS);
    }
    assert!(joined == events);
    for mut watcher in [whole, fragmented, late] {
        assert_eq!(
            next(&mut watcher.responses).await.events[0]
                .kv
                .as_ref()
                .unwrap()
                .value,
            "later"
        );
    }
    metric_when(&one, EVENTS_USED, |used| used < 1 << 20).await;
}

#[tokio::test]
async fn watchers_that_fill_the_pool_stop_no_other() {
    let one = start(NEVER).await;
    let (mut stuck, large) = (Vec::new(), "v".repeat(1_000_000));
    for key in (0..20).map(|n| format!("a{n}")) {
        stuck.push(watcher(&one, on(&key)).await);
        ok(one.kv().put(put(&key, &large))).await;
    }
    metric_when(&one, EVENTS_USED, |used| (7 << 20..12 << 20).contains(&used)).await;
    let receives = async |watcher: &mut Watcher, value: &str| {
        assert!(
            next(&mut watcher.responses).await.events[0]
                .kv
                .as_ref()
                .unwrap()
                .value
                == value
        );
    };
    let mut current = watcher(&one, on("b")).await;
    for value in ["small", &large] {
        let start_revision = ok(one.kv().put(put("b", value))).await.header.unwrap().revision;
        receives(&mut current, value).await;
        receives(
            &mut watcher(
                &one,
                pb::WatchCreateRequest {
                    start_revision,
                    ..on("b")
                },
            )
            .await,
            value,
        )
        .await;
    }
    // An observer decodes its events from slices, of which some have several events and others a part of one.
    let mut election = ElectionClient::new(narrow(one.address).await);
    let mut leaders = ok(election.observe(LeaderRequest { name: "e".into() })).await;
    ok(one.kv().put(put("e/1", &large))).await;
    assert!(next(&mut leaders).await.kv.unwrap().value == large);
    let values = [1_000_000, 65_500, 20_000, 0, 130, 30_000]
        .repeat(4)
        .into_iter()
        .map(|length| &large[..length]);
    for value in values.clone() {
        ok(one.kv().put(put("e/1", value))).await;
    }
    for value in values {
        assert!(next(&mut leaders).await.kv.unwrap().value == value);
    }
    for watcher in &mut stuck {
        receives(watcher, &large).await;
    }
}

#[tokio::test]
async fn a_json_response_of_any_size_is_one_chunk() {
    let one = start(NEVER).await;
    fill(&one, 30, 200_000).await;
    let create = r#"{"create_request":{"key":"YQ==","range_end":"Yg==","prev_kv":true,"start_revision":28}}"#;
    let mut chunks = Chunks::open(&one, "/v3/watch", create).await;
    assert!(chunks.response().await.created);
    let mut events = 0;
    while events < 4 {
        events += chunks.response().await.events.len();
    }
    for length in [1, 16_000, 300_001, 2, 3] {
        let value = "v".repeat(length);
        ok(one.kv().put(put("a", &value))).await;
        assert!(chunks.response().await.events[0].kv.as_ref().unwrap().value == value);
    }
    delete_all(&one).await;
    assert_eq!(chunks.response().await.events.len(), 31);

    ok(one.kv().put(put("a/leader", &"v".repeat(300_000)))).await;
    let mut leaders = Chunks::open(&one, "/v3/election/observe", r#"{"name":"YQ=="}"#).await;
    assert!(leaders.result().await.len() > 400_000);
}

#[tokio::test]
async fn another_http_server_gets_a_line_of_up_to_256_kib_as_one_frame() {
    let scratch = Scratch::new();
    let members = [(NodeId(1), quorate::Member::new("one", "127.0.0.1:0"))].into();
    let node = quorate::Config::new(NodeId(1), 1, "one", members, scratch.0.join("data"));
    let (replica, running) = quorate_member::Replica::start(node, Default::default())
        .await
        .unwrap();
    let options = quorate_etcd::Options {
        slow_request: NEVER,
        extensive_metrics: false,
    };
    let mut gateway = quorate_etcd::Frontend::new(replica.clone(), options).gateway();
    let mut call = async |path: &str, body: Vec<u8>| {
        let request = Request::post(path).body(axum::body::Body::from(body)).unwrap();
        let response = in_time(gateway.call(request)).await.unwrap();
        assert_eq!(response.status(), 200);
        response.into_body()
    };
    for n in 0..25 {
        let _ = call(
            "/v3/kv/put",
            json::encode(&put(&"a".repeat(n + 1), &"v".repeat(196_000))),
        )
        .await;
    }
    let _ = call(
        "/v3/kv/deleterange",
        br#"{"key":"YQ==","range_end":"Yg=="}"#.into(),
    )
    .await;
    let create = br#"{"create_request":{"key":"YQ==","prev_kv":true,"start_revision":1}}"#;
    let mut lines = call("/v3/watch", create.into()).await;
    // The put comes from memory, and the deletion from a cursor.
    for length in [0, 261_000, 261_000] {
        let frame = in_time(lines.frame())
            .await
            .unwrap()
            .unwrap()
            .into_data()
            .unwrap();
        assert!(frame.len() > length, "{}", frame.len());
        serde_json::from_slice::<serde_json::Value>(&frame).unwrap();
    }
    replica.node().shutdown().await;
    running.join().await.unwrap();
}

/// These are the sizes at which a revision is charged, batched, cut, encoded on another thread or left in the store.
#[tokio::test]
async fn revisions_on_both_sides_of_each_threshold_arrive_whole() {
    let one = One::start().await;
    let json = |start: i64| {
        format!(
            r#"{{"create_request":{{"key":"YQ==","range_end":"Yg==","prev_kv":true,"filters":["NOPUT"],"start_revision":{start}}}}}"#
        )
    };
    let open = async |start_revision| {
        let mut text = Chunks::open(&one, "/v3/watch", &json(start_revision)).await;
        assert!(text.response().await.created);
        let filters = vec![pb::watch_create_request::FilterType::Noput.into()];
        (
            text,
            watcher(
                &one,
                pb::WatchCreateRequest {
                    start_revision,
                    filters,
                    ..on_all()
                },
            )
            .await,
        )
    };
    let mut live = open(0).await;
    for kib in [1, 4, 16, 32, 256, 1024, 2048, 4096] {
        for percent in [70, 130] {
            let length = (kib << 10) * percent / 100 / 4;
            fill(&one, 4, length).await;
            let mut resumed = open(delete_all(&one).await).await;
            for (text, binary) in [&mut live, &mut resumed] {
                let events = next(&mut binary.responses).await.events;
                let lengths = events
                    .iter()
                    .map(|event| event.prev_kv.as_ref().unwrap().value.len());
                assert_eq!(Vec::from_iter(lengths), [length + 5; 4]);
                assert!(text.response().await.events == events, "{kib} KiB");
            }
        }
    }
}
