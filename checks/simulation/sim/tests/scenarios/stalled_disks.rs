//! Disks whose operations do not return and report no error, while everything else works, even heartbeats.
//! And disks so slow that they look stalled.

use quorate_base::NodeId;
use quorate_sim::params::{MS, SEC};
use quorate_sim::scenario::Scenario;

const SEEDS: u64 = 5;

#[test]
fn a_leader_whose_disk_stalls_gives_up_within_two_election_timeouts() {
    for seed in 0..SEEDS {
        for nodes in [2, 3, 5] {
            let mut scenario = Scenario::new(nodes, seed);
            let leader = scenario.elect().unwrap();
            scenario.must_write(leader, scenario.election()).unwrap();
            scenario.stall_disk(leader);
            scenario.run(3 * scenario.election()).unwrap();
            // There was no write, so nobody could notice the stall.
            assert_eq!(scenario.leader(), Some(leader));
            let since = scenario.now();
            scenario.write(leader);
            let election = scenario.election();
            scenario
                .until(2 * election, "resignation", |scenario| !scenario.leads(leader))
                .unwrap();
            assert!(scenario.now() - since <= 2 * election);
            if nodes > 2 {
                let next = scenario.await_successor(leader, 6 * election).unwrap();
                scenario.must_write(next, election).unwrap();
                scenario.run(20 * election).unwrap();
                assert_eq!(scenario.leader(), Some(next), "it does not come back either");
            }
            scenario.free_disk(leader);
            scenario.elect().unwrap();
            scenario.finish().unwrap();
        }
    }
}

#[test]
fn a_follower_whose_disk_stalls_changes_nothing() {
    for seed in 0..SEEDS {
        let mut scenario = Scenario::new(3, seed);
        let leader = scenario.elect().unwrap();
        let follower = scenario.others(leader)[0];
        scenario.stall_disk(follower);
        for _ in 0..10 {
            scenario.must_write(leader, scenario.election()).unwrap();
            scenario.run(scenario.election()).unwrap();
            assert_eq!(scenario.leader(), Some(leader));
        }
        scenario.free_disk(follower);
        let report = scenario.finish().unwrap();
        assert_eq!(report.elections, 1);
    }
}

/// Sends writes to `at` at regular intervals.
fn keep_writing(scenario: &mut Scenario, at: NodeId, pause: u64, times: u64) {
    for _ in 0..times {
        scenario.write(at);
        scenario.run(pause).unwrap();
    }
}

/// Cloud volumes can do this: on all members, every sync takes a good part of the election timeout.
#[test]
fn equally_slow_disks_do_not_change_the_leader() {
    for seed in 0..SEEDS {
        for (nodes, sync) in [(2, 300), (3, 300), (3, 600), (5, 300)] {
            let mut scenario = Scenario::with(nodes, seed, |params| {
                (params.min_disk, params.max_disk) = (sync * MS * 9 / 10, sync * MS * 11 / 10);
            });
            let leader = scenario.elect().unwrap();
            let term = scenario.term(leader);
            keep_writing(&mut scenario, leader, 100 * MS, 150);
            assert_eq!(
                (scenario.leader(), scenario.highest_term()),
                (Some(leader), term),
                "{nodes} nodes, {sync} ms a sync, seed {seed}"
            );
            scenario.finish().unwrap();
        }
    }
}

/// No other leader could do better. The old leader continues when the disks return.
#[test]
fn where_all_disks_hang_the_leader_stays() {
    for seed in 0..SEEDS {
        for nodes in [2, 3, 5] {
            let mut scenario = Scenario::new(nodes, seed);
            let leader = scenario.elect().unwrap();
            scenario.must_write(leader, scenario.election()).unwrap();
            let term = scenario.term(leader);
            scenario
                .nodes()
                .into_iter()
                .for_each(|id| scenario.stall_disk(id));
            keep_writing(&mut scenario, leader, 100 * MS, 50);
            assert_eq!(scenario.leader(), Some(leader));
            scenario.nodes().into_iter().for_each(|id| scenario.free_disk(id));
            scenario.must_write(leader, SEC).unwrap();
            assert_eq!(scenario.highest_term(), term);
            scenario.finish().unwrap();
        }
    }
}

/// The next leader's disk stalls soon, too. Leadership does not move at once again, but it moves.
#[test]
fn leadership_moves_away_from_hanging_disks_only_now_and_then() {
    for seed in 0..SEEDS {
        let mut scenario = Scenario::new(5, seed);
        let first = scenario.elect().unwrap();
        scenario.stall_disk(first);
        scenario.write(first);
        let second = scenario.await_successor(first, 2 * SEC).unwrap();
        scenario.free_disk(first);
        scenario.must_write(second, SEC).unwrap();
        scenario.stall_disk(second);
        keep_writing(&mut scenario, second, 100 * MS, 35);
        assert_eq!(scenario.leader(), Some(second), "for a while it stays");
        scenario.await_successor(second, 4 * SEC).unwrap();
        scenario.free_disk(second);
        scenario.finish().unwrap();
    }
}
