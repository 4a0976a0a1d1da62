//! Members that rebuild a damaged store from a peer.

use quorate_base::NodeId;
use quorate_node::repair::{RepairObstacle, RepairPhase};
use quorate_raft::{Priority, Promote};
use quorate_sim::campaign::{Campaign, Tally};
use quorate_sim::failure::Failure;
use quorate_sim::params::{MS, SEC};
use quorate_sim::scenario::Scenario;
use quorate_testkit::campaign::{Seeds, short_or_full};

type Step = Result<(), Failure>;
type Outcome = Result<(), Reported>;

/// Makes `?` in a test panic with the failure and its line.
#[derive(Debug)]
enum Reported {}

impl From<Failure> for Reported {
    #[track_caller]
    fn from(failure: Failure) -> Reported {
        panic!("{failure}")
    }
}

/// A cluster whose logs are compacted, its leader, and its followers.
fn cluster(nodes: u64, seed: u64, limit: u32) -> Result<(Scenario, NodeId, Vec<NodeId>), Failure> {
    let mut cluster = Scenario::with_repairs(nodes, seed, limit);
    let leader = cluster.elect()?;
    write(&mut cluster, leader)?;
    let followers = cluster.others(leader);
    Ok((cluster, leader, followers))
}

fn write(cluster: &mut Scenario, at: NodeId) -> Step {
    for _ in 0..8 {
        cluster.must_write(at, 5 * SEC)?;
        cluster.run(50 * MS)?;
    }
    Ok(())
}

fn await_repair(cluster: &mut Scenario, id: NodeId) -> Step {
    cluster.until(90 * SEC, "repair", |cluster| cluster.is_sound(id))
}

fn await_obstacle(cluster: &mut Scenario, id: NodeId, obstacle: RepairObstacle) -> Step {
    cluster.until(30 * SEC, "obstacle", |cluster| {
        cluster
            .repair(id)
            .is_some_and(|repair| repair.obstacle == Some(obstacle))
    })
}

fn await_phase(cluster: &mut Scenario, id: NodeId, phase: RepairPhase) -> Step {
    cluster.until(30 * SEC, phase.as_str(), |cluster| {
        cluster.repair(id).is_some_and(|repair| repair.phase == phase)
    })
}

#[test]
fn a_follower_is_repaired_from_a_follower_in_the_same_term() -> Outcome {
    let (mut cluster, leader, followers) = cluster(3, 1, 3)?;
    let term = cluster.highest_term();
    cluster.taint(followers[0], 0);
    await_phase(&mut cluster, followers[0], RepairPhase::Fetching)?;
    assert_eq!(cluster.repair(followers[0]).unwrap().source, Some(followers[1]));
    write(&mut cluster, leader)?;
    await_repair(&mut cluster, followers[0])?;
    assert_eq!((cluster.highest_term(), cluster.repairs("repairs")), (term, 1));
    cluster.finish()?;
    Ok(())
}

#[test]
fn a_damaged_leader_hands_over() -> Outcome {
    let (mut cluster, leader, _) = cluster(3, 2, 3)?;
    cluster.taint(leader, 0);
    cluster.await_successor(leader, SEC / 2)?;
    await_repair(&mut cluster, leader)?;
    cluster.finish()?;
    Ok(())
}

/// The only member with the whole log must lead, although it has no state.
#[test]
fn a_damaged_member_with_the_longest_log_replicates_it() -> Outcome {
    let mut cluster = Scenario::with_repairs(3, 3, 3);
    cluster.prefer(NodeId(1), Priority::High);
    cluster.until(30 * SEC, "preferred leader", |cluster| cluster.leads(NodeId(1)))?;
    let [leader, damaged, behind] = [1, 2, 3].map(NodeId);
    write(&mut cluster, leader)?;
    cluster.taint(damaged, 0);
    cluster.crash(behind, 2 * SEC);
    write(&mut cluster, leader)?;
    cluster.crash(leader, 20 * SEC);
    cluster.until(15 * SEC, "damaged leader", |cluster| cluster.leads(damaged))?;
    assert!(cluster.repair(damaged).is_some());
    cluster.run(3 * SEC)?;
    cluster.must_write(behind, 5 * SEC)?;
    await_repair(&mut cluster, damaged)?;
    cluster.finish()?;
    Ok(())
}

