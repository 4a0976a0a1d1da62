//! How entries reach followers: reads from the log, outdated ranges, full queues, restarts.

use crate::common;

use bytes::Bytes;
use common::{Cluster, Outcome, append, peer};
use quorate_base::{Index, LogId, NodeId};
use quorate_node::entry::encode_noop;
use quorate_node::{BootError, MachineOp, NodeConfig, PeerMessage};
use quorate_raft::Body;

fn small_cache(config: &mut NodeConfig) {
    config.cache_bytes = 300;
    config.frame_bytes = 200;
    config.apply_bytes = 150;
}

/// Member `.1` has missed 50 entries of leader `.2`, which no longer has them in its cache.
fn behind(settings: fn(&mut NodeConfig)) -> (Cluster, u64, u64) {
    let mut cluster = Cluster::new(3, settings);
    let leader = cluster.elect();
    let slow = cluster.follower();
    cluster.isolate(slow);
    for i in 0..50 {
        cluster.write(leader, format!("command {i:040}"));
    }
    (cluster, slow, leader)
}

#[test]
fn a_slow_follower_gets_old_entries_from_the_log() {
    let (mut cluster, _, leader) = behind(small_cache);
    assert_eq!(cluster.host(leader).cold_reads, 0);
    cluster.heal();
    cluster.converge();
    assert!(
        cluster.host(leader).cold_reads > 5,
        "the entries did not fit the cache"
    );
    assert_eq!(cluster.leader(), Some(leader));
}

/// The leader's log is damaged where the follower must continue. If the leader went on, the follower would
/// wait for ever, and nobody would know why.
#[test]
fn a_leader_that_cannot_read_an_entry_for_a_follower_ends() {
    let (mut cluster, slow, leader) = behind(small_cache);
    cluster.host(leader).damaged = true;
    cluster.heal();
    cluster.pass(2_000_000_000);
    let why = cluster.host(leader).ended.clone();
    assert!(why.is_some_and(|why| why.contains("from the log: damaged")));
    cluster.elect();
    cluster.run_until("the follower to get on", |cluster| {
        cluster.node(slow).raft().commit() >= Index(50)
    });
}

#[test]
fn a_slow_read_of_the_log_is_not_repeated_at_every_heartbeat() {
    let catch_up = |stalled_for| {
        let (mut cluster, _, leader) = behind(small_cache);
        cluster.host(leader).reads_stalled = true;
        cluster.heal();
        // Heartbeats continue, and the follower answers each that it lacks what the core thinks was sent.
        cluster.pass(stalled_for);
        cluster.unstall(leader);
        cluster.converge();
        cluster.host(leader).cold_reads
    };
    let (soon, late) = (catch_up(200_000_000), catch_up(5_000_000_000));
    assert!(
        late <= soon + 5,
        "{late} reads after a long stall, {soon} after a short one"
    );
}

#[test]
fn a_read_of_the_log_that_ends_after_the_leadership_is_ignored() {
    let (mut cluster, _, leader) = behind(small_cache);
    cluster.host(leader).reads_stalled = true;
    cluster.heal();
    cluster.pass(300_000_000);
    cluster.isolate(leader);
    cluster.successor(leader);
    cluster.heal();
    cluster.elect();
    cluster.unstall(leader);
    cluster.write(leader, "last");
    cluster.converge();
}

/// A snapshot would take it longer still, and its clients would not learn what became of their commands.
#[test]
fn the_log_keeps_what_a_slow_follower_still_needs() {
    fn keeps_nothing_else(config: &mut NodeConfig, lag_bytes: u64) {
        (config.keep_entries, config.keep_bytes, config.lag_bytes) = (0, 0, lag_bytes);
        config.limits.max_inflight = 1;
    }
    let enough: fn(&mut NodeConfig) = |config| keeps_nothing_else(config, 1 << 20);
    let too_little: fn(&mut NodeConfig) = |config| keeps_nothing_else(config, 100);
    for (settings, snapshots) in [(enough, 0), (too_little, 1)] {
        let mut cluster = Cluster::new(3, settings);
        let leader = cluster.elect();
        let slow = cluster.follower();
        cluster.host(slow).disk_stalled = true;
        (0..50).for_each(|i| cluster.write(leader, format!("command {i:040}")));
        cluster.flush(leader);
        cluster.settle();
        cluster.unstall(slow);
        cluster.converge();
        assert_eq!(cluster.host(slow).restores, snapshots);
    }
}

