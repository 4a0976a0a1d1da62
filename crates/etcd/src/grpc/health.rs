//! The gRPC health checking protocol. A member is `SERVING` from when it has the cluster's state until its
//! node stops, except during a repair. As in etcd it needs no leader: it can still answer serializable reads, and clients that check the
//! health would not send them otherwise.

use std::collections::HashMap;
use std::time::Duration;

use quorate_proto::health as pb;
use quorate_proto::health::health_check_response::ServingStatus;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::{Api, ResponseStream};
use crate::errors;
use crate::handles::Handles;

/// How often a watch checks whether a member that is not serving has begun to.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[tonic::async_trait]
impl pb::health_server::Health for Api {
    type WatchStream = ResponseStream<pb::HealthCheckResponse>;

    async fn check(
        &self,
        request: Request<pb::HealthCheckRequest>,
    ) -> Result<Response<pb::HealthCheckResponse>, Status> {
        if !request.into_inner().service.is_empty() {
            return Err(Status::not_found("unknown service"));
        }
        let status = serving(self.handles()).await;
        Ok(Response::new(pb::HealthCheckResponse {
            status: status as i32,
        }))
    }

    async fn list(
        &self,
        _: Request<pb::HealthListRequest>,
    ) -> Result<Response<pb::HealthListResponse>, Status> {
        let status = serving(self.handles()).await as i32;
        let server = (String::new(), pb::HealthCheckResponse { status });
        Ok(Response::new(pb::HealthListResponse {
            statuses: HashMap::from([server]),
        }))
    }

    async fn watch(
        &self,
        request: Request<pb::HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let status = match request.into_inner().service.as_str() {
            "" => serving(self.handles()).await,
            _ => ServingStatus::ServiceUnknown,
        };
        let first = pb::HealthCheckResponse {
            status: status as i32,
        };
        let handles = self.handles().clone();
        let (out, responses) = mpsc::channel(1);
        tokio::spawn(async move {
            // This fails only if the client has hung up, here and below.
            let _ = out.send(Ok(first)).await;
            let updates = async {
                let mut last = status;
                loop {
                    match last {
                        ServingStatus::Serving => drop(handles.etcd.refusing().await),
                        ServingStatus::NotServing => tokio::time::sleep(POLL_INTERVAL).await,
                        _ => std::future::pending().await,
                    }
                    let now = serving(&handles).await;
                    if std::mem::replace(&mut last, now) != now {
                        let status = now as i32;
                        let _ = out.send(Ok(pb::HealthCheckResponse { status })).await;
                    }
                }
            };
            tokio::select! {
                () = updates => {}
                () = handles.stopping() => {}
                () = out.closed() => return,
            }
            // An end without an error would tell the client that the status never changes again.
            let _ = out.send(Err(errors::stopped())).await;
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(responses))))
    }
}

async fn serving(handles: &Handles) -> ServingStatus {
    if handles.etcd.check_joined().await.is_err() || handles.is_stopping() {
        ServingStatus::NotServing
    } else {
        ServingStatus::Serving
    }
}
