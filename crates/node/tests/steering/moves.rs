//! Changes of the replicas. In a transcript, `{1, 2}+[3]` is a committed configuration: the voters and the learners.

use quorate_base::NodeId;
use quorate_node::groups::{Command, Content, ReplicaSet};
use quorate_node::{Event, PeerMessage};
use quorate_raft::{Change, Promote};

use super::GROUP;
use super::group::Group;

pub const ADDED: &str = "0 change, 0 {1, 2, 3}+[4]";
const PROBED: &str = "0 probe [2, 4]";
const SWAPPED: &str = "0 change, 0 {1, 2, 4}, 0 settle 5";

/// Replica 4 is about to replace replica 3, and has just been probed.
fn probing() -> Group {
    let mut group = Group::led_by(1);
    group.relocate(3);
    group.join(4);
    group.expect(0, &format!("{ADDED}, {PROBED}"));
    group
}

fn add(id: u64) -> Change {
    Change::AddLearner {
        id: NodeId(id),
        promote: Promote::Never,
        about: Box::default(),
    }
}

#[test]
fn a_move_repeats_each_step_until_it_has_had_its_effect() {
    let mut group = probing();
    group.answer(&[2, 3]);
    group.expect(2000, "1000 probe [2, 4], 2000 probe [2, 4]");
    group.answer(&[4]);
    group.expect(2000, &format!("{SWAPPED}, 2000 settle 5"));
    group.apply(Command::Settle {
        group: GROUP,
        version: 5,
    });
    group.expect(3000, "");
}

#[test]
fn a_new_replica_is_probed_once_it_follows_and_is_healthy_and_earlier_answers_do_not_count() {
    let mut group = Group::led_by(1);
    group.relocate(3);
    group.report_unhealthy(2);
    group.receive(4, Content::Wake);
    group.expect(200, ADDED);
    group.join(4);
    group.report_unhealthy(4);
    group.expect(200, "");
    group.answer(&[4]);
    group.expect(200, PROBED);
    group.answer(&[4]);
    group.expect(0, SWAPPED);
}

#[test]
fn a_check_that_outlasts_a_timeout_under_writes_has_up_to_three_rounds() {
    for rounds in [&[1000][..], &[1100, 1000], &[1100, 1100, 1100]] {
        let mut group = probing();
        for (number, ms) in (1..).zip(rounds) {
            group.expect(*ms, "1000 probe [2, 4]");
            group.answer(&[4]);
            group.cluster.write(1, "a");
            group.expect(0, if number == rounds.len() { SWAPPED } else { PROBED });
        }
    }
}

#[test]
fn a_voter_is_removed_only_if_a_majority_of_the_target_works() {
    let mut group = Group::led_by(1);
    group.place(&[1, 2], &[]);
    group.expect(500, "0 change, 0 {1, 2, 3}, 0 probe [2]");
    assert_eq!(
        group.node().raft().config().removed,
        [NodeId(4)].into(),
        "the version is recorded first"
    );
    group.answer(&[2]);
    group.expect(0, "0 change, 0 {1, 2}, 0 settle 5");
}

#[test]
fn growing_needs_answers_only_from_the_new_replicas() {
    for (voters, learners, expected) in [
        (&[1, 2, 3, 4][..], &[][..], "0 change, 0 {1, 2, 3, 5}, 0 settle 6"),
        (&[1, 2, 3], &[4], "0 settle 6"),
    ] {
        let mut group = Group::led_by(1);
        group.place(voters, learners);
        group.join(5);
        group.expect(500, "0 change, 0 {1, 2, 3}+[5], 0 probe [2, 3, 5]");
        group.answer(&[5]);
        group.expect(0, expected);
    }
}

#[test]
fn a_demoted_voter_is_removed_and_renewed_without_waiting_for_an_old_learner() {
    let mut group = Group::led_by(1);
    group.place(&[1, 2, 3], &[4]);
    group.apply(Command::Settle {
        group: GROUP,
        version: 6,
    });
    group.expect(0, "0 change, 0 {1, 2, 3}+[5]");
    group.place(&[1, 2], &[3, 4]);
    group.expect(0, "0 change, 0 {1, 2, 3}+[5], 0 probe [2, 3, 5]");
    group.answer(&[2, 3]);
    group.expect(0, "0 change, 0 {1, 2}+[5], 0 renew [3]");
}

#[test]
fn a_canceled_move_removes_its_learner() {
    let mut group = probing();
    group.apply(Command::Cancel(GROUP));
    group.expect(0, &format!("{ADDED}, 0 change, 0 {{1, 2, 3}}, 0 settle 6"));
}

#[test]
fn a_leader_whose_catalog_lags_changes_nothing() {
    for later in [&[add(5)][..], &[add(6), Change::Remove(NodeId(6))]] {
        let mut group = Group::led_by(1);
        group.relocate(3);
        group.cluster.change(1, later, false);
        group.expect(200, "");
    }
}

#[test]
fn a_leader_whose_configuration_a_recovery_has_abandoned_changes_nothing() {
    let (mut group, source) = (Group::led_by(1), NodeId(1));
    group.apply(Command::Recover {
        group: GROUP,
        version: 4,
        source,
        is_restore: false,
        hosts: ReplicaSet::new([source]),
    });
    group.expect(200, "");
}

#[test]
fn a_move_begins_although_the_leaders_machine_is_blocked() {
    let mut group = Group::led_by(1);
    group.block_on(1);
    group.expect(2000, "");
    assert!(group.hosted.is_blocked());
    group.relocate(3);
    group.expect(0, ADDED);
}

#[test]
fn a_step_waits_for_a_transfer_and_for_an_earlier_change() {
    let mut group = Group::led_by(1);
    group.relocate(3);
    group.cluster.step(1, Event::Transfer(None));
    group.expect(1000, "1000 change, 1000 {1, 2, 3}+[4]");

    let mut group = Group::led_by(1);
    group.place(&[1, 2], &[]);
    group.cluster.isolate(1);
    group
        .cluster
        .change(1, &[add(4), Change::Remove(NodeId(4))], false);
    group.expect(200, "");
    group.cluster.heal();
    group.expect(100, "100 probe [2]");
}

#[test]
fn only_a_leader_requests_a_change_and_only_once() {
    let mut group = Group::led_by(1);
    group.elect(2);
    group.relocate(3);
    group.expect(200, "");
    // The change waits in the node until an entry of the new term is committed.
    group.cluster.filter = Box::new(|_, _, sent| !matches!(sent, PeerMessage::Append { .. }));
    group.cluster.step(2, Event::Transfer(Some(NodeId(1))));
    group.expect(500, "0 change");
}
