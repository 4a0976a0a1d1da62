//! Configures a node or a host with many groups, and starts it.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::{Disk, GroupId, NodeId, Shrink, StateMachine};
use quorate_dir::StartError;
use quorate_dir::identity::Identity;
use quorate_dir::inspect::identity_in;
use quorate_dir::kind::Kind;
use quorate_net::Transport;
#[cfg(feature = "tls")]
use quorate_net::tls::TlsOptions;
use quorate_node::repair::RepairLimit;
use tokio::runtime::{Handle as Runtime, RuntimeFlavor};
use tracing::{Instrument, Span};

use crate::config::Config;
use crate::config::tuning::Tuning;
use crate::group::handle::Handle;
use crate::group::witness::WitnessStore;
use crate::groups::Groups;
use crate::lifecycle::join::Joined;
use crate::lifecycle::start::opened::Opened;
use crate::lifecycle::start::{Connections, Extension, Resources, Running, Site, plain};
use crate::membership::Member;

#[derive(Debug, Default)]
struct WitnessOptions {
    store: Option<Arc<dyn WitnessStore>>,
    initial: Option<String>,
}

/// Configures and starts a node.
///
/// ```no_run
/// use quorate::{Builder, Checkpointed, NodeId};
/// # use quorate::State;
/// # async fn build<Counter: State + Default>() -> Result<(), Box<dyn std::error::Error>> {
/// let (node, running) = Builder::new(NodeId(1), 42, "data/n1")
///     .member(NodeId(1), "10.0.0.1:7000")
///     .member(NodeId(2), "10.0.0.2:7000")
///     .member(NodeId(3), "10.0.0.3:7000")
///     .listen("10.0.0.1:7000".parse()?)
///     .start(|disk| Checkpointed::open(disk, Counter::default()))
///     .await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Builder {
    pub(crate) config: Config,
    pub(crate) resources: Resources,
    tuning: Tuning,
    witness: WitnessOptions,
    #[cfg(feature = "tls")]
    pub(crate) tls: Option<TlsOptions>,
}

impl From<Config> for Builder {
    fn from(config: Config) -> Builder {
        Builder::with(config, Resources::default())
    }
}

impl Builder {
    pub(crate) fn with(config: Config, resources: Resources) -> Builder {
        let tuning = Tuning {
            retention: None,
            memory: 256 << 20,
            log_budget: 256 << 20,
            finalize_after: Some(Duration::from_nanos(quorate_node::FINALIZE_AFTER)),
            repair_limit: RepairLimit::new(3, 3600),
            replace_after: None,
            snapshot_rate: None,
            shrink: Shrink::default(),
        };
        Builder {
            config,
            resources,
            tuning,
            witness: WitnessOptions::default(),
            #[cfg(feature = "tls")]
            tls: None,
        }
    }

    /// The member `id` of the cluster `cluster`, with its data in `data_dir`. See [`Config::new`] for the
    /// defaults.
    pub fn new(id: NodeId, cluster: u64, data_dir: impl Into<PathBuf>) -> Builder {
        let name = format!("n{id}");
        Config::new(id, cluster, name, BTreeMap::<_, Member>::new(), data_dir).into()
    }

    /// A member that was [added](crate::MemberChange::AddLearner) to a running cluster, with an empty
    /// directory. `joined` is the result of [`join`](crate::join). This is for the first start only. Later
    /// starts use [`resume`](Builder::resume), which needs no answer from other members.
    pub fn joining(joined: Joined, data_dir: impl Into<PathBuf>) -> Builder {
        let mut builder = Builder::new(joined.id, joined.cluster, data_dir);
        builder.config.members = joined.members;
        builder.config.join = true;
        builder
    }

    /// The member whose data is in `data_dir`. The directory has its cluster, id and name, and the others'
    /// addresses. `None` if no node has run there: then found a cluster with [`new`](Builder::new), or
    /// [join](Builder::joining) one. If the member has moved, set its new address, see [`Config::members`].
    ///
    /// # Errors
    /// If the directory cannot be read or is damaged.
    pub fn resume(data_dir: impl Into<PathBuf>) -> Result<Option<Builder>, StartError> {
        let dir = data_dir.into();
        // Without a log the node has never sent anything, and may begin again.
        let Some(identity) = identity_in(&dir)?.filter(Identity::founded) else {
            return Ok(None);
        };
        let mut builder = Builder::new(identity.member(), identity.cluster(), dir);
        let config = &mut builder.config;
        config.name = identity.name().to_owned();
        config.token = identity.token().map(str::to_owned);
        config.join = identity.joins();
        let described = |(id, addresses)| {
            let member = Member {
                addresses,
                ..Member::default()
            };
            (id, member)
        };
        config.members = identity.members().into_iter().map(described).collect();
        Ok(Some(builder))
    }

