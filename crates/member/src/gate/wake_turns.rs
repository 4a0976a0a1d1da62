//! Lets the requests that one change has woken continue a few at a time. Thousands at once would fill the node's queue
//! of reads, and run ahead of every request that arrives meanwhile. Each revision has its own queue, so the handover of a
//! lock does not wait for the clients of another change.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Semaphore;

use super::Gate;

/// How many requests of one change continue at a time.
pub(super) const WIDTH: usize = 16;

/// If the state machine is stuck, the requests still continue at this interval, and get their errors.
const MAX_NODE_WAIT: Duration = Duration::from_millis(100);

/// The length and the permits of each revision's queue.
type Queues = BTreeMap<i64, (usize, Arc<Semaphore>)>;

#[derive(Debug, Default)]
pub(super) struct WakeTurns(Mutex<Queues>);

/// A place in the queue of a revision.
struct Place<'a>(&'a WakeTurns, i64);

impl WakeTurns {
    fn lock(&self) -> MutexGuard<'_, Queues> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn join(&self, revision: i64) -> (Place<'_>, Arc<Semaphore>) {
        let mut queues = self.lock();
        let (length, permits) = queues
            .entry(revision)
            .or_insert_with(|| (0, Arc::new(Semaphore::new(WIDTH))));
        *length += 1;
        (Place(self, revision), permits.clone())
    }

    async fn take(&self, revision: i64, earlier_reads: impl Future) {
        let (_place, permits) = self.join(revision);
        let _turn = permits.acquire().await;
        tokio::task::yield_now().await;
        if permits.available_permits() < WIDTH - 1 {
            let _ = tokio::time::timeout(MAX_NODE_WAIT, earlier_reads).await;
        }
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut queues = self.0.lock();
        let (length, _) = queues.get_mut(&self.1).expect("it has joined");
        *length -= 1;
        if *length == 0 {
            queues.remove(&self.1);
        }
    }
}

impl Gate {
    /// Completes when a request that this revision has woken may continue. The request holds nothing afterwards, so it
    /// delays no other if it then waits for memory or for its client.
    pub(crate) async fn wait_turn(&self, revision: i64) {
        // Reads run in order, so an empty one ends after those of the previous turn.
        self.wake_turns
            .take(revision, self.store.read_on_node(true, |_| ()))
            .await;
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_crowd_waits_for_the_node_and_delays_no_other_change() {
        let turns = Arc::new(WakeTurns::default());
        let wake = |revision| {
            let turns = turns.clone();
            tokio::spawn(async move { turns.take(revision, pending::<()>()).await })
        };
        let crowd: Vec<_> = (0..10 * WIDTH).map(|_| wake(1)).collect();
        let finished = || crowd.iter().filter(|task| task.is_finished()).count();
        wake(2).await.unwrap();
        assert_eq!(finished(), 0);
        tokio::time::sleep(MAX_NODE_WAIT * 3 / 2).await;
        assert_eq!(finished(), WIDTH);
        crowd[WIDTH].abort();
        tokio::time::sleep(MAX_NODE_WAIT * 10).await;
        assert_eq!((finished(), turns.lock().len()), (crowd.len(), 0));
    }
}
