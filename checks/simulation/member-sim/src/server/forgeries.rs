//! When a member may give up the right value of a falsified write, by repair rule 13. The proofs use what the faults and
//! the disks have recorded, and not the members' own accounts of where their stores come from.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate::{DirDisk, StateMachine};
use quorate_dir::names;
use quorate_kv::{Kv, Options};
use quorate_node::history::HISTORY_LEVEL;

use super::cluster::Cluster;
use super::machine::Machine;
use super::serve::{DATA, SHORT_LOG};
use crate::Excuse;
use crate::marker::Markers;
use crate::world::{Erased, Tree, Volume};

/// A fault has written a wrong value into a store.
struct Forgery {
    label: String,
    volume: Volume,
    number: u32,
    at: Duration,
    /// The usual forgeries of one write agree with each other.
    is_usual: bool,
}

impl Forgery {
    /// A copy arrives as a new file, so a store that is still the falsified file is no copy.
    fn is_in_place(&self, at: Duration) -> bool {
        let replaced = self.volume.named_after("store", self.at).unwrap_or(Duration::MAX);
        (self.at..replaced).contains(&at)
    }
}

#[derive(Default)]
pub struct Forgeries {
    all: Vec<Forgery>,
    /// The members that have differed in a comparison since the last forgery. Their stores must not become spares.
    pub differed: BTreeSet<String>,
    /// The proof that copies which nobody could recognize have won a comparison for a falsified store.
    silent_vote: Option<String>,
    /// The writes that damage to its store has left only in each member's log.
    only_in_log: BTreeMap<String, Markers>,
    /// Why a member has a write at most in its log.
    released: BTreeMap<(u32, String), (Excuse, String)>,
}

pub fn is_spare(name: &str) -> bool {
    name == "store.spare" || names::is_held_segment(name, names::SPARE_SEGMENT)
}

impl Forgeries {
    /// Why this member was allowed to erase a file with the write `number`.
    fn permission(&self, label: &str, erased: &Erased, number: u32) -> Option<(Excuse, String)> {
        let Erased { file, at, .. } = erased;
        if self.differed.contains(label) {
            return None;
        }
        let what = format!("{label} has deleted write {number} in `{file}` at {at:.3?}");
        let is_original =
            |it: &&Forgery| it.is_usual && it.label != label && it.number == number && it.is_in_place(*at);
        let originals = BTreeSet::from_iter(self.all.iter().filter(is_original).map(|it| &it.label));
        // A rejoin ends by deleting the former ID's store and log.
        let is_former = file == "store" || names::is_segment(file) && erased.last_copies.contains(&number);
        if originals.len() > 1 && !erased.was_replaced && (is_spare(file) || is_former) {
            let proof =
                format!("{what}; the stores of {originals:?} were each falsified, and not replaced since");
            return Some((Excuse::FalselyConfirmed, proof));
        }
        None
    }

    /// The writes that a member gives up with this file. A placeholder is empty, and stands for its segment.
    pub fn given_up(&self, label: &str, erased: &Erased) -> Markers {
        let holds_log = names::is_held_segment(&erased.file, names::SPARE_SEGMENT) && !erased.was_replaced;
        match self.only_in_log.get(label) {
            Some(writes) if holds_log => writes | &erased.markers,
            _ => erased.markers.clone(),
        }
    }

    /// Notes that a member has erased a file with this falsified write. Returns the excuse, if there is one.
    pub fn erase(&mut self, label: &str, erased: &Erased, number: u32) -> Option<(Excuse, String)> {
        let key = (number, label.to_owned());
        match self.permission(label, erased, number) {
            Some(permission) => drop(self.released.insert(key.clone(), permission)),
            None if names::is_segment(&erased.file) => {}
            None => return None,
        }
        self.released.get(&key).cloned()
    }

    /// Why the right value of this write may be left only in logs, or nowhere.
    pub fn release_of(&self, number: u32) -> Option<(Excuse, String)> {
        let found = self.released.iter().find(|(key, _)| key.0 == number);
        found.map(|(_, why)| why.clone())
    }
}

