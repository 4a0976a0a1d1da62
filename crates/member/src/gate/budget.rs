//! The memory budget of a member. One limit is divided into a baseline, the store's cache, and pools from which
//! memory is reserved on behalf of clients.
//!
//! A request may wait for a pool only while it holds nothing of that pool or of a later one, in the order
//! requests, views, responses. So waiting cannot deadlock. Whatever is held while a client is awaited is covered
//! by a [`Transfer`], so that the client cannot keep it from others indefinitely.

mod accounts;
mod large_reads;
mod link;
mod message;
mod pins;
mod pool;

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use quorate::MetricsText;
use quorate_base::Shrink;
use quorate_kv::ReadView;
use quorate_kv::watch::{HubOptions, Meter};

pub use crate::error::MemoryError;
use crate::limits::{self, Limits};
pub use crate::memory_limit::{LimitTooSmall, MemoryLimit};
pub use accounts::{Claim, ClientUsage};
pub use link::{Holds, Link, Transfer};
pub use message::{Payload, Received, Upload};
pub use pins::PinnedTables;
pub use pool::Reservation;
pub(crate) use pool::{Lane, Pool};

const MIB: usize = 1 << 20;

/// Requests and responses up to this size are not accounted: they take about as much as their stream itself.
pub const UNACCOUNTED_BYTES: usize = 4 << 10;

/// Requests that need at most this much memory pass the queue of larger ones.
const SMALL_REQUEST: usize = 256 << 10;

/// Like quick reads, results that need at most this much memory do not queue behind lists. It allows for one
/// value of the default maximum size.
const SMALL_RESULT: usize = 5 * MIB;

/// The pools of one member.
#[derive(Debug)]
pub struct Budget {
    limit: MemoryLimit,
    shrink: Shrink,
    pub(crate) limits: Limits,
    cache_bytes: usize,
    stall_timeout: Duration,
    /// What has been received of requests that wait for `requests`.
    queued: Arc<Pool>,
    /// Requests that are being received, decoded or replicated.
    requests: Arc<Pool>,
    /// The store's in-memory tables that views keep alive.
    pub(crate) views: Arc<Pool>,
    pins: pins::Pins,
    /// Whether a view keeps a replaced file of the store open, whose cache is in no pool.
    pub(crate) has_old_file: AtomicBool,
    /// Responses that are being read, encoded or sent.
    pub(crate) responses: Arc<Pool>,
    /// Events on their way to watchers. Nothing waits for these: watchers fall back to history instead.
    pub(crate) events: Meter,
    pub(crate) event_capacity: usize,
    pub(crate) large_reads: large_reads::LargeReads,
    /// Has a clone for each request that waits for its turn to take a snapshot.
    snapshot_waiters: Arc<()>,
    accounts: accounts::Accounts,
    refusals: AtomicU64,
    stalls: AtomicU64,
}

fn request_lane(bytes: usize) -> Lane {
    if bytes <= SMALL_REQUEST {
        Lane::Small
    } else {
        Lane::Large
    }
}

impl Budget {
    pub(crate) fn new(limit: MemoryLimit, stall_timeout: Duration, shrink: Shrink) -> Budget {
        // The process, the log's cache, Raft's queues, the store's in-memory tables and the allocator's slack.
        let eighth = limit.bytes() / 8;
        let baseline = 80 * MIB + eighth + eighth.min(48 * MIB);
        let percent = |share: usize| (limit.bytes() - baseline) / 100 * share;
        // The shares leave a reserve of at least half the cache's size. The allocator keeps pages that one
        // thread has read and another has evicted.
        let cache_bytes = percent(30).saturating_sub(32 * MIB).max(16 * MIB);
        let views = Pool::new(shrink.limit("pool.views", percent(7), 256 << 10..=8 << 20));
        Budget {
            limit,
            shrink,
            limits: Limits::new(shrink),
            cache_bytes,
            stall_timeout,
            queued: Pool::new(percent(6)),
            requests: Pool::new(shrink.limit("pool.requests", percent(14), 1 << 20..=8 << 20)),
            pins: pins::Pins::new(&views),
            views,
            has_old_file: AtomicBool::new(false),
            responses: Pool::new(shrink.limit("pool.responses", percent(20), 4 << 20..=64 << 20)),
            events: Meter::default(),
            event_capacity: shrink.limit("pool.events", percent(8), 1 << 20..=8 << 20),
            large_reads: Default::default(),
            snapshot_waiters: Arc::default(),
            accounts: accounts::Accounts::default(),
            refusals: AtomicU64::new(0),
            stalls: AtomicU64::new(0),
        }
    }

    /// The limit.
    pub fn limit(&self) -> MemoryLimit {
        self.limit
    }

