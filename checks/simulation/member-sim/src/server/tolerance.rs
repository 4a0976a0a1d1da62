//! Tests the claim of `doctor` that the cluster tolerates a failure, by causing one.

use std::rc::Rc;
use std::time::Duration;

use quorate_admin::repair::RepairState;
use quorate_member::Lifecycle;
use tokio::time::{Instant, sleep};

use super::cluster::{Cluster, Machines, report};
use super::doctor::examine;
use super::machine::Machine;
use crate::Excuse;
use crate::world::Condition;

/// Enough for several elections.
const FAILOVER: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

fn is_ready(machine: &Machine<'_>) -> bool {
    machine
        .replica()
        .is_some_and(|it| it.common().lifecycle() == Lifecycle::Ready)
}

/// Whether a member knows of no fault of its disk. This does not rely on the rules of `doctor`.
async fn seems_intact(machine: &Machine<'_>) -> bool {
    is_ready(machine)
        && machine.replica().is_some_and(|it| !it.common().is_disk_full())
        && report(machine)
            .await
            .is_some_and(|it| it.state == RepairState::Healthy)
}

/// What `doctor` has said, and the voters that it could not judge then.
pub struct Claim<'a> {
    pub failures: usize,
    responder: String,
    /// The processes of the responder's cluster.
    machines: Machines<'a>,
    unaware: Machines<'a>,
}

impl<'a> Cluster<'a> {
    /// Tests the claim of a random member on random voters, and returns whether there was one.
    pub async fn check_tolerance(&self) -> Result<bool, String> {
        let responder = self.world.rng().pick(&self.members);
        let victim = self.world.rng().pick(self.voters());
        self.check_claim(&responder, &victim).await
    }

    /// Returns whether `doctor` at `responder` says that a failure is tolerated. If so, the others must take a write
    /// while `victim` is down, and another voter too if it says two.
    pub async fn check_claim(&self, responder: &Machine<'a>, victim: &Machine<'a>) -> Result<bool, String> {
        // A new disturbance would be a second failure, and the end of one would hide a false claim.
        let topology = self.topology.lock().await;
        let Some(claim) = self.claim(responder, victim).await else {
            return Ok(false);
        };
        let victims = self.with_others(victim, claim.failures);
        let running = Vec::from_iter(victims.iter().filter(|it| it.is_running()));
        for victim in &victims {
            let (responder, label) = (&responder.label, &victim.label);
            let line = format!("doctor at {responder} says that a failure is tolerated: {label} is killed");
            self.world.journal.log("fault", &line);
            victim.kill();
        }
        self.require_progress(claim, &victims).await?;
        drop(topology);
        running.iter().for_each(|victim| victim.start());
        // The next fault should not find them still starting. An earlier one may keep them from getting ready.
        let deadline = Instant::now() + FAILOVER / 2;
        while victims.iter().any(|it| it.is_running() && !is_ready(it)) && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        Ok(true)
    }

    /// This member, and then random voters, `count` in all.
    pub fn with_others(&self, first: &Machine<'a>, count: usize) -> Machines<'a> {
        let mut others = self.voters().to_vec();
        others.retain(|it| it.label != first.label);
        if count > 1 {
            self.world.rng().shuffle(&mut others);
        }
        let first = self.members.iter().filter(|it| it.label == first.label);
        first.cloned().chain(others).take(count).collect()
    }

    /// Asks `doctor`. `None` if it promises nothing that can be tested. The caller has locked the topology.
    pub async fn claim(&self, responder: &Machine<'a>, victim: &Machine<'a>) -> Option<Claim<'a>> {
        // A member that has joined its twin describes that cluster. An erratic store's next loss is a second failure.
        if self.has_joined_twin(responder)
            || self.has_witness() && self.bucket().condition() == Condition::Erratic
        {
            return None;
        }
        let (cluster, mut machines) = (
            responder.cluster(),
            [&self.members[..], &self.clones.borrow()].concat(),
        );
        let unaware = self.with_latent_faults(victim).await;
        let failures = examine(responder).await?.tolerated_failures;
        // A member may have started meanwhile.
        machines.retain(|it| it.cluster() == cluster);
        (failures > 0).then(|| Claim {
            failures,
            responder: responder.label.clone(),
            machines,
            unaware,
        })
    }

