//! Where an archive is kept: a directory or an object store, behind one interface.

mod record;

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::aws::AmazonS3;
use object_store::local::LocalFileSystem;
use object_store::path::{Path, PathPart};
use object_store::{ObjectStore, ObjectStoreExt};
use quorate::DirDisk;
use quorate_archive::{Cipher, Error, Extent, Object, Store};
use quorate_witness::s3;
use thiserror::Error;
use tokio::sync::OnceCell;

use super::encrypted::Encryption;
use super::partial;
use super::status::redact;
use crate::encryption::Keys;
pub(super) use record::LocationRecord;

/// Why an archive cannot be used.
#[derive(Debug, Error)]
pub enum ArchiveError {
    /// The URL is not one of an archive, or the settings of its object store are invalid.
    #[error("cannot use {url:?} for backups: {why}")]
    Url {
        /// The URL.
        url: String,
        /// What is wrong.
        why: String,
    },
    /// The directory or the object store failed.
    #[error("cannot access the archive: {0}")]
    Store(#[from] object_store::Error),
    /// An object is not what was written.
    #[error("{0} in the archive is corrupt")]
    Damaged(String),
    /// The snapshot to be written has failed.
    #[error("cannot write a snapshot: {0}")]
    Snapshot(#[from] io::Error),
    /// What was asked for is not there.
    #[error("{0}")]
    Absent(String),
    /// The location lacks the timeline that the cluster has been writing there.
    #[error(
        "the archive at {location} has vanished. If it is on a share, mount that on all members. To begin a new \
         backup, use another --backup-to, or delete {}",
        record.display()
    )]
    Vanished {
        /// The location, without credentials.
        location: String,
        /// The member's record of it.
        record: PathBuf,
    },
    /// That record cannot be read or written.
    #[error("cannot access {}: {source}", path.display())]
    Record {
        /// Its file.
        path: PathBuf,
        /// The system's answer.
        source: io::Error,
    },
}

impl ArchiveError {
    pub(super) fn of(error: Error) -> ArchiveError {
        match error {
            Error::Io(error) | Error::Denied(error) => match error.downcast() {
                Ok(error) => *error,
                Err(other) => ArchiveError::Snapshot(io::Error::other(other)),
            },
            Error::Damaged(path) => ArchiveError::Damaged(path),
            Error::Ambiguous(_)
            | Error::Unfinished(_)
            | Error::TooEarly
            | Error::TimeNotSaved
            | Error::RevisionNotSaved { .. } => ArchiveError::Absent(format!(
                "{error} (run `quorate backup status` to see what the backup contains)"
            )),
            other => ArchiveError::Absent(other.to_string()),
        }
    }
}

fn failed(error: impl Into<ArchiveError>) -> Error {
    Error::io(error.into())
}

fn is_denied(error: &object_store::Error) -> bool {
    let causes = std::iter::successors(std::error::Error::source(error), |cause| (*cause).source());
    let mut causes = causes.filter_map(|cause| cause.downcast_ref::<io::Error>());
    matches!(error, object_store::Error::PermissionDenied { .. })
        || causes.any(|cause| cause.kind() == io::ErrorKind::PermissionDenied)
}

/// Where an archive is kept. Its directory need not be there yet.
#[derive(Clone, Debug)]
pub struct Place {
    pub(super) url: String,
    keys: Option<Keys>,
    is_encryption_off: bool,
}

impl Place {
    /// Checks the URL, and the settings of an object store. Touches no directory and opens no connection.
    ///
    /// # Errors
    /// If the URL can name no archive.
    pub fn new(url: &str) -> Result<Place, ArchiveError> {
        if directory(url).is_none() {
            Archive::open(url)?;
        }
        Ok(Place {
            url: url.to_owned(),
            keys: None,
            is_encryption_off: false,
        })
    }

    /// Encrypts what is written there.
    #[must_use]
    pub fn with_keys(self, keys: Keys) -> Place {
        Place {
            keys: Some(keys),
            ..self
        }
    }

    /// Turns encryption off: clear text is written there even if the backup was encrypted, provided that no other
    /// member encrypts. The keys then only decrypt earlier timelines.
    #[must_use]
    pub fn unencrypted(self) -> Place {
        Place {
            is_encryption_off: true,
            ..self
        }
    }

    /// Whether encryption was [turned off](Place::unencrypted).
    pub fn is_encryption_off(&self) -> bool {
        self.is_encryption_off
    }

