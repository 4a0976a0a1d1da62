//! How the client commands reach a cluster. They try the endpoints in order until one answers, and never
//! repeat a write that may have happened. The files beside this one hold the requests and the output.

pub mod advice;
pub mod dial;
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
pub mod metrics;
pub mod mirror;
mod password;
pub mod progress;
pub mod replace;
pub mod roles;
mod session;
pub mod signals;
mod srv_names;
pub mod txn;
pub mod users;
pub mod watch;

use std::collections::BTreeMap;
use std::error::Error;
use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use crate::args::{ClientArgs, ServerArgs, TlsArgs};
use crate::program_name::runs_as_etcdctl;
use crate::urls::{Url, dial_address};
use dial::Dialer;
pub use fault::{Failure, Fault};
use login::{Connection, Login, Token};

/// Whether a call may be repeated after an attempt whose outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    /// Yes, a second time changes nothing more. These are reads, and also `lock` and `elect`, whose place in
    /// the queue belongs to the lease.
    Read,
    /// No.
    Write,
}

/// A cluster, known by its endpoints.
#[derive(Clone, Debug)]
pub struct Cluster {
    endpoints: Vec<String>,
    /// The endpoints as they were written, by URL.
    written: BTreeMap<String, String>,
    dial_timeout: Duration,
    command_timeout: Option<Duration>,
    dialer: Dialer,
    /// The scheme for endpoints that are written without one.
    scheme: &'static str,
    /// Who asks, if the options say so.
    login: Option<Arc<Login>>,
    /// How long a connection may be silent before a ping, and how long the answer to that may take.
    keepalive: Option<(Duration, Duration)>,
    /// Whether to wait for an answer without a time limit, unless the options set one.
    waits: bool,
    /// Whether each call is shown.
    debug: bool,
}

/// etcd closes a connection that pings more often than every 5 s.
const KEEPALIVE_AT_LEAST: Duration = Duration::from_secs(10);

/// How long the answer to a ping may take, unless the options say otherwise.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(6);

/// How long to wait for the answer to a read, as etcdctl does.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// How long to wait for the answer to a write. A server gives up after 5 s and two election timeouts, and its
/// answer then says more than a timeout here.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

impl Cluster {
    /// The cluster that the options name.
    pub fn new(args: &ClientArgs) -> Result<Cluster, Failure> {
        let found = args.others.discovered().map_err(Failure::usage)?;
        let is_confined = found.is_some() && !args.others.insecure_discovery;
        let servers = ServerArgs {
            endpoints: found.unwrap_or_else(|| args.servers.endpoints.clone()),
            ..args.servers.clone()
        };
        let mut cluster = Cluster::with_servers(&servers, &args.tls, args.command_timeout)?;
        if let Some(domain) = args.others.discovery_srv.as_ref().filter(|_| is_confined) {
            let names = srv_names::required(&cluster.endpoints, domain);
            cluster.dialer = cluster.dialer.with_server_names(names);
        }
        let silence = args.others.keepalive_time;
        let asks = (!silence.is_zero()).then(|| silence.max(KEEPALIVE_AT_LEAST));
        Ok(Cluster {
            keepalive: asks.map(|silence| (silence, args.others.keepalive_timeout)),
            debug: args.others.debug,
            ..cluster
        })
    }

    /// The cluster at these endpoints.
    pub fn with_servers(
        servers: &ServerArgs,
        tls: &TlsArgs,
        command_timeout: Option<Duration>,
    ) -> Result<Cluster, Failure> {
        let dialer = Dialer::new(tls)?;
        let scheme = if dialer.is_for_tls() { "https" } else { "http" };
        let written = endpoint_urls(&servers.endpoints, scheme)?;
        Ok(Cluster {
            endpoints: written.iter().map(|(url, _)| url.clone()).collect(),
            written: written.into_iter().collect(),
            dial_timeout: servers.dial_timeout,
            command_timeout,
            dialer,
            scheme,
            login: Login::new(&tls.login)?.map(Arc::new),
            keepalive: Some((KEEPALIVE_AT_LEAST, KEEPALIVE_TIMEOUT)),
            waits: false,
            debug: false,
        })
    }

