//! Measures keys with their history. It follows the chain of each key back to the compacted revision, so the work
//! is proportional to what is measured. The result is logical: it does not depend on what a member has flushed or
//! physically compacted.

use std::ops::{AddAssign, Bound, ControlFlow};

use bytes::Bytes;

use crate::error::Error;
use crate::rules::range::VALUE_ROWS;
use crate::rules::read_view::ReadView;
use crate::rules::walk::cost;
use crate::store::bulk_delete::row_bytes;
use crate::store::chain::Place;
use crate::store::row::Changes;

/// The size of some keys. A version has the bytes of its key and value, and a deletion those of its key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyUsage {
    /// The keys that exist.
    pub keys: u64,
    /// The bytes of their current versions.
    pub live_bytes: u64,
    /// The bytes of the versions that were superseded, and of the deletions, after the compacted revision.
    pub history_bytes: u64,
    /// The number of versions and deletions that make up both.
    pub changes: u64,
}

impl AddAssign for KeyUsage {
    fn add_assign(&mut self, other: KeyUsage) {
        self.keys += other.keys;
        self.live_bytes += other.live_bytes;
        self.history_bytes += other.history_bytes;
        self.changes += other.changes;
    }
}

/// Where [`ReadView::measure_keys`] continues. It is valid only for the view that returned it.
#[derive(Clone, Debug)]
pub struct UsageCursor {
    key: Bytes,
    /// The next change to measure, if the key's later changes are measured already.
    within: Option<Place>,
}

impl UsageCursor {
    /// Begins with this key.
    pub fn at(key: Bytes) -> UsageCursor {
        UsageCursor { key, within: None }
    }
}

impl ReadView {
    /// About how many bytes the deletions of the compacted revision take. Clients may still watch them, so only a
    /// compaction at a later revision removes them. This reads all changes of that revision.
    pub fn retained_tombstone_bytes(&self) -> Result<u64, Error> {
        let (revision, horizons, mut bytes) = (self.meta.compacted, self.horizons(), 0);
        let bounds = (
            Bound::Included((revision, 0)),
            Bound::Included((revision, u32::MAX)),
        );
        for row in self.reader().layers.range::<Changes>(&bounds)? {
            let change = row?.value()?;
            if change.put.is_none() && horizons.owner(&change.key).is_none() {
                bytes += row_bytes(&change.key, 0);
            }
        }
        Ok(bytes)
    }

    /// Measures the keys from the cursor up to `end`, which is excluded, in order. That includes deleted keys that
    /// have history. A key with a long history is reported in parts, by consecutive calls.
    ///
    /// `budget` is spent as in [`walk_keys`](ReadView::walk_keys), and also on each version. Returns where to
    /// continue once it is used up, and `None` at the end of the range.
    pub fn measure_keys(
        &self,
        from: UsageCursor,
        end: Option<&Bytes>,
        budget: &mut usize,
        mut visit: impl FnMut(&[u8], KeyUsage),
    ) -> Result<Option<UsageCursor>, Error> {
        let reader = self.reader();
        let mut within = from.within;
        let key = reader.walk_rows(&from.key, end, budget, |key, row, budget| {
            let compacted = reader.horizons().of_key(key);
            if row.version == 0 && row.at.0 <= compacted {
                return Ok(ControlFlow::Continue(()));
            }
            let mut usage = KeyUsage::default();
            let mut next = within.take().or(Some(row.at));
            while let Some(place) = next
                && *budget > 0
            {
                // The first change at or before the compacted revision is the last that a read can reach.
                let is_oldest = place.0 <= compacted;
                let Some(change) = reader.layers.get::<Changes>(&place)? else {
                    if !is_oldest {
                        return Err(reader.layers.view.lacks_change(place).into());
                    }
                    next = None;
                    break;
                };
                next = change.links.before.filter(|_| !is_oldest);
                let bytes = key.len() + change.put.as_ref().map_or(0, |put| put.value.len());
                *budget = budget.saturating_sub(VALUE_ROWS + cost(bytes));
                match change.put {
                    None if is_oldest => break,
                    Some(_) if place == row.at => (usage.keys, usage.live_bytes) = (1, bytes as u64),
                    _ => usage.history_bytes += bytes as u64,
                }
                usage.changes += 1;
            }
            if usage.changes > 0 {
                visit(key, usage);
            }
            within = next;
            Ok(next.map_or(ControlFlow::Continue(()), |_| ControlFlow::Break(())))
        })?;
        Ok(key.map(|key| UsageCursor { key, within }))
    }
}
