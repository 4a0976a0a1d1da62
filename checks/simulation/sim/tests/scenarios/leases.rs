//! Leases across leaders. A leader may answer a renewal only after a confirmation round has shown that it
//! still leads. Some rounds take long.

use quorate_sim::coverage::Kind;
use quorate_sim::failure::Failure;
use quorate_sim::history::Outcome;
use quorate_sim::params::{Params, SEC};
use quorate_sim::scenario::Scenario;

const SEEDS: u64 = 4;

const LEASE: i64 = 7;

/// The TTL in seconds.
const TTL: i64 = 20;

fn is_renewed(scenario: &Scenario, call: usize) -> bool {
    let outcome = scenario.outcome(call);
    matches!(outcome, Some(Outcome::Renewed { ttl: Some(TTL), .. }))
}

/// The lease expires, and the run finds no fault.
fn ends_in_time(mut scenario: Scenario) {
    let expired = |scenario: &Scenario| scenario.met(Kind::LeaseExpired) == 1;
    scenario
        .until(TTL as u64 * SEC, "end of the lease", expired)
        .unwrap();
    scenario.finish().unwrap();
}

/// A leader grants a lease, and is then paused and cut off. The next leader takes the lease over with its
/// full TTL. Two seconds later, a client asks the paused leader for a renewal. When that leader runs again,
/// it finds this request first, and still believes that it leads. Returns the scenario a moment later, with
/// the number of that call.
fn stopped_leader(seed: u64, unconfirmed: bool) -> Result<(Scenario, usize), Failure> {
    let mut scenario = Scenario::new(3, seed);
    if unconfirmed {
        scenario.skip_lease_confirmation();
    }
    let old = scenario.elect()?;
    let grant = scenario.grant(old, LEASE, TTL);
    scenario.until(SEC, "grant", |scenario| scenario.is_done(grant))?;
    scenario.run(scenario.election())?;
    let call = scenario.renew(old, LEASE);
    scenario.until(SEC, "renewal", |scenario| is_renewed(scenario, call))?;
    scenario.cut(&scenario.links_of(old));
    let stopped = 8 * SEC;
    let end = scenario.now() + stopped;
    scenario.pause(old, stopped);
    scenario.until(5 * SEC, "new leader", |scenario| scenario.leader() != Some(old))?;
    scenario.run(2 * SEC)?;
    assert!(scenario.now() < end && scenario.leads(old), "it stands still");
    let call = scenario.renew(old, LEASE);
    scenario.run(end - scenario.now() + scenario.election() / 10)?;
    Ok((scenario, call))
}

#[test]
fn a_deposed_leader_renews_no_lease_even_if_it_believes_to_lead() {
    for seed in 0..SEEDS {
        let (mut scenario, call) = stopped_leader(seed, false).unwrap();
        scenario.run(2 * scenario.election()).unwrap();
        assert_eq!(
            scenario.outcome(call),
            Some(&Outcome::NotDone),
            "no round, no answer"
        );
        ends_in_time(scenario);
    }
}

#[test]
fn without_the_round_a_deposed_leader_renews_a_lease_that_its_successor_ends() {
    for seed in 0..SEEDS {
        let (mut scenario, call) = stopped_leader(seed, true).unwrap();
        assert!(is_renewed(&scenario, call), "{:?}", scenario.outcome(call));
        match scenario.run(TTL as u64 * SEC) {
            Err(Failure::Correctness(why)) => {
                assert!(
                    why.starts_with("S17") && why.contains("after it was promised"),
                    "{why}"
                );
            }
            other => panic!("the new leader does not know of the promise: {other:?}"),
        }
    }
}

/// The other nodes are paused for some seconds, too short for the leader to give up. Meanwhile a client asks
/// it for a renewal. The lease expires when its TTL has passed since that request.
#[test]
fn a_renewal_that_is_confirmed_late_answers_the_remaining_time() {
    for seed in 0..SEEDS {
        let mut scenario = Scenario::with(3, seed, |params: &mut Params| params.election = 5 * SEC);
        let leader = scenario.elect().unwrap();
        let grant = scenario.grant(leader, LEASE, TTL);
        scenario
            .until(SEC, "grant", |scenario| scenario.is_done(grant))
            .unwrap();
        scenario.run(scenario.election()).unwrap();
        for id in scenario.others(leader) {
            scenario.pause(id, 2 * SEC + SEC / 2);
        }
        let call = scenario.renew(leader, LEASE);
        scenario.run(2 * SEC).unwrap();
        assert_eq!(scenario.outcome(call), None, "no round");
        scenario
            .until(SEC, "renewal", |scenario| scenario.outcome(call).is_some())
            .unwrap();
        let told = scenario.outcome(call).unwrap();
        assert!(
            matches!(told, Outcome::Renewed { ttl: Some(18), .. }),
            "{told:?}, of {TTL} s two and a half ago"
        );
        ends_in_time(scenario);
    }
}
