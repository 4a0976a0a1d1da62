//! `quorate serve`: starts a server from checked settings, and shuts it down on a signal. The server itself
//! is in `quorate-server`.

pub mod audit;
mod empty_start;
mod network;
mod rejoin;
mod shutdown;

use std::convert::Infallible;
use std::fmt::Display;
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;

use quorate::{Handle, Membership, Owner};
use quorate_dir::DirError;
use quorate_dir::layout::Layout;
use quorate_dir::layout::guard::try_guard_against_etcd;
use quorate_dir::layout::new_member::has_remains;
use quorate_dir::server::{DataDir, Prepared};
use quorate_server::{
    API_VERSION, Address, ConsulPort, Hooks, KvMachine, Port, ServerConfig, Serves, ZooKeeperPort,
};

use crate::client::Failure;
use crate::demo::partition::Partition;
use crate::flags::{self, Action, FlagErrors, Program, Values};
use crate::settings::Settings;
use crate::{data_dir, logging, notify, output, recover};
pub use network::bind;
use network::{certificates, transport};
pub use rejoin::wording;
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
    if !is_unfinished && let Some(owner) = quorate::owner(&node_dir).map_err(DirError::Node)? {
        return Ok(Start::Member(owner));
    }
    let mut settings = settings_of(&values, false)?;
    let mut problems = Vec::new();
    if !is_unfinished {
        let inspected = DataDir::inspect(dir, data_dir::flags(&values, false))?;
        problems.extend(match data_dir::prepare(inspected, &values, &settings) {
            Ok(it) => has_remains(&it.node_dir).then(|| DirError::Occupied(it.node_dir).into()),
            Err(failure) => Some(failure),
        });
    }
    settings.server.node.data_dir = node_dir;
    if settings.server.node.join {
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
        None => Ok(Start::Founder(Box::new(settings.server), peers)),
    }
}

/// Fails if a server with these flags could not start its log.
pub fn check_log(args: Vec<String>) -> Result<(), Failure> {
    logging::check(&flags_of(args)?).map_err(Failure::usage)
}

/// Tries to listen at each address, and yields the errors.
fn unavailable_addresses(settings: &Settings) -> impl Iterator<Item = Failure> {
    let server = &settings.server;
    let peers = settings
        .listen_peers
        .tls
        .iter()
        .chain(&settings.listen_peers.plain);
    let addresses = peers.chain(server.ports.iter().map(|port| &port.address));
    let zookeeper = server
        .zookeeper_ports
        .iter()
        .map(|port| Address::Tcp(port.address));
    let consul = server.consul_ports.iter().map(|port| Address::Tcp(port.address));
    addresses
        .cloned()
        .chain(zookeeper)
        .chain(consul)
        .chain(server.dns_ports.iter().copied().map(Address::Tcp))
        .filter_map(|address| bind(&[address]).err())
}

/// Runs a server until it ends. Call this before any thread is started.
pub fn run(args: Vec<String>, program: Program) -> Result<(), Failure> {
    let values = flags_of(args)?;
    // The settings report an invalid limit.
    if let Ok(limit) = crate::settings::memory_limit(&values) {
        crate::allocator::fit_to(
            limit
                .unwrap_or_else(|| quorate_server::MemoryLimit::detect().0)
                .bytes(),
        );
    }
    run_with(values, program, Vec::new())
}

/// Like [`run`], with sockets that already listen for clients.
pub fn run_on(args: Vec<String>, program: Program, listeners: Vec<Arc<TcpListener>>) -> Result<(), Failure> {
    run_with(flags_of(args)?, program, listeners)
}

