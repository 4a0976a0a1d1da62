//! Holds back the leader's messages that nobody waits for, so that they share a write, a wake-up and a sync
//! with later ones. To Raft this is only a delay in the network.
//!
//! A commit or a read needs a majority, not all followers. So the messages of a round go at once only to as
//! many voters as that takes. If these do not answer in time, the others get them too.
//!
//! Entries and commit indexes are held back only from followers that have [allowed](crate::Handle::allow_lag)
//! it, and never while a client of such a follower waits for them.

use std::collections::BTreeMap;

use quorate_base::{Backoff, Index, NodeId};
use quorate_node::PeerMessage;
use quorate_node::event::Nanos;
use quorate_node::rollback::is_challenge;
use quorate_raft::{Body, Membership};

/// A follower gets its messages at least this many times in a heartbeat interval, and at least this often.
const MAX_DELAY: (Nanos, Nanos) = (5, 20_000_000);
/// How long the chosen voters have to answer before the others are asked.
const HEDGE_AFTER: Nanos = 2_000_000;
/// If the chosen voters are repeatedly late, all are asked at once, for a time that doubles up to this.
const MAX_PAUSE: Nanos = 1_000_000_000;
/// The most messages and bytes held for one follower.
const MAX_HELD: (usize, usize) = (64, 128 << 10);

/// What batching needs to know of a leader.
#[derive(Clone, Copy)]
pub(crate) struct Leading<'a> {
    pub id: NodeId,
    pub config: &'a Membership,
    pub commit: Index,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Batching {
    max_delay: Nanos,
    peers: BTreeMap<NodeId, Peer>,
    /// Until when each follower has allowed to lag.
    may_lag: BTreeMap<NodeId, Nanos>,
    /// The last entry and round that were to be sent.
    latest: Target,
    /// When to ask all voters, unless the target has been reached.
    hedge: Option<(Nanos, Target)>,
    /// How long the next missed target suspends the choice of voters, and until when it is suspended.
    backoff: Option<Backoff<Nanos>>,
    paused_until: Nanos,
}

/// An entry that a majority must store, and a round that a majority must answer.
#[derive(Clone, Copy, Debug, Default)]
struct Target {
    index: Index,
    round: u64,
}

#[derive(Debug, Default)]
struct Peer {
    held: Vec<PeerMessage>,
    bytes: usize,
    /// Someone waits for a held message.
    urgent: bool,
    /// The latest messages include entries or a heartbeat, whose answer counts towards a majority.
    asked: bool,
    /// When it was last sent anything.
    sent_at: Nanos,
    /// Its clients wait until it knows that this entry is committed.
    wanted: Index,
    /// The commit index in its messages so far.
    told: Index,
    /// The last round that it has answered.
    round: u64,
    /// When it was last chosen and a target was missed. Voters are chosen in this order.
    missed_at: Nanos,
}

impl Batching {
    pub(crate) fn new(heartbeat: Nanos) -> Batching {
        Batching {
            max_delay: (heartbeat / MAX_DELAY.0).min(MAX_DELAY.1),
            peers: BTreeMap::new(),
            may_lag: BTreeMap::new(),
            latest: Target::default(),
            hedge: None,
            backoff: None,
            paused_until: 0,
        }
    }

    /// Entries for this follower may be held back until then.
    pub(crate) fn allow_lag(&mut self, now: Nanos, peer: NodeId, until: Nanos) {
        self.may_lag.insert(peer, until);
        self.may_lag.retain(|_, until| *until > now);
    }

    /// Takes note of a message from a peer.
    pub(crate) fn received(&mut self, from: NodeId, message: &PeerMessage) {
        if let PeerMessage::Raft(message) = message
            && let Body::HeartbeatResponse { round, .. } = message.body
            && let Some(peer) = self.peers.get_mut(&from)
        {
            peer.round = round;
        }
    }

    /// Takes the node's new messages, and leaves those in `messages` that must be sent now. A peer's messages
    /// keep their order. Without `leading`, nothing is held back.
    pub(crate) fn filter(
        &mut self,
        now: Nanos,
        leading: Option<Leading<'_>>,
        messages: &mut Vec<(NodeId, PeerMessage)>,
    ) {
        let Some(leading) = leading else {
            return self.reset(messages);
        };
        for (to, message) in messages.drain(..) {
            self.hold(now, to, message);
        }
        let missed = self.check_hedge(now, leading);
        for peer in self.peers.values_mut() {
            let is_full = peer.held.len() >= MAX_HELD.0 || peer.bytes >= MAX_HELD.1;
            let is_needed = peer.asked && now < self.paused_until;
            peer.urgent |= missed || is_full || is_needed || now >= peer.sent_at + self.max_delay;
        }
        self.choose_voters(leading);
        let mut holds_back = false;
        for (id, peer) in &mut self.peers {
            let (urgent, asked) = (std::mem::take(&mut peer.urgent), std::mem::take(&mut peer.asked));
            holds_back |= asked && !urgent;
            if urgent && !peer.held.is_empty() {
                messages.extend(peer.held.drain(..).map(|message| (*id, message)));
                (peer.bytes, peer.sent_at) = (0, now);
            }
        }
        if holds_back && self.hedge.is_none() {
            self.hedge = Some((now + HEDGE_AFTER, self.latest));
        }
    }

