//! Finalization: the feature level that locks the previous release out rises only on request or after a period
//! without mixed versions, and never while a member might be running that release.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_base::NodeId;
use quorate_node::event::Nanos;
use quorate_node::handshake::{AUTOMATIC_LEVEL as OLD, FEATURE_LEVEL as NEW};
use quorate_node::{ChangeError, ChangeRefusal, Event, PeerMessage};
use quorate_raft::Change;

use crate::common::{Cluster, Outcome};

const PERIOD: Nanos = 16_000_000_000;

/// A cluster that the previous release has bootstrapped, and the releases that its members run.
struct Rolling {
    cluster: Cluster,
    levels: [u32; 3],
    finalize_after: Option<Nanos>,
}

impl Rolling {
    fn new(finalize_after: Option<Nanos>) -> Rolling {
        let mut cluster = Cluster::new(3, |config| config.features = OLD);
        cluster.elect();
        cluster.converge();
        Rolling {
            cluster,
            levels: [OLD; 3],
            finalize_after,
        }
    }

    fn upgraded(finalize_after: Option<Nanos>) -> Rolling {
        let mut rolling = Rolling::new(finalize_after);
        (1..=3).for_each(|id| rolling.restart(id, NEW));
        rolling
    }

    fn restart(&mut self, id: u64, level: u32) {
        self.levels[id as usize - 1] = level;
        let cluster = &mut self.cluster;
        cluster.crash(id);
        cluster.settings = match level {
            OLD => |config| config.features = OLD,
            _ => |_| {},
        };
        cluster.start(id);
        let node = cluster.host(id).node.as_mut().unwrap();
        node.set_finalize_after(self.finalize_after);
        for (other, theirs) in (1..).zip(self.levels).filter(|(other, _)| *other != id) {
            cluster.step(other, met(id, level));
            cluster.step(id, met(other, theirs));
        }
        cluster.elect();
        cluster.converge();
    }

    fn level(&mut self) -> u32 {
        let leader = self.cluster.elect();
        self.cluster.node(leader).raft().config().level
    }

    fn finalize(&mut self, at: u64) -> Result<(), ChangeError> {
        let asked = self.cluster.change(at, &[Change::RaiseLevel(NEW)], false);
        match self.cluster.outcome(asked) {
            Outcome::Changed(result) => result.map(drop),
            other => panic!("{other:?}"),
        }
    }
}

fn met(peer: u64, features: u32) -> Event {
    let peer = NodeId(peer);
    Event::Met { peer, features }
}

fn waits_for(id: u64) -> Result<(), ChangeError> {
    Err(ChangeError::NotDone(ChangeRefusal::NotCaughtUp(NodeId(id))))
}

#[test]
fn members_roll_back_until_the_upgrade_is_finalized() {
    let mut rolling = Rolling::upgraded(None);
    rolling.cluster.pass(2 * PERIOD);
    assert_eq!(rolling.level(), OLD);
    (1..=3).for_each(|id| rolling.restart(id, OLD));
    (1..=3).for_each(|id| rolling.restart(id, NEW));

    let follower = rolling.cluster.follower();
    assert_eq!(rolling.finalize(follower), Ok(()));
    assert!(rolling.cluster.node(follower).upgrade(0).is_finalized());
    rolling.cluster.crash(follower);
    rolling.cluster.settings = |config| config.features = OLD;
    assert!(rolling.cluster.try_start(follower).is_err());
}

#[test]
fn a_request_is_refused_while_a_member_is_older_or_down() {
    let mut rolling = Rolling::new(None);
    (1..=2).for_each(|id| rolling.restart(id, NEW));
    assert_eq!(rolling.finalize(1), waits_for(3));
    assert_eq!(
        rolling.cluster.node(1).upgrade(0).older,
        BTreeSet::from([NodeId(3)])
    );

    rolling.restart(3, NEW);
    let (leader, down) = (rolling.cluster.elect(), rolling.cluster.follower());
    rolling.cluster.crash(down);
    assert_eq!(rolling.finalize(leader), waits_for(down));
    let upgrade = rolling.cluster.node(leader).upgrade(0);
    assert_eq!(upgrade.unreachable, BTreeSet::from([NodeId(down)]));
    assert_eq!(rolling.level(), OLD);
}

#[test]
fn the_leader_checks_a_forwarded_request_again() {
    let mut rolling = Rolling::upgraded(None);
    let (leader, follower) = (rolling.cluster.elect(), rolling.cluster.follower());
    let third = 6 - leader - follower;
    rolling.cluster.step(leader, met(third, OLD));
    assert_eq!(rolling.finalize(follower), waits_for(third));
}

#[test]
fn a_rollback_begins_the_period_again() {
    let mut rolling = Rolling::upgraded(Some(PERIOD));
    rolling.cluster.pass(PERIOD / 2);
    let (leader, follower) = (rolling.cluster.elect(), rolling.cluster.follower());
    rolling.restart(follower, OLD);
    let finalizes_in = |rolling: &Rolling| {
        rolling
            .cluster
            .node(leader)
            .upgrade(rolling.cluster.now)
            .finalizes_in
    };
    assert_eq!(finalizes_in(&rolling), None);
    rolling.restart(follower, NEW);
    rolling.cluster.pass(PERIOD * 3 / 4);
    assert_eq!(rolling.level(), OLD);
    assert!(finalizes_in(&rolling).is_some_and(|left| left <= Duration::from_nanos(PERIOD / 4)));
    rolling.cluster.pass(PERIOD / 2);
    assert_eq!((rolling.level(), finalizes_in(&rolling)), (NEW, None));
}

#[test]
fn automatic_finalization_waits_for_a_member_that_is_down() {
    let mut rolling = Rolling::upgraded(Some(PERIOD));
    let down = rolling.cluster.follower();
    rolling.cluster.crash(down);
    rolling.cluster.pass(2 * PERIOD);
    assert_eq!(rolling.level(), OLD);
    rolling.restart(down, NEW);
    rolling.cluster.pass(PERIOD / 10);
    assert_eq!(rolling.level(), NEW);
}

#[test]
fn an_uncommitted_level_enables_nothing() {
    let mut rolling = Rolling::upgraded(None);
    let leader = rolling.cluster.elect();
    rolling.cluster.filter = Box::new(|_, _, message| !matches!(message, PeerMessage::Append { .. }));
    rolling.cluster.change(leader, &[Change::RaiseLevel(NEW)], false);
    rolling.cluster.settle();
    let node = rolling.cluster.node(leader);
    assert_eq!((node.raft().config().level, node.committed_level()), (NEW, OLD));
}

#[test]
fn a_link_that_is_up_again_does_not_confirm_the_peers_release() {
    let mut rolling = Rolling::upgraded(None);
    let (leader, follower) = (rolling.cluster.elect(), rolling.cluster.follower());
    rolling.cluster.break_link(follower);
    rolling.cluster.link_up(leader, follower);
    assert_eq!(rolling.finalize(leader), waits_for(follower));
    rolling.cluster.pass(PERIOD / 16);
    assert_eq!(rolling.finalize(leader), Ok(()));
}