fn run_with(mut values: Values, program: Program, listeners: Vec<Arc<TcpListener>>) -> Result<(), Failure> {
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

fn run_logged(values: &Values, listeners: Vec<Arc<TcpListener>>) -> Result<(), Failure> {
    let policy = rejoin::policy(values)?;
    let dir_flags = data_dir::flags(values, data_dir::is_volume_checked()?);
    let dir = DataDir::resume(Path::new(values.get("data-dir")), dir_flags)?;
    let returns = dir.has_membership;
    let mut settings = settings_of(values, returns)?;
    // Earlier releases cannot use a directory after its move to `member`, so a start that is bound to fail
    // must fail before that.
    let (peer_tls, client_tls) = certificates(&settings)?;
    let audit = audit::start(values)?;
    if dir.layout == Layout::Flat && values.program == Program::Etcd && listeners.is_empty() {
        unavailable_addresses(&settings).next().map_or(Ok(()), Err)?;
    }
    let Prepared {
        node_dir,
        identity: owner,
    } = data_dir::prepare(dir, values, &settings)?;
    if let Some(owner) = owner.as_ref().filter(|_| returns) {
        data_dir::reconcile(&node_dir, owner, values, &mut settings.server.node)?;
    }
    if owner.is_some() && values.is_true("force-new-cluster") {
        recover::force(&node_dir)?;
    }
    announce(&settings);
    settings.server.node.data_dir = node_dir;
    crate::block_on(async {
        let partition = Partition::of_this_process();
        let transport = transport(&settings, &peer_tls, partition.as_ref())?;
        let mut config = settings.server.clone();
        config.listeners = listeners;
        config.dropped_log_lines = logging::dropped_lines();
        config.member.audit_log = audit.as_ref().map(quorate_server::AuditWriter::log);
        (config.client_tls, config.peer_tls) = (client_tls, peer_tls);
        if transport.is_some() {
            // The transport listens by itself.
            config.node.listen_peers.clear();
            config.node.transport = transport.clone();
        }
        let failed = |error: std::io::Error| Failure::refused(format!("cannot handle signals: {error}"));
        let parent = values
            .is_true("exit-with-parent")
            .then(|| closed_stdin(partition));
        let stop = shutdown_requested(Signals::new().map_err(failed)?, parent);
        let stop = async {
            stop.await;
            notify::tell("STOPPING=1");
        };
        let process = Process { values, settings };
        if let Err(exit) = quorate_server::supervise(config, policy, process, stop).await {
            notify::tell("STOPPING=1");
            return Err(if exit.is_final {
                Failure::must_not_restart(exit.to_string())
            } else {
                Failure::refused(exit.to_string())
            });
        }
        tracing::info!("shut down cleanly");
        Ok(())
    })
}

/// What the command adds to a supervised server.
struct Process<'a> {
    values: &'a Values,
    settings: Settings,
}

impl Hooks for Process<'_> {
    /// Keeps a service manager from giving up.
    async fn waiting(&mut self) -> Infallible {
        tokio::time::sleep(notify::READY_WITHOUT_MAJORITY).await;
        notify::tell("READY=1\nSTATUS=Waiting to join the cluster");
        std::future::pending().await
    }

    async fn earlier_data(&mut self) -> Option<String> {
        empty_start::check(&self.settings, self.values).await
    }

    async fn serving(&mut self, node: Handle<KvMachine>, ready: impl Future<Output = ()>) -> Infallible {
        // A new member has had no data until now.
        try_guard_against_etcd(Path::new(self.values.get("data-dir")));
        warn_if_alone(&self.settings.server.node, &node.status().membership);
        let patience = tokio::time::sleep(notify::READY_WITHOUT_MAJORITY);
        notify::when_ready(ready, patience, notify::tell).await
    }
}

/// After an import or a restore of one member, the flags may already list those that are yet to be added.
fn warn_if_alone(node: &quorate::Config, membership: &Membership) {
    if node.members.len() > 1 && !node.join && !data_dir::has_had_peers(membership) {
        tracing::warn!(
            "--initial-cluster lists other members, but is ignored: the data directory belongs to a cluster that has \
             only ever had this member, so it runs alone. To form one cluster, start all members with empty data \
             directories, or keep this one and add the others with `quorate member add`"
        );
    }
}

fn announce(settings: &Settings) {
    let server = &settings.server;
    let shown = |address: &dyn Display, tls: bool| match tls {
        true => format!("https://{address}"),
        false => address.to_string(),
    };
    let is_for_clients = |port: &&Port| port.serves != Serves::Metrics;
    let clients = server.ports.iter().filter(is_for_clients);
    let clients: Vec<String> = clients.map(|port| shown(&port.address, port.tls)).collect();
    let plain = settings.listen_peers.plain.iter().map(|at| shown(at, false));
    let tls = settings.listen_peers.tls.iter().map(|at| shown(at, true));
    let peers: Vec<String> = plain.chain(tls).collect();
    let url = |port: &ZooKeeperPort| format!("{}://{}", if port.tls { "tls" } else { "tcp" }, port.address);
    let zookeeper: Vec<String> = server.zookeeper_ports.iter().map(url).collect();
    let url = |port: &ConsulPort| shown(&port.address, port.tls);
    let dns = Vec::from_iter(server.dns_ports.iter().map(ToString::to_string));
    let consul: Vec<String> = server.consul_ports.iter().map(url).collect();
    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        name = server.node.name,
        data_dir = %server.node.data_dir.display(),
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
