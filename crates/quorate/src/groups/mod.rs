//! Many Raft groups on one host. [`Groups`] is the application's handle. Each replica runs the same driver as a
//! node of [`start`](crate::start), on the log, threads and connections of group 0. The deterministic parts are
//! in `quorate_node::groups`.
//!
//! | what | where |
//! | --- | --- |
//! | opening the host | `start` |
//! | the catalog as group 0's state; following it | `catalog`; `supervisor` |
//! | one replica from creation to deletion; its files | `replica`, `slots`; `files` |
//! | envelopes and shared conditions; background tasks | `router`; `upkeep` |
//! | the memory budget; counts and events | `budget`; `events` |
//! | taking a host out of service | `drain` |

pub(crate) mod budget;
mod catalog;
mod drain;
pub(crate) mod error;
pub(crate) mod events;
mod files;
mod replica;
pub(crate) mod router;
mod slots;
pub(crate) mod start;
mod supervisor;
mod upkeep;

use std::sync::Arc;

use bytes::Bytes;
use quorate_base::{GroupId, NodeId, StateMachine};
use quorate_node::groups::{CatalogError, Command, HOST};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::config::Config;
use crate::error::{ChangeError, ChangeRefusal, Fatal, PeerRequestError, ProposeError, Reason};
use crate::group::handle::Handle;
use crate::group::membership::{MemberChange, Membership};
use crate::group::status::Status;
use crate::host::peer::requests::PeerRequest;
use crate::metrics::Metrics;
use crate::prometheus::MetricsText;
use catalog::{Root, SharedCatalog};
use error::GroupError;
use events::{GroupEvents, GroupStats};
use router::Router;
use slots::Slots;

/// How many replicas hand over their leadership at once when the host stops.
const SHUTDOWN_WAVE: usize = 512;

/// A running host and its groups, from [`Builder::start_groups`](crate::Builder::start_groups). Cloning is cheap.
///
/// The hosts of a cluster replicate a *catalog* that says where each group is. Changes of it can be requested on
/// any host, and need a majority of the voting hosts. They are retried for [`Config::timeout`], and can be
/// repeated after any error or crash. Existing groups work without the catalog.
pub struct Groups<S: StateMachine> {
    config: Arc<Config>,
    root: Root,
    router: Arc<Router>,
    slots: Arc<Slots<S>>,
    catalog: Arc<SharedCatalog>,
}

impl<S: StateMachine> Clone for Groups<S> {
    fn clone(&self) -> Self {
        Groups {
            config: self.config.clone(),
            root: self.root.clone(),
            router: self.router.clone(),
            slots: self.slots.clone(),
            catalog: self.catalog.clone(),
        }
    }
}

impl<S: StateMachine> std::fmt::Debug for Groups<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut fields = f.debug_struct("Groups");
        fields
            .field("host", &self.config.id)
            .field("stats", &self.stats())
            .finish()
    }
}

impl<S: StateMachine> Groups<S> {
    /// Creates a group with one replica on each of `hosts`. Returns when that is committed and this host's
    /// replica, if it has one, has started. Concurrent calls share their syncs.
    ///
    /// # Errors
    /// If the ID is 0, `u64::MAX`, or belongs to a group that was removed or was created on other hosts; if a host
    /// is unknown or drained; or if the local state machine cannot be opened.
    pub async fn create(
        &self,
        group: GroupId,
        hosts: impl IntoIterator<Item = NodeId>,
    ) -> Result<(), GroupError> {
        let hosts: Vec<NodeId> = hosts.into_iter().collect();
        match self.check_hosts(&hosts).await {
            // A repetition may name a host that has left since.
            Err(GroupError::UnknownHost(_)) if self.hosts(group).is_some() => {}
            checked => checked?,
        }
        self.submit(Command::Create { group, hosts }).await?;
        let is_here = || {
            self.hosts(group)
                .is_some_and(|hosts| hosts.contains(&self.config.id))
        };
        let is_done = || match self.replica(group) {
            Some(replica) => Some(replica.map(drop)),
            None => (!is_here() || self.slots.has_stopped(group)).then_some(Ok(())),
        };
        self.slots.wait(group, is_done).await
    }

    /// Removes a group and its data from all hosts, permanently. Returns when that is committed and this host has
    /// deleted its replica. A host that is down deletes its own when it returns.
    ///
    /// # Errors
    /// If the group never existed.
    pub async fn remove(&self, group: GroupId) -> Result<(), GroupError> {
        self.submit(Command::Remove(group)).await?;
        self.slots
            .wait(group, || self.slots.is_vacant(group).then_some(Ok(())))
            .await
    }

