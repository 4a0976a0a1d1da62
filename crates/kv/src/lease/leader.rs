//! Leases on the leader: what it may answer about them, and what it does when they expire. This module is
//! sans-I/O: the driver passes the time, asks the node, carries answers and proposes commands. [`Lessor`]
//! knows how long a lease lives, the state machine whether it exists.
//!
//! These rules keep a lease from ending too early while leaders change:
//! - A leader serves leases only after a linearizable read of all leases that began in its term. Each starts
//!   at its [`Checkpoint`](super::Checkpoint), or without one at its full TTL.
//! - Before the leader answers a renewal, the lease's checkpoint is [reset](LeaderLeases::reset).
//! - Before the leader answers a renewal, it confirms with a new round of heartbeats that it still leads.
//! - An expiry names the term in which it was seen, and is void in any other
//!   ([`expired`](LeaderLeases::expired)).
//!
//! What needs the other members takes steps. Each step returns what the next one needs:
//!
//! | | first | then | then |
//! | --- | --- | --- | --- |
//! | to serve leases | [`follow`](LeaderLeases::follow) returns a [`Claim`] | a linearizable read of all leases | [`take_from`](LeaderLeases::take_from) |
//! | a renewal | [`renew`](LeaderLeases::renew) returns a [`Renewal`] | any [`reset`](LeaderLeases::reset), then a round | [`confirmed`](LeaderLeases::confirmed) returns the answer |
//! | a renewal of an unknown lease | [`renew`](LeaderLeases::renew) returns a [`Look`] | a linearizable read | [`looked`](LeaderLeases::looked) returns a [`Renewal`] |

use bytes::Bytes;
use quorate_base::Term;

use super::checkpoint::{CheckpointCommand, StoredLeases};
use super::lessor::{Expired, Lessor};
use super::schedule::Schedule;
use crate::command::{Applied, Command, Expiry, Response};
use crate::rules::kv::Kv;
use crate::store::row::LeaseRow;
use crate::types::Lease;

/// The leases of one member, which serves them only while it leads.
#[derive(Clone, Debug, Default)]
pub struct LeaderLeases {
    lessor: Lessor,
    checkpoints: Schedule,
    /// The term in which it serves leases.
    term: Option<Term>,
}

/// Permission to serve leases in `term`. Use it after reading all leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "no lease expires until it is used"]
pub struct Claim {
    term: Term,
}

impl Claim {
    /// The term.
    pub fn term(self) -> Term {
        self.term
    }
}

/// What must happen before a renewal is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "a renewal is answered once leadership was confirmed"]
pub enum Next {
    /// This member knows no such lease, but its grant may be committed and not applied here yet. Make a
    /// linearizable read, then [look again](LeaderLeases::looked).
    Look(Look),
    /// Begin a round now. When it has shown that this member leads, and in which term, call
    /// [`LeaderLeases::confirmed`].
    Confirm(Renewal),
}

/// An unknown lease to look for again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "a renewal is answered once leadership was confirmed"]
pub struct Look {
    term: Term,
    id: i64,
}

/// A renewal that was made and is not answered yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "a renewal is answered once leadership was confirmed"]
pub struct Renewal {
    term: Term,
    id: i64,
    /// Whether the lease existed.
    found: bool,
}

impl LeaderLeases {
    /// The term in which this member serves leases.
    pub fn term(&self) -> Option<Term> {
        self.term
    }

    /// The driver reports in which term this member leads, if it does. The member stops serving leases in any
    /// other term. Returns a claim if it can begin to serve them. For that, make a linearizable read of all
    /// leases now or later, and pass its result to [`take`](LeaderLeases::take).
    pub fn follow(&mut self, leads: Option<Term>) -> Option<Claim> {
        if self.term.is_some() && self.term != leads {
            self.term = None;
            self.lessor.demote();
            self.checkpoints = Schedule::default();
        }
        let vacant = self.term.is_none();
        leads.filter(|_| vacant).map(|term| Claim { term })
    }

    /// Begins to serve leases. No entry may be applied between the reading of `leases` and this call. If
    /// leadership is over by now, everything done here is void, and the next [`follow`](LeaderLeases::follow)
    /// ends it. This ignores checkpoints; a store that may have any needs [`take_from`](LeaderLeases::take_from).
    pub fn take(&mut self, claim: Claim, leases: impl IntoIterator<Item = Lease>, now: u64) {
        self.lessor.promote(leases, now);
        self.checkpoints = Schedule::default();
        self.term = Some(claim.term);
    }

