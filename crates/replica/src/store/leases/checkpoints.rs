//! Proposes the leader's lease checkpoints, and their resets. [`quorate_kv::lease`] decides on both.

use std::sync::Arc;
use std::time::Duration;

use quorate::{ProposeError, Reason};
use quorate_kv::lease::{CHECKPOINT_LEVEL, Renewal};

use super::Refusal;
use crate::replica::Replica;

/// The most checkpoints in one entry, as in etcd.
const MAX_AT_ONCE: usize = 1000;
/// The pause after an entry, or after finding no checkpoint due.
const TICK: Duration = Duration::from_millis(100);

/// Takes checkpoints whenever this member leads, if they are enabled.
pub(crate) async fn run(replica: Arc<Replica>) {
    if !replica.options.lease_checkpoints {
        return;
    }
    let mut term = replica.leases.term.subscribe();
    while term.wait_for(Option::is_some).await.is_ok() {
        // Under NOSPACE, what is left of the disks is for deletions.
        if replica.handle.feature_level() >= CHECKPOINT_LEVEL && replica.check_room().is_ok() {
            let now = replica.leases.now();
            let due = replica.leases.lock().checkpoints(now, MAX_AT_ONCE);
            if let Some(command) = due
                && let Err(error) = replica.handle.propose(command.encode()).await
            {
                tracing::debug!(%error, "lease checkpoints may not have been stored");
            }
        }
        tokio::time::sleep(TICK).await;
    }
}

/// Resets the checkpoints that these renewals have outdated, if there are any.
pub(super) async fn reset(replica: &Replica, renewals: &[Renewal]) -> Result<(), Refusal> {
    let Some(command) = replica.leases.lock().reset(renewals) else {
        return Ok(());
    };
    match Box::pin(replica.handle.propose(command.encode())).await {
        Ok(applied) => applied.map(drop).map_err(|error| Refusal::Failed(error.into())),
        // A reset may be repeated, so the renewal can go to the next leader.
        Err(ProposeError::NotDone(why) | ProposeError::Unknown(why))
            if matches!(why, Reason::NoLeader | Reason::LeaderChanged | Reason::LinkDown) =>
        {
            Err(Refusal::NotLeader)
        }
        Err(error) => Err(Refusal::Failed(error.into())),
    }
}
