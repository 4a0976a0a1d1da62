//! [`Hub`]: the watchers of a node, and the delivery of events to them.

mod backlog;
mod idle;
mod progress;
mod spans;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::batch::{EventBatch, History, HistoryPart};
use super::cursor::SharedOutline;
use super::events::Piece;
use super::groups::{Filter, Groups};
use super::meter::Meter;
use super::stream::{Kind, Stream};
use super::{HistoryWanted, HubOptions, StreamId, WatchRequest, WatchResponse, work};
use crate::keyspace::Horizons;
use crate::types::Event;

pub use backlog::Backlog;
use progress::NOT_READY;
use spans::Source;

/// The watch id in responses that belong to no watcher.
const NO_WATCH: i64 = -1;

/// All watchers of a node.
#[derive(Debug)]
pub struct Hub {
    options: HubOptions,
    /// The last published revision.
    revision: i64,
    compacted: i64,
    horizons: Horizons,
    next_id: u64,
    streams: BTreeMap<StreamId, Stream>,
    watchers: BTreeMap<u64, Watcher>,
    /// The watchers, grouped by what they want.
    groups: Groups,
    /// The unsynced watchers, by the first revision that they miss.
    unsynced: BTreeSet<(i64, u64)>,
    /// Those of them that have [room](Hub::has_room) for events.
    readers: BTreeSet<(i64, u64)>,
    /// The other unsynced watchers.
    idle: idle::Idle,
    /// Streams with new responses since the last [`take_ready`](Hub::take_ready).
    ready: BTreeSet<StreamId>,
    /// Streams with an unanswered progress request, by their `due_at`.
    waiting: BTreeSet<(i64, StreamId)>,
    sweep: Sweep,
    meter: Meter,
    /// The memory for events. Without a limit, there are no spans.
    pool: Option<usize>,
    /// The last oversized revision in the history, with the horizons at which its outline is read.
    oversized: Option<((i64, Horizons), SharedOutline)>,
}

/// The progress of a sweep through history. Watchers that miss events between `at` and `end` are served next.
/// `end` bounds the sweep, so that watchers at earlier revisions get their turn even while changes come
/// faster than they are read.
#[derive(Debug, Default)]
struct Sweep {
    at: i64,
    end: i64,
}

impl Sweep {
    /// The watchers of a part of history were served.
    fn pass(&mut self, history: &History) {
        // No watcher was left ahead, so a new sweep begins.
        if !(self.at..=self.end).contains(&history.from) {
            self.end = history.revision;
        }
        self.at = history.through + 1;
    }
}

#[derive(Debug)]
struct Watcher {
    stream: StreamId,
    id: i64,
    group: u64,
    /// The first revision that it still wants. While it is synced, this is only a lower bound: it has got
    /// everything published so far.
    next: i64,
    synced: bool,
    start_revision: i64,
    progress_notify: bool,
    /// It got no event in this progress interval.
    quiet: bool,
    /// A progress notification is in the stream's queue.
    notified: bool,
    /// Bytes of its events in the stream's queue.
    queued: usize,
    /// While there are any, none of them is before this revision.
    queued_from: i64,
    /// The queue number of its last response with events.
    last_events: Option<u64>,
}

impl Hub {
    /// Creates a hub without watchers, at the store's current revisions. From then on the hub must see every
    /// batch.
    pub fn new(options: HubOptions, revision: i64, compacted: i64) -> Hub {
        Hub {
            options,
            revision,
            compacted,
            horizons: Horizons::default(),
            next_id: 0,
            streams: BTreeMap::new(),
            watchers: BTreeMap::new(),
            groups: Groups::default(),
            unsynced: BTreeSet::new(),
            readers: BTreeSet::new(),
            idle: idle::Idle::default(),
            ready: BTreeSet::new(),
            waiting: BTreeSet::new(),
            sweep: Sweep::default(),
            meter: Meter::default(),
            pool: None,
            oversized: None,
        }
    }

    /// Charges the events of all responses to `meter`, until the last response that has them is dropped.
    pub fn with_meter(self, meter: Meter) -> Hub {
        Hub { meter, ..self }
    }

