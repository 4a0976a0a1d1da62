//! Takes a host out of service: first its leaderships, and if wanted its replicas too.

use std::collections::BTreeMap;

use quorate_base::{GroupId, NodeId, StateMachine};
use quorate_node::groups::Command;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::Groups;
use super::error::GroupError;

/// The moves that an evacuation runs at once.
const MAX_MOVES: usize = 64;

impl<S: StateMachine> Groups<S> {
    /// Makes a host hand over its leaderships and refuses new replicas on it, until
    /// [`undrain`](Groups::undrain). That lasts across restarts. Its replicas keep voting, and lead if no other
    /// can. Returns when the host leads no group, or is down.
    ///
    /// # Errors
    /// [`GroupError::StillLeading`] if no further group is handed over for [`Config::timeout`](crate::Config::timeout).
    /// The host is drained all the same.
    pub async fn drain(&self, host: NodeId) -> Result<(), GroupError> {
        self.check_hosts(&[host]).await?;
        self.submit(Command::Drain(host, true)).await?;
        let (mut fewest, mut progressed) = (u64::MAX, Instant::now());
        while let Some(leaders @ 1..) = self.router.leaders_on(host) {
            if leaders < fewest {
                (fewest, progressed) = (leaders, Instant::now());
            } else if self.root.status().stopping {
                return Err(GroupError::Stopped);
            } else if progressed.elapsed() >= self.config.timeout {
                return Err(GroupError::StillLeading(leaders));
            }
            // The count arrives with the host's beats.
            tokio::time::sleep(self.config.heartbeat).await;
        }
        Ok(())
    }

    /// Ends [`drain`](Groups::drain). The host gets its leaderships back soon afterwards.
    ///
    /// # Errors
    /// If the catalog cannot be reached.
    pub async fn undrain(&self, host: NodeId) -> Result<(), GroupError> {
        self.submit(Command::Drain(host, false)).await
    }

    /// Drains a host and [moves](Groups::relocate) each of its replicas to the reachable host that has the fewest.
    /// Returns when it has none. The host may be down.
    ///
    /// # Errors
    /// [`GroupError::NoDestination`] if some group has nowhere to go. No move has begun then, but the host is
    /// drained. [`GroupError::UnknownHost`] if it is not a host of the cluster and has no replicas.
    pub async fn evacuate(&self, host: NodeId) -> Result<(), GroupError> {
        let has_replicas = || {
            let catalog = self.catalog.lock();
            catalog
                .groups()
                .any(|(_, placement)| placement.replica_on(host).is_some())
        };
        match self.check_hosts(&[host]).await {
            // It was removed before its replicas were moved.
            Err(GroupError::UnknownHost(_)) if has_replicas() => {}
            checked => checked?,
        }
        self.submit(Command::Drain(host, true)).await?;
        let mut moves = JoinSet::new();
        let mut planned = self.plan_evacuation(host)?.into_iter();
        loop {
            for (group, to) in planned.by_ref().take(MAX_MOVES - moves.len()) {
                let groups = self.clone();
                moves.spawn(async move {
                    if let Some(to) = to {
                        match groups.relocate(group, host, to).await {
                            Err(GroupError::Redirected(_)) => {}
                            moved => return moved,
                        }
                    }
                    groups.settled(group).await
                });
            }
            match moves.join_next().await {
                None => return Ok(()),
                Some(Ok(Err(GroupError::Refused(super::CatalogError::Removed(_))))) => {}
                Some(moved) => moved.map_err(|_| GroupError::Stopped)??,
            }
        }
    }

    /// The groups on `host`, each with its destination unless it is moving away already.
    fn plan_evacuation(&self, host: NodeId) -> Result<Vec<(GroupId, Option<NodeId>)>, GroupError> {
        let members = self.root.status().membership;
        let up = members
            .members
            .keys()
            .filter(|id| self.router.leaders_on(**id).is_some());
        let mut loads: BTreeMap<NodeId, usize> = up.map(|id| (*id, 0)).collect();
        let catalog = self.catalog.lock();
        loads.retain(|id, _| !catalog.drained().contains(id));
        for id in catalog.groups().flat_map(|(_, placement)| placement.hosts()) {
            loads.entry(id).and_modify(|load| *load += 1);
        }
        let mut plan = Vec::new();
        for (group, placement) in catalog.groups() {
            if placement.hosts().any(|id| id == host) {
                let free = loads
                    .iter_mut()
                    .filter(|(id, _)| placement.replica_on(**id).is_none());
                let (to, load) = free
                    .min_by_key(|(_, load)| **load)
                    .ok_or(GroupError::NoDestination(group))?;
                *load += 1;
                plan.push((group, Some(*to)));
            } else if placement.replica_on(host).is_some() {
                plan.push((group, None));
            }
        }
        Ok(plan)
    }
}
