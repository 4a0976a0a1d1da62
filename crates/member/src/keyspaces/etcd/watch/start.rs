//! Delays a watcher without a start revision on a member that [receives its entries in batches](crate::keyspaces::lag).
//! Otherwise it would regularly get events from before its creation, which is rare in etcd.

use std::time::Duration;

use quorate::Reason;
use tokio::time::sleep;

use crate::Error;
use crate::gate::Gate;
use crate::gate::caller::ANONYMOUS;

/// The pause before a failed attempt is repeated.
const RETRY: Duration = Duration::from_millis(50);

/// Waits until this member has applied every acknowledged write, knows no leader, or has to end its streams.
/// It needs no timeout: a member that does not catch up has no new events to deliver either.
pub(super) async fn wait(gate: &Gate) {
    let Ok(permit) = gate.admit_local(&ANONYMOUS).await else {
        return;
    };
    while gate.member.leader().is_some() && gate.refusal().is_none() {
        match permit.store().sync_if_led().await {
            Ok(false) | Err(Error::NotExecuted(Reason::Busy | Reason::LinkDown | Reason::Timeout)) => {
                sleep(RETRY).await
            }
            Ok(true) | Err(_) => return,
        }
    }
}