    /// The IDs of all its keys, in order.
    pub fn key_ids(&self) -> Vec<&str> {
        self.keys.iter().flat_map(Keys::ids).collect()
    }

    /// The ID of the key that encrypts what is written there.
    pub(super) fn key_in_use(&self) -> Option<&str> {
        self.keys
            .as_ref()
            .filter(|_| !self.is_encryption_off())
            .map(Keys::id)
    }

    /// Opens the archive without creating its directory.
    ///
    /// # Errors
    /// If there is no archive now.
    pub fn open_existing(&self) -> Result<Archive, ArchiveError> {
        let encryption = self.keys.clone().map(|keys| Encryption {
            keys,
            accepts_unencrypted: self.is_encryption_off(),
            is_off: self.is_encryption_off(),
        });
        Ok(Archive {
            encryption,
            ..Archive::open(&self.url)?
        })
    }

    /// The directory, unless the archive is in an object store.
    pub fn directory(&self) -> Option<&std::path::Path> {
        directory(&self.url).map(std::path::Path::new)
    }

    /// Opens the archive. If its directory is missing, makes it, for its owner alone.
    ///
    /// # Errors
    /// If there can be no archive now.
    pub fn open(&self) -> Result<Archive, ArchiveError> {
        if let Some(path) = self.directory() {
            let is_new = !path.exists();
            DirDisk::open(path).map_err(|error| wrong(&self.url, error))?;
            if is_new {
                tracing::warn!(
                    directory = %path.display(),
                    "created the backup directory; if it should exist already, check that its share is mounted"
                );
            }
        }
        self.open_existing()
    }

    /// The location without credentials.
    pub(super) fn redacted(&self) -> String {
        redact(&self.url)
    }

    /// Like [`open`](Place::open), for a member. No archive is begun in place of the one in its record.
    pub(super) fn open_recorded(&self, record: LocationRecord) -> Result<Archive, ArchiveError> {
        if self.directory().is_some_and(|path| !path.exists()) {
            record.check(&[])?;
        }
        let record = Some(record);
        Ok(Archive {
            record,
            ..self.open()?
        })
    }
}

/// A directory or a part of an object store.
#[derive(Clone, Debug)]
pub struct Archive {
    pub(super) store: Arc<dyn ObjectStore>,
    prefix: Path,
    /// Releases up to 0.2.0 percent-encoded some characters of the prefix. If it has any: that spelling, and which of
    /// the two is in use.
    encoded: Option<Arc<(Path, OnceCell<Path>)>>,
    /// Where the objects are files.
    directory: Option<PathBuf>,
    single_deletes: Option<Arc<SingleDeletes>>,
    pub(super) encryption: Option<Encryption>,
    /// Set for a member's own backup.
    record: Option<LocationRecord>,
}

/// The fallback for S3 stores without `DeleteObjects`. They refuse it with various errors, so any error counts.
#[derive(Debug)]
struct SingleDeletes {
    store: AmazonS3,
    /// Set once it has succeeded where `DeleteObjects` failed.
    is_needed: AtomicBool,
}

/// The directory that a URL means, if it means one.
fn directory(url: &str) -> Option<&str> {
    let path = url.strip_prefix("file://").unwrap_or(url);
    (!path.is_empty() && !path.contains("://")).then_some(path)
}

/// Segments such as `..` cannot be part of a request's path, so only they are encoded.
fn as_given(path: &str) -> Path {
    let part = |part| PathPart::parse(part).unwrap_or_else(|_| PathPart::from(part));
    path.split('/').map(part).collect()
}

fn is_timeline(name: &str) -> bool {
    name.len() == 16 && u64::from_str_radix(name, 16).is_ok()
}

fn wrong(url: &str, why: impl ToString) -> ArchiveError {
    ArchiveError::Url {
        url: url.to_owned(),
        why: why.to_string(),
    }
}

