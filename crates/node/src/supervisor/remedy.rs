//! What an operator can do about a member that does not serve.

use crate::repair::RepairObstacle;

/// An operator's action. Unless it says otherwise, it applies to one member. The harmless ones compare as less.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Remedy {
    /// Start the members that are down.
    Start,
    /// Free space on the member's disk.
    FreeSpace,
    /// Make each peer address lead to its member, and repair the network between them.
    CheckAddresses,
    /// Mount each member's own data directory.
    CheckVolumes,
    /// Correct the members' settings: the initial members and their token, or their addresses and certificates.
    CheckSettings,
    /// Restart the members that run an earlier release with the one that the others run.
    Upgrade,
    /// Delete the witness's record, which belongs to another cluster.
    DeleteWitnessRecord,
    /// Remove the witness, and add one at another location.
    MoveWitness,
    /// Let the member replace its ID and fetch the data from the others.
    Rejoin,
    /// Move the member's data directory away, keep it, and let the member rejoin.
    MoveAway,
    /// Remove the member from the cluster if it is still listed, and add it again.
    AddAgain,
    /// Stop the other process that runs as this member.
    StopClone,
    /// Restart all members with a request to recover the cluster.
    RecoverFrom {
        /// The member with the newest usable data.
        name: String,
        /// The cluster that its data belongs to.
        cluster: u64,
    },
    /// Stop all members, and recover the cluster from the newest intact data directory.
    RecoverOffline,
    /// The members' states differ. Choose one, recover the cluster from it, and move the others away.
    ChooseStore,
    /// If no member has usable data, restore a backup or salvage what is intact.
    RestoreBackup,
}

impl Remedy {
    /// What helps a member whose repair is held up.
    pub fn for_repair(obstacle: RepairObstacle) -> &'static [Remedy] {
        match obstacle {
            RepairObstacle::NoSpace => &[Remedy::FreeSpace],
            // The members that disagree raise an alarm.
            RepairObstacle::Disagreement => &[],
            RepairObstacle::NoIntactMajority => &[Remedy::ChooseStore, Remedy::RestoreBackup],
            _ => &[Remedy::Start, Remedy::RecoverOffline, Remedy::RestoreBackup],
        }
    }
}
