//! [`Pool`]: a number of bytes from which requests reserve. Each of its two lanes is served first come, first
//! served. The large lane cannot use the last quarter of the pool, so small requests pass a queue of large ones.
//! Without contention, reserving and releasing take no lock.
//!
//! A response that is built as a whole may need most of the pool, which one slow download can prevent for minutes. It
//! then moves from the large lane to a side queue, where it delays nobody.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use quorate_base::Backoff;
use tokio::sync::{Mutex, MutexGuard, Notify};
use tokio::time::timeout;

use super::Claim;

/// How long a whole response may hold up the large lane while the pool does not drain.
const MAX_BLOCKING: Duration = Duration::from_secs(1);

/// How long a large request holds up the small lane at first, and at most. It waits ten times as long in between.
const PAUSES: Backoff<Duration> = Backoff::new(Duration::from_millis(100), Duration::from_millis(1600));

/// The index of the side queue, after those of the lanes. It has no order.
const SIDE: usize = 2;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Lane {
    Small,
    Large,
}

#[derive(Debug, Default)]
struct Queue {
    length: AtomicUsize,
    /// Held by the first in line. Tokio's mutex is fair.
    turn: Mutex<()>,
}

#[derive(Debug)]
pub(crate) struct Pool {
    capacity: usize,
    /// [`Pool::charge`] may take this beyond the capacity.
    used: AtomicUsize,
    /// The part of `used` that the large lane has granted, or that was charged in large pieces.
    large: AtomicUsize,
    queues: [Queue; 3],
    released: Notify,
}

/// Memory that counts against the limit until this is dropped.
#[derive(Debug)]
pub struct Reservation {
    pool: Arc<Pool>,
    bytes: usize,
    is_large: bool,
    /// Boxed, because the result of every read has room for a reservation.
    owner: Option<Box<Claim>>,
}

/// A place in a queue.
struct Waiting<'a>(&'a Queue);

impl Queue {
    fn is_empty(&self) -> bool {
        self.length.load(SeqCst) == 0
    }

    fn join(&self) -> Waiting<'_> {
        self.length.fetch_add(1, SeqCst);
        Waiting(self)
    }

    /// Joins the queue, and waits to be first.
    async fn head(&self) -> (MutexGuard<'_, ()>, Waiting<'_>) {
        let waiting = self.join();
        (self.turn.lock().await, waiting)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.length.fetch_sub(1, SeqCst);
    }
}

impl Pool {
    pub fn new(capacity: usize) -> Arc<Pool> {
        Arc::new(Pool {
            capacity,
            used: AtomicUsize::new(0),
            large: AtomicUsize::new(0),
            queues: Default::default(),
            released: Notify::new(),
        })
    }

    pub fn capacity(&self) -> usize {
        self.capacity
    }

    pub fn used(&self) -> usize {
        self.used.load(SeqCst)
    }

    pub fn is_full(&self) -> bool {
        self.used() >= self.capacity
    }

    /// Whether a quick request may be [charged](Pool::charge) without queueing. It may overdraw the pool by an
    /// eighth, which no queued request can take from it.
    pub(crate) fn admits_quick(&self, bytes: usize) -> bool {
        self.used() + bytes <= self.capacity + self.capacity / 8
    }

    pub fn waiting(&self) -> usize {
        self.queues.iter().map(|queue| queue.length.load(SeqCst)).sum()
    }

    /// How far a lane may fill the pool.
    pub fn max(&self, lane: Lane) -> usize {
        match lane {
            Lane::Small => self.capacity,
            Lane::Large => self.capacity / 4 * 3,
        }
    }

    /// Reserves as many of `bytes` as are free, regardless of the queues.
    fn take_free(self: &Arc<Self>, lane: Lane, bytes: &RangeInclusive<usize>) -> Option<Reservation> {
        let share = |used| {
            let free = self.max(lane).checked_sub(used)?;
            (free >= *bytes.start()).then(|| free.min(*bytes.end()))
        };
        let before = self
            .used
            .try_update(SeqCst, SeqCst, |used| Some(used + share(used)?))
            .ok()?;
        let mut reservation = Reservation {
            pool: self.clone(),
            bytes: share(before)?,
            is_large: false,
            owner: None,
        };
        if matches!(lane, Lane::Large) {
            reservation.make_large();
        }
        Some(reservation)
    }

    fn release(&self, bytes: usize) {
        self.used.fetch_sub(bytes, SeqCst);
        if self.waiting() > 0 {
            self.released.notify_waiters();
        }
    }

