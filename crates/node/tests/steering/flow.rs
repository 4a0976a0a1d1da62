//! A replica whose repair waits cannot compact its log, so a leader without a healthy majority limits its writes.

use super::group::{Group, LIMIT};

/// Proposes commands of half the limit each, and returns how many of them leader 1 has appended.
fn write(group: &mut Group, commands: u64) -> u64 {
    let before = group.node().raft().last().index;
    for _ in 0..commands {
        group.cluster.propose(1, vec![0; LIMIT / 2]);
        group.expect(0, "");
    }
    group.node().raft().last().index.0 - before.0
}

#[test]
fn a_leader_holds_commands_after_a_while_without_a_healthy_majority() {
    let mut group = Group::led_by(1);
    group.report_unhealthy(2);
    assert_eq!(write(&mut group, 40), 40, "a minority's fault is not the group's");
    group.report_unhealthy(3);
    let taken = write(&mut group, 40);
    assert!((29..=32).contains(&taken), "{taken}");

    let held = group.node().raft().last().index;
    group.answer(&[3]);
    group.cluster.settle();
    let (now, node) = (group.cluster.now, group.cluster.host(1).node.as_mut().unwrap());
    assert!(group.hosted.end_turn(now, node));
    assert!(group.node().raft().last().index > held);
}

#[test]
fn held_commands_do_not_delay_a_move() {
    let mut group = Group::led_by(1);
    [2, 3].into_iter().for_each(|id| group.report_unhealthy(id));
    assert!(write(&mut group, 40) < 40);
    group.relocate(3);
    group.expect(0, super::moves::ADDED);
}

#[test]
fn a_former_leader_starts_again_once_a_majority_has_been_healthy() {
    let mut group = Group::led_by(1);
    [2, 3].into_iter().for_each(|id| group.report_unhealthy(id));
    assert_eq!(write(&mut group, 25), 25);
    group.elect(2);
    group.answer(&[3]);
    group.expect(0, "");
    group.report_unhealthy(3);
    group.elect(1);
    assert_eq!(write(&mut group, 25), 25);
}
