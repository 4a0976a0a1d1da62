//! The rest of a node while its state machine is damaged.

use quorate_base::DamageKind::{Corrupt, Diverged, Missing};
use quorate_base::{Damage, Index, NodeId, Term};
use quorate_node::history::Provenance;
use quorate_node::repair::{RepairEvent, RepairMessage, RepairObstacle, RepairPhase, Report};
use quorate_node::{Event, Failure, Node, PeerMessage, Reason, SnapshotOutcome, Space};
use quorate_raft::{Body, Message, Priority};

use super::script::{Script, T, entry, inspect, ready};
use super::setup;
use crate::common::snapshots::{one_behind, small};
use crate::common::{Cluster, Outcome, peer};

fn assert_refuses_requests(cluster: &mut Cluster) {
    for token in [cluster.propose(1, "x"), cluster.read(1, true)] {
        assert_eq!(
            cluster.outcome(token),
            Outcome::Failed(Failure::NotDone(Reason::Busy))
        );
    }
}

fn last_sent(member: &Script) -> Body {
    match member.frames.try_iter().last() {
        Some(PeerMessage::Raft(Message { body, .. })) => body,
        other => panic!("{other:?}"),
    }
}

fn last_acknowledged(member: &Script) -> u64 {
    match member.frames.try_iter().last() {
        Some(PeerMessage::SnapshotAck {
            len,
            outcome: SnapshotOutcome::More,
            ..
        }) => len,
        other => panic!("{other:?}"),
    }
}

fn damage(node: &mut Node, now: u64) {
    node.machine_damaged(now, Damage::new(Corrupt, "injected"));
}

#[test]
fn a_damaged_member_serves_nothing_and_keeps_an_intact_state() {
    for (kind, is_intact) in [(Corrupt, false), (Missing, false), (Diverged, true)] {
        let mut member = Script::new(3).damaged(kind);
        assert_refuses_requests(&mut member.cluster);
        assert_eq!(member.provenance.is_disputed, is_intact);
        assert_eq!(member.node().keeps_damaged_state(), is_intact);
    }
}

#[test]
fn a_sole_voter_cannot_repair_and_stays_suspended_when_it_is_polled() {
    let mut cluster = Cluster::new(1, |_| {});
    cluster.host(1).repair = Some(setup());
    cluster.host(1).provenance = Some(Provenance::default());
    cluster.start(1);
    let node = cluster.host(1).node.as_mut().unwrap();
    assert!(!node.can_repair());
    node.step_repair(1, RepairEvent::Claimed(NodeId(2)));
    node.update_history(1);
    node.step_repair(1, RepairEvent::Message(NodeId(2), RepairMessage::Poll(1)));
    assert_refuses_requests(&mut cluster);
}

#[test]
fn a_damaged_member_avoids_leading() {
    let priority = |member: &mut Script| {
        let (commit, round) = Default::default();
        member.raft(2, Body::Heartbeat { commit, round });
        match last_sent(member) {
            Body::HeartbeatResponse { priority, .. } => priority,
            other => panic!("{other:?}"),
        }
    };
    let mut member = Script::new(3);
    for (avoids, expected) in [(true, Priority::Low), (false, Priority::Normal)] {
        member.step(Event::AvoidLeading(avoids));
        assert_eq!(priority(&mut member), expected);
    }
    assert_eq!(priority(&mut member.damaged(Corrupt)), Priority::Low);

    let mut leader = Script::new(3);
    leader.lead();
    assert_eq!(last_sent(&leader.damaged(Corrupt)), Body::TimeoutNow);
}

#[test]
fn damage_closes_the_open_views_and_cancels_the_requested_ones() {
    let mut member = Script::new(3);
    member.receive(2, inspect(3, 1, 2));
    member.digest(Some(7));
    member.call(|node, now| {
        node.step_repair(now, RepairEvent::Message(NodeId(2), inspect(2, 1, 2)));
        damage(node, now);
    });
    assert_eq!((member.cluster.open_views(), member.views.len()), (0, 0));
}

#[test]
fn a_damaged_leader_opens_no_snapshot_for_a_follower() {
    let (mut cluster, behind, leader) = one_behind(small);
    cluster.crash(6 - behind - leader);
    cluster.crash(leader);
    cluster.host(leader).repair = Some(setup());
    cluster.host(leader).open_stalled = true;
    cluster.start(leader);
    let now = cluster.now;
    damage(cluster.host(leader).node.as_mut().unwrap(), now);
    cluster.heal();
    assert_eq!(cluster.elect(), leader);
    cluster.pass(T / 2);
    assert!(!cluster.host(leader).waits_for_view());
}

