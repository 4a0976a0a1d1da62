//! The methods that [`Replica`] had before it had handles. Each forwards to the method of the same name on a handle.
//! They are deprecated, so that nothing in this project can call them. Do not add to them.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate::{MetricsText, Upgrade};
use quorate_admin::activity::{Activity, Leases, LeasesRequest, Locks, LocksRequest, Owner, Top};
use quorate_admin::cluster::{Counters, Raft, Store};
use quorate_admin::history::{
    Check, CheckRequest, Deletion, DetailedHistory, History, HistoryRequest, Keys, KeysRequest, Preview,
    PreviewRequest, RevertRequest, Reverted,
};
use quorate_admin::keys::{
    DeleteRequest, Deleted, GetRequest, Got, ListRequest, SearchRequest, Swapped, Usage, UsageRequest,
    UsageRow, WaitRequest, Waited,
};
use quorate_admin::keyspaces::{
    EndSessionRequest, GetObjectRequest, GotObject, Objects, ObjectsRequest, PutObjectRequest,
    RestoreRequest, RestoreResult,
};
use quorate_admin::repair::{Comparison, MemberRepairs, MemberScrubbed};
use quorate_admin::services::{Services, ServicesRequest};
use quorate_admin::session::Users;
use quorate_admin::{Done, Id, Millis, keys};
use quorate_base::{Index, NodeId, Term};
use quorate_diagnostics::Vitals;
use quorate_kv::auth::AuthChange;
use quorate_kv::consul::catalog::{Agent, Command, Listing, Rejection, Resolved, Status};
use quorate_kv::consul::{Found, Op, Query, Session, SessionId, TxnResult};
use quorate_kv::zookeeper::{Effect, ErrorCode, Limit, Totals, Tree};
use quorate_kv::{
    Access, Alarm, AlarmAction, AlarmKind, DeleteRangeRequest, DeleteRangeResponse, HashKv, Kv, ListError,
    PutRequest, PutResponse, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
};
use quorate_proto::authpb::Permission;
use tokio::sync::mpsc;

use crate::activity::{LeaseOwner, TreeClient};
use crate::budget::{Budget, Reservation};
use crate::events::Record;
use crate::{
    Answer, AuthStatus, Caller, Charged, Error, Identity, Latest, LeaseRenewer, Lifecycle, MemberInfo,
    MemberStatus, Page, PeerLog, PinnedView, QueryOptions, Question, Remaining, Replica, Reply, Reporter,
    Root, ScrubError, SnapshotView, TreeObserver, Unanswered, WatchControl, WatchSink, WatchStream,
};
#[cfg(doc)]
use crate::{Cluster, Common, Consul, Diagnostics, Etcd, Unchecked, ZooKeeper};

#[deprecated(note = "call this method on `Replica::common`")]
impl Replica {
    /// See [`Common::synced_peers`].
    pub async fn synced_peers(&self) -> BTreeSet<NodeId> {
        self.common().synced_peers().await
    }

    /// See [`Common::cluster_id`].
    pub fn cluster_id(&self) -> u64 {
        self.common().cluster_id()
    }

    /// See [`Common::data_dir`].
    pub fn data_dir(&self) -> &Path {
        self.common().data_dir()
    }

    /// See [`Common::max_request_bytes`].
    pub fn max_request_bytes(&self) -> usize {
        self.common().max_request_bytes()
    }

