//! The end of a rejoin: once a comparison has confirmed the new store, the data of the former ID is deleted or kept.

use std::io;
use std::path::Path;
use std::sync::Arc;

use quorate::rejoin::{REPLACED, discard, unfinished};
use quorate_admin::repair::RepairKind;

use crate::Cluster;
use crate::cluster::consistency;

/// Reports a rejoin that preceded this start, and completes it.
pub(super) async fn finish(cluster: &Arc<Cluster>) {
    if let Err(error) = try_finish(cluster).await {
        tracing::warn!(%error, "cannot delete the former data in {REPLACED}: the next start tries again");
    }
    cluster.repair_finished(RepairKind::Identity);
}

/// Whether a rejoin preceded this start, and is not complete yet.
pub(super) async fn is_unfinished(cluster: &Cluster) -> bool {
    matches!(in_data_dir(cluster, unfinished).await, Ok(Some(_)))
}

async fn try_finish(cluster: &Arc<Cluster>) -> io::Result<()> {
    let Some(cause) = in_data_dir(cluster, unfinished).await? else {
        return Ok(());
    };
    cluster.repair_started(RepairKind::Identity, cause.trim_end());
    consistency::until_confirmed(cluster).await;
    if !in_data_dir(cluster, discard).await? {
        tracing::warn!("the former data stays in {REPLACED}: it may have writes that the cluster lacks");
    }
    Ok(())
}

async fn in_data_dir<T: Send + 'static>(
    cluster: &Cluster,
    work: fn(&Path) -> io::Result<T>,
) -> io::Result<T> {
    let dir = cluster.member.config.data_dir.clone();
    cluster.records.writes.run(move || work(&dir)).await
}
