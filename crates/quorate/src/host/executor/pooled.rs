//! The executor's queues for the work of many groups, which shares a bounded number of threads. All other work, such
//! as that of group 0, comes first.
//!
//! Leaving the runtime costs more than a typical slice, so inline work runs in batches.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{Placement, Shared, Spawner};

/// A batch begins no further work after this time.
const MAX_BATCH: Duration = Duration::from_millis(1);
/// The most threads that serve one queue.
const THREADS: usize = 4;
/// The same if all of these threads are stuck.
const STUCK_THREADS: usize = 32;

type Work = Box<dyn FnOnce() -> Completion + Send>;
type Completion = Box<dyn FnOnce() + Send>;

#[derive(Default)]
pub(super) struct Pooled {
    inline: Queue,
    parallel: Queue,
    /// They wait here, so that the next batch reports them if theirs blocks.
    completions: Vec<Completion>,
}

#[derive(Default)]
struct Queue {
    work: VecDeque<Work>,
    threads: usize,
    /// How many of them do not count toward the limit, because they seem to be stuck.
    stuck: usize,
    /// Something was waiting at the last check, and no work has begun since.
    has_waited: bool,
}

impl Queue {
    fn may_grow(&self) -> bool {
        self.threads < THREADS + self.stuck
    }

    /// The next work for a thread. Without any, the thread leaves.
    fn next(&mut self, may_continue: bool) -> Option<Work> {
        let work = self.work.pop_front_if(|_| may_continue);
        self.has_waited = false;
        self.threads -= usize::from(work.is_none());
        self.stuck = self.stuck.min(self.threads);
        work
    }

    fn check(&mut self, waits: bool) {
        if std::mem::replace(&mut self.has_waited, waits) && waits {
            self.stuck = self.threads.min(STUCK_THREADS - THREADS);
        }
    }
}

impl Pooled {
    fn needs_batch(&self) -> bool {
        !(self.inline.work.is_empty() && self.completions.is_empty())
    }

    pub(super) fn has_batch(&self) -> bool {
        self.needs_batch() && self.inline.may_grow()
    }

    pub(super) fn begin_batch(&mut self, shared: &Arc<Shared>) -> super::Work {
        self.inline.threads += 1;
        let spawner = Spawner(shared.clone());
        Box::new(move || {
            let (mut state, began) = (spawner.0.lock(), Instant::now());
            while let Some(work) = state.pooled.inline.next(began.elapsed() < MAX_BATCH) {
                drop(state);
                let completion = work();
                state = spawner.0.lock();
                state.pooled.completions.push(completion);
            }
            let completions = std::mem::take(&mut state.pooled.completions);
            drop(state);
            Box::new(move || {
                completions.into_iter().for_each(|complete| complete());
                // Another thread may be the poller by now, and wait for this one's place.
                spawner.change_pooled(false, |_| {});
            })
        })
    }
}

impl Spawner {
    /// Like [`run`](Spawner::run), but the work may wait for a thread.
    pub(crate) fn run_pooled<T: Send + 'static>(
        &self,
        placement: Placement,
        work: impl FnOnce() -> T + Send + 'static,
        done: impl FnOnce(T) + Send + 'static,
    ) {
        if quorate_env::is_simulated() {
            return self.run(placement, work, done);
        }
        let work: Work = Box::new(move || {
            let result = work();
            Box::new(move || done(result))
        });
        self.change_pooled(placement == Placement::Parallel, |pooled| match placement {
            Placement::Inline => pooled.inline.work.push_back(work),
            Placement::Parallel => pooled.parallel.work.push_back(work),
        });
    }

    /// Allows more threads if no waiting work has begun since the last call. So a few state machines that block
    /// forever take a thread each, and do not stop the others.
    pub(crate) fn relieve(&self) {
        self.change_pooled(true, |pooled| {
            pooled.inline.check(pooled.needs_batch());
            pooled.parallel.check(!pooled.parallel.work.is_empty());
        });
    }

    /// Makes a change, and starts the work that can begin after it.
    fn change_pooled(&self, may_add_thread: bool, change: impl FnOnce(&mut Pooled)) {
        let mut state = self.0.lock();
        if state.closed {
            return;
        }
        change(&mut state.pooled);
        let (has_batch, parallel) = (state.pooled.has_batch(), &mut state.pooled.parallel);
        let grows = may_add_thread && !parallel.work.is_empty() && parallel.may_grow();
        parallel.threads += usize::from(grows);
        let poller = state.poller.take_if(|_| has_batch);
        drop(state);
        poller.into_iter().for_each(std::task::Waker::wake);
        if grows {
            let shared = self.0.clone();
            let queue = std::iter::from_fn(move || shared.lock().pooled.parallel.next(true));
            self.run(Placement::Parallel, || queue.for_each(|work| work()()), |()| {});
        }
    }
}

impl Shared {
    /// Drops the work that has not begun.
    pub(super) fn clear_pooled(&self) {
        let mut state = self.lock();
        let Pooled {
            inline,
            parallel,
            completions,
        } = &mut state.pooled;
        let unused = (
            std::mem::take(&mut inline.work),
            std::mem::take(&mut parallel.work),
            std::mem::take(completions),
        );
        drop(state);
        drop(unused);
    }
}
