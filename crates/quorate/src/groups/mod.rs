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
//! | finding a replica for a request; asking hosts about theirs | `routing`; `inspect` |
//! | changing replicas; taking a host out of service; lost majorities | `moves`; `drain`; `recovery` |
//! | why a group does not work, and what helps | `diagnosis` |

pub(crate) mod catalog;
pub(crate) mod diagnosis;
mod drain;
pub(crate) mod error;
pub(crate) mod files;
mod inspect;
mod moves;
pub(crate) mod recovery;
pub(crate) mod replica;
pub(crate) mod routing;
mod skip;
pub(crate) mod slots;
pub(crate) mod supervisor;
pub(crate) mod upkeep;

use std::sync::{Arc, Weak};

use bytes::Bytes;
use quorate_base::{GroupId, NodeId, StateMachine};
use quorate_node::groups::{CatalogError, Command, HOST, Placement, RESHAPE_LEVEL};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::config::Config;
use crate::error::{ChangeError, ChangeRefusal, Fatal, PeerRequestError, ProposeError, Reason};
use crate::group::handle::Handle;
use crate::group::upgrade::FinalizeError;
use crate::host::census::{GroupEvents, GroupStats};
use crate::host::peer::requests::PeerRequest;
use crate::host::router::Router;
use crate::membership::{MemberChange, Membership};
use crate::metrics::Metrics;
use crate::prometheus::MetricsText;
use crate::status::Status;
use catalog::{Root, SharedCatalog};
use error::GroupError;
use replica::Host;
use slots::Slots;

/// How many replicas hand over their leadership at once when the host stops.
const SHUTDOWN_WAVE: usize = 512;

/// A running host and its groups, from [`Builder::start_groups`](crate::Builder::start_groups). Cloning is cheap.
///
/// The hosts of a cluster replicate a *catalog* that says where each group is. Changes of it can be requested on
/// any host, and need a majority of the voting hosts. They are retried for [`Config::timeout`], and can be
/// repeated after any error or crash. Existing groups work without the catalog.
pub struct Groups<S: StateMachine> {
    pub(crate) config: Arc<Config>,
    pub(crate) root: Root,
    pub(crate) router: Arc<Router>,
    pub(crate) slots: Arc<Slots<S>>,
    pub(crate) catalog: Arc<SharedCatalog>,
    pub(crate) host: Weak<Host<S>>,
}

impl<S: StateMachine> Clone for Groups<S> {
    fn clone(&self) -> Self {
        Groups {
            config: self.config.clone(),
            root: self.root.clone(),
            router: self.router.clone(),
            slots: self.slots.clone(),
            catalog: self.catalog.clone(),
            host: self.host.clone(),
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
        let is_done = || {
            let has_started = self.slots.has_started(group);
            match self.replica(group) {
                Some(replica) => Some(replica.map(drop)),
                None => (!is_here() || has_started).then_some(Ok(())),
            }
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

    /// The ID of this host.
    pub fn id(&self) -> NodeId {
        self.config.id
    }

    /// This host's replica of a group, if it has one that runs and has received the group's state. All IDs that the handle
    /// shows or takes are those of hosts. It becomes useless when the group moves away or is recovered.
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
        let is_removed = matches!(
            self.catalog.lock().placement(group),
            Err(CatalogError::Removed(_))
        );
        if is_removed && !self.slots.is_vacant(group) {
            // The catalog may be replaying the removal of a group that was restored since.
            self.catch_up().await?;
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

    /// The hosts of a group's voters, with the preferred leader first. During a move, these are the hosts after it. Like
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
    /// to run groups. Prefer [`retire`](Groups::retire) for a removal, which also takes care of its replicas and its vote.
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
        let voters = self.root.status().membership.voters.len();
        let after = self.root.change_membership(changes, force).await?;
        if after.voters.len() < voters.min(drain::MIN_VOTERS) {
            tracing::warn!(
                voters = after.voters.len(),
                "the catalog cannot tolerate the loss of a voting host: promote another host"
            );
        }
        Ok(after)
    }

    /// As [`Handle::finalize_upgrade`], for the hosts.
    ///
    /// # Errors
    /// Unless all hosts run this release and are connected.
    pub async fn finalize_upgrade(&self) -> Result<(), FinalizeError> {
        self.root.finalize_upgrade().await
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
        let log_bytes = self.host.upgrade().map_or(0, |host| host.log.size());
        self.root.prometheus().with_groups(&self.stats(), log_bytes)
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

    fn placement(&self, group: GroupId) -> Result<Placement, CatalogError> {
        self.catalog.lock().placement(group).cloned()
    }

    /// Catches up, and checks that all hosts know the catalog's newer commands.
    async fn check_finalized(&self) -> Result<(), GroupError> {
        self.catch_up().await?;
        (self.root.feature_level() >= RESHAPE_LEVEL)
            .then_some(())
            .ok_or(GroupError::NotFinalized)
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
