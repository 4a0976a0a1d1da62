//! The gate: lifecycle, authentication, admission, memory and the audit log. It owns the store, and a request gets to
//! that only with a [`Permit`](permit::Permit).

mod admission;
pub mod audit;
pub(crate) mod auth;
pub mod budget;
pub(crate) mod caller;
pub(crate) mod capacity;
pub(crate) mod disks;
mod dispute;
pub(crate) mod flow_control;
pub(crate) mod lifecycle;
pub(crate) mod list_threads;
mod node_turns;
pub(crate) mod permit;
pub(crate) mod views;
pub(crate) mod waiters;
mod wake_turns;
pub(crate) mod workers;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use quorate_kv::auth::ROOT;
use quorate_kv::{Applied, Command, Requester, keyspace};
use tokio::runtime::Handle as Runtime;
use tokio::sync::watch;

use crate::store::Store;
use crate::store::member::MemberState;
use crate::{Error, Lifecycle};
use auth::Authentication;
use budget::{Budget, Lane};
use disks::Disks;
use flow_control::FlowControl;
use list_threads::ListThreads;
use waiters::Waiters;
use workers::Workers;

#[derive(Clone)]
pub struct Gate {
    store: Store,
    pub member: Arc<MemberState>,
    pub lifecycle: watch::Receiver<Lifecycle>,
    pub auth: Arc<Authentication>,
    pub budget: Arc<Budget>,
    auditor: Option<Arc<audit::Auditor>>,
    pub(crate) disks: Arc<Disks>,
    pub(crate) flow_control: Arc<FlowControl>,
    node_turns: Arc<node_turns::NodeTurns>,
    pub waiters: Arc<Waiters>,
    wake_turns: Arc<wake_turns::WakeTurns>,
    pub workers: Arc<Workers>,
    pub(crate) list_threads: ListThreads,
    ignores_disputes: bool,
}

impl fmt::Debug for Gate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gate").finish_non_exhaustive()
    }
}

impl Gate {
    pub(crate) fn new(
        store: Store,
        lifecycle: watch::Receiver<Lifecycle>,
        auth: Arc<Authentication>,
        budget: Arc<Budget>,
        waiters: Arc<Waiters>,
        audit_log: Option<Arc<audit::AuditLog>>,
    ) -> Gate {
        let auditor = |log| audit::Auditor {
            log,
            auth: auth.clone(),
            member: store.member.config.name.clone(),
        };
        Gate {
            auditor: audit_log.map(auditor).map(Arc::new),
            member: store.member.clone(),
            flow_control: Arc::new(FlowControl::new(store.member.config.timeout)),
            store,
            lifecycle,
            auth,
            budget,
            disks: Arc::default(),
            node_turns: Arc::default(),
            waiters,
            wake_turns: Arc::default(),
            workers: Arc::new(Workers::new()),
            list_threads: ListThreads::new(),
            ignores_disputes: false,
        }
    }

    /// The same gate, for the thread of another runtime.
    pub fn for_thread(&self, runtime: &Runtime) -> Gate {
        Gate {
            store: self.store.for_thread(runtime),
            ..self.clone()
        }
    }

    /// The store without a permit, for the member's own work. The architecture test lists who may use it.
    pub fn own_store(&self) -> &Store {
        &self.store
    }

    /// Replicates a command of this member itself. As in etcd it counts as one of `root`.
    pub async fn propose_own(&self, command: &Command) -> Result<Applied, Error> {
        let root = self.auth.is_enabled().then(|| Requester {
            user: ROOT.to_owned(),
            revision: self.auth.state().revision(),
        });
        self.store.propose(command.encode_from(root.as_ref())).await
    }

    /// Whether other keyspaces depend on etcd's compaction, because the upgrade from version 0.1.2 is not finalized.
    pub fn shares_history(&self) -> bool {
        self.auth.state().has_reserved_keys() && !self.has_keyspace_level()
    }

    /// Whether the level is committed, so that no member can be rolled back any more.
    pub fn has_keyspace_level(&self) -> bool {
        self.store.handle.feature_level() >= keyspace::FEATURE_LEVEL
    }

    /// Call this before a command whose effect depends on whether the keyspaces are [separate](keyspace::Horizons).
    pub async fn adopt_keyspace_rules(&self) -> Result<(), Error> {
        if self.auth.state().has_reserved_keys() && !self.shares_history() {
            Box::pin(self.separate_keyspaces()).await?;
        }
        Ok(())
    }

    /// The upgrade must be finalized.
    pub async fn separate_keyspaces(&self) -> Result<(), Error> {
        if !self.member.store_status.keyspaces_are_separate.load(Relaxed) {
            self.store
                .propose(keyspace::Command::Separate.encode(None))
                .await?;
        }
        Ok(())
    }

    /// Waits behind the requests that are waiting for memory for their responses and views.
    pub async fn wait_for_memory(&self) {
        self.budget.responses.reserve(Lane::Small, 0).await;
        self.budget.views.reserve(Lane::Small, 0).await;
    }

    /// Completes when the store holds data of another protocol than etcd's.
    pub async fn reserved_keys_in_use(&self) {
        let mut auth = self.auth.subscribe();
        let found = auth.wait_for(|auth| auth.has_reserved_keys()).await.is_ok();
        assert!(found, "the replica keeps the sender");
    }
}
