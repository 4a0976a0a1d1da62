//! The Watch service: one stream, several watchers, from now or from the past, and every way to end.

mod large;

use quorate_proto::etcdserverpb as pb;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use crate::support::{One, Watch, compact_to, deletion, get_op, in_time, next, ok, put, put_op, transaction};

/// An open stream.
struct Watcher {
    sender: mpsc::Sender<pb::WatchRequest>,
    responses: Streaming<pb::WatchResponse>,
}

impl Watcher {
    async fn open(one: &One) -> Watcher {
        Watcher::open_by(one.watch()).await
    }

    async fn open_by(mut client: Watch) -> Watcher {
        let (sender, requests) = mpsc::channel(16);
        let responses = ok(client.watch(ReceiverStream::new(requests))).await;
        Watcher { sender, responses }
    }

    async fn ask(&self, request: pb::watch_request::RequestUnion) {
        self.sender
            .send(pb::WatchRequest {
                request_union: Some(request),
            })
            .await
            .expect("the stream is open");
    }

    async fn create(&mut self, create: pb::WatchCreateRequest) -> pb::WatchResponse {
        self.ask(pb::watch_request::RequestUnion::CreateRequest(create))
            .await;
        next(&mut self.responses).await
    }
}

fn on(key: &str) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        key: key.to_owned().into(),
        ..Default::default()
    }
}

#[tokio::test]
async fn requests_may_be_compressed() {
    let one = One::start().await;
    let client = one
        .watch()
        .send_compressed(tonic::codec::CompressionEncoding::Gzip);
    let created = Watcher::open_by(client).await.create(on("a")).await;
    assert!(created.created, "{created:?}");
}

#[tokio::test]
async fn one_stream_carries_several_watchers_and_cancels_them_one_by_one() {
    let one = One::start().await;
    let mut kv = one.kv();
    let mut watcher = Watcher::open(&one).await;
    let first = watcher.create(on("a")).await;
    assert_eq!((first.watch_id, first.created, first.canceled), (0, true, false));
    assert_eq!(first.header.expect("a header").revision, 1);
    let prefix = pb::WatchCreateRequest {
        range_end: "c".into(),
        prev_kv: true,
        ..on("b")
    };
    assert_eq!(watcher.create(prefix).await.watch_id, 1);
    kv.put(put("a", "1")).await.expect("a put");
    let event = next(&mut watcher.responses).await;
    assert_eq!((event.watch_id, event.events.len()), (0, 1));
    assert_eq!(event.events[0].kv.as_ref().expect("a pair").value, "1");
    kv.put(put("bb", "1")).await.expect("a put");
    assert!(
        next(&mut watcher.responses).await.events[0].prev_kv.is_none(),
        "the first had nothing before it"
    );
    kv.put(put("bb", "2")).await.expect("a put");
    let second = next(&mut watcher.responses).await;
    assert_eq!(
        second.events[0]
            .prev_kv
            .as_ref()
            .expect("the version before")
            .value,
        "1"
    );
    watcher
        .ask(pb::watch_request::RequestUnion::CancelRequest(
            pb::WatchCancelRequest { watch_id: 0 },
        ))
        .await;
    let canceled = next(&mut watcher.responses).await;
    assert_eq!(
        (canceled.watch_id, canceled.canceled, canceled.created),
        (0, true, false)
    );
    kv.put(put("a", "2")).await.expect("a put");
    kv.put(put("bz", "3")).await.expect("a put");
    let third = next(&mut watcher.responses).await;
    assert_eq!(
        third.events[0].kv.as_ref().expect("a pair").key,
        "bz",
        "the cancelled watcher is silent"
    );
}

#[tokio::test]
async fn a_watcher_gets_all_history_in_order_before_new_events() {
    let one = One::start().await;
    let mut kv = one.kv();
    for n in 0..300 {
        kv.put(put("a", &n.to_string())).await.expect("a put");
    }
    let both = transaction(vec![
        put_op(put("a", "x")),
        put_op(put("ab", "y")),
        get_op(crate::support::get("a")),
    ]);
    kv.txn(both).await.expect("a transaction");
    let mut watcher = Watcher::open(&one).await;
    let past = pb::WatchCreateRequest {
        start_revision: 2,
        range_end: "b".into(),
        ..on("a")
    };
    assert!(watcher.create(past).await.created);
    kv.put(put("a", "last")).await.expect("a put");
    let mut seen = Vec::new();
    while seen.len() < 303 {
        let response = next(&mut watcher.responses).await;
        let last = response
            .events
            .last()
            .and_then(|e| e.kv.as_ref())
            .map(|kv| kv.mod_revision);
        assert!(response.header.expect("a header").revision >= last.expect("an event"));
        seen.extend(
            response
                .events
                .into_iter()
                .map(|e| e.kv.expect("a pair").mod_revision),
        );
    }
    let wanted: Vec<i64> = (2..=301).chain([302, 302, 303]).collect();
    assert_eq!(seen, wanted);
}

