//! A few low-priority threads for slow work on files. Work is queued on a [`Lane`], which runs its
//! tasks one at a time and in order. Each group has a lane, so a slow task delays only its own group, as long as
//! another thread is free.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_dir::lock::DirLock;
use quorate_env::thread::Condvar;
use tokio::sync::oneshot;

use crate::host::work::spawn_thread;

/// The most threads that replace stuck ones.
const MAX_RELIEF: usize = 16;

/// A part of the body of a [thread](quorate_env::thread). It must not panic.
type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The threads. After it is dropped, they finish what is queued and end.
pub(crate) struct Pool {
    shared: Arc<Shared>,
    /// The threads hold it too.
    held: Arc<(Option<Arc<DirLock>>, oneshot::Sender<()>)>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// The lanes that have tasks and no thread.
    ready: VecDeque<Lane>,
    is_closed: bool,
    /// Lanes were ready at the last check, and no task has begun since.
    is_stuck: bool,
    relief_threads: usize,
}

/// A sequence of tasks. Clones share it.
#[derive(Clone)]
pub(crate) struct Lane(Arc<LaneInner>);

struct LaneInner {
    pool: Arc<Shared>,
    /// `Some` while the lane is ready or running. Locked only under the pool's lock.
    tasks: Mutex<Option<VecDeque<Task>>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // No task runs under these locks.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Pool {
    /// Starts the threads. They hold `lock` until the last has ended. The receiver then resolves.
    pub(crate) fn spawn(
        threads: usize,
        lock: Option<Arc<DirLock>>,
    ) -> io::Result<(Pool, oneshot::Receiver<()>)> {
        let (ended, gone) = oneshot::channel::<()>();
        let pool = Pool {
            shared: Arc::default(),
            held: Arc::new((lock, ended)),
        };
        (0..threads).try_for_each(|_| pool.add_thread(false))?;
        Ok((pool, gone))
    }

    /// Adds a thread for the ready lanes if no task has begun since the last call. It ends when they are done.
    pub(crate) fn relieve(&self) {
        let mut state = lock(&self.shared.state);
        let waits = !state.ready.is_empty();
        if std::mem::replace(&mut state.is_stuck, waits) && waits && state.relief_threads < MAX_RELIEF {
            match self.add_thread(true) {
                Ok(()) => state.relief_threads += 1,
                Err(error) => {
                    tracing::error!(%error, "cannot start a thread: checkpoints and snapshots wait")
                }
            }
        }
    }

    fn add_thread(&self, is_relief: bool) -> io::Result<()> {
        let (shared, held) = (self.shared.clone(), self.held.clone());
        spawn_thread("quorate-flush", async move {
            // Nobody waits for a job. But what is not written yet takes memory, so these threads still get a good
            // part of a busy core.
            super::priority::lower_thread_priority();
            shared.work(is_relief).await;
            drop(held);
        })
    }

    pub(crate) fn lane(&self) -> Lane {
        Lane(Arc::new(LaneInner {
            pool: self.shared.clone(),
            tasks: Mutex::default(),
        }))
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        lock(&self.shared.state).is_closed = true;
        self.shared.changed.notify_all();
    }
}

impl Shared {
    async fn work(&self, is_relief: bool) {
        while let Some((lane, task)) = self.next_task(is_relief).await {
            task.await;
            let mut state = lock(&self.state);
            if lock(&lane.0.tasks).take_if(|tasks| tasks.is_empty()).is_none() {
                state.ready.push_back(lane);
            }
        }
    }

    /// `None` if the thread should end.
    async fn next_task(&self, is_relief: bool) -> Option<(Lane, Task)> {
        let is_idle = |state: &mut State| state.ready.is_empty() && !state.is_closed && !is_relief;
        let mut state = self.changed.wait_while(&self.state, None, is_idle).await;
        let Some(lane) = state.ready.pop_front() else {
            state.relief_threads -= usize::from(is_relief);
            return None;
        };
        state.is_stuck = false;
        let task = lock(&lane.0.tasks).as_mut().and_then(VecDeque::pop_front);
        Some((lane, task.expect("a ready lane has a task")))
    }
}

impl Lane {
    /// Another lane of the same pool.
    pub(crate) fn sibling(&self) -> Lane {
        Lane(Arc::new(LaneInner {
            pool: self.0.pool.clone(),
            tasks: Mutex::default(),
        }))
    }

    /// Queues a task, which must not panic. After the pool was dropped, the task is dropped instead.
    pub(crate) fn put(&self, task: impl FnOnce() + Send + 'static) {
        self.put_pausing(Box::pin(async { task() }));
    }

    /// Like [`put`](Lane::put), for a task that may [sleep](quorate_env::thread::sleep).
    pub(crate) fn put_pausing(&self, task: Task) {
        let pool = &self.0.pool;
        let mut state = lock(&pool.state);
        if state.is_closed {
            return drop(state);
        }
        let mut tasks = lock(&self.0.tasks);
        if tasks.is_none() {
            state.ready.push_back(self.clone());
            pool.changed.notify_one();
        }
        tasks.get_or_insert_default().push_back(task);
    }

    /// Runs a task and returns its result, or `None` if the pool was dropped.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        task: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let (result, answer) = oneshot::channel();
        self.put(move || drop(result.send(task())));
        answer.await.ok()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn stuck_threads_are_relieved() {
        let (pool, _gone) = Pool::spawn(1, None).unwrap();
        let (report, reports) = mpsc::channel();
        let (_release, released) = mpsc::channel::<()>();
        let began = report.clone();
        pool.lane().put(move || {
            began.send("stuck").unwrap();
            released.recv().unwrap_err();
        });
        assert_eq!(reports.recv(), Ok("stuck"));
        pool.lane().put(move || report.send("other").unwrap());
        pool.relieve();
        pool.relieve();
        assert_eq!(reports.recv(), Ok("other"));
    }

    #[test]
    fn a_blocked_lane_keeps_its_order_and_delays_no_other() {
        let (pool, gone) = Pool::spawn(2, None).unwrap();
        let (blocked, other) = (pool.lane(), pool.lane());
        let (release, released) = mpsc::channel::<()>();
        let (report, reports) = mpsc::channel();
        blocked.put(move || released.recv().unwrap());
        for (lane, name) in [(&blocked, "first"), (&blocked, "second"), (&other, "other")] {
            let report = report.clone();
            lane.put(move || report.send(name).unwrap());
        }
        assert_eq!(reports.recv(), Ok("other"));
        drop((pool, report));
        release.send(()).unwrap();
        assert_eq!(reports.iter().collect::<Vec<_>>(), ["first", "second"]);
        gone.blocking_recv().unwrap_err();
    }
}
