//! Applies commands: the rules of revisions, leases, compaction and alarms. It is deterministic and writes
//! only to the active memory table.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use quorate_base::{Index, LogId, Term, parts};

use crate::command::{Applied, AuthChange, Command, Expiry, Response};
use crate::error::Error;
use crate::ranges::RangeSet;
use crate::reserved;
use crate::rules::check::MAX_TTL;
use crate::rules::kv::Kv;
use crate::rules::list::List;
use crate::rules::output::Output;
use crate::rules::range::{Reader, event};
use crate::rules::reserved::count_written;
use crate::rules::txn::{Plan, PlannedOp};
use crate::rules::unreadable::Unreadable;
use crate::store::bulk_delete::Scope;
use crate::store::chain::Place;
use crate::store::row::{Keys, Latest, LeaseRow, Leases, Version};
use crate::types::{
    Alarm, AlarmAction, AlarmKind, DeleteRangeRequest, DeleteRangeResponse, KeyValue, PutRequest,
    PutResponse, RangeRequest, RangeResponse, ResponseOp, TxnRequest, TxnResponse,
};

impl Kv {
    /// Applies a [`Command`].
    pub(super) fn apply_etcd(
        &mut self,
        at: LogId,
        entry: &Bytes,
        checks_txn: bool,
        output: &mut Output,
    ) -> Result<Applied, Error> {
        // The keys and values are slices of the entry, so each of them holds all its bytes in memory.
        let (who, command) = &Command::decode_with_requester(entry)?;
        let held = entry.len();
        output.fit_to(command);
        self.check_alarms(command)?;
        self.check_command(who.as_ref(), command)?;
        self.check_reserved(command)?;
        let response = match command {
            Command::Put(put) => Response::Put(self.apply_put(put, held, output)?),
            Command::DeleteRange(delete) => Response::DeleteRange(self.apply_delete(delete, output)?),
            Command::Txn(txn) => {
                if checks_txn {
                    // The number of operations is an option of the member that has proposed the transaction.
                    txn.check_with(usize::MAX)?;
                }
                Response::Txn(self.apply_txn(txn, held, output)?)
            }
            Command::Compact { revision, physical } => {
                self.apply_compact(*revision, *physical)?;
                Response::Compact
            }
            Command::LeaseGrant { id, ttl, named } => {
                let grant = if *named { at.index } else { Index::ZERO };
                self.apply_grant(*id, LeaseRow::new(*ttl, grant))?
            }
            Command::LeaseRevoke { id, expiry } => Response::LeaseRevoke {
                void: self.apply_revoke(at.term, *id, *expiry)?,
            },
            Command::Alarm { action, member, kind } => {
                Response::Alarm(self.apply_alarm(*action, *member, *kind))
            }
            Command::Auth(AuthChange(change)) => {
                if let Some(auth) = self.meta.auth.after(change)? {
                    self.meta.auth = Arc::new(auth);
                }
                Response::Auth { index: at.index }
            }
        };
        Ok(Applied {
            revision: self.meta.revision,
            response,
        })
    }

    pub(crate) fn has_alarm(&self, kind: AlarmKind) -> bool {
        self.meta.alarms.iter().any(|alarm| alarm.kind == kind)
    }

    /// The NOSPACE alarm refuses what takes space. CORRUPT refuses everything but alarms, users and roles.
    fn check_alarms(&self, command: &Command) -> Result<(), Error> {
        let on = |kind| self.has_alarm(kind);
        if on(AlarmKind::Corrupt) && !matches!(command, Command::Alarm { .. } | Command::Auth(_)) {
            return Err(Error::Corrupt);
        }
        let takes_space = match command {
            Command::Put(_) | Command::LeaseGrant { .. } => true,
            Command::Txn(txn) => txn.has_put(),
            _ => false,
        };
        if takes_space && on(AlarmKind::NoSpace) {
            return Err(Error::NoSpace);
        }
        Ok(())
    }

