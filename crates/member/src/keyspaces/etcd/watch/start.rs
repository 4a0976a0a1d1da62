//! Lets a watcher without a start revision begin after every acknowledged write. The member must reach that revision
//! itself: otherwise a serializable read after the watcher's creation could lack changes that the watcher skips.

use std::time::Duration;

use quorate::Reason;
use tokio::time::{sleep, timeout};

use crate::Error;
use crate::gate::Gate;
use crate::gate::caller::ANONYMOUS;
use crate::store::Store;

/// The pause before a failed attempt is repeated.
const RETRY: Duration = Duration::from_millis(50);

/// Catches up, for at most the request timeout, because the stream's later requests wait too.
pub(super) async fn wait(gate: &Gate) {
    if let Ok(permit) = gate.admit_local(&ANONYMOUS).await {
        let _ = timeout(gate.member.config.timeout, catch_up(gate, permit.store())).await;
    }
}

/// Waits until this member has applied every acknowledged write, knows no leader, or has to end its streams.
async fn catch_up(gate: &Gate, store: &Store) {
    while gate.member.leader().is_some() && gate.refusal().is_none() {
        match store.sync_if_led().await {
            Ok(false) | Err(Error::NotExecuted(Reason::Busy | Reason::LinkDown | Reason::Timeout)) => {
                sleep(RETRY).await
            }
            Ok(true) | Err(_) => return,
        }
    }
}
