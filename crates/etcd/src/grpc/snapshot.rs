//! `Maintenance/Snapshot`: the state of this member as a database of etcd, then its SHA-256.

use std::sync::Arc;

use quorate_backup::migrate::STALE_SNAPSHOT_HEADER;
use quorate_member::{Caller, Error, Lifecycle, SnapshotView};
use quorate_proto::etcdserverpb as pb;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status};

use super::{Api, ResponseStream};
use crate::errors::status;
use crate::handles::Handles;
use crate::{CLUSTER_VERSION, caller};

impl Api {
    /// Begins a snapshot, once fewer than the allowed number are under way. Learners send snapshots, too.
    pub(crate) async fn send_snapshot(
        &self,
        caller: &Caller,
    ) -> Result<ResponseStream<pb::SnapshotResponse>, Status> {
        let snapshot = self.handles().cluster.snapshot(caller).await.map_err(status)?;
        Ok(responses(self.handles().clone(), snapshot))
    }

    /// The same over gRPC, where a client can ask to be told of a stale snapshot instead of being refused.
    pub(super) async fn serve_snapshot(
        &self,
        request: Request<pb::SnapshotRequest>,
    ) -> Result<Response<ResponseStream<pb::SnapshotResponse>>, Status> {
        let accepts_stale = request.metadata().contains_key(STALE_SNAPSHOT_HEADER);
        let (_, caller) = caller::split(request);
        if !accepts_stale {
            return Ok(Response::new(self.send_snapshot(&caller).await?));
        }
        let snapshot = self
            .handles()
            .cluster
            .snapshot_even_if_incomplete(&caller)
            .await
            .map_err(status)?;
        let is_stale = snapshot.is_stale;
        let mut response = Response::new(responses(self.handles().clone(), snapshot));
        if is_stale {
            response
                .metadata_mut()
                .insert(STALE_SNAPSHOT_HEADER, MetadataValue::from_static("true"));
        }
        Ok(response)
    }
}

fn responses(handles: Arc<Handles>, snapshot: SnapshotView) -> ResponseStream<pb::SnapshotResponse> {
    let SnapshotView {
        view,
        outgrown,
        members,
        permit,
        ..
    } = snapshot;
    let parts = ReceiverStream::new(quorate_backup::export_until(view, members, outgrown));
    Box::pin(parts.map(move |part| {
        // The next client's turn comes when this stream is dropped.
        let _ = &permit;
        if handles.lifecycle() == Lifecycle::Repairing {
            return Err(status(Error::Joining));
        }
        let part = part.map_err(|error| match error.kind() {
            std::io::ErrorKind::ConnectionAborted => status(Error::Stopped),
            std::io::ErrorKind::TimedOut => Status::unavailable(error.to_string()),
            _ => Status::internal(format!("etcdserver: the snapshot failed: {error}")),
        })?;
        Ok(pb::SnapshotResponse {
            header: None,
            remaining_bytes: part.remaining,
            blob: part.bytes,
            version: CLUSTER_VERSION.to_owned(),
        })
    }))
}
