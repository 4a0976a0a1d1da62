//! The requests of the Consul front end: transactions, sessions, and queries that may block.
//!
//! | Module | Job |
//! | --- | --- |
//! | `activity` | Records requests for `quorate top` |
//! | `audit` | Describes requests for the audit log |
//! | `reads` | Identifies the user, and reads within the memory budget |
//! | `renewable` | Remembers sessions, so that their renewals need not read the store |
//! | `results` | Reserves memory for the results of a write |
//! | `waiters` | Wakes the blocked queries of a member that is cut off |
//! | `catalog` | The requests for service discovery |
//! | `checks` | Runs the checks of services, on the leader |
//! | `delays` | Ends lock-delays, on the leader |
//! | `node_checks` | Ends the sessions that depend on a lost member, on the leader |

mod activity;
mod audit;
mod catalog;
pub(crate) mod checks;
pub(crate) mod delays;
pub(crate) mod node_checks;
pub(crate) mod reads;
mod renewable;
mod results;
pub(crate) mod waiters;

use std::hash::BuildHasher;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::NodeId;
use quorate_env::RandomState;
use quorate_kv::consul::{
    Command, DELAY_PREFIX, Entry, FEATURE_LEVEL, Failure, Found, MAX_HELD_BYTES, MAX_OVERLAPPING_TREES,
    MAX_WRITE_TXN_READ_BYTES, Op, Outcome, Proposal, Query, Session, SessionId, State, TxnResult,
};
use quorate_kv::reserved::Limit;
use quorate_kv::{Applied, Detail, Event, EventBatch, EventKind, ListError, Requester};
use tokio::time::Instant;

use crate::gate::audit::{Protocol, Record};
use crate::gate::budget::Reservation;
use crate::gate::permit::Permit;
use crate::records::activity::{Client, ForeignClient, Kind};
use crate::store::output::Kept;
use crate::{Caller, Cluster, Code, Common, Error, MemberInfo};
use activity::client;
use reads::{as_user, read_consul};

/// A request waits out a lock-delay of up to this many milliseconds instead of failing. Ending a delay takes a round
/// of consensus, which would otherwise prolong Patroni's delay of 1 ms enough to cost it a whole cycle.
const SHORT_DELAY_MS: u64 = 50;

/// A result exists this many times while it is sent: as entries, and as JSON with base64.
const RESPONSE_COPIES: usize = 3;

/// The requests of Consul's clients for keys, sessions and the catalog.
#[derive(Clone)]
pub struct Consul {
    pub(crate) common: Common,
    pub(crate) state: Arc<Shared>,
    /// Consul presents the members as its nodes.
    pub(crate) cluster: Arc<Cluster>,
}

impl Deref for Consul {
    type Target = Common;

    fn deref(&self) -> &Common {
        &self.common
    }
}

/// What the state machine and the requests share.
#[derive(Debug, Default)]
pub(crate) struct Shared {
    /// Notified when a lock-delay may have begun.
    pub new_delays: tokio::sync::Notify,
    renewable: renewable::Renewable,
    pub monitor: checks::Monitor,
    /// Since when this member has known no leader.
    pub leader_lost: tokio::sync::watch::Sender<Option<Instant>>,
}

impl Shared {
    /// Passes a batch of changes to the leader's jobs.
    pub fn notify(&self, batch: &EventBatch) {
        let is_delay =
            |event: &Arc<Event>| event.kv.key.starts_with(DELAY_PREFIX) && event.kind == EventKind::Put;
        if batch.gap || batch.events.iter().any(is_delay) {
            self.new_delays.notify_one();
        }
        self.monitor.notify(batch);
    }
}

/// How a query reads.
#[derive(Clone, Copy, Debug, Default)]
pub struct QueryOptions {
    /// Read this member's state, even without a leader. Otherwise the read is linearizable.
    pub stale: bool,
    /// Wait until the result's index exceeds this one.
    pub index: u64,
    /// How long to wait for that.
    pub wait: Duration,
}

/// A result with its share of the memory budget. Keep that until the result is encoded.
#[derive(Debug)]
pub struct Charged<T> {
    /// The result.
    pub value: T,
    /// `None` if the result is small.
    pub memory: Option<Reservation>,
}

