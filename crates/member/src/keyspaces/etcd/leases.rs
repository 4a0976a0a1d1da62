//! Clients' requests about leases. Grants and revocations go through the log; the leader handles renewals and
//! remaining times.

pub(crate) mod permitted;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use quorate_kv::lease::granted_ttl;
use quorate_kv::{Access, AuthError, Command, Response, reserved};

use crate::gate::Gate;
use crate::gate::audit::Protocol;
use crate::gate::budget::UNACCOUNTED_BYTES;
use crate::gate::permit::{Permit, Rows};
use crate::gate::workers::Work;
use crate::records::activity::{Client, Kind, Served};
use crate::store::leases::{self, Remaining};
use crate::{Caller, Download, Error, Etcd, Reply};

/// A lease with more keys than this streams them.
const FEW_KEYS: usize = 64;

impl Etcd {
    /// Grants a lease for `ttl` seconds, and returns its ID and the TTL granted, which may be longer. If `id`
    /// is 0, a random one is chosen.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn grant_lease(&self, caller: &Caller, id: i64, ttl: i64) -> Result<Reply<(i64, i64)>, Error> {
        let audit = self.audit(Protocol::Etcd.logged("LeaseGrant"), caller, |line| {
            line.value("ttl", ttl)
        });
        let request = async move {
            let permit = self.gate.admit(caller).await?;
            permit.check_user().await?;
            permit.check_space().await?;
            let ttl = granted_ttl(ttl, min_ttl(self.member.config.election))?;
            let ticket = self.begin_request(Kind::Write);
            loop {
                let command = Command::grant(if id == 0 { random_id()? } else { id }, ttl);
                let applied = match permit.propose(&command).await {
                    // The random ID is in use.
                    Err(Error::Store(quorate_kv::Error::LeaseExists)) if id == 0 => continue,
                    other => other?,
                };
                let Response::LeaseGrant { id, ttl } = applied.response else {
                    return Err(Error::mismatched_response());
                };
                self.record(&ticket, caller, Served::Write(&command, None));
                self.records
                    .lease_owners
                    .record(&Arc::new(self.client(caller)), [id]);
                return Ok(Reply {
                    revision: applied.revision,
                    value: (id, ttl),
                });
            }
        };
        audit
            .around_with(request, |line, granted: &Reply<(i64, i64)>| {
                line.lease(granted.value.0);
                line.revision = Some(granted.revision);
            })
            .await
    }

    /// Revokes a lease and deletes its keys. Returns the store's revision.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn revoke_lease(&self, caller: &Caller, id: i64) -> Result<i64, Error> {
        let audit = self.audit(Protocol::Etcd.logged("LeaseRevoke"), caller, |line| {
            line.lease(id)
        });
        let request = async move {
            let permit = self.gate.admit(caller).await?;
            permit.check_user().await?;
            let command = Command::LeaseRevoke { id, expiry: None };
            let ticket = self.begin_request(Kind::Write);
            let before = self.revision();
            let revision = permit.propose(&command).await?.revision;
            // A lease without keys makes no revision, so this may be that of another command.
            if revision > before
                && self
                    .records
                    .journal
                    .deletion(revision)
                    .is_some_and(|note| note.is_revocation_of(id))
            {
                self.records.journal.note_client(revision, caller.address);
            }
            self.record(&ticket, caller, Served::Write(&command, None));
            Ok(revision)
        };
        audit
            .around_with(request, |line, revision| line.revision = Some(*revision))
            .await
    }

    /// The remaining time of a lease, with its keys if `keys` is set. `None` if there is no such lease.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn lease_time_to_live(
        &self,
        caller: &Caller,
        id: i64,
        keys: bool,
    ) -> Result<Option<Remaining>, Error> {
        let remaining = match self.start_time_to_live(caller, id, keys).await? {
            Some((remaining, Some(_))) => remaining,
            complete => return Ok(complete.map(|(remaining, _)| remaining)),
        };
        let permit = self.gate.admit_local(caller).await?;
        let Some(keys) = permit
            .read_view(Work::Whole, move |view| view.lease_keys(id))
            .await?
        else {
            // The lease has been revoked in the meantime.
            return Ok(None);
        };
        let (who, auth) = (permit.requester().await?, self.gate.auth.state());
        for key in &keys {
            auth.check_keys(who.as_ref(), Access::Read, key, &Bytes::new())?;
        }
        Ok(Some(Remaining { keys, ..remaining }))
    }

    /// Like [`lease_time_to_live`](Etcd::lease_time_to_live), but many keys are left to a download. That fails with
    /// `LeaseNotFound` if the lease ends before it begins.
    pub async fn start_time_to_live(
        &self,
        caller: &Caller,
        id: i64,
        keys: bool,
    ) -> Result<Option<(Remaining, Option<Box<Download>>)>, Error> {
        let audit = self.audit(Protocol::Etcd.read("LeaseTimeToLive"), caller, |line| {
            line.lease(id)
        });
        let request = async move {
            let permit = self.gate.admit(caller).await?;
            permit.check_user().await?;
            if self.is_reserved_lease(id) {
                return Ok(None);
            }
            let remaining = match leases::time_to_live(permit.store(), id).await? {
                Some(remaining) if keys => remaining,
                remaining => return Ok(remaining.map(|remaining| (remaining, None))),
            };
            // This member lists the keys itself: they may not fit into a response of the leader.
            permit.store().sync().await?;
            let found = permit.read(true, Rows::OnDisk, move |kv, who| {
                kv.check_lease_keys(who, Access::Read, id)?;
                let mut keys = kv
                    .read_view()
                    .first_lease_keys(id, FEW_KEYS + 1, UNACCOUNTED_BYTES)?;
                let is_complete =
                    keys.len() <= FEW_KEYS && keys.iter().map(Bytes::len).sum::<usize>() <= UNACCOUNTED_BYTES;
                keys.truncate(if is_complete { FEW_KEYS } else { 1 });
                Ok(kv.lease(id)?.map(|_| (keys, is_complete)))
            });
            Ok(found.await?.map(|(mut keys, is_complete)| {
                let download = (!is_complete).then(|| Download::of_lease(self, caller, id, keys.remove(0)));
                (Remaining { keys, ..remaining }, download)
            }))
        };
        audit.around(request).await
    }

    /// The IDs of all leases.
    ///
    /// # Errors
    /// As in etcd, a user who may not read some key of a lease sees no leases at all.
    pub async fn list_leases(&self, caller: &Caller) -> Result<Vec<i64>, Error> {
        let audit = self.audit(Protocol::Etcd.read("LeaseLeases"), caller, |_| ());
        let request = async move {
            let permit = self.gate.admit(caller).await?;
            let who = permit
                .read(false, Rows::InMemory, |_, who| Ok(who.cloned()))
                .await?;
            let listed = permit
                .read_view(Work::Whole, move |view| view.leases_for(who.as_ref()))
                .await?;
            let ids = listed.into_iter().map(|lease| lease.id);
            Ok(ids.filter(|id| !self.is_reserved_lease(*id)).collect())
        };
        audit.around(request).await
    }

    /// Whether this lease belongs to a session of another protocol. etcd clients neither see nor renew it.
    fn is_reserved_lease(&self, id: i64) -> bool {
        reserved::is_lease(id) && self.gate.auth.state().has_reserved_keys()
    }

    /// Admits a stream of lease renewals. It should end at the next [`interruption`](crate::Common::interruption) of the
    /// [`Cluster`](crate::Cluster).
    ///
    /// # Errors
    /// If this member does not serve the request.
    pub async fn lease_renewer(self: &Arc<Self>, caller: Caller) -> Result<LeaseRenewer, Error> {
        self.check_leader(&caller).await?;
        // A renewal reveals no keys. Without renewals, all leases would expire when the alarm ends.
        let gate = self.gate.ignoring_disputes();
        gate.admit_on_voter(&caller).await?;
        let etcd = self.clone();
        let client = OnceLock::new();
        Ok(LeaseRenewer {
            etcd,
            gate,
            caller,
            client,
        })
    }
}