#[test]
fn a_member_under_repair_votes_and_acknowledges_but_serves_nothing() -> Outcome {
    let (mut cluster, leader, followers) = cluster(3, 4, 3)?;
    let damaged = followers[0];
    cluster.crash(followers[1], 20 * SEC);
    cluster.taint(damaged, 0);
    await_obstacle(&mut cluster, damaged, RepairObstacle::NoQuorum)?;
    for _ in 0..2 {
        let calls = [cluster.read(damaged), cluster.write(damaged)];
        cluster.run(100 * MS)?;
        let refused = Some(&quorate_sim::history::Outcome::NotDone);
        assert_eq!(calls.map(|call| cluster.outcome(call)), [refused; 2]);
        write(&mut cluster, leader)?;
        cluster.crash(damaged, 0);
        cluster.run(SEC)?;
        assert!(cluster.repair(damaged).is_some(), "damage survives a restart");
    }
    await_repair(&mut cluster, damaged)?;
    cluster.finish()?;
    Ok(())
}

#[test]
fn a_repair_that_waits_compacts_its_log_only_when_that_is_large() -> Outcome {
    let (mut cluster, leader, followers) = cluster(3, 4, 3)?;
    let damaged = followers[0];
    cluster.crash(followers[1], 30 * SEC);
    cluster.taint(damaged, 0);
    await_obstacle(&mut cluster, damaged, RepairObstacle::NoQuorum)?;
    let first = cluster.first_index(damaged);
    write(&mut cluster, leader)?;
    assert_eq!(cluster.first_index(damaged), first);
    for _ in 0..20 {
        write(&mut cluster, leader)?;
    }
    assert!(cluster.first_index(damaged) > first);
    cluster.crash(damaged, 0);
    await_repair(&mut cluster, damaged)?;
    cluster.finish()?;
    Ok(())
}

#[test]
fn nothing_is_repaired_without_a_majority_that_agrees() -> Outcome {
    let (mut cluster, _, followers) = cluster(3, 5, 3)?;
    cluster.taint(followers[1], 3600 * SEC);
    cluster.taint(followers[0], 0);
    await_obstacle(&mut cluster, followers[0], RepairObstacle::Disagreement)?;
    cluster.run(20 * SEC)?;
    let repair = cluster.repair(followers[0]).expect("it is not repaired");
    assert_eq!(
        (repair.source, repair.obstacle),
        (None, Some(RepairObstacle::Disagreement))
    );
    cluster.untaint(followers[1]);
    await_repair(&mut cluster, followers[0])?;
    cluster.finish()?;
    Ok(())
}

#[test]
fn unreadable_stores_are_rebuilt_from_the_only_intact_one() -> Outcome {
    for nodes in [2, 3] {
        let (mut cluster, _, followers) = cluster(nodes, 5, 3)?;
        followers.iter().for_each(|id| cluster.taint(*id, 0));
        followers
            .iter()
            .try_for_each(|id| await_repair(&mut cluster, *id))?;
        cluster.finish()?;
    }
    Ok(())
}

#[test]
fn a_wrong_peer_is_outvoted_and_two_members_are_repaired_at_once() -> Outcome {
    for seed in 0..4 {
        let (mut cluster, leader, followers) = cluster(5, seed, 3)?;
        cluster.taint(followers[0], [0, 10 * SEC][seed as usize % 2]);
        cluster.taint(followers[1], 0);
        write(&mut cluster, leader)?;
        await_repair(&mut cluster, followers[1])?;
        await_repair(&mut cluster, followers[0])?;
    }
    Ok(())
}

#[test]
fn a_rebuilt_state_with_another_digest_is_not_used() -> Outcome {
    let (mut cluster, leader, followers) = cluster(3, 6, 3)?;
    cluster.spoil_rebuild(followers[0]);
    cluster.taint(followers[0], 0);
    write(&mut cluster, leader)?;
    await_repair(&mut cluster, followers[0])?;
    assert_eq!(
        (cluster.repairs("wrong rebuilds"), cluster.repairs("repairs")),
        (1, 1)
    );
    cluster.finish()?;
    Ok(())
}