/// The methods for Consul's clients. A caller's token is `USER:PASSWORD` here.
impl Consul {
    /// Runs a query. While its index has not passed the one in `options`, it waits for a change of its own keys.
    ///
    /// # Errors
    /// See [`Error`]. A query that is not stale fails when this member loses contact with the majority.
    pub async fn consul_query(
        &self,
        caller: &Caller,
        query: Query,
        options: QueryOptions,
    ) -> Result<Charged<Found>, Error> {
        let audit = audit::query(self, caller, &query);
        let request = async move {
            let (rows, query) = (query.rows(), Arc::new(query));
            let shared = query.clone();
            let read = move |state: State<'_>, _, limit: &mut Limit| state.query(&shared, limit);
            let record = |client: ForeignClient<'_>, found: &Found| self.record_query(client, &query, found);
            self.read_blocking(caller, rows, options, read, |found| found.index, record)
                .await
        };
        audit
            .around_with(request, |line, found: &Charged<Found>| {
                line.value("index", found.value.index)
            })
            .await
    }

    /// Repeats `read` when `rows` change, until its index passes the client's. It is given the index up to which its
    /// result would be discarded.
    async fn read_blocking<R: Send + 'static>(
        &self,
        caller: &Caller,
        rows: (Bytes, bool),
        options: QueryOptions,
        read: impl Fn(State<'_>, u64, &mut Limit) -> Result<R, ListError> + Clone + Send + Sync + 'static,
        index_of: fn(&R) -> i64,
        record: impl FnOnce(ForeignClient<'_>, &R),
    ) -> Result<Charged<R>, Error> {
        let permit = self.gate.admit_read(caller, options.stale).await?;
        let deadline = Instant::now() + options.wait;
        // It is registered before the read, so no change is missed.
        let mut waiter =
            (options.index > 0).then(|| self.gate.waiters.register(rows).of_client(caller.address));
        let mut is_local = options.stale;
        loop {
            let (begun, read) = (Instant::now(), read.clone());
            let known = if begun < deadline { options.index } else { 0 };
            let read = move |state: State<'_>, limit: &mut Limit| read(state, known, limit);
            let (found, who) = read_consul(permit, is_local, RESPONSE_COPIES, read).await?;
            let Some(waiter) = waiter
                .as_mut()
                .filter(|_| index_of(&found.value).cast_unsigned() <= known)
            else {
                record(client(caller, who.as_ref(), begun), &found.value);
                return Ok(found);
            };
            drop(found);
            if self.is_stopping() {
                return Err(Error::Stopped);
            }
            self.gate.check_withdrawn()?;
            let was_woken = tokio::time::timeout_at(deadline, waiter.changed(&self.gate))
                .await
                .is_ok();
            // Any later state is still linearizable. But a client must learn that it may be missing changes.
            is_local = options.stale || (was_woken && self.leader().is_some());
        }
    }

    /// Runs a transaction. If it only reads, `stale` allows this member's state.
    ///
    /// # Errors
    /// See [`Error`]. After [`Error::OutcomeUnknown`] it may have been executed.
    pub async fn consul_txn(
        &self,
        caller: &Caller,
        ops: Vec<Op>,
        stale: bool,
    ) -> Result<Charged<TxnResult>, Error> {
        let mut audit = audit::txn(self, caller, &ops);
        let result = self.run_txn(caller, ops, stale, &mut audit).await;
        audit::end_txn(audit, result)
    }

    async fn run_txn(
        &self,
        caller: &Caller,
        ops: Vec<Op>,
        stale: bool,
        audit: &mut Record,
    ) -> Result<Charged<TxnResult>, Error> {
        let begun = tokio::time::Instant::now();
        if !ops.iter().any(|op| op.verb.is_write()) {
            let permit = self.gate.admit_read(caller, stale).await?;
            let ops = Arc::new(ops);
            let shared = ops.clone();
            let read = move |state: State<'_>, limit: &mut Limit| state.evaluate(&shared, limit);
            let (result, who) = read_consul(permit, stale, RESPONSE_COPIES, read).await?;
            self.record_txn(client(caller, who.as_ref(), begun), Kind::Read, &ops);
            return Ok(result);
        }
        let _estimated = if ops.iter().any(results::has_values) {
            Box::pin(results::reserve(self, caller, &ops)).await?
        } else {
            None
        };
        let mut elapsed_delay = 0;
        loop {
            let command = Command::Txn {
                ops: ops.clone(),
                elapsed_delay,
            };
            let (Outcome::Txn(value), who) = self.write_consul(caller, command, audit).await? else {
                return Err(Error::mismatched_response());
            };
            if let Err([(_, Failure::Delayed(delay))]) = value.as_ref().map_err(Vec::as_slice)
                && delay.millis <= SHORT_DELAY_MS
                && elapsed_delay == 0
            {
                tokio::time::sleep(Duration::from_millis(delay.millis)).await;
                elapsed_delay = delay.revision;
                continue;
            }
            self.record_txn(client(caller, who.as_ref(), begun), Kind::Write, &ops);
            let size: usize = value.iter().flatten().map(Entry::memory).sum();
            let memory = self.gate.budget.charge_if_large(size * RESPONSE_COPIES);
            return Ok(Charged { value, memory });
        }
    }

    /// Creates a session, and returns the ID that it got in place of its own.
    ///
    /// # Errors
    /// As for [`consul_txn`](Consul::consul_txn).
    pub async fn create_consul_session(&self, caller: &Caller, session: Session) -> Result<SessionId, Error> {
        let mut audit = self.audit(Protocol::Consul.logged("session/create"), caller, |_| ());
        let request = async {
            loop {
                let random = quorate_env::random_bytes::<16>();
                let random = random
                    .map_err(|_| Error::Internal("the system's random number generator failed".into()))?;
                let id = SessionId(u128::from_be_bytes(random));
                let command = Command::CreateSession(Session {
                    id,
                    ..session.clone()
                });
                let (outcome, who) = self.write_consul(caller, command, &mut audit).await?;
                if outcome != Outcome::IdInUse {
                    audit.note(|line| line.lease(id.lease()));
                    self.record_session_owner(caller, who, id);
                    return Ok(id);
                }
            }
        };
        let result = request.await;
        audit.end(result)
    }

    /// Ends a session, if it exists. The caller must be allowed to write its keys.
    ///
    /// # Errors
    /// As for [`consul_txn`](Consul::consul_txn).
    pub async fn destroy_consul_session(&self, caller: &Caller, id: SessionId) -> Result<(), Error> {
        let mut audit = self.audit(Protocol::Consul.logged("session/destroy"), caller, |line| {
            line.lease(id.lease())
        });
        let result = self
            .write_consul(caller, Command::DestroySession(id), &mut audit)
            .await;
        audit.end(result).map(drop)
    }

    /// Renews a session. Returns `None` if it does not exist or has expired.
    ///
    /// # Errors
    /// If no leader confirms the renewal in time.
    pub async fn renew_consul_session(
        self: &Arc<Self>,
        caller: &Caller,
        id: SessionId,
    ) -> Result<Option<Session>, Error> {
        let audit = self.audit(Protocol::Consul.read("session/renew"), caller, |line| {
            line.lease(id.lease())
        });
        let request = async move {
            // Without renewals during a CORRUPT alarm, the session would expire when that ends.
            let gate = self.gate.ignoring_disputes();
            let permit = gate.admit(caller).await?;
            self.adopt_session_rules().await?;
            let find = |who| {
                self.state
                    .renewable
                    .find(permit, self.gate.auth.is_enabled(), who, id)
            };
            let (Some(session), who) = as_user(permit, find).await? else {
                return Ok(None);
            };
            self.record_session_owner(caller, who, id);
            let left = crate::store::leases::renew(permit.store(), &[id.lease()]).await?;
            Ok(matches!(left[..], [Some(_)]).then_some(session))
        };
        audit.around(request).await
    }

    /// The members as this one knows them, and the index of its last applied entry.
    ///
    /// # Errors
    /// If the token is missing or wrong.
    pub async fn consul_nodes(&self, caller: &Caller) -> Result<(u64, Vec<MemberInfo>), Error> {
        let audit = self.audit(Protocol::Consul.read("members"), caller, |_| ());
        let request = async move {
            let permit = self.gate.admit_local(caller).await?;
            let who = permit.password_requester().await?;
            self.gate.auth.state().check_user(who.as_ref())?;
            let applied = self.member.status.borrow().applied.0;
            Ok((applied, self.cluster.members_unchecked()))
        };
        audit.around(request).await
    }

    /// The peer URL of each voter. As in Consul, whose health probes ask for them, they need no token.
    pub fn voter_urls(&self) -> Vec<(NodeId, String)> {
        let voters = self
            .cluster
            .members_unchecked()
            .into_iter()
            .filter(|member| !member.is_learner);
        voters
            .filter_map(|member| Some((member.id, member.peer_urls.into_iter().next()?)))
            .collect()
    }

    /// For how long this member has known no leader; `None` if it knows one.
    pub fn time_without_leader(&self) -> Option<Duration> {
        let since = || self.state.leader_lost.borrow().map(|at| at.elapsed());
        self.leader().is_none().then(|| since().unwrap_or_default())
    }

    /// The number of queries that wait for a change.
    pub fn blocked_queries(&self) -> usize {
        self.gate.waiters.len()
    }

    /// The permissions on sessions have changed since version 0.1.2.
    async fn adopt_session_rules(&self) -> Result<(), Error> {
        if self.gate.auth.is_enabled() {
            self.gate.adopt_keyspace_rules().await?;
        }
        Ok(())
    }

    fn record_session_owner(&self, caller: &Caller, who: Option<Requester>, id: SessionId) {
        let client = Client::new(caller.address, who.as_ref().map(|who| &who.user[..]));
        self.records.lease_owners.record(&Arc::new(client), [id.lease()]);
    }

    async fn write_consul(
        &self,
        caller: &Caller,
        command: Command,
        audit: &mut Record,
    ) -> Result<(Outcome, Option<Requester>), Error> {
        let permit = self.gate.admit(caller).await?;
        self.member
            .check_level(FEATURE_LEVEL)
            .map_err(|_| Error::Refused {
                code: Code::FailedPrecondition,
                message: "upgrade every member before Consul clients write".into(),
            })?;
        let write = |who: Option<Requester>| async {
            // What is refused in any case must not fill the log.
            self.gate.auth.state().check_user(who.as_ref())?;
            self.adopt_session_rules().await?;
            if command.takes_space() {
                self.gate.check_room()?;
            }
            self.gate.pace_write().await;
            self.propose_consul(permit, who, command.clone()).await
        };
        let ((outcome, revision), who) = as_user(permit, write).await?;
        audit.note(|line| line.revision = Some(revision));
        Ok((outcome, who))
    }

    async fn propose_consul(
        &self,
        permit: Permit<'_>,
        who: Option<Requester>,
        command: Command,
    ) -> Result<(Outcome, i64), Error> {
        // The entry's format has this field, and gives each proposal an ID of its own.
        let id = RandomState::default().hash_one(0);
        let (journal, client) = (self.records.journal.clone(), permit.caller.address);
        let note_client = move |applied: &Applied, detail: Option<&Kept>| {
            if let Some(Kept::Small(Detail::Consul {
                has_deleted: true, ..
            })) = detail
            {
                journal.note_client(applied.revision, client);
            }
        };
        let command = Proposal { who, id, command }.encode();
        let (applied, detail) = permit.propose_detailed(command, note_client).await?;
        let Some(Kept::Small(Detail::Consul { outcome, .. })) = detail else {
            return Err(Error::mismatched_response());
        };
        match outcome {
            Outcome::TooLarge => Err(Error::Refused {
                code: Code::InvalidArgument,
                message: format!(
                    "the results are too large: a transaction with writes may read {MAX_WRITE_TXN_READ_BYTES} bytes, \
                     and repeat {MAX_OVERLAPPING_TREES} trees"
                ),
            }),
            Outcome::HoldsTooMuch => Err(Error::Refused {
                code: Code::InvalidArgument,
                message: format!(
                    "the keys of the session would be too large: it may hold {MAX_HELD_BYTES} bytes"
                ),
            }),
            Outcome::Occupied => Err(Error::Refused {
                code: Code::FailedPrecondition,
                message: "etcd clients use keys under __quorate/ or reserved lease IDs; remove them first"
                    .into(),
            }),
            outcome => Ok((outcome, applied.revision)),
        }
    }
}
