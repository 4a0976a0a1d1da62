//! The steps with which a group's leader follows its placement.

mod flow;
mod group;
mod leaders;
mod moves;

use std::sync::Arc;

use quorate_base::{GroupId, Index, NodeId};
use quorate_node::Boot;
use quorate_node::groups::{Catalog, Command, Content, Envelope, Hosted, ReplicaSet};

use crate::common::three;

const GROUP: GroupId = GroupId(7);

#[test]
fn a_recovery_keeps_the_other_survivors_until_its_source_has_applied_the_log() {
    let (mut catalog, hosts) = (Catalog::default(), [1, 2, 3].map(NodeId));
    let create = Command::Create {
        group: GROUP,
        hosts: hosts.into(),
    };
    catalog.apply(&create).unwrap();
    let recover = Command::Recover {
        group: GROUP,
        version: catalog.version(GROUP),
        source: hosts[0],
        is_restore: false,
        hosts: ReplicaSet::new(hosts),
    };
    catalog.apply(&recover).unwrap();
    let placement = catalog.placement(GROUP).unwrap();
    let recovery = placement.recovery().unwrap();

    let (mut cluster, source) = (three().0, recovery.source.id.0);
    (1..=3).for_each(|id| cluster.crash(id));
    let (host, mut boot) = (cluster.host(source), Boot::new());
    host.log
        .records()
        .into_iter()
        .for_each(|record| boot.record(record));
    host.log.append(recovery.continue_log(&boot.survey().unwrap()));
    // Nothing is applied while the log cannot be read.
    host.reads_stalled = true;
    cluster.start(source);
    cluster.elect();
    let (now, node) = (cluster.now, cluster.host(source).node.as_mut().unwrap());
    let mut hosted = Hosted::new(GROUP, hosts[0], node, Arc::default());
    hosted.set_placement(placement.clone());
    hosted.end_turn(now, node);
    assert_eq!((node.applied(), hosted.take_command()), (Index::ZERO, None));
    cluster.unstall(source);
    cluster.settle();
    hosted.end_turn(now, cluster.host(source).node.as_mut().unwrap());
    assert!(matches!(hosted.take_command(), Some(Command::Renew { replicas, .. }) if replicas == hosts[1..]));
}

#[test]
fn a_restarted_follower_learns_the_commit_index_before_it_sleeps() {
    let (mut cluster, leader, follower) = three();
    cluster.propose(leader, vec![1]);
    cluster.settle();
    let last = cluster.node(leader).raft().last();
    cluster.crash(follower);
    cluster.filter = Box::new(|_, _, _| false);
    cluster.start(follower);
    let (now, node) = (cluster.now, cluster.host(follower).node.as_mut().unwrap());
    assert!(node.raft().last() == last && node.raft().commit() < last.index);
    let (leader, follower) = (NodeId(leader), NodeId(follower));
    let sleep = Content::Sleep {
        term: last.term,
        last: last.index,
    };
    Hosted::new(GROUP, follower, node, Arc::default()).receive(
        now,
        node,
        leader,
        Envelope::new(GROUP, leader, follower, sleep),
    );
    assert_eq!(node.raft().commit(), last.index);
}
