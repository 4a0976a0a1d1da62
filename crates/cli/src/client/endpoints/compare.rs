//! Finds out whether all endpoints of a command belong to one cluster. Equal IDs do not show that, because they are
//! derived from flags. Each endpoint is asked on its own, and whatever two of them both tell is compared.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_admin::cluster::ClusterRequest;
use quorate_admin::repair::RepairsRequest;
use quorate_console::endpoints::{View, difference};
use tokio::time::timeout;

use crate::client::{Cluster, members};

/// How long each request may delay the command. A member waits a second for a hung peer.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The result of [`compare`].
#[derive(Debug, Default)]
pub struct Comparison {
    /// A sentence, without its period, for each endpoint that is not of the same cluster as an earlier one.
    pub differences: Vec<String>,
    /// The endpoints that did not respond.
    pub silent: Vec<String>,
}

/// Compares the endpoints with each other. A single one is not asked.
pub async fn compare(cluster: &Cluster) -> Comparison {
    if cluster.endpoints().len() < 2 {
        return Comparison::default();
    }
    let first = compare_once(cluster).await;
    if first.differences.is_empty() {
        return first;
    }
    // An election or a restart between two answers can look like a difference, but not twice in a row.
    compare_once(cluster).await
}

async fn compare_once(cluster: &Cluster) -> Comparison {
    let views = join_all(cluster.endpoints().iter().map(|endpoint| view(cluster, endpoint))).await;
    let (mut comparison, mut earlier) = (Comparison::default(), Vec::new());
    for (endpoint, view) in cluster.endpoints().iter().zip(views) {
        let endpoint = cluster.as_written(endpoint);
        let Some(view) = view else {
            comparison.silent.push(endpoint.to_owned());
            continue;
        };
        let different = earlier.iter().find_map(|(other, its_view)| {
            let why = difference(its_view, &view)?;
            Some(format!(
                "{other} and {endpoint} belong to different clusters: {why}"
            ))
        });
        comparison.differences.extend(different);
        earlier.push((endpoint, view));
    }
    comparison
}

async fn view(cluster: &Cluster, endpoint: &String) -> Option<View> {
    let alone = cluster.at(std::slice::from_ref(endpoint));
    // The first request logs in for the others.
    let status = timeout(TIMEOUT, members::local_status_at(&alone, endpoint)).await;
    let status = status.ok()?.ok()?;
    let header = status.header?;
    let (listed, reported, repairs) = tokio::join!(
        timeout(TIMEOUT, members::locally_listed(&alone)),
        timeout(TIMEOUT, alone.client().admin(&ClusterRequest {}, &|_| ())),
        timeout(TIMEOUT, alone.client().admin(&RepairsRequest {}, &|_| ())),
    );
    let mut view = View {
        cluster: header.cluster_id,
        member: header.member_id,
        leader: (status.leader != 0).then_some((status.raft_term, status.leader)),
        ..View::default()
    };
    if let Ok(Ok(listed)) = listed {
        view.members = listed.members.into_iter().map(|it| (it.id, it.name)).collect();
    }
    if let Ok(Ok(reported)) = reported {
        let reports = reported.members.into_iter().filter_map(|it| it.report);
        view.started = reports.map(|it| (it.id, it.started)).collect();
    }
    if let Ok(Ok(repairs)) = repairs {
        let own = repairs.members.iter().find(|it| it.id.0 == view.member);
        view.history = own.and_then(|own| own.history_id);
    }
    Some(view)
}
