//! The error of the operations on groups.

use std::sync::Arc;

use quorate_base::{GroupId, NodeId};
pub use quorate_node::groups::CatalogError;
use thiserror::Error;

use crate::error::{Fatal, ProposeError, Reason};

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
    /// Another request has moved the group's new replica to a different host.
    #[error("the move of group {0} was redirected to another host")]
    Redirected(GroupId),
    /// Every other host that is up and not drained has a replica of this group already.
    #[error("no other host can take a replica of group {0}; the host stays drained until `undrain`")]
    NoDestination(GroupId),
    /// The drained host still leads this many groups, since none of their other replicas can take over.
    #[error("the host is drained, but no other replica has taken over {0} of its groups")]
    StillLeading(u64),
    /// This host has stopped. The operation may have taken effect.
    #[error("this host has stopped")]
    Stopped,
}

impl From<ProposeError> for GroupError {
    fn from(error: ProposeError) -> GroupError {
        match error.reason() {
            Reason::Stopped => GroupError::Stopped,
            _ => GroupError::Unavailable(error),
        }
    }
}
