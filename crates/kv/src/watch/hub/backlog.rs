//! What each watcher has yet to receive, for diagnostics. A caller can go through the watchers a few at a time,
//! and nothing is allocated for them.

use bytes::Bytes;

use super::Hub;
use crate::watch::StreamId;

/// The events that the hub still owes a watcher.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backlog {
    /// Identifies the watcher in this hub. Later watchers have higher numbers.
    pub number: u64,
    /// Its stream.
    pub stream: StreamId,
    /// Its ID in that stream.
    pub watch_id: i64,
    /// The first revision whose events may not have been taken. `None` if the watcher has got all of its events,
    /// however long ago the last one was.
    pub pending_from: Option<i64>,
}

impl Hub {
    /// The watchers with numbers from `from` on, in order.
    pub fn backlogs(&self, from: u64) -> impl Iterator<Item = Backlog> {
        self.watchers.range(from..).map(|(number, watcher)| Backlog {
            number: *number,
            stream: watcher.stream,
            watch_id: watcher.id,
            pending_from: if watcher.queued > 0 {
                Some(watcher.queued_from)
            } else if self.idle.watchers.contains(number) {
                self.idle.next()
            } else {
                (!watcher.synced).then_some(watcher.next)
            },
        })
    }

    /// The `key` and `range_end` of the watcher with this [number](Backlog::number), if it still exists.
    pub fn watched_keys(&self, number: u64) -> Option<(Bytes, Bytes)> {
        let watcher = self.watchers.get(&number)?;
        Some(self.groups[watcher.group].filter.keys())
    }

    /// The approximate memory of a stream's responses that have not been taken.
    pub fn queued_bytes(&self, stream: StreamId) -> usize {
        self.streams.get(&stream).map_or(0, |stream| stream.queued)
    }
}
