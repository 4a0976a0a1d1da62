//! What `quorate status` adds to etcd's status: names, quotas, the backup's health and the upgrade. All of it is
//! optional, since etcd, earlier versions and users without the `root` role provide only the names.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_admin::Id;
use quorate_admin::cluster::{ClusterRequest, Member, MemberReport};
use quorate_admin::upgrade::{Upgrade, UpgradeRequest};
use quorate_admin::witness::{Witness, WitnessRequest};
use quorate_proto::etcdserverpb as pb;
use tokio::time::timeout;

use crate::client::Cluster;
use crate::client::members::locally_listed;

/// How long each request may delay the status. A member waits a second for a hung peer.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The members as the first responding endpoint knows them, with their reports if those are available. It needs
/// no quorum. Empty if no endpoint says.
pub(super) async fn members(cluster: &Cluster) -> Vec<Member> {
    let reported = cluster.client().admin(&ClusterRequest {}, &|_| ());
    if let Ok(Ok(reported)) = timeout(TIMEOUT, reported).await {
        return reported.members;
    }
    let Ok(Ok(listed)) = timeout(TIMEOUT, locally_listed(cluster)).await else {
        return Vec::new();
    };
    let member = |member: pb::Member| Member {
        id: Id(member.id),
        name: member.name,
        client_urls: member.client_ur_ls,
        ..Member::default()
    };
    listed.members.into_iter().map(member).collect()
}

/// The witness, if the cluster has one.
pub(super) async fn witness(cluster: &Cluster) -> Option<Witness> {
    let asked = timeout(
        TIMEOUT,
        cluster.client().admin(&WitnessRequest::default(), &|_| ()),
    )
    .await;
    asked.ok()?.ok().filter(|witness| witness.url.is_some())
}

/// The state of the upgrade, from any endpoint that knows it. During a rolling upgrade, some do not.
pub(super) async fn upgrade(cluster: &Cluster) -> Option<Upgrade> {
    let ask = async |endpoint: &String| {
        let member = cluster.at(std::slice::from_ref(endpoint));
        timeout(TIMEOUT, member.client().admin(&UpgradeRequest {}, &|_| ()))
            .await
            .ok()?
            .ok()
    };
    let answers = join_all(cluster.endpoints().iter().map(ask)).await;
    answers.into_iter().flatten().min_by_key(|upgrade| upgrade.stale)
}

/// The backup's health in a sentence or two. `None` if the reports do not tell.
pub(super) fn backup(members: &[Member]) -> Option<String> {
    let reports = || members.iter().filter_map(|member| member.report.as_ref());
    let writes = |report: &&MemberReport| report.backup.as_ref().is_some_and(|backup| backup.writing);
    let Some(writer) = reports().filter(writes).max_by_key(|report| report.raft.term) else {
        reports().next()?;
        let is_configured = reports().any(|report| report.backup.is_some());
        let state = match (is_configured, reports().count() == members.len()) {
            (false, true) => "not configured",
            (false, false) => "not configured on the members that reported",
            (true, true) => "NOT RUNNING: no member writes it",
            (true, false) => "none of the members that reported writes it",
        };
        return Some(state.to_owned());
    };
    let backup = writer.backup.as_ref()?;
    let mut text = match backup.complete_until.zip(backup.archived_revision) {
        Some((time, revision)) => {
            let age = writer.time.saturating_sub(time) / 1000;
            format!("complete up to revision {revision}, {age} s ago")
        }
        None => format!("{} has not completed one yet", writer.name),
    };
    if backup.gaps > 0 {
        text += "; it has GAPS";
    }
    if let Some(error) = &backup.error {
        text += &format!("; FAILING: {error}");
    }
    Some(text)
}
