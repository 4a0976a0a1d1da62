//! Checks a row against the rows of other tables that it refers to.
//!
//! If a transaction has built on an outdated page, its commit has valid checksums at every level, and may be a valid
//! tree. Only the other tables show that rows are missing or outdated.

use std::cell::Cell;
use std::io;

use bytes::Bytes;

use crate::codec::DecodeError;
use crate::reserved;
use crate::store::chain::Place;
use crate::store::meta::Flushed;
use crate::store::readable::Readable;
use crate::store::recent::{self, Parts};
use crate::store::row::{Attached, Change, Changes, Keys, Latest, Leases, OnDisk, Row};

/// A file, and the state of its last commit.
pub(super) struct References<'a> {
    pub file: Readable,
    pub state: &'a Flushed,
    /// An earlier store of the same history, and a revision in which it differs.
    pub earlier: Option<Readable>,
    pub contradicted: Cell<Option<i64>>,
}

impl References<'_> {
    /// Checks an encoded row of the table with this [slot](OnDisk::SLOT).
    pub(super) fn check(&self, table: usize, key: &[u8], value: &[u8]) -> io::Result<()> {
        let (file, recent) = (&self.file, &self.state.recent);
        match table {
            // An overridden row may name a change that compaction has removed.
            Keys::SLOT if recent.get(key).is_some() => Ok(()),
            Keys::SLOT => self.check_index(file.decode::<Keys>(key, value)?),
            Parts::SLOT => {
                let rows =
                    file.decoded::<Parts, _>(recent::rows_of(value).ok_or(DecodeError::Short("a part")))?;
                let mut current = rows.filter(|(key, row)| recent.get(key) == Some(row));
                current.try_for_each(|(key, row)| self.check_index(file.decode::<Keys>(key, row)?))
            }
            Changes::SLOT => {
                let place = file.decoded::<Changes, _>(Changes::get_key(key))?;
                let change = file.whole_change(place, value)?;
                if self.differs_from_earlier(place, &change) == Some(true) {
                    self.contradicted.set(Some(place.0));
                }
                self.check_change(place, &change)
            }
            Leases::SLOT => file.decode::<Leases>(key, value).map(drop),
            Attached::SLOT => {
                let ((lease, key), ()) = file.decode::<Attached>(key, value)?;
                match file.latest(recent, &key)? {
                    Some(latest) if latest.lease == lease => Ok(()),
                    _ => Err(file
                        .pages
                        .inconsistent(format_args!("lease {lease:x} lists a key that does not have it"))),
                }
            }
            // Pieces are checked with their changes.
            _ => Ok(()),
        }
    }

    fn differs_from_earlier(&self, place: Place, change: &Change) -> Option<bool> {
        let earlier = self.earlier.as_ref()?;
        let other = earlier
            .whole_change(place, &earlier.get::<Changes>(&place).ok()??)
            .ok()?;
        let [ours, theirs] = [change, &other].map(|it| (&it.key, it.put.as_ref().map(|put| &put.value)));
        Some(ours != theirs)
    }

    fn check_index(&self, (key, latest): (Bytes, Latest)) -> io::Result<()> {
        let Some(row) = self.file.get::<Changes>(&latest.at)? else {
            let is_compacted = latest.is_tombstone() && latest.at.0 <= self.compacted(&key);
            return self.require(is_compacted, latest.at, "is missing");
        };
        let change = self.file.decoded::<Changes, _>(Changes::get_value(&row))?;
        let agrees = change.key == key && latest.names(latest.at, &change);
        self.require(agrees, latest.at, "differs from its row in the index")?;
        let is_attached = latest.lease == 0 || self.file.get::<Attached>(&(latest.lease, key))?.is_some();
        self.require(is_attached, latest.at, "has a lease that does not list its key")
    }

    fn check_change(&self, place: Place, change: &Change) -> io::Result<()> {
        let compacted = self.compacted(&change.key);
        let is_indexed = match self.file.latest(&self.state.recent, &change.key)? {
            Some(latest) => latest.at >= place,
            // Compaction may remove the index row of a deleted key before its changes.
            None => place.0 <= compacted && (change.put.is_none() || !self.state.is_compacted()),
        };
        self.require(is_indexed, place, "is not in the index")?;
        match change.links.before.filter(|before| before.0 > compacted) {
            Some(before) => self.require(self.file.get::<Changes>(&before)?.is_some(), before, "is missing"),
            None => Ok(()),
        }
    }

    /// No compaction has removed a later change of this key.
    fn compacted(&self, key: &[u8]) -> i64 {
        let meta = &self.state.meta;
        // A reserved key may have been compacted with etcd's keys, before its keyspace was separate.
        let own = meta
            .dormant
            .unwrap_or(meta.own)
            .into_iter()
            .flatten()
            .filter(|_| reserved::is_key(key));
        own.map(|own| own.compacted).fold(meta.compacted, i64::max)
    }

    /// The message names no key, because it appears in logs and events.
    fn require(&self, holds: bool, (main, sub): Place, otherwise: &str) -> io::Result<()> {
        if holds {
            return Ok(());
        }
        Err(self
            .file
            .pages
            .inconsistent(format_args!("the change {main}/{sub} {otherwise}")))
    }
}

#[cfg(test)]
mod tests;
