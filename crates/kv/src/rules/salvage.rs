//! Copies what is intact in a damaged store to a new one, and finds out what is missing there.
//!
//! The table `changes` has all the data, and the index can be derived from it. If changes are unreadable or missing,
//! the index tells which keys had their latest change among them. Their earlier changes are left out too, so that
//! neither an old value nor a deleted key comes back.
//!
//! A change is never modified. So even an outdated page has only true changes, although it may lack some.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::{Disk, Index, LogId};

use crate::auth::Auth;
use crate::keyspace::raise_horizon;
use crate::options::Options;
use crate::reserved;
use crate::rules::range::event;
use crate::store::build::{Contents, build};
use crate::store::chain::Place;
use crate::store::checked::if_intact;
use crate::store::file::{File, decode_state};
use crate::store::meta;
use crate::store::readable::{Orphans, Readable};
use crate::store::recent::Recent;
use crate::store::row::{Change, Changes, Keys, Leases, OnDisk, Row};
use crate::types::Lease;

/// The TTL in seconds of a lease whose row is unreadable. Its owner has that long to renew it.
pub const REPLACEMENT_TTL: i64 = 60;

/// What a salvage cannot keep of a store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreLoss {
    /// Some changes are unreadable, so the new store is compacted at its latest revision.
    pub history: bool,
    /// The keys whose current value is unreadable, in order. They do not exist in the new store.
    pub keys: Vec<Bytes>,
    /// Where the index is unreadable too: between these keys, or an end of the key space. A key there may be
    /// missing, may have an earlier value, or may be back after its deletion.
    pub uncertain: Vec<(Option<Bytes>, Option<Bytes>)>,
    /// Keys that the index lacks, in order. They are kept, but may be back after their deletion.
    pub unconfirmed: Vec<Bytes>,
    /// Some leases are unreadable. Those without keys are gone.
    pub leases: bool,
    /// The unreadable leases that have keys. They get [`REPLACEMENT_TTL`].
    pub replaced_leases: Vec<i64>,
}

/// The intact part of a damaged store.
#[derive(Debug)]
pub struct StoreSalvage {
    contents: Contents,
    auth: Arc<Auth>,
    /// The keys whose latest change is unreadable.
    omitted: BTreeSet<Bytes>,
    orphans: Orphans,
    has_reserved_keys: bool,
    loss: StoreLoss,
}

/// The keys whose last readable change is later than the index says, and whether that may be a put whose deletion was
/// compacted away.
type Unindexed = BTreeMap<Bytes, bool>;

/// The keys strictly between two others, or an end of the key space.
type KeyRange = (Option<Bytes>, Option<Bytes>);

