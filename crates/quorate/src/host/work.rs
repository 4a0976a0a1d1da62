//! The work queue of a thread. The thread takes everything at once, and is woken only if it sleeps. Threads
//! and connections report back to the driver.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::Duration;

use quorate_base::{GroupId, NodeId};
use quorate_env::thread::{self, Condvar, panic_text};
use quorate_node::event::Event;
use quorate_node::groups::{Envelope, Placement};
use quorate_node::repair::RepairEvent;
use tokio::task::JoinHandle;

use crate::error::Fatal;
use crate::status::Space;

/// A report of a thread or a connection.
pub(crate) enum Report {
    /// Events for the node.
    Events(Vec<Event>),
    /// The writes of a group other than 0 are durable up to this one.
    Written(u64),
    /// What a connection has read from this host in one go.
    Envelopes(NodeId, Vec<Envelope>),
    /// One of these, for its group.
    Envelope(NodeId, Envelope),
    /// Reports for other groups than 0.
    Batch(Vec<(Reports, Report)>),
    /// The shared log needs this group to write a checkpoint and to compact its part.
    Compact(GroupId),
    /// The catalog's entry for the group.
    Placement(Placement),
    /// The host no longer waits for the catalog, and has sent what it knows of the group.
    Admitted,
    /// The disk space for the log has changed.
    Space(Space),
    /// The host has told an inquirer that this replica lacks disk space.
    RecheckSpace,
    /// What a handshake has shown about a peer's history.
    History(RepairEvent),
    /// The node cannot go on.
    Failed(Fatal),
}

/// Takes the reports.
pub(crate) type Reports = Arc<dyn Fn(Report) + Send + Sync>;

struct State<T> {
    items: Vec<T>,
    closed: bool,
    asleep: bool,
    /// Another thread does the work in place of the queue's own, which keeps sleeping.
    lent: bool,
}

impl<T> State<T> {
    fn has_work(&self) -> bool {
        !self.lent && (self.closed || !self.items.is_empty())
    }
}

/// The exclusive right to take items in place of the queue's thread. When it is dropped, the thread gets the
/// rest, so items are always carried out in order.
pub(crate) struct Loan<T>(Arc<WorkQueue<T>>);

impl<T> Loan<T> {
    pub(crate) fn take(&self) -> Vec<T> {
        std::mem::take(&mut self.0.lock().items)
    }
}

impl<T> Drop for Loan<T> {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.lent = false;
        self.0.wake(state);
    }
}

/// See the module. One thread takes items, and any thread may queue them.
pub(crate) struct WorkQueue<T> {
    state: Mutex<State<T>>,
    changed: Condvar,
}

/// The result of [`WorkQueue::wait`].
pub(crate) enum Work<T> {
    /// All queued items.
    Items(Vec<T>),
    /// Nothing was queued in time.
    Idle,
    /// Nothing is queued, and the queue is closed.
    Closed,
}

