//! The life of one replica, as one task: open its state machine, run its driver, and delete it when the catalog
//! no longer needs it. A failure at any step concerns only this replica.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU32};

use quorate_base::{Damage, DamageKind, Disk, GroupId, Index, NodeId, StateMachine};
use quorate_dir::displaced::state::StateDisk;
use quorate_dir::repairs::MachineDisk;
use quorate_dir::{StartError, dispute};
use quorate_node::displaced::Disposal;
use quorate_node::event::MachineOp;
use quorate_node::groups::{Hosted, Label};
use quorate_node::history::History;
use quorate_node::supervisor::Fault;
use quorate_node::{Boot, BootError, Node};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::time::Instant;

use super::catalog::SharedCatalog;
use super::files::{Files, ReplicaDisk};
use super::recovery::Restores;
use super::skip::{self, Source};
use super::slots::{FailedState, Slot, Slots};
use crate::config::Config;
use crate::config::tuning::{Tuning, node_config};
use crate::error::Fatal;
use crate::group::driver::{Attachment, DirectoryGuard, Driver, HostedReplica, Machine, Parts, Sharing};
use crate::group::handle::{Ending, Handle, Hosting, Shared};
use crate::group::inbox::Done;
use crate::host::census::GroupEvent;
use crate::host::disk_thread::{GroupLog, HostLog};
use crate::host::executor::Spawner;
use crate::host::flusher::Flusher;
use crate::host::peer::requests::PeerRequests;
use crate::host::pool::{Lane, Pool};
use crate::host::router::{Route, Router};
use crate::host::staging::Staging;
use crate::host::work::{Report, Reports, catch_panic, catch_task_panic};
use crate::metrics::Metrics;

/// The entries that wait for one state machine may take this fraction of the log's budget.
const BACKLOG_FRACTION: u64 = 16;

/// Opens the state machine of a group.
pub(crate) type Open<S> = Box<dyn Fn(GroupId, Arc<dyn Disk>) -> io::Result<S> + Send + Sync>;

/// What the replicas of a host share.
pub(crate) struct Host<S: StateMachine> {
    /// Without the list of members, of which each replica would keep a copy.
    pub config: Arc<Config>,
    pub tuning: Tuning,
    pub open: Open<S>,
    pub router: Arc<Router>,
    pub slots: Arc<Slots<S>>,
    pub catalog: Arc<SharedCatalog>,
    /// The catalog has caught up since the start, or the host has stopped waiting for that.
    pub admits: AtomicBool,
    pub log: HostLog,
    pub files: Arc<Files>,
    pub pool: Arc<Pool>,
    /// The committed feature level of group 0.
    pub level: Arc<AtomicU32>,
    /// The history of group 0, which identifies the cluster in backups.
    pub history: watch::Receiver<History>,
    pub restores: Restores,
    pub snapshots: Arc<Semaphore>,
    pub executor: Spawner,
    pub runtime: tokio::runtime::Handle,
    pub metrics: Arc<Metrics>,
    pub requests: Arc<PeerRequests>,
    pub guard: Arc<DirectoryGuard>,
}

/// A replica before it runs.
pub(crate) struct Plan {
    pub group: GroupId,
    pub label: Label,
    /// Its records, or `None` if it is not in the log yet.
    pub stored: Option<Box<Boot>>,
    /// Differs between all replicas and runs.
    pub nonce: u64,
    /// Dropped when the replica runs or has failed.
    pub starting: Option<mpsc::Sender<()>>,
}

struct Opened<S> {
    node: Node,
    machine: S,
    first: Vec<MachineOp>,
    is_disputed: bool,
    states: StateDisk,
}

/// A state machine that has not been checked against its log yet.
pub(crate) struct OpenState<S> {
    pub machine: Box<S>,
    pub is_disputed: bool,
    pub states: StateDisk,
}

/// What remains of a replica after its driver has ended.
struct Remains {
    log: GroupLog,
    machine_gone: Option<oneshot::Receiver<()>>,
}

impl Remains {
    /// Waits until the state machine has been dropped. Cancel-safe.
    async fn release(&mut self) {
        if let Some(gone) = &mut self.machine_gone {
            let _ = gone.await;
        }
        self.machine_gone = None;
    }
}

/// Why a replica cannot be opened.
pub(crate) struct OpenError {
    fatal: Fatal,
    /// Without this, its data may be intact.
    damage: Option<Damage>,
}

impl OpenError {
    fn record(self, state: &mut FailedState) -> Fatal {
        state.damage = self.damage.map(|damage| damage.kind());
        self.fatal
    }
}

impl From<Fatal> for OpenError {
    fn from(fatal: Fatal) -> OpenError {
        OpenError { fatal, damage: None }
    }
}

