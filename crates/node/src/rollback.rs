//! How a leader proves that a follower has lost entries that it acknowledged in this term. The
//! [handshake](crate::known_peers) misses that if they are recent, uncommitted, or of a hosted group.
//!
//! Such a follower rejects the leader's probe at its match index. The leader probes even an idle follower, after a
//! broken connection or a heartbeat response that falls short. But a rejection proves nothing, since it may be older
//! than the acknowledgement. So the leader replies with a *challenge*: an empty AppendEntries after the index
//! `CHALLENGE + matched`, which no log has. Every release rejects that, repeats the index, and names its last entry.
//!
//! That entry is never behind `matched` at a healthy follower:
//!
//! - The response repeats a term and an index that only this leader sends, and only after it has received the
//!   acknowledgement. So it describes a later log, however messages are delayed, duplicated or reordered.
//! - Acknowledged entries are durable. A restart loses only the knowledge that they match, which is not asked for.
//! - Only a later leader truncates them, and the follower then no longer responds in this term.
//! - Compaction and log repair drop a prefix, and a snapshot replaces only a log that lacks its last entry.
//! - A follower with a full disk drops new entries without acknowledging them, and silence proves nothing.

use std::collections::BTreeMap;

use quorate_base::{Index, LogId, NodeId, Term};
use quorate_raft::{Body, Raft, RoleKind};

use crate::message::PeerMessage;
use crate::outbox::Outbox;

/// No log reaches this index.
const CHALLENGE: u64 = 1 << 62;

/// A member that has lost acknowledged entries, and must not continue under its ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rollback {
    /// The member.
    pub member: NodeId,
    /// It had acknowledged the entries up to here.
    pub acknowledged: Index,
    /// Its last entry afterward.
    pub last: LogId,
}

/// Whether this is a challenge, which says nothing about the sender's log.
pub fn is_challenge(message: &PeerMessage) -> bool {
    matches!(message, PeerMessage::Append { prev, entries, .. } if prev.index.0 >= CHALLENGE && entries.is_empty())
}

/// The rollbacks that this node has proven.
#[derive(Debug, Default)]
pub(crate) struct Rollbacks {
    proven: BTreeMap<NodeId, (Term, Rollback)>,
    unreported: BTreeMap<NodeId, Rollback>,
}

impl Rollbacks {
    /// The proof against a member, while this node leads in the term of the proof. After that, it is up to the driver.
    pub(crate) fn of(&self, raft: &Raft, member: NodeId) -> Option<Rollback> {
        let (term, rollback) = *self.proven.get(&member)?;
        (term == raft.term() && raft.role() == RoleKind::Leader).then_some(rollback)
    }

    /// Examines a peer's message. Returns whether the node may take it.
    pub(crate) fn admit(
        &mut self,
        raft: &mut Raft,
        from: NodeId,
        message: &PeerMessage,
        out: &mut Outbox,
    ) -> bool {
        let mut answers_challenge = false;
        if let PeerMessage::Raft(message) = message
            && let Body::Conflict { prev, hint } = message.body
            && message.term == raft.term()
        {
            answers_challenge = prev.0 >= CHALLENGE;
            if let Some(rollback) = examine(raft, from, prev, hint, out) {
                raft.discount(from);
                self.proven.insert(from, (message.term, rollback));
            }
        }
        if let Some(rollback) = self.of(raft, from) {
            self.unreported.insert(from, rollback);
            return false;
        }
        !answers_challenge
    }

    pub(crate) fn take(&mut self) -> Option<Rollback> {
        self.unreported.pop_first().map(|(_, rollback)| rollback)
    }
}

/// Challenges a suspicious rejection, or judges the response. The core repeats its probe with every heartbeat, and so a
/// lost challenge is repeated too.
fn examine(raft: &Raft, member: NodeId, prev: Index, last: LogId, out: &mut Outbox) -> Option<Rollback> {
    let (_, peer) = raft.peers().find(|(id, _)| *id == member)?;
    // A member that is leaving may delete its log.
    if peer.matched == Index::ZERO || !raft.config().is_member(member) {
        return None;
    }
    if prev == peer.matched && peer.pace == "probe" {
        // With an earlier term, the entry could seem to contradict the follower's committed ones.
        let (term, index) = (raft.term(), Index(CHALLENGE + prev.0));
        let challenge = PeerMessage::Append {
            term,
            prev: LogId { term, index },
            entries: Vec::new(),
            commit: Index::ZERO,
        };
        out.send(member, challenge);
        return None;
    }
    let acknowledged = Index(prev.0.checked_sub(CHALLENGE)?);
    // An older copy may be longer, with entries that this leader had replaced.
    let is_behind = last.index < acknowledged || Some(last.term) < raft.log().term_at(acknowledged);
    (is_behind && acknowledged <= peer.matched).then_some(Rollback {
        member,
        acknowledged,
        last,
    })
}
