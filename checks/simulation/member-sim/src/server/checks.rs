//! What must hold after any faults, whether or not the cluster survives them. The numbers are those of the
//! rules in the manual's description of repairs.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use quorate::rejoin::REPLACED;
use quorate_admin::repair::RepairKind;
use quorate_replica::{Caller, files};
use quorate_testkit::linearizability::{Call, Op, is_linearizable};
use tokio::time::sleep;

use super::clients::{Read, Rows};
use super::cluster::{Cluster, report};
use super::faults::WRONG;
use super::machine::Machine;
use super::reproducers::DISPUTED_READ;
use super::serve::DATA;
use crate::Excuse;
use crate::marker::{self, Markers};

/// Files that only carry a copy from another member, and may be abandoned.
const IN_TRANSIT: [&str; 3] = ["incoming-snapshot", "store.fetched", "store.new"];
/// The states that the linearizability search may try.
const SEARCH_LIMIT: usize = 100_000;

fn is_wrong(value: &[u8]) -> bool {
    value.starts_with(WRONG.as_bytes())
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

impl Cluster<'_> {
    /// Reports that the clients have not seen a single history, unless no member could have prevented that.
    fn inconsistent(&self, violation: String) -> Result<(), String> {
        let Some(proof) = &*self.unrefusable_clone.borrow() else {
            return Err(violation);
        };
        self.world
            .excuse(Excuse::UnrefusableClone, format!("{proof}; {violation}"));
        Ok(())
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
        for (file, markers) in machine.volume.take_erased() {
            let lost = &markers & &self.ledger.acknowledged.borrow();
            if lost.is_empty() || IN_TRANSIT.contains(&&*file) {
                continue;
            }
            let removal = format!(
                "{} has removed its last copy of the writes {lost:?}, in `{file}`",
                machine.label
            );
            let trusts_its_store =
                machine.was_falsified.get() && lost.is_subset(&self.ledger.falsified.borrow());
            if !(trusts_its_store && files::is_segment(&file)) {
                return Err(removal);
            }
            self.world.excuse(Excuse::LogTruncated, removal);
        }
        Ok(())
    }

    /// Reads from each member that responds, and then again. No answer may lack what an earlier one had.
    async fn check_answers(&self) -> Result<(), String> {
        let mut machines = [&self.members[..], &self.clones.borrow()].concat();
        for machine in machines.extract_if(.., |machine| self.has_joined_twin(machine)) {
            let proof = format!(
                "{} has its twin's directory, and a route to that cluster",
                machine.label
            );
            self.world.excuse(Excuse::JoinedTwin, proof);
        }
        let mut answers = BTreeMap::new();
        let mut earlier = (String::from("a client"), Markers::new());
        if self.is_lossless.get() {
            earlier.1 = self.ledger.acknowledged_at_home.borrow().clone();
        }
        for _ in 0..2 {
            for machine in std::mem::take(&mut machines) {
                let Some(rows) = self.ledger.read(&machine, Read::Linearizable).await else {
                    continue;
                };
                let missing = &earlier.1 - &numbers(&rows);
                if !missing.is_empty() {
                    self.inconsistent(format!(
                        "a read from {} lacks the writes {missing:?}, which {} had seen",
                        machine.label, earlier.0
                    ))?;
                }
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
            let Some(has_differed) = compared.get(label) else {
                self.world.excuse(Excuse::NotYetCompared, what);
                continue;
            };
            let agrees = |other: &String| Some(answers.get(other)?.get(number)? == value);
            let votes = self
                .voters()
                .iter()
                .filter(|it| agrees(&it.label) == Some(true))
                .count();
            let is_disputed = *has_differed || compared.keys().any(|other| agrees(other) == Some(false));
            if !is_disputed || 2 * votes > self.voters().len() {
                self.world
                    .excuse(Excuse::NotOutvoted, format!("{what}, which {votes} voters have"));
            } else if compared.values().all(|has_differed| *has_differed) {
                self.world.excuse(
                    Excuse::Listed(DISPUTED_READ),
                    format!("{what} after an undecided comparison"),
                );
            } else {
                return Err(format!("{what} after a comparison"));
            }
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
                while replica.cluster().scrub_result(&root, number).is_none() {
                    sleep(Duration::from_millis(50)).await;
                }
                Some(())
            });
            scrubbed.await;
        }
        self.compare().await;
    }

    pub async fn compare(&self) {
        let Some(leader) = self.leader() else { return };
        let compared = leader.call(Duration::from_secs(20), |replica| async move {
            let root = replica.cluster().authorize_root(&Caller::default()).await?;
            replica.cluster().compare_keys(&root).await
        });
        if let Some(Ok(comparison)) = compared.await {
            let verdict = |name: &String| (name.clone(), comparison.different.contains(name));
            self.compared
                .replace(comparison.compared.iter().map(verdict).collect());
        }
        sleep(Duration::from_secs(1)).await;
    }

    /// A member that has copied a diverged store keeps its former data, since no comparison can have confirmed the copy.
    /// This holds while the other stores are intact.
    pub async fn check_rejoins_were_confirmed(&self, diverged: &Rc<Machine<'_>>) -> Result<(), String> {
        for machine in self
            .members
            .iter()
            .filter(|machine| machine.label != diverged.label)
        {
            let last = report(machine).await.and_then(|report| {
                report
                    .repairs
                    .into_iter()
                    .rfind(|it| it.kind == RepairKind::Identity)
            });
            let is_finished = last.is_some_and(|repair| repair.finished.is_some());
            let rows = self.ledger.read(machine, Read::Local).await.unwrap_or_default();
            if is_finished && rows.values().any(|value| is_wrong(value)) {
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
        if is_healthy {
            rows = ledger
                .read(&self.members[0], Read::Linearizable)
                .await
                .ok_or("a healthy member serves no read")?;
        }
        for machine in self.all_machines() {
            let is_member = self.members.iter().any(|member| Rc::ptr_eq(member, &machine));
            if !is_healthy || !is_member {
                present.extend(machine.volume.markers());
                continue;
            }
            let own = ledger
                .read(&machine, Read::Local)
                .await
                .ok_or("a healthy member serves no read")?;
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
            let is_kept = |name: &str| name == REPLACED || kept.iter().any(|kept| kept.path.ends_with(name));
            present.extend(
                machine
                    .volume
                    .copy(DATA)
                    .iter()
                    .flat_map(|data| data.markers(&is_kept)),
            );
        }
        let served: Markers = rows.values().filter_map(|value| marker::parse(value)).collect();
        let lost = &(&(&acknowledged - &ledger.destroyed.borrow()) - &present) - &served;
        if !lost.is_empty() {
            return Err(format!(
                "the acknowledged writes {lost:?} survived the faults, but are neither served nor kept"
            ));
        }
        if !self.is_lossless.get() {
            return Ok(());
        }
        let missing = &at_home - &served;
        if is_healthy && !missing.is_empty() {
            let is_falsified = |number| rows.get(number).is_some_and(|value| is_wrong(value));
            if self.voters().len() == 2 && missing.iter().all(is_falsified) {
                self.world.excuse(
                    Excuse::NotOutvoted,
                    format!("one of two voters has copied {missing:?} from the other"),
                );
            } else {
                self.inconsistent(format!(
                    "the writes {missing:?} are not served, although a majority has kept its data"
                ))?;
            }
        }
        match search(&ledger.calls.borrow()) {
            Some(true) => Ok(()),
            Some(false) => self.inconsistent("the calls on the register are not linearizable".into()),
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
    fn after_a_comparison_a_wrong_value_needs_a_majority() {
        let run = World::run(0, async |world| {
            let cluster = Cluster::new(world, machines(world, HOME, VOTERS, &Flags::default()));
            let names = || cluster.members.iter().map(|machine| machine.name());
            let check = |values: [&'static str; VOTERS]| {
                let rows = values.map(|value| Rows::from([(0, value.into())]));
                cluster.check_wrong_values(&names().zip(rows).collect())
            };
            check([WRONG, "right", "right"])?;
            cluster
                .compared
                .replace(names().map(|name| (name, false)).collect());
            assert!(check([WRONG, "right", "right"]).is_err());
            check([WRONG, WRONG, "right"])
        });
        assert!(
            run.excuses
                .keys()
                .eq(&[Excuse::NotYetCompared, Excuse::NotOutvoted])
        );
        run.expect_success(0);
    }
}
