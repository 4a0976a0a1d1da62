//! Members that lose their data and ask for new IDs, with the decisions of `quorate_node::rejoin`. The cluster,
//! its faults and its checks are those of a [`Scenario`]. Applicants are stepped between its events, and may crash
//! at any step. Their questions and the replies may be lost.
//!
//! Besides the checks of every run:
//!
//! - an ID that has voted, or has acknowledged entries to the present leader, is never given out again;
//! - an applicant gets only the place with its address, and only if it is the process at that address;
//! - no place is replaced more often than the limit allows, has two members, or changes its role;
//! - no applicant bootstraps a second cluster;
//! - once the faults end, every applicant that has a place gets it.

mod applicants;
mod faults;

use std::collections::{BTreeMap, BTreeSet};

use quorate_base::NodeId;
use quorate_node::About;
use quorate_node::rejoin::{Outage, is_replacement};
use quorate_raft::{Membership, Promote};

use crate::failure::{Failure, catch};
use crate::params::{MS, SEC};
use crate::rng::Rng;
use crate::scenario::Scenario;
use applicants::Candidate;

/// How often each situation has occurred.
pub type Counts = BTreeMap<&'static str, u64>;

/// The number of turns with faults, and the most turns after them.
const TURNS: (u32, u32) = (300, 1500);

struct Run {
    scenario: Scenario,
    rng: Rng,
    limit: u32,
    founders: BTreeSet<NodeId>,
    candidates: Vec<Candidate>,
    /// The addresses of learners that are not promoted.
    learners: BTreeSet<String>,
    /// The number of the leaders' decisions so far.
    decisions: u32,
    counts: Counts,
}

/// Runs one seed.
pub fn run(seed: u64) -> Result<Counts, Failure> {
    let played = catch(|| {
        let mut run = Run::new(seed)?;
        if seed % 8 == 7 {
            return run.lose_majority().map(|()| run.counts);
        }
        run.play()?;
        run.check_places()?;
        run.scenario.finish().map(|_| run.counts)
    });
    played.map_err(Failure::Crash)?
}

impl Run {
    fn new(seed: u64) -> Result<Run, Failure> {
        let mut rng = Rng::new(seed ^ 0x7265_6a6f_696e);
        let mut scenario = Scenario::new(rng.pick(&[3, 5]), seed);
        let leader = scenario.elect()?;
        scenario.must_write(leader, 5 * SEC)?;
        // Until all have the first entries, a member that lacks them is as empty as a wiped one.
        scenario.run(SEC)?;
        Ok(Run {
            limit: rng.pick(&[1, 100, 100]),
            founders: scenario.config().voters.clone(),
            scenario,
            rng,
            candidates: Vec::new(),
            learners: BTreeSet::new(),
            decisions: 0,
            counts: Counts::new(),
        })
    }

    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    fn turn(&mut self) -> Result<(), Failure> {
        self.scenario.run(self.rng.log_within(MS..500 * MS))?;
        self.step_candidates()
    }

    fn play(&mut self) -> Result<(), Failure> {
        for _ in 0..TURNS.0 {
            self.strike()?;
            self.turn()?;
        }
        self.scenario.mend();
        self.candidates.retain(|candidate| !candidate.is_clone);
        // Requests that are under way end within this time.
        self.scenario.run(21 * SEC)?;
        for _ in 0..TURNS.1 {
            if !self.has_work() {
                return self.destroy_unused_machines();
            }
            self.turn()?;
        }
        let waiting: Vec<_> = self
            .candidates
            .iter()
            .map(|candidate| &candidate.applicant.addresses)
            .collect();
        let what = format!("place for {waiting:?}");
        Err(self.scenario.world.missing(&what, self.scenario.now()))
    }

    /// A majority is wiped while the others are down. The others then return.
    fn lose_majority(&mut self) -> Result<(), Failure> {
        let mut members = self.scenario.nodes();
        self.rng.shuffle(&mut members);
        let (wiped, survivors) = members.split_at(members.len() / 2 + 1);
        survivors.iter().for_each(|id| self.scenario.crash(*id, 5 * SEC));
        for id in wiped {
            self.damage(*id, true)?;
        }
        let end = self.scenario.now() + 15 * SEC;
        while self.scenario.now() < end {
            self.turn()?;
        }
        let outage = Outage::of(&self.survey(None, false));
        let names_survivor = |outage: &Outage| {
            let named = outage.survivor.as_ref().map(|(name, _)| name);
            survivors.iter().any(|id| named == Some(&format!("n{id}")))
        };
        if !outage
            .as_ref()
            .is_some_and(|outage| outage.is_permanent && names_survivor(outage))
        {
            return Err(wrong(format!(
                "the loss of the majority is reported as {outage:?}"
            )));
        }
        self.count("majorities lost");
        Ok(())
    }

    /// Checks the history of every address.
    fn check_places(&self) -> Result<(), Failure> {
        let mut replacements: BTreeMap<String, BTreeSet<NodeId>> = BTreeMap::new();
        let mut vacated = BTreeSet::new();
        let mut before = BTreeSet::new();
        for config in self.scenario.world.checker.commits().configs() {
            let mut taken = BTreeSet::new();
            for id in config.voters.iter().chain(config.learners.keys()) {
                let address = address_in(config, *id);
                let is_learner = config.learners.get(id) == Some(&Promote::Never);
                if is_learner != self.learners.contains(&address) {
                    return Err(wrong(format!("the member at {address} has changed its role")));
                }
                if is_replacement(config, *id) {
                    replacements.entry(address.clone()).or_default().insert(*id);
                }
                if vacated.contains(&address) || !taken.insert(address.clone()) {
                    return Err(wrong(format!(
                        "{address} has a member that no operator has added"
                    )));
                }
            }
            vacated.extend(before.difference(&taken).cloned());
            before = taken;
        }
        match replacements
            .iter()
            .find(|(_, ids)| ids.len() > self.limit as usize)
        {
            Some((address, ids)) => Err(wrong(format!(
                "{address} got {} new IDs, beyond its limit",
                ids.len()
            ))),
            None => Ok(()),
        }
    }
}

fn wrong(what: String) -> Failure {
    Failure::Correctness(format!("rejoin: {what}"))
}

fn address_in(config: &Membership, id: NodeId) -> String {
    let about = About::decode(&config.about[&id]).expect("members are described");
    about.addresses[0].clone()
}
