//! Reads the keys of a range that a deletion would remove. A deletion skips the reserved keys once they are in use.

use bytes::Bytes;
use quorate_kv::reserved::{END, PREFIX};
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse};

use super::{Cluster, Failure, keys};

/// Like [`keys::range`], without the keys that a deletion skips.
pub async fn range(cluster: &Cluster, request: RangeRequest) -> Result<RangeResponse, Failure> {
    let is_open = request.range_end == [0][..];
    let overlaps = match &request.range_end[..] {
        [] => request.key.starts_with(PREFIX),
        end => request.key < END && (is_open || end > PREFIX),
    };
    let all = keys::range(cluster, request.clone()).await?;
    if !overlaps || !is_reserved(cluster).await {
        return Ok(all);
    }
    let before = (request.key < PREFIX).then(|| (request.key.clone(), Bytes::from_static(PREFIX)));
    let after =
        (is_open || request.range_end > END).then(|| (Bytes::from_static(END), request.range_end.clone()));
    let mut found = RangeResponse {
        header: all.header,
        ..RangeResponse::default()
    };
    for (key, range_end) in before.into_iter().chain(after) {
        let part = keys::range(
            cluster,
            RangeRequest {
                key,
                range_end,
                ..request.clone()
            },
        )
        .await?;
        found.count += part.count;
        found.kvs.extend(part.kvs);
    }
    found.kvs.truncate(request.limit as usize);
    found.more = found.count > found.kvs.len() as i64;
    Ok(found)
}

/// Whether the store has the marker, whose version exceeds its revision unlike that of any other key. A user who may
/// read some reserved keys but not the marker has a role that applies to them, so they are not in use.
async fn is_reserved(cluster: &Cluster) -> bool {
    let marker = RangeRequest {
        key: Bytes::from_static(PREFIX),
        ..RangeRequest::default()
    };
    let found = keys::range(cluster, marker).await;
    found.is_ok_and(|found| {
        found
            .kvs
            .iter()
            .any(|marker| marker.version > marker.mod_revision)
    })
}
