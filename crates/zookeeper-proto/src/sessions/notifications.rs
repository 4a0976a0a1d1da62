//! Queues notifications within the memory for output. Each is encoded once, and connections that get the same ones
//! from a log entry share them.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use quorate_kv::zookeeper::Change;
use quorate_kv::zookeeper::permission::READ;

use super::Sessions;
use crate::output::SharedFrames;
use crate::wire::response;
use crate::{CloseReason, ConnectionId};

/// A connection with at most this much output is never closed as slow.
const SMALL_BACKLOG_BYTES: usize = 4 << 10;

/// A batch is queued once it has this many bytes.
const BATCH_BYTES: usize = 16 << 10;

/// Fewer bytes are cheaper to copy than to share.
const MIN_SHARED_BYTES: usize = 64;

/// Notifications that are not queued yet.
#[derive(Default)]
pub(super) struct Batch {
    frames: Vec<u8>,
    recipients: BTreeMap<ConnectionId, Selection>,
}

/// The frames of a batch that one connection gets.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct Selection {
    count: usize,
    /// The start and end of each run of adjacent frames.
    runs: Vec<(usize, usize)>,
}

impl Selection {
    fn add(&mut self, frame: &Range<usize>) {
        self.count += 1;
        match self.runs.last_mut() {
            Some((_, end)) if *end == frame.start => *end = frame.end,
            _ => self.runs.push((frame.start, frame.end)),
        }
    }
}

impl Sessions {
    /// Whether the deletion of this node would trigger a watch.
    pub fn is_watched(&self, path: &Bytes) -> bool {
        self.watches.covers(path)
    }

    /// Adds the notification of a change to the batch, for each watcher that may read the node.
    pub(super) fn notify(&mut self, batch: &mut Batch, change: &Change) {
        let watchers = self.watches.trigger(change.kind, &change.path);
        if watchers.is_empty() {
            return;
        }
        let start = batch.frames.len();
        response::notification(&mut batch.frames, change.zxid, change.kind, &change.path);
        let frame = start..batch.frames.len();
        for id in watchers {
            let connection = self.serving(id);
            if connection.is_some_and(|connection| change.acl.allows(READ, &connection.identities.0)) {
                batch.recipients.entry(id).or_default().add(&frame);
            }
        }
        if batch.frames.len() >= BATCH_BYTES {
            self.flush(batch);
        }
    }

    /// Queues all notifications of the batch.
    pub(super) fn flush(&mut self, batch: &mut Batch) {
        let mut groups: BTreeMap<Selection, Vec<ConnectionId>> = BTreeMap::new();
        for (id, selection) in std::mem::take(&mut batch.recipients) {
            groups.entry(selection).or_default().push(id);
        }
        for (selection, ids) in groups {
            self.queue(&batch.frames, &selection, &ids);
        }
        batch.frames.clear();
    }

    /// Queues those of one connection, which must precede its next reply.
    pub(super) fn flush_to(&mut self, batch: &mut Batch, id: ConnectionId) {
        if let Some(selection) = batch.recipients.remove(&id) {
            self.queue(&batch.frames, &selection, &[id]);
        }
    }

    fn queue(&mut self, frames: &[u8], selection: &Selection, ids: &[ConnectionId]) {
        let runs: Vec<_> = selection
            .runs
            .iter()
            .map(|&(start, end)| &frames[start..end])
            .collect();
        let bytes = runs.iter().map(|run| run.len()).sum();
        let shared = (ids.len() > 1 && bytes >= MIN_SHARED_BYTES)
            .then(|| SharedFrames::new(runs.concat(), &self.shared_output));
        for &id in ids {
            self.close_slow_watchers(id, bytes);
            if self.serving(id).is_none() {
                continue;
            }
            self.statistics.notifications += selection.count as u64;
            self.write_output(id, selection.count, |output| match &shared {
                Some(shared) => output.append_shared(shared.clone()),
                None => runs.iter().for_each(|run| output.tail().extend_from_slice(run)),
            });
        }
    }

    fn output_is_full(&self) -> bool {
        let mut limit = self.config.max_output_bytes;
        if self.config.output_borrows_watch_memory {
            limit = limit.saturating_add(self.config.max_watch_bytes.saturating_sub(self.watches.bytes()));
        }
        self.output_bytes + self.shared_output.bytes() > limit
    }

    /// Closes the connections with the largest backlogs while there is too much output to add `bytes` to this one's.
    fn close_slow_watchers(&mut self, id: ConnectionId, bytes: usize) {
        while self.output_is_full()
            && self
                .serving(id)
                .is_some_and(|connection| connection.output.len() + bytes > SMALL_BACKLOG_BYTES)
        {
            let serving = self
                .connections
                .iter()
                .filter(|(_, connection)| connection.is_serving());
            let largest = serving.max_by_key(|(other, connection)| {
                connection.output.len() + if **other == id { bytes } else { 0 }
            });
            self.abort(
                *largest.expect("this connection is serving").0,
                CloseReason::SlowWatcher,
            );
        }
    }
}