impl From<BootError> for OpenError {
    /// The texts of three errors tell a member to rejoin, which a replica cannot do.
    fn from(error: BootError) -> OpenError {
        let why = match &error {
            BootError::CommitLost { commit, last } => {
                format!("the log ends at entry {last}, but entry {commit} was committed")
            }
            BootError::MachineAhead { machine, last } => {
                format!("the state has applied entry {machine}, but the log ends at entry {last}")
            }
            BootError::MachineBehind { machine, base } => {
                format!("the state has applied entry {machine}, but the log starts after entry {base}")
            }
            other => other.to_string(),
        };
        let is_missing = matches!(error, BootError::MachineBehind { .. });
        OpenError {
            damage: is_missing.then(|| Damage::new(DamageKind::Missing, why.clone())),
            fatal: Fatal::Node(why),
        }
    }
}

/// Names the group in an error about its replica. The remedy depends on the other replicas.
fn explain(group: GroupId, mut fatal: Fatal) -> Fatal {
    if let Fatal::Stage(why)
    | Fatal::Machine(Fault { evidence: why, .. })
    | Fatal::Node(why)
    | Fatal::Panic(why) = &mut fatal
    {
        *why = format!("group {group}: {why}. `Groups::diagnose` names the remedy");
    }
    fatal
}

/// The state of a replica whose driver has failed.
fn failed_state<S: StateMachine>(shared: &Shared<S>) -> FailedState {
    let hosting = shared.hosting.as_ref().expect("a replica has a host");
    let applied = Index(shared.log.applied.load(SeqCst));
    // An empty state has nothing to keep, and its report would look like that of a replica that cannot start.
    let has_diverged = hosting.has_diverged.load(SeqCst) && applied > Index::ZERO;
    let damage = has_diverged.then_some(DamageKind::Diverged);
    FailedState { damage, applied }
}

impl<S: StateMachine> Host<S> {
    /// Runs a replica until `obsolete` resolves, and deletes it. Returns its group.
    pub(crate) async fn live(self: Arc<Self>, mut plan: Plan, obsolete: oneshot::Receiver<()>) -> GroupId {
        let (group, id) = (plan.group, plan.label.id());
        let (disk, lane) = (self.files.of(group, id), self.pool.lane());
        let mut obsolete = std::pin::pin!(async {
            // A host that stops drops the sender, and must delete nothing.
            if obsolete.await.is_err() {
                std::future::pending().await
            }
        });
        let (mut remains, mut starting, mut state) = (None, plan.starting.take(), FailedState::default());
        let ended = tokio::select! {
            biased;
            () = &mut obsolete => None,
            ended = catch_task_panic(self.run(plan, (&disk, &lane), &mut remains, &mut starting, &mut state)) => Some(ended),
        };
        let is_obsolete = ended.is_none();
        if let Some(result) = ended {
            self.record_end(group, id, result, state);
        }
        drop(starting);
        if !is_obsolete {
            obsolete.await;
        }
        self.router.set_route(group, None);
        self.slots.set(group, Some(Slot::Idle));
        self.delete(group, disk, lane, remains).await;
        group
    }

    fn record_end(&self, group: GroupId, id: NodeId, result: Result<(), Fatal>, state: FailedState) {
        // Also after a clean stop: a peer that restarts has missed the farewell, and would never sleep.
        self.router.set_route(group, Some(Route::Failed(id)));
        let fatal = match result {
            Ok(()) | Err(Fatal::Removed) => return self.slots.set(group, Some(Slot::Stopped)),
            Err(fatal) => Arc::new(explain(group, fatal)),
        };
        tracing::error!(%fatal, "the replica of this group has failed; the other groups continue");
        self.slots.set(group, Some(Slot::Failed(fatal.clone(), state)));
        self.router.events.announce(GroupEvent::Failed(group, fatal));
    }

