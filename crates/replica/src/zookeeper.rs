//! What the ZooKeeper front end needs of a replica: commands, reads within the memory budget, renewals, and the
//! effects of every applied entry. The tree has its own ACLs, so etcd's users and roles do not apply here.

pub(crate) mod sweeper;

use std::sync::Arc;

use bytes::Bytes;
use quorate_kv::zookeeper::{Command, Effect, FEATURE_LEVEL, Limit, Totals, Tree};
use quorate_kv::{Kv, ListError, ReadView};

use crate::budget::{Budget, Lane, MemoryError, Reservation, UNACCOUNTED_BYTES};
use crate::replica::blocking_read;
use crate::{Caller, Code, Error, Replica};

/// The work of reads between two entries. It allows for the largest node.
const QUICK: Limit = Limit {
    rows: 10_000,
    bytes: (1 << 20) + UNACCOUNTED_BYTES,
};

/// Follows the tree. It is called while the state machine is locked, so it must be quick.
pub trait TreeObserver: Send + Sync {
    /// An entry with these effects was applied. No read has seen it yet.
    fn applied(&self, effects: &[Effect]);
    /// A batch of entries has ended.
    fn batch_applied(&self);
    /// A snapshot has replaced the store.
    fn store_replaced(&self);
    /// Whether clients are connected. Their reads are local, so this member should not lag then.
    fn has_clients(&self) -> bool;
}

/// The store between two entries.
pub struct LatestTree<'a> {
    kv: &'a Kv,
    budget: &'a Budget,
}

/// The tree at one revision, for a long read.
#[derive(Debug)]
pub struct TreeView {
    view: ReadView,
    _pins: Vec<Arc<Reservation>>,
}

impl LatestTree<'_> {
    /// The tree.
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
        (bytes > UNACCOUNTED_BYTES).then(|| self.budget.charge_response(bytes))
    }

    /// A view of this state. If there is no memory for one, try again after [`Replica::wait_for_tree_view`].
    pub fn view(&self) -> Option<TreeView> {
        let view = (!self.budget.views.is_full()).then(|| self.kv.read_view())?;
        let _pins = self.budget.pin(&view);
        Some(TreeView { view, _pins })
    }
}

impl Replica {
    /// Sets the observer of the tree.
    ///
    /// # Panics
    /// If there is one already.
    pub fn observe_tree(&self, observer: Arc<dyn TreeObserver>) {
        assert!(
            self.tree_observer.set(observer).is_ok(),
            "a replica has one ZooKeeper front end"
        );
    }

    /// Checks that this member can serve a session now. Without a leader it fails at once, so that the client
    /// tries another member.
    ///
    /// # Errors
    /// If it cannot.
    pub async fn admit_session(&self) -> Result<(), Error> {
        let caller = Caller {
            require_leader: true,
            ..Caller::default()
        };
        self.admit(&caller).await?;
        self.check_level(FEATURE_LEVEL).map_err(|_| Error::Refused {
            code: Code::FailedPrecondition,
            message: "upgrade every member before you connect ZooKeeper clients".into(),
        })
    }

    /// Replicates an encoded [`Command`]. When this succeeds, the observer has seen its effects.
    ///
    /// # Errors
    /// See [`Error`].
    ///
    /// # Panics
    /// If it is another kind of command.
    pub async fn propose_to_tree(&self, command: Bytes) -> Result<(), Error> {
        assert!(
            Command::is_encoded_in(&command),
            "etcd's commands need authorization"
        );
        self.check_level(FEATURE_LEVEL)?;
        self.flow_control.admit().await;
        self.handle.propose(command).await??;
        Ok(())
    }

    /// Runs `read` between two entries, on this member's state.
    ///
    /// # Errors
    /// If the node does not get to it in time. It has not run then.
    pub async fn read_tree<R: Send + 'static>(
        &self,
        read: impl FnOnce(LatestTree<'_>) -> R + Send + 'static,
    ) -> Result<R, Error> {
        let budget = self.budget.clone();
        let result = self.handle.local(move |machine| {
            let (kv, budget) = (&*machine.kv(), &*budget);
            read(LatestTree { kv, budget })
        });
        Ok(result.await?)
    }

    /// Waits until a view probably fits in memory.
    pub async fn wait_for_tree_view(&self) {
        self.budget.views.reserve(Lane::Small, 1).await;
    }

    /// Runs a long read on a blocking thread, with the memory for its result. The size is not known beforehand, so
    /// the read is repeated with more memory until it fits.
    ///
    /// # Errors
    /// [`MemoryError::Response`] if it never fits, or an error of the store.
    pub async fn read_tree_view(
        &self,
        view: TreeView,
        read: impl Fn(Tree<'_>, Limit) -> Result<Vec<u8>, ListError> + Send + Sync + 'static,
    ) -> Result<(Vec<u8>, Reservation), Error> {
        let job = Arc::new((view, read));
        let (pool, mut wanted) = (&self.budget.responses, 4 * QUICK.bytes);
        loop {
            let mut memory = pool.reserve(Lane::Large, wanted).await;
            // The result exists twice while it is encoded.
            let limit = Limit {
                bytes: memory.bytes() / 2,
                ..Limit::NONE
            };
            let job = job.clone();
            let attempt = blocking_read(move || match job.1(job.0.view.tree(), limit) {
                Ok(result) => {
                    memory.shrink_to(result.capacity());
                    Ok(Some((result, memory)))
                }
                Err(ListError::Store(error)) => Err(error),
                Err(_) => Ok(None),
            });
            match attempt.await? {
                Some(result) => return Ok(result),
                None if wanted >= pool.max(Lane::Large) => {
                    return Err(self.budget.refuse(MemoryError::Response).into());
                }
                None => wanted = wanted.saturating_mul(4),
            }
        }
    }

    /// Like [`sync`](Replica::sync). Returns a revision whose effects the observer has seen.
    ///
    /// # Errors
    /// If no majority confirms the leader in time.
    pub async fn sync_tree(&self) -> Result<i64, Error> {
        Ok(self.handle.read(|machine| machine.kv().revision()).await?)
    }

    /// Renews the leases of sessions in one round. Returns the seconds that each has left, or `None` if it has
    /// expired.
    ///
    /// # Errors
    /// If no leader confirms the renewal in time.
    pub async fn renew_sessions(self: &Arc<Self>, leases: &[i64]) -> Result<Vec<Option<i64>>, Error> {
        crate::leases::renew(self, leases).await
    }

    /// Counts the nodes and sessions on this member. This scans all of them on a blocking thread.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub async fn tree_totals(&self) -> Result<Totals, Error> {
        self.scan_tree(|tree| tree.totals()).await
    }

    async fn scan_tree<R: Send + 'static>(
        &self,
        scan: impl FnOnce(Tree<'_>) -> Result<R, ListError> + Send + 'static,
    ) -> Result<R, Error> {
        let view = loop {
            match self.read_tree(|latest| latest.view()).await? {
                Some(view) => break view,
                None => self.wait_for_tree_view().await,
            }
        };
        blocking_read(move || match scan(view.view.tree()) {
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