    /// See [`Common::convert`].
    pub async fn convert<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        self.common().convert(work).await
    }

    /// See [`Common::budget`].
    pub fn budget(&self) -> &Budget {
        self.common().budget()
    }

    /// See [`Common::id`].
    pub fn id(&self) -> NodeId {
        self.common().id()
    }

    /// See [`Common::revision`].
    pub fn revision(&self) -> i64 {
        self.common().revision()
    }

    /// See [`Common::term`].
    pub fn term(&self) -> Term {
        self.common().term()
    }

    /// See [`Common::leader`].
    pub fn leader(&self) -> Option<NodeId> {
        self.common().leader()
    }

    /// See [`Common::is_learner`].
    pub fn is_learner(&self) -> bool {
        self.common().is_learner()
    }

    /// See [`Common::is_stopping`].
    pub fn is_stopping(&self) -> bool {
        self.common().is_stopping()
    }

    /// See [`Common::stopping`].
    pub async fn stopping(&self) {
        self.common().stopping().await
    }

    /// See [`Common::name`].
    pub fn name(&self) -> &str {
        self.common().name()
    }

    /// See [`Common::sync`].
    pub async fn sync(&self) -> Result<(), Error> {
        self.common().sync().await
    }

    /// See [`Common::lifecycle`].
    pub fn lifecycle(&self) -> Lifecycle {
        self.common().lifecycle()
    }

    /// See [`Common::serving`].
    pub async fn serving(&self) {
        self.common().serving().await
    }

    /// See [`Common::is_disk_full`].
    pub fn is_disk_full(&self) -> bool {
        self.common().is_disk_full()
    }

    /// See [`Common::is_withdrawn`].
    pub fn is_withdrawn(&self) -> bool {
        self.common().is_withdrawn()
    }

    /// See [`Common::with_pending_alarms`].
    pub fn with_pending_alarms(&self, alarms: Vec<Alarm>) -> Vec<Alarm> {
        self.common().with_pending_alarms(alarms)
    }

    /// See [`Common::refusal`].
    pub fn refusal(&self) -> Option<Error> {
        self.common().refusal()
    }

    /// See [`Common::refusing`].
    pub async fn refusing(&self) -> Error {
        self.common().refusing().await
    }

    /// See [`Common::admit`].
    pub async fn admit(&self, caller: &Caller) -> Result<(), Error> {
        self.common().admit(caller).await
    }

    /// See [`Common::admit_read`].
    pub async fn admit_read(&self, caller: &Caller, serializable: bool) -> Result<(), Error> {
        self.common().admit_read(caller, serializable).await
    }

    /// See [`Common::admit_root`].
    pub async fn admit_root(&self, caller: &Caller) -> Result<(), Error> {
        self.common().admit_root(caller).await
    }

    /// See [`Common::check_leader`].
    pub async fn check_leader(&self, caller: &Caller) -> Result<(), Error> {
        self.common().check_leader(caller).await
    }

    /// See [`Common::interruption`].
    pub async fn interruption(&self, caller: &Caller) -> Error {
        self.common().interruption(caller).await
    }

    /// See [`Common::ready`].
    pub async fn ready(&self) -> Result<(), Error> {
        self.common().ready().await
    }

    /// See [`Common::check_joined`].
    pub async fn check_joined(&self) -> Result<(), Error> {
        self.common().check_joined().await
    }

    /// See [`Common::raised_request_limit`].
    pub fn raised_request_limit(&self) -> Option<usize> {
        self.common().raised_request_limit()
    }

    /// See [`Common::record_slow_request`].
    pub fn record_slow_request(&self, caller: &Caller, took: Duration, request: &str) {
        self.common().record_slow_request(caller, took, request)
    }

    /// See [`Common::record_failure`].
    pub fn record_failure(&self, caller: &Caller, error: &dyn Display, key: impl FnOnce() -> Option<Bytes>) {
        self.common().record_failure(caller, error, key)
    }

    /// See [`Common::recent_events`].
    pub fn recent_events(&self, root: &Root, since: Millis, limit: usize) -> Vec<Record> {
        self.common().recent_events(root, since, limit)
    }

    /// See [`Common::lease_owners`].
    pub fn lease_owners(&self, root: &Root, leases: &[Id]) -> Vec<LeaseOwner> {
        self.common().lease_owners(root, leases)
    }
}

#[deprecated(note = "call this method on `Replica::etcd`")]
impl Replica {
    /// See [`Etcd::put`].
    pub async fn put(&self, caller: &Caller, put: PutRequest) -> Result<PutResponse, Error> {
        self.etcd().put(caller, put).await
    }

