//! The client commands. This file turns their options into a [`quorate_client::Cluster`], and its errors into
//! failures. The files beside it hold the requests and the output.

pub mod advice;
mod deletable;
pub mod endpoints;
pub mod etcdctl;
mod fault;
pub mod follow;
pub mod keys;
pub mod leases;
pub mod lock;
pub mod login;
pub mod maintenance;
pub mod members;
pub mod membership;
pub mod mirror;
mod password;
mod process_tree;
pub mod progress;
pub mod replace;
pub mod reset_root;
pub mod roles;
mod session;
pub mod signals;
mod srv_names;
pub mod sync;
pub mod txn;
pub mod users;
pub mod watch;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate::tls::TlsOptions;
pub use quorate_client::Call;
use quorate_client::{Connection, Dialer, Keepalive, Options, Trace};
use tonic::Status;

use crate::args::{ClientArgs, ServerArgs, TlsArgs};
use crate::program_name::runs_as_etcdctl;
use crate::urls::{Url, dial_address};
pub use fault::{Failure, Fault};

/// The cluster that a command's options name.
#[derive(Clone, Debug)]
pub struct Cluster {
    client: quorate_client::Cluster,
    /// The endpoints as they were written, by URL.
    written: BTreeMap<String, String>,
    /// The scheme for endpoints that are written without one.
    scheme: &'static str,
}

impl Cluster {
    /// The cluster that the options name.
    pub fn new(args: &ClientArgs) -> Result<Cluster, Failure> {
        let others = &args.others;
        let found = others.discovered().map_err(Failure::usage)?;
        let is_confined = found.is_some() && !others.insecure_discovery;
        let servers = ServerArgs {
            endpoints: found.unwrap_or_else(|| args.servers.endpoints.clone()),
            ..args.servers.clone()
        };
        Cluster::build(&servers, &args.tls, |endpoints, mut options| {
            if let Some(domain) = others.discovery_srv.as_ref().filter(|_| is_confined) {
                let names = srv_names::required(endpoints, domain);
                options.dialer = options.dialer.with_server_names(names);
            }
            Options {
                request_timeout: args.command_timeout,
                keepalive: (!others.keepalive_time.is_zero()).then(|| Keepalive {
                    interval: others.keepalive_time.max(Keepalive::MIN_INTERVAL),
                    timeout: others.keepalive_timeout,
                }),
                trace: others.debug.then_some(print_attempt as Trace),
                ..options
            }
        })
    }

    /// The cluster at these endpoints.
    pub fn with_servers(
        servers: &ServerArgs,
        tls: &TlsArgs,
        request_timeout: Option<Duration>,
    ) -> Result<Cluster, Failure> {
        Cluster::build(servers, tls, |_, options| Options {
            request_timeout,
            ..options
        })
    }

    /// `adjust` receives the endpoints' URLs and the default options.
    fn build(
        servers: &ServerArgs,
        tls: &TlsArgs,
        adjust: impl FnOnce(&[String], Options) -> Options,
    ) -> Result<Cluster, Failure> {
        let (dialer, scheme) = dialer(tls)?;
        let written = endpoint_urls(&servers.endpoints, scheme)?;
        let endpoints: Vec<String> = written.iter().map(|(url, _)| url.clone()).collect();
        let defaults = Options {
            dialer,
            login: login::from_args(&tls.login)?.map(Arc::new),
            dial_timeout: servers.dial_timeout,
            request_timeout: None,
            keepalive: Some(Keepalive::default()),
            trace: None,
        };
        let options = adjust(&endpoints, defaults);
        Ok(Cluster {
            client: quorate_client::Cluster::new(endpoints, options),
            written: written.into_iter().collect(),
            scheme,
        })
    }

    /// The underlying client, for library crates.
    pub fn client(&self) -> &quorate_client::Cluster {
        &self.client
    }

    /// The same cluster, for a call whose answer may take as long as it likes.
    pub fn waiting(&self) -> Cluster {
        Cluster {
            client: self.client.waiting(),
            ..self.clone()
        }
    }

    /// The same cluster, for a call that waits for other clients. etcdctl's time limit is not for those.
    pub fn waiting_for_others(&self, as_etcdctl: bool) -> Cluster {
        if !as_etcdctl {
            return self.waiting();
        }
        Cluster {
            client: self.client.without_timeout(),
            ..self.clone()
        }
    }

    /// The same cluster, reached at these endpoints only.
    pub fn at(&self, endpoints: &[String]) -> Cluster {
        Cluster {
            client: self.client.at(endpoints),
            written: BTreeMap::new(),
            scheme: self.scheme,
        }
    }

    /// The endpoints' URLs.
    pub fn endpoints(&self) -> &[String] {
        self.client.endpoints()
    }

