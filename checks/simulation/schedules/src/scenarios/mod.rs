//! The scenarios. Each draws a workload, runs it on several threads, and panics if it sees a wrong result.

mod executor;
mod history;
mod layers;
mod queues;
mod shared_kv;
mod store;

use scheduled::sync::{Condvar, Mutex};
use scheduled::thread;

pub fn named(name: &str) -> fn() {
    match name {
        "counters" => layers::counters,
        "executor" => executor::run,
        "jobs" => store::jobs,
        "layers" => layers::run,
        "pool" => queues::pool,
        "queue" => queues::work_queue,
        "shared-kv" => shared_kv::run,
        "store" => store::run,
        "workers" => queues::workers,
        _ => panic!("there is no scenario {name}"),
    }
}

/// Runs `body` on this many threads, each with its number, and waits for them.
fn on_threads(count: usize, body: &(dyn Fn(usize) + Sync)) {
    thread::scope(|scope| {
        for number in 0..count {
            scope.spawn(move || body(number));
        }
    });
}

/// A counter that threads can wait for. If it never gets there, the scheduler reports a deadlock.
#[derive(Default)]
struct Progress(Mutex<usize>, Condvar);

impl Progress {
    /// Returns the previous count.
    fn advance(&self) -> usize {
        let mut count = self.0.lock().unwrap();
        *count += 1;
        self.1.notify_all();
        *count - 1
    }

    fn get(&self) -> usize {
        *self.0.lock().unwrap()
    }

    fn wait_for(&self, wanted: usize) {
        drop(self.1.wait_while(self.0.lock().unwrap(), |count| *count < wanted));
    }
}
