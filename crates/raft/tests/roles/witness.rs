//! What one of four voters may write to the witness's record, and what it concludes from a version of it.

use std::collections::BTreeSet;

use quorate_base::{NodeId, Term};
use quorate_raft::RoleKind::{self, Candidate, Follower, Leader, PreCandidate};
use quorate_raft::witness::{Cover, Record, Witness};
use quorate_raft::{Body, Change, Input, Membership, NoteKind, StepDown, Timer};

use super::node::{N1, N2, N3, Node, one_of_three};
use crate::common::{i, members, n};

const ID: u64 = 7;
const GRANTED: Body = Body::VoteResponse { granted: true };

fn config(voters: &[u64], id: Option<u64>) -> Membership {
    let witness = Change::witness(Some(Witness {
        location: "there",
        id,
    }));
    members(voters, &[]).after(&[witness]).unwrap()
}

fn ids(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(n).collect()
}

/// `cover` is its term, commit index and members.
fn record(term: u64, vote: Option<NodeId>, cover: (u64, u64, &[u64])) -> Record {
    let cover = Cover {
        term: Term(cover.0),
        commit: i(cover.1),
        members: ids(cover.2),
    };
    let (id, term) = (ID, Term(term));
    Record {
        id,
        term,
        vote,
        cover,
    }
}

/// A follower in term 2. Its log ends with entry 3 of that term, and entry 1 is committed.
fn follower(config: Membership) -> Node {
    let mut restored = one_of_three(&[1, 2, 2], 1);
    restored.base.config = config;
    Node::new(restored)
}

fn pre_vote(node: &mut Node, from: NodeId) {
    let next = Term(3);
    node.hear(from, 2, Body::PreVoteResponse { next, granted: true });
}

/// That node on its way to leading term 3. Only n2 has voted for it or, if it leads, acknowledged its entry 4.
fn node_in(role: RoleKind) -> Node {
    let mut node = follower(config(&[1, 2, 3, 4], Some(ID)));
    if node.raft.role() != role {
        node.step(Input::Fired(Timer::Election));
        pre_vote(&mut node, N2);
    }
    if node.raft.role() != role {
        pre_vote(&mut node, N3);
        node.hear(N2, 3, GRANTED);
    }
    if node.raft.role() != role {
        node.hear(N3, 3, GRANTED);
        node.hear(N2, 3, Body::Appended { upto: i(4) });
    }
    assert_eq!(node.raft.role(), role);
    node
}

fn after(role: RoleKind, record: &Record) -> Node {
    let mut node = node_in(role);
    node.raft.step_witness(record);
    node
}

#[test]
fn a_configuration_keeps_the_identity_of_its_witness() {
    for id in [None, Some(ID)] {
        assert_eq!(
            config(&[1, 2], id).witness(),
            Some(Witness {
                location: "there",
                id
            })
        );
    }
}

#[test]
fn the_witness_is_needed_once_half_of_the_voters_have_durably_voted() {
    let mut node = follower(config(&[1, 2, 3, 4], Some(ID)));
    node.step(Input::Fired(Timer::Election));
    assert_eq!(node.raft.needs_witness_instead_of(), None);
    pre_vote(&mut node, N2);
    assert_eq!(node.raft.needs_witness_instead_of(), Some(vec![N3, n(4)]));
    node.slow = true;
    pre_vote(&mut node, N3);
    node.hear(N2, 3, GRANTED);
    node.hear(N3, 3, GRANTED);
    assert_eq!(node.raft.role(), Candidate);
    assert_eq!(
        node.raft.needs_witness_instead_of(),
        None,
        "its own vote is not durable"
    );
}

#[test]
fn the_witness_votes_only_for_a_log_that_has_what_it_acknowledged() {
    for (cover, accepts, why) in [
        ((1, 9, &[3, 4][..]), true, "the log ends in a later term"),
        ((2, 2, &[1, 4]), true, "the candidate is covered"),
        ((2, 3, &[2, 4]), true, "a covered member has voted"),
        ((2, 3, &[3, 4]), false, "no covered member has voted"),
        ((2, 4, &[1, 2]), false, "the log lacks a committed entry"),
        ((3, 1, &[1, 2]), false, "the log lacks the cover's term"),
    ] {
        let found = record(cover.0.max(2), Some(N3), cover);
        let raft = node_in(Candidate).raft;
        assert_eq!(raft.is_outdated_by(&found), !accepts, "{why}");
        assert_eq!(
            raft.record_with_vote(&found),
            accepts.then(|| record(3, Some(N1), cover)),
            "{why}"
        );
        assert_eq!(
            after(PreCandidate, &found).raft.role() == Candidate,
            accepts,
            "{why}"
        );
    }
}

#[test]
fn only_a_candidate_writes_a_vote_and_only_in_a_new_term() {
    for (role, terms) in [
        (Follower, &[][..]),
        (PreCandidate, &[]),
        (Candidate, &[1, 2]),
        (Leader, &[]),
    ] {
        let raft = node_in(role).raft;
        let votes = |term: &u64| {
            raft.record_with_vote(&record(*term, None, (1, 1, &[1, 2])))
                .is_some()
        };
        assert_eq!(Vec::from_iter((1..=4).filter(votes)), terms, "{role:?}");
    }
}

