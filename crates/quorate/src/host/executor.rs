//! The threads that run Raft, and the blocking work that must never delay it.
//!
//! One thread at a time, the *poller*, drives a single-threaded tokio runtime with the driver and the peer
//! connections. Work that may block, such as applying a command, usually takes microseconds, and waking
//! another thread for it would cost more than the work. So the poller parks the runtime and does the work
//! itself. A *standby* thread checks at a fixed interval whether the runtime has been left parked, and then
//! becomes the poller. Work that is expected to be slow goes to a spare thread in the first place.
//!
//! So the runtime is never unattended for longer than one interval, whatever the work does.
//! Decision 21 has the alternatives.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a simulation has no executor"
)]

mod pooled;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Poll, Waker};
use std::thread;
use std::time::{Duration, Instant};

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{Notify, futures::Notified};

/// The longest interval between two checks of the standby thread.
const MAX_CHECK_INTERVAL: Duration = Duration::from_millis(25);
/// The standby thread does not take over from work that began less than this long ago.
const GRACE: Duration = Duration::from_millis(1);
/// A spare thread exits after this long without work.
const SPARE_LIFETIME: Duration = Duration::from_secs(10);
/// How long dropping an executor waits for its tasks to be dropped. Their destructors may block on a disk.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// That of a main thread, because the application's code runs here.
const STACK_BYTES: usize = 8 << 20;

/// Blocking work. It must not panic.
type Work = Box<dyn FnOnce() -> Completion + Send>;
/// Reports the result of [`Work`]. It runs inside the runtime where possible, because waking a task from
/// outside takes a system call.
type Completion = Box<dyn FnOnce()>;

thread_local! {
    /// The executor to which this thread belongs.
    static CURRENT: RefCell<Weak<Shared>> = const { RefCell::new(Weak::new()) };
}

/// The runtime on which nodes run Raft, with the threads that apply their commands.
///
/// A node normally creates its own. A node that is started from a task on [`runtime`](Executor::runtime) uses
/// that executor instead, and answers the application's tasks there without waking another thread. In return,
/// those tasks must never block or compute for long, because heartbeats wait for them. For the same reason,
/// start further nodes here with [`Builder::start_in_background`](crate::Builder::start_in_background).
///
/// Dropping the executor drops its tasks, which ends its nodes without a clean shutdown.
#[derive(Debug)]
pub struct Executor {
    spawner: Spawner,
}

/// Runs work on an [`Executor`] without keeping it alive.
#[derive(Clone)]
pub(crate) struct Spawner(Arc<Shared>);

impl std::fmt::Debug for Spawner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Spawner").finish_non_exhaustive()
    }
}

/// Where blocking work runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Placement {
    /// On the poller, after the tasks that are ready. For work that is expected to be quick.
    Inline,
    /// On a spare thread.
    Parallel,
}

struct Shared {
    handle: Handle,
    /// The subscriber of the thread that created the executor, if it had one.
    dispatch: Option<tracing::Dispatch>,
    state: Mutex<State>,
    duty_queued: Condvar,
    standby_needed: Condvar,
    runtime_dropped: Condvar,
    taken_over: Notify,
}

struct State {
    /// The runtime and the time since when nobody drives it. `None` while a poller has it.
    parked: Option<(Runtime, Instant)>,
    inline: VecDeque<Work>,
    pooled: pooled::Pooled,
    /// Makes the poller leave the runtime.
    poller: Option<Waker>,
    /// Whether inline work has begun since the standby thread's last check.
    active: bool,
    /// Whether the standby thread waits without a timeout, because there was no inline work.
    standby_sleeps: bool,
    check_interval: Duration,
    duties: VecDeque<Duty>,
    /// The spare threads that wait for a duty.
    spares: usize,
    closed: bool,
    dropped: bool,
}

/// What a spare thread does next.
enum Duty {
    Poll(Runtime),
    StandBy,
    Run(Work),
}

