//! [`MemberState`]: what a member knows about itself and its leader. None of it is clients' data, so it needs no permit.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate::{Membership, Promote, Status as NodeStatus};
use quorate_base::{NodeId, Term};
use tokio::sync::watch;

use super::status::StoreStatus;
use crate::Error;

/// Without a leader for this many election timeouts, a member counts as cut off: etcd's number.
const LEADERLESS: u32 = 3;

/// The part of the node's configuration that requests need.
#[derive(Debug)]
pub struct NodeConfig {
    pub id: NodeId,
    pub cluster: u64,
    pub name: String,
    pub data_dir: PathBuf,
    pub heartbeat: Duration,
    pub election: Duration,
    /// How long a request may take.
    pub timeout: Duration,
    pub max_request_bytes: usize,
}

impl NodeConfig {
    pub fn of(node: &quorate::Config) -> NodeConfig {
        NodeConfig {
            id: node.id,
            cluster: node.cluster,
            name: node.name.clone(),
            data_dir: node.data_dir.clone(),
            heartbeat: node.heartbeat,
            election: node.election,
            timeout: node.timeout,
            max_request_bytes: node.max_proposal,
        }
    }
}

#[derive(Debug)]
pub struct MemberState {
    pub config: NodeConfig,
    /// The node's status, which can be read without a copy.
    pub status: watch::Receiver<NodeStatus>,
    pub store_status: Arc<StoreStatus>,
}

impl MemberState {
    /// This member's ID, as recorded in its data directory.
    pub fn id(&self) -> NodeId {
        self.config.id
    }

    /// The store's revision on this member.
    pub fn revision(&self) -> i64 {
        self.store_status.revision()
    }

    /// The current Raft term.
    pub fn term(&self) -> Term {
        self.status.borrow().term
    }

    /// The leader, if this member knows one.
    pub fn leader(&self) -> Option<NodeId> {
        self.status.borrow().leader
    }

    /// Whether clients see this member as a learner.
    pub fn is_learner(&self) -> bool {
        is_learner(&self.status.borrow().membership, self.config.id)
    }

    /// Whether this member is shutting down.
    pub fn is_stopping(&self) -> bool {
        self.status.borrow().stopping
    }

    /// Completes when this member begins to shut down.
    pub async fn stopping(&self) {
        // An error means that the node is gone already.
        let _ = self.status.clone().wait_for(|now| now.stopping).await;
    }

    /// Who belongs to the cluster, as known here.
    pub fn membership(&self) -> Arc<Membership> {
        self.status.borrow().membership.clone()
    }

    /// Whether this member's own disk is full.
    pub fn disk_full(&self) -> bool {
        self.store_status.disk_full() || self.status.borrow().space != quorate::Space::Ok
    }

    /// After this time without a leader, a member counts as cut off.
    pub fn cut_off_after(&self) -> Duration {
        self.config.election * LEADERLESS
    }

    /// Completes when there has been no leader for [`cut_off_after`](Self::cut_off_after).
    pub async fn leaderless(&self) {
        let mut status = self.status.clone();
        loop {
            if status.wait_for(|now| now.leader.is_none()).await.is_err() {
                return;
            }
            let back = status.wait_for(|now| now.leader.is_some());
            if tokio::time::timeout(self.cut_off_after(), back).await.is_err() {
                return;
            }
        }
    }

    /// Waits until the leader or the term changes, but no longer than `at_most`.
    pub async fn leadership_changed(&self, at_most: Duration) {
        let mut status = self.status.clone();
        let leadership = |now: &NodeStatus| (now.leader, now.term);
        let before = leadership(&status.borrow_and_update());
        let changed = status.wait_for(|now| leadership(now) != before || now.stopping);
        // Whether it changed or time is up, the caller looks again.
        let _ = tokio::time::timeout(at_most, changed).await;
    }

    /// Completes when another member is known to lead.
    pub async fn replaced(&self, leader: NodeId) {
        let is_replaced = |now: &quorate::Status| now.leader.is_some_and(|now| now != leader);
        let has_ended = self.status.clone().wait_for(is_replaced).await.is_err();
        if has_ended {
            // The request fails by itself.
            std::future::pending::<()>().await;
        }
    }

    /// Fails until every member supports this feature level.
    pub fn check_level(&self, level: u32) -> Result<(), Error> {
        if self.status.borrow().membership.level >= level {
            Ok(())
        } else {
            Err(Error::UpgradeRequired)
        }
    }

    pub async fn unless_stopping<T>(&self, wait: impl Future<Output = T>) -> Result<T, Error> {
        tokio::select! {
            biased;
            done = wait => Ok(done),
            () = self.stopping() => Err(Error::Stopped),
        }
    }
}

/// Whether clients see this member as a learner. A member that was added as a voter is a learner until it has
/// caught up, but is listed as a voter.
pub(crate) fn is_learner(membership: &Membership, id: NodeId) -> bool {
    membership.learners.get(&id) == Some(&Promote::Never)
}