impl Cluster<'_> {
    /// A fault has falsified this write, with the usual wrong value or with one that no other store gets.
    pub fn note_forgery(&self, machine: &Machine<'_>, number: u32, is_usual: bool) {
        self.ledger.falsified.borrow_mut().insert(number);
        let mut forgeries = self.ledger.forgeries.borrow_mut();
        forgeries.differed.clear();
        forgeries.all.push(Forgery {
            label: machine.label.clone(),
            volume: machine.volume.clone(),
            number,
            at: self.world.journal.now(),
            is_usual,
        });
    }

    /// Notes the result of a comparison that `began` then.
    pub fn note_comparison(&self, began: Duration, compared: &[String], different: &[String]) {
        let forgeries = &mut *self.ledger.forgeries.borrow_mut();
        forgeries.differed.extend(different.iter().cloned());
        let is_majority = |count: usize| 2 * count > self.voters().len();
        let mut winners = self.voters().to_vec();
        winners.retain(|it| compared.contains(&it.label) && !different.contains(&it.label));
        // A later release knows of a copy, whether it has sent or received it.
        let are_silent = winners
            .iter()
            .all(|it| it.flags.borrow().features < HISTORY_LEVEL);
        let has_won =
            |it: &&Forgery| it.is_in_place(began) && winners.iter().any(|winner| winner.label == it.label);
        let Some(Forgery { label, at, .. }) = forgeries.all.iter().find(has_won) else {
            return;
        };
        let copies = winners.iter().filter(|it| {
            let replaced = it.volume.named_after("store", *at);
            !it.was_falsified.get() && replaced.is_some_and(|replaced| replaced <= began)
        });
        let copies = Vec::from_iter(copies.map(|it| &it.label));
        let have_decided = is_majority(winners.len()) && !is_majority(winners.len() - copies.len());
        if are_silent && have_decided && !different.is_empty() {
            forgeries.silent_vote = Some(format!(
                "{label} has outvoted {different:?} at {began:.3?} only with its unannounced copies on {copies:?}"
            ));
        }
    }

    /// Why the intact stores could not outvote a single falsified one, if that is so.
    pub fn why_not_outvoted(&self, was_disputed: bool) -> Option<String> {
        let (voters, corrupted) = (self.voters(), self.corrupted.borrow());
        let intact = voters.iter().filter(|it| !corrupted.contains(&it.label)).count();
        if voters.len() == 2 || !was_disputed && 2 * intact <= voters.len() {
            return Some(format!("the voters other than {corrupted:?} are no majority"));
        }
        self.ledger.forgeries.borrow().silent_vote.clone()
    }

    /// Whether this kept store was further behind the snapshot that replaced it than the leader's log reached.
    pub fn was_behind_log(&self, machine: &Machine<'_>, file: &str) -> bool {
        let flags = machine.flags.borrow().clone();
        let scratch = Machine::new(self.world, "checker".into(), machine.site, flags.clone());
        let store = machine.volume.copy(format!("{DATA}/{file}"));
        scratch.replace_data(store.map(|it| Tree::Dir([("store".into(), it)].into())));
        let applied = scratch.offline(|| {
            Kv::open(Arc::new(DirDisk::open(DATA)?), Options::default()).map(|it| it.applied().index.0)
        });
        let snapshots = self
            .world
            .journal
            .after(&machine.label, "restoring a snapshot upto=");
        let mut ends = snapshots
            .iter()
            .filter_map(|it| it.split_once('@')?.0.parse::<u64>().ok());
        flags.has_short_log
            && applied.is_ok_and(|applied| ends.find(|end| *end > applied) > Some(applied + SHORT_LOG))
    }

    /// A fault has damaged this store.
    pub fn note_damaged_store(&self, machine: &Machine<'_>) {
        let Some(data) = machine.volume.copy(DATA).filter(|_| !machine.is_falsified.get()) else {
            return;
        };
        let writes = &data.markers(&names::is_segment) - &data.markers(&|name| !names::is_segment(name));
        let only_in_log = &mut self.ledger.forgeries.borrow_mut().only_in_log;
        only_in_log
            .entry(machine.label.clone())
            .or_default()
            .extend(writes);
    }
}

#[cfg(test)]
mod tests {
    use quorate::Disk;

    use super::super::cluster::{HOME, VOTERS, machines};
    use super::super::serve::Flags;
    use super::*;
    use crate::world::World;

    #[test]
    fn a_copy_excuses_only_a_vote_that_it_has_decided_unannounced() {
        // The numbers are positions of members. The first member's store is falsified.
        for case @ (upgraded, copy, losers, is_excused) in [
            (2, 1, 2..3, true),
            (0, 1, 2..3, false),
            (1, 1, 2..3, false),
            (2, 2, 2..3, false),
            (2, 1, 1..3, false),
            (0, 1, 0..1, false),
            (3, 1, 0..0, false),
        ]
        .iter()
        {
            let run = World::run(0, async |world| {
                let cluster = Cluster::new(world, machines(world, HOME, VOTERS, &Flags::default()));
                for (at, machine) in cluster.members.iter().enumerate() {
                    machine.flags.borrow_mut().features = HISTORY_LEVEL - u32::from(at != *upgraded);
                }
                cluster.note_forgery(&cluster.members[0], 0, true);
                world.pause(1..2).await;
                let copy: &Machine = &cluster.members[*copy];
                copy.offline(|| DirDisk::open(DATA)?.open("store", true).map(drop))
                    .unwrap();
                let names = Vec::from_iter(cluster.members.iter().map(|it| it.name()));
                cluster.note_comparison(world.journal.now(), &names, &names[losers.clone()]);
                assert_eq!(cluster.why_not_outvoted(false).is_some(), *is_excused, "{case:?}");
                Ok(())
            });
            run.expect_success(0);
        }
    }
}
