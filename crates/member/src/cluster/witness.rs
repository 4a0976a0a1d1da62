//! Requests that show, add and remove the cluster's witness.

use std::sync::Arc;
use std::time::Duration;

use quorate::{ChangeError, ChangeRefusal, WitnessError, WitnessProblem, WitnessStatus};
use tokio::time::sleep;

use super::changes;
use crate::{Caller, Cluster, Code, Error, Root};

/// How many election timeouts the leader of a new cluster has to add the initial witness.
const INITIAL_WAIT: u32 = 3;

impl Cluster {
    /// What this member knows about the witness. `None` if the cluster has none.
    pub fn witness(&self, _root: &Root) -> Option<WitnessStatus> {
        self.node().witness()
    }

    /// The same after reading and writing the record, for at most this long.
    pub async fn check_witness(&self, _root: &Root, timeout: Duration) -> Option<WitnessStatus> {
        self.node().check_witness(timeout).await
    }

    /// Whether this member has found that a recovery has retired the record at this location.
    pub fn is_witness_retired(&self, _root: &Root, location: &str) -> bool {
        self.node().is_witness_retired(location)
    }

    /// Adds a witness at this location of the members' [store](crate::Options::witness_store).
    ///
    /// # Errors
    /// If the caller is not `root`, there is a witness, the upgrade is not finalized, or the store is unfit.
    pub async fn add_witness(&self, caller: &Caller, location: &str) -> Result<(), Error> {
        self.gate.admit_local(caller).await?.confirm_root().await?;
        let added = self.node().add_witness(location).await;
        added.map_err(|error| of_witness(error, self.node().is_witness_retired(location)))
    }

    /// Removes the witness.
    ///
    /// # Errors
    /// If the caller is not `root`, there is no witness, or the cluster depends on it.
    pub async fn remove_witness(&self, caller: &Caller) -> Result<(), Error> {
        self.gate.admit_local(caller).await?.confirm_root().await?;
        let removed = self.node().remove_witness().await;
        removed.map_err(|error| of_witness(error, false))
    }
}

/// Only a leader adds the initial witness. If a new cluster's leader was started without it, a member that has the
/// setting takes over once, so that the result does not depend on who wins the first election.
pub(crate) async fn lead_if_left_out(cluster: Arc<Cluster>) {
    let (member, node) = (&cluster.member, cluster.node());
    let is_founder = !member.store_status.had_data() && member.membership().voters.contains(&cluster.id());
    if cluster.options.initial_witness.is_none() || !is_founder {
        return;
    }
    cluster.serving().await;
    let added = async {
        while node.witness().is_none() {
            sleep(member.config.heartbeat).await;
        }
    };
    quorate_env::select! {
        () = added => return,
        () = sleep(member.config.election * INITIAL_WAIT) => {}
    }
    if node.witness().is_none() && cluster.is_finalized() && !node.status().is_leader() {
        tracing::warn!("the leader has not added the witness: give every member the same --initial-witness");
        if let Err(error) = node.transfer(Some(cluster.id())).await {
            tracing::warn!(%error, "cannot take over to add the witness; run `quorate witness add`");
        }
    }
}

fn of_witness(error: WitnessError, is_retired: bool) -> Error {
    let message = match error {
        WitnessError::Change(ChangeError::NotDone(ChangeRefusal::WouldLoseQuorum)) => {
            "without the witness, the voters have no majority: start or remove the missing ones, and wait until it is ready".to_owned()
        }
        WitnessError::Change(ChangeError::NotDone(ChangeRefusal::AlreadyMember(_))) => {
            "another witness has been added meanwhile".to_owned()
        }
        WitnessError::Change(error) => return changes::of_change(error),
        WitnessError::NotFinalized => format!("{error}; see `quorate upgrade status`"),
        WitnessError::Store(WitnessProblem::Foreign) if is_retired => {
            format!("{error}: a recovery has retired it. Stop this cluster if the recovered one replaces it, or else choose another path")
        }
        WitnessError::Store(WitnessProblem::Foreign) => {
            format!("{error}: choose another path, or delete it if it is from before a recovery or a restore")
        }
        error => error.to_string(),
    };
    let code = Code::FailedPrecondition;
    Error::Refused { code, message }
}
