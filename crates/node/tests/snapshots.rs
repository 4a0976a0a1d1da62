//! Snapshots to followers that are too far behind, with lost pieces, broken links, changes of leader and
//! crashes.

use crate::common;

use std::cell::RefCell;
use std::rc::Rc;

use common::snapshots::{Traffic, WINDOW, one_behind, restores, size, small, staged};
use common::{Cluster, Outcome, peer};
use quorate_base::{Index, NodeId};
use quorate_node::{Event, Failure, PeerMessage, Reason};

#[test]
fn a_follower_too_far_behind_gets_a_snapshot_and_continues_from_there() {
    let (mut cluster, slow, leader) = one_behind(small);
    cluster.heal();
    cluster.converge();
    assert_eq!(cluster.host(slow).restores, 1);
    assert_eq!(cluster.open_views(), 0, "views are closed");
    cluster.write(slow, "after");
    cluster.converge();
    cluster.crash(slow);
    cluster.start(slow);
    cluster.write(leader, "once more");
    cluster.converge();
    assert_eq!(cluster.host(slow).restores, 1, "the snapshot was kept");
}

#[test]
fn a_link_that_breaks_before_the_first_acknowledgement_causes_no_snapshot() {
    let (mut cluster, follower, leader) = one_behind(small);
    cluster.heal();
    cluster.converge();
    cluster.isolate(follower);
    cluster.crash(leader);
    cluster.start(leader);
    let leader = cluster.elect();
    cluster.step(leader, Event::LinkDown(NodeId(follower)));
    cluster.heal();
    let traffic = Traffic::of(&mut cluster);
    cluster.converge();
    assert_eq!(traffic.begins(), 0);
}

#[test]
fn a_wiped_member_gets_a_snapshot() {
    let (mut cluster, slow, _) = one_behind(small);
    cluster.crash(slow);
    cluster.host(slow).log = common::LogDisk::default();
    cluster.host(slow).saved = common::Machine::default();
    cluster.start(slow);
    cluster.heal();
    cluster.converge();
    assert_eq!(cluster.host(slow).restores, 1);
}

#[test]
fn lost_pieces_are_sent_again() {
    let (mut cluster, slow, _) = one_behind(|config| {
        small(config);
        config.chunk_bytes = 1000;
    });
    cluster.heal();
    let traffic = Traffic::default();
    let (mut seen, inside) = (0, traffic.clone());
    cluster.filter = Box::new(move |_, to, message| {
        inside.count(to, message);
        let part = matches!(
            message,
            PeerMessage::SnapshotChunk { .. } | PeerMessage::SnapshotAck { .. }
        );
        seen += usize::from(part);
        !part || seen % 5 != 0
    });
    cluster.converge();
    assert_eq!(restores(&cluster, slow), 1);
    assert!(
        traffic.begins() < 10,
        "a lost piece does not mean another transfer"
    );
}

#[test]
fn staged_pieces_survive_a_broken_link() {
    let (mut cluster, slow, leader) = one_behind(small);
    let (traffic, bytes) = (Traffic::of(&mut cluster), size(&cluster, leader));
    // The link breaks in the middle.
    traffic.stop_after(&mut cluster, 1000);
    cluster.heal();
    cluster.run_until("a part of it", |cluster| staged(cluster, slow) >= 800);
    cluster.break_link(slow);
    cluster.queue = Box::new(|_, _, _| true);
    cluster.link_up(leader, slow);
    cluster.settle();
    assert_eq!(restores(&cluster, slow), 1, "no timer is needed for it");
    let again = (WINDOW * 100) as u64;
    assert!(
        traffic.to(slow) <= bytes + again,
        "what was staged is not sent again"
    );
    cluster.converge();
}

#[test]
fn a_damaged_piece_is_refused() {
    let (mut cluster, slow, leader) = one_behind(small);
    let traffic = Traffic::default();
    let first = Rc::new(RefCell::new(None));
    let (inside, taken) = (traffic.clone(), first.clone());
    cluster.filter = Box::new(move |_, to, message| {
        inside.count(to, message);
        let take = matches!(message, PeerMessage::SnapshotChunk { .. }) && taken.borrow().is_none();
        if take {
            *taken.borrow_mut() = Some(message.clone());
        }
        !take
    });
    cluster.heal();
    cluster.run_until("the first piece", |_| first.borrow().is_some());
    let mut damaged = first.borrow().clone().expect("just seen");
    if let PeerMessage::SnapshotChunk { bytes, .. } = &mut damaged {
        let mut flipped = bytes.to_vec();
        flipped[7] ^= 1;
        *bytes = flipped.into();
    }
    cluster.step(slow, peer(leader, damaged));
    cluster.converge();
    assert!(traffic.refused() > 0);
    assert_eq!(restores(&cluster, slow), 1);
}

#[test]
fn a_transfer_fails_if_the_follower_stages_nothing_more() {
    let (mut cluster, slow, _) = one_behind(small);
    let host = cluster.host(slow);
    (host.staging_room, host.staging_silent) = (500, true);
    cluster.heal();
    cluster.run_until("the transfer", |cluster| cluster.open_views() > 0);
    let traffic = Traffic::of(&mut cluster);
    cluster.run_until("another transfer", |_| traffic.streams() > 1);
    cluster.host(slow).staging_room = usize::MAX;
    cluster.converge();
    assert_eq!(cluster.host(slow).restores, 1);
}

#[test]
fn a_view_that_opens_after_its_transfer_ended_is_closed() {
    let (mut cluster, slow, leader) = one_behind(small);
    cluster.host(leader).open_stalled = true;
    cluster.heal();
    cluster.run_until("a transfer", |cluster| {
        cluster.hosts[&NodeId(leader)].waits_for_view()
    });
    let other = 6 - slow - leader;
    cluster.step(leader, Event::Transfer(Some(NodeId(other))));
    cluster.run_until("the new leader", |cluster| cluster.leader() == Some(other));
    cluster.converge();
    cluster.unstall(leader);
    cluster.settle();
    assert_eq!(cluster.open_views(), 0);
}

