//! Clones, older copies and twins beside a witness.

use std::sync::atomic::Ordering::Relaxed;

use super::*;
use crate::Excuse;
use crate::server::heal;

/// Starts a clone at another address. Unless it `knows_address`, its flags have that of the original.
fn start_clone<'a>(cluster: &Cluster<'a>, original: &Machine<'a>, knows_address: bool) -> Rc<Machine<'a>> {
    let mut flags = original.flags.borrow().clone();
    let address = format!("127.0.1.{}:2380", cluster.clones.borrow().len() + 1);
    if knows_address {
        flags.members.insert(original.name(), address.clone());
    }
    let mut clone = Machine::new(cluster.world, format!("clone-{}", flags.name), HOME, flags);
    clone.address = address;
    clone.replace_data(original.volume.copy(DATA));
    clone.start();
    let clone = Rc::new(clone);
    cluster.clones.borrow_mut().push(clone.clone());
    clone
}

/// Of four voters, it also reaches one that is cut off, and the two would be a half.
#[test]
fn a_clone_at_another_address_neither_serves_nor_blocks_a_takeover() {
    on_idle_clusters(&[2, 4], &[0, 1], async |cluster, cloned| {
        let halves = halves(cluster);
        let clone = start_clone(cluster, &halves[cloned][0], true);
        let apart = [&halves[1][1..], std::slice::from_ref(&clone)].concat();
        cluster.partition(&apart);
        outage(cluster, &halves[0][0]).await;
        assert_serves_nothing(cluster, &apart).await;
        clone.kill();
        cluster.partition(&[]);
        cluster.wait_until_healthy(&cluster.members, SETTLING).await?;
        halves[0].iter().for_each(|machine| machine.kill());
        outage(cluster, &halves[1][0]).await;
        Ok(())
    });
}

#[test]
fn a_copy_from_before_the_last_restart_or_check_does_not_lead() {
    on_idle_clusters(
        &[2, 4],
        &[(0, true), (1, true), (1, false)],
        async |cluster, (half, restarts)| {
            let half = &halves(cluster)[half];
            let copies = Vec::from_iter(half.iter().map(|it| it.volume.copy(DATA)));
            let power_off = || cluster.members.iter().for_each(|it| it.lose_power());
            outage(cluster, &half[0]).await;
            if restarts {
                power_off();
                cluster.members.iter().for_each(|machine| machine.start());
                cluster.wait_until_healthy(&cluster.members, SETTLING).await?;
            }
            sleep(if restarts { 2 * ELECTION } else { CHECK }).await;
            power_off();
            for (machine, copy) in half.iter().zip(copies) {
                machine.replace_data(copy);
                machine.start();
            }
            assert_serves_nothing(cluster, half).await;
            Ok(())
        },
    );
}

#[test]
fn an_empty_member_that_has_joined_a_twin_cluster_returns() {
    let mut run = on_idle_cluster(2, async |cluster| {
        let faults = Faults::new(cluster);
        faults.start_strangers(true).await?;
        let follows = |it: &Rc<Machine>| !it.replica().unwrap().node().status().is_leader();
        let machine = &cluster.members[cluster.strangers.borrow().iter().position(follows).unwrap()];
        cluster.bucket().set(Condition::Silent);
        machine.kill();
        machine.replace_data(None);
        faults.inject(Fault::Twin, &cluster.members).await?;
        machine.start();
        sleep(SETTLING / 2).await;
        cluster.check().await?;
        cluster.calm();
        heal(cluster).await.map(drop)
    });
    assert!(run.excuses.remove(&Excuse::JoinedTwin).is_some());
    run.expect_success("the script");
}

#[test]
fn beside_the_voters_of_a_twin_only_an_exact_clone_serves() {
    for knows_address in [false, true] {
        let mut run = on_idle_cluster(2, async |cluster| {
            let faults = Faults::new(cluster);
            faults.start_strangers(true).await?;
            cluster.members.iter().for_each(|machine| machine.kill());
            start_clone(cluster, &cluster.members[0], knows_address).isolate();
            faults.inject(Fault::Foreign, &cluster.members).await?;
            sleep(SETTLING / 2).await;
            Ok(())
        });
        assert_eq!(run.excuses.remove(&Excuse::JoinedTwin).is_none(), knows_address);
        run.expect_success(knows_address);
    }
}