    /// See [`Etcd::delete_range`].
    pub async fn delete_range(
        &self,
        caller: &Caller,
        delete: DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, Error> {
        self.etcd().delete_range(caller, delete).await
    }

    /// See [`Etcd::start_delete_range`].
    pub async fn start_delete_range(
        &self,
        caller: &Caller,
        delete: DeleteRangeRequest,
    ) -> Result<Answer<DeleteRangeResponse>, Error> {
        self.etcd().start_delete_range(caller, delete).await
    }

    /// See [`Etcd::range`].
    pub async fn range(
        &self,
        caller: &Caller,
        range: RangeRequest,
        serializable: bool,
    ) -> Result<RangeResponse, Error> {
        self.etcd().range(caller, range, serializable).await
    }

    /// See [`Etcd::start_range`].
    pub async fn start_range(
        &self,
        caller: &Caller,
        range: RangeRequest,
        serializable: bool,
    ) -> Result<Answer<RangeResponse>, Error> {
        self.etcd().start_range(caller, range, serializable).await
    }

    /// See [`Etcd::txn`].
    pub async fn txn(
        &self,
        caller: &Caller,
        txn: TxnRequest,
        serializable: bool,
    ) -> Result<TxnResponse, Error> {
        self.etcd().txn(caller, txn, serializable).await
    }

    /// See [`Etcd::start_txn`].
    pub async fn start_txn(
        &self,
        caller: &Caller,
        txn: TxnRequest,
        serializable: bool,
    ) -> Result<Answer<TxnResponse>, Error> {
        self.etcd().start_txn(caller, txn, serializable).await
    }

    /// See [`Etcd::compact`].
    pub async fn compact(&self, caller: &Caller, revision: i64, physical: bool) -> Result<i64, Error> {
        self.etcd().compact(caller, revision, physical).await
    }

    /// See [`Etcd::range_pages`].
    pub async fn range_pages(
        self: &Arc<Self>,
        caller: &Caller,
        range: RangeRequest,
        serializable: bool,
    ) -> Result<mpsc::Receiver<Result<Page, Error>>, Error> {
        self.etcd().range_pages(caller, range, serializable).await
    }

    /// See [`Etcd::grant_lease`].
    pub async fn grant_lease(&self, caller: &Caller, id: i64, ttl: i64) -> Result<Reply<(i64, i64)>, Error> {
        self.etcd().grant_lease(caller, id, ttl).await
    }

    /// See [`Etcd::revoke_lease`].
    pub async fn revoke_lease(&self, caller: &Caller, id: i64) -> Result<i64, Error> {
        self.etcd().revoke_lease(caller, id).await
    }

    /// See [`Etcd::lease_time_to_live`].
    pub async fn lease_time_to_live(
        &self,
        caller: &Caller,
        id: i64,
        keys: bool,
    ) -> Result<Option<Remaining>, Error> {
        self.etcd().lease_time_to_live(caller, id, keys).await
    }

    /// See [`Etcd::list_leases`].
    pub async fn list_leases(&self, caller: &Caller) -> Result<Vec<i64>, Error> {
        self.etcd().list_leases(caller).await
    }

    /// See [`Etcd::lease_renewer`].
    pub async fn lease_renewer(self: &Arc<Self>, caller: Caller) -> Result<LeaseRenewer, Error> {
        self.etcd().lease_renewer(caller).await
    }

    /// See [`Etcd::watch`].
    pub async fn watch<S: WatchSink>(
        self: &Arc<Self>,
        caller: Caller,
        sink: S,
    ) -> Result<(WatchControl, WatchStream<S::Message>), Error> {
        self.etcd().watch(caller, sink).await
    }
}

#[deprecated(note = "call this method on `Replica::zookeeper`")]
impl Replica {
    /// See [`ZooKeeper::observe_tree`].
    pub fn observe_tree(&self, observer: Arc<dyn TreeObserver>) {
        self.zookeeper().observe_tree(observer)
    }

    /// See [`ZooKeeper::admit_session`].
    pub async fn admit_session(&self) -> Result<(), Error> {
        self.zookeeper().admit_session().await
    }

    /// See [`ZooKeeper::propose_to_tree`].
    pub async fn propose_to_tree(&self, command: Bytes) -> Result<(), Error> {
        self.zookeeper().propose_to_tree(command).await
    }

    /// See [`ZooKeeper::read_tree`].
    pub async fn read_tree<R: Send + 'static>(
        &self,
        read: impl FnOnce(Latest<'_>) -> R + Send + 'static,
    ) -> Result<R, Error> {
        self.zookeeper().read_tree(read).await
    }

    /// See [`ZooKeeper::wait_for_tree_view`].
    pub async fn wait_for_tree_view(&self) {
        self.zookeeper().wait_for_tree_view().await
    }

    /// See [`ZooKeeper::read_tree_view`].
    pub async fn read_tree_view(
        &self,
        view: PinnedView,
        read: impl Fn(Tree<'_>, Limit) -> Result<Vec<u8>, ListError> + Send + Sync + 'static,
    ) -> Result<(Vec<u8>, Reservation), Error> {
        self.zookeeper().read_tree_view(view, read).await
    }

    /// See [`ZooKeeper::sync_tree`].
    pub async fn sync_tree(&self) -> Result<i64, Error> {
        self.zookeeper().sync_tree().await
    }

    /// See [`ZooKeeper::renew_sessions`].
    pub async fn renew_sessions(self: &Arc<Self>, leases: &[i64]) -> Result<Vec<Option<i64>>, Error> {
        self.zookeeper().renew_sessions(leases).await
    }

    /// See [`ZooKeeper::record_session_client`].
    pub fn record_session_client(&self, session: i64, address: Option<IpAddr>) {
        self.zookeeper().record_session_client(session, address)
    }

    /// See [`ZooKeeper::tree_view`].
    pub async fn tree_view<R: Send + 'static>(
        &self,
        also: impl Fn() -> R + Clone + Send + 'static,
    ) -> Result<(PinnedView, R), Error> {
        self.zookeeper().tree_view(also).await
    }

