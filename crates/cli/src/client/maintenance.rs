//! What an operator does to servers: `alarm`, `defrag`, `move-leader` and `downgrade`.

use std::time::Instant;

use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::downgrade_request::DowngradeAction;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, DefragmentRequest, DowngradeRequest, Member, MoveLeaderRequest,
};
use serde_json::json;
use tonic::{Response, Status};

use super::login::Connection;
use super::{Call, Cluster, Failure, Fault, endpoints, etcdctl, members, membership};
use crate::args::cluster::{DowngradeArgs, EndpointArgs};
use crate::args::{AlarmCommand, ClientArgs, DowngradeCommand, Form, MemberArgs};
use crate::output;

/// `quorate alarm …`
pub async fn alarm(command: AlarmCommand) -> Result<(), Failure> {
    match command {
        AlarmCommand::List(args) => {
            let cluster = Cluster::new(&args)?;
            print_alarms(&cluster, &args, &alarms(&cluster).await?, "No active alarms").await;
            Ok(())
        }
        AlarmCommand::Disarm(args) => disarm(args).await,
    }
}

/// Ends all alarms. The answer lists those that were ended.
async fn disarm(args: ClientArgs) -> Result<(), Failure> {
    let cluster = Cluster::new(&args)?;
    let mut ended = AlarmResponse::default();
    for alarm in alarms(&cluster).await?.alarms {
        let request = AlarmRequest {
            action: AlarmAction::Deactivate.into(),
            member_id: alarm.member_id,
            alarm: alarm.alarm,
        };
        let answer = cluster
            .call(Call::Write, |channel| ask_alarm(channel, request))
            .await?;
        ended.alarms.extend(answer.alarms);
    }
    print_alarms(&cluster, &args, &ended, "No alarms to clear").await;
    Ok(())
}

async fn print_alarms(cluster: &Cluster, args: &ClientArgs, answer: &AlarmResponse, none: &str) {
    let members = if args.form() == Form::People && !answer.alarms.is_empty() {
        // Without the list, the alarms are still shown, with IDs.
        members::locally_listed(cluster).await.unwrap_or_default().members
    } else {
        Vec::new()
    };
    etcdctl::print(args, answer, || for_people(answer, &members, none));
}

fn for_people(answer: &AlarmResponse, members: &[Member], none: &str) -> String {
    if answer.alarms.is_empty() {
        return format!("{none}\n");
    }
    let row = |alarm: &quorate_proto::etcdserverpb::AlarmMember| {
        vec![
            membership::label(members, alarm.member_id, Form::People),
            alarm.alarm().as_str_name().to_owned(),
        ]
    };
    let rows: Vec<Vec<String>> = answer.alarms.iter().map(row).collect();
    output::columns(&["MEMBER", "ALARM"], &rows)
}

async fn ask_alarm(channel: Connection, request: AlarmRequest) -> Result<AlarmResponse, Status> {
    MaintenanceClient::new(channel)
        .alarm(request)
        .await
        .map(Response::into_inner)
}

/// All alarms of all members.
async fn alarms(cluster: &Cluster) -> Result<AlarmResponse, Failure> {
    let call = |channel| ask_alarm(channel, AlarmRequest::default());
    cluster.call(Call::Read, call).await
}

/// All alarms, as one endpoint knows them.
pub async fn alarms_at(cluster: &Cluster, endpoint: &str) -> Result<AlarmResponse, Fault> {
    let call = |channel| ask_alarm(channel, AlarmRequest::default());
    cluster.call_at(endpoint, Call::Read, call).await
}

