//! Starts a replica with its background tasks, and reports when it has ended.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use quorate::{Builder, Fatal, Handle, StartError};
use quorate_env::JoinSet;
use quorate_kv::watch::{Hub, HubOptions};
use tokio::runtime::Handle as Runtime;
use tokio::sync::{Semaphore, mpsc, watch};

use crate::cluster::lifecycle::{self, JoiningMarker};
use crate::cluster::members::{self, MemberAttributes};
use crate::cluster::repair::Repairs;
use crate::cluster::{self, auto_compaction, checkpoints, consistency, space};
use crate::gate::auth::Authentication;
use crate::gate::budget::{Budget, MemoryLimit};
use crate::gate::waiters::Waiters;
use crate::gate::{Gate, flow_control};
use crate::keyspaces::consul::{self, checks};
use crate::keyspaces::etcd::{self, hub};
use crate::keyspaces::{self, zookeeper};
use crate::observers::Observers;
use crate::records::events::EventLog;
use crate::records::journal::Recorder;
use crate::records::writes::Writes;
use crate::records::{self, Records};
use crate::store::machine::KvMachine;
use crate::store::member::{MemberState, NodeConfig};
use crate::store::{Store, leases};
use crate::supervise::{first_panic, supervise};
use crate::{Common, Options, Replica, diagnostics};

/// At most this many clients get a snapshot at a time. Others wait.
const SNAPSHOTS: usize = 4;

