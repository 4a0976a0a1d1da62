//! Replacements for `std::sync`, `std::thread` and `std::time` on top of shuttle. They add two things that it lacks: the
//! scheduler learns where in the source a thread is, and timeouts expire, in virtual time.

pub mod sync;
pub mod thread;
pub mod time;

use std::cell::RefCell;
use std::panic::Location;

pub use shuttle;

/// What the primitives share with the scheduler. Times are in microseconds.
#[derive(Default)]
pub struct World {
    pub now: u64,
    /// The part of `now` in which every thread waited, and none was stalled by the scheduler.
    pub idle: u64,
    /// Where the running thread is about to synchronize.
    pub site: Option<&'static Location<'static>>,
    /// The scheduler does not run these threads before their deadlines.
    pub waiters: Vec<Waiter>,
}

pub struct Waiter {
    pub thread: usize,
    /// `u64::MAX` for none.
    pub deadline: u64,
    /// The address of a condition variable, or `None` for a sleep.
    pub condvar: Option<usize>,
}

std::thread_local! {
    /// All of shuttle's threads run on one real thread.
    pub static WORLD: RefCell<World> = RefCell::default();
}

#[track_caller]
fn note_site() {
    let site = Location::caller();
    WORLD.with_borrow_mut(|world| world.site = Some(site));
}

/// A scheduling point: any other thread may run here.
#[track_caller]
pub fn point() {
    note_site();
    shuttle::thread::sleep(time::Duration::ZERO);
}

/// Blocks without a preceding scheduling point.
fn block(condvar: Option<usize>, deadline: time::Instant) {
    let waiter = Waiter {
        thread: shuttle::current::me().into(),
        deadline: deadline.0,
        condvar,
    };
    WORLD.with_borrow_mut(|world| world.waiters.push(waiter));
    point();
}