    /// Moves a group's replica from one host to another, and returns when the new replica votes. The group keeps
    /// serving meanwhile, and `from` may be down.
    ///
    /// There is no time limit. Once begun, the move continues after a crash or if this future is dropped. A move
    /// to a host that never returns can be redirected: relocate from that host to a third one.
    ///
    /// If `to` has a replica and `from` has none, the call counts as a repetition and only waits for the move.
    ///
    /// # Errors
    /// If both hosts have a replica or neither has, if `to` is unknown or drained, or if the group is removed or
    /// the move redirected meanwhile.
    pub async fn relocate(&self, group: GroupId, from: NodeId, to: NodeId) -> Result<(), GroupError> {
        self.check_hosts(&[to]).await?;
        self.submit(Command::Move { group, from, to }).await?;
        let check = || match self.catalog.lock().placement(group) {
            Ok(placement) if placement.hosts().all(|host| host != to) => {
                Some(Err(GroupError::Redirected(group)))
            }
            Ok(placement) => (!placement.is_moving()).then_some(Ok(())),
            Err(error) => Some(Err(error.into())),
        };
        self.slots.wait(group, check).await
    }

    /// The ID of this host.
    pub fn id(&self) -> NodeId {
        self.config.id
    }

    /// This host's replica of a group, if it has one that runs. All IDs that the handle shows or takes are those
    /// of hosts. It becomes useless when the group moves away, even if it later returns.
    pub fn get(&self, group: GroupId) -> Option<Handle<S>> {
        self.slots.get(group)?.ok()
    }

    /// Waits until this host has a running replica of a group, without a time limit.
    ///
    /// # Errors
    /// If the ID is reserved, the group was removed, or the replica has failed.
    pub async fn wait_for(&self, group: GroupId) -> Result<Handle<S>, GroupError> {
        if group == GroupId::ZERO || group == HOST {
            return Err(CatalogError::Reserved(group).into());
        }
        let check = || match self.catalog.lock().placement(group) {
            Err(removed @ CatalogError::Removed(_)) => Some(Err(removed.into())),
            _ => self.replica(group),
        };
        self.slots.wait(group, check).await
    }

    /// Why this host's replica of a group has stopped, if it has failed. It starts again with the host, or can be
    /// [relocated](Groups::relocate).
    pub fn failure(&self, group: GroupId) -> Option<Arc<Fatal>> {
        self.slots.get(group)?.err()
    }

    /// The hosts of a group, with the preferred leader first. During a move, these are the hosts after it. Like
    /// [`ids`](Groups::ids), this reads the local copy of the catalog.
    pub fn hosts(&self, group: GroupId) -> Option<Vec<NodeId>> {
        Some(self.catalog.lock().placement(group).ok()?.hosts().collect())
    }

    /// Whether a [move](Groups::relocate) of the group has not completed yet, according to the local copy of the
    /// catalog.
    pub fn is_moving(&self, group: GroupId) -> bool {
        let catalog = self.catalog.lock();
        catalog
            .placement(group)
            .is_ok_and(|placement| placement.is_moving())
    }

    /// All groups of the cluster. The local copy of the catalog may lag, especially after a start: call
    /// [`catch_up`](Groups::catch_up) first if that matters.
    pub fn ids(&self) -> Vec<GroupId> {
        self.catalog.lock().groups().map(|(group, _)| group).collect()
    }

    /// The groups that have a running replica on this host.
    pub fn local(&self) -> Vec<GroupId> {
        self.slots.running().into_iter().map(|(group, _)| group).collect()
    }

    /// Waits until the local copy of the catalog has every change that was completed before this call.
    ///
    /// # Errors
    /// If no majority of the voting hosts answers in time.
    pub async fn catch_up(&self) -> Result<(), GroupError> {
        let caught_up = self.root.catch_up().await;
        caught_up.map_err(|error| ProposeError::NotDone(error.0).into())
    }

    /// Counts of this host's replicas.
    pub fn stats(&self) -> GroupStats {
        let request_bytes = self.router.budget.request_bytes();
        self.router.census.stats(self.slots.failed(), request_bytes)
    }

    /// Subscribes to the changes of this host's replicas.
    pub fn events(&self) -> GroupEvents {
        self.router.events.subscribe()
    }

    /// The status of the group that replicates the catalog. Its members are the hosts.
    pub fn host_status(&self) -> Status {
        self.root.status()
    }

