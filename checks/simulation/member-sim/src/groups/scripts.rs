//! Runs with exact schedules, for states that the pairs of events reach too rarely for a short campaign.

mod abandoned;
mod disputes;
mod full_disk;
mod overload;
mod rollback;
mod spares;

use std::time::Duration;

use quorate::{NodeId, ReplicaSet};
use tokio::time::{Instant, sleep};

use super::events::Past;
use super::fleet::{AIMED, Fleet};
use super::host::Host;
use super::{Event, SETTLING, Target, create_groups};
use crate::Excuse;
use crate::world::{Countdown, World};

/// Starts all hosts, and creates one group on the first `size` of them.
async fn create_group(fleet: &Fleet<'_>, size: u64) {
    fleet.hosts.iter().for_each(Host::start);
    sleep(Duration::from_secs(3)).await;
    let hosts = Vec::from_iter((1..=size).map(NodeId));
    let created = fleet.hosts[0].call(SETTLING, async |groups| groups.create(AIMED, hosts).await);
    created.await.unwrap().unwrap();
    assert!(fleet.becomes_healthy(AIMED, SETTLING).await);
}

#[test]
fn a_recovery_prefers_a_newer_term_to_a_longer_log() {
    let run = World::run(0, async |world| {
        let fleet = Fleet::new(world);
        create_groups(&fleet).await?;
        let four = ReplicaSet::new([1, 2, 3, 4].map(NodeId));
        let moved = fleet.hosts[4].call(SETTLING, |groups| async move {
            groups.set_replicas(AIMED, four).await
        });
        moved.await.unwrap().unwrap();
        assert!(fleet.becomes_healthy(AIMED, SETTLING).await);
        let replica = |id: &NodeId| fleet.host(*id).groups().unwrap().get(AIMED).unwrap().status();
        let mut hosts = fleet.placement(AIMED);
        hosts.sort_by_key(|id| !replica(id).is_leader());
        let (stale, newer) = (fleet.host(hosts[0]), fleet.host(hosts[1]));

        fleet.isolate(&[stale]).await;
        while !fleet.write(newer, AIMED).await {
            sleep(Duration::from_millis(100)).await;
        }
        let writes = fleet.required.borrow().clone();
        // A restart ends any leadership, so that nothing overwrites the stale log.
        hosts[1..].iter().for_each(|id| fleet.host(*id).kill());
        newer.start();
        stale.start();
        sleep(SETTLING / 2).await;
        let (longer, shorter) = (replica(&stale.id).last_log, replica(&newer.id).last_log);
        assert!(
            longer.index > shorter.index && longer.term < shorter.term,
            "{longer} and {shorter}"
        );

        let to = fleet.choose_hosts(newer);
        fleet.recover(newer, AIMED, to).await.unwrap().unwrap();
        fleet.required.replace(writes);
        assert!(fleet.becomes_healthy(AIMED, SETTLING).await);
        fleet.check().await
    });
    run.expect_success(0);
}

#[test]
fn a_restored_group_survives_a_power_failure() {
    let run = World::run(0, async |world| {
        let fleet = Fleet::new(world);
        let (backup, host) = (create_groups(&fleet).await?.remove(0), &fleet.hosts[0]);
        let mut completed = 0;
        // Each failure loses a random part of the unsynced names, so each point is tried several times.
        for operations in (0..10).cycle().take(20) {
            host.call(SETTLING, |groups| async move { groups.remove(AIMED).await })
                .await
                .unwrap()
                .unwrap();
            sleep(Duration::from_secs(1)).await;
            host.volume.arm(Countdown {
                operations,
                only_names: true,
            });
            fleet
                .restore(host, AIMED, ReplicaSet::new([host.id]), &backup)
                .await;
            host.lose_power();
            host.start();
            sleep(Duration::from_secs(4)).await;
            // An interrupted restore may leave the group without a log, but never with a log that lacks its state.
            let groups = host.groups().unwrap();
            assert!(
                groups.failure(AIMED).is_none(),
                "the restored state is gone: {:?}",
                groups.failure(AIMED)
            );
            if groups
                .get(AIMED)
                .is_some_and(|replica| replica.status().last_log.index.0 > 0)
            {
                assert!(
                    fleet.becomes_healthy(AIMED, SETTLING).await,
                    "the restored state is gone"
                );
                fleet.check().await?;
                completed += 1;
            } else {
                fleet.repair(AIMED, &backup).await?;
            }
        }
        assert!(
            (1..20).contains(&completed),
            "the power fails before and after the restore takes effect"
        );
        Ok(())
    });
    run.expect_success(0);
}

#[test]
fn a_failed_operation_needs_a_fault_that_explains_it() {
    let mut run = World::run(0, async |world| {
        let fleet = Fleet::new(world);
        let past = Past {
            backup: create_groups(&fleet).await?.remove(0),
            copies: Vec::new(),
        };
        fleet.strike((Event::Down, Target::Follower), &past).await?;
        let through = fleet.available()[0];
        let removed = through.call(SETTLING, async |groups| groups.remove(AIMED).await);
        removed.await.unwrap().unwrap();
        assert!(fleet.strike((Event::Move, Target::All), &past).await.is_err());
        fleet.strike((Event::Down, Target::All), &past).await?;
        fleet.strike((Event::Move, Target::All), &past).await
    });
    assert!(run.excuses.remove(&Excuse::Preempted).is_some());
    run.expect_success(0);
}

#[test]
fn a_request_that_a_starting_host_has_held_gets_its_whole_timeout() {
    let run = World::run(0, async |world| {
        let fleet = Fleet::new(world);
        create_group(&fleet, 3).await;
        fleet.hosts.iter().for_each(Host::kill);
        let host = &fleet.hosts[0];
        host.start();
        while host.groups().is_none() {
            sleep(Duration::from_millis(1)).await;
        }
        let read = async || {
            let began = Instant::now();
            let read = host.call(SETTLING, async |groups| {
                groups.get(AIMED).unwrap().read(|_| ()).await
            });
            read.await.unwrap().unwrap_err();
            began.elapsed()
        };
        let write = async {
            let began = Instant::now();
            let write = host.call(SETTLING, async |groups| {
                groups.get(AIMED).unwrap().propose(Default::default()).await
            });
            write.await.unwrap().unwrap_err();
            began.elapsed()
        };
        let (held, later) = (tokio::join!(read(), write), read().await);
        // The host finds after one election timeout that the catalog is down.
        for held in <[Duration; 2]>::from(held) {
            let error = held.abs_diff(later + Duration::from_secs(1));
            assert!(error < Duration::from_millis(200), "{held:?} and {later:?}");
        }
        Ok(())
    });
    run.expect_success(0);
}

#[test]
fn a_proposal_that_a_starting_host_has_held_has_time_left_without_a_catalog() {
    let run = World::run(0, async |world| {
        let fleet = Fleet::new(world);
        create_group(&fleet, 1).await;
        fleet.hosts.iter().for_each(Host::kill);
        let host = &fleet.hosts[0];
        // The host needs longer than this to find that the catalog is down.
        let timeout = Duration::from_millis(800);
        host.timeout.set(Some(timeout));
        host.start();
        while host.groups().is_none() {
            sleep(Duration::from_millis(1)).await;
        }
        let began = Instant::now();
        assert!(fleet.write(host, AIMED).await);
        assert!(began.elapsed() < timeout * 3 / 4);
        Ok(())
    });
    run.expect_success(0);
}
