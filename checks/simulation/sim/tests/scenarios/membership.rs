//! Membership changes of running clusters: their results, the leader after them, and that removed members
//! disturb nobody.

use quorate_raft::{Change, Promote};
use quorate_sim::coverage::Kind;
use quorate_sim::scenario::Scenario;

const SEEDS: u64 = 4;

#[test]
fn a_cluster_grows_from_one_and_replaces_all_of_itself() {
    for seed in 0..SEEDS {
        let mut scenario = Scenario::new(1, seed);
        let first = scenario.elect().unwrap();
        for _ in 0..2 {
            let (id, add) = scenario.newcomer(Promote::WhenCaughtUp);
            scenario.change(first, vec![add], false).unwrap().unwrap();
            scenario.await_promotion(id, 30 * scenario.election()).unwrap();
        }
        let old = scenario.config().voters.clone();
        let (mut adds, mut swap) = (Vec::new(), Vec::new());
        for _ in 0..3 {
            let (id, add) = scenario.newcomer(Promote::Never);
            adds.push(add);
            swap.push(Change::Promote(id));
        }
        swap.extend(old.iter().copied().map(Change::Remove));
        let leader = scenario.elect().unwrap();
        scenario.change(leader, adds, false).unwrap().unwrap();
        scenario.run(8 * scenario.election()).unwrap();
        let leader = scenario.elect().unwrap();
        scenario.change(leader, swap, false).unwrap().unwrap();
        assert!(scenario.config().voters.is_disjoint(&old) && scenario.config().voters.len() == 3);
        let next = scenario.elect().unwrap();
        scenario.must_write(next, scenario.election()).unwrap();
        scenario.finish().unwrap();
    }
}

#[test]
fn a_member_that_misses_its_own_removal_disturbs_nobody_and_is_told_when_it_is_back() {
    for seed in 0..SEEDS {
        let mut scenario = Scenario::new(4, seed);
        let leader = scenario.elect().unwrap();
        let gone = scenario.others(leader)[0];
        let election = scenario.election();
        scenario.run(election).unwrap();
        let term = scenario.term(leader);
        scenario.cut(&scenario.links_of(gone));
        scenario.run(3 * election).unwrap();
        scenario
            .change(leader, vec![Change::Remove(gone)], false)
            .unwrap()
            .unwrap();
        scenario.mend();
        scenario
            .until(10 * election, "end of the removed", |scenario| {
                !scenario.is_running(gone)
            })
            .unwrap();
        assert_eq!(
            scenario.met(Kind::RemovedRefused) + scenario.met(Kind::LeftByItself),
            1
        );
        scenario.run(10 * election).unwrap();
        assert_eq!((scenario.leader(), scenario.term(leader)), (Some(leader), term));
        scenario.finish().unwrap();
    }
}
