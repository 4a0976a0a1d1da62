//! `quorate serve`: starts a server from checked settings, and shuts it down on a signal. The server itself
//! is in `quorate-server`.

mod empty_start;
mod join;
mod network;
mod rejoin;
mod shutdown;

use std::fmt::Display;
use std::net::TcpListener;
use std::path::Path;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use quorate::rejoin::{Admission, Rejoin};
use quorate::{Fatal, Handle, Joined, Membership, Owner, StartError, TcpTransport, Transport};
use quorate_server::backup::NodeConfigSource;
use quorate_server::{
    API_VERSION, Address, ConsulPort, KvMachine, Member, Port, ServeError, ServerConfig, ServerOptions,
    Serves, ZooKeeperPort, peer_url,
};

use crate::client::Failure;
use crate::data_dir::{DataDirError, Layout};
use crate::demo::partition::Partition;
use crate::flags::{self, Action, FlagErrors, Program, Values};
use crate::settings::Settings;
use crate::{data_dir, logging, notify, output, recover};
use join::{announce_joining, join};
pub use network::bind;
use network::{Certificates, cannot_listen, certificates, dead_after, transport};
use rejoin::{RecoverFrom, with_probes};
use shutdown::{Signals, closed_stdin, shutdown_requested};

/// What `quorate version` and `--version` print.
pub fn version() -> String {
    format!("quorate {}\netcd API {API_VERSION}\n", env!("CARGO_PKG_VERSION"))
}

/// What `etcd --version` prints. Scripts cut the version out of its first line.
fn version_of_etcd() -> String {
    let (own, os, arch) = (
        env!("CARGO_PKG_VERSION"),
        std::env::consts::OS,
        std::env::consts::ARCH,
    );
    let arch = match arch {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    format!(
        "etcd Version: {API_VERSION}\nGit SHA: quorate-{own}\nGo Version: none\nGo OS/Arch: {os}/{arch}\n"
    )
}

/// Returns etcd's variables, which must be text. Others need not be.
pub fn environment() -> Result<Vec<(String, String)>, Failure> {
    let named = std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value)));
    named
        .filter(|(name, _)| name.starts_with("ETCD_"))
        .map(|(name, value)| match value.into_string() {
            Ok(value) => Ok((name, value)),
            Err(_) => Err(Failure::usage(format!("the value of {name} is not valid UTF-8"))),
        })
        .collect()
}

/// Reads the flags and variables. If one is wrong, the error also has what is wrong with the settings that
/// the others make.
fn flags_of(args: Vec<String>) -> Result<Values, Failure> {
    let (values, errors) = Values::read(args, environment()?);
    if errors.is_empty() {
        return Ok(values);
    }
    let mut text = FlagErrors(errors).to_string();
    let layout = Layout::of(Path::new(values.get("data-dir")));
    if let Err(more) = Settings::new(&values, layout.is_ok_and(|layout| layout != Layout::Empty)) {
        text = format!("{text}\n{more}");
    }
    Err(Failure::usage(text))
}

/// What `run` would do with some flags.
pub enum Start {
    /// Found a cluster, together with others or alone, and listen for peers at these addresses.
    Founder(Box<ServerConfig>, Vec<Address>),
    /// Go on with the data of a member.
    Member(Owner),
    /// Print something.
    Other,
}

/// What [`run`] would do with these flags. For a founder, this also checks that its addresses are free, and
/// reports all problems at once.
pub fn start_of(args: Vec<String>) -> Result<Start, Failure> {
    let values = flags_of(args)?;
    if !matches!(values.action, Action::Run) {
        return Ok(Start::Other);
    }
    let dir = Path::new(values.get("data-dir"));
    let layout = Layout::of(dir)?;
    let node_dir = layout.node_dir(dir, values.program)?;
    let is_unfinished = quorate::is_unfinished(&node_dir);
    if !is_unfinished && let Some(owner) = quorate::owner(&node_dir).map_err(DataDirError::Node)? {
        return Ok(Start::Member(owner));
    }
    let mut settings = settings_of(&values, false)?;
    let mut problems = Vec::new();
    if !is_unfinished {
        problems.extend(
            data_dir::prepare(layout, &values, &settings)
                .map_err(Failure::from)
                .err(),
        );
    }
    settings.data_dir = node_dir;
    if settings.joins {
        let text = "a member that joins an existing cluster receives its data from that cluster; start it \
             with `quorate serve`";
        problems.push(Failure::usage(text));
    }
    problems.extend(certificates(&settings).err());
    let peers = [&settings.listen_peers.tls[..], &settings.listen_peers.plain].concat();
    problems.extend(unavailable_addresses(&settings));
    // The first problem gives the exit code.
    let all = problems.into_iter().reduce(|all, next| Failure {
        message: format!("{}\n{}", all.message, next.message),
        ..all
    });
    match all {
        Some(failure) => Err(failure),
        None => Ok(Start::Founder(Box::new(server_config(settings, None)), peers)),
    }
}

