//! [`Replica`]: the state that all requests share, and the two paths that they take: a proposal through the
//! log, or a read of the store.

use std::fmt;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use quorate::{Fatal, Handle, Membership, Status as NodeStatus};
use quorate_base::{NodeId, Term};
use quorate_kv::auth::ROOT;
use quorate_kv::{Applied, Command, Kv, Requester};
use tokio::runtime::Handle as Runtime;
use tokio::sync::{Semaphore, mpsc, watch};

use crate::cluster::members::{self, MemberAttributes};
use crate::diagnostics::operator::Questions;
use crate::diagnostics::scan::ScanLimits;
use crate::gate::auth::Authentication;
use crate::gate::budget::Budget;
use crate::gate::flow_control::FlowControl;
use crate::gate::list_threads::ListThreads;
use crate::keyspaces::etcd::hub::HubClient;
use crate::options::NodeConfig;
use crate::records::activity::Activity;
use crate::records::events::EventLog;
use crate::records::journal::Journal;
use crate::store::deferred::Deferred;
use crate::store::leases::Leases;
use crate::store::machine::{KvMachine, StoreStatus};
use crate::store::shared_kv::SharedKv;
use crate::{Caller, Error, Lifecycle, MemberInfo, Options, TreeObserver};

/// Without a leader for this many election timeouts, a member counts as cut off: etcd's number.
const LEADERLESS: u32 = 3;

/// One member of a replicated key-value store. [`Replica::start`] creates it.
///
/// Methods that take a [`Caller`] serve clients. The others are for the process itself and check nothing.
#[derive(Clone)]
pub struct Replica {
    pub(crate) config: Arc<NodeConfig>,
    pub(crate) options: Arc<Options>,
    pub(crate) handle: Handle<KvMachine>,
    pub(crate) kv: Arc<SharedKv>,
    /// Whether requests run on a thread other than the node's, and so read `kv` directly.
    pub(crate) off_thread: bool,
    /// The node's status, which can be read without a copy.
    pub(crate) status: watch::Receiver<NodeStatus>,
    pub(crate) store_status: Arc<StoreStatus>,
    pub(crate) disks: Arc<crate::cluster::space::full_disk::Disks>,
    pub(crate) leases: Arc<Leases>,
    pub(crate) auth: Arc<Authentication>,
    pub(crate) hub: HubClient,
    pub(crate) attributes: Arc<MemberAttributes>,
    pub(crate) lifecycle: watch::Receiver<Lifecycle>,
    /// Stops the member with an error.
    pub(crate) fail: mpsc::Sender<Fatal>,
    /// Limits how many clients get snapshots at a time, since each takes a thread.
    pub(crate) snapshots: Arc<Semaphore>,
    pub(crate) list_threads: ListThreads,
    pub(crate) budget: Arc<Budget>,
    pub(crate) deferred: Arc<Deferred>,
    pub(crate) flow_control: Arc<FlowControl>,
    pub(crate) scan_limits: Arc<ScanLimits>,
    pub(crate) questions: Arc<Questions>,
    pub(crate) activity: Arc<Activity>,
    pub(crate) events: Arc<EventLog>,
    pub(crate) journal: Arc<Journal>,
    pub(crate) consul: Arc<crate::keyspaces::consul::Shared>,
    pub(crate) tree_observer: Arc<OnceLock<Arc<dyn TreeObserver>>>,
}

impl fmt::Debug for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replica")
            .field("config", &self.config)
            .finish_non_exhaustive()
    }
}

/// A result, with the store's revision at the time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply<T> {
    /// The store's revision.
    pub revision: i64,
    /// The result.
    pub value: T,
}

/// Where a read finds its rows.
#[derive(Clone, Copy)]
pub(crate) enum Rows {
    InMemory,
    /// Some rows may be on the disk. Such a read waits for its turn on the node's thread. On a client's
    /// thread, it would hold the store's lock while it reads the disk, and the node would wait for the lock.
    OnDisk,
}

impl Replica {
    /// The same member, for requests on the thread of another runtime.
    pub fn for_thread(&self, runtime: &Runtime) -> Arc<Replica> {
        Arc::new(Replica {
            handle: self.handle.for_thread(runtime),
            off_thread: true,
            ..self.clone()
        })
    }

    /// The Raft node. It bypasses admission and authorization.
    pub fn node(&self) -> &Handle<KvMachine> {
        &self.handle
    }

    /// This member's ID, as recorded in its data directory.
    pub fn id(&self) -> NodeId {
        self.config.id
    }

    /// The cluster's ID, as recorded in the data directory.
    pub fn cluster_id(&self) -> u64 {
        self.config.cluster
    }

    /// The data directory.
    pub fn data_dir(&self) -> &Path {
        &self.config.data_dir
    }

    /// The size of the largest request, in bytes.
    pub fn max_request_bytes(&self) -> usize {
        self.config.max_request_bytes
    }

    /// The memory budget, from which front ends reserve for requests and responses.
    pub fn budget(&self) -> &Budget {
        &self.budget
    }

    /// The store's revision on this member.
    pub fn revision(&self) -> i64 {
        self.store_status.revision()
    }

    /// The current Raft term.
    pub fn term(&self) -> Term {
        self.status.borrow().term
    }

    /// The leader, if this member knows one.
    pub fn leader(&self) -> Option<NodeId> {
        self.status.borrow().leader
    }

    /// The members as known here. Clients get them from [`list_members`](Replica::list_members).
    pub fn members_unchecked(&self) -> Vec<MemberInfo> {
        self.members_of(&self.membership())
    }