    /// Adds, promotes or removes hosts, as [`Handle::change_membership`] does with members. A host need not vote
    /// to run groups. [Evacuate](Groups::evacuate) a host before you remove it: its replicas stop with it.
    ///
    /// # Errors
    /// As [`Handle::change_membership`]. Without `force`, removing a host that still has replicas fails with
    /// [`ChangeRefusal::WouldLoseQuorum`].
    pub async fn change_hosts(
        &self,
        changes: Vec<MemberChange>,
        force: bool,
    ) -> Result<Membership, ChangeError> {
        for change in changes.iter().filter(|_| !force) {
            if let MemberChange::Remove(host) = change {
                self.check_removal(*host).await.map_err(ChangeError::NotDone)?;
            }
        }
        self.root.change_membership(changes, force).await
    }

    /// Sends a request of the application to a host, for example one for a group that has no replica here. See
    /// [`Handle::ask`].
    ///
    /// # Errors
    /// As [`Handle::ask`].
    pub async fn ask(&self, host: NodeId, request: Bytes) -> Result<Bytes, PeerRequestError> {
        self.root.ask(host, request).await
    }

    /// Receives the requests that hosts [send](Groups::ask) to this one. The host has one receiver for all its
    /// groups: the latest caller of this function or of a replica's [`Handle::peer_requests`].
    pub fn peer_requests(&self) -> mpsc::Receiver<PeerRequest> {
        self.root.peer_requests()
    }

    /// The counters and histograms, summed over all groups of this host.
    pub fn metrics(&self) -> &Metrics {
        self.root.metrics()
    }

    /// The [`metrics`](Groups::metrics), the [`stats`](Groups::stats) and the
    /// [`host_status`](Groups::host_status) in Prometheus' text format.
    pub fn prometheus(&self) -> MetricsText {
        self.root.prometheus().with_groups(&self.stats())
    }

    /// Stops the host cleanly. Its groups hand over their leadership and finish their proposals. They write no
    /// checkpoints, since the log has their entries. Returns when the data directory is free again.
    pub async fn shutdown(&self) {
        let running = self.slots.running();
        for wave in running.chunks(SHUTDOWN_WAVE) {
            wave.iter().for_each(|(_, replica)| replica.begin_shutdown());
            for (_, replica) in wave {
                replica.shutdown().await;
            }
        }
        self.root.shutdown().await;
    }

    fn replica(&self, group: GroupId) -> Option<Result<Handle<S>, GroupError>> {
        Some(
            self.slots
                .get(group)?
                .map_err(|fatal| GroupError::Failed(group, fatal)),
        )
    }

    /// All commands are idempotent, so one whose outcome is unknown is proposed again too.
    async fn submit(&self, command: Command) -> Result<(), GroupError> {
        let (command, began) = (catalog::proposal(&command), Instant::now());
        loop {
            let error = match self.root.propose(command.clone()).await {
                Ok(applied) => return Ok(applied?),
                Err(error) => error,
            };
            let is_final = matches!(error.reason(), Reason::Stopped | Reason::TooLarge);
            if is_final || began.elapsed() >= self.config.timeout {
                return Err(error.into());
            }
            tokio::time::sleep(self.config.heartbeat).await;
        }
    }

    /// Waits until the group is not moving.
    async fn settled(&self, group: GroupId) -> Result<(), GroupError> {
        let check = || match self.catalog.lock().placement(group) {
            Ok(placement) => (!placement.is_moving()).then_some(Ok(())),
            Err(error) => Some(Err(error.into())),
        };
        self.slots.wait(group, check).await
    }

    /// A removed host never returns, so a group that needs its replica for a majority would be lost.
    async fn check_removal(&self, host: NodeId) -> Result<(), ChangeRefusal> {
        self.root
            .catch_up()
            .await
            .map_err(|error| ChangeRefusal::Request(error.0))?;
        let catalog = self.catalog.lock();
        let replicas = catalog
            .groups()
            .filter(|(_, placement)| placement.replica_on(host).is_some())
            .count();
        if replicas > 0 {
            let host = format_args!("{:x}", host.0);
            tracing::warn!(%host, replicas, "not removing a host that has replicas: evacuate it first");
            return Err(ChangeRefusal::WouldLoseQuorum);
        }
        Ok(())
    }

    async fn check_hosts(&self, hosts: &[NodeId]) -> Result<(), GroupError> {
        let unknown = || {
            let membership = self.root.status().membership;
            hosts.iter().find(|host| !membership.members.contains_key(host))
        };
        if unknown().is_some() {
            // The host may have just been added.
            self.catch_up().await?;
        }
        unknown().map_or(Ok(()), |host| Err(GroupError::UnknownHost(*host)))
    }
}
