//! Cheaper wake-ups for tasks that run once per request.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

thread_local! {
    /// The postponed wake-ups, while this thread does the executor's inline work.
    static POSTPONED: RefCell<Option<Vec<Waker>>> = const { RefCell::new(None) };
}

/// Wakes a task. During the executor's inline work, that is postponed until the work ends, because waking a task from
/// outside its runtime takes a system call. So use it only when the work is nearly done.
pub fn wake_after_work(waker: &Waker) {
    let postponed = POSTPONED.try_with(|all| all.borrow_mut().as_mut().map(|all| all.push(waker.clone())));
    if !matches!(postponed, Ok(Some(()))) {
        waker.wake_by_ref();
    }
}

/// Runs inline work, and returns the wake-ups that it has postponed.
pub(super) fn postponing<T>(work: impl FnOnce() -> T) -> (T, Vec<Waker>) {
    POSTPONED.set(Some(Vec::new()));
    (work(), POSTPONED.take().unwrap_or_default())
}

struct Relay {
    is_woken: AtomicBool,
    task: Waker,
}

impl Wake for Relay {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        wake_after_work(&self.task);
    }
}

/// Polls `future` only after it has asked for that, and not whenever its task runs. This is for the rare branches of a
/// busy task's `select!`. Its wake-ups go through [`wake_after_work`].
pub async fn when_woken<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    let mut relay: Option<Arc<Relay>> = None;
    poll_fn(|context| {
        relay.take_if(|relay| !relay.task.will_wake(context.waker()));
        let relay = relay.get_or_insert_with(|| {
            Arc::new(Relay {
                is_woken: AtomicBool::new(true),
                task: context.waker().clone(),
            })
        });
        if !relay.is_woken.swap(false, Ordering::Acquire) {
            return Poll::Pending;
        }
        future
            .as_mut()
            .poll(&mut Context::from_waker(&relay.clone().into()))
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn a_future_is_polled_once_for_each_of_its_own_wake_ups() {
        let task = tokio::spawn(async {
            let (polled, wakers) = mpsc::channel();
            let rare = when_woken(poll_fn(move |context| {
                polled.send(context.waker().clone()).unwrap();
                Poll::<()>::Pending
            }));
            let busy = async move {
                for _ in 0..3 {
                    for _ in 0..5 {
                        tokio::task::yield_now().await;
                    }
                    let [waker] = &Vec::from_iter(wakers.try_iter())[..] else {
                        panic!("not polled once")
                    };
                    assert_eq!(postponing(|| waker.wake_by_ref()).1.len(), 1);
                }
            };
            tokio::select! {
                () = rare => unreachable!(),
                () = busy => {}
            }
        });
        task.await.unwrap();
    }
}
