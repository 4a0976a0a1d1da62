//! When a member begins to serve data after its start. It applies the log again from where the store was. At
//! first its state is older than what clients have already seen here, so requests for data wait until it has
//! caught up. What a member says about itself (status, health, metrics) does not wait.

use std::sync::Arc;

use quorate_base::{Index, StateMachine};
use tokio::sync::watch;

use crate::consistency;
use crate::context::Context;

/// Sets `ready` for good once this member has caught up. With
/// [`at_start`](crate::ConsistencyChecks::at_start) it compares its keys with those of the others before
/// that, and the server ends if its own may be damaged.
///
/// A member has caught up when a linearizable read has completed. If there is no leader, it has caught up
/// when all entries that it knows to be committed are applied. That is weaker: the member may have shown a
/// little more than its log marks as committed. But otherwise a member that is cut off could not even serve
/// stale reads.
pub(crate) async fn run(ctx: Arc<Context>, ready: watch::Sender<bool>) {
    let caught_up = async {
        tokio::select! {
            () = linearizable(&ctx) => {}
            () = cut_off(&ctx) => tracing::warn!("no leader found; serving the state known here"),
        }
    };
    let checked = async {
        caught_up.await;
        match ctx.config.consistency.at_start {
            true => consistency::check_at_start(&ctx).await,
            false => Ok(()),
        }
    };
    let mut status = ctx.status.clone();
    let checked = tokio::select! {
        checked = checked => checked,
        // This drops `ready`, which ends the wait of requests for data.
        _ = status.wait_for(|now| now.stopping) => return,
    };
    match checked {
        Ok(()) => drop(ready.send_replace(true)),
        Err(fatal) => drop(ctx.fail.send(fatal).await),
    }
}

/// Completes with the first linearizable read that succeeds.
async fn linearizable(ctx: &Context) {
    while ctx.handle.read(|_| ()).await.is_err() {
        ctx.leadership_changed(ctx.config.heartbeat).await;
    }
}

/// Completes when there was time to find a leader, and everything known by then to be committed is applied.
async fn cut_off(ctx: &Context) {
    tokio::time::sleep(ctx.cut_off_after()).await;
    // A response means that the node runs. Before that, its status does not tell what is committed.
    let mut applied = applied(ctx).await;
    tokio::time::sleep(ctx.config.heartbeat).await;
    let known = ctx.handle.status().commit;
    while applied < known {
        tokio::time::sleep(ctx.config.heartbeat).await;
        applied = self::applied(ctx).await;
    }
}

/// The last index applied here, or 0 if the node has no time to respond.
async fn applied(ctx: &Context) -> Index {
    let index = ctx.handle.local(|machine| machine.applied().index);
    index.await.unwrap_or(Index(0))
}
