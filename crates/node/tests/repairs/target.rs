//! The damaged member's decisions, as `docs/internals/repair.md` states them.

use quorate_base::DamageKind::{self, Corrupt, Diverged, Missing};
use quorate_base::{LogId, NodeId};
use quorate_node::Event;
use quorate_node::repair::RepairEvent::{Rebuilt, Saved};
use quorate_node::repair::RepairMessage::{self, Compare, Fetch, Poll, Release};
use quorate_node::repair::RepairObstacle::{Disagreement, NoIntactMajority, NoQuorum, NoSpace};
use quorate_node::repair::RepairOp::{DeleteCopy, End, Rebuild, Save};
use quorate_node::repair::RepairPhase::{Comparing, Done, Failed, Fetching, Rebuilding};
use quorate_node::repair::{Ledger, Report};
use quorate_testkit::disk::MemDisk;

use super::script::{Script, T, entry, ready};
use super::setup;

/// A member that has asked for a comparison, and has got these reports.
fn compared(kind: DamageKind, reports: &str) -> Script {
    let mut member = Script::new(reports.len() as u64 + 1).damaged(kind);
    member.reports(&"i".repeat(reports.len()));
    member.reports(reports);
    member
}

/// Sends the requested snapshot, from which the driver rebuilds a state with this digest.
fn rebuild(member: &mut Script, digest: Option<u64>) {
    member.snapshot(member.progress().source.unwrap().0, 0, entry(2));
    assert!(matches!(member.ops.pop(), Some(Rebuild { digest: 7, .. })));
    member.tell(Rebuilt(digest));
}

#[test]
fn nobody_computes_a_digest_until_enough_voters_are_available() {
    // The damage, the reports, the source of member 3's state, and the obstacle.
    for case @ (kind, reports, source, obstacle) in [
        (Corrupt, "i", None, None),
        (Corrupt, "ii", Some(2), None),
        (Missing, "ui", None, None),
        (Corrupt, "i-ii", None, None),
        (Corrupt, "uuiu", None, None),
        (Corrupt, "i-", None, Some(NoQuorum)),
        (Corrupt, "iw", None, Some(NoQuorum)),
        (Corrupt, "iiu-", None, Some(NoQuorum)),
        (Corrupt, "id", None, Some(NoIntactMajority)),
        (Corrupt, "uu", None, Some(NoIntactMajority)),
        (Diverged, "ii", None, None),
        (Diverged, "iiii", Some(2), None),
        (Diverged, "iii-", Some(2), Some(NoQuorum)),
        (Diverged, "ii", Some(2), Some(Disagreement)),
        (Diverged, "i", None, Some(NoIntactMajority)),
        (Diverged, "iu", None, Some(NoIntactMajority)),
    ] {
        let mut member = Script::new(reports.len() as u64 + 1).damaged(kind);
        member.set_source(3, source);
        member.pass(5 * T - 1);
        assert_eq!(member.progress().obstacle, None, "an election may take this long");
        let asks = member.reports(reports) == [(2, Compare(member.round))];
        member.pass(1);
        assert_eq!(
            (asks, member.progress().obstacle),
            (obstacle.is_none(), obstacle),
            "{case:?}"
        );
    }
}

#[test]
fn a_repair_without_a_leader_lacks_a_quorum_until_it_has_a_source() {
    let mut member = Script::new(3).damaged(Corrupt);
    member.has_leader = false;
    member.pass(5 * T);
    assert_eq!(member.reports("ii"), []);
    assert_eq!(member.progress().obstacle, Some(NoQuorum));
    member.commit(2);
    member.reports("77");
    assert_eq!(
        (member.progress().phase, member.progress().obstacle),
        (Fetching, None)
    );
}

#[test]
fn a_verified_state_is_fetched_from_a_follower_that_has_it() {
    for (reports, source) in [
        ("7", 2),
        ("77", 3),
        ("7u", 2),
        ("777w", 3),
        ("7877", 4),
        ("uuu7", 5),
    ] {
        let mut member = compared(Corrupt, &"-".repeat(reports.len()));
        let others = (2..).take(reports.len()).filter(|id| *id != source);
        let mut expected: Vec<_> = others.map(|id| (id, Release(member.round))).collect();
        expected.push((source, Fetch(member.round)));
        assert_eq!(member.reports(reports), expected, "{reports}");
        let repeated = [Fetch, Poll].map(|message| (source, message(member.round)));
        assert_eq!(member.pass(T / 2), repeated, "{reports}");
    }
}