    /// See [`ZooKeeper::tree_totals`].
    pub async fn tree_totals(&self) -> Result<Totals, Error> {
        self.zookeeper().tree_totals().await
    }

    /// See [`ZooKeeper::record_tree_writes`].
    pub fn record_tree_writes(&self, client: TreeClient, command: &Bytes) {
        self.zookeeper().record_tree_writes(client, command)
    }

    /// See [`ZooKeeper::record_tree_results`].
    pub fn record_tree_results(&self, client: TreeClient, command: &Bytes, results: &[Effect]) {
        self.zookeeper().record_tree_results(client, command, results)
    }

    /// See [`ZooKeeper::record_tree_error`].
    pub fn record_tree_error(&self, client: TreeClient, code: ErrorCode, path: Option<&[u8]>) {
        self.zookeeper().record_tree_error(client, code, path)
    }

    /// See [`ZooKeeper::record_tree_disconnect`].
    pub fn record_tree_disconnect(&self, address: Option<IpAddr>, reason: &dyn Display) {
        self.zookeeper().record_tree_disconnect(address, reason)
    }

    /// See [`ZooKeeper::record_tree_scan`].
    pub fn record_tree_scan(&self, client: TreeClient, path: &[u8], nodes: u32) {
        self.zookeeper().record_tree_scan(client, path, nodes)
    }

    /// See [`ZooKeeper::record_tree_read`].
    pub fn record_tree_read(&self, client: TreeClient, path: &[u8], bytes: usize) {
        self.zookeeper().record_tree_read(client, path, bytes)
    }
}

#[deprecated(note = "call this method on `Replica::consul`")]
impl Replica {
    /// See [`Consul::consul_query`].
    pub async fn consul_query(
        &self,
        caller: &Caller,
        query: Query,
        options: QueryOptions,
    ) -> Result<Charged<Found>, Error> {
        self.consul().consul_query(caller, query, options).await
    }

    /// See [`Consul::consul_txn`].
    pub async fn consul_txn(
        &self,
        caller: &Caller,
        ops: Vec<Op>,
        stale: bool,
    ) -> Result<Charged<TxnResult>, Error> {
        self.consul().consul_txn(caller, ops, stale).await
    }

    /// See [`Consul::create_consul_session`].
    pub async fn create_consul_session(&self, caller: &Caller, session: Session) -> Result<SessionId, Error> {
        self.consul().create_consul_session(caller, session).await
    }

    /// See [`Consul::destroy_consul_session`].
    pub async fn destroy_consul_session(&self, caller: &Caller, id: SessionId) -> Result<(), Error> {
        self.consul().destroy_consul_session(caller, id).await
    }

    /// See [`Consul::renew_consul_session`].
    pub async fn renew_consul_session(
        self: &Arc<Self>,
        caller: &Caller,
        id: SessionId,
    ) -> Result<Option<Session>, Error> {
        self.consul().renew_consul_session(caller, id).await
    }

    /// See [`Consul::consul_nodes`].
    pub async fn consul_nodes(&self, caller: &Caller) -> Result<(u64, Vec<MemberInfo>), Error> {
        self.consul().consul_nodes(caller).await
    }

    /// See [`Consul::voter_urls`].
    pub fn voter_urls(&self) -> Vec<(NodeId, String)> {
        self.consul().voter_urls()
    }

    /// See [`Consul::time_without_leader`].
    pub fn time_without_leader(&self) -> Option<Duration> {
        self.consul().time_without_leader()
    }

    /// See [`Consul::blocked_queries`].
    pub fn blocked_queries(&self) -> usize {
        self.consul().blocked_queries()
    }

    /// See [`Consul::record_consul_failure`].
    pub fn record_consul_failure(&self, caller: &Caller, error: &dyn Display, key: Option<&[u8]>) {
        self.consul().record_consul_failure(caller, error, key)
    }

    /// See [`Consul::catalog_query`].
    pub async fn catalog_query(
        &self,
        caller: &Caller,
        query: quorate_kv::consul::catalog::Query,
        options: QueryOptions,
    ) -> Result<Charged<Listing>, Error> {
        self.consul().catalog_query(caller, query, options).await
    }

    /// See [`Consul::agent_checks`].
    pub async fn agent_checks(&self, caller: &Caller, agent: Agent) -> Result<Charged<Listing>, Error> {
        self.consul().agent_checks(caller, agent).await
    }

