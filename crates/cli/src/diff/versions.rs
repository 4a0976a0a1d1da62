//! Walks through the last version of each key in batches: first the existing keys in order, then the deletions that
//! the history still has.

use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_kv::keyspace::Keyspace;
use quorate_kv::{Error, KeyValue, RangeRequest, ReadView, reserved};

use super::source::Source;

const BATCH_ROWS: usize = 1000;
const BATCH_BYTES: usize = 4 << 20;

/// A put or a deletion.
pub(super) struct Version {
    pub key: Bytes,
    pub revision: i64,
    /// The value as it is stored. `None` for a deletion.
    pub row: Option<Bytes>,
    /// The value as the key's clients see it, which differs for Consul's.
    pub value: Option<Bytes>,
    pub lease: i64,
    /// Whether it is known to be committed.
    pub is_committed: bool,
    /// Whether it is a row of ZooKeeper's or Consul's other than a node's data or a key's value.
    pub is_metadata: bool,
}

enum Position {
    Key(Bytes),
    Change((i64, u32)),
    End,
}

pub(super) struct Versions<'a> {
    source: &'a Source,
    view: ReadView,
    next: Position,
}

impl Versions<'_> {
    pub fn of(source: &Source) -> Versions<'_> {
        Versions {
            source,
            view: source.kv.read_view(),
            next: Position::Key(Bytes::from_static(&[0])),
        }
    }

    /// The next versions, which may be none although more follow.
    pub fn next_batch(&mut self) -> Result<Option<Vec<Version>>, Error> {
        let latest = match std::mem::replace(&mut self.next, Position::End) {
            Position::Key(start) => self.keys(start)?,
            Position::Change(from) => self.deletions(from)?,
            Position::End => return Ok(None),
        };
        let (committed, committed_revision) = &self.source.committed;
        let mut batch = Vec::new();
        for kv in latest {
            // A write that may never have been acknowledged must not hide one that was.
            if kv.mod_revision > *committed_revision {
                let request = RangeRequest {
                    key: kv.key.clone(),
                    ..RangeRequest::default()
                };
                if let Some(earlier) = committed.range(&request)?.kvs.pop() {
                    batch.push(self.version(earlier, committed, *committed_revision)?);
                }
            }
            batch.push(self.version(kv, &self.view, self.source.kv.revision())?);
        }
        Ok(Some(batch))
    }

    fn keys(&mut self, start: Bytes) -> Result<Vec<KeyValue>, Error> {
        let request = RangeRequest {
            key: start,
            range_end: Bytes::from_static(&[0]),
            limit: BATCH_ROWS as i64,
            ..RangeRequest::default()
        };
        let page = self.view.page_of_rows(&request, BATCH_BYTES)?;
        self.next = match page.kvs.last().filter(|_| page.more) {
            Some(last) => Position::Key([&last.key[..], &[0]].concat().into()),
            None => {
                let horizons = Keyspace::ALL.map(|keyspace| self.view.horizons().of(keyspace));
                let oldest = horizons
                    .into_iter()
                    .fold(self.source.kv.compacted_revision(), i64::min);
                Position::Change((oldest.max(1), 0))
            }
        };
        Ok(page.kvs)
    }

    /// The deletions that are their key's last change. As in an event, their `version` is 0.
    fn deletions(&mut self, from: (i64, u32)) -> Result<Vec<KeyValue>, Error> {
        let (mut deletions, mut budget, through) = (Vec::new(), BATCH_ROWS, self.source.kv.revision());
        let next = self
            .view
            .walk_changes(from, through, &mut budget, |revision, key, length| {
                if length.is_none() {
                    deletions.push((revision, Bytes::copy_from_slice(key)));
                }
            })?;
        self.next = next.map_or(Position::End, Position::Change);
        let mut last = Vec::new();
        for (mod_revision, key) in deletions {
            self.view.walk_key_changes(&key, through, |revision, length| {
                if revision == mod_revision && length.is_none() {
                    last.push(KeyValue {
                        key: key.clone(),
                        mod_revision,
                        ..KeyValue::default()
                    });
                }
                ControlFlow::Break(())
            })?;
        }
        Ok(last)
    }

    /// `kv` comes from `view`, whose latest revision is `latest`.
    fn version(&self, kv: KeyValue, view: &ReadView, latest: i64) -> Result<Version, Error> {
        let is_reserved = view.horizons().has_reserved_keys() && reserved::is_key(&kv.key);
        let object = Keyspace::split(&kv.key).filter(|_| is_reserved);
        let row = (kv.version > 0).then_some(kv.value);
        let value = match object {
            Some((keyspace @ Keyspace::Consul, name)) if row.is_some() => {
                view.object(keyspace, name, latest)?.map(|it| it.value().clone())
            }
            _ => row.clone(),
        };
        Ok(Version {
            is_metadata: is_reserved && object.is_none(),
            is_committed: kv.mod_revision <= self.source.committed.1,
            key: kv.key,
            revision: kv.mod_revision,
            row,
            value,
            lease: kv.lease,
        })
    }
}
