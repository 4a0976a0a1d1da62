//! Brings back a group that has lost its majority, from a surviving replica or from a snapshot. The catalog decides a
//! [`Recovery`], its source becomes the only voter, and an ordinary change then adds the other replicas.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Read};
use std::sync::atomic::Ordering::Acquire;
use std::sync::{Arc, Mutex};

use quorate_base::{DamageKind, GroupId, Index, LogId, NodeId, StateMachine, Term};
use quorate_dir::flush::{Flush, flush};
use quorate_dir::machine_failure;
use quorate_dir::seal::Unsealer;
use quorate_node::Boot;
use quorate_node::groups::{
    CatalogError, Command, HOST, Label, Placement, Recovery, ReplicaReport, ReplicaSet, ReplicaState,
};
use quorate_wal::GroupOp;
use tokio::time::Instant;

use super::Groups;
use super::catalog::SharedCatalog;
use super::error::GroupError;
use super::files::ReplicaDisk;
use super::inspect::{Reports, has_quorum, is_intact, is_unseen, log_order, stranded_voter};
use super::moves::Outages;
use super::replica::Host;
use super::skip::{self, SKIP_LEVEL};
use crate::error::Fatal;
use crate::host::pool::Lane;
use crate::host::router::lock;
use crate::host::work::{blocking, catch_panic};
use crate::replay::skip_lost_indexes;

/// The result of [`Groups::recover`] or [`Groups::restore`]. `Display` says what may have been lost.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecoveredGroup {
    /// The group.
    pub group: GroupId,
    /// The host from whose replica or snapshot it continues.
    pub source: NodeId,
    /// The last entry that was kept. Commands after it are lost, even if they were acknowledged.
    pub last_log: LogId,
    /// The kept entries after this one may never have been acknowledged.
    pub commit: Index,
    /// The hosts whose discarded replicas may have had later entries.
    pub lost: Vec<NodeId>,
}

impl fmt::Display for RecoveredGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (group, last, source) = (self.group, self.last_log.index, self.source.0);
        write!(
            f,
            "group {group} continues after entry {last} from host {source:#x}; any later commands are lost, even acknowledged ones"
        )?;
        if self.commit < last {
            write!(
                f,
                ", and the kept ones after entry {} may never have been acknowledged",
                self.commit
            )?;
        }
        Ok(())
    }
}

/// The files of a restored snapshot, under a temporary replica ID. They are deleted with this, or at the next start.
pub(super) struct Restored {
    group: GroupId,
    /// Where the new log begins.
    at: LogId,
    disk: Arc<ReplicaDisk>,
    lane: Lane,
}

impl Drop for Restored {
    fn drop(&mut self) {
        let disk = self.disk.clone();
        self.lane.put(move || drop(disk.clear()));
    }
}

/// The restored snapshots that wait for their replicas, each with its fence. One outlives a caller that has given up,
/// because its command may still be committed.
#[derive(Default)]
pub(crate) struct Restores(Mutex<BTreeMap<GroupId, (u64, Arc<Restored>)>>);

impl Restores {
    fn offer(
        &self,
        version: u64,
        restored: &Arc<Restored>,
        catalog: &SharedCatalog,
    ) -> Result<(), CatalogError> {
        let (catalog, mut all, group) = (catalog.lock(), lock(&self.0), restored.group);
        if catalog.version(group) != version
            || all
                .get(&group)
                .is_some_and(|(_, other)| Arc::strong_count(other) > 1)
        {
            return Err(CatalogError::Changed(group));
        }
        all.insert(group, (version, restored.clone()));
        Ok(())
    }

    /// The snapshot from which this replica starts, if any.
    pub(super) fn take(
        &self,
        group: GroupId,
        id: NodeId,
        catalog: &SharedCatalog,
    ) -> Option<(Recovery, Arc<Restored>)> {
        let recovery = catalog.lock().placement(group).ok()?.recovery();
        let recovery = recovery.filter(|recovery| recovery.is_restore() && recovery.source.id == id)?;
        let is_own = |_: &GroupId, offer: &mut (u64, _)| offer.0 == recovery.fence.0;
        let (_, (_, restored)) = lock(&self.0).extract_if(group..=group, is_own).next()?;
        Some((recovery, restored))
    }
}

/// Orders the survivors. The terms of different histories cannot be compared.
fn rank(placement: &Placement, reports: &Reports, host: NodeId) -> impl Ord + use<> {
    (!placement.is_abandoned(host), log_order(&reports[&host]))
}

/// The host of the newest replica from which the group can continue: it has an intact state, or the whole log.
pub(super) fn best_source(placement: &Placement, reports: &Reports) -> Option<NodeId> {
    let can_replay = |report: &ReplicaReport| {
        report.state == ReplicaState::Repairing
            && report.damage.is_some_and(|kind| kind != DamageKind::Diverged)
            && report.base == Index::ZERO
    };
    let usable = reports
        .iter()
        .filter(|(_, it)| (is_intact(it) || can_replay(it)) && it.last_log != LogId::ZERO);
    let best = usable.max_by_key(|(host, report)| (rank(placement, reports, **host), is_intact(report)));
    best.map(|(host, _)| *host)
}