    /// Accounts for memory that is in use already, whether or not it fits.
    pub fn charge(self: &Arc<Self>, bytes: usize) -> Reservation {
        self.used.fetch_add(bytes, SeqCst);
        let mut charged = Reservation {
            pool: self.clone(),
            bytes,
            is_large: false,
            owner: None,
        };
        if bytes > self.capacity / 8 {
            charged.make_large();
        }
        charged
    }

    /// Reserves memory if it is free and nobody in this lane waits.
    pub(crate) fn try_reserve(self: &Arc<Self>, lane: Lane, bytes: usize) -> Option<Reservation> {
        let is_first = self.queues[lane as usize].is_empty();
        is_first.then(|| self.take_free(lane, &(bytes..=bytes)))?
    }

    /// Waits for memory. A request for more than the lane's maximum gets that maximum.
    pub async fn reserve(self: &Arc<Self>, lane: Lane, bytes: usize) -> Reservation {
        let bytes = bytes.min(self.max(lane));
        if let Some(reservation) = self.try_reserve(lane, bytes) {
            return reservation;
        }
        let _head = self.queues[lane as usize].head().await;
        let mut backoff = PAUSES;
        match lane {
            Lane::Small => self.when_free(lane, &(bytes..=bytes)).await,
            Lane::Large => loop {
                if let Some(reserved) = self.next_large(&(bytes..=bytes), &mut backoff).await {
                    return reserved;
                }
            },
        }
    }

    /// One attempt of the first in the large lane. If only a stream of small requests is in its way, it holds them up for
    /// the next pause of `backoff`.
    async fn next_large(
        self: &Arc<Self>,
        bytes: &RangeInclusive<usize>,
        backoff: &mut Backoff<Duration>,
    ) -> Option<Reservation> {
        if let Ok(reserved) = timeout(10 * backoff.peek(), self.when_free(Lane::Large, bytes)).await {
            return Some(reserved);
        }
        if self.large.load(SeqCst) + bytes.start() > self.max(Lane::Large) {
            return None;
        }
        let pause = backoff.advance();
        let ahead_of_small = async {
            let _head = self.queues[Lane::Small as usize].head().await;
            timeout(pause, self.when_free(Lane::Large, bytes)).await.ok()
        };
        // Slow clients may hold up the small lane too.
        timeout(MAX_BLOCKING + pause, ahead_of_small).await.ok()?
    }

    /// Reserves as many of `bytes` as are free in the large lane. Gives up after `max_wait` in the side queue.
    pub(crate) async fn reserve_whole(
        self: &Arc<Self>,
        bytes: RangeInclusive<usize>,
        max_wait: Duration,
    ) -> Option<Reservation> {
        let (head, side) = (self.queues[Lane::Large as usize].head().await, &self.queues[SIDE]);
        // If another request has found that the pool does not drain, this one need not delay the lane too.
        let mut is_draining = side.is_empty();
        while is_draining {
            let before = self.used();
            if let Some(reserved) = self.next_large(&bytes, &mut { PAUSES }).await {
                return Some(reserved);
            }
            is_draining = self.used() + self.capacity / 16 < before;
        }
        let _waiting = side.join();
        drop(head);
        timeout(max_wait, self.when_free(Lane::Large, &bytes)).await.ok()
    }

    async fn when_free(self: &Arc<Self>, lane: Lane, bytes: &RangeInclusive<usize>) -> Reservation {
        loop {
            // This sees every release from now on, even before it is polled.
            let released = self.released.notified();
            if let Some(reservation) = self.take_free(lane, bytes) {
                return reservation;
            }
            released.await;
        }
    }
}

impl Reservation {
    /// Its size.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Keeps a client's claim at the size of this reservation.
    pub(crate) fn owned_by(mut self, owner: Claim) -> Reservation {
        self.owner = Some(Box::new(owner));
        self.update_owner();
        self
    }

    fn update_owner(&mut self) {
        if let Some(owner) = &mut self.owner {
            owner.set(self.bytes);
        }
    }

    /// Changes the size to what is in use, whether or not that fits.
    pub(crate) fn resize(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        self.update_owner();
        if self.is_large {
            self.pool.large.fetch_add(bytes.wrapping_sub(before), SeqCst);
        }
        if bytes >= before {
            self.pool.used.fetch_add(bytes - before, SeqCst);
        } else {
            self.pool.release(before - bytes);
        }
    }

    fn make_large(&mut self) {
        if !std::mem::replace(&mut self.is_large, true) {
            self.pool.large.fetch_add(self.bytes, SeqCst);
        }
    }

    /// Returns what exceeds `bytes`.
    pub fn shrink_to(&mut self, bytes: usize) {
        self.resize(bytes.min(self.bytes));
    }