    /// An endpoint as the options name it, which may be without a scheme.
    pub fn as_written<'a>(&'a self, endpoint: &'a str) -> &'a str {
        self.written.get(endpoint).map_or(endpoint, String::as_str)
    }

    /// Adds endpoints that the cluster has reported, after those that were given.
    pub fn add_endpoints<'a>(&mut self, urls: impl IntoIterator<Item = &'a String>) {
        let scheme = self.scheme;
        for url in urls.into_iter().filter_map(|url| endpoint_url(url, scheme).ok()) {
            self.client.add_endpoint(url);
        }
    }

    /// How long to wait for an answer.
    pub fn timeout(&self, kind: Call) -> Duration {
        self.client.timeout(kind)
    }

    /// Makes a call at one endpoint, with a time limit.
    pub async fn call_at<T, F>(
        &self,
        endpoint: &str,
        kind: Call,
        call: impl Fn(Connection) -> F,
    ) -> Result<T, Fault>
    where
        F: Future<Output = Result<T, Status>>,
    {
        self.client.call_at(endpoint, kind, call).await.map_err(Fault)
    }

    /// Makes a call at the first endpoint that can serve it.
    pub async fn call<T, F>(&self, kind: Call, call: impl Fn(Connection) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Status>>,
    {
        Ok(self.client.call(kind, call).await?)
    }
}

/// Prints one attempt for `--debug`.
fn print_attempt(endpoint: &str, fault: Option<&quorate_client::Fault>, elapsed: Duration) {
    let outcome = fault.map_or_else(|| "succeeded".to_owned(), |fault| Fault(fault.clone()).text());
    crate::output::report(&format!("{endpoint}: {outcome} after {elapsed:.1?}"));
}

/// A dialer with the certificates that the options name, and the scheme for endpoints that have none.
fn dialer(args: &TlsArgs) -> Result<(Dialer, &'static str), Failure> {
    let given = |file: &Option<PathBuf>| file.clone().filter(|file| !file.as_os_str().is_empty());
    let identity = match (given(&args.cert), given(&args.key)) {
        (None, None) => None,
        (Some(cert), Some(key)) => Some((cert, key)),
        _ => return Err(Failure::usage("--cert and --key must be given together")),
    };
    let authorities = given(&args.cacert);
    let system = || (!args.insecure_skip_tls_verify).then(|| TlsOptions::SYSTEM_AUTHORITIES.into());
    let names_files = authorities.is_some() || identity.is_some();
    let asks_for_tls = args.insecure_skip_tls_verify || args.insecure_transport == Some(false);
    let dialer = Dialer::new(TlsOptions {
        client_identity: identity,
        authorities: authorities.or_else(system),
        any_server: args.insecure_skip_tls_verify,
        ..TlsOptions::default()
    });
    if names_files {
        let loaded = dialer.load_certificates();
        loaded.map_err(|error| Failure::usage(error.to_string()))?;
    }
    Ok((
        dialer,
        if names_files || asks_for_tls {
            "https"
        } else {
            "http"
        },
    ))
}

/// The URLs of the given endpoints, each with the text that was given. Without any, those of etcdctl's
/// variable, or else that of a server on this machine.
fn endpoint_urls(given: &[String], scheme: &str) -> Result<Vec<(String, String)>, Failure> {
    let variable = |name: &str| std::env::var(name).ok();
    let mut endpoints = named_endpoints(given, variable)?;
    if endpoints.is_empty() {
        let local = "127.0.0.1:2379";
        // The user may have meant to set the variable. etcdctl does not warn.
        if let Some(name) = empty_variable(variable).filter(|_| !runs_as_etcdctl()) {
            eprintln!("quorate: {name} is empty; using {local}");
        }
        endpoints.push(local.to_owned());
    }
    let with_url = |text: String| Ok((endpoint_url(&text, scheme)?, text));
    endpoints.into_iter().map(with_url).collect()
}

/// Whether the option or a variable is set, even to something invalid.
pub fn has_endpoints(servers: &ServerArgs) -> bool {
    !named_endpoints(&servers.endpoints, |name| std::env::var(name).ok()).is_ok_and(|named| named.is_empty())
}

/// The endpoints that the option or a variable names. An empty variable counts as none.
fn named_endpoints(
    given: &[String],
    variable: impl Fn(&str) -> Option<String>,
) -> Result<Vec<String>, Failure> {
    let mut given = given.to_vec();
    if given.iter().all(String::is_empty) {
        let etcdctl = variable("ETCDCTL_ENDPOINTS").unwrap_or_default();
        given = etcdctl.split(',').map(str::to_owned).collect();
    }
    let named = given.iter().map(|text| text.trim().to_owned());
    let named: Vec<String> = named.filter(|text| !text.is_empty()).collect();
    if named.is_empty() && !given.iter().all(String::is_empty) {
        return Err(Failure::usage(
            "--endpoints (or its environment variable) names no server",
        ));
    }
    Ok(named)
}