impl StoreSalvage {
    /// Reads the whole store on `disk`, and changes nothing.
    ///
    /// # Errors
    /// If the file's headers or its state record are unreadable, or if data of ZooKeeper's or Consul's clients is:
    /// their rows are only valid together.
    pub fn inspect(disk: Arc<dyn Disk>) -> io::Result<StoreSalvage> {
        let mut file = Readable::open(&*disk)?;
        let mut salvage = StoreSalvage::of(&file)?;
        if salvage.loss.history
            && let Some(orphans) = if_intact(file.find_orphans(salvage.loss.uncertain.is_empty()))?
        {
            file.orphans = orphans;
            salvage = StoreSalvage::of(&file)?;
        }
        let may_be_reserved = |(after, before): &KeyRange| {
            salvage.has_reserved_keys
                && after.as_ref().is_none_or(|key| key < reserved::END)
                && before.as_ref().is_none_or(|key| key > reserved::PREFIX)
        };
        let StoreLoss {
            keys,
            uncertain,
            unconfirmed,
            ..
        } = &salvage.loss;
        if keys.iter().chain(unconfirmed).any(|key| reserved::is_key(key))
            || uncertain.iter().any(may_be_reserved)
        {
            let why = "the damage affects ZooKeeper or Consul data, which cannot be kept in part";
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        Ok(salvage)
    }

    fn of(file: &Readable) -> io::Result<StoreSalvage> {
        let meta = decode_state(file.pages.get(meta::TABLE, meta::KEY)?.as_deref())
            .map_err(|error| io::Error::new(error.kind(), format!("cannot read the state record: {error}")))?
            .meta;
        if !file.pages.has(Changes::TABLE) {
            return Err(file.pages.inconsistent("the table changes is missing"));
        }
        let recent = if_intact(file.recent())?;

        let (mut rows, mut has_gap, mut has_reserved_keys) = (0, false, false);
        let (mut leased, mut unindexed) = (BTreeMap::new(), Unindexed::new());
        for change in changes(file, meta.revision) {
            let Some((place, Change { key, put, links })) = change? else {
                has_gap = true;
                continue;
            };
            rows += 1;
            if let Some(before) = links
                .before
                .filter(|before| is_retained(&key, *before, meta.compacted))
            {
                has_gap |= if_intact(file.get::<Changes>(&before))?.flatten().is_none();
            }
            has_reserved_keys |= reserved::is_key(&key);
            if let Some(recent) = &recent {
                match if_intact(file.latest(recent, &key))? {
                    // Compaction may remove the index row of a deleted key before its changes.
                    Some(None) if put.is_none() => unindexed.remove(&key),
                    Some(None) => unindexed.insert(key.clone(), !is_retained(&key, place, meta.compacted)),
                    Some(Some(latest)) if latest.at < place => unindexed.insert(key.clone(), false),
                    _ => None,
                };
            }
            match put.map_or(0, |put| put.lease) {
                0 => leased.remove(&key),
                lease => leased.insert(key, lease),
            };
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
            auth: meta.auth.clone(),
            omitted: BTreeSet::new(),
            orphans: file.orphans.clone(),
            has_reserved_keys,
            loss: StoreLoss::default(),
        };
        let unknown = match &recent {
            Some(recent) => salvage.find_lost_keys(file, recent, &unindexed)?,
            None => vec![(None, None)],
        };
        let loss = &mut salvage.loss;
        loss.history |= has_gap || !file.orphans.is_empty() || rows != file.pages.row_count(Changes::TABLE);
        if loss.history {
            (salvage.contents.compacted, loss.uncertain) = (meta.revision, unknown);
        }
        unindexed.retain(|_, may_be_deleted| *may_be_deleted && !loss.history);
        loss.unconfirmed = unindexed.into_keys().collect();
        leased.retain(|key, _| !salvage.omitted.contains(key));
        salvage.read_leases(file, leased.into_values().collect())?;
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
        let mut file = Readable::open(&*from)?;
        file.orphans = self.orphans.clone();
        let lost_before = if self.loss.history {
            self.contents.compacted
        } else {
            -1
        };
        let mut events = changes(&file, self.contents.revision)
            .filter_map(Result::transpose)
            .filter(|row| {
                !row.as_ref()
                    .is_ok_and(|(_, change)| self.omitted.contains(&change.key))
            })
            .map(|row| {
                let ((main, sub), Change { key, put, .. }) = row?;
                Ok(raise_horizon(event(main, sub, key, put, None), lost_before))
            });
        File::create(to, options, |file| {
            build(file, options, &self.contents, self.auth.clone(), &mut events)
        })?;
        // A failing disk loses more with every read.
        if StoreSalvage::inspect(from)?.loss != self.loss {
            return Err(io::Error::other("the damage has changed during the salvage"));
        }
        Ok(())
    }

    /// Looks in the index for the keys whose latest change cannot be read. Returns the ranges in which the index
    /// cannot be read.
    fn find_lost_keys(
        &mut self,
        file: &Readable,
        recent: &Recent,
        unindexed: &Unindexed,
    ) -> io::Result<Vec<KeyRange>> {
        let mut check = |key: &[u8], row: &[u8]| {
            let (key, latest) = file.decode::<Keys>(key, row)?;
            let row = if_intact(file.get::<Changes>(&latest.at))?.flatten();
            let change = row.map(|row| file.whole_change(latest.at, &row));
            if if_intact(change.transpose())?.flatten().is_none() && !unindexed.contains_key(&key) {
                self.loss
                    .keys
                    .extend((!latest.is_tombstone()).then(|| key.clone()));
                self.loss.history |=
                    !latest.is_tombstone() || is_retained(&key, latest.at, self.contents.compacted);
                self.omitted.insert(key);
            }
            io::Result::Ok(())
        };
        for (key, row) in recent.range((Bound::Unbounded, Bound::Unbounded)) {
            check(key, row)?;
        }
        let (mut unknown, mut last, mut rows) = (Vec::<KeyRange>::new(), None, 0);
        for row in file.pages.rows(Keys::TABLE, &[]) {
            let key = row.and_then(|(key, row)| {
                if recent.get(&key).is_none() {
                    check(&key, &row)?;
                }
                Ok(key)
            });
            match (
                if_intact(key)?,
                unknown.last_mut().filter(|range| range.1.is_none()),
            ) {
                (None, None) => unknown.push((last.clone(), None)),
                (None, Some(_)) => {}
                (Some(key), open_gap) => {
                    (last, rows) = (Some(key), rows + 1);
                    if let Some(range) = open_gap {
                        range.1 = last.clone();
                    }
                }
            }
        }
        // Rows are outdated or missing where the index seems intact, so it cannot vouch for any key.
        if !unindexed.is_empty() || unknown.is_empty() && rows < file.pages.row_count(Keys::TABLE) {
            unknown = vec![(None, None)];
        }
        self.loss.keys.sort();
        Ok(unknown)
    }

    /// Reads the leases. `needed` are those that have keys.
    fn read_leases(&mut self, file: &Readable, mut needed: BTreeSet<i64>) -> io::Result<()> {
        for row in file.pages.rows(Leases::TABLE, &[]) {
            let Some((id, row)) = if_intact(row.and_then(|(id, row)| file.decode::<Leases>(&id, &row)))?
            else {
                self.loss.leases = true;
                continue;
            };
            let (ttl, grant) = (row.ttl, row.grant);
            self.contents.leases.push(Lease { id, ttl, grant });
            needed.remove(&id);
        }
        self.loss.leases |= (self.contents.leases.len() as u64) < file.pages.row_count(Leases::TABLE);
        let (ttl, grant) = (REPLACEMENT_TTL, Index::ZERO);
        let replacements = needed.iter().map(|&id| Lease { id, ttl, grant });
        self.contents.leases.extend(replacements);
        self.loss.replaced_leases = needed.into_iter().collect();
        Ok(())
    }
}

/// Whether no compaction can have removed this change. The horizons of reserved keys are in rows that may be lost.
fn is_retained(key: &[u8], place: Place, compacted: i64) -> bool {
    place.0 > compacted && !reserved::is_key(key)
}

/// The changes of a store at `revision` in order, with their whole values. `None` stands for unreadable ones.
fn changes(file: &Readable, revision: i64) -> impl Iterator<Item = io::Result<Option<(Place, Change)>>> {
    let decode = |(place, row): (Bytes, Bytes)| {
        let place = file.decoded::<Changes, _>(Changes::get_key(&place))?;
        Ok((place, file.whole_change(place, &row)?))
    };
    // The row of another table may happen to decode.
    let is_plausible = move |(place, change): &(Place, Change)| {
        (1..=revision).contains(&place.0) && change.put.as_ref().is_none_or(|put| put.modified == place.0)
    };
    file.changes()
        .map(move |row| Ok(if_intact(row.and_then(decode))?.filter(is_plausible)))
}
