//! Majorities in plain and joint configurations (§4.3), with and without a [witness](crate::witness).
//! The core makes every quorum decision here.

use std::collections::BTreeSet;

use quorate_base::NodeId;
use quorate_marks::reached;

use crate::config::Membership;

/// The state of a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tally {
    /// A quorum said yes.
    Won,
    /// A quorum can no longer say yes.
    Lost,
    /// The vote is still open.
    Open,
}

/// The largest value that a majority of `voters` has reached. That is the median, or the lower of the two
/// middle values if the number of voters is even. Without voters it is `u64::MAX`, so that the absent old
/// half of a plain configuration sets no limit. A `witness` with a value above 0 can complete exactly half of
/// the voters to a majority.
fn majority_reached(voters: &BTreeSet<NodeId>, value: &impl Fn(NodeId) -> u64, witness: u64) -> u64 {
    if voters.is_empty() {
        return u64::MAX;
    }
    let mut few = [0; FEW];
    let mut many = Vec::new();
    let values = match few.get_mut(..voters.len()) {
        Some(few) => few,
        None => {
            reached!("raft.quorum.of_many");
            many.resize(voters.len(), 0);
            &mut many[..]
        }
    };
    for (slot, id) in values.iter_mut().zip(voters) {
        *slot = value(*id);
    }
    values.sort_unstable();
    // A majority, n/2+1 of n values, is at or above this one.
    let majority = values[(values.len() - 1) / 2];
    // With an odd number of voters, this is the same value.
    let half = values[values.len() / 2];
    majority.max(half.min(witness))
}

/// Up to this many voters are counted without an allocation, since every acknowledgement is counted.
const FEW: usize = 9;

/// The largest value that a quorum of `config` has reached. A joint configuration needs both majorities.
/// Commitment uses this with match indexes, and reads use it with confirmation rounds.
pub fn reached(config: &Membership, value: impl Fn(NodeId) -> u64) -> u64 {
    reached_with_witness(config, value, 0)
}

/// Like [`reached`], if the witness of `config` has reached the value `witness`.
pub(crate) fn reached_with_witness(config: &Membership, value: impl Fn(NodeId) -> u64, witness: u64) -> u64 {
    if config.voters.is_empty() {
        return 0; // A cluster without voters decides nothing.
    }
    majority_reached(&config.voters, &value, witness).min(majority_reached(&config.outgoing, &value, witness))
}

/// Whether the members for which `yes` holds are a quorum of `config`.
pub fn has_quorum(config: &Membership, yes: impl Fn(NodeId) -> bool) -> bool {
    reached(config, |id| u64::from(yes(id))) == 1
}

/// Whether these members are a quorum of `config` if its witness joins them. Without a witness, this is [`has_quorum`].
pub fn has_quorum_with_witness(config: &Membership, yes: impl Fn(NodeId) -> bool) -> bool {
    let witness = u64::from(config.witness_id().is_some());
    reached_with_witness(config, |id| u64::from(yes(id)), witness) == 1
}

/// Like [`tally`]. A witness never says no, so it keeps the vote open for half of the voters.
pub(crate) fn tally_with_witness(
    config: &Membership,
    vote: impl Fn(NodeId) -> Option<bool>,
    has_witness_vote: bool,
) -> Tally {
    match tally(config, &vote) {
        _ if has_witness_vote && has_quorum_with_witness(config, |id| vote(id) == Some(true)) => Tally::Won,
        Tally::Lost if has_quorum_with_witness(config, |id| vote(id) != Some(false)) => Tally::Open,
        tally => tally,
    }
}

