//! The public handle of a running node, for any thread or task. A handle only queues requests and waits for
//! answers. The driver carries them out.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate_base::{GroupId, Index, NodeId, StateMachine, Term};
use quorate_env::JoinSet;
use quorate_node::groups::Recovery;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use crate::config::Config;
use crate::error::{
    ChangeError, CheckpointError, PeerRequestError, ProposeError, ReadError, Reason, TransferError,
};
use crate::group::events::{Events, Publisher};
use crate::group::inbox::{Done, Inbox, Request};
use crate::group::log_reader::{LogAccess, LogReader};
use crate::group::mailbox::{Mailbox, OpenMailbox, Reply, deliver};
use crate::group::raft_state::RaftState;
use crate::group::repair::RepairState;
use crate::group::witness::WitnessState;
use crate::host::budget::{Reservation, Share};
use crate::host::peer::http::PeerHttp;
use crate::host::peer::requests::{PeerRequest, PeerRequests};
use crate::host::work::Reports;
use crate::membership::{MemberChange, Membership};
use crate::metrics::Metrics;
use crate::prometheus::MetricsText;
use crate::status::{PeerStatus, Role, Status};

/// The state that handles, driver, threads and connections share.
pub(crate) struct Shared<S: StateMachine> {
    pub inbox: Inbox<S>,
    pub status: watch::Sender<Status>,
    /// The committed feature level.
    pub level: Arc<AtomicU32>,
    pub events: Publisher,
    /// Becomes true when the node has ended and has released its directory.
    pub ended: watch::Sender<bool>,
    pub metrics: Arc<Metrics>,
    pub requests: Arc<PeerRequests>,
    pub election: Duration,
    max_proposal: usize,
    /// Those of other threads, see [`Handle::for_thread`].
    pub mailboxes: Mutex<Vec<Arc<Mailbox<S>>>>,
    pub log: Arc<LogAccess>,
    pub repair: RepairState,
    /// That cluster may be the successor of this one.
    pub met_other_cluster: tokio::sync::Notify,
    /// A [`Rejoin`](crate::rejoin::Rejoin) looks for that successor, so the node need not.
    pub is_supervised: watch::Sender<bool>,
    /// The ID of a learner's last leader while that connects with another data directory, or 0.
    pub wiped_leader: AtomicU64,
    pub witness: WitnessState,
    pub peer_http: OnceLock<PeerHttp>,
    /// `None` for group 0.
    pub hosting: Option<Hosting>,
}

/// What a replica of one of many groups shares with its host.
pub(crate) struct Hosting {
    pub group: GroupId,
    /// The group's share of the host's memory.
    pub share: Arc<Share>,
    /// The committed feature level of the hosts.
    pub level: Arc<AtomicU32>,
    /// The history of the hosts' own log.
    pub history: watch::Receiver<quorate_node::history::History>,
    pub is_blocked: AtomicBool,
    /// The last entry that the log has dropped.
    pub log_base: AtomicU64,
    /// A recovery has abandoned this replica's history.
    pub is_superseded: AtomicBool,
    /// The driver has ended while the state was diverged or disputed.
    pub has_diverged: AtomicBool,
    /// The recovery for which the driver has ended.
    pub recovery: OnceLock<Recovery>,
}

/// Wakes the callers of [`Handle::shutdown`] however the node ends, even if its runtime shuts down.
pub(crate) struct Ending<S: StateMachine>(pub Arc<Shared<S>>);

impl<S: StateMachine> Drop for Ending<S> {
    fn drop(&mut self) {
        self.0.ended.send_replace(true);
    }
}

