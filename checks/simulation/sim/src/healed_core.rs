//! Liveness while faults last. When the time of faults is over, a random core of nodes that contains a quorum
//! is healed, and everything else stays broken. The core alone must reach a stable leader, answer all
//! requests, and reach one state, in bounded time.
//!
//! Only a proof excuses the core. If it misses the demand, [`Excuse`] uses the checker's global knowledge to
//! prove that the core could not elect any of its nodes. Without such a proof the run fails.

use std::collections::BTreeSet;

use quorate_base::{NodeId, Term};
use quorate_raft::{Change, Membership, Promote};

use crate::checker::quorum::{electors, is_quorum};
use crate::coverage::Kind;
use crate::failure::Failure;
use crate::nemesis::Restore;
use crate::net::Pair;
use crate::params::SEC;
use crate::picture::Topic;
use crate::trace::Nanos;
use crate::world::{Happening, World};

mod excuse;

pub use excuse::Excuse;

/// A pause that only healing ends.
pub(crate) const FOREVER: Nanos = Nanos::MAX / 4;

/// What stays broken at a node outside the core.
#[derive(Clone, Copy, Debug)]
enum LastingFault {
    /// The machine has no power.
    Dark,
    /// The process is dead, and its machine reports that.
    Killed,
    /// The process is paused.
    Paused,
    /// Its disk is stalled.
    Stalled,
    /// It receives messages from the core, but the core receives none from it.
    Mute,
    /// The core receives its messages, but it receives none from the core.
    Deaf,
    /// No message passes in either direction.
    Apart,
}

impl World {
    /// Whether an event does not happen while the core is alone, since it would end a lasting fault.
    pub(crate) fn is_suppressed(&self, happening: &Happening) -> bool {
        let Some(core) = &self.healed_core else {
            return false;
        };
        match happening {
            // A machine that runs again needs a running clock.
            Happening::Restore(what) => !matches!(what, Restore::Clock(_)),
            Happening::Start(id) => !core.contains(id),
            _ => false,
        }
    }

    /// Heals a random core, makes every other fault last, and checks that the core reaches what it must.
    pub(crate) fn check_core_liveness(&mut self) -> Result<(), Failure> {
        let core = match self.choose_core() {
            Ok(core) => core,
            Err(excuse) => {
                self.excuse(excuse);
                return Ok(());
            }
        };
        let voters = &self.checker.commits().config().voters;
        if !voters.is_subset(&core) {
            self.coverage.hit(Kind::MajorityOnly);
        }
        self.heal_only(core);
        let result = self.demand_of_core();
        self.fail_or_excuse(result)?;
        self.healed_core = None;
        Ok(())
    }

    /// `result` is the outcome of the demand on the core. A failure stands, unless a proof shows that the
    /// core could not meet the demand.
    fn fail_or_excuse(&mut self, result: Result<(), Failure>) -> Result<(), Failure> {
        let Err(Failure::Liveness(why)) = result else {
            return result;
        };
        let Some(excuse) = Excuse::prove(&self.checker, &self.able_core()) else {
            let core = self.healed_core.as_ref().expect("they were left alone");
            return Err(Failure::Liveness(format!("of the core {core:?} alone: {why}")));
        };
        self.excuse(excuse);
        Ok(())
    }

    fn excuse(&mut self, excuse: Excuse) {
        self.trace
            .mark(Topic::Fault, self.now, None, format_args!("EXCUSED: {excuse}"));
        self.excused = Some(excuse);
    }

    /// Whether a member's machine and disk are undamaged, so that it can be healed.
    fn is_able(&self, id: NodeId) -> bool {
        let host = self.hosts.get(&id);
        host.is_some_and(|host| !host.broken && !host.expelled && !host.impostor)
    }

    /// The core without nodes whose disks turned out to be damaged.
    fn able_core(&self) -> BTreeSet<NodeId> {
        let core = self.healed_core.iter().flatten().copied();
        core.filter(|id| self.is_able(*id)).collect()
    }

    /// Draws a random set of members that is a quorum of every configuration that may decide. It is often
    /// small.
    fn choose_core(&mut self) -> Result<BTreeSet<NodeId>, Excuse> {
        let active: Vec<Membership> = self.checker.active_configs().into_iter().cloned().collect();
        let voters = active.iter().flat_map(electors);
        let mut core: BTreeSet<NodeId> = voters.filter(|id| self.is_able(*id)).collect();
        if let Some(excuse) = Excuse::prove(&self.checker, &core) {
            return Err(excuse);
        }
        // Some log may have a later configuration that needs other nodes. Then the core needs every node that
        // can do without that log.
        let spare = active.iter().all(|config| is_quorum(config, &core));
        // A change that is requested now may come into force. So the core should be a quorum of that
        // configuration too.
        let asked = active.iter().flat_map(|config| self.asked_for(config));
        let mut needed: Vec<Membership> = asked.filter(|config| is_quorum(config, &core)).collect();
        needed.extend(active);
        let mut order: Vec<NodeId> = core.iter().copied().collect();
        self.rng.shuffle(&mut order);
        for id in order {
            core.remove(&id);
            let enough = spare
                && needed.iter().all(|config| is_quorum(config, &core))
                && Excuse::prove(&self.checker, &core).is_none();
            if !enough || self.rng.below(4) == 0 {
                core.insert(id);
            }
        }
        let learners: Vec<NodeId> = self.checker.commits().config().learners.keys().copied().collect();
        for id in learners {
            if self.is_able(id) && self.rng.coin() {
                core.insert(id);
            }
        }
        Ok(core)
    }

