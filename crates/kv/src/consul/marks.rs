//! Keeps the index of a prefix when compaction removes the tombstones under it.
//!
//! Before a tombstone goes, its revision moves to a *mark* on the longest prefix that the key shares with an existing
//! key. A list that still has keys covers that mark exactly if it covered the tombstone, so its index neither rises nor
//! falls. An empty list has the compacted revision as its index, and any key that it gets later is newer. A mark whose
//! prefix has no keys left moves up in the same way, so the existing keys bound the number of marks.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::{KEY_PREFIX, row_key};
use crate::error::Error;
use crate::keyspace::Keyspace;
use crate::keyspace::horizons::rows_with;
use crate::reserved::Limit;
use crate::rules::apply::Writes;
use crate::rules::kv::Kv;
use crate::rules::list::ListError;
use crate::rules::range::Reader;
use crate::rules::read_view::ReadView;
use crate::rules::unreadable::{Unreadable, must_read};
use crate::store::chain::Place;
use crate::store::row::Keys;

/// The row of a mark is this and its prefix. The value is the revision in decimal.
const MARK_PREFIX: &[u8] = b"__quorate/consul/deleted/";

/// The last compacted deletion under a prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mark {
    /// The prefix.
    pub prefix: Bytes,
    /// The revision of the deletion.
    pub revision: i64,
    /// Remove the mark, unless it has risen since.
    pub is_obsolete: bool,
}

impl Reader<'_> {
    fn mark_at(&self, at: Place) -> Result<i64, Error> {
        let value = self.version(at)?.value;
        let revision = str::from_utf8(&value).ok().and_then(|text| text.parse().ok());
        // Only an etcd that served this data can have changed the row, and no mark is newer than its row.
        Ok(revision.unwrap_or(at.0).min(at.0))
    }

    /// The highest of `index` and the marks under a prefix.
    pub(super) fn with_marks(
        &self,
        prefix: &[u8],
        mut index: i64,
        limit: &mut Limit,
    ) -> Result<i64, ListError> {
        self.layers
            .scan_keys::<ListError>(&rows_with(row_key(MARK_PREFIX, prefix)), |_, row| {
                limit.spend(1, 0)?;
                if row.version != 0 && row.at.0 > index {
                    index = index.max(self.mark_at(row.at)?);
                }
                Ok(ControlFlow::Continue(()))
            })?;
        Ok(index)
    }

    /// Returns a function from a name to the length that it shares with an existing key. The names must ascend.
    fn shared_lengths(&self) -> Result<impl FnMut(&[u8]) -> Result<usize, Error>, Error> {
        let mut rows = self
            .layers
            .range::<Keys>(&rows_with(Bytes::from_static(KEY_PREFIX)))?
            .fuse();
        let (mut before, mut after) = (Bytes::new(), Bytes::new());
        Ok(move |name: &[u8]| {
            while after < name
                && let Some(row) = rows.next().transpose()?
            {
                if !row.value()?.is_tombstone() {
                    before = std::mem::replace(&mut after, row.key.slice(KEY_PREFIX.len()..));
                }
            }
            let shared = |key: &[u8]| key.iter().zip(name).take_while(|(a, b)| a == b).count();
            Ok(shared(&before).max(shared(&after)))
        })
    }
}

impl ReadView {
    /// The marks to apply, in this order, before Consul's history is compacted at `revision`. That must not be later
    /// than this view. This scans all of Consul's keys.
    pub fn deletion_marks(&self, revision: i64) -> Result<Vec<Mark>, Error> {
        let reader = self.reader();
        let compacted = self.horizons().of(Keyspace::Consul) + 1..=revision;
        let (mut raised, mut obsolete) = (BTreeMap::<Bytes, i64>::new(), Vec::new());
        let mut raise = |prefix: &[u8], revision: i64| {
            let mark = raised.entry(Bytes::copy_from_slice(prefix)).or_default();
            *mark = revision.max(*mark);
        };
        let mut shared = reader.shared_lengths()?;
        reader
            .layers
            .scan_keys::<Error>(&rows_with(Bytes::from_static(KEY_PREFIX)), |key, row| {
                let key = &key[KEY_PREFIX.len()..];
                if row.version == 0 && compacted.contains(&row.at.0) {
                    raise(&key[..shared(key)?], row.at.0);
                }
                Ok(ControlFlow::Continue(()))
            })?;
        let mut shared = reader.shared_lengths()?;
        reader
            .layers
            .scan_keys::<Error>(&rows_with(Bytes::from_static(MARK_PREFIX)), |key, row| {
                let prefix = &key[MARK_PREFIX.len()..];
                let length = shared(prefix)?;
                if row.version != 0 && length < prefix.len() {
                    let revision = reader.mark_at(row.at)?;
                    raise(&prefix[..length], revision);
                    obsolete.push(Mark {
                        prefix: Bytes::copy_from_slice(prefix),
                        revision,
                        is_obsolete: true,
                    });
                }
                Ok(ControlFlow::Continue(()))
            })?;
        let raised = raised.into_iter().map(|(prefix, revision)| Mark {
            prefix,
            revision,
            is_obsolete: false,
        });
        Ok(raised.chain(obsolete).collect())
    }
}

impl Kv {
    pub(crate) fn apply_marks(&mut self, marks: &[Mark]) -> Result<(), Unreadable> {
        let mut writes = Writes::begin(self, 0);
        for mark in marks {
            let row = row_key(MARK_PREFIX, &mark.prefix);
            let latest = writes.latest(&row)?.filter(|latest| !latest.is_tombstone());
            let stored = must_read(
                latest
                    .map(|latest| writes.kv.reader().mark_at(latest.at))
                    .transpose(),
            )?;
            if mark.is_obsolete && stored == Some(mark.revision) {
                writes.delete(row)?;
            } else if !mark.is_obsolete && stored < Some(mark.revision) {
                writes.put_row(row, mark.revision.to_string().into(), 0)?;
            }
        }
        writes.end();
        Ok(())
    }
}