/// A damaged member with five committed entries, which a healthy member would keep for slow followers.
fn with_log(is_disputed: bool) -> Script {
    let mut member = Script::new(3);
    if is_disputed {
        member.receive(2, inspect(3, 5, 2));
        member.digest(Some(7));
        member.receive(3, RepairMessage::Disputed(5));
    }
    let mut member = member.damaged(Corrupt);
    member.commit(5);
    member
}

/// Runs a comparison, after which these voters report the same state after entry `last`.
fn verify(member: &mut Script, voters: &[u64], last: u64) {
    member.reports("ii");
    let round = member.round;
    for id in 2..=3 {
        let report = if voters.contains(&id) {
            ready(last, 7)
        } else {
            Report::Unreadable
        };
        member.receive(id, RepairMessage::Report(round, report));
    }
    assert_eq!(member.progress().phase, RepairPhase::Fetching);
}

/// The bytes of the entries that `with_log` commits.
fn log_bytes() -> u64 {
    let mut member = with_log(false);
    member.node().raft().log().bytes_between(Index(0), Index(5))
}

/// The source sends the next byte of a snapshot of zeros.
fn send_byte(member: &mut Script, offset: u64, size: u64) {
    let chunk = PeerMessage::SnapshotChunk {
        stream: 1,
        term: Term(0),
        offset,
        bytes: vec![0].into(),
        crc: crc32c::crc32c(&vec![0; offset as usize + 1]),
        done: offset + 1 == size,
    };
    member.step(peer(member.progress().source.unwrap().0, chunk));
}

/// Runs a round in which the source sends a snapshot for as long as the member takes it. Returns the bytes sent.
fn attempt(member: &mut Script, voters: &[u64], size: u64) -> u64 {
    verify(member, voters, 5);
    member.begin_snapshot(member.progress().source.unwrap().0, 0, entry(5));
    let mut sent = 0;
    while member.progress().phase == RepairPhase::Fetching {
        assert_eq!(last_acknowledged(member), sent);
        send_byte(member, sent, size);
        sent += 1;
    }
    sent
}

/// A small snapshot fails twice, after which the next round may drop the log.
fn overflow(member: &mut Script) {
    member.host().staging_room = 0;
    assert_eq!([0, 1].map(|_| attempt(member, &[2, 3], 3)), [3, 1]);
}

#[test]
fn the_log_is_dropped_only_if_that_makes_enough_space() {
    for (has_sink, fitted) in [(false, 0), (false, 10), (true, 10)] {
        let largest = (fitted + log_bytes()) / if has_sink { 1 } else { 2 };
        for size in [largest, largest + 1, 10 * largest] {
            let mut setup = setup();
            setup.has_sink = has_sink;
            let mut member = Script::with(3, Some(setup), |_| {}).damaged(Corrupt);
            member.commit(5);
            member.host().staging_room = fitted as usize;
            let counted = attempt(&mut member, &[2, 3], size);
            assert_eq!(
                counted,
                size.min(largest + 1),
                "counting ends once the result is known"
            );
            assert_eq!(member.progress().obstacle, Some(RepairObstacle::NoSpace));
            assert!(member.host().staging.is_none() && member.ops.is_empty());

            for first in [1, if size == largest { 6 } else { 1 }] {
                member.pass(T);
                attempt(&mut member, &[2, 3], size);
                assert_eq!(member.node().status().first, Index(first), "{size} {fitted}");
            }
        }
    }
}

#[test]
fn the_disk_is_tried_again_after_a_count() {
    for (room, outcome) in [(usize::MAX, RepairPhase::Rebuilding), (0, RepairPhase::Comparing)] {
        // The log is too small without the space that the first attempt has found.
        let (mut member, size) = (with_log(false), log_bytes() / 2 + 1);
        member.host().staging_room = 10;
        assert_eq!(attempt(&mut member, &[2, 3], size), size);
        member.host().staging_room = room;
        attempt(&mut member, &[2, 3], size);
        assert_eq!(member.progress().phase, outcome);
        if room == 0 {
            member.pass(T);
            verify(&mut member, &[2, 3], 5);
        }
        assert_eq!(member.node().status().first, Index(1));
    }
}

#[test]
fn a_snapshot_from_the_leader_does_not_interrupt_a_count() {
    let mut member = with_log(false);
    member.host().staging_room = 0;
    verify(&mut member, &[2, 3], 5);
    member.begin_snapshot(3, 0, entry(5));
    send_byte(&mut member, 0, 3);
    member.begin_snapshot(2, 1, entry(9));
    send_byte(&mut member, 1, 3);
    assert_eq!(member.progress().bytes, 2);
    member.begin_snapshot(2, 1, entry(4));
    let (stream, len, outcome) = (1, 0, SnapshotOutcome::Done);
    let done = PeerMessage::SnapshotAck { stream, len, outcome };
    assert!(member.frames.try_iter().any(|frame| frame == done));
}