    fn apply_put(
        &mut self,
        put: &PutRequest,
        held: usize,
        output: &mut Output,
    ) -> Result<PutResponse, Error> {
        put.check()?;
        if put.lease != 0 || put.ignore_value || put.ignore_lease {
            // Outside a transaction etcd checks the lease first, so its error wins.
            self.reader().check_lease(put)?;
            self.reader().check_put(put)?;
        }
        let mut writes = Writes::begin(self, held);
        let response = writes.put(put, output)?;
        writes.end();
        Ok(response)
    }

    fn apply_delete(
        &mut self,
        delete: &DeleteRangeRequest,
        output: &mut Output,
    ) -> Result<DeleteRangeResponse, Error> {
        delete.check()?;
        let mut writes = Writes::begin(self, 0);
        let response = writes.delete_range(delete, output)?;
        writes.end();
        Ok(response)
    }

    fn apply_txn(
        &mut self,
        txn: &TxnRequest,
        held: usize,
        output: &mut Output,
    ) -> Result<TxnResponse, Error> {
        let reader = self.replicated_reader();
        let plan = reader.plan(txn)?;
        reader.check_plan(&plan, &mut RangeSet::default())?;
        let mut writes = Writes::begin(self, held);
        let response = writes.run(&plan, output)?;
        writes.end();
        Ok(response)
    }

    fn apply_compact(&mut self, revision: i64, physical: bool) -> Result<(), Error> {
        if revision <= self.meta.compacted {
            return Err(Error::Compacted);
        }
        if revision > self.meta.revision {
            return Err(Error::FutureRevision);
        }
        self.meta.compacted = revision;
        if physical {
            self.store.request_flush();
        }
        Ok(())
    }

    fn apply_grant(&mut self, id: i64, granted: LeaseRow) -> Result<Response, Error> {
        let ttl = granted.ttl;
        if id == 0 {
            return Err(Error::LeaseNotFound);
        }
        if ttl > MAX_TTL {
            return Err(Error::LeaseTtlTooLarge);
        }
        if self.store.layers().get::<Leases>(&id)?.is_some() {
            return Err(Error::LeaseExists);
        }
        self.store.active_mut().put::<Leases>(id, granted);
        Ok(Response::LeaseGrant { id, ttl })
    }

    /// Ends a lease and deletes its keys, in key order and in one revision. Returns whether the command is
    /// void: then nothing happens.
    fn apply_revoke(&mut self, now: Term, id: i64, expiry: Option<Expiry>) -> Result<bool, Error> {
        if expiry.is_some_and(|expiry| expiry.term != now) {
            return Ok(true);
        }
        let Some(granted) = self.store.layers().get::<Leases>(&id)? else {
            return Err(Error::LeaseNotFound);
        };
        // A lease of another grant stays. All unnamed grants have index zero, so they cannot be told apart.
        let meant = expiry.and_then(|expiry| expiry.grant);
        if meant.is_some_and(|grant| grant != granted.grant) {
            return Ok(true);
        }
        if self.auth().has_reserved_keys() && reserved::is_lease(id) {
            match self.consul_session_of(id)? {
                Some(session) => self.end_consul_session(session)?,
                None => self.end_session(id)?,
            }
            return Ok(false);
        }
        let mut writes = Writes::begin(self, 0);
        writes.delete_all(Scope::Lease(id))?;
        writes.end();
        self.store.active_mut().delete::<Leases>(id);
        Ok(false)
    }

    fn apply_alarm(&mut self, action: AlarmAction, member: u64, kind: Option<AlarmKind>) -> Vec<Alarm> {
        let alarms = &mut self.meta.alarms;
        match (action, kind) {
            (AlarmAction::Get, None) => alarms.iter().copied().collect(),
            (AlarmAction::Get, Some(kind)) => alarms
                .iter()
                .filter(|alarm| alarm.kind == kind)
                .copied()
                .collect(),
            (AlarmAction::Activate, Some(kind)) => {
                let alarm = Alarm { member, kind };
                alarms.insert(alarm);
                vec![alarm]
            }
            (AlarmAction::Deactivate, Some(kind)) => {
                let cleared = |alarm: &&Alarm| alarm.kind == kind && (member == 0 || alarm.member == member);
                let cleared: Vec<Alarm> = alarms.iter().filter(cleared).copied().collect();
                alarms.retain(|alarm| !cleared.contains(alarm));
                cleared
            }
            (AlarmAction::Activate | AlarmAction::Deactivate, None) => Vec::new(),
        }
    }
}

