//! `--refuse-empty-start`: keeps a member without data from bootstrapping a cluster whose data is in the backup.
//! The check writes nothing to the data directory, so the next start is refused as well.

use std::sync::Arc;
use std::time::Duration;

use quorate::{JoinError, Transport};
use quorate_server::backup::archive::{BackupOptions, redact, timelines_of_cluster};

use super::ask_members;
use crate::client::Failure;
use crate::output::shell_word;
use crate::settings::Settings;

/// A member must not wait forever for a backup location that hangs.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Why a member without data does not start.
#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error(
        "refusing to start empty: the data directory {dir} has no data, but the backup has data of this \
         cluster. Mount the right volume, or run `quorate restore --from {location} --backup \
         {timeline:016x}` with this member's --name, --data-dir and --initial-cluster. If other members \
         still have their data, start them first. To start an empty cluster, use --refuse-empty-start=false"
    )]
    Saved {
        dir: String,
        location: String,
        timeline: u64,
    },
    #[error(
        "refusing to start empty: cannot check whether the backup has data of this cluster: {0}. Make the \
         location in --backup-to available, or use --refuse-empty-start=false"
    )]
    Unchecked(String),
}

/// Checks that an initial member without data may start. `location` is the value of `--backup-to`.
pub(super) async fn check(
    settings: &Settings,
    location: &str,
    transport: Option<Arc<dyn Transport>>,
) -> Result<(), Failure> {
    let Some(backup) = &settings.backup else {
        return Ok(());
    };
    let refusal = match latest_timeline(backup, settings.cluster_id).await {
        Ok(None) => return Ok(()),
        Ok(Some(timeline)) => Refusal::Saved {
            dir: settings.data_dir.display().to_string(),
            location: shell_word(&redact(location)).to_string(),
            timeline,
        },
        Err(refusal) => refusal,
    };
    // If the cluster is running, this is a late initial member, or one whose peers will reject it for having
    // lost its data. They are asked after the backup, which they may have begun a moment ago.
    match ask_members(settings, transport).await {
        Err(JoinError::Votes(id)) if id == settings.id => Ok(()),
        _ => Err(Failure::refused(refusal.to_string())),
    }
}

async fn latest_timeline(backup: &BackupOptions, cluster: u64) -> Result<Option<u64>, Refusal> {
    let unchecked = |error: &dyn std::error::Error| Refusal::Unchecked(redact(&error.to_string()));
    let place = backup.place.clone();
    let search = async {
        let opened = tokio::task::spawn_blocking(move || place.open()).await;
        let archive = opened.map_err(|error| unchecked(&error))?;
        let archive = archive.map_err(|error| unchecked(&error))?;
        let found = timelines_of_cluster(&archive, cluster).await;
        Ok(found.map_err(|error| unchecked(&error))?.first().copied())
    };
    let found = tokio::time::timeout(TIMEOUT, search).await;
    found.map_err(|error| unchecked(&error))?
}
