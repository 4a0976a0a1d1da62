//! Requests for keys: put, range, delete, transactions and compaction. Each is admitted and validated here,
//! then goes through the log or reads the store. The store's rules are in `quorate-kv`.

mod download;
mod estimate;
mod pages;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use quorate_kv::{
    Access, Applied, Command, DeleteRangeRequest, DeleteRangeResponse, KeyValue, Kv, PutRequest, PutResponse,
    RangeRequest, RangeResponse, ReadView, RequestOp, Response, ResponseOp, TxnRequest, TxnResponse,
    reserved,
};

use super::audit as describe;
use crate::gate::audit::{Protocol, Record};
use crate::gate::auth::USERS_LEVEL;
use crate::gate::budget::{Budget, MemoryError, Reservation, UNACCOUNTED_BYTES};
use crate::gate::permit::{Permit, Rows};
use crate::records::activity::{Kind, Served};
use crate::records::journal::deleted_by;
use crate::store::Store;
use crate::store::output::Kept;
use crate::{Caller, Error, Etcd};
use download::Source;

pub use download::{Chunks, Download, Encoder};
pub use pages::Page;

/// The response to a request for keys.
pub enum Answer<T> {
    /// It is small enough to encode on an async thread. Keep the reservation until then.
    Ready(T, Option<Reservation>),
    /// It may be of any size.
    Large(Box<Download>),
}

impl<T> Answer<T> {
    /// The whole response in memory.
    async fn collect(self, of_kind: fn(ResponseOp) -> Option<T>) -> Result<T, Error> {
        match self {
            Answer::Ready(response, _) => Ok(response),
            Answer::Large(download) => {
                of_kind(download.collect().await?).ok_or_else(Error::mismatched_response)
            }
        }
    }
}

/// The result of a quick read.
enum Looked<Found, Request> {
    Found(Found, Option<Reservation>, Request),
    /// The quick read is left to the client's thread.
    View(ReadView, Request),
    /// The read takes longer, or there is no memory for its result now.
    TooLarge(Request),
}

impl<Found, Request> Looked<Found, Request> {
    fn new(budget: &Budget, found: Option<Found>, memory: fn(&Found) -> usize, request: Request) -> Self {
        let Some(found) = found else {
            return Looked::TooLarge(request);
        };
        let bytes = memory(&found);
        if bytes <= UNACCOUNTED_BYTES {
            return Looked::Found(found, None, request);
        }
        if bytes <= budget.limits.quick_bytes && budget.responses.admits_quick(bytes) {
            Looked::Found(found, Some(budget.responses.charge(bytes)), request)
        } else {
            Looked::TooLarge(request)
        }
    }
}

/// Runs a quick read, unless it is known that there is no memory for its result.
fn look_at_range(
    budget: &Budget,
    range: RangeRequest,
    read: impl FnOnce(&RangeRequest) -> Result<Option<RangeResponse>, quorate_kv::Error>,
) -> Result<Looked<RangeResponse, RangeRequest>, quorate_kv::Error> {
    let is_short = budget.responses.is_full();
    if is_short
        && budget
            .large_reads
            .size_of(&range)
            .is_some_and(|bytes| !budget.responses.admits_quick(bytes))
    {
        return Ok(Looked::TooLarge(range));
    }
    let found = read(&range)?;
    if let Some(found) = found.as_ref().filter(|_| is_short) {
        budget.large_reads.record(&range, range_memory(found));
    }
    Ok(Looked::new(budget, found, range_memory, range))
}

fn range_memory(range: &RangeResponse) -> usize {
    range.kvs.iter().map(KeyValue::memory).sum()
}

fn read_txn_memory(txn: &TxnResponse) -> usize {
    let of_op = |op: &ResponseOp| match op {
        ResponseOp::Range(range) => range_memory(range),
        ResponseOp::Txn(txn) => read_txn_memory(txn),
        ResponseOp::Put(_) | ResponseOp::DeleteRange(_) => 0,
    };
    txn.responses.iter().map(of_op).sum()
}

/// Whether a transaction reads a range that surrounds other keyspaces.
fn crosses_reserved(txn: &TxnRequest) -> bool {
    txn.compare
        .iter()
        .any(|compare| reserved::is_crossed(&compare.key, &compare.range_end))
        || txn.success.iter().chain(&txn.failure).any(|op| match op {
            RequestOp::Range(range) => reserved::is_crossed(&range.key, &range.range_end),
            RequestOp::DeleteRange(delete) => {
                delete.prev_kv && reserved::is_crossed(&delete.key, &delete.range_end)
            }
            RequestOp::Txn(nested) => crosses_reserved(nested),
            _ => false,
        })
}

