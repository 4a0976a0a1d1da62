//! Covers and votes, with which half of the voters continue.

use quorate_base::{Damage, DamageKind, NodeId, Term};
use quorate_node::{Event, PeerMessage, Space};
use quorate_raft::{Body, Change, Message, Promote};

use super::outage;
use super::sites::{MS, Sites};
use crate::common::peer;

/// Member 1 has taken over from the isolated member 2.
pub fn covered() -> Sites {
    let mut sites = Sites::new(2);
    sites.cluster.isolate(2);
    sites.expect(1, 600, "500 read, 501 cover, 502 copies {1}");
    sites
}

#[test]
fn only_a_leader_with_exactly_half_of_the_voters_writes_a_cover() {
    for (size, reached, expected) in [
        (2, 1, "500 read, 501 cover, 502 copies {1}"),
        (3, 2, ""),
        (3, 1, "2000 steps down"),
        (4, 3, ""),
        (4, 2, "500 read, 501 cover, 502 copies {1, 2}"),
        (4, 1, "2000 steps down"),
    ] {
        let mut sites = Sites::new(size);
        (reached + 1..=size).for_each(|id| sites.cluster.crash(id));
        sites.expect(1, 3000, expected);
        assert!(
            !sites.node(1).raft().hears_from(NodeId(size)),
            "quorum checks continue"
        );
    }
}

#[test]
fn a_leader_does_not_wait_for_a_follower_that_has_exited_unless_it_reconnects() {
    for (reconnects, expected) in [
        (false, "0 read, 1 cover, 2 copies {1}"),
        (true, "500 read, 501 cover, 502 copies {1}"),
    ] {
        let mut sites = Sites::new(2);
        sites.kill(2);
        if reconnects {
            sites.cluster.link_up(1, 2);
        }
        sites.expect(1, 1000, expected);
    }
}

#[test]
fn a_follower_that_only_campaigns_counts_as_silent() {
    let mut sites = Sites::new(2);
    sites.cluster.crash(2);
    sites.pass(400);
    let (term, next, last) = (Term(1), Term(2), sites.node(1).raft().last());
    let body = Body::PreVote { next, last };
    sites
        .cluster
        .step(1, peer(2, PeerMessage::Raft(Message { term, body })));
    sites.expect(1, 1000, "100 read, 101 cover, 102 copies {1}");
}

#[test]
fn a_leader_waits_for_a_slow_follower_until_it_lags_by_two_timeouts() {
    let mut sites = Sites::new(2);
    sites.cluster.host(2).disk_stalled = true;
    sites.cluster.propose(1, "a");
    sites.expect(1, 1500, "");
    // When the follower acknowledges this entry, the leader already has the next one.
    sites.cluster.propose(1, "b");
    sites.cluster.advance();
    sites.cluster.unstall(2);
    sites.cluster.host(2).disk_stalled = true;
    sites.expect(1, 3000, "500 read, 501 cover, 502 copies {1}");
}

#[test]
fn a_follower_that_catches_up_at_the_last_moment_is_not_left_out() {
    let mut sites = Sites::new(2);
    sites.pass(50);
    sites.cluster.host(2).disk_stalled = true;
    sites.cluster.propose(1, "a");
    sites.expect(1, 1999, "");
    sites.cluster.now += MS;
    sites.cluster.unstall(2);
    sites.expect(1, 1000, "");
}

#[test]
fn a_followers_lag_counts_from_the_start_of_the_term() {
    let mut sites = Sites::new(2);
    sites.transfer(1, 2);
    sites.expect(1, 3000, "0 steps down");
    sites.transfer(2, 1);
    sites.expect(1, 3000, "0 leads term 3, 0 read, 1 touch");
}

#[test]
fn a_slow_store_costs_neither_a_leader_nor_a_candidate_its_term() {
    let candidate = "0 read, 2500 vote, 5000 leads term 2, 5000 cover, 7500 copies {2}, 7500 touch";
    for (survivor, expected) in [(1, "0 read, 2500 cover, 5000 copies {1}"), (2, candidate)] {
        let mut sites = Sites::new(2);
        sites.latency = 2500;
        sites.kill(3 - survivor);
        sites.expect(survivor, 8000, expected);
    }
}

#[test]
fn a_routine_check_delays_neither_a_vote_nor_another_election() {
    let checking = |size| {
        let mut sites = Sites::new(size);
        sites.latency = 5000;
        sites.restart(2);
        sites.expect(2, 100, "0 unchecked, 0 read");
        sites.kill(1);
        sites
    };
    // The reply to the check arrives at 4900, and is ignored.
    checking(2).expect(2, 4999, "0 read");

    let mut sites = checking(3);
    sites.cluster.filter = Box::new(|from, _, sent| match sent {
        PeerMessage::Raft(it) => from.0 == 2 || matches!(it.body, Body::PreVoteResponse { .. }),
        _ => true,
    });
    sites.pass(2500);
    assert!(sites.node(2).raft().term() > Term(2));
}

#[test]
fn a_leader_that_cannot_write_its_cover_backs_off_and_steps_down() {
    let mut sites = Sites::new(2);
    sites.fault = outage();
    sites.kill(2);
    sites.expect(1, 100, "0 read, 1 unreachable, 11 read, 32 read, 73 read");
    sites.expect(1, 2000, "54 read, 215 read, 536 read, 1177 read, 1900 steps down");
}

#[test]
fn a_leader_that_cannot_serve_does_not_lock_the_other_half_out() {
    for is_full in [true, false] {
        let mut sites = Sites::new(2);
        let now = sites.cluster.now;
        sites.kill(2);
        if is_full {
            sites.cluster.step(1, Event::Space(Space::Out));
        } else {
            sites
                .node(1)
                .machine_damaged(now, Damage::new(DamageKind::Corrupt, "injected"));
        }
        sites.expect(1, 5000, "0 unchecked, 2000 steps down");
    }
}

