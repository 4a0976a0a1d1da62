//! Each test checks one rule of watches.

use crate::support;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::{LogId, StateMachine};
use quorate_kv::watch::{Hub, HubOptions, StreamId, WatchRequest, WatchResponse};
use quorate_kv::*;
use quorate_testkit::disk::MemDisk;

fn small() -> (Kv, Hub, StreamId) {
    with(HubOptions::default())
}

fn with(options: HubOptions) -> (Kv, Hub, StreamId) {
    let kv = Kv::open(Arc::new(MemDisk::default()), Options::default()).unwrap();
    let mut hub = Hub::new(options, kv.revision(), kv.compacted_revision());
    let stream = hub.open();
    (kv, hub, stream)
}

fn put(kv: &mut Kv, key: &'static str) {
    support::apply(kv, &Command::Put(support::put(key, ""))).unwrap();
}

/// Creates a watcher, which is confirmed.
fn create(hub: &mut Hub, stream: StreamId, request: WatchRequest) {
    hub.create(stream, request);
    assert!(hub.next(stream).unwrap().created);
}

/// Reads the history that the hub wants.
fn history(kv: &Kv, hub: &mut Hub) {
    let wanted = hub.wants_history().expect("somebody is behind");
    let read = kv.history(wanted.from, wanted.max_bytes, wanted.prev_kv);
    hub.history(&read.unwrap());
}

fn watch(key: &'static str, start_revision: i64) -> WatchRequest {
    WatchRequest {
        key: Bytes::from_static(key.as_bytes()),
        start_revision,
        progress_notify: true,
        ..WatchRequest::default()
    }
}

#[test]
fn a_start_below_the_compacted_revision_is_created_then_canceled() {
    let (mut kv, mut hub, stream) = small();
    for _ in 0..5 {
        put(&mut kv, "a");
    }
    let compact = Command::Compact {
        revision: 4,
        physical: false,
    };
    kv.apply(LogId::new(1, 6), &compact.encode()).unwrap();
    hub.publish(&kv.take_events().unwrap());
    hub.create(stream, watch("a", 3));
    hub.create(stream, watch("a", 4));
    let created = hub.next(stream).unwrap();
    assert!(created.created && !created.canceled);
    let canceled = hub.next(stream).unwrap();
    assert!(canceled.canceled && canceled.compact_revision == 4 && canceled.cancel_reason.is_empty());
    assert!(
        hub.next(stream).unwrap().created,
        "at the compacted revision is allowed"
    );
    history(&kv, &mut hub);
    let events: Vec<i64> = hub
        .next(stream)
        .unwrap()
        .events
        .iter()
        .map(|event| event.kv.mod_revision)
        .collect();
    assert_eq!(events, [4, 5, 6]);
    assert_eq!(hub.wants_history(), None);
}

/// etcd #18089: a client may still watch from the compacted revision itself. So its events must exist even
/// after physical compaction.
#[test]
fn a_deletion_at_the_compacted_revision_is_told() {
    let (mut kv, mut hub, stream) = small();
    put(&mut kv, "a");
    put(&mut kv, "b");
    let commands = [
        Command::DeleteRange(DeleteRangeRequest {
            key: Bytes::from_static(b"a"),
            ..DeleteRangeRequest::default()
        }),
        Command::Compact {
            revision: 4,
            physical: true,
        },
    ];
    for command in commands {
        support::apply(&mut kv, &command).unwrap();
    }
    support::jobs(&mut kv, true);
    assert!(kv.physically_compacted(4));
    hub.publish(&kv.take_events().unwrap());
    hub.create(stream, watch("a", 4));
    history(&kv, &mut hub);
    assert!(hub.next(stream).unwrap().created);
    let told = hub.next(stream).expect("the deletion");
    let events: Vec<_> = told
        .events
        .iter()
        .map(|event| (event.kv.mod_revision, event.kv.version))
        .collect();
    assert_eq!(events, [(4, 0)]);
}