#[test]
fn a_snapshot_whose_install_is_durable_is_restored_after_a_crash() {
    let (mut cluster, slow, leader) = one_behind(small);
    cluster.host(slow).restore_stalled = true;
    cluster.heal();
    cluster.run_until("the install", |cluster| {
        cluster.hosts[&NodeId(slow)].log.last() >= Index(40) && cluster.hosts[&NodeId(slow)].restores == 0
    });
    cluster.crash(slow);
    assert!(cluster.host(slow).machine.applied.index < Index(40));
    cluster.start(slow);
    assert_eq!(cluster.host(slow).restores, 1, "before anything else");
    cluster.write(leader, "after");
    cluster.converge();
}

/// The state machine needs the staging file until then.
#[test]
fn after_a_restart_the_next_snapshot_waits_until_the_last_one_is_restored() {
    let (mut cluster, slow, leader) = one_behind(small);
    cluster.host(slow).restore_stalled = true;
    cluster.heal();
    cluster.run_until("the install", |cluster| {
        cluster.hosts[&NodeId(slow)].log.last() >= Index(40)
    });
    cluster.crash(slow);
    (0..40).for_each(|i| cluster.write(leader, format!("later {i:040}")));
    for id in (1..=3).filter(|id| *id != slow) {
        cluster.flush(id);
    }
    let traffic = Traffic::of(&mut cluster);
    cluster.host(slow).restore_stalled = true;
    cluster.start(slow);
    cluster.run_until("the next one, offered twice", |_| traffic.begins() > 1);
    cluster.unstall(slow);
    cluster.converge();
    assert_eq!(cluster.host(slow).restores, 2);
}

/// An isolated leader made this many proposals, and the others went on without it. It has installed their
/// snapshot, but its machine has not restored it yet. Also returns the token of the first proposal.
fn deposed(proposals: u64) -> (Cluster, u64, u64) {
    let mut cluster = Cluster::new(3, small);
    let old = cluster.elect();
    cluster.isolate(old);
    let first = cluster.propose(old, "lost");
    for i in 1..proposals {
        cluster.propose(old, format!("lost {i}"));
    }
    let new = cluster.successor(old);
    (0..40).for_each(|i| cluster.write(new, format!("command {i:040}")));
    for id in (1..=3).filter(|id| *id != old) {
        cluster.flush(id);
    }
    cluster.settle();
    assert!(!cluster.outcomes.contains_key(&first), "it cannot know yet");
    cluster.host(old).restore_stalled = true;
    cluster.heal();
    cluster.run_until("the install", |cluster| {
        let raft = cluster.node(old).raft();
        raft.log().base().last.index > Index(30) && raft.durable() > Index(30)
    });
    (cluster, old, first)
}

/// Nobody can know any more what became of a proposal that the snapshot covers, so nobody may wait for it.
#[test]
fn a_proposal_covered_by_a_snapshot_is_answered_at_once() {
    let (cluster, old, lost) = deposed(1);
    assert_eq!(cluster.hosts[&NodeId(old)].restores, 0, "nothing is applied yet");
    assert_eq!(
        cluster.outcomes.get(&lost),
        Some(&Outcome::Failed(Failure::Unknown(Reason::LeaderChanged)))
    );
}

/// The old log was longer than the snapshot and conflicts with the entries after it. The install removes all
/// of it.
#[test]
fn a_crash_after_an_install_finds_no_conflicting_tail() {
    let (mut cluster, old, _) = deposed(60);
    let tail = cluster.node(old).raft().last();
    assert!(tail.index < Index(50), "60 entries were there: {tail}");
    cluster.crash(old);
    cluster.start(old);
    assert_eq!(cluster.host(old).restores, 1);
    assert!(cluster.node(old).raft().last() <= tail);
    cluster.converge();
}

#[test]
fn a_new_leader_sends_its_own_snapshot() {
    let (mut cluster, slow, leader) = one_behind(small);
    cluster.heal();
    cluster.filter =
        Box::new(|_, _, message| !matches!(message, PeerMessage::SnapshotChunk { done: true, .. }));
    cluster.run_until("most of it", |cluster| staged(cluster, slow) > 1000);
    let other = (1..=3).find(|id| *id != slow && *id != leader).unwrap();
    cluster.step(leader, Event::Transfer(Some(NodeId(other))));
    cluster.run_until("the new leader", |cluster| cluster.leader() == Some(other));
    cluster.filter = Box::new(|_, _, _| true);
    cluster.converge();
    assert_eq!(cluster.open_views(), 0, "the old leader's view is closed");
}

#[test]
fn the_log_keeps_the_entries_after_a_snapshot_under_way() {
    let (mut cluster, slow, leader) = one_behind(small);
    cluster.heal();
    cluster.filter = Box::new(|_, _, message| !matches!(message, PeerMessage::SnapshotChunk { .. }));
    cluster.run_until("the transfer", |cluster| {
        cluster.hosts[&NodeId(slow)].staging.is_some()
    });
    let covered = cluster.host(leader).machine.applied.index;
    (0..30).for_each(|i| cluster.write(leader, format!("later {i}")));
    cluster.flush(leader);
    cluster.settle();
    assert!(cluster.node(leader).raft().log().base().last.index <= covered);
    cluster.filter = Box::new(|_, _, _| true);
    cluster.converge();
    assert_eq!(cluster.host(slow).restores, 1, "one snapshot is enough");
}
