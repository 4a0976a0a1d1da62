//! What a running member concludes from the replies of peers that it has no Raft connection to.

use quorate_base::{LogId, NodeId};
use quorate_raft::quorum::has_quorum;

use super::{Cause, Outage, fork};
use crate::history::Relation;
use crate::rejoin::{Applicant, Reply, View, hash};

/// The ID that a recovered cluster lists among its removed members, as the proof that it succeeds the cluster with this
/// ID and history ID. Clusters with the same settings share the former, so that alone must not stop one. Later
/// recoveries inherit the list.
pub fn successor_mark(cluster: u64, history: Option<u64>) -> NodeId {
    NodeId(hash([cluster, history.unwrap_or(0)]))
}

/// A member whose node runs.
#[derive(Clone, Debug, Default)]
pub struct Running {
    /// What it tells its peers.
    pub view: View,
    /// Its history ID.
    pub history: Option<u64>,
    /// The members whose handshakes have shown a conflicting history.
    pub conflicts: Vec<(NodeId, Relation)>,
    /// Its peer addresses.
    pub addresses: Vec<String>,
    /// The feature level of its release.
    pub features: u32,
}

impl Running {
    /// Whether the process at a member's registered address belongs to this cluster's successor. This member must then
    /// stop, even if it has a leader. A copy that was recovered elsewhere has no such address.
    pub fn is_succeeded_by(&self, other: &View) -> bool {
        let mark = successor_mark(self.view.cluster, self.history);
        other.cluster != self.view.cluster && other.config.removed.contains(&mark)
    }

    /// Whether half of the voters have forked from this member, and one of them leads with the witness. This member must
    /// then stop, unless it has a leader too.
    pub fn is_contradicted_by(&self, other: &View) -> bool {
        other.leads && self.is_split_from(other)
    }

    /// Whether half of the voters have forked from this member, and have committed entries of a later term. This member
    /// must then not lead. Their leader may be a clone at an address that nobody has registered.
    pub fn is_overtaken_by(&self, other: &View) -> bool {
        self.is_split_from(other)
            && other
                .history
                .last()
                .is_some_and(|it| it.term > self.view.last.term)
    }

    /// Whether half of the voters have forked from this member, including that one.
    pub fn is_split_from(&self, other: &View) -> bool {
        let own = &self.view;
        own.config.witness().is_some()
            && other.cluster == own.cluster
            && own.history.relation_to(&other.history) == Relation::Forked
            && !has_quorum(&own.config, |id| {
                !self.conflicts.contains(&(id, Relation::Forked))
            })
    }

    /// Why this member has no leader. `None` while it waits for its first one, and nothing is wrong.
    pub fn diagnose(&self, replies: &[Reply]) -> Option<Cause> {
        let own = &self.view;
        let applicant = Applicant {
            cluster: own.cluster,
            addresses: self.addresses.clone(),
            ..Applicant::default()
        };
        if applicant.is_superseded(replies) {
            return Some(Cause::Superseded);
        }
        let views = || replies.iter().filter_map(Reply::view);
        let peers = || views().filter(|view| self.conflict_with(view).is_none());
        if peers().any(|view| view.config.level > self.features) {
            return Some(Cause::Outdated);
        }
        if let Some(leader) = peers().find(|view| view.leads) {
            return Some(if !leader.config.is_member(own.member) {
                Cause::NotListed
            } else if own.last == LogId::ZERO && leader.config.level < own.config.level {
                // This member rejects the connections of a release that lacks its initial feature level.
                Cause::OutdatedPeers
            } else {
                Cause::NoLeader
            });
        }
        if let Some(relation) = views()
            .filter(|view| view.has_served)
            .find_map(|view| self.conflict_with(view))
        {
            return Some(Cause::OtherHistory(relation));
        }
        if own.last == LogId::ZERO || own.config.voters.is_empty() {
            // A member without a configuration has joined a running cluster, so that has lost its data since.
            let cause = if own.config.voters.is_empty() && views().all(|view| view.last == LogId::ZERO) {
                Cause::NoQuorum(Outage {
                    is_permanent: false,
                    survivor: None,
                })
            } else {
                Cause::SettingsDiffer
            };
            return views().any(|view| view.cluster != own.cluster).then_some(cause);
        }
        let replies = [replies, &[Reply::Member(own.clone())]].concat();
        Some(fork::explain_outage(&replies))
    }

    fn conflict_with(&self, other: &View) -> Option<Relation> {
        if other.cluster != self.view.cluster {
            return Some(Relation::Unrelated);
        }
        self.conflicts
            .iter()
            .find_map(|(id, relation)| (*id == other.member).then_some(*relation))
    }
}
