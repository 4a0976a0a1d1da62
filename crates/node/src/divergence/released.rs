//! Released methods that the node no longer uses. They do not know the members' sources, so all count as independent.

use std::collections::BTreeMap;

use quorate_base::{Index, NodeId};
use quorate_raft::Membership;
use quorate_raft::quorum::has_quorum;

use super::{Standing, StateHashes};
use crate::event::Nanos;
use crate::repair::Sources;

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
        let standing = if self.outvoted_by(config).is_none() {
            Standing::Plausible
        } else if !self.may_have_majority(config, me) {
            return Standing::NoMajority;
        } else if self.has_majority(config) {
            Standing::Diverged
        } else {
            Standing::InDoubt
        };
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
        self.others.values().flatten().any(|sample| {
            has_quorum(config, |id| {
                self.others.get(&id).is_some_and(|other| other.contains(sample))
            })
        })
    }

    /// Whether a quorum may have one state that is not that of `me`, which can then be repaired. A peer whose hash
    /// has not arrived may belong to it.
    pub fn may_have_majority(&self, config: &Membership, me: NodeId) -> bool {
        self.comparison(config, me, Index::ZERO).may_lose()
    }
}