    /// See [`Consul::public_instances`].
    pub async fn public_instances(&self, service: String, known: u64) -> Result<Charged<Listing>, Error> {
        self.consul().public_instances(service, known).await
    }

    /// See [`Consul::resolve_in_catalog`].
    pub async fn resolve_in_catalog(
        &self,
        caller: &Caller,
        agent: Agent,
        id: quorate_kv::consul::catalog::Id,
        access: Access,
    ) -> Result<Resolved, Error> {
        self.consul().resolve_in_catalog(caller, agent, id, access).await
    }

    /// See [`Consul::change_catalog`].
    pub async fn change_catalog(
        &self,
        caller: &Caller,
        command: Command,
    ) -> Result<Result<(), Rejection>, Error> {
        self.consul().change_catalog(caller, command).await
    }

    /// See [`Consul::report_check`].
    pub async fn report_check(
        &self,
        caller: &Caller,
        agent: Agent,
        id: &str,
        status: Status,
        output: &str,
    ) -> Result<Resolved, Error> {
        self.consul()
            .report_check(caller, agent, id, status, output)
            .await
    }

    /// See [`Consul::render_check_metrics`].
    pub fn render_check_metrics(&self, page: &mut MetricsText) {
        self.consul().render_check_metrics(page)
    }
}

#[deprecated(note = "call this method on `Replica::cluster`")]
impl Replica {
    /// See [`Cluster::list_members`].
    pub async fn list_members(&self, caller: &Caller, linearizable: bool) -> Result<Vec<MemberInfo>, Error> {
        self.cluster().list_members(caller, linearizable).await
    }

    /// See [`Cluster::add_member`].
    pub async fn add_member(
        &self,
        caller: &Caller,
        peer_urls: &[String],
        as_learner: bool,
    ) -> Result<(NodeId, Vec<MemberInfo>), Error> {
        self.cluster().add_member(caller, peer_urls, as_learner).await
    }

    /// See [`Cluster::remove_member`].
    pub async fn remove_member(&self, caller: &Caller, id: NodeId) -> Result<Vec<MemberInfo>, Error> {
        self.cluster().remove_member(caller, id).await
    }

    /// See [`Cluster::promote_member`].
    pub async fn promote_member(&self, caller: &Caller, id: NodeId) -> Result<Vec<MemberInfo>, Error> {
        self.cluster().promote_member(caller, id).await
    }

    /// See [`Cluster::update_member`].
    pub async fn update_member(
        &self,
        caller: &Caller,
        id: NodeId,
        peer_urls: &[String],
    ) -> Result<Vec<MemberInfo>, Error> {
        self.cluster().update_member(caller, id, peer_urls).await
    }

    /// See [`Cluster::compare_keys`].
    pub async fn compare_keys(self: &Arc<Self>, root: &Root) -> Result<Comparison, Error> {
        self.cluster().compare_keys(root).await
    }

    /// See [`Cluster::is_suspect`].
    pub async fn is_suspect(&self, root: &Root) -> Result<bool, Error> {
        self.cluster().is_suspect(root).await
    }

    /// See [`Cluster::alarm`].
    pub async fn alarm(
        &self,
        caller: &Caller,
        action: AlarmAction,
        member: u64,
        kind: Option<AlarmKind>,
    ) -> Result<Reply<Vec<Alarm>>, Error> {
        self.cluster().alarm(caller, action, member, kind).await
    }

    /// See [`Cluster::defragment`].
    pub async fn defragment(&self, caller: &Caller) -> Result<(), Error> {
        self.cluster().defragment(caller).await
    }

    /// See [`Cluster::hash`].
    pub async fn hash(&self, caller: &Caller) -> Result<u32, Error> {
        self.cluster().hash(caller).await
    }

    /// See [`Cluster::hash_kv`].
    pub async fn hash_kv(&self, caller: &Caller, revision: i64) -> Result<HashKv, Error> {
        self.cluster().hash_kv(caller, revision).await
    }

    /// See [`Cluster::snapshot`].
    pub async fn snapshot(&self, caller: &Caller) -> Result<SnapshotView, Error> {
        self.cluster().snapshot(caller).await
    }

    /// See [`Cluster::snapshot_even_if_incomplete`].
    pub async fn snapshot_even_if_incomplete(&self, caller: &Caller) -> Result<SnapshotView, Error> {
        self.cluster().snapshot_even_if_incomplete(caller).await
    }

    /// See [`Cluster::transfer_leadership`].
    pub async fn transfer_leadership(&self, caller: &Caller, target: NodeId) -> Result<(), Error> {
        self.cluster().transfer_leadership(caller, target).await
    }

