//! Starts a host with many groups: group 0 as [`start`](crate::start) would, with the catalog as its state, and
//! then the replicas that the log has.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_base::{GroupId, StateMachine};
use quorate_dir::displaced::state::StateDisk;
use quorate_dir::kind::Kind;
use quorate_dir::{StartError, random};
use quorate_node::Boot;
use quorate_node::groups::{Label, Presence};
use quorate_node::handshake::AUTOMATIC_LEVEL;
use quorate_raft::Priority;
use quorate_wal::Wal;
use tokio::sync::{Semaphore, mpsc};
use tracing::Instrument;

use crate::checkpoint::Checkpointed;
use crate::config::{Config, nanos};
use crate::group::driver::DirectoryGuard;
use crate::groups::catalog::{CatalogState, SharedCatalog};
use crate::groups::files::Files;
use crate::groups::replica::{Host, Open, Plan};
use crate::groups::slots::Slots;
use crate::groups::supervisor::Supervisor;
use crate::groups::{Groups, upkeep};
use crate::host::budget::Budget;
use crate::host::pool::Pool;
use crate::host::router::Router;
use crate::host::work::blocking;
use crate::lifecycle::start::{Extension, Launched, Running, Site};

/// The threads for the groups' checkpoints and snapshots.
const POOL_THREADS: usize = 3;
/// The snapshots that a host sends at once.
const MAX_SNAPSHOTS: usize = 16;
/// The log needs an active, a spare and some full segments, of 16 MiB each.
const MIN_LOG_BUDGET: u64 = 64 << 20;

/// The replicas in the log.
type Stored = BTreeMap<GroupId, (Label, Box<Boot>)>;

