//! A running node's history: it follows the log, exchanges announcements with the peers, and decides what a conflict
//! means for this member.
//!
//! | Conflict | Decision |
//! | --- | --- |
//! | The leader contradicts this member's committed entries | The member stops. |
//! | So many members have forked from it that the rest is no quorum | The member stops. |
//! | The rest is a quorum only with the witness | It stops if the witness refuses it, or its supervisor finds that they lead. |
//! | A process of an unrelated history answers at a member's address | It is only reported. |
//! | Another cluster with this ID dials a member that has never had a peer | The member is suspended while that lasts. |

use std::collections::{BTreeMap, BTreeSet};

use quorate_base::{Index, LogId, NodeId, Term};
use quorate_marks::reached;
use quorate_raft::quorum::{has_quorum, has_quorum_with_witness};
use quorate_raft::{Raft, RoleKind};

use crate::event::Nanos;
use crate::handshake::mix;
use crate::history::{HISTORY_LEVEL, History, HistoryStatus, Provenance, Relation};
use crate::repair::{RepairOp, Sources};

const SECOND: Nanos = 1_000_000_000;
/// Announcements may be lost, so they are repeated this often.
const ANNOUNCE_INTERVAL: Nanos = 10 * SECOND;
/// A suspension ends this long after the other cluster's last attempt to connect. Members retry within 1.5 s.
const SUSPENSION: Nanos = 10 * SECOND;

/// Which state has differed from another member's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Dispute {
    /// The present one.
    Present,
    /// The present one, before a snapshot began to arrive. So it is certain to be kept when that is restored.
    Outgoing,
    /// An earlier one, which has been kept.
    Inherited,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Tracker {
    history: History,
    /// What was last handed to the driver for saving. `None` after a failure.
    saved: Option<Provenance>,
    /// The last history and status that the driver got.
    published: Option<(History, HistoryStatus)>,
    /// The latest announcement on each peer's current connection.
    announced: BTreeMap<NodeId, History>,
    /// The conflicts among those.
    contradicting: BTreeMap<NodeId, Relation>,
    /// Conflicts that were found at the members' addresses.
    refused: BTreeMap<NodeId, Relation>,
    /// Forked processes that have connected here as these members. They may be clones at any address, so they are only
    /// reported.
    callers: BTreeSet<NodeId>,
    /// See [`Provenance::is_disputed`].
    dispute: Option<Dispute>,
    /// The peers that are owed an announcement.
    uninformed: BTreeSet<NodeId>,
    /// The state was copied as of this entry, so earlier comparisons say nothing about it.
    copied_at: Index,
    suspended_until: Option<Nanos>,
    /// The latest term of which a committed entry was observed.
    observed_term: Term,
    /// The latest term with a known leader, and the first leader that was known in it.
    led: (Term, NodeId),
    next_update: Nanos,
    next_announcement: Nanos,
    is_contradicted: bool,
    /// The members that have not forked from this one are no majority.
    is_split: bool,
    /// The witness refuses this member its vote.
    pub(crate) is_outdated: bool,
}

impl Tracker {
    pub(crate) fn new(saved: Provenance, raft: &Raft) -> Tracker {
        let mut history = saved.history.clone();
        history.observe(raft);
        Tracker {
            history,
            dispute: saved.is_disputed.then_some(if saved.is_dispute_inherited {
                Dispute::Inherited
            } else {
                Dispute::Present
            }),
            callers: BTreeSet::new(),
            saved: Some(saved),
            published: None,
            announced: BTreeMap::new(),
            contradicting: BTreeMap::new(),
            refused: BTreeMap::new(),
            uninformed: BTreeSet::new(),
            copied_at: raft.log().base().last.index,
            suspended_until: None,
            observed_term: Term::ZERO,
            led: (Term::ZERO, NodeId::ZERO),
            next_update: 0,
            next_announcement: 0,
            is_contradicted: false,
            is_split: false,
            is_outdated: false,
        }
    }

    pub(crate) fn history(&self) -> &History {
        &self.history
    }

