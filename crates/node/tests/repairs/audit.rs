//! A comparison of all states, at the member that asks for it.

use quorate_base::{DamageKind, NodeId};
use quorate_node::handshake::FEATURE_LEVEL;
use quorate_node::repair::Absence::{Damaged, Elsewhere, Silent};
use quorate_node::repair::RepairMessage::{self, Confirmed, Disputed, Outvoted, Poll, Release};
use quorate_node::repair::{Absence, RepairOp};
use quorate_node::{About, Event, Node};
use quorate_raft::{Change, Promote};

use super::script::{Script, T, inspect, ready};

/// Begins a comparison, for which the leader chooses entry 2.
fn comparing(mut member: Script) -> Script {
    member.call(Node::compare_states);
    member.receive(2, inspect(1, member.round, 2));
    member
}

/// The members that the finished comparison has left out.
fn missing(member: &Script) -> Vec<(u64, Absence)> {
    let [RepairOp::Audited(Some(audit))] = &member.ops[..] else {
        panic!("{:?}", member.ops);
    };
    audit.missing.iter().map(|(id, why)| (id.0, *why)).collect()
}

#[test]
fn each_member_that_was_compared_learns_its_result() {
    // The results of members 2 to 5, by their initials.
    for (reports, results, absent) in [
        ("7777", "cccc", &[][..]),
        ("787e", "coc-", &[(5, Elsewhere)]),
        ("788u", "ddd-", &[(5, Damaged)]),
        ("7idu", "----", &[(3, Elsewhere), (4, Damaged), (5, Damaged)]),
    ] {
        let mut member = comparing(Script::new(5));
        member.digest(Some(7));
        let (round, mut expected) = (member.round, Vec::new());
        for (id, result) in (2..).zip(results.chars()) {
            match result {
                'c' => expected.push((id, Confirmed(round))),
                'o' => expected.push((id, Outvoted(round))),
                'd' => expected.push((id, Disputed(round))),
                _ => {}
            }
            expected.push((id, Release(round)));
        }
        assert_eq!(member.reports(reports), expected, "{reports}");
        assert_eq!(missing(&member), absent, "{reports}");
        assert_eq!(member.cluster.open_views(), 0);
    }
}

#[test]
fn disconnected_members_are_not_awaited() {
    let mut member = Script::new(5);
    member.step(Event::LinkDown(NodeId(5)));
    let mut member = comparing(member);
    member.digest(Some(7));
    member.reports("777");
    assert_eq!(missing(&member), [(5, Silent)]);
}

#[test]
fn the_leader_names_the_entry_to_all_members_whatever_level_they_claim() {
    for level in [2, FEATURE_LEVEL] {
        let mut member = Script::new(3);
        member.meet(2, level);
        member.call(Node::compare_states);
        assert_eq!(member.sent(), [(2, RepairMessage::Audit(member.round))]);
        assert!(
            member.views.is_empty(),
            "writes may be in flight, so the member must not guess the entry"
        );
    }
    let mut leader = Script::new(3);
    leader.meet(3, 2);
    leader.lead();
    let (id, promote, about) = (NodeId(4), Promote::Never, About::default().encode());
    leader
        .cluster
        .change(1, &[Change::AddLearner { id, promote, about }], false);
    leader.cluster.settle();
    leader.call(Node::compare_states);
    assert_eq!(
        leader.sent(),
        [2, 3, 4].map(|id| (id, inspect(1, leader.round, 4)))
    );
}

#[test]
fn a_digest_stays_valid_while_a_silent_member_is_polled_for_five_timeouts() {
    let mut member = comparing(Script::new(3));
    member.digest(Some(7));
    member.reports("7-");
    member.reports("i-");
    member.receive(3, RepairMessage::Report(member.round + 1, ready(2, 7)));
    let polls = [2, 3].map(|id| (id, Poll(member.round)));
    assert_eq!(member.pass(5 * T - 1), polls.repeat(9));
    member.pass(1);
    assert_eq!(missing(&member), [(3, Silent)]);
}

#[test]
fn a_working_member_gets_four_times_as_long_as_this_one_and_at_least_15_timeouts() {
    for (own, wait) in [(1, 15), (6, 24)] {
        let mut member = comparing(Script::new(3));
        member.pass(own * T);
        member.reports("7w");
        member.digest(Some(7));
        for _ in 0..wait {
            member.reports("7w");
            assert!(member.ops.is_empty());
            member.pass(T);
        }
        assert_eq!(missing(&member), [(3, Silent)]);
    }
}

#[test]
fn a_member_without_its_own_digest_has_no_result() {
    let has_none = |member: &Script| matches!(member.ops[..], [RepairOp::Audited(None), ..]);
    let mut member = comparing(Script::new(3));
    member.digest(None);
    assert!(has_none(&member), "the digest fails");

    let mut member = Script::new(3);
    member.call(Node::compare_states);
    member.pass(T);
    assert!(has_none(&member), "the leader names no entry");

    let mut member = comparing(Script::new(3));
    member.damage(DamageKind::Corrupt);
    assert!(has_none(&member), "a repair begins");
    member.ops.clear();
    member.call(Node::compare_states);
    assert!(has_none(&member), "a repair is in progress");
}
