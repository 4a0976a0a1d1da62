//! Hosts that start with an outdated catalog, and with replicas that may have been abandoned meanwhile.

use std::time::Duration;

use quorate::ReplicaSet;
use tokio::time::sleep;

use super::create_group;
use crate::groups::SETTLING;
use crate::groups::fleet::{AIMED, Fleet};
use crate::groups::host::Host;
use crate::marker;
use crate::world::World;

/// Starts a host, and at once sends it a write and a read. Returns which of them it serves.
async fn first_requests(host: &Host<'_>) -> [bool; 2] {
    host.start();
    while host.groups().is_none() {
        sleep(Duration::from_millis(1)).await;
    }
    let served = host.call(SETTLING, async |groups| {
        let replica = groups.get(AIMED).expect("the catalog has no leader yet");
        let (write, read) = tokio::join!(biased; replica.propose(marker::value(1000)), replica.read(|_| ()));
        [write.is_ok(), read.is_ok()]
    });
    served.await.unwrap()
}

#[test]
fn an_abandoned_majority_serves_nothing_while_the_catalog_elects_a_leader() {
    // A restore abandons an only voter, and a recovery abandons two of three.
    for (size, lost) in [(1, 1), (3, 2)] {
        let run = World::run(0, async |world| {
            let fleet = Fleet::new(world);
            create_group(&fleet, size).await;
            let backup = fleet.back_up(AIMED).await?;
            let ((lost, others), through) = (fleet.hosts.split_at(lost), &fleet.hosts[3]);
            lost.iter().for_each(Host::kill);
            sleep(SETTLING / 4).await;
            let to = ReplicaSet::new([through.id]);
            let outcome = match size {
                1 => fleet.restore(through, AIMED, to, &backup).await,
                _ => fleet.recover(through, AIMED, to).await,
            };
            outcome.unwrap().unwrap();

            others.iter().for_each(Host::kill);
            lost.iter().for_each(Host::start);
            let others_return = async {
                sleep(Duration::from_millis(600)).await;
                others.iter().for_each(Host::start);
            };
            let (served, ()) = tokio::join!(biased; first_requests(&lost[0]), others_return);
            assert_eq!(served, [false; 2], "{size} replicas");
            assert!(fleet.becomes_healthy(AIMED, SETTLING).await);
            fleet.check().await
        });
        run.expect_success(0);
    }
}

#[test]
fn a_host_that_starts_without_the_catalog_serves_its_first_requests() {
    let run = World::run(0, async |world| {
        let fleet = Fleet::new(world);
        create_group(&fleet, 1).await;
        fleet.hosts.iter().for_each(Host::kill);
        assert_eq!(first_requests(&fleet.hosts[0]).await, [true; 2]);
        fleet.check().await
    });
    run.expect_success(0);
}
