//! The Maintenance service: the status of one member, alarms, defragmentation and leadership transfers.

use quorate::{NodeId, Reason};
use quorate_kv::{AlarmAction, AlarmKind, convert};
use quorate_member::audit::{Outcome, Protocol};
use quorate_member::{Error, Lifecycle, MemberStatus, alarm_name};
use quorate_proto::etcdserverpb as pb;
use tonic::{Request, Response, Status};

use super::{Api, ResponseStream, downgrade};
use crate::errors::status;
use crate::{API_VERSION, CLUSTER_VERSION, caller};

#[tonic::async_trait]
impl pb::maintenance_server::Maintenance for Api {
    type SnapshotStream = ResponseStream<pb::SnapshotResponse>;

    async fn alarm(&self, request: Request<pb::AlarmRequest>) -> Result<Response<pb::AlarmResponse>, Status> {
        use pb::alarm_request::AlarmAction as Wire;
        let (request, caller) = caller::split(request);
        let action = match Wire::try_from(request.action) {
            Ok(Wire::Get) => AlarmAction::Get,
            Ok(Wire::Activate) => AlarmAction::Activate,
            Ok(Wire::Deactivate) => AlarmAction::Deactivate,
            Err(_) => {
                self.handles().cluster.admit(&caller).await.map_err(status)?;
                return Err(Status::invalid_argument("etcdserver: unknown alarm action"));
            }
        };
        let kind = AlarmKind::from_wire(request.alarm);
        let reply = self
            .handles()
            .cluster
            .alarm(&caller, action, request.member_id, kind)
            .await;
        let reply = reply.map_err(status)?;
        // Only the number 0 means all kinds.
        let is_known = kind.is_some() || request.alarm == 0;
        Ok(Response::new(pb::AlarmResponse {
            header: self.header_at(reply.revision),
            alarms: convert::alarms(if is_known { reply.value } else { Vec::new() }),
        }))
    }

    async fn status(
        &self,
        request: Request<pb::StatusRequest>,
    ) -> Result<Response<pb::StatusResponse>, Status> {
        let (_, caller) = caller::split_diagnostic(request);
        let member = self.handles().status.status(&caller).await.map_err(status)?;
        let MemberStatus {
            node: now,
            size,
            max_size,
            alarms,
            lifecycle,
            ..
        } = member;
        let mut problems = Vec::new();
        if now.leader.is_none() {
            problems.push(Error::NotExecuted(Reason::NoLeader).to_string());
        }
        match lifecycle {
            Lifecycle::Joining => problems.push(Error::Joining.to_string()),
            Lifecycle::Repairing if self.handles().cluster.is_suspended() => {
                problems.push(format!(
                    "{}: another cluster with its ID lists it as a member",
                    Error::Joining
                ));
            }
            Lifecycle::Repairing => problems.push(format!("{}: it is repairing its store", Error::Joining)),
            // Its revision may be below one that it acknowledged before the restart. Without a leader, that is
            // reported above.
            Lifecycle::Replaying | Lifecycle::Stale if now.leader.is_some() => {
                problems.push(format!("{}: it has restarted", Error::Joining));
            }
            _ => {}
        }
        if self.handles().is_disk_full() {
            problems.push(Error::DiskFull.to_string());
        }
        for alarm in alarms {
            let kind = alarm_name(alarm.kind);
            // etcd prints the message in this form, with the trailing blank, and leaves out zeros.
            let member = Some(alarm.member).filter(|member| *member != 0);
            let member = member.map_or_else(String::new, |member| format!("memberID:{member} "));
            problems.push(format!("{member}alarm:{kind} "));
        }
        Ok(Response::new(pb::StatusResponse {
            header: self.header(),
            version: API_VERSION.to_owned(),
            db_size: i64::try_from(size.total).unwrap_or(i64::MAX),
            leader: now.leader.map_or(0, NodeId::get),
            raft_index: now.commit.0,
            raft_term: now.term.0,
            raft_applied_index: now.applied.0,
            errors: problems,
            db_size_in_use: i64::try_from(size.in_use).unwrap_or(i64::MAX),
            // This tells whether the member votes now. So it is true while a member that was added as a
            // voter, and is listed as one, catches up.
            is_learner: !now.membership.is_voter(self.handles().id()),
            storage_version: CLUSTER_VERSION.to_owned(),
            // Without a quota etcd reports -1, which its own client shows as 18 EB.
            db_size_quota: max_size.map_or(-1, |size| i64::try_from(size).unwrap_or(i64::MAX)),
            downgrade_info: Some(pb::DowngradeInfo::default()),
        }))
    }

    async fn defragment(
        &self,
        request: Request<pb::DefragmentRequest>,
    ) -> Result<Response<pb::DefragmentResponse>, Status> {
        let (_, caller) = caller::split(request);
        self.handles().cluster.defragment(&caller).await.map_err(status)?;
        Ok(Response::new(pb::DefragmentResponse { header: None }))
    }

    async fn hash(&self, request: Request<pb::HashRequest>) -> Result<Response<pb::HashResponse>, Status> {
        let (_, caller) = caller::split(request);
        let hash = self.handles().cluster.hash(&caller).await.map_err(status)?;
        Ok(Response::new(pb::HashResponse {
            header: self.header(),
            hash,
        }))
    }

    async fn hash_kv(
        &self,
        request: Request<pb::HashKvRequest>,
    ) -> Result<Response<pb::HashKvResponse>, Status> {
        let (pb::HashKvRequest { revision }, caller) = caller::split_diagnostic(request);
        let hash = self
            .handles()
            .cluster
            .hash_kv(&caller, revision)
            .await
            .map_err(status)?;
        Ok(Response::new(pb::HashKvResponse {
            header: self.header(),
            hash: hash.hash,
            compact_revision: hash.compact_revision,
            // etcd repeats a negative revision, which means the latest.
            hash_revision: if revision < 0 {
                revision
            } else {
                hash.hash_revision
            },
        }))
    }

    async fn snapshot(
        &self,
        request: Request<pb::SnapshotRequest>,
    ) -> Result<Response<Self::SnapshotStream>, Status> {
        self.serve_snapshot(request).await
    }

    async fn move_leader(
        &self,
        request: Request<pb::MoveLeaderRequest>,
    ) -> Result<Response<pb::MoveLeaderResponse>, Status> {
        let (request, caller) = caller::split(request);
        let transfer = self
            .handles()
            .cluster
            .transfer_leadership(&caller, NodeId(request.target_id));
        transfer.await.map_err(status)?;
        Ok(Response::new(pb::MoveLeaderResponse { header: None }))
    }

    async fn downgrade(
        &self,
        request: Request<pb::DowngradeRequest>,
    ) -> Result<Response<pb::DowngradeResponse>, Status> {
        let (request, caller) = caller::split(request);
        let audit = self
            .handles()
            .audit(Protocol::Etcd.logged("Downgrade"), &caller, |_| ());
        if let Err(error) = self.handles().cluster.admit_root(&caller).await {
            return audit.end(Err(error)).map_err(status);
        }
        audit.end_as(Outcome::Failed, Some("there are no downgrades".into()));
        match downgrade::Asked::of(request.action, &request.version)? {
            downgrade::Asked::Target(version) => {
                // As in etcd, a member without a leader cannot tell.
                self.handles().sync().await.map_err(status)?;
                Err(version.refusal())
            }
            downgrade::Asked::Cancel => Ok(Response::new(pb::DowngradeResponse {
                header: self.header(),
                version: downgrade::cluster_version(),
            })),
        }
    }
}
