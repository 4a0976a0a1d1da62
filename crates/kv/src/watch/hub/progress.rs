//! Tells clients up to which revision they have all events. Each stream knows the revision from which a progress request
//! can be answered, so a pending request costs nothing until then.

use super::{Hub, NO_WATCH, Watcher};
use crate::watch::stream::Kind;
use crate::watch::{StreamId, work};

/// The revision of a watcher or a request that waits for something other than a later revision.
pub(super) const NOT_READY: i64 = i64::MAX;

impl Watcher {
    /// From this published revision on, a client may be told that the watcher has got everything up to it, and nothing
    /// later. History may hold changes whose batch the hub does not have yet.
    pub(super) fn ready_at(&self) -> i64 {
        work::count(1);
        if self.synced {
            self.start_revision.max(self.next - 1)
        } else {
            NOT_READY
        }
    }
}

impl Hub {
    /// A client requests progress. It gets one answer, when all watchers of the stream are synced and the
    /// previous answer was taken. Requests that wait together share one answer. A stream without watchers
    /// gets none, as in etcd.
    pub fn request_progress(&mut self, stream: StreamId) {
        if self.streams.get(&stream).is_some_and(|it| !it.ids.is_empty()) {
            self.await_progress(stream);
            self.answer_waiting();
        }
    }

    /// A stream's progress interval is over. Synced watchers that asked for notifications and had no event in
    /// it are told the revision. A client that has not taken the last notification gets no other.
    pub fn notify_progress(&mut self, stream: StreamId) {
        let Some(of) = self.streams.get(&stream) else {
            return;
        };
        let mut told = Vec::new();
        for (id, key) in &of.ids {
            let watcher = self
                .watchers
                .get_mut(key)
                .expect("a stream's watchers are in the map");
            let quiet = std::mem::replace(&mut watcher.quiet, true);
            if quiet && !watcher.notified && watcher.progress_notify && watcher.ready_at() <= self.revision {
                watcher.notified = true;
                told.push((*id, *key));
            }
        }
        for (id, key) in told {
            self.control(stream, id, (Kind::Notification, key), |_| {});
        }
    }

    /// Records that the stream has an unanswered request.
    pub(super) fn await_progress(&mut self, id: StreamId) {
        let stream = self.streams.get_mut(&id).expect("the stream is open");
        stream.due_at.get_or_insert(NOT_READY);
        self.update_due(id);
    }

    /// Records a change of a watcher's [`ready_at`](Watcher::ready_at). `None` stands for a watcher that does not exist.
    pub(super) fn update_ready(&mut self, id: StreamId, key: u64, before: Option<i64>, after: Option<i64>) {
        if let Some(stream) = self.streams.get_mut(&id).filter(|_| before != after) {
            if let Some(before) = before {
                stream.ready_at.remove(&(before, key));
            }
            stream.ready_at.extend(after.map(|after| (after, key)));
            self.update_due(id);
        }
    }

    /// Call this after a change of the stream's `ready_at` or `progress`.
    pub(super) fn update_due(&mut self, id: StreamId) {
        let stream = self.streams.get_mut(&id).expect("the stream is open");
        let Some(due_at) = &mut stream.due_at else {
            return;
        };
        self.waiting.remove(&(*due_at, id));
        *due_at = if stream.progress {
            NOT_READY
        } else {
            stream.ready_at.last().map_or(0, |(revision, _)| *revision)
        };
        self.waiting.insert((*due_at, id));
    }

    /// Answers the progress requests that are due.
    pub(super) fn answer_waiting(&mut self) {
        while let Some(&(due_at, id)) = self.waiting.first()
            && due_at <= self.revision
        {
            self.waiting.pop_first();
            self.streams.get_mut(&id).expect("the stream is open").due_at = None;
            self.control(id, NO_WATCH, (Kind::Progress, u64::MAX), |_| {});
        }
    }
}
