//! Sends requests to a cluster. The endpoints are tried in order until one responds.

use std::error::Error as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use crate::ServerError;
use crate::dial::Dialer;
use crate::fault::{Attempts, Error, Fault};
use crate::login::{self, Connection, Login, Token};

/// How long to wait for the answer to a read, as etcdctl does.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// How long to wait for the answer to a write. A server gives up after 5 s and two election timeouts, and its
/// answer then says more than a timeout here.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// With glibc's defaults, this lets a lookup reach the third name server.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(15);

/// Whether a call may be repeated after an attempt whose outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    /// Yes, a second time changes nothing more. These are reads, and also `lock` and `elect`, whose place in
    /// the queue belongs to the lease.
    Read,
    /// No.
    Write,
}

/// HTTP/2 keepalive settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keepalive {
    /// How long a connection may be idle before a ping is sent.
    pub interval: Duration,
    /// How long the response to a ping may take.
    pub timeout: Duration,
}

impl Keepalive {
    /// The shortest safe interval. etcd closes a connection that pings more often than every 5 s.
    pub const MIN_INTERVAL: Duration = Duration::from_secs(10);
}

impl Default for Keepalive {
    fn default() -> Keepalive {
        Keepalive {
            interval: Keepalive::MIN_INTERVAL,
            timeout: Duration::from_secs(6),
        }
    }
}

/// Receives the endpoint, the fault if there was one, and the duration of each attempt.
pub type Trace = fn(&str, Option<&Fault>, Duration);

/// How to connect to a cluster.
#[derive(Clone, Debug)]
pub struct Options {
    /// Opens the connections.
    pub dialer: Dialer,
    /// The credentials. Without them, requests carry no token.
    pub login: Option<Arc<Login>>,
    /// The time limit for establishing a connection, once the host name is resolved.
    pub dial_timeout: Duration,
    /// The time limit for a response. The default is 5 s for a read and 10 s for a write.
    pub request_timeout: Option<Duration>,
    /// `None` disables pings.
    pub keepalive: Option<Keepalive>,
    /// Called after each attempt.
    pub trace: Option<Trace>,
}

/// A cluster, known by its endpoints.
#[derive(Clone, Debug)]
pub struct Cluster {
    endpoints: Vec<String>,
    options: Options,
    /// Whether to wait for an answer without a time limit, unless the options set one.
    waits: bool,
}

impl Cluster {
    /// The cluster at these URLs, whose schemes are `http`, `https`, `unix` or `unixs`.
    pub fn new(endpoints: Vec<String>, options: Options) -> Cluster {
        Cluster {
            endpoints,
            options,
            waits: false,
        }
    }

    /// The same cluster without the default time limits. [`Options::request_timeout`] still applies.
    pub fn waiting(&self) -> Cluster {
        Cluster {
            waits: true,
            ..self.clone()
        }
    }

    /// The same cluster without any time limit for responses.
    pub fn without_timeout(&self) -> Cluster {
        let mut cluster = self.waiting();
        cluster.options.request_timeout = None;
        cluster
    }

    /// The same cluster, reached at these endpoints only.
    pub fn at(&self, endpoints: &[String]) -> Cluster {
        Cluster {
            endpoints: endpoints.to_vec(),
            ..self.clone()
        }
    }

    /// The endpoints' URLs.
    pub fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// Appends an endpoint, unless it is already listed.
    pub fn add_endpoint(&mut self, url: String) {
        if !self.endpoints.contains(&url) {
            self.endpoints.push(url);
        }
    }

    /// Makes connections without gRPC on them.
    pub fn dialer(&self) -> &Dialer {
        &self.options.dialer
    }

    /// How long to wait for an answer.
    pub fn timeout(&self, kind: Call) -> Duration {
        self.options.request_timeout.unwrap_or(match kind {
            _ if self.waits => Duration::MAX,
            Call::Read => READ_TIMEOUT,
            Call::Write => WRITE_TIMEOUT,
        })
    }

    /// The same cluster with other credentials.
    pub fn with_login(&self, login: Option<Arc<Login>>) -> Cluster {
        let mut cluster = self.clone();
        cluster.options.login = login;
        cluster
    }

    pub(crate) fn login(&self) -> Option<&Login> {
        self.options.login.as_deref()
    }

    pub(crate) fn has_login(&self) -> bool {
        self.options.login.is_some()
    }

    /// Connects to one endpoint, and signs in if the options name a user. `refused` is a token that the
    /// server has refused.
    pub(crate) async fn connect(
        &self,
        endpoint: &str,
        refused: Option<&Token>,
    ) -> Result<(Channel, Token), Fault> {
        let channel = self.dial(endpoint).await?;
        let token = self.sign_in(&channel, refused).await?;
        Ok((channel, token))
    }

