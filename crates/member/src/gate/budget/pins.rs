//! Accounts for the store's in-memory tables that views keep alive.
//!
//! One view can be larger than the pool, and a single slow client would then stop all other long reads. So the largest
//! view is in the budget's reserve, and the pool counts only the tables of the others.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::{Pool, Reservation};

/// The pinned tables of a member.
#[derive(Clone, Debug)]
pub(super) struct Pins(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    /// The size of each table and the number of its views, by its address.
    tables: BTreeMap<usize, (usize, usize)>,
    /// The sum of those sizes.
    bytes: usize,
    /// The number of views of each size.
    views: BTreeMap<usize, usize>,
    charge: Reservation,
}

/// Counts the tables of one view until this is dropped.
#[derive(Debug)]
pub struct PinnedTables {
    pins: Pins,
    addresses: Vec<usize>,
    bytes: usize,
}

impl State {
    fn update_charge(&mut self) {
        let largest = self.views.last_key_value().map_or(0, |(bytes, _)| *bytes);
        self.charge.resize(self.bytes - largest);
    }
}

impl Pins {
    pub fn new(pool: &Arc<Pool>) -> Pins {
        Pins(Arc::new(Mutex::new(State {
            tables: BTreeMap::new(),
            bytes: 0,
            views: BTreeMap::new(),
            charge: pool.charge(0),
        })))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The bytes that the pool does not count.
    pub(crate) fn in_reserve(&self) -> usize {
        let state = self.lock();
        state.bytes - state.charge.bytes()
    }

    /// Adds a view with these addresses and sizes of tables.
    pub fn pin(&self, tables: impl Iterator<Item = (usize, usize)>) -> PinnedTables {
        let (tables, state, mut total) = (BTreeMap::from_iter(tables), &mut *self.lock(), 0);
        for (address, bytes) in &tables {
            let (bytes, views) = state.tables.entry(*address).or_insert((*bytes, 0));
            state.bytes += if *views == 0 { *bytes } else { 0 };
            (total, *views) = (total + *bytes, *views + 1);
        }
        *state.views.entry(total).or_default() += 1;
        state.update_charge();
        PinnedTables {
            pins: self.clone(),
            addresses: tables.into_keys().collect(),
            bytes: total,
        }
    }
}

impl Drop for PinnedTables {
    fn drop(&mut self) {
        let state = &mut *self.pins.lock();
        for address in &self.addresses {
            let (bytes, views) = state.tables.get_mut(address).expect("it is pinned");
            *views -= 1;
            if *views == 0 {
                state.bytes -= *bytes;
                state.tables.remove(address);
            }
        }
        let views = state.views.get_mut(&self.bytes).expect("it is counted");
        *views -= 1;
        if *views == 0 {
            state.views.remove(&self.bytes);
        }
        state.update_charge();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_single_view_fills_the_pool_whichever_came_first() {
        let pool = Pool::new(100);
        let pins = Pins::new(&pool);
        let short = pins.pin([(1, 150)].into_iter());
        let slow = pins.pin([(2, 120), (3, 10)].into_iter());
        assert_eq!((pool.used(), pins.in_reserve()), (130, 150));
        drop(short);
        assert_eq!((pool.used(), pins.in_reserve()), (0, 130));
        let sharing = pins.pin([(3, 10), (4, 5)].into_iter());
        assert_eq!(pool.used(), 5);
        drop((slow, sharing));
        assert_eq!((pool.used(), pins.in_reserve()), (0, 0));
    }
}
