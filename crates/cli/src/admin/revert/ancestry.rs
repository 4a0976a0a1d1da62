//! Decides whether a backup is of this cluster or of one that it descends from.
//!
//! The cluster ID alone cannot tell. It is derived from flags, so unrelated clusters can share it, and it changes
//! with a restore, a recovery or a migration. Those keep the revisions of keys, so the cluster's own writes are
//! compared with the backup as well.

use bytes::Bytes;
use quorate_admin::Blob;
use quorate_admin::history::HistoryRequest;
use quorate_backup::archive::{Archive, Timeline, readable_timelines};
use quorate_client::ServerError;
use quorate_kv::keyspace::Keyspace;
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse};

use crate::admin::call;
use crate::backup::Opened;
use crate::client::{Cluster, Failure, keys};

/// The number of the cluster's writes that are looked up in the backup.
const SAMPLE: i64 = 32;

/// Fails unless the state belongs to the cluster's history.
pub async fn check(
    cluster: &Cluster,
    prefix: &Blob,
    archive: &Archive,
    state: &Opened,
) -> Result<(), Failure> {
    let refused = |error: &dyn std::error::Error| Failure::refused(error.to_string());
    let (timelines, _) = readable_timelines(archive)
        .await
        .map_err(|error| refused(&error))?;
    let find = |id| timelines.iter().find(|it| it.id() == id);
    let writer = find(state.timeline).and_then(Timeline::cluster);

    let saved_revision = state.kv.revision();
    let live = last_writes(cluster, prefix, saved_revision).await?;
    let header = live.header.unwrap_or_default();
    let has_same_id = writer == Some(header.cluster_id);

    // A restored or recovered cluster that uses the same archive has recorded where it comes from.
    let descends = |child: &Timeline| {
        let ancestors = std::iter::successors(Some(child), |it| find(it.parent()?.timeline));
        // The limit ends a cycle, which only damage could make.
        ancestors
            .take(timelines.len())
            .any(|it| it.id() == state.timeline)
    };
    let is_own = |it: &&Timeline| it.cluster() == Some(header.cluster_id);
    if !has_same_id && timelines.iter().filter(is_own).any(descends) {
        return Ok(());
    }

    let view = state.kv.read_view();
    let mut agrees = saved_revision <= header.revision;
    for write in &live.kvs {
        let request = quorate_kv::RangeRequest {
            key: write.key.clone(),
            // A cluster that was restored to an earlier state lacks the backup's later versions.
            revision: write.mod_revision.max(state.kv.horizons().of_key(&write.key)),
            ..Default::default()
        };
        let saved = view.range(&request).map_err(|error| refused(&error))?;
        agrees &= saved.kvs.first().is_some_and(|saved| {
            (saved.create_revision, saved.mod_revision) == (write.create_revision, write.mod_revision)
                && saved.value == write.value
        });
    }
    let reason = match (agrees, has_same_id || !live.kvs.is_empty()) {
        (true, true) => return Ok(()),
        (true, false) => "nothing shows that this cluster descends from it".to_owned(),
        (false, _) => format!("the two histories differ at or before revision {saved_revision}"),
    };
    Err(Failure::refused(format!(
        "timeline {:016x} of the backup is from another cluster:\n{reason}.\n\
         Check --from and --endpoints. To write its keys here anyway, add\n{}.",
        state.timeline,
        super::ALLOW_OTHER_CLUSTER
    )))
}

/// The cluster's latest writes up to `revision` that it still has. They come from the prefix's whole keyspace, if
/// the user may read that.
async fn last_writes(cluster: &Cluster, prefix: &Blob, revision: i64) -> Result<RangeResponse, Failure> {
    let bounds = HistoryRequest {
        key: prefix.clone(),
        prefix: true,
        before_revision: Some(1),
        limit: Some(1),
    };
    let history = call(cluster, &bounds).await?;
    // The mistake that is being reverted may have deleted every key, so this reads as early a state as possible.
    let mut at = revision.max(history.compacted_revision).min(history.revision);
    let mut scope = Keyspace::split(prefix).map_or(&[][..], |(_, name)| &prefix[..prefix.len() - name.len()]);
    loop {
        let request = RangeRequest {
            key: Bytes::copy_from_slice(if scope.is_empty() { &[0] } else { scope }),
            range_end: quorate_kv::prefix_end(scope),
            revision: at,
            max_mod_revision: revision,
            sort_target: SortTarget::Mod.into(),
            sort_order: SortOrder::Descend.into(),
            limit: SAMPLE,
            ..RangeRequest::default()
        };
        match keys::range(&cluster.waiting(), request).await {
            Err(failure) if failure.cause == Some(ServerError::Compacted) && at != 0 => at = 0,
            Err(failure) if failure.cause == Some(ServerError::PermissionDenied) && scope != &prefix[..] => {
                scope = prefix;
            }
            result => return result,
        }
    }
}