    async fn dial(&self, endpoint: &str) -> Result<Channel, Fault> {
        let found = self.dialer().to(endpoint);
        let (url, dialer) = found.map_err(|error| Fault::NotSent(error.to_string()))?;
        let limit = self.options.request_timeout.unwrap_or(LOOKUP_TIMEOUT);
        let resolved = tokio::time::timeout(limit.max(self.options.dial_timeout), dialer.resolve(&url)).await;
        resolved
            .map_err(|_| Fault::NotSent("no name server has answered in time".to_owned()))?
            .map_err(|error| Fault::NotSent(error.to_string()))?;
        let mut server = Endpoint::from(url).connect_timeout(self.options.dial_timeout);
        if let Some(keepalive) = self.options.keepalive {
            server = server
                .http2_keep_alive_interval(keepalive.interval)
                .keep_alive_timeout(keepalive.timeout);
        }
        // An earlier connection's refusal says nothing about this one.
        self.dialer().take_refusal();
        let connected = server.connect_with_connector(dialer).await;
        connected.map_err(|error| Fault::NotSent(root_cause(&error)))
    }

    /// A learner refuses logins, but accepts the tokens that other members issue.
    async fn sign_in_anywhere(&self, channel: &Channel, refused: Option<&Token>) -> Result<Token, Fault> {
        match self.sign_in(channel, refused).await {
            Err(Fault::Status(status)) if ServerError::of(&status) == Some(ServerError::Learner) => {
                self.token(refused).await.map_err(|error| match error {
                    Error::Rejected(why) => Fault::Status(why),
                    _ => Fault::Status(status),
                })
            }
            result => result,
        }
    }

    async fn sign_in(&self, channel: &Channel, refused: Option<&Token>) -> Result<Token, Fault> {
        let Some(login) = &self.options.login else {
            return Ok(Token::default());
        };
        let limit = self.options.request_timeout.unwrap_or(READ_TIMEOUT);
        let answer = tokio::time::timeout(limit, login.token(channel, refused)).await;
        match answer.map_err(|_| Fault::NotSignedIn(Fault::NoAnswer.to_string()))? {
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
    pub async fn token(&self, refused: Option<&Token>) -> Result<Token, Error> {
        if !self.has_login() {
            return Ok(Token::default());
        }
        let mut attempts = Attempts::default();
        for endpoint in &self.endpoints {
            match self.connect(endpoint, refused).await {
                Ok((_, token)) => return Ok(token),
                Err(fault) => attempts.record(endpoint, fault, Call::Read)?,
            }
        }
        Err(Error::NoToken(attempts))
    }

    /// Turns the status of a failed call into a fault.
    pub(crate) fn fault(&self, status: Status) -> Fault {
        match self.dialer().take_refusal() {
            Some(refusal) if refusal.in_doubt => Fault::Status(Box::new(Status::unavailable(refusal.why))),
            // The handshake failed, so the server has not read the request.
            Some(refusal) => Fault::NotSent(refusal.why),
            // Only a status that this client made has a source: the connection broke before there was an
            // answer.
            None if status.source().is_some() => {
                let why = format!("connection lost: {}", root_cause(&status));
                Fault::Status(Box::new(Status::unavailable(why)))
            }
            None => Fault::Status(Box::new(status)),
        }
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
        if let Some(trace) = self.options.trace {
            trace(endpoint, result.as_ref().err(), start.elapsed());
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
        let channel = self.dial(endpoint).await?;
        let mut token = self.sign_in_anywhere(&channel, None).await?;
        let mut renewed = !self.has_login();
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
            token = self.sign_in_anywhere(&channel, Some(&token)).await?;
            renewed = true;
        }
    }

    /// Makes a call at the first endpoint that can serve it.
    pub async fn call<T, F>(&self, kind: Call, call: impl Fn(Connection) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let mut attempts = Attempts::default();
        for endpoint in &self.endpoints {
            match self.call_at(endpoint, kind, &call).await {
                Ok(answer) => return Ok(answer),
                Err(fault) => attempts.record(endpoint, fault, kind)?,
            }
        }
        Err(Error::NoEndpoint(attempts))
    }
}

/// The first cause, which says more than "transport error".
pub(crate) fn root_cause(error: &dyn std::error::Error) -> String {
    let mut at = error;
    while let Some(source) = at.source() {
        at = source;
    }
    at.to_string()
}
