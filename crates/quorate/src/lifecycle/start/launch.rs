//! The second half of a start: connections, threads and the driver of group 0. It also ends them all, in order,
//! when that driver has ended.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_base::{Damage, DamageKind, StateMachine};
use quorate_dir::StartError;
use quorate_dir::refused::{self, record_of};
use quorate_env::JoinSet;
use quorate_env::thread::panic_text;
use quorate_node::Node;
use quorate_node::event::MachineOp;
use quorate_node::handshake::Gathering;
use quorate_node::supervisor::{Cause, Fault};
use tokio::runtime::Handle as Runtime;
use tokio::sync::oneshot;
use tokio::task::JoinError;
use tokio::time::Instant;
use tracing::Instrument;

use super::founders::{Founders, note_service};
use super::{Running, Site, watched_transport};
use crate::config::Config;
use crate::error::Fatal;
use crate::group::driver::{Attachment, DirectoryGuard, Driver, Machine, Parts, Root};
use crate::group::handle::{Ending, Handle, Shared};
use crate::group::inbox::Done;
use crate::host::disk_thread::{DiskThread, HostLog};
use crate::host::flusher::Flusher;
use crate::host::peer::{KnownPeersFile, Links, Network, Runtimes, Setup};
use crate::host::staging::Staging;
use crate::host::watch::{Watch, WatchedDisk};
use crate::host::work::{Report, Reports};
use crate::lifecycle::recover::retire::Retirement;
use crate::lifecycle::rejoin::stop_if_superseded;
use crate::lifecycle::start::opened::Opened;

/// What the other groups of a host add to group 0.
#[derive(Default)]
pub(crate) struct Extension {
    /// Takes the reports of the connections and of the disk thread, in place of group 0.
    pub intercept: Option<Reports>,
    /// The directory is free when all of these have resolved.
    pub released: Vec<oneshot::Receiver<()>>,
}

/// A node that runs.
pub(crate) struct Launched {
    pub running: Running,
    pub log: HostLog,
}

/// A node ready to run.
struct Assembled<S: StateMachine> {
    driver: Box<Driver<S>>,
    /// The state machine's first operations.
    first: Vec<MachineOp>,
    log: HostLog,
    /// Each resolves when its thread has released everything.
    threads: [oneshot::Receiver<()>; 3],
    /// The caller closes it at the end.
    known_peers: Arc<KnownPeersFile>,
    /// The caller waits for them before it runs the driver.
    founders: Arc<Founders>,
}

