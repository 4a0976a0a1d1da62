//! [`Pool`]: a number of bytes from which requests reserve. Each of its two lanes is served first come, first
//! served. The large lane cannot use the last quarter of the pool, so small requests pass a queue of large ones.
//! Without contention, reserving and releasing take no lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use tokio::sync::{Mutex, Notify};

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
    queues: [Queue; 2],
    released: Notify,
}

/// Memory that counts against the limit until this is dropped.
#[derive(Debug)]
pub struct Reservation {
    pool: Arc<Pool>,
    bytes: usize,
}

/// A place in a queue.
struct Waiting<'a>(&'a Queue);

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
    pub fn admits_quick(&self, bytes: usize) -> bool {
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

    fn take(&self, lane: Lane, bytes: usize) -> bool {
        let add = |used: usize| used.checked_add(bytes).filter(|sum| *sum <= self.max(lane));
        self.used.fetch_update(SeqCst, SeqCst, add).is_ok()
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
        let pool = self.clone();
        Reservation { pool, bytes }
    }

    /// Reserves memory if it is free and nobody in this lane waits.
    pub fn try_reserve(self: &Arc<Self>, lane: Lane, bytes: usize) -> Option<Reservation> {
        let is_first = self.queues[lane as usize].length.load(SeqCst) == 0;
        (is_first && self.take(lane, bytes)).then(|| Reservation {
            pool: self.clone(),
            bytes,
        })
    }

    /// Waits for memory. A request for more than the lane's maximum gets that maximum.
    pub async fn reserve(self: &Arc<Self>, lane: Lane, bytes: usize) -> Reservation {
        let bytes = bytes.min(self.max(lane));
        if let Some(reservation) = self.try_reserve(lane, bytes) {
            return reservation;
        }
        let queue = &self.queues[lane as usize];
        queue.length.fetch_add(1, SeqCst);
        let _waiting = Waiting(queue);
        let _turn = queue.turn.lock().await;
        loop {
            // This sees every release from now on, even before it is polled.
            let released = self.released.notified();
            if self.take(lane, bytes) {
                let pool = self.clone();
                return Reservation { pool, bytes };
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

    /// Changes the size to what is in use, whether or not that fits.
    pub(crate) fn resize(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if bytes >= before {
            self.pool.used.fetch_add(bytes - before, SeqCst);
        } else {
            self.pool.release(before - bytes);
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
        self.bytes += std::mem::take(&mut other.bytes);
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
            self.pool.release(self.bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn large_requests_are_served_in_order_and_small_ones_pass_them() {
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

    #[test]
    fn a_cancelled_request_gives_up_its_place() {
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