    async fn run(
        self: &Arc<Self>,
        plan: Plan,
        (disk, lane): (&Arc<ReplicaDisk>, &Lane),
        remains: &mut Option<Remains>,
        starting: &mut Option<mpsc::Sender<()>>,
        state: &mut FailedState,
    ) -> Result<(), Fatal> {
        let Plan {
            group,
            label,
            mut stored,
            mut nonce,
            ..
        } = plan;
        if let Some(restored) = self.restores.take(group, label.id(), &self.catalog) {
            stored = Some(Box::pin(self.install(restored, &label, disk.clone())).await?);
        }
        loop {
            if let Some(end) = stored.as_deref().and_then(skip::due).map(Box::new)
                && let Some(boot) = stored.take()
            {
                let log = self
                    .log
                    .group(group, Arc::new(drop), lane.clone(), Staging::new(disk.clone()));
                let source = Source {
                    host: self,
                    group,
                    disk,
                    lane,
                    log: log.source(),
                };
                // A deletion must cancel the reads that are still queued.
                *remains = Some(Remains {
                    log,
                    machine_gone: None,
                });
                let skipped = Box::pin(source.skip(label.clone(), (boot, *end), nonce, starting)).await;
                stored = Some(skipped.map_err(|error| error.record(state))?);
            }
            let new_label = stored.is_none().then(|| label.encode());
            let (host, own_disk, own_label) = (self.clone(), disk.clone(), label.clone());
            let open = move || host.open(group, &own_label, stored.unwrap_or_default(), nonce, own_disk);
            let Some(opened) = lane.run(|| catch_panic(|| Ok(open()))).await else {
                return Ok(());
            };
            let opened = opened?.map_err(|error| error.record(state))?;
            let (driver, first, shared) = self.assemble(group, opened, (disk, lane), remains);
            let remains = remains.as_mut().expect("it is assembled");
            if let Some(label) = new_label {
                remains.log.create(label);
            }
            let ending = Ending(shared.clone());
            self.router.set_route(group, Some(Route::To(shared.reports())));
            self.send_placement(group, label.id());
            *starting = None;
            driver
                .run(first)
                .await
                .inspect_err(|_| *state = failed_state(&shared))?;
            let Some(&recovery) = shared.hosting.as_ref().and_then(|hosting| hosting.recovery.get()) else {
                return Ok(());
            };
            self.slots.set(group, Some(Slot::Idle));
            drop(ending);
            remains.release().await;
            stored = Some(Box::pin(self.continue_alone(group, recovery)).await?);
            nonce = nonce.wrapping_add(1 << 48);
        }
    }

    /// Tells a running replica its placement, and then whether it may take requests.
    pub(crate) fn send_placement(&self, group: GroupId, id: NodeId) {
        // This is read first, so that the placement is at least as recent.
        let admits = self.admits.load(SeqCst);
        let catalog = self.catalog.lock();
        let (placement, is_obsolete) = (catalog.placement(group).cloned(), catalog.is_obsolete(group, id));
        drop(catalog);
        if let Ok(placement) = placement {
            self.router.report(group, Report::Placement(placement));
        }
        if admits && !is_obsolete {
            self.router.report(group, Report::Admitted);
        }
    }

    fn open(
        &self,
        group: GroupId,
        label: &Label,
        mut boot: Box<Boot>,
        nonce: u64,
        disk: Arc<ReplicaDisk>,
    ) -> Result<Box<Opened<S>>, OpenError> {
        let _runtime = self.runtime.enter();
        let OpenState {
            machine,
            is_disputed,
            states,
        } = self.open_state(group, label, &mut boot, nonce, &disk)?;
        let mut defaults = Hosted::node_config(label.id(), nonce, nonce);
        defaults.lag_bytes = self.tuning.log_budget / BACKLOG_FRACTION;
        let config = node_config(&self.config, self.tuning, defaults);
        let (node, first) = boot.finish(config, label.initial(), machine.applied(), machine.durable())?;
        Ok(Box::new(Opened {
            node,
            machine: *machine,
            first,
            is_disputed,
            states,
        }))
    }

    pub(crate) fn open_state(
        &self,
        group: GroupId,
        label: &Label,
        boot: &mut Boot,
        nonce: u64,
        disk: &Arc<ReplicaDisk>,
    ) -> Result<OpenState<S>, OpenError> {
        let states = disk.state_disk();
        states.recover();
        // An only voter, such as the source of a recovery, has no peer to rebuild its state from.
        let can_replay = self.tuning.repair_limit.count > 0
            && !boot.has_other_voter(label.id())
            && boot.base() == Index::ZERO;
        let mut machine = match self.open_machine(group, label, boot, disk, &states) {
            Err(OpenError {
                damage: Some(damage), ..
            }) if can_replay && damage.kind() != DamageKind::Diverged => {
                let kind = damage.kind().as_str();
                tracing::error!(group = group.0, "the state is {kind}: rebuilding it from the log");
                disk.set_aside(damage, nonce).map_err(|error| OpenError {
                    fatal: Fatal::machine(format!("cannot move its damaged state aside: {error}")),
                    damage: None,
                })?;
                self.metrics.repairs_started.add(1);
                let machine = self.open_machine(group, label, boot, disk, &states)?;
                self.metrics.repairs_completed.add(1);
                machine
            }
            opened => opened?,
        };
        let is_disputed = dispute::resume(&**disk, &mut machine).map_err(|error| OpenError {
            fatal: Fatal::machine(format!("cannot keep its disputed state: {error}")),
            damage: None,
        })?;
        // Setting a state aside ends its dispute.
        states.note(Disposal::of(is_disputed, false));
        Ok(OpenState {
            machine: Box::new(machine),
            is_disputed,
            states,
        })
    }

