//! Why a member has stopped or waits, and what helps.

use std::collections::BTreeSet;

use quorate_base::NodeId;

use super::{Outage, Remedy};
use crate::history::Relation;
use crate::rejoin::Denial;

/// Why a member does not serve.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// Its log, its identity or its record of its peers is corrupt or missing.
    Damaged,
    /// Its state does not belong to its log.
    Mismatched,
    /// Its state is damaged, and it cannot repair that.
    DamagedState,
    /// Its state differs from the majority's, and it cannot repair that.
    Diverged,
    /// A peer has seen newer data or another directory under its ID, or the directory records an earlier rejection.
    Rejected,
    /// Its files were deleted, moved or replaced while it ran.
    FilesLost,
    /// Its committed entries contradict the cluster's.
    Contradicted,
    /// It was removed from the cluster.
    Removed,
    /// Another cluster was recovered from its cluster, and runs at a member's address.
    Superseded,
    /// It has bootstrapped alone, but another cluster with the same ID lists its address.
    Suspended,
    /// Its directory belongs to another member or cluster than its settings name.
    WrongDirectory,
    /// A restore, recovery or salvage of its directory was interrupted.
    Unfinished,
    /// Its release is too old for the cluster.
    Outdated,
    /// A disk operation has failed.
    Storage,
    /// Any other error, whose message says what is wrong.
    Failed,
    /// These initial members have not confirmed that they are empty.
    Unconfirmed(BTreeSet<NodeId>),
    /// The initial members disagree on the cluster to bootstrap.
    SettingsDiffer,
    /// No member of the cluster that it joins has replied.
    Unreachable,
    /// A quorum runs, but this member reaches no leader.
    NoLeader,
    /// The running members are no quorum.
    NoQuorum(Outage),
    /// It needs a new ID, and neither its settings nor the leader's release provide one.
    NotReplaced,
    /// The leader gives it no ID.
    Denied(Denial),
    /// The processes at its peers' addresses have another history.
    OtherHistory(Relation),
    /// The leader does not list its ID.
    NotListed,
    /// It waits for the member from which an operator recovers the cluster.
    AwaitsSource,
    /// It is the source of a recovery, which has failed.
    Unrecoverable,
    /// It is the source of a recovery, but the other members may still be a quorum.
    AwaitsOthers,
    /// It is the source of a recovery, but another member has a newer log.
    NewerLog {
        /// That member.
        name: String,
        /// The cluster to recover.
        cluster: u64,
    },
    /// There is no leader, and each of these two members may have acknowledged writes that the other lacks.
    Forked([String; 2]),
    /// It was bootstrapped with features that the others, who run an earlier release, have started without.
    OutdatedPeers,
}

impl Cause {
    /// What an operator should try, in this order. `is_automatic` says that the member replaces its ID by itself.
    pub fn remedies(&self, is_automatic: bool) -> Vec<Remedy> {
        use Remedy::*;
        let recover_from = |name: &String, &cluster: &u64| RecoverFrom {
            name: name.clone(),
            cluster,
        };
        let mut remedies = match self {
            Cause::Damaged | Cause::Mismatched => vec![Rejoin, AddAgain, RestoreBackup],
            Cause::DamagedState => vec![MoveAway, RestoreBackup],
            Cause::Rejected => vec![Rejoin, AddAgain, StopClone, RecoverOffline],
            Cause::FilesLost => vec![CheckVolumes, Rejoin, AddAgain, RestoreBackup],
            Cause::Contradicted => vec![MoveAway, RecoverOffline],
            Cause::Diverged => vec![Rejoin, AddAgain],
            Cause::NotReplaced => vec![CheckSettings, Rejoin, AddAgain],
            Cause::Superseded => vec![Rejoin, AddAgain, RecoverOffline],
            Cause::Removed | Cause::Denied(Denial::Limit) => vec![AddAgain],
            Cause::Suspended => vec![CheckVolumes, MoveAway],
            Cause::WrongDirectory => vec![CheckVolumes, CheckSettings, MoveAway, RestoreBackup],
            Cause::Outdated | Cause::OutdatedPeers | Cause::Denied(Denial::Features) => vec![Upgrade],
            Cause::Unfinished => vec![MoveAway],
            Cause::Storage => vec![FreeSpace],
            Cause::Failed | Cause::Denied(Denial::Busy) => vec![],
            Cause::Unconfirmed(_) => vec![Start, CheckAddresses, CheckSettings],
            Cause::Denied(Denial::WouldLoseQuorum) => vec![Start, CheckAddresses],
            Cause::SettingsDiffer => vec![CheckAddresses, CheckSettings],
            Cause::Unreachable => vec![Start, Rejoin],
            Cause::NoLeader => vec![CheckAddresses, StopClone],
            Cause::NoQuorum(Outage { survivor: None, .. }) => {
                vec![Start, CheckAddresses, CheckVolumes, CheckSettings, RestoreBackup]
            }
            Cause::NoQuorum(Outage {
                survivor: Some((name, cluster)),
                is_permanent,
            }) => {
                let temporary: &[Remedy] = if *is_permanent {
                    &[]
                } else {
                    &[Start, CheckAddresses]
                };
                [
                    temporary,
                    &[CheckVolumes, recover_from(name, cluster), RecoverOffline],
                ]
                .concat()
            }
            Cause::Denied(Denial::NotMember) => vec![CheckAddresses, CheckSettings, AddAgain],
            Cause::Denied(Denial::Ambiguous | Denial::Certificate) => vec![CheckSettings],
            Cause::Denied(Denial::Unconfirmed) => vec![CheckAddresses],
            Cause::Denied(Denial::Connected) => vec![StopClone],
            Cause::OtherHistory(_) => vec![
                CheckAddresses,
                CheckVolumes,
                CheckSettings,
                MoveAway,
                RecoverOffline,
            ],
            Cause::NotListed => vec![CheckAddresses, MoveAway],
            Cause::AwaitsSource => vec![Start, CheckAddresses, RecoverOffline, RestoreBackup],
            Cause::Unrecoverable => vec![RecoverOffline, RestoreBackup],
            Cause::AwaitsOthers => vec![Start, CheckAddresses, CheckVolumes, RecoverOffline],
            Cause::Forked(_) => vec![Start, RecoverOffline],
            Cause::NewerLog { name, cluster } => vec![recover_from(name, cluster), RecoverOffline],
        };
        remedies.retain(|remedy| !is_automatic || *remedy != Rejoin);
        assert!(remedies.is_sorted(), "the harmless remedies come first");
        remedies
    }

    /// Whether the member's data must never run under its ID again, although a start might not notice that.
    #[doc(hidden)]
    pub fn forbids_restart(&self, voters: usize) -> bool {
        match self {
            // A sole voter gets no new ID, and may still have its files put back.
            Cause::Rejected | Cause::FilesLost | Cause::Contradicted | Cause::Diverged => voters > 1,
            Cause::Superseded => true,
            _ => false,
        }
    }

    /// Whether a member whose running node has ended for this cause looks for a new place. `had_leader` says that it
    /// was a member with a leader since it started.
    #[doc(hidden)]
    pub fn is_retried(&self, is_automatic: bool, had_leader: bool) -> bool {
        match self {
            Cause::Rejected | Cause::FilesLost | Cause::Contradicted | Cause::Diverged => is_automatic,
            // An operator who removes a running member expects it to stop.
            Cause::Removed => !had_leader,
            _ => false,
        }
    }
}
