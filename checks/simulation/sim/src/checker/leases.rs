//! Checks of leases (S17) in true time, which no node knows. An expiry takes effect only if the leader of the
//! term in which it is committed proposed it. That leader must have waited for the whole TTL on its own
//! clock, since the last renewal that a client was told of. It must also have waited for the remaining time
//! that it told a client itself. After a checkpoint, several leaders have each counted a part of that time, so the
//! fastest of their clocks decides. The model checks that all keys of a lease go in one revision, see
//! [`applying`](super::applying).

use std::collections::{BTreeMap, BTreeSet};

use quorate_base::{Index, NodeId, Term};
use quorate_kv::lease::CheckpointCommand;
use quorate_kv::{Applied, Command, Expiry, Response};

use super::{Checker, Violation};
use crate::coverage::Kind;
use crate::params::SEC;
use crate::trace::Nanos;

/// The promises to clients, and the proposals of leaders.
#[derive(Clone, Debug, Default)]
pub struct Leases {
    lives: BTreeMap<i64, Life>,
    /// The first proposal of each expiry, by lease, term and grant.
    proposed: BTreeMap<(i64, Term, Option<Index>), Proposal>,
    /// When and how far each machine's clock leapt ahead.
    leaps: BTreeMap<NodeId, Vec<(Nanos, Nanos)>>,
}

/// A lease, from its grant until its id is granted again.
#[derive(Clone, Debug, Default)]
struct Life {
    /// The granted TTL in seconds.
    ttl: i64,
    /// The latest promise: the time at which the client asked for a renewal that was then confirmed.
    promised: Option<Nanos>,
    /// The remaining seconds that each leader told a client, and when. The last of these seconds may have
    /// begun.
    answers: BTreeMap<NodeId, (Nanos, i64)>,
    /// The terms whose leaders have renewed it.
    terms: BTreeSet<Term>,
    /// The proposal that ended it, if it has expired.
    expired: Option<Proposal>,
    /// When its end was first applied, by expiry or by request.
    ended: Option<Nanos>,
    /// When its grant was first applied.
    granted: Nanos,
    /// The error of the fastest clock by which a checkpoint was taken, if any was.
    checkpoint_drift: Option<i64>,
}

#[derive(Clone, Copy, Debug)]
struct Proposal {
    by: NodeId,
    at: Nanos,
    /// The error of the proposer's clock in millionths.
    drift: i64,
}

impl Leases {
    /// A leader proposes to revoke an expired lease.
    pub fn proposed(&mut self, command: &Command, (by, drift): (NodeId, i64), at: Nanos) {
        if let Command::LeaseRevoke {
            id,
            expiry: Some(Expiry { term, grant }),
        } = command
        {
            // A leader may repeat a proposal. The first one counts, since it is the earliest.
            let proposal = Proposal { by, at, drift };
            self.proposed.entry((*id, *term, *grant)).or_insert(proposal);
        }
    }

    /// A leader whose clock has this error proposes checkpoints.
    pub fn checkpointed(&mut self, command: &CheckpointCommand, drift: i64) {
        if let CheckpointCommand::Save { leases, .. } = command {
            for lease in leases {
                let life = self.lives.entry(lease.id).or_default();
                life.checkpoint_drift = life.checkpoint_drift.max(Some(drift));
            }
        }
    }

    /// A machine's clock leaps ahead.
    pub fn leapt(&mut self, id: NodeId, at: Nanos, by: Nanos) {
        self.leaps.entry(id).or_default().push((at, by));
    }

    /// A node is the first to apply the end of a lease.
    fn ended(&mut self, id: i64, now: Nanos) {
        self.lives.entry(id).or_default().ended = Some(now);
    }

    /// How far the clock of `id` leapt between two moments.
    pub(crate) fn leaps(&self, id: NodeId, from: Nanos, to: Nanos) -> Nanos {
        let leaps = self.leaps.get(&id).into_iter().flatten();
        let between = leaps.filter(|(at, _)| (from..=to).contains(at));
        between.map(|(_, by)| by).sum()
    }

    /// How far all clocks together have leapt since a moment.
    pub(crate) fn all_leaps(&self, since: Nanos) -> Nanos {
        self.leaps
            .keys()
            .map(|id| self.leaps(*id, since, Nanos::MAX))
            .sum()
    }

