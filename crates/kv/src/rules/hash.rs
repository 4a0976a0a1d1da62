//! Hashes of the logical state. All nodes that applied the same entries have the same hashes, however they
//! flushed, compacted or restored. Hashing reads everything, so it is for audits and tests.

mod sums;

use std::collections::BTreeMap;
use std::io;
use std::ops::{Bound, ControlFlow};

use crc32c::crc32c_append;

use crate::codec::put_bytes;
use crate::error::Error;
use crate::keyspace::horizons::Horizon;
use crate::keyspace::{Horizons, Keyspace};
use crate::rules::kv::Kv;
use crate::rules::range::Reader;
use crate::store::build::build;
use crate::store::chain::Place;
use crate::store::meta::{Flushed, Format, Meta};
use crate::store::row::{Attached, Change, Changes, Leases, Row};
use crate::store::view::ReadError;
use crate::store::wire;
use crate::types::{Event, EventKind};
use sums::Sums;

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
        let (options, auth) = (self.store.options().clone(), self.meta.auth.clone());
        self.store
            .replace(|file| build(file, &options, &contents, auth, &mut kept))?;
        self.load_reservation()
    }
}

/// The hash of every version that was current at some revision from the compacted one to `revision` (≤ 0: the
/// latest).
pub(crate) fn hash_kv(reader: Reader<'_>, revision: i64) -> Result<HashKv, Error> {
    hash_changes(reader, revision, None)
}

fn hash_changes(reader: Reader<'_>, revision: i64, mut sums: Option<&mut Sums>) -> Result<HashKv, Error> {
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
    let (mut bytes, mut long) = (Vec::new(), reader.layers.view.scan_pieces()?);
    // This folds the rows of `wire::put_event` without assembling them.
    current_without_pieces(reader, horizons, revision, |place, change, pieces| {
        bytes.clear();
        bytes.push(wire::EVENTS);
        Changes::put_key(place, &mut bytes);
        let key_end = bytes.len();
        put_bytes(&mut bytes, &change.key);
        hash = crc32c_append(hash, &bytes);
        let mut value_len = bytes.len() - key_end;
        if let Some(version) = &change.put {
            bytes.clear();
            version.put_numbers(&mut bytes);
            let (before, mut len) = (hash, bytes.len() + version.value.len());
            hash = crc32c_append(hash, &bytes);
            for number in 0..pieces {
                let piece = long.seek(place, number)?;
                hash = crc32c_append(hash, &piece);
                len += piece.len();
            }
            hash = crc32c_append(hash, &version.value);
            if let Some(sums) = &mut sums {
                sums.insert(
                    *place,
                    len,
                    before,
                    hash ^ mask([version.create, version.version, version.lease]),
                );
            }
            value_len += len;
        }
        hash = fold_lengths(hash, key_end - 1, value_len);
        Ok(())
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
    current_without_pieces(reader, horizons, revision, |place, mut change, pieces| {
        reader.layers.view.complete(place, &mut change.put, pieces)?;
        each(place, change);
        Ok(())
    })
}

/// Like [`current`], with only the end of each long value, and the number of its pieces.
fn current_without_pieces(
    reader: Reader<'_>,
    horizons: Horizons,
    revision: i64,
    mut each: impl FnMut(&Place, Change, u32) -> Result<(), ReadError>,
) -> Result<(), Error> {
    for row in reader.layers.scan_changes()? {
        let row = row?;
        if row.key.0 > revision {
            break;
        }
        let (change, pieces) = row.without_pieces()?;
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
                    .last_change(latest, (compacted, u32::MAX))?
                    .is_none_or(|(place, _)| place > row.key);
            if superseded {
                continue;
            }
        }
        each(&row.key, change, pieces)?;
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
    let mut sums = Sums::default();
    hash = crc32c_append(
        hash,
        &hash_changes(reader, 0, Some(&mut sums))?.hash.to_be_bytes(),
    );
    hash = fold_current(reader, &sums, hash)?;
    hash = fold_table::<Leases>(reader, wire::LEASES, hash)?;
    Ok(fold_table::<Attached>(reader, wire::ATTACHED, hash)?)
}

/// Adds each key with the version that the index names.
fn fold_current(reader: Reader<'_>, sums: &Sums, mut hash: u32) -> Result<u32, ReadError> {
    let all = (Bound::Unbounded, Bound::Unbounded);
    let mut value = Vec::new();
    reader.layers.scan_keys::<ReadError>(&all, |key, latest| {
        if latest.version != 0 {
            let before = crc32c_append(crc32c_append(hash, &[wire::CURRENT]), key);
            let (after, len) = match sums.append(before, latest.at) {
                Some(known) => known,
                None => {
                    value.clear();
                    let version = reader.version(latest.at)?;
                    version.put_fields(&mut value);
                    let mask = mask([version.create, version.version, version.lease]);
                    (crc32c_append(before, &value) ^ mask, value.len())
                }
            };
            let after = after ^ mask([latest.create, latest.version, latest.lease]);
            hash = fold_lengths(after, key.len(), len);
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(hash)
}

/// A row of the index repeats these numbers of its version. Both masks enter the hash, and cancel out unless the index is
/// wrong. So an intact store has the same hash as in earlier releases.
fn mask(numbers: [i64; 3]) -> u32 {
    crc32c::crc32c(numbers.map(i64::to_le_bytes).as_flattened())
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
    let hash = [&[tag], key, value].into_iter().fold(hash, crc32c_append);
    fold_lengths(hash, key.len(), value.len())
}

fn fold_lengths(hash: u32, key: usize, value: usize) -> u32 {
    let lengths = [1 + key as u64, 9 + (key + value) as u64];
    crc32c_append(hash, lengths.map(u64::to_be_bytes).as_flattened())
}

#[cfg(test)]
mod tests;