    pub(crate) fn is_suspended(&self) -> bool {
        self.suspended_until.is_some()
    }

    /// Whether [`update`](Tracker::update) has anything to do. A new term must get its number at once, since a
    /// crash may follow.
    pub(crate) fn is_due(&self, now: Nanos, raft: &Raft) -> bool {
        let is_new_term = || raft.log().term_at(raft.commit()) == Some(raft.term());
        now >= self.next_update
            || (self.observed_term != raft.term() && is_new_term())
            || (!self.contradicting.is_empty() && self.contradicting_leader(raft).is_some())
    }

    pub(crate) fn hurry(&mut self) {
        self.next_update = 0;
    }

    /// There is a new connection to or from this peer.
    pub(crate) fn inform(&mut self, peer: NodeId) {
        self.uninformed.insert(peer);
        self.hurry();
    }

    /// The process at this peer's address has accepted a handshake.
    pub(crate) fn link_up(&mut self, peer: NodeId) {
        self.refused.remove(&peer);
        self.callers.remove(&peer);
        self.inform(peer);
    }

    /// The next connection may lead to other data. A conflict stays on record, since a member that finds itself
    /// contradicted stops right after its last announcement.
    pub(crate) fn link_down(&mut self, peer: NodeId) {
        self.announced.remove(&peer);
        self.refused.extend(self.contradicting.remove_entry(&peer));
    }

    pub(crate) fn has_heard(&self, peer: NodeId) -> bool {
        self.announced.contains_key(&peer)
    }

    pub(crate) fn heard_peers(&self) -> impl Iterator<Item = NodeId> {
        self.announced.keys().copied()
    }

    pub(crate) fn heard(&mut self, peer: NodeId, history: History) {
        self.announced.insert(peer, history);
        self.hurry();
    }

    pub(crate) fn refused(&mut self, peer: NodeId, relation: Relation) {
        assert!(relation.is_conflict(), "only a conflict ends a handshake");
        self.refused.insert(peer, relation);
        self.hurry();
    }

    pub(crate) fn called(&mut self, peer: NodeId) {
        self.callers.insert(peer);
        self.hurry();
    }

    pub(crate) fn is_disputed(&self) -> bool {
        self.dispute.is_some()
    }

    /// Whether the present state itself has differed.
    pub(crate) fn has_disputed_state(&self) -> bool {
        matches!(self.dispute, Some(Dispute::Present | Dispute::Outgoing))
    }

    /// A snapshot from the leader has replaced the state.
    pub(crate) fn restored(&mut self, at: Index) {
        if self.dispute == Some(Dispute::Outgoing) && at == self.copied_at {
            self.dispute = Some(Dispute::Inherited);
            self.hurry();
        }
    }

    pub(crate) fn set_disputed(&mut self, is_disputed: bool) {
        self.dispute = is_disputed.then_some(Dispute::Present);
        self.hurry();
    }

    /// A member of a cluster with this ID, which has had a leader, has tried to connect.
    pub(crate) fn claimed(&mut self, now: Nanos, raft: &Raft, by: NodeId) {
        if by != raft.id() && has_never_had_a_peer(raft) {
            reached!("node.history.suspended");
            self.suspended_until = Some(now + SUSPENSION);
            self.hurry();
        }
    }

    /// This member's state is about to be replaced by a copy as of this entry.
    pub(crate) fn copying(&mut self, at: Index) {
        if self.dispute == Some(Dispute::Present) {
            self.dispute = Some(Dispute::Outgoing);
        }
        self.copied_at = self.copied_at.max(at);
        self.hurry();
    }

    pub(crate) fn copied_at(&self) -> Index {
        self.copied_at
    }

    pub(crate) fn save_failed(&mut self) {
        self.saved = None;
    }

    pub(crate) fn note_leader(&mut self, raft: &Raft) {
        if let Some(leader) = raft.leader().filter(|_| raft.term() > self.led.0) {
            self.led = (raft.term(), leader);
        }
    }

