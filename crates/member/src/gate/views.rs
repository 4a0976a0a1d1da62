//! Reads whose results are built as a whole, within the memory budget. A read runs between two entries if it is
//! quick, and otherwise on a view.

use std::net::IpAddr;
use std::sync::Arc;

use quorate_kv::reserved::Limit;
use quorate_kv::zookeeper::Tree;
use quorate_kv::{Kv, ListError, ReadView};

use super::budget::{Budget, Lane, MemoryError, PinnedTables, Reservation, UNACCOUNTED_BYTES};
use super::permit::Permit;
use super::workers::Work;
use crate::Error;
use crate::store::blocking_read;

/// The work of reads between two entries. It allows for ZooKeeper's largest node.
const QUICK: Limit = Limit {
    rows: 10_000,
    bytes: (1 << 20) + UNACCOUNTED_BYTES,
};

/// The work of such a read that does not wait for a turn.
const SMALL: Limit = Limit {
    rows: 64,
    bytes: 16 << 10,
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
    _pins: PinnedTables,
}

impl<'a> Latest<'a> {
    fn new(kv: &'a Kv, budget: &'a Budget) -> Latest<'a> {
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

    fn read_within<R>(
        &self,
        mut limit: Limit,
        read: impl FnOnce(&Kv, &mut Limit) -> Result<R, ListError>,
    ) -> Result<Option<(R, Option<Reservation>)>, Error> {
        limit.bytes = limit.bytes.min(self.limit().bytes);
        let allowed = limit.bytes;
        match read(self.kv, &mut limit) {
            Ok(value) => Ok(Some((value, self.charge(allowed - limit.bytes)))),
            Err(ListError::Store(error)) => Err(error.into()),
            Err(_) => Ok(None),
        }
    }

    /// Accounts for a result, before the next read takes its limit.
    pub fn charge(&self, bytes: usize) -> Option<Reservation> {
        self.budget.charge_if_large(bytes)
    }

    /// A view of this state. If there is no memory for one, try again after
    /// [`wait_for_tree_view`](crate::ZooKeeper::wait_for_tree_view).
    pub fn view(&self) -> Option<PinnedView> {
        let view = (!self.budget.views.is_full()).then(|| self.kv.read_view())?;
        let _pins = self.budget.pin(&view);
        Some(PinnedView { view, _pins })
    }
}

impl Permit<'_> {
    /// Runs `read` between two entries. It is linearizable unless `serializable` allows this member's state.
    pub(crate) async fn read_latest<R: Send + 'static>(
        &self,
        serializable: bool,
        read: impl FnOnce(Latest<'_>) -> R + Send + 'static,
    ) -> Result<R, Error> {
        let budget = self.gate.budget.clone();
        let read = move |kv: &Kv| read(Latest::new(kv, &budget));
        self.store().read_on_node(serializable, read).await
    }

    /// Like `read_latest`, and charges the result. `None` if the read needs a view. Reads that
    /// turn out not to be small take turns: one change may wake a thousand of them.
    pub async fn read_quick<R: Send + 'static>(
        &self,
        serializable: bool,
        read: impl Fn(&Kv, &mut Limit) -> Result<R, ListError> + Clone + Send + 'static,
    ) -> Result<Option<(R, Option<Reservation>)>, Error> {
        let small = self.read_latest(serializable, {
            let read = read.clone();
            move |latest| latest.read_within(SMALL, read)
        });
        if let Some(found) = small.await?? {
            return Ok(Some(found));
        }
        self.read_in_turn(self.caller.address, move |latest| latest.read_within(QUICK, read))
            .await?
    }

    /// Runs a read of this member's state between two entries, when it is this client's turn.
    pub(crate) async fn read_in_turn<R: Send + 'static>(
        &self,
        client: Option<IpAddr>,
        read: impl FnOnce(Latest<'_>) -> R + Send + 'static,
    ) -> Result<R, Error> {
        let _turn = self.gate.node_turns.take(client).await;
        // A repair may have begun while the request waited.
        self.gate.ready().await?;
        self.read_latest(true, read).await
    }

    /// Runs a read of this member's state on a worker. It gets its view only when its turn has come, so the queue
    /// keeps no tables alive.
    pub async fn read_view<R: Send + 'static>(
        &self,
        kind: Work,
        read: impl FnOnce(&ReadView) -> Result<R, quorate_kv::Error> + Send + 'static,
    ) -> Result<R, Error> {
        let turn = self.gate.workers.turn(kind).await;
        let view = self.store().read(true, Kv::read_view).await?;
        Ok(turn.run(move || read(&view)).await??)
    }

    /// A view of this member's state, once there is memory for it.
    pub async fn pinned_view(&self) -> Result<PinnedView, Error> {
        loop {
            match self.read_latest(true, |latest| latest.view()).await? {
                Some(view) => return Ok(view),
                None => drop(self.gate.budget.views.reserve(Lane::Small, 1).await),
            }
        }
    }

    /// Runs a long read on a blocking thread, with memory for `copies` of its result. The size is not known
    /// beforehand, so the read is repeated with more memory until it fits. It returns how much memory to keep.
    pub async fn read_long<R: Send + 'static>(
        &self,
        view: PinnedView,
        copies: usize,
        read: impl Fn(&ReadView, Limit) -> Result<(R, usize), ListError> + Send + Sync + 'static,
    ) -> Result<(R, Reservation), Error> {
        let job = Arc::new((view, read));
        let max = self.gate.budget.responses.max(Lane::Large);
        let mut wanted = 4 * QUICK.bytes..=4 * QUICK.bytes;
        loop {
            let mut memory = self
                .gate
                .member
                .unless_stopping(self.gate.budget.reserve_whole(wanted))
                .await??;
            let granted = memory.bytes();
            let limit = Limit {
                bytes: granted / copies,
                ..Limit::NONE
            };
            let job = job.clone();
            let attempt = self
                .gate
                .workers
                .run(Work::Whole, move || match job.1(&job.0.view, limit) {
                    Ok((result, bytes)) => {
                        memory.shrink_to(bytes);
                        Ok(Some((result, memory)))
                    }
                    Err(ListError::Store(error)) => Err(error),
                    Err(_) => Ok(None),
                });
            match attempt.await?? {
                Some(result) => return Ok(result),
                None if granted >= max => {
                    return Err(self.gate.budget.refuse(MemoryError::Response).into());
                }
                None => wanted = max.min(granted + granted / 4)..=granted.saturating_mul(4),
            }
        }
    }

    /// Runs a read of this member's own, which has no limit, on a blocking thread.
    pub async fn scan_reserved<R: Send + 'static>(
        &self,
        scan: impl FnOnce(&ReadView) -> Result<R, ListError> + Send + 'static,
    ) -> Result<R, Error> {
        self.pinned_view().await?.scan(scan).await
    }
}

impl PinnedView {
    /// Runs a read without a limit, whose result is small, on a blocking thread.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub async fn scan<R: Send + 'static>(
        self,
        scan: impl FnOnce(&ReadView) -> Result<R, ListError> + Send + 'static,
    ) -> Result<R, Error> {
        blocking_read(move || match scan(&{ self }.view) {
            Ok(result) => Ok(result),
            Err(ListError::Store(error)) => Err(error),
            Err(_) => unreachable!("the scan has no limit"),
        })
        .await
    }
}
