//! The node's current Raft state, in the form of the admin API.

use quorate::{Progress, RaftState};
use quorate_admin::Id;
use quorate_admin::cluster::{Follower, Raft, Replication, Role, TermRun};
use quorate_base::{LogId, NodeId};

use crate::diagnostics::Diagnostics;
use crate::{Error, Root};

impl Diagnostics {
    /// This member's Raft state. It needs no leader and does not wait for the store.
    ///
    /// # Errors
    /// If the node has stopped, or too many requests wait for it.
    pub async fn raft_state(&self, _root: &Root) -> Result<Raft, Error> {
        let RaftState {
            status,
            voted_for,
            first_index,
            terms,
            config_index,
            followers,
            ..
        } = self.unchecked.node().raft_state().await?;
        let run = |first: LogId| TermRun {
            first_index: first.index.0,
            term: first.term.0,
        };
        let connected = status.peers.iter().filter(|(_, peer)| peer.connected);
        Ok(Raft {
            role: role(status.role),
            term: status.term.0,
            voted_for: voted_for.map(id),
            leader: status.leader.map(id),
            first_index: first_index.0,
            last_index: status.last_log.index.0,
            commit: status.commit.0,
            applied: status.applied.0,
            terms: terms.into_iter().map(run).collect(),
            config_index: config_index.0,
            voters: ids(&status.membership.voters),
            outgoing_voters: ids(&status.membership.outgoing),
            learners: ids(status.membership.learners.keys()),
            connected: ids(connected.map(|(id, _)| id)),
            restoring: status.restoring,
            followers: followers.into_iter().map(follower).collect(),
        })
    }
}

fn id(id: NodeId) -> Id {
    Id(id.0)
}

fn ids<'a>(ids: impl IntoIterator<Item = &'a NodeId>) -> Vec<Id> {
    ids.into_iter().copied().map(id).collect()
}

fn role(role: quorate::Role) -> Role {
    match role {
        quorate::Role::Follower => Role::Follower,
        quorate::Role::PreCandidate => Role::PreCandidate,
        quorate::Role::Candidate => Role::Candidate,
        quorate::Role::Leader => Role::Leader,
    }
}

fn follower((member, progress): (NodeId, Progress)) -> Follower {
    let (state, snapshot_bytes) = match progress.replication {
        quorate::Replication::Replicate => (Replication::Replicate, None),
        quorate::Replication::Snapshot { bytes, .. } => (Replication::Snapshot, Some(bytes)),
        _ => (Replication::Probe, None),
    };
    Follower {
        id: id(member),
        match_index: progress.matched.0,
        next_index: progress.next.0,
        state,
        snapshot_bytes,
    }
}
