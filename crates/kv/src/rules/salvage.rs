//! Copies what is intact in a damaged store to a new one, and finds out what is missing there.
//!
//! The table `changes` has all the data, and the index can be derived from it. If changes are unreadable, the index
//! tells which keys had their latest change among them. Their earlier changes are left out too, so that neither an
//! old value nor a deleted key comes back.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::{Disk, Index, LogId};

use crate::codec::DecodeError;
use crate::keyspace::raise_horizon;
use crate::options::Options;
use crate::reserved;
use crate::rules::kv::Kv;
use crate::rules::range::event;
use crate::store::build::Contents;
use crate::store::chain::Place;
use crate::store::checked::damage_error;
use crate::store::file::{engine, recent, state_record};
use crate::store::pieces::{self, Pieces};
use crate::store::readable::{Cursor, DamagedFile, Found};
use crate::store::row::{Change, Changes, Keys, Leases, OnDisk, Row, Summary};
use crate::types::{Event, Lease};

/// The TTL in seconds of a lease whose row is unreadable. Its owner has that long to renew it.
pub const REPLACEMENT_TTL: i64 = 60;

/// What a salvage cannot keep of a store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoreLoss {
    /// Some changes are unreadable, so the new store is compacted at its latest revision.
    pub history: bool,
    /// The keys whose current value is unreadable, in order. They do not exist in the new store.
    pub keys: Vec<Bytes>,
    /// Where the index is unreadable too: between these keys, or an end of the key space. A key there may be
    /// missing, may have an earlier value, or may be back after its deletion.
    pub uncertain: Vec<(Option<Bytes>, Option<Bytes>)>,
    /// Some leases are unreadable. Those without keys are gone.
    pub leases: bool,
    /// The unreadable leases that have keys. They get [`REPLACEMENT_TTL`].
    pub replaced_leases: Vec<i64>,
}

/// The intact part of a damaged store.
#[derive(Debug)]
pub struct StoreSalvage {
    contents: Contents,
    /// The keys whose latest change is unreadable.
    omitted: BTreeSet<Bytes>,
    loss: StoreLoss,
}

/// Unreadable changes lie strictly between these two places.
type Gap = (Place, Place);

