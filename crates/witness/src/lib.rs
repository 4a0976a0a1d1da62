//! The stores for the record of a [witness](quorate::WitnessStore): an S3 object, or a key on a server with etcd's API.
//! Their requests run on a thread of their own, which starts with the first one, so that neither TLS nor a busy member
//! delays the other.
//!
//! ```
//! use quorate_witness::{Credentials, Stores};
//!
//! fn configure(builder: quorate::Builder) -> quorate::Builder {
//!     builder
//!         .witness_store(std::sync::Arc::new(Stores::new(Credentials::default())))
//!         .initial_witness("s3://my-bucket/witness")
//! }
//! ```

// The command line uses this as well.
#[doc(hidden)]
pub mod dns;
mod key;
mod location;
mod object;
// Backups use these two as well.
#[doc(hidden)]
pub mod redact;
#[doc(hidden)]
pub mod s3;

use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate::tls::TlsOptions;
use quorate::{WitnessRequest, WitnessStore};
use quorate_client::{Cluster, Dialer, Login, Options};
use quorate_net::Resolver;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use crate::object::Bucket;
use crate::redact::redact;
pub use location::{Location, LocationError};

/// The node gives up earlier, unless its election timeout is very long.
const TIMEOUT: Duration = Duration::from_secs(150);

/// How a member authenticates to a witness with etcd's API. For S3, the `AWS_*` variables apply.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Credentials {
    /// The CAs and the client certificate for `https://`.
    pub tls: TlsOptions,
    /// A user and a password.
    pub login: Option<Arc<Login>>,
    /// The only servers that this member connects to, as `http[s]://HOST:PORT`. Whoever adds a witness chooses its URL,
    /// so a [`login`](Credentials::login) needs this list. Without either, any server may be used.
    pub servers: Vec<String>,
}

/// A linearizable read of a key in this member's own cluster.
type OwnKeys = Box<dyn Fn(String) -> WitnessRequest<Option<Bytes>> + Send + Sync>;

/// The [`WitnessStore`] for every [`Location`].
#[derive(Debug)]
pub struct Stores {
    clients: Arc<Clients>,
    /// The thread's runtime, and the sender whose end stops it.
    thread: Mutex<Option<(Handle, oneshot::Sender<()>)>>,
}

struct Clients {
    credentials: Credentials,
    own_keys: Option<OwnKeys>,
    resolver: Resolver,
    /// The last bucket. Its client keeps connections and temporary credentials.
    bucket: Mutex<Option<(String, Arc<Bucket>)>>,
}

impl std::fmt::Debug for Clients {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Clients").finish_non_exhaustive()
    }
}

impl Stores {
    /// This opens no connection.
    pub fn new(credentials: Credentials) -> Stores {
        Stores::with_own_keys(credentials, None)
    }

    /// For a member that serves etcd's API itself, and so could be mistaken for a store.
    #[doc(hidden)]
    pub fn with_own_keys(credentials: Credentials, own_keys: Option<OwnKeys>) -> Stores {
        let bucket = Mutex::default();
        Stores {
            clients: Arc::new(Clients {
                credentials,
                own_keys,
                resolver: Resolver::default(),
                bucket,
            }),
            thread: Mutex::default(),
        }
    }

    fn runtime(&self) -> io::Result<Handle> {
        let mut thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((runtime, _)) = &*thread {
            return Ok(runtime.clone());
        }
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let (handle, (stop, stopped)) = (runtime.handle().clone(), oneshot::channel());
        let named = std::thread::Builder::new().name("quorate-witness".into());
        named.spawn(move || drop(runtime.block_on(stopped)))?;
        Ok(thread.insert((handle, stop)).0.clone())
    }

    fn run<T: Send + 'static, F>(
        &self,
        location: &str,
        request: impl FnOnce(Arc<Clients>, Location) -> F,
    ) -> WitnessRequest<T>
    where
        F: Future<Output = io::Result<T>> + Send + 'static,
    {
        let location = location
            .parse()
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error));
        let request = location.map(|location| request(self.clients.clone(), location));
        let runtime = self.runtime();
        Box::pin(async move {
            // Dropping the set cancels the request.
            let mut task = JoinSet::new();
            task.spawn_on(request?, &runtime?);
            let ended = task.join_next().await.expect("the request was spawned");
            // The client's errors name the flags of a command.
            let describe = |error: io::Error| {
                redact(&error.to_string()).replace("--cacert", "--witness-trusted-ca-file")
            };
            ended?.map_err(|error| io::Error::new(error.kind(), describe(error)))
        })
    }
}

impl WitnessStore for Stores {
    fn read(&self, location: &str) -> WitnessRequest<Option<(Bytes, String)>> {
        self.run(location, |clients, location| async move {
            match location {
                Location::Object { bucket, path } => clients.bucket(&bucket)?.read(&path.into()).await,
                Location::Key { endpoint, key } => key::read(&clients.server(endpoint)?, key.into()).await,
            }
        })
    }

    fn write(
        &self,
        location: &str,
        expected: Option<&str>,
        content: Bytes,
    ) -> WitnessRequest<Option<String>> {
        let expected = expected.map(str::to_owned);
        self.run(location, |clients, location| async move {
            match location {
                Location::Object { bucket, path } => {
                    clients
                        .bucket(&bucket)?
                        .write(&path.into(), expected, content)
                        .await
                }
                Location::Key { endpoint, key } => {
                    key::write(&clients.server(endpoint)?, key.into(), expected, content).await
                }
            }
        })
    }

    fn unused_version(&self) -> &'static str {
        object::UNUSED_TAG
    }

    fn read_own(&self, location: &str) -> WitnessRequest<Option<Bytes>> {
        match (&self.clients.own_keys, location.parse()) {
            (Some(read), Ok(Location::Key { key, .. })) => read(key),
            _ => Box::pin(async { Ok(None) }),
        }
    }
}

impl Clients {
    fn bucket(&self, name: &str) -> io::Result<Arc<Bucket>> {
        let mut last = self.bucket.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, client)) = last.as_ref().filter(|(known, _)| known == name) {
            return Ok(client.clone());
        }
        let client = s3::open_without_retries(name, &s3::environment()).map_err(io::Error::other)?;
        Ok(last
            .insert((name.to_owned(), Arc::new(Bucket::new(client))))
            .1
            .clone())
    }

    /// Each request has a new connection, so none is found broken when it is needed, and renewed certificates apply.
    fn server(&self, endpoint: String) -> io::Result<Cluster> {
        let allowed = &self.credentials.servers;
        let is_restricted = !allowed.is_empty() || self.credentials.login.is_some();
        if is_restricted && !allowed.iter().any(|it| it.eq_ignore_ascii_case(&endpoint)) {
            let why = format!(
                "{endpoint} is not among this member's --witness-servers; add it there and restart the member"
            );
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
        }
        let options = Options {
            dialer: Dialer::new(self.credentials.tls.clone()).with_resolver(self.resolver.clone()),
            login: self.credentials.login.clone(),
            dial_timeout: TIMEOUT,
            request_timeout: Some(TIMEOUT),
            keepalive: None,
            trace: None,
        };
        Ok(Cluster::new(vec![endpoint], options))
    }
}

#[cfg(test)]
mod tests;
