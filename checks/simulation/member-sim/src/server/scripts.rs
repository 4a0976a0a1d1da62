//! Runs with exact schedules, for states that the pairs of faults reach too rarely for a short campaign.

mod advice;
mod chosen_store;
mod clones;
mod full_disk;
mod layouts;
mod rollback;
mod spares;
mod successions;
mod wiped_voters;

use std::path::Path;
use std::time::Duration;

use quorate::recover::Recovery;
use quorate::rejoin::REPLACED;
use quorate_member::recover::recover_with;
use tokio::time::sleep;

use super::checks::stores_wrong_value;
use super::cluster::{Cluster, HOME, VOTERS, machines};
use super::faults::{Faults, falsify_store};
use super::machine::Machine;
use super::reproducers::{make_leader, on_members};
use super::serve::{DATA, Flags};
use super::{Fault, SETTLING};
use crate::Excuse;
use crate::world::World;

/// Runs a script on a healthy cluster whose logs have dropped their first entries.
fn on_cluster(seed: u64, script: impl AsyncFnOnce(&Cluster<'_>) -> Result<(), String>) {
    let run = on_members(seed, VOTERS, async |cluster| {
        for machine in &cluster.members {
            machine.stop().await;
            machine.start();
            cluster.wait_until_healthy(&cluster.members, SETTLING).await?;
        }
        script(cluster).await
    });
    run.expect_success(seed);
}

fn restart_without_identity(machine: &Machine<'_>) {
    machine.kill();
    machine.volume.corrupt(Path::new(DATA).join("identity"), 8);
    machine.start();
}

#[test]
fn a_member_that_copies_a_diverged_store_keeps_its_own() {
    on_cluster(0, async |cluster| {
        let (diverged, copy) = (&cluster.members[0], &cluster.members[1]);
        Faults::new(cluster)
            .inject(Fault::Diverged, &vec![diverged.clone()])
            .await?;
        cluster.wait_until_healthy(&cluster.members, SETTLING).await?;
        make_leader(cluster, diverged).await?;

        restart_without_identity(copy);
        sleep(SETTLING).await;
        assert!(stores_wrong_value(copy).await, "it has copied the leader");
        let former = copy.volume.list(&format!("{DATA}/{REPLACED}"));
        assert!(former.contains(&"store".into()), "the former store is gone");
        Ok(())
    });
}

#[test]
fn a_second_rejoin_before_catching_up_keeps_the_former_data() {
    rejoin_twice(false, false);
}

#[test]
fn a_second_rejoin_keeps_the_former_data_if_the_new_log_has_only_a_term() {
    rejoin_twice(true, false);
}

#[test]
fn a_second_rejoin_keeps_the_former_data_if_the_new_log_is_unreadable() {
    rejoin_twice(true, true);
}

fn rejoin_twice(hears_leader: bool, loses_log: bool) {
    on_cluster(0, async |cluster| {
        let leader = cluster.leader().unwrap();
        let machine = cluster
            .members
            .iter()
            .find(|machine| machine.label != leader.label)
            .unwrap();
        restart_without_identity(machine);
        while !machine.volume.list(DATA).contains(&REPLACED.into()) {
            cluster.world.journal.logged.notified().await;
        }
        let has_term = || machine.replica().is_some_and(|it| it.node().status().term.0 > 0);
        while hears_leader && !has_term() {
            sleep(Duration::from_micros(100)).await;
        }
        // It gets a new identity, and no entry.
        machine.isolate();
        sleep(Duration::from_secs(2)).await;
        assert!(
            machine
                .replica()
                .is_some_and(|replica| replica.node().status().last_log.index.0 == 0)
        );

        if loses_log {
            let segment = Path::new(DATA).join("wal-0000000000000001");
            machine.volume.corrupt(segment, 64);
        }
        restart_without_identity(machine);
        cluster.wait_until_healthy(&cluster.members, SETTLING).await?;
        let is_kept = machine.volume.list(DATA).contains(&"quorate-kept-1".into());
        assert_eq!(is_kept, loses_log, "an unused log leaves nothing to the operator");
        cluster.check_end(true).await
    });
}

#[test]
fn an_outvoted_store_is_kept_with_its_latest_writes() {
    let mut run = World::run(0, async |world| {
        let cluster = Cluster::new(world, machines(world, HOME, VOTERS, &Flags::default()));
        cluster.members.iter().for_each(|machine| machine.start());
        cluster.wait_until_healthy(&cluster.members, SETTLING).await?;
        cluster.is_lossless.set(false);
        let (right, wrong) = cluster.members.split_first().unwrap();
        for machine in wrong {
            machine.stop().await;
            machine.offline(|| falsify_store(&machine.volume, None)).unwrap();
            machine.start();
        }
        cluster.wait_until_healthy(&cluster.members, SETTLING).await?;
        let store = right.volume.copy(Path::new(DATA).join("store")).unwrap();
        assert!(
            store.markers(&|_| true).is_empty(),
            "its keys are still only in memory"
        );
        // The check itself requires the comparison that is missing.
        cluster.is_comparison_due.set(true);
        cluster.check().await?;
        cluster.wait_until_healthy(&cluster.members, SETTLING).await?;
        assert!(right.volume.list(DATA).contains(&"store.outvoted-1".into()));
        cluster.check_end(true).await
    });
    assert!(run.excuses.remove(&Excuse::NotYetCompared).is_some());
    assert!(run.excuses.remove(&Excuse::NotOutvoted).is_some());
    run.expect_success(0);
}

#[test]
fn members_find_a_cluster_that_was_recovered_from_a_later_member() {
    let run = World::run(0, async |world| {
        let flags = Flags {
            auto_rejoin: true,
            ..Flags::default()
        };
        let cluster = Cluster::new(world, machines(world, HOME, VOTERS + 1, &flags));
        cluster.bootstrap(&cluster.members).await?;
        cluster.members.iter().for_each(|machine| machine.kill());
        let (source, former) = (&cluster.members[VOTERS], cluster.voters());
        source.offline(|| {
            let old = quorate::owner(Path::new(DATA)).unwrap().unwrap().cluster;
            recover_with(Path::new(DATA), Recovery::of(old).keep_members(true)).unwrap();
        });
        cluster.is_lossless.set(false);
        source.start();
        // By now it dials the others only rarely.
        sleep(SETTLING).await;
        former.iter().for_each(|machine| machine.start());
        cluster.wait_until_healthy(&cluster.members, SETTLING).await?;
        let has_resumed = world
            .journal
            .mentions("stopping: this member's cluster was replaced");
        assert!(!has_resumed, "a member has started in the former cluster");
        cluster.check_end(true).await
    });
    run.expect_success(0);
}

#[test]
fn a_failed_injection_needs_an_earlier_fault_on_that_member() {
    let mut run = World::run(0, async |world| {
        let cluster = Cluster::new(world, machines(world, HOME, VOTERS, &Flags::default()));
        let (faults, only) = (Faults::new(&cluster), |at: usize| {
            vec![cluster.members[at].clone()]
        });
        for fault in [
            Fault::Diverged,
            Fault::CorruptStore,
            Fault::CorruptLog,
            Fault::Recovery,
        ] {
            assert!(faults.inject(fault, &only(0)).await.is_err(), "{fault:?}");
        }
        faults.inject(Fault::Wiped, &only(0)).await?;
        assert!(faults.inject(Fault::Diverged, &only(1)).await.is_err());
        faults.inject(Fault::Diverged, &only(0)).await
    });
    assert!(run.excuses.remove(&Excuse::Preempted).is_some());
    run.expect_success(0);
}

#[test]
fn the_clone_of_the_only_voter_is_excused_with_a_proof() {
    let mut run = World::run(0, async |world| {
        let flags = Flags {
            voters: 1,
            ..Flags::default()
        };
        let cluster = Cluster::new(world, machines(world, HOME, 1, &flags));
        cluster.bootstrap(&cluster.members).await?;
        Faults::new(&cluster)
            .inject(Fault::Cloned, &cluster.members)
            .await?;
        sleep(SETTLING / 4).await;
        cluster.write(&cluster.members[0]).await?;
        cluster.check().await?;
        cluster.ledger.fork.take();
        assert!(cluster.check().await.is_err(), "the clone's read is stale");
        Ok(())
    });
    assert!(run.excuses.remove(&Excuse::UnrefusableClone).is_some());
    run.expect_success(0);
}

#[test]
fn a_difference_raises_the_alarm_even_if_the_quorum_is_lost_during_the_comparison() {
    on_cluster(0, async |cluster| {
        let [diverged, intact, absent] = &cluster.members[..] else {
            unreachable!("there are three voters");
        };
        Faults::new(cluster)
            .inject(Fault::Diverged, &vec![diverged.clone()])
            .await?;
        cluster.wait_until_healthy(&cluster.members, SETTLING).await?;
        make_leader(cluster, diverged).await?;
        absent.kill();
        // The comparison is repeated for a while, since the third voter could decide it.
        tokio::join!(cluster.compare(), async {
            let is_disputed =
                |it: std::sync::Arc<quorate_member::Replica>| it.node().repair_status().history.is_disputed;
            while !diverged.replica().is_some_and(is_disputed) {
                sleep(Duration::from_millis(10)).await;
            }
            intact.kill();
            sleep(SETTLING).await;
        });
        intact.start();
        sleep(SETTLING / 2).await;
        assert!(cluster.write(diverged).await.is_err(), "writes continue");
        assert!(cluster.leader().is_some());
        Ok(())
    });
}
