//! The leases that each user was permitted to renew at their last check on this member. That result stands in
//! for a new check while a long command keeps the store busy. Any change of users or roles discards it.

use std::sync::{Mutex, MutexGuard, PoisonError};

use quorate_env::{HashMap, HashSet};

/// With more leases than this, all are forgotten. Those still in use return with their next renewal.
const MAX_LEASES: usize = 1 << 17;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Permitted(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    auth_revision: u64,
    by_user: HashMap<String, HashSet<i64>>,
    /// How many leases were added since all were last forgotten.
    added: usize,
}

impl Permitted {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn includes(&self, auth_revision: u64, user: &str, ids: &[i64]) -> bool {
        let state = self.lock();
        let leases = state
            .by_user
            .get(user)
            .filter(|_| state.auth_revision == auth_revision);
        leases.is_some_and(|leases| ids.iter().all(|id| leases.contains(id)))
    }

    pub fn add(&self, auth_revision: u64, user: &str, ids: &[i64]) {
        let mut state = self.lock();
        if state.auth_revision != auth_revision || state.added > MAX_LEASES {
            *state = State {
                auth_revision,
                ..State::default()
            };
        }
        let leases = state.by_user.entry(user.to_owned()).or_default();
        state.added += ids.iter().filter(|id| leases.insert(**id)).count();
    }

    pub fn remove(&self, user: &str, ids: &[i64]) {
        if let Some(leases) = self.lock().by_user.get_mut(user) {
            for id in ids {
                leases.remove(id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_permission_is_for_one_user_and_one_revision_of_the_roles() {
        let permitted = Permitted::default();
        permitted.add(5, "ann", &[1, 2]);
        assert!(permitted.includes(5, "ann", &[2, 1]));
        assert!(!permitted.includes(5, "ann", &[1, 3]));
        assert!(!permitted.includes(5, "bob", &[1]));
        assert!(!permitted.includes(6, "ann", &[1]));
        permitted.remove("ann", &[2]);
        assert!(permitted.includes(5, "ann", &[1]) && !permitted.includes(5, "ann", &[2]));
        permitted.add(6, "bob", &[1]);
        assert!(!permitted.includes(6, "ann", &[1]));
    }

    #[test]
    fn permissions_accumulate_up_to_a_limit_that_renewals_do_not_count_against() {
        let permitted = Permitted::default();
        permitted.add(5, "ann", &Vec::from_iter((1..).take(MAX_LEASES)));
        permitted.add(5, "ann", &[1, 2]);
        permitted.add(5, "bob", &[1]);
        assert!(permitted.includes(5, "ann", &[3]));
        permitted.add(5, "bob", &[2]);
        assert!(!permitted.includes(5, "ann", &[3]) && permitted.includes(5, "bob", &[2]));
    }
}
