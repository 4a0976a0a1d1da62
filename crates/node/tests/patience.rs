//! A follower waits longer for a leader whose host is up, unless that leader has stepped down.

use quorate_base::{GroupId, Index, LogId, NodeId, Term};
use quorate_node::groups::{Catalog, Command, Content, Envelope, Hosted, Presence};
use quorate_node::{Boot, Event, Node, NodeConfig, PeerMessage};
use quorate_raft::{Body, Message, RoleKind};

const GROUP: GroupId = GroupId(1);
/// Both the host and the replica.
const LEADER: NodeId = NodeId(1);
const ME: NodeId = NodeId(2);
const ELECTION: u64 = 1_000_000_000;

/// The role and the notices of a follower after these messages of its leader, and then silence for this many election timeouts.
/// Leases turn off fast elections, so only the election timer counts.
fn after(bodies: &[Body], timeouts: u64) -> (RoleKind, Vec<Content>) {
    let (mut catalog, hosts) = (Catalog::default(), [1, 2, 3].map(NodeId).to_vec());
    catalog.apply(&Command::Create { group: GROUP, hosts }).unwrap();
    let label = catalog.placement(GROUP).unwrap().label_on(ME).unwrap();
    let config = NodeConfig {
        leases: true,
        ..Hosted::node_config(label.id(), 1, 1)
    };
    let (mut node, _) = Boot::new()
        .finish(config, label.initial(), LogId::ZERO, Index::ZERO)
        .unwrap();
    let presence = || Presence::new(1, ELECTION / 10, ELECTION);
    let mut own = presence();
    own.link_up(LEADER);
    own.heard(LEADER, Some(presence().link_up(ME)));
    let mut hosted = Hosted::new(GROUP, ME, &mut node, own.view().clone());
    let turn = |now, node: &mut Node, hosted: &mut Hosted| {
        node.step(now, Event::Wake);
        node.take_effects();
        hosted.end_turn(now, node);
    };
    turn(0, &mut node, &mut hosted);
    for body in bodies.iter().cloned() {
        let message = PeerMessage::Raft(Message { term: Term(1), body });
        let envelope = Envelope::new(GROUP, LEADER, ME, Content::Message(message.clone()));
        let (from, _) = hosted.receive(0, &mut node, LEADER, envelope).unwrap();
        node.step(0, Event::Peer { from, message });
        for op in node.take_effects().log {
            if let quorate_node::LogOp::Write { id, .. } = op {
                node.step(0, Event::Written(id));
            }
        }
        turn(0, &mut node, &mut hosted);
    }
    (0..2).for_each(|_| turn(timeouts * ELECTION, &mut node, &mut hosted));
    let notices = hosted
        .take_notices()
        .into_iter()
        .map(|(_, envelope)| envelope.content);
    (node.raft().role(), notices.collect())
}

#[test]
fn a_late_heartbeat_from_a_host_that_is_up_causes_no_election() {
    let heartbeat = Body::Heartbeat {
        commit: Index::ZERO,
        round: 1,
    };
    let pre_vote = Body::PreVote {
        next: Term(2),
        last: LogId::ZERO,
    };
    let bodies = [heartbeat, pre_vote];
    assert_eq!(after(&bodies[..1], 0), (RoleKind::Follower, vec![]));
    assert_eq!(after(&bodies[..1], 7), (RoleKind::Follower, vec![Content::Wake]));
    assert_eq!(after(&bodies[..1], 16).0, RoleKind::PreCandidate);
    assert_eq!(after(&bodies, 2).0, RoleKind::PreCandidate);
}