impl Replica {
    /// Starts a member on the current tokio runtime. Requests wait until its
    /// [`Lifecycle`](crate::Lifecycle) allows them.
    ///
    /// # Errors
    /// If the node does not start. Nothing is left running then.
    // Boxed so that the node is compiled once, in this crate, and not in each crate that awaits this.
    #[inline(never)]
    pub fn start(
        node: quorate::Config,
        options: Options,
    ) -> BoxFuture<'static, Result<(Arc<Replica>, Running), StartError>> {
        Box::pin(Replica::assemble(node, options))
    }

    async fn assemble(
        node: quorate::Config,
        options: Options,
    ) -> Result<(Arc<Replica>, Running), StartError> {
        let auth = Arc::new(Authentication::new(&options.auth));
        let (events, events_out) = mpsc::unbounded_channel();
        let (limit, source) = options
            .memory_limit
            .map_or_else(MemoryLimit::detect, |limit| (limit, "configured"));
        tracing::info!(%limit, source, "memory limit");
        let budget = Arc::new(Budget::new(limit, options.stall_timeout, options.shrink));
        let (records, repairs) = (Records::default(), Arc::new(Repairs::default()));
        let (zookeeper, consul) = (
            Arc::new(zookeeper::Shared::default()),
            Arc::new(consul::Shared::default()),
        );
        let waiters = Arc::new(Waiters::default());
        let observers = Box::new(Observers {
            waiters: waiters.clone(),
            auth: auth.clone(),
            budget: budget.clone(),
            records: records.clone(),
            recorder: Recorder::new(records.journal.clone(), records.events.clone()),
            repairs: repairs.clone(),
            backup: options.archiver.clone(),
            hub: events,
            hub_backlog: Default::default(),
            consul: consul.clone(),
            zookeeper: zookeeper.clone(),
        });
        let mut config = NodeConfig::of(&node);
        let store_options = budget.store_options(quorate_kv::Options::of_member(node.id.0));
        let mut at_open = None;
        let mut builder = Builder::from(node)
            .finalize_after(options.finalize_after)
            .shrink(options.shrink);
        if let Some(disk) = &options.disk {
            builder = builder.disk(disk.clone());
        }
        if let Some((entries, bytes)) = options.log_retention {
            builder = builder.log_retention(entries, bytes);
        }
        if let Some(store) = &options.witness_store {
            builder = builder.witness_store(store.clone());
        }
        if let Some(location) = &options.initial_witness {
            builder = builder.initial_witness(location);
        }
        let builder = builder
            .snapshot_rate(options.repair.copy_rate)
            .repair_limit(options.repair.store_limit, crate::cluster::repair::LIMIT_PERIOD);
        let (handle, node) = builder
            .start(|disk| {
                let marker = JoiningMarker::open(disk.clone())?;
                let machine = KvMachine::open(disk, store_options, observers)?;
                let (revision, compacted) = (machine.kv().revision(), machine.kv().compacted_revision());
                let shared = (machine.shared(), machine.status.clone(), machine.leases.clone());
                at_open = Some((revision, compacted, shared, marker));
                Ok(machine)
            })
            .await?;
        // The IDs in the data directory count. Those in the configuration may date from before this member's
        // cluster changed.
        let owner = handle.status();
        (config.id, config.cluster) = (owner.id, owner.cluster);
        let (revision, compacted, (kv, store_status, leases), marker) =
            at_open.expect("a node that has started has opened its machine");
        handle.set_cache_overflow(budget.log_overflow());
        let hub_options = HubOptions {
            fragment_bytes: config.max_request_bytes,
            ..HubOptions::default()
        };
        let (hub, hub_task) = hub::connect(
            Hub::new(budget.hub_options(hub_options), revision, compacted)
                .with_meter(budget.events.clone())
                .with_pool(budget.event_capacity),
            handle.clone(),
            options.progress_interval,
            events_out,
            auth.clone(),
        );
        let watch_runtime = options.watch_runtime.clone().unwrap_or_else(Runtime::current);
        let (state, lifecycle) = watch::channel(marker.initial_state());
        let (fail, failed) = mpsc::channel(1);
        let cluster = cluster::Shared {
            questions: Default::default(),
            attributes: MemberAttributes::new(config.id, &config.name, options.client_urls.clone()),
            repairs,
            disk_usage: Default::default(),
            hashing: Default::default(),
            fail,
            snapshots: Arc::new(Semaphore::new(options.shrink.limit(
                "snapshots",
                SNAPSHOTS,
                1..=4,
            ))),
        };
        let member = Arc::new(MemberState {
            config,
            status: handle.subscribe(),
            store_status,
        });
        let store = Store {
            member: member.clone(),
            handle: handle.clone(),
            kv,
            off_thread: false,
            leases,
        };
        let audit_log = options.audit_log.clone();
        let common = Common {
            options: Arc::new(options),
            member,
            gate: Gate::new(store.clone(), lifecycle, auth, budget, waiters, audit_log),
            records,
        };
        let etcd = etcd::Shared {
            hub,
            may_lag: Default::default(),
            permitted: Default::default(),
        };
        let handles = Arc::new(Replica::new(
            common,
            Arc::new(cluster),
            Arc::new(etcd),
            zookeeper,
            consul,
            Arc::default(),
        ));
        let (cluster, consul) = (&handles.cluster, &handles.keyspaces.consul);
        let common = &Arc::new(Common::clone(&handles));
        let mut tasks = JoinSet::new();
        // The member stops if one of these panics.
        tasks.spawn(crate::peer_service::serve(
            handles.clone(),
            handle.peer_requests(),
        ));
        tasks.spawn(leases::run(store, common.options.lease_checkpoints));
        tasks.spawn(space::run(cluster.clone()));
        tasks.spawn(space::full_disk::run(cluster.clone()));
        tasks.spawn(lifecycle::run(cluster.clone(), state, marker));
        tasks.spawn(keyspaces::end_waits_when_refusing(handles.keyspaces.clone()));
        tasks.spawn(consul::waiters::interrupt(consul.clone()));
        tasks.spawn_on(quorate::when_woken(hub_task.run()), &watch_runtime);
        if common.options.lease_checkpoints {
            tasks.spawn(optional(common, "lease checkpoints", |common| async move {
                leases::checkpoints::run(common.own_store(), || common.gate.check_room().is_ok()).await
            }));
        }
        for task in [
            optional(common, "flow control", |common| async move {
                flow_control::run(&common.gate).await
            }),
            optional(common, "activity", records::activity::run),
            optional(common, "event log", records::events::run),
            optional(common, "revision journal", records::journal::run),
            optional(cluster, "checkpoints", checkpoints::run),
            optional(cluster, "member attributes", members::exchange_attributes),
            optional(cluster, "member publication", members::publish),
            optional(cluster, "finalization event", cluster::upgrade::announce),
            optional(cluster, "initial witness", cluster::witness::lead_if_left_out),
            optional(cluster, "auto compaction", auto_compaction::run),
            optional(cluster, "keyspace retention", cluster::retention::run),
            optional(cluster, "consistency checks", consistency::run),
            optional(cluster, "repair reports", cluster::repair::run),
            optional(cluster, "disk usage", cluster::disk_usage::run),
            optional(cluster, "limit on slow reads", space::views::run),
            optional(cluster, "scrubbing", cluster::scrub::run),
            optional(&handles.keyspaces, "replication batching", keyspaces::lag::run),
            optional(
                &handles.keyspaces.zookeeper,
                "ZooKeeper sweeper",
                zookeeper::sweeper::run,
            ),
            optional(consul, "Consul node checks", consul::node_checks::run),
            optional(consul, "Consul lock-delays", consul::delays::run),
        ] {
            tasks.spawn(task);
        }
        tasks.spawn_on(
            optional(consul, "Consul service checks", checks::run),
            &checks::runtime(consul),
        );
        tasks.spawn(optional(
            &handles.diagnostics,
            "health sampling",
            diagnostics::sample_health,
        ));
        let running = Running {
            handle,
            node,
            tasks,
            failed,
            events: handles.records.events.clone(),
            writes: handles.records.writes.clone(),
            outcome: None,
        };
        Ok((handles, running))
    }
}

