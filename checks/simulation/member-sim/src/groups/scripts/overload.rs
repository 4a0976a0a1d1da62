//! A move under more load than the new host's link can carry.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use quorate::NodeId;
use tokio::time::sleep;

use super::super::SETTLING;
use super::super::fleet::{AIMED, Fleet};
use super::super::host::address;
use crate::marker;
use crate::world::World;

const COMMAND: usize = 64 << 10;
const WRITERS: usize = 16;

#[test]
fn a_busy_group_moves() {
    let run = World::run(0, async |world| {
        let (fleet, [a, b, c]) = (Fleet::new(world), [1, 2, 3].map(NodeId));
        let bytes_per_second = world.network.slow_down(&address(c), Duration::from_millis(100));
        for host in &fleet.hosts {
            host.log_budget.set(Some(64 << 20));
            host.start();
        }
        sleep(Duration::from_secs(5)).await;
        let host = fleet.host(a);
        let created = host.call(
            SETTLING,
            |groups| async move { groups.create(AIMED, [a, b]).await },
        );
        created.await.unwrap().unwrap();
        assert!(fleet.becomes_healthy(AIMED, SETTLING).await);

        let command = Bytes::from([&marker::value(0)[..], &[1; COMMAND]].concat());
        let written = Arc::new(AtomicUsize::new(0));
        for (command, written) in vec![(command, written.clone()); WRITERS] {
            drop(host.call(SETTLING * 10, |groups| async move {
                while let Some(replica) = groups.get(AIMED) {
                    let result = replica.propose(command.clone()).await;
                    written.fetch_add(usize::from(result.is_ok()), Relaxed);
                    sleep(Duration::from_millis(100)).await;
                }
            }));
        }
        sleep(Duration::from_secs(1)).await;
        let before = written.load(Relaxed);
        assert!(
            before * COMMAND > 2 * bytes_per_second,
            "{before} commands are too few to need pacing"
        );

        let moved = host.call(
            SETTLING,
            |groups| async move { groups.relocate(AIMED, b, c).await },
        );
        moved.await.expect("the move ends").unwrap();
        let after = written.load(Relaxed);
        assert!(after > before + WRITERS, "the move has stopped the writers");
        let read = fleet.host(c).call(SETTLING, |groups| async move {
            groups.get(AIMED).unwrap().read(|list| list.0.len()).await
        });
        assert!(read.await.unwrap().unwrap() >= after);
        Ok(())
    });
    run.expect_success(0);
}
