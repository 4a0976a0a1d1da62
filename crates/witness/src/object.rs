//! A record in an S3 object, and the ways in which sound stores differ from Amazon's.

use std::io::{self, ErrorKind};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use hyper::StatusCode;
use object_store::aws::AmazonS3;
use object_store::path::Path;
use object_store::{Error, GetOptions, ObjectStore, PutMode, PutOptions, UpdateVersion};

use crate::s3::Refusal;

/// A larger object is no record, and is not downloaded.
const MAX_RECORD: u64 = 4096;
/// The pause after a 429. Cloudflare R2 allows one write per second to a key.
const PAUSE: Duration = Duration::from_secs(1);
/// More pauses would not fit into the node's timeout.
const MAX_PAUSES: u32 = 2;
/// An ETag that no record has.
pub(crate) const UNUSED_TAG: &str = "\"0123456789abcdef0123456789abcdef\"";

pub(crate) struct Bucket {
    client: AmazonS3,
    /// Whether `If-Match` must lack the ETag's quotes, as on some versions of Ceph. The first replacement shows it.
    needs_bare_tags: OnceLock<bool>,
    /// Whether a read has ever been answered with `NoSuchKey`.
    sends_no_such_key: AtomicBool,
}

enum Put {
    Written(String),
    /// The store has compared the ETag, and found another.
    Mismatch,
    /// The object is missing, or someone else is writing it.
    Conflict,
}

impl Bucket {
    pub fn new(client: AmazonS3) -> Bucket {
        Bucket {
            client,
            needs_bare_tags: OnceLock::new(),
            sends_no_such_key: AtomicBool::new(false),
        }
    }

    pub async fn read(&self, path: &Path) -> io::Result<Option<(Bytes, String)>> {
        let (mut options, refusal) = (GetOptions::default(), Refusal::default());
        options.extensions.insert(refusal.clone());
        let object = match self.client.get_opts(path, options).await {
            Err(_) if self.means_missing(&refusal) => return Ok(None),
            object => object.map_err(io_error)?,
        };
        let version = e_tag(object.meta.e_tag.clone())?;
        let content = if object.meta.size > MAX_RECORD {
            Bytes::new()
        } else {
            object.bytes().await.map_err(io_error)?
        };
        Ok(Some((content, version)))
    }

    /// Interprets a failed read. A 404 without `NoSuchKey` comes from a proxy if the store is known to send that code.
    /// Otherwise it counts as a missing object. A mistake is safe: a record keeps its vote until a conditional creation
    /// has proved its absence.
    fn means_missing(&self, refusal: &Refusal) -> bool {
        if refusal.status() != Some(StatusCode::NOT_FOUND) || refusal.has_code("NoSuchBucket") {
            return false;
        }
        let has_code = refusal.has_code("NoSuchKey");
        let expects_code = self.sends_no_such_key.fetch_or(has_code, Ordering::Relaxed);
        has_code || !expects_code
    }

    pub async fn write(
        &self,
        path: &Path,
        expected: Option<String>,
        content: Bytes,
    ) -> io::Result<Option<String>> {
        let (expected, known) = (expected.as_deref(), self.needs_bare_tags.get().copied());
        // A store that accepts the unused ETag has not compared it, so that says nothing about quotes.
        let is_open =
            known.is_none() && expected.is_some_and(|tag| tag.starts_with('"') && tag != UNUSED_TAG);
        let mut is_bare = known == Some(true);
        let mut put = self.put(path, expected, is_bare, &content).await?;
        // Another store might ignore a bare ETag as malformed, so the quoted one must have been refused wrongly.
        if is_open && matches!(put, Put::Mismatch) && self.version(path).await?.as_deref() == expected {
            is_bare = true;
            put = self.put(path, expected, is_bare, &content).await?;
        }
        let Put::Written(version) = put else {
            return Ok(None);
        };
        if is_open {
            self.needs_bare_tags.get_or_init(|| is_bare);
        }
        Ok(Some(version))
    }

    async fn version(&self, path: &Path) -> io::Result<Option<String>> {
        Ok(self.read(path).await?.map(|(_, version)| version))
    }

    async fn put(
        &self,
        path: &Path,
        expected: Option<&str>,
        is_bare: bool,
        content: &Bytes,
    ) -> io::Result<Put> {
        let mode = expected.map_or(PutMode::Create, |tag| {
            let e_tag = Some(if is_bare { tag.trim_matches('"') } else { tag }.to_owned());
            PutMode::Update(UpdateVersion { e_tag, version: None })
        });
        let mut pauses = 0;
        loop {
            let (mut options, refusal) = (PutOptions::from(mode.clone()), Refusal::default());
            options.extensions.insert(refusal.clone());
            let error = match self.client.put_opts(path, content.clone().into(), options).await {
                Ok(written) => return e_tag(written.e_tag).map(Put::Written),
                Err(Error::AlreadyExists { .. }) => return Ok(Put::Conflict),
                Err(error) => error,
            };
            match refusal.status() {
                Some(StatusCode::PRECONDITION_FAILED) => return Ok(Put::Mismatch),
                Some(StatusCode::NOT_FOUND) if expected.is_some() => {
                    let is_missing = refusal.has_code("NoSuchKey") || self.version(path).await?.is_none();
                    return is_missing.then_some(Put::Conflict).ok_or_else(|| io_error(error));
                }
                Some(StatusCode::TOO_MANY_REQUESTS) if pauses < MAX_PAUSES => {
                    // Other writers may take every turn. A writer that is alone gets the store's own verdict after the
                    // first pause, and the test of a store relies on that.
                    if pauses > 0 && self.version(path).await?.is_some_and(|it| Some(&*it) != expected) {
                        return Ok(Put::Conflict);
                    }
                    pauses += 1;
                    tokio::time::sleep(PAUSE).await;
                }
                _ => return Err(io_error(error)),
            }
        }
    }
}

fn e_tag(tag: Option<String>) -> io::Result<String> {
    tag.ok_or_else(|| io::Error::other("the object store has sent no ETag"))
}

fn io_error(error: Error) -> io::Error {
    match error {
        Error::PermissionDenied { .. } => io::Error::new(ErrorKind::PermissionDenied, error),
        // The outer text would claim what the store has not said.
        Error::NotFound { source, .. } | Error::Precondition { source, .. } => io::Error::other(source),
        _ => io::Error::other(error),
    }
}
