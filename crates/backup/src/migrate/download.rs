//! Saves the snapshot of a running member in a file. The file gets its name only after its checksum is verified.

use std::cell::RefCell;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use quorate_client::{Call, Cluster};
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{SnapshotRequest, SnapshotResponse, StatusRequest};
use tonic::Streaming;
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
    let call = |channel| async move { MaintenanceClient::new(channel).snapshot(SnapshotRequest {}).await };
    let response = cluster.call(Call::Read, call).await;
    let stream = response.map_err(DownloadError::Request)?.into_inner();
    receive(stream, false, file, progress).await?.keep()
}

/// A verified snapshot that does not have its name yet. Dropping this deletes it.
pub struct Received {
    /// What it is.
    pub downloaded: Downloaded,
    /// Whether it may lack acknowledged writes.
    pub is_stale: bool,
    /// How many of its keys are rows of ZooKeeper and Consul clients.
    pub reserved_keys: usize,
    part: Part,
    file: PathBuf,
}

impl Received {
    /// Gives the file its name, in place of any earlier file.
    pub fn keep(self) -> Result<Downloaded, DownloadError> {
        let file = self.file;
        let finished = self.part.finish(&file);
        finished.map_err(|error| DownloadError::Write { file, error })?;
        Ok(self.downloaded)
    }
}

/// Receives a snapshot for `file` from the first endpoint that has a leader. If none has, it takes the stale snapshot
/// of the endpoint with the highest revision.
pub async fn receive_best_snapshot(
    cluster: &Cluster,
    file: &Path,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Received, DownloadError> {
    let stale = &RefCell::new(None);
    let call = |channel| async move {
        let mut client = MaintenanceClient::new(channel);
        // A member that cannot report its status may still send a snapshot.
        let status = client
            .status(StatusRequest {})
            .await
            .ok()
            .map(tonic::Response::into_inner);
        let mut request = tonic::Request::new(SnapshotRequest {});
        request
            .metadata_mut()
            .insert(STALE_SNAPSHOT_HEADER, MetadataValue::from_static("true"));
        let response = client.snapshot(request).await?;
        // etcd does not mark a stale snapshot, so only its status tells.
        let has_leader = status.as_ref().is_none_or(|status| status.leader != 0);
        if has_leader && !response.metadata().contains_key(STALE_SNAPSHOT_HEADER) {
            return Ok(response.into_inner());
        }
        let revision = status
            .and_then(|status| status.header)
            .map(|header| header.revision);
        let mut stale = stale.borrow_mut();
        if stale.as_ref().is_none_or(|(best, _)| *best < revision) {
            *stale = Some((revision, response.into_inner()));
        }
        Err(tonic::Status::unavailable("etcdserver: no leader"))
    };
    let (stream, is_stale) = match (cluster.call(Call::Read, call).await, stale.take()) {
        (Ok(stream), _) => (stream, false),
        (Err(_), Some((_, stream))) => (stream, true),
        (Err(error), None) => return Err(DownloadError::Request(error)),
    };
    receive(stream, is_stale, file, progress).await
}

async fn receive(
    mut stream: Streaming<SnapshotResponse>,
    is_stale: bool,
    file: &Path,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Received, DownloadError> {
    let cannot = |error| DownloadError::Write {
        file: file.to_owned(),
        error,
    };
    let truncated = |status: tonic::Status| DownloadError::Truncated(status.message().to_owned());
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
    Ok(Received {
        downloaded: Downloaded { summary, version },
        is_stale,
        reserved_keys,
        part,
        file: file.to_owned(),
    })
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