#[test]
fn a_candidate_waits_for_one_timeout_unless_all_missing_voters_have_exited() {
    let mut sites = Sites::new(4);
    sites.kill(1);
    sites.kill(4);
    sites.expect(
        2,
        1000,
        "0 read, 1 vote, 2 leads term 2, 2 cover, 3 copies {2, 3}, 3 touch",
    );

    let mut sites = Sites::new(4);
    sites.pass(50);
    sites.kill(1);
    sites.cluster.crash(4);
    sites.expect(2, 950, "950 read");
}

#[test]
fn an_outdated_member_asks_once_per_timeout_and_says_so_until_it_has_a_leader() {
    let mut sites = covered();
    sites.cluster.step(2, Event::Gone(NodeId(1)));
    sites.expect(
        2,
        2500,
        "0 read, 1 unchecked, 1 outdated by {1}, 1001 read, 2002 read",
    );
    sites.cluster.heal();
    sites.expect(2, 500, "100 current");
}

#[test]
fn a_higher_term_in_the_record_matters_only_to_a_leader_or_a_candidate() {
    let mut sites = Sites::new(2);
    sites.stored.as_mut().unwrap().record.term = Term(9);
    sites.restart(2);
    sites.pass(100);
    sites.transfer(1, 2);
    sites.expect(2, 100, "0 leads term 2, 0 read, 1 steps down");
}

#[test]
fn a_cover_ends_later_each_time_until_the_term_has_lasted_for_128_timeouts() {
    let mut sites = covered();
    for (term, away, hold) in [
        (2, 0, 1000),
        (3, 0, 2000),
        (4, 0, 4000),
        (5, 0, 4000),
        (6, 127_300, 1000),
    ] {
        sites.pass(away);
        sites.cluster.heal();
        let end = 100 + hold;
        sites.pass(end - 1);
        sites.expect(1, 1, &format!("1 leads term {term}, 1 all copies, 1 read"));
        sites.expect(1, 100, "1 touch");
        sites.cluster.isolate(2);
        sites.expect(1, 600, "500 read, 501 cover, 502 copies {1}");
    }
}

#[test]
fn a_cover_that_may_have_been_written_is_ended_too() {
    let mut sites = Sites::new(2);
    sites.kill(2);
    sites.expect(1, 1, "0 read, 1 cover");
    sites.fault = outage();
    sites.expect(1, 4, "1 unreachable");
    sites.restart(2);
    sites.expect(1, 4000, "1000 leads term 2, 1000 read");
}

#[test]
fn a_cover_ends_as_soon_as_a_failed_transfer_allows() {
    let mut sites = covered();
    sites.cluster.heal();
    sites.pass(500);
    sites.lose(|body| *body == Body::TimeoutNow);
    sites.transfer(1, 2);
    sites.expect(
        1,
        2000,
        "1000 leads term 2, 1000 all copies, 1000 read, 1001 touch",
    );
}

#[test]
fn another_half_needs_another_term() {
    let mut sites = Sites::new(4);
    sites.kill(3);
    sites.kill(4);
    sites.expect(1, 100, "0 read, 1 cover, 2 copies {1, 2}");
    sites.cluster.propose(1, "a");
    sites.pass(0);
    sites.kill(2);
    sites.expect(1, 100, "");
    sites.restart(3);
    sites.expect(1, 1, "0 steps down, 0 all copies, 0 read, 1 vote");
    sites.pass(100);
    assert_eq!(sites.status(1).copies, Some([1, 3].map(NodeId).into()));
}

#[test]
fn a_single_voter_keeps_its_term_and_reports_one_copy_only_while_it_awaits_another() {
    let add = |id, promote| Change::AddLearner {
        id: NodeId(id),
        promote,
        about: Box::default(),
    };
    let mut sites = covered();
    sites.change(Change::Remove(NodeId(2)));
    sites.expect(1, 2000, "0 all copies");
    sites.cluster.join(3);
    sites.change(add(3, Promote::Never));
    sites.expect(1, 200, "");
    sites.change(add(4, Promote::WhenCaughtUp));
    sites.expect(1, 200, "0 copies {1}");
    assert_eq!(sites.status(3).copies, None);
}

#[test]
fn neither_checks_nor_a_rival_starve_a_takeover_through_a_slow_store() {
    let mut sites = Sites::new(4);
    sites.latency = 2500;
    for id in 1..=4 {
        sites.node(id).check_witness();
    }
    sites.pass(5000);
    sites.cluster.isolate(1);
    sites.cluster.isolate(4);
    sites.pass(4600);
    sites.stored.as_mut().unwrap().sequence += 1;
    sites.pass(12_000);
    assert!([2, 3].iter().any(|id| sites.status(*id).copies.is_some()));
    assert_eq!(sites.node(2).raft().term(), Term(2));
}

#[test]
fn the_members_of_a_half_take_turns_in_asking() {
    let mut sites = Sites::new(4);
    sites.latency = 200;
    sites.kill(1);
    sites.cluster.crash(4);
    sites.expect(3, 1100, "1100 read");
}

#[test]
fn a_new_leader_does_not_wait_for_a_voter_that_only_forwards_requests() {
    let mut sites = Sites::new(4);
    sites.latency = 600;
    sites.cluster.host(4).disk_stalled = true;
    sites.kill(1);
    while sites.node(4).raft().leader().is_none_or(|id| id == NodeId(1)) {
        sites.pass(10);
    }
    for _ in 0..15 {
        sites.cluster.propose(4, "a");
        sites.pass(100);
    }
    assert!([2, 3].iter().any(|id| sites.status(*id).copies.is_some()));
}
