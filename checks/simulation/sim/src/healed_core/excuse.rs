//! Proofs that a part of a cluster cannot make progress alone. They use what only the checker knows: the logs
//! on all disks, and C. A proof shows for every single node why the others could not elect it. Without a
//! proof the demand stands.

use std::collections::BTreeSet;

use quorate_base::{Index, LogId, NodeId};
use quorate_raft::Membership;
use thiserror::Error;

use crate::checker::Checker;
use crate::checker::quorum::{electors, is_quorum};

/// A proof that the healed core could not meet the demand.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum Excuse {
    /// Some nodes of the core have all of C, but none of them can win an election. The nodes that may vote
    /// for it, because their logs are not ahead of its own, are no quorum of the configuration in its log.
    #[error("of {able:?} those who would vote for {best} are no quorum of voters {:?}, outgoing {:?}", config.voters, config.outgoing)]
    NoQuorum {
        /// The nodes with undamaged disks.
        able: BTreeSet<NodeId>,
        /// The node with the most recent log among those that have all of C.
        best: NodeId,
        /// The configuration in that log.
        config: Box<Membership>,
    },
    /// No node that may lead has all of C, since the disks that had it are damaged.
    #[error("none of {able:?} who may lead holds what is committed up to {last}")]
    NoHolder {
        /// The nodes with undamaged disks.
        able: BTreeSet<NodeId>,
        /// The last committed index.
        last: Index,
    },
}

impl Excuse {
    /// The proof that these nodes cannot make progress alone. `None` if they can: they can elect one of them,
    /// and commit its log. A newer log among them that needs nodes from outside is no excuse, as long as they
    /// can do without its node. That log will be overwritten. Logs outside are no excuse either.
    pub(crate) fn prove(checker: &Checker, able: &BTreeSet<NodeId>) -> Option<Excuse> {
        let last = checker.commits().last();
        let may_lead = |id: &&NodeId| {
            // A voter that a change removes may still campaign until the change is committed.
            let acts_on = checker.durable_log(**id).config();
            acts_on.is_voter(**id) || checker.commits().config().is_voter(**id)
        };
        let holds = |id: &&NodeId| checker.durable_log(**id).holds(last, checker.commits());
        let holders: Vec<NodeId> = able.iter().filter(may_lead).filter(holds).copied().collect();
        let Some(best) = holders.iter().max_by_key(|id| recency(checker, **id)).copied() else {
            let able = able.clone();
            return Some(Excuse::NoHolder { able, last });
        };
        if holders.iter().any(|id| would_be_elected(checker, *id, able)) {
            return None;
        }
        Some(Excuse::NoQuorum {
            able: able.clone(),
            best,
            config: Box::new(checker.durable_log(best).config().clone()),
        })
    }
}

/// The last log id, which votes compare (§5.4.1).
fn recency(checker: &Checker, id: NodeId) -> LogId {
    checker.durable_log(id).last()
}

