//! Passes the [`Outcome`] of a command from the state machine to the request that proposed it. The state machine's
//! output type is released, and has no place for it.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};

use quorate_kv::consul::{Command, Outcome, Verb};

/// The most proposals whose clients are remembered. Those that were never applied make room for later ones.
const MAX_DELETERS: usize = 4096;

#[derive(Debug)]
pub(crate) struct Outcomes(Mutex<Slots>);

#[derive(Debug)]
struct Slots {
    /// It begins at a random number, so that the proposals of other members and of earlier processes have other IDs.
    next_id: u64,
    by_id: HashMap<u64, Option<Outcome>>,
    /// The clients of the proposals that may delete keys. These outlive their requests, which clients may abandon.
    deleters: BTreeMap<u64, IpAddr>,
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
            deleters: BTreeMap::new(),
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

    /// Keeps an outcome if a request here waits for it. Returns the client if the command may have deleted keys.
    pub fn deliver(&self, id: u64, outcome: Outcome) -> Option<IpAddr> {
        let mut slots = self.lock();
        if let Some(slot) = slots.by_id.get_mut(&id) {
            *slot = Some(outcome);
        }
        slots.deleters.remove(&id)
    }
}

impl Expected<'_> {
    /// Remembers the client of the command, for the history of the keys that it deletes.
    pub fn note_client(&self, client: Option<IpAddr>, command: &Command) {
        let is_delete = |verb| matches!(verb, Verb::Delete | Verb::DeleteCas | Verb::DeleteTree);
        let may_delete = match command {
            Command::Txn { ops, .. } => ops.iter().any(|op| is_delete(op.verb)),
            Command::DestroySession(_) => true,
            Command::CreateSession(_) | Command::EndDelays(_) => false,
        };
        if let Some(client) = client.filter(|_| may_delete) {
            let deleters = &mut self.outcomes.lock().deleters;
            deleters.insert(self.id, client);
            if deleters.len() > MAX_DELETERS {
                deleters.pop_first();
            }
        }
    }

    pub fn take(&self) -> Option<Outcome> {
        self.outcomes.lock().by_id.get_mut(&self.id)?.take()
    }
}

impl Drop for Expected<'_> {
    fn drop(&mut self) {
        self.outcomes.lock().by_id.remove(&self.id);
    }
}
