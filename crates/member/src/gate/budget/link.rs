//! [`Link`]: detects a client connection that holds memory without making progress.
//!
//! A front end begins a [`Transfer`] for each bounded piece that it sends or expects. Transfers are counted in two
//! alternating generations, so that beginning one reads no clock and sets no timer. A connection has stalled if
//! the older generation makes no progress. An idle connection has no timer.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use tokio::sync::Notify;

use super::Reservation;
use super::accounts::{Claim, Counter};

/// The state of one client connection.
#[derive(Debug, Default)]
pub struct Link {
    generation: AtomicUsize,
    /// Unfinished transfers of the even and the odd generation.
    open: [AtomicUsize; 2],
    /// Whether [`Link::stalled`] waits for `begun`.
    is_idle: AtomicBool,
    begun: Notify,
    queued_bytes: AtomicUsize,
    connection: Claim,
}

/// A piece on its way to or from a client. It is finished when this is dropped.
#[derive(Debug)]
pub struct Transfer {
    link: Arc<Link>,
    slot: usize,
}

/// Unread bytes of a request that waits for memory.
pub(super) struct Queued<'a>(&'a Link, usize);

impl Link {
    /// The most unread bytes of waiting requests on one connection. A receive window that all its requests share
    /// must be larger. Otherwise those that wait could keep the admitted ones from arriving.
    pub const MAX_QUEUED_BYTES: usize = 32 << 20;

    pub(super) fn of(connection: Claim) -> Link {
        Link {
            connection,
            ..Link::default()
        }
    }

    /// Counts the estimated memory of a protocol's buffers, or of a call, for this client.
    #[doc(hidden)]
    pub fn overhead(&self, bytes: usize) -> Claim {
        self.connection.sibling(Counter::Overhead, bytes)
    }

    /// Counts a reservation for this client.
    #[doc(hidden)]
    pub fn attribute(&self, reservation: Reservation) -> Reservation {
        reservation.owned_by(self.connection.sibling(Counter::Data, 0))
    }

    /// Begins a transfer.
    pub fn begin(self: &Arc<Self>) -> Transfer {
        let slot = self.generation.load(SeqCst) % 2;
        self.open[slot].fetch_add(1, SeqCst);
        if self.is_idle.load(SeqCst) && self.is_idle.swap(false, SeqCst) {
            self.begun.notify_one();
        }
        let link = self.clone();
        Transfer { link, slot }
    }

    pub(super) fn queue(&self, bytes: usize) -> Option<Queued<'_>> {
        let before = self.queued_bytes.fetch_add(bytes, SeqCst);
        // The guard is built even if the queue is full, because dropping it subtracts the bytes again.
        (before + bytes <= Link::MAX_QUEUED_BYTES).then_some(Queued(self, bytes))
    }

    /// Completes when no transfer of the older generation has finished for `timeout`, or for a third of it while
    /// `is_contended`.
    pub(super) async fn stalled(&self, timeout: Duration, is_contended: impl Fn() -> bool) {
        const CHECKS: u32 = 3;
        loop {
            self.is_idle.store(true, SeqCst);
            if self.open.iter().all(|open| open.load(SeqCst) == 0) {
                self.begun.notified().await;
            }
            self.is_idle.store(false, SeqCst);
            let older = &self.open[self.generation.fetch_add(1, SeqCst) % 2];
            let (mut left, mut idle_checks) = (older.load(SeqCst), 0);
            loop {
                tokio::time::sleep(timeout / CHECKS).await;
                let before = std::mem::replace(&mut left, older.load(SeqCst));
                if left == 0 {
                    break;
                }
                // Many streams may share a slow connection, which then finishes their transfers one by one.
                idle_checks = if left < before { 0 } else { idle_checks + 1 };
                if idle_checks == CHECKS || idle_checks > 0 && is_contended() {
                    return;
                }
            }
        }
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        self.link.open[self.slot].fetch_sub(1, SeqCst);
    }
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        self.0.queued_bytes.fetch_sub(self.1, SeqCst);
    }
}
