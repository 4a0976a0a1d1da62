//! How a member answers another one's repair or comparison.

use quorate_base::DamageKind::{Corrupt, Diverged, Missing};
use quorate_base::LogId;
use quorate_node::repair::RepairMessage::{
    self, Audit, Compare, Confirmed, Disputed, Fetch, Outvoted, Poll, Release,
};
use quorate_node::repair::Report::{self, Damaged, Idle, Unreadable, Working};
use quorate_node::repair::{RepairEvent, RepairOp};
use quorate_node::{Event, PeerMessage, SnapshotOutcome};

use super::script::{Script, T, entry, inspect, ready};
use super::setup;
use crate::common::peer;

const ROUND: u64 = 50;

/// A member that was asked to report its state after this entry to member 3.
fn asked(index: u64) -> Script {
    let mut member = Script::new(3);
    member.receive(2, inspect(3, ROUND, index));
    member
}

fn poll(member: &mut Script, from: u64, round: u64) -> Report {
    match member.receive(from, Poll(round))[..] {
        [(to, RepairMessage::Report(of, report))] if (to, of) == (from, round) => report,
        ref other => panic!("{other:?}"),
    }
}

#[test]
fn the_state_machine_pauses_at_each_chosen_entry_until_the_view_is_open() {
    let mut member = asked(4);
    member.receive(2, inspect(2, ROUND, 6));
    member.commit(3);
    assert!(member.views.is_empty());
    member.commit(8);
    for (target, index) in [(3, 4), (2, 6)] {
        assert_eq!(member.host().machine.applied, entry(index));
        assert_eq!(poll(&mut member, target, ROUND), Working);
        member.digest(Some(7));
        assert_eq!(poll(&mut member, target, ROUND), ready(index, 7));
    }
    assert_eq!(member.host().machine.applied, entry(8));
}

#[test]
fn a_view_belongs_to_one_round_of_one_member() {
    let mut member = asked(2);
    member.digest(Some(7));
    assert_eq!(member.receive(2, inspect(3, ROUND, 2)), [], "a duplicate");
    for (from, round) in [(2, ROUND), (3, ROUND - 1)] {
        assert_eq!(poll(&mut member, from, round), Idle);
        member.receive(from, Release(round));
    }
    assert_eq!(poll(&mut member, 3, ROUND), ready(2, 7));
    member.receive(3, Release(ROUND));
    assert_eq!(member.cluster.open_views(), 0);
}

#[test]
fn one_digest_at_a_time_is_computed_for_each_member() {
    let mut member = asked(2);
    let (stream, at) = (member.views.remove(0), Some(entry(2)));
    member.step(Event::SnapshotOpened { stream, at });
    member.receive(3, Release(ROUND));
    member.receive(2, inspect(3, ROUND + 1, 2));
    assert!(member.views.is_empty());
    assert_eq!([2, 3].map(|id| poll(&mut member, id, ROUND + 1)), [Idle, Working]);
    member.tell(RepairEvent::Digest(stream, Some(7)));
    assert_eq!(poll(&mut member, 3, ROUND + 1), Idle);
}

#[test]
fn only_a_readable_state_at_the_chosen_entry_is_offered() {
    assert_eq!(poll(&mut asked(1), 3, ROUND), Idle, "it is past the entry");
    for (at, digest) in [
        (None, None),
        (Some(entry(2)), None),
        (Some(entry(1)), Some(7)),
        (Some(LogId::new(2, 2)), Some(7)),
    ] {
        let mut member = asked(2);
        let stream = member.views[0];
        member.step(Event::SnapshotOpened { stream, at });
        if at.is_some() {
            member.tell(RepairEvent::Digest(stream, digest));
        }
        assert_eq!(poll(&mut member, 3, ROUND), Idle, "{at:?} {digest:?}");
    }
}

