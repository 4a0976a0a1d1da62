//! What the manual promises for a cluster with a witness. Times are simulated.

mod copies;
mod takeovers;

use std::fmt::Debug;
use std::rc::Rc;
use std::time::Duration;

use quorate::{WitnessError, WitnessProblem, WitnessStatus};
use quorate_kv::PutRequest;
use quorate_member::Caller;
use quorate_node::witness::{Stored, WITNESS_LEVEL};
use tokio::time::{Instant, sleep};

use crate::server::clients::Read;
use crate::server::cluster::{Cluster, HOME, Machines, machines};
use crate::server::faults::Faults;
use crate::server::machine::Machine;
use crate::server::serve::{DATA, Flags};
use crate::server::{CURRENT_LEVEL, Fault, PREVIOUS_LEVEL, SETTLING};
use crate::world::{Access, Bucket, Condition, Run, World, beside};

const ELECTION: Duration = Duration::from_secs(1);
/// Long enough for the members' next check of the record, and for its replacement.
const CHECK: Duration = Duration::from_secs(75);

type Script = Result<(), String>;

/// Runs a script beside a client. Afterwards the cluster must become healthy by itself, with every write.
fn with_flags(seed: u64, flags: Flags, script: impl AsyncFnOnce(&Cluster<'_>) -> Script) {
    let voters = flags.voters;
    let run = World::run(seed, async |world| {
        let witness = Some(Access(world.bucket()));
        let cluster = Cluster::new(world, machines(world, HOME, voters, &Flags { witness, ..flags }));
        cluster.bootstrap(&cluster.members).await?;
        let scenario = async {
            script(&cluster).await?;
            cluster.check().await?;
            cluster.calm();
            cluster.start(&cluster.members).await;
            cluster.wait_until_healthy(&cluster.members, CHECK).await?;
            cluster.check_end(true).await
        };
        beside(scenario, cluster.client()).await
    });
    run.expect_success(format!("{voters} voters, seed {seed}"));
}

fn on_cluster(seed: u64, voters: usize, script: impl AsyncFnOnce(&Cluster<'_>) -> Script) {
    let flags = Flags {
        voters,
        auto_rejoin: true,
        ..Flags::default()
    };
    with_flags(seed, flags, script);
}

/// Runs each variant of a script with each number of voters, without a client, and reports all that fail.
fn on_idle_clusters<V: Copy + Debug>(
    sizes: &[usize],
    variants: &[V],
    script: impl AsyncFn(&Cluster<'_>, V) -> Script,
) {
    let mut failures = String::new();
    for (&voters, &variant) in sizes
        .iter()
        .flat_map(|size| std::iter::repeat(size).zip(variants))
    {
        let run = on_idle_cluster(voters, async |cluster| script(cluster, variant).await);
        assert!(run.excuses.is_empty(), "{:?}", run.excuses);
        if let Err(violation) = run.result {
            println!("{}\n", run.log.join("\n"));
            failures += &format!("\n{voters} voters, {variant:?}: {violation}");
        }
    }
    assert!(failures.is_empty(), "{failures}");
}

fn on_idle_cluster(voters: usize, script: impl AsyncFnOnce(&Cluster<'_>) -> Script) -> Run<()> {
    World::run(1, async |world| {
        world.choose_segment_size(1);
        let flags = Flags {
            voters,
            auto_rejoin: true,
            witness: Some(Access(world.bucket())),
            ..Flags::default()
        };
        let cluster = Cluster::new(world, machines(world, HOME, voters, &flags));
        cluster.bootstrap(&cluster.members).await?;
        script(&cluster).await?;
        cluster.check().await
    })
}

/// The half with the leader, which comes first, and the other.
fn halves<'a>(cluster: &Cluster<'a>) -> [Machines<'a>; 2] {
    let (leader, mut voters) = (cluster.leader().unwrap(), cluster.voters().to_vec());
    voters.sort_by_key(|machine| !Rc::ptr_eq(machine, &leader));
    let other = voters.split_off(voters.len() / 2);
    [voters, other]
}

fn status(machine: &Machine<'_>) -> WitnessStatus {
    machine.replica().unwrap().node().witness().unwrap()
}

fn term(machine: &Machine<'_>) -> u64 {
    machine.replica().unwrap().node().status().term.0
}

fn record_id(bucket: &Bucket) -> Option<u64> {
    Some(Stored::decode(&bucket.content()?)?.record.id)
}

/// The time until a write succeeds on this machine.
async fn outage(cluster: &Cluster<'_>, machine: &Machine<'_>) -> Duration {
    let began = Instant::now();
    while cluster.write(machine).await.is_err() {
        assert!(began.elapsed() < SETTLING, "{} takes no writes", machine.label);
        sleep(Duration::from_millis(10)).await;
    }
    began.elapsed()
}

async fn assert_serves_nothing(cluster: &Cluster<'_>, machines: &[Rc<Machine<'_>>]) {
    for _ in 0..8 {
        for machine in machines {
            assert!(cluster.write(machine).await.is_err());
            assert!(cluster.ledger.read(machine, Read::Linearizable).await.is_none());
        }
        sleep(ELECTION).await;
    }
}

#[test]
fn writes_resume_after_the_loss_of_either_half() {
    for (seed, voters) in [2, 4].into_iter().enumerate() {
        on_cluster(seed as u64, voters, async |cluster| {
            for (lost, is_silent) in [(0, false), (1, false), (0, true), (1, true)] {
                let halves = halves(cluster);
                halves[lost]
                    .iter()
                    .for_each(|it| if is_silent { it.lose_power() } else { it.kill() });
                // Two election timeouts, three requests, and the delays of the network and the disks.
                let limit = if is_silent { 2 * ELECTION } else { Duration::ZERO } + ELECTION / 2;
                let outage = outage(cluster, &halves[1 - lost][0]).await;
                assert!(outage < limit, "{outage:?} without half {lost} of {voters}");
                assert_eq!(
                    status(&cluster.leader().unwrap()).copies.unwrap().len(),
                    voters / 2
                );
                cluster.check().await?;
                cluster.start(&halves[lost]).await;
                cluster.wait_until_healthy(&cluster.members, CHECK).await?;
            }
            Ok(())
        });
    }
}

#[test]
fn the_leaders_half_serves_if_the_halves_lose_each_other() {
    for voters in [2, 4] {
        on_cluster(0, voters, async |cluster| {
            let [leading, other] = halves(cluster);
            let before = term(&leading[0]);
            cluster.partition(&other);
            assert!(outage(cluster, &leading[0]).await < ELECTION);
            assert_serves_nothing(cluster, &other).await;
            assert_eq!((term(&leading[0]), term(&other[0])), (before, before));
            Ok(())
        });
    }
}

#[test]
fn a_store_that_is_slower_than_an_election_still_elects() {
    on_cluster(0, 2, async |cluster| {
        let [leading, other] = halves(cluster);
        cluster.bucket().set(Condition::Steady(1200));
        leading[0].lose_power();
        outage(cluster, &other[0]).await;
        Ok(())
    });
}

#[test]
fn healthy_members_do_not_wait_for_the_store() {
    on_cluster(0, 2, async |cluster| {
        let (leader, before) = (cluster.leader().unwrap(), cluster.bucket().requests());
        let first_term = term(&leader);
        cluster.bucket().set(Condition::Silent);
        for _ in 0..CHECK.as_secs() {
            assert!(outage(cluster, &leader).await < ELECTION / 2);
            sleep(ELECTION).await;
        }
        assert!(matches!(
            status(&leader).problem,
            Some(WitnessProblem::Unreachable(_))
        ));
        assert!(cluster.bucket().requests() - before < 12);
        assert_eq!(term(&leader), first_term);
        Ok(())
    });
}

#[test]
fn a_deleted_or_rolled_back_record_is_replaced() {
    for is_deleted in [true, false] {
        on_cluster(0, 2, async |cluster| {
            let (bucket, [_, other]) = (cluster.bucket(), halves(cluster));
            let (old, old_id) = (bucket.content(), record_id(&bucket));
            other[0].kill();
            outage(cluster, &cluster.leader().unwrap()).await;
            other[0].start();
            bucket.replace(old.filter(|_| !is_deleted));
            sleep(CHECK).await;
            assert!(record_id(&bucket).is_some_and(|id| Some(id) != old_id));
            let [leading, other] = halves(cluster);
            leading[0].kill();
            outage(cluster, &other[0]).await;
            Ok(())
        });
    }
}

#[test]
fn a_leader_reports_the_record_that_it_replaces() {
    on_cluster(0, 4, async |cluster| {
        let (bucket, leader) = (cluster.bucket(), cluster.leader().unwrap());
        // A restart moves a follower's periodic check after the leader's.
        for follower in cluster.members.iter().filter(|it| !Rc::ptr_eq(it, &leader)) {
            follower.kill();
            follower.start();
            sleep(5 * ELECTION).await;
        }
        bucket.replace(None);
        sleep(CHECK).await;
        assert!(status(&leader).is_ready && record_id(&bucket).is_some());
        let (warnings, problem) = (leader.warnings(), WitnessProblem::Missing.to_string());
        assert!(warnings.iter().any(|it| it.contains(&problem)), "{warnings:?}");
        Ok(())
    });
}

#[test]
fn a_follower_that_alone_has_missed_the_record_uses_it_again() {
    on_cluster(0, 4, async |cluster| {
        let (bucket, [_, other]) = (cluster.bucket(), halves(cluster));
        let record = bucket.content();
        other[0].kill();
        bucket.replace(None);
        other[0].start();
        sleep(2 * ELECTION).await;
        assert_eq!(status(&other[0]).problem, Some(WitnessProblem::Missing));
        bucket.replace(record);
        Ok(())
    });
}

#[test]
fn a_rollback_that_only_a_follower_sees_has_the_record_replaced() {
    on_cluster(0, 4, async |cluster| {
        let (bucket, [_, other]) = (cluster.bucket(), halves(cluster));
        let (old, old_id) = (bucket.content(), record_id(&bucket));
        other[0].kill();
        other[0].start();
        sleep(2 * ELECTION).await;
        assert_ne!(bucket.content(), old, "its first check writes");
        bucket.replace(old);
        // No vote or cover was lost, so the others' checks would hide this rollback.
        other[0]
            .call(
                SETTLING,
                |it| async move { it.node().check_witness(ELECTION).await },
            )
            .await;
        sleep(2 * CHECK).await;
        assert_ne!(record_id(&bucket), old_id);
        Ok(())
    });
}

#[test]
fn a_wiped_member_is_no_permanent_loss_while_the_store_is_down() {
    on_cluster(0, 2, async |cluster| {
        let [leading, other] = halves(cluster);
        cluster.bucket().set(Condition::Silent);
        Faults::new(cluster).inject(Fault::Wiped, &other).await?;
        sleep(CHECK).await;
        let advises_wrongly = |warning: &String| warning.contains("never repaired automatically");
        assert!(cluster.leader().is_none() && !leading[0].warnings().iter().any(advises_wrongly));
        Ok(())
    });
}

#[test]
fn one_full_disk_does_not_stop_writes() {
    for half in 0..2 {
        on_cluster(0, 2, async |cluster| {
            let halves = halves(cluster);
            halves[half][0].volume.fill(Some(0));
            while !halves[half][0].replica().unwrap().common().is_disk_full() {
                let put = PutRequest {
                    key: "ballast".into(),
                    value: vec![0; 512 << 10].into(),
                    ..PutRequest::default()
                };
                halves[1 - half][0]
                    .call(ELECTION, |it| async move {
                        it.etcd().put(&Caller::default(), put).await
                    })
                    .await;
                sleep(ELECTION / 4).await;
            }
            sleep(SETTLING).await;
            cluster.write(&halves[1 - half][0]).await?;
            halves[half][0].volume.fill(None);
            Ok(())
        });
    }
}

#[test]
fn a_covered_leader_does_not_need_the_store() {
    on_cluster(0, 2, async |cluster| {
        let [leading, other] = halves(cluster);
        leading[0].kill();
        outage(cluster, &other[0]).await;
        for fails in [
            |it: &Bucket| it.set(Condition::Silent),
            |it: &Bucket| {
                it.set(Bucket::HEALTHY);
                it.replace(None)
            },
        ] {
            fails(&cluster.bucket());
            sleep(CHECK).await;
            assert!(status(&other[0]).problem.is_some());
            cluster.write(&other[0]).await?;
        }
        // Without the record, the member that returns cannot know what it has missed.
        other[0].kill();
        leading[0].start();
        assert_serves_nothing(cluster, &leading).await;
        Ok(())
    });
}

#[test]
fn an_outdated_half_refuses_to_serve_and_names_the_other() {
    for voters in [2, 4] {
        on_cluster(0, voters, async |cluster| {
            let [leading, other] = halves(cluster);
            let ids = other
                .iter()
                .map(|it| it.replica().unwrap().common().id())
                .collect();
            leading.iter().for_each(|machine| machine.kill());
            outage(cluster, &other[0]).await;
            other.iter().for_each(|machine| machine.kill());
            cluster.start(&leading).await;
            assert_serves_nothing(cluster, &leading).await;
            assert!(
                leading
                    .iter()
                    .any(|it| status(it).outdated_by.as_ref() == Some(&ids))
            );
            Ok(())
        });
    }
}

#[test]
fn a_survivor_that_was_restored_from_an_older_copy_refuses_to_serve() {
    // A follower takes over in a new term, and a leader in the term of the copy. Before finalization, only the cover
    // exposes the copy.
    for (survivor, features) in [
        (1, WITNESS_LEVEL),
        (0, WITNESS_LEVEL),
        (1, CURRENT_LEVEL),
        (0, CURRENT_LEVEL),
    ] {
        let flags = Flags {
            voters: 2,
            auto_rejoin: true,
            features,
            ..Flags::default()
        };
        with_flags(0, flags, async |cluster| {
            let halves = halves(cluster);
            let (half, lost) = (&halves[survivor], &halves[1 - survivor][0]);
            let machine = &half[0];
            outage(cluster, machine).await;
            let copy = machine.volume.copy(DATA);
            outage(cluster, machine).await;
            lost.kill();
            outage(cluster, machine).await;
            machine.kill();
            let newest = machine.replace_data(copy);
            machine.start();
            assert_serves_nothing(cluster, half).await;
            assert!(
                cluster
                    .world
                    .journal
                    .mentions("its data directory is an older copy")
            );
            machine.kill();
            machine.replace_data(newest);
            Ok(())
        });
    }
}

#[test]
fn a_covered_leader_turns_to_another_half() {
    on_cluster(0, 4, async |cluster| {
        let [leading, other] = halves(cluster);
        other.iter().for_each(|machine| machine.kill());
        outage(cluster, &leading[0]).await;
        other[0].start();
        sleep(ELECTION / 2).await;
        leading[1].kill();
        outage(cluster, &leading[0]).await;
        Ok(())
    });
}

#[test]
fn a_flapping_link_causes_fewer_and_fewer_elections() {
    on_cluster(0, 2, async |cluster| {
        let [leading, other] = halves(cluster);
        let before = term(&leading[0]);
        for _ in 0..12 {
            cluster.partition(&other);
            sleep(2 * ELECTION).await;
            cluster.partition(&[]);
            sleep(4 * ELECTION).await;
        }
        let elections = term(&leading[0]) - before;
        assert!((1..=4).contains(&elections), "{elections} elections");
        Ok(())
    });
}

#[test]
fn either_member_is_repaired_from_the_other() {
    for (seed, fault) in [Fault::Wiped, Fault::CorruptStore, Fault::CorruptLog]
        .into_iter()
        .enumerate()
    {
        for half in 0..2 {
            on_cluster(seed as u64, 2, async |cluster| {
                Faults::new(cluster).inject(fault, &halves(cluster)[half]).await?;
                cluster.scrub().await;
                Ok(())
            });
        }
    }
}

async fn add(machine: &Machine<'_>) -> Result<(), WitnessError> {
    machine
        .call(
            SETTLING,
            |it| async move { it.node().add_witness("bucket").await },
        )
        .await
        .unwrap()
}

async fn remove(machine: &Machine<'_>) -> Result<(), WitnessError> {
    machine
        .call(SETTLING, |it| async move { it.node().remove_witness().await })
        .await
        .unwrap()
}

#[test]
fn a_witness_is_removed_and_added_only_when_that_is_safe() {
    on_cluster(0, 2, async |cluster| {
        let (bucket, [leading, other]) = (cluster.bucket(), halves(cluster));
        assert_eq!(add(&other[0]).await, Err(WitnessError::Exists("bucket".into())));
        other[0].kill();
        outage(cluster, &leading[0]).await;
        assert!(matches!(remove(&leading[0]).await, Err(WitnessError::Change(_))));
        other[0].start();
        cluster.wait_until_healthy(&cluster.members, SETTLING).await?;
        assert_eq!(remove(&other[0]).await, Ok(()));
        assert_eq!(remove(&leading[0]).await, Err(WitnessError::Absent));

        // `--initial-witness` does not bring it back, and nothing asks the store any more.
        let requests = bucket.requests();
        sleep(CHECK).await;
        assert_eq!(bucket.requests(), requests);

        let own = bucket.content();
        let other_history = Stored::new(1, 1).to_string();
        for foreign in ["someone's data".into(), other_history] {
            bucket.replace(Some(foreign.clone().into()));
            assert_eq!(add(&other[0]).await, Err(WitnessProblem::Foreign.into()));
            assert_eq!(bucket.content(), Some(foreign.into()));
        }
        bucket.replace(own);
        bucket.set(Condition::Unconditional);
        assert_eq!(add(&other[0]).await, Err(WitnessProblem::Unconditional.into()));
        bucket.set(Bucket::HEALTHY);
        assert_eq!(add(&other[0]).await, Ok(()));
        Ok(())
    });
}

#[test]
fn a_witness_waits_for_finalization() {
    let flags = Flags {
        voters: 2,
        features: PREVIOUS_LEVEL,
        ..Flags::default()
    };
    with_flags(0, flags, async |cluster| {
        for machine in &cluster.members {
            machine.stop().await;
            machine.flags.borrow_mut().features = CURRENT_LEVEL;
            machine.start();
            cluster.wait_until_healthy(&cluster.members, SETTLING).await?;
        }
        assert_eq!(add(&cluster.members[0]).await, Err(WitnessError::NotFinalized));
        assert_eq!(cluster.bucket().requests(), 0);
        let finalized = cluster.members[0].call(SETTLING, |it| async move {
            it.cluster().finalize_upgrade(&Caller::default()).await.map(drop)
        });
        finalized.await.unwrap().unwrap();
        cluster.wait_until_healthy(&cluster.members, SETTLING).await?;
        assert!(status(&cluster.members[0]).is_ready);
        Ok(())
    });
}