#[test]
fn a_round_lasts_only_while_some_state_can_still_be_verified() {
    for (kind, cases, ends, obstacle) in [
        (Corrupt, "ww 7w uw 778w 78ww d7ww", false, None),
        (Corrupt, "7i 7d dw uu 77ud", true, None),
        (Corrupt, "78 7e 7788 789w 78uu", true, Some(Disagreement)),
        (Diverged, "7u uw 77uu", true, None),
    ] {
        for reports in cases.split(' ') {
            let mut member = compared(kind, &"-".repeat(reports.len()));
            let has_ended = member.reports(reports).contains(&(2, Release(member.round)));
            let progress = member.progress();
            assert_eq!(
                (has_ended, progress.obstacle, progress.source),
                (ends, obstacle, None),
                "{kind:?} {reports}"
            );
        }
    }
}

#[test]
fn a_slow_voter_that_could_complete_a_majority_is_no_disagreement() {
    // The first reports, those that are repeated while the others time out, and the obstacle.
    for (first, repeated, obstacle) in [
        ("778w", "778-", NoQuorum),
        ("78ww", "78--", NoQuorum),
        ("778-", "778-", Disagreement),
    ] {
        let mut member = compared(Corrupt, first);
        member.pass(4 * T);
        member.reports(repeated);
        member.pass(T);
        assert_eq!(member.progress().obstacle, Some(obstacle), "{first}");
    }
}

#[test]
fn pauses_between_rounds_double_and_a_long_one_is_reported() {
    const HEARTBEAT: u64 = 5 * T / 32;
    let mut member = Script::with(3, Some(setup()), |config| config.heartbeat = HEARTBEAT).damaged(Corrupt);
    let mut pause = 0;
    while pause < 60 * T {
        member.reports("ii");
        member.reports("7i");
        assert_eq!(member.progress().obstacle, (pause >= 5 * T).then_some(NoQuorum));
        pause = (2 * pause).clamp(HEARTBEAT, 60 * T);
        assert_eq!(member.pass(pause - 1), []);
        assert_eq!(member.pass(1), [2, 3].map(|id| (id, Poll(member.round))));
    }
}

#[test]
fn late_reports_are_ignored_and_a_lost_source_is_replaced_by_the_next() {
    let mut member = compared(Corrupt, "7-");
    assert_eq!(
        member.receive(3, RepairMessage::Report(member.round - 1, ready(2, 7))),
        []
    );
    member.reports("w7");
    member.pass(5 * T - 1);
    assert_eq!(member.progress().source, Some(NodeId(3)));
    member.pass(1);
    assert_eq!(member.progress().source, None, "it is silent");

    member.pass(T);
    member.reports("ii");
    member.reports("77");
    assert_eq!(member.progress().source, Some(NodeId(2)));
    member.reports("i-");
    assert_eq!(member.progress().source, None, "it has closed its view");
}

#[test]
fn only_the_requested_snapshot_is_staged_and_recorded_as_the_source() {
    for (from, index, is_taken) in [(3, 2, true), (2, 2, false), (3, 3, false)] {
        let mut member = compared(Corrupt, "77");
        member.begin_snapshot(from, 0, entry(index));
        assert_eq!(member.host().staging.is_some(), is_taken);
        assert_eq!(member.provenance.source, is_taken.then_some(NodeId(from)));
    }
}

#[test]
fn a_snapshot_is_used_once_its_entry_is_committed_here_and_never_to_go_back() {
    // The phases before and after entry 3 is committed.
    for (at, before, after) in [
        (entry(1), Comparing, Comparing),
        (entry(2), Rebuilding, Rebuilding),
        (entry(3), Fetching, Rebuilding),
        (entry(4), Fetching, Fetching),
        (LogId::new(2, 3), Fetching, Comparing),
    ] {
        let mut member = compared(Corrupt, "-");
        member.receive(
            2,
            RepairMessage::Report(member.round, Report::Ready { at, digest: 7 }),
        );
        member.snapshot(2, 0, at);
        assert_eq!(member.progress().phase, before, "{at}");
        member.commit(3);
        assert_eq!(member.progress().phase, after, "{at}");
    }
}

