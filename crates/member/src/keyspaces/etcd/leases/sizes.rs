//! Limits the keys of a lease. Its expiry deletes them all in one command, which cannot be refused.
//!
//! Puts draw on an allowance, and the keys are counted only when that is used up. Each member has allowances of its
//! own, so the limit is approximate.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_env::HashMap;
use quorate_kv::{Access, PutRequest, RangeRequest};
use tokio::time::Instant;

use crate::Error;
use crate::gate::Gate;
use crate::gate::budget::MemoryError;
use crate::gate::deletes::KEY_BYTES;
use crate::gate::permit::{Permit, Rows};

/// An allowance is at least this fraction of the limit, so that small leases are never counted.
const MIN_SHARE: usize = 64;
/// A full lease is counted again after this time.
const RECOUNT: Duration = Duration::from_secs(1);
const MAX_LEASES: usize = 50_000;

#[derive(Debug)]
enum Allowance {
    Bytes(usize),
    FullSince(Instant),
}

#[derive(Debug, Default)]
pub(crate) struct Sizes {
    allowances: Mutex<HashMap<i64, Allowance>>,
    /// Concurrent puts share one count.
    counting: tokio::sync::Mutex<()>,
}

impl Sizes {
    fn lock(&self) -> MutexGuard<'_, HashMap<i64, Allowance>> {
        self.allowances.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the put fits the allowance of its lease. If not, call [`count`](Sizes::count).
    pub fn try_draw(&self, gate: &Gate, put: &PutRequest) -> bool {
        if put.lease == 0 {
            return true;
        }
        let mut allowances = self.lock();
        if allowances.len() >= MAX_LEASES {
            // Leases that have used little of their first allowance are forgotten first.
            let first = gate.budget.spare_bytes / MIN_SHARE;
            allowances.retain(|_, allowance| !matches!(allowance, Allowance::Bytes(left) if (first / 16 * 15..first).contains(left)));
            if allowances.len() > MAX_LEASES / 2 {
                allowances.clear();
            }
        }
        match allowances
            .entry(put.lease)
            .or_insert(Allowance::Bytes(gate.budget.spare_bytes / MIN_SHARE))
        {
            Allowance::Bytes(left) => {
                *left = left.saturating_sub(KEY_BYTES + put.key.len());
                *left > 0
            }
            Allowance::FullSince(_) => false,
        }
    }

    /// Renews the allowance of the put's lease, or refuses the put if it would add a key.
    pub async fn count(&self, gate: &Gate, permit: Permit<'_>, put: &PutRequest) -> Result<(), Error> {
        let who = permit.requester().await?;
        gate.auth
            .state()
            .check_keys(who.as_ref(), Access::Write, &put.key, &Default::default())?;
        let key = RangeRequest {
            key: put.key.clone(),
            keys_only: true,
            ..RangeRequest::default()
        };
        let found = permit
            .read(true, Rows::OnDisk, move |kv, _| kv.range(&key))
            .await?;
        if found.kvs.first().is_some_and(|kv| kv.lease == put.lease) {
            return Ok(());
        }
        let _counting = self.counting.lock().await;
        if self.try_draw(gate, put) {
            return Ok(());
        }
        if matches!(self.lock().get(&put.lease), Some(Allowance::FullSince(at)) if at.elapsed() < RECOUNT) {
            return Err(gate.budget.refuse(MemoryError::Lease).into());
        }
        let keys = permit.lease_keys(put.lease).await?;
        let used = keys.iter().flatten().map(|key| KEY_BYTES + key.len()).sum();
        let max = gate.budget.spare_bytes;
        let Some(left) = max.checked_sub(used) else {
            self.lock()
                .insert(put.lease, Allowance::FullSince(Instant::now()));
            return Err(gate.budget.refuse(MemoryError::Lease).into());
        };
        self.lock()
            .insert(put.lease, Allowance::Bytes((left / 4).max(max / MIN_SHARE)));
        Ok(())
    }
}
