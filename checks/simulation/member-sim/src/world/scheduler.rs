//! Runs the tasks and threads of all simulated processes, one step at a time, in an order that the seed chooses.
//!
//! Tokio supplies only the timers. Its clock is paused, and jumps to the next deadline whenever no task is ready.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::task::{Context, Wake, Waker};

use quorate_env::simulation::Task;
use quorate_test_cluster::parts::rng::Rng;
use tokio::time::Instant;

use super::process::Process;
use super::{Journal, lock};

/// More steps than this without any passage of time mean that a task spins.
const MAX_STEPS_PER_INSTANT: u64 = 500_000;

pub(super) struct Scheduler {
    state: Mutex<State>,
    ready: Arc<Mutex<Ready>>,
}

struct State {
    rng: Rng,
    tasks: BTreeMap<u64, Slot>,
    next_id: u64,
    /// The tokio tasks that stand in for scheduled ones.
    stand_ins: usize,
    steps: (Instant, u64),
}

struct Slot {
    process: Arc<Process>,
    /// `None` during a step.
    task: Option<Task>,
    waker: Waker,
    /// It stands for a thread or for blocking work.
    is_blocking: bool,
}

#[derive(Default)]
struct Ready {
    /// A set, so that the order of the wake-ups has no effect.
    tasks: BTreeSet<u64>,
    scheduler: Option<Waker>,
}

struct TaskWaker(u64, Arc<Mutex<Ready>>);

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        let mut ready = lock(&self.1);
        ready.tasks.insert(self.0);
        ready.scheduler.take().into_iter().for_each(Waker::wake);
    }
}

/// Dropping this drops a task.
pub(super) struct StandIn(Arc<Scheduler>, u64);

impl Drop for StandIn {
    fn drop(&mut self) {
        lock(&self.0.state).stand_ins -= 1;
        self.0.cancel(self.1);
    }
}

impl Scheduler {
    pub fn new(rng: Rng) -> Scheduler {
        let state = State {
            rng,
            tasks: BTreeMap::new(),
            next_id: 0,
            stand_ins: 0,
            steps: (Instant::now(), 0),
        };
        Scheduler {
            state: Mutex::new(state),
            ready: Arc::default(),
        }
    }

    /// Adds a task, and returns its ID.
    pub fn add(&self, process: Arc<Process>, task: Task) -> u64 {
        let mut state = lock(&self.state);
        state.next_id += 1;
        let (id, task) = (state.next_id, Some(task));
        let waker = Waker::from(Arc::new(TaskWaker(id, self.ready.clone())));
        waker.wake_by_ref();
        state.tasks.insert(
            id,
            Slot {
                process,
                task,
                waker,
                is_blocking: false,
            },
        );
        id
    }

    /// Adds a task that the product has spawned.
    pub fn adopt(self: &Arc<Self>, process: Arc<Process>, task: Task) -> StandIn {
        lock(&self.state).stand_ins += 1;
        StandIn(self.clone(), self.add(process, task))
    }

    pub fn cancel(&self, id: u64) {
        // Destructors may spawn and cancel tasks, so they run without the lock.
        let slot = lock(&self.state).tasks.remove(&id);
        if let Some(Slot { process, task, .. }) = slot {
            process.enter(|| drop(task));
        }
    }

    /// Drops the tasks of all processes that have ended.
    pub fn reap(&self) {
        loop {
            let state = lock(&self.state);
            let ended = state.tasks.iter().filter(|(_, slot)| !slot.process.is_alive());
            let ended: Vec<u64> = ended.map(|(id, _)| *id).collect();
            drop(state);
            if ended.is_empty() {
                return;
            }
            ended.into_iter().for_each(|id| self.cancel(id));
        }
    }

    /// Runs tasks until none is ready.
    pub fn run(&self, context: &Context<'_>, journal: &Journal) {
        assert_eq!(
            tokio::runtime::Handle::current().metrics().num_alive_tasks(),
            lock(&self.state).stand_ins,
            "a task was spawned without `quorate_env`, so the seed does not determine when it runs"
        );
        while let Some((id, process, mut task, waker)) = self.next() {
            journal.note(&id.to_le_bytes());
            let is_done = !process.is_alive()
                || process.enter(|| task.as_mut().poll(&mut Context::from_waker(&waker)).is_ready());
            let is_blocking = process.is_blocking.swap(false, Relaxed);
            if let Some(slot) = lock(&self.state).tasks.get_mut(&id) {
                slot.task = Some(task);
                slot.is_blocking |= is_blocking;
            }
            if is_done {
                self.cancel(id);
            }
            if !process.is_alive() {
                self.reap();
            }
            // Tokio's budget makes a task yield that never has to wait. The tasks share it, so it is renewed here.
            if !tokio::task::coop::has_budget_remaining() {
                return context.waker().wake_by_ref();
            }
        }
        lock(&self.ready).scheduler = Some(context.waker().clone());
    }

    fn next(&self) -> Option<(u64, Arc<Process>, Task, Waker)> {
        let (state, ready) = (&mut *lock(&self.state), &mut lock(&self.ready).tasks);
        while !ready.is_empty() {
            let id = *ready.iter().nth(state.rng.below(ready.len()))?;
            ready.remove(&id);
            let Some(slot) = state.tasks.get_mut(&id) else {
                continue;
            };
            if slot.is_blocking
                && let Some(waiting) = &mut *lock(&slot.process.hung)
            {
                waiting.push(slot.waker.clone());
                continue;
            }
            let now = Instant::now();
            state.steps = (
                now,
                if now == state.steps.0 {
                    state.steps.1 + 1
                } else {
                    0
                },
            );
            assert!(
                state.steps.1 < MAX_STEPS_PER_INSTANT,
                "a task of {} never waits",
                slot.process.name()
            );
            let task = slot.task.take().expect("one step runs at a time");
            return Some((id, slot.process.clone(), task, slot.waker.clone()));
        }
        None
    }
}
