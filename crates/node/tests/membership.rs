//! Membership changes (§4) through whole nodes: requested at any member, forwarded, queued and answered. Also
//! what the driver learns, the feature level, and leases and hanging disks, which end leadership too.

use crate::common;

use common::{Cluster, Outcome, REQUEST_TIMEOUT, peer};
use quorate_base::NodeId;
use quorate_node::handshake::FEATURE_LEVEL;
use quorate_node::{
    About, ChangeError, ChangeRefusal, Event, Failure, MEMBERSHIP_LEVEL, PeerMessage, Reason,
};
use quorate_raft::{Change, Promote};

fn add(id: u64, promote: Promote) -> Change {
    let about = About {
        name: format!("n{id}"),
        ..About::default()
    };
    Change::AddLearner {
        id: NodeId(id),
        promote,
        about: about.encode(),
    }
}

fn voters(cluster: &Cluster, id: u64) -> Vec<u64> {
    cluster
        .node(id)
        .raft()
        .config()
        .voters
        .iter()
        .map(|id| id.0)
        .collect()
}

/// Whether `learner` is one, as `id` knows it.
fn learns(cluster: &Cluster, id: u64, learner: u64) -> bool {
    let config = cluster.node(id).raft().config();
    config.learners.contains_key(&NodeId(learner))
}

/// Waits until all `members` have these voters in a settled configuration.
fn settled(cluster: &mut Cluster, members: &[u64], wanted: &[u64]) {
    cluster.run_until("the new voters everywhere", |cluster| {
        members
            .iter()
            .all(|id| voters(cluster, *id) == wanted && cluster.node(*id).raft().config_is_settled())
    });
}

fn done(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Changed(Ok(_)))
}

#[test]
fn any_member_takes_a_change_and_answers_when_it_is_committed_there() {
    let mut cluster = Cluster::new(3, |_| {});
    cluster.elect();
    let follower = cluster.follower();
    cluster.join(4);
    let asked = cluster.change(follower, &[add(4, Promote::Never)], false);
    let Outcome::Changed(Ok(index)) = cluster.outcome(asked) else {
        panic!("{:?}", cluster.outcome(asked))
    };
    assert!(cluster.node(follower).raft().commit() >= index);
    cluster.converge();
    cluster.pass(REQUEST_TIMEOUT);
    assert_eq!(voters(&cluster, 4), [1, 2, 3], "it is asked for, not promoted");
    let asked = cluster.change(follower, &[Change::Promote(NodeId(4))], false);
    assert!(done(&cluster.outcome(asked)));
    settled(&mut cluster, &[1, 2, 3, 4], &[1, 2, 3, 4]);
}

#[test]
fn a_follower_learns_why_a_change_is_refused() {
    let mut cluster = Cluster::new(3, |_| {});
    cluster.elect();
    let follower = cluster.follower();
    let asked = cluster.change(follower, &[Change::Remove(NodeId(9))], false);
    let why = ChangeRefusal::NotMember(NodeId(9));
    assert_eq!(
        cluster.outcome(asked),
        Outcome::Changed(Err(ChangeError::NotDone(why)))
    );
}

#[test]
fn simultaneous_changes_wait_for_each_other() {
    let mut cluster = Cluster::new(3, |_| {});
    cluster.elect();
    let follower = cluster.follower();
    let asked: Vec<u64> = (4..8)
        .map(|id| {
            let at = if id % 2 == 0 {
                follower
            } else {
                cluster.leader().unwrap()
            };
            cluster.change(at, &[add(id, Promote::Never)], false)
        })
        .collect();
    for token in asked {
        assert!(done(&cluster.outcome(token)));
    }
    assert_eq!(cluster.node(follower).raft().config().learners.len(), 4);
}

#[test]
fn a_change_without_a_leader_is_not_done() {
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.elect();
    cluster.isolate(leader);
    cluster.pass(REQUEST_TIMEOUT / 2);
    let asked = cluster.change(leader, &[add(4, Promote::Never)], false);
    assert_eq!(
        cluster.outcome(asked),
        Outcome::Changed(Err(ChangeError::NotDone(ChangeRefusal::Request(
            Reason::NoLeader
        ))))
    );
}

