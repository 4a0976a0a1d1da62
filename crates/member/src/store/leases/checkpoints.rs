//! Proposes the leader's lease checkpoints, and their resets. [`quorate_kv::lease`] decides on both.

use std::time::Duration;

use quorate::{ProposeError, Reason};
use quorate_base::Term;
use quorate_kv::lease::{CHECKPOINT_LEVEL, Renewal};

use crate::Error;
use crate::store::Store;
use crate::store::leader_job::{self, LeaderJob};
use crate::store::peer_requests::Refusal;

/// The most checkpoints in one entry, as in etcd.
const MAX_AT_ONCE: usize = 1000;
/// The pause after an entry, or after finding no checkpoint due.
const TICK: Duration = Duration::from_millis(100);

/// Takes checkpoints whenever this member leads.
pub(crate) async fn run(store: &Store, has_room: impl Fn() -> bool) {
    leader_job::run(&store.member, Checkpoints { store, has_room }).await;
}

struct Checkpoints<'a, F> {
    store: &'a Store,
    has_room: F,
}

impl<F: Fn() -> bool> LeaderJob for Checkpoints<'_, F> {
    const ACTION: &'static str = "store lease checkpoints";

    async fn pause(&mut self) {
        tokio::time::sleep(TICK).await;
        // A follower need not wake up at all. The store keeps the sender, so this cannot fail.
        let _ = self.store.leases.term.subscribe().wait_for(Option::is_some).await;
    }

    async fn lead(&mut self, _: Term) -> Result<(), Error> {
        let store = self.store;
        // Under NOSPACE, what is left of the disks is for deletions.
        if store.handle.feature_level() >= CHECKPOINT_LEVEL && (self.has_room)() {
            let now = store.leases.now();
            let due = store.leases.lock().checkpoints(now, MAX_AT_ONCE);
            // A lost checkpoint only lets a lease live longer, and the next one replaces it, so this needs no warning.
            if let Some(command) = due
                && let Err(error) = store.handle.propose(command.encode()).await
            {
                tracing::debug!(%error, "lease checkpoints may not have been stored");
            }
        }
        Ok(())
    }
}

/// Resets the checkpoints that these renewals have outdated, if there are any.
pub(super) async fn reset(store: &Store, renewals: &[Renewal]) -> Result<(), Refusal> {
    let Some(command) = store.leases.lock().reset(renewals) else {
        return Ok(());
    };
    match Box::pin(store.handle.propose(command.encode())).await {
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
