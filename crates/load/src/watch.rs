//! Watchers. Each has its own stream over the keys of the load and counts the events. When its stream breaks,
//! it continues where it was.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use http::request::Parts;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use tokio::sync::{Notify, watch};

use crate::client::after_failure;
use crate::link::{Connected, Link};
use crate::scan::{Field, Fields, Malformed};
use crate::tally::Events;
use crate::wire::{Duplex, Fault};
use crate::work::{Random, Stamp, frame};
use crate::worker::Order;

/// What the watchers of a thread have received.
#[derive(Debug)]
pub struct Received {
    events: RefCell<Events>,
    /// The run whose events count, and its start.
    run: Cell<Option<(u64, Instant)>>,
    /// The last order to the threads. It names a run before this thread has begun with it.
    ordered: watch::Receiver<Order>,
    open: Cell<usize>,
    opened: Notify,
}

impl Received {
    /// No events yet.
    pub fn new(ordered: watch::Receiver<Order>) -> Rc<Received> {
        Rc::new(Received {
            events: RefCell::new(Events::new()),
            run: Cell::new(None),
            ordered,
            open: Cell::new(0),
            opened: Notify::new(),
        })
    }

    /// From now on only the events of this run count.
    pub fn count(&self, run: u64, start: Instant) {
        self.run.set(Some((run, start)));
    }

    /// The start of the run with this id, if its events count. Other threads may have written them before
    /// this one has begun with the run.
    fn start_of(&self, run: u64) -> Option<Instant> {
        if self.run.get().is_none_or(|(current, _)| current != run)
            && let Order::Run(ordered) = &*self.ordered.borrow()
        {
            self.count(ordered.run_id, ordered.start);
        }
        let (current, start) = self.run.get()?;
        (current == run).then_some(start)
    }

    /// Waits until `watchers` watches are open. The error says why one of them is not.
    pub async fn wait_for_open(&self, watchers: usize, timeout: Duration) -> Result<(), String> {
        let open = async {
            while self.open.get() < watchers {
                self.opened.notified().await;
            }
        };
        tokio::time::timeout(timeout, open).await.map_err(|_| {
            let events = self.events.borrow();
            let why = events.errors.keys().next().map_or("no response", String::as_str);
            format!("only {} of {watchers} watches are open: {why}", self.open.get())
        })
    }

    /// Waits until `events` events have arrived, or none has for the time limit.
    pub async fn wait_for_events(&self, events: u64, timeout: Duration) {
        let begun = Instant::now();
        loop {
            let (count, last) = {
                let events = self.events.borrow();
                (events.latency.len(), events.last)
            };
            if count >= events || last.unwrap_or(begun).max(begun).elapsed() >= timeout {
                return;
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }

    /// Returns the counts and resets them.
    pub fn take(&self) -> Events {
        self.events.replace(Events::new())
    }
}

/// One watcher.
pub struct Watcher {
    /// The HTTP head of the call for each endpoint.
    pub heads: Rc<[Parts]>,
    ranges: Vec<WatchedRange>,
    /// All its watches have been open.
    is_open: bool,
    /// Its connection.
    pub link: Rc<Link>,
    /// Random numbers for the waits after failures.
    pub random: Random,
    /// The counters that it shares with the thread's other watchers.
    pub received: Rc<Received>,
    /// The connection it last used.
    held: Option<Connected>,
}

/// A range of keys that is watched. Its place among the watcher's ranges is the id of the watch.
struct WatchedRange {
    key: Bytes,
    range_end: Bytes,
    /// The first revision whose events have not been received. 0 before the watch is open. Some watches of a
    /// stream may lag behind others.
    next_revision: i64,
}

impl Watcher {
    /// A watcher that does not watch yet.
    pub fn new(
        heads: Rc<[Parts]>,
        ranges: Vec<(Bytes, Bytes)>,
        link: Rc<Link>,
        random: Random,
        received: Rc<Received>,
    ) -> Watcher {
        let watched = |(key, range_end)| WatchedRange {
            key,
            range_end,
            next_revision: 0,
        };
        Watcher {
            heads,
            is_open: false,
            ranges: ranges.into_iter().map(watched).collect(),
            link,
            random,
            received,
            held: None,
        }
    }

    /// Watches for as long as it is polled.
    pub async fn watch(mut self) {
        loop {
            let begun = Instant::now();
            let token = self.link.access.current();
            let Err(fault) = self.follow().await;
            self.link
                .failed(self.held.as_ref(), &fault, begun, Instant::now());
            *self
                .received
                .events
                .borrow_mut()
                .errors
                .entry(fault.to_string())
                .or_default() += 1;
            tokio::time::sleep(after_failure(&mut self.random)).await;
            // The server does not say in a form for programs whether it refused the token, so this renews it
            // after any error.
            let _ = self.link.access.renew(Some(&token)).await;
        }
    }

    /// Watches until an error occurs.
    async fn follow(&mut self) -> Result<std::convert::Infallible, Fault> {
        let up = self.link.refresh(&mut self.held).await?;
        let mut stream =
            Duplex::open(&mut up.send, self.link.access.request(&self.heads[up.endpoint])).await?;
        for (id, range) in (0..).zip(&self.ranges) {
            let create = WatchCreateRequest {
                watch_id: id,
                key: range.key.clone(),
                range_end: range.range_end.clone(),
                start_revision: range.next_revision,
                progress_notify: true,
                ..WatchCreateRequest::default()
            };
            let create = WatchRequest {
                request_union: Some(RequestUnion::CreateRequest(create)),
            };
            stream.send(frame(&create, &mut BytesMut::new()))?;
        }
        loop {
            let message = stream.receive().await?;
            self.take(&message)?;
        }
    }

    fn take(&mut self, message: &[u8]) -> Result<(), Fault> {
        let (now, mut next_revision) = (Instant::now(), 0);
        let answer = Answer::read(message, |event| {
            next_revision = event.revision + 1;
            let Some(stamp) = event.stamp else { return };
            if let Some(start) = self.received.start_of(stamp.run) {
                let sent = start + Duration::from_nanos(stamp.nanos);
                let latency = now.saturating_duration_since(sent);
                self.received.events.borrow_mut().note(latency, now);
            }
        })
        .map_err(|error| Fault::Unreadable(error.to_string()))?;
        if answer.cancelled {
            return Err(Fault::Connection("the server cancelled the watch".to_owned()));
        }
        let range = usize::try_from(answer.watch_id).ok();
        let Some(range) = range.and_then(|id| self.ranges.get_mut(id)) else {
            return Err(Fault::Unreadable(format!(
                "there is no watch {}",
                answer.watch_id
            )));
        };
        // An answer without events says that the watch has got all up to the answer's revision. The first one
        // says so only if the watch begins there.
        if next_revision == 0 && (!answer.created || range.next_revision == 0) {
            next_revision = answer.revision + 1;
        }
        range.next_revision = range.next_revision.max(next_revision);
        if !self.is_open && self.ranges.iter().all(|range| range.next_revision > 0) {
            self.is_open = true;
            self.received.open.set(self.received.open.get() + 1);
            self.received.opened.notify_one();
        }
        Ok(())
    }
}

/// The parts of a WatchResponse that matter here.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Answer {
    /// The revision of the store when the answer was sent.
    revision: i64,
    watch_id: i64,
    created: bool,
    cancelled: bool,
}

/// The parts of an event that matter here.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Event {
    revision: i64,
    stamp: Option<Stamp>,
}

