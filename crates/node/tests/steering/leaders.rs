//! When a leader hands over, and to whom.

use quorate_base::{Damage, DamageKind, NodeId};
use quorate_node::Event;
use quorate_node::groups::Content;

use super::group::{Group, LIMIT};

fn drain(group: &mut Group, hosts: &[u64]) {
    group
        .presence
        .set_drained(&hosts.iter().copied().map(NodeId).collect());
}

fn reconnect(group: &mut Group, host: u64) {
    group.presence.link_down(NodeId(host));
    let beat = group.presence.link_up(NodeId(host));
    group.presence.heard(NodeId(host), Some(beat));
}

#[test]
fn leadership_goes_to_the_first_healthy_voter_on_a_stable_undrained_host() {
    let obstacles: [fn(&mut Group); 4] = [
        |group| group.report_unhealthy(1),
        |group| group.presence.gone(NodeId(1)),
        |group| reconnect(group, 1),
        |group| drain(group, &[1]),
    ];
    for obstacle in obstacles {
        for (leader, expected) in [(2, ""), (3, "0 transfer to 2")] {
            let mut group = Group::led_by(leader);
            obstacle(&mut group);
            group.expect(200, expected);
        }
    }
    let mut group = Group::led_by(3);
    group.relocate(1);
    group.expect(0, "0 change, 0 {1, 2, 3}+[4], 0 transfer to 2");
}

#[test]
fn a_drained_leader_yields_despite_a_pin_and_even_to_an_unstable_host() {
    let mut group = Group::led_by(1);
    reconnect(&mut group, 2);
    group.expect(100, "");
    group.request_transfer(1);
    drain(&mut group, &[1]);
    group.expect(0, "0 transfer to 2");
}

#[test]
fn a_leader_that_is_both_blocked_and_full_yields_despite_a_pin_and_even_to_a_drained_host() {
    for (bytes, expected) in [(1, ""), (LIMIT, "2000 transfer to 2")] {
        let mut group = Group::led_by(1);
        drain(&mut group, &[2, 3]);
        group.expect(0, "");
        group.request_transfer(1);
        group.block_on(bytes);
        group.expect(2500, expected);
    }
}

#[test]
fn a_leader_under_repair_tries_again_when_the_nodes_own_transfer_has_failed() {
    let mut group = Group::led_by(1);
    group.expect(100, "");
    let now = group.cluster.now;
    group
        .node()
        .machine_damaged(now, Damage::new(DamageKind::Corrupt, "injected"));
    group.expect(1000, "1000 transfer to 2");
}

#[test]
fn the_pause_between_transfers_doubles_across_terms_until_the_hosts_change() {
    let mut group = Group::led_by(2);
    group.expect(5000, "0 transfer to 1, 5000 transfer to 1");
    for (drained, ms) in [(&[][..], 10_000), (&[3], 0)] {
        group.elect(1);
        drain(&mut group, drained);
        group.expect(0, "");
        group.elect(2);
        group.expect(ms, &format!("{ms} transfer to 1"));
    }
}

#[test]
fn a_request_pins_only_the_leader_that_it_names() {
    for (to, expected) in [
        (2, ""),
        (3, "0 pin 1, 0 pin 3, 1000 transfer to 1"),
        (9, "0 transfer to 1"),
    ] {
        let mut group = Group::led_by(2);
        group.request_transfer(to);
        group.expect(1000, expected);
    }
}

#[test]
fn a_pin_lasts_for_the_successors_term() {
    let mut group = Group::led_by(2);
    group.elect(1);
    let term = group.node().raft().term().next();
    group.receive(1, Content::Pin { term });
    // A request that reaches the successor too early changes nothing.
    group.request_transfer(2);
    group.elect(2);
    group.expect(200, "");
    group.elect(3);
    group.elect(2);
    group.expect(0, "0 transfer to 1");
}

#[test]
fn a_successor_may_lack_at_most_256_kib() {
    for (lag, expected) in [(256 << 10, "0 transfer to 1"), ((256 << 10) + 1, "")] {
        let mut group = Group::led_by(2);
        group.cluster.write(2, "");
        let log = group.node().raft().log();
        let header = log.bytes_between(log.last_index().prev(), log.last_index());
        group.cluster.isolate(1);
        group.cluster.write(2, vec![0; lag - header as usize]);
        group.expect(0, expected);
    }
}

#[test]
fn a_successor_must_not_need_a_snapshot() {
    for (isolated, expected) in [(3, "0 transfer to 1"), (1, "")] {
        let mut group = Group::led_by(2);
        group.cluster.isolate(isolated);
        group.cluster.write(2, vec![0; 2 * LIMIT]);
        group.node().compact_applied();
        group.cluster.flush(2);
        group.expect(0, expected);
    }
}

#[test]
fn a_successor_must_have_resumed_replication_after_a_broken_link() {
    let mut group = Group::led_by(2);
    group.cluster.step(2, Event::LinkDown(NodeId(1)));
    group.expect(100, "100 transfer to 1");
}
