//! The Lock and Election services, for clients without a library that has them. Both are queues of leased
//! keys: the client that created the first one holds the lock or leads. The keys are those that etcd's
//! libraries make, so both work together.

mod key_events;
mod observe;
mod queue;

use bytes::Bytes;
use queue::QueueKey;
use quorate_member::Caller;
use quorate_proto::etcdserverpb::lease_server::Lease;
use quorate_proto::{etcdserverpb as pb, v3electionpb as election, v3lockpb as lock};
use tonic::{Code, Request, Response, Status};

use super::{Api, ResponseStream};
use crate::caller::request_from;
use crate::transfer::within_budget;
pub(super) use observe::{OBSERVE, observe};

/// The time to live of a lease that the server grants, since the client named none. It is not renewed.
const LEASE_TTL: i64 = 60;

impl Api {
    async fn lease_or_new(&self, caller: &Caller, lease: i64) -> Result<i64, Status> {
        if lease != 0 {
            return Ok(lease);
        }
        let grant = pb::LeaseGrantRequest {
            ttl: LEASE_TTL,
            id: 0,
        };
        let granted = self.lease_grant(request_from(caller, grant)).await?;
        Ok(granted.into_inner().id)
    }
}

#[tonic::async_trait]
impl lock::lock_server::Lock for Api {
    async fn lock(
        &self,
        request: Request<lock::LockRequest>,
    ) -> Result<Response<lock::LockResponse>, Status> {
        let (lock::LockRequest { name, lease }, caller) = self.admit(request).await?;
        let locked = async {
            let lease = self.lease_or_new(&caller, lease).await?;
            let place = self.enter_queue(&caller, &name, lease, Bytes::new()).await?;
            self.wait_in_queue(place, "mutex: session is expired").await
        };
        let (header, key) = locked.await.map_err(without_code)?;
        Ok(Response::new(lock::LockResponse { header, key }))
    }

    async fn unlock(
        &self,
        request: Request<lock::UnlockRequest>,
    ) -> Result<Response<lock::UnlockResponse>, Status> {
        use pb::kv_server::Kv;
        let (lock::UnlockRequest { key }, caller) = self.admit(request).await?;
        let delete = pb::DeleteRangeRequest {
            key,
            ..Default::default()
        };
        let deleted = self.delete_range(request_from(&caller, delete)).await;
        let header = deleted.map_err(without_code)?.into_inner().header;
        Ok(Response::new(lock::UnlockResponse { header }))
    }
}

#[tonic::async_trait]
impl election::election_server::Election for Api {
    type ObserveStream = ResponseStream<election::LeaderResponse>;

    async fn campaign(
        &self,
        request: Request<election::CampaignRequest>,
    ) -> Result<Response<election::CampaignResponse>, Status> {
        let (request, caller) = self.admit(request).await?;
        let election::CampaignRequest { name, lease, value } = request;
        let won = async {
            let lease = self.lease_or_new(&caller, lease).await?;
            let place = self.enter_queue(&caller, &name, lease, value).await?;
            // As in etcd, the header tells when the campaign began.
            let (rev, header) = (place.revision(), place.header());
            let (_, key) = self.wait_in_queue(place, "election: session is expired").await?;
            Ok((header, rev, lease, key))
        };
        let (header, rev, lease, key) = won.await.map_err(without_code)?;
        let leader = election::LeaderKey {
            name,
            key,
            rev,
            lease,
        };
        Ok(Response::new(election::CampaignResponse {
            header,
            leader: Some(leader),
        }))
    }

    async fn proclaim(
        &self,
        request: Request<election::ProclaimRequest>,
    ) -> Result<Response<election::ProclaimResponse>, Status> {
        let (election::ProclaimRequest { leader, value }, caller) = self.admit(request).await?;
        let leader = leader.ok_or_else(no_leader_key)?;
        let put = queue::put(&leader.key, value, leader.lease);
        let place = QueueKey::of(self, caller, leader.key, leader.rev);
        let header = place.if_unchanged(put).await.map_err(without_code)?;
        let header = header.ok_or_else(|| Status::unknown("election: not leader"))?;
        Ok(Response::new(election::ProclaimResponse { header: Some(header) }))
    }

    async fn leader(
        &self,
        request: Request<election::LeaderRequest>,
    ) -> Result<Response<election::LeaderResponse>, Status> {
        let (election::LeaderRequest { name }, caller) = self.admit(request).await?;
        let read = || async {
            let found = self.first_in_queue(&caller, &name).await;
            let found = found.map_err(without_code)?;
            let kv = found.kvs.into_iter().next();
            let kv = kv.ok_or_else(|| Status::unknown("election: no leader"))?;
            Ok(election::LeaderResponse {
                header: found.header,
                kv: Some(kv),
            })
        };
        within_budget(self, read).await
    }

    async fn observe(
        &self,
        request: Request<election::LeaderRequest>,
    ) -> Result<Response<Self::ObserveStream>, Status> {
        let (election::LeaderRequest { name }, caller) = self.admit(request).await?;
        Ok(Response::new(self.observe_leader(name, caller)))
    }

    async fn resign(
        &self,
        request: Request<election::ResignRequest>,
    ) -> Result<Response<election::ResignResponse>, Status> {
        let (election::ResignRequest { leader }, caller) = self.admit(request).await?;
        let leader = leader.ok_or_else(no_leader_key)?;
        let left = QueueKey::of(self, caller, leader.key, leader.rev).leave().await;
        let header = left.map_err(without_code)?;
        Ok(Response::new(election::ResignResponse { header }))
    }
}

/// The error of a request that one of these calls made. etcd makes them with its client library and passes on
/// only the text. `Unavailable` stays, since it tells clients that they may try again.
fn without_code(status: Status) -> Status {
    match status.code() {
        Code::Unavailable => status,
        _ => Status::unknown(status.message()),
    }
}

fn no_leader_key() -> Status {
    Status::unknown(r#""leader" field must be provided"#)
}
