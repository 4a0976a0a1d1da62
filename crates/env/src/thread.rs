//! Threads. The body of a thread is a future that awaits only the functions of this module. On a real thread they
//! block and are ready at once, so the future needs no runtime. A simulation runs the same body as a task.

use std::io;
use std::pin::pin;
use std::sync::{Mutex, MutexGuard, PoisonError, mpsc};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// Starts a thread.
///
/// # Errors
/// If the system refuses a thread.
pub fn spawn(name: &str, body: impl Future<Output = ()> + Send + 'static) -> io::Result<()> {
    #[cfg(feature = "simulation")]
    if crate::is_simulated() {
        crate::spawn(body);
        return Ok(());
    }
    let builder = std::thread::Builder::new().name(name.to_owned());
    builder.spawn(|| block_on(body)).map(drop)
}

/// Runs the body of a thread on the current one.
///
/// # Panics
/// If it waits for anything that is not in this module.
pub fn block_on<T>(body: impl Future<Output = T>) -> T {
    match pin!(body).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => panic!("a thread may only await the functions of `quorate_env::thread`"),
    }
}

/// Runs `work` on a new thread, and blocks until it has ended or `timeout` has passed. Returns whether it has ended.
pub fn run_with_timeout(name: &str, timeout: Duration, work: impl FnOnce() + Send + 'static) -> bool {
    if crate::is_simulated() {
        work();
        return true;
    }
    let (running, finished) = mpsc::channel::<()>();
    let started = spawn(name, async {
        work();
        drop(running);
    });
    started.is_ok() && finished.recv_timeout(timeout) != Err(mpsc::RecvTimeoutError::Timeout)
}

/// Blocks the thread for this long.
pub async fn sleep(duration: Duration) {
    #[cfg(feature = "simulation")]
    if crate::is_simulated() {
        return tokio::time::sleep(duration).await;
    }
    std::thread::sleep(duration);
}

/// How many threads can run at the same time. A simulated machine has one core.
pub fn cores() -> usize {
    if crate::is_simulated() {
        return 1;
    }
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// See [`std::sync::Condvar`]. It ignores that a mutex is poisoned.
#[derive(Debug, Default)]
pub struct Condvar {
    real: std::sync::Condvar,
    #[cfg(feature = "simulation")]
    simulated: tokio::sync::Notify,
}

impl Condvar {
    /// Wakes at least one waiting thread.
    #[inline]
    pub fn notify_one(&self) {
        self.real.notify_one();
        #[cfg(feature = "simulation")]
        self.simulated.notify_waiters();
    }

    /// Wakes all waiting threads.
    #[inline]
    pub fn notify_all(&self) {
        self.real.notify_all();
        #[cfg(feature = "simulation")]
        self.simulated.notify_waiters();
    }

    /// Locks `mutex`, and blocks while `is_idle` holds, for at most `timeout`.
    pub async fn wait_while<'a, T>(
        &self,
        mutex: &'a Mutex<T>,
        timeout: Option<Duration>,
        is_idle: impl FnMut(&mut T) -> bool,
    ) -> MutexGuard<'a, T> {
        #[cfg(feature = "simulation")]
        if crate::is_simulated() {
            return self.wait_as_task(mutex, timeout, is_idle).await;
        }
        let guard = mutex.lock().unwrap_or_else(PoisonError::into_inner);
        match timeout {
            None => self
                .real
                .wait_while(guard, is_idle)
                .unwrap_or_else(PoisonError::into_inner),
            Some(timeout) => {
                let woken = self.real.wait_timeout_while(guard, timeout, is_idle);
                woken.unwrap_or_else(PoisonError::into_inner).0
            }
        }
    }

    #[cfg(feature = "simulation")]
    async fn wait_as_task<'a, T>(
        &self,
        mutex: &'a Mutex<T>,
        timeout: Option<Duration>,
        mut is_idle: impl FnMut(&mut T) -> bool,
    ) -> MutexGuard<'a, T> {
        use tokio::time::{Instant, timeout_at};
        let deadline = timeout.map(|timeout| Instant::now() + timeout);
        loop {
            crate::simulation::delay().await;
            let notified = self.simulated.notified();
            {
                let mut guard = mutex.lock().unwrap_or_else(PoisonError::into_inner);
                if !is_idle(&mut guard) || deadline.is_some_and(|deadline| deadline <= Instant::now()) {
                    return guard;
                }
            }
            match deadline {
                Some(deadline) => drop(timeout_at(deadline, notified).await),
                None => notified.await,
            }
        }
    }
}

/// The text of a panic's payload.
pub fn panic_text(payload: &(dyn std::any::Any + Send)) -> String {
    let text = payload.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| payload.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "no message".to_owned())
}