    /// Adds one of the founding members, with the address of its peer listener (`host:port`). Call it for
    /// each of them, this one included.
    pub fn member(mut self, id: NodeId, member: impl Into<Member>) -> Builder {
        self.config.members.insert(id, member.into());
        self
    }

    /// Listens for peers on this address.
    pub fn listen(mut self, address: SocketAddr) -> Builder {
        self.config.listen_peers.push(address);
        self
    }

    /// Listens for peers on a socket that is already bound.
    pub fn listener(mut self, listener: TcpListener) -> Builder {
        self.resources.listeners.push(listener);
        self
    }

    /// Connects the members over this transport in place of TCP. The transport also listens by itself.
    pub fn transport(mut self, transport: Arc<dyn Transport>) -> Builder {
        self.config.transport = Some(transport);
        self
    }

    /// Connects the members over TLS. All of them need this, with certificates of the same authorities. Their
    /// addresses stay `host:port`, and the certificate of each must be valid for its `host`. Renewed files
    /// apply to new connections, without a restart.
    ///
    /// ```no_run
    /// # use quorate::{Builder, NodeId, tls::TlsOptions};
    /// # let builder = Builder::new(NodeId(1), 42, "data/n1");
    /// builder.tls(TlsOptions::mutual("n1.crt", "n1.key", "ca.crt"))
    /// # ;
    /// ```
    #[cfg(feature = "tls")]
    pub fn tls(mut self, options: TlsOptions) -> Builder {
        self.tls = Some(options);
        self
    }

    /// Uses this disk in place of the data directory. That directory is then neither locked nor touched.
    pub fn disk(mut self, disk: Arc<dyn Disk>) -> Builder {
        self.resources.disk = Some(disk);
        self
    }

    /// Changes any other field of the configuration: `.configure(|config| config.timeout =
    /// Duration::from_secs(2))`.
    pub fn configure(mut self, set: impl FnOnce(&mut Config)) -> Builder {
        set(&mut self.config);
        self
    }

    /// How much of the log is kept for slow followers after the state machine has made it durable: at most this
    /// many entries, and at most this many bytes. A follower that misses more needs a snapshot. The default is
    /// 50,000 entries and 16 MiB, and 1,000 entries and 256 KiB for each of [many groups](Builder::start_groups).
    pub fn log_retention(mut self, entries: u64, bytes: u64) -> Builder {
        self.tuning.retention = Some((entries, bytes));
        self
    }

    /// How long all members must have run a new release before this node, if it leads, finalizes the upgrade. Until
    /// then, members can return to the previous release. With `None`, only [`Handle::finalize_upgrade`] does that.
    /// The default is a day.
    pub fn finalize_after(mut self, period: Option<Duration>) -> Builder {
        self.tuning.finalize_after = period;
        self
    }

    /// How often a [damaged](crate::Damage) state machine is rebuilt from a peer. A member that needs more than
    /// `count` repairs within `period`, also across restarts, probably has failing hardware, and ends with
    /// [`Fatal::Machine`](crate::Fatal::Machine). The default is 3 per hour, and 0 turns repair off.
    /// With [many groups](Builder::start_groups), the limit applies to each replica, and the catalog is not repaired.
    pub fn repair_limit(mut self, count: u32, period: Duration) -> Builder {
        self.tuning.repair_limit = RepairLimit::new(count, period.as_secs());
        self
    }

    /// The bytes per second of all snapshots that this member sends, or each of its groups if it has
    /// [many](Builder::start_groups). The default is 64 MiB.
    pub fn snapshot_rate(mut self, bytes_per_second: u64) -> Builder {
        self.tuning.snapshot_rate = Some(bytes_per_second);
        self
    }

    /// Lowers the sizes of the node's caches, buffers and log segments, for tests.
    #[doc(hidden)]
    pub fn shrink(mut self, shrink: Shrink) -> Builder {
        self.tuning.shrink = shrink;
        self
    }

    /// How this node reaches the cluster's [witness](Handle::add_witness). It is not used while there is none.
    pub fn witness_store(mut self, store: Arc<dyn WitnessStore>) -> Builder {
        self.witness.store = Some(store);
        self
    }

    /// Makes this node, if it leads, add a witness at this location of its [store](Builder::witness_store), unless the
    /// cluster has or has had one. [`Handle::witness`] shows the outcome.
    pub fn initial_witness(mut self, location: impl Into<String>) -> Builder {
        self.witness.initial = Some(location.into());
        self
    }

    /// For [`start_groups`](Builder::start_groups): the memory that all groups together may use for requests and
    /// for entries on their way to the disk, the followers and the state machines. Requests beyond it fail with
    /// [`Reason::Busy`](crate::Reason::Busy). The groups' states and their fixed cost are not included. The default
    /// is 256 MiB.
    pub fn memory(mut self, bytes: usize) -> Builder {
        self.tuning.memory = bytes;
        self
    }

