//! `quorate register`: registers the services and checks in the configuration files of a Consul agent.

mod address;
mod agent;
mod definitions;
mod syntax;

use std::path::PathBuf;
use std::time::Duration;

use crate::client::Failure;
use crate::output::{self, counted, readable};
use agent::{Agent, Outcome};
use definitions::Definitions;

const TIMEOUT: Duration = Duration::from_secs(30);

/// `quorate register`
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  quorate register /etc/consul.d --dry-run
  quorate register /etc/consul.d --http-addr http://10.0.0.1:8500

Run it on the host of the services, with all files that its agent has read. A
service is left out if one of its checks cannot be carried over, since it would
pass while it is down. The exit code is 1 if anything was left out.")]
pub struct Args {
    /// A .json or .hcl file, or a directory of them
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<PathBuf>,
    /// Only report what the files show; a member may still refuse a value
    #[arg(long)]
    dry_run: bool,
    /// A member's Consul port; HTTPS by default with a TLS option or CONSUL_HTTP_SSL
    #[arg(
        long,
        value_name = "URL",
        env = "CONSUL_HTTP_ADDR",
        default_value = "127.0.0.1:8500"
    )]
    http_addr: String,
    /// USER:PASSWORD, if authentication is on
    #[arg(long, env = "CONSUL_HTTP_TOKEN", hide_env_values = true)]
    token: Option<String>,
    /// CA certificates for HTTPS [default: the system's]
    #[arg(long, value_name = "FILE", env = "CONSUL_CACERT")]
    ca_file: Option<PathBuf>,
    /// Client certificate for HTTPS
    #[arg(
        long,
        value_name = "FILE",
        env = "CONSUL_CLIENT_CERT",
        requires = "client_key"
    )]
    client_cert: Option<PathBuf>,
    /// Its private key
    #[arg(
        long,
        value_name = "FILE",
        env = "CONSUL_CLIENT_KEY",
        requires = "client_cert"
    )]
    client_key: Option<PathBuf>,
}

fn client(args: &Args) -> Result<reqwest::Client, Failure> {
    let read = |path: &PathBuf| {
        crate::text::read(path)
            .map(String::into_bytes)
            .map_err(|error| Failure::usage(format!("cannot read {}: {error}", path.display())))
    };
    let invalid = |error| Failure::usage(format!("cannot set up TLS: {}", causes(&error)));
    crate::install_tls_provider();
    let resolver = quorate_witness::dns::RacingResolver::default();
    resolver.expect(&args.http_addr);
    let mut builder = reqwest::Client::builder()
        .no_proxy()
        .dns_resolver(resolver)
        .timeout(TIMEOUT)
        .redirect(reqwest::redirect::Policy::none());
    if let Some(file) = &args.ca_file {
        builder =
            builder.tls_certs_only(reqwest::Certificate::from_pem_bundle(&read(file)?).map_err(invalid)?);
    } else if !args.http_addr.starts_with("https:") {
        // A host without CA certificates can still use HTTP.
        builder = builder.tls_certs_only([]);
    }
    if let Some((cert, key)) = args.client_cert.as_ref().zip(args.client_key.as_ref()) {
        let pem = [read(cert)?, read(key)?].join(&b'\n');
        builder = builder.identity(reqwest::Identity::from_pem(&pem).map_err(invalid)?);
    }
    builder.build().map_err(invalid)
}

fn causes(error: &reqwest::Error) -> String {
    let chain = std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source());
    chain.last().map(ToString::to_string).unwrap_or_default()
}

fn print(line: &str) {
    let lines = output::wrap(&readable(line.as_bytes()), 78);
    output::print((lines.join("\n  ") + "\n").as_bytes());
}

/// Runs the command.
pub async fn run(mut args: Args) -> Result<(), Failure> {
    if !args.http_addr.contains("://") {
        let is_asked = std::env::var("CONSUL_HTTP_SSL").is_ok_and(|value| value.starts_with(['1', 't', 'T']));
        let has_tls = is_asked || args.ca_file.is_some() || args.client_cert.is_some();
        args.http_addr
            .insert_str(0, if has_tls { "https://" } else { "http://" });
    }
    let Definitions { registrations, notes } = Definitions::read(&args.paths).map_err(Failure::usage)?;
    let agent = Agent {
        client: client(&args)?,
        url: args.http_addr,
        token: args.token,
    };
    let (mut left_out, mut ambiguous) = (0, 0);
    for registration in &registrations {
        let subject = &registration.subject;
        let outcome = match &registration.problem {
            Some(problem) => Outcome::Refused(problem.clone()),
            None if args.dry_run => Outcome::Registered,
            None => agent.register(registration).await?,
        };
        print(&match outcome {
            Outcome::Registered if args.dry_run => format!("Can register {subject}"),
            Outcome::Registered => format!("Registered {subject}"),
            Outcome::Refused(problem) => {
                left_out += 1;
                format!("Left out {subject}: {problem}")
            }
            Outcome::Ambiguous => {
                ambiguous += 1;
                format!(
                    "Registered {subject}, but this host has also used its ID at another address. Find the former \
                     node with 'quorate services', and send PUT /v1/agent/service/deregister/ID?node=NODE"
                )
            }
        });
    }
    notes.iter().for_each(|note| print(&format!("Note: {note}")));
    if !args.dry_run && ambiguous == 0 && left_out < registrations.len() && agent.is_ambiguous().await? {
        print(
            "Note: this host has services at several addresses, like a load balancer, so agent/maintenance, \
             agent/services and agent/checks fail with status 409. Unless a load balancer is in between, send \
             X-Forwarded-For with the address from which the host connects in those calls.",
        );
    }
    match (left_out, ambiguous) {
        (0, 0) => Ok(()),
        (0, count) => Err(Failure::refused(format!(
            "{} also registered at another address",
            counted(count, "service is", "services are")
        ))),
        (count, _) => Err(Failure::refused(format!(
            "{} left out",
            counted(count, "definition was", "definitions were")
        ))),
    }
}
