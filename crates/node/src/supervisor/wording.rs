//! Puts causes and remedies into words. Each remedy is one sentence.

use std::fmt;
use std::ops::Deref;

use quorate_base::NodeId;

use super::{Cause, Outage, Remedy};
use crate::history::Relation;
use crate::rejoin::Denial;

/// The subdirectory of the data directory that has the data of the member's former ID.
pub const REPLACED: &str = "quorate-replaced";

/// Why a member does not serve, and what helps.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Advice {
    /// The cause.
    pub cause: Cause,
    /// What to try, in this order.
    pub remedies: Vec<Remedy>,
    /// Both in words, with the evidence and the condition for each remedy.
    pub message: String,
}

/// A cause, and what has shown it. As text, it is the evidence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The cause.
    pub cause: Cause,
    /// What has shown it, in words for an operator.
    pub evidence: String,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.evidence)
    }
}

impl Deref for Fault {
    type Target = str;

    fn deref(&self) -> &str {
        &self.evidence
    }
}

impl Fault {
    /// `evidence` is usually an error.
    pub fn new(cause: Cause, evidence: impl ToString) -> Fault {
        Fault {
            cause,
            evidence: evidence.to_string(),
        }
    }

    /// Whether a start has failed because the data is corrupt, incomplete or rejected.
    pub fn is_loss(&self) -> bool {
        matches!(self.cause, Cause::Damaged | Cause::Mismatched | Cause::Rejected)
    }

    /// The evidence and the remedies, for a node that has no supervisor.
    pub fn explain(&self) -> String {
        // The program that has compared the states names the remedy itself.
        if self.cause == Cause::Diverged {
            return self.evidence.clone();
        }
        Wording::default().advise(self, self.cause.remedies(true)).message
    }
}

/// The parts of the advice that depend on the program.
#[derive(Clone, Copy, Debug)]
pub struct Wording {
    /// The name of the setting for automatic rejoining.
    pub rejoin: &'static str,
    /// The name of the setting that requests a recovery.
    pub request: &'static str,
    /// How to request a recovery from this member of this cluster.
    pub recover_from: fn(&str, u64) -> String,
    /// The command that adds a member with this name and these addresses. This and the others follow their verb.
    pub add: fn(&str, &[String]) -> String,
    /// The command that replaces a member.
    pub replace: &'static str,
    /// The command that compares a directory with the cluster.
    pub compare: &'static str,
    /// The command that recovers a cluster offline.
    pub recover: &'static str,
    /// The command that salvages a directory.
    pub salvage: &'static str,
}

impl Default for Wording {
    fn default() -> Wording {
        Wording {
            rejoin: "automatic rejoining",
            request: "the request for a recovery",
            recover_from: |name, cluster| {
                format!("recover cluster {cluster:x} from the data of member {name:?}")
            },
            add: |_, _| String::new(),
            replace: "",
            compare: "",
            recover: "",
            salvage: "",
        }
    }
}

/// Describes a cause that a survey has shown.
pub fn describe(cause: Cause, name_of: impl Fn(&NodeId) -> Option<String>) -> Fault {
    let name = |id: &NodeId| name_of(id).unwrap_or_else(|| format!("{:x}", id.0));
    let evidence = match &cause {
        Cause::Unconfirmed(missing) => &format!(
            "this member has no data, and a new cluster is bootstrapped only when every initial member has confirmed \
             that it has none: waiting for {}",
            Vec::from_iter(missing.iter().map(name)).join(", ")
        ),
        Cause::SettingsDiffer => {
            "cannot bootstrap the cluster: a process at an initial member's address has other settings"
        }
        Cause::NoLeader => "a quorum of the members is running, but no leader is reachable",
        Cause::NoQuorum(Outage { survivor: None, .. }) => "no member with usable data is reachable",
        Cause::NoQuorum(Outage {
            is_permanent: true, ..
        }) => "a majority of the members has lost its data, which is never repaired automatically",
        Cause::NoQuorum(_) => "the cluster has no quorum",
        Cause::Forked([older, newer]) => &format!(
            "the cluster has no quorum, and the logs of {older} and {newer} have forked. Although that of {newer} is \
             newer, {older} may have the only copy of acknowledged writes"
        ),
        Cause::Denied(denial) => &format!("cannot join the cluster: {denial}"),
        Cause::Removed => "cannot join the cluster: this member was removed from the cluster",
        Cause::NotReplaced => {
            "cannot join the cluster: this member is listed as one that may have run before"
        }
        Cause::Suspended => "this member serves nothing while another cluster with its cluster ID lists it",
        Cause::NotListed => "the cluster's leader does not list this member's ID",
        Cause::Outdated => "the cluster uses features that this release does not support",
        Cause::OutdatedPeers => "the other members have bootstrapped the cluster with an earlier release",
        Cause::Contradicted | Cause::OtherHistory(Relation::Forked) => {
            "this member's data has committed entries that contradict the cluster's, so it may be the only copy of \
             acknowledged writes and is not replaced"
        }
        Cause::OtherHistory(_) => {
            "this member's data belongs to another cluster than that of a peer, so it may be the only copy of \
             acknowledged writes and is not replaced"
        }
        Cause::Superseded => {
            "this member's cluster was replaced by a recovered one, which runs at a peer's address. Its data is kept, \
             and may have writes that the new cluster lacks"
        }
        Cause::AwaitsSource => {
            "waiting for the member from which the cluster is recovered. While a recovery is requested, this member \
             neither starts on that cluster's data nor bootstraps a new one"
        }
        Cause::AwaitsOthers => "not recovering yet, since the other members may still be a working cluster",
        Cause::NewerLog { name, .. } => &format!(
            "not recovering, since {name} has a newer log. If the request is left over from an earlier outage, remove \
             it and restart the members"
        ),
        other => unreachable!("an error describes {other:?}"),
    };
    Fault::new(cause.clone(), evidence)
}

