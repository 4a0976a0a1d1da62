//! Recognizes a cluster that was bootstrapped again after its data was lost. It has its former cluster ID,
//! which comes from its flags, but a new history ID. The timelines of the former history are *abandoned*.
//!
//! Only a manifest records the cluster, and format 1 has none. Such a timeline may be any cluster's, so it counts.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::manifest::Manifest;
use crate::member::{LogRead, Member};
use crate::names::{self, SNAPSHOTS, Snapshot};
use crate::timeline::timeline_ids;
use crate::{Error, Store};

/// Each timeline's manifest, if it has one.
type Manifests = BTreeMap<u64, Option<Manifest>>;

/// The timelines with a snapshot that a cluster with this ID may have written, the latest first. Those of a
/// cluster that started empty come after the ones that it abandoned.
///
/// # Errors
/// If the store fails, or a timeline cannot be read and may belong to that cluster.
pub async fn timelines_of_cluster(store: &impl Store, cluster: u64) -> Result<Vec<u64>, Error> {
    match search(store, cluster, None).await? {
        // The readable timelines may be older than one that needs another key.
        (found, Some(unreadable)) if found.is_empty() || unreadable.lacks_key() => Err(unreadable),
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

/// The first of the timelines that `manifest` has abandoned and that are still in the archive.
pub(crate) async fn remaining(store: &impl Store, manifest: &Manifest) -> Result<Option<u64>, Error> {
    for &id in &manifest.abandoned {
        if !snapshots(store, id).await?.is_empty() {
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
    let (mut all, mut unreadable) = (Manifests::new(), None);
    for id in timeline_ids(store).await? {
        match Manifest::read(store, id).await {
            Ok(manifest) => _ = all.insert(id, manifest),
            Err(error @ Error::Io(_)) => return Err(error),
            Err(_) if unreadable.as_ref().is_some_and(Error::lacks_key) => {}
            Err(error) => unreadable = Some(error),
        }
    }
    let mut written = BTreeMap::new();
    for (&id, manifest) in &all {
        // In format 1, the folder is named after the history.
        let history = manifest.as_ref().map_or(id, |it| it.history);
        if Some(history) == except_history || !may_be_of_cluster(&all, id, cluster) {
            continue;
        }
        let mut snapshots = snapshots(store, id).await?;
        // A timeline of format 2 that has lost its manifest may belong to the history that is asking.
        if manifest.is_none() && except_history.is_some() {
            snapshots.retain(|it| it.state.is_none());
        }
        written.extend(snapshots.iter().map(|it| (id, it.modified)).max());
    }
    let started_empty = |id: &u64| {
        let mut abandoned = all[id].iter().flat_map(|it| &it.abandoned);
        abandoned.any(|it| written.contains_key(it))
    };
    let mut found: Vec<u64> = written.keys().copied().collect();
    found.sort_by_key(|id| (started_empty(id), Reverse(written[id])));
    Ok((found, unreadable))
}

/// A manifest that does not record the bootstrap ID is taken to have its parent's.
fn may_be_of_cluster(all: &Manifests, mut id: u64, cluster: u64) -> bool {
    let names_cluster = |it: &Manifest| it.cluster == cluster || it.bootstrap_cluster == cluster;
    // The limit ends a cycle, which only damage could make.
    for _ in 0..all.len() {
        match all.get(&id) {
            None => break,
            Some(None) => {
                // After an upgrade, a later timeline of the same history tells whose it is.
                let later = all.values().flatten();
                let later = || later.clone().filter(|it| it.history == id);
                return later().any(names_cluster) || later().all(|it| it.bootstrap_cluster == 0);
            }
            Some(Some(manifest)) if names_cluster(manifest) => return true,
            Some(Some(manifest)) => match &manifest.parent {
                Some(parent) if manifest.bootstrap_cluster == 0 => id = parent.timeline,
                _ => break,
            },
        }
    }
    false
}

async fn snapshots(store: &impl Store, timeline: u64) -> Result<Vec<Snapshot>, Error> {
    let objects = store.list(&names::path(timeline, SNAPSHOTS)).await?;
    Ok(objects
        .iter()
        .filter_map(|it| Snapshot::parse(timeline, it))
        .collect())
}
