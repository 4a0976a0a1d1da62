//! Cuts the differences of a revert into batches that fit into a transaction, and builds these transactions.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use quorate_admin::Id;
use quorate_admin::history::{Action, Check, CheckRequest, RevertRequest, Skipped};
use quorate_kv::reserved;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};

use super::engine::{check_request, skip};
use super::{Backend, Content, Pair, Refusal};
use quorate_member::MASS_DELETE;

/// No encoding needs more for a comparison and an operation, besides keys and values.
const WRITE_OVERHEAD: usize = 64;
/// An error shows this much of a key.
const MAX_SHOWN_BYTES: usize = 200;
/// One check asks for this many leases. It is small because the check runs on the node's thread.
const CHECK_LEASES: usize = 512;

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
    pub fn action(&self) -> Action {
        match (self.expected, &self.content) {
            (_, None) => Action::Delete,
            (0, _) => Action::Create,
            _ => Action::Update,
        }
    }

    fn size(&self) -> usize {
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
pub(super) fn transaction(writes: &[Write]) -> TxnRequest {
    TxnRequest {
        compare: writes.iter().map(Write::guard).collect(),
        success: writes.iter().map(Write::operation).collect(),
        failure: vec![RequestOp {
            request: Some(Request::RequestTxn(TxnRequest::default())),
        }],
    }
}

/// Why a key may stand for ownership. The store cannot tell a lock from other keys with a lease.
enum Lease {
    /// It has a lease. A write could release a lock, or change the owner that its value names.
    Current,
    /// It had this lease. A write could give a lock back to a client that has released it.
    Earlier(Id),
}

fn lease_of(pair: &Pair) -> Option<Lease> {
    match (&pair.previewed, &pair.earlier) {
        (Some((_, current)), _) if current.lease != 0 => Some(Lease::Current),
        (_, earlier) => Id::of_lease(earlier.as_ref()?.lease).map(Lease::Earlier),
    }
}

/// The writes of a revert in key order, a transaction's worth at a time.
pub(super) struct Batches<'a> {
    revert: &'a RevertRequest,
    max_keys: usize,
    max_bytes: usize,
    has_reserved_keys: bool,
    /// Writes that were read but not handed out.
    queue: VecDeque<Write>,
    queued_bytes: usize,
    start: Option<Bytes>,
    is_read: bool,
    is_first: bool,
    /// The number of keys compared so far.
    pub compared: u64,
    /// The keys so far that get no write, because they have or had a lease that still exists.
    pub leased: Skipped,
    /// The keys so far that get no write, because they had a lease that has ended.
    pub lease_gone: Skipped,
    /// The keys so far that differ and get no write, because they are reserved.
    pub reserved: Skipped,
}

impl<'a> Batches<'a> {
    pub fn new(revert: &'a RevertRequest, limits: &Check) -> Batches<'a> {
        Batches {
            revert,
            max_keys: (limits.max_keys as usize).max(1),
            max_bytes: limits.max_bytes as usize,
            has_reserved_keys: limits.has_reserved_keys,
            queue: VecDeque::new(),
            queued_bytes: 0,
            start: None,
            is_read: false,
            is_first: true,
            compared: 0,
            leased: Skipped::default(),
            lease_gone: Skipped::default(),
            reserved: Skipped::default(),
        }
    }

    /// Whether no batch follows.
    pub fn is_empty(&self) -> bool {
        self.is_read && self.queue.is_empty()
    }

    fn fits(&self) -> bool {
        self.queue.len() <= self.max_keys && self.queued_bytes <= self.max_bytes
    }

    /// The next batch. The first one has all writes if they fit. `inspect` sees each difference as it is read,
    /// and `on_page` the number of keys compared.
    pub async fn next<B: Backend>(
        &mut self,
        backend: &B,
        mut inspect: impl FnMut(&Pair),
        on_page: impl Fn(u64),
    ) -> Result<Vec<Write>, B::Error> {
        while !self.is_read && self.fits() {
            let (pairs, next) = backend.pairs(self.start.take()).await?;
            (self.is_read, self.start) = (next.is_none(), next);
            self.compared += pairs.len() as u64;
            on_page(self.compared);
            let mut leased = Vec::new();
            for pair in pairs {
                if pair.earlier.as_ref() == pair.previewed.as_ref().map(|(_, content)| content) {
                    continue;
                }
                if self.has_reserved_keys && reserved::is_key(&pair.key) {
                    skip(&mut self.reserved, pair.key);
                } else if let Some(lease) = lease_of(&pair) {
                    leased.push((pair.key, lease));
                } else {
                    inspect(&pair);
                    self.push(pair)?;
                }
            }
            self.skip_leased(backend, leased).await?;
        }
        // A long revert must not flood the log with reports of mass deletes.
        let is_whole = std::mem::take(&mut self.is_first) && self.fits();
        let max_deletes = if is_whole { u64::MAX } else { MASS_DELETE - 1 };
        let (mut batch, mut bytes, mut deletes) = (Vec::new(), 0, 0);
        while batch.len() < self.max_keys
            && deletes < max_deletes
            && let Some(write) = self
                .queue
                .pop_front_if(|next| bytes + next.size() <= self.max_bytes)
        {
            bytes += write.size();
            deletes += u64::from(write.content.is_none());
            batch.push(write);
        }
        self.queued_bytes -= bytes;
        Ok(batch)
    }

    /// Counts keys that are left alone because of their leases.
    async fn skip_leased<B: Backend>(
        &mut self,
        backend: &B,
        keys: Vec<(Bytes, Lease)>,
    ) -> Result<(), B::Error> {
        let earlier = keys.iter().filter_map(|(_, lease)| match lease {
            Lease::Current => None,
            Lease::Earlier(id) => Some(*id),
        });
        let mut missing = BTreeSet::new();
        for leases in Vec::from_iter(BTreeSet::from_iter(earlier)).chunks(CHECK_LEASES) {
            let request = CheckRequest {
                leases: leases.to_vec(),
                ..check_request(self.revert)
            };
            missing.extend(backend.check(request).await?.missing_leases);
        }
        for (key, lease) in keys {
            match lease {
                Lease::Earlier(id) if missing.contains(&id) => skip(&mut self.lease_gone, key),
                _ => skip(&mut self.leased, key),
            }
        }
        Ok(())
    }

    fn push(&mut self, pair: Pair) -> Result<(), Refusal> {
        let write = Write {
            key: pair.key,
            expected: pair.previewed.map_or(0, |(revision, _)| revision),
            content: pair.earlier,
        };
        if write.size() > self.max_bytes {
            let shown = &write.key[..write.key.len().min(MAX_SHOWN_BYTES)];
            return Err(Refusal::TooLarge(shown.escape_ascii().to_string()));
        }
        self.queued_bytes += write.size();
        self.queue.push_back(write);
        Ok(())
    }
}
