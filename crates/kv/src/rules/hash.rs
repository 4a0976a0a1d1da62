//! Hashes of the logical state. All nodes that applied the same entries have the same hashes, however they
//! flushed, compacted or restored. Hashing reads everything, so it is for audits and tests.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;

use crate::error::Error;
use crate::keyspace::horizons::Horizon;
use crate::keyspace::{Horizons, Keyspace};
use crate::rules::kv::Kv;
use crate::rules::range::Reader;
use crate::store::build::build;
use crate::store::chain::Place;
use crate::store::meta::{Flushed, Format, Meta};
use crate::store::row::{Attached, Change, Changes, Keys, Leases, Row};
use crate::store::view::ReadError;
use crate::store::wire;
use crate::types::{Event, EventKind};

/// The hash of a store without keys.
const EMPTY: u32 = 1;

/// The answer to a `HashKV`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashKv {
    /// CRC32C over every version that was current at some revision from the compacted one to `hash_revision`.
    pub hash: u32,
    /// The compacted revision.
    pub compact_revision: i64,
    /// The last revision that was hashed.
    pub hash_revision: i64,
}

impl Kv {
    /// In a store for a new cluster, removes the changes of the compacted revision that etcd's compaction
    /// removes: all but the last one of each key, and that too if it is a deletion, unless `keeps_deletions`.
    ///
    /// A copy of etcd that began before the compaction has these changes, and one that began after it does
    /// not. The hashes cover them, so the founders of a cluster must agree. If there is anything to remove,
    /// this rewrites the store.
    ///
    /// # Errors
    /// Errors of the disk.
    pub fn trim_compacted_revision(&mut self, keeps_deletions: bool) -> io::Result<()> {
        let compacted = self.meta.compacted;
        let mut changes = self
            .history(compacted, 0, false)
            .map_err(io::Error::other)?
            .events;
        changes.retain(|change| change.kv.mod_revision == compacted);
        let last: BTreeMap<_, _> = changes
            .iter()
            .map(|change| (&change.kv.key, change.sub))
            .collect();
        let keep = |change: &Event| match last.get(&change.kv.key) {
            // Earlier changes go too: without its deletion, a key would exist again.
            Some(last) if change.kv.mod_revision <= compacted => {
                (change.kv.mod_revision, change.sub) == (compacted, *last)
                    && (keeps_deletions || change.kind == EventKind::Put)
            }
            _ => true,
        };
        if changes.iter().all(|change| keep(change)) {
            return Ok(());
        }
        let view = self.read_view();
        let contents = view.contents().map_err(io::Error::other)?;
        let events = view.events().map_err(io::Error::other)?;
        let mut kept = events
            .filter(|event| event.as_ref().map_or(true, keep))
            .map(|event| event.map_err(io::Error::other));
        let options = self.store.options().clone();
        self.store
            .replace(|file| build(file, &options, &contents, &mut kept))?;
        self.load_reservation()
    }
}

/// The hash of every version that was current at some revision from the compacted one to `revision` (≤ 0: the
/// latest).
pub(crate) fn hash_kv(reader: Reader<'_>, revision: i64) -> Result<HashKv, Error> {
    reader.check_revision(revision)?;
    let revision = if revision > 0 { revision } else { reader.latest };
    let mut horizons = reader.horizons();
    for keyspace in Keyspace::ALL {
        let Some(own) = &mut horizons.own[keyspace as usize] else {
            continue;
        };
        // Members that compare this revision may differ in later compactions of the keyspace, so only its state at the revision counts.
        let was_separate = reader
            .latest(&Horizon::key(keyspace))?
            .is_some_and(|row| row.create <= revision);
        let first = if was_separate { revision } else { reader.compacted };
        if first < own.compacted {
            return Err(Error::Compacted);
        }
        own.compacted = first;
    }
    let mut hash = 0;
    let (mut key, mut value) = (Vec::new(), Vec::new());
    current(reader, horizons, revision, |place, change| {
        key.clear();
        value.clear();
        Changes::put_key(place, &mut key);
        wire::put_event(&change, &mut value);
        hash = fold(hash, wire::EVENTS, &key, &value);
    })?;
    // To clients, 0 means that a member has no hash.
    let hash = if hash == 0 { EMPTY } else { hash };
    Ok(HashKv {
        hash,
        compact_revision: reader.compacted,
        hash_revision: revision,
    })
}

