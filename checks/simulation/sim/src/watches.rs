//! Watch clients. Each has a stream with some watchers at one node, and takes responses at its own pace. When
//! the node is gone, or at random, it continues at another node from the revision after its last event. All
//! responses are checked against the model's changes (S16): no event is missing, repeated, out of order, torn
//! or wrong, and no progress is reported ahead of events.

use std::sync::Arc;

use bytes::Bytes;
use quorate_base::NodeId;
use quorate_kv::watch::{StreamId, WatchRequest, WatchResponse};
use quorate_kv::{Event, EventKind};

use crate::checker::Violation;
use crate::coverage::Kind;
use crate::failure::{Failure, catch};
use crate::model::{Model, covers};
use crate::params::MS;
use crate::picture::Topic;
use crate::rng::Rng;
use crate::world::{Happening, World};

/// A client with a stream of watchers.
#[derive(Debug)]
pub(crate) struct WatchClient {
    rng: Rng,
    /// The node, its run, and the stream there.
    stream: Option<(NodeId, u64, StreamId)>,
    watchers: Vec<Watcher>,
    last_id: i64,
}

/// One watcher as its client sees it.
#[derive(Debug)]
pub(crate) struct Watcher {
    request: WatchRequest,
    /// The client has received everything before this revision. `None`: the watcher begins with the current
    /// revision, whatever that is.
    next: Option<i64>,
    /// The stream has confirmed the watcher.
    created: bool,
    /// The client has asked to cancel it.
    cancelling: bool,
    /// The fragments of an incomplete response.
    pieces: Vec<Arc<Event>>,
}

/// What a response tells the client besides its events.
#[derive(Debug, PartialEq, Eq)]
enum News {
    Nothing,
    /// The watcher continues after its last event.
    Resumed,
    Fragment,
    Progress,
    /// The watcher must start again, after the compaction.
    Compacted,
    Cancelled,
}

impl WatchClient {
    pub(crate) fn new(rng: Rng) -> WatchClient {
        WatchClient {
            rng,
            stream: None,
            watchers: Vec::new(),
            last_id: 0,
        }
    }

    /// Draws a watcher with a random range and start revision. `now` is about the cluster's revision. With
    /// `future`, the watcher may start after it.
    fn draw(&mut self, keys: u64, now: i64, future: bool) -> Watcher {
        let rng = &mut self.rng;
        let key = |rng: &mut Rng| Bytes::from(format!("key{:02}", rng.within(0..keys)));
        let (key, range_end) = match rng.below(5) {
            0 => (key(rng), Bytes::new()),
            1 => (key(rng), Bytes::from_static(b"\0")),
            2 => (key(rng), Bytes::from_static(b"kez")),
            3 => (Bytes::from_static(b"tmp"), Bytes::from_static(b"tmq")),
            _ => (Bytes::new(), Bytes::from_static(b"\0")),
        };
        let next = match rng.below(4) {
            0 => Some((now - rng.within(0..200) as i64).max(1)),
            1 if future => Some(now + rng.within(0..20) as i64),
            _ => None,
        };
        let request = WatchRequest {
            key,
            range_end,
            progress_notify: rng.coin(),
            no_put: rng.below(6) == 0,
            no_delete: rng.below(6) == 0,
            prev_kv: rng.coin(),
            fragment: rng.coin(),
            ..WatchRequest::default()
        };
        Watcher::new(request, next)
    }

    /// Starts a watcher under a new id. Returns the request to send.
    fn begin(&mut self, number: usize) -> WatchRequest {
        self.last_id += 1;
        let watcher = &mut self.watchers[number];
        (watcher.created, watcher.cancelling) = (false, false);
        watcher.pieces.clear();
        watcher.request.watch_id = self.last_id;
        watcher.request.start_revision = watcher.next.unwrap_or(0);
        watcher.request.clone()
    }