    /// The last revision that was published to the hub.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// The number of synced and of unsynced watchers.
    pub fn watchers(&self) -> (usize, usize) {
        let unsynced = self.unsynced.len() + self.idle.watchers.len();
        (self.watchers.len() - unsynced, unsynced)
    }

    /// Opens a stream.
    pub fn open(&mut self) -> StreamId {
        let id = StreamId(self.new_id());
        self.streams.insert(id, Stream::default());
        id
    }

    /// Closes a stream with all its watchers.
    pub fn close(&mut self, stream: StreamId) {
        // Waking a watcher needs its stream.
        self.wake_stream(stream);
        if let Some(closed) = self.streams.remove(&stream) {
            for watcher in closed.ids.into_values() {
                self.remove_watcher(watcher);
            }
            if let Some(due_at) = closed.due_at {
                self.waiting.remove(&(due_at, stream));
            }
        }
        self.ready.remove(&stream);
    }

    /// Creates a watcher. The answer, created or refused, is queued on the stream.
    pub fn create(&mut self, stream: StreamId, mut request: WatchRequest) {
        let key = self.next_id;
        let Some(to) = self.streams.get_mut(&stream) else {
            return;
        };
        if request.start_revision < 0 {
            return self.refuse(stream, "etcdserver: mvcc: required revision has been compacted");
        }
        if request.key.is_empty() {
            request.key = Bytes::from_static(b"\0");
        }
        let Some(filter) = Filter::new(&request) else {
            return self.refuse(stream, "mvcc: watcher range is empty");
        };
        let mut id = request.watch_id;
        if id == 0 {
            while to.ids.contains_key(&to.next_id) {
                to.next_id += 1;
            }
            id = to.next_id;
            to.next_id += 1;
        } else if to.ids.contains_key(&id) {
            return self.refuse(stream, "mvcc: duplicate watch ID provided on the WatchStream");
        }
        to.ids.insert(id, key);
        self.next_id += 1;

        let next = if request.start_revision > 0 {
            request.start_revision
        } else {
            self.revision + 1
        };
        let synced = next > self.revision;
        let group = self.groups.join(filter);
        let watcher = Watcher {
            stream,
            id,
            group,
            next,
            synced,
            start_revision: request.start_revision,
            progress_notify: request.progress_notify,
            quiet: true,
            notified: false,
            queued: 0,
            queued_from: 0,
            last_events: None,
        };
        self.update_ready(stream, key, None, Some(watcher.ready_at()));
        self.watchers.insert(key, watcher);
        if synced {
            self.groups.sync(group, key);
        } else {
            self.add_unsynced(next, key);
        }
        self.answer(stream, id, |response| response.created = true);
        self.cancel_compacted();
    }

    /// Answers a create that is refused.
    pub fn refuse(&mut self, stream: StreamId, reason: &'static str) {
        self.answer(stream, NO_WATCH, |response| {
            response.created = true;
            response.canceled = true;
            response.cancel_reason = reason;
        });
    }

    /// Cancels a watcher and queues the answer. Unknown ids are ignored, as in etcd.
    pub fn cancel(&mut self, stream: StreamId, watch_id: i64) {
        let Some(from) = self.streams.get_mut(&stream) else {
            return;
        };
        if let Some(watcher) = from.ids.remove(&watch_id) {
            self.remove_watcher(watcher);
            self.answer(stream, watch_id, |response| response.canceled = true);
            self.answer_waiting();
        }
    }

    /// Delivers the events of applied commands.
    pub fn publish(&mut self, batch: &EventBatch) {
        assert!(
            batch.revision >= self.revision || batch.gap,
            "batches come in order"
        );
        self.observe(&batch.horizons);
        if batch.gap {
            self.deliver_gap(batch);
        } else {
            self.deliver_to_synced(batch);
        }
        batch.wanted.set(self.groups.want_prev_kv());
        self.revision = batch.revision;
        self.compacted = batch.compacted;
        self.cancel_compacted();
        self.answer_waiting();
    }

