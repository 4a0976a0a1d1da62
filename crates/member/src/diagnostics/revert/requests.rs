//! What the revert engine asks a member: the keys at the preview revision, and what has changed since. Both need
//! a leader, and permission to read and write the whole prefix.

use quorate_admin::history::{Changed, Check, CheckRequest, Keys, KeysRequest, StoredKey};
use quorate_admin::{Blob, Id};
use quorate_kv::{Access, KeyValue, Kv, Requester, reserved};

use super::keys::write::digest;
use super::{PREVIEW_COMPACTED, read_keys};
use crate::diagnostics::Diagnostics;
use crate::diagnostics::scan::{Length, Scan, Span};
use crate::gate::permit::Rows;
use crate::{Caller, Code, Error};

/// A transaction of a revert has at most this many keys, whatever `--max-txn-ops` allows.
const MAX_KEYS: usize = 10_000;
/// A command needs at most this much besides its operations and the user's name.
const COMMAND_OVERHEAD: usize = 64;
/// One step of a check reads this many keys. It is small because it runs on the node's thread.
const CHECK_KEYS: usize = 256;
/// A step also ends when its values have this many bytes.
const CHECK_BYTES: usize = 256 << 10;

pub(super) fn refused(code: Code, message: impl Into<String>) -> Error {
    let message = message.into();
    Error::Refused { code, message }
}

/// Checks that everything that happened after a preview is still known.
pub(super) fn check_preview(preview: i64, compacted: i64, current: i64) -> Result<(), Error> {
    if !(1..=current).contains(&preview) {
        let message = format!("there is no preview revision {preview}; the current revision is {current}");
        return Err(refused(Code::OutOfRange, message));
    }
    if preview < compacted {
        return Err(preview_compacted(preview));
    }
    Ok(())
}

pub(super) fn preview_compacted(preview: i64) -> Error {
    refused(
        Code::OutOfRange,
        format!("the preview revision {preview} has been compacted, {PREVIEW_COMPACTED}"),
    )
}

fn check_permissions(kv: &Kv, who: Option<&Requester>, span: &Span) -> Result<(), quorate_kv::Error> {
    for access in [Access::Read, Access::Write] {
        kv.auth()
            .check_keys(who, access, &span.start, &span.range_end())?;
    }
    Ok(())
}

/// Takes the keys of one step, and returns those that changed after `preview` and up to `through`.
fn next_changes(
    kv: &Kv,
    keys: &mut std::vec::IntoIter<Blob>,
    preview: i64,
    through: i64,
) -> Result<Vec<Changed>, quorate_kv::Error> {
    // The view ends before the next write, which therefore need not copy the memory table.
    let view = kv.read_view();
    let (mut changed, mut bytes) = (Vec::new(), 0);
    for key in keys.take(CHECK_KEYS) {
        if let Some(now) = view.change_between(&key.0, preview, through)? {
            bytes += now.as_ref().map_or(0, |now| now.value.len());
            let digest = now.map(|now| digest(&now.into()));
            changed.push(Changed { key, digest });
        }
        if bytes >= CHECK_BYTES {
            break;
        }
    }
    Ok(changed)
}

impl Diagnostics {
    /// A current view for a caller who may read and write the whole prefix.
    pub(super) async fn scan_for_revert(
        &self,
        caller: &Caller,
        prefix: &[u8],
        length: Length,
    ) -> Result<Scan, Error> {
        let permit = self.gate.admit(caller).await?;
        let span = Span::prefix(prefix);
        let scan = self.scan(caller, &span, length).await?;
        if scan.stale {
            return Err(Error::NO_LEADER);
        }
        let permitted = permit.read(true, Rows::InMemory, move |kv, who| {
            check_permissions(kv, who, &span)
        });
        permitted.await?;
        Ok(scan)
    }