#[test]
fn a_future_start_gets_nothing_older_and_no_progress_before() {
    let (mut kv, mut hub, stream) = small();
    create(&mut hub, stream, watch("a", 4));
    hub.request_progress(stream);
    for _ in 0..2 {
        put(&mut kv, "a");
        hub.publish(&kv.take_events().unwrap());
        hub.notify_progress(stream);
    }
    assert_eq!(hub.next(stream), None);
    put(&mut kv, "a");
    hub.publish(&kv.take_events().unwrap());
    assert_eq!(hub.next(stream).unwrap().events[0].kv.mod_revision, 4);
    let progress = hub.next(stream).unwrap();
    assert_eq!(
        (progress.watch_id, progress.revision),
        (-1, 4),
        "the request was waiting"
    );
}

#[test]
fn progress_is_not_behind_events_that_were_read_from_history() {
    let (mut kv, mut hub, stream) = small();
    publish(&mut kv, &mut hub, "a");
    create(&mut hub, stream, watch("a", 2));
    hub.request_progress(stream);
    // The history has this change before the hub gets its batch.
    put(&mut kv, "a");
    history(&kv, &mut hub);
    assert_eq!(hub.next(stream).unwrap().revision, 3);
    for _ in 0..2 {
        hub.notify_progress(stream);
    }
    assert_eq!(hub.next(stream), None);
    hub.publish(&kv.take_events().unwrap());
    let progress = hub.next(stream).unwrap();
    assert_eq!((progress.watch_id, progress.revision), (-1, 3));
}

#[test]
fn progress_is_notified_after_a_quiet_interval_only() {
    let (mut kv, mut hub, stream) = small();
    hub.create(stream, watch("a", 0));
    hub.next(stream);
    hub.notify_progress(stream);
    let progress = hub.next(stream).unwrap();
    assert_eq!(
        (progress.watch_id, progress.revision, progress.events.len()),
        (0, 1, 0),
        "in the interval in which it was created, too"
    );
    publish(&mut kv, &mut hub, "a");
    hub.notify_progress(stream);
    assert_eq!(hub.next(stream).unwrap().events.len(), 1);
    assert_eq!(hub.next(stream), None, "suppressed after an event");
    publish(&mut kv, &mut hub, "b");
    let other = hub.open();
    hub.notify_progress(other);
    assert_eq!(hub.next(stream), None, "another stream's interval");
    hub.notify_progress(stream);
    assert_eq!(hub.next(stream).unwrap().revision, 3);
}

#[test]
fn closing_a_stream_forgets_its_watchers() {
    let (mut kv, mut hub, stream) = small();
    hub.create(stream, watch("a", 0));
    hub.close(stream);
    put(&mut kv, "a");
    hub.publish(&kv.take_events().unwrap());
    assert_eq!(hub.watchers(), (0, 0));
    assert!(hub.take_ready().is_empty());
}

#[test]
fn a_watcher_of_previous_versions_waits_for_history_that_has_them() {
    let (mut kv, mut hub, stream) = small();
    for _ in 0..2 {
        put(&mut kv, "a");
    }
    hub.publish(&kv.take_events().unwrap());
    hub.create(stream, watch("a", 2));
    let without = hub.wants_history().unwrap();
    assert!(!without.prev_kv);
    let history = kv
        .history(without.from, without.max_bytes, without.prev_kv)
        .unwrap();
    let with_before = WatchRequest {
        prev_kv: true,
        ..watch("a", 3)
    };
    hub.create(stream, with_before);
    hub.history(&history);
    assert_eq!(hub.watchers(), (1, 1), "what was read serves only the first");
    let wanted = hub.wants_history().unwrap();
    assert!(wanted.prev_kv && wanted.from == 3);
    hub.history(&kv.history(wanted.from, wanted.max_bytes, wanted.prev_kv).unwrap());
    let mut last = None;
    while let Some(response) = hub.next(stream) {
        last = Some(response);
    }
    let event = &last.unwrap().events[0];
    assert_eq!(event.prev_kv.as_ref().map(|kv| kv.mod_revision), Some(2));
}

fn publish(kv: &mut Kv, hub: &mut Hub, key: &'static str) {
    put(kv, key);
    kv.batch_applied();
    hub.publish(&kv.take_events().unwrap());
}

