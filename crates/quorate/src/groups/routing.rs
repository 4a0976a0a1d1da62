//! Finds the replica that should get a request.

use quorate_base::{GroupId, NodeId, StateMachine};

use super::Groups;
use super::error::GroupError;
use crate::group::handle::Handle;

/// Where to send a request for a group.
#[derive(Debug)]
pub enum Route<S: StateMachine> {
    /// To this host's replica.
    Local(Handle<S>),
    /// To the first of these hosts that takes it. The list is not empty, but may be out of date.
    Remote(Vec<NodeId>),
    /// The group does not exist, which a majority of the voting hosts has confirmed.
    NoSuchGroup,
}

impl<S: StateMachine> Groups<S> {
    /// Where to send a request. A local replica is passed over while it is new, and if it is blocked or damaged and another
    /// host is up. This waits for the catalog only if the local copy knows no host for the request.
    ///
    /// # Errors
    /// If the catalog is needed and cannot be reached, or the only replica is on this host and is not running.
    pub async fn route(&self, group: GroupId) -> Result<Route<S>, GroupError> {
        let local = self
            .get(group)
            .filter(|replica| !replica.shared().is_superseded());
        let has_alternative = || {
            self.placement(group).is_ok_and(|placement| {
                placement
                    .settled()
                    .hosts()
                    .any(|host| host != self.id() && self.router.is_up(host))
            })
        };
        if let Some(replica) = local.filter(|replica| is_fit(replica) || !has_alternative()) {
            return Ok(Route::Local(replica));
        }
        let others = || {
            self.placement(group)
                .map(|placement| placement.routes(self.id(), |host| self.router.is_up(host)))
        };
        match others() {
            Ok(hosts) if !hosts.is_empty() => return Ok(Route::Remote(hosts)),
            _ => self.catch_up().await?,
        }
        match others() {
            Err(_) => Ok(Route::NoSuchGroup),
            Ok(hosts) if !hosts.is_empty() => Ok(Route::Remote(hosts)),
            Ok(_) => {
                let opened = tokio::time::timeout(self.config.timeout, self.wait_for(group)).await;
                opened
                    .unwrap_or(Err(GroupError::NoReplica(group)))
                    .map(Route::Local)
            }
        }
    }
}

fn is_fit<S: StateMachine>(replica: &Handle<S>) -> bool {
    let shared = replica.shared();
    let status = shared.status.borrow();
    !(shared.is_blocked() || status.restoring || status.stopping)
}
