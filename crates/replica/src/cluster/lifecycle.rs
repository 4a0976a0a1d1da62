//! A member's [`Lifecycle`]: whether its store may be shown to clients. An empty or partly replayed store says that
//! keys do not exist and that authentication is off, so it must decide no request.
//!
//! ```text
//! new directory ──► Joining ────────────────────────► Ready
//!                      ▲ the log holds no state         ▲  a linearizable read completes
//! restart ────────► Replaying ──► Stale ────────────────┘  (also from Replaying)
//!                     ▲  no leader confirms it in time
//!                     └─ Repairing ◄── damage to the store, in any state
//! ```
//!
//! Only a leader's confirmation ends `Joining`; no timer does. [`Replica::ready`] enforces the state, and no caller
//! is identified before it has passed.

mod marker;

use std::sync::Arc;

use quorate::Fatal;
use quorate_base::{Index, StateMachine};
use tokio::sync::watch;

use super::consistency;
use crate::replica::Replica;

pub(crate) use marker::JoiningMarker;

/// How far a member is from its start to serving clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Lifecycle {
    /// It has never caught up with the cluster. It reports its own health and serves nothing else.
    Joining,
    /// It has restarted, and is applying its log or looking for the leader. Requests wait.
    Replaying,
    /// It has restarted and applied all entries that it knows to be committed, but has not caught up with a leader.
    /// It serves stale reads and diagnostics.
    Stale,
    /// It has caught up with a leader since its start.
    Ready,
    /// Its store is damaged, and is being rebuilt from another member's. It reports its own health and refuses
    /// everything else.
    Repairing,
}

impl Lifecycle {
    /// Whether the member answers requests from its store.
    pub fn is_serving(self) -> bool {
        matches!(self, Lifecycle::Stale | Lifecycle::Ready)
    }
}

impl Replica {
    /// This member's state. Once it is [`Lifecycle::Ready`], only a repair changes it.
    pub fn lifecycle(&self) -> Lifecycle {
        *self.lifecycle.borrow()
    }

    /// Completes when this member answers requests from its store, or has stopped before that.
    pub async fn serving(&self) {
        let _ = self.lifecycle.clone().wait_for(|now| now.is_serving()).await;
    }
}

/// Advances the lifecycle until the member stops.
pub(crate) async fn run(replica: Arc<Replica>, state: watch::Sender<Lifecycle>, marker: JoiningMarker) {
    tokio::select! {
        Err(fatal) = follow(&replica, &state, &marker) => drop(replica.fail.send(fatal).await),
        // This drops `state`, which ends the wait of requests.
        () = replica.stopping() => {}
    }
}

/// Makes the member ready, and again after each repair. Completes without an error when the node has ended.
async fn follow(
    replica: &Arc<Replica>,
    state: &watch::Sender<Lifecycle>,
    marker: &JoiningMarker,
) -> Result<(), Fatal> {
    let mut repair = replica.handle.watch_repair();
    loop {
        let serve = async {
            advance(replica, state, marker).await?;
            marker.clear_eventually(replica).await;
            std::future::pending().await
        };
        let is_damaged = async { repair.wait_for(|now| now.current.is_some()).await.is_ok() };
        tokio::select! {
            biased;
            is_damaged = is_damaged => if !is_damaged { return Ok(()) },
            failed = serve => return failed,
        }
        replica.kv.unpublish();
        state.send_replace(Lifecycle::Repairing);
        if repair.wait_for(|now| now.current.is_none()).await.is_err() {
            return Ok(());
        }
        state.send_replace(marker.initial_state());
    }
}

async fn advance(
    replica: &Arc<Replica>,
    state: &watch::Sender<Lifecycle>,
    marker: &JoiningMarker,
) -> Result<(), Fatal> {
    let is_confirmed = tokio::select! {
        () = confirmed(replica) => true,
        () = stale_state_is_usable(replica, state) => false,
    };
    if replica.options.consistency.at_start {
        consistency::check_at_start(replica).await?;
    }
    if !is_confirmed {
        tracing::warn!("not caught up with a leader: serving local state, which may be stale");
        state.send_replace(Lifecycle::Stale);
        confirmed(replica).await;
    }
    // A member that has served must not be joining again after a crash.
    marker.clear(replica).await;
    state.send_replace(Lifecycle::Ready);
    Ok(())
}

/// Completes with the first linearizable read that succeeds.
async fn confirmed(replica: &Replica) {
    while replica.sync().await.is_err() {
        replica.leadership_changed(replica.config.heartbeat).await;
    }
}

/// Completes when there was time to find a leader, and a restarted member has applied everything that it knows to be
/// committed. Never completes on a joining member.
async fn stale_state_is_usable(replica: &Replica, state: &watch::Sender<Lifecycle>) {
    tokio::time::sleep(replica.cut_off_after()).await;
    if replica.lifecycle() == Lifecycle::Replaying {
        // The node's status tells what is committed only once the node runs, which a response proves.
        let mut applied = applied(replica).await;
        tokio::time::sleep(replica.config.heartbeat).await;
        let status = replica.handle.status();
        // Earlier versions wrote no marker, so a directory without one may still lack the cluster's state.
        if status.commit > Index::ZERO && status.membership.members.contains_key(&status.id) {
            while applied < status.commit {
                tokio::time::sleep(replica.config.heartbeat).await;
                applied = self::applied(replica).await;
            }
            return;
        }
        state.send_replace(Lifecycle::Joining);
    }
    tracing::warn!("this member has not received the cluster's state yet: it serves only its own health");
    std::future::pending().await
}

/// The last index applied here.
async fn applied(replica: &Replica) -> Index {
    loop {
        match replica.handle.local(|machine| machine.applied().index).await {
            Ok(index) => return index,
            Err(_) => tokio::time::sleep(replica.config.heartbeat).await,
        }
    }
}
