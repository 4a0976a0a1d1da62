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
//! Only a leader's confirmation ends `Joining`; no timer does. The gate gives no permit in a state that does
//! not serve.

use super::Gate;

/// How far a member is from its start to serving clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
    /// Its store is damaged, and is being rebuilt from another member's, or the member is
    /// [suspended](quorate::HistoryStatus::is_suspended). It reports its own health and refuses everything else.
    Repairing,
}

impl Lifecycle {
    /// Whether the member answers requests from its store.
    pub fn is_serving(self) -> bool {
        matches!(self, Lifecycle::Stale | Lifecycle::Ready)
    }
}

impl Gate {
    /// This member's state. Once it is [`Lifecycle::Ready`], only a repair changes it.
    pub fn lifecycle(&self) -> Lifecycle {
        *self.lifecycle.borrow()
    }

    /// Completes when this member answers requests from its store, or has stopped before that.
    pub async fn serving(&self) {
        let _ = self.lifecycle.clone().wait_for(|now| now.is_serving()).await;
    }
}