#[test]
fn the_limit_holds_across_restarts_and_ends_with_its_period() -> Outcome {
    let (mut cluster, _, followers) = cluster(3, 7, 2)?;
    let id = followers[0];
    for _ in 0..2 {
        cluster.taint(id, 0);
        await_repair(&mut cluster, id)?;
        cluster.crash(id, 0);
        cluster.run(SEC)?;
    }
    cluster.taint(id, 0);
    cluster.run(60 * SEC)?;
    assert!(
        cluster.repairs("stops at the limit") > 2,
        "also after each restart"
    );
    assert_eq!(cluster.repairs("repairs"), 2);
    cluster.until(600 * SEC, "repair after the period", |cluster| {
        cluster.is_sound(id)
    })?;
    Ok(())
}

#[test]
fn a_deleted_store_is_rebuilt_also_if_the_log_needs_a_snapshot() -> Outcome {
    let (mut cluster, leader, followers) = cluster(3, 8, 3)?;
    for repairs in 1..=2 {
        cluster.delete_store(followers[0], 5 * SEC);
        cluster.run(2 * SEC)?;
        write(&mut cluster, leader)?;
        await_repair(&mut cluster, followers[0])?;
        assert_eq!(cluster.repairs("repairs"), repairs);
    }
    cluster.finish()?;
    Ok(())
}

#[test]
fn a_learner_is_repaired_during_a_membership_change() -> Outcome {
    let (mut cluster, leader, _) = cluster(3, 9, 3)?;
    let (learner, add) = cluster.newcomer(Promote::Never);
    cluster.change(leader, vec![add], false)?.expect("it is added");
    cluster.run(5 * SEC)?;
    cluster.taint(learner, 0);
    let (newcomer, add) = cluster.newcomer(Promote::WhenCaughtUp);
    cluster.change(leader, vec![add], false)?.expect("it is added");
    await_repair(&mut cluster, learner)?;
    cluster.await_promotion(newcomer, 30 * SEC)?;
    cluster.finish()?;
    Ok(())
}

#[test]
fn a_repair_survives_a_crash_or_damage_in_every_phase() -> Outcome {
    use RepairPhase::{CatchingUp, Comparing, Fetching, Rebuilding};
    for (seed, phase) in (10..).zip([Comparing, Fetching, Rebuilding, CatchingUp]) {
        for fault in 0..5 {
            let (mut cluster, leader, followers) = cluster(5, seed, 9)?;
            let id = followers[0];
            cluster.taint(id, 0);
            await_phase(&mut cluster, id, phase)?;
            let source = cluster.repair(id).and_then(|repair| repair.source);
            let source = source.unwrap_or(followers[1]);
            match fault {
                0 => cluster.crash(id, 10 * SEC),
                1 => cluster.crash(source, 10 * SEC),
                2 => cluster.crash(leader, 10 * SEC),
                3 => cluster.taint(source, 0),
                _ => cluster.taint(id, 0),
            }
            await_repair(&mut cluster, id)?;
            await_repair(&mut cluster, source)?;
            cluster.elect()?;
            cluster.must_write(id, 20 * SEC)?;
        }
    }
    Ok(())
}

/// Runs seeds, which must all pass.
fn run_campaign(seeds: std::ops::Range<u64>) -> Tally {
    let campaign = Campaign {
        first: seeds.start,
        seeds: seeds.end - seeds.start,
        operations: None,
        threads: std::thread::available_parallelism().map_or(2, usize::from),
        twice: false,
        zookeeper: false,
        repairs: true,
        tiny: false,
    };
    let tally = campaign.run(|_| Ok(()), |_, _, _| {});
    let describe =
        |(seed, failure): (&u64, _)| format!("seed {seed}: {failure}\n  replay: {}", campaign.replay(*seed));
    let failures: Vec<String> = tally.failed.iter().map(describe).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    tally
}

#[test]
fn stores_are_repaired_under_random_faults() {
    let Seeds { fixed, varying } = Seeds::new(short_or_full(2, 24), 2);
    run_campaign(varying);
    if fixed.is_empty() {
        return;
    }
    let tally = run_campaign(fixed);
    for path in ["repairs", "damaged leaders", "starts under repair"] {
        assert!(
            tally.zookeeper.contains_key(path),
            "no {path}: {:?}",
            tally.zookeeper
        );
    }
}
