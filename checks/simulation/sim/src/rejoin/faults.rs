//! What happens to the cluster between the applicants' steps: writes, lost data, crashes, partitions, clones, and
//! an operator who changes the membership.

use std::collections::BTreeSet;

use quorate_base::NodeId;
use quorate_raft::{Change, Membership, Promote};

use super::{Run, address_in};
use crate::failure::Failure;
use crate::identity::address;
use crate::params::{MS, SEC};

/// The operator adds no members beyond this number.
const MAX_MEMBERS: usize = 7;

impl Run {
    pub(super) fn strike(&mut self) -> Result<(), Failure> {
        let config = self.scenario.config().clone();
        let mut running = self.scenario.world.running();
        running.retain(|id| config.is_member(*id));
        if running.is_empty() {
            return Ok(());
        }
        let any = self.rng.pick(&running);
        let leader = self
            .scenario
            .leader()
            .filter(|id| running.contains(id))
            .unwrap_or(any);
        let victim = if self.rng.below(3) == 0 { leader } else { any };
        match self.rng.below(100) {
            0..8 if self.survives_without(victim) => {
                let is_wiped = self.rng.coin();
                return self.damage(victim, is_wiped);
            }
            8..11 => self.scenario.crash(victim, self.rng.within(100 * MS..3 * SEC)),
            11 => self.scenario.cut(&self.scenario.links_of(victim)),
            12..18 => self.scenario.mend(),
            18..30 if !self.candidates.is_empty() => {
                let at = self.rng.below(self.candidates.len());
                let restarted = &mut self.candidates[at];
                (restarted.applicant.nonce, restarted.request) = (self.rng.word(), None);
            }
            30..34 => {
                self.candidates.retain(|candidate| !candidate.is_clone);
                let waiting = self
                    .candidates
                    .first()
                    .map(|real| real.applicant.addresses[0].clone());
                self.add_candidate(
                    waiting.unwrap_or_else(|| address_in(&config, victim)),
                    Some(victim),
                    true,
                );
            }
            34..36 if config.members().len() < MAX_MEMBERS => {
                let promote = self.rng.pick(&[Promote::Never, Promote::WhenCaughtUp]);
                let (id, add) = self.scenario.newcomer(promote);
                if promote == Promote::Never {
                    self.learners.insert(address(id));
                }
                self.reserve_machine(id);
                self.add_candidate(address(id), None, false);
                self.scenario.ask_change(any, vec![add], false);
            }
            36..39 if config.voters.len() > 3 && victim != any && self.survives_without(victim) => {
                // Its process keeps asking for a place.
                self.damage(victim, false)?;
                self.scenario.ask_change(any, vec![Change::Remove(victim)], false);
            }
            60.. => drop(self.scenario.write(any)),
            _ => {}
        }
        Ok(())
    }

    /// Whether the intact voters stay a majority without this member, whichever changes are committed.
    fn survives_without(&self, victim: NodeId) -> bool {
        let world = &self.scenario.world;
        let is_lost = |id: &&NodeId| {
            **id == victim || world.hosts.get(id).is_none_or(|host| host.broken && host.run > 0)
        };
        let survives = |config: &Membership, voters: &BTreeSet<NodeId>| {
            // The leader may promote a learner whose loss it has not noticed yet.
            let promoted = config
                .learners
                .iter()
                .filter(|(_, promote)| **promote == Promote::WhenCaughtUp);
            let lost = voters
                .iter()
                .chain(promoted.map(|(id, _)| id))
                .filter(is_lost)
                .count();
            voters.is_empty() || voters.iter().filter(|id| !is_lost(id)).count() > lost
        };
        let mut configs = world.checker.active_configs().into_iter();
        configs.all(|config| survives(config, &config.voters) && survives(config, &config.outgoing))
    }

    /// Ends a member's process permanently. An applicant at its address takes over.
    pub(super) fn damage(&mut self, id: NodeId, is_wiped: bool) -> Result<(), Failure> {
        let config = self.scenario.config().clone();
        let hosts = &self.scenario.world.hosts;
        let is_lost = |id: &NodeId| hosts.get(id).is_some_and(|host| host.broken && host.run > 0);
        let is_changing = !self.scenario.world.operator.is_idle() || config.is_joint();
        for (holds, what) in [
            (true, "members damaged"),
            (self.scenario.leads(id), "damaged: the leader"),
            (!config.is_voter(id), "damaged: a learner"),
            (config.voters.iter().any(is_lost), "damaged: beside another voter"),
            (is_changing, "damaged: during a change"),
        ] {
            if holds {
                self.count(what);
            }
        }
        self.scenario.crash(id, 0);
        self.scenario.world.give_up_disk(id)?;
        self.add_candidate(address_in(&config, id), Some(id).filter(|_| !is_wiped), false);
        Ok(())
    }
}