#[test]
fn unread_progress_notifications_do_not_pile_up() {
    let (mut kv, mut hub, stream) = small();
    create(&mut hub, stream, watch("a", 0));
    for _ in 0..100 {
        hub.request_progress(stream);
        hub.notify_progress(stream);
    }
    publish(&mut kv, &mut hub, "b");
    hub.request_progress(stream);
    let mut taken = Vec::new();
    while let Some(response) = hub.next(stream) {
        taken.push((response.watch_id, response.revision));
    }
    let now = kv.revision();
    assert_eq!(
        taken,
        [(-1, now - 1), (0, now - 1), (-1, now)],
        "the last request is answered with what was true after it"
    );
    for _ in 0..2 {
        hub.notify_progress(stream);
    }
    assert_eq!(
        hub.next(stream).map(|told| told.revision),
        Some(now),
        "and on it goes"
    );
}

#[test]
fn the_answers_that_a_client_has_not_read_are_counted() {
    let (_kv, mut hub, stream) = small();
    let other = hub.open();
    hub.create(other, watch("a", 0));
    let twice = WatchRequest {
        watch_id: 9,
        ..watch("a", 0)
    };
    // The hub refuses the second, which needs an answer too. It ignores the second cancellation.
    (0..2).for_each(|_| hub.create(stream, twice.clone()));
    (0..2).for_each(|_| hub.cancel(stream, 9));
    for left in (1..=3).rev() {
        assert_eq!(hub.queued_answers(stream), left);
        hub.next(stream).unwrap();
    }
    assert_eq!(hub.queued_answers(stream), 0);
    hub.close(stream);
    assert!(hub.next(other).unwrap().created);
}

/// The encoded events of each stream's next response, and how often `encode` was called.
fn encodings(hub: &mut Hub, streams: &[StreamId]) -> (Vec<Bytes>, usize) {
    let made = Cell::new(0);
    let mut forms = Vec::new();
    for stream in streams {
        let response = hub.next(*stream).expect("a response");
        forms.extend(response.events.encoded(|events| {
            made.set(made.get() + 1);
            Bytes::from(format!("{events:?}"))
        }));
    }
    (forms, made.get())
}

#[test]
fn watchers_that_want_the_same_share_one_encoding() {
    let (mut kv, mut hub, first) = small();
    let streams = [first, hub.open(), hub.open(), hub.open()];
    let with_before = WatchRequest {
        prev_kv: true,
        ..watch("a", 0)
    };
    let alike = [watch("a", 0), watch("a", 0), watch("a", 2), with_before];
    for (stream, request) in streams.iter().zip(alike) {
        create(&mut hub, *stream, request);
    }
    publish(&mut kv, &mut hub, "a");
    let (now, made) = encodings(&mut hub, &streams);
    assert_eq!(
        (now[0] == now[1], made),
        (true, 2),
        "one form with the version before, one without"
    );

    // Watchers that read the same history share the encoding.
    let late = [hub.open(), hub.open()];
    for stream in late {
        create(&mut hub, stream, watch("a", 2));
    }
    history(&kv, &mut hub);
    let (then, made) = encodings(&mut hub, &late);
    assert_eq!((then[0] == then[1], made), (true, 1));
}

/// Takes all responses of a stream and delivers history until nothing is left. Returns the number of events
/// of each watcher.
fn catch_up(kv: &Kv, hub: &mut Hub, stream: StreamId) -> BTreeMap<i64, usize> {
    let mut got: BTreeMap<i64, usize> = BTreeMap::new();
    loop {
        while let Some(response) = hub.next(stream) {
            *got.entry(response.watch_id).or_default() += response.events.len();
        }
        let Some(wanted) = hub.wants_history() else {
            return got;
        };
        hub.history(&kv.history(wanted.from, wanted.max_bytes, wanted.prev_kv).unwrap());
    }
}

#[test]
fn a_batch_comes_in_responses_of_bounded_size_each_of_whole_revisions() {
    let (mut kv, mut hub, stream) = with(HubOptions {
        fragment_bytes: 300,
        ..HubOptions::default()
    });
    create(&mut hub, stream, watch("a", 0));
    // Two of these fit.
    for key in ["a", "a", "b", "a", "a"] {
        put(&mut kv, key);
    }
    let op = RequestOp::Put(support::put("a", vec![7; 1_000]));
    let txn = TxnRequest {
        success: vec![op],
        ..TxnRequest::default()
    };
    kv.apply(LogId::new(1, 6), &Command::Txn(txn).encode()).unwrap();
    put(&mut kv, "b");
    hub.publish(&kv.take_events().unwrap());
    let mut taken = Vec::new();
    while let Some(response) = hub.next(stream) {
        assert!(!response.fragment, "nobody asked for fragments");
        taken.push((response.revision, response.events.len()));
    }
    assert_eq!(
        taken,
        [(3, 2), (6, 2), (8, 1)],
        "each header names what has come, the last all of it"
    );
}