impl<S: StateMachine> Shared<S> {
    /// The driver publishes the first status when it is made.
    pub(crate) fn new(
        config: &Config,
        metrics: Arc<Metrics>,
        requests: Arc<PeerRequests>,
        hosting: Option<Hosting>,
    ) -> Arc<Shared<S>> {
        Arc::new(Shared {
            inbox: Inbox::new(),
            status: watch::Sender::default(),
            level: Arc::default(),
            events: Publisher::new(hosting.is_some()),
            ended: watch::Sender::default(),
            metrics,
            requests,
            election: config.election,
            max_proposal: config.max_proposal,
            mailboxes: Mutex::default(),
            log: Arc::default(),
            repair: RepairState::default(),
            met_other_cluster: Default::default(),
            is_supervised: watch::Sender::default(),
            wiped_leader: AtomicU64::new(0),
            witness: WitnessState::default(),
            peer_http: OnceLock::new(),
            hosting,
        })
    }

    /// Passes reports to the driver.
    pub(crate) fn reports(self: &Arc<Self>) -> Reports {
        let shared = self.clone();
        Arc::new(move |report| shared.inbox.done(Done::Report(report)))
    }

    pub(crate) fn is_blocked(&self) -> bool {
        self.hosting
            .as_ref()
            .is_some_and(|hosting| hosting.is_blocked.load(Relaxed))
    }

    pub(crate) fn is_superseded(&self) -> bool {
        self.hosting
            .as_ref()
            .is_some_and(|hosting| hosting.is_superseded.load(Relaxed))
    }

    /// Takes memory for a request from the host's budget, if there is one.
    fn reserve(&self, payload: usize) -> Result<Option<Reservation>, Reason> {
        let reserve = |hosting: &Hosting| hosting.share.reserve(payload).ok_or(Reason::Busy);
        self.hosting.as_ref().map(reserve).transpose()
    }

    fn mailboxes(&self) -> MutexGuard<'_, Vec<Arc<Mailbox<S>>>> {
        self.mailboxes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Wakes the threads that have got answers.
    pub(crate) fn wake_callers(&self) {
        self.mailboxes().iter().for_each(|mailbox| mailbox.wake());
    }

    /// The driver has ended. All waiting callers get an error.
    pub(crate) fn close(&self) {
        self.inbox.close();
        self.mailboxes().iter().for_each(|mailbox| mailbox.close());
        if self.hosting.is_none() {
            self.requests.close();
        }
        self.events.close();
        self.log.stopped.send_replace(true);
        self.status.send_modify(|status| {
            status.stopping = true;
            status.leader = None;
            status.role = Role::Follower;
            status
                .peers
                .values_mut()
                .for_each(|peer| *peer = PeerStatus::default());
        });
        self.log.progress.notify_waiters();
    }
}

/// A running node, usable from any thread or task. Cloning is cheap. The node keeps running when all handles
/// are dropped.
pub struct Handle<S: StateMachine> {
    shared: Arc<Shared<S>>,
    /// For callers on one other thread.
    delivery: Option<Arc<Delivery<S>>>,
}

/// A mailbox, and the task that sends its answers on.
struct Delivery<S: StateMachine> {
    mailbox: Arc<Mailbox<S>>,
    _task: JoinSet<()>,
}

impl<S: StateMachine> Clone for Handle<S> {
    fn clone(&self) -> Self {
        Handle {
            shared: self.shared.clone(),
            delivery: self.delivery.clone(),
        }
    }
}

impl<S: StateMachine> std::fmt::Debug for Handle<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Handle")
            .field("status", &*self.shared.status.borrow())
            .finish()
    }
}

impl<S: StateMachine> Handle<S> {
    pub(crate) fn new(shared: Arc<Shared<S>>) -> Handle<S> {
        Handle {
            shared,
            delivery: None,
        }
    }

    pub(crate) fn shared(&self) -> &Arc<Shared<S>> {
        &self.shared
    }

