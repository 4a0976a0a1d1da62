//! The one random sequence from which a schedule and its workload are drawn.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use crate::testkit::random::Random;

thread_local! {
    static SEED: Cell<u64> = const { Cell::new(0) };
    static RANDOM: RefCell<Random> = const { RefCell::new(Random(0)) };
}

pub fn restart(seed: u64) {
    SEED.set(seed);
    RANDOM.set(Random(seed));
}

pub fn seed() -> u64 {
    SEED.get()
}

pub fn below(bound: usize) -> usize {
    RANDOM.with_borrow_mut(|random| random.below(bound as u64)) as usize
}

pub fn one_in(n: usize) -> bool {
    below(n) == 0
}

pub fn pick<T: Copy>(items: &[T]) -> T {
    items[below(items.len())]
}

/// A number from 1 to `max`. Each order of magnitude is about as likely.
pub fn magnitude(max: usize) -> usize {
    1 + below(max >> below(max.ilog2() as usize + 1))
}

/// Sleeps for up to `max` microseconds, or steps of other threads.
pub fn pause(max: usize) {
    scheduled::thread::sleep(Duration::from_micros(magnitude(max) as u64));
}
