//! Advances a member's [`Lifecycle`] as it catches up and is repaired.

mod marker;
mod root_password;

use std::sync::Arc;

use quorate::{Fatal, RepairStatus};
use quorate_base::{Index, StateMachine};
use tokio::sync::watch;

use super::consistency;
use crate::Cluster;
use crate::Lifecycle;

pub(crate) use marker::JoiningMarker;

/// Advances the lifecycle until the member stops.
pub(crate) async fn run(cluster: Arc<Cluster>, state: watch::Sender<Lifecycle>, marker: JoiningMarker) {
    quorate_env::select! {
        Err(fatal) = follow(&cluster, &state, &marker) => drop(cluster.state.fail.send(fatal).await),
        // This drops `state`, which ends the wait of requests.
        () = cluster.stopping() => {}
    }
}

/// Makes the member ready, and again after each repair or suspension. Completes without an error when the node has
/// ended.
async fn follow(
    cluster: &Arc<Cluster>,
    state: &watch::Sender<Lifecycle>,
    marker: &JoiningMarker,
) -> Result<(), Fatal> {
    let mut repair = cluster.node().watch_repair();
    loop {
        let serve = async {
            advance(cluster, state, marker).await?;
            marker.clear_eventually(cluster).await;
            std::future::pending().await
        };
        let is_damaged = async { repair.wait_for(RepairStatus::refuses_requests).await.is_ok() };
        tokio::select! {
            biased;
            is_damaged = is_damaged => if !is_damaged { return Ok(()) },
            failed = serve => return failed,
        }
        cluster.own_store().kv.unpublish();
        state.send_replace(Lifecycle::Repairing);
        if repair.wait_for(|now| !now.refuses_requests()).await.is_err() {
            return Ok(());
        }
        state.send_replace(marker.initial_state());
    }
}

async fn advance(
    cluster: &Arc<Cluster>,
    state: &watch::Sender<Lifecycle>,
    marker: &JoiningMarker,
) -> Result<(), Fatal> {
    let is_confirmed = quorate_env::select! {
        () = confirmed(cluster) => true,
        () = stale_state_is_usable(cluster, state) => false,
    };
    if cluster.options.consistency.at_start {
        consistency::check_at_start(cluster).await?;
    }
    if !is_confirmed {
        if root_password::pending(cluster).is_some() {
            tracing::warn!(
                "this member serves only its own health until a leader has enabled authentication"
            );
            state.send_replace(Lifecycle::Joining);
        } else {
            tracing::warn!("not caught up with a leader: serving local state, which may be stale");
            state.send_replace(Lifecycle::Stale);
        }
        confirmed(cluster).await;
    }
    root_password::enable_authentication(cluster).await;
    // A member that has served must not be joining again after a crash.
    marker.clear(cluster).await;
    state.send_replace(Lifecycle::Ready);
    Ok(())
}

/// Completes with the first linearizable read that succeeds.
async fn confirmed(cluster: &Cluster) {
    while cluster.sync().await.is_err() {
        cluster
            .member
            .leadership_changed(cluster.member.config.heartbeat)
            .await;
    }
}

/// Completes when there was time to find a leader, and a restarted member has applied everything that it knows to be
/// committed. Never completes on a joining member.
async fn stale_state_is_usable(cluster: &Cluster, state: &watch::Sender<Lifecycle>) {
    tokio::time::sleep(cluster.member.cut_off_after()).await;
    if cluster.lifecycle() == Lifecycle::Replaying {
        // The node's status tells what is committed only once the node runs, which a response proves.
        let mut applied = applied(cluster).await;
        tokio::time::sleep(cluster.member.config.heartbeat).await;
        let status = cluster.node().status();
        // Earlier versions wrote no marker, so a directory without one may still lack the cluster's state.
        if status.commit > Index::ZERO && status.membership.members.contains_key(&status.id) {
            while applied < status.commit {
                tokio::time::sleep(cluster.member.config.heartbeat).await;
                applied = self::applied(cluster).await;
            }
            return;
        }
        state.send_replace(Lifecycle::Joining);
    }
    tracing::warn!("this member has not received the cluster's state yet: it serves only its own health");
    std::future::pending().await
}

/// The last index applied here.
async fn applied(cluster: &Cluster) -> Index {
    loop {
        match cluster.node().local(|machine| machine.applied().index).await {
            Ok(index) => return index,
            Err(_) => tokio::time::sleep(cluster.member.config.heartbeat).await,
        }
    }
}
