//! Who the members are and how each is: `member list`, and the status that other commands ask for.

use quorate_client::Connection;
use quorate_proto::etcdserverpb::cluster_client::ClusterClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{
    Member, MemberListRequest, MemberListResponse, StatusRequest, StatusResponse,
};

use super::{Call, Cluster, Failure, Fault, etcdctl};
use crate::args::cluster::MemberListArgs;
use crate::output;

/// The status of one endpoint.
pub async fn status_at(cluster: &Cluster, endpoint: &str) -> Result<StatusResponse, Fault> {
    cluster.call_at(endpoint, Call::Read, call_status).await
}

/// Like [`status_at`], but a password works without a quorum too.
pub async fn local_status_at(cluster: &Cluster, endpoint: &str) -> Result<StatusResponse, Fault> {
    cluster
        .client()
        .diagnose_at(endpoint, call_status)
        .await
        .map_err(Fault)
}

async fn call_status(connection: Connection) -> Result<StatusResponse, tonic::Status> {
    let answer = MaintenanceClient::new(connection).status(StatusRequest {}).await;
    answer.map(tonic::Response::into_inner)
}

/// A member's role in a word or two.
pub fn role(status: &StatusResponse) -> &'static str {
    let member = status.header.as_ref().map_or(0, |header| header.member_id);
    match status.leader {
        0 => "no leader",
        leader if leader == member => "leader",
        _ if status.is_learner => "learner",
        _ => "follower",
    }
}

/// The members as a majority knows them.
pub async fn listed(cluster: &Cluster) -> Result<MemberListResponse, Failure> {
    call_list(cluster, true).await
}

/// The members as the first responding endpoint knows them. This needs no quorum.
pub async fn locally_listed(cluster: &Cluster) -> Result<MemberListResponse, Failure> {
    call_list(cluster, false).await
}

async fn call_list(cluster: &Cluster, linearizable: bool) -> Result<MemberListResponse, Failure> {
    let call = |channel| async move {
        let answer = ClusterClient::new(channel)
            .member_list(MemberListRequest { linearizable })
            .await;
        answer.map(tonic::Response::into_inner)
    };
    if linearizable {
        cluster.call(Call::Read, call).await
    } else {
        Ok(cluster.client().diagnose(call).await?)
    }
}

/// `quorate member list`
pub async fn list(args: MemberListArgs) -> Result<(), Failure> {
    let cluster = Cluster::new(&args.client)?;
    let answer = call_list(&cluster, !args.consistency.is_serializable()).await?;
    etcdctl::print(&args.client, &answer, || {
        let row = |member: &Member| {
            vec![
                format!("{:x}", member.id),
                output::readable(member.name.as_bytes()),
                member.peer_ur_ls.join(","),
                member.client_ur_ls.join(","),
                if member.is_learner { "learner" } else { "voter" }.to_owned(),
            ]
        };
        let rows: Vec<Vec<String>> = answer.members.iter().map(row).collect();
        output::columns(&["MEMBER", "NAME", "PEER URLS", "CLIENT URLS", "ROLE"], &rows)
    });
    Ok(())
}
