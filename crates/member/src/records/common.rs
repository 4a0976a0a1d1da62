//! [`Common`]: what every handle offers. The store and the gate implement it.

mod liveness;

use std::path::Path;
use std::sync::Arc;

use quorate::Handle;
use quorate_base::{NodeId, Term};
use quorate_kv::{Alarm, Kv};

use crate::gate::Gate;
use crate::gate::audit::{AuditLog, Details, Operation, Record};
use crate::gate::budget::Budget;
use crate::gate::caller::ANONYMOUS;
use crate::gate::workers::Work;
use crate::records::Records;
use crate::store::Store;
use crate::store::machine::KvMachine;
use crate::store::member::MemberState;
use crate::{Caller, Error, Lifecycle, Options};

/// etcd's default for `--max-request-bytes`.
const DEFAULT_REQUEST_BYTES: usize = 3 << 19;
/// What a command may add to a request: the client's identities, or a restored node's stat and ACL.
const HEADROOM: usize = 20 << 10;

/// The identity, state, admission and memory budget of a member, as one thread uses them. Every handle dereferences
/// to this. It reveals no keys.
#[derive(Clone)]
pub struct Common {
    pub(crate) options: Arc<Options>,
    pub(crate) member: Arc<MemberState>,
    pub(crate) gate: Gate,
    pub(crate) records: Records,
}

/// A result, with the store's revision at the time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply<T> {
    /// The store's revision.
    pub revision: i64,
    /// The result.
    pub value: T,
}

impl Common {
    /// See [`Gate::own_store`](crate::gate::Gate::own_store).
    pub(crate) fn own_store(&self) -> &Store {
        self.gate.own_store()
    }

    /// The Raft node. It bypasses admission and authorization.
    pub(crate) fn node(&self) -> &Handle<KvMachine> {
        &self.own_store().handle
    }

    /// The cluster's ID, as recorded in the data directory.
    pub fn cluster_id(&self) -> u64 {
        self.member.config.cluster
    }

    /// The data directory.
    pub fn data_dir(&self) -> &Path {
        &self.member.config.data_dir
    }

    /// The size of the largest request, in bytes.
    pub fn max_request_bytes(&self) -> usize {
        self.member.config.max_request_bytes
    }

    /// The limit on requests, if the operator has raised it. It then replaces ZooKeeper's and Consul's lower defaults.
    pub fn raised_request_limit(&self) -> Option<usize> {
        (self.max_request_bytes() > DEFAULT_REQUEST_BYTES).then(|| self.max_request_bytes() - HEADROOM)
    }

