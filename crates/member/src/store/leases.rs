//! Leases on the leader: [`LeaderLeases`] with a real clock and the node around it. Requests about leases
//! that reach another member are sent to the leader. The rules of what a leader may do about leases are in
//! `quorate-kv`, and the simulator tests them, too.

pub(crate) mod checkpoints;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate::ProposeError;
use quorate_base::{NodeId, Term};
use quorate_kv::lease::{Claim, Expired, LeaderLeases, Next, StoredLeases};
use quorate_kv::{Applied, Kv, Response};
use tokio::sync::watch;
use tokio::time::Instant;

use super::Store;
use super::output::Output;
use super::peer_requests::{self, Refusal, Request, on_leader};
use crate::error::Error;

/// How often the leader looks for expired leases, as in etcd.
const TICK: Duration = Duration::from_millis(500);

/// How many leases are revoked at once. If more have expired, the next ones follow after [`PAUSE`]: 1000 a
/// second, as in etcd. Clients' requests get their turn in between.
const MAX_AT_ONCE: usize = 20;

/// The pause while more leases have expired than are revoked at once.
const PAUSE: Duration = Duration::from_millis(20);

/// How many renewals are sent at once to a leader of the first release. It refuses requests when more than
/// 1024 wait.
const CONCURRENT_RENEWALS: usize = 256;

/// After this many nanoseconds, a revocation that was not taken is proposed again.
const RETRY: u64 = 500_000_000;

/// After this many nanoseconds, a revocation that the state machine refused is proposed again, as in etcd.
const RETRY_REFUSED: u64 = 3_000_000_000;

/// The leases that this member serves while it leads, and their clock.
#[derive(Debug)]
pub(crate) struct Leases {
    leader: Mutex<LeaderLeases>,
    /// The term in which this member serves leases. Requests wait for it.
    term: watch::Sender<Option<Term>>,
    epoch: Instant,
}

/// A lease's remaining and granted seconds, and its keys if they were asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remaining {
    /// The seconds until it expires.
    pub ttl: i64,
    /// The TTL that it was granted with.
    pub granted: i64,
    /// Its keys.
    pub keys: Vec<Bytes>,
}

impl Default for Leases {
    fn default() -> Leases {
        Leases {
            leader: Mutex::default(),
            term: watch::Sender::new(None),
            epoch: Instant::now(),
        }
    }
}

