//! A learner whose voters have all lost their data, before the cluster has a history ID.

use crate::server::cluster::{Cluster, HOME, VOTERS, machines};
use crate::server::serve::Flags;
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
