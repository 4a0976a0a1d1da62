//! When a member begins to serve data after its start. It applies the log again from where the store was. At
//! first its state is older than what clients have already seen here, so requests for data wait until it has
//! caught up. What a member says about itself (status, health, metrics) does not wait.

use std::sync::Arc;

use quorate_base::{Index, StateMachine};
use tokio::sync::watch;

use crate::consistency;
use crate::replica::Replica;

/// Sets `ready` for good once this member has caught up. With
/// [`at_start`](crate::ConsistencyChecks::at_start) it compares its keys with those of the others before
/// that, and the server ends if its own may be damaged.
///
/// A member has caught up when a linearizable read has completed. If there is no leader, it has caught up
/// when all entries that it knows to be committed are applied. That is weaker: the member may have shown a
/// little more than its log marks as committed. But otherwise a member that is cut off could not even serve
/// stale reads.
pub(crate) async fn run(replica: Arc<Replica>, ready: watch::Sender<bool>) {
    let caught_up = async {
        tokio::select! {
            () = linearizable(&replica) => {}
            () = cut_off(&replica) => tracing::warn!("no leader found: serving local state, which may be stale"),
        }
    };
    let checked = async {
        caught_up.await;
        match replica.options.consistency.at_start {
            true => consistency::check_at_start(&replica).await,
            false => Ok(()),
        }
    };
    let mut status = replica.status.clone();
    let checked = tokio::select! {
        checked = checked => checked,
        // This drops `ready`, which ends the wait of requests for data.
        _ = status.wait_for(|now| now.stopping) => return,
    };
    match checked {
        Ok(()) => drop(ready.send_replace(true)),
        Err(fatal) => drop(replica.fail.send(fatal).await),
    }
}

/// Completes with the first linearizable read that succeeds.
async fn linearizable(replica: &Replica) {
    while replica.handle.read(|_| ()).await.is_err() {
        replica.leadership_changed(replica.config.heartbeat).await;
    }
}

/// Completes when there was time to find a leader, and everything known by then to be committed is applied.
async fn cut_off(replica: &Replica) {
    tokio::time::sleep(replica.cut_off_after()).await;
    // A response means that the node runs. Before that, its status does not tell what is committed.
    let mut applied = applied(replica).await;
    tokio::time::sleep(replica.config.heartbeat).await;
    let known = replica.handle.status().commit;
    while applied < known {
        tokio::time::sleep(replica.config.heartbeat).await;
        applied = self::applied(replica).await;
    }
}

/// The last index applied here, or 0 if the node has no time to respond.
async fn applied(replica: &Replica) -> Index {
    let index = replica.handle.local(|machine| machine.applied().index);
    index.await.unwrap_or(Index(0))
}