#[test]
fn an_offer_ends_five_timeouts_after_the_last_poll_or_ten_without_the_entry() {
    let mut open = asked(2);
    open.digest(Some(7));
    for (mut member, left) in [(open, 5 * T), (asked(3), 2 * T)] {
        for _ in 0..2 {
            member.pass(4 * T);
            poll(&mut member, 3, ROUND);
        }
        assert_eq!(member.pass(left - 1), []);
        assert_eq!(member.pass(1), [(3, RepairMessage::Report(ROUND, Idle))]);
        assert_eq!(member.cluster.open_views(), 0);
    }
}

#[test]
fn an_offer_ends_with_its_transfer() {
    let mut member = asked(2);
    let (stream, len, outcome) = (member.views[0], 0, SnapshotOutcome::Refused);
    member.digest(Some(7));
    member.receive(3, Fetch(ROUND));
    assert_eq!(poll(&mut member, 3, ROUND), ready(2, 7));
    member.step(peer(3, PeerMessage::SnapshotAck { stream, len, outcome }));
    assert_eq!(poll(&mut member, 3, ROUND), Idle);
}

#[test]
fn a_damaged_member_tells_its_peers_whether_it_has_an_opinion() {
    for (kind, level, report) in [
        (Corrupt, 6, Unreadable),
        (Missing, 7, Unreadable),
        (Corrupt, 5, Unreadable),
        (Diverged, 6, Damaged),
    ] {
        let mut member = Script::new(3).damaged(kind);
        member.meet(3, level);
        assert_eq!(poll(&mut member, 3, ROUND), report);
        assert_eq!(
            member.receive(2, inspect(3, ROUND, 2)),
            [(3, RepairMessage::Report(ROUND, report))]
        );
    }
}

#[test]
fn only_the_leader_chooses_the_entry_even_if_it_is_damaged() {
    let mut member = Script::new(3);
    assert_eq!(member.receive(3, Compare(ROUND)), []);
    assert_eq!(member.receive(3, Audit(ROUND)), []);
    member.lead();
    assert_eq!(member.receive(3, Compare(ROUND)), [(2, inspect(3, ROUND, 3))]);
    assert_eq!(
        member.receive(2, Audit(ROUND)),
        [2, 3].map(|id| (id, inspect(2, ROUND, 3)))
    );
    assert_eq!(member.views.drain(..).count(), 2);

    let mut member = member.damaged(Corrupt);
    assert_eq!(
        member.reports("ii"),
        [2, 3].map(|id| (id, inspect(1, member.round, 3)))
    );
    assert_eq!(
        member.receive(3, Compare(ROUND + 1)),
        [(2, inspect(3, ROUND + 1, 3))]
    );
    assert_eq!(
        member.receive(3, Release(ROUND + 1)),
        [],
        "it has offered nothing"
    );
}

#[test]
fn a_result_counts_only_for_the_round_in_which_the_digest_was_reported() {
    for case @ (results, can_repair, is_disputed, is_repaired) in [
        (&[Outvoted(ROUND)][..], true, true, true),
        (&[Outvoted(ROUND)], false, true, false),
        (&[Outvoted(ROUND - 1), Disputed(ROUND - 1)], true, false, false),
        (&[Disputed(ROUND), Confirmed(ROUND - 1)], true, true, false),
        (&[Disputed(ROUND), Confirmed(ROUND)], true, false, false),
    ] {
        let mut member = Script::with(3, can_repair.then(setup), |_| {});
        member.receive(2, inspect(3, ROUND, 2));
        member.digest(Some(7));
        for result in results {
            member.receive(3, *result);
        }
        let is_outvoted = matches!(member.ops[..], [RepairOp::Outvoted(_)]);
        assert_eq!(
            (member.provenance.is_disputed, is_outvoted),
            (is_disputed, is_repaired),
            "{case:?}"
        );
        if can_repair {
            member.damage(Corrupt);
            assert_eq!(member.node().keeps_damaged_state(), is_disputed, "{case:?}");
        }
    }
}
