//! Takes a host out of service: first its leaderships, and if wanted its replicas and its vote too.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_base::{GroupId, NodeId, StateMachine};
use quorate_env::JoinSet;
use quorate_node::groups::Command;
use tokio::time::Instant;

use super::Groups;
use super::error::{CatalogError, GroupError};
use super::inspect::has_quorum;
use super::moves::Outages;
use crate::membership::MemberChange;

/// The moves that an evacuation runs at once.
const MAX_MOVES: usize = 64;
/// With fewer voting hosts, the catalog tolerates no loss.
pub(super) const MIN_VOTERS: usize = 3;
/// Lost replicas that cannot be replaced are tried again after this many election timeouts.
const RETRY_AFTER: u32 = 30;

/// The groups on a host, each with its destination unless it is moving away already.
type Plan = Vec<(GroupId, Result<Option<NodeId>, GroupError>)>;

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
    /// [`GroupError::Incomplete`] names the groups that could not be moved, after all others have been.
    /// [`GroupError::NoDestination`] if no group has anywhere to go. Either way, the host stays drained.
    /// [`GroupError::UnknownHost`] if it is not a host of the cluster and has no replicas.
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
        self.move_all_from(host, || true).await
    }

    /// [Evacuates](Groups::evacuate) a host and removes it from the cluster. If it votes on the catalog, a running host
    /// that does not vote takes its place in the same change. The host may be down. Call this on another host.
    ///
    /// # Errors
    /// As `evacuate` and [`change_hosts`](Groups::change_hosts). [`GroupError::NoSuccessor`] if fewer than three voting
    /// hosts would remain.
    pub async fn retire(&self, host: NodeId) -> Result<(), GroupError> {
        self.catch_up().await?;
        let is_removed = self.root.status().membership.removed.contains(&host);
        self.successor(host)?;
        match self.evacuate(host).await {
            Ok(()) | Err(GroupError::UnknownHost(_)) if is_removed => return Ok(()),
            evacuated => evacuated?,
        }
        let promotion = self.successor(host)?.map(MemberChange::Promote);
        let changes = promotion
            .into_iter()
            .chain([MemberChange::Remove(host)])
            .collect();
        self.change_hosts(changes, false)
            .await
            .map(drop)
            .map_err(GroupError::Hosts)
    }

    /// The host that takes over this one's vote.
    fn successor(&self, host: NodeId) -> Result<Option<NodeId>, GroupError> {
        let hosts = self.root.status().membership;
        if !hosts.voters.contains(&host) {
            return Ok(None);
        }
        let drained = self.catalog.lock().drained().clone();
        match hosts
            .learners
            .keys()
            .find(|id| self.router.is_up(**id) && !drained.contains(id))
        {
            None if hosts.voters.len() <= MIN_VOTERS => Err(GroupError::NoSuccessor(host)),
            successor => Ok(successor.copied()),
        }
    }

    /// See [`Builder::replace_after`](crate::Builder::replace_after).
    pub(crate) async fn replace_lost_hosts(self, period: Duration) {
        let is_lost = |host| self.down_for(host) > period && self.root.status().is_leader();
        let mut retries = BTreeMap::new();
        loop {
            tokio::time::sleep(self.config.election).await;
            retries.retain(|_, at| Instant::now() < *at);
            let hosts = self.root.status().membership;
            let hosts: BTreeSet<NodeId> = hosts.members.keys().chain(&hosts.removed).copied().collect();
            for host in hosts {
                if retries.contains_key(&host) || !is_lost(host) || self.catch_up().await.is_err() {
                    continue;
                }
                if let Err(error) = self.move_all_from(host, || is_lost(host)).await {
                    tracing::warn!(host = %format_args!("{:x}", host.0), %error, "cannot replace all replicas of a lost host");
                }
                retries.insert(host, Instant::now() + self.config.election * RETRY_AFTER);
            }
        }
    }

    /// Moves the replicas of a host, for as long as that `is_wanted`.
    async fn move_all_from(&self, host: NodeId, is_wanted: impl Fn() -> bool) -> Result<(), GroupError> {
        let plan = self.plan_evacuation(host);
        let replicas = plan.len();
        if plan.iter().any(|(_, to)| to.is_ok()) {
            tracing::info!(host = %format_args!("{:x}", host.0), replicas, "moving the replicas of a host");
        }
        let (mut planned, mut moves, mut remaining) = (plan.into_iter(), JoinSet::new(), Vec::new());
        loop {
            while moves.len() < MAX_MOVES
                && is_wanted()
                && let Some((group, to)) = planned.next()
            {
                let groups = self.clone();
                moves.spawn(async move { (group, groups.move_from(group, host, to).await) });
            }
            let Some(moved) = moves.join_next().await else {
                break;
            };
            match moved.map_err(|_| GroupError::Stopped)? {
                (_, Ok(()) | Err(GroupError::Refused(CatalogError::Removed(_)))) => {}
                (_, Err(error @ (GroupError::Stopped | GroupError::Unavailable(_)))) => return Err(error),
                (group, Err(error)) => remaining.push((group, error)),
            }
        }
        remaining.sort_by_key(|(group, _)| *group);
        let without_destination = remaining
            .iter()
            .filter(|(_, why)| matches!(why, GroupError::NoDestination(_)));
        match remaining.first() {
            None => Ok(()),
            Some((_, why)) if without_destination.count() == replicas => Err(why.clone()),
            Some(_) => Err(GroupError::Incomplete(remaining)),
        }
    }

    async fn move_from(
        &self,
        group: GroupId,
        from: NodeId,
        to: Result<Option<NodeId>, GroupError>,
    ) -> Result<(), GroupError> {
        let placement = self.placement(group)?;
        if !has_quorum(&placement, &self.confirmed_reports(group, &placement).await?) {
            return Err(GroupError::NoQuorum(group));
        }
        if let Some(to) = to? {
            match self.submit(Command::Move { group, from, to }).await {
                // Another request is moving it.
                Err(GroupError::Refused(CatalogError::NoReplica(_))) => {}
                submitted => submitted?,
            }
        }
        self.settled(group, Outages::Report, |hosts| !hosts.contains(from))
            .await
    }

    fn plan_evacuation(&self, host: NodeId) -> Plan {
        let members = self.root.status().membership;
        let up = members.members.keys().filter(|id| self.router.is_up(**id));
        let mut loads: BTreeMap<NodeId, usize> = up.map(|id| (*id, 0)).collect();
        let catalog = self.catalog.lock();
        loads.retain(|id, _| !catalog.drained().contains(id));
        for id in catalog.groups().flat_map(|(_, placement)| placement.hosts()) {
            loads.entry(id).and_modify(|load| *load += 1);
        }
        let mut plan = Vec::new();
        for (group, placement) in catalog.groups() {
            if placement.replica_on(host).is_some() && placement.wanted().contains(host) {
                let free = loads
                    .iter_mut()
                    .filter(|(id, _)| placement.replica_on(**id).is_none());
                let to = free.min_by_key(|(_, load)| **load).map(|(to, load)| {
                    *load += 1;
                    Some(*to)
                });
                plan.push((group, to.ok_or(GroupError::NoDestination(group))));
            } else if placement.replica_on(host).is_some() {
                plan.push((group, Ok(None)));
            }
        }
        plan
    }
}
