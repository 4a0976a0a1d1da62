//! `quorate migrate`: runs [`quorate_backup::migrate`] with the given options, and then becomes the new member.

pub mod args;
mod operator;
pub mod preflight;
mod probes;
mod reminder;
mod report;
mod termination;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use quorate_backup::migrate::{Migration, Monitor, Peer, SourceCluster, SourceWrites, Target, check_source};
use quorate_client::proxy::ClientForwarder;
use quorate_dir::operation::reservation;
use quorate_member::peer_url;
use quorate_server::{MigrationStatus, ServerConfig, Serves, listen_for_clients, raise_descriptor_limit};
use tokio::runtime::Builder;

use crate::args::ServerArgs;
use crate::client::{Cluster, Failure};
use crate::flags::{Action, Program, Values};
use crate::gateway::without_scheme;
use crate::serve::{self, Start};
use crate::urls::Url;
use args::MigrateArgs;
use operator::Terminal;
use preflight::Problems;
use probes::Probes;
use report::Printer;
use termination::Termination;

/// The time limit for connecting to a source member.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// How long paused writes may wait for the background tasks to end. A name lookup cannot be canceled.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(100);

/// Copies the old cluster, follows it, and then runs as a server.
pub fn run(args: &MigrateArgs) -> Result<(), Failure> {
    if args.serve.is_empty() && serve::environment()?.is_empty() {
        return Err(Failure::usage(
            "give the new member's flags after --, as for `quorate serve`: --name, --data-dir, --initial-cluster, ...",
        ));
    }
    let runtime = Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(cannot_start)?;
    let mut problems = Problems::default();
    // The server removes the marker after the switchover.
    if let Ok(values) = Values::parse(args.serve.clone(), serve::environment()?)
        && values.action == Action::Run
        && !values.get("data-dir").is_empty()
    {
        // A deployment keeps this command line after the switchover. etcd's data is stale by then.
        if args.switch_if.is_some() && values.get("initial-cluster-state") == "existing" {
            return serve::run(args.serve.clone(), Program::Quorate);
        }
        problems.record(reservation::mark(Path::new(values.get("data-dir"))).map_err(Failure::from));
    }
    let founder = match problems.record(serve::start_of(args.serve.clone())) {
        Some(Start::Founder(config, peer_addresses)) => Some((target_of(&config), config, peer_addresses)),
        Some(start) => {
            if let Start::Member(owner) = start {
                let (source, printer) = source_of(args, None)?;
                let checked = runtime.block_on(source.check_not_rolled_back(owner.cluster));
                checked.map_err(|error| printer.failure(error))?;
                reminder::start(runtime, source, printer, None);
            }
            return serve::run_on(args.serve.clone(), Program::Quorate, Vec::new());
        }
        None => None,
    };
    // The server opens its logs only after the switchover, when a failure would be an outage.
    problems.record(serve::audit::check(args.serve.clone()));
    problems.record(serve::check_log(args.serve.clone()));
    let target = founder.as_ref().map(|(target, ..)| target);
    let source = problems.record(source_of(args, target));
    // The copy blocks this thread for minutes, so probes and signals need another one.
    let background = Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let background = background.map_err(cannot_start)?;
    let termination = background.block_on(async { Termination::new() });
    let termination = termination.map_err(cannot_start)?;
    let ports = founder
        .as_ref()
        .zip(source.as_ref())
        .and_then(|((_, config, _), (source, printer))| {
            let _entered = background.enter();
            problems.record(listen(args, config, source, printer))
        });
    let traits = source.as_ref().and_then(|(source, printer)| {
        let mut found = Vec::new();
        let traits = runtime.block_on(check_source(source, target, &mut found));
        if let (Some(traits), Some((target, config, _)), Some((forwarder, _))) = (&traits, &founder, &ports) {
            let (hosts, proxy) = (tls_hosts(config), forwarder.proxy());
            match runtime.block_on(Monitor::new(source, traits, target, &hosts, &proxy)) {
                Ok(monitor) => drop(background.spawn(monitor.run())),
                Err(error) => found.push(error),
            }
        }
        found
            .into_iter()
            .for_each(|error| problems.add(printer.failure(error)));
        traits
    });
    if let Some(target) = target.filter(|_| traits.is_none()) {
        problems.check_storage(&target.data_dir, 0);
    }
    let (((target, config, peer_addresses), (source, printer)), ((forwarder, probes), traits)) =
        problems.or(founder.zip(source).zip(ports.zip(traits)))?;
    if traits.is_switching {
        termination.fail_with(printer.with_writes("stopped during the switchover", SourceWrites::LeftPaused));
    }

    let mut terminal =
        runtime.block_on(async { Terminal::new(&termination, peer_addresses, args.switch_if.clone()) })?;
    let mut listeners = forwarder.listeners();
    let migration = Migration {
        source: &source,
        traits,
        target: &target,
        node: &*config,
        forwarder,
        switch_when_ready: args.switch,
    };
    let switchover = migration.run(&runtime, &mut terminal);
    // This stops reading the terminal.
    drop(terminal);
    listeners.extend(background.block_on(probes.close()));
    background.shutdown_timeout(SHUTDOWN_TIMEOUT);
    let switchover = match switchover {
        Ok(switchover) => switchover,
        Err(aborted) => return printer.aborted(*aborted),
    };
    printer.switched(&switchover);
    if termination.is_pending() {
        printer.say("Stopped after the switchover. The same command starts this member.");
        return Ok(());
    }
    reminder::start(runtime, source, printer, Some(switchover));
    serve::run_on(args.serve.clone(), Program::Quorate, listeners)
}