fn has_deleted(response: &Response) -> bool {
    match response {
        Response::DeleteRange(delete) => delete.deleted > 0,
        Response::Txn(txn) => deleted_by(&txn.responses) > 0,
        _ => false,
    }
}

impl Etcd {
    /// Writes one key.
    ///
    /// # Errors
    /// See [`Error`]. After [`Error::OutcomeUnknown`] the key may have been written.
    pub async fn put(&self, caller: &Caller, put: PutRequest) -> Result<PutResponse, Error> {
        let mut audit = self.audit(Protocol::Etcd.logged("Put"), caller, |line| {
            describe::put(line, &put);
            line.lease(put.lease);
        });
        let request = async {
            let permit = self.gate.admit(caller).await?;
            put.check()?;
            permit.check_space().await?;
            match self.write(&Command::Put(put), permit, &mut audit).await? {
                Answer::Ready(Response::Put(response), _) => Ok(response),
                _ => Err(Error::mismatched_response()),
            }
        };
        let result = request.await;
        audit.end(result)
    }

    /// Deletes a range of keys, and returns the whole response in memory.
    ///
    /// # Errors
    /// As for [`put`](Etcd::put).
    pub async fn delete_range(
        &self,
        caller: &Caller,
        delete: DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, Error> {
        let of_kind = |response| match response {
            ResponseOp::DeleteRange(response) => Some(response),
            _ => None,
        };
        self.start_delete_range(caller, delete)
            .await?
            .collect(of_kind)
            .await
    }

    /// Like [`delete_range`](Etcd::delete_range), but leaves a large response to be streamed.
    ///
    /// # Errors
    /// As for [`put`](Etcd::put).
    pub async fn start_delete_range(
        &self,
        caller: &Caller,
        delete: DeleteRangeRequest,
    ) -> Result<Answer<DeleteRangeResponse>, Error> {
        let mut audit = self.audit(Protocol::Etcd.logged("DeleteRange"), caller, |line| {
            describe::delete(line, &delete)
        });
        let request = async {
            let permit = self.gate.admit(caller).await?;
            delete.check()?;
            if delete.prev_kv && reserved::is_crossed(&delete.key, &delete.range_end) {
                self.gate.adopt_keyspace_rules().await?;
            }
            match self
                .write(&Command::DeleteRange(delete), permit, &mut audit)
                .await?
            {
                Answer::Ready(Response::DeleteRange(response), memory) => Ok(Answer::Ready(response, memory)),
                Answer::Ready(..) => Err(Error::mismatched_response()),
                Answer::Large(download) => Ok(Answer::Large(download)),
            }
        };
        let result = request.await;
        audit.end(result)
    }

    /// Reads a range of keys into memory. The read is linearizable unless `serializable` allows a stale result.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn range(
        &self,
        caller: &Caller,
        range: RangeRequest,
        serializable: bool,
    ) -> Result<RangeResponse, Error> {
        let of_kind = |response| match response {
            ResponseOp::Range(response) => Some(response),
            _ => None,
        };
        self.start_range(caller, range, serializable)
            .await?
            .collect(of_kind)
            .await
    }

