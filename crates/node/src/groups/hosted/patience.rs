//! Lengthens the timeouts of a group whose hosts are up. On an overloaded host, one pass over thousands of awake
//! groups can take longer than an election timeout. The elections that this caused would add to the load, and so
//! cause more.
//!
//! A real failure does not depend on these timeouts. The view shows a lost host, a replica that stops says so, and
//! a leader that has stepped down asks for pre-votes. A follower that has heard nothing for the usual timeout asks
//! its leader, which may have gone to sleep without it.

use quorate_base::{NodeId, Term};
use quorate_raft::{Body, Message, RoleKind, quorum};

use super::Hosted;
use crate::event::Nanos;
use crate::groups::envelope::Content;
use crate::message::PeerMessage;
use crate::node::Node;

#[derive(Debug, Default)]
pub(super) struct Patience {
    /// The last term in which this replica has led.
    led: Option<Term>,
    /// The last term whose leader has asked for pre-votes.
    vacated: Option<Term>,
    /// This follower has asked its leader about the present silence.
    has_asked: bool,
    /// When a learner without a leader next looks for one. It cannot campaign, which is how a voter wakes its leader.
    search_at: Option<Nanos>,
    lacks_quorum: bool,
}

impl Patience {
    pub(super) fn next_deadline(&self) -> Option<Nanos> {
        self.search_at
    }

    pub(super) fn note_received(&mut self, node: &Node, from: NodeId, message: &PeerMessage) {
        if let PeerMessage::Raft(Message {
            term,
            body: Body::PreVote { .. },
        }) = message
            && (*term, Some(from)) == (node.raft().term(), node.raft().leader())
        {
            self.vacated = Some(*term);
        }
    }

    /// Whether this replica has stepped down, and its followers have not heard of that.
    pub(super) fn owes_pre_vote(&self, node: &Node) -> bool {
        node.raft().role() == RoleKind::Follower && self.led == Some(node.raft().term())
    }
}

impl Hosted {
    /// Whether too few of the group's voters are reachable to serve a request.
    pub fn lacks_quorum(&self) -> bool {
        self.patience.lacks_quorum
    }

    pub(super) fn update_patience(&mut self, now: Nanos, node: &mut Node) {
        let raft = node.raft();
        let is_patient = match raft.leader() {
            Some(leader) if leader == self.me.id => {
                self.patience.led = Some(raft.term());
                quorum::has_quorum(raft.config(), |id| self.is_present(id))
            }
            Some(leader) => self.is_present(leader) && self.patience.vacated != Some(raft.term()),
            None => false,
        };
        let silent_leader = raft
            .leader()
            .filter(|id| *id != self.me.id && is_patient && !node.withholds_vote());
        if !std::mem::replace(&mut self.patience.has_asked, silent_leader.is_some())
            && let Some(leader) = silent_leader
        {
            self.notify(leader, Content::Wake);
        }
        let config = raft.config();
        let lacks_leader = !is_patient || silent_leader.is_some();
        self.patience.lacks_quorum = lacks_leader
            && (config.voters.is_empty() || !quorum::has_quorum(config, |id| self.is_present(id)));
        let is_lost = lacks_leader && !self.patience.lacks_quorum;
        if !is_lost || !config.learners.contains_key(&self.me.id) {
            self.patience.search_at = None;
        } else if self.patience.search_at.is_none_or(|at| at <= now) {
            self.patience.search_at = Some(now + self.election);
            config
                .voters
                .iter()
                .for_each(|voter| self.notify(*voter, Content::Wake));
        }
        node.set_patient(now, is_patient);
    }
}