fn cannot_start(error: std::io::Error) -> Failure {
    Failure::refused(format!("cannot start: {error}"))
}

fn target_of(config: &ServerConfig) -> Target {
    let members = config.node.members.iter().map(|(id, member)| {
        let name = member.name.clone();
        let urls = member.addresses.iter().map(|at| peer_url(at)).collect();
        (*id, Peer { name, urls })
    });
    Target {
        id: config.node.id,
        cluster: config.node.cluster,
        members: members.collect(),
        data_dir: config.node.data_dir.clone(),
        quota: config.member.quota,
    }
}

/// The cluster that `--from` names, and the printer for its events.
fn source_of(args: &MigrateArgs, target: Option<&Target>) -> Result<(SourceCluster, Printer), Failure> {
    let servers = ServerArgs {
        endpoints: args.from.clone(),
        dial_timeout: DIAL_TIMEOUT,
    };
    let cluster = Cluster::with_servers(&servers, &args.tls, None)?;
    if let Some(socket) = cluster.endpoints().iter().find(|url| url.starts_with("unix")) {
        return Err(Failure::usage(format!(
            "--from: client connections cannot be forwarded to {socket}: use the member's TCP endpoint"
        )));
    }
    let printer = Printer::new(cluster.endpoints());
    Ok((
        SourceCluster::new(cluster.client(), target, printer.reporter()),
        printer,
    ))
}

/// The endpoints of a cluster, for checks that report nothing.
pub fn quiet_source(cluster: &Cluster) -> SourceCluster {
    SourceCluster::new(
        cluster.client(),
        None,
        Printer::new(cluster.endpoints()).reporter(),
    )
}

/// Binds the client ports, and begins to answer on the metrics ports. This needs a runtime.
fn listen(
    args: &MigrateArgs,
    config: &ServerConfig,
    source: &SourceCluster,
    printer: &Printer,
) -> Result<(ClientForwarder, Probes), Failure> {
    let members = source.endpoints().map(without_scheme).collect();
    let bound = ClientForwarder::listening_with(
        listen_for_clients,
        &client_addresses(config),
        members,
        raise_descriptor_limit(),
    );
    let forwarder = bound.map_err(|error| Failure::refused(error.to_string()))?;
    let (is_forwarding, printer) = (forwarder.readiness(), printer.clone());
    let status = move || MigrationStatus {
        is_forwarding: is_forwarding(),
        is_copy_ready: printer.is_ready(),
    };
    Ok((forwarder, Probes::start(&args.serve, config, status)?))
}

/// The hosts for which the new member's clients verify a certificate.
fn tls_hosts(config: &ServerConfig) -> Vec<String> {
    // Unix sockets do not parse, and are not forwarded.
    let urls = config.member.client_urls.iter().flat_map(|url| Url::parse(url));
    let hosts: BTreeSet<_> = urls.filter(|url| url.tls).map(|url| url.host).collect();
    hosts.into_iter().collect()
}

/// Where clients will find the new member.
fn client_addresses(config: &ServerConfig) -> Vec<SocketAddr> {
    let ports = config.ports.iter().filter(|port| port.serves != Serves::Metrics);
    // An address may be listed both with and without TLS.
    let all: BTreeSet<_> = ports.filter_map(|port| port.address.port()).collect();
    all.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use quorate::NodeId;
    use quorate_server::Port;

    use super::*;

    #[test]
    fn an_address_that_is_listed_twice_is_bound_once() {
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let mut config = ServerConfig::new(NodeId(1), 7, Default::default(), "data");
        config.ports = vec![Port::plain(address); 2];
        assert_eq!(client_addresses(&config), [address]);
    }
}
