//! A scheduler that stalls threads.
//!
//! A race needs one thread to stand still in a window of a few steps while another takes thousands. A random walk
//! almost never does that. Priority changes at random steps (PCT) fall into the hottest loops. So this scheduler counts
//! each thread's visits to each *place*, a pair of consecutive lines that synchronize, and stalls it at the n-th visit
//! with a probability proportional to 1/n. A line that runs once per flush then gets nearly as many stalls as one that
//! runs for every page. In each schedule, a few places also stall at most of their early visits.
//!
//! A step takes a microsecond of virtual time. When no thread can run, time jumps to the next deadline.

use std::cell::Cell;
use std::ops::Range;
use std::time::Duration;

use scheduled::{WORLD, World};
use shuttle::scheduler::{Schedule, Scheduler, Task, TaskId};

use crate::random::{self, below, magnitude, one_in, pick};

/// Places are hashed into a table of this size, a prime.
const PLACES: usize = 16_381;

thread_local! {
    pub static STEPS: Cell<u64> = const { Cell::new(0) };
}

/// The time in which all threads have waited of their own accord. Stalls do not count, so no schedule excuses an
/// operation during which this grows: it has waited for a sleeping thread or for a timeout.
pub fn idle_time() -> Duration {
    Duration::from_micros(WORLD.with_borrow(|world| world.idle))
}

/// Runs `work`, and fails if it waits for a sleeping thread or for a timeout.
#[track_caller]
pub fn without_waiting<T>(what: &str, work: impl FnOnce() -> T) -> T {
    let before = idle_time();
    let result = work();
    assert!(idle_time() == before, "{what} had to wait");
    result
}

#[derive(Default)]
pub struct Stalling {
    seeds: Range<u64>,
    switch_odds: usize,
    stall_odds: usize,
    favorite_odds: usize,
    max_stall: usize,
    /// The other threads then run at full speed, so that a whole flush fits into a stall.
    stalls_one_at_a_time: bool,
    has_spurious_wakeups: bool,
    places: Vec<Place>,
    /// By thread.
    last_sites: Vec<usize>,
    /// Threads, and when they continue.
    stalled: Vec<(usize, u64)>,
}

#[derive(Clone, Copy, Default)]
struct Place {
    visits: u32,
    rarity: u8,
    is_favorite: bool,
}

impl Stalling {
    pub fn new(seeds: Range<u64>) -> Stalling {
        STEPS.set(0);
        Stalling {
            seeds,
            ..Stalling::default()
        }
    }

    fn visit(&mut self, thread: usize, world: &mut World) {
        if self.last_sites.len() <= thread {
            self.last_sites.resize(thread + 1, 0);
        }
        let last = self.last_sites[thread];
        // A step without a site, such as an unlock, is named after the one before it.
        let location = world.site.take();
        let site = location.map_or(last + 1, |site| {
            (site.file().len() * 4099 + site.line() as usize) * 131 + site.column() as usize
        });
        self.last_sites[thread] = site;
        if self.stalls_one_at_a_time && !self.stalled.is_empty() {
            return;
        }
        let place = &mut self.places[((last * 8191 + site) * 61 + thread) % PLACES];
        place.visits += 1;
        let visits = place.visits as usize;
        if visits == 1 {
            // Most places are redb's, but the subject is our code, and real threads stall longest in I/O.
            place.rarity = match location.map(|location| location.file()) {
                Some(file) if file.contains("/redb/") => 16,
                Some("src/disk.rs") => 1,
                Some(_) => 2,
                None => 8,
            };
            place.is_favorite = one_in(self.favorite_odds * usize::from(place.rarity));
        }
        if one_in(if place.is_favorite {
            2 + visits / 8
        } else {
            self.stall_odds * usize::from(place.rarity) * visits
        }) {
            // Some races need two threads in rare places.
            if !self.stalled.is_empty() && one_in(4) {
                self.stalled.swap_remove(below(self.stalled.len()));
            }
            let length = pick(&[magnitude(self.max_stall), below(self.max_stall)]);
            self.stalled.push((thread, world.now + length as u64));
        }
    }

    fn choose(&mut self, tasks: &[&Task], current: Option<TaskId>, world: &mut World) -> TaskId {
        loop {
            let held = world.waiters.len() + self.stalled.len();
            world.waiters.retain(|waiter| waiter.deadline > world.now);
            self.stalled.retain(|(_, until)| *until > world.now);
            let has_released = held > world.waiters.len() + self.stalled.len();
            let can_run = |task: &TaskId| {
                let thread = usize::from(*task);
                world.waiters.iter().all(|waiter| waiter.thread != thread)
                    && self.stalled.iter().all(|stall| stall.0 != thread)
            };
            let unblocked = tasks.iter().filter(|task| task.runnable()).map(|task| task.id());
            if let Some(current) = current.filter(can_run)
                && !has_released
                && !one_in(self.switch_odds)
                && unblocked.clone().any(|task| task == current)
            {
                return current;
            }
            let ready: Vec<_> = unblocked.filter(can_run).collect();
            if !ready.is_empty() {
                return pick(&ready);
            }
            let deadlines = world.waiters.iter().map(|waiter| waiter.deadline);
            let next = deadlines.chain(self.stalled.iter().map(|stall| stall.1)).min();
            let next = next
                .filter(|next| *next < u64::MAX)
                .expect("deadlock or lost wake-up: all threads wait forever");
            if self.stalled.is_empty() {
                world.idle += next - world.now;
            }
            world.now = next;
        }
    }
}

impl Scheduler for Stalling {
    fn new_execution(&mut self) -> Option<Schedule> {
        let seed = self.seeds.next()?;
        random::restart(seed);
        WORLD.take();
        *self = Stalling {
            seeds: self.seeds.clone(),
            switch_odds: pick(&[2, 10, 100, 1000]),
            stall_odds: pick(&[2, 6, 30]),
            favorite_odds: pick(&[4, 15, 60]),
            max_stall: pick(&[500, 10_000, 40_000]),
            stalls_one_at_a_time: one_in(2),
            has_spurious_wakeups: one_in(4),
            places: vec![Place::default(); PLACES],
            ..Stalling::default()
        };
        Some(Schedule::new(seed))
    }

    fn next_task(&mut self, tasks: &[&Task], current: Option<TaskId>, _: bool) -> Option<TaskId> {
        STEPS.set(STEPS.get() + 1);
        WORLD.with_borrow_mut(|world| {
            world.now += 1;
            if let Some(current) = current {
                self.visit(current.into(), world);
            }
            if self.has_spurious_wakeups && one_in(50) {
                world
                    .waiters
                    .retain(|waiter| waiter.condvar.is_none() || one_in(2));
            }
            Some(self.choose(tasks, current, world))
        })
    }

    fn next_u64(&mut self) -> u64 {
        below(usize::MAX) as u64
    }
}