/// All responses of a stream: the watcher, the revision in the header, and the revisions of the events.
fn all(hub: &mut Hub, stream: StreamId) -> Vec<(i64, i64, Vec<i64>)> {
    let responses = std::iter::from_fn(|| hub.next(stream));
    let revisions = |response: &WatchResponse| {
        response
            .events
            .iter()
            .map(|event| event.kv.mod_revision)
            .collect()
    };
    responses
        .map(|response| (response.watch_id, response.revision, revisions(&response)))
        .collect()
}

#[test]
fn events_that_wait_for_a_watcher_are_joined() {
    let (mut kv, mut hub, stream) = small();
    for key in ["a", "a", "b"] {
        create(&mut hub, stream, watch(key, 0));
    }
    for key in ["a", "b", "a"] {
        publish(&mut kv, &mut hub, key);
    }
    let other = hub.open();
    create(&mut hub, other, watch("a", 2));
    history(&kv, &mut hub);
    publish(&mut kv, &mut hub, "a");
    assert_eq!(
        all(&mut hub, stream),
        [(0, 5, vec![2, 4, 5]), (1, 5, vec![2, 4, 5]), (2, 3, vec![3])]
    );
    assert_eq!(all(&mut hub, other), [(0, 5, vec![2, 4, 5])], "history, too");
    publish(&mut kv, &mut hub, "a");
    assert_eq!(all(&mut hub, other), [(0, 6, vec![6])], "nothing waits any more");
}

/// A client resumes after the last revision that it was told. If events joined a response before that one, it
/// would get them twice.
#[test]
fn events_do_not_overtake_progress() {
    let (mut kv, mut hub, stream) = small();
    create(&mut hub, stream, watch("a", 0));
    publish(&mut kv, &mut hub, "a");
    hub.request_progress(stream);
    publish(&mut kv, &mut hub, "a");
    hub.notify_progress(stream);
    hub.notify_progress(stream);
    publish(&mut kv, &mut hub, "a");
    publish(&mut kv, &mut hub, "a");
    let expected = [
        (0, 2, vec![2]),
        (-1, 2, vec![]),
        (0, 3, vec![3]),
        (0, 3, vec![]),
        (0, 5, vec![4, 5]),
    ];
    assert_eq!(all(&mut hub, stream), expected);
}

#[test]
fn joined_responses_respect_the_size_limit() {
    let (mut kv, mut hub, stream) = with(HubOptions {
        fragment_bytes: 300,
        ..HubOptions::default()
    });
    create(&mut hub, stream, watch("a", 0));
    for _ in 0..5 {
        publish(&mut kv, &mut hub, "a");
    }
    let expected = [(0, 3, vec![2, 3]), (0, 5, vec![4, 5]), (0, 6, vec![6])];
    assert_eq!(all(&mut hub, stream), expected, "two of these fit");

    let (mut kv, mut hub, stream) = small();
    create(&mut hub, stream, watch("a", 0));
    for _ in 0..2_500 {
        publish(&mut kv, &mut hub, "a");
    }
    let sizes = |responses: Vec<(i64, i64, Vec<i64>)>| {
        responses
            .iter()
            .map(|(_, _, events)| events.len())
            .collect::<Vec<_>>()
    };
    assert_eq!(
        sizes(all(&mut hub, stream)),
        [1_000, 1_000, 500],
        "etcd's bound on revisions"
    );
    for _ in 0..1_500 {
        put(&mut kv, "a");
    }
    hub.publish(&kv.take_events().unwrap());
    assert_eq!(
        sizes(all(&mut hub, stream)),
        [1_000, 500],
        "of what comes at once, too"
    );
}

#[test]
fn a_negative_start_is_refused_as_compacted() {
    let (mut kv, mut hub, stream) = small();
    for start in [-1, i64::MIN] {
        hub.create(stream, watch("a", start));
        let refused = hub.next(stream).unwrap();
        assert_eq!(
            (refused.watch_id, refused.created, refused.canceled),
            (-1, true, true)
        );
        assert_eq!(
            (refused.compact_revision, refused.cancel_reason),
            (0, "etcdserver: mvcc: required revision has been compacted")
        );
    }
    publish(&mut kv, &mut hub, "a");
    assert_eq!((hub.next(stream), hub.watchers()), (None, (0, 0)));
}

