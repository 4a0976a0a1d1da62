//! What the front ends that use [reserved keys](quorate_kv::reserved) share: reads within the memory budget. A read
//! runs between two entries if it is quick, and otherwise on a view.

use std::sync::Arc;

use quorate_kv::reserved::Limit;
use quorate_kv::zookeeper::Tree;
use quorate_kv::{Kv, ListError, ReadView};

use super::budget::{Budget, Lane, MemoryError, Reservation, UNACCOUNTED_BYTES};
use crate::replica::blocking_read;
use crate::{Error, Replica};

/// The work of reads between two entries. It allows for ZooKeeper's largest node.
const QUICK: Limit = Limit {
    rows: 10_000,
    bytes: (1 << 20) + UNACCOUNTED_BYTES,
};

/// The store between two entries.
pub struct Latest<'a> {
    kv: &'a Kv,
    budget: &'a Budget,
}

/// The store at one revision, for a long read.
#[derive(Debug)]
pub struct PinnedView {
    view: ReadView,
    _pins: Vec<Arc<Reservation>>,
}

impl<'a> Latest<'a> {
    pub(crate) fn new(kv: &'a Kv, budget: &'a Budget) -> Latest<'a> {
        Latest { kv, budget }
    }

    /// ZooKeeper's tree.
    pub fn tree(&self) -> Tree<'_> {
        self.kv.tree()
    }

    /// How much may be read here. It is little while memory for responses is short.
    pub fn limit(&self) -> Limit {
        let has_room = self.budget.responses.admits_quick(QUICK.bytes);
        let bytes = if has_room { QUICK.bytes } else { UNACCOUNTED_BYTES };
        Limit { bytes, ..QUICK }
    }

    /// Accounts for a result, before the next read takes its limit.
    pub fn charge(&self, bytes: usize) -> Option<Reservation> {
        self.budget.charge_if_large(bytes)
    }

    /// A view of this state. If there is no memory for one, try again after [`Replica::wait_for_tree_view`].
    pub fn view(&self) -> Option<PinnedView> {
        let view = (!self.budget.views.is_full()).then(|| self.kv.read_view())?;
        let _pins = self.budget.pin(&view);
        Some(PinnedView { view, _pins })
    }
}

impl Replica {
    /// A view of this member's state, once there is memory for it.
    pub(crate) async fn pinned_view(&self) -> Result<PinnedView, Error> {
        loop {
            match self.read_tree(|latest| latest.view()).await? {
                Some(view) => return Ok(view),
                None => self.wait_for_tree_view().await,
            }
        }
    }

    /// Runs a long read on a blocking thread, with memory for `copies` of its result. The size is not known
    /// beforehand, so the read is repeated with more memory until it fits. It returns how much memory to keep.
    pub(crate) async fn read_long<R: Send + 'static>(
        &self,
        view: PinnedView,
        copies: usize,
        read: impl Fn(&ReadView, Limit) -> Result<(R, usize), ListError> + Send + Sync + 'static,
    ) -> Result<(R, Reservation), Error> {
        let job = Arc::new((view, read));
        let max = self.budget.responses.max(Lane::Large);
        let mut wanted = 4 * QUICK.bytes..=4 * QUICK.bytes;
        loop {
            let mut memory = self.unless_stopping(self.budget.reserve_whole(wanted)).await??;
            let granted = memory.bytes();
            let limit = Limit {
                bytes: granted / copies,
                ..Limit::NONE
            };
            let job = job.clone();
            let attempt = blocking_read(move || match job.1(&job.0.view, limit) {
                Ok((result, bytes)) => {
                    memory.shrink_to(bytes);
                    Ok(Some((result, memory)))
                }
                Err(ListError::Store(error)) => Err(error),
                Err(_) => Ok(None),
            });
            match attempt.await? {
                Some(result) => return Ok(result),
                None if granted >= max => {
                    return Err(self.budget.refuse(MemoryError::Response).into());
                }
                None => wanted = max.min(granted + granted / 4)..=granted.saturating_mul(4),
            }
        }
    }

    /// Runs a read of this member's own, which has no limit, on a blocking thread.
    pub(crate) async fn scan_reserved<R: Send + 'static>(
        &self,
        scan: impl FnOnce(&ReadView) -> Result<R, ListError> + Send + 'static,
    ) -> Result<R, Error> {
        let view = self.pinned_view().await?;
        blocking_read(move || match scan(&{ view }.view) {
            Ok(result) => Ok(result),
            Err(ListError::Store(error)) => Err(error),
            Err(_) => unreachable!("the scan has no limit"),
        })
        .await
    }

    /// Completes when the store holds data of another protocol than etcd's.
    pub(crate) async fn reserved_keys_in_use(&self) {
        let mut auth = self.auth.subscribe();
        let found = auth.wait_for(|auth| auth.has_reserved_keys()).await.is_ok();
        assert!(found, "the replica keeps the sender");
    }
}

/// Groups items for commands of at most `max_bytes`. A larger item is alone.
pub(crate) fn batches<T>(
    items: Vec<T>,
    max_bytes: usize,
    size: fn(&T) -> usize,
) -> impl Iterator<Item = Vec<T>> {
    let mut items = items.into_iter().peekable();
    std::iter::from_fn(move || {
        let first = items.next()?;
        let (mut bytes, mut batch) = (size(&first), vec![first]);
        while let Some(item) = items.next_if(|item| bytes + size(item) <= max_bytes) {
            bytes += size(&item);
            batch.push(item);
        }
        Some(batch)
    })
}