    /// Fits the store's cache and tables to the limit.
    pub(crate) fn store_options(&self, options: quorate_kv::Options) -> quorate_kv::Options {
        let backlog_bytes = options.backlog_bytes.min(self.limit.bytes() / 16);
        let fitted = quorate_kv::Options {
            cache_bytes: self.cache_bytes,
            flush_bytes: options.flush_bytes.min(backlog_bytes / 2),
            backlog_bytes,
            recent_bytes: options.recent_bytes.min(self.limit.bytes() / 32),
            event_bytes: options.event_bytes.min(self.event_capacity / 2),
            ..options
        };
        limits::store_options(self.shrink, fitted)
    }

    /// The part of the baseline for log entries that a lagging member needs. A small limit has none to spare.
    pub(crate) fn log_overflow(&self) -> usize {
        let bytes = (self.limit.bytes().saturating_sub(512 * MIB) / 16).min(64 * MIB);
        self.shrink.limit("node.overflow", bytes, 1 << 10..=256 << 10)
    }

    /// Fits the queues of watchers to the limit.
    pub(crate) fn hub_options(&self, options: HubOptions) -> HubOptions {
        let fitted = HubOptions {
            queue_bytes: options.queue_bytes.min(self.event_capacity / 64),
            stream_bytes: options.stream_bytes.min(self.event_capacity / 16),
            history_bytes: options.history_bytes.min(self.event_capacity / 64),
            ..options
        };
        limits::hub_options(self.shrink, fitted)
    }

    pub(crate) fn events_are_full(&self) -> bool {
        self.events.bytes() >= self.event_capacity
    }

    /// How many bytes of a request the transport should accept before the request is admitted.
    pub fn receive_window(&self) -> usize {
        (self.queued.capacity() / 128).clamp(64 << 10, MIB)
    }

    /// Reserves `bytes` for a request. While it waits for them, the transport holds `buffered` bytes of it.
    ///
    /// # Errors
    /// If the request can never fit, or too many are waiting.
    pub async fn admit(
        &self,
        link: &Link,
        buffered: usize,
        bytes: usize,
    ) -> Result<Reservation, MemoryError> {
        let lane = request_lane(bytes);
        if let Some(reservation) = self.requests.try_reserve(lane, bytes) {
            return Ok(link.attribute(reservation));
        }
        if bytes > self.max_request() {
            return Err(self.refuse(MemoryError::Request));
        }
        let queued = self
            .queued
            .try_reserve(Lane::Small, buffered)
            .map(|queued| link.attribute(queued))
            .zip(link.queue(buffered));
        let _queued = queued.ok_or_else(|| self.refuse(MemoryError::Overloaded))?;
        Ok(link.attribute(self.requests.reserve(lane, bytes).await))
    }

    /// Grows a connection's reservation for requests to `bytes`, if that needs no waiting.
    pub fn try_admit(&self, held: &mut Option<Reservation>, bytes: usize) -> bool {
        let missing = bytes.saturating_sub(held.as_ref().map_or(0, Reservation::bytes));
        if missing == 0 {
            return true;
        }
        let Some(more) = self.requests.try_reserve(request_lane(bytes), missing) else {
            return false;
        };
        match held {
            Some(held) => held.merge(more),
            None => *held = Some(more),
        }
        true
    }

    /// The most memory that one request can get.
    pub fn max_request(&self) -> usize {
        self.requests.max(Lane::Large)
    }

    /// Waits for memory for a small response that is about to be encoded.
    pub async fn reserve_response(&self, bytes: usize) -> Reservation {
        self.responses.reserve(Lane::Small, bytes).await
    }

    /// Waits for memory for a result of known size that is built as a whole.
    ///
    /// # Errors
    /// If slow downloads hold the memory for too long.
    pub async fn reserve_result(&self, bytes: usize) -> Result<Reservation, MemoryError> {
        let pool = &self.responses;
        if bytes <= SMALL_RESULT && pool.admits_quick(bytes) {
            return Ok(pool.charge(bytes));
        }
        // Its client cannot ask for less, so one result at a time may overdraw the pool.
        let mut memory = if bytes <= SMALL_RESULT {
            pool.reserve(Lane::Small, bytes.min(pool.capacity() / 8)).await
        } else {
            let required = bytes.min(pool.capacity() / 2);
            self.reserve_whole(required..=required).await?
        };
        memory.resize(bytes);
        Ok(memory)
    }

    /// Reserves as many of `bytes` as are free, for a response that is built as a whole.
    pub(crate) async fn reserve_whole(
        &self,
        bytes: RangeInclusive<usize>,
    ) -> Result<Reservation, MemoryError> {
        // Transfers that have stalled are ended within this time. A client that still holds memory then is reading slowly.
        let max_wait = self.stall_timeout.saturating_mul(5) / 2;
        let reserved = self.responses.reserve_whole(bytes, max_wait).await;
        reserved.ok_or_else(|| self.refuse(MemoryError::Overloaded))
    }

    /// Accounts for bytes of a response that exist already.
    pub fn charge_response(&self, bytes: usize) -> Reservation {
        self.responses.charge(bytes)
    }

