//! The interface of a simulator. While it polls a task of a simulated process, it [enters](enter) that process, and
//! the functions of this crate then use it in place of the operating system.

use std::cell::RefCell;
use std::future::{pending, poll_fn};
use std::hash::BuildHasher;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, SystemTime};

use tokio::sync::oneshot;

use crate::fs::FileSystem;

/// A task or a thread of a simulated process.
pub type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A simulated process. All processes share one current-thread runtime whose time is paused.
pub trait Process: Send + Sync {
    /// Runs `task`. Dropping the result drops the task.
    fn schedule(&self, task: Task) -> Box<dyn Send>;

    /// How long the next piece of a thread's work is delayed.
    fn latency(&self) -> Duration;

    /// The next random number.
    fn random(&self) -> u64;

    /// The time of day.
    fn wall_clock(&self) -> SystemTime;

    /// The files that the process sees.
    fn file_system(&self) -> &dyn FileSystem;

    /// A limit on the size of new log segments.
    fn max_segment_bytes(&self) -> u32 {
        u32::MAX
    }
}

thread_local! {
    static CURRENT: RefCell<Option<Arc<dyn Process>>> = const { RefCell::new(None) };
}

/// Runs `work` as a part of `process`.
pub fn enter<T>(process: Arc<dyn Process>, work: impl FnOnce() -> T) -> T {
    struct Restore(Option<Arc<dyn Process>>);
    impl Drop for Restore {
        fn drop(&mut self) {
            CURRENT.set(self.0.take());
        }
    }
    let _restore = Restore(CURRENT.replace(Some(process)));
    work()
}

pub(crate) fn current() -> Option<Arc<dyn Process>> {
    // Destructors may get here while the thread ends.
    CURRENT
        .try_with(|current| current.borrow().clone())
        .ok()
        .flatten()
}

/// The branch that [`select!`](crate::select) polls first, modulo the number of branches.
pub fn first_branch() -> u32 {
    u32::from(crate::RandomState::default().hash_one(()) as u16)
}

/// Waits for as long as the current process delays a piece of a thread's work.
pub(crate) async fn delay() {
    let latency = current().expect("the caller is simulated").latency();
    if latency.is_zero() {
        tokio::task::yield_now().await;
    } else {
        tokio::time::sleep(latency).await;
    }
}

/// Hands `future` to the simulator, and returns a stand-in for tokio that has the same result.
///
/// Tokio wakes the receivers of a `watch` channel in random order, so the simulator must choose the next task itself.
/// The stand-in keeps tokio's rules for joining, aborting and panics.
pub(crate) fn adopt<T: Send + 'static>(
    mut future: Pin<Box<dyn Future<Output = T> + Send>>,
) -> Pin<Box<dyn Future<Output = T> + Send>> {
    let Some(process) = current() else { return future };
    let (sender, receiver) = oneshot::channel();
    let scheduled = process.schedule(Box::pin(async move {
        let caught =
            poll_fn(
                |context| match catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(context))) {
                    Ok(poll) => poll.map(Ok),
                    Err(panic) => Poll::Ready(Err(panic)),
                },
            );
        let result = caught.await;
        drop(future);
        drop(sender.send(result));
    }));
    Box::pin(async move {
        let _scheduled = scheduled;
        match receiver.await {
            Ok(result) => result.unwrap_or_else(|panic| resume_unwind(panic)),
            // The process was killed, and with it everything that could wait for this task.
            Err(_) => pending().await,
        }
    })
}
