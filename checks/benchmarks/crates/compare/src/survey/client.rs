//! The survey's connection to one member, the keys and values that it writes, and the digests by which the
//! responses of two systems are compared.

use std::cell::{Cell, OnceCell};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::AddAssign;
use std::rc::Rc;
use std::sync::LazyLock;

use anyhow::Result;
use bytes::Bytes;
use hyper::Method;
use tokio::sync::Mutex;
use tonic::Request;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::{Channel, Endpoint};

use crate::cluster::Cluster;
use crate::http;

/// The prefix of a store's numbered keys.
pub const DATA: &str = "data/";
/// Go's client grows its HTTP/2 windows up to this size.
const WINDOW: u32 = 16 << 20;

/// A hash of what all systems must agree on in some responses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Digest(u64);

impl Digest {
    pub fn of(value: impl Hash) -> Digest {
        let mut hasher = DefaultHasher::new();
        value.hash(&mut hasher);
        Digest(hasher.finish())
    }

    /// Extends the digest by a value. Unlike a sum, the result depends on the order.
    pub fn push(&mut self, value: impl Hash) {
        *self = Digest::of((*self, value));
    }
}

impl AddAssign for Digest {
    fn add_assign(&mut self, other: Digest) {
        self.0 = self.0.wrapping_add(other.0);
    }
}

/// The lengths of a store's keys and values, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    pub key: usize,
    pub value: usize,
}

/// A member, and what its fill leaves for the other rows.
pub struct Target {
    endpoint: Endpoint,
    /// Without TLS.
    url: String,
    size: u64,
    shape: Shape,
    /// The revision at which the rows about history read.
    pub old_revision: Cell<i64>,
    /// Once set, it is sent with every request.
    pub token: OnceCell<AsciiMetadataValue>,
    /// For changing roles while authentication is enabled.
    pub root_token: OnceCell<AsciiMetadataValue>,
}

impl Target {
    pub fn new(cluster: &Cluster, size: u64, shape: Shape) -> Result<Target> {
        let mut endpoint = Endpoint::from_shared(cluster.load_urls(0).remove(0))?
            .initial_stream_window_size(WINDOW)
            .initial_connection_window_size(WINDOW);
        if let Some(certificates) = &cluster.system().certificates {
            endpoint = endpoint.tls_config(certificates.client_config()?)?;
        }
        Ok(Target {
            endpoint,
            url: cluster.endpoints().remove(0),
            size,
            shape,
            old_revision: Cell::new(0),
            token: OnceCell::new(),
            root_token: OnceCell::new(),
        })
    }
}

/// One gRPC connection, and an HTTP/1.1 connection that opens on first use. Clones share both.
#[derive(Clone)]
pub struct Client {
    pub target: Rc<Target>,
    /// The size of the store, in the unit that its fill gives it.
    pub size: u64,
    pub shape: Shape,
    channel: Channel,
    http: Rc<Mutex<Option<http::Connection>>>,
}

impl Client {
    pub async fn connect(target: &Rc<Target>) -> Result<Client> {
        Ok(Client {
            target: target.clone(),
            size: target.size,
            shape: target.shape,
            channel: target.endpoint.connect().await?,
            http: Rc::default(),
        })
    }

    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }

    /// Wraps a message, with the token if there is one.
    pub fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = self.target.token.get() {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }

    /// Sends an HTTP/1.1 request, and returns the body of the response.
    pub async fn http(&self, method: Method, path: &str, body: String) -> Result<String> {
        let mut slot = self.http.lock().await;
        let connection = match &mut *slot {
            Some(connection) => connection,
            None => slot.insert(http::Connection::open(&self.target.url).await?),
        };
        http::text(connection.send(method, path, body.into()).await?).await
    }

    /// The key with this number under a prefix. The number comes last, so long keys share a long prefix.
    pub fn key(&self, prefix: &str, number: u64) -> Bytes {
        let padding = "k".repeat(self.shape.key.saturating_sub(prefix.len() + 8));
        format!("{prefix}{padding}{number:08}").into()
    }

    /// One of the keys under [`DATA`], scattered over the store by Fibonacci hashing.
    pub fn any_key(&self, number: u64) -> Bytes {
        let scattered = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        self.key(DATA, scattered % self.size)
    }

    /// An incompressible value of at most 1 MiB. Those of the first million numbers are distinct.
    pub fn value(&self, number: u64) -> Bytes {
        static NOISE: LazyLock<Bytes> = LazyLock::new(|| {
            let words = (0..1_u64 << 18).map(|word| Digest::of(word).0);
            words.flat_map(u64::to_le_bytes).collect()
        });
        let start = number as usize % (1 << 20);
        NOISE.slice(start..start + self.shape.value)
    }
}

/// The end of the range of all keys with an ASCII prefix.
pub fn prefix_end(prefix: &str) -> Bytes {
    let mut end = prefix.as_bytes().to_vec();
    *end.last_mut().expect("a prefix is not empty") += 1;
    end.into()
}