    /// Whether the TTL has passed on this machine's clock since the client asked.
    fn has_passed(&self, id: i64, seen: Proposal, (asked, ttl): (Nanos, i64)) -> bool {
        let Proposal { by, at, drift } = seen;
        let (drift, leaps) = match self.lives.get(&id).and_then(|life| life.checkpoint_drift) {
            Some(fastest) => (drift.max(fastest), self.all_leaps(asked)),
            None => (drift, self.leaps(by, asked, at)),
        };
        let rate = 1_000_000 + drift as i128;
        let shown = (at as i128 - asked as i128) * rate / 1_000_000 + leaps as i128;
        // Clocks show whole nanoseconds, so one may round up.
        shown + 2 >= ttl as i128 * SEC as i128
    }

    /// The leader must not see the lease expire before the promised time has passed on its own clock.
    fn check(&self, id: i64, proposal: Proposal, promise: (Nanos, i64)) -> Result<(), Violation> {
        if self.has_passed(id, proposal, promise) {
            return Ok(());
        }
        let ((since, ttl), Proposal { by, at, .. }) = (promise, proposal);
        let after = at as i128 - since as i128;
        Violation::because(
            "S17",
            format!("{by} lets lease {id} expire {after} ns after it was promised for {ttl} s"),
        )
    }

    /// A client learns that its lease lives, by its grant or by the leader of `term`. The client had asked at
    /// `asked`. Returns whether leaders of several terms have renewed this lease.
    pub fn promised(&mut self, id: i64, asked: Nanos, term: Option<Term>) -> Result<bool, Violation> {
        let life = self.lives.entry(id).or_default();
        if asked < life.granted && term.is_some() {
            // The answer is about an earlier lease with this id.
            return Ok(false);
        }
        life.promised = life.promised.max(Some(asked));
        life.terms.extend(term);
        let (ttl, several) = (life.ttl, life.terms.len() > 1);
        match life.expired {
            Some(proposal) => self.check(id, proposal, (asked, ttl)).map(|()| false),
            None => Ok(term.is_some() && several),
        }
    }

    /// A leader answers a renewal from `asked`: `left` seconds remain. The client counts them from now on.
    pub fn answered(&mut self, id: i64, by: NodeId, asked: Nanos, now: Nanos, left: i64) {
        let life = self.lives.get_mut(&id).filter(|life| life.granted < asked);
        if let Some(life) = life {
            let (since, before) = life.answers.get(&by).copied().unwrap_or_default();
            if since + before as u64 * SEC < now + left as u64 * SEC {
                life.answers.insert(by, (now, left));
            }
        }
    }
}

impl Checker {
    /// A node is the first to apply a command about a lease. Returns what that means for the lease.
    pub(super) fn lease_applied(
        &mut self,
        now: Nanos,
        term: Term,
        command: &Command,
        applied: &Applied,
    ) -> Result<Option<Kind>, Violation> {
        match (command, &applied.response) {
            (Command::LeaseGrant { id, .. }, Response::LeaseGrant { ttl, .. }) => {
                let life = Life {
                    ttl: *ttl,
                    granted: now,
                    ..Life::default()
                };
                self.leases.lives.insert(*id, life);
                Ok(None)
            }
            (
                Command::LeaseRevoke {
                    id,
                    expiry: Some(expiry),
                },
                Response::LeaseRevoke { void: false },
            ) => {
                self.leases.ended(*id, now);
                self.check_expiry(*id, term, *expiry)?;
                Ok(Some(Kind::LeaseExpired))
            }
            (Command::LeaseRevoke { .. }, Response::LeaseRevoke { void: true }) => Ok(Some(Kind::ExpiryVoid)),
            (Command::LeaseRevoke { id, .. }, Response::LeaseRevoke { .. }) => {
                self.leases.ended(*id, now);
                Ok(Some(Kind::LeaseRevoked))
            }
            _ => Ok(None),
        }
    }

