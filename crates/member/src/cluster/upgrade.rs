//! Reports on a rolling upgrade and finalizes it. Until then, members write only what the previous version reads.

use std::sync::Arc;

use quorate::{ChangeError, ChangeRefusal, FinalizeError, Upgrade};
use quorate_admin::cluster::EventKind;
use quorate_base::NodeId;

use super::changes;
use crate::{Caller, Cluster, Code, Error, Root};

/// The feature level of this version's formats and commands.
const FINALIZED_LEVEL: u32 = 8;

impl Cluster {
    /// Whether this member knows that the upgrade to this version is finalized. That is false again after the next
    /// upgrade, so a feature must wait for its own level instead.
    pub fn is_finalized(&self) -> bool {
        self.has_level(FINALIZED_LEVEL)
    }

    /// Whether this member knows that all members support a feature level.
    pub(crate) fn has_level(&self, level: u32) -> bool {
        self.node().feature_level() >= level
    }

    /// The upgrade as this member sees it.
    ///
    /// # Errors
    /// If the member has stopped or is overloaded.
    pub async fn upgrade(&self, _root: &Root) -> Result<Upgrade, Error> {
        let state = self.node().raft_state().await;
        Ok(state.map_err(|error| Error::NotExecuted(error.0))?.upgrade)
    }

    /// Finalizes the upgrade, after which no member can be rolled back.
    ///
    /// # Errors
    /// If the caller is not `root`, or a member runs an older version or is not reachable.
    pub async fn finalize_upgrade(&self, caller: &Caller) -> Result<(), Error> {
        let permit = self.gate.admit_local(caller).await?;
        permit.confirm_root().await?;
        match self.node().finalize_upgrade().await {
            Ok(()) => Ok(()),
            Err(FinalizeError::NotReady(members)) => {
                let names: Vec<String> = members.into_iter().map(|id| self.member_name(id)).collect();
                Err(refusal(format!(
                    "it must be running on all members, and is not on {}",
                    names.join(", ")
                )))
            }
            Err(FinalizeError::Change(ChangeError::NotDone(ChangeRefusal::Level))) => {
                Err(refusal("it must be running on all members".to_owned()))
            }
            Err(FinalizeError::Change(error)) => Err(changes::of_change(error)),
            Err(error) => Err(Error::Internal(error.to_string())),
        }
    }

    /// A member's name, or its ID if it has none yet.
    pub fn member_name(&self, id: NodeId) -> String {
        let membership = self.member.membership();
        let member = membership
            .members
            .get(&id)
            .filter(|member| !member.name.is_empty());
        member.map_or_else(|| format!("{:x}", id.0), |member| member.name.clone())
    }
}

fn refusal(why: String) -> Error {
    Error::Refused {
        code: Code::FailedPrecondition,
        message: format!("cannot finalize the upgrade to this version: {why}"),
    }
}

/// Records the finalization as an event.
pub(crate) async fn announce(cluster: Arc<Cluster>) {
    cluster.serving().await;
    if cluster.is_finalized() {
        return;
    }
    // Unlike the second wait, this one does not wake for every entry.
    let mut status = cluster.member.status.clone();
    let is_proposed = status.wait_for(|now| now.membership.level >= FINALIZED_LEVEL || now.stopping);
    drop(is_proposed.await);
    cluster.node().wait_for(|_| cluster.is_finalized()).await;
    if cluster.is_finalized() {
        let message = "the upgrade was finalized: members can no longer be rolled back";
        tracing::info!("{message}");
        let key = format!("finalized/{FINALIZED_LEVEL}");
        cluster
            .records
            .events
            .record(EventKind::Membership, Some(key), message.to_owned());
    }
}

#[cfg(test)]
mod tests {
    use quorate_kv::lease::CHECKPOINT_LEVEL;

    use super::*;
    use crate::cluster::tests::{Members, SECOND, simulate};

    #[test]
    fn lease_checkpoints_wait_for_their_feature_level() {
        for level in [CHECKPOINT_LEVEL - 1, CHECKPOINT_LEVEL] {
            simulate(async |machine| {
                let mut members = Members::new(machine, 1);
                members.options.lease_checkpoints = true;
                members.start_at_level(1, level).await;
                let members = members.ready().await;
                members.propose(quorate_kv::Command::grant(7, 60)).await;
                let last = || members[1].node().status().last_log;
                tokio::time::sleep(SECOND).await;
                let before = last();
                tokio::time::sleep(50 * SECOND).await;
                assert_eq!(last() != before, level == CHECKPOINT_LEVEL);
            });
        }
    }

    #[test]
    fn the_finalized_level_is_that_of_a_new_cluster() {
        let members = std::collections::BTreeMap::<NodeId, quorate::Member>::new();
        let config = quorate::Config::new(NodeId(1), 1, "n1", members, "n1");
        assert_eq!(config.features, FINALIZED_LEVEL);
    }
}
