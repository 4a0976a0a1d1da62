//! Forwards released methods to the detector. They do not know the members' sources, so all count as independent.

use std::collections::BTreeMap;

use quorate_base::{Index, NodeId};
use quorate_raft::Membership;

use super::{Standing, StateHashes};
use crate::event::Nanos;
use crate::repair::Sources;
use crate::repair::detector::Finding;

/// Stands for this member where the caller does not name it. Its real ID then counts as one without a hash.
const UNNAMED: NodeId = NodeId::ZERO;

impl StateHashes {
    /// Decides what `me` has to do. Only a member that `can_repair` its state waits for further hashes.
    pub fn standing(
        &mut self,
        now: Nanos,
        config: &Membership,
        me: NodeId,
        can_repair: impl FnOnce() -> bool,
    ) -> Standing {
        let standing = self
            .comparison(config, me, Index::ZERO)
            .standing(&Sources::default());
        self.limit_doubt(now, standing, can_repair)
    }

    /// The peers that differ from this member, if the rest are no quorum. This member's state is then not the
    /// cluster's, or the cluster has none.
    pub fn outvoted_by(&self, config: &Membership) -> Option<&BTreeMap<NodeId, Index>> {
        let comparison = self.comparison(config, UNNAMED, Index::ZERO);
        (comparison.standing(&Sources::default()) != Standing::Plausible).then_some(&self.differing)
    }

    /// Whether a quorum is known to have one state that is not this member's.
    pub fn has_majority(&self, config: &Membership) -> bool {
        let comparison = self.comparison(config, UNNAMED, Index::ZERO);
        comparison.finding(&Sources::default()) == Finding::Outvoted
    }

    /// Whether a quorum may have one state that is not that of `me`, which can then be repaired. A peer whose hash
    /// has not arrived may belong to it.
    pub fn may_have_majority(&self, config: &Membership, me: NodeId) -> bool {
        self.comparison(config, me, Index::ZERO).may_lose()
    }
}
