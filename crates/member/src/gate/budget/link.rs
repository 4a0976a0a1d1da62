//! [`Link`]: detects a client that holds memory without making progress, while others need that memory.
//!
//! A front end begins a [`Transfer`] for each bounded piece that it sends or expects. Transfers are counted in two
//! alternating generations, so that beginning one reads no clock and sets no timer. A link has stalled if the older
//! generation makes no progress. An idle link has no timer.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use tokio::sync::Notify;

use super::Reservation;
use super::accounts::{Claim, Counter};

/// In each timeout, a stalled link is checked this often for whether its memory is needed.
const CHECKS: u32 = 8;

/// The state of one client connection, or of one stream of an HTTP/2 connection.
#[derive(Debug, Default)]
pub struct Link {
    generation: AtomicUsize,
    /// Unfinished transfers of the even and the odd generation.
    open: [AtomicUsize; 2],
    /// The same transfers, by what they hold.
    holding: [AtomicUsize; Holds::ALL.len()],
    /// Whether [`Link::stalled`] waits for `begun`.
    is_idle: AtomicBool,
    begun: Notify,
    /// Whether [`Link::drained`] waits for `finished`.
    is_draining: AtomicBool,
    finished: Notify,
    connection: Arc<Connection>,
}

/// What the streams of a connection share.
#[derive(Debug, Default)]
struct Connection {
    queued_bytes: AtomicUsize,
    claim: Claim,
}

/// The memory that an unfinished transfer keeps from other clients.
#[derive(Clone, Copy, Debug)]
pub enum Holds {
    /// No more than its stream itself.
    Nothing,
    /// A request's.
    Request,
    /// A response's, and perhaps that of its view.
    Response,
    /// The same, and one of the few turns to take a snapshot.
    Snapshot,
    /// That of events, which watchers share.
    Events,
    /// That of events, and of a response that was made of them.
    ConvertedEvents,
}

impl Holds {
    const ALL: [Holds; 6] = [
        Holds::Nothing,
        Holds::Request,
        Holds::Response,
        Holds::Snapshot,
        Holds::Events,
        Holds::ConvertedEvents,
    ];
}

/// A piece on its way to or from a client. It is finished when this is dropped.
#[derive(Debug)]
pub struct Transfer {
    link: Arc<Link>,
    slot: usize,
    holds: Holds,
}

/// Unread bytes of a request that waits for memory.
pub(super) struct Queued<'a>(&'a Connection, usize);

impl Link {
    /// The most unread bytes of waiting requests on one connection. A receive window that all its requests share
    /// must be larger. Otherwise those that wait could keep the admitted ones from arriving.
    pub const MAX_QUEUED_BYTES: usize = 32 << 20;

    pub(super) fn of(claim: Claim) -> Link {
        Link::on(Arc::new(Connection {
            claim,
            queued_bytes: AtomicUsize::new(0),
        }))
    }

    fn on(connection: Arc<Connection>) -> Link {
        Link {
            generation: AtomicUsize::new(0),
            open: Default::default(),
            holding: Default::default(),
            is_idle: AtomicBool::new(false),
            begun: Notify::new(),
            is_draining: AtomicBool::new(false),
            finished: Notify::new(),
            connection,
        }
    }

    /// A link for one stream of this connection, which stalls independently of the others.
    pub fn stream(&self) -> Arc<Link> {
        Arc::new(Link::on(self.connection.clone()))
    }

    /// Counts the estimated memory of a protocol's buffers, or of a call, for this client.
    pub fn overhead(&self, bytes: usize) -> Claim {
        self.connection.claim.sibling(Counter::Overhead, bytes)
    }

    /// Counts a reservation for this client.
    pub fn attribute(&self, reservation: Reservation) -> Reservation {
        reservation.owned_by(self.connection.claim.sibling(Counter::Data, 0))
    }

    /// Begins a transfer.
    pub fn begin(self: &Arc<Self>, holds: Holds) -> Transfer {
        let slot = self.generation.load(SeqCst) % 2;
        self.holding[holds as usize].fetch_add(1, SeqCst);
        self.open[slot].fetch_add(1, SeqCst);
        if self.is_idle.load(SeqCst) && self.is_idle.swap(false, SeqCst) {
            self.begun.notify_one();
        }
        let link = self.clone();
        Transfer { link, slot, holds }
    }

    fn has_transfers(&self) -> bool {
        self.open.iter().any(|open| open.load(SeqCst) > 0)
    }

    /// Whether an unfinished transfer holds memory that `is_needed`.
    pub(super) fn holds(&self, is_needed: impl Fn(Holds) -> bool) -> bool {
        let is_held = |holds: &Holds| self.holding[*holds as usize].load(SeqCst) > 0;
        Holds::ALL.into_iter().filter(is_held).any(is_needed)
    }

    /// Completes when no transfer is unfinished.
    pub async fn drained(&self) {
        self.is_draining.store(true, SeqCst);
        while self.has_transfers() {
            self.finished.notified().await;
        }
    }

    pub(super) fn queue(&self, bytes: usize) -> Option<Queued<'_>> {
        let before = self.connection.queued_bytes.fetch_add(bytes, SeqCst);
        // The guard is built even if the queue is full, because dropping it subtracts the bytes again.
        (before + bytes <= Link::MAX_QUEUED_BYTES).then_some(Queued(&self.connection, bytes))
    }

    /// Completes when no transfer of the older generation has finished for `timeout`, and what one holds `is_needed`.
    pub(super) async fn stalled(&self, timeout: Duration, is_needed: impl Fn(Holds) -> bool) {
        loop {
            self.is_idle.store(true, SeqCst);
            if !self.has_transfers() {
                self.begun.notified().await;
            }
            self.is_idle.store(false, SeqCst);
            let older = &self.open[self.generation.fetch_add(1, SeqCst) % 2];
            let mut left = older.load(SeqCst);
            loop {
                tokio::time::sleep(timeout).await;
                while left > 0 && older.load(SeqCst) >= left {
                    if self.holds(&is_needed) {
                        return;
                    }
                    tokio::time::sleep(timeout / CHECKS).await;
                }
                left = older.load(SeqCst);
                if left == 0 {
                    break;
                }
            }
        }
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        let link = &self.link;
        link.holding[self.holds as usize].fetch_sub(1, SeqCst);
        if link.open[self.slot].fetch_sub(1, SeqCst) == 1 && link.is_draining.load(SeqCst) {
            link.finished.notify_one();
        }
    }
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        self.0.queued_bytes.fetch_sub(self.1, SeqCst);
    }
}
