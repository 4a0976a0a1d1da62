//! Copies of a data directory that the peers' records do not reveal.

use std::path::Path;
use std::time::Duration;

use quorate::recover::Recovery;
use quorate_member::recover::recover_with;
use tokio::time::sleep;

use crate::server::cluster::{AWAY, HOME, VOTERS};
use crate::server::faults::Faults;
use crate::server::machine::Machine;
use crate::server::reproducers::{make_leader, on_members};
use crate::server::serve::DATA;
use crate::server::{Fault, SETTLING};

#[test]
fn a_quick_rollback_in_an_idle_cluster_ends_the_id() {
    let run = on_members(0, VOTERS + 1, async |cluster| {
        let leader = &cluster.members[0];
        make_leader(cluster, leader).await?;
        for machine in &cluster.members[VOTERS - 1..] {
            let id = || machine.replica().unwrap().common().id();
            let (former, copy) = (id(), machine.volume.copy(DATA));
            cluster.write(leader).await?;
            // The majority does not need this member, so it may get the entry in a later batch.
            let status = || leader.replica().unwrap().node().status();
            while status().peers[&former].matched < Some(status().last_log.index) {
                sleep(Duration::from_millis(5)).await;
            }
            machine.kill();
            machine.replace_data(copy);
            machine.start();
            sleep(SETTLING / 2).await;
            assert_ne!(id(), former);
            cluster.wait_until_healthy(&cluster.members, SETTLING).await?;
        }
        // Now and then the leader has just recorded the acknowledgement, and the handshake refuses the member.
        assert!(cluster.world.journal.mentions("has lost acknowledged entries"));
        cluster.check().await
    });
    run.expect_success(0);
}

#[test]
fn a_member_without_a_log_refuses_the_leaders_clone() {
    super::on_cluster(0, async |cluster| {
        let (leader, joining) = (&cluster.members[0], &cluster.members[1]);
        make_leader(cluster, leader).await?;
        joining.kill();
        joining.replace_data(None);
        joining.start();
        while joining.replica().is_none() {
            sleep(Duration::from_millis(1)).await;
        }
        // The leader cannot connect and backs off, so that its clone comes first.
        cluster.world.network.route(HOME, &joining.address, AWAY);
        joining.disconnect();
        sleep(Duration::from_secs(3)).await;
        assert_eq!(joining.replica().unwrap().node().status().last_log.index.0, 0);
        cluster.world.network.route(HOME, &joining.address, HOME);
        Faults::new(cluster)
            .inject(Fault::Cloned, &vec![leader.clone()])
            .await?;
        cluster.wait_until_healthy(&cluster.members, SETTLING).await
    });
}

/// A recovery resets the boot count, so both copies greet with their first start.
#[test]
fn a_joining_member_refuses_the_clone_of_a_recovered_directory() {
    join_beside_a_clone(false);
}

#[test]
fn a_joining_member_records_no_clone_while_the_connected_original_does_not_answer() {
    join_beside_a_clone(true);
}

fn join_beside_a_clone(fails_probe: bool) {
    let run = on_members(0, VOTERS, async |cluster| {
        let (source, joining) = (&cluster.members[0], &cluster.members[1]);
        let former = source.replica().unwrap().node().status().cluster;
        cluster.members.iter().for_each(|machine| machine.kill());
        source
            .offline(|| recover_with(Path::new(DATA), Recovery::of(former).keep_members(true)))
            .map_err(|error| error.to_string())?;
        let mut flags = source.flags.borrow().clone();
        flags.members.insert(source.name(), "127.0.1.1:2380".into());
        let clone = Machine::new(cluster.world, "clone".into(), HOME, flags);
        clone.replace_data(source.volume.copy(DATA));
        source.start();
        sleep(Duration::from_secs(3)).await;
        joining.replace_data(None);
        joining.start();
        while joining.replica().is_none() {
            sleep(Duration::from_millis(1)).await;
        }
        // The source cannot connect and backs off, so that its clone comes first.
        cluster.world.network.route(HOME, &joining.address, AWAY);
        joining.disconnect();
        sleep(Duration::from_secs(3)).await;
        assert_eq!(joining.replica().unwrap().node().status().last_log.index.0, 0);
        cluster.world.network.route(HOME, &joining.address, HOME);
        clone.start();
        if fails_probe {
            cluster.world.network.route(HOME, &source.address, AWAY);
            sleep(Duration::from_secs(5)).await;
            assert!(cluster.world.journal.mentions("cannot verify or record"));
            cluster.world.network.route(HOME, &source.address, HOME);
        }
        sleep(SETTLING).await;
        assert!(
            joining.replica().unwrap().node().status().applied.0 > 0,
            "it is stuck"
        );
        Ok(())
    });
    run.expect_success(0);
}
