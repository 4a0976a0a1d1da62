//! Proposals and reads from the request to its one answer: at leaders and followers, with and without a
//! leader, and across changes of leadership.

use crate::common;

use bytes::Bytes;
use common::{Cluster, Outcome, REQUEST_TIMEOUT, peer, three};
use quorate_base::NodeId;
use quorate_node::{Event, Failure, PeerMessage, Reason};
use quorate_raft::{Body, Priority, RoleKind};

fn not_done(why: Reason) -> Outcome {
    Outcome::Failed(Failure::NotDone(why))
}

fn unknown(why: Reason) -> Outcome {
    Outcome::Failed(Failure::Unknown(why))
}

#[test]
fn a_single_voter_leads_at_once_and_commits_alone() {
    let mut cluster = Cluster::new(1, |_| {});
    cluster.settle();
    assert_eq!(cluster.node(1).raft().role(), RoleKind::Leader);
    cluster.write(1, "a");
    let read = cluster.read(1, true);
    assert_eq!(cluster.outcome(read), Outcome::Read(1));
    assert_eq!(cluster.now, 1, "none of it takes a timer");
}

#[test]
fn each_member_takes_proposals_and_all_apply_the_same() {
    let mut cluster = Cluster::new(3, |_| {});
    cluster.elect();
    let tokens: Vec<_> = (0..30)
        .map(|i| cluster.propose(1 + i % 3, format!("command {i}")))
        .collect();
    for (n, token) in tokens.into_iter().enumerate() {
        let outcome = cluster.outcome(token);
        assert!(
            matches!(outcome, Outcome::Applied(_)),
            "proposal {n}: {outcome:?}"
        );
    }
    cluster.converge();
    assert_eq!(cluster.host(1).machine.commands.len(), 30);
}

#[test]
fn many_proposals_share_one_write() {
    let mut cluster = Cluster::new(1, |_| {});
    cluster.settle();
    (0..100).for_each(|i| _ = cluster.propose(1, format!("{i}")));
    let node = cluster.host(1).node.as_mut().unwrap();
    assert_eq!(node.take_effects().log.len(), 1);
}

#[test]
fn reads_at_followers_see_every_write_acknowledged_before() {
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.elect();
    for i in 1..=10 {
        cluster.write(leader, format!("{i}"));
        for id in 1..=3 {
            let read = cluster.read(id, true);
            assert_eq!(cluster.outcome(read), Outcome::Read(i));
        }
    }
}

#[test]
fn only_a_leader_confirms_its_leadership() {
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.elect();
    let follower = cluster.follower();
    let (here, there) = (cluster.read(leader, false), cluster.read(follower, false));
    assert_eq!(cluster.outcome(here), Outcome::Read(0));
    assert_eq!(cluster.outcome(there), not_done(Reason::LeaderChanged));
}

#[test]
fn an_isolated_leader_cannot_confirm_its_leadership() {
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.elect();
    cluster.isolate(leader);
    let read = cluster.read(leader, false);
    let outcome = cluster.outcome(read);
    assert!(
        matches!(outcome, Outcome::Failed(Failure::NotDone(_))),
        "{outcome:?}"
    );
}

#[test]
fn requests_without_a_leader_wait_for_one() {
    let mut cluster = Cluster::new(3, |_| {});
    let (write, read) = (cluster.propose(2, "early"), cluster.read(3, true));
    assert!(matches!(cluster.outcome(write), Outcome::Applied(_)));
    assert!(matches!(cluster.outcome(read), Outcome::Read(_)));
}

#[test]
fn requests_fail_as_not_done_if_no_leader_appears() {
    let mut cluster = Cluster::new(3, |_| {});
    (1..=3).for_each(|id| cluster.isolate(id));
    let (write, read) = (cluster.propose(2, "early"), cluster.read(2, true));
    assert_eq!(cluster.outcome(write), not_done(Reason::NoLeader));
    assert_eq!(cluster.outcome(read), not_done(Reason::NoLeader));
    assert!(cluster.now >= REQUEST_TIMEOUT);
    cluster.heal();
    cluster.elect();
    cluster.converge();
    assert!(cluster.host(1).machine.commands.is_empty());
}

#[test]
fn proposals_that_wait_for_a_leader_are_limited() {
    let mut cluster = Cluster::new(3, |config| (config.max_held, config.max_held_bytes) = (3, 100));
    (1..=3).for_each(|id| cluster.isolate(id));
    let large = cluster.propose(1, vec![0; 101]);
    assert_eq!(cluster.outcome(large), not_done(Reason::Busy));
    let tokens: Vec<_> = (0..4).map(|_| cluster.propose(1, "small")).collect();
    assert_eq!(cluster.outcome(tokens[3]), not_done(Reason::Busy));
    cluster.heal();
    assert!(matches!(cluster.outcome(tokens[0]), Outcome::Applied(_)));
}