#[test]
fn a_change_of_an_isolated_leader_is_unknown_and_rolled_back_everywhere() {
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.elect();
    cluster.isolate(leader);
    let asked = cluster.change(leader, &[add(4, Promote::Never)], false);
    let outcome = cluster.outcome(asked);
    assert_eq!(
        outcome,
        Outcome::Changed(Err(ChangeError::Unknown(Reason::LeaderChanged)))
    );
    assert!(learns(&cluster, leader, 4));
    let next = cluster.successor(leader);
    cluster.write(next, "on another way");
    cluster.heal();
    cluster.converge();
    assert!(
        cluster.node(leader).raft().config().learners.is_empty(),
        "rolled back"
    );
    let known_config = cluster.host(leader).known_config.clone().unwrap();
    assert!(known_config.learners.is_empty(), "and the driver knows");
}

#[test]
fn a_duplicated_forwarded_change_is_done_once() {
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.elect();
    let follower = cluster.follower();
    cluster.filter = Box::new(|_, _, message| !matches!(message, PeerMessage::Reconfigured { .. }));
    let asked = cluster.change(follower, &[add(4, Promote::Never)], false);
    cluster.settle();
    let request = quorate_node::RequestId {
        node: follower,
        boot: follower * 1_000_000 + 1,
        seq: 2,
    };
    let (term, changes) = (
        cluster.node(leader).raft().term(),
        vec![Change::Remove(NodeId(4))],
    );
    let message = PeerMessage::Reconfigure {
        term,
        request,
        changes,
        force: false,
    };
    cluster.step(leader, peer(follower, message));
    cluster.settle();
    assert!(learns(&cluster, leader, 4), "the number was seen before");
    assert_eq!(
        cluster.outcome(asked),
        Outcome::Changed(Err(ChangeError::Unknown(Reason::Timeout)))
    );
}

/// etcd #20793: only the log held the promotion, and the log is dropped.
#[test]
fn a_promotion_outlives_the_log_that_it_stood_in() {
    let mut cluster = Cluster::new(3, |config| (config.keep_entries, config.keep_bytes) = (0, 0));
    let leader = cluster.elect();
    cluster.join(4);
    let asked = cluster.change(leader, &[add(4, Promote::WhenCaughtUp)], false);
    assert!(done(&cluster.outcome(asked)));
    settled(&mut cluster, &[1, 2, 3, 4], &[1, 2, 3, 4]);
    for id in 1..=4 {
        cluster.flush(id);
    }
    cluster.settle();
    for id in 1..=4 {
        let log = cluster.node(id).raft().log();
        assert_eq!(log.config_index(), log.base().last.index, "dropped at {id}");
        cluster.crash(id);
        cluster.start(id);
        assert_eq!(voters(&cluster, id), [1, 2, 3, 4]);
    }
}

/// The feature level that all members support, during a rolling upgrade.
mod level {
    use super::*;

    fn levels(cluster: &Cluster) -> Vec<u32> {
        (1..=3).map(|id| cluster.node(id).raft().config().level).collect()
    }

    fn meet(cluster: &mut Cluster, who: u64, features: u32) {
        for id in (1..=3).filter(|id| *id != who) {
            let peer = NodeId(who);
            cluster.step(id, Event::Met { peer, features });
        }
    }

    #[test]
    fn a_new_cluster_begins_at_its_members_level() {
        let mut cluster = Cluster::new(3, |_| {});
        cluster.elect();
        assert_eq!(levels(&cluster), [FEATURE_LEVEL; 3]);
        assert_eq!(
            cluster.host(2).level,
            Some(FEATURE_LEVEL),
            "and the machine knows"
        );
    }

    #[test]
    fn a_witness_needs_its_level() {
        let mut cluster = Cluster::new(3, |config| {
            config.features = quorate_node::witness::WITNESS_LEVEL - 1
        });
        let leader = cluster.elect();
        let witness = quorate_raft::witness::Witness {
            location: "bucket",
            id: None,
        };
        let asked = cluster.change(leader, &[Change::witness(Some(witness))], false);
        assert_eq!(
            cluster.outcome(asked),
            Outcome::Changed(Err(ChangeError::NotDone(ChangeRefusal::Level)))
        );
        assert_eq!(cluster.node(leader).raft().config().witness(), None);
    }

