//! Waits for a point in time. The runtime's own timers have a resolution of 1 ms, which is more than many
//! operations take. A kernel timer wakes within some microseconds, and nobody has to spin.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Instant;

/// One timer for all tasks of a thread.
#[derive(Debug)]
pub struct Timer {
    clock: clock::Clock,
    /// The waiting tasks by time. The number distinguishes equal times.
    waiting: RefCell<BTreeMap<(Instant, u64), Waker>>,
    count: Cell<u64>,
}

impl Timer {
    /// A timer that works for as long as its local task set runs.
    pub fn new() -> io::Result<Rc<Timer>> {
        let timer = Rc::new(Timer {
            clock: clock::Clock::new()?,
            waiting: RefCell::default(),
            count: Cell::new(0),
        });
        tokio::task::spawn_local(timer.clone().wake_due());
        Ok(timer)
    }

    /// Waits until `when`.
    pub async fn wait_until(&self, when: Instant) {
        self.count.set(self.count.get() + 1);
        let id = (when, self.count.get());
        poll_fn(|cx| {
            let mut waiting = self.waiting.borrow_mut();
            if Instant::now() >= when {
                waiting.remove(&id);
                return Poll::Ready(());
            }
            let first = waiting.first_key_value().map(|(id, _)| *id);
            waiting.insert(id, cx.waker().clone());
            if first.is_none_or(|first| id < first) {
                self.clock.set(when);
            }
            Poll::Pending
        })
        .await;
    }

    /// Wakes the tasks whose time has come, and sets the clock for the next one.
    async fn wake_due(self: Rc<Timer>) {
        loop {
            self.clock.expired().await;
            let now = Instant::now();
            let mut waiting = self.waiting.borrow_mut();
            while let Some(first) = waiting.first_entry() {
                let when = first.key().0;
                if when > now {
                    self.clock.set(when);
                    break;
                }
                first.remove().wake();
            }
        }
    }
}

#[cfg(target_os = "linux")]
mod clock {
    use std::io;
    use std::os::fd::OwnedFd;
    use std::time::Instant;

    use rustix::time::{
        Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
        timerfd_settime,
    };
    use tokio::io::unix::AsyncFd;

    /// A kernel timer that expires once.
    #[derive(Debug)]
    pub struct Clock(AsyncFd<OwnedFd>);

    impl Clock {
        /// A clock that is not set.
        pub fn new() -> io::Result<Clock> {
            let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
            let timer = timerfd_create(TimerfdClockId::Monotonic, flags)?;
            #[expect(
                deprecated,
                reason = "it is for types whose descriptor may change or be closed too early, which an OwnedFd's may not"
            )]
            let timer = AsyncFd::new(timer)?;
            Ok(Clock(timer))
        }

        /// Sets the only time at which it expires.
        pub fn set(&self, when: Instant) {
            let left = when.saturating_duration_since(Instant::now());
            let time = Itimerspec {
                it_interval: Timespec {
                    tv_sec: 0,
                    tv_nsec: 0,
                },
                it_value: Timespec {
                    tv_sec: left.as_secs().try_into().unwrap_or(i64::MAX),
                    // Zero would mean never.
                    tv_nsec: left.subsec_nanos().max(1).into(),
                },
            };
            timerfd_settime(self.0.get_ref(), TimerfdTimerFlags::empty(), &time)
                .expect("a timer of one's own takes any time");
        }

        /// Waits until it expires.
        pub async fn expired(&self) {
            let mut ready = self.0.readable().await.expect("the runtime is there");
            // The timer's count is not read: tokio reports only a change of readiness, and setting the timer
            // discards the count.
            ready.clear_ready();
        }
    }
}

#[cfg(not(target_os = "linux"))]
mod clock {
    use std::cell::Cell;
    use std::io;
    use std::time::Instant;

    use tokio::sync::Notify;

    /// The runtime's timer, with a resolution of 1 ms.
    #[derive(Debug)]
    pub struct Clock {
        when: Cell<Option<Instant>>,
        set: Notify,
    }

    impl Clock {
        /// A clock that is not set.
        pub fn new() -> io::Result<Clock> {
            Ok(Clock {
                when: Cell::new(None),
                set: Notify::new(),
            })
        }

        /// Sets the only time at which it expires.
        pub fn set(&self, when: Instant) {
            self.when.set(Some(when));
            self.set.notify_one();
        }

        /// Waits until it expires.
        pub async fn expired(&self) {
            loop {
                let Some(when) = self.when.get() else {
                    self.set.notified().await;
                    continue;
                };
                tokio::select! {
                    () = tokio::time::sleep_until(when.into()) => {
                        self.when.set(None);
                        return;
                    }
                    () = self.set.notified() => {}
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn sleepers_wake_in_their_order_and_not_too_early() {
        let local = tokio::task::LocalSet::new();
        local
            .run_until(async {
                let timer = Timer::new().expect("a timer");
                // A sleeper that is due when it begins to wait returns at once, so a stall can spoil the order.
                let mut unit = Duration::from_millis(10);
                let woken = loop {
                    let (start, late) = (Instant::now(), Rc::new(Cell::new(false)));
                    let woken = Rc::new(RefCell::new(Vec::new()));
                    let mut sleepers = tokio::task::JoinSet::new();
                    for units in [3, 1, 2, 0, 1] {
                        let (timer, woken, late) = (timer.clone(), woken.clone(), late.clone());
                        sleepers.spawn_local(async move {
                            timer.wait_until(start + unit * units).await;
                            assert!(start.elapsed() >= unit * units);
                            woken.borrow_mut().push(units);
                        });
                        // This runs right after the sleeper has begun to wait.
                        sleepers.spawn_local(async move { late.set(start.elapsed() >= unit) });
                    }
                    sleepers.join_all().await;
                    if !late.get() {
                        break woken.take();
                    }
                    unit *= 2;
                };
                assert_eq!(woken, [0, 1, 1, 2, 3]);
                // It also works when nobody has waited for a while.
                timer.wait_until(Instant::now() + Duration::from_millis(1)).await;
            })
            .await;
    }
}