    /// Handles a response. Returns what it tells the client, and the watcher's number.
    fn receive(&mut self, response: &WatchResponse, model: &Model) -> Result<(News, usize), Violation> {
        if response.revision > model.revision() {
            return broken(format!("revision {} does not exist yet", response.revision));
        }
        if response.watch_id == -1 && !response.canceled && response.events.is_empty() {
            // Watchers that are still to be confirmed were requested later.
            for watcher in self.watchers.iter_mut().filter(|watcher| watcher.created) {
                watcher.complete(response.revision, model)?;
            }
            return Ok((News::Progress, 0));
        }
        let same = |watcher: &Watcher| watcher.request.watch_id == response.watch_id;
        match self.watchers.iter().position(same) {
            Some(number) => Ok((self.watchers[number].receive(response, model)?, number)),
            None => broken(format!("nobody has the id of {response:?}")),
        }
    }
}

impl Watcher {
    fn new(request: WatchRequest, next: Option<i64>) -> Watcher {
        Watcher {
            request,
            next,
            created: false,
            cancelling: false,
            pieces: Vec::new(),
        }
    }

    fn receive(&mut self, response: &WatchResponse, model: &Model) -> Result<News, Violation> {
        if response.created {
            return self.confirmed(response);
        }
        if !self.created {
            return broken(format!("told something before it was created: {response:?}"));
        }
        if response.canceled {
            return self.cancelled(response, model);
        }
        if response.events.is_empty() {
            if !self.request.progress_notify || response.fragment {
                return broken(format!("nobody asked for {response:?}"));
            }
            return self.complete(response.revision, model).map(|()| News::Progress);
        }
        self.pieces.extend(response.events.iter().cloned());
        if response.fragment {
            if !self.request.fragment {
                return broken("a revision was torn for one that cannot put it together");
            }
            return Ok(News::Fragment);
        }
        let events = std::mem::take(&mut self.pieces);
        self.check(&events, response.revision, model)
            .map(|()| News::Nothing)
    }

    fn confirmed(&mut self, response: &WatchResponse) -> Result<News, Violation> {
        if self.created || response.canceled {
            return broken(format!("a watcher was created twice, or refused: {response:?}"));
        }
        self.created = true;
        let resumed = self.request.start_revision > 0;
        self.next.get_or_insert(response.revision + 1);
        Ok(if resumed { News::Resumed } else { News::Nothing })
    }

    fn cancelled(&mut self, response: &WatchResponse, model: &Model) -> Result<News, Violation> {
        if response.compact_revision == 0 {
            return if self.cancelling {
                Ok(News::Cancelled)
            } else {
                broken(format!("nobody asked for its end: {}", response.cancel_reason))
            };
        }
        let (next, compacted) = (self.next.unwrap_or(0), response.compact_revision);
        if compacted > model.compacted() || compacted <= next {
            return broken(format!(
                "ended at {next} by compaction at {compacted}, and {} is compacted",
                model.compacted()
            ));
        }
        self.next = Some(compacted);
        Ok(News::Compacted)
    }

    /// The client must have all events up to `revision`.
    fn complete(&mut self, revision: i64, model: &Model) -> Result<(), Violation> {
        if !self.pieces.is_empty() {
            return broken(format!("progress to {revision} in the middle of a response"));
        }
        self.check(&[], revision, model)
    }

    /// `events` must be all events for this watcher up to `revision`.
    fn check(&mut self, events: &[Arc<Event>], revision: i64, model: &Model) -> Result<(), Violation> {
        let next = self.next.expect("a created watcher has begun somewhere");
        let mut received = events.iter();
        for expected in model.events(next, revision).filter(|event| self.wants(event)) {
            let Some(event) = received.next() else {
                let (at, key) = (expected.kv.mod_revision, &expected.kv.key);
                return broken(format!("told up to {revision}, and nothing of {key:?} at {at}"));
            };
            let same = (event.kind, event.sub, &event.kv) == (expected.kind, expected.sub, &expected.kv)
                && event.is_create() == expected.is_create();
            if !same || !self.is_before(event, expected, model.compacted()) {
                return broken(format!("told {event:?}, where there was {expected:?}"));
            }
        }
        if let Some(event) = received.next() {
            return broken(format!("told {event:?} from {next} up to {revision}"));
        }
        self.next = Some(next.max(revision + 1));
        Ok(())
    }