/// The state of a vote, given each member's answer so far. The two halves of a joint configuration are
/// counted apart.
pub fn tally(config: &Membership, vote: impl Fn(NodeId) -> Option<bool>) -> Tally {
    if has_quorum(config, |id| vote(id) == Some(true)) {
        Tally::Won
    } else if has_quorum(config, |id| vote(id) != Some(false)) {
        Tally::Open
    } else {
        Tally::Lost
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(voters: &[u64], outgoing: &[u64]) -> Membership {
        let set = |ids: &[u64]| ids.iter().map(|id| NodeId(*id)).collect();
        Membership {
            voters: set(voters),
            outgoing: set(outgoing),
            ..Membership::default()
        }
    }

    /// All subsets of 0..n, as bits.
    fn subsets(n: u64) -> impl Iterator<Item = u64> {
        0..1 << n
    }

    #[test]
    fn quorums_agree_with_counting_by_hand() {
        for voters in subsets(5) {
            for outgoing in subsets(5) {
                let ids = |set: u64| (0..5).filter(|i| set >> i & 1 == 1).collect::<Vec<u64>>();
                let config = config(&ids(voters), &ids(outgoing));
                for yes in subsets(5) {
                    let majority = |set: u64| 2 * (set & yes).count_ones() > set.count_ones();
                    let expected = voters != 0 && majority(voters) && (outgoing == 0 || majority(outgoing));
                    assert_eq!(has_quorum(&config, |id| yes >> id.0 & 1 == 1), expected);
                }
            }
        }
    }

    #[test]
    fn a_witness_counts_as_one_more_voter_of_each_even_half() {
        let witness = crate::witness::Witness {
            location: "there",
            id: Some(7),
        };
        let added = Membership::of([NodeId(1)])
            .after(&[crate::Change::witness(Some(witness))])
            .unwrap();
        let ids = |set: u64| (1..=5).filter(|i| set >> (i - 1) & 1 == 1).collect::<Vec<u64>>();
        for (voters, outgoing) in subsets(5).flat_map(|voters| subsets(5).map(move |old| (voters, old))) {
            let config = Membership {
                about: added.about.clone(),
                ..config(&ids(voters), &ids(outgoing))
            };
            for yes in subsets(5) {
                let half = |set: u64| 2 * (set & yes).count_ones() >= set.count_ones();
                let expected = voters != 0 && half(voters) && half(outgoing);
                assert_eq!(
                    has_quorum_with_witness(&config, |id| ids(yes).contains(&id.0)),
                    expected
                );
            }
        }
    }

    #[test]
    fn any_two_quorums_of_one_configuration_meet() {
        let config = config(&[0, 1, 2, 3], &[2, 3, 4]);
        let quorums: Vec<u64> = subsets(5)
            .filter(|set| has_quorum(&config, |id| set >> id.0 & 1 == 1))
            .collect();
        assert!(!quorums.is_empty());
        assert!(quorums.iter().all(|a| quorums.iter().all(|b| a & b != 0)));
    }

    #[test]
    fn the_match_indexes_need_not_be_sorted() {
        let config = config(&[1, 2, 3, 4, 5], &[]);
        let matches = [0, 9, 1, 7, 3, 5];
        assert_eq!(reached(&config, |id| matches[id.0 as usize]), 5);
    }

    #[test]
    fn many_voters_are_counted_like_few() {
        for n in [FEW as u64 - 1, FEW as u64, FEW as u64 + 1, 40] {
            let ids: Vec<u64> = (1..=n).collect();
            let config = config(&ids, &[]);
            // Values fall with the id, so a majority has what the voter in the middle has.
            assert_eq!(reached(&config, |id| 100 - id.0), 100 - (n / 2 + 1), "{n} voters");
        }
    }

    #[test]
    fn an_even_cluster_needs_more_than_half() {
        let config = config(&[1, 2, 3, 4], &[]);
        assert_eq!(reached(&config, |id| [0, 9, 9, 1, 1][id.0 as usize]), 1);
        assert_eq!(tally(&config, |id| (id.0 <= 2).then_some(true)), Tally::Open);
        assert_eq!(tally(&config, |id| Some(id.0 <= 2)), Tally::Lost);
        assert_eq!(tally(&config, |id| Some(id.0 <= 3)), Tally::Won);
    }

    #[test]
    fn both_halves_of_a_joint_configuration_are_counted_apart() {
        let config = config(&[1, 2, 3], &[4, 5, 6]);
        assert!(
            !has_quorum(&config, |id| [1, 2, 3, 4].contains(&id.0)),
            "three of C_new, one of C_old"
        );
        assert!(has_quorum(&config, |id| [1, 2, 4, 5].contains(&id.0)));
    }
}
