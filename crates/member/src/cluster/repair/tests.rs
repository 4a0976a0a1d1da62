//! Which findings start a repair, and that each repair is reported exactly once.

use std::pin::pin;

use quorate_base::{DamageKind, Disk};
use tokio::time::sleep;

use super::*;
use crate::cluster::tests::*;

fn damage() -> Damage {
    Damage::new(DamageKind::Corrupt, "a block")
}

/// How many repairs have begun, and whether one is in progress.
fn repairs(cluster: &Cluster, kind: RepairKind) -> (u64, bool) {
    let history = &cluster.repairs().history;
    (history.total(kind), history.is_open(kind))
}

#[test]
fn a_repair_needs_another_voter_and_a_finding_about_the_current_store() {
    for (voters, limit, is_possible) in [(1, 3, false), (2, 0, false), (2, 3, true)] {
        simulate(async |machine| {
            let mut members = Members::new(machine, voters);
            members.options.repair.store_limit = limit;
            let members = members.ready().await;
            for _ in 0..2 {
                assert_eq!(members[1].repair_store(damage(), 0), is_possible);
                sleep(2 * SECOND).await;
                assert_eq!(
                    repairs(&members[1], RepairKind::Store),
                    (is_possible.into(), false)
                );
            }
        });
    }
}

#[test]
fn a_repair_has_one_event_for_its_start_and_one_for_its_end() {
    simulate(async |machine| {
        let (members, since) = (Members::new(machine, 1).ready().await, now_millis());
        let member = members.detached(1, |_| {});
        for cause in ["a block", "another block"] {
            member.repair_started(RepairKind::Store, cause);
            sleep(SECOND).await;
        }
        member.repair_finished(RepairKind::Store);
        let records = member.recent_events(ROOT, since, 10);
        assert_eq!(
            Vec::from_iter(records.iter().rev().map(|record| &record.event.message)),
            [
                "n1 is repairing its store: a block",
                "n1 has repaired its store in 2.0 s"
            ]
        );
    });
}

#[test]
fn a_repair_of_the_store_is_recorded_once_even_if_it_ends_unobserved() {
    simulate(async |machine| {
        let members = Members::new(machine, 3).ready().await;
        let late = members.detached(2, |_| {});
        let mut recorder = pin!(record_store_repairs(&late));
        run_for(1, &mut recorder).await;
        for count in 1..=2 {
            late.node().report_damage(damage());
            sleep(SECOND).await;
            run_for(1, &mut recorder).await;
            assert_eq!(repairs(&late, RepairKind::Store), (count, false));
            assert_eq!(repairs(&members[2], RepairKind::Store), (count, false));
        }
    });
}

#[test]
fn a_missing_store_counts_as_a_repair_unless_the_member_rejoins() {
    for (is_missing, rejoins, count) in [(false, false, 0), (true, false, 1), (true, true, 0)] {
        simulate(async |machine| {
            let mut members = Members::new(machine.clone(), 1).ready().await;
            members.stop(1).await;
            if is_missing {
                members.disk(1).remove("store").unwrap();
            }
            if rejoins {
                let cause = format!("n1/{}/rejoin-cause", quorate::rejoin::REPLACED);
                machine.files.lock().unwrap().insert(cause.into());
            }
            let members = members.ready().await;
            assert_eq!(repairs(&members[1], RepairKind::Store), (count, false));
        });
    }
}

#[test]
fn a_member_remembers_a_corrupt_block_across_a_restart() {
    simulate(async |machine| {
        let mut members = Members::new(machine, 1).ready().await;
        assert!(!members[1].keeps_corrupt_block());
        members.stop(1).await;
        members.disk(1).open("store.damaged", true).unwrap();
        assert!(members.ready().await[1].keeps_corrupt_block());
    });
}

#[test]
fn each_repair_of_the_log_is_recorded_once() {
    simulate(async |machine| {
        let members = Members::new(machine, 1).ready().await;
        let member = members.detached(1, |_| {});
        let recorded = || {
            member.record_log_repairs();
            repairs(&member, RepairKind::Log)
        };
        member.repair_started(RepairKind::Log, "the last process has found the first damage");
        for count in 1..=2 {
            members.corrupt("wal-").await;
            let step = member.node().scrub_log(Default::default(), u64::MAX).await;
            assert!(step.unwrap().damage.is_some());
            assert_eq!([recorded(), recorded()], [(count, true); 2]);
            until(|| member.node().log_repairs().pending.is_none()).await;
        }
        assert_eq!([recorded(), recorded()], [(2, false); 2]);
    });
}