    /// Grows in the large lane, if that needs no waiting.
    pub(crate) fn try_grow(&mut self, bytes: usize) -> bool {
        let more = self.pool.try_reserve(Lane::Large, bytes);
        more.map(|more| self.merge(more)).is_some()
    }

    /// Takes over another reservation of the same pool.
    pub(crate) fn merge(&mut self, mut other: Reservation) {
        assert!(Arc::ptr_eq(&self.pool, &other.pool), "the pools differ");
        if self.is_large || other.is_large {
            self.make_large();
            other.make_large();
        }
        self.bytes += std::mem::take(&mut other.bytes);
        self.update_owner();
    }

    /// Grows by up to `max` bytes that are useful but not needed. It takes only a part of the free memory, and
    /// leaves half of the pool to those who need it.
    pub(crate) fn grow_if_idle(&mut self, max: usize) {
        let idle = (self.pool.capacity / 2).saturating_sub(self.pool.used());
        self.try_grow(max.min(idle / 3));
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.resize(0);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn large_requests_are_served_in_order_and_small_ones_pass_them() {
        let pool = Pool::new(100);
        let held = pool.try_reserve(Lane::Large, 60).unwrap();
        let mut first = Box::pin(pool.reserve(Lane::Large, 70));
        let mut second = Box::pin(pool.reserve(Lane::Large, 10));
        assert!((&mut first).now_or_never().is_none());
        assert!(
            (&mut second).now_or_never().is_none(),
            "it fits, but is not first"
        );
        assert!(pool.try_reserve(Lane::Large, 1).is_none());
        assert!(pool.try_reserve(Lane::Small, 40).is_some());
        assert!(pool.try_reserve(Lane::Small, 41).is_none());

        drop(held);
        assert!((&mut second).now_or_never().is_none());
        let first = first.now_or_never().unwrap();
        assert!((&mut second).now_or_never().is_none());
        drop(first);
        assert_eq!(second.now_or_never().unwrap().bytes(), 10);
        assert_eq!((pool.used(), pool.waiting()), (0, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn whole_responses_that_do_not_fit_delay_the_large_lane_only_once() {
        let (pool, begun) = (Pool::new(100), tokio::time::Instant::now());
        let mut slow_download = pool.charge(20);
        let whole = async |bytes| Some(pool.reserve_whole(bytes, 10 * MAX_BLOCKING).await?.bytes());
        let list = async {
            pool.reserve(Lane::Large, 20).await;
            assert_eq!(whole(30..=75).await, Some(55));
            assert_eq!(begun.elapsed(), MAX_BLOCKING);
            tokio::time::sleep(5 * MAX_BLOCKING).await;
            slow_download.shrink_to(10);
        };
        let (first, second, ()) = tokio::join!(whole(70..=70), whole(60..=70), list);
        assert_eq!((first, second), (None, Some(65)));
        assert_eq!((pool.used(), pool.waiting()), (10, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn a_whole_response_keeps_its_place_while_the_pool_drains() {
        let pool = Pool::new(100);
        let downloads = [20; 3].map(|bytes| pool.charge(bytes));
        let finish = async {
            for download in downloads {
                tokio::time::sleep(MAX_BLOCKING * 9 / 10).await;
                drop(download);
            }
        };
        let (whole, ()) = tokio::join!(pool.reserve_whole(70..=70, Duration::ZERO), finish);
        assert!(whole.is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_of_small_requests_does_not_starve_a_large_one() {
        for (scale, within) in [(1, 2), (71, 40)] {
            let pool = Pool::new(100);
            let small = async |millis: u64| loop {
                let _held = pool.reserve(Lane::Small, 20).await;
                tokio::time::sleep(Duration::from_millis(millis * scale)).await;
            };
            tokio::select! {
                biased;
                _ = futures_util::future::join_all([7, 11, 13, 17].map(small)) => {}
                large = timeout(within * MAX_BLOCKING, pool.reserve(Lane::Large, 70)) => assert!(large.is_ok()),
            }
            assert_eq!((pool.used(), pool.large.load(SeqCst)), (0, 0));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_cancelled_request_gives_up_its_place() {
        let pool = Pool::new(100);
        let _held = pool.charge(60);
        let mut first = Box::pin(pool.reserve(Lane::Large, 70));
        let mut second = Box::pin(pool.reserve(Lane::Large, 10));
        assert!((&mut first).now_or_never().is_none() && (&mut second).now_or_never().is_none());
        drop(first);
        assert!(second.now_or_never().is_some());
        assert_eq!((pool.used(), pool.waiting()), (60, 0));
    }
}