    /// Call this before [`history`](Hub::history), with the horizons of the state that it was read from.
    pub fn observe(&mut self, horizons: &Horizons) {
        self.horizons.advance(horizons);
    }

    /// Events are missing, so the synced watchers read them from history.
    fn fall_behind(&mut self, revision: i64) {
        let missed = self.revision + 1;
        let synced: Vec<u64> = self
            .watchers
            .iter()
            .filter(|(_, w)| w.synced)
            .map(|(key, _)| *key)
            .collect();
        for key in synced {
            let next = self.watchers[&key].next.max(missed);
            if next <= revision {
                self.unsync(key, next);
            }
        }
    }

    /// Collects the events for each group once. All its synced watchers share them.
    fn deliver_to_synced(&mut self, batch: &EventBatch) {
        let (Some(first), Some(last)) = (batch.events.first(), batch.events.last()) else {
            return;
        };
        if self.groups.matcher.is_empty() {
            return;
        }
        let (first, through) = (first.kv.mod_revision, last.kv.mod_revision);
        // Watchers that keep up have a share that those which read history cannot fill.
        let limit = self.pool.map(|pool| pool / 2 * 3);
        let hides_reserved = self.horizons.has_reserved_keys;
        let source = Source::new(
            &batch.events,
            through,
            hides_reserved,
            batch.epoch.as_ref().zip(limit),
        );
        for id in self.groups.matcher.find(&source.by_key.bounds()) {
            let group = &self.groups[id];
            let members: Vec<u64> = group.synced.iter().copied().collect();
            if group.filter.prev_kv && !batch.prev_kv {
                // No watcher wanted `prev_kv` when these were applied, so history must provide it.
                let Some(first) = source.by_key.first_revision(&group.filter) else {
                    continue;
                };
                for key in members {
                    let next = self.watchers[&key].next.max(first);
                    if next <= through {
                        self.unsync(key, next);
                    }
                }
                continue;
            }
            let shared = self.offer(&source, id, first);
            for key in members {
                // The watcher may start in the middle of this batch, or after it.
                let next = self.watchers[&key].next;
                if next <= first {
                    self.deliver(key, self.choose(key, &shared), through);
                } else if next <= through {
                    let own = self.offer(&source, id, next);
                    self.deliver(key, self.choose(key, &own), through);
                }
            }
        }
    }

    /// Queues published events for a synced watcher. If that is too much for its queue or stream, the watcher
    /// becomes unsynced.
    fn deliver(&mut self, key: u64, pieces: &[Piece], through: i64) {
        let Some(first) = pieces.first().and_then(|piece| piece.events.first_revision()) else {
            return;
        };
        let watcher = &self.watchers[&key];
        let stream = &self.streams[&watcher.stream];
        let bytes: usize = pieces.iter().map(|piece| piece.events.bytes()).sum();
        let added_memory: usize = pieces
            .iter()
            .map(|piece| stream.added_memory(&piece.events))
            .sum();
        let too_much = |queued, more, limit| queued > 0 && queued + more > limit;
        if too_much(watcher.queued, bytes, self.options.queue_bytes)
            || too_much(stream.queued, added_memory, self.options.stream_bytes)
        {
            self.unsync(key, first);
        } else {
            self.enqueue(key, pieces, through);
        }
    }

    /// Splits events into responses. Few small events need only one.
    fn pieces(&self, events: Vec<Arc<Event>>, fragments: bool) -> Vec<Piece> {
        if events.is_empty() {
            return Vec::new();
        }
        let pieces = Piece::cut(events, fragments, self.options.fragment_bytes);
        pieces.iter().for_each(|piece| piece.events.charge(&self.meter));
        pieces
    }

