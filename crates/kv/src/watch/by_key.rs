//! [`ByKey`]: the events of a batch or of a part of history, sorted by key. A group finds its events, and their size,
//! without looking at those of other groups.

use std::ops::Range;
use std::sync::Arc;

use super::groups::Filter;
use super::matcher::{Bounds, Scope};
use super::{event_bytes, work};
use crate::types::{Event, EventKind};

pub(super) struct ByKey<'a> {
    pub(super) events: &'a [Arc<Event>],
    /// Each key with the position of its event.
    keys: Vec<(&'a [u8], usize)>,
    /// The bytes of the puts and of the deletions before each element of `keys`, and after the last.
    sums: Vec<(usize, usize)>,
    hides_reserved: bool,
}

impl<'a> ByKey<'a> {
    pub(super) fn new(events: &'a [Arc<Event>], hides_reserved: bool) -> ByKey<'a> {
        work::count(events.len());
        let mut keys = Vec::from_iter(events.iter().map(|event| &event.kv.key[..]).zip(0..));
        keys.sort_unstable();
        let (mut sums, mut sum) = (Vec::with_capacity(keys.len() + 1), (0, 0));
        sums.push(sum);
        for event in keys.iter().map(|(_, at)| &events[*at]) {
            match event.kind {
                EventKind::Put => sum.0 += event_bytes(event),
                EventKind::Delete => sum.1 += event_bytes(event),
            }
            sums.push(sum);
        }
        ByKey {
            events,
            keys,
            sums,
            hides_reserved,
        }
    }

    /// The distinct keys.
    pub(super) fn bounds(&self) -> Vec<Bounds<'a>> {
        let distinct = self.keys.chunk_by(|a, b| a.0 == b.0);
        distinct.map(|same| (same[0].0, same[0].0)).collect()
    }

    fn range(&self, scope: &Scope) -> Range<usize> {
        let start = self.keys.partition_point(|(key, _)| **key < **scope.first());
        start..start + self.keys[start..].partition_point(|(key, _)| scope.contains(key))
    }

    /// An upper bound of the size of the events that pass the filter.
    pub(super) fn bytes(&self, filter: &Filter) -> usize {
        let range = self.range(&filter.scope);
        let (before, after) = (self.sums[range.start], self.sums[range.end]);
        let puts = if filter.no_put { 0 } else { after.0 - before.0 };
        puts + if filter.no_delete { 0 } else { after.1 - before.1 }
    }

    /// The positions of the events that pass the filter, in the order of their keys.
    fn positions(&self, filter: &Filter) -> impl Iterator<Item = usize> {
        let keys = &self.keys[self.range(&filter.scope)];
        work::count(keys.len());
        let positions = keys.iter().map(|(_, at)| *at);
        positions.filter(|at| filter.wants(&self.events[*at], self.hides_reserved))
    }

    /// The revision of the first event that passes the filter.
    pub(super) fn first_revision(&self, filter: &Filter) -> Option<i64> {
        Some(self.events[self.positions(filter).min()?].kv.mod_revision)
    }

    /// The events from the revision `next` on that pass the filter, in their original order.
    pub(super) fn select(&self, filter: &Filter, next: i64) -> Vec<Arc<Event>> {
        let first = self.events.partition_point(|event| event.kv.mod_revision < next);
        let mut positions = Vec::from_iter(self.positions(filter).filter(|at| *at >= first));
        positions.sort_unstable();
        positions.into_iter().map(|at| self.events[at].clone()).collect()
    }
}
