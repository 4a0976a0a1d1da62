//! Only voters count, and a joint configuration needs both majorities. Every decision that takes a quorum is tried
//! at every stage of every membership change of five members, with every set of members that respond. The expected
//! outcome comes from [`Stage::is_quorum`], which shares no code with the core.

use std::collections::BTreeSet;

use quorate_base::{Index, LogId, NodeId};
use quorate_raft::{
    Body, Change, Effects, EntryShape, HardState, Input, Membership, Priority, Promote, Raft, Restored,
    RoleKind, Round, SnapMeta, Timer,
};

use super::node::{N1, Node};

const PEERS: [NodeId; 4] = [NodeId(2), NodeId(3), NodeId(4), NodeId(5)];
/// It was never a member, and responds to everything.
const STRANGER: NodeId = NodeId(9);

/// What a membership change does to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Voter,
    RemovedVoter,
    Learner,
    PromotedLearner,
    RemovedLearner,
}

const FATES: [Fate; 5] = [
    Fate::Voter,
    Fate::RemovedVoter,
    Fate::Learner,
    Fate::PromotedLearner,
    Fate::RemovedLearner,
];

/// The leader n1 before or during a membership change. It has committed an entry of its term.
struct Stage(Raft);

impl Stage {
    fn is_quorum(&self, ids: &BTreeSet<NodeId>) -> bool {
        let is_majority = |voters: &BTreeSet<NodeId>| 2 * voters.intersection(ids).count() > voters.len();
        let config = self.0.config();
        is_majority(&config.voters) && (config.outgoing.is_empty() || is_majority(&config.outgoing))
    }

    fn is_quorum_with_n1(&self, peers: &BTreeSet<NodeId>) -> bool {
        self.is_quorum(&peers.iter().copied().chain([N1]).collect())
    }

    fn leader(&self) -> Node {
        Node {
            raft: self.0.clone(),
            sent: Vec::new(),
            slow: false,
            writes: Vec::new(),
        }
    }

    /// The same member after a restart and an election timeout.
    fn pre_candidate(&self) -> Node {
        let (log, commit) = (self.0.log(), self.0.commit());
        let shape = |index| EntryShape {
            term: self.0.term(),
            size: 10,
            config: Some(Box::new(log.config_at(Index(index)).clone())),
        };
        let mut node = Node::new(Restored {
            id: N1,
            hard: HardState {
                term: self.0.term(),
                vote: Some(N1),
                commit,
            },
            base: SnapMeta {
                last: log.id_at(commit).unwrap(),
                config: log.config_at(commit).clone(),
            },
            entries: (commit.0 + 1..=self.0.last().index.0).map(shape).collect(),
            applied: commit,
            ..Restored::default()
        });
        node.step(Input::Fired(Timer::Election));
        node
    }
}

fn everyone() -> BTreeSet<NodeId> {
    PEERS.into_iter().chain([STRANGER]).collect()
}

/// Delivers the same message from each of `peers`, in the node's present term.
fn hear_all(node: &mut Node, peers: &BTreeSet<NodeId>, body: &Body) -> Vec<Effects> {
    let term = node.raft.term().0;
    let hear = |peer: &NodeId| node.hear(*peer, term, body.clone());
    peers.iter().map(hear).collect()
}

fn pre_votes(node: &mut Node, peers: &BTreeSet<NodeId>, granted: bool) {
    let next = node.raft.term().next();
    hear_all(node, peers, &Body::PreVoteResponse { next, granted });
}

fn acknowledge(node: &mut Node, peers: &BTreeSet<NodeId>) {
    let upto = node.raft.last().index;
    hear_all(node, peers, &Body::Appended { upto });
}

fn heartbeat_response(round: Round) -> Body {
    Body::HeartbeatResponse {
        round,
        verified: Index::ZERO,
        matched: Index::ZERO,
        priority: Priority::Normal,
    }
}

