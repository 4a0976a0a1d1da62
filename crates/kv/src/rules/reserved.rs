//! Activates the [reserved](crate::reserved) keys and leases, and protects them from etcd's commands.

use std::io;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use bytes::Bytes;

use crate::auth::AuthError;
use crate::command::Command;
use crate::error::Error;
use crate::keyspace::horizons::Horizon;
use crate::keyspace::{self, Keyspace};
use crate::reserved::{self, END, LEASES, MARKER_VALUE, MARKER_VERSION, PREFIX};
use crate::rules::apply::Writes;
use crate::rules::kv::Kv;
use crate::rules::unreadable::Unreadable;
use crate::store::row::{Latest, Leases, Version};
use crate::types::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};

impl Kv {
    /// Derives the reservation and the horizons from their rows, in a store that was just opened.
    pub(crate) fn load_reservation(&mut self) -> io::Result<()> {
        let marker = self.reader().latest(&Bytes::from_static(PREFIX))?;
        let is_active = marker.is_some_and(|marker| marker.version == MARKER_VERSION);
        if is_active != self.meta.auth.has_reserved_keys() {
            Arc::make_mut(&mut self.meta.auth).set_reserved_keys(is_active);
        }
        for keyspace in Keyspace::ALL.into_iter().filter(|_| is_active) {
            let Some(row) = self.reader().at(&Horizon::key(keyspace), self.revision())? else {
                continue;
            };
            let invalid = || {
                io::Error::new(
                    io::ErrorKind::InvalidData,
                    format!("the row {} is invalid", row.key.escape_ascii()),
                )
            };
            let horizon = Horizon::decode(&row.value)
                .filter(|horizon| (-1..=self.revision()).contains(&horizon.compacted));
            self.meta.own[keyspace as usize] = Some(horizon.ok_or_else(invalid)?);
        }
        self.store.derived(&self.meta);
        Ok(())
    }

    /// Takes the cluster's feature level at the last applied entry; 0 means unknown.
    ///
    /// Version 0.1.2 restores the horizons of a later version's snapshot as ordinary rows, and ignores them. While
    /// such members may apply the same entries, this store must ignore them too. They take effect again with the
    /// entry that finalizes the upgrade.
    pub fn set_feature_level(&mut self, level: u32) {
        if level >= keyspace::FEATURE_LEVEL {
            self.meta.own = self.meta.dormant.take().unwrap_or(self.meta.own);
        } else if level > 0 && self.meta.own != [None; 2] {
            self.meta.dormant = Some(std::mem::take(&mut self.meta.own));
            self.store.derived(&self.meta);
        }
    }

    /// Whether etcd clients use keys or lease IDs that would become reserved.
    pub(crate) fn reserved_space_is_occupied(&self) -> Result<bool, Unreadable> {
        if self.auth().has_reserved_keys() {
            return Ok(false);
        }
        let layers = self.store.layers();
        let keys = (
            Bound::Included(Bytes::from_static(PREFIX)),
            Bound::Excluded(Bytes::from_static(END)),
        );
        let mut has_key = false;
        layers.scan_keys::<Unreadable>(&keys, |_, row| {
            has_key = row.version != 0;
            Ok(if has_key {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            })
        })?;
        let ids = (Bound::Included(*LEASES.start()), Bound::Included(*LEASES.end()));
        Ok(has_key || layers.range::<Leases>(&ids)?.next().transpose()?.is_some())
    }

    /// Refuses a command that names a reserved key or lease. Wider deletions skip the reserved keys instead.
    pub(crate) fn check_reserved(&self, command: &Command) -> Result<(), Error> {
        if !self.auth().has_reserved_keys() {
            return Ok(());
        }
        let is_refused = match command {
            Command::Put(put) => puts_reserved(put),
            Command::DeleteRange(delete) => deletes_only_reserved(delete),
            Command::Txn(txn) => writes_reserved(txn),
            Command::LeaseGrant { id, .. } | Command::LeaseRevoke { id, expiry: None } => {
                reserved::is_lease(*id)
            }
            _ => false,
        };
        if is_refused {
            return Err(AuthError::PermissionDenied.into());
        }
        Ok(())
    }
}

fn puts_reserved(put: &PutRequest) -> bool {
    reserved::is_key(&put.key) || reserved::is_lease(put.lease)
}

fn deletes_only_reserved(delete: &DeleteRangeRequest) -> bool {
    reserved::contains(&delete.key, &delete.range_end)
}

fn writes_reserved(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match op {
        RequestOp::Put(put) => puts_reserved(put),
        RequestOp::DeleteRange(delete) => deletes_only_reserved(delete),
        RequestOp::Txn(txn) => writes_reserved(txn),
        RequestOp::Range(_) | RequestOp::Refused(_) => false,
    })
}

/// Adds a change to the [`Kv::written_bytes`] of its keyspace.
pub(super) fn count_written(written: &mut [u64; 2], key: &[u8], value_bytes: usize) {
    /// What the store needs for a change, besides its value and two copies of its key.
    const OVERHEAD: usize = 64;
    if let Some(keyspace) = Keyspace::of(key) {
        written[keyspace as usize] += (OVERHEAD + 2 * key.len() + value_bytes) as u64;
    }
}

impl Writes<'_> {
    /// Writes the marker unless it exists. The space must not be occupied.
    pub(crate) fn reserve(&mut self) -> Result<(), Unreadable> {
        if self.kv.auth().has_reserved_keys() {
            return Ok(());
        }
        let key = Bytes::from_static(PREFIX);
        let marker = Version {
            create: self.main,
            modified: self.main,
            version: MARKER_VERSION,
            lease: 0,
            value: Bytes::from_static(MARKER_VALUE),
        };
        let latest = self.latest(&key)?;
        self.record(key, Some(marker), latest)?;
        Arc::make_mut(&mut self.kv.meta.auth).set_reserved_keys(true);
        Ok(())
    }

    /// Puts a reserved key. The lease, if not 0, must exist.
    pub(crate) fn put_row(&mut self, key: Bytes, value: Bytes, lease: i64) -> Result<(), Unreadable> {
        let latest = self.latest(&key)?;
        self.replace_row(key, latest, value, lease)
    }

    /// Like [`put_row`](Writes::put_row), for a caller that has read the key's latest change.
    pub(crate) fn replace_row(
        &mut self,
        key: Bytes,
        latest: Option<Latest>,
        value: Bytes,
        lease: i64,
    ) -> Result<(), Unreadable> {
        self.put_version(key, latest, value, lease, false)
    }

    /// Like [`replace_row`](Writes::replace_row). With `is_new`, an existing key is created again.
    pub(crate) fn put_version(
        &mut self,
        key: Bytes,
        latest: Option<Latest>,
        value: Bytes,
        lease: i64,
        is_new: bool,
    ) -> Result<(), Unreadable> {
        count_written(&mut self.kv.written, &key, value.len());
        let existing = latest.as_ref().filter(|latest| !latest.is_tombstone());
        let continued = existing.filter(|_| !is_new);
        let version = Version {
            create: continued.map_or(self.main, |latest| latest.create),
            modified: self.main,
            version: continued.map_or(0, |latest| latest.version) + 1,
            lease,
            value,
        };
        self.kv
            .store
            .active_mut()
            .attach(&key, existing.map_or(0, |latest| latest.lease), lease);
        self.record(key, Some(version), latest)
    }
}