impl Site {
    pub(crate) fn launch<S: StateMachine>(
        mut self,
        mut opened: Opened<S>,
        (shared, links): (Arc<Shared<S>>, Links),
        extension: Extension,
    ) -> Result<Launched, StartError> {
        let incarnation = opened.myself.info.incarnation;
        // The hosts of many groups keep their cluster ID in a recovery.
        let may_be_superseded = extension.intercept.is_none();
        let reports = extension.intercept.unwrap_or_else(|| shared.reports());
        let watch = self.watch_directory(shared.clone())?;
        let transport_released;
        (self.transport, transport_released) = watched_transport::watch(self.transport);
        let retirement = self.retirement(&mut opened, &shared);
        let Assembled {
            driver,
            first,
            log,
            threads,
            known_peers,
            founders,
        } = self.assemble(opened, (shared.clone(), links), reports)?;
        let mut search = JoinSet::new();
        if may_be_superseded {
            let stop = stop_if_superseded(
                Handle::new(shared.clone()),
                self.transport.clone(),
                self.config.features,
            );
            search.spawn_on(stop.in_current_span(), self.executor.runtime());
        }
        let Site {
            config,
            disk: refusal_disk,
            lock,
            executor,
            own_executor,
            watched,
            ..
        } = self;
        let shutdown_timeout = config.shutdown_timeout();
        // Requests wait for the driver meanwhile, and need an answer in time.
        let max_delay = config.timeout / 2;
        let gathering = config.election.min(max_delay);
        // Dropping the set ends the driver, so the node ends with the current runtime.
        let mut task = JoinSet::new();
        let run = async move {
            founders.gather(gathering).await;
            let _retries = match retirement {
                Some(retirement) => Some(retirement.start(max_delay).await),
                None => None,
            };
            driver.run(first).await
        };
        task.spawn_on(run.in_current_span(), executor.runtime());
        let (sender, ended) = oneshot::channel();
        let ending = Ending(shared);
        let end = async move {
            // This logs the result at once, since the rest may take long.
            let mut result = driver_result(task.join_next().await.expect("the driver was spawned"));
            drop((watch, search));
            if let Some(lost) = loss_behind(&result, watched, shutdown_timeout).await {
                let fatal = data_loss(&lost);
                tracing::error!(fatal = %fatal.fault(), "the failure was caused by lost data");
                result = Err(fatal);
            }
            let refusal = match &result {
                Err(Fatal::Refused(fault)) => Some(fault.clone()),
                _ => None,
            };
            let released = async {
                // The driver's end has closed the threads' queues. The threads finish their work and release the
                // directory.
                for gone in threads.into_iter().chain(extension.released) {
                    let _ = gone.await;
                }
                known_peers.close().await;
            };
            if tokio::time::timeout(shutdown_timeout, released).await.is_err() {
                tracing::error!(
                    "the disk or the state machine is stalled: the data directory stays locked until this process exits"
                );
                result = result.and(Err(Fatal::DiskHangs));
            } else if let Some(fault) = refusal
            // A directory that was only moved is intact, and may be started again.
            && fault.cause != Cause::FilesLost
            // The node ends either way. Without the record it may start again, and is refused again. Only
            // after very many such starts do the peers no longer recognise it.
            && let Err(error) = refused::note(&*refusal_disk, incarnation, &record_of(&fault))
            {
                tracing::error!(%error, "cannot record that this data directory was rejected");
            }
            if tokio::time::timeout(shutdown_timeout, transport_released)
                .await
                .is_err()
            {
                tracing::warn!(
                    "the thread for peer connections is stalled: the peer addresses are still in use"
                );
            }
            drop(own_executor);
            drop(refusal_disk);
            drop(lock);
            drop(ending);
            let _ = sender.send(result);
        };
        quorate_env::spawn(end.in_current_span());
        Ok(Launched {
            running: Running { ended },
            log,
        })
    }

    fn retirement<S: StateMachine>(
        &self,
        opened: &mut Opened<S>,
        shared: &Arc<Shared<S>>,
    ) -> Option<Retirement<S>> {
        let own = self.config.members.get(&self.config.id);
        (!opened.former_witnesses.is_empty()).then(|| Retirement {
            pending: std::mem::take(&mut opened.former_witnesses),
            shared: shared.clone(),
            nonce: opened.myself.info.nonces.last().copied(),
            configured: own.map(|it| it.addresses.clone()).unwrap_or_default(),
            disk: self.disk.clone(),
            _lock: self.lock.clone(),
            transport: self.transport.clone(),
        })
    }

    /// Ends the node when its data is gone. The error is one after which supervisors do not restart a node,
    /// because a single node would come back as an empty cluster.
    fn watch_directory<S: StateMachine>(&self, shared: Arc<Shared<S>>) -> Result<Option<Watch>, StartError> {
        let watch = self.watched.clone().map(|disk| {
            let (node, metrics) = (shared.clone(), shared.metrics.clone());
            let repaired = move || metrics.repairs_completed.get();
            let repair = move |lost: &Path| {
                let why = format!("{} was deleted, moved or replaced", lost.display());
                shared.try_repair(Damage::new(DamageKind::Missing, why))
            };
            disk.watch(repair, repaired, move |lost| {
                node.reports()(Report::Failed(data_loss(&lost)));
            })
        });
        let failed = StartError::io("start the thread that watches the data directory");
        watch.transpose().map_err(failed)
    }