    /// The configurations that would follow from this one through the operator's open requests.
    fn asked_for(&self, config: &Membership) -> Vec<Membership> {
        let after = |changes: &[Change]| {
            let mut voters = config.voters.clone();
            for change in changes {
                match change {
                    Change::Promote(id) => drop(voters.insert(*id)),
                    Change::Remove(id) => drop(voters.remove(id)),
                    _ => {}
                }
            }
            Membership {
                voters,
                ..Membership::default()
            }
        };
        let requested = self.operator.requested().map(|(_, changes)| after(changes));
        // Learners that promote themselves send no request.
        let by_itself = config
            .learners
            .iter()
            .filter(|(_, promote)| **promote == Promote::WhenCaughtUp);
        let by_itself: Vec<Change> = by_itself.map(|(id, _)| Change::Promote(*id)).collect();
        requested.chain([after(&by_itself)]).collect()
    }

    /// Heals the core and breaks everything else for as long as the core is alone.
    fn heal_only(&mut self, core: BTreeSet<NodeId>) {
        self.net.heal();
        let others: Vec<NodeId> = self
            .hosts
            .keys()
            .copied()
            .filter(|id| !core.contains(id))
            .collect();
        let mut severed: BTreeSet<Pair> = BTreeSet::new();
        let mut fates = Vec::new();
        for id in others {
            let fate = self.rng.pick(&[
                LastingFault::Dark,
                LastingFault::Killed,
                LastingFault::Paused,
                LastingFault::Stalled,
                LastingFault::Mute,
                LastingFault::Deaf,
                LastingFault::Apart,
            ]);
            fates.push(format!("n{id} {fate:?}"));
            for other in self.hosts.keys().copied().collect::<Vec<_>>() {
                let (to, from) = ((id, other), (other, id));
                let (silenced, deafened) = match fate {
                    LastingFault::Mute => (true, false),
                    LastingFault::Deaf => (false, true),
                    LastingFault::Apart => (true, true),
                    // The node itself is silent anyway, but its machine may answer.
                    _ => (self.rng.below(3) == 0, self.rng.below(3) == 0),
                };
                let near = core.contains(&other) || self.rng.coin();
                severed.extend((silenced && near).then_some(to));
                severed.extend((deafened && near).then_some(from));
            }
            self.break_machine(id, fate);
        }
        self.trace.mark(
            Topic::Fault,
            self.now,
            None,
            format_args!("only {core:?} are healed; for good: {}", fates.join(", ")),
        );
        self.net.cut(|pair| severed.contains(&pair));
        self.healed_core = Some(core.clone());
        for id in core {
            self.heal_machine(id, false);
        }
    }

    fn break_machine(&mut self, id: NodeId, fate: LastingFault) {
        let runs = self.hosts[&id].process.is_some();
        match fate {
            // Its process does not start again.
            LastingFault::Dark if runs => self.end(id, true, 0),
            LastingFault::Killed if runs => self.end(id, false, 0),
            LastingFault::Paused if runs => self.host(id).paused_until = FOREVER,
            LastingFault::Stalled if runs => self.stall_disk(id, 24 * 3600 * SEC),
            _ => {}
        }
    }

    /// What the core must reach while it is alone.
    fn demand_of_core(&mut self) -> Result<(), Failure> {
        // A new node asks random nodes until one knows it.
        self.until(30 * SEC, "start of the core", |world| {
            let mut members = world.core_members().into_iter();
            members.all(|id| world.hosts[&id].process.is_some())
        })?;
        // A leader outside notices its stalled disk only when it has to write.
        self.clients[0].become_patient();
        for id in self.core_members() {
            let write = self.last_write(id);
            self.ask(0, id, write);
        }
        self.until(self.patience(), "leader of the core", |world| {
            world.core_leader().is_some()
        })?;
        self.until(30 * SEC, "answers to the core's requests", |world| {
            let core = world.healed_core.as_ref().expect("they are alone");
            let mut asked = world.pending.keys().map(|(id, _, _)| id);
            let mut changes = world.operator.requested();
            !asked.any(|id| core.contains(id)) && !changes.any(|(id, _)| core.contains(&id))
        })?;
        self.await_stable_leader("leader of the core that stays", World::core_leader)?;
        let members = self.core_members();
        self.last_requests(&members)?;
        let members = self.core_members();
        self.await_convergence(&members)
    }

    /// The nodes of the core that are members of the committed configuration and have undamaged disks.
    fn core_members(&self) -> Vec<NodeId> {
        let config = self.checker.commits().config();
        let able = self.able_core();
        able.into_iter().filter(|id| config.is_member(*id)).collect()
    }

    /// The leader that the whole core follows, with its term. It must have committed an entry of that term.
    fn core_leader(&self) -> Option<(NodeId, Term)> {
        self.followed_by(&self.core_members())
    }
}

#[cfg(test)]
mod tests;