/// The writes of one command. They share one revision, which exists only if there are any.
///
/// There is no undo, so a command is checked before its writes begin. After that only the disk can stop it.
pub(crate) struct Writes<'a> {
    pub(crate) kv: &'a mut Kv,
    /// The revision of the writes.
    pub(crate) main: i64,
    /// The position of the next write in that revision, which is also the number of writes so far.
    sub: u32,
    /// The size of the buffer of which the command's keys and values are slices.
    held: usize,
    /// The size of the memory table before the first write.
    pub(super) table_bytes: usize,
}

impl<'a> Writes<'a> {
    pub(crate) fn begin(kv: &'a mut Kv, held: usize) -> Writes<'a> {
        let main = kv.meta.revision + 1;
        Writes {
            table_bytes: kv.store.active().bytes(),
            kv,
            main,
            sub: 0,
            held,
        }
    }

    pub(crate) fn end(self) {
        self.kv.meta.revision = self.revision();
    }

    /// The latest revision as this command sees it.
    fn revision(&self) -> i64 {
        if self.sub > 0 { self.main } else { self.main - 1 }
    }

    pub(super) fn reader(&self) -> Reader<'_> {
        Reader {
            latest: self.revision(),
            ..self.kv.reader()
        }
    }

    fn run(&mut self, plan: &Plan<'_>, output: &mut Output) -> Result<TxnResponse, Unreadable> {
        let mut responses = Vec::with_capacity(plan.ops.len());
        for op in &plan.ops {
            responses.push(match op {
                PlannedOp::Range(range) => ResponseOp::Range(self.range_in_txn(range, output)?),
                PlannedOp::Put(put) => ResponseOp::Put(self.put(put, output)?),
                PlannedOp::DeleteRange(delete) => ResponseOp::DeleteRange(self.delete_range(delete, output)?),
                PlannedOp::Txn(plan) => ResponseOp::Txn(Box::new(self.run(plan, output)?)),
            });
        }
        Ok(TxnResponse {
            revision: self.revision(),
            succeeded: plan.succeeded,
            responses,
        })
    }

    fn range_in_txn(&self, range: &RangeRequest, output: &mut Output) -> Result<RangeResponse, Unreadable> {
        let reader = self.reader();
        // A deferred read must not see the later writes of this transaction.
        let bound = match self.sub.checked_sub(1) {
            Some(last) if range.revision <= 0 => (self.main, last),
            _ => reader.bound(range),
        };
        let found = output.read(
            |work| reader.range(range, None, work),
            || List::range(range, bound, None),
        )?;
        output.next_operation();
        Ok(found.unwrap_or_else(|| RangeResponse {
            revision: reader.latest,
            ..RangeResponse::default()
        }))
    }

    /// Puts a key. The request was checked against the state.
    fn put(&mut self, put: &PutRequest, output: &mut Output) -> Result<PutResponse, Unreadable> {
        let (key, value) = self.key_and_value(put);
        let latest = self.latest(&key)?;
        let existing = latest.as_ref().filter(|latest| !latest.is_tombstone());
        let keeps = put.ignore_value || put.ignore_lease;
        assert!(
            !keeps || existing.is_some(),
            "what is kept was checked to be there"
        );
        // Reading the previous version is most of the cost of a put, so it happens only on request.
        let prev_kv = match existing {
            Some(latest) if put.prev_kv => output.read(
                |work| {
                    let before = self.reader().version(latest.at)?;
                    work.read(before.value.len())?;
                    Ok(before.with_key(put.key.clone()))
                },
                || List::replaced(self.main, self.sub..self.sub + 1),
            )?,
            _ => None,
        };
        output.next_operation();
        let value = match existing {
            Some(latest) if put.ignore_value => self.reader().version(latest.at)?.value,
            _ => value,
        };
        let lease_before = existing.map_or(0, |latest| latest.lease);
        let lease = if put.ignore_lease { lease_before } else { put.lease };
        let version = Version {
            create: existing.map_or(self.main, |latest| latest.create),
            modified: self.main,
            version: existing.map_or(0, |latest| latest.version) + 1,
            lease,
            value,
        };
        self.kv.store.active_mut().attach(&key, lease_before, lease);
        self.record(key, Some(version), latest)?;
        Ok(PutResponse {
            revision: self.revision(),
            prev_kv,
        })
    }

