//! Tracks where the members' states come from. Only independent copies outvote a member: a state that came from a
//! snapshot is the same opinion as its source, until a comparison has confirmed it.

use std::collections::{BTreeMap, BTreeSet};

use quorate_base::NodeId;
use quorate_raft::Membership;
use quorate_raft::quorum::has_quorum;

/// The members whose states are unconfirmed copies, each with the member that first had that state. The source 0
/// means that it is not known.
#[derive(Debug, Default)]
pub(crate) struct Sources(BTreeMap<NodeId, NodeId>);

impl Sources {
    pub(crate) fn of(&self, id: NodeId) -> Option<NodeId> {
        self.0.get(&id).copied()
    }

    pub(crate) fn set(&mut self, id: NodeId, source: Option<NodeId>) {
        match source {
            Some(source) => self.0.insert(id, source),
            None => self.0.remove(&id),
        };
    }

    /// `to` begins to fetch the state of `from`. If that fails, it keeps its old state. So if that is a copy of
    /// another member's, it may end up with either.
    pub(crate) fn copy(&mut self, from: NodeId, to: NodeId) {
        let source = self.origin(from);
        let is_ambiguous = self.of(to).is_some_and(|earlier| earlier != source);
        self.set(to, Some(if is_ambiguous { NodeId::ZERO } else { source }));
    }

    /// Follows each chain of copies to its start. A member may have copied a state before it heard where that came from.
    pub(crate) fn resolved(&self) -> Sources {
        let start = |id| {
            let last = (0..self.0.len()).fold(id, |id, _| self.origin(id));
            if self.origin(last) == last {
                last
            } else {
                NodeId::ZERO
            }
        };
        Sources(self.0.keys().map(|id| (*id, start(*id))).collect())
    }

    /// Members with the same origin have one opinion.
    fn origin(&self, id: NodeId) -> NodeId {
        self.of(id).unwrap_or(id)
    }

    /// One voter for each known origin among those for which `agrees` holds.
    fn representatives(&self, config: &Membership, agrees: impl Fn(NodeId) -> bool) -> BTreeSet<NodeId> {
        let voters = config.voters.union(&config.outgoing).filter(|id| agrees(**id));
        let mut by_origin: BTreeMap<_, _> = voters.map(|id| (self.origin(*id), *id)).collect();
        by_origin.remove(&NodeId::ZERO);
        by_origin.into_values().collect()
    }

    /// Whether the voters that agree have more than one opinion to give.
    pub(crate) fn has_two_origins(&self, config: &Membership, agrees: impl Fn(NodeId) -> bool) -> bool {
        self.representatives(config, agrees).len() > 1
    }