/// Tries to listen at each address, and yields the errors.
fn unavailable_addresses(settings: &Settings) -> impl Iterator<Item = Failure> {
    let peers = settings
        .listen_peers
        .tls
        .iter()
        .chain(&settings.listen_peers.plain);
    let addresses = peers.chain(settings.ports.iter().map(|port| &port.address));
    let zookeeper = settings
        .zookeeper_ports
        .iter()
        .map(|port| Address::Tcp(port.address));
    let consul = settings
        .consul_ports
        .iter()
        .map(|port| Address::Tcp(port.address));
    addresses
        .cloned()
        .chain(zookeeper)
        .chain(consul)
        .chain(settings.dns_ports.iter().copied().map(Address::Tcp))
        .filter_map(|address| bind(&[address]).err())
}

/// Runs a server until it ends.
pub fn run(args: Vec<String>, program: Program) -> Result<(), Failure> {
    run_on(args, program, Vec::new())
}

/// Like [`run`], with sockets that already listen for clients.
pub fn run_on(args: Vec<String>, program: Program, listeners: Vec<Arc<TcpListener>>) -> Result<(), Failure> {
    let mut values = flags_of(args)?;
    match values.action {
        Action::Run => {}
        Action::Help => {
            output::print(flags::help(program).as_bytes());
            return Ok(());
        }
        Action::Version => {
            let text = match program {
                Program::Quorate => version(),
                Program::Etcd => version_of_etcd(),
            };
            output::print(text.as_bytes());
            return Ok(());
        }
    }
    values.run_as(program);
    logging::start(&values).map_err(Failure::usage)?;
    for remark in &values.remarks {
        tracing::warn!("{remark}");
    }
    // From here on the log says why the server ended.
    run_logged(&values, listeners)
        .inspect_err(|failure| tracing::error!(error = failure.message, "fatal error"))
}

fn settings_of(values: &Values, returns: bool) -> Result<Settings, Failure> {
    Settings::new(values, returns).map_err(|errors| {
        // A service manager does not start a member again after the exit code for wrong flags.
        if errors.is_transient() {
            Failure::refused(errors.to_string())
        } else {
            Failure::usage(errors.to_string())
        }
    })
}

/// Whether the data directory says who the members are.
fn has_membership(layout: Layout, values: &Values) -> Result<bool, DataDirError> {
    if layout == Layout::Etcd {
        return Ok(values.program == Program::Etcd);
    }
    let node_dir = layout.node_dir(Path::new(values.get("data-dir")), values.program)?;
    // A founder that waits for the others still needs its flags: they say who the others are.
    Ok(quorate::owner(&node_dir)?.is_some() && !quorate::awaits_founding(&node_dir)?)
}

fn run_logged(values: &Values, listeners: Vec<Arc<TcpListener>>) -> Result<(), Failure> {
    let joins = values.get("initial-cluster-state") == "existing";
    let recover_from = RecoverFrom::of(values)?;
    let layout = data_dir::resume(Path::new(values.get("data-dir")), joins)?;
    let is_repaired = |error: &StartError| {
        values.rejoins() && (matches!(error, StartError::Identity { .. }) || error.is_unreadable())
    };
    let returns = match has_membership(layout, values) {
        Err(DataDirError::Node(error)) if is_repaired(&error) => true,
        returns => returns?,
    };
    let mut settings = settings_of(values, returns)?;
    // Earlier releases cannot use a directory after its move to `member`, so a start that is bound to fail
    // must fail before that.
    let (peer_tls, client_tls) = certificates(&settings)?;
    if layout == Layout::Flat && values.program == Program::Etcd && listeners.is_empty() {
        unavailable_addresses(&settings).next().map_or(Ok(()), Err)?;
    }
    let node_dir = data_dir::prepare(layout, values, &settings)?;
    let owner = match quorate::owner(&node_dir) {
        Err(error) if is_repaired(&error) => None,
        owner => owner.map_err(DataDirError::Node)?,
    };
    if let Some(owner) = owner.as_ref().filter(|_| returns) {
        data_dir::reconcile(&node_dir, owner, values, &mut settings)?;
    }
    if owner.is_some() && values.is_true("force-new-cluster") {
        recover::force(&node_dir)?;
    }
    announce(&settings);
    settings.data_dir = node_dir;
    crate::block_on(async {
        let partition = Partition::of_this_process();
        let process = Process {
            transport: transport(&settings, &peer_tls, partition.as_ref())?,
            values,
            settings,
            listeners,
            peer_tls,
            client_tls,
        };
        let failed = |error: std::io::Error| Failure::refused(format!("cannot handle signals: {error}"));
        let parent = values
            .is_true("exit-with-parent")
            .then(|| closed_stdin(partition));
        let stop = shutdown_requested(Signals::new().map_err(failed)?, parent);
        let first = Origin {
            owner,
            returns,
            recover_from,
        };
        let ended = process.run(first, pin!(stop)).await;
        if ended.is_ok() {
            tracing::info!("shut down cleanly");
        }
        ended
    })
}

