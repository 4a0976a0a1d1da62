//! Many groups on simulated hosts.

use std::time::Duration;

use quorate::{Checkpointed, GroupId, NodeId, ReplicaSet};
use quorate_test_cluster::{Failure, FailureKind, TestCluster, TestHosts, TestRoute};

use crate::tally::{Quirk, Tally};

const GROUP: GroupId = GroupId(7);
const HOSTS: [NodeId; 4] = [NodeId(1), NodeId(2), NodeId(3), NodeId(4)];

fn start(seed: u64, quirk: Quirk) -> Result<TestHosts<Checkpointed<Tally>>, Failure> {
    let open = move |disk| {
        Checkpointed::open(
            disk,
            Tally {
                quirk,
                ..Tally::default()
            },
        )
    };
    let mut hosts = TestHosts::start(seed, 4, move |_| TestCluster::new(open));
    hosts.create(GROUP, HOSTS[..3].to_vec())?;
    hosts.settle()?;
    hosts.propose(HOSTS[0], GROUP, "a")?;
    hosts.settle()?;
    hosts.checkpoint(GROUP)?;
    Ok(hosts)
}

/// Returns the number of steps that a move takes.
fn move_through_faults(seed: u64) -> Result<u32, Failure> {
    let ([a, b, c, d], mut hosts) = (HOSTS, start(seed, Quirk::None)?);
    let total = hosts.read(a, GROUP, |tally| tally.total)?;
    hosts.partition(&[d])?;
    hosts.begin_move(GROUP, a, d)?;
    hosts.run_for(Duration::from_secs(3))?;
    assert!(matches!(hosts.route(d, GROUP), TestRoute::Remote(others) if others.len() == 3));
    assert_eq!(
        hosts.local(d, GROUP, |_| ()).unwrap_err().kind,
        FailureKind::NotExecuted
    );
    hosts.crash(a)?;
    hosts.partition(&[])?;
    let mut steps = 0;
    while hosts.is_moving(GROUP) {
        hosts.run_for(Duration::from_millis(10))?;
        steps += 1;
        assert!(steps < 6000, "seed {seed}");
    }
    hosts.settle()?;
    assert_eq!(hosts.read(d, GROUP, |tally| tally.total)?, total);

    hosts.begin_change(GROUP, ReplicaSet::new([c]).with_learners([b]))?;
    hosts.settle()?;
    assert_eq!(hosts.route(d, GROUP), TestRoute::Remote(vec![c, b]));
    assert_eq!(hosts.read(b, GROUP, |tally| tally.total)?, total);
    hosts.remove(GROUP)?;
    assert_eq!(hosts.route(c, GROUP), TestRoute::NoSuchGroup);
    Ok(steps)
}

#[test]
fn routes_follow_moves_and_a_seed_is_one_run() {
    let run = || Vec::from_iter((0..20).map(|seed| move_through_faults(seed).unwrap()));
    let first = run();
    assert_eq!(run(), first);
    assert!(first.iter().any(|steps| *steps != first[0]));
}

#[test]
fn a_move_exposes_a_snapshot_that_loses_state() {
    let mut hosts = start(1, Quirk::LoadForgets).unwrap();
    hosts.begin_move(GROUP, HOSTS[0], HOSTS[3]).unwrap();
    let failure = hosts.settle().unwrap_err();
    assert_eq!(failure.kind, FailureKind::SnapshotDiffers, "{failure}");
    assert!(
        failure.to_string().contains("group 7") && failure.members.contains(&HOSTS[3]),
        "{failure}"
    );
}
