//! A leader finds the followers that have lost acknowledged entries, and accuses no others.

use std::cell::RefCell;
use std::rc::Rc;

use quorate_base::{Index, LogId, NodeId};
use quorate_node::handshake::{Hello, Refusal};
use quorate_node::known_peers::KnownPeers;
use quorate_node::rollback::is_challenge;
use quorate_node::{Event, PeerMessage, Space};
use quorate_raft::{Body, Message};

use crate::common::{Cluster, LogDisk, peer, three};

const SEC: u64 = 1_000_000_000;

fn restart_on(cluster: &mut Cluster, id: u64, copy: LogDisk) {
    cluster.crash(id);
    cluster.host(id).log = copy;
    cluster.start(id);
    cluster.settle();
}

fn accused_by(cluster: &mut Cluster, leader: u64) -> Option<u64> {
    Some(cluster.host(leader).node.as_mut()?.take_rollback()?.member.0)
}

fn matched(cluster: &Cluster, leader: u64, follower: u64) -> Index {
    let mut peers = cluster.node(leader).raft().peers();
    peers.find(|(id, _)| id.0 == follower).unwrap().1.matched
}

/// Delivers a rejection from before the follower's last acknowledgement, just when the leader probes there.
fn reject_late(cluster: &mut Cluster, leader: u64, follower: u64) {
    let (prev, hint) = (matched(cluster, leader, follower), LogId::default());
    let (term, body) = (cluster.node(leader).raft().term(), Body::Conflict { prev, hint });
    cluster.step(leader, Event::LinkDown(NodeId(follower)));
    cluster.step(leader, peer(follower, PeerMessage::Raft(Message { term, body })));
    cluster.step(leader, Event::LinkUp(NodeId(follower)));
}

/// Leaves a former leader with a long tail that its successor lacks. Returns both, and a copy of that log.
fn deposed_with_tail() -> (Cluster, u64, u64, LogDisk) {
    let (mut cluster, former, _) = three();
    cluster.isolate(former);
    for _ in 0..9 {
        cluster.propose(former, "uncommitted");
    }
    let leader = cluster.successor(former);
    let copy = cluster.host(former).log.copy();
    cluster.crash(former);
    cluster.heal();
    cluster.start(former);
    cluster.converge();
    assert!(cluster.host(former).log.last() < copy.last());
    (cluster, leader, former, copy)
}

#[test]
fn an_idle_leader_finds_a_rollback_even_if_challenges_are_lost() {
    let (mut cluster, leader, follower) = three();
    let copy = cluster.host(follower).log.copy();
    cluster.write(follower, "a");
    cluster.filter = Box::new(|_, _, message| !is_challenge(message));
    restart_on(&mut cluster, follower, copy);
    cluster.pass(SEC);
    assert_eq!(accused_by(&mut cluster, leader), None);
    cluster.filter = Box::new(|_, _, _| true);
    for _ in 0..2 {
        cluster.pass(SEC);
        assert_eq!(accused_by(&mut cluster, leader), Some(follower));
        cluster.write(leader, "b");
        assert_eq!(matched(&cluster, leader, follower), Index::ZERO);
        assert!(!cluster.node(leader).raft().hears_from(NodeId(follower)));
    }
}

#[test]
fn a_forgotten_acknowledgement_does_not_count_toward_a_commit() {
    let mut cluster = Cluster::new(5, |_| {});
    let leader = cluster.elect();
    cluster.converge();
    let others = Vec::from_iter((1..=5).filter(|id| *id != leader));
    let (copy, commit) = (
        cluster.host(others[0]).log.copy(),
        cluster.node(leader).raft().commit(),
    );
    others[1..].iter().for_each(|id| cluster.crash(*id));
    cluster.propose(leader, "a");
    cluster.settle();
    assert_eq!(matched(&cluster, leader, others[0]), commit.next());
    restart_on(&mut cluster, others[0], copy);
    assert_eq!(accused_by(&mut cluster, leader), Some(others[0]));
    for (id, expected) in [(others[1], commit), (others[2], commit.next())] {
        cluster.start(id);
        cluster.settle();
        assert_eq!(matched(&cluster, leader, id), commit.next());
        assert_eq!(cluster.node(leader).raft().commit(), expected);
    }
}