    /// Like [`range`](Etcd::range), but leaves a large response to be streamed.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn start_range(
        &self,
        caller: &Caller,
        range: RangeRequest,
        serializable: bool,
    ) -> Result<Answer<RangeResponse>, Error> {
        let mut audit = self.audit(Protocol::Etcd.read("Range"), caller, |line| {
            describe::range(line, &range)
        });
        let request = async {
            self.member.store_status.operations.ranges.fetch_add(1, Relaxed);
            let permit = self.gate.admit_read(caller, serializable).await?;
            range.check()?;
            let ticket = self.begin_request(Kind::Read);
            // The node's thread must not wait until a client's thread has read from the disk.
            let on_node = (!permit.store().off_thread).then(|| self.gate.budget.clone());
            let quick = permit.read(serializable, Rows::InMemory, move |kv, who| {
                kv.auth()
                    .check_keys(who, Access::Read, &range.key, &range.range_end)?;
                Ok(match on_node {
                    Some(budget) => look_at_range(&budget, range, |range| kv.quick_range(range))?,
                    None => Looked::View(kv.read_view_for(&range).unwrap_or_else(|| kv.read_view()), range),
                })
            });
            let mut looked = quick.await?;
            if let Looked::View(view, range) = looked {
                looked = look_at_range(&self.gate.budget, range, |range| view.quick_range(range))?;
            }
            Ok(match looked {
                Looked::Found(found, memory, range) => {
                    audit.note(|line| line.revision = Some(found.revision));
                    self.record(&ticket, caller, Served::Range(&range, Some(&found)));
                    Answer::Ready(found, memory)
                }
                Looked::View(_, range) | Looked::TooLarge(range) => {
                    let meter = self.record_streamed(&ticket, caller, Served::Range(&range, None));
                    Answer::Large(Download::new(self, Source::Range(caller.clone(), range), meter))
                }
            })
        };
        let result = request.await;
        audit.end(result)
    }

    /// Runs a transaction, and returns the whole response in memory. If it only reads, `serializable` allows a stale
    /// result.
    ///
    /// # Errors
    /// As for [`put`](Etcd::put).
    pub async fn txn(
        &self,
        caller: &Caller,
        txn: TxnRequest,
        serializable: bool,
    ) -> Result<TxnResponse, Error> {
        let of_kind = |response| match response {
            ResponseOp::Txn(response) => Some(*response),
            _ => None,
        };
        self.start_txn(caller, txn, serializable)
            .await?
            .collect(of_kind)
            .await
    }

    /// Like [`txn`](Etcd::txn), but leaves a large response to be streamed.
    ///
    /// # Errors
    /// As for [`put`](Etcd::put).
    pub async fn start_txn(
        &self,
        caller: &Caller,
        mut txn: TxnRequest,
        serializable: bool,
    ) -> Result<Answer<TxnResponse>, Error> {
        let is_read_only = txn.is_read_only();
        let mut audit = self.audit(Protocol::Etcd.operation("Txn", is_read_only), caller, |line| {
            describe::txn(line, &txn)
        });
        let request = async {
            let permit = self.gate.admit(caller).await?;
            txn.check_with(self.max_txn_ops())?;
            if is_read_only {
                // There is nothing to replicate.
                let ticket = self.begin_request(Kind::Read);
                let budget = self.gate.budget.clone();
                let quick = permit.read(serializable, Rows::OnDisk, move |kv, who| {
                    kv.check_txn(who, &txn)?;
                    Ok(Looked::new(
                        &budget,
                        kv.quick_txn_read(&txn)?,
                        read_txn_memory,
                        txn,
                    ))
                });
                return Ok(match quick.await? {
                    Looked::Found(response, memory, txn) => {
                        audit.note(|line| {
                            (line.revision, line.succeeded) =
                                (Some(response.revision), Some(response.succeeded))
                        });
                        self.record(&ticket, caller, Served::ReadTxn(&txn, Some(&response)));
                        Answer::Ready(response, memory)
                    }
                    Looked::View(_, txn) | Looked::TooLarge(txn) => {
                        let meter = self.record_streamed(&ticket, caller, Served::ReadTxn(&txn, None));
                        Answer::Large(Download::new(
                            self,
                            Source::Txn(caller.clone(), Arc::new(txn)),
                            meter,
                        ))
                    }
                });
            }
            if txn.has_put() {
                permit.check_space().await?;
            }
            if crosses_reserved(&txn) {
                self.gate.adopt_keyspace_rules().await?;
            }
            settle_negative_revisions(permit.store(), &mut txn).await?;
            match self.write(&Command::Txn(txn), permit, &mut audit).await? {
                Answer::Ready(Response::Txn(response), memory) => Ok(Answer::Ready(response, memory)),
                Answer::Ready(..) => Err(Error::mismatched_response()),
                Answer::Large(download) => Ok(Answer::Large(download)),
            }
        };
        let result = request.await;
        audit.end(result)
    }

    /// Replicates a command whose response may contain keys.
    async fn write(
        &self,
        command: &Command,
        permit: Permit<'_>,
        audit: &mut Record,
    ) -> Result<Answer<Response>, Error> {
        let caller = permit.caller;
        let ticket = self.begin_request(Kind::Write);
        self.gate.pace_write().await;
        let max_keys = command.max_response_keys();
        let mut memory = None;
        if max_keys > 0 {
            memory = estimate::reserve_if_idle(&self.gate);
            if memory.is_none() {
                memory = Box::pin(estimate::reserve(&self.gate, permit, command)).await?;
            }
        }
        if max_keys <= 1 {
            let applied = permit.propose(command).await?;
            audit.note(|line| describe::applied(line, &applied));
            let Applied { revision, response } = applied;
            if has_deleted(&response) {
                self.records.journal.note_client(revision, caller.address);
            }
            self.record(&ticket, caller, Served::Write(command, Some(&response)));
            return Ok(Answer::Ready(response, memory));
        }
        let encoded = command.encode_from(permit.requester().await?.as_ref());
        let (journal, client) = (self.records.journal.clone(), caller.address);
        let note_client = move |applied: &Applied, _: Option<&_>| {
            if has_deleted(&applied.response) {
                journal.note_client(applied.revision, client);
            }
        };
        let (applied, detail) = permit.propose_detailed(encoded, note_client).await?;
        audit.note(|line| describe::applied(line, &applied));
        match detail {
            None => {
                self.record(&ticket, caller, Served::Write(command, Some(&applied.response)));
                Ok(Answer::Ready(applied.response, memory))
            }
            Some(Kept::Written(written @ Some(_))) => {
                let meter = self.record_streamed(&ticket, caller, Served::Write(command, None));
                Ok(Answer::Large(Download::new(
                    self,
                    Source::Written(written),
                    meter,
                )))
            }
            Some(Kept::Written(None)) => Err(self.gate.budget.refuse(MemoryError::Applied).into()),
            Some(Kept::Small(_)) => Err(Error::mismatched_response()),
        }
    }

    /// Discards the history before `revision`, and returns the store's current revision. With `physical`, waits
    /// until the space is freed. Needs the `root` role.
    ///
    /// # Errors
    /// As for [`put`](Etcd::put).
    pub async fn compact(&self, caller: &Caller, revision: i64, physical: bool) -> Result<i64, Error> {
        let mut audit = self.audit(Protocol::Etcd.logged("Compact"), caller, |line| {
            line.value("to_revision", revision)
        });
        let request = async {
            let permit = self.gate.admit_root(caller).await?;
            self.gate.adopt_keyspace_rules().await?;
            let applied = permit.propose(&Command::Compact { revision, physical }).await?;
            audit.note(|line| line.revision = Some(applied.revision));
            if physical {
                physically_compacted(permit.store(), revision).await?;
            }
            Ok(applied.revision)
        };
        let result = request.await;
        audit.end(result)
    }

    /// Members of version 0.1.0 apply no larger transactions than those of etcd's default.
    pub fn max_txn_ops(&self) -> usize {
        match self.member.check_level(USERS_LEVEL) {
            Ok(()) => self.options.max_txn_ops,
            Err(_) => self.options.max_txn_ops.min(quorate_kv::check::MAX_TXN_OPS),
        }
    }
}

