//! Leadership transfer, priorities, and reads by the leader's clock. Such reads are right as long as the
//! clocks are within their assumed error. The checks notice when they are not.

use std::collections::BTreeSet;

use quorate_base::NodeId;
use quorate_raft::Priority;
use quorate_sim::coverage::Kind;
use quorate_sim::failure::Failure;
use quorate_sim::scenario::Scenario;

const SEEDS: u64 = 4;

#[test]
fn the_member_of_the_highest_priority_comes_to_lead_and_stays() {
    for seed in 0..SEEDS {
        let mut scenario = Scenario::new(3, seed);
        let (low, high) = (NodeId(1 + seed % 3), NodeId(1 + (seed + 1) % 3));
        scenario.prefer(low, Priority::Low);
        scenario.prefer(high, Priority::High);
        let election = scenario.election();
        scenario
            .until(20 * election, "leader by priority", |scenario| {
                scenario.leads(high)
            })
            .unwrap();
        let term = scenario.term(high);
        scenario.run(20 * election).unwrap();
        assert!(scenario.leads(high) && scenario.term(high) == term);
        // It loses power, and leads again after its return.
        scenario.crash(high, 5 * election);
        scenario
            .until(30 * election, "return", |scenario| scenario.leads(high))
            .unwrap();
        scenario.finish().unwrap();
    }
}

#[test]
fn a_preferred_member_that_keeps_losing_leadership_waits_ever_longer() {
    for seed in 0..SEEDS {
        let mut scenario = Scenario::new(3, seed);
        let (high, election) = (NodeId(1 + seed % 3), scenario.election());
        scenario.prefer(high, Priority::High);
        // Returns how long the member stays a healthy follower, in election timeouts.
        let depose = |scenario: &mut Scenario, leads_for: u64| {
            scenario
                .until(20 * election, "leader by priority", |it| it.leads(high))
                .unwrap();
            scenario.run(leads_for * election).unwrap();
            scenario.cut(&scenario.links_of(high));
            scenario.run(4 * election).unwrap();
            scenario.await_successor(high, 10 * election).unwrap();
            scenario.mend();
            let healed = scenario.now();
            scenario
                .until(100 * election, "return", |it| it.leads(high))
                .unwrap();
            (scenario.now() - healed) / election
        };
        let pauses = [2, 2, 2, 2, 310, 2].map(|leads_for| depose(&mut scenario, leads_for));
        assert!(
            pauses[..4].is_sorted() && pauses[3] > 50,
            "seed {seed}: {pauses:?}"
        );
        assert!(pauses[4] < 5 && pauses[5] < 12, "seed {seed}: {pauses:?}");
        scenario.finish().unwrap();
    }
}

/// Cuts off a leader whose clock has this error, and sends it reads while the other nodes go on.
fn lonely_leader(seed: u64, drift: i64) -> Result<u64, Failure> {
    let mut scenario = Scenario::with(3, seed, |params| {
        params.leases = true;
        params.drift = vec![drift, 0, 0];
    });
    let (first, election) = (NodeId(1), scenario.election());
    let leader = scenario.elect()?;
    if leader != first {
        scenario.transfer(leader, first)?;
        scenario.until(10 * election, "transfer", |scenario| scenario.leads(first))?;
    }
    scenario.must_write(first, 4 * election)?;
    scenario.run(2 * election)?;
    let others = [NodeId(2), NodeId(3)];
    scenario.cut(&scenario.links_of(first));
    for _ in 0..100 {
        scenario.run(election / 20)?;
        for id in others {
            scenario.write(id);
        }
        scenario.read(first);
    }
    let served = scenario.met(Kind::LeaseRead);
    scenario.finish()?;
    Ok(served)
}

#[test]
fn clocks_within_the_assumption_never_make_a_read_stale() {
    for seed in 0..SEEDS {
        for drift in [-60_000, 0, 60_000] {
            let served = lonely_leader(seed, drift).unwrap();
            assert!(served > 0, "the lease lasted for a while");
        }
    }
}

#[test]
fn a_clock_far_outside_the_assumption_makes_stale_reads_that_are_found() {
    for seed in 0..SEEDS {
        let found = match lonely_leader(seed, -800_000) {
            Err(Failure::Correctness(why)) => why.contains("S13"),
            _ => false,
        };
        assert!(found, "seed {seed}");
    }
}

/// For one election timeout, the other nodes get writes and `leader` gets reads. Then the history is checked.
fn race(mut scenario: Scenario, leader: NodeId) -> Result<(), Failure> {
    let others = scenario.others(leader);
    for _ in 0..50 {
        for id in others.iter().copied() {
            if scenario.is_running(id) {
                scenario.write(id);
            }
        }
        scenario.run(scenario.election() / 50)?;
        scenario.read(leader);
    }
    scenario.finish().map(|_| ())
}

/// Three nodes with lease reads, their leader, which holds a lease, and the others.
fn with_leases(seed: u64) -> (Scenario, NodeId, Vec<NodeId>) {
    let mut scenario = Scenario::with(3, seed, |params| params.leases = true);
    let leader = scenario.elect().unwrap();
    scenario.must_write(leader, scenario.election()).unwrap();
    scenario.run(2 * scenario.election()).unwrap();
    let others = scenario.others(leader);
    (scenario, leader, others)
}

#[test]
fn a_leader_that_hands_over_serves_no_more_lease_reads() {
    for seed in 0..SEEDS {
        let (mut scenario, leader, others) = with_leases(seed);
        // The leader can send but not receive, so it does not learn of its successor.
        scenario.cut(&others.iter().map(|id| (*id, leader)).collect());
        scenario.transfer(leader, others[0]).unwrap();
        race(scenario, leader).unwrap();
    }
}

#[test]
fn a_restarted_voter_still_waits_out_the_leaders_lease() {
    for seed in 0..12 {
        let (mut scenario, leader, others) = with_leases(seed);
        let (eager, voter) = (others[0], others[1]);
        // One node has not heard from the leader for long, and wants to lead. The other has promised the
        // leader to wait.
        scenario.cut(&BTreeSet::from([(leader, eager), (eager, leader)]));
        scenario
            .run(3 * scenario.election() + seed * scenario.election() / 12)
            .unwrap();
        scenario.cut(&scenario.links_of(leader));
        scenario.crash(voter, 1);
        race(scenario, leader).unwrap();
    }
}
