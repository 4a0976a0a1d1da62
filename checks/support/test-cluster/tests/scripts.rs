//! The steps of a scripted cluster do what they say, for many seeds.

use std::time::Duration;

use quorate::{Checkpointed, NodeId};
use quorate_test_cluster::{Failure, FailureKind};

use crate::journal::{self, Flaw};
use crate::tally::{Quirk, TRIGGER, Tally, cluster};

const SEEDS: std::ops::Range<u64> = 0..20;

fn kind<T>(result: Result<T, Failure>) -> Option<FailureKind> {
    result.err().map(|failure| failure.kind)
}

#[test]
fn a_minority_serves_nothing_and_catches_up() -> Result<(), Failure> {
    for seed in SEEDS {
        let mut cluster = cluster(Quirk::None).start(seed)?;
        let old = cluster.leader()?;
        assert_eq!(cluster.propose(old, "a")?, 1);
        cluster.partition(&[old])?;
        let new = cluster.leader()?;
        assert_ne!(new, old);
        assert_eq!(cluster.propose(new, "b")?, 2);
        cluster.run_for(Duration::from_secs(3))?;
        assert_eq!(kind(cluster.propose(old, "c")), Some(FailureKind::NotExecuted));
        assert_eq!(kind(cluster.read(old, |_| ())), Some(FailureKind::NotExecuted));
        assert_eq!(cluster.local(old, |tally| tally.total)?, 1);
        cluster.heal();
        assert_eq!(cluster.read(old, |tally| tally.total)?, 2);
        let report = cluster.report();
        assert!(report.partitions == 1 && report.leader_changes >= 1, "{report:?}");
    }
    Ok(())
}

#[test]
fn an_isolated_leader_does_not_know_the_outcome() -> Result<(), Failure> {
    let mut cluster = cluster(Quirk::None).start(1)?;
    let leader = cluster.leader()?;
    cluster.partition(&[leader])?;
    assert_eq!(
        kind(cluster.propose(leader, "a")),
        Some(FailureKind::OutcomeUnknown)
    );
    cluster.settle()
}

#[test]
fn a_restart_begins_at_the_last_checkpoint() -> Result<(), Failure> {
    for seed in SEEDS {
        let (mut cluster, id) = (cluster(Quirk::None).start(seed)?, NodeId(2));
        cluster.propose(id, "a")?;
        cluster.checkpoint(id)?;
        cluster.propose(id, "b")?;
        for id in cluster.members() {
            cluster.crash(id)?;
        }
        cluster.restart(id)?;
        assert_eq!(cluster.local(id, |tally| tally.total)?, 1);
        cluster.settle()?;
        for id in cluster.members() {
            assert_eq!(cluster.local(id, |tally| tally.total)?, 2);
        }
    }
    Ok(())
}

#[test]
fn any_member_can_be_made_to_install_a_snapshot() -> Result<(), Failure> {
    for seed in SEEDS {
        let mut cluster = cluster(Quirk::None).start(seed)?;
        cluster.propose(NodeId(1), "a")?;
        assert_eq!(cluster.join()?, NodeId(4));
        for id in cluster.members() {
            let before = cluster.report().snapshot_installs;
            cluster.install_snapshot(id)?;
            assert!(cluster.report().snapshot_installs > before);
            assert_eq!(cluster.local(id, |tally| tally.total)?, 1);
        }
    }
    Ok(())
}

#[test]
fn a_process_wide_counter_fails_this_and_every_later_step() -> Result<(), Failure> {
    let mut cluster = cluster(Quirk::ProcessCounter).start(3)?;
    let result = cluster.propose(NodeId(1), TRIGGER).and_then(|_| cluster.settle());
    let failure = result.unwrap_err();
    assert_eq!((failure.kind, failure.seed), (FailureKind::StateDiffers, 3));
    assert!(failure.to_string().contains("`.start(3)`"), "{failure}");
    assert_eq!(cluster.read(NodeId(3), |tally| tally.total), Err(failure));
    Ok(())
}

#[test]
fn another_initial_state_is_found() -> Result<(), Failure> {
    let other = |disk| {
        let initial = Tally {
            total: 100,
            ..Tally::default()
        };
        Checkpointed::open(disk, initial)
    };
    let mut good = cluster(Quirk::None).start(0)?;
    // `Checkpointed` keeps the first initial state, so only a new member is affected.
    good.restart_with(NodeId(1), other)?;
    assert_eq!(
        kind(good.join_with(other)),
        Some(FailureKind::InitialStateDiffers)
    );

    // This one does not load the field, so the restarted member has the new initial value.
    let mut forgetful = cluster(Quirk::LoadForgets).start(0)?;
    let restarted = forgetful.restart_with(NodeId(2), |disk| {
        let initial = Tally {
            quirk: Quirk::LoadForgets,
            total: 100,
            ..Tally::default()
        };
        Checkpointed::open(disk, initial)
    });
    assert_eq!(kind(restarted), Some(FailureKind::InitialStateDiffers));
    Ok(())
}

#[test]
fn impossible_steps_are_errors() -> Result<(), Failure> {
    let mut cluster = journal::cluster(Flaw::Volatile).start(0)?;
    let (usage, stranger) = (Some(FailureKind::Usage), NodeId(9));
    assert_eq!(kind(cluster.install_snapshot(NodeId(1))), usage);
    assert_eq!(kind(cluster.restart(stranger)), usage);
    assert_eq!(kind(cluster.partition(&[stranger])), usage);
    cluster.crash(NodeId(1))?;
    assert_eq!(kind(cluster.crash(NodeId(1))), usage);
    assert_eq!(kind(cluster.propose(NodeId(1), "a")), usage);
    assert_eq!(kind(cluster.checkpoint(NodeId(1))), usage);
    cluster.crash(NodeId(2))?;
    assert_eq!(kind(cluster.leader()), Some(FailureKind::Stalled));
    cluster.settle()
}
