//! State machines that take long for a command, or never finish it, while the rest of their nodes works.

use quorate_base::NodeId;
use quorate_raft::Priority;
use quorate_sim::history::Outcome;
use quorate_sim::params::SEC;
use quorate_sim::scenario::Scenario;

const SEEDS: u64 = 4;
const FOREVER: u64 = 3600 * SEC;

fn led(seed: u64) -> (Scenario, NodeId) {
    let mut scenario = Scenario::new(3, seed);
    let leader = scenario.elect().unwrap();
    scenario.must_write(leader, scenario.election()).unwrap();
    (scenario, leader)
}

#[test]
fn a_command_that_is_slow_on_all_members_causes_no_election_however_long_it_takes() {
    for seed in 0..SEEDS {
        for timeouts in [10, 100] {
            let (mut scenario, leader) = led(seed);
            let (term, election) = (scenario.highest_term(), scenario.election());
            for id in scenario.nodes() {
                let extra = if id == leader { election } else { 0 };
                scenario.stall_machine(id, timeouts * election + extra);
            }
            scenario.write(leader);
            scenario.run((timeouts + 2) * election).unwrap();
            scenario.must_write(leader, election).unwrap();
            assert_eq!((scenario.leader(), scenario.highest_term()), (Some(leader), term));
            scenario.finish().unwrap();
        }
    }
}

#[test]
fn a_stuck_leader_replicates_and_then_hands_over_to_a_healthy_member() {
    for seed in 0..SEEDS {
        let (mut scenario, leader) = led(seed);
        let election = scenario.election();
        let [healthy, stuck] = scenario.others(leader)[..] else {
            panic!("three nodes");
        };
        scenario.stall_machine(leader, FOREVER);
        scenario.stall_machine(stuck, FOREVER);
        for _ in 0..12 {
            scenario.must_write(healthy, election).unwrap();
            scenario.run(election).unwrap();
        }
        assert_eq!(scenario.leader(), Some(leader), "the command may still end");
        assert_eq!(scenario.await_successor(leader, 6 * election).unwrap(), healthy);
        scenario.run(80 * election).unwrap();
        assert_eq!(scenario.leader(), Some(healthy));
        scenario.finish().unwrap();
    }
}

#[test]
fn a_stuck_leader_hands_over_although_the_others_have_a_low_priority() {
    for seed in 0..SEEDS {
        let mut scenario = Scenario::new(3, seed);
        let preferred = NodeId(1);
        for id in scenario.others(preferred) {
            scenario.prefer(id, Priority::Low);
        }
        let election = scenario.election();
        scenario.run(20 * election).unwrap();
        assert_eq!(scenario.leader(), Some(preferred));
        scenario.stall_machine(preferred, FOREVER);
        scenario.write(preferred);
        let next = scenario.await_successor(preferred, 65 * election).unwrap();
        scenario.run(20 * election).unwrap();
        assert_eq!(scenario.leader(), Some(next), "it does not come back");
        scenario.finish().unwrap();
    }
}

#[test]
fn a_renewal_waits_only_for_the_commands_of_its_own_lease() {
    for seed in 0..SEEDS {
        let (mut scenario, leader) = led(seed);
        let follower = scenario.others(leader)[0];
        let complete = |scenario: &mut Scenario, call| {
            scenario
                .until(SEC, "answer", |scenario| scenario.is_done(call))
                .unwrap();
        };
        for lease in [1, 2] {
            let grant = scenario.grant(leader, lease, 20);
            complete(&mut scenario, grant);
        }
        scenario.run(scenario.election()).unwrap();
        scenario.stall_machine(leader, 3 * SEC);
        let revoke = scenario.revoke(follower, 2);
        complete(&mut scenario, revoke);
        let grant = scenario.grant(follower, 3, 20);
        complete(&mut scenario, grant);

        let [kept, revoked, new] = [1, 2, 3].map(|lease| scenario.renew(follower, lease));
        let exists = |scenario: &Scenario, call| match scenario.outcome(call) {
            Some(Outcome::Renewed { ttl, .. }) => Some(ttl.is_some()),
            _ => None,
        };
        scenario.run(SEC / 2).unwrap();
        let answers = |scenario: &Scenario| [kept, revoked, new].map(|call| exists(scenario, call));
        assert_eq!(answers(&scenario), [Some(true), None, None]);
        scenario.run(3 * SEC).unwrap();
        assert_eq!(answers(&scenario), [Some(true), Some(false), Some(true)]);
        scenario.finish().unwrap();
    }
}