impl Archive {
    /// Opens `s3://bucket/path`, `file:///path`, or a path. The keys and the address of an object store come
    /// from the environment variables that Amazon's own tools read.
    ///
    /// # Errors
    /// If that is no place for an archive.
    pub fn open(url: &str) -> Result<Archive, ArchiveError> {
        if let Some(rest) = url.strip_prefix("s3://") {
            let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
            let bucket = s3::open(bucket, &s3::environment()).map_err(|error| wrong(url, error))?;
            return Ok(Archive::in_bucket(bucket, path));
        }
        let path = directory(url).ok_or_else(|| wrong(url, "it must be a directory or s3://BUCKET/PATH"))?;
        if !std::path::Path::new(path).is_dir() {
            return Err(wrong(url, "no such directory"));
        }
        let store = LocalFileSystem::new_with_prefix(path)?;
        Ok(Archive {
            store: Arc::new(store.with_fsync(true).with_automatic_cleanup(true)),
            prefix: Path::default(),
            encoded: None,
            directory: Some(path.into()),
            single_deletes: None,
            encryption: None,
            record: None,
        })
    }

    /// Reads and writes encrypted timelines. A restore then refuses other timelines, unless `accepts_unencrypted`.
    #[must_use]
    pub fn with_keys(self, keys: Keys, accepts_unencrypted: bool) -> Archive {
        let encryption = Some(Encryption {
            keys,
            accepts_unencrypted,
            is_off: false,
        });
        Archive { encryption, ..self }
    }

    /// Never tries the spelling that earlier releases gave the path of an archive. For a folder with other objects.
    #[must_use]
    pub fn with_exact_path(self) -> Archive {
        Archive {
            encoded: None,
            ..self
        }
    }

    pub(super) fn in_bucket(bucket: s3::Bucket, path: &str) -> Archive {
        let (prefix, encoded) = (as_given(path), Path::from(path));
        Archive {
            store: Arc::new(bucket.client),
            encoded: (encoded != prefix).then(|| Arc::new((encoded, OnceCell::new()))),
            prefix,
            directory: None,
            encryption: None,
            record: None,
            single_deletes: Some(Arc::new(SingleDeletes {
                store: bucket.single_deletes,
                is_needed: AtomicBool::new(false),
            })),
        }
    }

    /// An archive that began under the encoded prefix stays there.
    async fn prefix(&self) -> object_store::Result<&Path> {
        let Some((encoded, chosen)) = self.encoded.as_deref() else {
            return Ok(&self.prefix);
        };
        let choose = async || {
            let is_old = self.has_timelines(encoded).await?;
            let is_new = !is_old || self.has_timelines(&self.prefix).await?;
            if is_old && is_new {
                tracing::warn!(ignored = %encoded, "an earlier release has written backups under another spelling of this path");
            }
            Ok(if is_new { &self.prefix } else { encoded }.clone())
        };
        chosen.get_or_try_init(choose).await
    }

    /// A policy may cover only one spelling of the prefix, so one that is denied has none.
    async fn has_timelines(&self, prefix: &Path) -> object_store::Result<bool> {
        match self.store.list_with_delimiter(Some(prefix)).await {
            Ok(found) => Ok(found
                .common_prefixes
                .iter()
                .filter_map(Path::filename)
                .any(is_timeline)),
            // Only the error of a read has a type for that.
            Err(error) => match self
                .store
                .get(&prefix.parts().chain(["head".into()]).collect())
                .await
            {
                Err(read) if is_denied(&read) => Ok(false),
                _ => Err(error),
            },
        }
    }

    pub(super) async fn location(&self, path: &str) -> object_store::Result<Path> {
        Ok(self
            .prefix()
            .await?
            .parts()
            .chain(as_given(path).parts())
            .collect())
    }

    /// The folders at the root. A writer lists them before it begins or continues a timeline, so it writes nothing
    /// while the archive has vanished.
    async fn folders(&self) -> Result<Vec<String>, ArchiveError> {
        let found = self.store.list_with_delimiter(Some(self.prefix().await?)).await?;
        let folders = found.common_prefixes.iter().filter_map(Path::filename);
        let folders = Vec::from_iter(folders.map(str::to_owned));
        if let Some(record) = &self.record {
            record.check(&folders)?;
        }
        Ok(folders)
    }

    /// Writes an object. A file is for its owner alone, and so are the folders made for it: the library
    /// leaves both to the umask.
    pub(super) async fn write(
        &self,
        path: &str,
        write: impl Future<Output = Result<(), ArchiveError>>,
    ) -> Result<(), ArchiveError> {
        let Some(directory) = &self.directory else {
            return write.await;
        };
        // The share may have been unmounted during this round. A new folder would then pass for the archive.
        if self.record.is_some() {
            self.folders().await?;
        }
        let file = directory.join(path);
        let folder = file.parent().expect("each object has a folder").to_owned();
        let called = folder.display().to_string();
        let made = tokio::task::spawn_blocking(|| DirDisk::open(folder)).await;
        made.map_err(io::Error::other)?
            .map_err(|error| wrong(&called, error))?;
        write.await?;
        let for_owner = Permissions::from_mode(0o600);
        // It stays as it is on a file system without modes.
        let _ = tokio::task::spawn_blocking(|| fs::set_permissions(file, for_owner)).await;
        Ok(())
    }
}

