//! The deadlines of leases on the leader. This is sans-I/O: every call passes the time, in nanoseconds of one
//! monotonic clock. Renewals are known only here and are lost with the leader. So a new leader starts every
//! lease at its full TTL or at its checkpoint, as in etcd. (Thesis §6.3 is about the expiry of sessions.) The existence of a
//! lease, its TTL and its keys are replicated state, in [`Kv`](crate::Kv).

use std::collections::{BTreeMap, BTreeSet};

use quorate_base::Index;

use crate::types::Lease;

pub(super) const SECOND: u64 = 1_000_000_000;

/// The deadlines of all leases, on the leader. On other members it is empty and answers `None`.
#[derive(Clone, Debug, Default)]
pub struct Lessor {
    leading: bool,
    leases: BTreeMap<i64, Deadline>,
    /// When to report which lease: at its expiry, or later if it is reported again.
    due: BTreeSet<(u64, i64)>,
    /// The number of deadlines set so far. It never restarts, not even with leadership.
    schedules: u64,
}

#[derive(Clone, Copy, Debug)]
struct Deadline {
    ttl: i64,
    grant: Index,
    /// When it expires.
    expiry: u64,
    /// When `expired` reports it; `None` if it was reported already.
    due: Option<u64>,
    /// The number of this deadline. Each grant and renewal gets a new one.
    schedule: u64,
}

/// An expired lease. The grant and the number of the deadline tell it from a later lease with the same id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expired {
    /// The lease.
    pub id: i64,
    /// The [`grant`](Lease::grant) that expired.
    pub grant: Index,
    schedule: u64,
}

impl Lessor {
    /// Creates the deadlines of a member that does not lead.
    pub fn new() -> Lessor {
        Lessor::default()
    }

    /// This member leads now. Every lease starts at its full TTL, since renewals acknowledged by earlier
    /// leaders are unknown here.
    pub fn promote(&mut self, leases: impl IntoIterator<Item = Lease>, now: u64) {
        self.demote();
        self.leading = true;
        for lease in leases {
            self.grant(lease, now);
        }
    }

    /// Continues a lease from its checkpoint, right after [`promote`](Lessor::promote).
    pub(super) fn resume(&mut self, lease: Lease, remaining: i64, now: u64) {
        self.revoke(lease.id);
        self.schedule_for(lease, remaining, now);
    }

    /// This member no longer leads.
    pub fn demote(&mut self) {
        *self = Lessor {
            schedules: self.schedules,
            ..Lessor::new()
        };
    }

    /// A grant was applied. This has no effect unless this member leads.
    pub fn grant(&mut self, lease: Lease, now: u64) {
        if self.leading {
            self.revoke(lease.id);
            self.schedule(lease, now);
        }
    }

    /// Renews a lease and returns its TTL in seconds. `None` if the lease does not exist or has expired: its
    /// revocation may already be proposed. Answer the client only when a round that began after this call has
    /// confirmed leadership.
    pub fn renew(&mut self, id: i64, now: u64) -> Option<i64> {
        let deadline = *self.leases.get(&id)?;
        if deadline.expiry <= now {
            return None;
        }
        self.revoke(id);
        let Deadline { ttl, grant, .. } = deadline;
        self.schedule(Lease { id, ttl, grant }, now);
        Some(deadline.ttl)
    }

    /// The seconds that a lease has left, rounded up. 0 if it has expired, `None` if it does not exist.
    pub fn left(&self, id: i64, now: u64) -> Option<i64> {
        let Deadline { expiry, ttl, .. } = *self.leases.get(&id)?;
        let whole = expiry.saturating_sub(now).div_ceil(SECOND);
        // The caller may have read the clock just before the lease was renewed again.
        Some(i64::try_from(whole).map_or(ttl, |whole| whole.min(ttl)))
    }

    /// A revocation was applied.
    pub fn revoke(&mut self, id: i64) {
        if let Some(deadline) = self.leases.remove(&id)
            && let Some(due) = deadline.due
        {
            self.due.remove(&(due, id));
        }
    }

    /// Up to `limit` expired leases, for [`Expiry`](crate::Expiry) commands. Each is reported once. A second
    /// proposal could end a lease that a member of the first release granted under the same id meanwhile. See
    /// [`report_again`](Lessor::report_again).
    pub fn expired(&mut self, now: u64, limit: usize) -> Vec<Expired> {
        let due: Vec<(u64, i64)> = self
            .due
            .iter()
            .take(limit)
            .take_while(|(at, _)| *at <= now)
            .copied()
            .collect();
        let mut expired = Vec::with_capacity(due.len());
        for (at, id) in due {
            self.due.remove(&(at, id));
            if let Some(deadline) = self.leases.get_mut(&id) {
                deadline.due = None;
                expired.push(Expired {
                    id,
                    grant: deadline.grant,
                    schedule: deadline.schedule,
                });
            }
        }
        expired
    }

    /// The proposal to revoke a reported lease certainly has no effect, so [`expired`](Lessor::expired)
    /// reports the lease again, from `at` on. This does nothing if the lease was revoked or granted again
    /// since. Do not call it while the fate of the proposal is unknown: the proposal is either committed in
    /// the term that it names, or void.
    pub fn report_again(&mut self, expired: Expired, at: u64) {
        if let Some(deadline) = self.leases.get_mut(&expired.id)
            && deadline.schedule == expired.schedule
            && deadline.due.is_none()
        {
            deadline.due = Some(at);
            self.due.insert((at, expired.id));
        }
    }

    /// When [`expired`](Lessor::expired) next has something to report.
    pub fn next_due(&self) -> Option<u64> {
        self.due.first().map(|(at, _)| *at)
    }