    /// The part of history to read next, for unsynced watchers that have room. The caller reads one part at a
    /// time.
    ///
    /// The hub goes through history in sweeps. The next watcher in a sweep comes before those that the sweep
    /// has passed. So it gets its turn even if many others start again at the beginning.
    pub fn wants_history(&self) -> Option<HistoryWanted> {
        let idle_from = |from: i64| self.idle.next().filter(|next| *next >= from);
        let first_from = |from: i64| {
            let reader = self.readers.range((from, 0)..).next().map(|(next, _)| *next);
            reader.into_iter().chain(idle_from(from)).min()
        };
        let ahead = first_from(self.sweep.at).filter(|next| *next <= self.sweep.end);
        let from = ahead.or_else(|| first_from(i64::MIN))?;
        let mut readers = self.readers.range((from, 0)..);
        Some(HistoryWanted {
            from,
            max_bytes: self.options.history_bytes,
            prev_kv: idle_from(from).is_some() && self.idle.want_prev_kv > 0
                || self.groups.want_prev_kv() && readers.any(|(_, key)| self.filter_of(key).prev_kv),
        })
    }

    fn filter_of(&self, key: &u64) -> &Filter {
        &self.groups[self.watchers[key].group].filter
    }

    /// A slow watcher waits until half its queue is free. Otherwise it would read one event at a time. It
    /// also waits while its stream is full.
    fn has_room(&self, watcher: &Watcher) -> bool {
        work::count(1);
        watcher.queued <= self.options.queue_bytes / 2 && !self.streams[&watcher.stream].full
    }

    /// Whether a watcher belongs in `readers`.
    fn can_read(&self, key: u64) -> bool {
        let watcher = &self.watchers[&key];
        !watcher.synced && !self.idle.watchers.contains(&key) && self.has_room(watcher)
    }

    /// A stream became full, or has room again.
    fn update_readers(&mut self, stream: StreamId) {
        // Idle watchers would go on through history, and leave behind each one that has an event and no room.
        if self.streams[&stream].full {
            self.wake_stream(stream);
        }
        for (_, key) in self.streams[&stream].ready_at.range((NOT_READY, 0)..) {
            let watcher = &self.watchers[key];
            let at = (watcher.next, *key);
            if self.can_read(*key) {
                self.readers.insert(at);
            } else {
                self.readers.remove(&at);
            }
        }
    }

    fn add_unsynced(&mut self, next: i64, key: u64) {
        self.unsynced.insert((next, key));
        if self.has_room(&self.watchers[&key]) {
            self.readers.insert((next, key));
        }
    }

    fn remove_unsynced(&mut self, next: i64, key: u64) {
        self.unsynced.remove(&(next, key));
        self.readers.remove(&(next, key));
    }

    /// Delivers a part of history.
    pub fn history(&mut self, history: &History) {
        self.history_for(history, None);
    }

    fn history_for(&mut self, history: &History, part: Option<&HistoryPart>) {
        self.compacted = self.compacted.max(history.compacted);
        self.cancel_compacted();
        let epoch = part.map(|part| &part.epoch).zip(self.pool);
        let source = Source::new(
            &history.events,
            history.through,
            self.horizons.has_reserved_keys,
            epoch,
        );
        let is_oversized = part.is_some_and(|part| part.is_oversized);
        self.advance_idle(history, &source.by_key, !is_oversized);
        let served: Vec<u64> = self
            .readers
            .range((history.from, 0)..=(history.through, u64::MAX))
            .map(|(_, key)| *key)
            .filter(|key| history.prev_kv || !self.filter_of(key).prev_kv)
            .collect();
        self.sweep.pass(history);
        // Watchers of one group that miss the same revisions share the responses.
        let (mut read, mut idle) = (BTreeMap::new(), Vec::new());
        for key in served {
            if self.filter_of(&key).is_reserved {
                let (first, range_end) = self.filter_of(&key).keys();
                let compacted = self.horizons.of_range(&first, &range_end);
                if self.watchers[&key].next < compacted {
                    self.end(key, |response| response.compact_revision = compacted);
                    continue;
                }
            }
            let watcher = &self.watchers[&key];
            // Most streams take all of it at once, so it need not be read again for some of their watchers.
            if self.streams[&watcher.stream].queued > self.options.stream_bytes / 4 * 3 {
                continue;
            }
            let (group, next) = (watcher.group, watcher.next);
            let offer = read.entry((group, next)).or_insert_with(|| match part {
                Some(part) if part.is_oversized => self.offer_oversized(part, group, next),
                _ => self.offer(&source, group, next),
            });
            let pieces = self.choose(key, offer);
            if !pieces.is_empty() {
                self.enqueue(key, pieces, history.through);
            } else if history.through < self.revision && !self.filter_of(&key).is_reserved {
                idle.push(key);
            }
            self.advance(key, history.through + 1);
        }
        self.make_idle(idle, history.through + 1);
        self.answer_waiting();
    }

