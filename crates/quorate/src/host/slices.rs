//! Runs the state machines of many groups on an [executor](super::executor), with a bounded number of threads.
//!
//! Leaving the executor's runtime costs more than a typical slice, so quick slices run in batches. Slices of
//! machines that were slow last time share a few spare threads.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::executor::{Placement, Spawner};

/// A batch begins no further slice after this time.
const MAX_BATCH: Duration = Duration::from_millis(1);
/// The most threads for slow slices, and for batches in which a slice has turned out to be slow.
const SLOW_THREADS: usize = 4;
/// The same if all of these threads are stuck.
const STUCK_THREADS: usize = 32;

/// A slice. It returns the report of its result, which should run inside the runtime.
type Work = Box<dyn FnOnce() -> Completion + Send>;
type Completion = Box<dyn FnOnce() + Send>;

/// See the module.
pub(crate) struct Slices {
    executor: Spawner,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    quick: VecDeque<Work>,
    completions: Vec<Completion>,
    /// The executor has a batch that has not begun.
    is_scheduled: bool,
    /// The batches that have begun and not ended.
    batches: usize,
    /// How many of them do not count towards the usual limit, because they seem to be stuck.
    stuck_batches: usize,
    /// Quick slices or their results were waiting at the last check, and no batch has begun since.
    are_batches_stuck: bool,
    slow: VecDeque<Work>,
    slow_threads: usize,
    /// Slow slices were waiting at the last check, and none has begun since.
    is_stuck: bool,
}

impl State {
    fn needs_batch(&self) -> bool {
        !(self.quick.is_empty() && self.completions.is_empty())
    }
}

impl Slices {
    pub(crate) fn new(executor: Spawner) -> Arc<Slices> {
        let state = Mutex::default();
        Arc::new(Slices { executor, state })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // No slice runs under this lock.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// As [`Spawner::run`].
    pub(crate) fn run<T: Send + 'static>(
        self: &Arc<Self>,
        placement: Placement,
        work: impl FnOnce() -> T + Send + 'static,
        done: impl FnOnce(T) + Send + 'static,
    ) {
        let work: Work = Box::new(move || {
            let result = work();
            Box::new(move || done(result))
        });
        let mut state = self.lock();
        match placement {
            Placement::Inline => {
                state.quick.push_back(work);
                self.schedule(&mut state);
            }
            Placement::Parallel => {
                state.slow.push_back(work);
                if state.slow_threads < SLOW_THREADS {
                    self.add_thread(&mut state);
                }
            }
        }
    }

    /// Adds a thread if no waiting slice has begun since the last call. So a few machines that block for ever
    /// take a thread each, and do not stop the others.
    pub(crate) fn relieve(self: &Arc<Self>) {
        let mut state = self.lock();
        let waits = !state.slow.is_empty();
        if std::mem::replace(&mut state.is_stuck, waits) && waits && state.slow_threads < STUCK_THREADS {
            self.add_thread(&mut state);
        }
        let waits = state.needs_batch();
        if std::mem::replace(&mut state.are_batches_stuck, waits) && waits {
            state.stuck_batches = state.batches.min(STUCK_THREADS - SLOW_THREADS);
            self.schedule(&mut state);
        }
    }

    /// Drops the slices that have not begun. They refer to their groups, which refer to this queue.
    pub(crate) fn clear(&self) {
        let mut state = self.lock();
        let quick = (
            std::mem::take(&mut state.quick),
            std::mem::take(&mut state.completions),
        );
        let slow = std::mem::take(&mut state.slow);
        drop(state);
        drop((quick, slow));
    }

    /// Schedules a batch, unless too many are running. Then the first that ends does.
    fn schedule(self: &Arc<Self>, state: &mut State) {
        if state.batches < SLOW_THREADS + state.stuck_batches
            && !std::mem::replace(&mut state.is_scheduled, true)
        {
            let slices = self.clone();
            let complete = |slices: Arc<Slices>| {
                let completions = std::mem::take(&mut slices.lock().completions);
                completions.into_iter().for_each(|complete| complete());
            };
            self.executor
                .run(Placement::Inline, || slices.run_batch(), complete);
        }
    }

    fn run_batch(self: Arc<Self>) -> Arc<Self> {
        let began = Instant::now();
        let mut state = self.lock();
        (state.is_scheduled, state.are_batches_stuck) = (false, false);
        state.batches += 1;
        while let Some(work) = state.quick.pop_front() {
            // If this slice blocks, the next batch takes over the others and their results.
            if state.needs_batch() {
                self.schedule(&mut state);
            }
            drop(state);
            let completion = work();
            state = self.lock();
            state.completions.push(completion);
            if began.elapsed() >= MAX_BATCH {
                break;
            }
        }
        state.batches -= 1;
        state.stuck_batches = state.stuck_batches.min(state.batches);
        if !state.quick.is_empty() {
            self.schedule(&mut state);
        }
        drop(state);
        self
    }

    fn add_thread(self: &Arc<Self>, state: &mut State) {
        state.slow_threads += 1;
        let slices = self.clone();
        let work = move || {
            while let Some(work) = slices.next_slow() {
                work()();
            }
        };
        self.executor.run(Placement::Parallel, work, |()| {});
    }

    fn next_slow(&self) -> Option<Work> {
        let mut state = self.lock();
        let work = state.slow.pop_front();
        state.is_stuck = false;
        state.slow_threads -= usize::from(work.is_none());
        work
    }
}
