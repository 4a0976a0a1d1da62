//! Campaigning: the pre-vote, which disturbs nobody (§9.6), and the election (§3.4).

use std::collections::BTreeMap;

use quorate_base::{NodeId, Term};
use quorate_marks::reached;

use crate::core::Core;
use crate::effects::{Arm, Timer};
use crate::fast_election;
use crate::message::Body;
use crate::note::NoteKind;
use crate::quorum::{self, Tally};
use crate::role::Next;

/// Asks whether it would win an election. Nothing about this is durable.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PreCandidate {
    pub(crate) votes: BTreeMap<NodeId, bool>,
    has_witness_vote: bool,
}

impl PreCandidate {
    /// Asks for pre-votes. A node that is its own quorum goes on at once.
    pub fn enter(core: &mut Core) -> (PreCandidate, Option<Next>) {
        let role = PreCandidate {
            votes: BTreeMap::from([(core.id, true)]),
            has_witness_vote: false,
        };
        core.arm(Timer::Election, Arm::Set);
        core.note(None, NoteKind::PreVoteBegun);
        role.ask_all(core);
        let outcome = role.count(core);
        (role, outcome)
    }

    /// Asks every voter that has not answered.
    fn ask_all(&self, core: &mut Core) {
        for peer in core.other_voters() {
            self.ask(core, peer);
        }
        fast_election::asked(core);
    }

    fn ask(&self, core: &mut Core, peer: NodeId) {
        if !self.votes.contains_key(&peer) {
            let (next, last) = (core.term.next(), core.log.last());
            core.send_now(peer, Body::PreVote { next, last });
        }
    }

    /// A step of a fast election. The others may have learnt since that the leader is gone, so it asks again.
    pub fn on_fast_election(&self, core: &mut Core) {
        if fast_election::is_due(core) {
            self.ask_all(core);
        }
    }

    /// A voter can be reached now.
    pub fn on_reachable(&self, core: &mut Core, peer: NodeId) {
        if core.log.config().is_voter(peer) {
            self.ask(core, peer);
            fast_election::start(core);
        }
    }

    /// An answer to the question about term `next`.
    pub fn on_response(&mut self, core: &Core, from: NodeId, next: Term, granted: bool) -> Option<Next> {
        if next != core.term.next() {
            reached!("raft.pre_vote.answer_to_earlier_attempt");
            return None; // About an earlier attempt.
        }
        self.votes.insert(from, granted);
        self.count(core)
    }

    /// The witness would vote for this node.
    pub fn on_witness_vote(&mut self, core: &Core) -> Option<Next> {
        self.has_witness_vote = true;
        self.count(core)
    }

    fn count(&self, core: &Core) -> Option<Next> {
        let vote = |id| self.votes.get(&id).copied();
        match quorum::tally_with_witness(core.log.config(), vote, self.has_witness_vote) {
            Tally::Won => Some(Next::Candidate { transfer: false }),
            Tally::Lost => {
                reached!("raft.pre_vote.lost");
                Some(Next::Follower {
                    term: core.term,
                    leader: None,
                })
            }
            Tally::Open => None,
        }
    }
}

/// Campaigns in the current term.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Candidate {
    pub(crate) votes: BTreeMap<NodeId, bool>,
    has_witness_vote: bool,
    /// The leader asked for it (§3.10).
    transfer: bool,
}

impl Candidate {
    /// Begins a new term and votes for itself. The requests leave once that vote is durable. Otherwise this
    /// node could forget its vote in a crash and give another one in the same term.
    pub fn enter(core: &mut Core, transfer: bool) -> Candidate {
        core.set_term(core.term.next());
        core.set_vote(core.id);
        core.note(None, NoteKind::ElectionBegun { transfer });
        let last = core.log.last();
        for peer in core.other_voters() {
            core.send_after_hard(peer, Body::Vote { last, transfer });
        }
        core.arm(Timer::Election, Arm::Set);
        fast_election::pause(core);
        Candidate {
            votes: BTreeMap::new(),
            has_witness_vote: false,
            transfer,
        }
    }

    /// A voter can be reached now, and may have missed the request.
    pub fn on_reachable(&self, core: &mut Core, peer: NodeId) {
        if core.log.config().is_voter(peer) && !self.votes.contains_key(&peer) {
            reached!("raft.vote.asked_again");
            let (last, transfer) = (core.log.last(), self.transfer);
            core.send_after_hard(peer, Body::Vote { last, transfer });
        }
    }

    /// A voter's answer.
    pub fn on_response(&mut self, core: &Core, from: NodeId, granted: bool) -> Option<Next> {
        self.votes.insert(from, granted);
        self.count(core)
    }

    /// A write is durable. If it includes this node's own vote, that vote counts from now on.
    pub fn on_persisted(&mut self, core: &Core) -> Option<Next> {
        if !core.durability.hard_is_durable() {
            reached!("raft.candidate.own_vote_not_durable");
            return None;
        }
        self.votes.insert(core.id, true);
        self.count(core)
    }

    /// The witness has voted for this node.
    pub fn on_witness_vote(&mut self, core: &Core) -> Option<Next> {
        self.has_witness_vote = true;
        self.count(core)
    }

    fn count(&self, core: &Core) -> Option<Next> {
        let vote = |id| self.votes.get(&id).copied();
        match quorum::tally_with_witness(core.log.config(), vote, self.has_witness_vote) {
            Tally::Won => Some(Next::Leader),
            Tally::Lost => {
                reached!("raft.vote.lost");
                Some(Next::Follower {
                    term: core.term,
                    leader: None,
                })
            }
            Tally::Open => None,
        }
    }
}
