//! `quorate migrate`: runs [`quorate_backup::migrate`] with the given options, and then becomes the new member.

pub mod args;
mod operator;
pub mod preflight;
mod report;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use quorate_backup::migrate::{Migration, Peer, SourceCluster, Target, check_source};
use quorate_client::proxy::ClientForwarder;
use quorate_server::{Address, ServerConfig, listen_for_clients, raise_descriptor_limit};

use crate::args::ServerArgs;
use crate::client::{Cluster, Failure};
use crate::data_dir::pending;
use crate::flags::{Action, Program, Values};
use crate::gateway::without_scheme;
use crate::serve::{self, Start};
use args::MigrateArgs;
use operator::Terminal;
use preflight::Problems;
use report::Printer;

/// The time limit for connecting to a source member.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Copies the old cluster, follows it, and then runs as a server.
pub fn run(args: &MigrateArgs) -> Result<(), Failure> {
    if args.serve.is_empty() && serve::environment()?.is_empty() {
        return Err(Failure::usage(
            "give the new member's flags after --, as for `quorate serve`: --name, --data-dir, --initial-cluster, ...",
        ));
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::refused(format!("cannot start: {error}")))?;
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
        problems.record(pending::mark(Path::new(values.get("data-dir"))).map_err(Failure::from));
    }
    let founder = match problems.record(serve::start_of(args.serve.clone())) {
        Some(Start::Founder(config, peer_addresses)) => Some((target_of(&config), config, peer_addresses)),
        Some(start) => {
            if let Start::Member(owner) = start {
                let (source, printer) = source_of(args, None)?;
                let checked = runtime.block_on(source.check_not_rolled_back(owner.cluster));
                checked.map_err(|error| printer.failure(error))?;
            }
            return serve::run_on(args.serve.clone(), Program::Quorate, Vec::new());
        }
        None => None,
    };
    // The server opens its audit log only after the switchover, when a failure would be an outage.
    problems.record(serve::audit::check(args.serve.clone()));
    let target = founder.as_ref().map(|(target, ..)| target);
    let source = problems.record(source_of(args, target));
    let forwarder = founder
        .as_ref()
        .zip(source.as_ref())
        .and_then(|((_, config, _), (source, _))| {
            let _entered = runtime.enter();
            problems.record(bind_forwarder(config, source))
        });
    let traits = source.as_ref().and_then(|(source, printer)| {
        let mut found = Vec::new();
        let traits = runtime.block_on(check_source(source, target, &mut found));
        found
            .into_iter()
            .for_each(|error| problems.add(printer.failure(error)));
        traits
    });
    if let Some(target) = target.filter(|_| traits.is_none()) {
        problems.check_storage(&target.data_dir, 0);
    }
    let (((target, config, peer_addresses), (source, printer)), (forwarder, traits)) =
        problems.or(founder.zip(source).zip(forwarder.zip(traits)))?;

    let mut terminal = runtime.block_on(async { Terminal::new(peer_addresses, args.switch_if.clone()) })?;
    let listeners = forwarder.listeners();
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
    let switchover = switchover.map_err(|aborted| printer.aborted(*aborted))?;
    printer.switched(&switchover);
    if !switchover.is_verified() {
        std::thread::spawn(move || {
            printer.verified(
                switchover.revision(),
                runtime.block_on(switchover.verify(&source)),
            );
        });
    }
    serve::run_on(args.serve.clone(), Program::Quorate, listeners)
}

fn target_of(config: &ServerConfig) -> Target {
    let members = config.members.iter().map(|(id, member)| {
        let (name, urls) = (member.name.clone(), member.peer_urls.clone());
        (*id, Peer { name, urls })
    });
    Target {
        id: config.id,
        cluster: config.cluster,
        members: members.collect(),
        data_dir: config.data_dir.clone(),
        quota: config.quota,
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

fn bind_forwarder(config: &ServerConfig, source: &SourceCluster) -> Result<ClientForwarder, Failure> {
    let members = source.endpoints().map(without_scheme).collect();
    let bound = ClientForwarder::listening_with(
        listen_for_clients,
        &client_addresses(config),
        members,
        raise_descriptor_limit(),
    );
    bound.map_err(|error| Failure::refused(error.to_string()))
}

/// Where clients and their monitoring will find the new member.
fn client_addresses(config: &ServerConfig) -> Vec<SocketAddr> {
    let others = config.more_ports.iter().filter_map(|port| match port.address {
        Address::Tcp(address) => Some(address),
        Address::Unix(_) => None,
    });
    // An address may be listed both with and without TLS.
    let all: BTreeSet<_> = config.listen_clients.iter().copied().chain(others).collect();
    all.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use quorate::NodeId;

    use super::*;

    #[test]
    fn an_address_that_is_listed_twice_is_bound_once() {
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let mut config = ServerConfig::new(NodeId(1), 7, Default::default(), "data");
        config.listen_clients = vec![address, address];
        assert_eq!(client_addresses(&config), [address]);
    }
}
