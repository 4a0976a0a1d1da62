//! The input of the hub: events of applied commands, and parts of history.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::{Epoch, Outline};
use crate::keyspace::Horizons;
use crate::types::{Event, KeyValue};

/// The events of one batch of applied commands, in order. All watchers share them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventBatch {
    /// The store's revision after the batch.
    pub revision: i64,
    /// The compacted revision after the batch.
    pub compacted: i64,
    /// Events are missing, so watchers must read them from history. Either a snapshot replaced the store, or
    /// batches were not taken in time.
    pub gap: bool,
    /// Whether the events carry the previous versions. If not, watchers that want those read history.
    pub prev_kv: bool,
    /// The events, in the order of revisions and of positions in them.
    pub events: Vec<Arc<Event>>,
    /// Through this the hub tells the store whether later batches need previous versions.
    pub(crate) wanted: Wanted,
    pub(crate) horizons: Horizons,
    /// The epoch in which the batch began, if it has changes.
    pub(crate) epoch: Option<Arc<Epoch>>,
    /// The keys of a gap, unless the store was replaced.
    pub(crate) outline: Option<Arc<Outline>>,
}

impl EventBatch {
    /// The approximate memory that its events take.
    pub fn bytes(&self) -> usize {
        self.events.iter().map(|event| event_bytes(event)).sum()
    }

    /// The same batch without its events, which watchers must then read from history.
    pub fn as_gap(&self) -> EventBatch {
        EventBatch {
            gap: true,
            events: Vec::new(),
            wanted: self.wanted.clone(),
            epoch: self.epoch.clone(),
            outline: if self.gap {
                self.outline.clone()
            } else {
                Some(Arc::new(Outline::of(&self.events)))
            },
            ..*self
        }
    }
}

/// Whether any watcher wants previous versions. Finding them costs every put a read of the store. The hub
/// sets this, and the store reads it when a new batch begins. Without a hub, events carry previous versions.
#[derive(Clone, Debug)]
pub(crate) struct Wanted(Arc<AtomicBool>);

impl Wanted {
    pub(crate) fn set(&self, wanted: bool) {
        self.0.store(wanted, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

impl Default for Wanted {
    fn default() -> Wanted {
        Wanted(Arc::new(AtomicBool::new(true)))
    }
}

/// All are equal: this is not part of a batch's content.
impl PartialEq for Wanted {
    fn eq(&self, _: &Wanted) -> bool {
        true
    }
}

impl Eq for Wanted {}

/// A part of history, read for unsynced watchers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// The first revision read: the one asked for, or the compacted revision if that is later.
    pub from: i64,
    /// The last revision included. Revisions are never split.
    pub through: i64,
    /// The store's revision when this was read.
    pub revision: i64,
    /// The compacted revision when this was read. Watchers that miss earlier events are canceled.
    pub compacted: i64,
    /// Whether the events carry the previous versions.
    pub prev_kv: bool,
    /// The events of `from..=through`.
    pub events: Vec<Arc<Event>>,
}

/// A [`History`] that the hub can also deliver as spans.
#[derive(Debug)]
pub struct HistoryPart {
    pub(crate) history: History,
    /// It is one revision with too many events, which were not read.
    pub(crate) is_oversized: bool,
    pub(crate) horizons: Horizons,
    pub(crate) epoch: Arc<Epoch>,
}

/// The approximate memory that an event takes.
pub(crate) fn event_bytes(event: &Event) -> usize {
    let bytes = |kv: &KeyValue| kv.key.len() + kv.value.len();
    128 + bytes(&event.kv) + event.prev_kv.as_ref().map_or(0, bytes)
}
