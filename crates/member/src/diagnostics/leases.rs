//! Lists leases with their keys and remaining times, for the admin API. It works without a leader, except that only a
//! leader knows the remaining times.

use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use quorate_admin::Id;
use quorate_admin::activity::{Lease, Leases, LeasesRequest};
use quorate_env::HashMap;
use quorate_kv::reserved;

use super::activity::row_limit;
use super::scan::{Length, Scan, Span};
use crate::diagnostics::Diagnostics;
use crate::gate::permit::Permit;
use crate::store::leases::time_to_live;
use crate::{Caller, Error};

/// The rows that one step of a scan reads.
const STEP_ROWS: usize = 4096;
/// The keys that are listed for a lease, and the bytes of each.
const MAX_KEYS: usize = 10;
const MAX_KEY_BYTES: usize = 256;
/// Concurrent requests for remaining times. The leader confirms those that arrive together in one round.
const CONCURRENT_REQUESTS: usize = 128;

impl Diagnostics {
    /// A page of leases, without their owners. Needs the `root` role.
    ///
    /// # Errors
    /// If the caller lacks the role, or the request is invalid.
    pub async fn describe_leases(&self, caller: &Caller, request: LeasesRequest) -> Result<Leases, Error> {
        let permit = self.gate.admit_local(caller).await?;
        permit.check_root().await?;
        let limit = row_limit(request.limit, 100, 1000)?;
        let from = request.from.map_or(i64::MIN, |id| id.0.cast_signed());
        let scan = self.scan(caller, &Span::prefix(b""), Length::Long).await?;
        let stale = scan.stale;
        let mut page = scan.step(move |view| view.leases_from(from, limit + 1)).await?;
        let next = page.get(limit).map(|lease| Id(lease.id.cast_unsigned()));
        page.truncate(limit);
        let has_sessions = self.gate.auth.state().has_reserved_keys();
        let describe = |lease: &quorate_kv::Lease| Lease {
            id: Id(lease.id.cast_unsigned()),
            granted_ttl: lease.ttl,
            is_session: has_sessions && reserved::is_lease(lease.id),
            ..Lease::default()
        };
        let mut leases: Vec<Lease> = page.iter().map(describe).collect();
        add_keys(&scan, &mut leases).await?;
        let count = count_leases(&scan).await?;
        drop(scan);
        if !stale {
            let ids = leases.iter().map(|lease| lease.id).collect();
            let remaining = self.remaining_ttls(permit, ids).await;
            for lease in &mut leases {
                lease.remaining_ttl = remaining.get(&lease.id).copied();
            }
        }
        Ok(Leases {
            count,
            leases,
            next,
            stale,
        })
    }

    /// The seconds that leases have left; 0 for one that has ended. If the leader does not respond within two
    /// election timeouts, the remaining leases are left out.
    pub(crate) async fn remaining_ttls(&self, permit: Permit<'_>, leases: Vec<Id>) -> HashMap<Id, i64> {
        let ask = |lease: Id| async move {
            let remaining = time_to_live(permit.store(), lease.0.cast_signed()).await;
            remaining.map(|remaining| (lease, remaining.map_or(0, |remaining| remaining.ttl)))
        };
        let mut responses = stream::iter(leases)
            .map(ask)
            .buffer_unordered(CONCURRENT_REQUESTS)
            .boxed();
        let (mut known, patience) = (HashMap::default(), 2 * self.member.config.election);
        while let Ok(Some(Ok((lease, ttl)))) = tokio::time::timeout(patience, responses.next()).await {
            known.insert(lease, ttl);
        }
        known
    }
}

async fn count_leases(scan: &Scan) -> Result<u64, Error> {
    let (mut count, mut next) = (0, Some(i64::MIN));
    while let Some(from) = next {
        let leases = scan
            .step(move |view| view.leases_from(from, STEP_ROWS + 1))
            .await?;
        next = leases.get(STEP_ROWS).map(|lease| lease.id);
        count += leases.len().min(STEP_ROWS) as u64;
    }
    Ok(count)
}

/// Fills in the keys of consecutive leases.
async fn add_keys(scan: &Scan, leases: &mut [Lease]) -> Result<(), Error> {
    let id = |lease: &Lease| lease.id.0.cast_signed();
    let mut next = leases.first().map(|first| (id(first), Bytes::new()));
    while let Some(from) = next {
        let rows;
        (rows, next) = scan.step(move |view| view.leased_keys(from, STEP_ROWS)).await?;
        for (lease, key) in rows {
            let Ok(at) = leases.binary_search_by_key(&lease, id) else {
                // This lease is on the next page.
                return Ok(());
            };
            let lease = &mut leases[at];
            lease.key_count += 1;
            if lease.keys.len() < MAX_KEYS {
                lease
                    .keys
                    .push(key[..key.len().min(MAX_KEY_BYTES)].to_vec().into());
            }
        }
    }
    Ok(())
}
