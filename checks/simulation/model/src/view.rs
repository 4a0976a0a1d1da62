//! A readable view of a cluster state: its nodes, what was committed, what is on the network. A [`Moment`] is
//! an action with the views before and after it.

use std::sync::Arc;

use quorate_base::{Index, LogId, NodeId, Term};
use quorate_raft::{Body, Membership, RoleKind};

use crate::action::Action;
use crate::cluster::Cluster;
use crate::ghost::Ghost;
use crate::node::Node;
use crate::parcel::Parcel;
use crate::state::State;

/// A readable view of a state.
#[derive(Clone, Debug)]
pub struct View {
    /// The nodes, in order of id, from 1 on.
    pub nodes: Vec<Arc<Node>>,
    /// The record.
    pub ghost: Arc<Ghost>,
    /// All parcels that may still arrive.
    pub network: Vec<Arc<Parcel>>,
}

/// An action with the states before and after it.
#[derive(Clone, Debug)]
pub struct Moment {
    /// The state before.
    pub before: View,
    /// The action.
    pub action: Action,
    /// The state after.
    pub after: View,
}

impl Moment {
    /// The node of the action, before and after.
    pub fn node(&self) -> (&Node, &Node) {
        (self.before.node(self.action.at), self.after.node(self.action.at))
    }
}

impl Cluster {
    /// A readable view of a state.
    pub fn view(&self, state: &State) -> View {
        let node = |id| self.node(state, NodeId(id));
        let network = self.network(state).into_iter();
        View {
            nodes: (1..).map_while(node).collect(),
            ghost: self.ghost(state),
            network: network.map(|(_, parcel)| parcel).collect(),
        }
    }
}

impl View {
    /// The node with this id, which must exist.
    pub fn node(&self, id: NodeId) -> &Node {
        &self.nodes[id.0 as usize - 1]
    }

    /// The nodes in this role.
    pub fn in_role(&self, role: RoleKind) -> impl Iterator<Item = &Node> + Clone {
        let nodes = self.nodes.iter().map(|node| &**node);
        nodes.filter(move |node| node.raft.role() == role)
    }

    /// All leaders, each of its own term.
    pub fn leaders(&self) -> impl Iterator<Item = &Node> + Clone {
        self.in_role(RoleKind::Leader)
    }

    /// The leader with the latest term.
    pub fn newest_leader(&self) -> Option<&Node> {
        self.leaders().max_by_key(|node| node.raft.term())
    }

    /// Whether there is a candidate of a later term.
    pub fn runs_after(&self, term: Term) -> bool {
        let mut candidates = self.in_role(RoleKind::Candidate);
        candidates.any(|node| node.raft.term() > term)
    }

    /// The leaders of earlier terms than the newest leader's.
    pub fn outdated_leaders(&self) -> impl Iterator<Item = &Node> + Clone {
        let newest = self.newest_leader().map(|node| node.raft.term());
        self.leaders().filter(move |node| Some(node.raft.term()) < newest)
    }

    /// The uncommitted entries in a node's log.
    pub fn tail(&self, node: &Node) -> Vec<LogId> {
        let log = node.raft.log();
        let entries = (log.first().0..=log.last_index().0).filter_map(|index| log.id_at(Index(index)));
        let is_open = |id: &LogId| self.ghost.record.at(id.index).map(|c| c.id) != Some(*id);
        entries.filter(is_open).collect()
    }

    /// The last committed entry.
    pub fn last_committed(&self) -> Option<LogId> {
        self.ghost.record.committed.last().map(|c| c.id)
    }

    /// The configuration of the last committed change.
    pub fn config(&self) -> &Membership {
        self.ghost.record.last_config().1
    }

    /// The messages on the network, with senders and receivers.
    pub fn messages(&self) -> impl Iterator<Item = (&Node, &Node, Term, &Body)> {
        self.network.iter().filter_map(|parcel| {
            let (term, body) = parcel.body()?;
            Some((self.node(parcel.from), self.node(parcel.to), term, body))
        })
    }

    /// Whether this node has a durable vote for this candidate in its term.
    pub fn has_voted(node: &Node, candidate: &Node) -> bool {
        let hard = node.image.hard;
        hard.term == candidate.raft.term() && hard.vote == Some(candidate.id())
    }

    /// Whether this node leads this term.
    pub fn leads(node: &Node, term: Term) -> bool {
        node.raft.role() == RoleKind::Leader && node.raft.term() == term
    }

    /// Whether the nodes for which `holds` is true are a quorum of `config`.
    pub fn is_quorum(&self, config: &Membership, holds: impl Fn(&Node) -> bool) -> bool {
        quorate_testkit::raft::can_decide(config, |id| {
            self.nodes.get(id.0 as usize - 1).is_some_and(|node| holds(node))
        })
    }
}