    /// Reads a page of a prefix as it was at a preview revision.
    ///
    /// # Errors
    /// If the caller may not revert the prefix, there is no leader, or the revision is not available.
    pub async fn revert_keys(&self, caller: &Caller, request: KeysRequest) -> Result<Keys, Error> {
        let scan = self
            .scan_for_revert(caller, &request.prefix, Length::Short)
            .await?;
        let revision = request.preview_revision.unwrap_or(scan.revision);
        check_preview(revision, scan.compacted, scan.revision)?;
        let start = request.start.map(|start| start.0);
        let read = scan.step(move |view| read_keys(view, &request.prefix, start, revision));
        let (keys, next) = read.await?;
        let stored = |kv: KeyValue| StoredKey {
            key: kv.key.into(),
            value: kv.value.into(),
            mod_revision: kv.mod_revision,
            lease: Id::of_lease(kv.lease),
        };
        Ok(Keys {
            preview_revision: revision,
            keys: keys.into_iter().map(stored).collect(),
            next: next.map(Blob::from),
        })
    }

    /// Tells which keys have changed since a preview, which leases have gone, and how large a transaction may be.
    /// It opens no scan and waits for no memory, because a revert calls it while it holds a scan.
    ///
    /// # Errors
    /// As for [`revert_keys`](Diagnostics::revert_keys).
    pub async fn revert_check(&self, caller: &Caller, request: CheckRequest) -> Result<Check, Error> {
        let CheckRequest {
            prefix,
            preview_revision,
            through_revision,
            keys,
            leases,
        } = request;
        if keys.len().max(leases.len()) > MAX_KEYS {
            let message = format!("at most {MAX_KEYS} keys and leases can be checked at a time");
            return Err(refused(Code::InvalidArgument, message));
        }
        if !keys.iter().all(|key| !key.is_empty() && key.starts_with(&prefix)) {
            return Err(refused(Code::InvalidArgument, "every key must have the prefix"));
        }
        let permit = self.gate.admit(caller).await?;
        permit.check_user().await?;
        if !permit.store().sync_if_led().await? {
            return Err(Error::NO_LEADER);
        }
        let span = Span::prefix(&prefix);
        let current = permit.read(true, Rows::InMemory, move |kv, who| {
            check_permissions(kv, who, &span)?;
            Ok((
                kv.compacted_revision(),
                kv.revision(),
                kv.auth().has_reserved_keys(),
            ))
        });
        let (compacted, revision, has_reserved_keys) = current.await?;
        check_preview(preview_revision, compacted, revision)?;
        if has_reserved_keys && keys.iter().any(|key| reserved::is_key(key)) {
            permit.check_root().await?;
        }
        let through = through_revision.unwrap_or(revision);
        let (mut keys, mut changed) = (keys.into_iter(), Vec::new());
        while keys.len() > 0 {
            let step = permit.read(true, Rows::OnDisk, move |kv, _| {
                // A compaction may pass the preview between two steps.
                if let Err(error) = check_preview(preview_revision, kv.compacted_revision(), kv.revision()) {
                    return Ok(Err(error));
                }
                let found = next_changes(kv, &mut keys, preview_revision, through)?;
                Ok(Ok((found, keys)))
            });
            let (found, rest) = step.await??;
            changed.extend(found);
            keys = rest;
        }
        let rows = if leases.is_empty() {
            Rows::InMemory
        } else {
            Rows::OnDisk
        };
        let missing = permit.read(true, rows, move |kv, who| {
            let mut missing = Vec::new();
            for lease in leases {
                // For etcd clients, the leases of sessions do not exist.
                let is_session = |id| has_reserved_keys && reserved::is_lease(id);
                if kv
                    .lease(lease.0.cast_signed())?
                    .is_none_or(|found| is_session(found.id))
                {
                    missing.push(lease);
                }
            }
            Ok((missing, who.map_or(0, |who| who.user.len())))
        });
        let (missing_leases, user_bytes) = missing.await?;
        Ok(Check {
            revision,
            changed,
            missing_leases,
            max_keys: self.keyspaces.etcd.max_txn_ops().min(MAX_KEYS) as u64,
            max_bytes: self
                .max_request_bytes()
                .saturating_sub(COMMAND_OVERHEAD + user_bytes) as u64,
            has_reserved_keys,
        })
    }
}

#[cfg(test)]
mod tests;