    /// Returns a handle for the tasks of another runtime with one thread. The node wakes that thread once for
    /// all answers of a turn, and not for each answer, which saves system calls. Clones of the handle share
    /// the wake-up.
    pub fn for_thread(&self, runtime: &tokio::runtime::Handle) -> Handle<S> {
        let mailbox = Arc::new(Mailbox::new());
        let mut task = JoinSet::new();
        task.spawn_on(
            deliver(OpenMailbox(mailbox.clone()), self.shared.clone()),
            runtime,
        );
        let mut all = self.shared.mailboxes();
        all.retain(|mailbox| !mailbox.is_closed());
        all.push(mailbox.clone());
        drop(all);
        Handle {
            shared: self.shared.clone(),
            delivery: Some(Arc::new(Delivery { mailbox, _task: task })),
        }
    }

    /// Replicates a command and returns the state machine's output *on this node*. A follower forwards the
    /// command to the leader. It does so again only if the command certainly had no effect, so a command
    /// takes effect at most once.
    ///
    /// Dropping the future discards the answer. The command may still take effect.
    ///
    /// # Errors
    /// [`ProposeError::NotDone`] if the command certainly has no effect, [`ProposeError::Unknown`] if it may
    /// have one.
    pub async fn propose(&self, command: Bytes) -> Result<S::Output, ProposeError> {
        let metrics = &self.shared.metrics;
        metrics.proposals.add(1);
        let (reply, answer) = oneshot::channel();
        let reply = Reply::new(reply, self.mailbox().cloned());
        // A command that is too long must not look like one that may fit later.
        match self.shared.reserve(command.len().min(self.shared.max_proposal)) {
            Ok(memory) => self.shared.inbox.request(Request::Propose {
                command,
                arrived: Instant::now(),
                reply: reply.holding(memory),
            }),
            Err(why) => reply.send_now(Err(ProposeError::NotDone(why))),
        }
        // The driver ends without an answer only when the whole node ends.
        let result = answer
            .await
            .unwrap_or(Err(ProposeError::Unknown(Reason::Stopped)));
        if let Err(error) = &result {
            metrics.proposals_failed.add(1);
            let refused = matches!(
                error.reason(),
                Reason::TooLarge | Reason::Busy | Reason::NoSpace | Reason::Stopped
            );
            metrics.proposals_lost.add(u64::from(!refused));
        }
        result
    }

