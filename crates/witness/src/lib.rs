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

mod location;
// Backups use these two as well.
#[doc(hidden)]
pub mod redact;
#[doc(hidden)]
pub mod s3;

use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use object_store::aws::AmazonS3;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode, UpdateVersion};
use quorate::tls::TlsOptions;
use quorate::{WitnessRequest, WitnessStore};
use quorate_client::{Call, Cluster, Dialer, Login, Options};
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use crate::redact::redact;
pub use location::{Location, LocationError};

/// A larger object is no record, and is not downloaded.
const MAX_RECORD: u64 = 4096;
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
}

/// The [`WitnessStore`] for every [`Location`].
#[derive(Debug)]
pub struct Stores {
    clients: Arc<Clients>,
    /// The thread's runtime, and the sender whose end stops it.
    thread: Mutex<Option<(Handle, oneshot::Sender<()>)>>,
}

struct Clients {
    credentials: Credentials,
    /// The last bucket. Its client keeps connections and temporary credentials.
    bucket: Mutex<Option<(String, AmazonS3)>>,
}

impl std::fmt::Debug for Clients {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Clients").finish_non_exhaustive()
    }
}

impl Stores {
    /// This opens no connection.
    pub fn new(credentials: Credentials) -> Stores {
        let bucket = Mutex::default();
        Stores {
            clients: Arc::new(Clients { credentials, bucket }),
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
        let location = location.parse().map_err(io::Error::other);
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
            ended?.map_err(|error| io::Error::other(describe(error)))
        })
    }
}

impl WitnessStore for Stores {
    fn read(&self, location: &str) -> WitnessRequest<Option<(Bytes, String)>> {
        self.run(location, |clients, location| async move {
            match location {
                Location::Object { bucket, path } => {
                    read_object(&clients.bucket(&bucket)?, &path.into()).await
                }
                Location::Key { endpoint, key } => read_key(&clients.server(endpoint), key.into()).await,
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
                    write_object(&clients.bucket(&bucket)?, &path.into(), expected, content).await
                }
                Location::Key { endpoint, key } => {
                    write_key(&clients.server(endpoint), key.into(), expected, content).await
                }
            }
        })
    }
}

impl Clients {
    fn bucket(&self, name: &str) -> io::Result<AmazonS3> {
        let mut last = self.bucket.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, client)) = last.as_ref().filter(|(known, _)| known == name) {
            return Ok(client.clone());
        }
        let client = s3::open_without_retries(name, &s3::environment()).map_err(io::Error::other)?;
        Ok(last.insert((name.to_owned(), client)).1.clone())
    }

    /// Each request has a new connection, so none is found broken when it is needed, and renewed certificates apply.
    fn server(&self, endpoint: String) -> Cluster {
        let options = Options {
            dialer: Dialer::new(self.credentials.tls.clone()),
            login: self.credentials.login.clone(),
            dial_timeout: TIMEOUT,
            request_timeout: Some(TIMEOUT),
            keepalive: None,
            trace: None,
        };
        Cluster::new(vec![endpoint], options)
    }
}

fn e_tag(tag: Option<String>) -> io::Result<String> {
    tag.ok_or_else(|| io::Error::other("the object store has sent no ETag"))
}

async fn read_object(bucket: &AmazonS3, path: &Path) -> io::Result<Option<(Bytes, String)>> {
    let object = match bucket.get(path).await {
        Err(object_store::Error::NotFound { .. }) => return Ok(None),
        object => object?,
    };
    let version = e_tag(object.meta.e_tag.clone())?;
    let content = if object.meta.size > MAX_RECORD {
        Bytes::new()
    } else {
        object.bytes().await?
    };
    Ok(Some((content, version)))
}

async fn write_object(
    bucket: &AmazonS3,
    path: &Path,
    expected: Option<String>,
    content: Bytes,
) -> io::Result<Option<String>> {
    let mode = match expected {
        None => PutMode::Create,
        e_tag => PutMode::Update(UpdateVersion { e_tag, version: None }),
    };
    match bucket.put_opts(path, content.into(), mode.into()).await {
        Err(object_store::Error::Precondition { .. } | object_store::Error::AlreadyExists { .. }) => Ok(None),
        written => e_tag(written?.e_tag).map(Some),
    }
}

/// A key's version is its content. A revision would recur if the server were restored from a backup.
fn version_of(content: &[u8]) -> String {
    String::from_utf8_lossy(content).into_owned()
}

async fn read_key(server: &Cluster, key: Bytes) -> io::Result<Option<(Bytes, String)>> {
    let request = &RangeRequest {
        key,
        ..RangeRequest::default()
    };
    let send = |connection| async move { KvClient::new(connection).range(request.clone()).await };
    let response = server.call_at(&server.endpoints()[0], Call::Read, send).await;
    let found = response.map_err(io::Error::other)?.into_inner().kvs.pop();
    Ok(found.map(|kv| (kv.value.clone(), version_of(&kv.value))))
}

async fn write_key(
    server: &Cluster,
    key: Bytes,
    expected: Option<String>,
    value: Bytes,
) -> io::Result<Option<String>> {
    let version = version_of(&value);
    let (target, expected) = match expected {
        Some(content) => (CompareTarget::Value, TargetUnion::Value(content.into())),
        None => (CompareTarget::Create, TargetUnion::CreateRevision(0)),
    };
    let request = &TxnRequest {
        compare: vec![Compare {
            result: CompareResult::Equal.into(),
            target: target.into(),
            key: key.clone(),
            target_union: Some(expected),
            ..Compare::default()
        }],
        success: vec![RequestOp {
            request: Some(Request::RequestPut(PutRequest {
                key,
                value,
                ..PutRequest::default()
            })),
        }],
        failure: Vec::new(),
    };
    let send = |connection| async move { KvClient::new(connection).txn(request.clone()).await };
    let response = server.call_at(&server.endpoints()[0], Call::Write, send).await;
    Ok(response
        .map_err(io::Error::other)?
        .into_inner()
        .succeeded
        .then_some(version))
}

#[cfg(test)]
mod tests;