/// C_old, then C_old,new and C_new while each is uncommitted. `fates` begins with that of n1.
fn stages_of(fates: [Fate; 5]) -> Vec<Stage> {
    let (mut config, mut changes) = (Membership::default(), Vec::new());
    for (id, fate) in (1..).map(NodeId).zip(fates) {
        if matches!(fate, Fate::Voter | Fate::RemovedVoter) {
            config.voters.insert(id);
        } else {
            config.learners.insert(id, Promote::Never);
        }
        match fate {
            Fate::RemovedVoter | Fate::RemovedLearner => changes.push(Change::Remove(id)),
            Fate::PromotedLearner => changes.push(Change::Promote(id)),
            Fate::Voter | Fate::Learner => {}
        }
    }
    let is_possible = config.after(&changes).is_ok();
    let last = LogId::default();
    let mut node = Node::new(Restored {
        id: N1,
        base: SnapMeta { last, config },
        ..Restored::default()
    });
    node.step(Input::Fired(Timer::Election));
    pre_votes(&mut node, &everyone(), true);
    hear_all(&mut node, &everyone(), &Body::VoteResponse { granted: true });
    acknowledge(&mut node, &everyone());
    if changes.is_empty() {
        return vec![Stage(node.raft)];
    }
    if !is_possible {
        return Vec::new();
    }
    let (token, force) = (1, true);
    node.step(Input::Reconfigure {
        token,
        changes,
        force,
    });
    let mut stages = vec![Stage(node.raft.clone())];
    if node.raft.config().is_joint() {
        acknowledge(&mut node, &everyone());
        assert!(!node.raft.config().is_joint(), "{fates:?}");
        stages.push(Stage(node.raft));
    }
    stages
}

/// Compares a decision with `expected`, at every stage and with every set of responding peers.
fn check(
    expected: impl Fn(&Stage, &BTreeSet<NodeId>) -> bool,
    decide: impl Fn(&Stage, &BTreeSet<NodeId>) -> bool,
) {
    // The peers are interchangeable, so one order of their fates is enough.
    let orders = (0..625).map(|n: usize| [n / 125, n / 25 % 5, n / 5 % 5, n % 5]);
    let mut outcomes = BTreeSet::new();
    for order in orders.filter(|order| order.is_sorted()) {
        let [a, b, c, d] = order.map(|fate| FATES[fate]);
        let fates = [Fate::Voter, Fate::RemovedVoter].map(|own| [own, a, b, c, d]);
        for stage in fates.into_iter().flat_map(stages_of) {
            assert_eq!(stage.0.role(), RoleKind::Leader);
            for set in 0..1 << PEERS.len() {
                let responds = |id: &NodeId| *id == STRANGER || set >> (id.0 - 2) & 1 == 1;
                let peers = everyone().into_iter().filter(responds).collect();
                let (config, expected) = (stage.0.config(), expected(&stage, &peers));
                assert_eq!(decide(&stage, &peers), expected, "{peers:?} in {config:?}");
                outcomes.insert((config.is_joint(), config.is_voter(N1), expected));
            }
        }
    }
    assert_eq!(outcomes.len(), 6, "both outcomes in each kind of configuration");
}

/// Whether the others cannot be a quorum without `peers`.
fn blocks(stage: &Stage, peers: &BTreeSet<NodeId>) -> bool {
    !stage.is_quorum_with_n1(&(&everyone() - peers))
}

#[test]
fn a_pre_vote_is_won_by_voters_only() {
    check(Stage::is_quorum_with_n1, |stage, peers| {
        let mut node = stage.pre_candidate();
        pre_votes(&mut node, peers, true);
        node.raft.term() > stage.0.term()
    });
}

#[test]
fn a_pre_vote_is_lost_by_voters_only() {
    check(blocks, |stage, peers| {
        let mut node = stage.pre_candidate();
        pre_votes(&mut node, peers, false);
        node.raft.role() == RoleKind::Follower
    });
}

