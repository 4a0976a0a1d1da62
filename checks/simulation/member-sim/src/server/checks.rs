//! What must hold after any faults, whether or not the cluster survives them. The numbers are those of the
//! rules in the manual's description of repairs.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use quorate::rejoin::REPLACED;
use quorate_admin::repair::RepairKind;
use quorate_base::disk::OUTVOTED;
use quorate_dir::names;
use quorate_member::Caller;
use quorate_testkit::linearizability::{Call, Op, is_linearizable};
use tokio::time::sleep;

use super::clients::{Fork, Read, Rows, all_keys};
use super::cluster::{Cluster, PATIENCE, report};
use super::faults::WRONG;
use super::forgeries::is_spare;
use super::machine::Machine;
use super::serve::DATA;
use crate::Excuse;
use crate::marker::{self, Markers};
use crate::world::Erased;

/// Files that only carry a copy from another member, and may be abandoned.
const IN_TRANSIT: [&str; 4] = [
    "incoming-snapshot",
    "store.fetched",
    "store.incoming",
    "store.new",
];
/// The states that the linearizability search may try.
const SEARCH_LIMIT: usize = 100_000;

pub const NO_READ: &str = "a healthy member serves no read";

fn is_wrong(value: &[u8]) -> bool {
    value.starts_with(WRONG.as_bytes())
}

/// Also looks into a disputed store, which serves no reads.
pub async fn stores_wrong_value(machine: &Machine<'_>) -> bool {
    let found = machine.call(PATIENCE, |replica| async move {
        let read = replica
            .unchecked()
            .read_unchecked(true, |kv| kv.range(&all_keys()));
        Some(read.await.ok()?.ok()?.kvs.iter().any(|row| is_wrong(&row.value)))
    });
    found.await == Some(Some(true))
}

fn numbers(rows: &Rows) -> Markers {
    rows.keys().copied().collect()
}

/// `None` if the search is exhausted.
fn search(calls: &[Call<Bytes>]) -> Option<bool> {
    // An unanswered write that nobody has read need not have happened, and each would double the search.
    let matters = |call: &&Call<Bytes>| match (&call.op, call.end) {
        (Op::Write(value), None) => calls.iter().any(|it| it.op == Op::Read(Some(value.clone()))),
        _ => true,
    };
    is_linearizable(
        &Vec::from_iter(calls.iter().filter(matters).cloned()),
        SEARCH_LIMIT,
    )
}

impl Fork {
    fn explains_loss(&self, missing: &Markers) -> bool {
        missing.is_disjoint(&self.common) && missing.iter().all(|it| u64::from(*it) < self.span.end)
    }

    /// Reads may see either history until the register is overwritten after the fork. All others must be linearizable.
    fn explains_calls(&self, calls: &[Call<Bytes>]) -> bool {
        let is_write = |call: &Call<Bytes>| matches!(call.op, Op::Write(_));
        let later = calls.iter().filter(|it| is_write(it) && it.begin > self.span.end);
        let overwritten = later.filter_map(|it| it.end).min().unwrap_or(u64::MAX);
        let mut calls = calls.to_vec();
        calls.retain(|it| is_write(it) || it.end < Some(self.span.start) || it.begin > overwritten);
        search(&calls) == Some(true)
    }
}