/// Whether the nodes of `able` that vote for this node are a quorum of its configuration. They may vote
/// whether or not they know that configuration. They count only if it names them.
fn would_be_elected(checker: &Checker, id: NodeId, able: &BTreeSet<NodeId>) -> bool {
    let config = checker.durable_log(id).config();
    let voters = electors(config).into_iter();
    let behind =
        voters.filter(|voter| able.contains(voter) && recency(checker, *voter) <= recency(checker, id));
    is_quorum(config, &behind.collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::log::ExpectedLog;
    use crate::checker::quorum::config_of;
    use crate::params::SEC;
    use crate::scenario::Scenario;
    use quorate_base::Term;
    use quorate_node::entry::{Content, Entry};
    use quorate_raft::Promote;
    use quorate_wal::Record;

    /// The checker's state of a cluster of three. All members have a committed entry, also learner 4 if there
    /// is one.
    fn cluster(learner: bool) -> Checker {
        let mut scenario = Scenario::new(3, 1);
        let leader = scenario.elect().unwrap();
        if learner {
            let (_, change) = scenario.newcomer(Promote::Never);
            assert!(scenario.change(leader, vec![change], false).unwrap().is_ok());
        }
        scenario.must_write(leader, 5 * SEC).unwrap();
        scenario.run(5 * SEC).unwrap();
        let checker = scenario.world.checker.clone();
        let last = checker.commits().last();
        for id in checker.commits().config().members() {
            assert!(checker.durable_log(id).holds(last, checker.commits()));
        }
        checker
    }

    fn ids(ids: &[u64]) -> BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    /// Appends a configuration to the log of `id`, in a later term.
    fn append(checker: &mut Checker, id: u64, config: Membership) {
        let mut log = checker.durable_log(NodeId(id)).clone();
        let (term, index) = (Term(log.last().term.0 + 1), log.last().index.next());
        let entry = Entry {
            at: LogId { term, index },
            content: Content::Config(config),
        };
        let body = entry.encode();
        log.carry_out(&Record::Entry { index, body }, checker.commits())
            .unwrap();
        checker.put_back(NodeId(id), log);
    }

    fn proof(checker: &Checker, able: &[u64]) -> &'static str {
        match Excuse::prove(checker, &ids(able)) {
            None => "none",
            Some(Excuse::NoQuorum { .. }) => "no quorum",
            Some(Excuse::NoHolder { .. }) => "no holder",
        }
    }

    #[test]
    fn a_majority_that_has_everything_has_no_excuse() {
        let checker = cluster(false);
        for able in [&[1, 2, 3][..], &[1, 2], &[2, 3], &[1, 3]] {
            assert_eq!(proof(&checker, able), "none", "{able:?}");
        }
        assert_eq!(proof(&checker, &[2]), "no quorum");
        assert_eq!(proof(&checker, &[]), "no holder");
    }

    #[test]
    fn a_configuration_in_a_log_outside_excuses_nobody() {
        let mut checker = cluster(false);
        append(&mut checker, 3, config_of(&[3, 4, 5], &[1, 2, 3]));
        assert!(
            checker
                .active_configs()
                .iter()
                .any(|config| !is_quorum(config, &ids(&[1, 2]))),
            "it may come into force some day"
        );
        assert_eq!(proof(&checker, &[1, 2]), "none", "they can do without n3");
    }

    #[test]
    fn a_log_that_needs_others_excuses_only_where_nobody_can_do_without_it() {
        let mut checker = cluster(false);
        append(&mut checker, 3, config_of(&[3, 4, 5], &[1, 2, 3]));
        assert_eq!(proof(&checker, &[1, 2, 3]), "none", "n1 and n2 outvote it");
        assert_eq!(
            proof(&checker, &[2, 3]),
            "no quorum",
            "n3 does not vote for n2, and n2 alone not for n3"
        );
        append(&mut checker, 2, config_of(&[3, 4, 5], &[1, 2, 3]));
        assert_eq!(
            proof(&checker, &[1, 2, 3]),
            "no quorum",
            "n1 is alone with the old configuration"
        );
        append(&mut checker, 1, config_of(&[1, 3, 4], &[1, 2, 3]));
        assert_eq!(
            proof(&checker, &[1, 2, 3]),
            "none",
            "n1 and n3 are a majority of its new voters"
        );
    }

    #[test]
    fn a_node_without_the_committed_entries_cannot_lead() {
        let mut checker = cluster(false);
        checker.put_back(NodeId(1), ExpectedLog::default());
        checker.put_back(NodeId(2), ExpectedLog::default());
        assert_eq!(proof(&checker, &[1, 2]), "no holder");
        assert_eq!(proof(&checker, &[1, 3]), "none", "n1 votes for n3");
        checker.put_back(NodeId(3), ExpectedLog::default());
        assert_eq!(proof(&checker, &[1, 2, 3]), "no holder");
    }

    #[test]
    fn a_learner_neither_leads_nor_votes() {
        let mut checker = cluster(true);
        assert_eq!(proof(&checker, &[1, 4]), "no quorum");
        assert_eq!(proof(&checker, &[1, 2, 4]), "none");
        for id in 1..=3 {
            checker.put_back(NodeId(id), ExpectedLog::default());
        }
        assert_eq!(
            proof(&checker, &[1, 2, 3, 4]),
            "no holder",
            "only the learner has it"
        );
    }
}
