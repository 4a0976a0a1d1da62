use bytes::Bytes;
use quorate_base::{LogId, Term};
use quorate_node::RequestId;
use quorate_raft::{Message, Priority};

use super::*;

const MS: Nanos = 1_000_000;

/// Node 1 leads. Its followers were last sent something at time 0 of the test.
struct Leader {
    batching: Batching,
    config: Membership,
    commit: u64,
}

const START: Nanos = 1_000 * MS;

fn raft(body: Body) -> PeerMessage {
    PeerMessage::Raft(Message { term: Term(1), body })
}

fn append(index: u64) -> PeerMessage {
    PeerMessage::Append {
        term: Term(1),
        prev: LogId::new(1, index - 1),
        entries: vec![Bytes::from_static(b"entry")],
        commit: Index::ZERO,
    }
}

fn commit(index: u64) -> PeerMessage {
    raft(Body::Commit { index: Index(index) })
}

fn heartbeat(commit: u64, round: u64) -> PeerMessage {
    let commit = Index(commit);
    raft(Body::Heartbeat { commit, round })
}

impl Leader {
    fn new(voters: u64, lagging: &[u64]) -> Leader {
        let mut leader = Leader {
            batching: Batching::new(100 * MS),
            config: Membership::of((1..=voters).map(NodeId)),
            commit: 0,
        };
        for id in lagging {
            leader.batching.allow_lag(0, NodeId(*id), START + 500 * MS);
        }
        let all: Vec<_> = (2..=voters).collect();
        assert_eq!(
            leader.broadcast(0, heartbeat(0, 0)),
            all,
            "after a pause nothing is held"
        );
        leader
    }

    /// Returns the receiver of each message that leaves.
    fn send(&mut self, at: Nanos, messages: Vec<(u64, PeerMessage)>) -> Vec<u64> {
        let mut messages = messages
            .into_iter()
            .map(|(to, message)| (NodeId(to), message))
            .collect();
        let leading = Leading {
            id: NodeId(1),
            config: &self.config,
            commit: Index(self.commit),
        };
        self.batching
            .filter(START + at * MS, Some(leading), &mut messages);
        messages.into_iter().map(|(to, _)| to.0).collect()
    }

    fn broadcast(&mut self, at: Nanos, message: PeerMessage) -> Vec<u64> {
        let followers = 2..=self.config.voters.len() as u64;
        self.send(at, followers.map(|to| (to, message.clone())).collect())
    }

    fn answer(&mut self, from: u64, round: u64) {
        let response = raft(Body::HeartbeatResponse {
            round,
            verified: Index::ZERO,
            matched: Index::ZERO,
            priority: Priority::Normal,
        });
        self.batching.received(NodeId(from), &response);
    }

    fn deadline(&self) -> Option<Nanos> {
        self.batching.next_deadline().map(|at| (at - START) / MS)
    }
}

#[test]
fn entries_go_to_a_majority_at_once_and_to_the_others_in_a_batch() {
    let mut leader = Leader::new(5, &[2, 3, 4, 5]);
    for index in [1, 2] {
        assert_eq!(leader.broadcast(index, append(index)), [2, 3]);
        leader.commit = index;
        assert!(leader.send(index, Vec::new()).is_empty());
    }
    assert_eq!(leader.deadline(), Some(20));
    assert_eq!(leader.send(20, Vec::new()), [4, 4, 5, 5]);
    assert_eq!(leader.deadline(), None);
}

#[test]
fn a_follower_that_may_not_lag_gets_entries_and_commit_indexes_at_once() {
    let mut leader = Leader::new(3, &[2]);
    assert_eq!(leader.broadcast(1, append(1)), [3], "it also makes the majority");
    leader.commit = 1;
    assert_eq!(leader.broadcast(1, commit(1)), [3]);
    assert_eq!(leader.broadcast(499, append(2)), [2, 2, 2, 3]);
    assert_eq!(
        leader.broadcast(500, append(3)),
        [2, 3],
        "the permission has expired"
    );

    let mut leader = Leader::new(3, &[]);
    assert_eq!(leader.broadcast(1, heartbeat(0, 1)), [2]);
    assert_eq!(
        leader.broadcast(1, heartbeat(1, 2)),
        [2, 3],
        "it carries a commit index"
    );
}

#[test]
fn a_follower_whose_client_waits_is_not_held_back() {
    let request = RequestId {
        node: 3,
        boot: 1,
        seq: 1,
    };
    let at = LogId::new(1, 1);
    let read = raft(Body::ReadIndexResponse {
        id: 1,
        index: at.index,
    });
    for cause in [PeerMessage::Accept { request, at }, read] {
        let mut leader = Leader::new(3, &[2, 3]);
        assert_eq!(
            leader.send(1, vec![(3, cause), (2, append(1)), (3, append(1))]),
            [3, 3]
        );
        leader.commit = 1;
        assert_eq!(leader.broadcast(1, commit(1)), [3]);
        assert_eq!(leader.broadcast(2, append(2)), [2, 2, 2], "it has its answer");
    }
}

#[test]
fn a_voter_that_does_not_answer_in_time_is_replaced() {
    for (first, second) in [(append(1), append(2)), (heartbeat(0, 1), heartbeat(0, 2))] {
        let mut leader = Leader::new(3, &[2, 3]);
        assert_eq!(leader.broadcast(1, first), [2]);
        assert_eq!(leader.deadline(), Some(3));
        assert_eq!(leader.send(3, Vec::new()), [3]);
        assert_eq!(leader.broadcast(4, second), [3]);
    }
}

#[test]
fn if_all_voters_are_slow_nearly_all_entries_go_to_all_at_once() {
    let mut leader = Leader::new(3, &[2, 3]);
    let mut held = 0;
    for index in 1..100 {
        held += usize::from(leader.broadcast(5 * index, append(index)).len() < 2);
        leader.send(5 * index + 2, Vec::new());
    }
    assert!((1..12).contains(&held), "{held}");
}

#[test]
fn only_the_latest_of_several_rounds_is_sent_late() {
    let mut leader = Leader::new(3, &[]);
    for round in 1..10 {
        assert_eq!(leader.broadcast(round, heartbeat(0, round)), [2]);
        leader.answer(2, round);
        assert!(leader.send(round, Vec::new()).is_empty());
    }
    assert_eq!(leader.send(20, Vec::new()), [3]);
}

#[test]
fn held_messages_are_bounded_and_leave_first_when_leadership_ends() {
    let mut leader = Leader::new(3, &[2, 3]);
    let count = MAX_HELD.0 as u64;
    let sent = (1..=count + 1).flat_map(|index| leader.broadcast(1, append(index)));
    assert_eq!(sent.filter(|to| *to == 3).count(), MAX_HELD.0);
    let mut messages = vec![(NodeId(3), commit(7))];
    leader.batching.filter(START + MS, None, &mut messages);
    assert_eq!(messages, [(NodeId(3), append(count + 1)), (NodeId(3), commit(7))]);
    assert_eq!(leader.deadline(), None);
}