    /// Also tells `boot` whether the machine needs a repair.
    fn open_machine(
        &self,
        group: GroupId,
        label: &Label,
        boot: &mut Boot,
        disk: &ReplicaDisk,
        states: &StateDisk,
    ) -> Result<S, OpenError> {
        let limit = self.tuning.repair_limit;
        let machine_disk = MachineDisk::new(
            Arc::new(states.clone()),
            limit.count > 0 && boot.has_other_voter(label.id()),
        );
        let machine = (self.open)(group, machine_disk.clone()).map_err(|error| OpenError {
            fatal: Fatal::machine(format!("cannot open it: {error}")),
            damage: Damage::of(&error).cloned(),
        })?;
        let setup = machine_disk.setup(&|name| self.config.data_dir.join(disk.full(name)), limit);
        let setup = setup.map_err(|error| OpenError {
            fatal: Fatal::Node(error.to_string()),
            damage: match &error {
                StartError::Machine(error) => Damage::of(error).cloned(),
                _ => None,
            },
        })?;
        if let Some(setup) = setup {
            boot.enable_repair(setup);
        }
        Ok(machine)
    }

    #[expect(
        clippy::boxed_local,
        reason = "unboxed, it would enlarge the task of every replica"
    )]
    fn assemble(
        &self,
        group: GroupId,
        opened: Box<Opened<S>>,
        (disk, lane): (&Arc<ReplicaDisk>, &Lane),
        remains: &mut Option<Remains>,
    ) -> (Box<Driver<S>>, Vec<MachineOp>, Arc<Shared<S>>) {
        let Opened {
            mut node,
            machine,
            first,
            is_disputed,
            states,
        } = *opened;
        let hosting = Hosting {
            group,
            share: self.router.budget.share(),
            level: self.level.clone(),
            history: self.history.clone(),
            is_blocked: false.into(),
            log_base: node.raft().log().base().last.index.0.into(),
            is_superseded: false.into(),
            has_diverged: false.into(),
            recovery: Default::default(),
        };
        let shared = Shared::new(
            &self.config,
            self.metrics.clone(),
            self.requests.clone(),
            Some(hosting),
        );
        let (reports, flushed): (Reports, _) = (shared.reports(), shared.clone());
        let log = self
            .log
            .group(group, reports, lane.clone(), Staging::new(disk.clone()));
        let (guard, machine_gone) = DirectoryGuard::new(self.guard.clone());
        let mut seat = HostedReplica::new(group, &mut node, self.router.clone(), log.clone());
        seat.is_disputed = is_disputed;
        let (slots, router, handle) = (
            self.slots.clone(),
            self.router.clone(),
            Handle::new(shared.clone()),
        );
        seat.on_joined = Some(Box::new(move || {
            slots.set(group, Some(Slot::Running(handle)));
            router.events.announce(GroupEvent::Started(group));
        }));
        let joined = seat.on_joined.take_if(|_| seat.hosted.has_joined(&node));
        *remains = Some(Remains {
            log,
            machine_gone: Some(machine_gone),
        });
        let sharing = Sharing {
            snapshots: self.snapshots.clone(),
            lane: lane.clone(),
        };
        let report = move |done| flushed.inbox.done(Done::Flushed(done));
        let machine = Machine {
            machine,
            flusher: Flusher::on(lane.clone(), states, report),
            executor: self.executor.clone(),
            runtime: self.runtime.clone(),
            guard,
            sharing: Some(sharing),
        };
        let parts = Parts {
            config: &self.config,
            node,
            machine,
            attachment: Attachment::Hosted(Box::new(seat)),
            known_addresses: Default::default(),
            shared: shared.clone(),
            began: Instant::now(),
        };
        let driver = Driver::new(parts);
        match joined {
            Some(joined) => joined(),
            None => self
                .slots
                .set(group, Some(Slot::Joining(Handle::new(shared.clone())))),
        }
        (driver, first, shared)
    }

    /// The records go before the files. Files without records are removed at the next start, but records without
    /// their files would look like corruption.
    async fn delete(&self, group: GroupId, disk: Arc<ReplicaDisk>, lane: Lane, remains: Option<Remains>) {
        let mut log = None;
        if let Some(mut remains) = remains {
            remains.release().await;
            log = Some(remains.log);
        }
        if !self.log.remove(group, log).await {
            // The log has failed, and the host is stopping.
            return std::future::pending().await;
        }
        if let Some(Err(error)) = lane.run(move || disk.clear()).await {
            tracing::warn!(%error, "cannot remove the files of a deleted group: the next start tries again");
        }
        self.slots.set(group, None);
        self.router.events.announce(GroupEvent::Deleted(group));
    }
}
