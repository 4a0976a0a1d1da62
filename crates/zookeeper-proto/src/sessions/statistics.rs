//! What monitoring learns about the connections of a member.

use super::Sessions;
use crate::ConnectionId;
use crate::wire::Body;

/// Counters since the member started, and the current state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Statistics {
    /// Frames received.
    pub received: u64,
    /// Frames queued for sending.
    pub sent: u64,
    /// Those of them that notified a watcher of a change as it was applied.
    pub notifications: u64,
    /// Answered requests that read the tree.
    pub reads: u64,
    /// Answered requests to change it.
    pub writes: u64,
    /// All answered requests.
    pub requests: u64,
    /// The sum of the milliseconds from the arrival of a request to its reply.
    pub total_latency_ms: u64,
    /// The shortest such time.
    pub min_latency_ms: u64,
    /// The longest.
    pub max_latency_ms: u64,
    /// Open connections.
    pub connections: usize,
    /// Requests that are not answered yet.
    pub outstanding: usize,
    /// Pairs of a connection and a path that it watches.
    pub watches: usize,
    /// The distinct connections among them.
    pub watchers: usize,
    /// The distinct paths.
    pub watched_paths: usize,
    /// Their memory.
    pub watch_bytes: usize,
    /// The connections whose next request is a `sync`.
    pub pending_syncs: usize,
}

/// One connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionInfo {
    /// Its session; 0 before the handshake.
    pub session: i64,
    /// The session's timeout.
    pub timeout_ms: u32,
    /// Whether the session came from ZooKeeper, so that its password follows from its ID.
    pub is_imported: bool,
    /// Requests that are not answered yet.
    pub outstanding: usize,
    /// Frames received.
    pub received: u64,
    /// Frames queued for sending.
    pub sent: u64,
}

impl Statistics {
    pub(super) fn answered(&mut self, body: &Body, latency_ms: u64) {
        self.reads += u64::from(matches!(body, Body::Read(_)));
        self.writes += u64::from(matches!(body, Body::Write(..)));
        self.min_latency_ms = if self.requests == 0 {
            latency_ms
        } else {
            self.min_latency_ms.min(latency_ms)
        };
        self.max_latency_ms = self.max_latency_ms.max(latency_ms);
        self.total_latency_ms += latency_ms;
        self.requests += 1;
    }
}

impl Sessions {
    /// The statistics of all connections.
    pub fn statistics(&self) -> Statistics {
        Statistics {
            connections: self.connections.len(),
            outstanding: self
                .connections
                .values()
                .map(|connection| connection.requests.len())
                .sum(),
            watches: self.watches.len(),
            watchers: self.watches.connections(),
            watched_paths: self.watches.paths(),
            watch_bytes: self.watches.bytes(),
            pending_syncs: self
                .connections
                .values()
                .filter_map(|connection| connection.requests.front())
                .filter(|queued| matches!(queued.request.body, Body::Sync(_)))
                .count(),
            ..self.statistics
        }
    }

    /// The connections that have a watch, with the number of paths that each watches.
    pub fn watch_counts(&self) -> impl Iterator<Item = (ConnectionId, usize)> {
        self.watches.counts()
    }

    /// Describes a connection.
    pub fn connection_info(&self, id: ConnectionId) -> Option<ConnectionInfo> {
        self.connections.get(&id).map(|connection| ConnectionInfo {
            session: connection.writer.session,
            timeout_ms: connection.timeout_ms,
            outstanding: connection.requests.len(),
            received: connection.received,
            sent: connection.sent,
            is_imported: connection.is_imported,
        })
    }
}
