//! The Cluster service: listing and changing the members. As in etcd, its headers have no revision.

use quorate::NodeId;
use quorate_member::MemberInfo;
use quorate_proto::etcdserverpb as pb;
use tonic::{Request, Response, Status};

use super::Api;
use crate::caller;
use crate::errors::status;

#[tonic::async_trait]
impl pb::cluster_server::Cluster for Api {
    async fn member_list(
        &self,
        request: Request<pb::MemberListRequest>,
    ) -> Result<Response<pb::MemberListResponse>, Status> {
        let (request, caller) = caller::split_diagnostic(request);
        let members = self
            .handles()
            .cluster
            .list_members(&caller, request.linearizable)
            .await;
        Ok(Response::new(pb::MemberListResponse {
            header: self.header_at(0),
            members: messages(members.map_err(status)?),
        }))
    }

    async fn member_add(
        &self,
        request: Request<pb::MemberAddRequest>,
    ) -> Result<Response<pb::MemberAddResponse>, Status> {
        let (request, caller) = caller::split(request);
        let add = self
            .handles()
            .cluster
            .add_member(&caller, &request.peer_ur_ls, request.is_learner);
        let (id, members) = add.await.map_err(status)?;
        let members = messages(members);
        Ok(Response::new(pb::MemberAddResponse {
            header: self.header_at(0),
            member: members.iter().find(|member| member.id == id.0).cloned(),
            members,
        }))
    }

    async fn member_remove(
        &self,
        request: Request<pb::MemberRemoveRequest>,
    ) -> Result<Response<pb::MemberRemoveResponse>, Status> {
        let (request, caller) = caller::split(request);
        let members = self
            .handles()
            .cluster
            .remove_member(&caller, NodeId(request.id))
            .await;
        Ok(Response::new(pb::MemberRemoveResponse {
            header: self.header_at(0),
            members: messages(members.map_err(status)?),
        }))
    }

    async fn member_update(
        &self,
        request: Request<pb::MemberUpdateRequest>,
    ) -> Result<Response<pb::MemberUpdateResponse>, Status> {
        let (request, caller) = caller::split(request);
        let members = self
            .handles()
            .cluster
            .update_member(&caller, NodeId(request.id), &request.peer_ur_ls)
            .await;
        Ok(Response::new(pb::MemberUpdateResponse {
            header: self.header_at(0),
            members: messages(members.map_err(status)?),
        }))
    }

    async fn member_promote(
        &self,
        request: Request<pb::MemberPromoteRequest>,
    ) -> Result<Response<pb::MemberPromoteResponse>, Status> {
        let (request, caller) = caller::split(request);
        let members = self
            .handles()
            .cluster
            .promote_member(&caller, NodeId(request.id))
            .await;
        Ok(Response::new(pb::MemberPromoteResponse {
            header: self.header_at(0),
            members: messages(members.map_err(status)?),
        }))
    }
}

fn messages(members: Vec<MemberInfo>) -> Vec<pb::Member> {
    let message = |member: MemberInfo| pb::Member {
        id: member.id.0,
        name: member.name,
        peer_ur_ls: member.peer_urls,
        client_ur_ls: member.client_urls,
        is_learner: member.is_learner,
    };
    members.into_iter().map(message).collect()
}
