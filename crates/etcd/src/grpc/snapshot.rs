//! `Maintenance/Snapshot`: the state of this member as a database of etcd, then its SHA-256.

use quorate_proto::etcdserverpb as pb;
use quorate_replica::{Caller, SnapshotView};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::{Api, ResponseStream};
use crate::CLUSTER_VERSION;
use crate::errors::status;

impl Api {
    /// Begins a snapshot, once fewer than the allowed number are under way. Learners send snapshots, too.
    pub(crate) async fn send_snapshot(
        &self,
        caller: &Caller,
    ) -> Result<ResponseStream<pb::SnapshotResponse>, Status> {
        let snapshot = self.replica().snapshot(caller).await.map_err(status)?;
        let SnapshotView {
            view,
            members,
            permit,
            ..
        } = snapshot;
        let parts = ReceiverStream::new(quorate_backup::export(view, members));
        Ok(Box::pin(parts.map(move |part| {
            // The next client's turn comes when this stream is dropped.
            let _ = &permit;
            let part =
                part.map_err(|error| Status::internal(format!("etcdserver: the snapshot failed: {error}")))?;
            Ok(pb::SnapshotResponse {
                header: None,
                remaining_bytes: part.remaining,
                blob: part.bytes,
                version: CLUSTER_VERSION.to_owned(),
            })
        })))
    }
}
