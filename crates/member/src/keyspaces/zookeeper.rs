//! What the ZooKeeper front end needs of a replica: commands, reads within the memory budget, renewals, and the
//! effects of every applied entry. The tree has its own ACLs, so etcd's users and roles do not apply here.

pub(crate) mod activity;
pub(crate) mod sweeper;

use std::net::IpAddr;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use quorate_kv::zookeeper::{Command, Effect, FEATURE_LEVEL, Limit, Totals, Tree, lease_id};
use quorate_kv::{Kv, ListError};

use crate::gate::budget::{Lane, Reservation};
use crate::gate::caller::ANONYMOUS;
use crate::gate::views::{Latest, PinnedView};
use crate::records::activity::Client;
use crate::{Caller, Code, Common, Error};

/// Follows the tree. It is called while the state machine is locked, so it must be quick.
pub trait TreeObserver: Send + Sync {
    /// Whether authentication is enabled after the entry that was just applied. This is called for each entry that may
    /// have changed that, and before the effects of every entry, so no session begins before the observer knows it.
    fn auth_enabled(&self, is_enabled: bool);
    /// An entry with these effects was applied. No read has seen it yet. The end of a large session takes several calls.
    fn applied(&self, effects: &[Effect]);
    /// A batch of entries has ended.
    fn batch_applied(&self);
    /// A snapshot has replaced the store.
    fn store_replaced(&self);
    /// Whether clients are connected. Their reads are local, so this member should not lag then.
    fn has_clients(&self) -> bool;
    /// Whether the deletion of this node may notify a client. If not, its effect may have an ACL that allows nothing.
    fn is_watched(&self, _path: &Bytes) -> bool {
        true
    }
    /// The address of each connection that has watches, with their number.
    fn watches(&self) -> Vec<(Option<IpAddr>, u64)> {
        Vec::new()
    }
}

/// The requests of ZooKeeper's sessions. The tree has its own ACLs, so these take no [`Caller`].
#[derive(Clone)]
pub struct ZooKeeper {
    pub(crate) common: Common,
    pub(crate) state: Arc<Shared>,
}

impl Deref for ZooKeeper {
    type Target = Common;

    fn deref(&self) -> &Common {
        &self.common
    }
}

/// What the state machine and the requests share.
#[derive(Default)]
pub(crate) struct Shared {
    /// Set if the server listens for ZooKeeper clients.
    pub observer: OnceLock<Arc<dyn TreeObserver>>,
}

impl Shared {
    /// Passes on the effects that are too many to wait for the end of their entry.
    pub fn follow_large_changes(self: Arc<Self>, kv: &Kv) {
        let shared = self.clone();
        let take = move |effects: &[Effect]| {
            if let Some(tree) = shared.observer.get() {
                tree.applied(effects);
            }
        };
        let is_watched = move |path: &Bytes| self.observer.get().is_some_and(|tree| tree.is_watched(path));
        kv.stream_zookeeper_changes(take, is_watched);
    }
}

impl ZooKeeper {
    /// Sets the observer of the tree.
    ///
    /// # Panics
    /// If there is one already.
    pub fn observe_tree(&self, observer: Arc<dyn TreeObserver>) {
        assert!(
            self.state.observer.set(observer).is_ok(),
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
        self.member
            .check_level(FEATURE_LEVEL)
            .map_err(|_| Error::Refused {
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
        let permit = self.gate.admit_local(&ANONYMOUS).await?;
        self.member.check_level(FEATURE_LEVEL)?;
        self.gate.pace_write().await;
        permit.store().propose(command).await?;
        Ok(())
    }

    /// Runs `read` between two entries, on this member's state.
    ///
    /// # Errors
    /// If the node does not get to it in time. It has not run then.
    pub async fn read_tree<R: Send + 'static>(
        &self,
        read: impl FnOnce(Latest<'_>) -> R + Send + 'static,
    ) -> Result<R, Error> {
        let permit = self.gate.admit_local(&ANONYMOUS).await?;
        permit.read_latest(true, read).await
    }

    /// Like [`read_tree`](ZooKeeper::read_tree), for a read that may take milliseconds. Such reads take turns.
    pub async fn read_tree_in_turn<R: Send + 'static>(
        &self,
        client: Option<IpAddr>,
        read: impl FnOnce(Latest<'_>) -> R + Send + 'static,
    ) -> Result<R, Error> {
        let permit = self.gate.admit_local(&ANONYMOUS).await?;
        permit.read_in_turn(client, read).await
    }

    /// Waits until a view probably fits in memory.
    pub async fn wait_for_tree_view(&self) {
        self.gate.budget.views.reserve(Lane::Small, 1).await;
    }

    /// Runs a long read on a blocking thread, with the memory for its result. It may be repeated with a higher limit.
    ///
    /// # Errors
    /// [`MemoryError::Response`](crate::gate::budget::MemoryError::Response) if it never fits, or an error of the store.
    pub async fn read_tree_view(
        &self,
        view: PinnedView,
        read: impl Fn(Tree<'_>, Limit) -> Result<Vec<u8>, ListError> + Send + Sync + 'static,
    ) -> Result<(Vec<u8>, Reservation), Error> {
        let permit = self.gate.admit_local(&ANONYMOUS).await?;
        // The result exists twice while it is encoded.
        let long = permit.read_long(view, 2, move |view, limit| {
            let result = read(view.tree(), limit)?;
            let bytes = result.capacity();
            Ok((result, bytes))
        });
        long.await
    }

    /// Like [`sync`](crate::Common::sync). Returns a revision whose effects the observer has seen.
    ///
    /// # Errors
    /// If no majority confirms the leader in time.
    pub async fn sync_tree(&self) -> Result<i64, Error> {
        let permit = self.gate.admit_local(&ANONYMOUS).await?;
        permit.store().read_on_node(false, Kv::revision).await
    }

    /// Renews the leases of sessions in one round. Returns the seconds that each has left, or `None` if it has
    /// expired.
    ///
    /// # Errors
    /// If no leader confirms the renewal in time.
    pub async fn renew_sessions(self: &Arc<Self>, leases: &[i64]) -> Result<Vec<Option<i64>>, Error> {
        let permit = self.gate.admit_local(&ANONYMOUS).await?;
        crate::store::leases::renew(permit.store(), leases).await
    }

    /// Notes which client uses a session, for `quorate locks`.
    pub fn record_session_client(&self, session: i64, address: Option<IpAddr>) {
        self.records
            .lease_owners
            .record(&Arc::new(Client::new(address, None)), [lease_id(session)]);
    }

    /// Takes a view of the tree, and calls `also` between the same two entries.
    ///
    /// # Errors
    /// As for [`read_tree`](ZooKeeper::read_tree).
    pub async fn tree_view<R: Send + 'static>(
        &self,
        also: impl Fn() -> R + Clone + Send + 'static,
    ) -> Result<(PinnedView, R), Error> {
        loop {
            let also = also.clone();
            match self
                .read_tree(move |latest| Some((latest.view()?, also())))
                .await?
            {
                Some(found) => return Ok(found),
                None => self.wait_for_tree_view().await,
            }
        }
    }

    /// Counts the nodes and sessions on this member. This scans all of them on a blocking thread.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub async fn tree_totals(&self) -> Result<Totals, Error> {
        let permit = self.gate.admit_local(&ANONYMOUS).await?;
        permit.scan_reserved(|view| view.tree().totals()).await
    }
}