impl Wording {
    /// The advice for a member that does not replace its ID by itself.
    pub fn advise_on(&self, fault: &Fault) -> Advice {
        self.advise(fault, fault.cause.remedies(false))
    }

    /// The evidence, followed by one sentence for each of these remedies.
    pub fn advise(&self, fault: &Fault, remedies: Vec<Remedy>) -> Advice {
        let mut message = fault.evidence.clone();
        // These errors name the remedy themselves.
        let is_named = |remedy: &Remedy| {
            matches!(
                (&fault.cause, remedy),
                (Cause::DamagedState, _) | (Cause::WrongDirectory, Remedy::CheckSettings)
            )
        };
        for remedy in remedies.iter().filter(|remedy| !is_named(remedy)) {
            message = format!(
                "{}. {}",
                message.trim_end_matches('.'),
                self.sentence(remedy, &fault.cause)
            );
        }
        Advice {
            cause: fault.cause.clone(),
            remedies,
            message,
        }
    }

    fn sentence(&self, remedy: &Remedy, cause: &Cause) -> String {
        use Remedy::*;
        let Wording {
            rejoin,
            replace,
            compare,
            recover,
            salvage,
            ..
        } = self;
        match (remedy, cause) {
            (Start, Cause::AwaitsOthers) => "Restart them with the same request, even if their data is lost".into(),
            (Start, Cause::Unreachable) => "Start the other members, and then this one again".into(),
            (Start, Cause::Forked(_)) => "Start the other members, and the witness if there is one".into(),
            (Start, _) => "Start the other members".into(),
            (FreeSpace, _) => "If the disk has run out of space, free some".into(),
            (CheckAddresses, _) => "Check that each peer address leads to its member".into(),
            (CheckVolumes, Cause::FilesLost) => "Put it back if you can".into(),
            (CheckVolumes, _) => "Check that each member has its own data directory mounted".into(),
            (CheckSettings, Cause::SettingsDiffer) => {
                "Give all initial members the same member list and cluster token, and set none to join an existing cluster".into()
            }
            (CheckSettings, Cause::Denied(Denial::Ambiguous | Denial::Certificate)) => {
                "Give each member its own peer address, and a certificate for it if TLS is on".into()
            }
            (CheckSettings, Cause::Unconfirmed(_)) => "Check that no two members have the same name".into(),
            (CheckSettings, _) => "If the cluster is new, check that all initial members have the same member list and \
                                   cluster token, and that none is set to join an existing cluster".into(),
            (Upgrade, Cause::OutdatedPeers) => "Upgrade them to this member's release".into(),
            (Upgrade, _) => "Upgrade this member to the release that the others run".into(),
            (Rejoin, Cause::Unreachable) => format!("With {rejoin}, it waits for them"),
            (Rejoin, _) => format!(
                "If it is still a member and the others have a quorum, start it with {rejoin}: it then gets a new ID \
                 and fetches the data from them"
            ),
            (MoveAway, _) => format!(
                "If the other members serve without this one, stop it, compare its data directory with the \
                 cluster{compare}, move it away, and start it with {rejoin}"
            ),
            (AddAgain, Cause::Removed | Cause::Denied(Denial::NotMember)) => {
                "If it should be a member, add it to the cluster".into()
            }
            (AddAgain, Cause::Superseded) => format!(
                "If the recovered cluster does not list it, add it there. Keep its data, and compare it with the cluster{compare}"
            ),
            (AddAgain, Cause::Denied(Denial::Limit)) => "Repair it, then remove the member and add it again".into(),
            (AddAgain, _) => format!(
                "To replace it by hand{replace}, remove the member from the cluster, and add it as a new member with a \
                 new ID and an empty data directory"
            ),
            (StopClone, _) => "If two processes run as this member, stop the copy permanently".into(),
            (RecoverFrom { name, cluster }, _) => {
                let how = (self.recover_from)(name, *cluster);
                match cause {
                    Cause::NoQuorum(Outage { is_permanent: false, .. }) => format!(
                        "Only if a majority has lost its data permanently, {how}. That loses any writes after the newest log in reach"
                    ),
                    _ => format!("To continue from the newest log in reach, and lose any later writes, {how}"),
                }
            }
            (RecoverOffline, Cause::Contradicted | Cause::OtherHistory(_) | Cause::Superseded) => {
                format!("To continue from this member's data instead, stop all members and recover the cluster from it{recover}. That loses the writes which only the others have")
            }
            (RecoverOffline, Cause::Forked(_)) => format!(
                "If that fails, stop all members and recover the cluster from the one whose writes you need{recover}. \
                 The other keeps its data: compare that with the new cluster{compare}"
            ),
            (RecoverOffline, _) => {
                let condition = match cause {
                    Cause::Rejected => "If most members are rejected, as after restoring volume snapshots",
                    Cause::AwaitsOthers => "If their machines are gone",
                    Cause::AwaitsSource => "If that member has lost its data",
                    Cause::Unrecoverable => "If another member has data",
                    _ => "If that fails",
                };
                format!("{condition}, stop all members and recover the cluster from the intact one with the newest log{recover}")
            }
            (RestoreBackup, Cause::NoQuorum(_)) => format!(
                "If no member has usable data, not even in its subdirectory `{}`, restore a backup or salvage what is intact{salvage}",
                REPLACED
            ),
            (RestoreBackup, Cause::WrongDirectory) => "If all members have lost their own directories, restore a backup".into(),
            (RestoreBackup, _) => format!("If no member has usable data, restore a backup or salvage what is intact{salvage}"),
            (other, _) => unreachable!("no cause has the remedy {other:?}"),
        }
    }
}