/// With large values, a follower that is only a few entries behind is served from the disk.
#[test]
fn the_log_keeps_what_a_follower_needs_while_its_entries_are_read() {
    let mut cluster = Cluster::new(3, |config| {
        small_cache(config);
        (config.keep_entries, config.keep_bytes, config.lag_bytes) = (0, 0, 1 << 20);
    });
    let leader = cluster.elect();
    cluster.converge();
    let slow = cluster.follower();
    cluster.isolate(slow);
    (0..50).for_each(|i| cluster.write(leader, format!("command {i:040}")));
    cluster.host(leader).reads_stalled = true;
    cluster.heal();
    cluster.pass(300_000_000);
    let token = cluster.propose(slow, "forwarded");
    cluster.settle();
    cluster.flush(leader);
    cluster.settle();
    cluster.unstall(leader);
    cluster.converge();
    assert_eq!(cluster.host(slow).restores, 0);
    assert!(matches!(cluster.outcome(token), Outcome::Applied(_)));
}

#[test]
fn an_entry_compacted_during_its_read_is_replaced_by_a_snapshot() {
    let (mut cluster, slow, leader) = behind(|config| {
        small_cache(config);
        (config.keep_entries, config.keep_bytes, config.lag_bytes) = (0, 0, 0);
    });
    cluster.host(leader).reads_stalled = true;
    cluster.heal();
    cluster.pass(300_000_000);
    cluster.flush(leader);
    cluster.settle();
    assert!(
        cluster.node(leader).raft().log().first() > Index(50),
        "the log was compacted"
    );
    cluster.unstall(leader);
    cluster.converge();
    assert_eq!(cluster.host(slow).restores, 1);
}

#[test]
fn messages_that_a_full_queue_refused_are_sent_again() {
    let mut cluster = Cluster::new(3, |config| config.frame_bytes = 100);
    let leader = cluster.elect();
    let slow = NodeId(cluster.follower());
    // There is room for three Appends between two heartbeats.
    let mut room = 3;
    cluster.queue = Box::new(move |_, to, message| {
        if to != slow {
            return true;
        }
        match message {
            PeerMessage::Raft(message) if matches!(message.body, Body::Heartbeat { .. }) => room = 3,
            PeerMessage::Append { .. } if room == 0 => return false,
            PeerMessage::Append { .. } => room -= 1,
            _ => {}
        }
        true
    });
    let tokens: Vec<_> = (0..40)
        .map(|i| cluster.propose(leader, format!("command {i}")))
        .collect();
    tokens
        .into_iter()
        .for_each(|token| assert!(matches!(cluster.outcome(token), Outcome::Applied(_))));
    cluster.converge();
}

#[test]
fn nothing_is_applied_before_it_is_durable_here_and_at_a_majority() {
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.elect();
    (1..=3)
        .filter(|id| *id != leader)
        .for_each(|id| cluster.host(id).disk_stalled = true);
    let token = cluster.propose(leader, "a");
    cluster.settle();
    assert!(
        !cluster.outcomes.contains_key(&token),
        "only the leader has it on disk"
    );
    let follower = cluster.follower();
    cluster.unstall(follower);
    cluster.settle();
    assert!(cluster.outcomes.contains_key(&token));
    let third = (1..=3).find(|id| *id != leader && *id != follower).unwrap();
    assert_eq!(
        cluster.host(third).machine.commands.len(),
        0,
        "it knows of the commit, and not durably of the entry"
    );
    cluster.unstall(third);
    cluster.converge();
}

#[test]
fn a_leader_with_a_slow_disk_still_commits() {
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.elect();
    cluster.host(leader).disk_stalled = true;
    let (own, other) = (
        cluster.propose(leader, "a"),
        cluster.propose(cluster.follower(), "b"),
    );
    cluster.settle();
    assert!(
        matches!(cluster.outcomes.get(&other), Some(Outcome::Applied(_))),
        "two followers are a majority"
    );
    assert!(
        !cluster.outcomes.contains_key(&own),
        "the leader applies what its own disk has"
    );
    cluster.unstall(leader);
    assert!(matches!(cluster.outcome(own), Outcome::Applied(_)));
}

#[test]
fn all_acknowledged_writes_survive_a_crash_of_all_members() {
    let mut cluster = Cluster::new(3, small_cache);
    let leader = cluster.elect();
    for i in 0..30 {
        cluster.write(leader, format!("command {i}"));
    }
    cluster.flush(1);
    let term = cluster.node(leader).raft().term();
    (1..=3).for_each(|id| cluster.crash(id));
    (1..=3).for_each(|id| cluster.start(id));
    assert!(
        (1..=3).all(|id| cluster.node(id).raft().term() >= term),
        "terms never fall"
    );
    cluster.elect();
    cluster.write(2, "after");
    cluster.converge();
    assert_eq!(cluster.host(3).machine.commands.len(), 31);
    assert!(
        cluster.host(2).cold_reads > 0,
        "what the machine lost was applied again from the log"
    );
}

#[test]
fn a_write_that_was_not_durable_is_never_acknowledged() {
    let mut cluster = Cluster::new(1, |_| {});
    cluster.write(1, "a");
    cluster.host(1).disk_stalled = true;
    let lost = cluster.propose(1, "b");
    cluster.settle();
    cluster.crash(1);
    cluster.start(1);
    cluster.write(1, "c");
    assert_eq!(cluster.outcomes.get(&lost), None);
    assert_eq!(
        cluster.host(1).machine.commands,
        [Bytes::from("a"), Bytes::from("c")]
    );
}