    /// An unsynced watcher has got everything before `next`.
    fn advance(&mut self, key: u64, next: i64) {
        self.remove_unsynced(self.watchers[&key].next, key);
        let watcher = self
            .watchers
            .get_mut(&key)
            .expect("keys of unsynced watchers are in the map");
        watcher.next = next;
        if next > self.revision {
            watcher.synced = true;
            self.groups.sync(watcher.group, key);
            let (stream, ready_at) = (watcher.stream, watcher.ready_at());
            self.update_ready(stream, key, Some(NOT_READY), Some(ready_at));
        } else {
            self.add_unsynced(next, key);
        }
    }

    /// A synced watcher now misses events from `next` on.
    fn unsync(&mut self, key: u64, next: i64) {
        let watcher = self
            .watchers
            .get_mut(&key)
            .expect("keys of synced watchers are in the map");
        assert!(watcher.synced, "only a synced watcher falls behind");
        let (stream, ready_at) = (watcher.stream, watcher.ready_at());
        watcher.synced = false;
        watcher.next = next;
        self.groups.unsync(watcher.group, key);
        self.update_ready(stream, key, Some(ready_at), Some(NOT_READY));
        self.add_unsynced(next, key);
    }

    /// Cancels the watchers that miss compacted events. Their clients must start again.
    fn cancel_compacted(&mut self) {
        if self.idle.next().is_some_and(|next| next < self.compacted) {
            self.wake_all();
        }
        while let Some((next, key)) = self.unsynced.first().copied()
            && next < self.compacted
        {
            let compacted = self.compacted;
            self.end(key, |response| response.compact_revision = compacted);
        }
    }

    /// Cancels the watchers for which `why` has a reason. It gets a watcher's stream, `key` and `range_end`.
    pub fn cancel_if(&mut self, why: impl Fn(StreamId, &Bytes, &Bytes) -> Option<&'static str>) {
        let canceled = self.watchers.iter().filter_map(|(key, watcher)| {
            let (first, range_end) = self.groups[watcher.group].filter.keys();
            Some((*key, why(watcher.stream, &first, &range_end)?))
        });
        for (key, reason) in canceled.collect::<Vec<_>>() {
            self.end(key, |response| response.cancel_reason = reason);
        }
        self.answer_waiting();
    }

    /// Cancels a watcher on behalf of the server, not of its client.
    fn end(&mut self, key: u64, set: impl FnOnce(&mut WatchResponse)) {
        let (stream, id) = (self.watchers[&key].stream, self.watchers[&key].id);
        self.remove_watcher(key);
        if let Some(stream) = self.streams.get_mut(&stream) {
            stream.ids.remove(&id);
        }
        self.control(stream, id, (Kind::Canceled, u64::MAX), |response| {
            response.canceled = true;
            set(response);
        });
    }

    /// The streams that got something to send since the last call.
    pub fn take_ready(&mut self) -> Vec<StreamId> {
        std::mem::take(&mut self.ready).into_iter().collect()
    }

    /// How many answers to creates and cancels a stream has yet to take. To bound them, pass on no more of its requests.
    pub fn queued_answers(&self, stream: StreamId) -> usize {
        self.streams.get(&stream).map_or(0, |stream| stream.answers)
    }

