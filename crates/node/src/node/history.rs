//! Connects the [history](crate::history) to the rest of a node. Without [`Node::enable_history`], none of this has
//! any effect.

use quorate_base::{DamageKind, LogId, NodeId, Term};

use super::Node;
use crate::event::{Event, Nanos};
use crate::history::{HISTORY_LEVEL, History, Provenance, Relation};
use crate::history_tracker::Tracker;

impl Node {
    /// Makes the node track its history and the source of its state, beginning with what the driver has saved. Call
    /// this before the first step, and [`update_history`](Node::update_history) in every turn.
    pub fn enable_history(&mut self, saved: Provenance) {
        assert!(
            !self.started,
            "no entry may be accepted before the history is known"
        );
        self.repairs.sources.set(self.raft.id(), saved.source);
        self.history = Some(Box::new(Tracker::new(saved, &self.raft)));
        if self
            .repair()
            .is_some_and(|repair| repair.damage.kind() == DamageKind::Diverged)
        {
            self.dispute_state();
        }
    }

    /// The history as of the last update.
    pub fn history(&self) -> Option<&History> {
        self.history.as_ref().map(|tracker| tracker.history())
    }

    /// Whether the node is [suspended](crate::history::HistoryStatus::is_suspended). It then refuses proposals and
    /// linearizable reads, and the driver must refuse all other reads.
    pub fn is_suspended(&self) -> bool {
        self.history
            .as_ref()
            .is_some_and(|tracker| tracker.is_suspended())
    }

    /// Updates the history if that is due, which is at least once a second. Take the
    /// [operations](Node::take_repair_ops) afterwards.
    pub fn update_history(&mut self, now: Nanos) {
        let Some(tracker) = &mut self.history else { return };
        tracker.note_leader(&self.raft);
        if !tracker.is_due(now, &self.raft) {
            return;
        }
        tracker.is_outdated = self
            .witness
            .as_ref()
            .is_some_and(|it| it.status.outdated_by.is_some());
        // A peer that is configured for a lower level takes no part in announcements.
        let understands = |peer| self.changes.levels.of(peer) >= Some(HISTORY_LEVEL);
        let (sources, ops) = (&self.repairs.sources, &mut self.repairs.ops);
        tracker.update(now, (&self.raft, self.config.nonce), sources, understands, ops);
        self.repairs.refuses_requests = self.repairs.is_repairing || tracker.is_suspended();
    }

    /// A snapshot begins to arrive. It is recorded now, so that the record is durable before the state is replaced.
    pub(super) fn note_copy(&mut self, from: NodeId, at: LogId) {
        if let Some(tracker) = &mut self.history {
            self.repairs.sources.copy(from, self.raft.id());
            self.repairs.has_second_opinion = false;
            let lineage = self.repairs.lineage.insert(Default::default());
            for id in tracker.heard_peers().chain([self.raft.id()]) {
                lineage.set(id, self.repairs.sources.of(id));
            }
            tracker.copying(at.index);
        }
    }

    /// Whether this member may follow a sender that claims to lead in `term`, and has these entries.
    pub(super) fn may_follow(
        &mut self,
        (from, term): (NodeId, Term),
        entries: impl IntoIterator<Item = LogId>,
    ) -> bool {
        // A deposed leader may lack committed entries. The core rejects it.
        let tracker = self.history.as_mut().filter(|_| term >= self.raft.term());
        tracker.is_none_or(|it| it.check_leader(&self.raft, (from, term), entries, &mut self.repairs.ops))
    }

    /// Takes note of an event about a connection.
    pub(super) fn note_connection(&mut self, event: &Event) {
        let Some(tracker) = &mut self.history else { return };
        match *event {
            Event::LinkUp(peer) => tracker.link_up(peer),
            Event::LinkDown(peer) => tracker.link_down(peer),
            Event::Met { peer, features } => {
                // Until the peer says otherwise, its state may be a copy of anybody's. Two members that are configured
                // for a lower level never tell each other.
                if !tracker.has_heard(peer) {
                    let source = (features >= HISTORY_LEVEL).then_some(NodeId::ZERO);
                    self.repairs.sources.set(peer, source);
                }
                tracker.inform(peer);
            }
            _ => {}
        }
    }

    pub(super) fn on_announcement(&mut self, from: NodeId, provenance: Provenance) {
        if let Some(tracker) = self.history.as_mut().filter(|_| from != self.raft.id()) {
            self.repairs.sources.set(from, provenance.source);
            if let (Some(lineage), Some(_)) = (&mut self.repairs.lineage, provenance.source) {
                lineage.set(from, provenance.source);
            }
            tracker.heard(from, provenance.history);
        }
    }

    pub(super) fn on_conflict(&mut self, peer: NodeId, relation: Relation) {
        if let Some(tracker) = self.history.as_mut().filter(|_| peer != self.raft.id()) {
            tracker.refused(peer, relation);
        }
    }
}