    /// Encodes or decodes a large message on a thread that serves no requests.
    ///
    /// # Errors
    /// If `work` panics.
    pub async fn convert<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        self.gate.workers.run(Work::Convert, work).await
    }

    /// Completes when a request that the change at this revision has woken may continue. Such requests take turns.
    pub async fn wait_turn(&self, revision: i64) {
        self.gate.wait_turn(revision).await;
    }

    /// The memory budget, from which front ends reserve for requests and responses.
    pub fn budget(&self) -> &Budget {
        &self.gate.budget
    }

    /// Opens the audit record of a request. The request methods of etcd's and Consul's handles do this themselves.
    pub fn audit(
        &self,
        operation: Operation,
        caller: &Caller,
        describe: impl FnOnce(&mut Details),
    ) -> Record {
        self.gate.audit(operation, caller, describe)
    }

    /// The audit log, if there is one.
    pub fn audit_log(&self) -> Option<&AuditLog> {
        self.options.audit_log.as_deref()
    }

    /// This member's ID, as recorded in its data directory.
    pub fn id(&self) -> NodeId {
        self.member.id()
    }

    /// The store's revision on this member.
    pub fn revision(&self) -> i64 {
        self.member.revision()
    }

    /// The current Raft term.
    pub fn term(&self) -> Term {
        self.member.term()
    }

    /// The leader, if this member knows one.
    pub fn leader(&self) -> Option<NodeId> {
        self.member.leader()
    }

    /// Whether clients see this member as a learner.
    pub fn is_learner(&self) -> bool {
        self.member.is_learner()
    }

    /// Whether this member is shutting down.
    pub fn is_stopping(&self) -> bool {
        self.member.is_stopping()
    }

    /// Completes when this member begins to shut down.
    pub async fn stopping(&self) {
        self.member.stopping().await
    }

    /// This member's name.
    pub fn name(&self) -> &str {
        &self.member.config.name
    }

    /// Waits until this member has applied every write that was acknowledged before the call.
    ///
    /// # Errors
    /// If no majority confirms the leader in time.
    pub async fn sync(&self) -> Result<(), Error> {
        self.own_store().sync().await
    }

    /// See [`Unchecked::read_unchecked`](crate::Unchecked::read_unchecked).
    pub(crate) async fn read_unchecked<R: Send + 'static>(
        &self,
        serializable: bool,
        look: impl FnOnce(&Kv) -> R + Send + 'static,
    ) -> Result<R, Error> {
        self.own_store().read(serializable, look).await
    }

    /// This member's state. Once it is [`Lifecycle::Ready`], only a repair changes it.
    pub fn lifecycle(&self) -> Lifecycle {
        self.gate.lifecycle()
    }

    /// Completes when this member answers requests from its store, or has stopped before that.
    pub async fn serving(&self) {
        self.gate.serving().await
    }

    /// Whether this member's disk is full, or the member has not recovered from that yet.
    pub fn is_disk_full(&self) -> bool {
        self.gate.is_disk_full()
    }

    /// Whether this member has applied an alarm that is still raised.
    pub fn has_alarm(&self) -> bool {
        self.member.store_status.corrupt_alarm() || self.member.store_status.no_space_alarm()
    }

    /// Whether this member refuses clients because its disk is full and others can serve them.
    pub fn is_withdrawn(&self) -> bool {
        self.gate.is_withdrawn()
    }

    /// Adds the NOSPACE alarms that are in force although too few members have the space to commit them.
    pub fn with_pending_alarms(&self, alarms: Vec<Alarm>) -> Vec<Alarm> {
        self.gate.with_pending_alarms(alarms)
    }

    /// Why this member refuses to serve data, if it does. A member under repair gives the error of a joining one,
    /// which tells clients of all versions that the request was not executed.
    pub fn refusal(&self) -> Option<Error> {
        self.gate.refusal()
    }

    /// Completes when this member has a [`refusal`](Common::refusal).
    pub async fn refusing(&self) -> Error {
        self.gate.refusing().await
    }

    /// Checks that this member is not a learner and knows a leader if the caller requires one, then waits until
    /// it has caught up after its start.
    ///
    /// The request methods do this themselves. A front end needs it only before an error of its own, or for an
    /// operation that it composes of several requests.
    ///
    /// # Errors
    /// If this member does not serve the request.
    pub async fn admit(&self, caller: &Caller) -> Result<(), Error> {
        self.gate.admit(caller).await.map(drop)
    }

    /// Like [`admit`](Common::admit), but learners serve a read that is `serializable`.
    ///
    /// # Errors
    /// If this member does not serve the request.
    pub async fn admit_read(&self, caller: &Caller, serializable: bool) -> Result<(), Error> {
        self.gate.admit_read(caller, serializable).await.map(drop)
    }

    /// Like [`admit`](Common::admit), for a request that needs the `root` role.
    ///
    /// # Errors
    /// If this member does not serve the request, or the user lacks the role.
    pub async fn admit_root(&self, caller: &Caller) -> Result<(), Error> {
        self.gate.admit_root(caller).await.map(drop)
    }

    /// The cluster's feature level, as far as this member knows it.
    pub fn feature_level(&self) -> u32 {
        self.node().feature_level()
    }

    /// Admits a request of a protocol without users, which is served only while authentication is disabled.
    ///
    /// # Errors
    /// [`AuthError::UserEmpty`](quorate_kv::AuthError::UserEmpty) if it is enabled, and another error if this member
    /// cannot know that yet.
    pub async fn admit_anonymous(&self) -> Result<(), Error> {
        self.gate.admit_local(&ANONYMOUS).await?.check_user().await
    }

    /// Fails if the caller requires a leader and none is known. A member that has just started waits for one
    /// first: etcd accepts no clients before that, and its clients give up a watch that is refused this way.
    ///
    /// # Errors
    /// If there is no leader.
    pub async fn check_leader(&self, caller: &Caller) -> Result<(), Error> {
        self.gate.check_leader(caller).await
    }

    /// Completes when a stream of this caller must end, with the reason.
    pub async fn interruption(&self, caller: &Caller) -> Error {
        self.gate.interruption(caller).await
    }

    /// Waits until this member [serves](Lifecycle::is_serving), but no longer than a request may take.
    ///
    /// # Errors
    /// If it does not serve by then.
    pub async fn ready(&self) -> Result<(), Error> {
        self.gate.ready().await
    }

    /// For health checks: fails unless this member has the cluster's state. A joining member with a leader may be
    /// about to get it, so the check then waits as a request would.
    ///
    /// # Errors
    /// If this member is [joining](Lifecycle::Joining) or [being repaired](Lifecycle::Repairing).
    pub async fn check_joined(&self) -> Result<(), Error> {
        self.gate.check_joined().await
    }
}
