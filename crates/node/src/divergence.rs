//! Pairs the hashes that members have sampled after the same entries, for the node's divergence detector. A difference
//! means that the state machine is not deterministic, or that a member began with another state.

use std::collections::{BTreeMap, VecDeque};

use quorate_base::{Index, NodeId};
use quorate_raft::Membership;

use crate::event::Nanos;
use crate::repair::detector::Comparison;
pub use crate::repair::detector::Standing;

/// How long an outvoted member waits to learn whether the others agree with each other.
const MAX_UNDECIDED: Nanos = 10_000_000_000;
/// How many hashes of each member wait for their counterpart.
const MAX_SAMPLES: usize = 16;

/// The recent hashes of this member and its peers.
#[derive(Debug, Default)]
pub struct StateHashes {
    own: VecDeque<(Index, u64)>,
    /// Hashes for entries that this member has not reached.
    ahead: BTreeMap<NodeId, VecDeque<(Index, u64)>>,
    /// The peers whose latest comparison failed, each with the first entry at which one did.
    differing: BTreeMap<NodeId, Index>,
    /// The hashes of those peers that differed.
    others: BTreeMap<NodeId, VecDeque<(Index, u64)>>,
    /// The last entry after which each peer had this member's hash.
    agreed: BTreeMap<NodeId, Index>,
    /// Since when this member has been [in doubt](Standing::InDoubt).
    doubted_since: Option<Nanos>,
}

impl StateHashes {
    /// Records this member's hash. Returns the peers that have begun to differ.
    pub fn record(&mut self, index: Index, hash: u64) -> Vec<NodeId> {
        push(&mut self.own, (index, hash));
        let mut theirs = Vec::new();
        self.ahead.retain(|peer, samples| {
            let same = samples.iter().find(|sample| sample.0 == index);
            theirs.extend(same.map(|sample| (*peer, sample.1)));
            samples.retain(|sample| sample.0 > index);
            !samples.is_empty()
        });
        theirs.retain(|(peer, hash)| self.compare(*peer, index, *hash));
        theirs.into_iter().map(|(peer, _)| peer).collect()
    }

    /// Compares a peer's hash now or later. Returns whether the peer has begun to differ.
    pub fn compare(&mut self, peer: NodeId, index: Index, hash: u64) -> bool {
        match self.own(index) {
            // An agreement before the difference says nothing about it.
            Some(own) if own == hash && self.differing.get(&peer).is_some_and(|at| index < *at) => {}
            Some(own) if own == hash => {
                self.others.remove(&peer);
                self.differing.remove(&peer);
                self.agreed.insert(peer, index);
            }
            Some(_) => {
                let is_first = !self.differing.contains_key(&peer);
                self.differing.entry(peer).or_insert(index);
                push(self.others.entry(peer).or_default(), (index, hash));
                return is_first;
            }
            None if self.own.back().is_none_or(|latest| latest.0 < index) => {
                push(self.ahead.entry(peer).or_default(), (index, hash));
            }
            None => {}
        }
        false
    }

    /// This member's hash after this entry, if it is recent.
    pub fn own(&self, index: Index) -> Option<u64> {
        let sample = self.own.iter().find(|sample| sample.0 == index);
        sample.map(|sample| sample.1)
    }

    /// The peers that differ from this member, each with the first entry at which it did.
    pub fn differing(&self) -> &BTreeMap<NodeId, Index> {
        &self.differing
    }

    /// What the hashes say about the state of `me`. Agreement before the entry `since` does not count.
    pub(crate) fn comparison<'a>(
        &self,
        config: &'a Membership,
        me: NodeId,
        since: Index,
    ) -> Comparison<'a, impl Fn(NodeId, NodeId) -> Option<bool>> {
        let has_mine = move |id, since| id == me || self.agreed.get(&id) >= Some(&since);
        let are_equal = move |a, b| match ((a, self.others.get(&a)), (b, self.others.get(&b))) {
            ((_, Some(a)), (_, Some(b))) => {
                let pairs = a.iter().flat_map(|a| b.iter().map(move |b| (a, b)));
                let results = pairs.filter(|(a, b)| a.0 == b.0).map(|(a, b)| a.1 == b.1);
                results.reduce(|all, next| all && next)
            }
            // An earlier agreement says nothing, since this member may be the one that has diverged since.
            ((_, Some(other)), (id, None)) | ((id, None), (_, Some(other))) => {
                has_mine(id, other[0].0).then_some(false)
            }
            _ => (has_mine(a, since) && has_mine(b, since)).then_some(true),
        };
        Comparison {
            config,
            member: me,
            rivals: self.differing.keys().copied().collect(),
            are_equal,
        }
    }

    /// Whether any peer has had this member's hash, from this entry on.
    pub(crate) fn has_agreed_since(&self, since: Index) -> bool {
        self.agreed.values().any(|at| *at >= since)
    }

    /// Ends a doubt that has lasted too long. Only a member that `can_repair` its state waits at all.
    pub(crate) fn limit_doubt(
        &mut self,
        now: Nanos,
        standing: Standing,
        can_repair: impl FnOnce() -> bool,
    ) -> Standing {
        let since = self.doubted_since.unwrap_or(now);
        self.doubted_since = (standing != Standing::Plausible).then_some(since);
        match standing {
            Standing::InDoubt if now >= since + MAX_UNDECIDED || !can_repair() => Standing::Diverged,
            _ => standing,
        }
    }
}