/// What stays the same while a process starts its server, perhaps several times and under different IDs.
struct Process<'a> {
    values: &'a Values,
    settings: Settings,
    listeners: Vec<Arc<TcpListener>>,
    peer_tls: Certificates,
    client_tls: Certificates,
    /// `None`: plain TCP.
    transport: Option<Arc<dyn Transport>>,
}

/// What the process has found before its first start.
struct Origin {
    owner: Option<Owner>,
    /// See [`has_membership`].
    returns: bool,
    recover_from: Option<RecoverFrom>,
}

/// How one start has ended.
enum Ended {
    /// On request.
    Stopped,
    /// The member may come back under another ID. Otherwise the process ends with this failure.
    Rejoins(Option<Failure>),
}

impl Process<'_> {
    async fn run(&self, origin: Origin, mut stop: Pin<&mut impl Future<Output = ()>>) -> Result<(), Failure> {
        let (mut rejoin, mut joined) = tokio::select! {
            admitted = self.first_admission(origin) => admitted?,
            () = &mut stop => return Ok(()),
        };
        loop {
            let Ended::Rejoins(failure) = self.serve(joined, &mut rejoin, stop.as_mut()).await? else {
                return Ok(());
            };
            joined = tokio::select! {
                admitted = self.admit(&mut rejoin, failure) => admitted?,
                () = &mut stop => return Ok(()),
            };
        }
    }

    async fn first_admission(&self, origin: Origin) -> Result<(Rejoin, Option<Joined>), Failure> {
        let (settings, mut rejoin) = (&self.settings, rejoin::policy(self.values));
        if let Some(request) = &origin.recover_from {
            let config = self.config(None);
            let recovery = request.carry_out(origin.owner.as_ref(), &config, self.peers(false)?, rejoin);
            rejoin = with_probes(&config, recovery).await??;
        }
        let joined = match origin.owner {
            _ if rejoin.is_automatic() => self.admit(&mut rejoin, None).await?,
            // As in etcd, a member that was started before continues, whatever the flag says.
            None if settings.joins => Some(join(settings, self.transport.clone()).await?),
            _ if origin.returns || settings.members.len() == 1 => None,
            _ => self.admit(&mut rejoin, None).await?,
        };
        let bootstraps = !origin.returns && !settings.joins && joined.is_none();
        if bootstraps && self.values.is_true("refuse-empty-start") {
            empty_start::check(settings, self.values, self.transport.clone()).await?;
        }
        Ok((rejoin, joined))
    }

    /// Finds out whether the member starts as configured, or joins under another ID.
    async fn admit(&self, rejoin: &mut Rejoin, earlier: Option<Failure>) -> Result<Option<Joined>, Failure> {
        let (config, waits) = (self.config(None), rejoin.is_automatic());
        let mut node = config.node_config();
        node.join = self.settings.joins;
        let admission = rejoin.admit(&node, self.peers(waits)?);
        let admission = if waits {
            with_probes(&config, admission).await?
        } else {
            admission.await
        };
        Ok(
            match admission.map_err(|error| rejoin::failure(error, earlier, rejoin))? {
                Admission::Joined(joined) => Some(announce_joining(joined)),
                _ => None,
            },
        )
    }

    /// A transport for the time in which the node does not use its own.
    fn peers(&self, listens: bool) -> Result<Arc<dyn Transport>, Failure> {
        if let Some(transport) = &self.transport {
            return Ok(transport.clone());
        }
        let addresses = if listens {
            &self.settings.listen_peers.plain[..]
        } else {
            &[]
        };
        let transport = TcpTransport::new(bind(addresses)?.0, dead_after(&self.settings));
        Ok(Arc::new(transport.map_err(cannot_listen)?))
    }

    fn config(&self, joined: Option<Joined>) -> ServerConfig {
        let mut config = server_config(self.settings.clone(), joined);
        config.listeners = self.listeners.clone();
        (config.client_tls, config.peer_tls) = (self.client_tls.clone(), self.peer_tls.clone());
        if self.transport.is_some() {
            // The transport listens by itself.
            config.listen_peers.clear();
            config.transport = self.transport.clone();
        }
        config
    }

    fn options(&self) -> ServerOptions {
        let (settings, values) = (&self.settings, self.values);
        let mut options = ServerOptions::default();
        options.memory_limit = settings.memory_limit;
        options.finalize_after = settings.finalize_after;
        [options.zookeeper_retention, options.consul_retention] = settings.retentions;
        options.repair = settings.repair;
        options.initial_witness = settings.initial_witness.clone();
        options.witness_credentials = settings.witness_credentials.clone();
        options.lease_checkpoints = settings.lease_checkpoints;
        options.console = values.is_true("enable-console");
        options.zookeeper_ports = settings.zookeeper_ports.clone();
        options.zookeeper = settings.zookeeper.clone();
        options.consul_ports = settings.consul_ports.clone();
        options.consul = settings.consul.clone();
        options.dns_ports = settings.dns_ports.clone();
        options
    }

    /// Starts the server, and runs it until it ends.
    async fn serve(
        &self,
        joined: Option<Joined>,
        rejoin: &mut Rejoin,
        stop: Pin<&mut impl Future<Output = ()>>,
    ) -> Result<Ended, Failure> {
        let (config, peers) = (self.config(joined), self.peers(false)?);
        data_dir::restrict_permissions(&config.data_dir);
        let mut server = match quorate_server::start_with(config, self.options()).await {
            Ok(server) => server,
            Err(ServeError::Node(error)) => {
                let failure = match error {
                    StartError::Refused { .. } => Failure::must_not_restart(error.to_string()),
                    _ => Failure::refused(error.to_string()),
                };
                return if rejoin.start_failed(&error) {
                    let has_peers = self.settings.joins || self.settings.members.len() > 1;
                    Ok(Ended::Rejoins(Some(if has_peers && !rejoin.is_automatic() {
                        rejoin::with_remedy(failure)
                    } else {
                        failure
                    })))
                } else {
                    Err(failure)
                };
            }
            Err(error) => return Err(Failure::refused(error.to_string())),
        };
        let (node, mut had_leader) = (server.node().clone(), false);
        warn_if_alone(&self.settings, &node.status().membership);
        let patience = tokio::time::sleep(notify::READY_WITHOUT_MAJORITY);
        let is_manual = !rejoin.is_automatic();
        let failure = |fatal: &Fatal| match fatal {
            // A new ID does not help a member whose history conflicts with the cluster's.
            Fatal::Refused(_)
                if is_manual
                    && node.status().membership.voters.len() > 1
                    && node.repair_status().history.conflicts.is_empty() =>
            {
                rejoin::with_remedy(Failure::must_not_restart(fatal.to_string()))
            }
            Fatal::Removed | Fatal::Refused(_) => Failure::must_not_restart(fatal.to_string()),
            _ => Failure::refused(fatal.to_string()),
        };
        let ended = tokio::select! {
            ended = server.ended() => Some(ended),
            () = stop => None,
            () = rejoin.watch(&node, peers, &mut had_leader) => {
                server.shutdown().await.map_err(|fatal| failure(&fatal))?;
                return Ok(Ended::Rejoins(None));
            }
            never = notify::when_ready(caught_up(&node), patience, notify::tell) => match never {},
        };
        if let Some(Err(fatal)) = &ended
            && rejoin.ended(fatal, node.status(), had_leader)
        {
            return Ok(Ended::Rejoins(Some(failure(fatal))));
        }
        notify::tell("STOPPING=1");
        let ended = match ended {
            Some(ended) => ended,
            None => server.shutdown().await,
        };
        ended.map(|()| Ended::Stopped).map_err(|fatal| failure(&fatal))
    }
}