    /// A linearizable read (thesis §6.4): `read` runs on a state that includes every command that any node
    /// has answered before this call. It may block, but commands and other reads wait for it.
    ///
    /// # Errors
    /// If there is no leader, no answer in time, too many requests wait, or the node stops.
    ///
    /// # Panics
    /// If `read` panics. The node continues.
    pub async fn read<R: Send + 'static>(
        &self,
        read: impl FnOnce(&S) -> R + Send + 'static,
    ) -> Result<R, ReadError> {
        self.shared.metrics.reads.add(1);
        self.count_read(self.run_read(read, Request::Read).await)
    }

    /// Completes when this node's state includes every command that any node has answered before this call. A
    /// state machine that shares its state with other threads can be read there afterwards, linearizably.
    ///
    /// # Errors
    /// As [`read`](Handle::read).
    pub async fn catch_up(&self) -> Result<(), ReadError> {
        let Some(mailbox) = self.mailbox() else {
            return self.read(|_| ()).await;
        };
        self.shared.metrics.reads.add(1);
        self.count_read(mailbox.catch_up().await)
    }

    /// Counts a linearizable read that failed.
    fn count_read<R>(&self, result: Result<R, ReadError>) -> Result<R, ReadError> {
        if let Err(ReadError(reason)) = &result {
            let metrics = &self.shared.metrics;
            metrics.reads_failed.add(1);
            if *reason == Reason::Timeout {
                metrics.reads_timed_out.add(1);
            }
        }
        result
    }

    fn mailbox(&self) -> Option<&Arc<Mailbox<S>>> {
        self.delivery.as_ref().map(|delivery| &delivery.mailbox)
    }

    /// Reads this node's state without asking other members (etcd's "serializable"). It may be stale.
    ///
    /// # Errors
    /// Only if the node stops, too many requests wait, or the time limit of the request ends before the read
    /// can run: while a snapshot replaces the state, or behind slow reads.
    ///
    /// # Panics
    /// If `read` panics. The node continues.
    pub async fn local<R: Send + 'static>(
        &self,
        read: impl FnOnce(&S) -> R + Send + 'static,
    ) -> Result<R, ReadError> {
        self.run_read(read, Request::Local).await
    }

    async fn run_read<R: Send + 'static>(
        &self,
        read: impl FnOnce(&S) -> R + Send + 'static,
        kind: impl FnOnce(crate::group::inbox::ReadFn<S>) -> Request<S>,
    ) -> Result<R, ReadError> {
        let (reply, answer) = oneshot::channel();
        let mailbox = self.mailbox().cloned();
        let memory = self.shared.reserve(0).map_err(ReadError)?;
        let read = move |state: Result<&S, ReadError>| {
            drop(memory);
            let is_turn = state.is_ok();
            // A read cannot leave the state half changed, so a panic only concerns the caller.
            let result = catch_unwind(AssertUnwindSafe(|| state.map(read)));
            match mailbox.filter(|_| is_turn) {
                Some(mailbox) => mailbox.put_read(move || drop(reply.send(result))),
                // A refusal may come from a full queue, outside of the driver's turns.
                None => drop(reply.send(result)),
            }
        };
        self.shared.inbox.request(kind(Box::new(read)));
        match answer.await {
            Ok(Ok(result)) => result,
            Ok(Err(panic)) => resume_unwind(panic),
            Err(_) => Err(ReadError(Reason::Stopped)),
        }
    }

    /// The node's status after the driver's last turn.
    pub fn status(&self) -> Status {
        self.shared.status.borrow().clone()
    }

    /// Waits until the node's status meets a condition, or the node stops ([`Status::stopping`]). Returns
    /// that status. The condition is checked after every change, including those of indexes.
    ///
    /// ```no_run
    /// # async fn wait<S: quorate::StateMachine>(node: quorate::Handle<S>) {
    /// let now = node.wait_for(|now| now.leader.is_some()).await;
    /// println!("{:?} leads", now.leader);
    /// # }
    /// ```
    pub async fn wait_for(&self, mut condition: impl FnMut(&Status) -> bool) -> Status {
        loop {
            let changed = self.shared.log.progress.notified();
            let now = self.status();
            if now.stopping || condition(&now) {
                return now;
            }
            changed.await;
        }
    }

    /// A receiver of the node's status. [`Status`] says which changes wake it.
    ///
    /// **The node stands still while a status is borrowed from the receiver**, also by the result of the
    /// receiver's `wait_for`. So clone or drop it before the next `await`. [`wait_for`](Handle::wait_for)
    /// returns a copy.
    pub fn subscribe(&self) -> watch::Receiver<Status> {
        self.shared.status.subscribe()
    }

    /// Subscribes to this node's elections with their causes, membership changes and snapshots. The
    /// subscription begins with the events that the node still retains, so it includes the first election.
    pub fn events(&self) -> Events {
        self.shared.events.subscribe()
    }

    /// The node's Raft state in detail. This needs no leader and does not wait for the state machine.
    ///
    /// # Errors
    /// If the node has stopped, or too many requests wait.
    pub async fn raft_state(&self) -> Result<RaftState, ReadError> {
        let (reply, answer) = oneshot::channel();
        self.shared.inbox.request(Request::RaftState(reply));
        answer.await.unwrap_or(Err(ReadError(Reason::Stopped)))
    }

    /// Changes the membership (thesis §4) and returns the new one. All of `changes` take effect at once. The
    /// request reaches the leader from any node. A change of voters uses joint consensus and costs two
    /// commits. The cluster keeps serving requests.
    ///
    /// A change that would leave too few live voters is refused, unless `force` is set. `force` also promotes
    /// learners that have not caught up. While another change is in progress this one waits, up to
    /// [`Config::timeout`](crate::Config::timeout).
    ///
    /// One of [many groups](crate::Groups) refuses all changes with
    /// [`ChangeRefusal::Level`](crate::ChangeRefusal::Level): use [`Groups::set_replicas`](crate::Groups::set_replicas).
    ///
    /// # Errors
    /// [`ChangeError::NotDone`] if the membership is certainly unchanged. [`ChangeError::Unknown`] if it may
    /// have changed or may still change: check [`Status::membership`] then.
    pub async fn change_membership(
        &self,
        changes: Vec<MemberChange>,
        force: bool,
    ) -> Result<Membership, ChangeError> {
        let (reply, answer) = oneshot::channel();
        let changes = changes.into_iter().map(Into::into).collect();
        self.shared.inbox.request(Request::Reconfigure {
            changes,
            force,
            reply,
        });
        // The driver ends without an answer only when the whole node ends.
        answer.await.unwrap_or(Err(ChangeError::Unknown(Reason::Stopped)))
    }

    /// If this node leads, starts a transfer to the voter `to` because the state machine's disk is full. The node does
    /// that by itself when its log lacks space.
    pub fn transfer_from_full_disk(&self, to: NodeId) {
        self.shared.inbox.request(Request::LeaveFullDisk(to));
    }

    /// Makes this node hand over if it leads, and count as one of the lowest priority, whatever its
    /// [own](crate::Config::priority) is. `false` ends that. It still leads if no other can. This is for a
    /// state machine that may be damaged.
    pub fn avoid_leading(&self, avoid: bool) {
        self.shared.inbox.request(Request::AvoidLeading(avoid));
    }

    /// For the time `lasts`, lets this node as the leader send entries and commit indexes to `follower` in
    /// batches, up to 20 ms late. That saves CPU time and syncs on both. Nothing is held back that a majority
    /// needs, or that a proposal or a linearizable read on the follower waits for. So call this for a follower
    /// that does not notify anyone of changes. A later call replaces an earlier one.
    pub fn allow_lag(&self, follower: NodeId, lasts: Duration) {
        self.shared.inbox.request(Request::AllowLag(follower, lasts));
    }

    /// Keeps up to this many more bytes of log entries in memory while a follower or the state machine is behind. Otherwise
    /// they are read back from the log, where they compete with new writes. The default is 0.
    pub fn set_cache_overflow(&self, bytes: usize) {
        self.shared.inbox.request(Request::CacheOverflow(bytes));
    }

    /// Transfers leadership to `to`, or to the voter that is best prepared (thesis §3.10). A follower asks the
    /// leader to do that. Returns when this node knows of another leader, or at once if it takes `to` for the leader.
    ///
    /// # Errors
    /// If no leader is known, `to` is no voter, or nobody took over within two election timeouts.
    pub async fn transfer(&self, to: Option<NodeId>) -> Result<(), TransferError> {
        let before = self.status();
        if before.stopping {
            return Err(TransferError::Stopped);
        }
        let leader = before.leader.ok_or(TransferError::NotLeader(None))?;
        let voters = &before.membership.voters;
        match to {
            Some(id) if id == leader => {
                // One of many groups would otherwise hand over to its preferred leader.
                self.shared.inbox.request(Request::Transfer(to));
                return Ok(());
            }
            Some(to) if !voters.contains(&to) => return Err(TransferError::NotMember),
            None if voters.iter().all(|id| *id == leader) => return Err(TransferError::NotMember),
            _ => {}
        }
        self.shared.inbox.request(Request::Transfer(to));
        let has_changed = |now: &Status| now.leader.is_some_and(|other| other != leader);
        match tokio::time::timeout(self.shared.election * 2, self.wait_for(has_changed)).await {
            Err(_) => Err(TransferError::Timeout),
            Ok(now) if has_changed(&now) => Ok(()),
            Ok(_) => Err(TransferError::Stopped),
        }
    }

    /// Makes this node's state machine durable up to the entries that it has applied, by asking it for an urgent
    /// [job](StateMachine::job). Returns the last durable entry. A restart then has less to apply, and the log can
    /// drop what exceeds its [retention](crate::Builder::log_retention).
    ///
    /// # Errors
    /// If the node stops, or the state machine has no job that makes it durable.
    pub async fn checkpoint(&self) -> Result<Index, CheckpointError> {
        let (reply, answer) = oneshot::channel();
        self.shared.inbox.request(Request::Checkpoint(reply));
        let durable = answer.await.unwrap_or(Err(CheckpointError::Stopped))?;
        // The driver answers before it publishes the status.
        self.wait_for(|now| now.durable >= durable).await;
        Ok(durable)
    }

    /// Asks a majority, in a round that begins after this call, whether this node still leads. Returns its
    /// term.
    ///
    /// # Errors
    /// If this node does not lead, or does not get a majority's answers in time.
    pub async fn confirm_leadership(&self) -> Result<Term, ReadError> {
        self.confirm(None).await
    }

    /// Like [`confirm_leadership`](Handle::confirm_leadership), which also waits until all committed commands
    /// are applied. This waits only for those that have one of these
    /// [conflict keys](StateMachine::conflict_key), and for those of earlier terms.
    ///
    /// # Errors
    /// As [`confirm_leadership`](Handle::confirm_leadership).
    pub async fn confirm_leadership_for(&self, keys: Vec<u64>) -> Result<Term, ReadError> {
        self.confirm(Some(keys)).await
    }

    async fn confirm(&self, keys: Option<Vec<u64>>) -> Result<Term, ReadError> {
        let (reply, answer) = oneshot::channel();
        self.shared.inbox.request(Request::Confirm(keys, reply));
        answer.await.unwrap_or(Err(ReadError(Reason::Stopped)))
    }

    /// Sends a request of the application to another member over the peer connection, at most once, and waits
    /// for the answer. A request to this member itself needs no connection.
    ///
    /// # Errors
    /// See [`PeerRequestError`]. Some errors say that nothing was done, others that the request may have been
    /// carried out.
    pub async fn ask(&self, to: NodeId, request: Bytes) -> Result<Bytes, PeerRequestError> {
        self.shared.requests.ask(to, request).await
    }

    /// Receives the requests that other members [send](Handle::ask) to this one. The latest caller gets them
    /// all. Without a receiver they are refused.
    pub fn peer_requests(&self) -> mpsc::Receiver<PeerRequest> {
        self.shared.requests.serve()
    }

    /// A reader of the entries that this node has applied.
    pub fn log_reader(&self) -> LogReader {
        LogReader::new(self.shared.log.clone())
    }

    /// The node's counters and histograms.
    pub fn metrics(&self) -> &Metrics {
        &self.shared.metrics
    }

    /// Metrics and status in Prometheus' text format, under the names that `quorate serve` uses. Ids are
    /// hexadecimal, as etcd's are.
    pub fn prometheus(&self) -> MetricsText {
        MetricsText::of(self.metrics(), &self.status())
    }

    /// Stops the node in order. It refuses new proposals, transfers leadership if another voter is connected,
    /// flushes the state machine and closes everything. Returns when the data directory is free again, or
    /// when the disk has not answered for too long ([`Fatal::DiskHangs`](crate::Fatal::DiskHangs)).
    ///
    /// For one of [many groups](crate::Groups), this stops only its replica, until the host starts again.
    pub async fn shutdown(&self) {
        self.begin_shutdown();
        let mut ended = self.shared.ended.subscribe();
        // The sender lives in `shared`, so this cannot fail.
        let _ = ended.wait_for(|ended| *ended).await;
    }

    pub(crate) fn begin_shutdown(&self) {
        self.shared.inbox.request(Request::Shutdown);
    }
}