    /// See [`Cluster::repair_report`].
    pub fn repair_report(&self, root: &Root) -> MemberRepairs {
        self.cluster().repair_report(root)
    }

    /// See [`Cluster::repair_needs_space`].
    pub fn repair_needs_space(&self, root: &Root) -> bool {
        self.cluster().repair_needs_space(root)
    }

    /// See [`Cluster::request_scrub`].
    pub fn request_scrub(&self, root: &Root) -> u64 {
        self.cluster().request_scrub(root)
    }

    /// See [`Cluster::scrub_result`].
    pub fn scrub_result(&self, root: &Root, number: u64) -> Option<Result<MemberScrubbed, ScrubError>> {
        self.cluster().scrub_result(root, number)
    }

    /// See [`Cluster::is_finalized`].
    pub fn is_finalized(&self) -> bool {
        self.cluster().is_finalized()
    }

    /// See [`Cluster::upgrade`].
    pub async fn upgrade(&self, root: &Root) -> Result<Upgrade, Error> {
        self.cluster().upgrade(root).await
    }

    /// See [`Cluster::finalize_upgrade`].
    pub async fn finalize_upgrade(&self, caller: &Caller) -> Result<(), Error> {
        self.cluster().finalize_upgrade(caller).await
    }

    /// See [`Cluster::member_name`].
    pub fn member_name(&self, id: NodeId) -> String {
        self.cluster().member_name(id)
    }

    /// See [`Cluster::change_auth`].
    pub async fn change_auth(&self, caller: &Caller, change: AuthChange) -> Result<i64, Error> {
        self.cluster().change_auth(caller, change).await
    }

    /// See [`Cluster::login`].
    pub async fn login(&self, caller: &Caller, name: String, password: &str) -> Result<Reply<String>, Error> {
        self.cluster().login(caller, name, password).await
    }

    /// See [`Cluster::login_operator`].
    pub async fn login_operator(
        &self,
        caller: &Caller,
        name: String,
        password: &str,
    ) -> Result<String, Error> {
        self.cluster().login_operator(caller, name, password).await
    }

    /// See [`Cluster::auth_status`].
    pub async fn auth_status(&self, caller: &Caller) -> Result<Reply<AuthStatus>, Error> {
        self.cluster().auth_status(caller).await
    }

    /// See [`Cluster::list_users`].
    pub async fn list_users(&self, caller: &Caller) -> Result<Reply<Vec<String>>, Error> {
        self.cluster().list_users(caller).await
    }

    /// See [`Cluster::list_roles`].
    pub async fn list_roles(&self, caller: &Caller) -> Result<Reply<Vec<String>>, Error> {
        self.cluster().list_roles(caller).await
    }

    /// See [`Cluster::user_roles`].
    pub async fn user_roles(&self, caller: &Caller, name: String) -> Result<Reply<Vec<String>>, Error> {
        self.cluster().user_roles(caller, name).await
    }

    /// See [`Cluster::role_permissions`].
    pub async fn role_permissions(
        &self,
        caller: &Caller,
        role: String,
    ) -> Result<Reply<Vec<Permission>>, Error> {
        self.cluster().role_permissions(caller, role).await
    }

    /// See [`Cluster::authorize_root`].
    pub async fn authorize_root(&self, caller: &Caller) -> Result<Root, Error> {
        self.cluster().authorize_root(caller).await
    }

    /// See [`Cluster::identify`].
    pub async fn identify(&self, caller: &Caller) -> Result<Identity, Error> {
        self.cluster().identify(caller).await
    }

    /// See [`Cluster::known_members`].
    pub fn known_members(&self, root: &Root) -> Vec<MemberInfo> {
        self.cluster().known_members(root)
    }

    /// See [`Cluster::users_and_roles`].
    pub fn users_and_roles(&self, root: &Root) -> Users {
        self.cluster().users_and_roles(root)
    }

    /// See [`Cluster::ask_member`].
    pub async fn ask_member(
        &self,
        root: &Root,
        member: NodeId,
        question: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, Unanswered> {
        self.cluster().ask_member(root, member, question, timeout).await
    }

    /// See [`Cluster::questions`].
    pub fn questions(&self) -> mpsc::Receiver<Question> {
        self.cluster().questions()
    }
}

#[deprecated(note = "call this method on `Replica::diagnostics`")]
impl Replica {
    /// See [`Diagnostics::activity_report`].
    pub async fn activity_report(&self, root: &Root, limit: usize) -> Result<Activity, Error> {
        self.diagnostics().activity_report(root, limit).await
    }

