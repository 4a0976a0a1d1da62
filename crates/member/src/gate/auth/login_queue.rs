//! The order in which logins are checked. A login waits first for other logins of the same user from its address,
//! including their pauses after a wrong password, and then for the address's turn to hash. Users who share an address,
//! as behind a load balancer, therefore do not wait for each other's pauses.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::{Arc, PoisonError};

use quorate_env::HashMap;
use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::LoginError;

/// At most this many logins of one user may wait for each address.
pub(super) const MAX_WAITING_PER_USER: usize = 1000;
const MAX_WAITING_PER_ADDRESS: usize = 4 * MAX_WAITING_PER_USER;
/// A login with a longer name and password does not wait, so that waiting logins hold little memory.
const MAX_WAITING_BYTES: usize = 4096;
/// This many wrong passwords are remembered for each user and address, while any login waits for them.
const MAX_REJECTED: usize = 64;

/// The keyed hash of a name or a password.
pub(super) type Mac = [u8; 32];

/// The logins in progress.
#[derive(Debug, Default)]
pub(super) struct LoginQueue(std::sync::Mutex<HashMap<Option<IpAddr>, Address>>);

#[derive(Debug, Default)]
struct Address {
    /// Locked during a hash. Each login holds a clone.
    turn: Arc<Mutex<()>>,
    /// The wrong passwords of each user. Locked during a hash and the pause after it. Each login holds a clone.
    users: HashMap<Mac, Arc<Mutex<VecDeque<Mac>>>>,
}

/// The first login in the queue of its user and address.
pub(super) struct Head {
    turn: Arc<Mutex<()>>,
    rejected: OwnedMutexGuard<VecDeque<Mac>>,
}

impl LoginQueue {
    /// Waits for the earlier logins of this user from this address. The login leaves the queue if this is cancelled.
    pub async fn enter(&self, from: Option<IpAddr>, user: Mac, bytes: usize) -> Result<Head, LoginError> {
        let (turn, rejected) = {
            let mut addresses = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            addresses.retain(|_, address| Arc::strong_count(&address.turn) > 1);
            let address = addresses.entry(from.map(network)).or_default();
            address.users.retain(|_, user| Arc::strong_count(user) > 1);
            let rejected = address.users.entry(user).or_default();
            let waiting = Arc::strong_count(&address.turn) - 1;
            if waiting >= MAX_WAITING_PER_ADDRESS
                || Arc::strong_count(rejected) > MAX_WAITING_PER_USER
                || waiting > 0 && bytes > MAX_WAITING_BYTES
            {
                return Err(LoginError::TooManyAttempts);
            }
            (address.turn.clone(), rejected.clone())
        };
        let rejected = rejected.lock_owned().await;
        Ok(Head { turn, rejected })
    }
}

impl Head {
    /// Waits until no other login from this address is being hashed.
    pub async fn turn_to_hash(&self) -> OwnedMutexGuard<()> {
        self.turn.clone().lock_owned().await
    }

    pub fn was_rejected(&self, attempt: &Mac) -> bool {
        self.rejected.contains(attempt)
    }

    /// Remembers a wrong password for the logins that wait behind this one.
    pub fn reject(mut self, attempt: Mac) {
        self.rejected.truncate(MAX_REJECTED - 1);
        self.rejected.push_front(attempt);
    }
}

/// Whoever has one IPv6 address usually has its whole /64 network, so these 2^64 addresses count as one.
fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6((address.to_bits() >> 64 << 64).into()),
        v4 => v4,
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    /// A login that must not wait. `None` if it is refused.
    fn enter(queue: &LoginQueue, host: u8, user: u8, bytes: usize) -> Option<Head> {
        let login = queue.enter(Some([127, 0, 0, host].into()), [user; 32], bytes);
        login.now_or_never().expect("it does not wait").ok()
    }

    #[test]
    fn a_full_address_refuses_all_of_its_users_and_no_other_address() {
        let queue = LoginQueue::default();
        let _heads = Vec::from_iter((0..8).map(|user| enter(&queue, 1, user, 0)));
        let login = |n| Box::pin(queue.enter(Some([127, 0, 0, 1].into()), [(n % 8) as u8; 32], 0));
        let mut waiting = Vec::from_iter((8..MAX_WAITING_PER_ADDRESS).map(login));
        assert!(waiting.iter_mut().all(|login| login.now_or_never().is_none()));
        assert!(enter(&queue, 1, 8, 0).is_none() && enter(&queue, 2, 8, 0).is_some());
        waiting.pop();
        assert!(enter(&queue, 1, 8, MAX_WAITING_BYTES).is_some());
        assert!(enter(&queue, 1, 8, MAX_WAITING_BYTES + 1).is_none());
    }

    #[test]
    fn addresses_and_users_without_a_login_are_forgotten() {
        let queue = LoginQueue::default();
        let _head = enter(&queue, 1, 0, 0);
        for (host, user) in [(2, 1), (3, 1), (1, 1), (1, 2)] {
            assert!(enter(&queue, host, user, 0).is_some());
        }
        let addresses = queue.0.lock().expect("not poisoned");
        let users = Vec::from_iter(addresses.values().map(|address| address.users.len()));
        assert_eq!(users, [2], "the login in progress, and the latest one");
    }
}
