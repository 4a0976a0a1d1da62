//! The divergence detector: decides what the fingerprints of the members' states mean for one member.
//!
//! Fingerprints are the digests of an [audit](super::audit) or [sampled hashes](crate::divergence). Either source only
//! says whether two members' states are equal. All votes are counted here.

use quorate_base::NodeId;
use quorate_raft::Membership;
use quorate_raft::quorum::has_quorum;

use super::Sources;

/// What a comparison shows about one member's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Finding {
    /// No state differs, but too few were compared to confirm it.
    Agreed,
    /// It is the cluster's state, and counts as independent from now on.
    Confirmed,
    /// The states differ, and no quorum of independent copies has the same one.
    Disputed,
    /// A quorum of independent copies has another state.
    Outvoted,
}

/// What the hashes mean for this member's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It may be that of a majority.
    Plausible,
    /// It is not, and the next hashes will show whether the others agree. It must not be read meanwhile.
    InDoubt,
    /// It has to be repaired. The repair decides whether independent copies outvote it.
    Diverged,
    /// No majority can have one state, so a repair could never finish. The member must stop.
    NoMajority,
}

/// What is known about the state of `member`.
pub(crate) struct Comparison<'a, F> {
    pub config: &'a Membership,
    pub member: NodeId,
    /// The members whose states differ from it.
    pub rivals: Vec<NodeId>,
    /// Whether two members have the same state, if that is known.
    pub are_equal: F,
}

impl<F: Fn(NodeId, NodeId) -> Option<bool>> Comparison<'_, F> {
    pub(crate) fn finding(&self, sources: &Sources) -> Finding {
        let agrees_with = |one| move |id| (self.are_equal)(one, id) == Some(true);
        let wins = |one| sources.is_independent_quorum(self.config, agrees_with(one));
        if self.rivals.iter().copied().any(wins) {
            return Finding::Outvoted;
        }
        if !self.rivals.is_empty() && !wins(self.member) {
            return Finding::Disputed;
        }
        // Copies that agree only with their source prove nothing, while a voter that may differ is missing.
        let agrees = agrees_with(self.member);
        let has_second_origin = sources.has_two_origins(self.config, agrees);
        if self.all_voters(agrees) || has_second_origin && has_quorum(self.config, agrees) {
            return Finding::Confirmed;
        }
        assert!(
            self.rivals.is_empty(),
            "only a confirmed quorum outvotes a member"
        );
        Finding::Agreed
    }

    /// Whether the member may continue while further fingerprints arrive.
    pub(crate) fn standing(&self, sources: &Sources) -> Standing {
        let is_fully_compared = |one: &NodeId| self.all_voters(|id| (self.are_equal)(*one, id).is_some());
        if self.rivals.is_empty() || self.may_win(self.member) {
            Standing::Plausible
        } else if !self.may_lose() {
            Standing::NoMajority
        } else if self.finding(sources) == Finding::Outvoted || self.rivals.iter().all(is_fully_compared) {
            Standing::Diverged
        } else {
            Standing::InDoubt
        }
    }

    /// Whether a quorum may have another state than the member.
    pub(crate) fn may_lose(&self) -> bool {
        self.rivals.iter().any(|rival| self.may_win(*rival))
    }

    /// Whether a quorum has the state of `one`, if all missing fingerprints agree and all copies get confirmed.
    fn may_win(&self, one: NodeId) -> bool {
        has_quorum(self.config, |id| (self.are_equal)(one, id) != Some(false))
    }

    fn all_voters(&self, holds: impl Fn(NodeId) -> bool) -> bool {
        self.config
            .voters
            .union(&self.config.outgoing)
            .copied()
            .all(holds)
    }
}