    #[test]
    fn the_level_rises_after_the_last_upgrade_and_changes_need_it() {
        // All members have the same settings here. What counts is the level that a node announces.
        let mut cluster = Cluster::new(3, |config| config.features = 1);
        let leader = cluster.elect();
        let asked = cluster.change(leader, &[add(4, Promote::Never)], false);
        assert_eq!(
            cluster.outcome(asked),
            Outcome::Changed(Err(ChangeError::NotDone(ChangeRefusal::Level)))
        );
        cluster.settings = |_| {};
        for id in 1..=3 {
            assert!(levels(&cluster).iter().all(|level| *level < MEMBERSHIP_LEVEL));
            cluster.crash(id);
            cluster.start(id);
            for other in 1..=3 {
                let features = if other <= id { MEMBERSHIP_LEVEL } else { 1 };
                meet(&mut cluster, other, features);
            }
            cluster.pass(REQUEST_TIMEOUT);
        }
        cluster.run_until("the new level", |cluster| {
            levels(cluster) == [MEMBERSHIP_LEVEL; 3]
        });
        let leader = cluster.elect();
        let asked = cluster.change(leader, &[add(4, Promote::Never)], false);
        assert!(done(&cluster.outcome(asked)));
    }

    #[test]
    fn an_older_release_does_not_start_on_a_newer_log() {
        let mut cluster = Cluster::new(1, |_| {});
        cluster.settle();
        cluster.crash(1);
        cluster.settings = |config| config.features = 1;
        let error = cluster.try_start(1).unwrap_err();
        let level = format!("feature level is {FEATURE_LEVEL}");
        assert!(error.to_string().contains(&level), "{error}");
    }
}

/// Lease reads (§6.4.1).
mod leases {
    use super::*;

    /// A leader with a fresh lease, then isolated.
    fn cut_off(leases: bool) -> (Cluster, u64) {
        let settings: fn(&mut quorate_node::NodeConfig) = match leases {
            true => |config| config.leases = true,
            false => |_| {},
        };
        let mut cluster = Cluster::new(3, settings);
        let leader = cluster.elect();
        cluster.write(leader, "a");
        cluster.pass(300_000_000);
        cluster.isolate(leader);
        (cluster, leader)
    }

    #[test]
    fn a_leader_reads_alone_only_with_a_lease() {
        for leases in [true, false] {
            let (mut cluster, leader) = cut_off(leases);
            let read = cluster.read(leader, true);
            cluster.settle();
            let answer = leases.then_some(&Outcome::Read(1));
            assert_eq!(cluster.outcomes.get(&read), answer);
        }
    }

    #[test]
    fn a_lease_ends_before_another_member_can_lead() {
        let (mut cluster, leader) = cut_off(true);
        cluster.pass(750_000_000);
        let read = cluster.read(leader, true);
        cluster.settle();
        assert!(!cluster.outcomes.contains_key(&read));
        assert_eq!(cluster.leader(), Some(leader), "nobody leads yet");
    }

    #[test]
    fn a_lease_does_not_confirm_leadership() {
        let (mut cluster, leader) = cut_off(true);
        let confirm = cluster.read(leader, false);
        cluster.settle();
        assert!(!cluster.outcomes.contains_key(&confirm));
    }
}

#[test]
fn a_leader_whose_disk_hangs_is_replaced_within_two_election_timeouts() {
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.elect();
    cluster.write(leader, "a");
    cluster.host(leader).disk_stalled = true;
    let began = cluster.now;
    let asked = cluster.propose(leader, "b");
    let next = cluster.successor(leader);
    assert!(cluster.now - began <= 2_000_000_000, "{}", cluster.now - began);
    cluster.write(next, "c");
    cluster.unstall(leader);
    assert!(!matches!(
        cluster.outcome(asked),
        Outcome::Failed(Failure::NotDone(_))
    ));
    cluster.converge();
}

/// The core does not know of writes for compaction. The disk is trusted again all the same when one ends.
#[test]
fn a_disk_that_hung_during_a_compaction_is_trusted_again() {
    let mut cluster = Cluster::new(3, |config| config.keep_entries = 8);
    let leader = cluster.elect();
    (0..60).for_each(|i| cluster.write(leader, format!("{i}")));
    cluster.converge();
    cluster.pass(3_000_000_000);
    for id in 1..=3 {
        cluster.host(id).disk_stalled = true;
        cluster.flush(id);
    }
    cluster.pass(700_000_000);
    (1..=3).for_each(|id| cluster.unstall(id));
    cluster.pass(REQUEST_TIMEOUT);
    let leader = cluster.leader().expect("somebody leads again");
    cluster.write(leader, "after");
}
