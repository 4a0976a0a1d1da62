//! Recognizes a cluster that was bootstrapped again after its data was lost. It has its former cluster ID,
//! which comes from its flags, but a new history ID. The timelines of the former history are *abandoned*.

use std::collections::BTreeMap;

use crate::manifest::Manifest;
use crate::member::{LogRead, Member};
use crate::names::{self, SNAPSHOTS};
use crate::timeline::timeline_ids;
use crate::{Error, Store};

/// The timelines with a snapshot that a cluster with this ID has written, the latest first.
///
/// # Errors
/// If the store fails, or a timeline cannot be read and may belong to that cluster.
pub async fn timelines_of_cluster(store: &impl Store, cluster: u64) -> Result<Vec<u64>, Error> {
    match search(store, cluster, None).await? {
        (found, Some(unreadable)) if found.is_empty() => Err(unreadable),
        (found, _) => Ok(found),
    }
}

/// The timelines that a history without any timeline has abandoned.
pub(crate) async fn find(store: &impl Store, member: &impl Member, history: u64) -> Result<Vec<u64>, Error> {
    // The log of a restored or imported cluster begins after its snapshot. Any other is retained from its
    // first entry until there is a timeline.
    if matches!(member.read_log(1, 1).await?, LogRead::Compacted { .. }) {
        return Ok(Vec::new());
    }
    // A timeline that is unreadable must not stop the backup.
    Ok(search(store, member.cluster(), Some(history)).await?.0)
}

/// The latest of the timelines that `manifest` has abandoned and that are still in the archive.
pub(crate) async fn remaining(store: &impl Store, manifest: &Manifest) -> Result<Option<u64>, Error> {
    for &id in &manifest.abandoned {
        if last_snapshot(store, id).await?.is_some() {
            return Ok(Some(id));
        }
    }
    Ok(None)
}

/// Also returns the error of a manifest that cannot be read.
async fn search(
    store: &impl Store,
    cluster: u64,
    except_history: Option<u64>,
) -> Result<(Vec<u64>, Option<Error>), Error> {
    let (mut all, mut unreadable) = (BTreeMap::new(), None);
    for id in timeline_ids(store).await? {
        match Manifest::read(store, id).await {
            Ok(manifest) => all.extend(manifest.map(|manifest| (id, manifest))),
            Err(error @ Error::Io(_)) => return Err(error),
            Err(error) => unreadable = Some(error),
        }
    }
    let mut found = Vec::new();
    for (&id, manifest) in &all {
        if Some(manifest.history) != except_history && is_of_cluster(&all, manifest, cluster) {
            found.extend(last_snapshot(store, id).await?.map(|written| (written, id)));
        }
    }
    found.sort_unstable();
    Ok((found.into_iter().rev().map(|(_, id)| id).collect(), unreadable))
}

/// A manifest that does not record the bootstrap ID is taken to have its parent's.
fn is_of_cluster(all: &BTreeMap<u64, Manifest>, manifest: &Manifest, cluster: u64) -> bool {
    let parent =
        |it: &&Manifest| all.get(&it.parent.as_ref().filter(|_| it.bootstrap_cluster == 0)?.timeline);
    let mut lineage = std::iter::successors(Some(manifest), parent).take(all.len());
    lineage.any(|it| it.cluster == cluster || it.bootstrap_cluster == cluster)
}

/// When the last snapshot of a timeline was written.
async fn last_snapshot(store: &impl Store, timeline: u64) -> Result<Option<i64>, Error> {
    let snapshots = store.list(&names::path(timeline, SNAPSHOTS)).await?;
    Ok(snapshots.iter().map(|object| object.modified).max())
}