    /// Whether clients see this member as a learner.
    pub fn is_learner(&self) -> bool {
        members::is_learner(&self.status.borrow().membership, self.config.id)
    }

    /// Whether this member is shutting down.
    pub fn is_stopping(&self) -> bool {
        self.status.borrow().stopping
    }

    /// Completes when this member begins to shut down.
    pub async fn stopping(&self) {
        // An error means that the node is gone already.
        let _ = self.status.clone().wait_for(|now| now.stopping).await;
    }

    /// Waits until this member has applied every write that was acknowledged before the call.
    ///
    /// # Errors
    /// If no majority confirms the leader in time.
    pub async fn sync(&self) -> Result<(), Error> {
        Ok(self.handle.read(|_| ()).await?)
    }

    /// Reads this member's state without admission or authorization. The read is linearizable unless
    /// `serializable` allows a stale state. `look` may run on the node's thread and must be quick.
    ///
    /// # Errors
    /// If the node does not get to the read in time.
    pub async fn read_unchecked<R: Send + 'static>(
        &self,
        serializable: bool,
        look: impl FnOnce(&Kv) -> R + Send + 'static,
    ) -> Result<R, Error> {
        let mut serializable = serializable;
        if self.off_thread {
            if !serializable {
                self.handle.catch_up().await?;
            }
            if let Some(kv) = self.kv.try_read() {
                return Ok(look(&kv));
            }
            // The state here now includes what a linearizable read must see.
            serializable = true;
        }
        self.read_on_node(serializable, look).await
    }

    /// The same on the node's thread.
    pub(crate) async fn read_on_node<R: Send + 'static>(
        &self,
        serializable: bool,
        look: impl FnOnce(&Kv) -> R + Send + 'static,
    ) -> Result<R, Error> {
        let look = |machine: &KvMachine| look(&machine.kv());
        let looked = if serializable {
            self.handle.local(look).await
        } else {
            self.handle.read(look).await
        };
        Ok(looked?)
    }

    /// Reads for a client. `look` checks that the user may read this.
    pub(crate) async fn read_for<R: Send + 'static>(
        &self,
        caller: &Caller,
        serializable: bool,
        rows: Rows,
        look: impl FnOnce(&Kv, Option<&Requester>) -> Result<R, quorate_kv::Error> + Send + 'static,
    ) -> Result<R, Error> {
        self.ready().await?;
        let signer = if self.auth.is_enabled() {
            self.await_token(&caller.credentials).await?
        } else {
            None
        };
        let (auth, credentials) = (self.auth.clone(), caller.credentials.clone());
        let look = move |kv: &Kv| {
            let who = auth.requester(&credentials, signer, kv.auth())?;
            look(kv, who.as_ref())
        };
        let found = match rows {
            Rows::InMemory => self.read_unchecked(serializable, look).await?,
            Rows::OnDisk => self.read_on_node(serializable, look).await?,
        };
        Ok(found?)
    }

    /// Replicates the command of a client.
    pub(crate) async fn propose(&self, command: &Command, caller: &Caller) -> Result<Applied, Error> {
        let who = self.requester(caller).await?;
        self.propose_encoded(command.encode_from(who.as_ref())).await
    }

    /// Replicates a command of this member itself. As in etcd it counts as one of `root`.
    pub(crate) async fn propose_own(&self, command: &Command) -> Result<Applied, Error> {
        let root = self.auth.is_enabled().then(|| Requester {
            user: ROOT.to_owned(),
            revision: self.auth.state().revision(),
        });
        self.propose_encoded(command.encode_from(root.as_ref())).await
    }

    async fn propose_encoded(&self, command: Bytes) -> Result<Applied, Error> {
        Ok(self.handle.propose(command).await??)
    }

    /// Who belongs to the cluster, as known here.
    pub(crate) fn membership(&self) -> Arc<Membership> {
        self.status.borrow().membership.clone()
    }

    /// Whether this member's own disk is full.
    pub(crate) fn disk_full(&self) -> bool {
        self.store_status.disk_full() || self.status.borrow().space != quorate::Space::Ok
    }

    /// After this time without a leader, a member counts as cut off.
    pub(crate) fn cut_off_after(&self) -> Duration {
        self.config.election * LEADERLESS
    }

    /// Completes when there has been no leader for [`cut_off_after`](Replica::cut_off_after).
    pub(crate) async fn leaderless(&self) {
        let mut status = self.status.clone();
        loop {
            if status.wait_for(|now| now.leader.is_none()).await.is_err() {
                return;
            }
            let back = status.wait_for(|now| now.leader.is_some());
            if tokio::time::timeout(self.cut_off_after(), back).await.is_err() {
                return;
            }
        }
    }

    /// Waits until the leader or the term changes, but no longer than `at_most`.
    pub(crate) async fn leadership_changed(&self, at_most: Duration) {
        let mut status = self.status.clone();
        let leadership = |now: &NodeStatus| (now.leader, now.term);
        let before = leadership(&status.borrow_and_update());
        let changed = status.wait_for(|now| leadership(now) != before || now.stopping);
        // Whether it changed or time is up, the caller looks again.
        let _ = tokio::time::timeout(at_most, changed).await;
    }
}

/// Runs a read on tokio's blocking threads. It may take long, and holds up no other request there.
pub(crate) async fn blocking_read<R: Send + 'static>(
    read: impl FnOnce() -> Result<R, quorate_kv::Error> + Send + 'static,
) -> Result<R, Error> {
    match tokio::task::spawn_blocking(read).await {
        Ok(found) => Ok(found?),
        Err(error) => Err(Error::Internal(format!("etcdserver: the read failed: {error}"))),
    }
}