fn role_after_votes(stage: &Stage, peers: &BTreeSet<NodeId>, granted: bool) -> RoleKind {
    let mut node = stage.pre_candidate();
    pre_votes(&mut node, &everyone(), true);
    // A duplicate is no second vote.
    for _ in 0..2 {
        hear_all(&mut node, peers, &Body::VoteResponse { granted });
    }
    node.raft.role()
}

#[test]
fn an_election_is_won_by_voters_only() {
    check(Stage::is_quorum_with_n1, |stage, peers| {
        role_after_votes(stage, peers, true) == RoleKind::Leader
    });
}

#[test]
fn an_election_is_lost_by_voters_only() {
    check(blocks, |stage, peers| {
        role_after_votes(stage, peers, false) == RoleKind::Follower
    });
}

fn commits(node: &mut Node, peers: &BTreeSet<NodeId>) -> bool {
    let index = node.raft.last().index.next();
    node.step(Input::Propose { token: 2, size: 10 });
    acknowledge(node, peers);
    node.raft.commit() >= index
}

#[test]
fn an_entry_is_committed_by_voters_only() {
    check(Stage::is_quorum_with_n1, |stage, peers| {
        commits(&mut stage.leader(), peers)
    });
}

#[test]
fn a_leader_does_not_count_itself_before_its_write_is_durable() {
    check(Stage::is_quorum, |stage, peers| {
        let mut node = stage.leader();
        node.slow = true;
        let is_committed = commits(&mut node, peers);
        // The joint configuration is durable here. Once that is committed, C_new alone may commit the entry.
        let has_left_joint = node.raft.config() != stage.0.config();
        if is_committed && has_left_joint {
            assert!(Stage(node.raft).is_quorum(peers), "{peers:?}");
            return stage.is_quorum(peers);
        }
        is_committed
    });
}

/// All effects of an input that begins a round, and of the responses to that round.
fn round(stage: &Stage, peers: &BTreeSet<NodeId>, input: Input) -> Vec<Effects> {
    let mut node = stage.leader();
    let first = node.step(input);
    let round = first.round_begun.expect("a round begins");
    let mut all = hear_all(&mut node, peers, &heartbeat_response(round));
    all.push(first);
    all
}

#[test]
fn a_read_is_confirmed_by_voters_only() {
    check(Stage::is_quorum_with_n1, |stage, peers| {
        let (token, forward) = (2, false);
        let effects = round(stage, peers, Input::Read { token, forward });
        let mut reads = effects.iter().flat_map(|effects| &effects.reads);
        reads.any(|(_, index)| index.is_ok())
    });
}

/// A request stands for a response to a round that began with it, but only for its own read.
#[test]
fn a_forwarded_read_needs_no_round_only_if_its_sender_completes_a_quorum() {
    let completes = |stage: &Stage, peers: &BTreeSet<NodeId>| {
        peers.iter().any(|peer| stage.is_quorum_with_n1(&[*peer].into()))
    };
    check(completes, |stage, peers| {
        let mut node = stage.leader();
        hear_all(&mut node, peers, &Body::ReadIndex { id: 7 });
        let mut sent = node.take_sent().into_iter();
        sent.any(|(_, body)| matches!(body, Body::ReadIndexResponse { .. }))
    });
}

/// A confirmed round is what extends a lease.
#[test]
fn a_lease_is_extended_by_voters_only() {
    check(Stage::is_quorum_with_n1, |stage, peers| {
        let effects = round(stage, peers, Input::Fired(Timer::Heartbeat));
        effects.iter().any(|effects| effects.round_confirmed.is_some())
    });
}

#[test]
fn a_leader_passes_the_quorum_check_by_voters_only() {
    check(Stage::is_quorum_with_n1, |stage, peers| {
        let mut node = stage.leader();
        node.step(Input::Fired(Timer::Quorum));
        hear_all(&mut node, peers, &heartbeat_response(0));
        node.step(Input::Fired(Timer::Quorum));
        node.raft.role() == RoleKind::Leader
    });
}