    /// Like [`take`](LeaderLeases::take), but each lease continues from its checkpoint. `checkpoints` says
    /// whether this leader takes [new ones](LeaderLeases::checkpoints).
    pub fn take_from(&mut self, claim: Claim, stored: StoredLeases, checkpoints: bool, now: u64) {
        let StoredLeases(rows) = stored;
        let lease = |id, LeaseRow { ttl, grant, .. }| Lease { id, ttl, grant };
        self.take(claim, rows.iter().map(|(id, row)| lease(*id, *row)), now);
        self.checkpoints = Schedule::new(checkpoints);
        for (id, row) in rows {
            if row.remaining > 0 {
                self.lessor.resume(lease(id, row), row.remaining, now);
            }
            self.checkpoints.inherited(id, row, now);
        }
    }

    /// A command was applied to `kv`. Grants and revocations change the deadlines, which follow this member's
    /// clock and never touch the replicated state.
    pub fn applied(&mut self, kv: &Kv, command: &Bytes, applied: &Applied, now: u64) {
        match applied.response {
            Response::LeaseGrant { id, .. } => {
                let written = kv.lease(id).ok().flatten();
                let lease = written.expect("what was just granted stands in memory");
                self.lessor.grant(lease, now);
                self.checkpoints
                    .granted(id, LeaseRow::new(lease.ttl, lease.grant), now);
            }
            Response::LeaseRevoke { void: false } => {
                if let Some(id) = Command::conflict_key(command) {
                    self.lessor.revoke(id.cast_signed());
                    self.checkpoints.revoked(id.cast_signed());
                }
            }
            Response::LeaseRevoke { void: true } if self.term.is_some() => {
                if let Ok(CheckpointCommand::Reset { ids }) = CheckpointCommand::decode(command) {
                    ids.into_iter().for_each(|id| self.checkpoints.was_reset(id));
                }
            }
            _ => {}
        }
    }

    /// Renews a lease, if this member serves leases.
    pub fn renew(&mut self, id: i64, now: u64) -> Option<Next> {
        let term = self.term?;
        let found = self.extend(id, now);
        Some(if found {
            Next::Confirm(Renewal { term, id, found })
        } else {
            Next::Look(Look { term, id })
        })
    }

    /// Restarts the TTL of a lease. Returns whether it exists and has not expired.
    fn extend(&mut self, id: i64, now: u64) -> bool {
        let found = self.lessor.renew(id, now).is_some();
        if found {
            self.checkpoints.renewed(id, now);
        }
        found
    }

    /// The command that must be applied here before these renewals can be [confirmed](LeaderLeases::confirmed), if
    /// any of their leases has a checkpoint.
    pub fn reset(&self, renewals: &[Renewal]) -> Option<CheckpointCommand> {
        let ids = renewals.iter().map(|renewal| renewal.id);
        let ids: Vec<i64> = ids.filter(|id| self.checkpoints.is_outdated(*id)).collect();
        (!ids.is_empty()).then_some(CheckpointCommand::Reset { ids })
    }

    /// The command to propose for up to `limit` checkpoints that are due. It may fail or be lost. Call this only when
    /// the committed feature level is at least [`CHECKPOINT_LEVEL`](super::CHECKPOINT_LEVEL).
    pub fn checkpoints(&mut self, now: u64, limit: usize) -> Option<CheckpointCommand> {
        let term = self.term?;
        let leases = self.checkpoints.take_due(&self.lessor, now, limit);
        (!leases.is_empty()).then_some(CheckpointCommand::Save { term, leases })
    }

    /// The linearizable read that [`renew`](LeaderLeases::renew) asked for was served, so every grant from
    /// before the renewal is known now. Renews the lease, unless the term has changed.
    pub fn looked(&mut self, look: Look, now: u64) -> Option<Renewal> {
        let Look { term, id } = look;
        (self.term == Some(term)).then(|| Renewal {
            term,
            id,
            found: self.extend(id, now),
        })
    }

