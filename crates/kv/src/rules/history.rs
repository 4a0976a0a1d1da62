//! Reads past events for watchers that lag. `rows` and `nodes` read them for an operator.

mod nodes;
mod rows;

pub use nodes::Edit;

use std::ops::Bound;
use std::sync::Arc;

use crate::error::Error;
use crate::keyspace::Horizons;
use crate::rules::range::{Reader, event};
use crate::store::chain::Place;
use crate::store::row::{Change, Changes};
use crate::types::Event;
use crate::watch::{History, HistoryWanted, event_bytes};

impl Reader<'_> {
    /// Reads the events of whole revisions, until they have about `wanted.max_bytes`. It stops
    /// before a revision with more than `revision_bytes`, and returns `None` if that is the first one.
    pub(crate) fn history(
        &self,
        wanted: HistoryWanted,
        revision_bytes: usize,
    ) -> Result<Option<History>, Error> {
        let mut history = History {
            from: wanted.from.max(self.compacted),
            through: self.latest,
            revision: self.latest,
            compacted: self.compacted,
            prev_kv: wanted.prev_kv,
            events: Vec::new(),
        };
        // The current revision, and the numbers of events and of bytes before it.
        let (mut current, mut events_before, mut bytes_before) = (None, 0, 0);
        let mut bytes = 0;
        let bounds = (Bound::Included((history.from, 0)), Bound::Unbounded);
        for row in self.layers.range::<Changes>(&bounds)? {
            let row = row?;
            let (main, _) = row.key;
            if current != Some(main) {
                if current.is_some() && bytes >= wanted.max_bytes {
                    history.through = main - 1;
                    break;
                }
                (current, events_before, bytes_before) = (Some(main), history.events.len(), bytes);
            }
            let change = row.value()?;
            let event = self.past_event(row.key, change, wanted.prev_kv, &self.horizons())?;
            bytes += event_bytes(&event);
            history.events.push(Arc::new(event));
            if bytes - bytes_before > revision_bytes {
                history.events.truncate(events_before);
                history.through = main - 1;
                return Ok((main > history.from).then_some(history));
            }
        }
        Ok(Some(history))
    }

    /// The event of a change. It has no previous version if that is compacted at `horizons`.
    pub(crate) fn past_event(
        &self,
        (main, sub): Place,
        change: Change,
        prev_kv: bool,
        horizons: &Horizons,
    ) -> Result<Event, Error> {
        // As in etcd, a put that creates a key has no previous version, even if the same transaction
        // deleted the key first.
        let creates = change.put.as_ref().is_some_and(|version| version.create == main);
        let before = if prev_kv && main > horizons.etcd.max(horizons.of_key(&change.key)) && !creates {
            self.before(&change, main)?
        } else {
            None
        };
        Ok(event(main, sub, change.key, change.put, before))
    }
}