/// Renews leases for one caller.
#[derive(Debug)]
pub struct LeaseRenewer {
    etcd: Arc<Etcd>,
    gate: Gate,
    caller: Caller,
    /// The caller as the owner of leases, from its first renewal on.
    client: OnceLock<Arc<Client>>,
}

/// The result of [`LeaseRenewer::renew`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Renewed {
    /// The remaining seconds of each lease before the first refused one. `None` if a lease does not exist.
    pub ttls: Vec<Option<i64>>,
    /// Why the next lease was refused. The leases after it are not renewed either.
    pub refusal: Option<Error>,
}

impl LeaseRenewer {
    /// Renews leases with one round trip to a majority. A user may renew a lease only with write permission
    /// for all of its keys.
    ///
    /// # Errors
    /// See [`Error`]. A renewal is always safe to retry.
    pub async fn renew(&self, ids: &[i64]) -> Result<Renewed, Error> {
        let renewed = self.renew_permitted(ids).await;
        // Renewals change no key, so one that is canceled needs no line.
        let (permitted, error) = match &renewed {
            Ok(renewed) => (renewed.ttls.len(), renewed.refusal.as_ref()),
            Err(error) => (0, Some(error)),
        };
        for (at, id) in ids.iter().enumerate().take(permitted + 1) {
            let audit = self
                .gate
                .audit(Protocol::Etcd.read("LeaseKeepAlive"), &self.caller, |line| {
                    line.lease(*id)
                });
            audit.end_with_error(error.filter(|_| at == permitted));
        }
        renewed
    }

