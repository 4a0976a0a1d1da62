//! Lets long reads on the node's thread alternate with its other work, instead of running one after the other.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// A read that takes longer is slow.
const SLOW: Duration = Duration::from_millis(1);

/// Reads take turns for at most this long after a slow one, which may merely have been preempted.
const MAX_AFTER_SLOW: Duration = Duration::from_millis(5);

/// A read that may well be short does not queue behind those that are known to be long.
pub(super) enum Length {
    Long,
    Unknown,
}

#[derive(Debug, Default)]
pub(super) struct NodeTurns {
    turns: [tokio::sync::Mutex<()>; 2],
    slow_until: Mutex<Option<Instant>>,
}

impl NodeTurns {
    /// Waits for the other reads of this length, and lets the requests that have arrived meanwhile go first.
    pub async fn take(&self, length: Length) -> tokio::sync::MutexGuard<'_, ()> {
        let turn = self.turns[length as usize].lock().await;
        tokio::task::yield_now().await;
        turn
    }

    pub fn is_after_slow_read(&self) -> bool {
        self.slow_until().is_some_and(|until| Instant::now() < until)
    }

    pub fn timed<R>(&self, read: impl FnOnce() -> R) -> R {
        let (begun, result) = (Instant::now(), read());
        let took = begun.elapsed();
        *self.slow_until() = (took > SLOW).then(|| begun + took + took.min(MAX_AFTER_SLOW));
        result
    }

    fn slow_until(&self) -> MutexGuard<'_, Option<Instant>> {
        self.slow_until.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