impl<S: StateMachine> Groups<S> {
    /// Continues a group that has **permanently** lost its majority from the surviving replica with the newest log, and
    /// returns when it has these replicas. Commands that only the lost replicas had are lost, even if they were
    /// acknowledged. [`inspect`](Groups::inspect) shows what is left.
    ///
    /// It also continues a group with [no intact voter](crate::GroupCause::NoIntactVoter). A replica whose state is corrupt
    /// counts as a survivor if its log still has every entry.
    ///
    /// From feature level 8, the survivor applies its whole log, skips indexes as after
    /// [`backup::restore`](crate::backup::restore), and saves its state. The group serves nothing until that has succeeded.
    ///
    /// Make sure that the lost hosts are not running: cut off from the catalog, they would continue their own history.
    ///
    /// # Errors
    /// [`GroupError::HasQuorum`] if a majority is running, also after an earlier call. [`GroupError::NoReplica`] if there is
    /// no survivor. [`GroupError::Unfinished`] if the recovery has been decided, but the survivor cannot save its
    /// state or a replica cannot be added.
    pub async fn recover(&self, group: GroupId, hosts: ReplicaSet) -> Result<RecoveredGroup, GroupError> {
        let (version, placement, reports) = self.check_loss(group, &hosts).await?;
        let placement = placement?;
        let source = best_source(&placement, &reports).ok_or(GroupError::NoReplica(group))?;
        let (best, order) = (&reports[&source], |host| rank(&placement, &reports, host));
        // The source may not have learned yet of the recovery that an earlier call has decided. With that call's
        // version, the catalog treats the command as a repetition, and the source skips indexes only once.
        let is_pending = |it: &Recovery| {
            let is_same = !it.is_restore() && it.source.host == source && placement.wanted() == hosts;
            is_same && best.voters.iter().any(|host| placement.is_abandoned(*host))
        };
        let version = placement
            .recovery()
            .filter(is_pending)
            .map_or(version, |it| it.fence.0);
        let lost = reports
            .iter()
            .filter(|(host, report)| report.state.is_down() || order(**host) > order(source));
        let result = RecoveredGroup {
            group,
            source,
            last_log: best.last_log,
            commit: best.commit,
            lost: lost.map(|(host, _)| *host).collect(),
        };
        self.finish_recovery(result, version, false, hosts).await
    }

    /// Gives a group the state of a [snapshot](crate::Handle::snapshot) of the entry `at`, and returns when it has these
    /// replicas. The group may have lost its majority, have been removed, or be unknown to this cluster. **All of its
    /// replicas are discarded**, after the snapshot has been loaded on this host.
    ///
    /// The group skips indexes as after [`backup::restore`](crate::backup::restore).
    ///
    /// If this host stops meanwhile, the group may be left without a state. Repeat the call then.
    ///
    /// # Errors
    /// [`GroupError::Snapshot`] if the snapshot is corrupt, [has no seal](crate::backup::unverified_snapshot) or cannot
    /// be loaded. Otherwise as [`recover`](Groups::recover).
    pub async fn restore(
        &self,
        group: GroupId,
        hosts: ReplicaSet,
        at: LogId,
        snapshot: impl Read + Send + 'static,
    ) -> Result<RecoveredGroup, GroupError> {
        self.check_loss(group, &hosts).await.map(drop)?;
        let host = self.host.upgrade().ok_or(GroupError::Stopped)?;
        let restored = blocking(move || host.load_snapshot(group, at, snapshot)).await;
        let restored = Arc::new(restored.map_err(|error| GroupError::Snapshot(group, error.to_string()))?);
        // Loading may have taken long.
        let (version, _, reports) = self.check_loss(group, &hosts).await?;
        self.host
            .upgrade()
            .ok_or(GroupError::Stopped)?
            .restores
            .offer(version, &restored, &self.catalog)?;
        let result = RecoveredGroup {
            group,
            source: self.id(),
            last_log: at,
            commit: at.index,
            lost: reports.into_keys().collect(),
        };
        let result = self.finish_recovery(result, version, true, hosts).await;
        if let (Err(GroupError::Refused(_)), Some(host)) = (&result, self.host.upgrade()) {
            lock(&host.restores.0).retain(|_, (_, other)| !Arc::ptr_eq(other, &restored));
        }
        result
    }