#[test]
fn a_wildcard_address_behind_nat_takes_over_once_a_peer_has_ever_dialed_it() {
    let run = World::run(1, async |world| {
        // A wildcard would replace a loopback address.
        let members = ["n1", "n2"].map(|name| (name.to_owned(), format!("{name}.invalid:2380")));
        let flags = Flags {
            voters: 2,
            members: members.clone().into(),
            witness: Some(Access(world.bucket())),
            ..Flags::default()
        };
        let machines = members.map(|(name, _)| {
            Rc::new(Machine::new(
                world,
                name.clone(),
                HOME,
                Flags {
                    name,
                    ..flags.clone()
                },
            ))
        });
        let cluster = &Cluster::new(world, machines.into());
        cluster.bootstrap(&cluster.members).await?;
        let [other, machine] = halves(cluster).map(|half| half[0].clone());
        cluster.world.network.lacks_hairpin.store(true, Relaxed);
        machine.stop().await;
        let name = machine.name();
        machine
            .flags
            .borrow_mut()
            .members
            .insert(name, "0.0.0.0:2380".into());
        let clone = start_clone(cluster, &machine, false);
        clone.isolate();
        machine.start();
        assert_serves_nothing(cluster, &[clone]).await;
        cluster.wait_until_healthy(&cluster.members, SETTLING).await?;
        other.kill();
        outage(cluster, &machine).await;
        let clone = start_clone(cluster, &machine, false);
        sleep(ELECTION).await;
        machine.lose_power();
        assert_serves_nothing(cluster, &[clone]).await;
        machine.start();
        outage(cluster, &machine).await;
        cluster.check().await
    });
    run.expect_success("the script");
}

#[test]
fn a_half_stops_when_it_meets_a_majority_that_a_clone_leads() {
    let run = on_idle_cluster(4, async |cluster| {
        let [leading, other] = halves(cluster);
        cluster.partition(&leading);
        outage(cluster, &leading[0]).await;
        let clone = start_clone(cluster, &leading[1], true);
        outage(cluster, &other[0]).await;
        outage(cluster, &leading[0]).await;
        assert!(clone.replica().unwrap().node().status().is_leader());
        cluster.partition(&[]);
        sleep(SETTLING / 2).await;
        assert_serves_nothing(cluster, &leading).await;
        outage(cluster, &other[0]).await;
        // The clone has looked like a move.
        cluster.is_lossless.set(false);
        Ok(())
    });
    run.expect_success("the script");
}

#[test]
fn an_exact_clone_that_has_found_its_original_never_takes_over() {
    on_idle_clusters(&[2], &[0, 1], async |cluster, half| {
        let halves = halves(cluster);
        let original = &halves[half][0];
        halves[1 - half][0].kill();
        outage(cluster, original).await;
        let clone = [start_clone(cluster, original, false)];
        assert_serves_nothing(cluster, &clone).await;
        original.kill();
        assert_serves_nothing(cluster, &clone).await;
        original.start();
        outage(cluster, original).await;
        Ok(())
    });
}

#[test]
fn an_exact_clone_that_has_taken_over_stops_when_the_voters_return() {
    on_idle_clusters(&[2], &[0, 1], async |cluster, cloned| {
        cluster.members.iter().for_each(|it| it.lose_power());
        let clone = start_clone(cluster, &cluster.members[cloned], false);
        clone.isolate();
        sleep(4 * ELECTION).await;
        assert!(status(&clone).copies.is_some());
        cluster.members.iter().for_each(|machine| machine.start());
        sleep(10 * ELECTION).await;
        assert_serves_nothing(cluster, &[clone]).await;
        outage(cluster, &cluster.members[0]).await;
        Ok(())
    });
}

#[test]
fn a_recent_copy_waits_for_a_peer_that_is_starting() {
    on_idle_clusters(&[2], &[0, 1], async |cluster, copied| {
        let (machine, peer) = (&cluster.members[copied], &cluster.members[1 - copied]);
        let copy = machine.volume.copy(DATA);
        cluster.write(machine).await?;
        cluster.members.iter().for_each(|it| it.lose_power());
        machine.replace_data(copy);
        // Its survey gets no reply.
        peer.start();
        sleep(ELECTION / 10).await;
        machine.start();
        cluster.wait_until_healthy(&cluster.members, SETTLING).await
    });
}

#[test]
fn wiped_members_do_not_bootstrap_beside_a_survivor_that_has_moved() {
    for has_witness in [true, false] {
        let run = on_idle_cluster(2, async |cluster| {
            let [moved, other] = halves(cluster).map(|half| half[0].clone());
            moved.kill();
            let survivor = start_clone(cluster, &moved, true);
            sleep(SETTLING / 2).await;
            if !has_witness {
                cluster.bucket().set(Condition::Silent);
            }
            other.kill();
            sleep(4 * ELECTION).await;
            // The survivor connects only to the second one.
            for machine in [&moved, &other] {
                machine.replace_data(None);
                machine.start();
                sleep(ELECTION / 10).await;
            }
            sleep(SETTLING / 2).await;
            assert_eq!(other.history(), survivor.history().filter(|_| has_witness));
            Ok(())
        });
        run.expect_success(has_witness);
    }
}