#[test]
fn a_candidate_counts_only_a_vote_for_itself_in_its_term() {
    for (term, vote, role) in [
        (3, Some(N1), Leader),
        (2, Some(N1), Candidate),
        (3, Some(N3), Candidate),
        (3, None, Candidate),
    ] {
        let found = record(term, vote, (1, 1, &[1, 2]));
        assert_eq!(after(Candidate, &found).raft.role(), role, "{found:?}");
    }
}

#[test]
fn a_leader_covers_once_per_term_and_only_members_with_an_entry_of_that_term() {
    let raft = node_in(Leader).raft;
    let covered = |vote| Some(record(3, vote, (3, 1, &[1, 2])));
    for (term, cover_term, members, expected, why) in [
        (2, 2, &[1, 2][..], covered(None), "a vote ends with its term"),
        (3, 2, &[1, 2], covered(Some(N3)), "a vote of this term stays"),
        (4, 2, &[1, 2], None, "the leader is deposed"),
        (3, 3, &[1, 2], None, "the term has a cover"),
        (2, 2, &[1, 3], None, "n3 lacks the entry"),
        (2, 2, &[2], None, "the leader is left out"),
    ] {
        let found = record(term, Some(N3), (cover_term, 0, &[1, 4]));
        assert_eq!(raft.record_with_cover(&found, &ids(members)), expected, "{why}");
    }
}

#[test]
fn only_a_cover_of_the_leaders_term_commits() {
    for (term, cover, commit) in [(2, None, 1), (3, Some(ids(&[1, 2])), 4)] {
        let raft = after(Leader, &record(3, None, (term, 1, &[1, 2]))).raft;
        assert_eq!((raft.cover(), raft.commit()), (cover.as_ref(), i(commit)));
    }
}

#[test]
fn a_later_term_makes_a_follower_unless_it_is_absurd() {
    for role in [Follower, PreCandidate, Candidate, Leader] {
        let after_term = |term| after(role, &record(term, Some(N1), (1, 1, &[1, 2]))).raft;
        let mut raft = after_term(4);
        assert_eq!((raft.role(), raft.term()), (Follower, Term(4)));
        let stepped_down = NoteKind::SteppedDown(StepDown::NewerTerm);
        assert_eq!(
            raft.take_notes().iter().any(|note| note.kind == stepped_down),
            role == Leader
        );
        assert_eq!(after_term(u64::MAX / 2), node_in(role).raft);
    }
}

#[test]
fn a_record_of_another_identity_is_neither_believed_nor_replaced() {
    for role in [PreCandidate, Candidate, Leader] {
        for term in 1..=4 {
            let mut found = record(term, Some(N1), (term, 1, &[1, 2]));
            found.id += 1;
            let raft = node_in(role).raft;
            assert!(!raft.is_outdated_by(&found));
            assert_eq!(raft.record_with_vote(&found), None);
            assert_eq!(raft.record_with_cover(&found, &ids(&[1, 2])), None);
            assert_eq!(after(role, &found).raft, raft);
        }
    }
}

#[test]
fn only_a_steady_leader_with_a_witness_renews_its_term() {
    let renews = |node: &Node| {
        let mut raft = node.raft.clone();
        raft.renew_term();
        raft.term() > node.raft.term()
    };
    for role in [Follower, PreCandidate, Candidate, Leader] {
        assert_eq!(renews(&node_in(role)), role == Leader, "{role:?}");
    }
    assert!(!renews(&follower(members(&[1], &[]))), "it has no witness");

    // Any other leader would hand over when its disk stalls.
    let mut alone = follower(config(&[1], Some(ID)));
    assert!(renews(&alone));
    alone.step(Input::DiskStalled);
    assert!(!renews(&alone), "it could not record its campaign");

    let mut node = node_in(Leader);
    node.step(Input::Transfer(Some(N2)));
    assert!(!renews(&node), "it hands over");

    let mut node = node_in(Leader);
    node.hear(N3, 3, Body::Appended { upto: i(4) });
    let (token, changes, force) = (1, vec![Change::Remove(N1)], true);
    node.step(Input::Reconfigure {
        token,
        changes,
        force,
    });
    assert!(!renews(&node), "the membership is changing");
    for (from, upto) in [(N2, 5), (N3, 5), (N2, 6)] {
        node.hear(from, 3, Body::Appended { upto: i(upto) });
    }
    // The handover begins only when the effects are taken.
    let (term, body) = (Term(3), Body::Appended { upto: i(6) });
    let message = quorate_raft::Message { term, body };
    node.raft.step(Input::Message { from: N3, message });
    assert!(node.raft.is_removed() && !renews(&node));
}

#[test]
fn only_the_process_that_has_resigned_opens_its_cover() {
    let covered = record(3, None, (3, 1, &[1, 2]));
    let mut node = after(Leader, &covered);
    assert_eq!(node.raft.record_with_open_cover(&covered), None);
    node.raft.resign(StepDown::DiskStalled);
    assert_eq!(node.raft.role(), Follower);
    let open = record(3, None, (3, 4, &[1, 2, 3, 4]));
    assert_eq!(node.raft.record_with_open_cover(&covered), Some(open.clone()));
    let earlier = record(2, None, (2, 1, &[1, 2]));
    for other in [
        open,
        earlier.clone(),
        record(4, None, (4, 1, &[3, 4])),
        Record { id: 8, ..covered },
    ] {
        assert_eq!(node.raft.record_with_open_cover(&other), None);
    }
    let mut follower = node_in(Follower);
    follower.raft.resign(StepDown::DiskStalled);
    assert_eq!(follower.raft.record_with_open_cover(&earlier), None);
}