/// A host that once ran with the defaults has bootstrapped a cluster of its own, and later flags do not change that.
fn warn_if_alone(settings: &Settings, membership: &Membership) {
    let has_had_peers = membership.voters.len() != 1
        || !(membership.outgoing.is_empty()
            && membership.learners.is_empty()
            && membership.removed.is_empty());
    if settings.members.len() > 1 && !settings.joins && !has_had_peers {
        tracing::warn!(
            "--initial-cluster lists other members, but is ignored: the data directory belongs to a cluster that has \
             only ever had this member, so it runs alone. To form one cluster, start all members with empty data \
             directories, or keep this one and add the others with `quorate member add`"
        );
    }
}

fn announce(settings: &Settings) {
    let shown = |address: &dyn Display, tls: bool| match tls {
        true => format!("https://{address}"),
        false => address.to_string(),
    };
    let is_for_clients = |port: &&Port| port.serves != Serves::Metrics;
    let clients = settings.ports.iter().filter(is_for_clients);
    let clients: Vec<String> = clients.map(|port| shown(&port.address, port.tls)).collect();
    let plain = settings.listen_peers.plain.iter().map(|at| shown(at, false));
    let tls = settings.listen_peers.tls.iter().map(|at| shown(at, true));
    let peers: Vec<String> = plain.chain(tls).collect();
    let url = |port: &ZooKeeperPort| format!("{}://{}", if port.tls { "tls" } else { "tcp" }, port.address);
    let zookeeper: Vec<String> = settings.zookeeper_ports.iter().map(url).collect();
    let url = |port: &ConsulPort| shown(&port.address, port.tls);
    let dns = Vec::from_iter(settings.dns_ports.iter().map(ToString::to_string));
    let consul: Vec<String> = settings.consul_ports.iter().map(url).collect();
    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        name = settings.name,
        data_dir = %settings.data_dir.display(),
        clients = clients.join(","),
        peers = peers.join(","),
        zookeeper = (!zookeeper.is_empty()).then(|| zookeeper.join(",")),
        consul = (!consul.is_empty()).then(|| consul.join(",")),
        dns = (!dns.is_empty()).then(|| dns.join(",")),
        "starting"
    );
    if let Some(warning) = crate::profile::WARNING {
        tracing::warn!("{warning}");
    }
}

