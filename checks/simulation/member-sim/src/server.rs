//! Pairs and triples of faults against a cluster of key-value servers.

mod case;
mod checks;
mod clients;
mod cluster;
mod doctor;
mod faults;
mod forgeries;
mod machine;
mod operator;
mod reproducers;
mod rivals;
#[cfg(test)]
mod scripts;
mod serve;
mod tolerance;
mod witness;

use std::time::Duration;

use quorate_base::Shrink;

pub use case::{Case, Fault, Target};
pub use quorate::Remedy;
pub use reproducers::SCRIPTS;

use crate::world::{Access, Run, World, beside};
use cluster::{Cluster, HOME, Machines, machines};
use faults::Faults;
use serve::Flags;

/// The feature level of this release.
const CURRENT_LEVEL: u32 = quorate_node::handshake::FEATURE_LEVEL;
/// The level at which an upgrade begins: that of version 0.2.0, which has neither history IDs nor a witness.
const PREVIOUS_LEVEL: u32 = quorate_node::history::HISTORY_LEVEL - 1;
/// How long the members get to repair themselves before the operator looks.
const SETTLING: Duration = Duration::from_secs(20);
/// The operator gives up after this many remedies.
const MAX_REMEDIES: usize = 10;

/// Runs a case. The result has the remedies that were needed.
pub fn run(case: Case, seed: u64) -> Run<Vec<Remedy>> {
    run_with(case, seed, Shrink::default())
}

/// Like [`run`], with tiny caches, buffers and thresholds that the seed chooses.
pub fn run_tiny(case: Case, seed: u64) -> Run<Vec<Remedy>> {
    run_with(case, seed, Shrink::by(seed))
}

fn run_with(case: Case, seed: u64, shrink: Shrink) -> Run<Vec<Remedy>> {
    World::run(seed, async |world| {
        world.choose_segment_size(seed);
        let witness = case.has_witness().then(|| Access(world.bucket()));
        let flags = Flags {
            auto_rejoin: case.auto_rejoin,
            features: if case.has(Fault::Upgrade) {
                PREVIOUS_LEVEL
            } else {
                CURRENT_LEVEL
            },
            has_short_log: world.rng().chance(700_000),
            shrink,
            voters: case.voters,
            witness,
            ..Flags::default()
        };
        let has_learner = case.all_faults().any(|(_, target)| target == Target::Learner);
        let cluster = Cluster::new(
            world,
            machines(world, HOME, case.voters + usize::from(has_learner), &flags),
        );
        cluster.bootstrap(&cluster.members).await?;
        let scenario = async {
            let faults = Faults::new(&cluster);
            if case.has(Fault::Twin) || case.has(Fault::Foreign) {
                faults
                    .start_strangers(case.has(Fault::Twin) || world.coin())
                    .await?;
            }
            let strike = strike(&cluster, &faults, case);
            let was_tolerant = if case.has_witness() {
                beside(strike, beside(cluster.disturb(), cluster.watch_clones()))
                    .await
                    .inspect(|_| cluster.calm())?
            } else if case.has_partitions {
                let struck = beside(strike, cluster.partition_repeatedly()).await;
                struck.inspect(|_| cluster.partition(&[]))?
            } else {
                strike.await?
            };
            let remedies = heal(&cluster).await?;
            // A restart is costly, so one tested claim after the faults is enough.
            if !was_tolerant {
                cluster.check_tolerance().await?;
            }
            Ok(remedies)
        };
        let scenario = beside(scenario, beside(cluster.client(), cluster.client()));
        if case.has_witness() && case.has(Fault::Cloned) {
            beside(scenario, cluster.watch_superseded_clones()).await
        } else {
            scenario.await
        }
    })
}

/// Waits for the moment of the next fault, and may end the previous one.
async fn between_faults<'a>(
    cluster: &Cluster<'a>,
    faults: &Faults<'a, '_>,
    previous: Fault,
    struck: &Machines<'a>,
    overlaps: bool,
) -> Result<(), String> {
    let world = cluster.world;
    let ends_early = world.coin();
    if ends_early {
        world.pause(500..10_000).await;
        cluster.check().await?;
        faults.end(previous, struck).await;
    }
    if overlaps {
        if matches!(
            previous,
            Fault::CorruptStore | Fault::CorruptLog | Fault::Diverged
        ) && world.coin()
        {
            beside(world.pause_during_activity(), cluster.scrub()).await;
        } else {
            world.pause_during_activity().await;
        }
    } else {
        // The cluster need not be healthy: a fault may last, or be beyond repair.
        let _ = cluster.wait_until_healthy(&cluster.members, SETTLING / 2).await;
        cluster.check().await?;
        cluster.check_tolerance().await?;
    }
    Ok(())
}