    /// Like [`charge_response`](Budget::charge_response), unless the bytes are too few to count.
    pub(crate) fn charge_if_large(&self, bytes: usize) -> Option<Reservation> {
        (bytes > UNACCOUNTED_BYTES).then(|| self.charge_response(bytes))
    }

    /// Accounts for the tables that a view keeps alive. Views that share a table share its reservation.
    pub fn pin(&self, view: &ReadView) -> PinnedTables {
        self.pins.pin(view.pinned_memory())
    }

    /// Counts a refusal and returns its error.
    pub(crate) fn refuse(&self, error: fn(MemoryLimit) -> MemoryError) -> MemoryError {
        self.count_refusals(1);
        error(self.limit)
    }

    pub(crate) fn count_refusals(&self, count: usize) {
        self.refusals.fetch_add(count as u64, Relaxed);
    }

    /// How many requests were refused because of the limit.
    pub fn refusals(&self) -> u64 {
        self.refusals.load(Relaxed)
    }

    /// How many connections and streams were ended because they had stalled.
    pub fn stalled_connections(&self) -> u64 {
        self.stalls.load(Relaxed)
    }

    /// Whether any request waits for memory.
    pub(crate) fn has_waiters(&self) -> bool {
        let pools = [&self.requests, &self.views, &self.responses];
        pools.iter().any(|pool| pool.waiting() > 0)
    }

    /// Awaits the turn to take a snapshot. Stalled snapshots are ended meanwhile.
    pub(crate) async fn await_snapshot_turn<T>(&self, turn: impl Future<Output = T>) -> T {
        let _waiter = self.snapshot_waiters.clone();
        turn.await
    }

    fn is_needed(&self, memory: Holds) -> bool {
        let is_short = |pool: &Pool| pool.waiting() > 0 || pool.is_full();
        match memory {
            Holds::Nothing => false,
            Holds::Request => is_short(&self.requests),
            Holds::Response => {
                is_short(&self.responses) || is_short(&self.views) || self.has_old_file.load(Relaxed)
            }
            Holds::Snapshot => {
                self.is_needed(Holds::Response) || Arc::strong_count(&self.snapshot_waiters) > 1
            }
            Holds::Events => self.events_are_full(),
            Holds::ConvertedEvents => self.events_are_full() || is_short(&self.responses),
        }
    }

    /// After a stream's reset, completes if its link goes on holding memory that is needed.
    pub async fn still_needed(&self, link: &Link) {
        loop {
            tokio::time::sleep(self.stall_timeout / 2).await;
            if link.holds(|memory| self.is_needed(memory)) {
                return;
            }
        }
    }

    /// Completes when a transfer on `link` has stalled and its memory is needed. The caller must then end the link's
    /// stream or connection.
    pub async fn stalled(&self, link: &Link) {
        link.stalled(self.stall_timeout, |memory| self.is_needed(memory))
            .await;
        self.stalls.fetch_add(1, Relaxed);
    }

    /// Adds the budget's metrics to a page.
    pub fn render(&self, page: &mut MetricsText) {
        page.gauge(
            "quorate_memory_limit_bytes",
            "The memory limit.",
            self.limit.bytes(),
        );
        page.gauge(
            "quorate_memory_cache_capacity_bytes",
            "The maximum size of the store's cache.",
            self.cache_bytes,
        );
        page.gauge(
            "quorate_memory_connections_bytes",
            "The estimated memory of client connections and their open calls.",
            self.connection_bytes(),
        );
        let of = |name, pool: &Pool| (name, [pool.capacity(), pool.used(), pool.waiting()]);
        let pools = [
            of("queued", &self.queued),
            of("requests", &self.requests),
            (
                "views",
                [
                    self.views.capacity(),
                    self.views.used() + self.pins.in_reserve(),
                    self.views.waiting(),
                ],
            ),
            of("responses", &self.responses),
            ("events", [self.event_capacity, self.events.bytes(), 0]),
        ];
        let families = [
            (
                "quorate_memory_pool_capacity_bytes",
                "The size of each memory pool.",
            ),
            (
                "quorate_memory_pool_used_bytes",
                "Bytes reserved from each memory pool.",
            ),
            (
                "quorate_memory_pool_waiting",
                "Requests that wait for each memory pool.",
            ),
        ];
        for (at, (name, help)) in families.into_iter().enumerate() {
            page.family(name, "gauge", help);
            for (pool, values) in pools {
                page.sample(name, &format!("pool=\"{pool}\""), values[at]);
            }
        }
        page.counter(
            "quorate_memory_refusals_total",
            "Requests refused because of the memory limit.",
            self.refusals.load(Relaxed),
        );
        page.counter(
            "quorate_stalled_connections_total",
            "Client connections and streams ended because they made no progress while their memory was needed.",
            self.stalls.load(Relaxed),
        );
    }
}