    /// Checks entries that `leader` has in its log. Returns false if this member must not follow it.
    pub(crate) fn check_leader(
        &mut self,
        raft: &Raft,
        (leader, term): (NodeId, Term),
        entries: impl IntoIterator<Item = LogId>,
        ops: &mut Vec<RepairOp>,
    ) -> bool {
        self.note_leader(raft);
        // Their entries have equal IDs, so Raft would mix the two logs. A leader ignores its rival until it steps down.
        let is_rival = term == self.led.0 && leader != self.led.1;
        if is_rival && raft.last().term == term && raft.role() != RoleKind::Leader {
            let why = format!(
                "members {:x} and {:x} have both led in term {term}. A clone or an older copy of a member has probably voted",
                self.led.1.0, leader.0
            );
            self.stop_because(&why, ops);
        }
        let log = raft.log();
        let committed = log.id_at(raft.commit()).expect("the log has its commit index");
        // Every later leader has this member's committed entries (§3.6.3), and terms never fall along a log.
        let contradicts = |at: LogId| match log.term_at(at.index) {
            _ if at.index > committed.index => at.term < committed.term,
            Some(term) => term != at.term,
            None => at.term > committed.term,
        };
        if self.contradicting.contains_key(&leader) || entries.into_iter().any(contradicts) {
            reached!("node.history.leader_contradicts_log");
            self.stop(
                raft,
                &format!("the log of the leader, member {:x}", leader.0),
                ops,
            );
        }
        !self.is_contradicted
    }

    fn contradicting_leader(&self, raft: &Raft) -> Option<NodeId> {
        raft.leader().filter(|id| self.contradicting.contains_key(id))
    }

    fn stop(&mut self, raft: &Raft, other: &str, ops: &mut Vec<RepairOp>) {
        let why = format!(
            "its committed entries, up to entry {}, contradict {other}. A majority has probably lost data or was \
             restored from older copies",
            raft.commit()
        );
        self.stop_because(&why, ops);
    }

    fn stop_because(&mut self, why: &str, ops: &mut Vec<RepairOp>) {
        if std::mem::replace(&mut self.is_contradicted, true) {
            return;
        }
        // The update that follows saves the history and announces it, so that the others can report the conflict.
        (self.saved, self.next_update, self.next_announcement) = (None, 0, 0);
        ops.push(RepairOp::Contradicted(format!(
            "{why}, so this member may have the only copy of acknowledged writes. Its data is unchanged"
        )));
    }

    /// Brings the history up to date, and decides about conflicts. `nonce` is random, and `understands` says which
    /// peers know announcements.
    pub(crate) fn update(
        &mut self,
        now: Nanos,
        (raft, nonce): (&Raft, u64),
        sources: &Sources,
        understands: impl Fn(NodeId) -> bool,
        ops: &mut Vec<RepairOp>,
    ) {
        let earlier = self.history.last();
        self.history.observe(raft);
        // The log records a commit only with the next write. A witness may elect an older copy of the other half,
        // which would replace the last acknowledged entry like an uncommitted one.
        let saves_last = raft.config().witness().is_some() && self.history.last() == earlier;
        self.observed_term = raft.log().term_at(raft.commit()).unwrap_or(Term::ZERO);
        self.compare(raft, ops);
        self.number_terms(raft, nonce);
        self.suspended_until
            .take_if(|until| now >= *until || !has_never_had_a_peer(raft));
        self.next_update = now + SECOND;

        let own = Provenance {
            history: self.history.clone(),
            source: sources.of(raft.id()),
            is_disputed: self.is_disputed(),
            is_dispute_inherited: self.dispute == Some(Dispute::Inherited),
        };
        let is_saved = |saved: &Provenance| {
            (saved.source, saved.is_disputed) == (own.source, own.is_disputed)
                && saved.is_dispute_inherited == own.is_dispute_inherited
                && saved.history.has_same_terms(&own.history)
                && (!saves_last || saved.history.last() == earlier)
        };
        let has_changed = !self.saved.as_ref().is_some_and(is_saved);
        if has_changed {
            self.saved = Some(own.clone());
            ops.push(RepairOp::SaveHistory(own.clone()));
        }
        if has_changed || now >= self.next_announcement {
            self.next_announcement = now + ANNOUNCE_INTERVAL;
            self.uninformed.extend(raft.config().members());
        }
        // A peer whose level is not known yet is informed when it connects.
        let peers = std::mem::take(&mut self.uninformed).into_iter();
        for peer in peers.filter(|peer| *peer != raft.id() && understands(*peer)) {
            ops.push(RepairOp::Announce(peer, own.clone()));
        }

        let callers = self.callers.iter().map(|id| (*id, Relation::Forked));
        let status = HistoryStatus {
            id: self.history.id(),
            // A caller that is no member has no link whose end would clear its conflict.
            conflicts: callers
                .chain(self.conflicts())
                .filter(|(id, _)| raft.config().is_member(*id))
                .collect(),
            is_suspended: self.is_suspended(),
            is_copy: own.source.is_some(),
            is_disputed: own.is_disputed,
        };
        let current = (own.history, status);
        if self.published.as_ref() != Some(&current) {
            ops.push(RepairOp::PublishHistory(current.0.clone(), current.1.clone()));
            self.published = Some(current);
        }
    }

