//! Wakes the blocked queries when this member can no longer learn of changes.

use std::sync::Arc;

use tokio::time::{Instant, timeout};

use crate::Consul;

/// Wakes all queries when the member is cut off or stops. The node's status changes with every commit, so they must
/// not each follow it.
pub(crate) async fn interrupt(consul: Arc<Consul>) {
    let (shared, mut status) = (&consul.state, consul.member.status.clone());
    let follow = async {
        while status.wait_for(|now| now.leader.is_none()).await.is_ok() {
            shared.leader_lost.send_replace(Some(Instant::now()));
            while timeout(
                consul.member.cut_off_after(),
                status.wait_for(|now| now.leader.is_some()),
            )
            .await
            .is_err()
            {
                consul.gate.waiters.wake_all();
            }
            shared.leader_lost.send_replace(None);
            if status.has_changed().is_err() {
                break;
            }
        }
    };
    // Either way, the member has stopped.
    let _ = consul.member.unless_stopping(follow).await;
    consul.gate.waiters.wake_all();
}
