//! The rules for etcd keys: which of them a revert leaves alone, and how much goes into one transaction.

pub(super) mod write;

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_admin::Id;
use quorate_admin::history::{Check, CheckRequest, Preview, RevertRequest, Reverted};
use quorate_kv::reserved;

use super::engine::{self, Plan, Rules, skip};
use super::{Backend, Pair, Refusal};
use write::{Write, check_request};

use crate::records::journal::cause::MASS_DELETE;

/// An error shows this much of a key.
const MAX_SHOWN_BYTES: usize = 200;
/// One check asks for this many leases. It is small because the check runs on the node's thread.
const CHECK_LEASES: usize = 512;

/// Compares the two states of `backend`, which are those that `revert` names.
///
/// # Errors
/// Those of the backend, and [`Refusal::TooLarge`].
pub async fn preview<B: Backend>(backend: &B, revert: &RevertRequest) -> Result<Preview, B::Error> {
    Ok(run(backend, revert, false).await?.0)
}

/// Writes the difference between the two states of `backend`. After an error, calling this again continues.
///
/// # Errors
/// Those of the backend, and a [`Refusal`].
pub async fn apply<B: Backend>(backend: &B, revert: &RevertRequest) -> Result<Reverted, B::Error> {
    Ok(run(backend, revert, true).await?.1)
}

pub(super) async fn run<B: Backend>(
    backend: &B,
    revert: &RevertRequest,
    writes: bool,
) -> Result<(Preview, Reverted), B::Error> {
    let cluster = backend.check(check_request(revert)).await?;
    let rules = KeyRules {
        plan: Plan::new(revert, cluster.revision),
        backend,
        revert,
        cluster,
        start: None,
        compared: 0,
        handled: 0,
    };
    engine::run(rules, writes).await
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

struct KeyRules<'a, B> {
    backend: &'a B,
    revert: &'a RevertRequest,
    plan: Plan<Write>,
    /// The cluster's limits and settings when the run began.
    cluster: Check,
    start: Option<Bytes>,
    compared: u64,
    handled: u64,
}

impl<B: Backend> Rules for KeyRules<'_, B> {
    type Write = Write;
    type Error = B::Error;

    fn plan(&mut self) -> &mut Plan<Write> {
        &mut self.plan
    }

    async fn scan(&mut self) -> Result<bool, B::Error> {
        let (pairs, next) = self.backend.pairs(self.start.take()).await?;
        self.start = next;
        self.compared += pairs.len() as u64;
        // After the first batch, `write` reports the progress.
        if self.handled == 0 {
            self.backend.progress("comparing keys", self.compared);
        }
        let mut leased = Vec::new();
        for pair in pairs {
            if pair.earlier.as_ref() == pair.previewed.as_ref().map(|(_, content)| content) {
                continue;
            }
            if self.cluster.has_reserved_keys && reserved::is_key(&pair.key) {
                skip(&mut self.plan.preview.reserved, pair.key);
            } else if let Some(lease) = lease_of(&pair) {
                leased.push((pair.key, lease));
            } else {
                self.push(&pair)?;
            }
        }
        self.skip_leased(leased).await?;
        Ok(self.start.is_some())
    }

    fn limits(&self) -> (usize, usize) {
        let max_keys = (self.cluster.max_keys as usize).max(1);
        (max_keys, self.cluster.max_bytes as usize)
    }

    fn cut(&mut self) -> Vec<Write> {
        // A long revert must not flood the log with reports of mass deletes.
        let mut deletes = 0;
        let batch = self.plan.fitting().0.take_while(|write| {
            let is_below_cap = deletes < MASS_DELETE - 1;
            deletes += u64::from(write.content.is_none());
            is_below_cap || self.plan.preview.atomic
        });
        let count = batch.count();
        self.plan.take(count, 0)
    }

    async fn write(&mut self, batch: Vec<Write>) -> Result<(), B::Error> {
        if self.revert.atomic && !self.plan.result.atomic {
            return Err(Refusal::NotAtomic.into());
        }
        self.handled += batch.len() as u64;
        self.write_guarded(batch).await?;
        if !self.plan.is_done() {
            self.backend.progress("reverting keys", self.handled);
        }
        Ok(())
    }
}

impl<B: Backend> KeyRules<'_, B> {
    /// Counts keys that are left alone because of their leases.
    async fn skip_leased(&mut self, keys: Vec<(Bytes, Lease)>) -> Result<(), B::Error> {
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
            missing.extend(self.backend.check(request).await?.missing_leases);
        }
        for (key, lease) in keys {
            match lease {
                Lease::Earlier(id) if missing.contains(&id) => skip(&mut self.plan.preview.lease_gone, key),
                _ => skip(&mut self.plan.preview.leased, key),
            }
        }
        Ok(())
    }

    fn push(&mut self, pair: &Pair) -> Result<(), Refusal> {
        let write = Write {
            key: pair.key.clone(),
            expected: pair.previewed.as_ref().map_or(0, |(revision, _)| *revision),
            content: pair.earlier.clone(),
        };
        let bytes = write.size();
        if bytes > self.cluster.max_bytes as usize {
            let shown = &write.key[..write.key.len().min(MAX_SHOWN_BYTES)];
            return Err(Refusal::TooLarge(shown.escape_ascii().to_string()));
        }
        self.plan.push(pair, write, bytes);
        Ok(())
    }
}