    /// Starts connections and threads, and makes the driver.
    fn assemble<S: StateMachine>(
        &self,
        opened: Opened<S>,
        (shared, links): (Arc<Shared<S>>, Links),
        reports: Reports,
    ) -> Result<Assembled<S>, StartError> {
        let Site {
            config,
            disk,
            lock,
            executor,
            ..
        } = self;
        let runtime = Runtime::current();
        let _entered = executor.runtime().enter();
        let began = Instant::now();
        let known_peers = Arc::new(KnownPeersFile::new(
            opened.known_peers,
            disk.clone(),
            lock.clone(),
            reports.clone(),
        ));
        let served = opened.myself.info.served.clone();
        let founders = Founders::new(Gathering::of(opened.node.raft()));
        let setup = Setup {
            myself: Arc::new(opened.myself),
            links: links.clone(),
            known_peers: known_peers.clone(),
            node: Box::new(Handle::new(shared.clone())),
            requests: shared.requests.clone(),
            metrics: shared.metrics.clone(),
            reports: founders.clone().watching(reports.clone()),
            transport: self.transport.clone(),
            runtimes: Runtimes {
                node: Runtime::current(),
                peers: config.peer_runtime.clone().unwrap_or_else(Runtime::current),
            },
        };
        let (network, frames) = Network::start(setup);
        quorate_env::spawn(note_service(served, shared.status.subscribe()));
        let spawned = |what| StartError::io(format!("start the {what} thread"));
        let (log, log_gone) = DiskThread::spawn(
            opened.wal,
            Staging::new(disk.clone()).with_sink(opened.machine.snapshot_sink()),
            lock.clone(),
            shared.metrics.clone(),
            reports,
            executor.clone(),
        )
        .map_err(spawned("disk"))?;
        let flushed = shared.clone();
        let (flusher, flusher_gone) = Flusher::spawn(self.states.clone(), lock.clone(), move |done| {
            flushed.inbox.done(Done::Flushed(done))
        })
        .map_err(spawned("flusher"))?;
        announce(config, &opened.node);
        let Opened {
            node,
            machine,
            first,
            known_addresses,
            ..
        } = opened;
        let (guard, machine_gone) = DirectoryGuard::new(lock.clone());
        let machine = Machine {
            machine,
            flusher,
            executor: executor.clone(),
            runtime,
            guard,
            sharing: None,
        };
        let host_log = log.for_host();
        let attachment = Attachment::Root(Root::new(config, log, links, network, frames));
        let parts = Parts {
            config,
            node,
            machine,
            attachment,
            known_addresses,
            shared,
            began,
        };
        Ok(Assembled {
            driver: Driver::new(parts),
            first,
            log: host_log,
            threads: [log_gone, flusher_gone, machine_gone],
            known_peers,
            founders,
        })
    }
}

fn announce(config: &Config, node: &Node) {
    tracing::info!(
        member = %format_args!("{:x}", config.id.0),
        cluster = %format_args!("{:x}", config.cluster),
        name = %config.name,
        last_log = %node.raft().last(),
        "started"
    );
}

fn driver_result(driver: Result<Result<(), Fatal>, JoinError>) -> Result<(), Fatal> {
    let result = match driver {
        Ok(result) => result,
        Err(error) => Err(Fatal::Panic(match error.try_into_panic() {
            Ok(panic) => panic_text(&*panic),
            Err(_) => "the runtime was shut down".to_owned(),
        })),
    };
    match &result {
        Ok(()) => tracing::info!("stopped"),
        // Remedies are added later, since the member may not need an operator.
        Err(fatal) => tracing::error!(fatal = %fatal.fault(), "stopped"),
    }
    result
}

fn data_loss(lost: &Path) -> Fatal {
    let why = format!(
        "{} was deleted, moved or replaced while the node was running",
        lost.display()
    );
    Fatal::Refused(Fault::new(Cause::FilesLost, why))
}

/// The loss of data that explains a disk error. A write can fail before the watch's next check.
async fn loss_behind(
    result: &Result<(), Fatal>,
    disk: Option<Arc<WatchedDisk>>,
    limit: Duration,
) -> Option<PathBuf> {
    let (
        Err(Fatal::Log(_) | Fatal::Stage(_) | Fatal::Peers(_) | Fatal::Machine(_) | Fatal::Node(_)),
        Some(disk),
    ) = (result, disk)
    else {
        return None;
    };
    // The disk may be stalled.
    let check = tokio::time::timeout(limit, quorate_env::spawn_blocking(move || disk.find_loss()));
    check.await.ok()?.ok()?
}
