//! Requests that show, add and remove the cluster's witness.

use std::time::Duration;

use quorate::{ChangeError, ChangeRefusal, WitnessError, WitnessProblem, WitnessStatus};

use super::changes;
use crate::{Caller, Cluster, Code, Error, Root};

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
    #[doc(hidden)]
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
