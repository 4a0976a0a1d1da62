//! Events that stay in the store: which watchers get a span, what a cursor holds, and what a compaction does to it.

use std::sync::Arc;

use quorate_base::StateMachine;
use quorate_kv::watch::{Cursor, Format, Hub, HubOptions, Meter, StreamId, WatchRequest, WatchResponse};
use quorate_kv::*;
use quorate_testkit::disk::MemDisk;

use crate::support::{apply, jobs, put, snapshot, text};

const POOL: usize = 64 << 10;
const WINDOW: usize = 1000;

static FORMAT: Format = Format(|event, range, out| {
    let whole = format!("{event:?}").into_bytes();
    out.extend(&whole[range.start..range.end.min(whole.len())]);
    whole.len()
});

/// The responses of a cursor, and the revision at which it has failed.
fn run(kv: &Kv, mut cursor: Cursor, window: usize) -> (Vec<WatchResponse>, Option<i64>) {
    let mut responses = Vec::new();
    while !cursor.is_done() {
        match cursor.step(&kv.event_view(), window) {
            Ok(response) => responses.extend(response),
            Err(error) => {
                assert_eq!(error, Error::Compacted);
                return (responses, Some(cursor.resumable_at().expect("nothing was sent")));
            }
        }
    }
    (responses, None)
}

/// What the client gets for the hub's next response. Checks that slices would have the same.
pub fn take(kv: &Kv, hub: &mut Hub, stream: StreamId, window: usize) -> Option<Vec<WatchResponse>> {
    let response = hub.next(stream)?;
    if response.events.span().is_none() {
        return Some(vec![response]);
    }
    let (whole, compacted) = run(kv, Cursor::new(response.clone(), None), window);
    // The second cursor may share steps of the first.
    for _ in 0..2 {
        let mut parts = run(kv, Cursor::new(response.clone(), Some(&FORMAT)), window)
            .0
            .into_iter();
        for whole in &whole {
            let expected: String = whole.events.iter().map(|event| format!("{event:?}")).collect();
            let mut bytes = Vec::<u8>::new();
            while bytes.len() < expected.len() {
                let part = parts.next().unwrap();
                assert_eq!((part.revision, part.fragment), (whole.revision, whole.fragment));
                let slice = part.events.slice().unwrap();
                assert_eq!((slice.offset, slice.total), (bytes.len(), expected.len()));
                assert!(slice.bytes.len() <= window);
                bytes.extend(&slice.bytes);
            }
            assert!(bytes == expected.as_bytes());
        }
        assert_eq!(parts.next(), None);
    }
    if let Some(revision) = compacted {
        hub.rewind(stream, revision);
    }
    Some(whole)
}

struct Member {
    kv: Kv,
    hub: Hub,
    meter: Meter,
}

fn key(n: usize) -> String {
    format!("a{n:06}")
}

impl Member {
    /// A member with so many keys that begin with `a`. A delete of them is a bulk delete.
    fn new(keys: usize) -> Member {
        let options = Options {
            flush_bytes: 64 << 10,
            event_bytes: 100,
            ..Options::default()
        };
        let mut kv = Kv::open(Arc::new(MemDisk::default()), options).unwrap();
        for n in 0..keys {
            apply(&mut kv, &Command::Put(put(key(n), "v"))).unwrap();
        }
        jobs(&mut kv, true);
        kv.take_events();
        let meter = Meter::default();
        kv.keep_event_views(meter.clone(), POOL);
        let hub = Hub::new(HubOptions::default(), kv.revision(), 0)
            .with_meter(meter.clone())
            .with_pool(POOL);
        Member { kv, hub, meter }
    }

    fn watch(&mut self, key: &str, range_end: &str, start_revision: i64) -> StreamId {
        let stream = self.hub.open();
        let (key, range_end) = (text(key), text(range_end));
        self.hub.create(
            stream,
            WatchRequest {
                key,
                range_end,
                start_revision,
                prev_kv: true,
                ..Default::default()
            },
        );
        assert!(self.hub.next(stream).unwrap().created);
        stream
    }

    fn delete(&mut self) {
        let (key, range_end) = (text("a"), text("b"));
        apply(
            &mut self.kv,
            &Command::DeleteRange(DeleteRangeRequest {
                key,
                range_end,
                prev_kv: false,
            }),
        )
        .unwrap();
    }

    /// Ends a batch with a put and a compaction, and removes the compacted rows.
    fn put_and_compact(&mut self, key: &'static str) {
        apply(&mut self.kv, &Command::Put(put(key, ""))).unwrap();
        let revision = self.kv.revision();
        apply(
            &mut self.kv,
            &Command::Compact {
                revision,
                physical: true,
            },
        )
        .unwrap();
        self.hub.publish(&self.kv.take_events().unwrap());
        jobs(&mut self.kv, true);
        assert!(self.kv.physically_compacted(revision));
    }

    fn responses(&mut self, stream: StreamId) -> Vec<WatchResponse> {
        std::iter::from_fn(|| take(&self.kv, &mut self.hub, stream, WINDOW))
            .flatten()
            .collect()
    }
}

#[test]
fn a_delete_and_a_compaction_in_one_batch_cancel_no_watcher() {
    let mut member = Member::new(3000);
    let (all, other) = (member.watch("a", "b", 0), member.watch("b", "c", 0));
    member.delete();
    member.put_and_compact("c");
    assert_eq!(member.hub.watchers(), (2, 0));
    assert!(
        (1..POOL).contains(&member.meter.bytes()),
        "only the view is in memory"
    );
    assert_eq!(member.hub.next(other), None, "it does not even read the store");
    let [response] = &member.responses(all)[..] else {
        panic!("a revision is one response")
    };
    let previous = response
        .events
        .iter()
        .map(|event| event.prev_kv.clone().unwrap().key);
    assert!(previous.eq((0..3000).map(key)));
    assert_eq!(member.meter.bytes(), 0);
}