    /// See [`Diagnostics::recent_activity`].
    pub async fn recent_activity(&self, root: &Root, limit: usize) -> Result<Top, Error> {
        self.diagnostics().recent_activity(root, limit).await
    }

    /// See [`Diagnostics::counters`].
    pub fn counters(&self, root: &Root) -> Counters {
        self.diagnostics().counters(root)
    }

    /// See [`Diagnostics::get_key`].
    pub async fn get_key(&self, caller: &Caller, request: GetRequest) -> Result<Got, Error> {
        self.diagnostics().get_key(caller, request).await
    }

    /// See [`Diagnostics::swap_key`].
    pub async fn swap_key(&self, caller: &Caller, request: keys::PutRequest) -> Result<Swapped, Error> {
        self.diagnostics().swap_key(caller, request).await
    }

    /// See [`Diagnostics::create_key`].
    pub async fn create_key(&self, caller: &Caller, request: keys::CreateRequest) -> Result<Swapped, Error> {
        self.diagnostics().create_key(caller, request).await
    }

    /// See [`Diagnostics::delete_keys`].
    pub async fn delete_keys(&self, caller: &Caller, request: DeleteRequest) -> Result<Deleted, Error> {
        self.diagnostics().delete_keys(caller, request).await
    }

    /// See [`Diagnostics::list_keys`].
    pub async fn list_keys(
        &self,
        caller: &Caller,
        request: ListRequest,
    ) -> Result<quorate_admin::keys::Listing, Error> {
        self.diagnostics().list_keys(caller, request).await
    }

    /// See [`Diagnostics::search_keys`].
    pub async fn search_keys(
        &self,
        caller: &Caller,
        request: SearchRequest,
        progress: &Reporter,
    ) -> Result<quorate_admin::keys::Listing, Error> {
        self.diagnostics().search_keys(caller, request, progress).await
    }

    /// See [`Diagnostics::wait_for_keys`].
    pub async fn wait_for_keys(&self, caller: &Caller, request: WaitRequest) -> Result<Waited, Error> {
        self.diagnostics().wait_for_keys(caller, request).await
    }

    /// See [`Diagnostics::history`].
    pub async fn history(
        &self,
        caller: &Caller,
        request: &HistoryRequest,
        progress: &Reporter,
    ) -> Result<History, Error> {
        self.diagnostics().history(caller, request, progress).await
    }

    /// See [`Diagnostics::detailed_history`].
    pub async fn detailed_history(
        &self,
        caller: &Caller,
        request: &HistoryRequest,
        progress: &Reporter,
    ) -> Result<DetailedHistory, Error> {
        self.diagnostics()
            .detailed_history(caller, request, progress)
            .await
    }

    /// See [`Diagnostics::known_deletions`].
    pub fn known_deletions(&self, root: &Root, revisions: &[i64]) -> Vec<Deletion> {
        self.diagnostics().known_deletions(root, revisions)
    }

    /// See [`Diagnostics::status`].
    pub async fn status(&self, caller: &Caller) -> Result<MemberStatus, Error> {
        self.diagnostics().status(caller).await
    }

    /// See [`Diagnostics::vitals`].
    pub fn vitals(&self, root: &Root) -> Vitals {
        self.diagnostics().vitals(root)
    }

    /// See [`Diagnostics::has_corrupt_block`].
    pub async fn has_corrupt_block(&self, root: &Root) -> Option<bool> {
        self.diagnostics().has_corrupt_block(root).await
    }

    /// See [`Diagnostics::store_state`].
    pub async fn store_state(&self, root: &Root) -> Store {
        self.diagnostics().store_state(root).await
    }

    /// See [`Diagnostics::transfer_to`].
    pub async fn transfer_to(&self, root: &Root, target: NodeId) -> Result<(), Error> {
        self.diagnostics().transfer_to(root, target).await
    }

    /// See [`Diagnostics::total_usage`].
    pub async fn total_usage(
        &self,
        root: &Root,
        caller: &Caller,
        wait: Duration,
    ) -> Result<Option<UsageRow>, Error> {
        self.diagnostics().total_usage(root, caller, wait).await
    }

    /// See [`Diagnostics::earlier_total_usage`].
    pub async fn earlier_total_usage(&self, root: &Root) -> Option<UsageRow> {
        self.diagnostics().earlier_total_usage(root).await
    }

    /// See [`Diagnostics::describe_leases`].
    pub async fn describe_leases(&self, caller: &Caller, request: LeasesRequest) -> Result<Leases, Error> {
        self.diagnostics().describe_leases(caller, request).await
    }

    /// See [`Diagnostics::blocked_on`].
    pub fn blocked_on(&self, root: &Root, row: &[u8]) -> Vec<(Owner, u64)> {
        self.diagnostics().blocked_on(root, row)
    }

