//! Who leads when disks have no room for the log, and what a full member takes.

use crate::common;

use common::{Cluster, Outcome};
use quorate_node::{Event, Failure, PeerMessage, Reason, Space};

const SEC: u64 = 1_000_000_000;

fn three() -> (Cluster, u64) {
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.elect();
    // All have answered heartbeats.
    cluster.pass(SEC);
    (cluster, leader)
}

#[test]
fn a_leader_without_room_transfers_leadership_to_a_member_with_room() {
    let (mut cluster, first) = three();
    let full = cluster.follower();
    let with_room = 6 - first - full;
    cluster.step(full, Event::Space(Space::Low));
    cluster.pass(SEC);
    assert_eq!(cluster.leader(), Some(first), "there is no reason to move");
    cluster.step(first, Event::Space(Space::Low));
    cluster.run_until("the member with room leads", |cluster| {
        cluster.leader() == Some(with_room)
    });
    cluster.elect();
    let asked = cluster.propose(first, "a");
    cluster.pass(10 * SEC);
    assert!(matches!(cluster.outcome(asked), Outcome::Applied(_)));
    assert_eq!(cluster.leader(), Some(with_room), "and it stays");
}

#[test]
fn if_all_disks_are_full_the_leader_stays_until_its_reserve_is_used_up() {
    let (mut cluster, first) = three();
    for id in (1..=3).filter(|id| *id != first) {
        cluster.step(id, Event::Space(Space::Low));
    }
    cluster.pass(SEC);
    cluster.step(first, Event::Space(Space::Low));
    cluster.pass(10 * SEC);
    assert_eq!(cluster.leader(), Some(first));
    cluster.step(first, Event::Space(Space::Out));
    cluster.successor(first);
    let second = cluster.elect();
    let refused = cluster.propose(first, "a");
    let no_space = Failure::NotDone(Reason::NoSpace);
    assert_eq!(cluster.outcome(refused), Outcome::Failed(no_space));
    cluster.pass(10 * SEC);
    assert_eq!(cluster.leader(), Some(second), "a little room is enough to stay");
    cluster.step(first, Event::Space(Space::Ok));
    let asked = cluster.propose(first, "b");
    cluster.settle();
    assert!(matches!(cluster.outcome(asked), Outcome::Applied(_)));
}

/// A member that is elected without any reserve makes its one attempt before any follower has responded.
#[test]
fn if_no_member_has_a_reserve_each_leader_transfers_once() {
    let mut cluster = Cluster::new(2, |_| {});
    let first = cluster.elect();
    let term = cluster.node(first).raft().term();
    cluster.step(cluster.follower(), Event::Space(Space::Out));
    cluster.pass(SEC);
    cluster.step(first, Event::Space(Space::Out));
    cluster.pass(10 * SEC);
    assert_eq!(cluster.leader(), Some(first));
    assert_eq!(cluster.node(first).raft().term(), term.next().next());
}

/// It does not delay the others, and catches up once it has room again.
#[test]
fn a_member_without_reserve_takes_no_command_and_catches_up_later() {
    let (mut cluster, leader) = three();
    let full = cluster.follower();
    cluster.step(full, Event::Space(Space::Out));
    let asked = cluster.propose(leader, "a");
    cluster.pass(SEC);
    assert!(matches!(cluster.outcome(asked), Outcome::Applied(_)));
    assert!(cluster.node(full).raft().last() < cluster.node(leader).raft().last());
    cluster.step(full, Event::Space(Space::Ok));
    cluster.converge();
}

/// What waits for room in the log would only need more of the disk.
#[test]
fn a_leader_whose_disk_is_full_refuses_what_it_holds() {
    let mut cluster = Cluster::new(3, |config| {
        (config.limits.max_uncommitted_bytes, config.max_held_bytes) = (1000, 900);
    });
    let leader = cluster.elect();
    let follower = cluster.follower();
    cluster.filter = Box::new(|_, _, message| !matches!(message, PeerMessage::Append { .. }));
    let logged: Vec<_> = (0..2).map(|_| cluster.propose(leader, vec![0; 400])).collect();
    let held = cluster.propose(leader, vec![0; 400]);
    let forwarded = cluster.propose(follower, vec![0; 400]);
    cluster.settle();
    cluster.step(leader, Event::Space(Space::Out));
    let not_done = |why| Outcome::Failed(Failure::NotDone(why));
    assert_eq!(cluster.outcome(held), not_done(Reason::NoSpace));
    assert_eq!(cluster.outcome(forwarded), not_done(Reason::Busy));
    cluster.filter = Box::new(|_, _, _| true);
    for token in logged {
        assert!(matches!(cluster.outcome(token), Outcome::Applied(_)));
    }
}

/// Otherwise one batch could be larger than the whole reserve, and its failed write would end the process.
#[test]
fn a_member_that_uses_its_reserve_limits_what_it_has_not_written_yet() {
    let mut cluster = Cluster::new(1, |_| {});
    let leader = cluster.elect();
    cluster.step(leader, Event::Space(Space::Low));
    let burst: Vec<_> = (0..12)
        .map(|_| cluster.propose(leader, vec![0; 1 << 20]))
        .collect();
    cluster.settle();
    let applied = |token: &u64| matches!(cluster.outcome(*token), Outcome::Applied(_));
    assert_eq!(burst.into_iter().filter(applied).count(), 4);
    let later = cluster.propose(leader, "a");
    cluster.settle();
    assert!(matches!(cluster.outcome(later), Outcome::Applied(_)));
}
