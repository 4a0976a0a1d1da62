//! The error of the operations on groups.

use std::sync::Arc;

use quorate_base::{GroupId, NodeId};
pub use quorate_node::groups::CatalogError;
use quorate_node::groups::ReplicaState;
use thiserror::Error;

use super::recovery::RecoveredGroup;
use crate::error::{ChangeError, Fatal, ProposeError, Reason};

/// Why an operation of [`Groups`](super::Groups) failed. Every operation can be repeated.
#[derive(Clone, Debug, Error)]
#[non_exhaustive]
pub enum GroupError {
    /// The request contradicts the catalog of groups, which is unchanged.
    #[error(transparent)]
    Refused(#[from] CatalogError),
    /// The catalog could not be reached. It needs a majority of the voting hosts.
    #[error("cannot update the catalog of groups: {0}")]
    Unavailable(#[source] ProposeError),
    /// This is not a host of the cluster.
    #[error("{:#x} is not a host of this cluster", .0.0)]
    UnknownHost(NodeId),
    /// The group's replica on this host has stopped after an error.
    #[error("the replica of group {0} on this host has failed: {1}")]
    Failed(GroupId, #[source] Arc<Fatal>),
    /// Another request has redirected or canceled the change.
    #[error("the move of group {0} was redirected or canceled")]
    Redirected(GroupId),
    /// Every other host that is up and not drained has a replica of this group already.
    #[error("no other host can take a replica of group {0}: add a host, or lower its replica count")]
    NoDestination(GroupId),
    /// The drained host still leads this many groups, since none of their other replicas can take over.
    #[error("the host is drained, but no other replica has taken over {0} of its groups")]
    StillLeading(u64),
    /// This host has stopped. The operation may have taken effect.
    #[error("this host has stopped")]
    Stopped,
    /// A replica keeps a change of the group's replicas from completing. The change stays in progress.
    #[error("the change of group {group} cannot complete, because its replica on host {:#x} {state}; `diagnose` names the remedy", .host.0)]
    Stuck {
        /// The group.
        group: GroupId,
        /// The replica's host.
        host: NodeId,
        /// Its state.
        state: ReplicaState,
    },
    /// Too few of the group's voters are running.
    #[error("group {0} has lost its majority; `diagnose` names the remedy")]
    NoQuorum(GroupId),
    /// An evacuation has moved what it could. These groups remain, each for this reason.
    #[error("{}", describe_remaining(.0))]
    Incomplete(Vec<(GroupId, GroupError)>),
    /// The group is neither recovered nor restored, because that would lose commands needlessly.
    #[error(
        "group {0} has a running majority, perhaps after an earlier recovery: use `set_replicas` to change its hosts"
    )]
    HasQuorum(GroupId),
    /// The group was not recovered, because this survivor may have the newest log and cannot be used at the moment.
    #[error("group {group} was not recovered, because its replica on host {:#x} {state}: try again, or stop that host to do without it", .host.0)]
    Undecided {
        /// The group.
        group: GroupId,
        /// The survivor's host.
        host: NodeId,
        /// Its state.
        state: ReplicaState,
    },
    /// A recovery or restore was not begun, because this host, which should get a replica, is down.
    #[error("host {:#x} is down, and cannot take a replica", .0.0)]
    HostDown(NodeId),
    /// A recovery or restore has been decided, but the group does not have all its replicas yet.
    #[error("{0}. It does not have all its replicas yet, so continue with `set_replicas` ({1})")]
    Unfinished(Box<RecoveredGroup>, #[source] Box<GroupError>),
    /// No replica of the group is running with usable data.
    #[error("group {0} has no usable replica; `diagnose` names the remedy")]
    NoReplica(GroupId),
    /// The snapshot could not be restored. The group is unchanged.
    #[error("cannot restore group {0}: {1}")]
    Snapshot(GroupId, String),
    /// The operation needs a feature that an earlier release lacks.
    #[error("this needs a finalized upgrade: run this release on all hosts, then call `finalize_upgrade`")]
    NotFinalized,
    /// No host could take over this one's vote on the catalog.
    #[error("retiring host {:#x} would leave fewer than three voting hosts: add and start another host first", .0.0)]
    NoSuccessor(NodeId),
    /// The change of the hosts has failed.
    #[error("cannot change the hosts: {0}")]
    Hosts(#[source] ChangeError),
}

fn describe_remaining(groups: &[(GroupId, GroupError)]) -> String {
    const SHOWN: usize = 20;
    let mut ids: Vec<String> = groups
        .iter()
        .take(SHOWN)
        .map(|(group, _)| group.to_string())
        .collect();
    if groups.len() > SHOWN {
        ids.push(format!("and {} more", groups.len() - SHOWN));
    }
    let first = groups
        .first()
        .map_or_else(String::new, |(_, why)| format!(": {why}"));
    format!("some groups could not be moved ({}){first}", ids.join(", "))
}

impl From<ProposeError> for GroupError {
    fn from(error: ProposeError) -> GroupError {
        match error.reason() {
            Reason::Stopped => GroupError::Stopped,
            _ => GroupError::Unavailable(error),
        }
    }
}