    /// The key and value to store. They are copied if the command's buffer is mostly something else, since a
    /// slice keeps the whole buffer in memory.
    fn key_and_value(&self, put: &PutRequest) -> (Bytes, Bytes) {
        let (key, value) = (&put.key, &put.value);
        if !parts::wastes(key.len() + value.len(), self.held) {
            return (key.clone(), value.clone());
        }
        let mut copy = BytesMut::with_capacity(key.len() + value.len());
        copy.extend_from_slice(key);
        copy.extend_from_slice(value);
        let mut copy = copy.freeze();
        (copy.split_to(key.len()), copy)
    }

    /// The latest change of a key, which may be a deletion.
    pub(crate) fn latest(&self, key: &Bytes) -> Result<Option<Latest>, Unreadable> {
        Ok(self.kv.store.layers().get::<Keys>(key)?)
    }

    fn delete_range(
        &mut self,
        delete: &DeleteRangeRequest,
        output: &mut Output,
    ) -> Result<DeleteRangeResponse, Unreadable> {
        let first = self.sub;
        self.delete_keys(&delete.key, &delete.range_end)?;
        let mut prev_kvs = Vec::new();
        if delete.prev_kv && first < self.sub {
            prev_kvs = output.keys(self.reader(), || List::replaced(self.main, first..self.sub))?;
        }
        output.next_operation();
        Ok(DeleteRangeResponse {
            revision: self.revision(),
            deleted: i64::from(self.sub - first),
            prev_kvs,
        })
    }

    /// Deletes an existing key.
    pub(crate) fn delete(&mut self, key: Bytes) -> Result<(), Unreadable> {
        let latest = self.latest(&key)?.filter(|latest| !latest.is_tombstone());
        let latest = latest.ok_or_else(|| Unreadable::missing("a key of a range or lease"))?;
        self.delete_existing(&key, latest)
    }

    /// Like [`delete`](Writes::delete), for a caller that has read the key's latest change.
    pub(super) fn delete_existing(&mut self, key: &[u8], latest: Latest) -> Result<(), Unreadable> {
        // The key in memory shares a buffer with the value put with it. The copy lets that buffer go.
        let key = Bytes::copy_from_slice(key);
        count_written(&mut self.kv.written, &key, 0);
        self.kv.store.active_mut().attach(&key, latest.lease, 0);
        self.record(key, None, Some(latest))
    }

    /// Returns the first of the next `count` places.
    pub(super) fn take_places(&mut self, count: u32) -> Place {
        let first = (self.main, self.sub);
        self.sub = self
            .sub
            .checked_add(count)
            .expect("no command makes 2^32 changes");
        first
    }

    /// Writes a change that follows `latest`, and keeps its event for the watchers.
    pub(super) fn record(
        &mut self,
        key: Bytes,
        put: Option<Version>,
        latest: Option<Latest>,
    ) -> Result<(), Unreadable> {
        let place = self.take_places(1);
        let prev_kv = match &latest {
            Some(latest) if self.kv.wants_prev_kv() && !latest.is_tombstone() => {
                self.previous(&key, latest.at)?
            }
            _ => None,
        };
        self.kv.record_event(Arc::new(event(
            place.0,
            place.1,
            key.clone(),
            put.clone(),
            prev_kv,
        )));
        if put.is_some() && latest.as_ref().is_none_or(Latest::is_tombstone) {
            self.kv.store.vacancies().create(&key, place);
        }
        self.kv.store.active_mut().put_change(place, key, put, latest);
        Ok(())
    }

    /// The previous version that watchers get for a key whose latest put is at `at`. That is the version
    /// before this revision, even if the same transaction wrote the key earlier.
    fn previous(&self, key: &Bytes, at: Place) -> Result<Option<KeyValue>, Unreadable> {
        if at.0 == self.main {
            return Ok(self.kv.reader().at(key, self.main - 1)?);
        }
        let version = self.kv.reader().version(at)?;
        Ok(Some(version.with_key(key.clone())))
    }
}