    /// For [`start_groups`](Builder::start_groups): the size above which the shared log is cleaned. Groups with
    /// much in its oldest part then write a checkpoint. The default is 256 MiB, and the minimum 64 MiB.
    pub fn log_budget(mut self, bytes: u64) -> Builder {
        self.tuning.log_budget = bytes;
        self
    }

    /// For [`start_groups`](Builder::start_groups): moves the replicas of a host that has been unreachable for this long
    /// to other hosts. Only the catalog's leader does that, so set it on all hosts. By default nothing moves by itself.
    pub fn replace_after(mut self, period: Duration) -> Builder {
        self.tuning.replace_after = Some(period);
        self
    }

    /// Starts the node, as [`start`](crate::start) does.
    ///
    /// # Errors
    /// If the node cannot start; nothing is left running then.
    pub async fn start<S: StateMachine>(
        mut self,
        open: impl FnOnce(Arc<dyn Disk>) -> io::Result<S>,
    ) -> Result<(Handle<S>, Running), StartError> {
        let (span, witness) = (self.span(), std::mem::take(&mut self.witness));
        let start = async {
            let mut site = self.prepare(span.clone()).await?;
            let opened = site
                .open(Kind::OneGroup, |disk| std::future::ready(open(disk)))
                .await?;
            launch(site, *opened, witness)
        };
        start.instrument(span.clone()).await
    }

    /// Like [`start`](Builder::start), but `open` runs on the blocking pool too. Use this if opening the state
    /// machine is slow and the runtime has other work.
    ///
    /// # Errors
    /// As [`start`](Builder::start).
    pub async fn start_in_background<S: StateMachine>(
        mut self,
        open: impl FnOnce(Arc<dyn Disk>) -> io::Result<S> + Send + 'static,
    ) -> Result<(Handle<S>, Running), StartError> {
        let (span, witness) = (self.span(), std::mem::take(&mut self.witness));
        let start = async {
            let mut site = self.prepare(span.clone()).await?;
            let opened = site.open(Kind::OneGroup, site.in_background(open)).await?;
            launch(site, *opened, witness)
        };
        start.instrument(span.clone()).await
    }

    /// Starts a *host* for many groups, which share its log, threads and connections. The members are the hosts,
    /// and all of them must be started this way. Returns when the replicas in the data directory run.
    ///
    /// `open` opens the state machine of a group, on a background thread: now for each replica in the directory,
    /// and later for each that is created or moved here. The disk shows only that replica's files. If `open`
    /// fails, only that replica [fails](Groups::failure).
    ///
    /// # Errors
    /// As [`start`](Builder::start), and if the directory was created by that function.
    pub async fn start_groups<S: StateMachine>(
        self,
        open: impl Fn(GroupId, Arc<dyn Disk>) -> io::Result<S> + Send + Sync + 'static,
    ) -> Result<(Groups<S>, Running), StartError> {
        if self.witness.store.is_some() || self.witness.initial.is_some() {
            return Err(StartError::Config(
                "a host with many groups cannot have a witness".into(),
            ));
        }
        let span = self.span();
        let start =
            async { super::start::groups::start(self.prepare(span.clone()).await?, Box::new(open)).await };
        start.instrument(span.clone()).await
    }

    /// The span of the node's log messages. It has the highest level, so that no level filter hides it from one
    /// of them.
    fn span(&self) -> Span {
        tracing::error_span!("node", id = format_args!("{:x}", self.config.id.0))
    }

    async fn prepare(self, span: Span) -> Result<Site, StartError> {
        let connections: Connections = Box::new(plain);
        #[cfg(feature = "tls")]
        let connections = match self.tls {
            Some(options) => crate::lifecycle::start::secure(options, &self.config).await?,
            None => connections,
        };
        Site::prepare(self.config, self.tuning, self.resources, connections, span).await
    }
}

fn launch<S: StateMachine>(
    site: Site,
    mut opened: Opened<S>,
    witness: WitnessOptions,
) -> Result<(Handle<S>, Running), StartError> {
    let (shared, links) = site.share(&opened);
    if let Some(store) = witness.store {
        shared.witness.store.get_or_init(|| store);
    }
    if let Some(location) = witness.initial {
        opened.node.set_initial_witness(location);
    }
    let launched = site.launch(opened, (shared.clone(), links), Extension::default())?;
    let (handle, runtime) = (Handle::new(shared), Runtime::current());
    let handle = match runtime.runtime_flavor() {
        RuntimeFlavor::CurrentThread => handle.for_thread(&runtime),
        _ => handle,
    };
    Ok((handle, launched.running))
}
