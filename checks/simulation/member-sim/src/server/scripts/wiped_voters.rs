//! A learner whose voters have all lost data.

use crate::server::cluster::{Cluster, HOME, VOTERS, machines};
use crate::server::reproducers::on_members;
use crate::server::serve::{DATA, Flags};
use crate::server::{PREVIOUS_LEVEL, SETTLING};
use crate::world::World;

#[test]
fn a_learner_reports_that_its_voters_have_bootstrapped_without_it() {
    let run = World::run(0, async |world| {
        let flags = Flags {
            features: PREVIOUS_LEVEL,
            ..Flags::default()
        };
        let cluster = Cluster::new(world, machines(world, HOME, VOTERS + 1, &flags));
        cluster.bootstrap(&cluster.members).await?;
        let (voters, learner) = cluster.members.split_at(VOTERS);
        cluster.partition(learner);
        for machine in voters {
            machine.kill();
            machine.replace_data(None);
        }
        voters.iter().for_each(|machine| machine.start());
        cluster.wait_until_healthy(voters, SETTLING).await?;
        cluster.partition(&[]);
        tokio::time::sleep(SETTLING).await;
        let cause = learner[0].advice().map(|advice| advice.cause);
        assert_eq!(cause, Some(quorate::rejoin::Cause::NotListed));
        Ok(())
    });
    run.expect_success(0);
}

#[test]
fn a_joining_member_reports_that_its_voters_have_forgotten_its_new_id() {
    let run = on_members(0, VOTERS + 1, async |cluster| {
        let (voters, learner) = (cluster.voters(), &cluster.members[VOTERS]);
        let copies = Vec::from_iter(voters.iter().map(|it| it.volume.copy(DATA)));
        super::restart_without_identity(learner);
        while !learner
            .volume
            .list(DATA)
            .contains(&quorate::rejoin::REPLACED.into())
        {
            cluster.world.journal.logged.notified().await;
        }
        for (machine, copy) in voters.iter().zip(copies) {
            machine.kill();
            machine.replace_data(copy);
        }
        cluster.start(voters).await;
        tokio::time::sleep(SETTLING).await;
        assert_eq!(learner.replica().unwrap().node().status().last_log.index.0, 0);
        let cause = learner.advice().map(|advice| advice.cause);
        assert_eq!(cause, Some(quorate::rejoin::Cause::NotListed));
        Ok(())
    });
    run.expect_success(0);
}

/// Its membership is empty, so its status does not show that the leader is disconnected.
#[test]
fn a_joining_member_that_has_only_heard_its_leader_reports_that_the_voters_have_forgotten_it() {
    let run = on_members(0, VOTERS + 1, async |cluster| {
        let (voters, learner) = (cluster.voters(), &cluster.members[VOTERS]);
        let copies = Vec::from_iter(voters.iter().map(|it| it.volume.copy(DATA)));
        super::restart_without_identity(learner);
        let status = || learner.replica().map(|it| it.node().status());
        while status().is_none_or(|now| now.leader.is_none()) {
            tokio::time::sleep(std::time::Duration::from_micros(100)).await;
        }
        for (machine, copy) in voters.iter().zip(copies) {
            machine.kill();
            machine.replace_data(copy);
        }
        cluster.start(voters).await;
        tokio::time::sleep(SETTLING).await;
        let status = status().unwrap();
        assert!(
            status.leader.is_some() && status.membership.members.is_empty(),
            "the voters must fail between the first heartbeat and the first entries"
        );
        let cause = learner.advice().map(|advice| advice.cause);
        assert_eq!(cause, Some(quorate::rejoin::Cause::NotListed));
        Ok(())
    });
    run.expect_success(0);
}

/// It rejects their connections, since it has bootstrapped with features that they lack.
#[test]
fn a_founder_reports_that_the_others_have_bootstrapped_on_an_earlier_release() {
    let run = World::run(0, async |world| {
        let flags = Flags {
            auto_rejoin: true,
            features: PREVIOUS_LEVEL,
            ..Flags::default()
        };
        let cluster = Cluster::new(world, machines(world, HOME, VOTERS, &flags));
        let upgraded = &cluster.members[0];
        upgraded.flags.borrow_mut().features = crate::server::CURRENT_LEVEL;
        cluster.members.iter().for_each(|machine| machine.start());
        while !cluster.members.iter().all(|it| it.replica().is_some()) {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
        cluster.partition(std::slice::from_ref(upgraded));
        tokio::time::sleep(SETTLING).await;
        cluster.partition(&[]);
        tokio::time::sleep(SETTLING).await;
        assert!(cluster.leader().is_some());
        let remedies = crate::server::heal(&cluster).await?;
        assert_eq!(remedies, [quorate::Remedy::Upgrade]);
        Ok(())
    });
    run.expect_success(0);
}