#[test]
fn the_queue_of_a_stream_is_bounded_for_any_number_of_watchers() {
    const BOUND: usize = 100_000;
    let (mut kv, mut hub, stream) = with(HubOptions {
        stream_bytes: BOUND,
        ..HubOptions::default()
    });
    for _ in 0..200 {
        create(&mut hub, stream, watch("a", 0));
    }
    let other = hub.open();
    create(&mut hub, other, watch("a", 0));
    for _ in 0..50 {
        publish(&mut kv, &mut hub, "a");
    }
    assert_eq!(hub.watchers(), (1, 200), "the other stream has room");
    let mut queued = 0;
    while hub.next(stream).is_some() {
        queued += 1;
    }
    assert!(queued * size_of::<WatchResponse>() <= BOUND, "{queued} responses");
    assert!(queued >= 200, "{queued}: of use it is, too");

    let (mut kv, mut hub, stream) = with(HubOptions {
        stream_bytes: BOUND,
        ..HubOptions::default()
    });
    for _ in 0..200 {
        hub.create(stream, watch("a", 0));
    }
    for _ in 0..50 {
        publish(&mut kv, &mut hub, "a");
    }
    let got = catch_up(&kv, &mut hub, stream);
    assert_eq!((got.len(), hub.watchers()), (200, (200, 0)));
    assert!(
        got.values().all(|events| *events == 50),
        "nothing is lost: {got:?}"
    );
}

/// A client that reads slowly must not have the same history read for a few of its watchers at a time.
#[test]
fn history_is_read_a_few_times_for_any_number_of_slow_watchers() {
    const PORTION: usize = 4_000;
    const ROUNDS: usize = 4;
    let (mut kv, mut hub, stream) = with(HubOptions {
        stream_bytes: 16 * PORTION,
        history_bytes: PORTION,
        ..HubOptions::default()
    });
    let keys: Vec<String> = (0..1_000).map(|n| format!("{n:04}")).collect();
    for key in &keys {
        let key = Bytes::copy_from_slice(key.as_bytes());
        let request = WatchRequest {
            key,
            ..WatchRequest::default()
        };
        create(&mut hub, stream, request);
    }
    for key in keys.iter().cycle().take(ROUNDS * keys.len()) {
        support::apply(&mut kv, &Command::Put(support::put(key.clone(), ""))).unwrap();
        hub.publish(&kv.take_events().unwrap());
    }
    assert!(hub.watchers().1 > 700, "{:?}", hub.watchers());
    let (mut readings, mut events) = (0, 0);
    while hub.watchers().1 > 0 {
        if let Some(response) = hub.next(stream) {
            events += response.events.len();
        }
        if hub.wants_history().is_some() {
            history(&kv, &mut hub);
            readings += 1;
        }
    }
    events += std::iter::from_fn(|| hub.next(stream))
        .map(|response| response.events.len())
        .sum::<usize>();
    assert_eq!(events, ROUNDS * keys.len());
    // An event counts for some 130 bytes.
    let once = events * 130 / PORTION;
    assert!(
        readings <= 5 * once,
        "{readings} portions, of which {once} are the whole history"
    );
}

#[test]
fn new_watchers_of_old_revisions_do_not_hold_up_others() {
    let (mut kv, mut hub, stream) = with(HubOptions {
        history_bytes: 1_000,
        ..HubOptions::default()
    });
    for _ in 0..100 {
        publish(&mut kv, &mut hub, "a");
    }
    create(&mut hub, stream, watch("a", 90));
    let restless = hub.open();
    for readings in 1.. {
        // This client creates its watcher again as soon as it was served.
        hub.create(restless, watch("a", 2));
        while let Some(response) = hub.next(restless) {
            if !response.events.is_empty() {
                hub.cancel(restless, response.watch_id);
            }
        }
        history(&kv, &mut hub);
        // Meanwhile changes come faster than they are read.
        for _ in 0..20 {
            publish(&mut kv, &mut hub, "b");
        }
        if hub
            .next(stream)
            .is_some_and(|response| !response.events.is_empty())
        {
            break;
        }
        assert!(readings < 40, "it never comes to its turn");
    }
}
