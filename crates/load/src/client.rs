//! One client. It takes the next operation when it is free, waits until that is due, makes the call and
//! counts the result.

use std::cell::RefCell;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::{Duration, Instant};

use tokio::time::Sleep;

use crate::access::is_refused;
use crate::job::{Answer, Job, stamp};
use crate::link::{Connected, Link};
use crate::pace::Pace;
use crate::tally::{LastSuccess, Tally};
use crate::timer::Timer;
use crate::wire::Fault;
use crate::work::Random;

/// The mean wait after a failure. Each wait is between half of this and one and a half, so that clients do
/// not flood a cluster without a leader.
const AFTER_FAILURE: Duration = Duration::from_millis(10);

/// A series of operations, shared by all clients of all threads.
#[derive(Debug)]
pub struct Run {
    /// When operations are due.
    pub pace: Pace,
    /// All times count from here.
    pub start: Instant,
    /// Watchers recognise the writes of this run by this number.
    pub run_id: u64,
    /// The number of the next operation.
    next: AtomicU64,
    /// Finds the longest time without a success.
    pub last_success: LastSuccess,
}

impl Run {
    /// Begins now.
    pub fn new(pace: Pace, run_id: u64) -> Run {
        Run {
            pace,
            start: Instant::now(),
            run_id,
            next: AtomicU64::new(0),
            last_success: LastSuccess::default(),
        }
    }

    /// Operations begun so far.
    pub fn begun(&self) -> u64 {
        let next = self.next.load(Ordering::Relaxed);
        self.pace.total.map_or(next, |total| next.min(total))
    }

    /// The next operation, if there is one: its number, and when it was or will be due.
    pub fn take(&self) -> Option<(u64, Duration)> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let now = self.start.elapsed();
        self.pace
            .admits(number, now)
            .then(|| (number, self.pace.due(number).unwrap_or(now)))
    }
}

/// A client of the servers.
pub struct Client {
    /// The operations that it does.
    pub job: Job,
    /// Its connection.
    pub link: Rc<Link>,
    /// The connection it last used.
    pub held: Option<Connected>,
    /// Wakes it when an operation is due.
    pub timer: Rc<Timer>,
    /// The limit for answers.
    pub limit: Limit,
    /// Random numbers for the waits after failures.
    pub random: Random,
}

impl Client {
    /// Works until there are no more operations.
    pub async fn work(&mut self, run: &Run, tally: &RefCell<Tally>) {
        while let Some((number, due)) = run.take() {
            let begun = self.wait_for(run.start + due).await;
            let outcome = self.operate(run, number, begun).await;
            let now = Instant::now();
            let end = now.duration_since(run.start);
            match outcome {
                Ok(answer) => {
                    self.link.succeeded(now);
                    let mut tally = tally.borrow_mut();
                    tally.success(due, end, &run.last_success);
                    tally.not_found += u64::from(!answer.found);
                    tally.watched += u64::from(answer.watched);
                    if let Some(part) = answer.part {
                        tally.part(part, end.saturating_sub(due));
                    }
                }
                Err(fault) => {
                    self.link.failed(self.held.as_ref(), &fault, begun, now);
                    tally.borrow_mut().failure(due, end, fault.to_string());
                    tokio::time::sleep(after_failure(&mut self.random)).await;
                }
            }
        }
        let clean_up = self.job.clean_up(&self.link, &mut self.held);
        // If this fails, leases end by themselves, and a pod of `bench kubernetes` stays.
        let _ = self.limit.within(Instant::now(), clean_up).await;
    }

    /// Waits until an operation is due, and returns the time then.
    async fn wait_for(&self, due: Instant) -> Instant {
        let now = Instant::now();
        if due <= now {
            return now;
        }
        self.timer.wait_until(due).await;
        Instant::now()
    }

    async fn operate(&mut self, run: &Run, number: u64, begun: Instant) -> Result<Answer, Fault> {
        let stamp = stamp(run.run_id, begun.duration_since(run.start));
        let attempts = async {
            let token = self.link.access.current();
            let first = self.job.operate(&self.link, &mut self.held, number, stamp);
            match first.await {
                Err(fault) if is_refused(&fault) => {
                    // Without a new token the old refusal counts.
                    self.link.access.renew(Some(&token)).await.map_err(|_| fault)?;
                    let second = self.job.operate(&self.link, &mut self.held, number, stamp);
                    second.await
                }
                outcome => outcome,
            }
        };
        let outcome = self.limit.within(begun, attempts).await;
        let outcome = outcome.unwrap_or(Err(Fault::Timeout));
        outcome.map_err(|fault| self.link.access.explained(fault))
    }
}

/// How long a client waits after a failure.
pub fn after_failure(random: &mut Random) -> Duration {
    let micros = AFTER_FAILURE.as_micros() as u64;
    Duration::from_micros(micros / 2 + random.below(micros))
}

/// A time limit for calls that nearly always stay below it. It has one timer, and sets that again only when
/// it expires, not for each call.
#[derive(Debug)]
pub struct Limit {
    timeout: Duration,
    sleep: Pin<Box<Sleep>>,
}

impl Limit {
    /// A limit of `timeout` for each call.
    pub fn new(timeout: Duration) -> Limit {
        Limit {
            timeout,
            sleep: Box::pin(tokio::time::sleep(Duration::ZERO)),
        }
    }

    /// The output of `work`, or `None` if it takes too long.
    pub async fn within<F: Future>(&mut self, from: Instant, work: F) -> Option<F::Output> {
        let deadline = tokio::time::Instant::from_std(from + self.timeout);
        let mut work = pin!(work);
        poll_fn(|cx| {
            if let Poll::Ready(output) = work.as_mut().poll(cx) {
                return Poll::Ready(Some(output));
            }
            // The timer may still be set for an earlier call. It is then set to this call's deadline.
            while self.sleep.as_mut().poll(cx).is_ready() {
                if self.sleep.deadline() >= deadline {
                    return Poll::Ready(None);
                }
                self.sleep.as_mut().reset(deadline);
            }
            Poll::Pending
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_limit_holds_for_each_call_anew() {
        let mut limit = Limit::new(Duration::from_millis(20));
        for _ in 0..3 {
            let from = Instant::now();
            let late: Option<()> = limit.within(from, std::future::pending()).await;
            assert_eq!(late, None);
            assert!(from.elapsed() >= Duration::from_millis(20));
            assert_eq!(limit.within(Instant::now(), async { 1 }).await, Some(1));
        }
    }

    #[test]
    fn operations_are_taken_once_each_and_count_from_when_they_are_due() {
        let pace = Pace {
            rate: Some(1000),
            total: Some(3),
            duration: None,
        };
        let run = Run::new(pace, 1);
        let taken: Vec<_> = std::iter::from_fn(|| run.take()).collect();
        let ms = Duration::from_millis;
        assert_eq!(taken, [(0, ms(0)), (1, ms(1)), (2, ms(2))]);
        assert_eq!(run.begun(), 3);
    }
}