pub(crate) async fn start<S: StateMachine>(
    mut site: Site,
    open: Open<S>,
) -> Result<(Groups<S>, Running), StartError> {
    let tuning = site.tuning;
    let minimum = Budget::minimum(site.config.max_proposal);
    if tuning.memory < minimum {
        let why = format!("the memory budget must be at least {minimum} bytes, for the longest command");
        return Err(StartError::Config(why));
    }
    if tuning.log_budget < MIN_LOG_BUDGET {
        return Err(StartError::Config(
            "the log budget must be at least 64 MiB".into(),
        ));
    }
    let catalog = Arc::<SharedCatalog>::default();
    let state = CatalogState::new(catalog.clone());
    let open_catalog = site.in_background(|disk| Checkpointed::open(disk, state));
    let mut opened = site.open(Kind::ManyGroups, open_catalog).await?;
    opened.wal.set_budget(tuning.log_budget);
    let (disk, dir, lock) = (
        site.states.clone(),
        site.config.data_dir.clone(),
        site.lock.clone(),
    );
    let (opened, stored, files, nonce) = blocking(move || {
        let _lock = lock;
        let (stored, files) = read_replicas(&opened.wal, disk, &dir)?;
        let nonce = random().map_err(StartError::io("generate a random number"))?;
        Ok::<_, StartError>((opened, stored, files, nonce))
    })
    .await?;

    // Priorities and finalization concern group 0. The catalog places the other groups' leaders.
    let config = Arc::new(Config {
        members: BTreeMap::new(),
        transport: None,
        priority: Priority::Normal,
        features: AUTOMATIC_LEVEL,
        ..site.config.clone()
    });
    let (shared, links) = site.share(&opened);
    let presence = Presence::new(nonce, nanos(config.heartbeat), nanos(config.election));
    let budget = Budget::new(tuning.memory);
    let (router, receivers) = Router::new(
        config.id,
        (presence, nonce),
        budget,
        links.clone(),
        shared.metrics.clone(),
    );
    let (pool, pool_gone) =
        Pool::spawn(POOL_THREADS, site.lock.clone()).map_err(StartError::io("start the flusher threads"))?;
    let (guard, machines_gone) = DirectoryGuard::new(site.lock.clone());
    let extension = Extension {
        intercept: Some(router.intercept(shared.reports())),
        released: vec![pool_gone, machines_gone],
    };
    let executor = site.executor.clone();
    let Launched { running, log } = site.launch(*opened, (shared.clone(), links), extension)?;
    router.backlog.get_or_init(|| log.backlog());

    let pool = Arc::new(pool);
    let slots = Arc::new(Slots::new());
    let host = Host {
        config: config.clone(),
        tuning,
        open,
        router: router.clone(),
        slots: slots.clone(),
        catalog: catalog.clone(),
        admits: false.into(),
        log: log.clone(),
        files,
        pool: pool.clone(),
        level: shared.level.clone(),
        history: shared.repair.history.subscribe(),
        restores: Default::default(),
        snapshots: Arc::new(Semaphore::new(MAX_SNAPSHOTS)),
        executor: executor.clone(),
        runtime: tokio::runtime::Handle::current(),
        metrics: shared.metrics.clone(),
        requests: shared.requests.clone(),
        guard: Arc::new(guard),
    };
    let root = crate::Handle::new(shared);
    let host = Arc::new(host);
    let mut supervisor = Supervisor::new(host.clone(), root.clone(), nonce);
    supervisor.keep(log.clone().submit_regularly());
    supervisor.keep(upkeep::deliver(receivers.batches));
    supervisor.keep(upkeep::propose(root.clone(), receivers.commands));
    supervisor.keep(upkeep::tick(root.clone(), log.clone()));
    supervisor.keep(upkeep::wake_in_waves(router.clone()));
    supervisor.keep(upkeep::relieve(pool, config.clone()));
    supervisor.keep(upkeep::beat(
        router.clone(),
        log.clone(),
        executor.clone(),
        config.clone(),
    ));
    let (starting, mut started) = mpsc::channel(1);
    for (group, (label, boot)) in stored {
        supervisor.start(|nonce| Plan {
            group,
            label,
            stored: Some(boot),
            nonce,
            starting: Some(starting.clone()),
        });
    }
    drop(starting);

    let groups = Groups {
        config,
        root,
        router,
        slots,
        catalog,
        host: Arc::downgrade(&{ host }),
    };
    if let Some(period) = tuning.replace_after {
        supervisor.keep(groups.clone().replace_lost_hosts(period));
    }
    quorate_env::spawn_on(
        supervisor.run(receivers.inquiries).in_current_span(),
        executor.runtime(),
    );
    let unfinished = Unfinished(Some(&groups));
    started.recv().await;
    unfinished.finish();
    log.repeat_compaction_requests();
    Ok((groups, running))
}

/// Stops the host if the caller gives up while its replicas open, since nobody else could.
struct Unfinished<'a, S: StateMachine>(Option<&'a Groups<S>>);

impl<S: StateMachine> Unfinished<'_, S> {
    fn finish(mut self) {
        if let Some(groups) = self.0.take() {
            groups.router.open();
        }
    }
}

impl<S: StateMachine> Drop for Unfinished<'_, S> {
    fn drop(&mut self) {
        if let Some(groups) = self.0 {
            groups.root.begin_shutdown();
        }
    }
}

fn read_replicas(
    wal: &Wal,
    disk: StateDisk,
    dir: &std::path::Path,
) -> Result<(Stored, Arc<Files>), StartError> {
    let mut stored = Stored::new();
    for (group, label) in wal.groups() {
        let label = Label::decode(label.clone()).map_err(|error| StartError::Boot {
            dir: dir.to_owned(),
            why: format!("cannot decode the label of group {group}: {error}"),
        })?;
        stored.insert(group, (label, Box::default()));
    }
    wal.visit_groups(&mut |group, record| {
        let (_, boot) = stored.get_mut(&group).expect("the log lists each of its groups");
        boot.record(record);
    })?;
    let is_in_log = |group, id| stored.get(&group).is_some_and(|(label, _)| label.id() == id);
    let files =
        Files::open(disk, is_in_log).map_err(StartError::io(format!("clean up {}", dir.display())))?;
    Ok((stored, files))
}
