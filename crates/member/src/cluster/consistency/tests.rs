//! When members compare their stores, and what follows from each verdict.

mod disputes;

use std::pin::pin;

use quorate_base::{Damage, DamageKind};
use quorate_kv::{AlarmAction, AlarmKind};
use tokio::sync::watch;
use tokio::time::sleep;

use super::alarm::{ALL, leaves_dispute_open};
use super::*;
use crate::cluster::repair::peers;
use crate::cluster::tests::*;
use crate::store::peer_requests::RepairQuery;

/// When the member last compared the stores.
fn compared(cluster: &Cluster) -> u64 {
    cluster.repairs().history.read(|saved| saved.compared)
}

#[test]
fn a_comparison_waits_for_a_missing_voter_only_if_it_could_decide() {
    simulate(async |machine| {
        let mut members = Members::new(machine, 3).without_repair().ready().await;
        let first = members[1].clone();
        let verdict = async || compare(&first).await.unwrap().verdict;
        members.stop(3).await;
        sleep(SECOND).await;
        assert_eq!(at_once(verdict()).await, Verdict::Consistent);
        members.diverge(2).await;
        let mut waiting = pin!(verdict());
        run_for(1, &mut waiting).await;
        members.start(3).await;
        assert_eq!(waiting.await, Verdict::Outliers([NodeId(2)].into()));
        members.diverge(3).await;
        assert_eq!(at_once(verdict()).await, Verdict::Undecided);
    });
}

#[test]
fn known_damage_is_hashed_only_if_it_can_be_repaired() {
    simulate(async |machine| {
        let members = Members::new(machine, 2).ready().await;
        for (damage, limit, compares) in [
            (None, 0, true),
            (Some("a block"), 1, true),
            (Some("a block"), 0, false),
        ] {
            let member = members.detached(1, |options| options.repair.store_limit = limit);
            let history = &member.repairs().history;
            history.update(|saved| saved.damage = damage.map(str::to_owned));
            assert_eq!(compare(&member).await.is_ok(), compares, "{damage:?}, {limit}");
        }
    });
}

#[test]
fn an_outlier_is_repaired_or_else_refused_and_named_by_the_alarm() {
    simulate(async |machine| {
        let mut members = Members::new(machine, 3);
        members.start(1).await;
        members.start(2).await;
        let members = members.without_repair().ready().await;
        let repairs = || members[2].node().repair_status().recent;
        members.diverge(2).await;
        check_at_start(&members[2]).await.unwrap();
        assert_eq!(repairs(), 1);
        for asker in [3, 2] {
            members.diverge(2).await;
            check(&members[asker]).await.unwrap();
            assert!(members.alarms().await.is_empty());
            sleep(2 * SECOND).await;
        }
        assert_eq!(repairs(), 3);

        members.diverge(3).await;
        at_once(check_at_start(&members[1])).await.unwrap();
        let refused = at_once(check_at_start(&members[3])).await;
        assert!(matches!(refused, Err(Fatal::Refused(_))));
        check(&members[1]).await.unwrap();
        assert_eq!(members.alarms().await, [3]);
    });
}

#[test]
fn a_start_needs_a_majority_only_after_it_has_seen_a_difference() {
    simulate(async |machine| {
        let mut members = Members::new(machine, 3).without_repair();
        members.options.log_retention = Some((1, 1));
        let mut members = members.ready().await;
        send_snapshot(&mut members).await;
        members.stop(3).await;
        members.diverge(2).await;
        let first = members[1].clone();
        let mut start = quorate_env::spawn(async move { check_at_start(&first).await });
        run_for(8, &mut start).await;
        assert!(
            members.alarms().await.is_empty(),
            "the third voter may still decide"
        );
        members.converge(2, 1).await;
        members.stop(2).await;
        // First there is no leader, and then only a copy agrees.
        for has_leader in [false, true] {
            if has_leader {
                members.start(3).await;
            }
            run_for(20, &mut start).await;
            assert_eq!(compare(&members[1]).await.is_ok(), has_leader);
            check_at_start(&members[1]).await.unwrap();
        }
        members.start(2).await;
        start.await.unwrap().unwrap();
    });
}

