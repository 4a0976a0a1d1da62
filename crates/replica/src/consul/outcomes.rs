//! Passes the [`Outcome`] of a command from the state machine to the request that proposed it. The state machine's
//! output type is released, and has no place for it.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Mutex, MutexGuard, PoisonError};

use quorate_kv::consul::Outcome;

#[derive(Debug)]
pub(crate) struct Outcomes(Mutex<Slots>);

#[derive(Debug)]
struct Slots {
    /// It begins at a random number, so that the proposals of other members and of earlier processes have other IDs.
    next_id: u64,
    by_id: HashMap<u64, Option<Outcome>>,
}

/// Keeps a slot for the outcome of the proposal with this ID.
pub(crate) struct Expected<'a> {
    outcomes: &'a Outcomes,
    pub id: u64,
}

impl Default for Outcomes {
    fn default() -> Outcomes {
        Outcomes(Mutex::new(Slots {
            next_id: RandomState::new().hash_one(0),
            by_id: HashMap::new(),
        }))
    }
}

impl Outcomes {
    fn lock(&self) -> MutexGuard<'_, Slots> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn expect(&self) -> Expected<'_> {
        let mut slots = self.lock();
        let id = slots.next_id;
        slots.next_id = id.wrapping_add(1);
        slots.by_id.insert(id, None);
        Expected { outcomes: self, id }
    }

    /// Keeps an outcome if a request here waits for it.
    pub fn deliver(&self, id: u64, outcome: Outcome) {
        if let Some(slot) = self.lock().by_id.get_mut(&id) {
            *slot = Some(outcome);
        }
    }
}

impl Expected<'_> {
    pub fn take(&self) -> Option<Outcome> {
        self.outcomes.lock().by_id.get_mut(&self.id)?.take()
    }
}

impl Drop for Expected<'_> {
    fn drop(&mut self) {
        self.outcomes.lock().by_id.remove(&self.id);
    }
}
