//! Stable leadership: how long a cluster or its healed core may take to find a leader, and that it keeps this
//! leader. `healed_core` and `healing` say which leader that is, and when there must be one.

use quorate_base::{NodeId, Term};

use crate::failure::Failure;
use crate::params::SEC;
use crate::trace::Nanos;
use crate::world::World;

/// There must be a leader this many election timeouts after the last fault, whatever happened before.
const ELECTIONS: u64 = 20;

/// A leader must stay for this many election timeouts.
const STABLE: u64 = 10;

impl World {
    /// The longest time without a leader after the last fault.
    pub(crate) fn patience(&self) -> Nanos {
        ELECTIONS * self.params.election + 2 * SEC
    }

    /// Waits for a leader, as `leader` tells, that keeps its term for long enough. It must come within
    /// [`patience`](World::patience).
    pub(crate) fn await_stable_leader(
        &mut self,
        what: &str,
        leader: impl Fn(&World) -> Option<(NodeId, Term)>,
    ) -> Result<(), Failure> {
        let stay = STABLE * self.params.election;
        let time = self.patience() + stay;
        let end = self.now + time;
        let mut held = Held::new(leader(self), self.now);
        while !held.stays(self.now, stay) {
            if !self.step(end)? && !held.stays(self.now, stay) {
                return Err(self.missing(what, time));
            }
            held.note(leader(self), self.now);
        }
        Ok(())
    }
}

/// Who leads, and since when.
struct Held {
    leader: Option<(NodeId, Term)>,
    since: Nanos,
}

impl Held {
    fn new(leader: Option<(NodeId, Term)>, since: Nanos) -> Held {
        Held { leader, since }
    }

    fn note(&mut self, leader: Option<(NodeId, Term)>, now: Nanos) {
        if leader != self.leader {
            *self = Held::new(leader, now);
        }
    }

    /// Whether one leader has led one term for at least `long`.
    fn stays(&self, now: Nanos, long: Nanos) -> bool {
        self.leader.is_some() && now - self.since >= long
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::params::MS;
    use crate::scenario::Scenario;

    const LEADS: Option<(NodeId, Term)> = Some((NodeId(1), Term(3)));

    #[test]
    fn a_leader_stays_if_it_is_the_same_in_one_term() {
        let stay = STABLE * SEC;
        let mut held = Held::new(None, 0);
        for moment in 0..100 {
            let now = moment * (stay - MS);
            held.note(if moment % 2 == 0 { LEADS } else { None }, now);
            assert!(!held.stays(now + stay - 2 * MS, stay), "not long enough");
        }
        let now = 1_000 * SEC;
        held.note(LEADS, now);
        held.note(Some((NodeId(1), Term(4))), now + stay / 2);
        assert!(!held.stays(now + stay, stay), "another term is another leader");
        assert!(held.stays(now + stay + stay / 2, stay));
    }

    /// A healthy cluster of three with a leader.
    fn cluster() -> World {
        let mut scenario = Scenario::new(3, 1);
        scenario.elect().expect("nothing is wrong with it");
        scenario.world
    }

    #[test]
    fn a_healthy_cluster_keeps_its_leader() {
        let mut world = cluster();
        let before = world.leader_of_all();
        assert_eq!(world.await_lasting_leader(), Ok(()));
        assert_eq!(world.leader_of_all(), before);
    }

    #[test]
    fn a_cluster_that_goes_on_electing_is_a_failure() {
        let mut world = cluster();
        // The leader changes again and again, shortly before its time is long enough.
        let reign = (STABLE - 1) * world.params.election;
        let restless = |world: &World| {
            let (leader, term) = world.leader_of_all()?;
            Some((leader, Term(term.0 + world.now / reign)))
        };
        let failure = world
            .await_stable_leader("leader that stays", restless)
            .unwrap_err();
        assert!(
            matches!(&failure, Failure::Liveness(why) if why.contains("leader that stays")),
            "{failure}"
        );
    }
}