    /// The answer to a renewal: the seconds that are left, or that there is no such lease. Call this when a
    /// round that began after the renewal has shown that this member leads in `term`, and the grants and
    /// revocations of this lease that were committed before the round are applied (see
    /// [`Command::conflict_key`]). The client counts from the answer, so it gets what is left and
    /// not the TTL. The lease may have been revoked or granted again since the renewal. The client may know
    /// that, so the answer is about the lease as it is now.
    ///
    /// `None` if the renewal is void and must be repeated. It is void in another term, since another leader
    /// may have let the lease expire in between. It is also void if the lease has expired since: the round is
    /// too old to show that no other leader has renewed the lease. And it is void while the lease's checkpoint
    /// awaits its [`reset`](LeaderLeases::reset).
    pub fn confirmed(&self, renewal: Renewal, term: Term, now: u64) -> Option<Option<i64>> {
        let Renewal { term: of, id, found } = renewal;
        if self.term != Some(term) || term != of {
            return None;
        }
        match self.lessor.left(id, now).filter(|_| found) {
            Some(0) => None,
            Some(_) if self.checkpoints.is_outdated(id) => None,
            told => Some(told),
        }
    }

    /// Remaining and granted seconds, see [`Lessor::time_to_live`].
    pub fn time_to_live(&self, id: i64, now: u64) -> Option<(i64, i64)> {
        self.lessor.time_to_live(id, now)
    }

    /// Up to `limit` leases that have expired, with the commands to propose. Each command names the term and
    /// the grant. It is void in another term, so another leader may commit it. It is void for another grant,
    /// so a client may revoke the lease first and grant the same id again.
    pub fn expired(&mut self, now: u64, limit: usize) -> Vec<(Expired, Command)> {
        let Some(term) = self.term else {
            return Vec::new();
        };
        let expired = self.lessor.expired(now, limit).into_iter();
        expired
            .map(|expired| {
                let (id, grant) = (expired.id, Some(expired.grant));
                let expiry = Some(Expiry { term, grant });
                (expired, Command::LeaseRevoke { id, expiry })
            })
            .collect()
    }

