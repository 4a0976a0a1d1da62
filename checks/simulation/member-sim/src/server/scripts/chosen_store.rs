//! A recovery from a member whose log still has all of its entries.

use crate::server::SETTLING;
use crate::server::cluster::{Cluster, HOME, VOTERS, machines};
use crate::server::faults::falsify_store;
use crate::server::serve::{DATA, Flags};
use crate::world::World;

#[test]
fn new_members_get_the_chosen_store_and_the_log_is_kept_only_if_it_differs() {
    for has_diverged in [false, true] {
        let mut run = World::run(0, async |world| {
            let cluster = Cluster::new(world, machines(world, HOME, VOTERS, &Flags::default()));
            cluster.bootstrap(&cluster.members).await?;
            let (source, others) = cluster.members.split_first().unwrap();
            cluster.write(source).await?;
            source.stop().await;
            if has_diverged {
                source.offline(|| falsify_store(&source.volume, None)).unwrap();
            }
            for machine in others {
                machine.kill();
                machine.replace_data(None);
            }
            // A copy of the log would not fit.
            source.volume.fill(Some(64 << 10));
            cluster.recover_offline(source, false).await?;
            source.volume.fill(None);
            cluster.wait_until_healthy(&cluster.members, SETTLING).await?;
            cluster.compare().await;
            assert!(!world.journal.mentions("the members' stores differ"));
            let is_kept = source
                .volume
                .list(DATA)
                .contains(&"wal-0000000000000001.kept".into());
            assert_eq!(is_kept, has_diverged);
            if has_diverged {
                // The segment also outlasts the ID whose log it belongs to.
                source.flags.borrow_mut().auto_rejoin = true;
                source.flags.borrow_mut().recover_from = None;
                cluster.check_end(true).await?;
                super::restart_without_identity(source);
                cluster.wait_until_healthy(&cluster.members, SETTLING).await?;
            }
            cluster.check_end(true).await
        });
        let serves_it = run.excuses.remove(&crate::Excuse::NotOutvoted).is_some();
        run.expect_success(0);
        assert_eq!(serves_it, has_diverged);
    }
}
