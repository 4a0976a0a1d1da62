//! Finds out whether all endpoints of a command belong to one cluster. Equal IDs do not show that, because they are
//! derived from flags. Each endpoint is asked on its own, and whatever two of them both tell is compared.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use quorate_admin::cluster::ClusterRequest;
use quorate_admin::repair::RepairsRequest;
use quorate_admin::{Id, Millis};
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

/// What one endpoint says about its cluster. etcd, earlier versions and users without the `root` role provide only a
/// part, and the rest stays empty.
#[derive(Clone, Debug, Default)]
struct View {
    cluster: u64,
    history: Option<Id>,
    member: u64,
    /// The term and its leader.
    leader: Option<(u64, u64)>,
    /// The name of each member.
    members: BTreeMap<u64, String>,
    /// When the process of each member started.
    started: BTreeMap<Id, Millis>,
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

/// Why two views cannot be of one cluster. A member that lags or is cut off must not count as different.
fn difference(a: &View, b: &View) -> Option<String> {
    if a.cluster != b.cluster && a.cluster != 0 && b.cluster != 0 {
        return Some(format!(
            "their cluster IDs are {:x} and {:x}",
            a.cluster, b.cluster
        ));
    }
    if let (Some(first), Some(second)) = (a.history, b.history)
        && first != second
    {
        return Some(format!("their history IDs are {first} and {second}"));
    }
    if let (Some((term, leader)), Some((other_term, other_leader))) = (a.leader, b.leader)
        && term == other_term
        && leader != other_leader
    {
        return Some(format!("they have different leaders in term {term}"));
    }
    let [first, second] = [a, b].map(|view| BTreeSet::from_iter(view.members.keys()));
    if !first.is_empty() && !second.is_empty() && first.is_disjoint(&second) {
        return Some("they have no member in common".to_owned());
    }
    let names = a.members.get(&a.member).zip(b.members.get(&b.member));
    let is_renamed = a.member == b.member && names.is_some_and(|(first, second)| first != second);
    let is_other_process =
        |(id, started): &(&Id, &Millis)| b.started.get(id).is_some_and(|it| it != *started);
    let twin = a.started.iter().find(is_other_process).map(|(id, _)| *id);
    let twin = twin.or(is_renamed.then_some(Id(a.member)))?;
    Some(format!("each has its own process for the member {twin}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(member: u64) -> View {
        View {
            cluster: 7,
            history: Some(Id(8)),
            member,
            leader: Some((2, 1)),
            members: [(1, "n1".into()), (2, "n2".into())].into(),
            started: [(Id(1), 100), (Id(2), 200)].into(),
        }
    }

    fn difference_after(change: fn(&mut View)) -> Option<String> {
        let mut other = member(2);
        change(&mut other);
        difference(&member(1), &other)
    }

    #[test]
    fn any_contradiction_is_a_difference() {
        let says = |why: &str, change| assert!(difference_after(change).unwrap().contains(why), "{why}");
        says("cluster IDs", |it| it.cluster = 9);
        says("history IDs", |it| it.history = Some(Id(9)));
        says("leaders in term 2", |it| it.leader = Some((2, 2)));
        says("no member in common", |it| it.members = [(3, "n3".into())].into());
        says("own process for the member 2", |it| {
            it.started = [(Id(2), 201)].into()
        });
        says("own process for the member 1", |it| {
            (it.member, it.members) = (1, [(1, "other".into())].into());
        });
    }

    #[test]
    fn lag_and_ignorance_are_no_difference() {
        assert_eq!(difference_after(|it| *it = member(1)), None);
        assert_eq!(difference_after(|it| *it = View::default()), None);
        assert_eq!(difference_after(|it| it.leader = Some((1, 2))), None);
        assert_eq!(difference_after(|it| drop(it.members.remove(&1))), None);
        assert_eq!(difference_after(|it| it.history = None), None);
    }
}
