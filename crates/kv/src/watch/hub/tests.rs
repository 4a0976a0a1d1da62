//! The hub's work at two sizes. Ten times the watchers and events may cost about ten times as much.

use super::*;
use crate::types::{EventKind, KeyValue};
use crate::watch::{Epoch, MIN_WINDOW, event_bytes};

/// The hub's revision at first.
const START: i64 = 100_000;
const POOL: usize = 8 << 20;

fn key(n: usize) -> Bytes {
    format!("k{n:07}").into()
}

/// Watches `key(n)` alone, or as a prefix.
fn narrow(n: usize, start_revision: i64) -> WatchRequest {
    WatchRequest {
        key: key(n),
        range_end: if n.is_multiple_of(2) {
            Bytes::new()
        } else {
            key(n + 1)
        },
        watch_id: n as i64 + 1,
        start_revision,
        ..WatchRequest::default()
    }
}

fn events(keys: impl IntoIterator<Item = usize>, first: i64) -> Vec<Arc<Event>> {
    let put = |(n, mod_revision)| Event {
        kind: EventKind::Put,
        sub: 0,
        kv: KeyValue {
            key: key(n),
            mod_revision,
            ..KeyValue::default()
        },
        prev_kv: None,
    };
    keys.into_iter().zip(first..).map(put).map(Arc::new).collect()
}

struct Rig {
    hub: Hub,
    streams: Vec<StreamId>,
}

impl Rig {
    fn new(streams: usize, watchers: impl IntoIterator<Item = WatchRequest>) -> Rig {
        let mut hub = Hub::new(HubOptions::default(), START, 0).with_pool(POOL);
        let streams = Vec::from_iter((0..streams).map(|_| hub.open()));
        for (stream, request) in streams.iter().cycle().zip(watchers) {
            hub.create(*stream, request);
        }
        let mut rig = Rig { hub, streams };
        rig.responses();
        rig
    }

    fn batch(&self, keys: impl IntoIterator<Item = usize>) -> EventBatch {
        let events = events(keys, self.hub.revision + 1);
        EventBatch {
            revision: self.hub.revision + events.len() as i64,
            events,
            epoch: Some(Arc::new(Epoch::default())),
            ..EventBatch::default()
        }
    }

    fn publish(&mut self, keys: impl IntoIterator<Item = usize>) {
        self.hub.publish(&self.batch(keys));
    }

    fn responses(&mut self) -> Vec<WatchResponse> {
        let mut responses = Vec::new();
        for stream in self.hub.take_ready() {
            responses.extend(std::iter::from_fn(|| self.hub.next(stream)));
        }
        responses
    }
}

/// Each operation has `size` watchers, in one stream and in as many streams.
#[track_caller]
fn assert_proportional(operation: impl Fn(usize, usize)) {
    for has_one_stream in [true, false] {
        let [small, large] = [500, 5000].map(|size| {
            work::STEPS.set(0);
            operation(size, if has_one_stream { 1 } else { size });
            work::STEPS.get()
        });
        assert!(small >= 500 && large <= 15 * small, "{small} and {large} steps");
    }
}

#[test]
fn creating_watchers() {
    assert_proportional(|size, streams| {
        let mut rig = Rig::new(streams, (0..size).map(|n| narrow(n, START + 1)));
        for n in 0..size {
            let stream = rig.streams[n % streams];
            rig.hub.request_progress(stream);
            rig.hub.create(stream, narrow(size + n, n as i64));
        }
        assert_eq!(rig.hub.watchers(), (size + 1, size - 1));
    });
}

#[test]
fn canceling_watchers_while_progress_requests_wait() {
    assert_proportional(|size, streams| {
        let last = (size..size + streams).map(|n| narrow(n, START + 1));
        let mut rig = Rig::new(streams, (0..size).map(|n| narrow(n, 0)).chain(last));
        rig.streams.iter().for_each(|id| rig.hub.request_progress(*id));
        (0..size).for_each(|n| rig.hub.cancel(rig.streams[n % streams], n as i64 + 1));
        let responses = rig.responses();
        assert!(responses.len() == size && responses.iter().all(|it| it.canceled));
    });
}

#[test]
fn publishing_small_batches_while_progress_requests_wait() {
    assert_proportional(|size, streams| {
        let last = (size..size + streams).map(|n| narrow(n, 2 * START));
        let mut rig = Rig::new(streams, (0..size).map(|n| narrow(n, 0)).chain(last));
        rig.streams.iter().for_each(|id| rig.hub.request_progress(*id));
        (0..size / 2).for_each(|n| rig.publish([n, size - 1 - n]));
        let responses = rig.responses();
        assert!(responses.len() == size && responses.iter().all(|it| it.events.len() == 1));
    });
}

#[test]
fn publishing_a_large_batch_to_overlapping_ranges() {
    assert_proportional(|size, streams| {
        let from = |n| WatchRequest {
            range_end: Bytes::from_static(b"\0"),
            ..narrow(n, 0)
        };
        let mut rig = Rig::new(streams, (0..size).map(from));
        rig.publish(size..2 * size);
        assert!(rig.hub.meter.bytes() < 2 * POOL);
        assert_eq!(rig.responses().len().min(size), size);
    });
}

#[test]
fn answering_progress_requests() {
    assert_proportional(|size, streams| {
        let mut rig = Rig::new(streams, (0..size).map(|n| narrow(n, 0)));
        for n in 0..size {
            rig.hub.request_progress(rig.streams[n % streams]);
            assert_eq!(rig.responses().len(), 1);
        }
    });
}

#[test]
fn publishing_batches_whose_events_stay_in_the_store() {
    assert_proportional(|size, streams| {
        let mut rig = Rig::new(streams, (0..size).map(|n| narrow(n, 0)));
        for n in 0..size {
            let batch = rig.batch([n]).as_gap();
            rig.hub.publish(&batch);
        }
        let responses = rig.responses();
        assert!(responses.len() == size && responses.iter().all(|it| it.events.span().is_some()));
    });
}

#[test]
fn catching_up_from_one_part_of_history_or_from_many() {
    for part in [10, usize::MAX] {
        assert_proportional(|size, streams| {
            let first = START + 1 - size as i64;
            let mut rig = Rig::new(streams, (0..size).map(|n| narrow(n, first)));
            while let Some(HistoryWanted { from, .. }) = rig.hub.wants_history() {
                let events = events(((from - first) as usize..size).take(part), from);
                rig.hub.history(&History {
                    from,
                    through: from + events.len() as i64 - 1,
                    revision: START,
                    events,
                    ..History::default()
                });
            }
            assert_eq!((rig.hub.watchers(), rig.responses().len()), ((size, 0), size));
        });
    }
}

#[test]
fn only_few_events_stay_in_memory_while_the_pool_is_full() {
    let fitting = MIN_WINDOW / event_bytes(&events([0], 1)[0]);
    for (count, is_span) in [(fitting - 5, false), (fitting, true), (fitting + 1, true)] {
        let all = WatchRequest {
            range_end: key(count),
            ..narrow(0, 0)
        };
        let mut rig = Rig::new(1, [all]);
        let _others = rig.hub.meter.charge(2 * POOL);
        rig.publish(0..2 * count);
        let [response] = &rig.responses()[..] else {
            panic!("one response")
        };
        assert_eq!(response.events.first_revision(), Some(START + 1));
        assert_eq!(response.events.len(), if is_span { 0 } else { count });
    }
}