#[test]
fn a_command_over_the_limit_is_refused() {
    let mut cluster = Cluster::new(1, |config| config.max_proposal = 10);
    let (fits, over) = (cluster.propose(1, vec![0; 10]), cluster.propose(1, vec![0; 11]));
    assert!(matches!(cluster.outcome(fits), Outcome::Applied(_)));
    assert_eq!(cluster.outcome(over), not_done(Reason::TooLarge));
}

#[test]
fn a_leader_holds_what_is_too_much_to_commit_at_once_and_refuses_more() {
    let mut cluster = Cluster::new(3, |config| {
        (config.limits.max_uncommitted_bytes, config.max_held_bytes) = (1000, 900);
    });
    let leader = cluster.elect();
    let follower = cluster.follower();
    cluster.filter = Box::new(|_, _, message| !matches!(message, PeerMessage::Append { .. }));
    // The log takes two, and three are held.
    let mut tokens: Vec<_> = (0..3).map(|_| cluster.propose(leader, vec![0; 300])).collect();
    tokens.push(cluster.propose(follower, vec![0; 300]));
    cluster.settle();
    tokens.push(cluster.propose(leader, vec![0; 300]));
    for over in [leader, follower] {
        let token = cluster.propose(over, vec![0; 300]);
        assert_eq!(cluster.outcome(token), not_done(Reason::Busy));
    }
    cluster.filter = Box::new(|_, _, _| true);
    for (n, token) in tokens.into_iter().enumerate() {
        let outcome = cluster.outcome(token);
        assert!(
            matches!(outcome, Outcome::Applied(_)),
            "proposal {n}: {outcome:?}"
        );
    }
}

#[test]
fn a_proposal_overwritten_by_another_leader_fails_as_not_done() {
    let mut cluster = Cluster::new(3, |_| {});
    let old = cluster.elect();
    cluster.isolate(old);
    let lost = cluster.propose(old, "lost");
    cluster.settle();
    let new = cluster.successor(old);
    cluster.write(new, "kept");
    assert!(
        !cluster.outcomes.contains_key(&lost),
        "the old leader cannot know yet"
    );
    cluster.heal();
    assert_eq!(cluster.outcome(lost), not_done(Reason::LeaderChanged));
    cluster.converge();
    assert_eq!(cluster.host(old).machine.commands, [Bytes::from("kept")]);
}

#[test]
fn a_forwarded_proposal_is_unknown_when_the_link_breaks() {
    let (mut cluster, leader, follower) = three();
    cluster.filter = Box::new(|_, _, message| !matches!(message, PeerMessage::Forward { .. }));
    let token = cluster.propose(follower, "into the void");
    cluster.settle();
    cluster.crash(leader);
    assert_eq!(cluster.outcome(token), unknown(Reason::LinkDown));
}

#[test]
fn a_proposal_that_was_forwarded_to_a_deposed_leader_is_executed_once() {
    let all_lost: fn(&PeerMessage) -> bool = |message| matches!(message, PeerMessage::Forward { .. });
    let entry_lost: fn(&PeerMessage) -> bool = |message| matches!(message, PeerMessage::Append { .. });
    let answers_lost: fn(&PeerMessage) -> bool =
        |message| matches!(message, PeerMessage::Accept { .. } | PeerMessage::Raft(_));
    for is_lost in [all_lost, entry_lost, answers_lost] {
        let (mut cluster, leader, follower) = three();
        cluster.filter = Box::new(move |_, _, message| !is_lost(message));
        let tokens = ["one", "two", "three"].map(|command| cluster.propose(follower, command));
        cluster.settle();
        cluster.isolate(leader);
        cluster.filter = Box::new(|_, _, _| true);
        for token in tokens {
            assert!(matches!(cluster.outcome(token), Outcome::Applied(_)));
        }
        cluster.heal();
        cluster.converge();
        assert_eq!(cluster.host(leader).machine.commands, ["one", "two", "three"]);
    }
}

