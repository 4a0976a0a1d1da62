//! The memory that a host's groups share: half for requests that have not been answered, a quarter for cached
//! entries, and a quarter for replicated entries that wait for the disk. Requests cannot take the other parts,
//! so replication continues when they are refused.
//!
//! The second half of the memory for requests is reserved for groups that make progress. A group may be stuck before
//! its host knows, so none gets more than half of what is left.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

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
    is_stuck: AtomicBool,
}

/// Memory for one request, until it is dropped.
#[derive(Debug)]
pub(crate) struct Reservation {
    share: Arc<Share>,
    bytes: usize,
}

impl Budget {
    pub(crate) fn new(bytes: usize) -> Arc<Budget> {
        let requests = AtomicUsize::new(0);
        Arc::new(Budget { bytes, requests })
    }

    /// The smallest budget in which a command of this length fits.
    pub(crate) fn minimum(max_proposal: usize) -> usize {
        4 * (max_proposal + REQUEST_BYTES)
    }

    pub(crate) fn share(self: &Arc<Self>) -> Arc<Share> {
        let (budget, requests) = (self.clone(), AtomicUsize::new(0));
        Arc::new(Share {
            budget,
            requests,
            is_stuck: AtomicBool::new(false),
        })
    }

    /// The cache of each of this many groups that are awake.
    pub(crate) fn cache_bytes(&self, awake: usize) -> usize {
        self.bytes / 4 / awake.max(1)
    }

    /// While more bytes wait for the disk, entries from leaders are dropped. Raft sends them again.
    pub(crate) fn max_backlog(&self) -> usize {
        self.bytes / 4
    }

    pub(crate) fn request_bytes(&self) -> usize {
        self.requests.load(Relaxed)
    }
}

impl Share {
    /// Sets whether the group lacks a quorum, or its state machine is blocked.
    pub(crate) fn set_stuck(&self, is_stuck: bool) {
        self.is_stuck.store(is_stuck, Relaxed);
    }

    /// Reserves memory for a request with a payload of this length, if there is any left.
    pub(crate) fn reserve(self: &Arc<Self>, payload: usize) -> Option<Reservation> {
        let (share, bytes) = (self.clone(), payload + REQUEST_BYTES);
        let limit = self.budget.bytes / 2;
        let own = self.requests.fetch_add(bytes, Relaxed);
        let all = self.budget.requests.fetch_add(bytes, Relaxed);
        let total = if self.is_stuck.load(Relaxed) {
            limit / 2
        } else {
            limit
        };
        let fair = (limit / GROUP_FRACTION).min(limit.saturating_sub(all) / 2);
        let fits = all + bytes <= total && (own == 0 || own + bytes <= fair);
        // The reservation is built even if it does not fit, because dropping it returns the bytes.
        fits.then_some(Reservation { share, bytes })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.share.requests.fetch_sub(self.bytes, Relaxed);
        self.share.budget.requests.fetch_sub(self.bytes, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_number_of_stuck_groups_leaves_half() {
        let budget = Budget::new(256 << 20);
        let reserve = |is_stuck| {
            let share = budget.share();
            share.set_stuck(is_stuck);
            share.reserve((1 << 20) - REQUEST_BYTES)
        };
        let stuck = Vec::from_iter((0..1000).filter_map(|_| reserve(true)));
        let healthy = Vec::from_iter((0..1000).filter_map(|_| reserve(false)));
        assert_eq!((stuck.len(), healthy.len()), (64, 64));
    }
}
