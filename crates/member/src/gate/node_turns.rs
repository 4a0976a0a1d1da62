//! Lets long reads on the node's thread alternate with its other work, instead of running one after the other.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, PoisonError};

use tokio::sync::{Mutex, OwnedMutexGuard};

type Queue = Arc<Mutex<()>>;

#[derive(Debug, Default)]
pub(super) struct NodeTurns {
    /// Only the first read of each address waits for `turn`, so a client with many reads delays another by one.
    by_address: std::sync::Mutex<BTreeMap<Option<IpAddr>, Queue>>,
    turn: Queue,
}

impl NodeTurns {
    fn queue(&self, client: Option<IpAddr>) -> Queue {
        let mut queues = self.by_address.lock().unwrap_or_else(PoisonError::into_inner);
        if queues.len().is_power_of_two() {
            queues.retain(|_, queue| Arc::strong_count(queue) > 1);
        }
        queues.entry(client).or_default().clone()
    }

    /// Waits for a turn, and lets the requests that have arrived meanwhile go first.
    pub async fn take(&self, client: Option<IpAddr>) -> [OwnedMutexGuard<()>; 2] {
        let turn = [
            self.queue(client).lock_owned().await,
            self.turn.clone().lock_owned().await,
        ];
        tokio::task::yield_now().await;
        turn
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[tokio::test]
    async fn a_client_with_many_reads_delays_another_by_one() {
        let (turns, order) = (NodeTurns::default(), RefCell::new(Vec::new()));
        let read = async |host| {
            let _turn = turns.take(Some([127, 0, 0, host].into())).await;
            order.borrow_mut().push(host);
        };
        tokio::join!(read(2), read(2), read(2), read(1));
        assert_eq!(*order.borrow(), [2, 1, 2, 2]);
    }
}
