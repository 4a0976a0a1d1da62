//! What a node knows about the record with one identity, and how it judges each version that it gets. There is one
//! request at a time, so those versions never go back unless the store has.

use std::collections::BTreeSet;

use quorate_base::{NodeId, Term};
use quorate_raft::Raft;
use quorate_raft::witness::Record;

use super::{Problem, Stored};
use crate::event::Nanos;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Session {
    pub id: Option<u64>,
    /// The latest version seen.
    pub latest: Option<Stored>,
    /// The store's name for it, for a write that follows at once. An older one would probably conflict, and some stores
    /// accept any version for a record that has been deleted.
    pub version: Option<String>,
    /// The store does not have it, or has a version that has forgotten votes.
    pub is_lost: bool,
    /// Later versions of a record that was rolled back are no better.
    pub was_rolled_back: bool,
    /// Whether the last write has succeeded, if there was one. A read says nothing about permissions or quotas.
    pub can_write: Option<bool>,
    /// The last term in which this node, as the leader, has begun to report a committed entry.
    pub reported_in: Term,
    pub pending: Option<Pending>,
    /// No urgent request is sent before this time, and no other one before the second.
    pub retry_at: Nanos,
    pub check_at: Nanos,
    /// From this time on, a check also writes.
    pub write_at: Nanos,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Pending {
    /// This is also the time at which it was sent.
    pub number: u64,
    pub is_urgent: bool,
    pub kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Read,
    Replace,
    /// The replacement that follows a resignation.
    Resign,
    Create,
}

impl Session {
    /// `history` is the cluster's history ID, if this node knows it.
    pub fn verify(&self, stored: &Stored, history: Option<u64>) -> Result<(), Problem> {
        let is_own = self.id == Some(stored.record.id);
        let histories = [history, self.latest.as_ref().map(|it| it.history)];
        if !is_own && !histories.contains(&Some(stored.history)) {
            return Err(Problem::Foreign);
        }
        // A retired record has the identity 0.
        if stored.record.id == 0 || self.was_rolled_back {
            return Err(Problem::RolledBack);
        }
        match &self.latest {
            _ if !is_own => Err(Problem::Missing),
            Some(latest) if stored.sequence <= latest.sequence && stored != latest => {
                Err(Problem::RolledBack)
            }
            // The other members' checks may have raised the sequence number again.
            Some(latest) if !follows(&stored.record, &latest.record) => Err(Problem::RolledBack),
            _ => Ok(()),
        }
    }
}

/// Whether `later` keeps the promises of `earlier`.
fn follows(later: &Record, earlier: &Record) -> bool {
    let keeps_vote = later.term > earlier.term || (later.term, later.vote) == (earlier.term, earlier.vote);
    keeps_vote && (later.cover.term, later.cover.commit) >= (earlier.cover.term, earlier.cover.commit)
}

/// If the record refuses this candidate: the members that have the entries which it lacks. They include the candidate
/// itself if it has lost them.
pub(super) fn outdated_by(raft: &Raft, stored: &Stored) -> Option<BTreeSet<NodeId>> {
    let cover = &stored.record.cover.members;
    if !raft.is_outdated_by(&stored.record) {
        // Without a cover, every half has a member with each committed entry, unless it was restored from a copy.
        return (Some(raft.last()) < stored.committed).then(|| [raft.id()].into());
    }
    let is_open = cover.is_superset(&raft.config().voters);
    let missing = raft.needs_witness_instead_of().filter(|_| is_open);
    Some(missing.map_or_else(|| cover.clone(), BTreeSet::from_iter))
}