impl Answer {
    fn read(message: &[u8], mut event: impl FnMut(Event)) -> Result<Answer, Malformed> {
        let mut answer = Answer::default();
        for field in Fields::of(message) {
            match field? {
                (1, Field::Bytes(header)) => {
                    for field in Fields::of(header) {
                        if let (3, Field::Number(revision)) = field? {
                            answer.revision = revision.cast_signed();
                        }
                    }
                }
                (2, Field::Number(id)) => answer.watch_id = id.cast_signed(),
                (3, Field::Number(created)) => answer.created = created != 0,
                (4, Field::Number(cancelled)) => answer.cancelled = cancelled != 0,
                (11, Field::Bytes(message)) => event(Event::read(message)?),
                _ => {}
            }
        }
        Ok(answer)
    }
}

impl Event {
    fn read(message: &[u8]) -> Result<Event, Malformed> {
        let mut event = Event::default();
        for field in Fields::of(message) {
            let (2, Field::Bytes(pair)) = field? else { continue };
            for field in Fields::of(pair) {
                match field? {
                    (3, Field::Number(revision)) => event.revision = revision.cast_signed(),
                    (5, Field::Bytes(value)) => event.stamp = Stamp::of(value),
                    _ => {}
                }
            }
        }
        Ok(event)
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use quorate_proto::etcdserverpb::{ResponseHeader, WatchResponse};
    use quorate_proto::mvccpb;

    use super::*;

    #[test]
    fn an_answer_is_read_as_it_was_written() {
        let event = |revision, value: Vec<u8>| mvccpb::Event {
            kv: Some(mvccpb::KeyValue {
                key: "00000001".into(),
                mod_revision: revision,
                value: value.into(),
                ..mvccpb::KeyValue::default()
            }),
            ..mvccpb::Event::default()
        };
        let header = ResponseHeader {
            revision: 90,
            ..ResponseHeader::default()
        };
        let message = WatchResponse {
            header: Some(header),
            watch_id: 3,
            created: true,
            events: vec![event(7, vec![1; 16]), event(8, vec![1; 15])],
            ..WatchResponse::default()
        };
        let mut events = Vec::new();
        let answer = Answer::read(&message.encode_to_vec(), |event| events.push(event));
        let expected = Answer {
            revision: 90,
            watch_id: 3,
            created: true,
            cancelled: false,
        };
        assert_eq!(answer, Ok(expected));
        let ones = 0x0101_0101_0101_0101;
        let stamp = Stamp {
            run: ones,
            nanos: ones,
        };
        let expected = [(7, Some(stamp)), (8, None)].map(|(revision, stamp)| Event { revision, stamp });
        assert_eq!(events, expected);
    }
}