#[test]
fn a_start_without_a_majority_raises_the_alarm_until_that_has_succeeded_once() {
    simulate(async |machine| {
        let members = Members::new(machine.clone(), 2).ready().await;
        members.diverge(2).await;
        let second = members.detached(2, |_| {});
        let mut start = pin!(check_at_start(&second));
        machine.network.lose(Some(arm(0).encode()));
        run_for(2, &mut start).await;
        assert!(members.alarms().await.is_empty());
        machine.network.lose(None);
        run_for(4, &mut start).await;
        assert_eq!(members.alarms().await, [0]);
        members.propose(disarm(0)).await;
        run_for(8, &mut start).await;
        assert!(members.alarms().await.is_empty());
    });
}

#[test]
fn a_member_clears_only_its_own_alarm_for_the_cluster_and_only_when_all_voters_agree() {
    simulate(async |machine| {
        let mut members = Members::new(machine.clone(), 3).without_repair().ready().await;
        let second = members.detached(2, |_| {});
        let stays = async |members: &Members, seconds| {
            run_for(seconds, resolve_undecided(&second)).await;
            members.alarms().await.contains(&0)
        };
        assert!(raise_for_all(&second).await);
        members.diverge(3).await;
        assert!(stays(&members, 4).await, "a voter differs");
        members.converge(3, 1).await;
        members.stop(3).await;
        assert!(stays(&members, 4).await, "a voter is missing");
        members.start(3).await;
        machine.network.lose(Some(disarm(0).encode()));
        assert!(stays(&members, 6).await, "the command is lost");
        machine.network.lose(None);
        assert!(!stays(&members, 4).await);
        members.propose(arm(0)).await;
        assert!(stays(&members, 4).await, "an operator has raised it");
    });
}

fn due_alarms(cluster: &Cluster) -> Vec<u64> {
    let history = &cluster.repairs().history;
    history.read(|saved| saved.due_alarms.iter().copied().collect())
}

#[test]
fn an_alarm_is_due_until_its_member_is_confirmed_or_removed() {
    simulate(async |machine| {
        let mut members = Members::new(machine, 3).ready().await;
        let first = members.detached(1, |_| {});
        let history = &first.repairs().history;
        history.update(|saved| saved.due_alarms = [0, 2, 3, 9].into());
        members.stop(3).await;
        check(&first).await.unwrap();
        assert_eq!(due_alarms(&first), [0, 3]);
        members.start(3).await;
        run_for(5, retry_alarm(&first)).await;
        assert!(due_alarms(&first).is_empty() && members.alarms().await.is_empty());
    });
}

#[test]
fn an_alarm_that_has_failed_is_raised_later_even_after_a_restart() {
    for (voters, alarm, restarts) in [(2, 0, false), (2, 0, true), (3, 3, false), (3, 3, true)] {
        simulate(async move |machine| {
            let members = Members::new(machine.clone(), voters).without_repair();
            let mut members = members.ready().await;
            members.diverge(voters as u64).await;
            machine.network.lose(Some(arm(alarm).encode()));
            check(&members[2]).await.unwrap();
            assert!(members.alarms().await.is_empty());
            assert_eq!(due_alarms(&members[2]), [alarm]);
            if restarts {
                members.stop(2).await;
                members.start(2).await;
            }
            machine.network.lose(None);
            sleep(20 * SECOND).await;
            assert_eq!(members.alarms().await, [alarm], "restarts: {restarts}");
            assert!(due_alarms(&members[2]).is_empty());
        });
    }
}

#[test]
fn a_failed_alarm_stands_in_the_absence_of_the_other_store_unless_a_majority_has_decided() {
    for is_third_a_copy in [true, false] {
        simulate(async move |machine| {
            let mut members = Members::new(machine.clone(), 3).without_repair();
            members.options.log_retention = Some((1, 1));
            let mut members = members.ready().await;
            if is_third_a_copy {
                send_snapshot(&mut members).await;
            }
            members.stop(3).await;
            members.diverge(2).await;
            assert_eq!(compare(&members[1]).await.unwrap().verdict, Verdict::Undecided);
            members.stop(2).await;
            let first = members.detached(1, |_| {});
            first
                .repairs()
                .history
                .update(|saved| saved.due_alarms = [0].into());
            members.start(3).await;
            run_for(20, retry_alarm(&first)).await;
            assert_eq!(members.alarms().await.contains(&0), is_third_a_copy);
            let mut audit = compare(&first).await.unwrap();
            assert_eq!(leaves_dispute_open(&first, &audit), is_third_a_copy);
            audit.digests.remove(&NodeId(3));
            assert!(!leaves_dispute_open(&first, &audit), "too few were compared");
        });
    }
}

