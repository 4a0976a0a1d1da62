//! [`Epoch`]: the time between two compactions. A [`Span`](super::Span) holds the epoch in which it was queued. If a
//! compaction ends an epoch that is still held, the epoch keeps a view from before any rows were removed. So a slow
//! reader pins nothing unless a compaction overtakes it, and all readers that it overtakes share one view.

use std::sync::{Arc, Mutex, OnceLock, Weak};

use super::{Charge, Meter, lock};
use crate::keyspace::Horizons;
use crate::rules::read_view::ReadView;

/// The store at one moment, for a [`Cursor`](super::Cursor).
#[derive(Debug)]
pub struct EventView {
    pub(crate) view: ReadView,
    /// Only the compactions that have been flushed can have removed rows.
    pub(crate) flushed: Horizons,
    pub(crate) rebuilds: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Epoch {
    pub(super) horizons: Horizons,
    /// How often the store had been rebuilt.
    pub(crate) rebuilds: u64,
    kept: Mutex<Option<(Arc<EventView>, Charge)>>,
}

impl Epoch {
    pub(super) fn kept(&self) -> Option<Arc<EventView>> {
        lock(&self.kept).as_ref().map(|(view, _)| view.clone())
    }

    /// Whether `view` has the same events from this revision on, with the same previous versions.
    pub(super) fn is_intact(&self, view: &EventView, revision: i64, only_etcd: bool) -> bool {
        let all =
            |of: &Horizons| [None, of.own[0], of.own[1]].map(|own| own.map_or(of.etcd, |own| own.compacted));
        let pairs = all(&view.flushed).into_iter().zip(all(&self.horizons));
        let mut pairs = pairs.take(if only_etcd { 1 } else { usize::MAX });
        view.rebuilds == self.rebuilds && pairs.all(|(now, then)| now <= then || now < revision)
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
    /// Earlier ones that have a view, oldest first.
    ended: Vec<Weak<Epoch>>,
    /// The pool of these views, and its size. Without one, no view is kept.
    pub(crate) pool: OnceLock<(Meter, usize)>,
}

impl Epochs {
    pub(crate) fn is_at(&self, horizons: &Horizons) -> bool {
        self.current.horizons == *horizons
    }

    /// Begins an epoch at the horizons of `now`. Older views give way to a new one if views alone fill the pool. Events
    /// do not count, because other clients' stalled watches must not cancel this one.
    pub(crate) fn begin(&mut self, now: EventView) {
        let ended = self.replace(now.view.horizons(), now.rebuilds);
        let Some((meter, capacity)) = self.pool.get().filter(|_| Arc::strong_count(&ended) > 1) else {
            return;
        };
        let memory = |kept: &EventView| kept.view.pinned_memory().map(|(_, bytes)| bytes).sum::<usize>();
        let mut total = memory(&now);
        *lock(&ended.kept) = Some((Arc::new(now), meter.charge(total)));
        for older in self.ended.iter().rev().filter_map(Weak::upgrade) {
            lock(&older.kept).take_if(|(view, _)| {
                total += memory(view);
                total > *capacity
            });
        }
        self.ended
            .retain(|older| older.upgrade().is_some_and(|older| lock(&older.kept).is_some()));
        self.ended.push(Arc::downgrade(&ended));
    }

    /// Drops the views whose [growth mark](ReadView::growth_mark) is below `mark`.
    pub(crate) fn release_before(&self, mark: u64) {
        for ended in self.ended.iter().filter_map(Weak::upgrade) {
            lock(&ended.kept).take_if(|(kept, _)| kept.view.growth_mark() < mark);
        }
    }

    /// The store is damaged. No cursor may read on from it, or complete a response from its replacement.
    pub(crate) fn invalidate(&mut self) {
        self.replace(self.current.horizons, self.current.rebuilds + 1);
        for ended in self.ended.drain(..).filter_map(|ended| ended.upgrade()) {
            *lock(&ended.kept) = None;
        }
    }

    fn replace(&mut self, horizons: Horizons, rebuilds: u64) -> Arc<Epoch> {
        let kept = Mutex::default();
        std::mem::replace(
            &mut self.current,
            Arc::new(Epoch {
                horizons,
                rebuilds,
                kept,
            }),
        )
    }
}