#[tokio::test]
async fn a_compacted_start_is_created_and_then_cancelled() {
    let one = One::start().await;
    let mut kv = one.kv();
    for n in 0..5 {
        kv.put(put("a", &n.to_string())).await.expect("a put");
    }
    kv.compact(compact_to(4)).await.expect("a compaction");
    let mut watcher = Watcher::open(&one).await;
    let created = watcher
        .create(pb::WatchCreateRequest {
            start_revision: 2,
            ..on("a")
        })
        .await;
    assert!(created.created && !created.canceled);
    let canceled = next(&mut watcher.responses).await;
    assert_eq!(
        (
            canceled.canceled,
            canceled.compact_revision,
            canceled.cancel_reason.as_str()
        ),
        (true, 4, "")
    );
    assert_eq!(canceled.header.expect("a header").revision, 0, "as in etcd");
    let at_compacted = watcher
        .create(pb::WatchCreateRequest {
            start_revision: 4,
            ..on("a")
        })
        .await;
    assert!(at_compacted.created);
    assert_eq!(
        next(&mut watcher.responses).await.events[0]
            .kv
            .as_ref()
            .expect("a pair")
            .mod_revision,
        4
    );
}

#[tokio::test]
async fn a_refused_watcher_gets_a_reason_and_the_stream_stays_open() {
    let one = One::start().await;
    let mut watcher = Watcher::open(&one).await;
    assert_eq!(
        watcher
            .create(pb::WatchCreateRequest {
                watch_id: 5,
                ..on("a")
            })
            .await
            .watch_id,
        5
    );
    let twice = watcher
        .create(pb::WatchCreateRequest {
            watch_id: 5,
            ..on("a")
        })
        .await;
    assert_eq!((twice.watch_id, twice.created, twice.canceled), (-1, true, true));
    assert_eq!(
        twice.cancel_reason,
        "mvcc: duplicate watch ID provided on the WatchStream"
    );
    let backwards = watcher
        .create(pb::WatchCreateRequest {
            range_end: "a".into(),
            ..on("b")
        })
        .await;
    assert_eq!(
        (backwards.watch_id, backwards.cancel_reason.as_str()),
        (-1, "mvcc: watcher range is empty")
    );
    let before_all = watcher
        .create(pb::WatchCreateRequest {
            start_revision: -1,
            ..on("a")
        })
        .await;
    assert_eq!(
        (before_all.watch_id, before_all.cancel_reason.as_str()),
        (-1, "etcdserver: mvcc: required revision has been compacted")
    );
    assert!(watcher.create(on("c")).await.created);
}

#[tokio::test]
async fn filters_and_progress_requests_work() {
    let one = One::start().await;
    let mut kv = one.kv();
    let mut watcher = Watcher::open(&one).await;
    let no_puts = vec![pb::watch_create_request::FilterType::Noput as i32];
    watcher
        .create(pb::WatchCreateRequest {
            filters: no_puts,
            ..on("a")
        })
        .await;
    kv.put(put("a", "1")).await.expect("a put");
    kv.delete_range(deletion("a")).await.expect("a delete");
    let deleted = next(&mut watcher.responses).await;
    assert_eq!(
        deleted.events[0].r#type,
        quorate_proto::mvccpb::event::EventType::Delete as i32
    );
    watcher
        .ask(pb::watch_request::RequestUnion::ProgressRequest(
            pb::WatchProgressRequest {},
        ))
        .await;
    let progress = next(&mut watcher.responses).await;
    assert_eq!((progress.watch_id, progress.events.len()), (-1, 0));
    assert_eq!(progress.header.expect("a header").revision, 3);
}

#[tokio::test]
async fn a_client_that_sends_no_more_requests_still_gets_events() {
    let one = One::start().await;
    let mut watcher = Watcher::open(&one).await;
    watcher.create(on("a")).await;
    let Watcher {
        sender,
        mut responses,
    } = watcher;
    drop(sender);
    one.kv().put(put("a", "1")).await.expect("a put");
    assert_eq!(next(&mut responses).await.events.len(), 1);
}

#[tokio::test]
async fn a_slow_reader_gets_every_event() {
    let one = One::start().await;
    let mut kv = one.kv();
    let mut watcher = Watcher::open(&one).await;
    watcher.create(on("a")).await;
    let value = "x".repeat(100_000);
    for _ in 0..200 {
        kv.put(put("a", &value)).await.expect("a put");
    }
    let mut seen = Vec::new();
    while seen.len() < 200 {
        let response = next(&mut watcher.responses).await;
        seen.extend(
            response
                .events
                .into_iter()
                .map(|e| e.kv.expect("a pair").mod_revision),
        );
    }
    assert_eq!(seen, (2..202).collect::<Vec<i64>>());
}

#[tokio::test]
async fn a_closed_stream_is_removed() {
    let one = One::start().await;
    let mut watcher = Watcher::open(&one).await;
    watcher.create(on("a")).await;
    assert!(crate::gateway::metric(one.address, "etcd_debugging_mvcc_watch_stream_total").await == "1");
    drop(watcher);
    // The server learns of it from the client's reset. Each check of the metric is a round trip.
    let gone = async {
        while crate::gateway::metric(one.address, "etcd_debugging_mvcc_watch_stream_total").await != "0" {
            tokio::task::yield_now().await;
        }
    };
    in_time(gone).await;
}