impl Leases {
    fn now(&self) -> u64 {
        u64::try_from(self.epoch.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    fn lock(&self) -> MutexGuard<'_, LeaderLeases> {
        // A panic elsewhere cannot leave `leader` half changed: its state is whole between any two of its
        // calls.
        self.leader.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes an applied command. Most commands concern no lease, and take neither the lock nor the time.
    pub fn applied(&self, kv: &Kv, command: &Bytes, applied: &Applied) {
        if !matches!(
            applied.response,
            Response::LeaseGrant { .. } | Response::LeaseRevoke { .. }
        ) {
            return;
        }
        let now = self.now();
        self.lock().applied(kv, command, applied, now);
    }

    /// Calls `step` for each item, with the same clock reading for all. Refuses if any call returns `None`,
    /// since this member does not serve leases then.
    fn map_each<T, R>(
        &self,
        items: &[T],
        step: impl Fn(&mut LeaderLeases, &T, u64) -> Option<R>,
    ) -> Result<Vec<R>, Refusal> {
        let now = self.now();
        let mut leader = self.lock();
        let results = items.iter().map(|item| step(&mut leader, item, now));
        results.collect::<Option<_>>().ok_or(Refusal::NotLeader)
    }

    fn take(&self, claim: Claim, kv: &Kv, checkpoints: bool) -> Result<(), quorate_kv::Error> {
        // Reading many leases takes a while, and other threads must not wait for the lock meanwhile.
        let stored = StoredLeases::read(kv)?;
        let now = self.now();
        self.lock().take_from(claim, stored, checkpoints, now);
        self.term.send_replace(Some(claim.term()));
        Ok(())
    }

    /// Begins to serve these leases in a new term.
    #[cfg(test)]
    pub(crate) fn promote(&self, term: Term, leases: Vec<quorate_kv::Lease>) {
        assert_eq!(self.follow(None), None);
        let claim = self.follow(Some(term)).expect("it begins to lead");
        self.lock().take(claim, leases, self.now());
    }

    /// The revocations of all leases, as if all had expired. Each is returned once.
    #[cfg(test)]
    pub(crate) fn expire_all(&self) -> Vec<(Expired, quorate_kv::Command)> {
        self.lock().expired(u64::MAX, usize::MAX)
    }

    /// Notes whether this member leads, and in which term. Returns a claim if it must begin to serve leases.
    pub(crate) fn follow(&self, leads: Option<Term>) -> Option<Claim> {
        let mut leader = self.lock();
        let claim = leader.follow(leads);
        let serving = leader.term();
        self.term
            .send_if_modified(|term| std::mem::replace(term, serving) != serving);
        claim
    }

    /// Notes the result of proposing to revoke an expired lease. The proposal is repeated only if it
    /// certainly had no effect.
    fn proposed(
        &self,
        expired: Expired,
        result: &Result<Result<Output, quorate_kv::Error>, ProposeError>,
        now: u64,
    ) {
        match result {
            // The lease is revoked or gone, or the revocation is void: the term is over or the lease was
            // granted again.
            Ok(Ok(_) | Err(quorate_kv::Error::LeaseNotFound)) | Err(ProposeError::Unknown(_)) => {}
            Err(ProposeError::NotDone(_)) => self.lock().not_done(expired, now.saturating_add(RETRY)),
            // An alarm is on, so the state machine refuses revocations.
            Ok(Err(_)) => self.lock().not_done(expired, now.saturating_add(RETRY_REFUSED)),
        }
    }

    fn term(&self) -> Option<Term> {
        self.lock().term()
    }
}

/// Serves leases whenever this member leads, until the server ends.
pub(crate) async fn run(store: Store, checkpoints: bool) {
    let mut status = store.member.status.clone();
    loop {
        let (leads, term, stopping) = {
            let now = status.borrow_and_update();
            // A member without a store can neither list the leases nor revoke them.
            (now.is_leader() && !now.restoring, now.term, now.stopping)
        };
        let claim = store.leases.follow(leads.then_some(term));
        if stopping {
            return;
        }
        if let Some(claim) = claim
            && !begin_serving(&store, claim, checkpoints).await
        {
            // This member does not lead any more, or its leadership is not confirmed yet.
            store.member.leadership_changed(TICK).await;
            continue;
        }
        if leads {
            let pause = match revoke_expired(&store) {
                MAX_AT_ONCE => PAUSE,
                _ => TICK,
            };
            let _ = tokio::time::timeout(pause, status.changed()).await;
        } else if status.changed().await.is_err() {
            return;
        }
    }
}

/// Begins to serve leases, from a state that holds all that earlier terms committed. The read runs between
/// two applied entries. So no grant or revocation is applied between listing the leases and serving them.
async fn begin_serving(store: &Store, claim: Claim, checkpoints: bool) -> bool {
    let leases = store.leases.clone();
    let begun = store
        .handle
        .read(move |machine| leases.take(claim, &machine.kv(), checkpoints));
    match begun.await {
        Ok(Ok(())) => true,
        Ok(Err(error)) => {
            tracing::error!(%error, "cannot list the leases: no lease expires on this leader until that succeeds");
            false
        }
        Err(_) => false,
    }
}

/// Proposes to revoke expired leases. Returns their number.
fn revoke_expired(store: &Store) -> usize {
    let now = store.leases.now();
    let expired = store.leases.lock().expired(now, MAX_AT_ONCE);
    let count = expired.len();
    for (expired, command) in expired {
        let store = store.clone();
        quorate_env::spawn(async move {
            let id = expired.id;
            let result = store.handle.propose(command.encode()).await;
            match &result {
                Ok(Ok(output)) if output.applied.response == Response::LeaseRevoke { void: false } => {
                    store
                        .member
                        .store_status
                        .operations
                        .leases_expired
                        .fetch_add(1, Relaxed);
                }
                Ok(_) => {}
                Err(error) => {
                    tracing::debug!(id, %error, "an expired lease may not have been revoked");
                }
            }
            store.leases.proposed(expired, &result, store.leases.now());
        });
    }
    count
}

/// Renews leases in one round for all, here or on the leader. Returns the seconds that each has left, or
/// `None` for a lease that does not exist.
pub(crate) async fn renew(store: &Store, ids: &[i64]) -> Result<Vec<Option<i64>>, Error> {
    on_leader(
        store,
        || renew_as_leader(store, ids),
        |leader| renew_at(store, leader, ids),
    )
    .await
}

async fn renew_at(store: &Store, leader: NodeId, ids: &[i64]) -> Result<Vec<Option<i64>>, Refusal> {
    let request = Request::RenewAll { ids: ids.to_vec() };
    let response: Result<Vec<_>, Refusal> = peer_requests::send(store, leader, &request).await;
    match response {
        Err(Refusal::NotTaken) => renew_one_by_one(store, leader, ids).await,
        Ok(renewed) if renewed.len() != ids.len() => Err(peer_requests::invalid_response()),
        response => response,
    }
}

/// Sends the renewals to a leader of the first release. That leader shares a round among those that arrive
/// together.
async fn renew_one_by_one(store: &Store, leader: NodeId, ids: &[i64]) -> Result<Vec<Option<i64>>, Refusal> {
    let Some((first, rest)) = ids.split_first() else {
        return Ok(Vec::new());
    };
    let send = |id: &i64| {
        let (store, request) = (store.clone(), Request::Renew { id: *id });
        quorate_env::spawn(async move { peer_requests::send(&store, leader, &request).await })
    };
    let received = |response: Result<_, _>| response.expect("asking does not panic");
    // A leader for which too many requests wait refuses this one as well, and does not get the others.
    let mut renewed = vec![received(send(first).await)?];
    for ids in rest.chunks(CONCURRENT_RENEWALS) {
        let sent: Vec<_> = ids.iter().map(send).collect();
        for response in sent {
            renewed.push(received(response.await)?);
        }
    }
    Ok(renewed)
}

/// The remaining time of a lease as the leader knows it, or `None` if there is no such lease. It has no keys.
pub async fn time_to_live(store: &Store, id: i64) -> Result<Option<Remaining>, Error> {
    let request = Request::TimeToLive { id };
    on_leader(
        store,
        || time_to_live_as_leader(store, id),
        |leader| peer_requests::send(store, leader, &request),
    )
    .await
}

/// The leader's part of renewals. One round confirms them all. [`LeaderLeases`] decides on each step. No step
/// waits for commands other than the grants and revocations of these leases, unless one has a checkpoint.
pub(crate) async fn renew_as_leader(store: &Store, ids: &[i64]) -> Result<Vec<Option<i64>>, Refusal> {
    serving_term(store).await?;
    let steps = store
        .leases
        .map_each(ids, |leader, id, now| leader.renew(*id, now))?;
    let confirm = || {
        let keys = ids.iter().map(|id| id.cast_unsigned());
        store.handle.confirm_leadership_for(keys.collect())
    };
    if steps.iter().any(|next| matches!(next, Next::Look(_))) {
        // After this, every grant of these leases that was committed before is applied here.
        confirm().await.map_err(|error| read_refusal(store, error))?;
    }
    let renewals = store.leases.map_each(&steps, |leader, next, now| match next {
        Next::Confirm(renewal) => Some(*renewal),
        Next::Look(look) => leader.looked(*look, now),
    })?;
    checkpoints::reset(store, &renewals).await?;
    let term = confirm().await.map_err(|error| read_refusal(store, error))?;
    let renewed = store.leases.map_each(&renewals, |leader, renewal, now| {
        leader.confirmed(*renewal, term, now)
    })?;
    let count = renewed.iter().flatten().count() as u64;
    store
        .member
        .store_status
        .operations
        .leases_renewed
        .fetch_add(count, Relaxed);
    Ok(renewed)
}

/// The leader's part of a request for the remaining time.
pub(crate) async fn time_to_live_as_leader(store: &Store, id: i64) -> Result<Option<Remaining>, Refusal> {
    let term = serving_term(store).await?;
    let leases = store.leases.clone();
    let read = store.handle.read(move |machine| {
        let kv = machine.kv();
        let Some(lease) = kv.lease(id)? else {
            return Ok(None);
        };
        let now = leases.now();
        let ttl = leases
            .lock()
            .time_to_live(id, now)
            .map_or(lease.ttl, |(left, _)| left);
        Ok(Some(Remaining {
            ttl,
            granted: lease.ttl,
            keys: Vec::new(),
        }))
    });
    let remaining = read.await.map_err(|error| read_refusal(store, error))?;
    if store.leases.term() != Some(term) {
        return Err(Refusal::NotLeader);
    }
    remaining.map_err(|error: quorate_kv::Error| Refusal::Failed(error.into()))
}

/// The term in which this member serves leases. Waits up to an election timeout if it has yet to begin.
async fn serving_term(store: &Store) -> Result<Term, Refusal> {
    let mut term = store.leases.term.subscribe();
    let serving = tokio::time::timeout(store.member.config.election, term.wait_for(Option::is_some)).await;
    match serving {
        Ok(Ok(term)) => term.ok_or(Refusal::NotLeader),
        _ => Err(Refusal::NotLeader),
    }
}

fn read_refusal(store: &Store, error: quorate::ReadError) -> Refusal {
    use quorate::Reason::{Busy, LeaderChanged, NoLeader};
    match error.0 {
        NoLeader | LeaderChanged => Refusal::NotLeader,
        // A leader whose repair has just begun is handing over, and the client may be another member's.
        Busy if store.member.status.borrow().restoring => Refusal::NotLeader,
        _ => Refusal::Failed(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate::Reason;
    use quorate_base::Index;
    use quorate_kv::Lease;

    #[test]
    fn a_revocation_is_proposed_again_only_if_it_certainly_had_no_effect() {
        let leases = Leases::default();
        leases.promote(
            Term(3),
            vec![Lease {
                id: 7,
                ttl: 5,
                grant: Index(9),
            }],
        );
        let end = u64::MAX;
        let expired = || leases.expire_all();
        let reported = expired();
        assert_eq!(reported.len(), 1);
        for reason in [Reason::Busy, Reason::NoLeader] {
            leases.proposed(reported[0].0, &Err(ProposeError::NotDone(reason)), end);
            assert_eq!(expired(), reported, "{reason}");
        }
        let refused = Ok(Err(quorate_kv::Error::Corrupt));
        leases.proposed(reported[0].0, &refused, end);
        assert_eq!(expired(), reported, "an alarm is on");
        for reason in [Reason::Timeout, Reason::LeaderChanged] {
            leases.proposed(reported[0].0, &Err(ProposeError::Unknown(reason)), end);
            assert!(expired().is_empty(), "{reason}");
        }
        let gone = Ok(Err(quorate_kv::Error::LeaseNotFound));
        leases.proposed(reported[0].0, &gone, end);
        assert!(expired().is_empty(), "gone");
    }
}
