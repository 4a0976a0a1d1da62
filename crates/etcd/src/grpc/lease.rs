//! The Lease service.

mod keep_alive;
pub(crate) mod time_to_live;

use quorate_member::Reply;
use quorate_proto::etcdserverpb as pb;
use tonic::{Request, Response, Status, Streaming};

use super::{Api, ResponseStream};
use crate::caller;
use crate::errors::status;
use crate::transfer::within_budget;

#[tonic::async_trait]
impl pb::lease_server::Lease for Api {
    type LeaseKeepAliveStream = ResponseStream<pb::LeaseKeepAliveResponse>;

    async fn lease_grant(
        &self,
        request: Request<pb::LeaseGrantRequest>,
    ) -> Result<Response<pb::LeaseGrantResponse>, Status> {
        let (request, caller) = caller::split(request);
        let granted = self
            .handles()
            .etcd
            .grant_lease(&caller, request.id, request.ttl)
            .await;
        let Reply {
            revision,
            value: (id, ttl),
        } = granted.map_err(status)?;
        Ok(Response::new(pb::LeaseGrantResponse {
            header: self.header_at(revision),
            id,
            ttl,
            error: String::new(),
        }))
    }

    async fn lease_revoke(
        &self,
        request: Request<pb::LeaseRevokeRequest>,
    ) -> Result<Response<pb::LeaseRevokeResponse>, Status> {
        let (request, caller) = caller::split(request);
        let revision = self.handles().etcd.revoke_lease(&caller, request.id).await;
        let header = self.header_at(revision.map_err(status)?);
        Ok(Response::new(pb::LeaseRevokeResponse { header }))
    }

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<pb::LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        let (requests, caller) = caller::split(request);
        // The replica checks this too, but only after the response headers have been sent.
        self.handles().check_leader(&caller).await.map_err(status)?;
        Ok(Response::new(self.keep_alive(requests, caller)))
    }

    async fn lease_time_to_live(
        &self,
        _: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Result<Response<pb::LeaseTimeToLiveResponse>, Status> {
        // `time_to_live::serve` takes these calls before the router.
        Err(Status::internal("LeaseTimeToLive has a route of its own"))
    }

    async fn lease_leases(
        &self,
        request: Request<pb::LeaseLeasesRequest>,
    ) -> Result<Response<pb::LeaseLeasesResponse>, Status> {
        let (_, caller) = caller::split(request);
        let read = || async {
            let ids = self.handles().etcd.list_leases(&caller).await.map_err(status)?;
            Ok(pb::LeaseLeasesResponse {
                header: self.header(),
                leases: ids.into_iter().map(|id| pb::LeaseStatus { id }).collect(),
            })
        };
        within_budget(self, read).await
    }
}
