//! A member comes back under its old id with an emptied disk, in the one situation in which this would lose
//! committed entries. Founders disagree on who founds. A member's log has flipped bits.

use quorate_base::NodeId;
use quorate_raft::{Change, Promote};
use quorate_sim::coverage::Kind;
use quorate_sim::failure::Failure;
use quorate_sim::scenario::Scenario;

const SEEDS: u64 = 4;

/// Two of three nodes commit an entry. Then the one that led is cut off, and the other loses its disk. The
/// node with the emptied disk and the third node, which never got the entry, are a quorum. Returns the third
/// node.
fn forgetful(seed: u64, unchecked: bool) -> Result<(Scenario, NodeId), Failure> {
    let mut scenario = Scenario::new(3, seed);
    let leader = scenario.elect()?;
    scenario.run(4 * scenario.election())?;
    if unchecked {
        scenario.skip_identity_checks();
    }
    let others = scenario.others(leader);
    let (wiped, third) = (others[0], others[1]);
    scenario.cut(&scenario.links_of(third));
    scenario.must_write(leader, scenario.election())?;
    scenario.wipe(wiped);
    scenario.cut(&scenario.links_of(leader));
    scenario.run(30 * scenario.election())?;
    Ok((scenario, third))
}

#[test]
fn a_member_with_an_emptied_disk_is_refused() {
    for seed in 0..SEEDS {
        let (mut scenario, third) = forgetful(seed, false).unwrap();
        assert_eq!(scenario.met(Kind::WipedRefused), 1);
        assert_ne!(
            scenario.leader(),
            Some(third),
            "nothing is lost, so nothing goes on"
        );
        scenario.mend();
        scenario.unwipe().unwrap();
        scenario.elect().unwrap();
        scenario.finish().unwrap();
    }
}

#[test]
fn without_the_known_peers_committed_entries_would_be_lost() {
    let lost = (0..SEEDS).filter(|seed| match forgetful(*seed, true) {
        Err(Failure::Correctness(_)) => true,
        Err(other) => panic!("{other}"),
        Ok(_) => false,
    });
    assert!(
        lost.count() > 0,
        "the empty disk votes for a log without what it had acknowledged"
    );
}

#[test]
fn a_member_whose_log_has_rotted_does_not_start_and_is_replaced() {
    let mut found = 0;
    for seed in 0..SEEDS {
        let mut scenario = Scenario::new(3, seed);
        let leader = scenario.elect().unwrap();
        for _ in 0..20 {
            scenario.write(leader);
        }
        scenario.run(scenario.election()).unwrap();
        let rotten = scenario.others(leader)[0];
        scenario.rot(rotten, 50);
        scenario.run(scenario.election()).unwrap();
        if scenario.met(Kind::BitRotFound) == scenario.met(Kind::LogDamageSkipped) {
            continue;
        }
        found += 1;
        assert!(!scenario.is_running(rotten));
        let (id, add) = scenario.newcomer(Promote::WhenCaughtUp);
        let changes = vec![Change::Remove(rotten), add];
        scenario.change(leader, changes, false).unwrap().unwrap();
        scenario.await_promotion(id, 30 * scenario.election()).unwrap();
        scenario.finish().unwrap();
    }
    assert!(found > 0, "flipped bits are noticed");
}

/// A cluster serves writes. Then machines start that were told to found a cluster with other members, and are
/// a majority of it. Returns the number of writes that the first cluster accepts meanwhile.
fn founded_twice(
    seed: u64,
    unchecked: bool,
    (nodes, members, founders): Disagreement,
) -> Result<u64, Failure> {
    let mut scenario = Scenario::new(nodes, seed);
    let leader = scenario.elect()?;
    scenario.must_write(leader, 5 * scenario.election())?;
    if unchecked {
        scenario.skip_identity_checks();
    }
    scenario.found_with(members, founders);
    let mut writes = 0;
    for _ in 0..20 {
        scenario.run(scenario.election())?;
        scenario.must_write(leader, 5 * scenario.election())?;
        writes += 1;
    }
    let misled = |id: &u64| scenario.is_running(NodeId(*id));
    assert!(!members.iter().any(misled), "they have ended, and say why");
    scenario.finish()?;
    Ok(writes)
}

/// The number of founders of the first cluster, the members that found another one, and the founders that
/// they were told.
type Disagreement = (u64, &'static [u64], &'static [u64]);

/// The other members take a single first node for one of three, or of two. Or they believe in more founders
/// than there are, or in others.
const DISAGREEMENTS: [Disagreement; 4] = [
    (1, &[2, 3], &[1, 2, 3]),
    (1, &[2], &[1, 2]),
    (3, &[4, 5, 6, 7], &[1, 2, 3, 4, 5, 6, 7]),
    (2, &[3, 4], &[2, 3, 4]),
];

#[test]
fn two_clusters_never_take_writes_under_one_cluster_id() {
    for seed in 0..SEEDS {
        for disagreement in DISAGREEMENTS {
            let writes = founded_twice(seed, false, disagreement).unwrap();
            assert_eq!(writes, 20, "{disagreement:?}");
        }
    }
}

#[test]
fn without_the_founding_check_there_would_be_two_clusters() {
    let two = (0..SEEDS).filter(|seed| match founded_twice(*seed, true, DISAGREEMENTS[0]) {
        Err(Failure::Correctness(_) | Failure::Crash(_)) => true,
        Err(other) => panic!("{other}"),
        Ok(_) => false,
    });
    assert_eq!(two.count() as u64, SEEDS);
}
