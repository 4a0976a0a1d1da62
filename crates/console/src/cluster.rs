//! The calls about members: one member's report, the reports of all, and the leadership transfer. [`health`]
//! draws the conclusions from the reports.

#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]

pub(crate) mod health;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::join_all;
use quorate_admin::cluster::{
    BackupState, Cluster, ClusterRequest, Contact, Counters, Member, MemberReport, MemberRequest,
    TransferRequest,
};
use quorate_admin::{Done, Id, Millis};
use quorate_backup::archive::Backup;
use quorate_base::NodeId;
use quorate_member::{MemberInfo, Root, Unanswered, now_millis};
use serde::{Deserialize, Serialize};

use crate::peers::{Question, display_name};
use crate::{Console, Context, Error};

pub(crate) async fn member(ctx: &Context, _: MemberRequest) -> Result<MemberReport, Error> {
    MemberQuestion {}.answer(&ctx.console, &ctx.root().await?).await
}

pub(crate) async fn cluster(ctx: &Context, _: ClusterRequest) -> Result<Cluster, Error> {
    let (root, handles) = (ctx.root().await?, ctx.handles());
    let members = handles.cluster.known_members(&root).into_iter();
    let members = join_all(members.map(|member| ask_for_report(&ctx.console, &root, member)));
    let (members, witness) = tokio::join!(members, crate::witness::witness(ctx, Default::default()));
    let is_covered = witness.is_ok_and(|it| it.members.iter().any(|view| !view.copies.is_empty()));
    Ok(health::assess(
        Id(handles.cluster_id()),
        Id(handles.id().0),
        members,
        is_covered,
    ))
}

/// Asks for a member's report. A member that cannot be reached is [`Contact::Indirect`] until
/// [`health::assess`] has looked for a member that is connected to it.
async fn ask_for_report(console: &Console, root: &Root, member: MemberInfo) -> Member {
    let sent = now_millis();
    let answer = console.ask(root, member.id, MemberQuestion {}).await;
    let received = now_millis();
    let (contact, error) = match &answer {
        Ok(_) => (Contact::Reported, None),
        Err(error @ Error::Unanswered(Unanswered::Timeout | Unanswered::Stopping)) => {
            (Contact::None, Some(error.to_string()))
        }
        // It is unreachable from here, or too busy for a report.
        Err(error) => (Contact::Indirect, Some(error.to_string())),
    };
    let report = answer.ok();
    Member {
        id: Id(member.id.0),
        name: display_name(&member),
        learner: member.is_learner,
        client_urls: member.client_urls,
        peer_urls: member.peer_urls,
        contact,
        clock_offset_ms: report.as_ref().map(|it| clock_offset(it.time, sent, received)),
        report,
        error,
    }
}

/// The smallest offset of a clock that read `time` at some moment between `sent` and `received`.
fn clock_offset(time: Millis, sent: Millis, received: Millis) -> i64 {
    time.wrapping_sub(time.max(sent).min(received)).cast_signed()
}

pub(crate) async fn transfer(ctx: &Context, request: TransferRequest) -> Result<Done, Error> {
    let (root, handles) = (ctx.root().await?, ctx.handles());
    let TransferRequest { to } = request;
    let members = handles.cluster.known_members(&root);
    let Some(target) = members.iter().find(|member| member.id.0 == to.0) else {
        return Err(Error::Invalid(format!("there is no member with the ID {to}")));
    };
    if target.is_learner {
        let name = display_name(target);
        return Err(Error::Failed(format!(
            "{name} is a learner, and only a voter can lead"
        )));
    }
    let no_leader = quorate_member::Error::NotExecuted(quorate::Reason::NoLeader);
    let leader = handles.leader().ok_or(no_leader)?;
    match ctx.console.ask(&root, leader, TransferQuestion { to }).await {
        Err(Error::Unanswered(why)) => Err(Error::Failed(format!(
            "the leader did not respond ({why}); leadership may or may not have moved"
        ))),
        result => result,
    }
}

/// Asks a member for its report.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct MemberQuestion {}

impl Question for MemberQuestion {
    const NAME: &'static str = "member";
    type Answer = MemberReport;

    async fn answer(self, console: &Console, root: &Root) -> Result<MemberReport, Error> {
        let (handles, process) = (&console.handles, &console.environment);
        let store = handles.diagnostics.store_state(root).await;
        let raft = handles.diagnostics.raft_state(root).await?;
        let vitals = handles.diagnostics.vitals(root);
        let round_trip = |(peer, time): (NodeId, Duration)| (Id(peer.0), time.as_secs_f64() * 1000.0);
        let setting = |(flag, value): (&str, String)| (flag.to_owned(), value);
        Ok(MemberReport {
            id: Id(handles.id().0),
            name: handles.name().to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            time: now_millis(),
            started: millis(process.started()),
            raft,
            store,
            counters: Counters {
                connections: process.connections() as u64,
                ..handles.diagnostics.counters(root)
            },
            heartbeat_ms: process.heartbeat().as_millis() as u64,
            election_timeout_ms: process.election_timeout().as_millis() as u64,
            sync_p99_ms: vitals.sync_p99_ms,
            disk_stalls: vitals.disk_stalls,
            apply_stalled_ms: vitals.apply_stalled.as_millis() as u64,
            round_trips_ms: process.round_trips().into_iter().map(round_trip).collect(),
            certificates: process.certificates(),
            backup: process.backup().map(backup_state),
            settings: process.settings().into_iter().map(setting).collect(),
        })
    }
}

fn millis(time: SystemTime) -> Millis {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as Millis
}

fn backup_state(backup: &Backup) -> BackupState {
    let health = backup.health();
    BackupState {
        writing: health.writing_since.is_some(),
        writing_since: health.writing_since,
        gaps: health.gaps,
        archived_revision: health.complete.map(|(_, revision)| revision),
        complete_until: health.complete.map(|(time, _)| time),
        error: health.error,
    }
}

/// Asks the leader to transfer its leadership.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct TransferQuestion {
    to: Id,
}

impl Question for TransferQuestion {
    const NAME: &'static str = "transfer";
    /// The leader gives up after two election timeouts, each of which is at most 50 s.
    const TIMEOUT: Duration = Duration::from_secs(105);
    type Answer = Done;

    async fn answer(self, console: &Console, root: &Root) -> Result<Done, Error> {
        console
            .handles
            .diagnostics
            .transfer_to(root, NodeId(self.to.0))
            .await?;
        Ok(Done {})
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_response_is_not_taken_for_a_clock_offset() {
        let offsets = [700, 1000, 1900, 2500].map(|time| clock_offset(time, 1000, 2000));
        assert_eq!(offsets, [-300, 0, 0, 500]);
    }
}
