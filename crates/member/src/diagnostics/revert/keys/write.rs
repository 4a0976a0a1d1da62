//! Writes one batch of etcd keys as a guarded transaction.
//!
//! Each write is guarded by the key's mod revision at the preview. That cannot protect a key that did not exist
//! then and has since been created and deleted, because a transaction sees no deletions. So the engine asks for
//! the changes of a batch's keys before it writes them, and for the keys that it created it asks again
//! afterwards. In the rare case that one came and went in between, it deletes that key again.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_admin::Blob;
use quorate_admin::history::{Check, CheckRequest, RevertRequest};
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
use ring::digest::{Context, SHA256};

use super::KeyRules;
use crate::diagnostics::revert::engine::skip;
use crate::diagnostics::revert::{Backend, Content, Refusal};

/// No encoding needs more for a comparison and an operation, besides keys and values.
const WRITE_OVERHEAD: usize = 64;
/// How often a transaction may fail although the next check finds nothing that explains it.
const MAX_UNEXPLAINED: u32 = 3;

/// The write that restores one key.
#[derive(Clone, Debug)]
pub(super) struct Write {
    pub key: Bytes,
    /// The mod revision that the key must have; 0 if it must not exist.
    pub expected: i64,
    /// `None` deletes the key. It has no lease.
    pub content: Option<Content>,
}

impl Write {
    pub fn size(&self) -> usize {
        let value = self.content.as_ref().map_or(0, |content| content.value.len());
        2 * self.key.len() + value + WRITE_OVERHEAD
    }

    fn guard(&self) -> Compare {
        Compare {
            key: self.key.clone(),
            result: CompareResult::Equal as i32,
            target: CompareTarget::Mod as i32,
            target_union: Some(TargetUnion::ModRevision(self.expected)),
            ..Compare::default()
        }
    }

    fn operation(&self) -> RequestOp {
        let key = self.key.clone();
        let request = match self.content.clone() {
            Some(Content { value, .. }) => Request::RequestPut(PutRequest {
                key,
                value,
                ..PutRequest::default()
            }),
            None => Request::RequestDeleteRange(DeleteRangeRequest {
                key,
                ..DeleteRangeRequest::default()
            }),
        };
        RequestOp {
            request: Some(request),
        }
    }
}

/// The transaction that makes all these writes or none.
fn transaction(writes: &[Write]) -> TxnRequest {
    TxnRequest {
        compare: writes.iter().map(Write::guard).collect(),
        success: writes.iter().map(Write::operation).collect(),
        failure: vec![RequestOp {
            request: Some(Request::RequestTxn(TxnRequest::default())),
        }],
    }
}

impl<B: Backend> KeyRules<'_, B> {
    /// Writes one batch, without the keys that must be left alone.
    pub(super) async fn write_guarded(&mut self, mut writes: Vec<Write>) -> Result<(), B::Error> {
        let mut unexplained = 0;
        while !writes.is_empty() {
            let check = self.backend.check(CheckRequest {
                keys: keys(&writes),
                ..check_request(self.revert)
            });
            let (check, before) = (check.await?, writes.len());
            self.plan.result.revision = check.revision;
            writes = self.writable(writes, &check);
            if writes.is_empty() || (self.plan.result.atomic && self.plan.result.conflicts.count > 0) {
                break;
            }
            if let Some(revision) = self.commit(&writes).await? {
                return self.count(writes, check.revision, revision).await;
            }
            unexplained = if writes.len() < before { 0 } else { unexplained + 1 };
            if unexplained > MAX_UNEXPLAINED {
                return Err(Refusal::Unsettled.into());
            }
        }
        Ok(())
    }

    /// Removes and counts the keys that have changed since the preview.
    fn writable(&mut self, mut writes: Vec<Write>, check: &Check) -> Vec<Write> {
        let changed = check
            .changed
            .iter()
            .map(|changed| (&changed.key.0, &changed.digest));
        let changed: BTreeMap<_, _> = changed.collect();
        writes.retain(|write| {
            match changed.get(&write.key) {
                Some(now) if **now == write.content.as_ref().map(digest) => {
                    self.plan.result.already_restored += 1
                }
                Some(_) => skip(&mut self.plan.result.conflicts, write.key.clone()),
                None => return true,
            }
            false
        });
        writes
    }

    async fn commit(&mut self, writes: &[Write]) -> Result<Option<i64>, B::Error> {
        let revision = self.backend.commit(transaction(writes)).await?;
        if let Some(revision) = revision {
            self.plan.result.revision = revision;
            self.plan.result.transactions += 1;
        }
        Ok(revision)
    }

    /// Counts the writes of the transaction at `revision`, after taking back those that brought back a key which
    /// was created and deleted since the revision `checked`.
    async fn count(&mut self, mut writes: Vec<Write>, checked: i64, revision: i64) -> Result<(), B::Error> {
        writes.retain(|write| {
            match (write.expected, &write.content) {
                (_, None) => self.plan.result.deleted += 1,
                (0, _) => return true,
                _ => self.plan.result.updated += 1,
            }
            false
        });
        self.plan.result.created += writes.len() as u64;
        if writes.is_empty() || revision == checked + 1 {
            return Ok(());
        }
        let check = self.backend.check(CheckRequest {
            keys: keys(&writes),
            through_revision: Some(revision - 1),
            ..check_request(self.revert)
        });
        for changed in check.await?.changed {
            let delete = Write {
                key: changed.key.0.clone(),
                expected: revision,
                content: None,
            };
            // If this fails, somebody has written the key again, which is as good.
            self.commit(&[delete]).await?;
            self.plan.result.created = self.plan.result.created.saturating_sub(1);
            skip(&mut self.plan.result.conflicts, changed.key.0);
        }
        Ok(())
    }
}

/// Identifies a key's content, so that a check need not return values.
pub(in crate::diagnostics::revert) fn digest(content: &Content) -> Blob {
    let mut context = Context::new(&SHA256);
    context.update(&content.lease.to_be_bytes());
    context.update(&content.value);
    context.finish().as_ref().to_vec().into()
}

pub(super) fn check_request(revert: &RevertRequest) -> CheckRequest {
    CheckRequest {
        prefix: revert.prefix.clone(),
        preview_revision: revert.preview_revision,
        ..CheckRequest::default()
    }
}

fn keys(writes: &[Write]) -> Vec<Blob> {
    writes.iter().map(|write| write.key.clone().into()).collect()
}
