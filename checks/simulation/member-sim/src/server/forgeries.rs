//! When a member may give up the right value of a falsified write, by repair rule 13. The proofs use what the faults and
//! the disks have recorded, and not the members' own accounts of where their stores come from.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate::files;
use quorate_node::history::HISTORY_LEVEL;

use super::cluster::Cluster;
use super::machine::Machine;
use super::serve::DATA;
use crate::Excuse;
use crate::marker::Markers;
use crate::world::{Erased, Volume};

/// A fault has written the usual wrong value into a store.
struct Forgery {
    label: String,
    volume: Volume,
    number: u32,
    at: Duration,
}

#[derive(Default)]
pub struct Forgeries {
    /// Those of one write agree with each other.
    alike: Vec<Forgery>,
    /// The members that have differed in a comparison since the last forgery. Their stores must not become spares.
    pub differed: BTreeSet<String>,
    /// At a forgery, some voter ran a release that does not say whether its store is a copy.
    pub has_silent_copies: bool,
    /// The writes that damage to its store has left only in each member's log.
    only_in_log: BTreeMap<String, Markers>,
    /// Why a member has a write at most in its log.
    released: BTreeMap<(u32, String), (Excuse, String)>,
}

pub fn is_spare(name: &str) -> bool {
    name == "store.spare" || files::is_held_segment(name, files::SPARE_SEGMENT)
}

impl Forgeries {
    /// Why this member was allowed to erase a file with the write `number`.
    fn permission(&self, label: &str, erased: &Erased, number: u32) -> Option<(Excuse, String)> {
        let Erased { file, at, .. } = erased;
        if self.differed.contains(label) {
            return None;
        }
        let what = format!("{label} has deleted write {number} in `{file}` at {at:.3?}");
        // A copy arrives as a new file, so a store that is still the falsified file is no copy.
        let is_original = |it: &&Forgery| {
            let replaced = it.volume.named_after("store", it.at).unwrap_or(Duration::MAX);
            it.label != label && it.number == number && (it.at..replaced).contains(at)
        };
        let originals = BTreeSet::from_iter(self.alike.iter().filter(is_original).map(|it| &it.label));
        // A rejoin ends by deleting the former ID's store and log.
        let is_former = file == "store" || files::is_segment(file) && erased.last_copies.contains(&number);
        if originals.len() > 1 && !erased.was_replaced && (is_spare(file) || is_former) {
            let proof =
                format!("{what}; the stores of {originals:?} were each falsified, and not replaced since");
            return Some((Excuse::FalselyConfirmed, proof));
        }
        let why = if erased.was_replaced {
            "for a later spare"
        } else {
            "on a full disk"
        };
        (is_spare(file) && (erased.was_replaced || erased.was_disk_filled))
            .then(|| (Excuse::SpareGaveWay, format!("{what}, {why}")))
    }

    /// The writes that a member gives up with this file. A placeholder is empty, and stands for its segment.
    pub fn given_up(&self, label: &str, erased: &Erased) -> Markers {
        let holds_log = files::is_held_segment(&erased.file, files::SPARE_SEGMENT) && !erased.was_replaced;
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
            None if files::is_segment(&erased.file) => {}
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
        forgeries.has_silent_copies |= self
            .voters()
            .iter()
            .any(|it| it.flags.borrow().features < HISTORY_LEVEL);
        forgeries.alike.extend(is_usual.then(|| Forgery {
            label: machine.label.clone(),
            volume: machine.volume.clone(),
            number,
            at: self.world.journal.now(),
        }));
    }

    /// A fault has damaged this store.
    pub fn note_damaged_store(&self, machine: &Machine<'_>) {
        let Some(data) = machine.volume.copy(DATA).filter(|_| !machine.is_falsified.get()) else {
            return;
        };
        let writes = &data.markers(&files::is_segment) - &data.markers(&|name| !files::is_segment(name));
        let only_in_log = &mut self.ledger.forgeries.borrow_mut().only_in_log;
        only_in_log
            .entry(machine.label.clone())
            .or_default()
            .extend(writes);
    }
}