#[test]
fn an_alarm_is_proposed_only_to_change_it() {
    simulate(async |machine| {
        let members = Members::new(machine, 1).ready().await;
        let applied = || members[1].node().status().applied.0;
        let before = applied();
        for _ in 0..2 {
            assert!(raise(&members[1], ALL, "").await);
        }
        for _ in 0..2 {
            clear_alarm(&members[1], ALL).await.unwrap();
        }
        sleep(SECOND).await;
        assert_eq!(applied(), before + 2);
    });
}

#[test]
fn a_store_is_confirmed_only_by_a_majority_and_on_a_ready_member() {
    simulate(async |machine| {
        let members = Members::new(machine, 3).without_repair().ready().await;
        let (mut first, state) = (members[1].clone(), watch::Sender::new(Lifecycle::Ready));
        Arc::make_mut(&mut first).common.gate.lifecycle = state.subscribe();
        at_once(until_confirmed(&first)).await;
        state.send_replace(Lifecycle::Stale);
        run_for(1, until_confirmed(&first)).await;
        // This is how a member stops.
        drop(state);
        run_for(1, until_confirmed(&first)).await;
        members.diverge(3).await;
        run_for(1, until_confirmed(&members[3])).await;
    });
}

#[test]
fn an_accused_member_compares_for_itself_unless_it_was_repaired_meanwhile() {
    simulate(async |machine| {
        let members = Members::new(machine, 3).ready().await;
        for is_repaired in [false, true] {
            let before = compared(&members[2]);
            assert!(peers::ask(&members[1], NodeId(2), RepairQuery::Diverged).await);
            if is_repaired {
                members[2]
                    .node()
                    .report_damage(Damage::new(DamageKind::Corrupt, "a block"));
            }
            sleep(2 * SECOND).await;
            assert_eq!(compared(&members[2]) == before, is_repaired);
        }
    });
}

/// Makes the third member a copy of the first, whose log retention must be short.
async fn send_snapshot(members: &mut Members) {
    members.stop(3).await;
    let missed = members[1].node().status().applied.next();
    members.propose(put("key", 1)).await;
    while members[1]
        .node()
        .log_reader()
        .read(missed, missed, 1)
        .await
        .is_ok()
    {
        members.propose(put("key", 64 << 10)).await;
        members[1].node().checkpoint().await.unwrap();
        sleep(SECOND / 2).await;
    }
    members.start(3).await;
    until(|| members[3].node().repair_status().history.is_copy).await;
}

#[test]
fn a_copy_compares_for_itself_unless_another_member_has_confirmed_it() {
    simulate(async |machine| {
        let mut members = Members::new(machine, 3);
        members.options.log_retention = Some((1, 1));
        let mut members = members.ready().await;
        for is_confirmed in [false, true] {
            send_snapshot(&mut members).await;
            let before = compared(&members[3]);
            if is_confirmed {
                compare(&members[1]).await.unwrap();
            }
            sleep(2 * SECOND).await;
            assert!(!members[3].node().repair_status().history.is_copy);
            if is_confirmed {
                assert_eq!(compared(&members[3]), before);
            }
        }
    });
}

#[test]
fn the_leader_compares_when_the_interval_has_passed_since_the_last_comparison() {
    simulate(async |machine| {
        let members = Members::new(machine, 2).ready().await;
        // The member looks after 500 ms. The last row is a clock that was set back.
        for (id, age, compares) in [(1, 499, false), (1, 500, true), (2, 500, false), (1, -500, true)] {
            let member = members.detached(id, |options| options.consistency.every = Some(SECOND / 2));
            let last = now_millis().saturating_add_signed(500 - age);
            member.repairs().history.update(|saved| saved.compared = last);
            tokio::time::timeout(SECOND * 3 / 4, run(member.clone()))
                .await
                .unwrap_err();
            assert_eq!(compared(&member) != last, compares, "member {id} after {age} ms");
        }
    });
}

