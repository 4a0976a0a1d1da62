//! A client's watch stream: its watchers by the client's ids, and its unsent responses.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::events::Piece;
use super::{Events, WatchResponse};

#[derive(Debug, Default)]
pub(super) struct Stream {
    /// The watchers by the client's ids.
    pub(super) ids: BTreeMap<i64, u64>,
    pub(super) next_id: i64,
    queue: VecDeque<Queued>,
    /// The number of responses taken so far. That is also the number of the first one in the queue.
    taken: u64,
    /// The watcher of the response that was taken last.
    pub(super) last_watcher: u64,
    /// The number of the response that got events last.
    latest: u64,
    /// Responses before this number get no more events. A progress response follows them, and its revision
    /// promises that all earlier events were sent.
    open: u64,
    /// The approximate memory that the queue takes.
    pub(super) queued: usize,
    /// Its unsynced watchers get no events until the client has read more.
    pub(super) full: bool,
    /// Answers to creates and cancels in the queue.
    pub(super) answers: usize,
    /// Whether the answer to a progress request is in the queue. The next answer waits until this one is
    /// taken.
    pub(super) progress: bool,
    /// Each watcher, after the revision from which it allows an answer to a progress request.
    pub(super) ready_at: BTreeSet<(i64, u64)>,
    /// The revision from which its unanswered progress request is due, if it has one.
    pub(super) due_at: Option<i64>,
}

impl Stream {
    /// The approximate memory that a new response with these events would add.
    pub(super) fn added_memory(&self, events: &Events) -> usize {
        size_of::<Queued>() + self.memory_of(events)
    }

    /// The approximate memory that the events add. Many watchers of the same keys on one stream share their
    /// events, so events shared with the last ones queued cost nothing.
    fn memory_of(&self, events: &Events) -> usize {
        let latest = self.latest.checked_sub(self.taken);
        let latest = latest.and_then(|at| self.queue.get(usize::try_from(at).ok()?));
        let shared = latest.is_some_and(|latest| latest.response.events.ends_with(events));
        if shared || events.span().is_some() {
            0
        } else {
            events.bytes()
        }
    }

    /// Queues a response for a watcher, with `bytes` of events. Returns the response's number.
    pub(super) fn push(
        &mut self,
        response: WatchResponse,
        kind: Kind,
        (watcher, bytes): (u64, usize),
    ) -> u64 {
        let added_memory = self.added_memory(&response.events);
        self.queued += added_memory;
        let number = self.taken + self.queue.len() as u64;
        match kind {
            Kind::Events => self.latest = number,
            Kind::Progress | Kind::Notification => self.open = number + 1,
            Kind::Answer | Kind::Canceled => {}
        }
        self.queue.push_back(Queued {
            response,
            kind,
            watcher,
            bytes,
            added_memory,
        });
        number
    }

    /// Adds events to the watcher's last response with events, if that is still in the queue and may get
    /// more.
    pub(super) fn join(&mut self, last: u64, piece: &Piece, revision: i64, limit: usize) -> bool {
        if last < self.open.max(self.taken) || piece.fragment {
            return false;
        }
        // The list of parts grows by doubling.
        let added_memory = self.memory_of(&piece.events) + 2 * size_of::<usize>();
        let at = usize::try_from(last - self.taken).expect("it is in the queue");
        let queued = &mut self.queue[at];
        if queued.response.fragment || !queued.response.events.join(&piece.events, limit) {
            return false;
        }
        queued.response.revision = revision;
        queued.bytes += piece.events.bytes();
        queued.added_memory += added_memory;
        self.queued += added_memory;
        self.latest = last;
        true
    }

    /// Decides whether the stream is full, after its queue has changed: from half of `bound` on, and until
    /// only a quarter is left. Returns whether that is new. It seldom is, since the hub then looks at all
    /// unsynced watchers of the stream.
    pub(super) fn update_full(&mut self, bound: usize) -> bool {
        let limit = if self.full { bound / 4 } else { bound / 2 };
        let full = self.queued > limit;
        std::mem::replace(&mut self.full, full) != full
    }

    /// Takes the next response.
    pub(super) fn pop(&mut self) -> Option<Queued> {
        let queued = self.queue.pop_front()?;
        self.queued -= queued.added_memory;
        self.taken += 1;
        self.last_watcher = queued.watcher;
        Some(queued)
    }

    /// Removes responses. The others get new numbers, so no more events join them.
    pub(super) fn retain(&mut self, keep: impl Fn(&Queued) -> bool) {
        self.taken += self.queue.len() as u64;
        self.queue.retain(keep);
        self.queued = self.queue.iter().map(|queued| queued.added_memory).sum();
    }
}

/// A queued response, with the watcher that it counts for and its size.
#[derive(Debug)]
pub(super) struct Queued {
    pub(super) response: WatchResponse,
    pub(super) kind: Kind,
    pub(super) watcher: u64,
    pub(super) bytes: usize,
    /// What it adds to the stream's `queued`.
    added_memory: usize,
}

/// The kind of a response. Each kind says what bounds the number of such responses in the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Events: the watcher's `queued`.
    Events,
    /// The answer to a create or cancel: the stream's `answers`.
    Answer,
    /// The answer to a progress request: the stream's `progress`.
    Progress,
    /// A progress notification: the watcher's `notified`.
    Notification,
    /// The server ends a watcher: its events are compacted, or its user may not read the keys. It comes once.
    Canceled,
}