/// The variable for endpoints that is set, and empty.
fn empty_variable(variable: impl Fn(&str) -> Option<String>) -> Option<&'static str> {
    let mut names = ["QUORATE_ENDPOINTS", "ETCDCTL_ENDPOINTS"].into_iter();
    names.find(|name| variable(name).is_some_and(|value| value.is_empty()))
}

/// Accepts URLs, and `host:port` of a server with this scheme, as etcdctl does.
fn endpoint_url(text: &str, scheme: &str) -> Result<String, Failure> {
    // etcdctl reads its list as CSV, where an item may be in quotes.
    let unquoted = text.strip_prefix('"').and_then(|text| text.strip_suffix('"'));
    let text = unquoted.unwrap_or(text);
    let url = match text.split_once(':') {
        // `unix:2379` is the host of that name, as in earlier releases.
        Some((socket, path)) if is_socket_scheme(socket) && path.parse::<u16>().is_err() => {
            format!("{socket}://{}", path.strip_prefix("//").unwrap_or(path))
        }
        _ => {
            let (scheme, address) = text.split_once("://").unwrap_or((scheme, text));
            format!("{scheme}://{}", dial_address(address))
        }
    };
    let parsed = Url::parse_with_sockets(&url);
    parsed
        .map(|url| url.to_string())
        .map_err(|error| Failure::usage(format!("--endpoints: {error}")))
}

fn is_socket_scheme(scheme: &str) -> bool {
    ["unix", "unixs"]
        .iter()
        .any(|known| scheme.eq_ignore_ascii_case(known))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_with_and_without_scheme() {
        let url = |text| endpoint_url(text, "http");
        assert_eq!(url("127.0.0.1:1").unwrap(), "http://127.0.0.1:1");
        assert_eq!(url("http://h:1/").unwrap(), "http://h:1");
        assert_eq!(url("https://h:1").unwrap(), "https://h:1");
        assert_eq!(url("unix:/run/n1.sock").unwrap(), "unix:///run/n1.sock");
        assert_eq!(endpoint_url("h:1", "https").unwrap(), "https://h:1");
        assert_eq!(url("h").unwrap_err().code, 2);
    }

    #[test]
    fn endpoints_may_have_every_form_of_etcdctl() {
        for (text, url) in [
            (":1", "http://localhost:1"),
            ("https://:1", "https://localhost:1"),
            ("[127.0.0.1]:1", "http://127.0.0.1:1"),
            ("https://[h]:1", "https://h:1"),
            ("[::1]:1", "http://[::1]:1"),
            ("http://h:1/v3/", "http://h:1"),
            ("\"h:1\"", "http://h:1"),
            ("unix:n1.sock", "unix://n1.sock"),
            ("unixs://n1:1", "unixs://n1:1"),
            ("unix:///run/n1.sock", "unix:///run/n1.sock"),
            ("unix:1", "http://unix:1"),
        ] {
            assert_eq!(endpoint_url(text, "http").as_deref(), Ok(url), "{text}");
        }
        for text in [
            ":",
            "::1",
            "[::1]",
            "[h]",
            "unix:",
            "http:/h:1",
            "ftp://h:1",
            "h/a:1",
        ] {
            assert!(endpoint_url(text, "http").is_err(), "{text}");
        }
    }

    #[test]
    fn etcdctls_time_limit_is_not_for_calls_that_wait_for_others() {
        #[derive(clap::Parser)]
        struct Line {
            #[command(flatten)]
            client: ClientArgs,
        }
        let line = <Line as clap::Parser>::parse_from(["x", "--command-timeout=1s"]);
        let cluster = Cluster::new(&line.client).unwrap();
        let limit = |as_etcdctl| cluster.waiting_for_others(as_etcdctl).timeout(Call::Read);
        assert_eq!(
            (limit(true), limit(false)),
            (Duration::MAX, Duration::from_secs(1))
        );
    }

    #[test]
    fn blanks_name_no_server_and_an_empty_variable_is_none() {
        let set =
            |value: &'static str| move |name: &str| (name == "ETCDCTL_ENDPOINTS").then(|| value.to_owned());
        assert_eq!(named_endpoints(&[], set("a:1, b:1,")).unwrap(), ["a:1", "b:1"]);
        let blank = [" ".to_owned(), " ".to_owned()];
        assert_eq!(named_endpoints(&blank, set("a:1")).unwrap_err().code, 2);
        assert_eq!(named_endpoints(&[], set(" , ")).unwrap_err().code, 2);
        assert_eq!(named_endpoints(&[], set("")), Ok(Vec::new()));
        assert_eq!(empty_variable(set("")), Some("ETCDCTL_ENDPOINTS"));
        assert_eq!(empty_variable(|_| None), None);
    }
}
