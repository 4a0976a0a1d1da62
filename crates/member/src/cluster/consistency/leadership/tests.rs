//! Which members are suspects, for how long, and that they do not lead.

use quorate_admin::repair::RepairKind;
use tokio::time::sleep;

use super::*;
use crate::cluster::tests::*;

/// The suspects, after they have had time to compare their stores.
async fn suspects(members: &Members) -> Vec<u64> {
    sleep(2 * SECOND).await;
    let is_suspect = |id: &u64| members[*id].repairs().is_suspect.load(Relaxed);
    (1..=members.names.len() as u64).filter(is_suspect).collect()
}

#[test]
fn a_member_does_not_lead_while_an_alarm_names_it_or_it_has_a_corrupt_block() {
    simulate(async |machine| {
        let members = Members::new(machine, 2).ready().await;
        let leads = |id| members[id].node().status().is_leader();
        members.propose(arm(1)).await;
        until(|| leads(2)).await;
        // Between equal priorities, leadership does not move by itself.
        members[2].node().avoid_leading(true);
        members[1].node().wait_for(|now| now.is_leader()).await;
        assert_eq!(suspects(&members).await, [1]);
        assert!(leads(2), "it hands over again");
        members.propose(disarm(1)).await;
        until(|| leads(1)).await;
        members[1]
            .repairs()
            .history
            .update(|saved| saved.damage = Some("a block".into()));
        until(|| leads(2)).await;
    });
}

#[test]
fn each_alarm_makes_a_member_a_suspect_until_a_majority_has_confirmed_it_once() {
    simulate(async |machine| {
        let members = Members::new(machine, 2).ready().await;
        members.propose(arm(2)).await;
        assert_eq!(suspects(&members).await, [2]);
        assert_eq!(members.alarms().await, [2], "only the operator clears it");
        members.diverge(2).await;
        assert_eq!(suspects(&members).await, [2]);
        members.propose(disarm(2)).await;
        assert!(suspects(&members).await.is_empty());

        for command in [arm(2), disarm(2)] {
            members.propose(command).await;
            assert_eq!(suspects(&members).await, [2]);
        }
        members.converge(2, 1).await;
        until(|| !members[2].repairs().is_suspect.load(Relaxed)).await;
    });
}

#[test]
fn a_repaired_member_clears_its_alarm_even_if_the_first_attempt_fails() {
    simulate(async |machine| {
        let members = Members::new(machine.clone(), 2).ready().await;
        members[2].repair_started(RepairKind::Store, "a block");
        members[2].repair_finished(RepairKind::Store);
        machine.network.lose(Some(disarm(2).encode()));
        members.propose(arm(2)).await;
        sleep(4 * SECOND).await;
        assert_eq!(members.alarms().await, [2]);
        machine.network.lose(None);
        until(|| !members[1].member.store_status.corrupt_alarm()).await;
    });
}

#[test]
fn a_suspect_pauses_between_comparisons() {
    simulate(async |machine| {
        let (members, mut suspicion) = (Members::new(machine, 1).ready().await, Suspicion::new());
        for second in 0..8 {
            let has_compared = suspicion.is_refuted(&members[1]).await;
            assert_eq!(has_compared, [0, 2, 6].contains(&second), "{second}");
            sleep(SECOND).await;
        }
    });
}