    /// The other voters whose disks have a fault that no read or write has hit yet.
    async fn with_latent_faults(&self, victim: &Machine<'a>) -> Machines<'a> {
        let mut unaware = Vec::new();
        // A learner becomes a voter if the cluster is recovered from it.
        let votes = |machine: &Machine| {
            let status = machine.replica().map(|it| it.node().status());
            status.is_some_and(|it| it.membership.is_voter(it.id))
        };
        for voter in self
            .members
            .iter()
            .filter(|it| it.label != victim.label && votes(it))
        {
            let is_corrupted = self.corrupted.borrow().contains(&voter.label);
            if (is_corrupted || voter.has_just_lost_files() || voter.volume.is_filled())
                && seems_intact(voter).await
            {
                unaware.push(voter.clone());
            }
        }
        unaware
    }

    /// A write must succeed without the `lost`, unless another voter finds its fault meanwhile. That is one more failure.
    pub async fn require_progress(&self, claim: Claim<'a>, lost: &[Rc<Machine<'a>>]) -> Result<(), String> {
        let lost = Vec::from_iter(lost.iter().map(|it| &it.label));
        let survives = |it: &&Rc<Machine>| !lost.contains(&&it.label);
        let (began, mut errors, mut found) = (Instant::now(), Vec::new(), None);
        while began.elapsed() < FAILOVER {
            sleep(POLL_INTERVAL).await;
            errors.clear();
            for machine in claim.machines.iter().filter(survives) {
                match self.write(machine).await {
                    Ok(_) => return Ok(()),
                    Err(error) => errors.push(format!("{}: {error}", machine.label)),
                }
            }
            for machine in claim.unaware.iter().filter(survives) {
                if !seems_intact(machine).await {
                    found = Some(&machine.label);
                }
            }
        }
        let label = found.ok_or_else(|| {
            let (responder, failures, why) = (&claim.responder, claim.failures, errors.join("; "));
            format!(
                "doctor at {responder} tolerates {failures} failures, but writes stop without {lost:?}: {why}"
            )
        })?;
        let proof = format!("{label} has found the fault of its disk only after doctor had begun");
        self.world.excuse(Excuse::LatentFault, proof);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use quorate::Remedy;

    use super::super::cluster::VOTERS;
    use super::super::doctor::{advice, compare_endpoints};
    use super::super::faults::Faults;
    use super::super::reproducers::on_members;
    use super::super::serve::DATA;
    use super::super::{Fault, SETTLING};
    use super::*;

    fn leader_first<'a>(cluster: &Cluster<'a>) -> [Rc<Machine<'a>>; VOTERS] {
        let (leader, mut members) = (cluster.leader().unwrap(), cluster.members.clone());
        members.sort_by_key(|it| it.label != leader.label);
        std::array::from_fn(|at| members[at].clone())
    }

    fn run(script: impl AsyncFnOnce(&Cluster<'_>) -> Result<(), String>) {
        let run = on_members(0, VOTERS, script);
        run.expect_success("the script");
    }

    #[test]
    fn a_healthy_cluster_tolerates_the_failure_of_each_member() {
        run(async |cluster| {
            for victim in &cluster.members {
                assert!(cluster.check_claim(&cluster.members[0], victim).await?);
                cluster.wait_until_healthy(&cluster.members, SETTLING).await?;
            }
            Ok(())
        });
    }

    #[test]
    fn a_cut_between_the_followers_is_found_before_their_connection_fails() {
        run(async |cluster| {
            let [leader, one, other] = leader_first(cluster);
            cluster.cut_link(&one, &other);
            cluster.check_claim(&leader, &leader).await.map(drop)
        });
    }

    #[test]
    fn the_claim_holds_after_a_quick_rollback() {
        run(async |cluster| {
            let [leader, follower, other] = leader_first(cluster);
            let copy = follower.volume.copy(DATA);
            cluster.write(&follower).await?;
            cluster.write(&follower).await?;
            follower.kill();
            follower.replace_data(copy);
            follower.start();
            sleep(SETTLING / 4).await;
            cluster.check_claim(&leader, &other).await.map(drop)
        });
    }

    #[test]
    fn the_advice_names_the_member_even_without_a_leader() {
        run(async |cluster| {
            let [leader, one, other] = leader_first(cluster);
            let (faults, crossed) = (Faults::new(cluster), vec![one.clone()]);
            faults.start_strangers(true).await?;
            assert_eq!(compare_endpoints(&cluster.members).await, []);
            assert!(
                compare_endpoints(&cluster.all_machines())
                    .await
                    .contains(&Remedy::CheckVolumes)
            );
            faults.inject(Fault::Twin, &crossed).await?;
            other.kill();
            sleep(SETTLING / 4).await;
            let remedies = advice(&leader).await;
            for (remedy, machine) in [(Remedy::CheckAddresses, one), (Remedy::Start, other)] {
                assert!(remedies.contains(&(remedy, Some(machine.name()))), "{remedies:?}");
            }
            assert!(remedies.iter().all(|(remedy, _)| *remedy != Remedy::MoveAway));
            Ok(())
        });
    }
}
