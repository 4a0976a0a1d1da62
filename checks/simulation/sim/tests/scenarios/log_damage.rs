//! Bits flip in entries that a member's store already has. The member keeps its ID and drops the damage.

use quorate_base::NodeId;
use quorate_sim::coverage::Kind;
use quorate_sim::params::SEC;
use quorate_sim::scenario::Scenario;

const SEEDS: u64 = 6;

/// A cluster whose members keep their whole log, but only its last entries in memory. Returns the leader.
fn cluster(seed: u64) -> (Scenario, NodeId) {
    let mut scenario = Scenario::with(3, seed, |params| {
        (params.keep_entries, params.keep_bytes, params.tail_bytes) = (1000, 1 << 20, 100);
        params.max_append_bytes = 200;
    });
    let leader = scenario.elect().unwrap();
    (scenario, leader)
}

fn write(scenario: &mut Scenario, leader: NodeId) {
    for _ in 0..10 {
        scenario.must_write(leader, 5 * SEC).unwrap();
    }
}

#[test]
fn a_member_starts_with_damage_that_its_store_covers() {
    for seed in 0..SEEDS {
        let (mut scenario, leader) = cluster(seed);
        write(&mut scenario, leader);
        let victim = scenario.others(leader)[0];
        scenario.checkpoint(victim).unwrap();
        scenario.crash(victim, SEC);
        scenario.damage_log(victim, b"key03");
        let is_repaired = |scenario: &Scenario| scenario.met(Kind::LogRepaired) == 1;
        scenario.until(20 * SEC, "repair", is_repaired).unwrap();
        assert_eq!(scenario.met(Kind::LogDamageSkipped), 1);
        scenario.must_write(victim, 5 * SEC).unwrap();
        scenario.finish().unwrap();
    }
}

#[test]
fn a_leader_sends_a_snapshot_in_place_of_a_damaged_entry() {
    for seed in 0..SEEDS {
        let (mut scenario, leader) = cluster(seed);
        let (away, term) = (scenario.others(leader)[0], scenario.term(leader));
        scenario.kill(away, 2 * SEC);
        write(&mut scenario, leader);
        scenario
            .until(5 * SEC, "start", |scenario| scenario.is_running(away))
            .unwrap();
        scenario.damage_log(leader, b"key03");
        let is_repaired = |scenario: &Scenario| {
            scenario.met(Kind::LogRepaired) == 1 && scenario.met(Kind::SnapshotInstall) > 0
        };
        scenario.until(20 * SEC, "repair", is_repaired).unwrap();
        assert_eq!((scenario.leader(), scenario.term(leader)), (Some(leader), term));
        scenario.must_write(away, 10 * SEC).unwrap();
    }
    assert!(quorate_marks::hits("node.log.unreadable_entry_dropped") > 0);
}

#[test]
fn a_member_that_has_lost_an_entry_before_applying_it_stops() {
    for seed in 0..SEEDS {
        let (mut scenario, leader) = cluster(seed);
        let victim = scenario.others(leader)[0];
        scenario.stall_machine(victim, 3 * SEC);
        for _ in 0..9 {
            write(&mut scenario, leader);
        }
        scenario.damage_log(victim, b"key85");
        scenario
            .until(20 * SEC, "refusal", |scenario| {
                scenario.met(Kind::DamageFound) > 0
            })
            .expect("the member stops and does not start again");
        scenario.finish().unwrap();
    }
}
