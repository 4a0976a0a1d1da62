//! The cost of snapshot transfers: the shared rate, what is repeated after a restart of either side, the
//! pauses after failures, and several followers at once. `snapshots.rs` tests that the right data arrives.

use crate::common;

use common::Cluster;
use common::snapshots::{Traffic, WINDOW, behind, one_behind, restores, size, small, staged};
use quorate_base::{Index, NodeId};
use quorate_node::event::Nanos;
use quorate_node::{Event, NodeConfig, PeerMessage};

const SECOND: Nanos = 1_000_000_000;
const RATE: u64 = 10_000;

fn slow(config: &mut NodeConfig) {
    small(config);
    config.snapshot_rate = RATE;
}

/// Waits until all of these have restored a snapshot. Returns how long it took.
fn until_restored(cluster: &mut Cluster, ids: &[u64]) -> Nanos {
    let began = cluster.now;
    cluster.run_until("the snapshot", |cluster| {
        ids.iter().all(|id| restores(cluster, *id) == 1)
    });
    cluster.now - began
}

#[test]
fn a_transfer_keeps_the_rate_and_delays_no_heartbeat() {
    let (mut cluster, slow, leader) = one_behind(slow);
    let term = cluster.node(leader).raft().term();
    let bytes = size(&cluster, leader);
    cluster.heal();
    let took = until_restored(&mut cluster, &[slow]);
    let least = bytes * SECOND / RATE - SECOND / 10;
    assert!(took > least, "{bytes} bytes in {took} ns");
    assert!(took < least + 5 * SECOND, "{bytes} bytes in {took} ns");
    cluster.converge();
    assert_eq!(
        cluster.node(leader).raft().term(),
        term,
        "nobody missed a heartbeat"
    );
    assert!(took > 2 * SECOND, "long enough to miss one");
}

#[test]
fn nothing_is_repeated_at_a_rate_below_one_piece_a_second() {
    fn settings(config: &mut NodeConfig) {
        slow(config);
        (config.chunk_bytes, config.snapshot_rate) = (8000, 2500);
    }
    let (mut cluster, slow, leader) = one_behind(settings);
    let traffic = Traffic::of(&mut cluster);
    let bytes = size(&cluster, leader);
    cluster.heal();
    until_restored(&mut cluster, &[slow]);
    assert_eq!(traffic.to(slow), bytes);
    assert_eq!(traffic.streams(), 1);
}

#[test]
fn two_followers_share_the_rate_in_turns() {
    let (mut cluster, slow, leader) = behind(5, 2, slow);
    let traffic = Traffic::of(&mut cluster);
    let bytes = size(&cluster, leader);
    cluster.heal();
    let took = until_restored(&mut cluster, &slow);
    let least = 2 * bytes * SECOND / RATE - SECOND / 10;
    assert!(took > least, "twice {bytes} bytes in {took} ns");
    assert!(took < least + 5 * SECOND, "twice {bytes} bytes in {took} ns");
    // The first transfer may begin before the second. From then on neither gets ahead.
    let order = traffic.0.borrow().order.clone();
    let both = order
        .iter()
        .position(|to| *to != order[0])
        .expect("both are served");
    let mut lead = 0i64;
    for to in &order[both..order.len() - both - 2 * WINDOW] {
        lead += if *to == NodeId(slow[0]) { 1 } else { -1 };
        assert!(lead.unsigned_abs() as usize <= WINDOW, "in turns: {order:?}");
    }
}

#[test]
fn a_hanging_and_a_dead_follower_do_not_delay_two_others() {
    let (mut cluster, behind, leader) = behind(9, 4, slow);
    let [hanging, dead, first, second] = behind[..] else {
        panic!("four are behind")
    };
    let traffic = Traffic::of(&mut cluster);
    let bytes = size(&cluster, leader);
    cluster.host(hanging).staging_stalled = true;
    cluster.heal();
    cluster.run_until("all four transfers", |cluster| {
        traffic.to(hanging) > 0 && [dead, first, second].iter().all(|id| staged(cluster, *id) > 1000)
    });
    cluster.isolate(dead);
    let took = until_restored(&mut cluster, &[first, second]);
    assert!(took < 3 * bytes * SECOND / RATE, "they took {took} ns");
    assert_eq!(restores(&cluster, hanging) + restores(&cluster, dead), 0);
    cluster.unstall(hanging);
    cluster.heal();
    cluster.converge();
    assert_eq!(cluster.open_views(), 0);
}

