//! Saves the snapshot of a running member in a file. The file gets its name only after its checksum is verified.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use quorate_client::{Call, Cluster};
use quorate_proto::etcdserverpb::SnapshotRequest;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use tonic::metadata::MetadataValue;

use crate::{Snapshot, SnapshotError, Summary};

/// In a request, this gRPC header accepts a snapshot that may lack acknowledged writes. In the response, it marks one.
pub const STALE_SNAPSHOT_HEADER: &str = "quorate-stale";

/// A snapshot that was saved.
pub struct Downloaded {
    /// What is in it.
    pub summary: Summary,
    /// The server's version. Servers before etcd 3.6 do not report it.
    pub version: String,
}

/// Why a snapshot was not saved.
#[derive(Debug, thiserror::Error)]
pub enum DownloadError {
    /// No server began to send it.
    #[error(transparent)]
    Request(quorate_client::Error),
    /// The stream broke, for this reason.
    #[error("the snapshot transfer ended early: {0}")]
    Truncated(String),
    /// The file could not be written.
    #[error("cannot write {}: {error}", file.display())]
    Write {
        /// The destination.
        file: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// What arrived is not a valid snapshot.
    #[error(transparent)]
    Invalid(SnapshotError),
}

/// Saves the state of a running member in a file. `progress` gets the bytes received and the total.
pub async fn download_snapshot(
    cluster: &Cluster,
    file: &Path,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Downloaded, DownloadError> {
    Ok(download(cluster, file, progress, false).await?.0)
}

/// Like [`download_snapshot`], but accepts any state that a member without a leader has. Also returns whether the
/// snapshot is such a stale one, which may lack acknowledged writes.
pub async fn download_snapshot_even_if_stale(
    cluster: &Cluster,
    file: &Path,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<(Downloaded, bool), DownloadError> {
    let (downloaded, details) = download(cluster, file, progress, true).await?;
    Ok((downloaded, details.is_stale))
}

/// What else is known about a snapshot that was saved.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct DownloadDetails {
    /// Whether it may lack acknowledged writes.
    pub is_stale: bool,
    /// How many of its keys are rows of ZooKeeper and Consul clients.
    pub reserved_keys: usize,
}

/// Like [`download_snapshot_even_if_stale`], with more details.
pub async fn download_snapshot_with_details(
    cluster: &Cluster,
    file: &Path,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<(Downloaded, DownloadDetails), DownloadError> {
    download(cluster, file, progress, true).await
}

async fn download(
    cluster: &Cluster,
    file: &Path,
    progress: &mut dyn FnMut(u64, u64),
    accepts_stale: bool,
) -> Result<(Downloaded, DownloadDetails), DownloadError> {
    let cannot = |error| DownloadError::Write {
        file: file.to_owned(),
        error,
    };
    let truncated = |status: tonic::Status| DownloadError::Truncated(status.message().to_owned());
    let call = |channel| async move {
        let mut request = tonic::Request::new(SnapshotRequest {});
        if accepts_stale {
            request
                .metadata_mut()
                .insert(STALE_SNAPSHOT_HEADER, MetadataValue::from_static("true"));
        }
        MaintenanceClient::new(channel).snapshot(request).await
    };
    let response = cluster
        .call(Call::Read, call)
        .await
        .map_err(DownloadError::Request)?;
    let is_stale = response.metadata().contains_key(STALE_SNAPSHOT_HEADER);
    let mut stream = response.into_inner();
    let mut part = Part::create(file).map_err(cannot)?;
    let (mut version, mut received) = (String::new(), 0);
    while let Some(chunk) = stream.message().await.map_err(truncated)? {
        part.file.write_all(&chunk.blob).map_err(cannot)?;
        received += chunk.blob.len() as u64;
        progress(received, received.saturating_add(chunk.remaining_bytes));
        version = chunk.version;
    }
    part.file.sync_all().map_err(cannot)?;
    // What arrived is compared with its checksum before anybody relies on it.
    let scanned = Snapshot::open(&part.path, false)
        .and_then(|mut snapshot| Ok((snapshot.summary()?, snapshot.reserved_keys)));
    let (summary, reserved_keys) = scanned.map_err(DownloadError::Invalid)?;
    part.finish(file).map_err(cannot)?;
    Ok((
        Downloaded { summary, version },
        DownloadDetails {
            is_stale,
            reserved_keys,
        },
    ))
}

/// A file that gets its name when it is whole, and is removed otherwise.
struct Part {
    path: PathBuf,
    file: File,
}

impl Part {
    fn create(path: &Path) -> io::Result<Part> {
        let mut name = path.file_name().ok_or(io::ErrorKind::IsADirectory)?.to_owned();
        name.push(".part");
        let path = path.with_file_name(name);
        // Only the owner may read the state of a cluster.
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(0o600);
        let file = options.open(&path)?;
        Ok(Part { path, file })
    }

    fn finish(&self, path: &Path) -> io::Result<()> {
        fs::rename(&self.path, path)?;
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        // After `finish` it is no longer there.
        let _ = fs::remove_file(&self.path);
    }
}