/// A database of etcd is whole pages, followed by a SHA-256.
pub(super) fn is_database_size(bytes: u64) -> bool {
    bytes > 32 && bytes % 512 == 32
}

/// An [`Archive`] as `quorate-archive` uses it.
pub(super) struct Objects<'a>(pub &'a Archive);

impl Store for Objects<'_> {
    async fn folders(&self) -> Result<Vec<String>, Error> {
        self.0.folders().await.map_err(failed)
    }

    async fn list(&self, folder: &str) -> Result<Vec<Object>, Error> {
        let prefix = self.0.prefix().await.map_err(failed)?;
        let objects = self
            .0
            .store
            .list(Some(&self.0.location(folder).await.map_err(failed)?));
        let objects = objects.map_ok(|object| {
            let parts = object.location.prefix_match(prefix);
            Object {
                path: parts.into_iter().flatten().collect::<Path>().into(),
                bytes: object.size,
                modified: object.last_modified.timestamp_millis(),
            }
        });
        objects.try_collect().await.map_err(failed)
    }

    async fn get(&self, path: &str) -> Result<Option<Bytes>, Error> {
        let location = self.0.location(path).await.map_err(failed)?;
        match self.0.store.get(&location).await {
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) if is_denied(&error) => Err(Error::Denied(ArchiveError::from(error).into())),
            found => found.map_err(failed)?.bytes().await.map(Some).map_err(failed),
        }
    }

    async fn put(&self, path: &str, content: Bytes) -> Result<(), Error> {
        let put = async {
            self.0
                .store
                .put(&self.0.location(path).await?, content.into())
                .await?;
            Ok(())
        };
        self.0.write(path, put).await.map_err(failed)
    }

    fn is_snapshot_size(&self, bytes: u64) -> bool {
        is_database_size(bytes)
    }

    fn cipher(&self) -> Option<&dyn Cipher> {
        self.0.encryption.as_ref().map(|it| it as _)
    }

    async fn authenticate_snapshot(&self, path: &str, bytes: u64, extent: Extent) -> Result<(), Error> {
        let encryption = self
            .0
            .encryption
            .as_ref()
            .ok_or_else(|| Error::NoKey(path.to_owned()))?;
        self.0.authenticate(&encryption.keys, path, bytes, extent).await
    }

    async fn delete(&self, paths: Vec<String>) -> Result<(), Error> {
        if let Some(directory) = self.0.directory.clone() {
            let paths = paths.clone();
            let removed = tokio::task::spawn_blocking(move || partial::remove_with(&directory, &paths)).await;
            if let Ok(Err(error)) = removed {
                tracing::warn!(%error, "cannot delete the partial files in the backup directory");
            }
        }
        let located = stream::iter(paths).then(|path| async move { self.0.location(&path).await });
        let paths: Vec<Path> = located.try_collect().await.map_err(failed)?;
        let Some(single) = &self.0.single_deletes else {
            return delete_existing(&*self.0.store, paths).await;
        };
        if single.is_needed.load(Relaxed) {
            return delete_existing(&single.store, paths).await;
        }
        let bulk = self
            .0
            .store
            .delete_stream(stream::iter(paths.clone()).map(Ok).boxed());
        if let Err(error) = bulk.try_collect::<Vec<_>>().await {
            delete_existing(&single.store, paths).await?;
            single.is_needed.store(true, Relaxed);
            let error = redact(&error.to_string());
            tracing::info!(
                error,
                "a bulk delete failed: deleting backup objects one at a time"
            );
        }
        Ok(())
    }
}

async fn delete_existing(store: &dyn ObjectStore, paths: Vec<Path>) -> Result<(), Error> {
    let mut results = store.delete_stream(stream::iter(paths).map(Ok).boxed());
    while let Some(result) = results.next().await {
        match result {
            Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
            Err(error) => return Err(failed(error)),
        }
    }
    Ok(())
}
