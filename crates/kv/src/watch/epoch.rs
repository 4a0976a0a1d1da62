//! [`Epoch`]: the time between two compactions. A [`Span`](super::Span) holds the epoch in which it was queued. If a
//! compaction ends an epoch that is still held, the epoch keeps a view from before any rows were removed. So a slow
//! reader pins nothing unless a compaction overtakes it, and all readers that it overtakes share one view.

use std::sync::{Arc, Mutex, Weak};

use super::lock;
use crate::keyspace::Horizons;
use crate::rules::read_view::ReadView;

/// This many views are kept, whatever their size.
const MIN_VIEWS: usize = 2;

/// The store at one moment, for a [`Cursor`](super::Cursor).
#[derive(Debug)]
pub struct EventView {
    pub(crate) view: ReadView,
    /// Only the compactions that have been flushed can have removed rows.
    pub(crate) flushed: Horizons,
}

#[derive(Debug, Default)]
pub(crate) struct Epoch {
    pub(super) horizons: Horizons,
    kept: Mutex<Option<Arc<EventView>>>,
}

impl Epoch {
    pub(super) fn kept(&self) -> Option<Arc<EventView>> {
        lock(&self.kept).clone()
    }

    /// Whether `view` has the same events from this revision on, with the same previous versions.
    pub(super) fn is_intact(&self, view: &EventView, revision: i64) -> bool {
        let all =
            |of: &Horizons| [None, of.own[0], of.own[1]].map(|own| own.map_or(of.etcd, |own| own.compacted));
        let mut pairs = all(&view.flushed).into_iter().zip(all(&self.horizons));
        pairs.all(|(now, then)| now <= then || now < revision)
    }
}

/// All are equal: this is not part of a batch's content.
impl PartialEq for Epoch {
    fn eq(&self, _: &Epoch) -> bool {
        true
    }
}

impl Eq for Epoch {}

/// The epochs of a store.
#[derive(Debug, Default)]
pub(crate) struct Epochs {
    pub(crate) current: Arc<Epoch>,
    /// Earlier ones with the sizes of their views, oldest first.
    ended: Vec<(Weak<Epoch>, usize)>,
}

impl Epochs {
    pub(crate) fn is_at(&self, horizons: &Horizons) -> bool {
        self.current.horizons == *horizons
    }

    /// Begins an epoch at the horizons of `now`. The oldest epochs lose their views if all have more than `max_bytes`.
    pub(crate) fn begin(&mut self, now: EventView, max_bytes: usize) {
        let next = Epoch {
            horizons: now.view.horizons(),
            kept: Mutex::default(),
        };
        let bytes = now.view.pinned_memory().map(|(_, bytes)| bytes).sum();
        self.ended.push((Arc::downgrade(&self.current), bytes));
        *lock(&self.current.kept) = Some(Arc::new(now));
        self.current = Arc::new(next);
        self.ended.retain(|(epoch, _)| epoch.strong_count() > 0);
        while self.ended.len() > MIN_VIEWS
            && self.ended.iter().map(|(_, bytes)| bytes).sum::<usize>() > max_bytes
        {
            if let Some(oldest) = self.ended.remove(0).0.upgrade() {
                *lock(&oldest.kept) = None;
            }
        }
    }
}
