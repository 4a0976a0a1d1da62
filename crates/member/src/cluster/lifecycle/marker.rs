//! The empty file `joining`, which exists from a member's first start until its store durably holds the cluster's
//! state. Without it, a restart in the middle of the first catch-up would look like that of an established member.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use quorate::CheckpointError;
use quorate_base::Disk;
use quorate_kv::Kv;

use crate::{Cluster, Lifecycle};

const NAME: &str = "joining";
/// The pause between attempts to clear the marker, for example while the disk is full.
const RETRY: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct JoiningMarker {
    disk: Arc<dyn Disk>,
    is_set: AtomicBool,
}

#[derive(Debug, thiserror::Error)]
enum ClearError {
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    #[error(transparent)]
    Remove(#[from] io::Error),
}

impl JoiningMarker {
    /// Creates the marker if there is no store yet, and looks for it otherwise. Call this before the store is opened,
    /// so that no crash leaves a new store without the marker.
    pub fn open(disk: Arc<dyn Disk>) -> io::Result<JoiningMarker> {
        if !Kv::exists(&*disk)? {
            disk.open(NAME, true)?;
            disk.sync_dir()?;
        }
        let is_set = disk.list()?.iter().any(|name| name == NAME).into();
        Ok(JoiningMarker { disk, is_set })
    }

    /// The state in which the member starts.
    pub fn initial_state(&self) -> Lifecycle {
        if self.is_set.load(Relaxed) {
            Lifecycle::Joining
        } else {
            Lifecycle::Replaying
        }
    }

    /// Makes the applied state durable and removes the marker. If that fails, the member still serves; after a
    /// restart it would need a leader first.
    pub(super) async fn clear(&self, cluster: &Cluster) {
        if self.is_set.load(Relaxed)
            && let Err(error) = self.try_clear(cluster).await
        {
            tracing::warn!(%error, file = NAME, "cannot record that this member has caught up");
        }
    }

    /// Retries until the marker is cleared.
    pub(super) async fn clear_eventually(&self, cluster: &Cluster) {
        while self.is_set.load(Relaxed) && !cluster.is_stopping() {
            tokio::time::sleep(RETRY).await;
            // `clear` has logged the first failure.
            let _ = self.try_clear(cluster).await;
        }
    }

    async fn try_clear(&self, cluster: &Cluster) -> Result<(), ClearError> {
        cluster.node().checkpoint().await?;
        let disk = self.disk.clone();
        let remove = move || match disk.remove(NAME) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => disk.sync_dir(),
        };
        cluster.records.writes.run(remove).await?;
        self.is_set.store(false, Relaxed);
        Ok(())
    }
}