#[test]
fn watchers_of_single_keys_do_not_each_read_a_large_revision() {
    const KEYS: usize = 70_000;
    let mut member = Member::new(KEYS);
    let mut streams = Vec::new();
    // The first watchers are up to date, and the others read history.
    for start in [0, member.kv.revision() + 1] {
        streams.extend(
            (0..KEYS)
                .step_by(997)
                .chain([KEYS - 1])
                .map(|n| (n, member.watch(&key(n), "", start))),
        );
        if start == 0 {
            member.delete();
            member.hub.publish(&member.kv.take_events().unwrap());
        }
    }
    let part = member
        .kv
        .history_part(member.hub.wants_history().unwrap(), POOL)
        .unwrap();
    member.hub.catch_up(&part);
    let mut long_reads = 0;
    for (n, stream) in streams {
        let mut cursor = Cursor::new(member.hub.next(stream).unwrap(), None);
        let step = || (!cursor.is_done()).then(|| cursor.step(&member.kv.event_view(), 64 << 10).unwrap());
        let steps: Vec<_> = std::iter::from_fn(step).collect();
        long_reads += usize::from(steps.len() > 2);
        let events = steps.iter().flatten().flat_map(|response| response.events.iter());
        assert!(events.map(|event| event.kv.key.clone()).eq([key(n)]));
    }
    assert_eq!(long_reads, 1, "one cursor reads the outline");
}

#[test]
fn a_watcher_that_many_compactions_overtake_is_canceled_without_later_events() {
    let mut member = Member::new(0);
    let slow = member.watch("a", "b", 0);
    for _ in 0..4 {
        apply(&mut member.kv, &Command::Put(put("c", "v".repeat(POOL / 5 * 2)))).unwrap();
        member.put_and_compact("a");
        assert!(
            (POOL / 5 * 2..POOL).contains(&member.meter.bytes()),
            "older views give way"
        );
    }
    member.hub.request_progress(slow);
    let responses = member.responses(slow);
    assert_eq!((responses[0].canceled, responses[0].compact_revision), (true, 9));
    assert!(responses.iter().all(|response| response.events.is_empty()));
}

#[test]
fn a_watcher_cannot_be_rewound_between_the_fragments_of_a_revision() {
    let mut member = Member::new(3000);
    let options = HubOptions {
        fragment_bytes: 8 << 10,
        ..HubOptions::default()
    };
    member.hub = Hub::new(options, member.kv.revision(), 0)
        .with_meter(member.meter.clone())
        .with_pool(POOL);
    let (stream, key, range_end) = (member.hub.open(), text("a"), text("b"));
    member.hub.create(
        stream,
        WatchRequest {
            key,
            range_end,
            fragment: true,
            ..Default::default()
        },
    );
    assert!(member.hub.next(stream).unwrap().created);
    member.delete();
    member.hub.publish(&member.kv.take_events().unwrap());
    let (mut cursor, mut fragments) = (Cursor::new(member.hub.next(stream).unwrap(), None), 0);
    while !cursor.is_done() {
        if let Some(response) = cursor.step(&member.kv.event_view(), WINDOW).unwrap() {
            assert_eq!(cursor.resumable_at().is_none(), response.fragment);
            fragments += usize::from(response.fragment);
        }
    }
    assert!(fragments > 1);
}

#[test]
fn a_response_continues_after_a_snapshot_but_not_after_a_repair() {
    for is_compacted in [false, true] {
        let mut member = Member::new(100);
        let stream = member.watch("a", "b", 0);
        member.delete();
        member.hub.publish(&member.kv.take_events().unwrap());
        if is_compacted {
            member.put_and_compact("c");
        }
        let mut cursor = Cursor::new(member.hub.next(stream).unwrap(), Some(&FORMAT));
        let kv = &mut member.kv;
        while cursor.step(&kv.event_view(), WINDOW).unwrap().is_none() {}
        let copy = snapshot(kv);
        kv.restore(kv.applied(), &mut &copy[..]).unwrap();
        assert!(cursor.step(&kv.event_view(), WINDOW).unwrap().is_some());
        kv.rebuild(kv.applied(), &mut &copy[..]).unwrap();
        assert_eq!(cursor.step(&kv.event_view(), WINDOW), Err(Error::Compacted));
    }
}

#[test]
fn the_events_of_other_streams_do_not_take_the_view_of_a_slow_watcher() {
    let mut member = Member::new(3000);
    let slow = member.watch("a", "b", 0);
    member.delete();
    let _others = member.meter.charge(2 * POOL);
    (0..3).for_each(|_| member.put_and_compact("a"));
    let responses = member.responses(slow);
    assert!(!responses[0].canceled && responses[0].events.len() >= 3000);
}

#[test]
fn a_cursors_view_is_dropped_when_the_file_has_grown_too_much() {
    for (allowed, is_canceled) in [(u64::MAX, false), (100_000, true)] {
        let mut member = Member::new(3000);
        member.kv.limit_view_growth(|_| allowed);
        let slow = member.watch("a", "b", 0);
        member.delete();
        member.put_and_compact("c");
        apply(&mut member.kv, &Command::Put(put("c", "v".repeat(4 << 20)))).unwrap();
        jobs(&mut member.kv, true);
        let view = member.kv.read_view();
        assert!(
            view.growth_mark() >= member.kv.limit_view_growth(|_| allowed),
            "it is new"
        );
        let mark = member.kv.limit_view_growth(|_| allowed);
        assert!(member.kv.read_view().growth_mark() >= mark);
        assert_eq!(member.responses(slow)[0].canceled, is_canceled);
    }
}
