//! A snapshot replaces the undisputed state of the first host.

use std::path::Path;

use quorate::{NodeId, ReplicaSet};
use tokio::time::sleep;

use super::create_group;
use super::disputes::{PAUSE, leave_behind, write};
use crate::groups::SETTLING;
use crate::groups::fleet::{AIMED, Fleet};
use crate::groups::host::{DATA, Host};
use crate::world::{Countdown, Tree, World, lock};

const WITH_SPARE: [&str; 2] = ["checkpoint", "checkpoint.spare"];

/// The names of the replica's files, without their prefix.
fn files(host: &Host<'_>) -> Vec<String> {
    let own = |name: String| Some(name.strip_prefix("group-")?.split_once('-')?.1.to_owned());
    host.volume.list(DATA).into_iter().filter_map(own).collect()
}

fn content(host: &Host<'_>, name: &str) -> Vec<u8> {
    match host
        .volume
        .copy(Path::new(DATA).join(format!("group-1.1-{name}")))
    {
        Some(Tree::File(file)) => file.get(0, file.len()),
        _ => panic!("no {name} among {:?}", files(host)),
    }
}

/// The first host has a spare, and the second is down.
fn with_spare(script: impl AsyncFnOnce(&Fleet<'_>, &Host<'_>)) {
    let run = World::run(0, async |world| {
        let fleet = Fleet::new(world);
        for host in &fleet.hosts {
            *lock(&host.surplus) = Some(Vec::new());
        }
        create_group(&fleet, 5).await;
        fleet.hosts[1].kill();
        leave_behind(&fleet).await;
        sleep(PAUSE * 2).await;
        assert_eq!(files(&fleet.hosts[0]), WITH_SPARE);
        script(&fleet, &fleet.hosts[0]).await;
        fleet.check().await
    });
    run.expect_success(0);
}

async fn place(fleet: &Fleet<'_>, hosts: &[u64]) {
    let to = ReplicaSet::new(hosts.iter().copied().map(NodeId));
    fleet.relocate(&fleet.hosts[2], AIMED, to).await.unwrap().unwrap();
    sleep(PAUSE).await;
}

#[test]
fn a_later_spare_replaces_the_first_despite_a_power_failure_at_any_step() {
    for operations in 0.. {
        let mut is_complete = false;
        with_spare(async |fleet, host| {
            let saved = host.call(SETTLING, async |groups| {
                groups.get(AIMED)?.checkpoint().await.ok()
            });
            saved.await.unwrap().unwrap();
            let state = content(host, "checkpoint");
            leave_behind(fleet).await;
            host.volume.arm(Countdown {
                operations,
                only_names: true,
            });
            sleep(PAUSE * 2).await;
            is_complete = fleet.state(host, AIMED, false).await.is_some();
            host.lose_power();
            host.start();
            sleep(PAUSE * 2).await;
            assert!(fleet.state(host, AIMED, true).await.is_some());
            assert_eq!(content(host, "checkpoint.spare"), state, "operation {operations}");
        });
        if is_complete {
            assert!(operations > 4, "only {operations} operations");
            break;
        }
    }
}

#[test]
fn a_spare_is_removed_with_its_replica_and_a_new_replica_has_none() {
    with_spare(async |fleet, host| {
        place(fleet, &[3, 4, 5]).await;
        assert!(files(host).is_empty());
        place(fleet, &[1, 3, 4, 5]).await;
        assert_eq!(files(host), ["checkpoint"]);
    });
}

#[test]
fn a_dispute_keeps_the_spare() {
    with_spare(async |fleet, host| {
        let spare = content(host, "checkpoint.spare");
        *lock(&host.surplus) = Some(vec![u32::MAX]);
        write(fleet, 1).await;
        sleep(PAUSE * 2).await;
        assert_eq!(content(host, "checkpoint.outvoted-1"), spare);
        assert!(content(host, "checkpoint.outvoted-2").ends_with(&[0xff; 4]));
    });
}