    /// Whether the voters that agree are a quorum even if each origin counts once.
    pub(crate) fn is_independent_quorum(&self, config: &Membership, agrees: impl Fn(NodeId) -> bool) -> bool {
        let representatives = self.representatives(config, agrees);
        has_quorum(config, |id| representatives.contains(&id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::repair::audit::{Judgment, Verdict};

    fn ids<const N: usize>(ids: [u64; N]) -> BTreeSet<NodeId> {
        ids.map(NodeId).into()
    }

    /// `digests` and `copies` are pairs of a member, and its digest or source.
    fn judge(voters: u64, digests: &[(u64, u64)], copies: &[(u64, u64)]) -> (Verdict, BTreeSet<NodeId>) {
        let mut sources = Sources::default();
        for (to, from) in copies {
            sources.copy(NodeId(*from), NodeId(*to));
        }
        let digests = digests
            .iter()
            .map(|(id, digest)| (NodeId(*id), *digest))
            .collect();
        let judgment = Judgment::of(&sources, &Membership::of((1..=voters).map(NodeId)), &digests);
        (judgment.verdict, judgment.confirmed)
    }

    #[test]
    fn independent_copies_outvote_a_member() {
        let digests = [(1, 7), (2, 8), (3, 8)];
        assert_eq!(
            judge(3, &digests, &[]),
            (Verdict::Outliers(ids([1])), ids([2, 3]))
        );
        // A copy of the outlier that agrees with another member is a second opinion.
        assert_eq!(judge(3, &digests, &[(3, 1)]).0, Verdict::Outliers(ids([1])));
    }

    #[test]
    fn a_copy_is_no_second_opinion() {
        let undecided = (Verdict::Undecided, ids([]));
        assert_eq!(judge(3, &[(1, 7), (2, 8), (3, 8)], &[(3, 2)]), undecided);
        // Neither is a copy of a copy, a copy of a member that has left, or one of unknown origin.
        let five = [(1, 7), (2, 7), (3, 8), (4, 8), (5, 8)];
        assert_eq!(judge(5, &five, &[(9, 3), (5, 9)]), undecided);
        assert_eq!(judge(5, &five, &[(4, 9), (5, 9)]), undecided);
        assert_eq!(judge(5, &five, &[(5, 1), (5, 3)]), undecided);
    }

    #[test]
    fn a_chain_of_copies_has_one_origin_and_a_cycle_has_none() {
        let chains = [(1, 2), (2, 3), (4, 5), (5, 4)].map(|(id, source)| (NodeId(id), NodeId(source)));
        let sources = Sources(chains.into()).resolved();
        assert_eq!(
            [1, 2, 3, 4, 5].map(|id| sources.origin(NodeId(id)).0),
            [3, 3, 3, 0, 0]
        );
    }

    #[test]
    fn missing_members_and_learners_have_no_vote() {
        assert_eq!(judge(3, &[(1, 7), (2, 8)], &[]).0, Verdict::Undecided);
        assert_eq!(
            judge(3, &[(1, 7), (2, 8), (4, 8), (5, 8)], &[]).0,
            Verdict::Undecided
        );
        assert_eq!(
            judge(3, &[(1, 7), (2, 7), (4, 8)], &[]).0,
            Verdict::Outliers(ids([4]))
        );
    }

    #[test]
    fn a_copy_is_confirmed_by_another_origin_or_by_all_voters() {
        assert_eq!(
            judge(3, &[(2, 8), (3, 8)], &[(3, 2)]),
            (Verdict::Consistent, ids([]))
        );
        assert_eq!(judge(3, &[(1, 8), (3, 8)], &[(3, 2)]).1, ids([1, 3]));
        assert_eq!(
            judge(3, &[(1, 8), (2, 8), (3, 8)], &[(2, 1), (3, 1)]).1,
            ids([1, 2, 3])
        );
        assert_eq!(judge(5, &[(1, 8), (2, 8)], &[]).1, ids([]));
    }

    #[test]
    fn a_digest_wins_only_with_both_majorities_of_a_joint_configuration() {
        let config = Membership {
            outgoing: ids([1, 4, 5]),
            learners: [(NodeId(6), quorate_raft::Promote::Never)].into(),
            ..Membership::of(ids([1, 2, 3]))
        };
        // Each member has digest 1 or 2, or does not respond.
        for case in 0..3u64.pow(6) {
            let all = (1..=6).map(|id| (NodeId(id.into()), case / 3u64.pow(id - 1) % 3));
            let digests: BTreeMap<_, _> = all.filter(|(_, digest)| *digest != 0).collect();
            let with = |digest| {
                digests
                    .keys()
                    .copied()
                    .filter(|id| digests[id] == digest)
                    .collect()
            };
            let (one, two): (BTreeSet<_>, BTreeSet<_>) = (with(1), with(2));
            let wins = |ids: &BTreeSet<NodeId>| {
                (ids & &config.voters).len() > 1 && (ids & &config.outgoing).len() > 1
            };
            let (confirmed, others) = if wins(&two) { (two, one) } else { (one, two) };
            let judgment = Judgment::of(&Sources::default(), &config, &digests);
            if wins(&confirmed) {
                assert_eq!(judgment.confirmed, confirmed, "{digests:?}");
                assert!(
                    others.is_empty() || judgment.verdict == Verdict::Outliers(others),
                    "{digests:?}"
                );
            } else {
                assert!(judgment.confirmed.is_empty(), "{digests:?}");
                assert!(!matches!(judgment.verdict, Verdict::Outliers(_)), "{digests:?}");
            }
        }
    }

    #[test]
    fn an_origin_is_unknown_only_after_copies_of_different_states() {
        let mut sources = Sources::default();
        for (from, origin) in [(1, 1), (1, 1), (2, 0), (2, 0)] {
            sources.copy(NodeId(from), NodeId(3));
            assert_eq!(sources.of(NodeId(3)), Some(NodeId(origin)));
        }
    }
}
