//! What all services of a server share: the node, the configuration, the state of the background tasks. It
//! also has what every response needs: headers, the leader check.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use quorate::{Fatal, Handle, Membership, Status as NodeStatus};
use quorate_base::NodeId;
use quorate_kv::auth::ROOT;
use quorate_kv::{Applied, Command, Error, Kv, Requester};
use quorate_proto::etcdserverpb::{self as pb, ResponseHeader};
use tokio::sync::{Semaphore, mpsc, watch};
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

use crate::auth::{Authentication, Sender};
use crate::backup::archive::BackupState;
use crate::calls::Calls;
use crate::changes;
use crate::config::ServerConfig;
use crate::errors;
use crate::http::metrics::round_trips::RoundTrips;
use crate::http::probes::HealthChecks;
use crate::hub::HubClient;
use crate::leases::Leases;
use crate::list_threads::ListThreads;
use crate::machine::{KvMachine, StoreStatus};
use crate::members::{self, MemberAttributes};
use crate::shared_kv::SharedKv;

/// Without a leader for this many election timeouts, a member counts as cut off: etcd's number.
const LEADERLESS: u32 = 3;

/// Shared by all services of one server on one thread.
#[derive(Clone)]
pub(crate) struct Context {
    pub config: Arc<ServerConfig>,
    pub handle: Handle<KvMachine>,
    /// The store, on threads beside the node's.
    pub kv: Option<Arc<SharedKv>>,
    /// The node's status, which can be read without a copy.
    pub status: watch::Receiver<NodeStatus>,
    pub store_status: Arc<StoreStatus>,
    pub leases: Arc<Leases>,
    pub auth: Arc<Authentication>,
    pub hub: HubClient,
    pub attributes: Arc<MemberAttributes>,
    /// Whether this member has caught up since its start.
    pub ready: watch::Receiver<bool>,
    /// Ends the server with an error.
    pub fail: mpsc::Sender<Fatal>,
    /// Present if the server keeps an archive.
    pub backup: Option<Arc<BackupState>>,
    /// Limits how many clients get snapshots at a time, since each takes a thread.
    pub snapshots: Arc<Semaphore>,
    pub list_threads: ListThreads,
    /// Counts calls for the metrics.
    pub calls: Arc<Calls>,
    pub round_trips: Arc<RoundTrips>,
    pub health_checks: Arc<HealthChecks>,
    /// When the server started.
    pub started: SystemTime,
    /// Open client connections, for the metrics.
    pub connections: Arc<AtomicUsize>,
}

/// Where a read finds its rows.
#[derive(Clone, Copy)]
pub(crate) enum Rows {
    InMemory,
    /// Some rows may be on the disk. Such a read waits for its turn on the node's thread. On a client's
    /// thread, it would hold the store's lock while it reads the disk, and the node would wait for the lock.
    OnDisk,
}

impl Context {
    /// The same for the thread of another runtime.
    pub fn for_thread(&self, runtime: &tokio::runtime::Handle, kv: Arc<SharedKv>) -> Arc<Context> {
        Arc::new(Context {
            handle: self.handle.for_thread(runtime),
            kv: Some(kv),
            ..self.clone()
        })
    }

    /// A header with the store's present revision.
    pub fn header(&self) -> Option<ResponseHeader> {
        self.header_at(self.store_status.revision())
    }

    /// A header with a given revision.
    pub fn header_at(&self, revision: i64) -> Option<ResponseHeader> {
        Some(ResponseHeader {
            cluster_id: self.config.cluster,
            member_id: self.config.id.0,
            revision,
            raft_term: self.status.borrow().term.0,
        })
    }

    /// Who leads, if this member knows.
    pub fn leader(&self) -> Option<NodeId> {
        self.status.borrow().leader
    }

    /// Who belongs to the cluster, as known here.
    pub fn membership(&self) -> Arc<Membership> {
        self.status.borrow().membership.clone()
    }

    /// All members as clients are told.
    pub fn members(&self) -> Vec<pb::Member> {
        self.attributes.list(&self.membership())
    }

    /// Whether clients see this member as a learner.
    pub fn is_learner(&self) -> bool {
        members::is_learner(&self.status.borrow().membership, self.config.id)
    }

    /// Refuses what etcd's learners do not serve.
    pub fn check_learner(&self) -> Result<(), Status> {
        match self.is_learner() {
            true => Err(changes::not_for_learners()),
            false => Ok(()),
        }
    }

    /// Refuses a request that insists on a leader when none is known. A member that has just started looks
    /// for one first: etcd takes no clients before that, and its clients give up a watch that is refused so.
    pub async fn check_leader(&self, metadata: &MetadataMap) -> Result<(), Status> {
        if !requires_leader(metadata) || self.leader().is_some() {
            return Ok(());
        }
        if *self.ready.borrow() {
            return Err(errors::no_leader());
        }
        self.wait_for(&self.status, |now| now.leader.is_some() || now.stopping)
            .await
    }

    /// Admits a call that learners refuse: checks that this member is no learner, checks for a leader if the
    /// client insists on one, and waits until this member serves data. Returns the message and its sender.
    pub async fn admit<T>(&self, request: Request<T>) -> Result<(T, Sender), Status> {
        self.check_learner()?;
        self.admit_on_learner(request).await
    }

    /// The same for calls that learners serve.
    pub async fn admit_on_learner<T>(&self, request: Request<T>) -> Result<(T, Sender), Status> {
        self.check_leader(request.metadata()).await?;
        self.ready().await?;
        Ok(Sender::of(request))
    }