    /// The remaining and the granted seconds. `None` if the lease does not exist. An expired lease that is
    /// not yet revoked has 0 left.
    pub fn time_to_live(&self, id: i64, now: u64) -> Option<(i64, i64)> {
        let deadline = self.leases.get(&id)?;
        let left = deadline.expiry.saturating_sub(now) / SECOND;
        Some((i64::try_from(left).unwrap_or(i64::MAX), deadline.ttl))
    }

    fn schedule(&mut self, lease: Lease, now: u64) {
        self.schedule_for(lease, lease.ttl, now);
    }

    fn schedule_for(&mut self, lease: Lease, seconds: i64, now: u64) {
        let Lease { id, ttl, grant } = lease;
        let expiry = now.saturating_add(u64::try_from(seconds).unwrap_or(0).saturating_mul(SECOND));
        self.schedules += 1;
        self.leases.insert(
            id,
            Deadline {
                ttl,
                grant,
                expiry,
                due: Some(expiry),
                schedule: self.schedules,
            },
        );
        self.due.insert((expiry, id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lease(id: i64, ttl: i64) -> Lease {
        let grant = Index::ZERO;
        Lease { id, ttl, grant }
    }

    fn expired(lessor: &mut Lessor, now: u64, limit: usize) -> Vec<i64> {
        lessor.expired(now, limit).iter().map(|found| found.id).collect()
    }

    #[test]
    fn a_lease_expires_after_its_ttl_and_is_reported_once() {
        let mut lessor = Lessor::new();
        lessor.promote([lease(7, 5)], 100);
        assert_eq!(lessor.next_due(), Some(100 + 5 * SECOND));
        assert!(lessor.expired(100 + 5 * SECOND - 1, 10).is_empty());
        let found = lessor.expired(100 + 5 * SECOND, 10);
        assert_eq!(found.iter().map(|e| e.id).collect::<Vec<_>>(), [7]);
        assert!(
            lessor.expired(u64::MAX, 10).is_empty(),
            "its revocation may be in the log"
        );
        assert_eq!(lessor.time_to_live(7, u64::MAX), Some((0, 5)));
        for _ in 0..2 {
            lessor.report_again(found[0], 200 + 5 * SECOND);
        }
        assert_eq!(lessor.next_due(), Some(200 + 5 * SECOND));
        assert_eq!(
            lessor.expired(u64::MAX, 10),
            found,
            "nothing came of the proposal"
        );
        lessor.revoke(7);
        lessor.report_again(found[0], 0);
        assert!(lessor.expired(u64::MAX, 10).is_empty());
    }

    #[test]
    fn an_old_expiry_does_not_touch_a_new_lease_with_the_same_id() {
        let mut lessor = Lessor::new();
        lessor.promote([lease(7, 5)], 0);
        let old = lessor.expired(5 * SECOND, 10);
        lessor.revoke(7);
        lessor.grant(lease(7, 60), 6 * SECOND);
        lessor.report_again(old[0], 7 * SECOND);
        assert_eq!(lessor.next_due(), Some(66 * SECOND));
        let fresh = lessor.expired(66 * SECOND, 10);
        lessor.report_again(old[0], 67 * SECOND);
        assert_eq!(
            lessor.next_due(),
            None,
            "the fresh one's revocation is on its way"
        );
        assert_ne!(fresh, old);
    }

    #[test]
    fn an_expiry_from_before_a_promotion_is_not_reported_again() {
        let mut lessor = Lessor::new();
        lessor.promote([lease(7, 5)], 0);
        let old = lessor.expired(5 * SECOND, 10);
        lessor.promote([lease(7, 5)], 10 * SECOND);
        assert_eq!(expired(&mut lessor, 15 * SECOND, 10), [7]);
        lessor.report_again(old[0], 16 * SECOND);
        assert_eq!(lessor.next_due(), None);
    }

    #[test]
    fn a_renewal_restarts_the_ttl_but_not_of_an_expired_lease() {
        let mut lessor = Lessor::new();
        lessor.promote([lease(7, 5)], 0);
        assert_eq!(lessor.renew(7, 4 * SECOND), Some(5));
        assert_eq!(lessor.time_to_live(7, 4 * SECOND), Some((5, 5)));
        assert!(lessor.expired(8 * SECOND, 10).is_empty());
        assert_eq!(lessor.renew(7, 9 * SECOND), None);
        assert_eq!(lessor.time_to_live(7, 10 * SECOND), Some((0, 5)));
        assert_eq!(lessor.renew(8, 0), None);
    }

    #[test]
    fn a_new_leader_restarts_every_lease_and_a_demoted_one_has_none() {
        let mut lessor = Lessor::new();
        lessor.grant(lease(1, 5), 0);
        assert_eq!(lessor.time_to_live(1, 0), None, "not leading");
        lessor.promote([lease(1, 5), lease(2, 9)], 1_000 * SECOND);
        assert_eq!(expired(&mut lessor, 1_005 * SECOND, 10), [1]);
        lessor.demote();
        assert_eq!(lessor.next_due(), None);
        assert_eq!(lessor.renew(2, 0), None);
    }

    #[test]
    fn expired_leases_are_reported_up_to_the_limit() {
        let mut lessor = Lessor::new();
        lessor.promote((1..=5).map(|id| lease(id, id)), 0);
        assert_eq!(expired(&mut lessor, 10 * SECOND, 2), [1, 2]);
        assert_eq!(expired(&mut lessor, 10 * SECOND, 2), [3, 4]);
        assert_eq!(expired(&mut lessor, 10 * SECOND, 2), [5]);
    }
}