    /// The leader `by`, whose clock has this error, answers a renewal from `asked`. If the lease lived all
    /// the time, the answer is what remained then of its granted TTL. It may be `None` only if the lease may
    /// be expiring. If the lease had ended before, the answer must be `None`.
    pub fn renewed(
        &self,
        id: i64,
        (by, drift): (NodeId, i64),
        (asked, now): (Nanos, Nanos),
        ttl: Option<i64>,
    ) -> Result<(), Violation> {
        let Some(life) = self.leases.lives.get(&id).filter(|life| life.granted < asked) else {
            return Ok(());
        };
        if let Some(ended) = life.ended {
            if ttl.is_none() || ended >= asked {
                return Ok(());
            }
            return Violation::because(
                "S17",
                format!("a renewal of lease {id}, which has ended, is told {ttl:?}"),
            );
        }
        let Some(promise) = life.promised else {
            return Ok(());
        };
        let seen = Proposal { by, at: now, drift };
        let right = match ttl {
            Some(left) => left <= life.ttl && self.leases.has_passed(id, seen, (asked, life.ttl - left)),
            None => self.leases.has_passed(id, seen, (promise, life.ttl)),
        };
        if right {
            return Ok(());
        }
        Violation::because(
            "S17",
            format!(
                "a renewal of lease {id}, granted for {} s, is told {ttl:?}",
                life.ttl
            ),
        )
    }

    fn check_expiry(&mut self, id: i64, term: Term, expiry: Expiry) -> Result<(), Violation> {
        let proposal = self.leases.proposed.get(&(id, term, expiry.grant)).copied();
        let Some(proposal) = proposal.filter(|_| expiry.term == term) else {
            return Violation::because(
                "S17",
                format!("lease {id} expires in term {term}, whose leader has not seen that"),
            );
        };
        if self.leaders.get(&term) != Some(&proposal.by) {
            return Violation::because(
                "S17",
                format!(
                    "{} lets lease {id} expire in term {term}, which it does not lead",
                    proposal.by
                ),
            );
        }
        let life = self.leases.lives.entry(id).or_default();
        life.expired = Some(proposal);
        let promise = life.promised.map(|asked| (asked, life.ttl));
        // A leader need not know what other leaders told.
        let answered = life
            .answers
            .get(&proposal.by)
            .map(|(since, left)| (*since, left - 1));
        let mut promises = promise.into_iter().chain(answered);
        promises.try_for_each(|promise| self.leases.check(id, proposal, promise))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_raft::Membership;

    const LEADER: NodeId = NodeId(1);

    fn checker() -> Checker {
        let mut checker = Checker::new(Membership::of([LEADER, NodeId(2)]));
        checker.leaders = [(Term(3), LEADER), (Term(4), NodeId(2))].into();
        let grant = Command::grant(7, 5);
        let granted = Applied {
            revision: 1,
            response: Response::LeaseGrant { id: 7, ttl: 5 },
        };
        checker.lease_applied(SEC, Term(3), &grant, &granted).unwrap();
        checker
    }

    fn expiry(term: u64) -> Command {
        let expiry = Some(Expiry {
            term: Term(term),
            grant: None,
        });
        Command::LeaseRevoke { id: 7, expiry }
    }

    fn expire(checker: &mut Checker, seen: u64, term: u64) -> Result<Option<Kind>, Violation> {
        let applied = Applied {
            revision: 1,
            response: Response::LeaseRevoke { void: false },
        };
        checker.lease_applied(60 * SEC, Term(term), &expiry(seen), &applied)
    }

    fn rule<T: std::fmt::Debug>(result: Result<T, Violation>) -> &'static str {
        result.expect_err("a broken rule").rule
    }

    #[test]
    fn a_lease_may_expire_when_its_time_is_over_on_the_leaders_clock() {
        let proposed_at = |at: Nanos, drift: i64| {
            let mut checker = checker();
            checker.leases.promised(7, 2 * SEC, Some(Term(3))).unwrap();
            checker.leases.proposed(&expiry(3), (LEADER, drift), at);
            expire(&mut checker, 3, 3)
        };
        assert_eq!(proposed_at(7 * SEC, 0), Ok(Some(Kind::LeaseExpired)));
        assert_eq!(rule(proposed_at(7 * SEC - 3, 0)), "S17", "too early");
        assert_eq!(rule(proposed_at(6_950_000_000, 0)), "S17", "too early");
        assert!(
            proposed_at(6_950_000_000, 20_000).is_ok(),
            "by a clock that is fast"
        );
    }

