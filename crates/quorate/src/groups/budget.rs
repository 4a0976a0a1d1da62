//! The memory that a host's groups share: half for requests that have not been answered, a quarter for cached
//! entries, and a quarter for replicated entries that wait for the disk. Requests cannot take the other parts,
//! so replication continues when they are refused.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The bookkeeping for one request takes about this many bytes.
const REQUEST_BYTES: usize = 512;
/// One group may hold this fraction of the memory for requests, so that a stuck group leaves room for others.
const GROUP_FRACTION: usize = 4;

/// See the module.
#[derive(Debug)]
pub(crate) struct Budget {
    bytes: usize,
    requests: AtomicUsize,
}

/// One group's use of the budget.
#[derive(Debug)]
pub(crate) struct Share {
    budget: Arc<Budget>,
    requests: AtomicUsize,
}

/// Memory for one request, until it is dropped.
#[derive(Debug)]
pub(crate) struct Reservation {
    share: Arc<Share>,
    bytes: usize,
}

impl Budget {
    pub(super) fn new(bytes: usize) -> Arc<Budget> {
        let requests = AtomicUsize::new(0);
        Arc::new(Budget { bytes, requests })
    }

    /// The smallest budget in which a command of this length fits.
    pub(super) fn minimum(max_proposal: usize) -> usize {
        4 * (max_proposal + REQUEST_BYTES)
    }

    pub(super) fn share(self: &Arc<Self>) -> Arc<Share> {
        let (budget, requests) = (self.clone(), AtomicUsize::new(0));
        Arc::new(Share { budget, requests })
    }

    /// The cache of each of this many groups that are awake.
    pub(crate) fn cache_bytes(&self, awake: usize) -> usize {
        self.bytes / 4 / awake.max(1)
    }

    /// While more bytes wait for the disk, entries from leaders are dropped. Raft sends them again.
    pub(super) fn max_backlog(&self) -> usize {
        self.bytes / 4
    }

    pub(super) fn request_bytes(&self) -> usize {
        self.requests.load(Relaxed)
    }
}

impl Share {
    /// Reserves memory for a request with a payload of this length, if there is any left.
    pub(crate) fn reserve(self: &Arc<Self>, payload: usize) -> Option<Reservation> {
        let (share, bytes) = (self.clone(), payload + REQUEST_BYTES);
        let limit = self.budget.bytes / 2;
        let own = self.requests.fetch_add(bytes, Relaxed);
        let all = self.budget.requests.fetch_add(bytes, Relaxed);
        let fits = all + bytes <= limit && (own == 0 || own + bytes <= limit / GROUP_FRACTION);
        Some(Reservation { share, bytes }).filter(|_| fits)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.share.requests.fetch_sub(self.bytes, Relaxed);
        self.share.budget.requests.fetch_sub(self.bytes, Relaxed);
    }
}