#[test]
fn a_count_is_repeated_after_a_failed_comparison() {
    let mut member = with_log(false);
    member.host().staging_room = 0;
    attempt(&mut member, &[2, 3], 3);
    member.reports("ii");
    member.reports("dd");
    member.pass(T);
    assert_eq!(attempt(&mut member, &[2, 3], 3), 3);
}

#[test]
fn one_of_two_voters_counts_no_snapshot() {
    let mut member = Script::new(2).damaged(Corrupt);
    member.commit(5);
    member.host().staging_room = 0;
    member.reports("i");
    member.receive(2, RepairMessage::Report(member.round, ready(5, 7)));
    member.begin_snapshot(2, 0, entry(5));
    send_byte(&mut member, 0, 3);
    assert_eq!(member.progress().phase, RepairPhase::Comparing);
}

#[test]
fn a_log_is_dropped_for_a_rebuild_only_if_it_is_as_large_as_the_snapshot() {
    for (size, first) in [(log_bytes(), 6), (log_bytes() + 1, 1)] {
        let mut member = with_log(false);
        attempt(&mut member, &[2, 3], size);
        member.tell(RepairEvent::NoSpace);
        member.pass(T);
        verify(&mut member, &[2, 3], 5);
        assert_eq!(member.node().status().first, Index(first));
    }
}

#[test]
fn a_pause_follows_a_round_that_could_not_drop_the_log() {
    let mut member = with_log(false);
    overflow(&mut member);
    assert_eq!(attempt(&mut member, &[3], 3), 1);
    let round = member.round;
    member.step(Event::Wake);
    assert_eq!(member.round, round);
    member.pass(T);
    assert_ne!(member.round, round);
}

#[test]
fn a_waiting_repair_keeps_its_log() {
    for space in [Space::Ok, Space::Low, Space::Out] {
        let mut member = with_log(false);
        member.step(Event::Space(space));
        member.pass(10 * T);
        assert_eq!(member.node().status().first, Index(1), "{space:?}");
    }
}

#[test]
fn the_log_is_dropped_only_if_a_snapshot_did_not_fit_and_a_quorum_has_its_entries() {
    for (case, is_dropped) in [
        ("plain", true),
        ("fits", false),
        ("wiped voter", false),
        ("old state", false),
        ("copy", true),
        ("disputed", true),
        ("disputed copy", false),
    ] {
        let mut member = with_log(case.starts_with("disputed"));
        member.set_source(3, case.ends_with("copy").then_some(2));
        if case == "fits" {
            verify(&mut member, &[2, 3], 5);
            member.begin_snapshot(3, 0, entry(5));
            member.reports("ii");
        } else {
            overflow(&mut member);
        }
        member.pass(T);
        assert_eq!(member.node().status().first, Index(1), "the reports are old");

        let voters = if case == "wiped voter" { &[3][..] } else { &[2, 3] };
        verify(&mut member, voters, if case == "old state" { 4 } else { 5 });
        // Nobody has reported these.
        member.commit(9);
        member.pass(T);
        let first = Index(if is_dropped { 6 } else { 1 });
        assert_eq!(member.node().status().first, first, "{case}");
    }
}

/// An operator may have freed space meanwhile.
#[test]
fn the_log_is_not_dropped_for_an_attempt_that_failed_before_a_wait() {
    for waits_for_voters in [false, true] {
        let mut member = with_log(false);
        overflow(&mut member);
        if waits_for_voters {
            member.pass(6 * T);
        } else {
            member.pass(T);
            // This round fails, and a pause follows.
            member.reports("ii");
            member.reports("dd");
            member.pass(T);
        }
        verify(&mut member, &[2, 3], 5);
        assert_eq!(member.node().status().first, Index(1), "{waits_for_voters}");
    }
}

#[test]
fn a_log_without_space_for_the_snapshots_last_entry_is_dropped() {
    for (space, at, is_dropped) in [
        (Space::Out, 6, true),
        (Space::Low, 6, false),
        (Space::Out, 5, false),
    ] {
        let mut member = with_log(false);
        member.step(Event::Space(space));
        verify(&mut member, &[2, 3], at);
        member.snapshot(3, 0, entry(at));
        member.pass(9 * T);
        assert_eq!(member.progress().obstacle, None, "the log may find space");
        member.pass(T);
        let obstacle = is_dropped.then_some(RepairObstacle::NoSpace);
        assert_eq!(member.progress().obstacle, obstacle, "{space:?} {at}");
        if is_dropped {
            member.pass(T);
            verify(&mut member, &[2, 3], at);
            assert_eq!(member.node().status().first, Index(6));
        }
    }
}