    #[test]
    fn the_remaining_time_that_a_leader_answers_counts_from_the_answer() {
        let expires = |left: i64, by: NodeId| {
            let mut checker = checker();
            checker.leases.promised(7, 2 * SEC, Some(Term(3))).unwrap();
            checker.leases.answered(7, by, 2 * SEC, 4 * SEC, left);
            checker.leases.answered(7, by, 2 * SEC, 4 * SEC, 1);
            checker.leases.proposed(&expiry(3), (LEADER, 0), 7 * SEC);
            expire(&mut checker, 3, 3)
        };
        assert_eq!(expires(3, LEADER), Ok(Some(Kind::LeaseExpired)));
        assert!(expires(4, LEADER).is_ok(), "the last second had begun");
        assert_eq!(rule(expires(5, LEADER)), "S17");
        assert!(expires(5, NodeId(2)).is_ok(), "by another clock");
        // An earlier lease had this id.
        let mut checker = checker();
        checker.leases.answered(7, LEADER, SEC / 2, 4 * SEC, 5);
        checker.leases.proposed(&expiry(3), (LEADER, 0), 6 * SEC);
        assert!(expire(&mut checker, 3, 3).is_ok());
    }

    #[test]
    fn a_renewal_answers_no_less_than_what_is_left() {
        let mut checker = checker();
        checker.leases.promised(7, 2 * SEC, Some(Term(3))).unwrap();
        let renewed = |now, left| checker.renewed(7, (LEADER, 0), (3 * SEC, now), left);
        assert_eq!(renewed(4 * SEC, Some(5)), Ok(()));
        assert_eq!(renewed(5 * SEC, Some(3)), Ok(()));
        assert_eq!(rule(renewed(5 * SEC, Some(2))), "S17", "too little");
        assert_eq!(
            rule(renewed(5 * SEC, Some(6))),
            "S17",
            "more than it was granted for"
        );
        assert_eq!(rule(renewed(5 * SEC, None)), "S17", "it lives");
        assert_eq!(renewed(7 * SEC, None), Ok(()));
    }

    #[test]
    fn a_clock_leap_counts_only_after_the_promise() {
        let leapt_at = |leap: Nanos| {
            let mut checker = checker();
            checker.leases.leapt(LEADER, leap, 2 * SEC);
            checker.leases.promised(7, 3 * SEC, Some(Term(3))).unwrap();
            checker.leases.proposed(&expiry(3), (LEADER, 0), 6 * SEC);
            expire(&mut checker, 3, 3)
        };
        assert_eq!(leapt_at(4 * SEC), Ok(Some(Kind::LeaseExpired)));
        assert_eq!(rule(leapt_at(2 * SEC)), "S17");
    }

    #[test]
    fn only_the_leader_of_the_term_may_let_a_lease_expire() {
        let mut nobody = checker();
        assert_eq!(rule(expire(&mut nobody, 3, 3)), "S17", "proposed by nobody");
        let mut follower = checker();
        follower.leases.proposed(&expiry(3), (NodeId(2), 0), 50 * SEC);
        assert_eq!(rule(expire(&mut follower, 3, 3)), "S17", "not its term");
        let mut late = checker();
        late.leases.proposed(&expiry(3), (LEADER, 0), 50 * SEC);
        assert_eq!(rule(expire(&mut late, 3, 4)), "S17", "void in another term");
    }

    #[test]
    fn a_lease_that_has_ended_is_not_renewed() {
        let mut checker = checker();
        let revoke = Command::LeaseRevoke { id: 7, expiry: None };
        let applied = Applied {
            revision: 1,
            response: Response::LeaseRevoke { void: false },
        };
        checker
            .lease_applied(4 * SEC, Term(3), &revoke, &applied)
            .unwrap();
        let renewed = |asked, ttl| checker.renewed(7, (LEADER, 0), (asked, 6 * SEC), ttl);
        assert_eq!(renewed(3 * SEC, Some(5)), Ok(()), "before its end, perhaps");
        assert_eq!(renewed(5 * SEC, None), Ok(()));
        assert_eq!(rule(renewed(5 * SEC, Some(5))), "S17");
    }

    #[test]
    fn a_promise_that_is_answered_after_the_expiry_counts_too() {
        let mut checker = checker();
        checker.leases.proposed(&expiry(3), (LEADER, 0), 10 * SEC);
        assert!(expire(&mut checker, 3, 3).is_ok());
        assert_eq!(checker.leases.promised(7, 5 * SEC, Some(Term(3))), Ok(false));
        assert_eq!(rule(checker.leases.promised(7, 9 * SEC, Some(Term(3)))), "S17");
        checker
            .lease_applied(
                70 * SEC,
                Term(3),
                &Command::grant(7, 5),
                &Applied {
                    revision: 1,
                    response: Response::LeaseGrant { id: 7, ttl: 5 },
                },
            )
            .unwrap();
        assert_eq!(
            checker.leases.promised(7, 9 * SEC, Some(Term(3))),
            Ok(false),
            "an earlier lease"
        );
    }
}