#[test]
fn the_initial_configuration_founds_the_cluster_once() {
    let mut cluster = Cluster::new(3, |_| {});
    cluster.elect();
    let config = cluster.node(1).raft().config().clone();
    cluster.crash(1);
    let mut boot = quorate_node::Boot::new();
    cluster
        .host(1)
        .log
        .records()
        .into_iter()
        .for_each(|record| boot.record(record));
    assert!(!boot.is_fresh());
    let other = quorate_raft::Membership::of([NodeId(9)]);
    let (node, ops) = boot
        .finish(
            NodeConfig::new(NodeId(1), 5, 5),
            Some(other),
            LogId::ZERO,
            Index::ZERO,
        )
        .unwrap();
    assert_eq!(node.raft().config(), &config);
    assert!(
        matches!(ops[..], [MachineOp::Level(level)] if level == config.level),
        "{ops:?}"
    );
}

#[test]
fn a_store_that_does_not_fit_the_log_is_refused() {
    let (mut cluster, _, leader) = behind(|config| (config.keep_entries, config.keep_bytes) = (10, 1 << 20));
    cluster.flush(leader);
    cluster.settle();
    cluster.crash(leader);
    let good = cluster.host(leader).saved.clone();
    let last = good.applied;
    let mut start_with = |applied| {
        cluster.host(leader).saved.applied = applied;
        cluster.try_start(leader).err()
    };
    let behind = start_with(LogId::new(last.term.0, 3));
    assert!(matches!(behind, Some(BootError::MachineBehind { .. })));
    let ahead = start_with(LogId::new(last.term.0, 1000));
    assert!(matches!(ahead, Some(BootError::MachineAhead { .. })));
    let other = start_with(LogId::new(77, last.index.0));
    assert!(matches!(other, Some(BootError::Diverged { .. })));
    assert_eq!(start_with(last), None);
    cluster.heal();
    cluster.elect();
    cluster.converge();
}

#[test]
fn invalid_entries_in_an_append_are_ignored() {
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.elect();
    let (follower, before) = (cluster.follower(), cluster.now);
    cluster.write(leader, "a");
    let last = cluster.node(follower).raft().last();
    let term = cluster.node(leader).raft().term();
    let (zero, before_far, far) = (
        LogId::new(term.0, 0),
        LogId::new(term.0, u64::MAX - 1),
        LogId::new(term.0, u64::MAX),
    );
    for (prev, entries) in [
        (last, vec![Bytes::from_static(b"no entry")]),
        (far, vec![encode_noop(zero)]),
        (last, vec![encode_noop(last)]),
        (before_far, vec![encode_noop(far)]),
        (far, vec![]),
    ] {
        let message = append(term, prev, entries, Index(u64::MAX));
        cluster.step(follower, peer(leader, message));
    }
    cluster.settle();
    assert_eq!(cluster.node(follower).raft().last(), last);
    assert_eq!(cluster.now, before);
    cluster.write(leader, "b");
    cluster.converge();
}

/// Each body names its own index. If one is not the next, the whole message is ignored.
#[test]
fn a_batch_with_a_gap_in_its_indexes_is_passed_over() {
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.elect();
    let follower = cluster.follower();
    let term = cluster.node(leader).raft().term();
    let prev = cluster.node(follower).raft().last();
    let noop = |ahead| encode_noop(LogId::new(term.0, prev.index.0 + ahead));
    for ahead in [[1, 3], [2, 3], [1, 1]] {
        let message = append(term, prev, ahead.map(noop).into(), prev.index);
        cluster.step(follower, peer(leader, message));
        assert_eq!(cluster.node(follower).raft().last(), prev, "{ahead:?}");
    }
}

#[test]
fn an_old_append_after_a_restart_leaves_no_gap_in_the_cache() {
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.elect();
    let follower = cluster.follower();
    let old = std::rc::Rc::new(std::cell::RefCell::new(Vec::new()));
    let kept = old.clone();
    cluster.filter = Box::new(move |_, to, message| {
        if to == NodeId(follower) && matches!(message, PeerMessage::Append { .. }) {
            kept.borrow_mut().push(message.clone());
        }
        true
    });
    (0..5).for_each(|i| cluster.write(leader, format!("{i}")));
    cluster.flush(follower);
    cluster.crash(follower);
    cluster.start(follower);
    cluster.run_until("news of the leader", |cluster| {
        cluster.node(follower).raft().leader() == Some(NodeId(leader))
    });
    let first = old.borrow()[1].clone();
    cluster.step(follower, peer(leader, first));
    cluster.write(leader, "after");
    cluster.converge();
}
