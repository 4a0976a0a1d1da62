//! Watch fan-out, sans-I/O: which events go to which watcher.
//!
//! The [`Hub`] takes every [`EventBatch`] and returns [`WatchResponse`]s, stream by stream. A *synced*
//! watcher gets events as they are published. A watcher is *unsynced* if it starts in the past, or if its
//! queue or stream is full. It then catches up from history ([`Hub::wants_history`], [`Hub::history`]). So no
//! event is lost, and the memory of each stream is bounded. The hub reads no clock: the caller says when
//! progress notifications are due.
//!
//! A member's hub leaves events in the store if there are too many, or if memory is short. Their stream reads them
//! with a `cursor` as its client takes them.

use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

mod batch;
mod by_key;
mod cursor;
mod epoch;
mod events;
mod groups;
mod hub;
mod matcher;
mod meter;
mod outline;
mod stream;
mod work;

pub use batch::{EventBatch, History};
pub(crate) use batch::{Wanted, event_bytes};
pub(crate) use epoch::{Epoch, Epochs};
pub use events::Events;
pub use hub::{Backlog, Hub};
pub use meter::{Charge, Meter};
pub(crate) use outline::Outline;
pub use {
    batch::HistoryPart,
    cursor::{Cursor, Format, Slice, Span},
    epoch::EventView,
};

/// The bytes of events that a stream's queue may have in memory, whatever other streams hold.
pub const MIN_WINDOW: usize = 16 << 10;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// One client's watch stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(pub u64);

/// Sizes that bound the memory of watches.
#[derive(Clone, Debug)]
pub struct HubOptions {
    /// A watcher with more bytes of events in its queue becomes unsynced.
    pub queue_bytes: usize,
    /// The watchers of a stream with more bytes in its queue become unsynced.
    pub stream_bytes: usize,
    /// Events for a watcher are split into responses of this size. They are split between revisions, and
    /// within one only if the watcher wants fragments. Up to this size, events that wait for a watcher are
    /// joined.
    pub fragment_bytes: usize,
    /// How many bytes of history to read at once.
    pub history_bytes: usize,
}

impl Default for HubOptions {
    fn default() -> HubOptions {
        HubOptions {
            queue_bytes: 4 << 20,
            stream_bytes: 16 << 20,
            fragment_bytes: 1_572_864,
            history_bytes: 1 << 20,
        }
    }
}

/// A watcher to create.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatchRequest {
    /// The first key; empty means `"\0"`.
    pub key: Bytes,
    /// The end, as in [`RangeRequest`](crate::RangeRequest).
    pub range_end: Bytes,
    /// The first revision wanted. 0 means from now on. Negative ones are refused as compacted.
    pub start_revision: i64,
    /// Wants progress notifications.
    pub progress_notify: bool,
    /// Leave puts out.
    pub no_put: bool,
    /// Leave deletions out.
    pub no_delete: bool,
    /// Wants the previous version with each event.
    pub prev_kv: bool,
    /// The client's choice of id. 0 means the stream's next free one.
    pub watch_id: i64,
    /// Large responses may be split within a revision.
    pub fragment: bool,
}

/// What to send on a stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatchResponse {
    /// The revision for the header.
    pub revision: i64,
    /// The watcher's id. −1 in the answers to a progress request and to a failed create.
    pub watch_id: i64,
    /// Answers a create.
    pub created: bool,
    /// The watcher is canceled, or was never created.
    pub canceled: bool,
    /// The compacted revision, if the watcher is canceled because it missed compacted events; otherwise 0.
    pub compact_revision: i64,
    /// Why the watcher is canceled. Empty after a client's cancel and after a compaction.
    pub cancel_reason: &'static str,
    /// More fragments of this response follow.
    pub fragment: bool,
    /// Whether the client wants the `prev_kv` of the events. They may carry it in any case.
    pub prev_kv: bool,
    /// The events. Control and progress messages have none.
    pub events: Events,
}

/// A part of history that the hub needs for unsynced watchers. Answer with `kv.history(from, max_bytes,
/// prev_kv)` through [`Hub::history`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryWanted {
    /// The first revision.
    pub from: i64,
    /// The approximate size of the events to read.
    pub max_bytes: usize,
    /// Whether a watcher wants the previous versions.
    pub prev_kv: bool,
}