/// Passes on every change that was current at some revision from the compacted one to `revision`, in order.
pub(crate) fn current(
    reader: Reader<'_>,
    horizons: Horizons,
    revision: i64,
    mut each: impl FnMut(&Place, Change),
) -> Result<(), Error> {
    let bounds = (Bound::Unbounded, Bound::Excluded((revision + 1, 0)));
    for row in reader.layers.range::<Changes>(&bounds)? {
        let row = row?;
        let change = row.value()?;
        let compacted = horizons.of_key(&change.key);
        if row.key.0 < compacted {
            // Up to the compacted revision, compaction keeps only the last put of each key. Other rows may be
            // on disk still, but do not count.
            if change.put.is_none() {
                continue;
            }
            let layers = reader.layers.as_of((compacted, u32::MAX));
            let (reader, latest) = (
                Reader { layers, ..reader },
                layers.approximate_place(&change.key, compacted)?,
            );
            // Most rows are the latest of their keys, and need not be read again.
            let superseded = latest != Some(row.key)
                && reader
                    .last_change(latest, (compacted, u32::MAX), &mut 0)?
                    .is_none_or(|(place, _)| place > row.key);
            if superseded {
                continue;
            }
        }
        each(&row.key, change);
    }
    Ok(())
}

/// The hash of the whole logical state: keys with history, leases, alarms, users and roles, revisions,
/// applied entry.
pub(crate) fn hash(reader: Reader<'_>, meta: &Meta) -> Result<u32, Error> {
    // Members and backups compare this hash, so it depends on the rows and not on the feature level.
    let meta = Meta {
        own: meta.dormant.unwrap_or(meta.own),
        ..meta.clone()
    };
    let state = Flushed {
        meta,
        ..Flushed::default()
    };
    let reader = Reader {
        meta: &state.meta,
        ..reader
    };
    let mut hash = crc32c::crc32c(&state.encode(Format::Snapshot));
    hash = crc32c::crc32c_append(hash, &hash_kv(reader, 0)?.hash.to_be_bytes());
    hash = fold_current(reader, hash)?;
    hash = fold_table::<Leases>(reader, wire::LEASES, hash)?;
    Ok(fold_table::<Attached>(reader, wire::ATTACHED, hash)?)
}

fn fold_current(reader: Reader<'_>, mut hash: u32) -> Result<u32, ReadError> {
    let all = (Bound::Unbounded, Bound::Unbounded);
    let mut value = Vec::new();
    for row in reader.layers.range::<Keys>(&all)? {
        let row = row?;
        let latest = row.value()?;
        if !latest.is_tombstone() {
            value.clear();
            reader.version(latest.at)?.put_fields(&mut value);
            hash = fold(hash, wire::CURRENT, &row.key, &value);
        }
    }
    Ok(hash)
}

fn fold_table<R: Row>(reader: Reader<'_>, tag: u8, mut hash: u32) -> Result<u32, ReadError> {
    let all = (Bound::Unbounded, Bound::Unbounded);
    let (mut key, mut value) = (Vec::new(), Vec::new());
    for row in reader.layers.range::<R>(&all)? {
        let row = row?;
        key.clear();
        value.clear();
        R::put_key(&row.key, &mut key);
        R::put_value(&row.value()?, &mut value);
        hash = fold(hash, tag, &key, &value);
    }
    Ok(hash)
}

/// Adds a row: the tag of its table, then key and value, then their lengths.
fn fold(hash: u32, tag: u8, key: &[u8], value: &[u8]) -> u32 {
    let (key_len, len) = (1 + key.len() as u64, 9 + (key.len() + value.len()) as u64);
    let parts: [&[u8]; 5] = [&[tag], key, value, &key_len.to_be_bytes(), &len.to_be_bytes()];
    parts.into_iter().fold(hash, crc32c::crc32c_append)
}

#[cfg(test)]
mod tests;
