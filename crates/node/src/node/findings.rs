//! Acts on what the [detector](crate::repair::detector) finds about this member's state, in an audit or in samples.

use quorate_base::{Damage, DamageKind, Index, NodeId};

use super::Node;
use crate::divergence::{Standing, StateHashes};
use crate::event::Nanos;
use crate::repair::RepairOp;
use crate::repair::detector::Finding;

impl Node {
    /// Another member's audit, or this one's, has ended.
    pub(super) fn on_audited(&mut self, from: NodeId, round: u64, finding: Finding) {
        // A result counts only for the state that was reported, whose view a repair would have closed.
        let Some(at) = self.repairs.offers.reported(from, round) else {
            return;
        };
        self.record_finding(finding, at);
        if finding == Finding::Outvoted && self.can_repair() {
            let why = format!("its state after entry {at} differs from that of a majority");
            let damage = Damage::new(DamageKind::Diverged, why);
            self.repairs.ops.push(RepairOp::Outvoted(damage));
        }
    }

    /// Judges this member's state by the sampled hashes. The driver treats [`Standing::Diverged`] as damage.
    pub fn judge_samples(&mut self, now: Nanos, hashes: &mut StateHashes) -> Standing {
        self.confirm_copy_by(hashes);
        let standing = hashes
            .comparison(self.raft.config(), self.raft.id(), Index::ZERO)
            .standing(&self.repairs.sources);
        // A healthy member also sees a difference before the hashes that confirm it. That is not recorded.
        if standing != Standing::Plausible {
            self.dispute_state();
        }
        hashes.limit_doubt(now, standing, || self.can_repair())
    }

    /// Whether a quorum has had this member's hash, since the last peer began to differ.
    pub fn is_confirmed_by(&self, hashes: &StateHashes) -> bool {
        let since = hashes.differing().values().copied().max().unwrap_or(Index::ZERO);
        let comparison = hashes.comparison(self.raft.config(), self.raft.id(), since);
        comparison.finding(&self.repairs.sources) == Finding::Confirmed
    }

    /// Confirms this member's copied state if the [sampled hashes](crate::divergence) allow that.
    pub fn confirm_copy_by(&mut self, hashes: &StateHashes) {
        let Some(tracker) = &self.history else { return };
        let (me, sources) = (self.raft.id(), &self.repairs.sources);
        let since = tracker.copied_at().max(self.repairs.disputed_at);
        if (tracker.is_disputed() || sources.of(me).is_some())
            && hashes.has_agreed_since(since)
            && hashes.comparison(self.raft.config(), me, since).finding(sources) == Finding::Confirmed
        {
            self.record_finding(Finding::Confirmed, since);
        }
    }

    /// Records what a comparison after the entry `at` has shown. That decides what becomes of a replaced state.
    pub(super) fn record_finding(&mut self, finding: Finding, at: Index) {
        let Some(tracker) = &mut self.history else { return };
        let (me, sources) = (self.raft.id(), &mut self.repairs.sources);
        match finding {
            Finding::Confirmed if at >= tracker.copied_at() => {
                if sources.of(me).is_some() {
                    // Either all voters have agreed, or those of two origins.
                    // A peer that has announced nothing may have a copy of any state.
                    let is_known = |id| id == me || tracker.has_heard(id);
                    self.repairs.has_second_opinion = self
                        .repairs
                        .lineage
                        .as_ref()
                        .is_some_and(|it| it.resolved().has_two_origins(self.raft.config(), is_known));
                }
                sources.set(me, None);
                tracker.set_disputed(false);
            }
            Finding::Confirmed | Finding::Agreed => {}
            Finding::Disputed | Finding::Outvoted => {
                self.repairs.disputed_at = self.repairs.disputed_at.max(at);
                tracker.set_disputed(true);
            }
        }
    }

    /// This member's state differs from another's. Whatever replaces it must keep it.
    pub(super) fn dispute_state(&mut self) {
        self.record_finding(Finding::Disputed, Index::ZERO);
    }
}
