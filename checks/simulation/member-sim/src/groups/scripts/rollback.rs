//! A rollback that only a hosted group can notice, since the catalog has not changed.

use std::time::Duration;

use tokio::time::sleep;

use crate::groups::fleet::{AIMED, Fleet};
use crate::groups::host::DATA;
use crate::groups::{SETTLING, create_groups};
use crate::world::World;

#[test]
fn a_sleeping_group_tells_a_rollback_from_a_restart() {
    let run = World::run(0, async |world| {
        let fleet = Fleet::new(world);
        create_groups(&fleet).await?;
        for is_rollback in [false, true] {
            sleep(SETTLING / 4).await;
            let mut hosts = fleet.placement(AIMED).into_iter().map(|id| fleet.host(id));
            let host = hosts
                .find(|it| !it.groups().unwrap().get(AIMED).unwrap().status().is_leader())
                .unwrap();
            let copy = host.volume.copy(DATA);
            assert!(fleet.write(host, AIMED).await);
            sleep(Duration::from_millis(200)).await;
            let last = host.groups().unwrap().get(AIMED).unwrap().status().last_log.index;
            let proof = format!(
                "has lost acknowledged entries peer={} acknowledged={last} ",
                host.id.0
            );
            host.kill();
            if is_rollback {
                host.volume.replace(DATA, copy);
            }
            host.start();
            sleep(SETTLING / 4).await;
            assert_eq!(world.journal.mentions(&proof), is_rollback);
            for other in &fleet.hosts {
                assert_eq!(other.is_running(), !is_rollback || other.id != host.id);
            }
        }
        fleet.check().await
    });
    run.expect_success(0);
}
