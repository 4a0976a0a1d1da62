//! A detailed view of a node's Raft state, for diagnostics. Unlike the status, it is computed only on request.

use std::collections::BTreeMap;

use quorate_base::{Index, LogId, NodeId, Term};
use quorate_node::Upgrade;
use quorate_raft::Log;

use crate::status::Status;

/// The most terms in [`RaftState::terms`].
const MAX_TERMS: usize = 32;

/// A node's Raft state at one moment. See [`Handle::raft_state`](crate::Handle::raft_state).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RaftState {
    /// The node's status at the same moment.
    pub status: Status,
    /// Whom it voted for in the current term.
    pub voted_for: Option<NodeId>,
    /// The first entry in the log. Earlier ones were compacted or arrived as a snapshot.
    pub first_index: Index,
    /// For each of the log's last 32 terms, the first entry that the log has of it. Oldest first.
    pub terms: Vec<LogId>,
    /// The entry of the configuration in force. If that was compacted, the last compacted entry.
    pub config_index: Index,
    /// On a leader, the progress of every other member. Otherwise empty.
    pub followers: BTreeMap<NodeId, Progress>,
    /// The state of a rolling upgrade.
    pub upgrade: Upgrade,
}

/// The leader's view of another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Progress {
    /// The last entry known to be replicated there.
    pub matched: Index,
    /// The next entry to send.
    pub next: Index,
    /// How the leader replicates to it.
    pub replication: Replication,
}

/// How a leader replicates to a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Replication {
    /// It looks for the last entry that the two logs share.
    Probe,
    /// It streams entries.
    Replicate,
    /// It sends a snapshot.
    #[non_exhaustive]
    Snapshot {
        /// The bytes that the follower has acknowledged.
        bytes: u64,
    },
}

/// Computes [`RaftState::terms`].
pub(crate) fn term_starts(log: &Log) -> Vec<LogId> {
    let mut starts = Vec::new();
    let mut end = Some(log.last());
    while let Some(LogId { term, index }) = end
        && index >= log.first()
        && starts.len() < MAX_TERMS
    {
        let earlier = term.0.checked_sub(1).map(Term);
        end = earlier.and_then(|earlier| log.last_at_or_below(index, earlier));
        let index = end.map_or(log.first(), |end| end.index.next());
        starts.push(LogId { term, index });
    }
    starts.reverse();
    starts
}

#[cfg(test)]
mod tests {
    use quorate_raft::{Membership, SnapMeta};

    use super::*;

    fn starts(log: &Log) -> Vec<(u64, u64)> {
        let starts = term_starts(log).into_iter();
        starts.map(|start| (start.index.0, start.term.0)).collect()
    }

    #[test]
    fn the_terms_cover_the_end_of_the_log() {
        let base = SnapMeta {
            last: LogId::default(),
            config: Membership::of([NodeId(1)]),
        };
        let mut log = Log::new(base, &[]);
        assert_eq!(starts(&log), []);
        for term in [1, 1, 2, 5, 5, 5] {
            log.append(Term(term), 1, None);
        }
        assert_eq!(starts(&log), [(1, 1), (3, 2), (4, 5)]);
        log.compact(Index(1));
        assert_eq!(starts(&log), [(2, 1), (3, 2), (4, 5)]);
        log.compact(Index(3));
        assert_eq!(starts(&log), [(4, 5)]);
        for term in 7..=100 {
            log.append(Term(term), 1, None);
        }
        assert_eq!(starts(&log), (69..=100).map(|n| (n, n)).collect::<Vec<_>>());
    }
}