impl<T> WorkQueue<T> {
    pub(crate) fn new() -> WorkQueue<T> {
        let state = State {
            items: Vec::new(),
            closed: false,
            asleep: false,
            lent: false,
        };
        WorkQueue {
            state: Mutex::new(state),
            changed: Condvar::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State<T>> {
        // No code runs under this lock that could leave the state half changed.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues all of `items`, in order, with one wake-up.
    pub(crate) fn put(&self, items: impl IntoIterator<Item = T>) {
        let mut state = self.lock();
        state.items.extend(items);
        self.wake(state);
    }

    /// Queues `items` without waking the thread. Returns whether the caller must see to a later
    /// [`put`](WorkQueue::put), which does.
    pub(crate) fn put_quietly(&self, items: impl IntoIterator<Item = T>) -> bool {
        let mut state = self.lock();
        let was_empty = state.items.is_empty();
        state.items.extend(items);
        was_empty && state.asleep
    }

    /// Wakes the thread if it sleeps and has something to do.
    fn wake(&self, mut state: MutexGuard<'_, State<T>>) {
        if state.asleep && state.has_work() {
            state.asleep = false;
            drop(state);
            self.changed.notify_one();
        }
    }

    /// Queues `items`. If the thread has finished all earlier ones, it is not woken, and the caller gets a
    /// loan to do the work itself.
    pub(crate) fn put_or_lend(self: &Arc<Self>, items: impl IntoIterator<Item = T>) -> Option<Loan<T>> {
        let mut state = self.lock();
        let is_idle = state.asleep && !state.lent && state.items.is_empty();
        state.lent |= is_idle;
        state.items.extend(items);
        self.wake(state);
        is_idle.then(|| Loan(self.clone()))
    }

    /// Closes the queue. The thread still takes the queued items.
    pub(crate) fn close(&self) {
        self.lock().closed = true;
        self.changed.notify_one();
    }

    /// Takes everything. If the queue is empty, waits for at most `timeout`, or without a limit.
    pub(crate) async fn wait(&self, timeout: Option<Duration>) -> Work<T> {
        let falls_asleep = |state: &mut State<T>| {
            state.asleep = !state.has_work() && timeout != Some(Duration::ZERO);
            state.asleep
        };
        let mut state = self.changed.wait_while(&self.state, timeout, falls_asleep).await;
        state.asleep = false;
        if state.lent {
            Work::Idle
        } else if !state.items.is_empty() {
            Work::Items(std::mem::take(&mut state.items))
        } else if state.closed {
            Work::Closed
        } else {
            Work::Idle
        }
    }
}

/// Runs the application's code. If it panics, `explain` changes the panic's text.
pub(crate) fn explain_panic<T>(run: impl FnOnce() -> T, explain: impl FnOnce(String) -> String) -> T {
    catch_unwind(AssertUnwindSafe(run))
        .unwrap_or_else(|panic| resume_unwind(Box::new(explain(panic_text(&*panic)))))
}

/// Runs code that may panic.
pub(crate) fn catch_panic<T>(run: impl FnOnce() -> Result<T, Fatal>) -> Result<T, Fatal> {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| Err(Fatal::Panic(panic_text(&*panic))))
}

/// Runs a future that may panic.
pub(crate) fn catch_task_panic<T>(
    run: impl Future<Output = Result<T, Fatal>>,
) -> impl Future<Output = Result<T, Fatal>> {
    let mut run = Box::pin(run);
    std::future::poll_fn(move |context| {
        catch_panic(|| Ok(run.as_mut().poll(context))).unwrap_or_else(|panic| Poll::Ready(Err(panic)))
    })
}

/// Lets `work` log as the caller does, on another thread.
fn with_current_logging<T>(work: impl FnOnce() -> T) -> impl FnOnce() -> T {
    let (dispatch, span) = (current_dispatch(), tracing::Span::current());
    move || {
        let _logging = dispatch.as_ref().map(tracing::dispatcher::set_default);
        span.in_scope(work)
    }
}

/// This thread's subscriber, if it has one.
pub(crate) fn current_dispatch() -> Option<tracing::Dispatch> {
    tracing::dispatcher::get_default(|current| {
        (!current.is::<tracing::subscriber::NoSubscriber>()).then(|| current.clone())
    })
}

/// Starts a [thread] that logs in the caller's span.
pub(crate) fn spawn_thread(name: &str, body: impl Future<Output = ()> + Send + 'static) -> io::Result<()> {
    let (dispatch, span, mut body) = (current_dispatch(), tracing::Span::current(), Box::pin(body));
    let logged = std::future::poll_fn(move |context| {
        let _logging = dispatch.as_ref().map(tracing::dispatcher::set_default);
        span.in_scope(|| body.as_mut().poll(context))
    });
    thread::spawn(name, logged)
}

/// Starts `work` on the current runtime's blocking pool, in the caller's span.
pub(crate) fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    quorate_env::spawn_blocking(with_current_logging(work))
}

/// Runs `work` as [`spawn_blocking`] does. A panic reaches the caller.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
        // The runtime is shutting down, and drops the caller next.
        Err(_) => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use quorate_env::thread::block_on;

    use super::*;

    #[test]
    fn the_thread_takes_nothing_during_a_loan_and_the_rest_after_it() {
        let queue = Arc::new(WorkQueue::new());
        assert!(queue.put_or_lend([1]).is_none(), "the thread may be working");
        let (sender, taken) = std::sync::mpsc::channel();
        let own = queue.clone();
        std::thread::spawn(move || {
            while let Work::Items(items) = block_on(own.wait(None)) {
                sender.send(items).unwrap();
            }
        });
        assert_eq!(taken.recv().unwrap(), [1]);
        while !queue.lock().asleep {
            std::thread::yield_now();
        }
        let loan = queue.put_or_lend([2]).expect("the thread is idle");
        assert_eq!(loan.take(), [2]);
        assert!(queue.put_or_lend([3]).is_none(), "there is one loan at a time");
        queue.put([4]);
        queue.close();
        drop(loan);
        assert_eq!(taken.iter().collect::<Vec<_>>(), [[3, 4]]);
    }

    #[test]
    fn everything_queued_is_taken_at_once_even_after_closing() {
        let queue = Arc::new(WorkQueue::new());
        let taker = {
            let queue = queue.clone();
            std::thread::spawn(move || {
                let mut taken = Vec::new();
                loop {
                    match block_on(queue.wait(None)) {
                        Work::Items(items) => taken.extend(items),
                        Work::Idle => unreachable!("it waits without a limit"),
                        Work::Closed => return taken,
                    }
                }
            })
        };
        for n in 0..1000 {
            queue.put([n]);
        }
        queue.close();
        assert_eq!(taker.join().unwrap(), (0..1000).collect::<Vec<_>>());
        assert!(matches!(
            block_on(WorkQueue::<()>::new().wait(Some(Duration::ZERO))),
            Work::Idle
        ));
    }
}
