//! Moves the unsynced watchers for which history has no events as one. Otherwise each part of history would cost as much as
//! there are watchers, as when thousands resume after a long pause.

use std::collections::BTreeSet;

use super::{Hub, NOT_READY};
use crate::watch::by_key::ByKey;
use crate::watch::matcher::Matcher;
use crate::watch::{History, StreamId};

/// Unsynced watchers that miss the same revisions, and got nothing from the last part of history. They are in neither
/// `unsynced` nor `readers`, and their own `next` is out of date.
#[derive(Debug, Default)]
pub(super) struct Idle {
    /// The first revision that they miss.
    next: i64,
    pub(super) watchers: BTreeSet<u64>,
    matcher: Matcher,
    /// How many of them want previous versions.
    pub(super) want_prev_kv: usize,
}

impl Idle {
    /// The first revision that they miss, if there are any.
    pub(super) fn next(&self) -> Option<i64> {
        (!self.watchers.is_empty()).then_some(self.next)
    }
}

impl Hub {
    /// Passes a part of history. The idle watchers that may want any of its events become readers again, and so do all
    /// if the part lacks its events or makes them synced.
    pub(super) fn advance_idle(&mut self, history: &History, events: &ByKey<'_>, has_events: bool) {
        if self
            .idle
            .next()
            .is_none_or(|next| !(history.from..=history.through).contains(&next))
        {
            return;
        }
        if !has_events || history.through >= self.revision {
            return self.wake_all();
        }
        for key in self.idle.matcher.find(&events.bounds()) {
            self.wake(key);
        }
        self.idle.next = history.through + 1;
    }

    /// Makes these watchers idle, which have advanced to `next` without events. If others are idle at another revision, the
    /// larger number wins.
    pub(super) fn make_idle(&mut self, mut watchers: Vec<u64>, next: i64) {
        watchers.retain(|key| self.can_read(*key));
        if self.idle.next != next {
            if watchers.len() <= self.idle.watchers.len() {
                return;
            }
            self.wake_all();
        }
        self.idle.next = next;
        for key in watchers {
            self.remove_unsynced(next, key);
            let filter = &self.groups[self.watchers[&key].group].filter;
            self.idle.watchers.insert(key);
            self.idle.matcher.insert(&filter.scope, key);
            self.idle.want_prev_kv += usize::from(filter.prev_kv);
        }
    }

    /// Makes an idle watcher an ordinary unsynced one. Others stay as they are.
    pub(super) fn wake(&mut self, key: u64) {
        if self.idle.watchers.remove(&key) {
            let watcher = self.watchers.get_mut(&key).expect("idle watchers are in the map");
            let filter = &self.groups[watcher.group].filter;
            self.idle.matcher.remove(&filter.scope, key);
            self.idle.want_prev_kv -= usize::from(filter.prev_kv);
            watcher.next = self.idle.next;
            self.add_unsynced(self.idle.next, key);
        }
    }

    pub(super) fn wake_stream(&mut self, stream: StreamId) {
        let unsynced = self
            .streams
            .get(&stream)
            .into_iter()
            .flat_map(|it| it.ready_at.range((NOT_READY, 0)..));
        for key in Vec::from_iter(unsynced.map(|(_, key)| *key)) {
            self.wake(key);
        }
    }

    pub(super) fn wake_all(&mut self) {
        while let Some(key) = self.idle.watchers.first() {
            self.wake(*key);
        }
    }
}