/// Completes when a linearizable read succeeds. There is then a leader, and this member has caught up with
/// it.
async fn caught_up(node: &Handle<KvMachine>) {
    let mut status = node.subscribe();
    while node.read(|_| ()).await.is_err() {
        // A node may refuse at once, so this waits for a change or 100 ms before it asks again.
        let _ = tokio::time::timeout(Duration::from_millis(100), status.changed()).await;
    }
}

/// Turns the settings into the configuration of the server.
pub fn server_config(settings: Settings, joined: Option<Joined>) -> ServerConfig {
    let founders = || {
        let members = settings.members.iter().map(|(id, member)| {
            let peer_urls = member.peer_urls.iter().map(ToString::to_string).collect();
            let name = member.name.clone();
            (*id, Member { name, peer_urls })
        });
        (settings.id, settings.cluster_id, members.collect())
    };
    let found = |joined: &Joined| {
        let members = joined.members.iter().map(|(id, member)| {
            let peer_urls = member.addresses.iter().map(|at| peer_url(at)).collect();
            let name = member.name.clone();
            (*id, Member { name, peer_urls })
        });
        (joined.id, joined.cluster, members.collect())
    };
    let (id, cluster, members) = joined.as_ref().map_or_else(founders, found);
    let mut config = ServerConfig::new(id, cluster, members, settings.data_dir);
    config.name = settings.name;
    config.join = joined.is_some();
    config.token = Some(settings.token);
    config.priority = settings.priority;
    config.lease_reads = settings.lease_reads;
    config.strict_reconfig_check = settings.strict_reconfig_check;
    config.max_learners = settings.max_learners;
    config.listen_peers = settings
        .listen_peers
        .plain
        .iter()
        .filter_map(Address::port)
        .collect();
    config.more_ports = settings.ports;
    config.auto_compaction = settings.auto_compaction;
    config.quota = settings.quota;
    config.backup = settings.backup;
    config.json_gateway = settings.json_gateway;
    config.max_concurrent_streams = settings.max_concurrent_streams;
    (config.keep_alive_interval, config.keep_alive_timeout) = settings.keep_alive;
    config.advertise_clients = settings
        .advertise_clients
        .iter()
        .map(ToString::to_string)
        .collect();
    config.auth = settings.auth;
    config.slow_request = settings.slow_request;
    config.consistency = settings.consistency;
    config.cors = settings.cors;
    config.host_whitelist = settings.host_whitelist;
    config.heartbeat = settings.heartbeat;
    config.election = settings.election;
    config.max_txn_ops = settings.max_txn_ops;
    config.max_request_bytes = settings.max_request_bytes;
    config.progress_interval = settings.progress_interval;
    config.extensive_metrics = settings.extensive_metrics;
    config.client_threads = settings.client_threads;
    config
}
