//! Guarded writes: a put or a delete that takes effect only if nobody has written the keys since the operator saw
//! them. Each is one transaction, so permissions, the quota and alarms apply as for any client.

use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_admin::keys::{self, DeleteRequest, Deleted, Swapped};
use quorate_kv::{
    Access, Compare, CompareOp, CompareTarget, DeleteRangeRequest, Kv, PutRequest, RangeRequest, RequestOp,
    ResponseOp, TxnRequest, reserved,
};

use super::{STEP_ROWS, invalid, key_value};
use crate::diagnostics::Diagnostics;
use crate::diagnostics::scan::{Length, Span};
use crate::{Caller, Code, Error};

const SAMPLE_KEYS: usize = 20;
/// The sample ends early once its keys have this many bytes.
const MAX_SAMPLE_BYTES: usize = 1 << 20;

impl Diagnostics {
    /// Refuses a reserved key, or a prefix of only such keys. The store would just deny the permission.
    fn check_unreserved(&self, key: &[u8]) -> Result<(), Error> {
        if !(reserved::is_key(key) && self.gate.auth.state().has_reserved_keys()) {
            return Ok(());
        }
        Err(Error::Refused {
            code: Code::FailedPrecondition,
            message: "the keys under __quorate/ are read-only: only ZooKeeper and Consul clients change them"
                .into(),
        })
    }

    /// The ranges of keys that a delete removes, with their ends as requests write them. It skips reserved keys, so
    /// these must neither appear in its preview nor fail its guard.
    fn deleted_ranges(&self, delete: &DeleteRangeRequest, span: Span) -> Vec<(Span, Bytes)> {
        let tree = Span::prefix(reserved::PREFIX);
        if !(span.contains(&tree.start) && self.gate.auth.state().has_reserved_keys()) {
            return vec![(span, delete.range_end.clone())];
        }
        let parts = span.visible().into_iter();
        parts.map(|part| (part.clone(), part.range_end())).collect()
    }

    /// Writes a key if its `mod_revision` is still the given one. An existing key keeps its lease.
    ///
    /// # Errors
    /// As for [`txn`](crate::Etcd::txn). The caller must be allowed to read and to write the key.
    pub async fn swap_key(&self, caller: &Caller, request: keys::PutRequest) -> Result<Swapped, Error> {
        self.swap_with_lease(caller, request, 0).await
    }

    /// Creates a key with a new lease, unless the key exists.
    ///
    /// # Errors
    /// As for [`swap_key`](Diagnostics::swap_key).
    pub async fn create_key(&self, caller: &Caller, request: keys::CreateRequest) -> Result<Swapped, Error> {
        let keys::CreateRequest {
            key,
            value,
            ttl: ttl @ 1..,
        } = request
        else {
            return Err(invalid("ttl must be positive"));
        };
        let (lease, _) = self.keyspaces.etcd.grant_lease(caller, 0, ttl).await?.value;
        let result = self
            .swap_with_lease(
                caller,
                keys::PutRequest {
                    key,
                    value,
                    mod_revision: 0,
                },
                lease,
            )
            .await;
        if matches!(
            result,
            Ok(Swapped { succeeded: false, .. }) | Err(Error::Store(_) | Error::Refused { .. })
        ) {
            // If this fails, the empty lease expires.
            let _ = self.keyspaces.etcd.revoke_lease(caller, lease).await;
        }
        result
    }

    async fn swap_with_lease(
        &self,
        caller: &Caller,
        request: keys::PutRequest,
        lease: i64,
    ) -> Result<Swapped, Error> {
        if request.mod_revision < 0 {
            return Err(invalid("mod_revision must not be negative"));
        }
        let key = request.key.0;
        let permit = self.gate.admit_local(caller).await?;
        permit.check_user().await?;
        self.check_unreserved(&key)?;
        let txn = TxnRequest {
            compare: vec![Compare {
                key: key.clone(),
                range_end: Bytes::new(),
                op: CompareOp::Equal,
                target: CompareTarget::Mod(request.mod_revision),
            }],
            success: vec![RequestOp::Put(PutRequest {
                key: key.clone(),
                value: request.value.0,
                lease,
                ignore_lease: request.mod_revision > 0,
                ..PutRequest::default()
            })],
            failure: vec![RequestOp::Range(RangeRequest {
                key,
                ..RangeRequest::default()
            })],
        };
        let mut response = self.keyspaces.etcd.txn(caller, txn, false).await?;
        let current = match response.responses.pop() {
            Some(ResponseOp::Put(_)) => None,
            Some(ResponseOp::Range(mut range)) => range.kvs.pop().map(key_value),
            _ => return Err(Error::mismatched_response()),
        };
        Ok(Swapped {
            succeeded: response.succeeded,
            revision: response.revision,
            current,
        })
    }