    /// Whether the previous version in the event is right. It must be there if it was requested, unless it
    /// may be compacted.
    fn is_before(&self, event: &Event, expected: &Event, compacted: i64) -> bool {
        match &event.prev_kv {
            None => !self.request.prev_kv || expected.prev_kv.is_none() || event.kv.mod_revision <= compacted,
            prev => *prev == expected.prev_kv,
        }
    }

    /// Whether it waits for a future revision.
    fn waits(&self, now: i64) -> bool {
        self.created && !self.cancelling && self.next.is_some_and(|next| next > now + 1)
    }

    fn wants(&self, event: &Event) -> bool {
        let kind = match event.kind {
            EventKind::Put => !self.request.no_put,
            EventKind::Delete => !self.request.no_delete,
        };
        kind && covers(&self.request.key, &self.request.range_end, &event.kv.key)
    }
}

fn broken<T>(what: impl Into<String>) -> Result<T, Violation> {
    Violation::because("S16", what.into())
}

impl World {
    /// Lets a watch client take responses.
    pub(crate) fn watch_turn(&mut self, number: usize) -> Result<(), Failure> {
        if self.silent {
            return Ok(());
        }
        let mut client = self.watch_clients[number]
            .take()
            .expect("it has one turn at a time");
        let result = self.serve_watcher(number, &mut client);
        let pace = if self.healing {
            50
        } else {
            client.rng.pick(&[40, 200, 1_000])
        };
        let pause = client.rng.within(0..pace * MS);
        self.watch_clients[number] = Some(client);
        self.after(pause, Happening::Watch(number));
        result
    }

    fn serve_watcher(&mut self, number: usize, client: &mut WatchClient) -> Result<(), Failure> {
        if let Some((id, run, _)) = client.stream {
            let host = self.hosts.get(&id);
            if host
                .is_some_and(|host| host.run == run && host.process.is_some() && host.paused_until > self.now)
            {
                return Ok(());
            }
            if !host.is_some_and(|host| host.run == run && host.process.is_some()) {
                client.stream = None;
            }
        }
        // In the end only members learn all events.
        if let Some((id, _, stream)) = client.stream
            && self.healing
            && !self.checker.commits().config().is_member(id)
        {
            self.process(id).expect("just seen").fanout.hub.close(stream);
            client.stream = None;
        }
        let Some((id, _, stream)) = client.stream else {
            return self.open_stream(number, client);
        };
        self.receive_all(number, client, id, stream)?;
        let (healing, now) = (self.healing, self.checker.machines.model().revision());
        let hub = &mut self.process(id).expect("just seen").fanout.hub;
        match client.rng.below(40) {
            _ if healing => {
                // A stream reports progress as a whole only when all its watchers have begun. So those that
                // wait for a future revision are cancelled.
                for watcher in client.watchers.iter_mut().filter(|watcher| watcher.waits(now)) {
                    watcher.cancelling = true;
                    hub.cancel(stream, watcher.request.watch_id);
                }
                hub.request_progress(stream);
            }
            0 => {
                hub.close(stream);
                client.stream = None;
            }
            1 => {
                let which = client.rng.below(client.watchers.len());
                let watcher = &mut client.watchers[which];
                watcher.cancelling = true;
                hub.cancel(stream, watcher.request.watch_id);
            }
            2..5 => hub.request_progress(stream),
            5..8 => hub.notify_progress(stream),
            _ => {}
        }
        self.hub_turn(id)
    }

