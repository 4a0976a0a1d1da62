//! Which members a node can count on at the moment: who answers, and, on a leader, who keeps up with its log.

use std::collections::{BTreeMap, BTreeSet};

use quorate_base::{Index, NodeId, Term};
use quorate_raft::quorum::{has_quorum, has_quorum_with_witness};
use quorate_raft::{Raft, RoleKind};

use crate::config::NodeConfig;
use crate::event::Nanos;

/// A follower that answers is waited for until it lags by this many election timeouts.
const MAX_LAG: Nanos = 2;

/// See the module.
#[derive(Debug)]
pub(super) struct Reach {
    me: NodeId,
    max_lag: Nanos,
    /// A member that has not answered for this long is not waited for.
    silence: Nanos,
    /// When each member last answered, and the time that stands for those that never have.
    heard_at: BTreeMap<NodeId, Nanos>,
    since: Nanos,
    /// The members whose processes have exited.
    gone: BTreeSet<NodeId>,
    /// When this node last had a leader.
    pub led_at: Nanos,
    /// The followers' progress in this term of leadership.
    lags: (Term, BTreeMap<NodeId, Lag>),
}

#[derive(Debug)]
struct Lag {
    /// The follower has what the leader had at this time.
    has_as_of: Nanos,
    /// A later end of the leader's log, and its time.
    next: (Index, Nanos),
}

impl Reach {
    pub fn new(config: &NodeConfig, now: Nanos) -> Reach {
        Reach {
            me: config.id,
            max_lag: MAX_LAG * config.election,
            silence: (config.election / 2).max(2 * config.heartbeat),
            heard_at: BTreeMap::new(),
            since: now,
            gone: BTreeSet::new(),
            led_at: now,
            lags: Default::default(),
        }
    }

    /// A member has sent something other than a request for a vote. One that only campaigns does not hear this node.
    pub fn heard(&mut self, now: Nanos, from: NodeId, raft: &Raft) {
        self.heard_at.insert(from, now);
        self.gone.remove(&from);
        if raft.leader() == Some(from) {
            self.led_at = now;
        }
    }

    /// Extends the wait after this node's start, unless it has had a leader since.
    pub fn extend_first_wait(&mut self, by: Nanos) {
        if self.led_at == self.since {
            self.led_at += by;
        }
    }

    pub fn set_gone(&mut self, peer: NodeId, is_gone: bool) {
        if is_gone {
            self.gone.insert(peer);
        } else {
            self.gone.remove(&peer);
        }
    }

    pub fn is_gone(&self, id: NodeId) -> bool {
        self.gone.contains(&id)
    }

    pub fn update(&mut self, now: Nanos, raft: &Raft) {
        if raft.role() != RoleKind::Leader {
            return;
        }
        self.led_at = now;
        if self.lags.0 != raft.term() {
            self.lags = (raft.term(), BTreeMap::new());
        }
        for (id, peer) in raft.peers() {
            let next = (raft.durable(), now);
            let lag = self.lags.1.entry(id).or_insert(Lag { has_as_of: now, next });
            if peer.matched >= lag.next.0 {
                let has_as_of = if peer.matched >= next.0 { now } else { lag.next.1 };
                *lag = Lag { has_as_of, next };
            }
        }
    }

    /// Whether this is the node itself, or a member that answers.
    pub fn answers(&self, now: Nanos, id: NodeId) -> bool {
        let heard_at = self.heard_at.get(&id).unwrap_or(&self.since);
        id == self.me || (!self.is_gone(id) && now < heard_at + self.silence)
    }

    /// Whether this is the leader itself, or a follower that answers and lags by less than `lag`.
    pub fn is_within(&self, now: Nanos, id: NodeId, lag: Nanos) -> bool {
        let is_recent = |it: &Lag| now < it.has_as_of + lag;
        id == self.me || (self.answers(now, id) && self.lags.1.get(&id).is_some_and(is_recent))
    }

    /// Whether this leader still waits for that member.
    pub fn keeps_up(&self, now: Nanos, id: NodeId) -> bool {
        self.is_within(now, id, self.max_lag)
    }

    /// Whether this node leads, and a majority keeps up with it.
    pub fn leads_majority(&self, now: Nanos, raft: &Raft) -> bool {
        raft.role() == RoleKind::Leader && has_quorum(raft.config(), |id| self.keeps_up(now, id))
    }

    /// Whether this node leads, and the members that keep up with it are a quorum only with the witness.
    pub fn leads_half(&self, now: Nanos, raft: &Raft) -> bool {
        let (config, keeps_up) = (raft.config(), |id| self.keeps_up(now, id));
        raft.role() == RoleKind::Leader
            && !has_quorum(config, keeps_up)
            && has_quorum_with_witness(config, keeps_up)
    }
}