    /// See [`Diagnostics::list_locks`].
    pub async fn list_locks(
        &self,
        caller: &Caller,
        request: LocksRequest,
        progress: &Reporter,
    ) -> Result<Locks, Error> {
        self.diagnostics().list_locks(caller, request, progress).await
    }

    /// See [`Diagnostics::render_metrics`].
    pub async fn render_metrics(&self, page: &mut MetricsText) {
        self.diagnostics().render_metrics(page).await
    }

    /// See [`Diagnostics::get_object`].
    pub async fn get_object(&self, caller: &Caller, request: GetObjectRequest) -> Result<GotObject, Error> {
        self.diagnostics().get_object(caller, request).await
    }

    /// See [`Diagnostics::put_object`].
    pub async fn put_object(&self, caller: &Caller, request: PutObjectRequest) -> Result<Swapped, Error> {
        self.diagnostics().put_object(caller, request).await
    }

    /// See [`Diagnostics::end_session`].
    pub async fn end_session(&self, caller: &Caller, request: EndSessionRequest) -> Result<Done, Error> {
        self.diagnostics().end_session(caller, request).await
    }

    /// See [`Diagnostics::raft_state`].
    pub async fn raft_state(&self, root: &Root) -> Result<Raft, Error> {
        self.diagnostics().raft_state(root).await
    }

    /// See [`Diagnostics::preview_revert`].
    pub async fn preview_revert(
        &self,
        caller: &Caller,
        request: PreviewRequest,
        progress: &Reporter,
    ) -> Result<Preview, Error> {
        self.diagnostics().preview_revert(caller, request, progress).await
    }

    /// See [`Diagnostics::revert`].
    pub async fn revert(
        &self,
        caller: &Caller,
        revert: &RevertRequest,
        progress: &Reporter,
    ) -> Result<Reverted, Error> {
        self.diagnostics().revert(caller, revert, progress).await
    }

    /// See [`Diagnostics::revert_objects`].
    pub async fn revert_objects(&self, caller: &Caller, request: ObjectsRequest) -> Result<Objects, Error> {
        self.diagnostics().revert_objects(caller, request).await
    }

    /// See [`Diagnostics::restore_objects`].
    pub async fn restore_objects(
        &self,
        caller: &Caller,
        request: RestoreRequest,
    ) -> Result<RestoreResult, Error> {
        self.diagnostics().restore_objects(caller, request).await
    }

    /// See [`Diagnostics::revert_keys`].
    pub async fn revert_keys(&self, caller: &Caller, request: KeysRequest) -> Result<Keys, Error> {
        self.diagnostics().revert_keys(caller, request).await
    }

    /// See [`Diagnostics::revert_check`].
    pub async fn revert_check(&self, caller: &Caller, request: CheckRequest) -> Result<Check, Error> {
        self.diagnostics().revert_check(caller, request).await
    }

    /// See [`Diagnostics::list_services`].
    pub async fn list_services(&self, caller: &Caller, request: ServicesRequest) -> Result<Services, Error> {
        self.diagnostics().list_services(caller, request).await
    }

    /// See [`Diagnostics::usage`].
    pub async fn usage(
        &self,
        caller: &Caller,
        request: UsageRequest,
        progress: &Reporter,
    ) -> Result<Usage, Error> {
        self.diagnostics().usage(caller, request, progress).await
    }
}

#[deprecated(note = "call this method on `Replica::unchecked`")]
impl Replica {
    /// See [`Unchecked::archive_position_at`].
    pub async fn archive_position_at(&self, member: NodeId) -> Option<Bytes> {
        self.unchecked().archive_position_at(member).await
    }

    /// See [`Unchecked::mark_history`].
    pub async fn mark_history(&self, id: u64) -> Result<Index, Error> {
        self.unchecked().mark_history(id).await
    }

    /// See [`Unchecked::members_unchecked`].
    pub fn members_unchecked(&self) -> Vec<MemberInfo> {
        self.unchecked().members_unchecked()
    }

    /// See [`Unchecked::read_log_at`].
    pub async fn read_log_at(&self, member: NodeId, first: Index, last: Index) -> PeerLog {
        self.unchecked().read_log_at(member, first, last).await
    }

    /// See [`Unchecked::read_unchecked`].
    pub async fn read_unchecked<R: Send + 'static>(
        &self,
        serializable: bool,
        look: impl FnOnce(&Kv) -> R + Send + 'static,
    ) -> Result<R, Error> {
        self.unchecked().read_unchecked(serializable, look).await
    }
}