    /// The proposal to revoke an expired lease certainly has no effect, so it is proposed again. Do not call
    /// this when its fate is unknown: the leader's own proposal is committed in the term that it names, or it
    /// is void. A second one could end a lease that a member of the first release granted under the same id
    /// in the meantime.
    pub fn not_done(&mut self, expired: Expired, now: u64) {
        self.lessor.report_again(expired, now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::Index;

    const SECOND: u64 = 1_000_000_000;

    fn lease(id: i64, ttl: i64) -> Lease {
        let grant = Index(4);
        Lease { id, ttl, grant }
    }

    /// A leader of `term` with lease 7, which lives for five seconds from time 0.
    fn taken(term: u64) -> LeaderLeases {
        let mut leases = LeaderLeases::default();
        take(&mut leases, term);
        leases
    }

    fn take(leases: &mut LeaderLeases, term: u64) {
        let claim = leases.follow(Some(Term(term))).expect("to be taken");
        assert_eq!(claim.term(), Term(term));
        leases.take(claim, [lease(7, 5)], 0);
    }

    #[test]
    fn serving_leases_ends_with_the_term() {
        let mut leases = LeaderLeases::default();
        assert_eq!(leases.follow(None), None);
        take(&mut leases, 3);
        assert_eq!(leases.follow(Some(Term(3))), None, "held");
        assert_eq!(leases.term(), Some(Term(3)));
        assert!(
            leases.follow(Some(Term(5))).is_some(),
            "leading again, in another term: anything may have happened between the two"
        );
        assert_eq!((leases.term(), leases.time_to_live(7, 0)), (None, None));
        take(&mut leases, 5);
        assert_eq!(leases.follow(None), None);
        assert_eq!(leases.term(), None);
        assert!(leases.expired(u64::MAX, 9).is_empty());
    }

    #[test]
    fn a_late_claim_serves_no_lease() {
        let mut leases = LeaderLeases::default();
        let claim = leases.follow(Some(Term(3))).expect("to be taken");
        assert_eq!(leases.follow(None), None, "deposed while the leases are read");
        leases.take(claim, [lease(7, 5)], 0);
        let Some(Next::Confirm(renewal)) = leases.renew(7, 0) else {
            panic!("it does not know yet")
        };
        assert_eq!(leases.confirmed(renewal, Term(4), 0), None, "void");
        assert!(
            leases.follow(Some(Term(4))).is_some(),
            "it ends, and the next term begins"
        );
        assert_eq!(leases.renew(7, 0), None);
    }

    #[test]
    fn a_renewal_counts_in_its_term_only() {
        assert_eq!(LeaderLeases::default().renew(7, 0), None, "not the leader");
        let mut leases = taken(3);
        let Some(Next::Confirm(renewal)) = leases.renew(7, SECOND) else {
            panic!("it is there")
        };
        assert_eq!(leases.confirmed(renewal, Term(3), SECOND), Some(Some(5)));
        assert_eq!(leases.confirmed(renewal, Term(4), SECOND), None);
        assert_eq!(leases.time_to_live(7, SECOND), Some((5, 5)));
        assert_eq!(leases.follow(None), None);
        assert_eq!(
            leases.confirmed(renewal, Term(3), SECOND),
            None,
            "the leader no more"
        );
    }

    #[test]
    fn a_renewal_of_a_revoked_lease_finds_none() {
        let mut leases = taken(3);
        let Some(Next::Confirm(renewal)) = leases.renew(7, SECOND) else {
            panic!("it is there")
        };
        // The revocation was committed before the renewal, and is applied here only now.
        leases.lessor.revoke(7);
        assert_eq!(leases.confirmed(renewal, Term(3), SECOND), Some(None));
        leases.lessor.grant(lease(7, 2), SECOND);
        assert_eq!(
            leases.confirmed(renewal, Term(3), SECOND),
            Some(Some(2)),
            "of another TTL"
        );
    }

    #[test]
    fn a_late_answer_to_a_renewal_has_the_remaining_time() {
        let mut leases = taken(3);
        let Some(Next::Confirm(renewal)) = leases.renew(7, SECOND) else {
            panic!("it is there")
        };
        let told = [1, 2, 5, 6, 9].map(|now| leases.confirmed(renewal, Term(3), now * SECOND));
        assert_eq!(
            told,
            [Some(Some(5)), Some(Some(4)), Some(Some(1)), None, None],
            "it is denied after another round only"
        );
        assert_eq!(
            leases.confirmed(renewal, Term(3), SECOND + 1),
            Some(Some(5)),
            "a round takes a moment"
        );
        let Some(Next::Look(look)) = leases.renew(7, 9 * SECOND) else {
            panic!("it has expired")
        };
        let again = leases.looked(look, 9 * SECOND).expect("the same term");
        assert_eq!(leases.confirmed(again, Term(3), 9 * SECOND), Some(None));
        leases.lessor.revoke(7);
        assert_eq!(
            leases.confirmed(renewal, Term(3), 9 * SECOND),
            Some(None),
            "its end is in the log, and was applied"
        );
    }

    #[test]
    fn an_unknown_lease_is_looked_for_once() {
        let mut leases = taken(3);
        let Some(Next::Look(look)) = leases.renew(8, SECOND) else {
            panic!("there is none")
        };
        let nothing = leases.looked(look, SECOND).expect("the same term");
        assert_eq!(leases.confirmed(nothing, Term(3), SECOND), Some(None));
        assert_eq!(
            leases.confirmed(nothing, Term(4), SECOND),
            None,
            "nor is it denied by whom nobody follows"
        );
        leases.lessor.grant(lease(8, 9), SECOND);
        let found = leases.looked(look, SECOND).expect("the same term");
        assert_eq!(
            leases.confirmed(found, Term(3), SECOND),
            Some(Some(9)),
            "its grant was applied meanwhile"
        );
        assert_eq!(leases.follow(None), None);
        assert_eq!(leases.looked(look, SECOND), None, "deposed");
        take(&mut leases, 5);
        assert_eq!(leases.looked(look, SECOND), None, "another term");
    }

    #[test]
    fn an_expiry_names_the_term_and_the_grant() {
        let mut leases = taken(3);
        assert!(leases.expired(5 * SECOND - 1, 9).is_empty());
        let mut reported = leases.expired(5 * SECOND, 9);
        let (expired, command) = reported.pop().expect("it has expired");
        assert!(reported.is_empty(), "there was one");
        let expiry = Some(Expiry {
            term: Term(3),
            grant: Some(Index(4)),
        });
        assert_eq!(command, Command::LeaseRevoke { id: 7, expiry });
        assert!(leases.expired(u64::MAX, 9).is_empty(), "once");
        leases.not_done(expired, 6 * SECOND);
        assert_eq!(leases.expired(6 * SECOND, 9).len(), 1);
    }
}
