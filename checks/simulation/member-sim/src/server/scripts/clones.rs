//! Clones that only some members can recognize, and clones that have taken their originals' places.

use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;

use crate::Excuse;
use crate::server::cluster::{Cluster, HOME, VOTERS};
use crate::server::faults::Faults;
use crate::server::machine::Machine;
use crate::server::reproducers::{make_leader, on_members};
use crate::server::serve::DATA;
use crate::server::{Fault, Remedy, SETTLING, heal};

/// Starts a clone whose flags have its own address.
fn start_clone<'a>(cluster: &Cluster<'a>, original: &Machine<'a>) -> Rc<Machine<'a>> {
    let mut flags = original.flags.borrow().clone();
    let address = format!("127.0.1.{}:2380", cluster.clones.borrow().len() + 1);
    flags.members.insert(original.name(), address);
    let clone = Rc::new(Machine::new(
        cluster.world,
        format!("clone-{}", flags.name),
        HOME,
        flags,
    ));
    clone.replace_data(original.volume.copy(DATA));
    clone.start();
    cluster.clones.borrow_mut().push(clone.clone());
    clone
}

#[test]
fn a_rejected_clone_leaves_no_record_at_a_member_that_cannot_reach_the_original() {
    let run = on_members(0, VOTERS, async |cluster| {
        let [leader, original, other] = [0, 1, 2].map(|at| &cluster.members[at]);
        make_leader(cluster, leader).await?;
        original.flags.borrow_mut().auto_rejoin = false;
        let id = original.replica().unwrap().common().id();
        cluster.cut_link(original, other);
        // A clone may end before it has greeted the other member.
        for _ in 0..3 {
            let clone = start_clone(cluster, original);
            sleep(Duration::from_secs(2)).await;
            assert!(clone.replica().is_none());
        }
        cluster.partition(&[]);
        sleep(SETTLING / 2).await;
        assert_eq!(original.replica().map(|it| it.common().id()), Some(id));
        Ok(())
    });
    run.expect_success(0);
}

#[test]
fn a_source_recovers_at_another_address_only_if_its_original_is_gone() {
    for has_moved in [false, true] {
        let run = on_members(0, VOTERS, async |cluster| {
            let (source, others) = cluster.members.split_first().unwrap();
            make_leader(cluster, source).await?;
            cluster.write(source).await?;
            let former = source.replica().unwrap().node().status().cluster;
            for machine in &cluster.members {
                machine.kill();
                machine.flags.borrow_mut().recover_from = Some((source.name(), former));
            }
            let clone = start_clone(cluster, source);
            // Only the clone reaches the others, and so it comes first.
            let (apart, bridges) = ([source.address.clone()], [clone.address.clone()]);
            cluster
                .world
                .network
                .partition_except(apart.into(), bridges.into());
            if !has_moved {
                source.start();
            }
            sleep(Duration::from_secs(1)).await;
            others.iter().for_each(|machine| machine.start());
            sleep(SETTLING / 4).await;
            assert_eq!(clone.is_running(), has_moved);
            cluster.partition(&[]);
            let mut members = others.to_vec();
            members.push(if has_moved { clone } else { source.clone() });
            cluster.wait_until_healthy(&members, SETTLING).await
        });
        run.expect_success(0);
    }
}

#[test]
fn the_advice_stands_while_a_member_examines_its_data_again() {
    let run = on_members(0, VOTERS, async |cluster| {
        let machine = &cluster.members[0];
        cluster.members.iter().for_each(|machine| machine.kill());
        for name in machine.volume.list(DATA) {
            if quorate_dir::names::is_segment(&name) {
                machine.volume.replace(format!("{DATA}/{name}"), None);
            }
        }
        machine.start();
        sleep(SETTLING).await;
        for _ in 0..60 {
            assert!(machine.is_running() && machine.advice().is_some());
            sleep(Duration::from_secs(1)).await;
        }
        Ok(())
    });
    run.expect_success(0);
}

#[test]
fn two_members_return_from_a_twin_cluster_after_clones_have_replaced_them() {
    let mut run = on_members(0, VOTERS, async |cluster| {
        let (faults, majority) = (Faults::new(cluster), cluster.members[1..].to_vec());
        faults.start_strangers(true).await?;
        for machine in &majority {
            machine.kill();
            start_clone(cluster, machine);
            sleep(SETTLING / 4).await;
        }
        faults.inject(Fault::Foreign, &majority).await?;
        sleep(SETTLING / 4).await;
        let remedies = heal(cluster).await?;
        assert!(
            remedies.ends_with(&[Remedy::AddAgain, Remedy::AddAgain]),
            "{remedies:?}"
        );
        Ok(())
    });
    assert!(run.excuses.remove(&Excuse::JoinedTwin).is_some());
    run.expect_success(0);
}