/// `quorate defrag`: one endpoint after the other, since a server of etcd answers no requests meanwhile.
pub async fn defrag(args: EndpointArgs) -> Result<(), Failure> {
    let cluster = endpoints::cluster_to_ask(&args).await?;
    let mut failures = Vec::new();
    for endpoint in cluster.endpoints() {
        let start = Instant::now();
        let done = defrag_at(&cluster, endpoint).await;
        let took = etcdctl::text::duration(start.elapsed());
        let name = output::readable(cluster.as_written(endpoint).as_bytes());
        match (done, args.client.form()) {
            (Err(fault), _) => {
                let failure = fault.failure(Call::Write, endpoint);
                output::report(&format!(
                    "{name}: defragmentation failed after {took}: {}",
                    failure.message
                ));
                failures.push(failure.code);
            }
            (Ok(()), Form::Json) => {
                output::print_json_line(&json!({ "endpoint": endpoint, "took": took }).to_string());
            }
            (Ok(()), _) => {
                let text = format!("Finished defragmenting etcd member[{name}]. took {took}\n");
                output::print(text.as_bytes());
            }
        }
    }
    match failures.into_iter().max() {
        None => Ok(()),
        Some(code) => Err(Failure {
            code,
            ..Failure::silent()
        }),
    }
}

/// Defragments one endpoint's store.
pub async fn defrag_at(cluster: &Cluster, endpoint: &str) -> Result<(), Fault> {
    let call = |channel| async move {
        let answer = MaintenanceClient::new(channel)
            .defragment(DefragmentRequest {})
            .await;
        answer.map(|_| ())
    };
    cluster.waiting().call_at(endpoint, Call::Write, call).await
}

/// `quorate move-leader`
pub async fn move_leader(args: MemberArgs) -> Result<(), Failure> {
    let mut cluster = Cluster::new(&args.client)?;
    let listed = members::listed(&cluster).await?.members;
    let Some(target) = membership::pick(&listed, &args.member)?.map(|member| member.id) else {
        return Err(membership::no_such_member(&listed, &args.member));
    };
    // Only the leader can hand leadership over, and --endpoints need not name it.
    cluster.add_endpoints(listed.iter().flat_map(|member| &member.client_ur_ls));
    let Some((endpoint, leader)) = leader(&cluster).await else {
        return Err(Failure::unreachable(
            "the cluster has no leader, or the leader is unreachable",
        ));
    };
    let call = |channel| async move {
        let request = MoveLeaderRequest { target_id: target };
        let answer = MaintenanceClient::new(channel).move_leader(request).await;
        answer.map(Response::into_inner)
    };
    let answer = cluster.call_at(&endpoint, Call::Write, call).await;
    let answer = answer.map_err(|fault| fault.failure(Call::Write, &endpoint))?;
    let [from, to] = [leader, target].map(|id| membership::label(&listed, id, args.client.form()));
    let text = format!("Leadership transferred from {from} to {to}");
    etcdctl::print_done(&args.client, &answer, &text);
    Ok(())
}

/// Where the leader answers, and its id.
async fn leader(cluster: &Cluster) -> Option<(String, u64)> {
    for endpoint in cluster.endpoints() {
        let Ok(status) = members::status_at(cluster, endpoint).await else {
            continue;
        };
        let member = status.header.map_or(0, |header| header.member_id);
        if status.leader == member && member != 0 {
            return Some((endpoint.clone(), member));
        }
    }
    None
}

/// `quorate downgrade …`
pub async fn downgrade(command: DowngradeCommand) -> Result<(), Failure> {
    let (action, name, DowngradeArgs { target, client }) = match command {
        DowngradeCommand::Validate(args) => (DowngradeAction::Validate, "validate", args),
        DowngradeCommand::Enable(args) => (DowngradeAction::Enable, "enable", args),
        DowngradeCommand::Cancel(client) => {
            let target = String::new();
            (
                DowngradeAction::Cancel,
                "cancel",
                DowngradeArgs { target, client },
            )
        }
    };
    let cluster = Cluster::new(&client)?;
    let call = |channel| {
        let request = DowngradeRequest {
            action: action.into(),
            version: target.clone(),
        };
        async move {
            let answer = MaintenanceClient::new(channel).downgrade(request).await;
            answer.map(Response::into_inner)
        }
    };
    let kind = if action == DowngradeAction::Validate {
        Call::Read
    } else {
        Call::Write
    };
    let answer = cluster.call(kind, call).await?;
    let text = format!("Downgrade {name} success, cluster version {}", answer.version);
    etcdctl::print_done(&client, &answer, &text);
    Ok(())
}
