//! `--refuse-empty-start`: keeps a member without data from bootstrapping a cluster whose data is in the backup.
//! The check writes nothing to the data directory, so the next start is refused as well.

use std::sync::Arc;
use std::time::Duration;

use quorate::{JoinError, Transport};
use quorate_server::backup::archive::{BackupOptions, redact, timelines_of_cluster};
use tokio::task::JoinSet;

use super::{ask_members, own_addresses, peer_addresses};
use crate::client::Failure;
use crate::flags::Values;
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

/// Checks that an initial member without data may start.
pub(super) async fn check(
    settings: &Settings,
    values: &Values,
    transport: Option<Arc<dyn Transport>>,
) -> Result<(), Failure> {
    let Some(backup) = &settings.backup else {
        return Ok(());
    };
    let refusal = match latest_timeline(backup, settings.cluster_id).await {
        Ok(None) => return Ok(()),
        Ok(Some(timeline)) => Refusal::Saved {
            dir: values.get("data-dir").to_owned(),
            location: shell_word(&redact(values.get("backup-to"))).to_string(),
            timeline,
        },
        Err(refusal) => refusal,
    };
    // If the cluster is running, this is a late initial member, or one whose peers will reject it for having
    // lost its data. They are asked after the backup, which they may have begun a moment ago.
    if is_majority_running(settings, transport).await {
        return Ok(());
    }
    Err(Failure::refused(refusal.to_string()))
}

/// Fewer members prove nothing: they may be empty too, and wait for this one to bootstrap the cluster.
async fn is_majority_running(settings: &Settings, transport: Option<Arc<dyn Transport>>) -> bool {
    let mut asking = JoinSet::new();
    for (_, member) in settings.members.iter().filter(|(id, _)| **id != settings.id) {
        let (other, own, transport) = (peer_addresses(member), own_addresses(settings), transport.clone());
        asking.spawn(async move { ask_members(&other, &own, transport).await });
    }
    let answers = asking.join_all().await;
    let lists_this_member = |answer: &&_| **answer == Err(JoinError::Votes(settings.id));
    answers.iter().filter(lists_this_member).count() > settings.members.len() / 2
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