#[test]
fn pieces_that_were_durable_are_not_sent_again_after_a_restart() {
    let (mut cluster, slow, leader) = one_behind(slow);
    let bytes = size(&cluster, leader);
    let traffic = Traffic::of(&mut cluster);
    cluster.heal();
    cluster.run_until("half of it", |cluster| staged(cluster, slow) as u64 > bytes / 2);
    cluster.crash(slow);
    let durable = staged(&cluster, slow) as u64;
    assert!(durable > bytes / 3, "most of it was synced");
    cluster.pass(5 * SECOND);
    cluster.start(slow);
    until_restored(&mut cluster, &[slow]);
    let again = (WINDOW * 100) as u64;
    assert!(
        traffic.to(slow) <= bytes + again,
        "{} bytes were sent for {bytes}",
        traffic.to(slow)
    );
    assert_eq!(traffic.streams(), 1);
    cluster.converge();
}

#[test]
fn a_crash_of_the_receiver_at_any_operation_repeats_few_pieces() {
    for ops in 0.. {
        let (mut cluster, slow, leader) = one_behind(small);
        let bytes = size(&cluster, leader);
        let traffic = Traffic::of(&mut cluster);
        cluster.host(slow).staging_ops = ops;
        cluster.heal();
        cluster.run_until("the crash or the end", |cluster| {
            let host = &cluster.hosts[&NodeId(slow)];
            host.waits_for_staging() || host.restores == 1
        });
        let crashes = restores(&cluster, slow) == 0;
        cluster.crash(slow);
        cluster.start(slow);
        cluster.converge();
        assert_eq!(restores(&cluster, slow), 1, "crash after {ops} operations");
        let again = (2 * WINDOW * 100) as u64;
        assert!(traffic.to(slow) <= bytes + again, "crash after {ops} operations");
        let left = cluster.host(slow).staging.is_some();
        assert!(!left, "crash after {ops} operations");
        if !crashes {
            assert!(ops > 100, "the transfer is too short to tell: {ops}");
            return;
        }
    }
}

#[test]
fn a_view_stays_open_for_a_while_when_the_receiver_is_down() {
    let (mut cluster, slow, leader) = one_behind(slow);
    let bytes = size(&cluster, leader);
    let traffic = Traffic::of(&mut cluster);
    cluster.heal();
    cluster.run_until("some of it", |cluster| staged(cluster, slow) > 2000);
    cluster.crash(slow);
    (0..3).for_each(|_| cluster.pass(10 * SECOND));
    cluster.start(slow);
    until_restored(&mut cluster, &[slow]);
    assert_eq!(traffic.streams(), 1);
    assert!(traffic.to(slow) <= bytes + (WINDOW * 100) as u64);
    // It does not stay open for ever, or it would keep the log from being compacted.
    let (mut cluster, slow, _) = one_behind(small);
    cluster.host(slow).staging_stalled = true;
    cluster.heal();
    cluster.run_until("the transfer", |cluster| cluster.open_views() == 1);
    cluster.crash(slow);
    (0..12).for_each(|_| cluster.pass(10 * SECOND));
    assert_eq!(cluster.open_views(), 0);
}

#[test]
fn a_receiver_that_lost_acknowledged_pieces_gets_another_snapshot() {
    let (mut cluster, slow, leader) = one_behind(small);
    let bytes = size(&cluster, leader);
    let traffic = Traffic::of(&mut cluster);
    traffic.stop_after(&mut cluster, 5000);
    cluster.heal();
    cluster.run_until("a part", |cluster| staged(cluster, slow) > 5000);
    cluster.crash(slow);
    cluster.queue = Box::new(|_, _, _| true);
    let staging = cluster.host(slow).staging.as_mut().expect("a part is staged");
    staging.bytes.truncate(3000);
    staging.synced = 3000;
    cluster.start(slow);
    until_restored(&mut cluster, &[slow]);
    assert_eq!(traffic.streams(), 2);
    assert!(traffic.to(slow) <= bytes + 6000, "one whole snapshot more");
}

#[test]
fn staged_pieces_of_a_transfer_that_ended_are_removed() {
    let (mut cluster, slow, leader) = one_behind(slow);
    cluster.heal();
    cluster.run_until("some of it", |cluster| staged(cluster, slow) > 2000);
    cluster.crash(slow);
    let other = (1..=3).find(|id| *id != slow && *id != leader).expect("three");
    cluster.step(leader, Event::Transfer(Some(NodeId(other))));
    cluster.run_until("the new leader", |cluster| cluster.leader() == Some(other));
    // The restarted member learns the new term, but gets no snapshot.
    cluster.filter = Box::new(|_, _, message| !matches!(message, PeerMessage::SnapshotBegin { .. }));
    cluster.start(slow);
    assert!(staged(&cluster, slow) > 2000);
    cluster.run_until("its end", |cluster| {
        cluster.hosts[&NodeId(slow)].staging.is_none()
    });
}

