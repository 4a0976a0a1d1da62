//! Delivers a revision whose events do not fit in memory at once, such as the deletion of a large range. It is read
//! for some groups of watchers at a time, with only the events that they want. This is released API; a member uses spans.

use std::collections::BTreeSet;

use super::History;
use super::groups::Filter;
use crate::keyspace::Horizons;
use crate::ranges::{RangeSet, interval};
use crate::reserved;
use crate::types::EventKind;

/// The groups of watchers that need an oversized revision next.
#[derive(Debug)]
pub struct Laggards {
    pub(super) revision: i64,
    pub(super) groups: Vec<(u64, Filter)>,
}

/// What some groups of watchers want of an oversized revision.
#[derive(Debug)]
pub struct Portion {
    pub(super) revision: i64,
    pub(super) groups: BTreeSet<u64>,
    /// `None` if it is still too large.
    pub(super) history: Option<History>,
    pub(super) horizons: Horizons,
}

/// Selects events by their kind and key.
pub(crate) type EventFilter<'a> = &'a dyn Fn(EventKind, &[u8]) -> bool;

impl Laggards {
    /// Halves the groups until their events fit, or one is left. `read` gets the revision, whether previous
    /// versions are wanted, and a filter.
    pub(crate) fn portion<E>(
        mut self,
        horizons: Horizons,
        read: impl Fn(i64, bool, EventFilter<'_>) -> Result<Option<History>, E>,
    ) -> Result<Portion, E> {
        loop {
            let keys: Vec<_> = self.groups.iter().map(|(_, filter)| filter.keys()).collect();
            let (mut puts, mut deletes) = (RangeSet::<&[u8]>::default(), RangeSet::<&[u8]>::default());
            for ((_, filter), (key, range_end)) in self.groups.iter().zip(&keys) {
                for (set, is_unwanted) in [(&mut puts, filter.no_put), (&mut deletes, filter.no_delete)] {
                    if !is_unwanted {
                        set.add(key, interval::end(key, range_end));
                    }
                }
            }
            let prev_kv = self.groups.iter().any(|(_, filter)| filter.prev_kv);
            let hides_reserved =
                horizons.has_reserved_keys && !self.groups.iter().any(|(_, filter)| filter.is_reserved);
            let history = read(self.revision, prev_kv, &|kind, key| match kind {
                _ if hides_reserved && reserved::is_key(key) => false,
                EventKind::Put => puts.contains(key),
                EventKind::Delete => deletes.contains(key),
            })?;
            if history.is_some() || self.groups.len() <= 1 {
                return Ok(Portion {
                    revision: self.revision,
                    groups: self.groups.iter().map(|(group, _)| *group).collect(),
                    history,
                    horizons,
                });
            }
            self.groups.truncate(self.groups.len() / 2);
        }
    }
}