impl StoreSalvage {
    /// Reads the whole store on `disk`, and changes nothing.
    ///
    /// # Errors
    /// If the file's headers or its state record are unreadable, or if data of ZooKeeper's or Consul's clients is:
    /// their rows are only valid together.
    pub fn inspect(disk: Arc<dyn Disk>) -> io::Result<StoreSalvage> {
        let mut file = DamagedFile::new(disk);
        let state = file.read(state_record)?;
        let meta = state.map_err(|damage| damage_error(&damage))?.meta;

        let mut gaps: Vec<Gap> = Vec::new();
        let (mut last, mut has_reserved_keys) = ((0, 0), false);
        let mut leased = BTreeMap::new();
        let mut changes = Cursor::new(Changes::TABLE);
        while let Some(change) = next_change(&mut file, &mut changes)? {
            let open_gap = gaps.last_mut().filter(|gap| gap.0 == last);
            match (change, open_gap) {
                (None, None) => gaps.push((last, (i64::MAX, 0))),
                (None, Some(_)) => {}
                (Some(Event { kv, sub, .. }), open_gap) => {
                    last = (kv.mod_revision, sub);
                    if let Some(gap) = open_gap {
                        gap.1 = last;
                    }
                    has_reserved_keys |= reserved::is_key(&kv.key);
                    match kv.lease {
                        0 => leased.remove(&kv.key),
                        lease => leased.insert(kv.key, lease),
                    };
                }
            }
        }

        let mut salvage = StoreSalvage {
            contents: Contents {
                applied: meta.applied,
                revision: meta.revision,
                compacted: meta.compacted,
                alarms: meta.alarms.iter().copied().collect(),
                leases: Vec::new(),
                auth: meta.auth.to_proto(),
            },
            omitted: BTreeSet::new(),
            loss: StoreLoss::default(),
        };
        if !gaps.is_empty() {
            (salvage.contents.compacted, salvage.loss.history) = (meta.revision, true);
            salvage.find_lost_keys(&mut file, &gaps)?;
        }
        let may_be_reserved = |(after, before): &(Option<Bytes>, Option<Bytes>)| {
            has_reserved_keys
                && after.as_ref().is_none_or(|key| key < reserved::END)
                && before.as_ref().is_none_or(|key| key > reserved::PREFIX)
        };
        let StoreLoss { keys, uncertain, .. } = &salvage.loss;
        if keys.iter().any(|key| reserved::is_key(key)) || uncertain.iter().any(may_be_reserved) {
            let why = "the damage affects ZooKeeper or Consul data, which cannot be kept in part";
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        leased.retain(|key, _| !salvage.omitted.contains(key));
        salvage.read_leases(&mut file, leased.into_values().collect())?;
        Ok(salvage)
    }

    /// The last entry that the store had applied.
    pub fn applied(&self) -> LogId {
        self.contents.applied
    }

    /// What the new store will lack.
    pub fn loss(&self) -> &StoreLoss {
        &self.loss
    }

    /// Creates the new store on `to`, which has none. `from` has the store that was inspected.
    ///
    /// # Errors
    /// Errors of either disk, and if a change has become unreadable since the inspection.
    pub fn write(&self, from: Arc<dyn Disk>, to: &dyn Disk, options: &Options) -> io::Result<()> {
        let (mut file, mut changes) = (DamagedFile::new(from.clone()), Cursor::new(Changes::TABLE));
        let mut events = std::iter::from_fn(|| next_change(&mut file, &mut changes).transpose())
            .filter_map(Result::transpose)
            .filter(|event| !event.as_ref().is_ok_and(|it| self.omitted.contains(&it.kv.key)));
        let lost_before = if self.loss.history {
            self.contents.compacted
        } else {
            -1
        };
        let mut events = events
            .by_ref()
            .map(|event| Ok(raise_horizon(event?, lost_before)));
        Kv::create(to, options, &self.contents, &mut events)?;
        // A failing disk loses more with every read.
        if StoreSalvage::inspect(from)?.loss != self.loss {
            return Err(io::Error::other("the damage has changed during the salvage"));
        }
        Ok(())
    }

    /// Looks in the index for the keys whose latest change is in one of the gaps.
    fn find_lost_keys(&mut self, file: &mut DamagedFile, gaps: &[Gap]) -> io::Result<()> {
        let Ok(recent) = file.read(recent)? else {
            self.loss.uncertain.push((None, None));
            return Ok(());
        };
        let mut check = |key: &[u8], row: &[u8]| {
            let Summary { at, version, .. } = Summary::decode(row).map_err(invalid)?;
            let next_gap = gaps.get(gaps.partition_point(|gap| gap.1 <= at));
            if next_gap.is_some_and(|gap| gap.0 < at) {
                self.omitted.insert(Bytes::copy_from_slice(key));
                if version > 0 {
                    self.loss.keys.push(Bytes::copy_from_slice(key));
                }
            }
            io::Result::Ok(())
        };
        for (key, row) in recent.range((Bound::Unbounded, Bound::Unbounded)) {
            check(key, row)?;
        }
        let mut uncertain: Vec<(Option<Bytes>, Option<Bytes>)> = Vec::new();
        let (mut index, mut last) = (Cursor::new(Keys::TABLE), None);
        while let Some(found) = file.next(&mut index)? {
            let open_gap = uncertain.last_mut().filter(|range| range.1.is_none());
            match (found, open_gap) {
                (Found::Gap, None) => uncertain.push((last.clone(), None)),
                (Found::Gap, Some(_)) => {}
                (Found::Row(key, row), open_gap) => {
                    if recent.get(&key).is_none() {
                        check(&key, &row)?;
                    }
                    last = Some(key.into());
                    if let Some(range) = open_gap {
                        range.1 = last.clone();
                    }
                }
            }
        }
        self.loss.keys.sort();
        self.loss.uncertain = uncertain;
        Ok(())
    }

    /// Reads the leases. `needed` are those that have keys.
    fn read_leases(&mut self, file: &mut DamagedFile, mut needed: BTreeSet<i64>) -> io::Result<()> {
        let mut leases = Cursor::new(Leases::TABLE);
        while let Some(found) = file.next(&mut leases)? {
            let Found::Row(id, row) = found else {
                self.loss.leases = true;
                continue;
            };
            let id = Leases::get_key(&id).map_err(invalid)?;
            let row = Leases::get_value(&row).map_err(invalid)?;
            let (ttl, grant) = (row.ttl, row.grant);
            self.contents.leases.push(Lease { id, ttl, grant });
            needed.remove(&id);
        }
        let (ttl, grant) = (REPLACEMENT_TTL, Index::ZERO);
        let replacements = needed.iter().map(|&id| Lease { id, ttl, grant });
        self.contents.leases.extend(replacements);
        self.loss.replaced_leases = needed.into_iter().collect();
        Ok(())
    }
}

/// The next change with its whole value. The inner `None` stands for unreadable ones.
fn next_change(file: &mut DamagedFile, changes: &mut Cursor) -> io::Result<Option<Option<Event>>> {
    let (place, row) = match file.next(changes)? {
        None => return Ok(None),
        Some(Found::Gap) => return Ok(Some(None)),
        Some(Found::Row(place, row)) => (Changes::get_key(&place).map_err(invalid)?, row),
    };
    let (Change { key, mut put, .. }, count) = Change::decode(&row).map_err(invalid)?;
    if let Some(version) = put.as_mut().filter(|_| count > 0) {
        let beginning = file.read(|txn| {
            let table = txn.open_table(Pieces::TABLE).map_err(engine)?;
            let mut value = Vec::new();
            for number in 0..count {
                let mut key = Vec::new();
                pieces::put_key(&place, number, &mut key);
                let piece = table.get(key.as_slice()).map_err(engine)?;
                let piece = piece.ok_or_else(|| invalid(DecodeError::Short("a long value")))?;
                value.extend_from_slice(piece.value());
            }
            Ok(value)
        })?;
        let Ok(beginning) = beginning else {
            return Ok(Some(None));
        };
        version.value = [&beginning[..], &version.value].concat().into();
    }
    Ok(Some(Some(event(place.0, place.1, key, put, None))))
}

fn invalid(error: DecodeError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
