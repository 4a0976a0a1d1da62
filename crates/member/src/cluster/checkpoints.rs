//! Flushes the store when writes pause, and when users or roles change. The log records the commit index only together
//! with later entries. Without a flush, a member that restarts without a quorum would therefore leave the last write
//! unapplied, however old it is, even if that write enabled authentication.

use std::sync::Arc;
use std::time::Duration;

use crate::Cluster;

/// The store is flushed when no entry was applied for between one and two such intervals.
const IDLE_INTERVAL: Duration = Duration::from_secs(3);
/// The least time between two flushes, so that a script which adds many users causes few of them.
const MIN_PAUSE: Duration = Duration::from_secs(1);

/// Runs until the member stops.
pub(crate) async fn run(cluster: Arc<Cluster>) {
    let mut auth = cluster.gate.auth.subscribe();
    let applied = || cluster.member.status.borrow().applied;
    while !cluster.is_stopping() {
        let before = applied();
        let is_due = quorate_env::select! {
            Ok(()) = auth.changed() => true,
            () = tokio::time::sleep(IDLE_INTERVAL) => {
                applied() == before && cluster.member.status.borrow().durable < before
            }
        };
        if is_due {
            // `Handle::checkpoint` asks for an urgent flush, which would keep the disk reserve from growing. If
            // the state machine is too busy for this, the next pause in writes makes up for it.
            let _ = cluster
                .node()
                .local(|machine| machine.shared().write().request_flush())
                .await;
            tokio::time::sleep(MIN_PAUSE).await;
        }
    }
}