    /// Checks that a group has no majority, or no usable voter. Returns its version, its placement, and what is left of it.
    async fn check_loss(
        &self,
        group: GroupId,
        hosts: &ReplicaSet,
    ) -> Result<(u64, Result<Placement, CatalogError>, Reports), GroupError> {
        if group == GroupId::ZERO || group == HOST {
            return Err(CatalogError::Reserved(group).into());
        }
        self.check_finalized().await?;
        self.check_hosts(&Vec::from_iter(hosts.hosts())).await?;
        let began = Instant::now();
        while let Some(host) = hosts.hosts().find(|host| !self.router.is_up(*host)) {
            if began.elapsed() >= self.config.timeout {
                return Err(GroupError::HostDown(host));
            }
            tokio::time::sleep(self.config.heartbeat).await;
        }
        let version = self.catalog.lock().version(group);
        let (placement, mut reports) = (self.placement(group), Reports::new());
        if let Ok(placement) = &placement {
            reports = self.confirmed_reports(group, placement).await?;
            if has_quorum(placement, &reports) && stranded_voter(placement, &reports).is_none() {
                return Err(GroupError::HasQuorum(group));
            }
            if let Some((&host, report)) = reports.iter().find(|(_, report)| is_unseen(&report.state)) {
                return Err(GroupError::Undecided {
                    group,
                    host,
                    state: report.state.clone(),
                });
            }
        }
        Ok((version, placement, reports))
    }

    async fn finish_recovery(
        &self,
        result: RecoveredGroup,
        version: u64,
        is_restore: bool,
        hosts: ReplicaSet,
    ) -> Result<RecoveredGroup, GroupError> {
        let RecoveredGroup { group, source, .. } = result;
        self.submit(Command::Recover {
            group,
            version,
            source,
            is_restore,
            hosts: hosts.clone(),
        })
        .await?;
        tracing::warn!("{result}");
        match self
            .settled(group, Outages::Report, |wanted| *wanted == hosts)
            .await
        {
            Ok(()) => Ok(result),
            Err(error) => Err(GroupError::Unfinished(Box::new(result), Box::new(error))),
        }
    }
}

impl<S: StateMachine> Host<S> {
    fn load_snapshot(&self, group: GroupId, at: LogId, snapshot: impl Read) -> io::Result<Restored> {
        if at.index == Index::ZERO || at.term == Term::ZERO || at.index.0.max(at.term.0) > u64::MAX / 2 {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("{at} is not the position of a snapshot"),
            ));
        }
        let disk = self.files.of(group, NodeId(quorate_dir::random()? | 1 << 63));
        let mut restored = Restored {
            group,
            at,
            disk,
            lane: self.pool.lane(),
        };
        let load = || {
            let mut snapshot = Unsealer::open(snapshot, at)?;
            let mut machine = (self.open)(group, restored.disk.clone())?;
            machine.restore(at, &mut snapshot)?;
            snapshot.finish()?;
            machine_failure::end_batch(&mut machine)?;
            let raised = skip_lost_indexes(&mut machine)?;
            // The log begins there, so a restart could not repeat the step.
            match flush(&mut machine) {
                Flush::Done if machine.durable() >= raised.index => Ok(raised),
                // The machine may flush in the background.
                Flush::Done => {
                    crate::replay::flush(&mut machine, self.config.shutdown_timeout()).map(|()| raised)
                }
                Flush::NoSpace => Err(io::ErrorKind::StorageFull.into()),
                Flush::Failed(error) => Err(error),
            }
        };
        restored.at = catch_panic(|| Ok(load())).map_err(io::Error::other)??;
        Ok(restored)
    }

    /// Creates the source of a restore. Its files come first, since a start removes files that have no log.
    pub(super) async fn install(
        &self,
        (recovery, restored): (Recovery, Arc<Restored>),
        label: &Label,
        disk: Arc<ReplicaDisk>,
    ) -> Result<Box<Boot>, Fatal> {
        let (group, records) = (restored.group, recovery.begin_log(restored.at));
        let moved = restored
            .lane
            .clone()
            .run(move || restored.disk.move_to(&disk))
            .await;
        or_stopping(moved)
            .await
            .map_err(|error| Fatal::Stage(error.to_string()))?;
        let label = label.encode();
        Ok(self
            .change_log(
                group,
                vec![
                    GroupOp::Create { group, label },
                    GroupOp::Write { group, records },
                ],
            )
            .await)
    }

    /// Makes the stopped source of a recovery the only member of its group.
    pub(super) async fn continue_alone(
        &self,
        group: GroupId,
        recovery: Recovery,
    ) -> Result<Box<Boot>, Fatal> {
        let log = or_stopping(self.log.load(group).await).await.survey();
        let mut records = recovery.continue_log(&log.map_err(|error| Fatal::Node(error.to_string()))?);
        if self.level.load(Acquire) >= SKIP_LEVEL {
            skip::require(&mut records);
        }
        Ok(self
            .change_log(group, vec![GroupOp::Write { group, records }])
            .await)
    }

    pub(super) async fn change_log(&self, group: GroupId, ops: Vec<GroupOp>) -> Box<Boot> {
        or_stopping(self.log.change(ops).await.then_some(())).await;
        or_stopping(self.log.load(group).await).await
    }
}

/// Without a result the host is stopping, which ends the caller's task.
pub(super) async fn or_stopping<T>(result: Option<T>) -> T {
    match result {
        Some(result) => result,
        None => std::future::pending().await,
    }
}