#[test]
fn the_leader_compares_once_after_a_compaction() {
    simulate(async |machine| {
        let mut members = Members::new(machine, 1);
        members.options.consistency.after_compactions = Some(SECOND / 2);
        let members = members.ready().await;
        for compacts in [false, true, false] {
            let (before, revision) = (compared(&members[1]), members.propose(put("key", 1)).await);
            if compacts {
                members.propose(compact_to(revision)).await;
            }
            sleep(SECOND).await;
            assert_eq!(compared(&members[1]) != before, compacts);
        }
    });
}

#[test]
fn a_printed_command_has_the_id_in_place_of_a_name_that_is_no_plain_word() {
    simulate(async |machine| {
        let mut members = Members::new(machine, 5);
        members.names = ["n1", "0a.b_c-D", "-n", "a b", "a;b"].map(str::to_owned).into();
        for id in 1..=3 {
            members.start(id).await;
        }
        until(|| members[1].member_name(NodeId(5)) == "a;b").await;
        for (id, word) in (1..).zip(["n1", "0a.b_c-D", "3", "4", "5", "6"]) {
            let text = remedy(&members[1], NodeId(id));
            assert!(text.contains(&format!("member replace {word} --name")), "{text}");
        }
    });
}

#[test]
fn the_comparison_that_confirms_a_copy_raises_the_alarm_for_an_outlier() {
    simulate(async |machine| {
        let mut members = Members::new(machine, 5).without_repair();
        members.options.log_retention = Some((1, 1));
        let mut members = members.ready().await;
        send_snapshot(&mut members).await;
        members.diverge(5).await;
        sleep(10 * SECOND).await;
        assert!(!members[3].node().repair_status().history.is_copy);
        assert_eq!(members.alarms().await, [5]);
    });
}

/// Members that compare their stores daily, and so after each restart.
async fn checking_members(machine: Arc<crate::tests::Machine>, count: usize) -> Members {
    let mut members = Members::new(machine, count);
    members.options.consistency.every = Some(24 * 3600 * SECOND);
    let members = members.ready().await;
    members.propose(put("key", 1)).await;
    sleep(10 * SECOND).await;
    members
}

#[test]
fn a_restarted_member_with_another_store_is_repaired() {
    simulate(async |machine| {
        let mut members = checking_members(machine, 3).await;
        members.diverge(3).await;
        members.stop(3).await;
        members.start(3).await;
        until(|| members[3].node().repair_status().last.is_some()).await;
        assert!(members.alarms().await.is_empty());
    });
}

#[test]
fn members_that_restart_together_share_one_comparison() {
    simulate(async |machine| {
        let mut members = checking_members(machine, 3).await;
        let is_hashed = |member: &Cluster| member.member.store_status.was_hashed();
        assert!(!is_hashed(&members[1]), "new members have nothing to compare");
        for id in 1..=3 {
            members.stop(id).await;
        }
        for id in 1..=3 {
            members.start(id).await;
        }
        let before = [1, 2, 3].map(|id| compared(&members[id]));
        sleep(30 * SECOND).await;
        let has_compared = [1, 2, 3].map(|id| compared(&members[id]) != before[id as usize - 1]);
        assert_eq!(has_compared, [true, false, false]);
        assert!((1..=3).all(|id| is_hashed(&members[id])));
    });
}

#[test]
fn a_restarted_member_compares_once_it_has_a_quorum_and_ignores_an_outdated_confirmation() {
    simulate(async |machine| {
        let mut members = checking_members(machine, 2).await;
        members.diverge(2).await;
        members.stop(2).await;
        members.stop(1).await;
        members.start(2).await;
        confirmed_by_peer(&members[2]);
        sleep(20 * SECOND).await;
        members.options.consistency.every = None;
        members.start(1).await;
        sleep(20 * SECOND).await;
        assert_eq!(members.alarms().await, [0]);
    });
}

#[test]
fn a_single_member_does_not_read_its_store_after_a_restart() {
    simulate(async |machine| {
        let mut members = checking_members(machine, 1).await;
        members.stop(1).await;
        members.start(1).await;
        sleep(20 * SECOND).await;
        assert!(!members[1].member.store_status.was_hashed());
    });
}