#[test]
fn a_forwarded_proposal_that_a_snapshot_may_include_is_not_sent_again() {
    let mut cluster = Cluster::new(3, |config| {
        (config.keep_entries, config.keep_bytes, config.lag_bytes) = (0, 0, 0);
    });
    let leader = cluster.elect();
    let follower = cluster.follower();
    cluster.filter = Box::new(move |_, to, message| {
        to.0 != follower || !matches!(message, PeerMessage::Accept { .. } | PeerMessage::Append { .. })
    });
    let token = cluster.propose(follower, "once");
    cluster.settle();
    cluster.flush(leader);
    cluster.settle();
    cluster.filter = Box::new(|_, _, _| true);
    cluster.converge();
    assert_eq!(cluster.host(follower).restores, 1);
    cluster.isolate(leader);
    assert_eq!(cluster.outcome(token), unknown(Reason::LeaderChanged));
    assert_eq!(cluster.host(follower).machine.commands, ["once"]);
}

#[test]
fn a_proposal_is_answered_when_applied_even_if_its_acceptance_was_lost() {
    let mut cluster = Cluster::new(3, |_| {});
    cluster.elect();
    let follower = cluster.follower();
    cluster.filter = Box::new(|_, _, message| !matches!(message, PeerMessage::Accept { .. }));
    let token = cluster.propose(follower, "accepted in silence");
    assert!(matches!(cluster.outcome(token), Outcome::Applied(_)));
}

#[test]
fn a_proposal_that_could_not_be_sent_is_sent_later_under_a_new_number() {
    let mut cluster = Cluster::new(3, |_| {});
    cluster.elect();
    let follower = cluster.follower();
    let mut refusals = 3;
    cluster.queue = Box::new(move |_, _, message| {
        let refuse = matches!(message, PeerMessage::Forward { .. }) && refusals > 0;
        refusals -= i32::from(refuse);
        !refuse
    });
    let token = cluster.propose(follower, "first");
    // So many later ones arrive first that the leader ignores its old number.
    let others: Vec<_> = (0..2000)
        .map(|i| cluster.propose(follower, format!("{i}")))
        .collect();
    assert!(matches!(cluster.outcome(token), Outcome::Applied(_)));
    for other in others {
        assert!(matches!(cluster.outcome(other), Outcome::Applied(_)));
    }
    cluster.converge();
    assert_eq!(cluster.host(1).machine.commands.len(), 2001);
}

#[test]
fn a_duplicated_forwarded_command_is_done_once() {
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.elect();
    let follower = cluster.follower();
    let seen = std::rc::Rc::new(std::cell::RefCell::new(None));
    let kept = seen.clone();
    cluster.filter = Box::new(move |_, _, message| {
        if matches!(message, PeerMessage::Forward { .. }) {
            *kept.borrow_mut() = Some(message.clone());
        }
        true
    });
    cluster.write(follower, "once");
    let message = seen.borrow_mut().take().expect("it was forwarded");
    cluster.step(leader, peer(follower, message));
    cluster.write(leader, "twice");
    cluster.converge();
    assert_eq!(
        cluster.host(leader).machine.commands,
        [Bytes::from("once"), Bytes::from("twice")]
    );
}

#[test]
fn requests_go_on_during_a_leadership_transfer() {
    let mut cluster = Cluster::new(3, |_| {});
    let old = cluster.elect();
    let to = cluster.follower();
    cluster.step(old, Event::Transfer(Some(NodeId(to))));
    let during = cluster.propose(old, "during");
    assert!(matches!(cluster.outcome(during), Outcome::Applied(_)));
    assert_eq!(cluster.elect(), to);
    cluster.converge();
}

#[test]
fn a_member_avoids_leading_whatever_its_priority() {
    let mut cluster = Cluster::new(3, |config| {
        if config.id == NodeId(1) {
            config.priority = Priority::High;
        }
    });
    for avoids in [false, true, false] {
        cluster.step(1, Event::AvoidLeading(avoids));
        cluster.run_until("the right leader", |cluster| {
            cluster.leader().is_some_and(|leader| (leader == 1) != avoids)
        });
        for _ in 0..20 {
            cluster.pass(1_000_000_000);
        }
        assert_eq!(cluster.leader() == Some(1), !avoids);
    }
}

#[test]
fn a_failed_leadership_transfer_delays_proposals_only_for_a_while() {
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.elect();
    cluster.filter =
        Box::new(|_, _, message| !matches!(message, PeerMessage::Raft(m) if m.body == Body::TimeoutNow));
    cluster.step(leader, Event::Transfer(None));
    let (own, forwarded) = (
        cluster.propose(leader, "own"),
        cluster.propose(cluster.follower(), "forwarded"),
    );
    assert!(matches!(cluster.outcome(own), Outcome::Applied(_)));
    assert!(matches!(cluster.outcome(forwarded), Outcome::Applied(_)));
    assert_eq!(cluster.leader(), Some(leader));
}