impl Executor {
    /// Starts the runtime and its threads.
    ///
    /// # Errors
    /// If the system refuses a thread or a file descriptor.
    pub fn start() -> io::Result<Executor> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let shared = Shared::new(runtime.handle().clone());
        shared.lock().duties.extend([Duty::Poll(runtime), Duty::StandBy]);
        if let Err(error) = shared.spawn_thread() {
            if let Some(Duty::Poll(runtime)) = shared.lock().duties.pop_front() {
                runtime.shutdown_background();
            }
            return Err(error);
        }
        let executor = Executor {
            spawner: Spawner(shared),
        };
        executor.spawner.0.spawn_thread()?;
        Ok(executor)
    }

    /// The runtime. It has the I/O and time drivers.
    pub fn runtime(&self) -> &Handle {
        self.spawner.runtime()
    }

    pub(crate) fn spawner(&self) -> Spawner {
        self.spawner.clone()
    }
}

impl Drop for Executor {
    fn drop(&mut self) {
        let shared = &self.spawner.0;
        let mut state = shared.lock();
        state.closed = true;
        if let Some(poller) = state.poller.take() {
            poller.wake();
        }
        shared.standby_needed.notify_all();
        shared.duty_queued.notify_all();
        // Waiting lets the caller reuse the tasks' ports at once. The poller cannot wait for itself.
        if !Spawner::current().is_some_and(|current| Arc::ptr_eq(&current.0, shared)) {
            let running = |state: &mut State| !state.dropped;
            drop(
                shared
                    .runtime_dropped
                    .wait_timeout_while(state, CLOSE_TIMEOUT, running),
            );
        }
    }
}

impl Spawner {
    /// The executor whose runtime runs the calling task, if any.
    pub(crate) fn current() -> Option<Spawner> {
        // A simulation has no threads. Its runtime takes their place, and `run` lets it delay and reorder the work.
        if quorate_env::is_simulated() {
            return Some(Spawner(Shared::new(Handle::current())));
        }
        CURRENT.with_borrow(Weak::upgrade).map(Spawner)
    }

    pub(crate) fn runtime(&self) -> &Handle {
        &self.0.handle
    }

    /// Completes when the standby thread next takes over.
    pub(crate) fn taken_over(&self) -> Notified<'_> {
        self.0.taken_over.notified()
    }

    /// From now on, blocking work delays the runtime by about `limit` at most.
    pub(crate) fn limit_delay(&self, limit: Duration) {
        let mut state = self.0.lock();
        state.check_interval = state.check_interval.min(limit.max(GRACE));
    }

    /// Runs `work`, which may block but must not panic, and passes its result to `done`. If the executor is
    /// dropped first, both are dropped unused.
    pub(crate) fn run<T: 'static>(
        &self,
        placement: Placement,
        work: impl FnOnce() -> T + Send + 'static,
        done: impl FnOnce(T) + Send + 'static,
    ) {
        if quorate_env::is_simulated() {
            return drop(quorate_env::spawn_blocking(move || done(work())));
        }
        let work: Work = Box::new(move || {
            let result = work();
            Box::new(move || done(result))
        });
        let mut state = self.0.lock();
        if state.closed {
            return;
        }
        let work = match placement {
            Placement::Inline => work,
            Placement::Parallel => match self.0.assign(&mut state, Duty::Run(work)) {
                Some(Duty::Run(work)) => work,
                _ => return,
            },
        };
        state.inline.push_back(work);
        if let Some(poller) = state.poller.take() {
            drop(state);
            poller.wake();
        }
    }
}

