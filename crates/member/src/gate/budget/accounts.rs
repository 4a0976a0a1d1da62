//! Counts memory by the client's address, so that `doctor` and `top` can name the client that holds it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::{Budget, Link};

/// The memory of a connection's socket and task, without its protocol.
const CONNECTION_BYTES: usize = 4 << 10;

#[derive(Debug, Default)]
pub(super) struct Accounts(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    by_address: BTreeMap<Option<IpAddr>, Arc<Account>>,
    /// Unused accounts are removed when there are this many in all.
    prune_at: usize,
}

/// What an account counts. [`ClientUsage`] has the meanings.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Counter {
    Connections,
    Overhead,
    #[default]
    Data,
}

type Account = [AtomicUsize; 3];

/// An amount on a client's account, until this is dropped. The default belongs to no client.
#[derive(Debug, Default)]
pub struct Claim {
    account: Option<Arc<Account>>,
    counter: Counter,
    amount: usize,
}

/// The memory of the clients at one address.
#[derive(Clone, Copy, Debug)]
pub struct ClientUsage {
    /// `None` for Unix sockets.
    pub address: Option<IpAddr>,
    /// The number of its connections.
    pub connections: usize,
    /// The estimated bytes of its connections and open calls.
    pub overhead: usize,
    /// The bytes that it holds of the pools.
    pub data: usize,
}

impl Accounts {
    fn lock(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Claim {
    /// Another claim on the same account.
    pub(super) fn sibling(&self, counter: Counter, amount: usize) -> Claim {
        let mut claim = Claim {
            account: self.account.clone(),
            counter,
            amount: 0,
        };
        claim.set(amount);
        claim
    }

    /// Changes the amount that is counted for the client.
    pub fn set(&mut self, amount: usize) {
        let before = std::mem::replace(&mut self.amount, amount);
        if let Some(account) = &self.account {
            account[self.counter as usize].fetch_add(amount.wrapping_sub(before), Relaxed);
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl Budget {
    /// An empty claim for data that the client at this address holds.
    pub fn claim(&self, address: Option<IpAddr>) -> Claim {
        let mut table = self.accounts.lock();
        if table.by_address.len() >= table.prune_at {
            table
                .by_address
                .retain(|_, account| Arc::strong_count(account) > 1);
            table.prune_at = 2 * table.by_address.len() + 16;
        }
        let account = Some(table.by_address.entry(address).or_default().clone());
        Claim {
            account,
            counter: Counter::Data,
            amount: 0,
        }
    }

    /// Counts a new connection for as long as its link exists.
    pub fn connect(&self, address: Option<IpAddr>) -> Arc<Link> {
        Arc::new(Link::of(self.claim(address).sibling(Counter::Connections, 1)))
    }

    /// The clients, those with the most memory first.
    pub fn clients(&self) -> Vec<ClientUsage> {
        let usage = |(address, account): (&Option<IpAddr>, &Arc<Account>)| {
            let [connections, overhead, data] = account.each_ref().map(|count| count.load(Relaxed));
            let overhead = overhead + connections * CONNECTION_BYTES;
            ClientUsage {
                address: *address,
                connections,
                overhead,
                data,
            }
        };
        let mut clients: Vec<_> = self.accounts.lock().by_address.iter().map(usage).collect();
        clients.sort_by_key(|client| Reverse(client.overhead + client.data));
        clients
    }

    /// The estimated memory of all connections and open calls.
    pub fn connection_bytes(&self) -> usize {
        self.clients().iter().map(|client| client.overhead).sum()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::MemoryLimit;

    #[test]
    fn an_account_follows_its_reservations_and_is_removed_after_them() {
        let budget = Budget::new(MemoryLimit::MIN, Duration::MAX, Default::default());
        let address = |host| Some(IpAddr::from([127, 0, 0, host]));
        let link = budget.connect(address(1));
        let mut held = link.attribute(budget.charge_response(100));
        held.merge(link.attribute(budget.charge_response(20)));
        held.merge(budget.charge_response(3));
        drop(link);
        (2..200).for_each(|host| drop(budget.connect(address(host))));
        let clients = budget.clients();
        assert!(clients.len() < 20);
        assert_eq!(
            (clients[0].address, clients[0].data, clients[0].overhead),
            (address(1), 123, 0)
        );
        held.shrink_to(5);
        assert_eq!(budget.clients()[0].data, 5);
        drop(held);
        assert_eq!(budget.clients()[0].data, 0);
    }
}
