//! Threads that help to read long lists. A list is read on a thread of its own. If no other list has all
//! helpers, some share its work. Requests that are quick come first where cores are few.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a simulated machine has no spare cores"
)]

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread;

use quorate_kv::Workers;
use tokio::sync::Semaphore;

/// A list gets at most this many helpers.
const MOST: usize = 3;

/// The helpers that are free. All lists share them, and so do clones of this.
#[derive(Clone, Debug)]
pub(crate) struct ListThreads {
    helpers: Arc<Semaphore>,
}

impl ListThreads {
    pub fn new() -> ListThreads {
        let cores = quorate_env::thread::cores();
        ListThreads {
            helpers: Arc::new(Semaphore::new(cores - 1)),
        }
    }
}

impl Workers for ListThreads {
    fn run(&self, parts: usize, part: &(dyn Fn(usize) + Sync)) {
        let free = || self.helpers.try_acquire().ok();
        let helpers: Vec<_> = std::iter::from_fn(free).take(MOST.min(parts - 1)).collect();
        let next = AtomicUsize::new(0);
        let work = || {
            let numbers = std::iter::repeat_with(|| next.fetch_add(1, Relaxed));
            numbers.take_while(|number| *number < parts).for_each(part);
        };
        thread::scope(|scope| {
            for _ in &helpers {
                let helper = thread::Builder::new().name("quorate-list".to_owned());
                // If the system has no thread to give, the others do its work.
                let _ = helper.spawn_scoped(scope, || {
                    quorate::lower_thread_priority();
                    work();
                });
            }
            work();
        });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    #[test]
    fn each_part_runs_once_and_helpers_are_free_again() {
        for free in [0, 1, 5] {
            let threads = ListThreads {
                helpers: Arc::new(Semaphore::new(free)),
            };
            let seen = Mutex::new(Vec::new());
            threads.run(50, &|part| {
                assert_eq!(threads.helpers.available_permits(), free.saturating_sub(MOST));
                seen.lock().expect("no panic").push(part);
            });
            let mut seen = seen.into_inner().expect("no panic");
            seen.sort_unstable();
            assert!(seen.into_iter().eq(0..50));
            assert_eq!(threads.helpers.available_permits(), free);
        }
    }
}