#[test]
fn an_older_copy_with_a_longer_log_is_a_rollback() {
    let (mut cluster, leader, follower, copy) = deposed_with_tail();
    restart_on(&mut cluster, follower, copy);
    assert_eq!(accused_by(&mut cluster, leader), Some(follower));
}

#[test]
fn no_late_or_repeated_message_accuses_a_healthy_follower() {
    type Prepare = fn(&mut Cluster, u64);
    let states: [(&str, Prepare); 5] = [
        ("truncated", |_, _| {}),
        ("restarted", |cluster, id| {
            cluster.crash(id);
            cluster.host(id).provenance = Some(Default::default());
            cluster.start(id);
        }),
        ("without entries, as after a log repair", |cluster, id| {
            cluster.flush(id);
            cluster.host(id).node.as_mut().unwrap().compact_applied();
            let log = cluster.node(id).raft().log();
            assert_eq!(log.base().last, log.last());
        }),
        ("full", |cluster, id| cluster.step(id, Event::Space(Space::Out))),
        ("stalled", |cluster, id| cluster.host(id).disk_stalled = true),
    ];
    for (state, prepare) in states {
        let (mut cluster, leader, follower, _) = deposed_with_tail();
        let sent = Rc::new(RefCell::new(Vec::new()));
        let record = sent.clone();
        cluster.filter = Box::new(move |from, to, message| {
            record.borrow_mut().push((from.0, to.0, message.clone()));
            true
        });
        prepare(&mut cluster, follower);
        for _ in 0..3 {
            reject_late(&mut cluster, leader, follower);
            cluster.settle();
            cluster.write(leader, "a");
        }
        let sent = sent.take();
        assert!(sent.iter().any(|(_, _, it)| is_challenge(it)), "{state}");
        for (from, to, message) in sent.iter().rev().chain(&sent) {
            cluster.step(*to, peer(*from, message.clone()));
            cluster.settle();
        }
        cluster.pass(SEC);
        assert_eq!(accused_by(&mut cluster, leader), None, "{state}");
        assert!(
            cluster.node(leader).raft().hears_from(NodeId(follower)),
            "{state}"
        );
    }
}

#[test]
fn a_deposed_leader_does_not_accuse_a_follower_whose_log_was_truncated() {
    let mut cluster = Cluster::new(5, |_| {});
    let former = cluster.elect();
    cluster.converge();
    let follower = cluster.follower();
    let is_apart = move |id: NodeId| id.0 == former || id.0 == follower;
    cluster.filter = Box::new(move |from, to, _| is_apart(from) == is_apart(to));
    for _ in 0..9 {
        cluster.propose(former, "uncommitted");
    }
    cluster.settle();
    let paused = cluster.host(former).node.take();
    cluster.successor(former);
    cluster.filter = Box::new(|_, _, _| true);
    cluster.converge();
    cluster.host(former).node = paused;
    assert!(cluster.host(follower).log.last() < matched(&cluster, former, follower));
    reject_late(&mut cluster, former, follower);
    cluster.converge();
    assert_eq!(accused_by(&mut cluster, former), None);
}

#[test]
fn a_revoked_start_and_its_successors_stay_refused_after_a_restart() {
    let (id, mut hello) = (NodeId(1), Hello::inquiry(2, Vec::new()));
    (hello.boot, hello.info.nonces) = (1, vec![11]);
    let mut peers = KnownPeers::new(9, NodeId(2));
    peers.admit(id, &hello).unwrap();
    assert!(peers.revoke(id) && !peers.revoke(id));
    let mut peers = KnownPeers::decode(&peers.encode()).unwrap();
    for nonce in [22, 33] {
        assert_eq!(peers.admit(id, &hello), Err(Refusal::Duplicate { id, boot: 1 }));
        hello.boot += 1;
        hello.info.nonces.push(nonce);
    }
}
