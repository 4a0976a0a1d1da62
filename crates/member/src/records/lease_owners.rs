//! The client that granted or last renewed each lease through this member. This is not replicated: after a restart,
//! a lease's owner is known again with its next renewal.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_admin::Id;
use quorate_admin::activity::Owner;
use quorate_env::HashMap;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::activity::Client;
use crate::{Common, Root};

/// At least this many of the most recently used leases are remembered, and at most twice as many.
const GENERATION: usize = 50_000;

/// What one member knows about the owner of a lease.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LeaseOwner {
    /// The lease.
    pub lease: Id,
    /// The client.
    pub owner: Owner,
    /// The time since its grant or renewal. Unlike a time of day, it is comparable between members.
    pub age_ms: u64,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Owners(Mutex<Generations>);

#[derive(Debug, Default)]
struct Generations {
    current: HashMap<i64, (Arc<Client>, Instant)>,
    previous: HashMap<i64, (Arc<Client>, Instant)>,
}

impl Owners {
    fn lock(&self) -> MutexGuard<'_, Generations> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The client has just granted or renewed these leases.
    pub fn record(&self, client: &Arc<Client>, leases: impl IntoIterator<Item = i64>) {
        let now = Instant::now();
        let Generations { current, previous } = &mut *self.lock();
        for lease in leases {
            if current.len() >= GENERATION {
                std::mem::swap(current, previous);
                current.clear();
            }
            current.insert(lease, (client.clone(), now));
        }
    }

    fn get(&self, lease: i64) -> Option<(Arc<Client>, Instant)> {
        let known = self.lock();
        known.current.get(&lease).or(known.previous.get(&lease)).cloned()
    }
}

impl Common {
    /// The owners of those of these leases that were granted or renewed through this member.
    pub fn lease_owners(&self, _root: &Root, leases: &[Id]) -> Vec<LeaseOwner> {
        let known = |lease: &Id| {
            let (client, at) = self.records.lease_owners.get(lease.0.cast_signed())?;
            Some(LeaseOwner {
                lease: *lease,
                owner: Owner {
                    member: self.name().to_owned(),
                    client: client.address(),
                    user: client.user(),
                },
                age_ms: at.elapsed().as_millis() as u64,
            })
        };
        leases.iter().filter_map(known).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_that_is_renewed_outlasts_any_number_of_others() {
        let owners = Owners::default();
        let client = |user| Arc::new(Client::new(None, Some(user)));
        let user_of = |lease| owners.get(lease).and_then(|(client, _)| client.user());
        let count = GENERATION as i64 - 1;
        owners.record(&client("ann"), [-1, -2]);
        for round in 0..4 {
            owners.record(&client("other"), round * count..(round + 1) * count);
            assert!(user_of(-1).is_some());
            owners.record(&client("bob"), [-1]);
            assert_eq!(user_of(-1).unwrap(), "bob");
        }
        assert_eq!(user_of(-2), None);
        let known = owners.lock();
        assert!(known.current.len() + known.previous.len() <= 2 * GENERATION);
    }
}