    /// Takes all responses from the stream, or some of them.
    fn receive_all(
        &mut self,
        number: usize,
        client: &mut WatchClient,
        id: NodeId,
        stream: StreamId,
    ) -> Result<(), Failure> {
        let mut room = if self.healing {
            usize::MAX
        } else {
            client.rng.pick(&[0, 1, 3, usize::MAX, usize::MAX])
        };
        while room > 0 {
            room -= 1;
            let hub = &mut self.process(id).expect("it serves the stream").fanout.hub;
            let Some(response) = hub.next(stream) else { break };
            self.watch_responses += 1;
            self.watch_requests += u64::from(response.created);
            self.trace.mark(
                Topic::Client,
                self.now,
                Some(id),
                format_args!(
                    "watcher {number}.{} is told {}",
                    response.watch_id,
                    short(&response)
                ),
            );
            let (news, which) =
                client
                    .receive(&response, self.checker.machines.model())
                    .map_err(|violation| {
                        Violation::new(
                            violation.rule,
                            format!("watcher {number} at n{id}: {}", violation.what),
                        )
                    })?;
            let kind = match news {
                News::Nothing => None,
                News::Resumed => Some(Kind::WatchResumed),
                News::Fragment => Some(Kind::WatchFragment),
                News::Progress => Some(Kind::WatchProgress),
                News::Compacted => Some(Kind::WatchCompacted),
                News::Cancelled => Some(Kind::WatchCancelled),
            };
            kind.into_iter().for_each(|kind| self.coverage.hit(kind));
            if news == News::Cancelled {
                let now = self.checker.machines.model().revision();
                client.watchers[which] = client.draw(self.params.keys, now, !self.healing);
            }
            if matches!(news, News::Cancelled | News::Compacted) {
                let request = client.begin(which);
                let hub = &mut self.process(id).expect("it serves the stream").fanout.hub;
                hub.create(stream, request);
            }
        }
        Ok(())
    }

    /// Opens a stream at a random node, with all watchers of the client.
    fn open_stream(&mut self, number: usize, client: &mut WatchClient) -> Result<(), Failure> {
        let mut nodes = self.running();
        if self.healing {
            nodes.retain(|id| self.checker.commits().config().is_member(*id));
        }
        if nodes.is_empty() {
            return Ok(());
        }
        let id = client.rng.pick(&nodes);
        if client.watchers.is_empty() {
            let now = self.checker.machines.model().revision();
            for _ in 0..client.rng.within(1..4) {
                let watcher = client.draw(self.params.keys, now, !self.healing);
                client.watchers.push(watcher);
            }
        }
        let run = self.hosts[&id].run;
        let requests: Vec<_> = (0..client.watchers.len())
            .map(|which| client.begin(which))
            .collect();
        self.trace.mark(
            Topic::Client,
            self.now,
            Some(id),
            format_args!("watcher {number} watches {}", requests.len()),
        );
        let hub = &mut self.process(id).expect("it is running").fanout.hub;
        let opened = catch(|| {
            let stream = hub.open();
            requests
                .into_iter()
                .for_each(|request| hub.create(stream, request));
            stream
        });
        let stream = opened.map_err(|why| Failure::Crash(format!("the hub of n{id}: {why}")))?;
        client.stream = Some((id, run, stream));
        self.hub_turn(id)
    }

    /// Whether every watcher has received all events.
    pub(crate) fn watchers_know_all(&self) -> bool {
        let last = self.checker.machines.model().revision();
        let mut watchers = self
            .watch_clients
            .iter()
            .flatten()
            .flat_map(|client| &client.watchers);
        watchers.all(|watcher| watcher.created && watcher.next.is_some_and(|next| next > last))
    }
}

fn short(response: &WatchResponse) -> String {
    let WatchResponse {
        revision,
        events,
        created,
        canceled,
        compact_revision,
        fragment,
        ..
    } = response;
    let revisions = match (events.iter().next(), events.iter().next_back()) {
        (Some(first), Some(last)) => format!(", {} to {}", first.kv.mod_revision, last.kv.mod_revision),
        _ => String::new(),
    };
    let flags = [
        (created, "created, "),
        (canceled, "canceled, "),
        (fragment, "fragment, "),
    ];
    let flags: String = flags.iter().filter(|flag| *flag.0).map(|flag| flag.1).collect();
    let lost = if *compact_revision > 0 {
        format!("compacted at {compact_revision}, ")
    } else {
        String::new()
    };
    format!(
        "{flags}{lost}{} events{revisions}, revision {revision}",
        events.len()
    )
}

#[cfg(test)]
mod tests;