/// Replaces each negative revision by one that all members, those of earlier releases too, refuse as
/// compacted where etcd does.
async fn settle_negative_revisions(store: &Store, txn: &mut TxnRequest) -> Result<(), Error> {
    let negative = txn.negative_revisions();
    if negative.is_empty() {
        return Ok(());
    }
    let compacted = store.read(false, Kv::compacted_revision).await?;
    for revision in negative {
        if *revision >= compacted {
            continue;
        }
        // No revision is compacted, or only that of the empty store. So there is no such revision to use, and
        // the transaction is refused even if the branch with the read would not run.
        if compacted <= 1 {
            return Err(quorate_kv::Error::Compacted.into());
        }
        *revision = 1;
    }
    Ok(())
}

/// Waits until the store has freed what is compacted at `revision`. As in etcd, only the client limits the
/// wait: the compaction is in the log and goes on in any case.
async fn physically_compacted(store: &Store, revision: i64) -> Result<(), Error> {
    let mut status = store.member.status.clone();
    loop {
        // This registers before the check, so that no work that ends in between is missed.
        let work_done = store.member.store_status.work_done.notified();
        tokio::pin!(work_done);
        work_done.as_mut().enable();
        let compacted = store
            .handle
            .local(move |machine| machine.kv().physically_compacted(revision));
        if compacted.await.map_err(after_commit)? {
            return Ok(());
        }
        quorate_env::select! {
            () = work_done => {}
            _ = status.wait_for(|now| now.stopping) => return Err(Error::Stopped),
        }
    }
}

/// The compaction is committed, so a failed check for its end must not read as "not executed".
fn after_commit(error: quorate::ReadError) -> Error {
    match error.0 {
        quorate::Reason::Stopped => Error::Stopped,
        reason => Error::OutcomeUnknown(reason),
    }
}