    async fn renew_permitted(&self, ids: &[i64]) -> Result<Renewed, Error> {
        let permit = self.gate.admit_local(&self.caller).await?;
        let reserved = ids.iter().position(|id| self.etcd.is_reserved_lease(*id));
        let refused = self
            .first_refused(permit, &ids[..reserved.unwrap_or(ids.len())])
            .await?;
        let refused = refused.or(reserved.map(|at| (at, AuthError::PermissionDenied.into())));
        let allowed = refused.as_ref().map_or(ids.len(), |(at, _)| *at);
        let ttls = leases::renew(permit.store(), &ids[..allowed]).await?;
        let client = self
            .client
            .get_or_init(|| Arc::new(self.etcd.client(&self.caller)));
        for _ in ttls.iter().filter(|ttl| ttl.is_none()) {
            // etcd's API reports this as a TTL of 0.
            let describe = || (Client::clone(client), None);
            self.etcd
                .records
                .activity
                .add_failure(&quorate_kv::Error::LeaseNotFound, describe);
        }
        let renewed = ids.iter().zip(&ttls).filter_map(|(id, ttl)| ttl.map(|_| *id));
        self.etcd.records.lease_owners.record(client, renewed);
        Ok(Renewed {
            ttls,
            refusal: refused.map(|(_, error)| error.into()),
        })
    }

    /// The first lease that the caller may not renew. The check reads the keys of the leases, and so has to wait
    /// while a command is applied. If that takes long, an earlier permission stays in force.
    async fn first_refused(
        &self,
        permit: Permit<'_>,
        ids: &[i64],
    ) -> Result<Option<(usize, quorate_kv::Error)>, Error> {
        if !self.etcd.gate.auth.is_enabled() {
            return Ok(None);
        }
        let (who, auth) = (permit.requester().await?, self.etcd.gate.auth.state());
        let all = Bytes::from_static(&[0]);
        if auth.check_keys(who.as_ref(), Access::Write, &all, &all).is_ok() {
            return Ok(None);
        }
        let Some(who) = who else {
            return Self::check_keys(permit, ids).await;
        };
        let permitted = &self.etcd.state.permitted;
        let were_permitted = permitted.includes(auth.revision(), &who.user, ids);
        let checked = tokio::select! {
            biased;
            checked = Self::check_keys(permit, ids) => checked,
            () = tokio::time::sleep(self.etcd.member.config.heartbeat), if were_permitted => return Ok(None),
        };
        match &checked {
            Ok(None) => permitted.add(auth.revision(), &who.user, ids),
            Ok(Some((at, _))) => permitted.remove(&who.user, &ids[*at..]),
            Err(Error::NotExecuted(quorate::Reason::Busy)) if were_permitted => return Ok(None),
            Err(_) => {}
        }
        checked
    }

    async fn check_keys(
        permit: Permit<'_>,
        ids: &[i64],
    ) -> Result<Option<(usize, quorate_kv::Error)>, Error> {
        let ids = ids.to_vec();
        let check = permit.read(true, Rows::OnDisk, move |kv, who| {
            kv.auth().check_user(who)?;
            let refused = |id: &i64| kv.check_lease_keys(who, Access::Write, *id).err();
            Ok(ids
                .iter()
                .enumerate()
                .find_map(|(at, id)| Some((at, refused(id)?))))
        });
        check.await
    }
}

/// The shortest lease in seconds: one and a half election timeouts, rounded up, so that an election alone
/// never expires a lease.
fn min_ttl(election: Duration) -> i64 {
    let millis = election.as_millis().saturating_mul(3).div_ceil(2);
    i64::try_from(millis.div_ceil(1000)).unwrap_or(i64::MAX).max(1)
}

/// A positive 63-bit number that is almost certainly unused. In decimal it is too long to be mistaken for hexadecimal.
fn random_id() -> Result<i64, Error> {
    let random = quorate_env::random_bytes::<8>()
        .map_err(|_| Error::Internal("the system's random number generator failed".into()))?;
    Ok((i64::from_le_bytes(random) & i64::MAX) | (1 << 60))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_minimum_ttl_follows_the_election_timeout() {
        assert_eq!(min_ttl(Duration::from_secs(1)), 2);
        assert_eq!(min_ttl(Duration::from_secs(5)), 8);
    }
}