fn push(samples: &mut VecDeque<(Index, u64)>, sample: (Index, u64)) {
    if samples.len() == MAX_SAMPLES {
        samples.pop_front();
    }
    samples.push_back(sample);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::repair::Sources;
    use crate::repair::detector::Finding;

    impl StateHashes {
        /// Whether the members that may agree with member 1 are no quorum.
        fn is_in_minority(&self, config: &Membership) -> bool {
            self.comparison(config, NodeId(1), Index::ZERO)
                .standing(&Sources::default())
                != Standing::Plausible
        }

        fn is_outvoted(&self, config: &Membership) -> bool {
            self.comparison(config, NodeId(1), Index::ZERO)
                .finding(&Sources::default())
                == Finding::Outvoted
        }

        fn may_lose(&self, config: &Membership) -> bool {
            self.comparison(config, NodeId(1), Index::ZERO).may_lose()
        }
    }

    const PEERS: [NodeId; 2] = [NodeId(2), NodeId(3)];

    #[test]
    fn the_last_of_four_voters_decides_whether_there_is_a_majority() {
        let config = Membership::of([1, 2, 3, 4].map(NodeId));
        let mut hashes = StateHashes::default();
        hashes.record(Index(4), 1);
        hashes.compare(NodeId(4), Index(4), 1);
        hashes.record(Index(8), 1);
        for peer in PEERS {
            hashes.compare(peer, Index(8), 2);
        }
        assert!(hashes.is_in_minority(&config));
        assert!(!hashes.is_outvoted(&config));
        assert!(hashes.may_lose(&config));
        hashes.compare(NodeId(4), Index(8), 1);
        assert!(!hashes.may_lose(&config));
    }

    #[test]
    fn a_majority_agrees_with_one_rival_wherever_they_were_compared() {
        // The samples are (peer, index, hash).
        for (voters, samples, expected) in [
            (3, [(2, 4, 1), (3, 4, 1), (2, 8, 3), (3, 8, 3)], true),
            (3, [(2, 4, 1), (3, 4, 2), (2, 8, 3), (3, 8, 3)], false),
            (5, [(2, 4, 1), (3, 4, 1), (2, 8, 2), (4, 8, 2)], true),
            (5, [(2, 4, 1), (3, 4, 1), (2, 8, 2), (4, 8, 3)], false),
        ] {
            let mut hashes = StateHashes::default();
            hashes.record(Index(4), 0);
            hashes.record(Index(8), 0);
            for (peer, index, hash) in samples {
                hashes.compare(NodeId(peer), Index(index), hash);
            }
            let config = Membership::of((1..=voters).map(NodeId));
            assert_eq!(hashes.is_outvoted(&config), expected, "{samples:?}");
        }
    }

    #[test]
    fn a_member_is_outvoted_only_when_the_rest_are_no_quorum() {
        let config = Membership::of([1, 2, 3].map(NodeId));
        let mut hashes = StateHashes::default();
        assert!(
            !hashes.compare(PEERS[0], Index(8), 2),
            "this member is not there yet"
        );
        assert_eq!(hashes.record(Index(4), 1), []);
        assert_eq!(hashes.record(Index(8), 1), [PEERS[0]]);
        assert!(!hashes.compare(PEERS[0], Index(8), 2), "reported once");
        assert!(!hashes.compare(PEERS[1], Index(6), 2), "no own hash there");
        assert!(!hashes.is_in_minority(&config));
        assert!(hashes.compare(PEERS[1], Index(8), 2));
        let both = BTreeMap::from(PEERS.map(|peer| (peer, Index(8))));
        assert_eq!(hashes.differing(), &both);
        assert!(hashes.is_in_minority(&config));

        assert!(hashes.may_lose(&config));
        assert!(hashes.is_outvoted(&config));
        hashes.record(Index(12), 1);
        hashes.compare(PEERS[0], Index(12), 2);
        hashes.compare(PEERS[1], Index(12), 3);
        assert!(!hashes.may_lose(&config), "all three differ");

        hashes.record(Index(16), 5);
        assert!(
            !hashes.compare(PEERS[1], Index(16), 5),
            "a snapshot has repaired it"
        );
        assert!(!hashes.is_in_minority(&config));
    }

    /// A peer that replays its log, or answers an old request, sends such a hash.
    #[test]
    fn an_equal_hash_from_before_a_difference_does_not_end_it() {
        let mut hashes = StateHashes::default();
        hashes.record(Index(4), 1);
        hashes.record(Index(8), 2);
        assert!(hashes.compare(PEERS[0], Index(8), 3));
        hashes.compare(PEERS[0], Index(4), 1);
        assert_eq!(hashes.differing().get(&PEERS[0]), Some(&Index(8)));
        hashes.compare(PEERS[0], Index(8), 2);
        assert!(hashes.differing().is_empty());
    }

    #[test]
    fn only_voters_outvote_a_member_and_both_majorities_must_agree() {
        let config = Membership {
            outgoing: [1, 2, 4, 5].map(NodeId).into(),
            learners: [(NodeId(6), quorate_raft::Promote::Never)].into(),
            removed: [NodeId(7)].into(),
            ..Membership::of([1, 2, 3].map(NodeId))
        };
        for set in 0..64 {
            let differs = |id: u64| id > 1 && set >> (id - 2) & 1 == 1;
            let mut hashes = StateHashes::default();
            hashes.record(Index(4), 0);
            for id in 2..=7 {
                hashes.compare(NodeId(id), Index(4), differs(id).into());
            }
            let count = |ids: &[u64]| ids.iter().filter(|id| differs(**id)).count();
            let (new, old) = (count(&[2, 3]), count(&[2, 4, 5]));
            assert_eq!(hashes.is_in_minority(&config), new == 2 || old >= 2, "{set:b}");
            assert_eq!(hashes.is_outvoted(&config), new == 2 && old == 3, "{set:b}");
        }
    }
}
