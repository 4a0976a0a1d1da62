//! What the revert engine asks a member: the keys at the preview revision, and what has changed since. Both need
//! a leader, and permission to read and write the whole prefix.

use quorate_admin::history::{Changed, Check, CheckRequest, Keys, KeysRequest, StoredKey};
use quorate_admin::{Blob, Id};
use quorate_kv::{Access, KeyValue};

use super::engine::digest;
use super::read_keys;
use crate::replica::Rows;
use crate::scan::{Length, Scan, Span};
use crate::{Caller, Code, Error, Replica};

/// A transaction of a revert has at most this many keys, whatever `--max-txn-ops` allows.
const MAX_KEYS: usize = 10_000;
/// A command needs at most this much besides its operations and the user's name.
const COMMAND_OVERHEAD: usize = 64;

pub(super) fn refused(code: Code, message: impl Into<String>) -> Error {
    let message = message.into();
    Error::Refused { code, message }
}

/// Checks that everything that happened after a preview is still known.
pub(super) fn check_preview(scan: &Scan, preview: i64) -> Result<(), Error> {
    if !(1..=scan.revision).contains(&preview) {
        let current = scan.revision;
        let message = format!("there is no preview revision {preview}; the current revision is {current}");
        return Err(refused(Code::OutOfRange, message));
    }
    if preview < scan.compacted {
        let message = format!(
            "the preview revision {preview} has been compacted, so later changes cannot be told apart; start a \
             new revert"
        );
        return Err(refused(Code::OutOfRange, message));
    }
    Ok(())
}

impl Replica {
    /// A current view for a caller who may read and write the whole prefix.
    pub(super) async fn scan_for_revert(
        &self,
        caller: &Caller,
        prefix: &[u8],
        length: Length,
    ) -> Result<Scan, Error> {
        self.admit(caller).await?;
        let span = Span::prefix(prefix);
        let scan = self.scan(caller, &span, length).await?;
        if scan.stale {
            return Err(Error::NO_LEADER);
        }
        if *scan.readable != [span.clone()] {
            return Err(quorate_kv::AuthError::PermissionDenied.into());
        }
        let permitted = self.read_for(caller, true, Rows::InMemory, move |kv, who| {
            Ok(kv
                .auth()
                .check_keys(who, Access::Write, &span.start, &span.range_end())?)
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
        check_preview(&scan, revision)?;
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
    ///
    /// # Errors
    /// As for [`revert_keys`](Replica::revert_keys), and if the caller may not attach keys to one of the leases.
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
        let scan = self.scan_for_revert(caller, &prefix, Length::Short).await?;
        check_preview(&scan, preview_revision)?;
        let through = through_revision.unwrap_or(scan.revision);
        let changed = scan.step(move |view| {
            let mut changed = Vec::new();
            for key in keys {
                if let Some(now) = view.change_between(&key.0, preview_revision, through)? {
                    let digest = now.map(|now| digest(&now.into()));
                    changed.push(Changed { key, digest });
                }
            }
            Ok(changed)
        });
        let changed = changed.await?;
        let rows = if leases.is_empty() {
            Rows::InMemory
        } else {
            Rows::OnDisk
        };
        let missing = self.read_for(caller, true, rows, move |kv, who| {
            let mut missing = Vec::new();
            for lease in leases {
                match kv.lease(lease.0.cast_signed())? {
                    Some(found) => kv.check_lease_keys(who, Access::Write, found.id)?,
                    None => missing.push(lease),
                }
            }
            Ok((missing, who.map_or(0, |who| who.user.len())))
        });
        let (missing_leases, user_bytes) = missing.await?;
        Ok(Check {
            revision: scan.revision,
            changed,
            missing_leases,
            max_keys: self.max_txn_ops().min(MAX_KEYS) as u64,
            max_bytes: self
                .max_request_bytes()
                .saturating_sub(COMMAND_OVERHEAD + user_bytes) as u64,
        })
    }
}
