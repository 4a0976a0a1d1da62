//! A disk that has space for the log, but not for a snapshot.

use quorate::{Damage, DamageKind, GroupRemedy, ReplicaSet};
use tokio::time::sleep;

use super::create_group;
use crate::groups::SETTLING;
use crate::groups::fleet::{AIMED, Fleet};
use crate::world::World;

#[test]
fn the_advice_to_free_space_ends_with_the_shortage() {
    let run = World::run(0, async |world| {
        let fleet = Fleet::new(world);
        create_group(&fleet, 1).await;
        let (backup, source, full) = (fleet.back_up(AIMED).await?, &fleet.hosts[0], &fleet.hosts[1]);
        let removed = source.call(SETTLING, async |groups| groups.remove(AIMED).await);
        removed.await.unwrap().unwrap();
        full.volume.fill(Some(0));
        let to = ReplicaSet::new([source.id, full.id]);
        fleet
            .restore(source, AIMED, to, &backup)
            .await
            .unwrap()
            .unwrap_err();
        assert_eq!(
            fleet.advice(AIMED).await?.1,
            Some(GroupRemedy::FreeSpace(vec![full.id]))
        );
        // The leader's pause between two attempts grows far beyond the duration of a diagnosis.
        sleep(SETTLING * 2 - SETTLING / 4).await;
        full.volume.fill(None);
        assert_eq!(fleet.repair(AIMED, &backup).await?, None);
        fleet.check().await
    });
    run.expect_success(0);
}

#[test]
fn a_diagnosis_resumes_a_repair_that_has_lacked_space() {
    let run = World::run(0, async |world| {
        let fleet = Fleet::new(world);
        create_group(&fleet, 3).await;
        let (backup, full) = (fleet.back_up(AIMED).await?, &fleet.hosts[0]);
        // The damage is recorded first, so that only the snapshot finds the disk full.
        full.isolate(true);
        let damage = Damage::new(DamageKind::Corrupt, "injected");
        let reported = full.call(SETTLING, async |groups| {
            groups.get(AIMED).unwrap().report_damage(damage)
        });
        reported.await.unwrap();
        sleep(SETTLING / 20).await;
        full.volume.fill(Some(0));
        full.isolate(false);
        sleep(SETTLING * 2).await;
        assert_eq!(
            fleet.advice(AIMED).await?.1,
            Some(GroupRemedy::FreeSpace(vec![full.id]))
        );
        sleep(SETTLING / 10).await;
        full.volume.fill(None);
        assert_eq!(fleet.repair(AIMED, &backup).await?, None);
        fleet.check().await
    });
    run.expect_success(0);
}
