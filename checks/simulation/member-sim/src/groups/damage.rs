//! Scripts in which so many replicas are damaged or lost that no intact majority remains.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate::{Damage, DamageKind, GroupError, GroupRemedy, NodeId, ReplicaSet};
use tokio::time::sleep;

use super::SETTLING;
use super::fleet::{AIMED, Fleet};
use super::host::{DATA, Host};
use super::operator::Remedy;
use crate::world::{Tree, World};

/// Runs a script against a group on the first three hosts. The operator must then need exactly this remedy.
fn run(expected: Option<Remedy>, script: impl AsyncFnOnce(&Fleet<'_>)) {
    let run = World::run(0, async |world| {
        let fleet = Fleet::new(world);
        fleet.hosts.iter().for_each(Host::start);
        sleep(Duration::from_secs(3)).await;
        let created = fleet.hosts[0].call(SETTLING, |groups| async move {
            groups.create(AIMED, [1, 2, 3].map(NodeId)).await
        });
        created.await.unwrap().unwrap();
        assert!(fleet.becomes_healthy(AIMED, SETTLING).await);
        let backup = fleet.back_up(AIMED).await?;
        write(&fleet, 10).await;
        script(&fleet).await;
        let required = fleet.required.borrow().clone();
        let used = fleet.repair(AIMED, &backup).await?;
        if used != expected {
            return Err(format!("the group needed {used:?}"));
        }
        if used != Some(Remedy::Restore) {
            fleet.required.replace(required);
        }
        fleet.check().await
    });
    run.expect_success(0);
}

async fn write(fleet: &Fleet<'_>, count: usize) {
    for _ in 0..count {
        while !fleet.write(&fleet.hosts[0], AIMED).await {
            sleep(Duration::from_millis(100)).await;
        }
    }
    sleep(Duration::from_millis(500)).await;
}

fn file(host: &Host<'_>, name: &str) -> PathBuf {
    Path::new(DATA).join(format!("group-1.{}-{name}", host.id.0))
}

/// Compacts the logs of these hosts, kills them, and flips a bit in the version of their checkpoints.
async fn corrupt(hosts: &[Host<'_>]) {
    for host in hosts {
        let saved = host.call(SETTLING, |groups| async move {
            groups.get(AIMED)?.checkpoint().await.ok()
        });
        saved.await.unwrap().unwrap();
    }
    sleep(Duration::from_secs(1)).await;
    for host in hosts {
        host.kill();
        let path = file(host, "checkpoint");
        let Some(Tree::File(mut contents)) = host.volume.copy(&path) else {
            panic!("there is no checkpoint");
        };
        contents.write(7, &[3]);
        host.volume.replace(path, Some(Tree::File(contents)));
    }
}

async fn start(hosts: &[Host<'_>]) {
    hosts.iter().for_each(Host::start);
    sleep(Duration::from_secs(3)).await;
}

fn lose(host: &Host<'_>) {
    host.kill();
    host.volume.replace(DATA, None);
    host.is_lost.set(true);
}

async fn report(hosts: &[Host<'_>], kind: DamageKind) {
    for host in hosts {
        let damage = Damage::new(kind, "injected");
        host.call(SETTLING, |groups| async move {
            groups.get(AIMED).unwrap().report_damage(damage)
        })
        .await;
    }
    sleep(Duration::from_secs(1)).await;
}

async fn assert_stuck(fleet: &Fleet<'_>, hosts: [u64; 2]) {
    let moved = fleet
        .relocate(&fleet.hosts[4], AIMED, ReplicaSet::new(hosts.map(NodeId)))
        .await;
    assert!(matches!(moved, Some(Err(GroupError::Stuck { .. }))), "{moved:?}");
}

#[test]
fn corrupt_replicas_are_rebuilt_from_the_only_intact_one() {
    run(None, async |fleet| {
        corrupt(&fleet.hosts[..2]).await;
        start(&fleet.hosts[..2]).await;
    });
}

#[test]
fn a_replica_that_cannot_be_rebuilt_is_replaced() {
    run(Some(Remedy::Move), async |fleet| {
        corrupt(&fleet.hosts[..1]).await;
        lose(&fleet.hosts[2]);
        start(&fleet.hosts[..1]).await;
        assert_stuck(fleet, [1, 2]).await;
    });
}

#[test]
fn a_damaged_leader_hands_over_to_a_voter_that_is_leaving() {
    run(None, async |fleet| {
        // With the longer log, the first host wins the election.
        fleet.hosts[1].kill();
        write(fleet, 1).await;
        corrupt(&fleet.hosts[..1]).await;
        lose(&fleet.hosts[2]);
        start(&fleet.hosts[1..2]).await;
        let moved = fleet.relocate(&fleet.hosts[4], AIMED, ReplicaSet::new([NodeId(4)]));
        let returns = async {
            sleep(Duration::from_secs(1)).await;
            fleet.hosts[0].start();
        };
        tokio::join!(biased; moved, returns).0.unwrap().unwrap();
    });
}

#[test]
fn an_intact_replica_that_cannot_catch_up_is_recovered() {
    run(Some(Remedy::Recover), async |fleet| {
        fleet.hosts[2].kill();
        let kept = fleet.required.borrow().clone();
        write(fleet, 10).await;
        // A leader keeps entries for a follower that it has heard from.
        fleet.hosts[..2].iter().for_each(Host::kill);
        start(&fleet.hosts[..2]).await;
        write(fleet, 1).await;
        corrupt(&fleet.hosts[..2]).await;
        start(&fleet.hosts[..3]).await;
        fleet.required.replace(kept);
    });
}

#[test]
fn a_damaged_leader_sends_its_log_to_a_follower_that_it_has_lost_before_any_response() {
    run(None, async |fleet| {
        corrupt(&fleet.hosts[..2]).await;
        // Its host stays connected during the election.
        let intact = &fleet.hosts[2];
        let stopped = intact.call(SETTLING, async |groups| {
            groups.get(AIMED).unwrap().shutdown().await
        });
        stopped.await.unwrap();
        start(&fleet.hosts[..2]).await;
        let leads = |host: &Host<'_>| host.groups().unwrap().get(AIMED).unwrap().status().is_leader();
        while !fleet.hosts[..2].iter().any(leads) {
            sleep(Duration::from_millis(100)).await;
        }
        intact.kill();
        sleep(Duration::from_secs(1)).await;
        start(&fleet.hosts[2..3]).await;
    });
}

#[test]
fn corrupt_replicas_with_the_whole_log_lose_nothing() {
    run(Some(Remedy::Recover), async |fleet| {
        report(&fleet.hosts[..3], DamageKind::Corrupt).await;
    });
}

#[test]
fn without_a_usable_replica_a_move_fails_and_the_group_is_restored() {
    run(Some(Remedy::Restore), async |fleet| {
        corrupt(&fleet.hosts[..3]).await;
        start(&fleet.hosts[..3]).await;
        assert_stuck(fleet, [4, 5]).await;
    });
}

#[test]
fn diverged_states_call_for_a_choice_and_not_for_a_backup() {
    run(Some(Remedy::Move), async |fleet| {
        report(&fleet.hosts[..3], DamageKind::Diverged).await;
        let (_, remedy) = fleet.advice(AIMED).await.unwrap();
        assert_eq!(
            remedy,
            Some(GroupRemedy::ChooseState([1, 2, 3].map(NodeId).into()))
        );
        let chosen = &fleet.hosts[0];
        chosen.stop().await;
        chosen.volume.replace(file(chosen, "repairs"), None).unwrap();
        start(&fleet.hosts[..1]).await;
    });
}