#[test]
fn pauses_between_failed_transfers_grow() {
    let (mut cluster, slow, leader) = one_behind(small);
    cluster.host(slow).staging_room = 500;
    let traffic = Traffic::of(&mut cluster);
    cluster.heal();
    let mut failures = Vec::new();
    for _ in 0..9 {
        let before = traffic.refused();
        // The longest pause exceeds the time limit of one `pass`.
        for _ in 0..100 {
            if traffic.refused() == before {
                cluster.pass(SECOND);
            }
        }
        assert!(traffic.refused() > before, "it is tried again");
        failures.push(cluster.now);
    }
    let pauses: Vec<u64> = failures
        .windows(2)
        .map(|pair| (pair[1] - pair[0]) / SECOND)
        .collect();
    for (n, pause) in pauses.iter().enumerate() {
        let expected = 1u64 << n.min(6);
        assert!((expected..=expected + 3).contains(pause), "{pauses:?}");
    }
    // After a new connection the reason for the failures may be gone, so there is no pause.
    let before = traffic.refused();
    cluster.break_link(slow);
    cluster.link_up(leader, slow);
    cluster.pass(SECOND / 2);
    assert_eq!(traffic.refused(), before + 1);
    // After that the pauses are short again.
    cluster.host(slow).staging_room = usize::MAX;
    let took = until_restored(&mut cluster, &[slow]);
    assert!(took < 4 * SECOND, "{took}");
    assert_eq!(cluster.open_views(), 0);
}

#[test]
fn the_log_is_compacted_during_a_pause_between_transfers() {
    let (mut cluster, slow, leader) = one_behind(small);
    cluster.host(slow).staging_room = 500;
    let traffic = Traffic::of(&mut cluster);
    cluster.heal();
    cluster.run_until("some failures", |_| traffic.refused() == 4);
    cluster.settle();
    assert_eq!(cluster.open_views(), 0, "nothing is pinned meanwhile");
    let before = cluster.node(leader).raft().log().base().last;
    (0..30).for_each(|i| cluster.write(leader, format!("later {i}")));
    cluster.flush(leader);
    assert!(cluster.node(leader).raft().log().base().last > before);
    cluster.host(slow).staging_room = usize::MAX;
    cluster.converge();
    assert_eq!(restores(&cluster, slow), 1);
}

#[test]
fn a_snapshot_newer_than_the_durable_state_machine_does_not_stop_compaction() {
    let (mut cluster, slow, leader) = one_behind(self::slow);
    (0..30).for_each(|i| cluster.write(leader, format!("later {i}")));
    let applied = cluster.node(leader).applied();
    cluster.heal();
    cluster.run_until("a part of it", |cluster| staged(cluster, slow) > 500);
    cluster.step(leader, Event::MachineDurable(Index(applied.0 - 10)));
    cluster.converge();
    assert_eq!(restores(&cluster, slow), 1);
}

#[test]
fn a_follower_slower_than_the_log_grows_does_not_hold_it_for_ever() {
    fn settings(config: &mut NodeConfig) {
        slow(config);
        (config.hold_bytes, config.snapshot_rate) = (5000, 2000);
    }
    let (mut cluster, slow, leader) = one_behind(settings);
    let traffic = Traffic::of(&mut cluster);
    cluster.heal();
    cluster.run_until("a part of it", |cluster| staged(cluster, slow) > 1000);
    let held = cluster.node(leader).raft().log().base().last;
    // The log keeps at most four times what the follower has staged, and the fixed allowance.
    let bound = |cluster: &Cluster| 5000 + 4 * staged(cluster, slow) as u64;
    let mut freed = false;
    for i in 0..200 {
        let before = bound(&cluster);
        cluster.write(leader, format!("later {i:0200}"));
        cluster.flush(leader);
        let log = cluster.node(leader).raft().log();
        let kept = log.bytes_between(log.base().last.index, log.last_index());
        assert!(kept < before + 1000, "{kept} bytes are kept");
        freed |= log.base().last > held;
    }
    assert!(freed, "the first transfer was given up");
    cluster.converge();
    assert!(traffic.streams() > 1);
}

/// Each direction has its own connection, and a restarted follower's may be the slower one.
#[test]
fn a_transfer_that_began_before_the_follower_could_answer_continues_at_once() {
    let (mut cluster, slow, leader) = one_behind(small);
    cluster.queue = Box::new(|_, _, message| !matches!(message, PeerMessage::SnapshotAck { .. }));
    let traffic = Traffic::of(&mut cluster);
    cluster.heal();
    cluster.run_until("the offer", |_| traffic.begins() == 1);
    cluster.settle();
    cluster.queue = Box::new(|_, _, _| true);
    cluster.step(slow, Event::LinkUp(NodeId(leader)));
    until_restored(&mut cluster, &[slow]);
    assert_eq!(traffic.begins(), 1, "the leader has waited for its timeout");
}
