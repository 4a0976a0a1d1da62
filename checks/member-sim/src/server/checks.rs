//! What must hold after any faults, whether or not the cluster survives them. The numbers are those of the
//! rules in the manual's description of repairs.

use std::rc::Rc;
use std::time::Duration;

use quorate::rejoin::REPLACED;
use quorate_admin::repair::RepairKind;
use quorate_replica::Caller;
use quorate_testkit::linearizability::is_linearizable;
use tokio::time::sleep;

use super::clients::{Read, Rows};
use super::cluster::{Cluster, report};
use super::faults::WRONG;
use super::machine::Machine;
use super::serve::DATA;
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

impl Cluster<'_> {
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
            // A member drops the log before its store, without knowing that the store has diverged.
            let lost = &(&markers & &self.ledger.acknowledged.borrow()) - &self.ledger.falsified.borrow();
            if !lost.is_empty() && !IN_TRANSIT.contains(&&*file) {
                return Err(format!(
                    "{} has removed `{file}`, its last copy of the writes {lost:?}",
                    machine.label
                ));
            }
        }
        Ok(())
    }

    /// Reads from each member that responds, and then again. No answer may lack what an earlier one had.
    async fn check_answers(&self) -> Result<(), String> {
        let mut machines = [&self.members[..], &self.clones.borrow()].concat();
        // A known limit: a majority that starts on its former data cannot know of a recovery while the source is down.
        let former = self.former_cluster();
        machines.retain(|machine| !former.iter().any(|other| Rc::ptr_eq(other, machine)));
        machines.retain(|machine| !self.has_joined_twin(machine));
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
                    return Err(format!(
                        "a read from {} lacks the writes {missing:?}, which {} had seen",
                        machine.label, earlier.0
                    ));
                }
                // A member cannot know that its store has diverged until the stores are compared.
                if let Some(row) = rows
                    .iter()
                    .find(|(number, value)| **value != marker::value(**number) && !is_wrong(value))
                {
                    return Err(format!("{} serves the corrupt row {row:?}", machine.label));
                }
                earlier = (machine.label.clone(), numbers(&rows));
                machines.push(machine);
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
        compared.await;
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
        let mut lost = &(&(&acknowledged - &ledger.destroyed.borrow()) - &present) - &served;
        // A known limit: a member whose store lags or is corrupt replaces it without comparing it to the source. If the
        // source has diverged and no third voter has the right value, that value is lost.
        let has_no_third_copy = !self.is_lossless.get() || self.voters().len() == 2;
        let mut at_home = at_home;
        let has_copied = self.world.journal.mentions("restored the snapshot")
            || self.world.journal.mentions("is rebuilding its corrupt state");
        if has_no_third_copy && has_copied {
            lost = &lost - &ledger.falsified.borrow();
            at_home = &at_home - &ledger.falsified.borrow();
        }
        if !lost.is_empty() {
            return Err(format!(
                "the acknowledged writes {lost:?} survived the faults, but are neither served nor kept"
            ));
        }
        if is_healthy && self.is_lossless.get() {
            let missing = &at_home - &served;
            if !missing.is_empty() {
                return Err(format!(
                    "the writes {missing:?} are not served, although a majority has kept its data"
                ));
            }
            if is_linearizable(&self.ledger.calls.borrow(), SEARCH_LIMIT) == Some(false) {
                return Err("the calls on the register are not linearizable".into());
            }
        }
        Ok(())
    }
}