impl Shared {
    fn new(handle: Handle) -> Arc<Shared> {
        Arc::new(Shared {
            handle,
            dispatch: super::work::current_dispatch(),
            state: Mutex::new(State {
                parked: None,
                inline: VecDeque::new(),
                pooled: Default::default(),
                poller: None,
                active: false,
                standby_sleeps: false,
                check_interval: MAX_CHECK_INTERVAL,
                duties: VecDeque::new(),
                spares: 0,
                closed: false,
                dropped: false,
            }),
            duty_queued: Condvar::new(),
            standby_needed: Condvar::new(),
            runtime_dropped: Condvar::new(),
            taken_over: Notify::new(),
        })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // No work runs under this lock.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Gives a duty to a spare or a new thread. Returns it if there is no thread to be had.
    fn assign(self: &Arc<Self>, state: &mut State, duty: Duty) -> Option<Duty> {
        if state.spares > state.duties.len() {
            self.duty_queued.notify_one();
        } else if let Err(error) = self.spawn_thread() {
            tracing::error!(%error, "cannot start a thread: a slow state machine may delay heartbeats");
            return Some(duty);
        }
        state.duties.push_back(duty);
        None
    }

    fn spawn_thread(self: &Arc<Self>) -> io::Result<()> {
        let shared = self.clone();
        let builder = thread::Builder::new().name("quorate-raft".into());
        builder.stack_size(STACK_BYTES).spawn(move || {
            CURRENT.set(Arc::downgrade(&shared));
            let _logging = shared.dispatch.as_ref().map(tracing::dispatcher::set_default);
            while let Some(duty) = shared.next_duty() {
                match duty {
                    Duty::Poll(runtime) => shared.poll(runtime),
                    Duty::StandBy => shared.stand_by(),
                    Duty::Run(work) => work()(),
                }
            }
        })?;
        Ok(())
    }

    fn next_duty(&self) -> Option<Duty> {
        let mut state = self.lock();
        state.spares += 1;
        let unneeded = |state: &mut State| state.duties.is_empty() && !state.closed;
        let woken = self
            .duty_queued
            .wait_timeout_while(state, SPARE_LIFETIME, unneeded);
        let mut state = woken.unwrap_or_else(PoisonError::into_inner).0;
        state.spares -= 1;
        state.duties.pop_front()
    }

    /// Drives the runtime and does the inline work, until another thread takes over or the executor closes.
    fn poll(self: &Arc<Self>, mut runtime: Runtime) {
        let mut completion = None;
        while let Some(work) = runtime.block_on(self.next_inline(completion.take())) {
            let mut state = self.lock();
            state.parked = Some((runtime, Instant::now()));
            state.active = true;
            if std::mem::take(&mut state.standby_sleeps) {
                self.standby_needed.notify_one();
            }
            drop(state);
            let (done, woken) = super::wakers::postponing(work);
            let done = || {
                done();
                woken.into_iter().for_each(Waker::wake);
            };
            let parked = self.lock().parked.take();
            match parked {
                Some(parked) => (runtime, completion) = (parked.0, Some(done)),
                None => return done(),
            }
        }
        // A blocking task that hangs on a disk must not keep this thread.
        runtime.shutdown_background();
        let unused = std::mem::take(&mut self.lock().inline);
        drop(unused);
        self.clear_pooled();
        self.lock().dropped = true;
        self.standby_needed.notify_all();
        self.runtime_dropped.notify_all();
    }

    /// The next inline work, or `None` if the executor closes. The runtime always gets a round first, so that
    /// a queue of work cannot starve it.
    fn next_inline(
        self: &Arc<Self>,
        mut completion: Option<impl FnOnce()>,
    ) -> impl Future<Output = Option<Work>> {
        let mut first = true;
        poll_fn(move |context| {
            if let Some(done) = completion.take() {
                done();
            }
            let mut state = self.lock();
            if state.closed {
                return Poll::Ready(None);
            }
            if state.inline.is_empty() && !state.pooled.has_batch() {
                first = false;
                state.poller = Some(context.waker().clone());
            } else if std::mem::take(&mut first) {
                context.waker().wake_by_ref();
            } else {
                let work = state.inline.pop_front();
                return Poll::Ready(Some(work.unwrap_or_else(|| state.pooled.begin_batch(self))));
            }
            Poll::Pending
        })
    }

    /// Watches the runtime, and takes it over when it has been left parked.
    fn stand_by(self: &Arc<Self>) {
        let mut state = self.lock();
        while !state.dropped {
            let parked_for = state.parked.as_ref().map(|(_, since)| since.elapsed());
            let timeout = match parked_for {
                Some(parked_for) if parked_for >= GRACE => {
                    let (runtime, _) = state.parked.take().expect("it is parked");
                    let lacks_standby = !state.closed && self.assign(&mut state, Duty::StandBy).is_some();
                    // The former poller takes this duty when its work is done.
                    state.duties.extend(lacks_standby.then_some(Duty::StandBy));
                    drop(state);
                    self.taken_over.notify_waiters();
                    return self.poll(runtime);
                }
                Some(parked_for) => Some(GRACE - parked_for),
                None => std::mem::take(&mut state.active).then_some(state.check_interval),
            };
            state.standby_sleeps = timeout.is_none();
            state = match timeout {
                Some(timeout) => {
                    let woken = self.standby_needed.wait_timeout(state, timeout);
                    woken.unwrap_or_else(PoisonError::into_inner).0
                }
                None => {
                    let woken = self.standby_needed.wait(state);
                    woken.unwrap_or_else(PoisonError::into_inner)
                }
            };
            // The work that woke this thread has only just begun.
            if timeout.is_none() && !state.closed {
                let interval = state.check_interval;
                state.active = false;
                let woken = self.standby_needed.wait_timeout(state, interval);
                state = woken.unwrap_or_else(PoisonError::into_inner).0;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(120);

    /// Begins work that blocks until the returned sender is dropped.
    fn block(executor: &Executor, placement: Placement, done: &mpsc::Sender<()>) -> mpsc::Sender<()> {
        let (release, released) = mpsc::channel();
        let (begin, begun) = mpsc::channel();
        let work = move || {
            begin.send(()).unwrap();
            let _ = released.recv();
        };
        let done = done.clone();
        executor.spawner.run(placement, work, move |()| {
            let _ = done.send(());
        });
        begun.recv_timeout(PATIENCE).expect("the work begins");
        release
    }

    fn assert_runs_timers(executor: &Executor) {
        let (ran, has_run) = mpsc::channel();
        executor.runtime().spawn(async move {
            tokio::time::sleep(Duration::from_millis(1)).await;
            ran.send(()).unwrap();
        });
        has_run.recv_timeout(PATIENCE).expect("the runtime is driven");
    }

    #[test]
    fn the_runtime_is_driven_however_much_work_blocks() {
        let executor = Executor::start().unwrap();
        let (done, completions) = mpsc::channel();
        for _ in 0..3 {
            let mut blocked = Vec::new();
            for placement in [Placement::Inline, Placement::Parallel].repeat(3) {
                blocked.push(block(&executor, placement, &done));
                assert_runs_timers(&executor);
            }
            assert!(completions.try_recv().is_err());
            for release in blocked {
                drop(release);
                completions.recv_timeout(PATIENCE).expect("a completion");
            }
        }
    }

    #[test]
    fn all_work_completes_once() {
        let executor = Executor::start().unwrap();
        executor.spawner.limit_delay(Duration::ZERO);
        let (done, completions) = mpsc::channel();
        for n in 0..2000 {
            let placement = if n % 70 == 0 {
                Placement::Parallel
            } else {
                Placement::Inline
            };
            let work = move || {
                if n % 50 == 0 {
                    thread::sleep(2 * GRACE);
                }
                n
            };
            let done = done.clone();
            executor
                .spawner
                .run(placement, work, move |n| done.send(n).unwrap());
        }
        drop(done);
        let mut completed: Vec<_> = completions.iter().collect();
        completed.sort_unstable();
        assert_eq!(completed, (0..2000).collect::<Vec<_>>());
    }

    #[test]
    fn dropping_the_executor_drops_its_tasks_although_work_blocks() {
        let executor = Executor::start().unwrap();
        let (held, dropped) = mpsc::channel::<()>();
        executor.runtime().spawn(async move {
            let _held = held;
            std::future::pending::<()>().await;
        });
        let _blocked = block(&executor, Placement::Inline, &mpsc::channel().0);
        drop(executor);
        assert_eq!(
            dropped.recv_timeout(PATIENCE),
            Err(mpsc::RecvTimeoutError::Disconnected)
        );
    }

    #[test]
    fn only_its_own_tasks_find_the_executor() {
        let executor = Executor::start().unwrap();
        assert!(Spawner::current().is_none());
        let (found, has_found) = mpsc::channel();
        executor
            .runtime()
            .spawn(async move { found.send(Spawner::current()) });
        let current = has_found.recv_timeout(PATIENCE).unwrap().expect("an executor");
        assert!(Arc::ptr_eq(&current.0, &executor.spawner.0));
    }
}