    /// Waits until this member has caught up after its start, but no longer than a request may take.
    pub async fn ready(&self) -> Result<(), Status> {
        if *self.ready.borrow() {
            return Ok(());
        }
        self.wait_for(&self.ready, |ready| *ready).await
    }

    /// Waits for something, but no longer than a request may take.
    async fn wait_for<T>(
        &self,
        what: &watch::Receiver<T>,
        is_there: impl FnMut(&T) -> bool,
    ) -> Result<(), Status> {
        let mut what = what.clone();
        match tokio::time::timeout(self.config.request_timeout(), what.wait_for(is_there)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(errors::stopped()),
            Err(_) if self.leader().is_none() => Err(errors::no_leader()),
            Err(_) => Err(errors::timed_out()),
        }
    }

    /// Replicates the command of a client.
    pub async fn propose(&self, command: &Command, sender: &Sender) -> Result<Applied, Status> {
        let who = self.requester(sender).await?;
        self.propose_encoded(command.encode_from(who.as_ref())).await
    }

    /// Replicates a command of this member itself. As in etcd it counts as one of `root`.
    pub async fn propose_own(&self, command: &Command) -> Result<Applied, Status> {
        let root = self.auth.is_enabled().then(|| Requester {
            user: ROOT.to_owned(),
            revision: self.auth.state().revision(),
        });
        self.propose_encoded(command.encode_from(root.as_ref())).await
    }

    async fn propose_encoded(&self, command: Bytes) -> Result<Applied, Status> {
        let applied = self.handle.propose(command).await.map_err(errors::of_propose)?;
        applied.map_err(|error| errors::of_kv(&error))
    }

    /// Reads this member's state. The read is linearizable unless `serializable` allows a state that may be
    /// stale.
    pub async fn read<R: Send + 'static>(
        &self,
        serializable: bool,
        look: impl FnOnce(&Kv) -> R + Send + 'static,
    ) -> Result<R, Status> {
        let mut serializable = serializable;
        if let Some(kv) = &self.kv {
            if !serializable {
                self.handle.catch_up().await.map_err(errors::of_read)?;
            }
            if let Some(kv) = kv.try_read() {
                return Ok(look(&kv));
            }
            // The state here now includes what a linearizable read must see.
            serializable = true;
        }
        self.read_on_node(serializable, look).await
    }

    /// The same on the node's thread.
    async fn read_on_node<R: Send + 'static>(
        &self,
        serializable: bool,
        look: impl FnOnce(&Kv) -> R + Send + 'static,
    ) -> Result<R, Status> {
        let look = |machine: &KvMachine| look(&machine.kv());
        let looked = if serializable {
            self.handle.local(look).await
        } else {
            self.handle.read(look).await
        };
        looked.map_err(errors::of_read)
    }

    /// Reads for a client. `look` checks that the user may read this.
    pub async fn read_for<R: Send + 'static>(
        &self,
        mut sender: Sender,
        serializable: bool,
        rows: Rows,
        look: impl FnOnce(&Kv, Option<&Requester>) -> Result<R, Error> + Send + 'static,
    ) -> Result<R, Status> {
        if self.auth.is_enabled() {
            self.await_token(&mut sender).await?;
        }
        let auth = self.auth.clone();
        let look = move |kv: &Kv| {
            let who = auth.requester(&sender, kv.auth())?;
            look(kv, who.as_ref())
        };
        let found = match rows {
            Rows::InMemory => self.read(serializable, look).await?,
            Rows::OnDisk => self.read_on_node(serializable, look).await?,
        };
        found.map_err(|error| errors::of_kv(&error))
    }

    /// Whether this member's own disk is full.
    pub fn disk_full(&self) -> bool {
        self.store_status.disk_full() || self.status.borrow().space != quorate::Space::Ok
    }

    /// For requests that would grow the stores. Refuses them while this member's disk is full, or while the
    /// NOSPACE alarm of any member is on. As in etcd, an invalid token is refused first.
    pub async fn check_space(&self, sender: &Sender) -> Result<(), Status> {
        if self.store_status.no_space_alarm() || self.disk_full() {
            self.requester(sender).await?;
            return Err(errors::no_space());
        }
        Ok(())
    }

    /// After this time without a leader, a member counts as cut off.
    pub fn cut_off_after(&self) -> Duration {
        self.config.election * LEADERLESS
    }

    /// Completes when there has been no leader for [`cut_off_after`](Context::cut_off_after).
    pub async fn leaderless(&self) {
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
    pub async fn leadership_changed(&self, at_most: Duration) {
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
) -> Result<R, Status> {
    match tokio::task::spawn_blocking(read).await {
        Ok(found) => found.map_err(|error| errors::of_kv(&error)),
        Err(error) => Err(Status::internal(format!("etcdserver: the read failed: {error}"))),
    }
}

/// Whether the client wants to be refused, and its streams cancelled, when there is no leader.
pub(crate) fn requires_leader(metadata: &MetadataMap) -> bool {
    metadata.get("hasleader").is_some_and(|value| value == "true")
}

/// The error if the store answers a command with another command's response. That would be a bug: each
/// command has its own kind of [`quorate_kv::Response`].
pub(crate) fn mismatched_response<T>() -> Result<Response<T>, Status> {
    Err(Status::internal(
        "etcdserver: the state machine answered another kind of request",
    ))
}
