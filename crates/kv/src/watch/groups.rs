//! [`Groups`]: watchers that want the same events in the same form. Their events are looked up, filtered and
//! collected once for the whole group. Groups know the ids of watchers, not the watchers.

use std::collections::{BTreeMap, BTreeSet};

use super::matcher::{Matcher, Scope};
use super::{WatchRequest, work};
use crate::reserved;
use bytes::Bytes;

use crate::types::{Event, EventKind};

/// The events that a watcher wants, and their form.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Filter {
    pub(super) scope: Scope,
    pub(super) no_put: bool,
    pub(super) no_delete: bool,
    pub(super) prev_kv: bool,
    pub(super) fragment: bool,
    /// Whether it asks for reserved keys only. Other watchers get none of them.
    pub(super) is_reserved: bool,
}

impl Filter {
    /// The filter of a request; `None` if its range contains no key.
    pub(super) fn new(request: &WatchRequest) -> Option<Filter> {
        Some(Filter {
            scope: Scope::new(request.key.clone(), request.range_end.clone())?,
            no_put: request.no_put,
            no_delete: request.no_delete,
            prev_kv: request.prev_kv,
            fragment: request.fragment,
            is_reserved: reserved::contains(&request.key, &request.range_end),
        })
    }

    /// The range of keys, as `key` and `range_end`.
    pub(super) fn keys(&self) -> (Bytes, Bytes) {
        match &self.scope {
            Scope::Key(key) => (key.clone(), Bytes::new()),
            Scope::Range(key, None) => (key.clone(), Bytes::from_static(&[0])),
            Scope::Range(key, Some(end)) => (key.clone(), end.clone()),
        }
    }

    /// Whether the watcher wants this event.
    pub(super) fn matches(&self, event: &Event, hides_reserved: bool) -> bool {
        self.wants(event, hides_reserved) && self.scope.contains(&event.kv.key)
    }

    /// Whether the watcher wants events of this kind.
    pub(super) fn wants(&self, event: &Event, hides_reserved: bool) -> bool {
        if hides_reserved && !self.is_reserved && reserved::is_key(&event.kv.key) {
            return false;
        }
        match event.kind {
            EventKind::Put => !self.no_put,
            EventKind::Delete => !self.no_delete,
        }
    }
}

/// The watchers with the same filter.
#[derive(Debug)]
pub(super) struct Group {
    pub(super) filter: Filter,
    /// The watchers that get events as they are published.
    pub(super) synced: BTreeSet<u64>,
    /// The number of all watchers, synced or not.
    members: usize,
}

/// All groups of a hub.
#[derive(Debug, Default)]
pub(super) struct Groups {
    by_filter: BTreeMap<Filter, u64>,
    groups: BTreeMap<u64, Group>,
    next_id: u64,
    /// How many groups want `prev_kv`.
    want_prev_kv: usize,
    /// The groups with synced watchers, by the keys that they watch.
    pub(super) matcher: Matcher,
}

impl Groups {
    /// Adds a watcher that is not synced yet. Returns its group.
    pub(super) fn join(&mut self, filter: Filter) -> u64 {
        let id = *self.by_filter.entry(filter.clone()).or_insert(self.next_id);
        if id == self.next_id {
            self.next_id += 1;
            self.want_prev_kv += usize::from(filter.prev_kv);
        }
        let empty = Group {
            filter,
            synced: BTreeSet::new(),
            members: 0,
        };
        self.groups.entry(id).or_insert(empty).members += 1;
        id
    }

    /// Removes a watcher that is not synced.
    pub(super) fn leave(&mut self, id: u64) {
        let group = self.get_mut(id);
        group.members -= 1;
        if group.members == 0 {
            let group = self.groups.remove(&id).expect("it was there just now");
            assert!(group.synced.is_empty(), "whoever leaves is not synced");
            self.by_filter.remove(&group.filter);
            self.want_prev_kv -= usize::from(group.filter.prev_kv);
        }
    }

    /// Whether any watcher wants `prev_kv`.
    pub(super) fn want_prev_kv(&self) -> bool {
        self.want_prev_kv > 0
    }

    /// The watcher is synced: it gets events as they are published.
    pub(super) fn sync(&mut self, id: u64, watcher: u64) {
        let group = self.get_mut(id);
        let first = group.synced.is_empty();
        group.synced.insert(watcher);
        if first {
            let scope = group.filter.scope.clone();
            self.matcher.insert(&scope, id);
        }
    }

    /// The watcher is no longer synced.
    pub(super) fn unsync(&mut self, id: u64, watcher: u64) {
        let group = self.get_mut(id);
        group.synced.remove(&watcher);
        if group.synced.is_empty() {
            let scope = group.filter.scope.clone();
            self.matcher.remove(&scope, id);
        }
    }

    fn get_mut(&mut self, id: u64) -> &mut Group {
        self.groups
            .get_mut(&id)
            .expect("a group is there as long as its watchers")
    }
}

impl std::ops::Index<u64> for Groups {
    type Output = Group;

    fn index(&self, id: u64) -> &Group {
        work::count(1);
        &self.groups[&id]
    }
}