    fn conflicts(&self) -> impl Iterator<Item = (NodeId, Relation)> {
        let all = self.refused.iter().chain(&self.contradicting);
        all.map(|(id, relation)| (*id, *relation))
    }

    fn compare(&mut self, raft: &Raft, ops: &mut Vec<RepairOp>) {
        let config = raft.config();
        self.refused.retain(|id, _| config.is_member(*id));
        self.callers.retain(|id| config.is_member(*id));
        let relations = self.announced.iter();
        let relations = relations.map(|(id, theirs)| (*id, self.history.relation_to(theirs)));
        self.contradicting = relations.filter(|(_, it)| it.is_conflict()).collect();

        let has_forked = |id| self.conflicts().any(|it| it == (id, Relation::Forked));
        let is_split =
            config.members().into_iter().any(has_forked) && !has_quorum(config, |id| !has_forked(id));
        let is_excluded =
            is_split && (self.is_outdated || !has_quorum_with_witness(config, |id| !has_forked(id)));
        // If the supervisor stops this member, the file must reach far enough to show the fork.
        if is_split && !self.is_split {
            self.saved = None;
        }
        self.is_split = is_split;
        if let Some(leader) = self.contradicting_leader(raft) {
            reached!("node.history.leader_has_forked");
            self.stop(
                raft,
                &format!("the history of the leader, member {:x}", leader.0),
                ops,
            );
        } else if is_excluded {
            reached!("node.history.majority_has_forked");
            self.stop(raft, "those of the other members", ops);
        }
    }

    /// A leader numbers its term, and a follower learns the numbers from its leader.
    fn number_terms(&mut self, raft: &Raft, nonce: u64) {
        if self.is_contradicted {
            return;
        }
        if raft.role() != RoleKind::Leader {
            if let Some(leader) = raft.leader().and_then(|id| self.announced.get(&id)) {
                self.history.learn_from(leader);
            }
            return;
        }
        let is_finalized = raft.log().config_at(raft.commit()).level >= HISTORY_LEVEL;
        if is_finalized && self.history.last().is_some_and(|last| last.term == raft.term()) {
            // The nonce is drawn at each start, so two leaders of one term, in two forks, get different numbers.
            let number = mix(nonce ^ mix(raft.term().0)).max(1);
            let related = self
                .announced
                .iter()
                .filter(|(id, _)| !self.contradicting.contains_key(id));
            let known = related.filter_map(|(_, theirs)| theirs.id()).next();
            self.history.number_last_term(number, known.unwrap_or(number));
        }
    }
}

fn has_never_had_a_peer(raft: &Raft) -> bool {
    let config = raft.config();
    config.removed.is_empty() && config.members().into_iter().eq([raft.id()])
}