#[test]
fn a_snapshot_from_the_leader_takes_precedence_and_only_moves_the_log() {
    let mut member = compared(Corrupt, "ee");
    member.snapshot(3, 0, entry(3));
    member.begin_snapshot(2, 1, entry(9));
    assert_eq!(member.progress().phase, Comparing);
    member.pass(T);
    assert_eq!(member.reports("ii"), []);
    member.snapshot(2, 1, entry(9));
    assert_eq!(member.sent(), [(2, Compare(member.round))]);
    assert_eq!(member.node().raft().log().base().last, entry(9));
    assert!(member.host().restores == 0 && member.host().staging.is_none());
}

#[test]
fn a_lack_of_space_for_the_snapshot_is_reported_until_one_fits() {
    let mut member = compared(Corrupt, "77");
    member.step(Event::StageFailed { stream: 9 });
    member.begin_snapshot(3, 0, entry(2));
    member.step(Event::StageFailed { stream: 9 });
    assert_eq!(member.progress().obstacle, None, "that was another transfer");
    member.step(Event::StageFailed { stream: 1 });
    assert_eq!(member.progress().obstacle, Some(NoSpace));
    member.reports("-i");
    member.pass(T);
    member.reports("ii");
    member.reports("77");
    assert_eq!(member.progress().obstacle, Some(NoSpace));
    member.snapshot(2, 0, entry(2));
    assert_eq!(member.progress().obstacle, None);
}

#[test]
fn a_rebuilt_state_is_a_copy_unless_independent_voters_have_verified_it() {
    for (reports, source_of_3, own) in [
        ("77", None, None),
        ("77", Some(2), Some(2)),
        ("u7", None, Some(3)),
    ] {
        let mut member = compared(Corrupt, "--");
        member.set_source(3, source_of_3);
        member.reports(reports);
        rebuild(&mut member, Some(7));
        assert_eq!(member.provenance.source, own.map(NodeId));
    }
}

#[test]
fn each_wrong_rebuild_counts_toward_the_limit() {
    let mut member = Script::new(3).damaged(Corrupt);
    for digest in [Some(8), None, Some(8)] {
        member.reports("ii");
        member.reports("77");
        rebuild(&mut member, digest);
        assert!(matches!(member.ops.pop(), Some(Save(ledger)) if ledger.damage().is_some()));
        member.tell(Saved(true));
    }
    assert!(matches!(&member.ops[..], [End(end)] if end.phase == Failed));
    assert!(member.node().is_machine_stopped());
}

#[test]
fn a_repair_begins_only_when_the_latest_ledger_is_saved() {
    let mut member = compared(Corrupt, "77");
    rebuild(&mut member, Some(7));
    member.damage(Missing);
    assert!(matches!(member.ops[..], [DeleteCopy, Save(_), Save(_)]));
    member.ops.clear();
    member.tell(Saved(true));
    assert_eq!(member.pass(T), [], "that was the end of the previous repair");
    member.tell(Saved(false));
    member.damage(Diverged);
    assert_eq!(member.pass(T), []);
    assert_eq!(member.progress().obstacle, Some(NoSpace));
    assert!(matches!(&member.ops[..], [Save(ledger)] if ledger.damage().unwrap().kind() == Missing));
    member.tell(Saved(true));
    assert_eq!(member.sent(), [2, 3].map(|id| (id, Poll(member.round))));
    assert_eq!(member.node().recent_repairs(), 2);
}

#[test]
fn a_start_deletes_the_damaged_copy_only_after_a_completed_repair() {
    let mut member = Script::new(3);
    assert!(member.ops.is_empty());
    member.damage(Corrupt);
    member.tell(Saved(true));
    member.reports("ii");
    member.reports("77");
    rebuild(&mut member, Some(7));
    member.tell(Saved(true));
    let [Save(begun), DeleteCopy, Save(completed), End(end)] = &member.ops[..] else {
        panic!("{:?}", member.ops);
    };
    assert_eq!(end.phase, Done);
    for (ledger, is_repaired) in [(begun, false), (completed, true)] {
        let (disk, mut setup) = (MemDisk::default(), setup());
        ledger.save(&disk).unwrap();
        setup.ledger = Ledger::load(&disk).unwrap();
        let mut restarted = Script::with(3, Some(setup), |_| {});
        assert_eq!(
            restarted.ops.iter().any(|op| matches!(op, DeleteCopy)),
            is_repaired
        );
        assert_eq!(restarted.node().is_machine_stopped(), !is_repaired);
    }
}