impl Cluster<'_> {
    /// Reports that the clients have not seen a single history, unless no member could have prevented that.
    fn inconsistent(&self, violation: String, explains: impl Fn(&Fork) -> bool) -> Result<(), String> {
        let proof = match &*self.ledger.fork.borrow() {
            Some(fork) if explains(fork) => format!("{}; {violation}", fork.proof),
            _ => return Err(violation),
        };
        self.world.excuse(Excuse::UnrefusableClone, proof);
        Ok(())
    }

    /// Excuses the missing writes that no member could have saved from a rollback, and returns the others.
    fn unless_rolled_back(&self, missing: Markers) -> Markers {
        self.note_leading_copy();
        let excused = &missing & &self.ledger.rolled_back.borrow();
        if !excused.is_empty() {
            self.world.excuse(
                Excuse::RolledBackHalf,
                format!("it has forgotten the writes {excused:?}"),
            );
        }
        &missing - &excused
    }

    /// The checks that apply at any moment at which no fault is being injected.
    pub async fn check(&self) -> Result<(), String> {
        for machine in self.all_machines() {
            machine.check_id()?;
            self.check_removals(&machine)?;
        }
        self.check_answers().await
    }

    /// Keys are never deleted, so a member has no reason to remove its disk's last copy of an acknowledged write.
    /// Whatever replaces a file must be complete first.
    fn check_removals(&self, machine: &Machine<'_>) -> Result<(), String> {
        for erased in machine.volume.take_erased() {
            let mut lost = &erased.last_copies & &self.ledger.acknowledged.borrow();
            let given_up = self.ledger.forgeries.borrow().given_up(&machine.label, &erased);
            for number in &given_up & &self.ledger.falsified.borrow() {
                let excuse = self
                    .ledger
                    .forgeries
                    .borrow_mut()
                    .erase(&machine.label, &erased, number);
                if let Some((excuse, proof)) = excuse
                    && lost.remove(&number)
                {
                    self.world.excuse(excuse, proof);
                }
            }
            let file = &erased.file;
            if lost.is_empty() || IN_TRANSIT.contains(&file.as_str()) {
                continue;
            }
            let removal = format!(
                "{} has removed its last copy of the writes {lost:?}, in `{file}` at {:.3?}",
                machine.label, erased.at
            );
            match self.why_truncated(machine, &erased, &lost) {
                Some(excuse) => self.world.excuse(excuse, removal),
                None => return Err(removal),
            }
        }
        Ok(())
    }

    /// Why a member could drop a log segment, although its store lacks these writes.
    fn why_truncated(&self, machine: &Machine<'_>, erased: &Erased, lost: &Markers) -> Option<Excuse> {
        let is_segment = names::is_segment(&erased.file);
        let trusts_its_store = machine.was_falsified.get() && lost.is_subset(&self.ledger.falsified.borrow());
        if trusts_its_store && (is_segment || names::is_held_segment(&erased.file, names::SPARE_SEGMENT)) {
            return Some(Excuse::LogTruncated);
        }
        if !is_segment {
            return None;
        }
        if machine.had_just_lost_store(erased.at) {
            return Some(Excuse::DeletedFiles);
        }
        let blocked = "cannot rebuild its state yet: its disk is full";
        let has_ended = |since: Duration| {
            let rebuilt = machine.volume.named_after("store", since);
            rebuilt
                .is_some_and(|at| (since..at).contains(&erased.at) && !machine.volume.was_resized(since..=at))
        };
        let shortages = self.world.journal.times(&machine.label, blocked);
        let has_all = |voter: &&Rc<Machine>| {
            let mut disks = erased.elsewhere.iter();
            disks.any(|(disk, writes)| *disk == voter.volume && lost.is_subset(writes))
        };
        let is_on_majority = 2 * self.voters().iter().filter(has_all).count() > self.voters().len();
        (shortages.into_iter().any(has_ended) && is_on_majority).then_some(Excuse::NoSpaceForBoth)
    }

    /// Whether a member whose disk a fault has filled has begun to refuse clients since then.
    pub fn has_withdrawn_since(&self, since: Duration) -> bool {
        let refusal = "refusing clients until this member has disk space";
        let mut filled = self.members.iter().filter(|it| it.volume.is_filled());
        filled.any(|it| self.world.journal.times(&it.label, refusal).last() >= Some(&since))
    }

    fn excuse_if_joined_twin(&self, machine: &Machine<'_>) -> bool {
        let has_joined = self.has_joined_twin(machine);
        if has_joined {
            let label = &machine.label;
            let proof = format!("{label} has its twin's directory, and a way to that cluster's members");
            self.world.excuse(Excuse::JoinedTwin, proof);
        }
        has_joined
    }

    /// Reads from each member that responds, and then again. No answer may lack what an earlier one had.
    async fn check_answers(&self) -> Result<(), String> {
        let mut machines = [&self.members[..], &self.clones.borrow()].concat();
        machines.retain(|machine| !self.excuse_if_joined_twin(machine));
        let mut answers = BTreeMap::new();
        let mut earlier = (String::from("a client"), Markers::new());
        if self.is_lossless.get() {
            earlier.1 = self.ledger.acknowledged_at_home.borrow().clone();
        }
        let mut earlier_cluster = None;
        for _ in 0..2 {
            for machine in std::mem::take(&mut machines) {
                let cluster = machine.cluster();
                let Some(rows) = self.ledger.read(&machine, Read::Linearizable).await else {
                    continue;
                };
                // An empty member can join the twin while this waits for an answer.
                if self.excuse_if_joined_twin(&machine) {
                    continue;
                }
                let missing = self.unless_rolled_back(&earlier.1 - &numbers(&rows));
                if !missing.is_empty() {
                    let (label, seer) = (&machine.label, &earlier.0);
                    let what =
                        format!("a read from {label} lacks the writes {missing:?}, which {seer} had seen");
                    match cluster
                        .zip(earlier_cluster)
                        .and_then(|both| self.rivalry(both.into()))
                    {
                        Some(proof) => self.world.excuse(Excuse::RivalRecoveries, proof),
                        None => self.inconsistent(what, |fork| fork.explains_loss(&missing))?,
                    }
                }
                earlier_cluster = cluster;
                if let Some(row) = rows
                    .iter()
                    .find(|(number, value)| **value != marker::value(**number) && !is_wrong(value))
                {
                    return Err(format!("{} serves the corrupt row {row:?}", machine.label));
                }
                earlier = (machine.label.clone(), numbers(&rows));
                answers.insert(machine.label.clone(), rows);
                machines.push(machine);
            }
        }
        if !answers.values().flat_map(Rows::values).any(|it| is_wrong(it)) {
            return Ok(());
        }
        // The last comparison may have failed, or skipped a member.
        let is_skipped = |it: &&Rc<Machine>| !self.compared.borrow().contains_key(&it.label);
        if self.is_comparison_due.get()
            && let Some(machine) = machines.iter().find(is_skipped)
        {
            let failed = |why| {
                format!(
                    "a wrong value is served, and {} cannot compare: {why}",
                    machine.label
                )
            };
            self.compare_through(machine).await.map_err(failed)?;
            self.world
                .excuse(Excuse::NotYetCompared, format!("{} was skipped", machine.label));
            return Box::pin(self.check_answers()).await;
        }
        self.check_wrong_values(&answers)
    }

    /// A falsified value has valid checksums, so only a comparison with other stores can expose it.
    fn check_wrong_values(&self, answers: &BTreeMap<String, Rows>) -> Result<(), String> {
        let compared = self.compared.borrow();
        for (label, rows) in answers {
            let Some((number, value)) = rows.iter().find(|(_, value)| is_wrong(value)) else {
                continue;
            };
            let what = format!("{label} serves a wrong value");
            let agrees = |other: &String| Some(answers.get(other)?.get(number)? == value);
            // The winners have equal stores. One of them may have withdrawn since, because its disk is full.
            let has_won = |other: &String| compared.get(other) == Some(&false);
            let is_winning = compared.keys().any(|it| has_won(it) && agrees(it) == Some(true));
            let shares_forgery = |it: &Machine| is_winning && has_won(&it.label) && it.is_falsified.get();
            let votes = self
                .voters()
                .iter()
                .filter(|it| agrees(&it.label).unwrap_or_else(|| shares_forgery(it)));
            let is_disputed = compared.keys().any(|other| agrees(other) == Some(false));
            let is_undecided = compared.values().all(|has_differed| *has_differed);
            let excuse = match compared.get(label) {
                None => Excuse::NotYetCompared,
                Some(_) if !is_undecided && 2 * votes.count() > self.voters().len() => Excuse::NotOutvoted,
                Some(false) if !is_disputed => Excuse::NotOutvoted,
                Some(_) => return Err(format!("{what} after a comparison")),
            };
            self.world
                .excuse(excuse, format!("{what}; stores that differed: {compared:?}"));
        }
        Ok(())
    }

    /// Scrubs all members and compares their stores, as they do by themselves once a day.
    pub async fn scrub(&self) {
        self.world.journal.log("operator", "scrubs");
        for machine in &self.members {
            let scrubbed = machine.call(Duration::from_secs(5), |replica| async move {
                let root = replica.cluster().authorize_root(&Caller::default()).await.ok()?;
                let number = replica.cluster().request_scrub(&root);
                loop {
                    match replica.cluster().scrub_result(&root, number) {
                        Some(result) => return result.ok(),
                        None => sleep(Duration::from_millis(50)).await,
                    }
                }
            });
            scrubbed.await;
        }
        self.compare().await;
    }

    pub async fn compare(&self) {
        let Some(leader) = self.leader() else { return };
        let earlier = self.compared.take();
        // After a failure the earlier verdicts stand. Without any, `check_answers` requires one for a wrong value.
        if self.compare_through(&leader).await.is_err() {
            self.compared.replace(earlier);
        }
    }

    async fn compare_through(&self, machine: &Machine<'_>) -> Result<(), String> {
        let began = self.world.journal.now();
        let response = machine.call(Duration::from_secs(20), |replica| async move {
            let root = replica.cluster().authorize_root(&Caller::default()).await?;
            replica.cluster().compare_keys(&root).await
        });
        let response = response.await;
        sleep(Duration::from_secs(1)).await;
        let result = response.ok_or("no response")?.map_err(|it| it.to_string())?;
        let (mut compared, differs) = (self.compared.borrow_mut(), |name| {
            result.different.contains(&name)
        });
        compared.extend(result.compared.iter().map(|it| (it.clone(), differs(it.clone()))));
        // A clone takes part under the name of its original.
        compared.insert(machine.label.clone(), differs(machine.name()));
        self.note_comparison(began, &result.compared, &result.different);
        Ok(())
    }

    /// A member that has copied a diverged store keeps its former data, since no comparison can have confirmed the copy.
    /// This holds while the other stores are intact.
    pub async fn check_rejoins_were_confirmed(&self, diverged: &Rc<Machine<'_>>) -> Result<(), String> {
        for machine in self
            .members
            .iter()
            .filter(|machine| machine.label != diverged.label)
        {
            let repairs = report(machine).await.map(|it| it.repairs).unwrap_or_default();
            let last = repairs.iter().rfind(|it| it.kind == RepairKind::Identity);
            let is_finished = last.is_some_and(|repair| repair.finished.is_some());
            if is_finished && stores_wrong_value(machine).await {
                return Err(format!(
                    "{} has finished its rejoin with a copy of a diverged store",
                    machine.label
                ));
            }
        }
        Ok(())
    }

    /// The last checks. `is_healthy` says that the cluster is healthy, and that a scrub has found nothing.
    pub async fn check_end(&self, is_healthy: bool) -> Result<(), String> {
        self.check().await?;
        // Members look for kept data every few seconds.
        sleep(Duration::from_secs(3)).await;
        // The clients are still writing.
        let ledger = &self.ledger;
        let (acknowledged, at_home) = (
            ledger.acknowledged.borrow().clone(),
            ledger.acknowledged_at_home.borrow().clone(),
        );
        let (mut present, mut rows) = (self.idle_markers(), Rows::new());
        let read = async |machine: &Machine<'_>, kind| {
            let rows = ledger.read(machine, kind).await;
            rows.ok_or(NO_READ)
        };
        if is_healthy {
            rows = read(&self.members[0], Read::Linearizable).await?;
        }
        let is_falsified = |number: &u32| rows.get(number).is_some_and(|value| is_wrong(value));
        let mut in_reported_spares = Markers::new();
        let mut was_disputed = !ledger.forgeries.borrow().differed.is_empty();
        let mut were_intact_outdated = true;
        for machine in self.all_machines() {
            self.check_removals(&machine)?;
            let is_member = self.members.iter().any(|member| Rc::ptr_eq(member, &machine));
            if !is_healthy || !is_member {
                present.extend(machine.volume.markers());
                continue;
            }
            let own = read(&machine, Read::Local).await?;
            if let Some((number, _)) = own
                .iter()
                .find(|(number, value)| rows.get(number).is_some_and(|first| first != value))
            {
                return Err(format!(
                    "{} differs from the first member in the key of write {number}",
                    machine.label
                ));
            }
            // Other files count only with what the member serves, and not with what is left in their free space.
            let kept = report(&machine)
                .await
                .ok_or("a healthy member gives no report")?
                .kept;
            // The scrub that follows a copy may find this before the operator's does.
            let finding = "the store differs from the one that it has replaced";
            let has_kept_spare = !self.world.journal.after(&machine.label, finding).is_empty();
            let is_store = |path: &str| path.contains(&format!("store{OUTVOTED}"));
            was_disputed |= kept.iter().filter(|it| is_store(&it.path)).count() > usize::from(has_kept_spare);
            let is_reported = |name: &str| kept.iter().any(|kept| kept.path.ends_with(name));
            let is_kept = |name: &str| {
                name == REPLACED
                    || is_reported(name)
                    || is_reported(&format!("{name}{}", names::KEPT_SEGMENT))
            };
            let Some(data) = machine.volume.copy(DATA) else {
                continue;
            };
            present.extend(data.markers(&is_kept));
            let outdated = data
                .markers(&|name| is_reported(name) && is_store(name) && self.was_behind_log(&machine, name));
            were_intact_outdated &= self.corrupted.borrow().contains(&machine.label) || !outdated.is_empty();
            if has_kept_spare {
                in_reported_spares.extend(outdated);
            }
            // By repair rule 13, only an undisputed store is kept without a report, in case its replacement is wrong.
            if !ledger.forgeries.borrow().differed.contains(&machine.label) {
                let names = machine.volume.list(DATA);
                let is_held = |name: &str| {
                    is_spare(name)
                        || names::is_segment(name)
                            && names.contains(&format!("{name}{}", names::SPARE_SEGMENT))
                };
                present.extend(data.markers(&is_held).into_iter().filter(is_falsified));
            }
        }
        let served: Markers = rows.values().filter_map(|value| marker::parse(value)).collect();
        let mut lost = &(&(&acknowledged - &ledger.destroyed.borrow()) - &present) - &served;
        for number in &lost & &ledger.falsified.borrow() {
            if let Some((excuse, proof)) = ledger.forgeries.borrow().release_of(number) {
                self.world.excuse(excuse, proof);
                lost.remove(&number);
            }
        }
        if !lost.is_empty() {
            return Err(format!(
                "the acknowledged writes {lost:?} survived the faults, but are neither served nor kept"
            ));
        }
        if !self.is_lossless.get() {
            return Ok(());
        }
        let missing = if is_healthy {
            self.unless_rolled_back(&at_home - &served)
        } else {
            Markers::new()
        };
        if !missing.is_empty() {
            // An alarm keeps the intact stores from falling behind, but it needs a quorum.
            let has_failed = |it: &Rc<Machine>| {
                let failure = "cannot raise the CORRUPT alarm yet";
                !self.world.journal.after(&it.label, failure).is_empty()
            };
            let was_too_late = were_intact_outdated && self.members.iter().any(has_failed);
            let is_reported = (!was_disputed || was_too_late) && missing.is_subset(&in_reported_spares);
            let outdated =
                is_reported.then(|| format!("only outdated stores had {missing:?}, and they are reported"));
            if let Some(proof) = self.why_not_outvoted(was_disputed).or(outdated)
                && missing.iter().all(is_falsified)
            {
                self.world.excuse(Excuse::NotOutvoted, proof);
            } else {
                let what =
                    format!("the writes {missing:?} are not served, although a majority has kept its data");
                self.inconsistent(what, |fork| fork.explains_loss(&missing))?;
            }
        }
        let mut calls = ledger.calls.borrow().clone();
        if search(&calls) == Some(true) {
            return Ok(());
        }
        calls.retain(|call| match &call.op {
            Op::Write(value) | Op::Read(Some(value)) => {
                marker::parse(value).is_none_or(|it| !self.unless_rolled_back([it].into()).is_empty())
            }
            _ => true,
        });
        match search(&calls) {
            Some(true) => Ok(()),
            Some(false) => self
                .inconsistent("the calls on the register are not linearizable".into(), |fork| {
                    fork.explains_calls(&calls)
                }),
            None => Err("the search for a linearization is exhausted".into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::cluster::{HOME, VOTERS, machines};
    use super::super::serve::Flags;
    use super::*;
    use crate::world::World;

    #[test]
    fn unanswered_writes_do_not_hide_a_stale_read() {
        let call = |begin, end, op| Call { begin, end, op };
        let mut calls =
            Vec::from_iter((0..40).map(|at: u64| call(at, None, Op::Write(at.to_string().into()))));
        calls.push(call(50, Some(51), Op::Read(Some("7".into()))));
        assert_eq!(search(&calls), Some(true));
        calls.push(call(52, Some(53), Op::Read(None)));
        assert_eq!(search(&calls), Some(false));
    }

    #[test]
    fn a_fork_explains_only_what_happened_during_it() {
        let fork = Fork {
            proof: String::new(),
            common: [1].into(),
            span: 10..20,
        };
        assert_eq!(
            [1, 15, 20].map(|write| fork.explains_loss(&[write].into())),
            [false, true, false]
        );
        let call = |begin, op| Call {
            begin,
            end: Some(begin + 1),
            op,
        };
        let write = |begin| call(begin, Op::Write("value".into()));
        let explains_stale_read = |at| fork.explains_calls(&[write(0), write(30), call(at, Op::Read(None))]);
        assert_eq!(
            [5, 15, 25, 35].map(explains_stale_read),
            [false, true, true, false]
        );
    }

    #[test]
    fn a_deleted_store_excuses_a_truncation_only_briefly_and_in_the_same_process() {
        for (file, delay, restarts, expected) in [
            ("wal-0000000000000001", 1, false, Some(Excuse::DeletedFiles)),
            ("wal-0000000000000001", 3, false, None),
            ("wal-0000000000000001", 1, true, None),
            ("store.spare", 1, false, None),
        ] {
            let run = World::run(0, async |world| {
                let cluster = Cluster::new(world, machines(world, HOME, VOTERS, &Flags::default()));
                let machine = &cluster.members[0];
                machine.start();
                machine.delete_store();
                if restarts {
                    machine.kill();
                    machine.start();
                }
                let erased = Erased {
                    file: file.into(),
                    at: world.journal.now() + Duration::from_secs(delay),
                    ..Erased::default()
                };
                Ok(cluster.why_truncated(machine, &erased, &[0].into()))
            });
            assert_eq!(run.result, Ok(expected), "{file}, {delay}, {restarts}");
        }
    }

    #[test]
    fn a_dropped_log_is_excused_only_if_that_ended_a_shortage_and_a_majority_had_its_writes() {
        for (case, expected) in [
            ("helped", Some(Excuse::NoSpaceForBoth)),
            ("no shortage", None),
            ("one copy", None),
            ("not rebuilt", None),
            ("enlarged", None),
        ] {
            let run = World::run(0, async |world| {
                let cluster = Cluster::new(world, machines(world, HOME, VOTERS, &Flags::default()));
                let (machine, lost) = (&cluster.members[0], Markers::from([1, 2]));
                if case != "no shortage" {
                    let blocked = "cannot rebuild its state yet: its disk is full";
                    world.journal.log(&machine.label, blocked);
                }
                let copies = if case == "one copy" { 1 } else { 2 };
                let writes = |other| if other <= copies { lost.clone() } else { [1].into() };
                let erased = Erased {
                    file: "wal-0000000000000001".into(),
                    at: world.journal.now() + Duration::from_millis(1),
                    elsewhere: [1, 2]
                        .map(|it| (cluster.members[it].volume.clone(), writes(it)))
                        .into(),
                    ..Erased::default()
                };
                tokio::time::sleep(Duration::from_secs(1)).await;
                if case == "enlarged" {
                    machine.volume.fill(None);
                }
                if case != "not rebuilt" {
                    machine.volume.note_name("store");
                }
                Ok(cluster.why_truncated(machine, &erased, &lost))
            });
            assert_eq!(run.result, Ok(expected), "{case}");
        }
    }

    #[test]
    fn after_a_comparison_a_wrong_value_needs_a_majority() {
        for (wrong, differed, expected) in [
            (1, &[][..], Some(Excuse::NotYetCompared)),
            (1, &[false; 3], None),
            (1, &[true, false, false], None),
            (2, &[false, false, true], Some(Excuse::NotOutvoted)),
            (1, &[true; 3], None),
            (2, &[true; 3], None),
        ] {
            let run = World::run(0, async |world| {
                let cluster = Cluster::new(world, machines(world, HOME, VOTERS, &Flags::default()));
                let names = || cluster.members.iter().map(|machine| machine.name());
                let rows = (0..).map(|at| Rows::from([(0, if at < wrong { WRONG } else { "right" }.into())]));
                cluster
                    .compared
                    .replace(names().zip(differed.iter().copied()).collect());
                cluster.check_wrong_values(&names().zip(rows).collect())
            });
            assert_eq!(run.result.is_ok(), expected.is_some(), "{wrong}, {differed:?}");
            assert!(run.excuses.into_keys().eq(expected), "{wrong}, {differed:?}");
        }
    }
}