    /// Deletes a key or a prefix in one revision, unless one of its keys was written after `unchanged_since`.
    ///
    /// # Errors
    /// As for [`txn`](crate::Etcd::txn). The caller must be allowed to read and to write the whole range, and a dry
    /// run checks that too.
    pub async fn delete_keys(&self, caller: &Caller, request: DeleteRequest) -> Result<Deleted, Error> {
        let key = request.key.0;
        if key.is_empty() {
            return Err(invalid("the key or prefix to delete must not be empty"));
        }
        let permit = self.gate.admit_local(caller).await?;
        permit.check_user().await?;
        self.check_unreserved(&key)?;
        let (span, range_end) = if request.prefix {
            (Span::prefix(&key), Span::prefix(&key).range_end())
        } else {
            (Span::key(&key), Bytes::new())
        };
        let delete = DeleteRangeRequest {
            key,
            range_end,
            prev_kv: false,
        };
        match request.unchanged_since {
            _ if request.dry_run => self.preview_delete(caller, &delete, span).await,
            Some(since @ 1..) => self.delete_if_unchanged(caller, delete, span, since).await,
            _ => Err(invalid(
                "unchanged_since must be the revision that a dry run returned",
            )),
        }
    }

    async fn delete_if_unchanged(
        &self,
        caller: &Caller,
        delete: DeleteRangeRequest,
        span: Span,
        since: i64,
    ) -> Result<Deleted, Error> {
        // A revision in the future would disable the guard.
        let permit = self.gate.admit_local(caller).await?;
        if since > self.revision() && since > permit.store().read(false, Kv::revision).await? {
            return Err(quorate_kv::Error::FutureRevision.into());
        }
        let unchanged = |(part, range_end): (Span, Bytes)| Compare {
            key: part.start,
            range_end,
            op: CompareOp::Less,
            target: CompareTarget::Mod(since.saturating_add(1)),
        };
        let txn = TxnRequest {
            compare: self
                .deleted_ranges(&delete, span)
                .into_iter()
                .map(unchanged)
                .collect(),
            success: vec![RequestOp::DeleteRange(delete)],
            failure: Vec::new(),
        };
        let response = self.keyspaces.etcd.txn(caller, txn, false).await?;
        let count = match response.responses.first() {
            Some(ResponseOp::DeleteRange(deleted)) => deleted.deleted.cast_unsigned(),
            None => 0,
            Some(_) => return Err(Error::mismatched_response()),
        };
        Ok(Deleted {
            succeeded: response.succeeded,
            revision: response.revision,
            count,
            sample: Vec::new(),
        })
    }

    async fn preview_delete(
        &self,
        caller: &Caller,
        delete: &DeleteRangeRequest,
        span: Span,
    ) -> Result<Deleted, Error> {
        let length = if delete.range_end.is_empty() {
            Length::Short
        } else {
            Length::Long
        };
        let scan = self.scan(caller, &span, length).await?;
        let permit = self.gate.admit_local(caller).await?;
        let (who, auth) = (permit.requester().await?, self.gate.auth.state());
        let parts = self.deleted_ranges(delete, span);
        for (part, range_end) in &parts {
            auth.check_keys(who.as_ref(), Access::Read, &part.start, range_end)?;
        }
        auth.check_keys(who.as_ref(), Access::Write, &delete.key, &delete.range_end)?;
        // The response cannot say that it is stale, and the delete would fail anyway.
        if scan.stale {
            return Err(Error::NO_LEADER);
        }
        let mut preview = Deleted {
            succeeded: true,
            revision: scan.revision,
            ..Deleted::default()
        };
        for (span, _) in parts {
            let mut next = Some(span.start);
            while let Some(start) = next {
                let end = span.end.clone();
                let step = scan.step(move |view| {
                    let mut budget = STEP_ROWS;
                    let mut bytes: usize = preview.sample.iter().map(|key| key.len()).sum();
                    let next = view.walk_keys(&start, end.as_ref(), &mut budget, |key| {
                        preview.count += 1;
                        if preview.sample.len() < SAMPLE_KEYS && bytes < MAX_SAMPLE_BYTES {
                            bytes += key.key.len();
                            preview.sample.push(key.key.to_vec().into());
                        }
                        Ok(ControlFlow::Continue(()))
                    })?;
                    Ok((preview, next))
                });
                (preview, next) = step.await?;
            }
        }
        Ok(preview)
    }
}
