//! Finalizes a rolling upgrade. `quorate_node` has the rules.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use quorate_base::{NodeId, StateMachine};
use quorate_raft::Change;
use thiserror::Error;
use tokio::sync::oneshot;

use crate::error::{ChangeError, ChangeRefusal, Reason};
use crate::group::handle::Handle;
use crate::group::inbox::Request;

/// Why [`Handle::finalize_upgrade`] failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum FinalizeError {
    /// These members run an older release, or are not reachable. Nothing was changed.
    #[error("not all members are running this release")]
    NotReady(BTreeSet<NodeId>),
    /// Finalization is a membership change, and fails like one.
    #[error(transparent)]
    Change(#[from] ChangeError),
}

impl<S: StateMachine> Handle<S> {
    /// The cluster's committed feature level, as far as this node knows it. It never falls.
    pub fn feature_level(&self) -> u32 {
        self.shared().level.load(Ordering::Acquire)
    }

    /// Raises the cluster to this release's feature level now, instead of
    /// [after a while](crate::Builder::finalize_after). **No member can return to an earlier release then.** It
    /// succeeds if the upgrade is already finalized. [`RaftState::upgrade`](crate::RaftState::upgrade) has its state.
    ///
    /// # Errors
    /// Unless all members, including learners, run this release and are connected.
    pub async fn finalize_upgrade(&self) -> Result<(), FinalizeError> {
        let state = self.raft_state().await;
        let state = state.map_err(|error| ChangeError::NotDone(ChangeRefusal::Request(error.0)))?;
        let upgrade = state.upgrade;
        if upgrade.is_finalized() {
            return Ok(());
        }
        let obstacles = &upgrade.older | &upgrade.unreachable;
        if !obstacles.is_empty() {
            return Err(FinalizeError::NotReady(obstacles));
        }
        let (reply, answer) = oneshot::channel();
        self.shared().inbox.request(Request::Reconfigure {
            changes: vec![Change::RaiseLevel(upgrade.supported)],
            force: false,
            reply,
        });
        match answer.await.unwrap_or(Err(ChangeError::Unknown(Reason::Stopped))) {
            // The leader refuses any change while another is uncommitted, so that level is committed.
            Ok(_) | Err(ChangeError::NotDone(ChangeRefusal::Nothing)) => Ok(()),
            Err(ChangeError::NotDone(ChangeRefusal::NotCaughtUp(member))) => {
                Err(FinalizeError::NotReady(BTreeSet::from([member])))
            }
            Err(error) => Err(error.into()),
        }
    }
}