    /// The same cluster, for a call whose answer may take as long as it likes.
    pub fn waiting(&self) -> Cluster {
        Cluster {
            waits: true,
            ..self.clone()
        }
    }

    /// The same cluster, for a call that waits for other clients. etcdctl's time limit is not for those.
    pub fn waiting_for_others(&self, as_etcdctl: bool) -> Cluster {
        Cluster {
            command_timeout: self.command_timeout.filter(|_| !as_etcdctl),
            ..self.waiting()
        }
    }

    /// The same cluster, reached at these endpoints only.
    pub fn at(&self, endpoints: &[String]) -> Cluster {
        Cluster {
            endpoints: endpoints.to_vec(),
            written: BTreeMap::new(),
            ..self.clone()
        }
    }

    /// The endpoints' URLs.
    pub fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// An endpoint as the options name it, which may be without a scheme.
    pub fn as_written<'a>(&'a self, endpoint: &'a str) -> &'a str {
        self.written.get(endpoint).map_or(endpoint, String::as_str)
    }

    /// Adds endpoints that the cluster has reported, after those that were given.
    pub fn add_endpoints<'a>(&mut self, urls: impl IntoIterator<Item = &'a String>) {
        let scheme = self.scheme;
        for url in urls.into_iter().filter_map(|url| endpoint_url(url, scheme).ok()) {
            if !self.endpoints.contains(&url) {
                self.endpoints.push(url);
            }
        }
    }

    /// Connects to one endpoint, and signs in if the options name a user. `refused` is a token that the
    /// server has refused.
    pub async fn connect(&self, endpoint: &str, refused: Option<&Token>) -> Result<(Channel, Token), Fault> {
        let found = self.dialer.to(endpoint);
        let (url, dialer) = found.map_err(|error| Fault::NotSent(error.to_string()))?;
        let mut server = Endpoint::from(url).connect_timeout(self.dial_timeout);
        if let Some((silence, patience)) = self.keepalive {
            server = server
                .http2_keep_alive_interval(silence)
                .keep_alive_timeout(patience);
        }
        // An earlier connection's refusal says nothing about this one.
        self.dialer.take_refusal();
        let channel = server
            .connect_with_connector(dialer)
            .await
            .map_err(|error| Fault::NotSent(root_cause(&error)))?;
        let token = self.sign_in(&channel, refused).await?;
        Ok((channel, token))
    }

    async fn sign_in(&self, channel: &Channel, refused: Option<&Token>) -> Result<Token, Fault> {
        let Some(login) = &self.login else {
            return Ok(Token::default());
        };
        let limit = self.command_timeout.unwrap_or(READ_TIMEOUT);
        let answer = tokio::time::timeout(limit, login.token(channel, refused)).await;
        match answer.map_err(|_| Fault::NotSignedIn("no answer in time".to_owned()))? {
            Ok(token) => Ok(token),
            Err(status) => Err(match self.fault(status) {
                Fault::Status(status) if status.code() == Code::Unavailable => {
                    Fault::NotSignedIn(status.message().to_owned())
                }
                fault => fault,
            }),
        }
    }

    /// A token from the first endpoint that gives one, for the benchmark, which makes its calls itself.
    /// `refused` is one that a server has refused.
    pub async fn token(&self, refused: Option<&Token>) -> Result<Token, Failure> {
        if self.login.is_none() {
            return Ok(Token::default());
        }
        let mut tried = Tried::default();
        for endpoint in &self.endpoints {
            match self.connect(endpoint, refused).await {
                Ok((_, token)) => return Ok(token),
                Err(fault) => tried.add(endpoint, &fault, Call::Read)?,
            }
        }
        Err(tried.failure("cannot sign in"))
    }

    /// Makes connections without gRPC on them.
    pub fn dialer(&self) -> &Dialer {
        &self.dialer
    }

    /// Turns the status of a failed call into a fault.
    fn fault(&self, status: Status) -> Fault {
        match self.dialer.take_refusal() {
            Some(refusal) if refusal.in_doubt => Fault::Status(Box::new(Status::unavailable(refusal.why))),
            // The handshake failed, so the server has not read the request.
            Some(refusal) => Fault::NotSent(refusal.why),
            // Only a status that this client made has a source: the connection broke before there was an
            // answer.
            None if status.source().is_some() => {
                let why = format!("the connection broke: {}", root_cause(&status));
                Fault::Status(Box::new(Status::unavailable(why)))
            }
            None => Fault::Status(Box::new(status)),
        }
    }

    /// How long to wait for an answer.
    pub fn timeout(&self, kind: Call) -> Duration {
        self.command_timeout.unwrap_or(match kind {
            _ if self.waits => Duration::MAX,
            Call::Read => READ_TIMEOUT,
            Call::Write => WRITE_TIMEOUT,
        })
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
        let start = Instant::now();
        let result = self.call_signed_in(endpoint, kind, call).await;
        if self.debug {
            let what = result
                .as_ref()
                .map_or_else(Fault::text, |_| "answered".to_owned());
            crate::output::report(&format!("{endpoint}: {what} after {:.1?}", start.elapsed()));
        }
        result
    }

    /// Makes the call a second time if the server has refused an old token.
    async fn call_signed_in<T, F>(
        &self,
        endpoint: &str,
        kind: Call,
        call: impl Fn(Connection) -> F,
    ) -> Result<T, Fault>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let (channel, mut token) = self.connect(endpoint, None).await?;
        let mut renewed = self.login.is_none();
        loop {
            let connection = Connection::new(channel.clone(), token.clone());
            let status = match tokio::time::timeout(self.timeout(kind), call(connection)).await {
                Err(_) => return Err(Fault::NoAnswer),
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(status)) => status,
            };
            if renewed || !login::is_refused_token(status.code(), status.message()) {
                return Err(self.fault(status));
            }
            token = self.sign_in(&channel, Some(&token)).await?;
            renewed = true;
        }
    }

    /// Makes a call at the first endpoint that can serve it.
    pub async fn call<T, F>(&self, kind: Call, call: impl Fn(Connection) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let mut tried = Tried::default();
        for endpoint in &self.endpoints {
            match self.call_at(endpoint, kind, &call).await {
                Ok(answer) => return Ok(answer),
                Err(fault) => tried.add(endpoint, &fault, kind)?,
            }
        }
        Err(tried.failure("no endpoint could serve this"))
    }
}

/// The endpoints that failed so far, and why.
#[derive(Default)]
struct Tried(Vec<String>);

impl Tried {
    /// Fails if the call must not go to another endpoint.
    fn add(&mut self, endpoint: &str, fault: &Fault, kind: Call) -> Result<(), Failure> {
        if !fault.may_try_elsewhere(kind) {
            return Err(fault.failure(kind, endpoint));
        }
        self.0.push(format!("{endpoint}: {}", fault.text()));
        Ok(())
    }

    fn failure(self, what: &str) -> Failure {
        Failure::unreachable(format!("{what}:\n  {}", self.0.join("\n  ")))
    }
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
            eprintln!("quorate: {name} is empty, so {local} is asked");
        }
        endpoints.push(local.to_owned());
    }
    let with_url = |text: String| Ok((endpoint_url(&text, scheme)?, text));
    endpoints.into_iter().map(with_url).collect()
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
            "--endpoints, or the variable for it, names no server",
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

/// The first cause, which says more than "transport error".
fn root_cause(error: &dyn std::error::Error) -> String {
    let mut at = error;
    while let Some(source) = at.source() {
        at = source;
    }
    at.to_string()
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