    /// The next response of a stream. Taking it makes room for more.
    pub fn next(&mut self, id: StreamId) -> Option<WatchResponse> {
        let stream = self.streams.get_mut(&id)?;
        let queued = stream.pop()?;
        let changed = stream.update_full(self.options.stream_bytes);
        match queued.kind {
            Kind::Answer => stream.answers -= 1,
            Kind::Progress => {
                stream.progress = false;
                self.update_due(id);
                self.answer_waiting();
            }
            Kind::Events | Kind::Notification => {
                if let Some(watcher) = self.watchers.get_mut(&queued.watcher) {
                    watcher.queued -= queued.bytes;
                    if queued.kind == Kind::Events {
                        watcher.queued_from = queued.response.revision + i64::from(!queued.response.fragment);
                    }
                    watcher.notified &= queued.kind != Kind::Notification;
                    let next = watcher.next;
                    if self.can_read(queued.watcher) {
                        self.readers.insert((next, queued.watcher));
                    }
                }
            }
            Kind::Canceled => {}
        }
        if changed {
            self.update_readers(id);
        }
        Some(queued.response)
    }

    /// Queues events for a watcher, one response for each piece. The first piece joins the watcher's last
    /// unsent response if possible, so a slow client gets fewer and larger responses. After this the watcher
    /// has got everything up to `through`.
    fn enqueue(&mut self, key: u64, pieces: &[Piece], through: i64) {
        let watcher = self
            .watchers
            .get_mut(&key)
            .expect("whoever is enqueued to is in the map");
        let stream = self
            .streams
            .get_mut(&watcher.stream)
            .expect("watchers go with their stream");
        let prev_kv = self.groups[watcher.group].filter.prev_kv;
        watcher.quiet = false;
        if watcher.queued == 0 {
            let first = pieces.first().and_then(|piece| piece.events.first_revision());
            watcher.queued_from = first.unwrap_or(through);
        }
        let last = pieces.len().saturating_sub(1);
        for (n, Piece { events, fragment }) in pieces.iter().enumerate() {
            let bytes = events.bytes();
            watcher.queued += bytes;
            // A client resumes after the revision of its last response. So a response must not name a
            // revision whose events only a later one has.
            let so_far = pieces[n].last_revision().filter(|_| n < last);
            let revision = so_far.unwrap_or(through);
            let limit = self.options.fragment_bytes;
            if watcher
                .last_events
                .is_some_and(|last| stream.join(last, &pieces[n], revision, limit))
            {
                continue;
            }
            let response = WatchResponse {
                revision,
                watch_id: watcher.id,
                fragment: *fragment,
                prev_kv,
                events: events.clone(),
                ..WatchResponse::default()
            };
            watcher.last_events = Some(stream.push(response, Kind::Events, (key, bytes)));
        }
        let id = watcher.stream;
        self.ready.insert(id);
        if stream.update_full(self.options.stream_bytes) {
            self.update_readers(id);
        }
    }

    /// Queues the answer to a create or cancel.
    fn answer(&mut self, to: StreamId, watch_id: i64, set: impl FnOnce(&mut WatchResponse)) {
        let Some(stream) = self.streams.get_mut(&to) else {
            return;
        };
        stream.answers += 1;
        self.control(to, watch_id, (Kind::Answer, u64::MAX), set);
    }

    /// Queues a response without events, on behalf of a watcher or (`u64::MAX`) none.
    fn control(
        &mut self,
        to: StreamId,
        watch_id: i64,
        (kind, watcher): (Kind, u64),
        set: impl FnOnce(&mut WatchResponse),
    ) {
        let mut response = WatchResponse {
            revision: self.revision,
            watch_id,
            ..WatchResponse::default()
        };
        set(&mut response);
        if let Some(stream) = self.streams.get_mut(&to) {
            stream.progress |= kind == Kind::Progress;
            stream.push(response, kind, (watcher, 0));
            self.ready.insert(to);
            if stream.update_full(self.options.stream_bytes) {
                self.update_readers(to);
            }
        }
    }

    /// Removes a watcher from everything but its stream.
    fn remove_watcher(&mut self, key: u64) {
        self.wake(key);
        if let Some(watcher) = self.watchers.remove(&key) {
            if watcher.synced {
                self.groups.unsync(watcher.group, key);
            } else {
                self.remove_unsynced(watcher.next, key);
            }
            self.groups.leave(watcher.group);
            self.update_ready(watcher.stream, key, Some(watcher.ready_at()), None);
        }
    }

    fn new_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id - 1
    }
}