    /// When [`filter`](Batching::filter) must be called again.
    pub(crate) fn next_deadline(&self) -> Option<Nanos> {
        let holding = self.peers.values().filter(|peer| !peer.held.is_empty());
        let due = holding.map(|peer| peer.sent_at + self.max_delay).min()?;
        Some(self.hedge.map_or(due, |(at, _)| at.min(due)))
    }

    /// Puts all held messages before the new ones, and forgets the term.
    fn reset(&mut self, messages: &mut Vec<(NodeId, PeerMessage)>) {
        if self.peers.is_empty() {
            return;
        }
        let peers = std::mem::take(&mut self.peers).into_iter();
        let held = peers.flat_map(|(id, peer)| peer.held.into_iter().map(move |message| (id, message)));
        messages.splice(..0, held);
        (self.latest, self.hedge) = (Target::default(), None);
    }

    fn hold(&mut self, now: Nanos, to: NodeId, message: PeerMessage) {
        let peer = self.peers.entry(to).or_default();
        let may_lag = self.may_lag.get(&to).is_some_and(|until| now < *until);
        let waits = !may_lag || peer.told < peer.wanted;
        let commit = match &message {
            _ if is_challenge(&message) => peer.waits_for(Index::ZERO),
            PeerMessage::Append {
                prev,
                entries,
                commit,
                ..
            } => {
                let last = Index(prev.index.0 + entries.len() as u64);
                self.latest.index = self.latest.index.max(last);
                peer.bytes += entries.iter().map(|entry| entry.len()).sum::<usize>();
                (peer.asked, peer.urgent) = (true, peer.urgent || waits);
                last.min(*commit)
            }
            PeerMessage::Raft(raft) => match raft.body {
                Body::Heartbeat { commit, round } => {
                    (self.latest.round, peer.asked) = (round, true);
                    peer.held.retain(|held| !is_superseded_by(held, commit));
                    commit
                }
                Body::Commit { index } => index,
                Body::ReadIndexResponse { index, .. } => peer.waits_for(index),
                _ => peer.waits_for(Index::ZERO),
            },
            PeerMessage::Accept { at, .. } => peer.waits_for(at.index),
            _ => peer.waits_for(Index::ZERO),
        };
        if commit > peer.told {
            (peer.told, peer.urgent) = (commit, peer.urgent || waits);
        }
        peer.held.push(message);
    }

    /// Returns whether the chosen voters have missed their target.
    fn check_hedge(&mut self, now: Nanos, leading: Leading<'_>) -> bool {
        let Some((at, target)) = self.hedge else {
            return false;
        };
        if self.is_reached(target, leading) {
            self.backoff = None;
            let is_open = !self.is_reached(self.latest, leading);
            self.hedge = is_open.then_some((now + HEDGE_AFTER, self.latest));
            return false;
        }
        if now < at {
            return false;
        }
        let is_behind = |peer: &&mut Peer| peer.sent_at + HEDGE_AFTER >= at;
        self.peers
            .values_mut()
            .filter(is_behind)
            .for_each(|peer| peer.missed_at = now);
        // A single miss causes no pause.
        let pause = self.backoff.as_mut().map_or(0, Backoff::advance);
        self.backoff.get_or_insert(Backoff::new(HEDGE_AFTER, MAX_PAUSE));
        (self.hedge, self.paused_until) = (None, now + pause);
        true
    }

    fn is_reached(&self, target: Target, leading: Leading<'_>) -> bool {
        let has_answered = |id| self.peers.get(&id).is_some_and(|peer| peer.round >= target.round);
        leading.commit >= target.index && leading.lacks(has_answered) == 0
    }

    /// Marks as many voters urgent as the latest messages need for a majority.
    fn choose_voters(&mut self, leading: Leading<'_>) {
        let is_chosen = |id| self.peers.get(&id).is_some_and(|peer| peer.asked && peer.urgent);
        for _ in 0..leading.lacks(is_chosen) {
            let voters = self
                .peers
                .iter_mut()
                .filter(|(id, _)| leading.config.voters.contains(id));
            let candidates = voters
                .map(|(_, peer)| peer)
                .filter(|peer| peer.asked && !peer.urgent);
            match candidates.min_by_key(|peer| peer.missed_at) {
                Some(peer) => peer.urgent = true,
                None => return,
            }
        }
    }
}

impl Peer {
    /// The peer waits for a message, and then for the commit of `index`. Returns the commit index that such a
    /// message carries, which is none.
    fn waits_for(&mut self, index: Index) -> Index {
        (self.urgent, self.wanted) = (true, self.wanted.max(index));
        Index::ZERO
    }
}

impl Leading<'_> {
    /// How many more voters a majority needs besides the leader and these.
    fn lacks(&self, counts: impl Fn(NodeId) -> bool) -> usize {
        let voters = &self.config.voters;
        let counted = voters.iter().filter(|id| **id == self.id || counts(**id)).count();
        (voters.len() / 2 + 1).saturating_sub(counted)
    }
}

/// Whether a later heartbeat with this commit index says all that `held` does.
fn is_superseded_by(held: &PeerMessage, later: Index) -> bool {
    let PeerMessage::Raft(held) = held else {
        return false;
    };
    matches!(held.body, Body::Heartbeat { commit, .. } | Body::Commit { index: commit } if commit <= later)
}

#[cfg(test)]
mod tests;
