//! Reads the keys of a range that a deletion would remove. A deletion skips the reserved keys once they are in use.

use bytes::Bytes;
use quorate_client::Error;
use quorate_kv::reserved::{END, PREFIX};
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse};
use tonic::Code;

use super::{Call, Cluster, Failure, keys};

/// Like [`keys::range`], without the keys that a deletion skips.
pub async fn range(cluster: &Cluster, request: RangeRequest) -> Result<RangeResponse, Failure> {
    let is_open = request.range_end == [0][..];
    let overlaps = match &request.range_end[..] {
        [] => request.key.starts_with(PREFIX),
        end => request.key < END && (is_open || end > PREFIX),
    };
    let all = keys::range(cluster, request.clone()).await?;
    if !overlaps || !is_reserved(cluster).await? {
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

async fn is_reserved(cluster: &Cluster) -> Result<bool, Error> {
    let read = |channel| async move {
        let marker = RangeRequest {
            key: Bytes::from_static(PREFIX),
            ..RangeRequest::default()
        };
        let response = keys::kv(channel).range(marker).await;
        response.map(tonic::Response::into_inner)
    };
    is_marker(cluster.client().call(Call::Read, read).await)
}

/// Whether a read found the marker, whose version exceeds its revision unlike that of any other key. A user who may
/// read some reserved keys but not the marker has a role that applies to them, so they are not in use.
fn is_marker(read: Result<RangeResponse, Error>) -> Result<bool, Error> {
    match read {
        Ok(found) => Ok(found.kvs.iter().any(|key| key.version > key.mod_revision)),
        Err(Error::Rejected(status)) if status.code() == Code::PermissionDenied => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use quorate_client::Fault;
    use tonic::Status;

    use super::*;

    #[test]
    fn only_a_denied_read_means_that_nothing_is_reserved() {
        let rejected = |status| is_marker(Err(Error::Rejected(Box::new(status))));
        assert!(!rejected(Status::permission_denied("denied")).unwrap());
        assert!(rejected(Status::resource_exhausted("too many requests")).is_err());
        let unavailable = Error::Unavailable {
            endpoint: "http://127.0.0.1:1".to_owned(),
            fault: Fault::Status(Box::new(Status::unavailable("no leader"))),
        };
        assert!(is_marker(Err(unavailable)).is_err());
    }
}
