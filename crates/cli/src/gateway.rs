//! `etcd gateway start`: the options of a TCP proxy to the members of a cluster. It exists for set-ups that run
//! it beside their clients, and starts only under the name `etcd`.

use std::ffi::OsString;
use std::sync::Arc;
use std::time::Duration;

use clap::{CommandFactory, Parser, Subcommand};
use quorate_client::proxy::Proxy;
use quorate_server::raise_descriptor_limit;
use tokio::net::TcpListener;

use crate::args::connection::switch;
use crate::args::rewrite::{Variables, rewrite};
use crate::client::Failure;
use crate::discovery::Resolver;
use crate::flags::value::parse_duration;
use crate::flags::{Program, Values};
use crate::{logging, notify, urls};

/// Forward client connections to the members of a cluster
#[derive(Debug, Parser)]
#[command(name = "etcd gateway", args_override_self = true)]
struct Gateway {
    #[command(subcommand)]
    command: GatewayCommand,
}

#[derive(Debug, Subcommand)]
enum GatewayCommand {
    /// Start the gateway
    Start {
        /// Address to listen on
        #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:23790")]
        listen_addr: String,
        /// Client endpoints of the members
        #[arg(
            long,
            value_name = "HOST:PORT,...",
            value_delimiter = ',',
            default_value = "127.0.0.1:2379"
        )]
        endpoints: Vec<String>,
        /// Discover the endpoints from the DNS SRV records of this domain
        #[arg(long, value_name = "DOMAIN", default_value = "")]
        discovery_srv: String,
        /// Suffix of the SRV service name, if the domain has several clusters
        #[arg(long, value_name = "NAME", default_value = "")]
        discovery_srv_name: String,
        /// Accept discovered endpoints that do not use TLS
        #[arg(long, default_value = "false", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        #[arg(value_parser = switch)]
        insecure_discovery: bool,
        /// Ignored: clients verify the members' certificates themselves
        #[arg(long, value_name = "FILE")]
        trusted_ca_file: Option<String>,
        /// How long an unreachable member is tried last
        #[arg(long, default_value = "1m0s", value_parser = duration)]
        retry_delay: Duration,
    },
}

fn duration(text: &str) -> Result<Duration, String> {
    parse_duration(text).ok_or_else(|| "expected a duration such as 30s or 1m".to_owned())
}

/// Parses what follows `etcd gateway`. As in etcd, flags may also stand before `start`.
fn parse(args: &[String]) -> Result<GatewayCommand, clap::Error> {
    let mut command = Gateway::command();
    command.build();
    let words = std::iter::once("etcd gateway".into()).chain(args.iter().map(OsString::from));
    let words = rewrite(&mut command, words.collect(), &Variables::default())?;
    Ok(Gateway::try_parse_from(words)?.command)
}

/// Runs the gateway with what follows `etcd gateway` on the command line.
pub fn run(args: &[String]) -> Result<(), Failure> {
    let GatewayCommand::Start {
        listen_addr,
        mut endpoints,
        discovery_srv,
        discovery_srv_name,
        insecure_discovery,
        trusted_ca_file: _,
        retry_delay,
    } = parse(args).unwrap_or_else(|error| error.exit());
    let mut defaults = Values::default();
    defaults.run_as(Program::Etcd);
    logging::start(&defaults).map_err(Failure::refused)?;
    if !discovery_srv.is_empty() {
        let found = Resolver::of_system().urls("etcd-client", &discovery_srv_name, &discovery_srv);
        endpoints = found.map_err(|why| Failure::refused(format!("--discovery-srv: {why}")))?;
        endpoints.retain(|url| insecure_discovery || url.starts_with("https"));
        if endpoints.is_empty() {
            return Err(Failure::refused(
                "--discovery-srv: no discovered endpoint uses TLS; see --insecure-discovery",
            ));
        }
    }
    let endpoints: Vec<String> = endpoints
        .iter()
        .map(|endpoint| without_scheme(endpoint))
        .collect();
    crate::block_on(async {
        let listener = match listen_addr.parse() {
            Ok(address) => quorate_server::listen_for_clients(address).and_then(TcpListener::from_std),
            Err(_) => TcpListener::bind(&listen_addr).await,
        };
        let listener =
            listener.map_err(|error| Failure::refused(format!("cannot listen on {listen_addr}: {error}")))?;
        tracing::info!(
            listen_addr,
            endpoints = endpoints.join(","),
            "ready to proxy client requests"
        );
        notify::tell("READY=1");
        let proxy = Proxy::new(endpoints, retry_delay, raise_descriptor_limit());
        match Arc::new(proxy).serve(listener).await {}
    })
}

/// The `host:port` of an endpoint. Members are reached over TCP, whatever clients speak with them.
pub fn without_scheme(endpoint: &str) -> String {
    let address = endpoint
        .split_once("://")
        .map_or(endpoint, |(_, address)| address);
    urls::dial_address(address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_may_stand_on_both_sides_of_start() {
        for line in [
            "--listen-addr=a:1 --insecure-discovery --endpoints=b:1,c:1 start",
            "--endpoints b:1 --listen-addr a:1 start --endpoints c:1 --insecure-discovery=1",
            "--listen-addr z:9 start --listen-addr a:1 --endpoints b:1,c:1 --insecure-discovery",
        ] {
            let args: Vec<String> = line.split(' ').map(str::to_owned).collect();
            let GatewayCommand::Start {
                listen_addr,
                endpoints,
                insecure_discovery,
                ..
            } = parse(&args).expect(line);
            assert_eq!(
                (&*listen_addr, &*endpoints.join(","), insecure_discovery),
                ("a:1", "b:1,c:1", true),
                "{line}"
            );
        }
        assert!(parse(&["--listen=a:1".to_owned(), "start".to_owned()]).is_err());
    }

    #[test]
    fn endpoints_become_tcp_addresses() {
        let addresses = ["http://a:1/", "b:1", "https://c:1"].map(without_scheme);
        assert_eq!(addresses, ["a:1", "b:1", "c:1"]);
    }
}
