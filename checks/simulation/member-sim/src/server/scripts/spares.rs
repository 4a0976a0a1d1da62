//! The right value is left only in a spare.

use std::path::Path;

use quorate::{DirDisk, Disk};
use tokio::time::sleep;

use crate::Excuse;
use crate::server::SETTLING;
use crate::server::cluster::{Cluster, HOME, VOTERS, machines};
use crate::server::reproducers::make_leader;
use crate::server::serve::{DATA, Flags};
use crate::world::{Erased, World};

#[test]
fn only_two_stores_that_are_no_copies_excuse_the_deletion_of_an_undisputed_spare() {
    for case @ (file, is_alike, is_copy, has_differed, expected) in [
        ("store.spare", true, false, false, Some(Excuse::FalselyConfirmed)),
        ("store.outvoted-1", true, false, false, None),
        ("store.spare", false, false, false, None),
        ("store.spare", true, true, false, None),
        ("store.spare", true, false, true, None),
    ] {
        let run = World::run(0, async |world| {
            let cluster = Cluster::new(world, machines(world, HOME, VOTERS, &Flags::default()));
            let (first, second) = (&cluster.members[0], &cluster.members[1]);
            cluster.note_forgery(first, 0, true);
            cluster.note_forgery(second, 0, is_alike);
            world.pause(1..2).await;
            if is_copy {
                second
                    .offline(|| DirDisk::open(Path::new(DATA))?.open("store", true).map(drop))
                    .unwrap();
            }
            let mut forgeries = cluster.ledger.forgeries.borrow_mut();
            forgeries.differed.extend(has_differed.then(|| "n3".to_owned()));
            let erased = Erased {
                file: file.into(),
                at: world.journal.now(),
                ..Erased::default()
            };
            assert_eq!(
                forgeries.erase("n3", &erased, 0).map(|it| it.0),
                expected,
                "{case:?}"
            );
            Ok(())
        });
        run.expect_success(0);
    }
}

/// The log gives up its entries before the restore begins, so a crash would otherwise lose those that are only in memory.
#[test]
fn a_store_is_saved_before_a_snapshot_replaces_its_log() {
    super::on_cluster(0, async |cluster| {
        let (leader, lagging) = (&cluster.members[0], &cluster.members[1]);
        make_leader(cluster, leader).await?;
        let write = cluster.write(lagging).await?;
        let is_saved = || {
            let data = lagging.volume.copy(DATA).unwrap();
            data.markers(&|name| name == "store").contains(&write)
        };
        // These record that the write is committed.
        for _ in 0..3 {
            cluster.write(lagging).await?;
        }
        lagging.kill();
        for _ in 0..30 {
            cluster.write(leader).await?;
        }
        for machine in [&cluster.members[2], leader] {
            machine.stop().await;
            machine.start();
        }
        sleep(SETTLING / 4).await;
        assert!(!is_saved());
        lagging.start();
        let journal = &cluster.world.journal;
        while journal.after(&lagging.label, "restoring a snapshot").is_empty() {
            journal.logged.notified().await;
        }
        assert!(is_saved());
        Ok(())
    });
}