/// A task that the member can serve without. It is restarted after a panic. Boxing lets all of them share
/// one copy of Tokio's task code.
fn optional<H: Send + Sync + 'static, F: Future<Output = ()> + Send + 'static>(
    handle: &Arc<H>,
    name: &'static str,
    task: fn(Arc<H>) -> F,
) -> BoxFuture<'static, ()> {
    let handle = handle.clone();
    Box::pin(supervise(name, move || task(handle.clone())))
}

/// Owns the node and the background tasks of a member. Dropping it cancels the tasks.
#[derive(Debug)]
pub struct Running {
    handle: Handle<KvMachine>,
    node: quorate::Running,
    tasks: JoinSet<()>,
    /// Why this member must stop, if one of its tasks finds a reason.
    failed: mpsc::Receiver<Fatal>,
    events: Arc<EventLog>,
    writes: Writes,
    outcome: Option<Result<(), Fatal>>,
}

impl Running {
    /// Runs a task for as long as the replica runs. If it panics, the member stops; wrap it in [`supervise`] to
    /// restart it instead.
    pub fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(task);
    }

    /// Completes when the node has ended by itself, or had to be stopped because a task panicked: a member
    /// without watches, or one whose leases never expire, looks healthy and is not. `other_panic` completes
    /// with the message of such a panic elsewhere in the process. Do not call this again after it has completed.
    ///
    /// # Errors
    /// Why the member could not continue.
    pub async fn ended(&mut self, other_panic: impl Future<Output = String>) -> Result<(), Fatal> {
        if self.outcome.is_none() {
            let ended = self.wait_for_end(other_panic).await;
            self.note_end(ended);
        }
        self.finish().await
    }

    async fn wait_for_end(&mut self, other_panic: impl Future<Output = String>) -> Result<(), Fatal> {
        let why = quorate_env::select! {
            ended = &mut self.node => return ended,
            Some(fatal) = self.failed.recv() => {
                self.handle.shutdown().await;
                return Err(fatal);
            }
            why = first_panic(&mut self.tasks) => why,
            why = other_panic => why,
        };
        tracing::error!(%why, "a part of this server panicked: stopping");
        self.handle.shutdown().await;
        Err(Fatal::Panic(why))
    }

    /// Waits for the node to end after [`Handle::shutdown`], and up to two seconds for running writes to its directory.
    /// Then cancels the tasks.
    ///
    /// # Errors
    /// If the node failed before or during the shutdown.
    pub async fn join(mut self) -> Result<(), Fatal> {
        if self.outcome.is_none() {
            let ended = (&mut self.node).await;
            self.note_end(ended);
        }
        self.finish().await
    }

    /// The outcome is stored because a `select!` may cancel the caller's next wait, and the node yields it only once.
    fn note_end(&mut self, ended: Result<(), Fatal>) {
        self.events.close(&ended);
        self.outcome = Some(ended);
    }

    async fn finish(&mut self) -> Result<(), Fatal> {
        if !matches!(self.outcome, Some(Err(Fatal::DiskHangs))) {
            self.writes.finish().await;
        }
        self.outcome.take().expect("the node has ended")
    }
}