/// Injects the faults. Returns whether the cluster has tolerated one more failure after them, as `doctor` said.
async fn strike<'a>(cluster: &Cluster<'a>, faults: &Faults<'a, '_>, case: Case) -> Result<bool, String> {
    let world = cluster.world;
    world.pause(1000..4000).await;
    let mut injected = Vec::new();
    let mut struck = Vec::new();
    for (fault, target) in case.all_faults() {
        if let Some((previous, _)) = injected.last() {
            between_faults(cluster, faults, *previous, &struck, case.overlaps).await?;
        }
        struck = faults.choose(target, &struck);
        faults.inject(fault, &struck).await?;
        injected.push((fault, struck.clone()));
    }
    let (doctors_turn, mut was_tolerant) = (world.rng().below(3), false);
    for turn in 0..3 {
        world.pause(200..4000).await;
        cluster.check().await?;
        if let [(Fault::Diverged, struck), later @ ..] = &injected[..]
            && later.iter().all(|(fault, _)| *fault != Fault::Diverged)
            && struck.len() == 1
            && case.voters > 2
            && !case.has(Fault::Recovery)
        {
            cluster.check_rejoins_were_confirmed(&struck[0]).await?;
        }
        if turn == doctors_turn {
            was_tolerant = cluster.check_tolerance().await?;
        }
    }
    // Other faults last until a member names them.
    for (fault, struck) in injected {
        // A volume that never returns is the fault `Wiped`, and a disk that never does is `Down`.
        if matches!(fault, Fault::Unmounted | Fault::HungDisk) || world.coin() {
            faults.end(fault, &struck).await;
        }
    }
    Ok(was_tolerant)
}

/// Lets the operator work until the cluster is healthy.
async fn heal(cluster: &Cluster<'_>) -> Result<Vec<Remedy>, String> {
    let (mut remedies, mut tried, mut repeats) = (Vec::new(), Vec::new(), 0);
    cluster.is_comparison_due.set(true);
    let outcome = loop {
        let mut health = cluster.wait_until_healthy(&cluster.members, SETTLING).await;
        cluster.scrub().await;
        health = health.and(cluster.wait_until_healthy(&cluster.members, SETTLING / 2).await);
        let judged = cluster.world.journal.now();
        cluster.check().await?;
        let Err(problem) = health else {
            match cluster.check_end(true).await {
                // A full disk has ended the health since. The last checks are repeated once it is back.
                Err(error)
                    if error == checks::NO_READ
                        && cluster.has_withdrawn_since(judged)
                        && repeats < MAX_REMEDIES =>
                {
                    repeats += 1;
                    continue;
                }
                checked => return checked.map(|()| remedies),
            }
        };
        if remedies.len() == MAX_REMEDIES {
            break Err(format!("{problem}, even after {remedies:x?}"));
        }
        match cluster.intervene(&mut tried).await {
            // A member that has only just bootstrapped is intact, but has nothing to recover.
            Some(Remedy::RestoreBackup)
                if cluster
                    .newest_intact()
                    .is_some_and(|machine| !machine.volume.markers().is_empty()) =>
            {
                break Err("the members ask for a backup, although one of them has usable data".into());
            }
            Some(Remedy::RestoreBackup) => {
                remedies.push(Remedy::RestoreBackup);
                break Ok(remedies);
            }
            Some(remedy) => remedies.push(remedy),
            // The scrub may have started a repair.
            None if cluster
                .wait_until_healthy(&cluster.members, SETTLING * 4)
                .await
                .is_ok() => {}
            None => {
                break Err(format!(
                    "{problem}, and no member names a remedy (tried: {remedies:x?})"
                ));
            }
        }
    };
    // Lost data comes first, so that a known lack of advice cannot hide it.
    cluster.check_end(false).await.and(outcome)
}
