//! Requests for keys: put, range, delete, transactions and compaction. Each is admitted and validated here,
//! then goes through the log or reads the store. The store's rules are in `quorate-kv`.

mod pages;

use std::sync::atomic::Ordering::Relaxed;

use quorate_kv::{
    Access, Command, DeleteRangeRequest, DeleteRangeResponse, Kv, PutRequest, PutResponse, RangeRequest,
    RangeResponse, ReadView, Response, TxnRequest, TxnResponse,
};

use crate::auth::USERS_LEVEL;
use crate::list_threads::ListThreads;
use crate::replica::{Rows, blocking_read};
use crate::{Caller, Error, Replica};

pub use pages::{Page, UnpageableRange};

/// The result of a quick read.
enum Looked<Found, Wanted> {
    Found(Found),
    /// The read may take longer, so it goes on over a view, without holding up the node.
    GoesOn(ReadView, Wanted),
}

/// The result of [`Replica::start_range`].
pub enum RangeRead {
    /// The range was small enough to read at once.
    Done(RangeResponse),
    /// The range needs a scan.
    Scan(Box<Scan>),
}

/// An authorized read of a large range from a consistent view of the store.
pub struct Scan {
    view: ReadView,
    range: RangeRequest,
    threads: ListThreads,
}

impl Scan {
    /// Reads the range and releases the view. This blocks, so it must not run on an async thread.
    ///
    /// # Errors
    /// If the revision is compacted or in the future, or the store cannot be read.
    pub fn run(self) -> Result<RangeResponse, quorate_kv::Error> {
        self.view.range_with(&self.threads, &self.range)
    }
}

impl Replica {
    /// Writes one key.
    ///
    /// # Errors
    /// See [`Error`]. After [`Error::OutcomeUnknown`] the key may have been written.
    pub async fn put(&self, caller: &Caller, put: PutRequest) -> Result<PutResponse, Error> {
        self.admit(caller).await?;
        put.check()?;
        self.check_space(caller).await?;
        match self.propose(&Command::Put(put), caller).await?.response {
            Response::Put(response) => Ok(response),
            _ => Err(Error::mismatched_response()),
        }
    }

    /// Deletes a range of keys.
    ///
    /// # Errors
    /// As for [`put`](Replica::put).
    pub async fn delete_range(
        &self,
        caller: &Caller,
        delete: DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, Error> {
        self.admit(caller).await?;
        delete.check()?;
        match self
            .propose(&Command::DeleteRange(delete), caller)
            .await?
            .response
        {
            Response::DeleteRange(response) => Ok(response),
            _ => Err(Error::mismatched_response()),
        }
    }

    /// Reads a range of keys. The read is linearizable unless `serializable` allows a stale result.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn range(
        &self,
        caller: &Caller,
        range: RangeRequest,
        serializable: bool,
    ) -> Result<RangeResponse, Error> {
        match self.start_range(caller, range, serializable).await? {
            RangeRead::Done(found) => Ok(found),
            RangeRead::Scan(scan) => blocking_read(move || scan.run()).await,
        }
    }

    /// Like [`range`](Replica::range), but leaves a long scan to the front end, which can then encode the
    /// result on the thread that reads it.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn start_range(
        &self,
        caller: &Caller,
        range: RangeRequest,
        serializable: bool,
    ) -> Result<RangeRead, Error> {
        self.store_status.operations.ranges.fetch_add(1, Relaxed);
        self.admit_read(caller, serializable).await?;
        range.check()?;
        let off_thread = self.off_thread;
        let quick = self.read_for(caller, serializable, Rows::InMemory, move |kv, who| {
            kv.auth()
                .check_keys(who, Access::Read, &range.key, &range.range_end)?;
            // The node's thread must not wait until a client's thread has read from the disk.
            if off_thread {
                let view = kv.read_view_for(&range).unwrap_or_else(|| kv.read_view());
                return Ok(Looked::GoesOn(view, range));
            }
            Ok(match kv.quick_range(&range)? {
                Some(found) => Looked::Found(found),
                None => Looked::GoesOn(kv.read_view(), range),
            })
        });
        let (view, range) = match quick.await? {
            Looked::Found(found) => return Ok(RangeRead::Done(found)),
            Looked::GoesOn(view, range) => (view, range),
        };
        // The quick read was not tried above.
        if off_thread && let Some(found) = view.quick_range(&range)? {
            return Ok(RangeRead::Done(found));
        }
        let threads = self.list_threads.clone();
        Ok(RangeRead::Scan(Box::new(Scan { view, range, threads })))
    }

    /// Runs a transaction. If it only reads, `serializable` allows a stale result.
    ///
    /// # Errors
    /// As for [`put`](Replica::put).
    pub async fn txn(
        &self,
        caller: &Caller,
        mut txn: TxnRequest,
        serializable: bool,
    ) -> Result<TxnResponse, Error> {
        self.admit(caller).await?;
        txn.check_with(self.max_txn_ops())?;
        if txn.is_read_only() {
            // There is nothing to replicate.
            let quick = self.read_for(caller, serializable, Rows::OnDisk, move |kv, who| {
                kv.check_txn(who, &txn)?;
                Ok(if txn.reads_ranges() {
                    Looked::GoesOn(kv.read_view(), txn)
                } else {
                    Looked::Found(kv.txn_read(&txn)?)
                })
            });
            return match quick.await? {
                Looked::Found(response) => Ok(response),
                Looked::GoesOn(view, txn) => blocking_read(move || view.txn_read(&txn)).await,
            };
        }
        if txn.has_put() {
            self.check_space(caller).await?;
        }
        settle_negative_revisions(self, &mut txn).await?;
        match self.propose(&Command::Txn(txn), caller).await?.response {
            Response::Txn(response) => Ok(response),
            _ => Err(Error::mismatched_response()),
        }
    }

    /// Discards the history before `revision`, and returns the store's current revision. With `physical`, waits
    /// until the space is freed. Needs the `root` role.
    ///
    /// # Errors
    /// As for [`put`](Replica::put).
    pub async fn compact(&self, caller: &Caller, revision: i64, physical: bool) -> Result<i64, Error> {
        self.admit_root(caller).await?;
        let applied = self
            .propose(&Command::Compact { revision, physical }, caller)
            .await?;
        if physical {
            physically_compacted(self, revision).await?;
        }
        Ok(applied.revision)
    }

    /// Members of version 0.1.0 apply no larger transactions than those of etcd's default.
    fn max_txn_ops(&self) -> usize {
        match self.check_level(USERS_LEVEL) {
            Ok(()) => self.options.max_txn_ops,
            Err(_) => self.options.max_txn_ops.min(quorate_kv::check::MAX_TXN_OPS),
        }
    }
}

/// Replaces each negative revision by one that all members, those of earlier releases too, refuse as
/// compacted where etcd does.
async fn settle_negative_revisions(replica: &Replica, txn: &mut TxnRequest) -> Result<(), Error> {
    let negative = txn.negative_revisions();
    if negative.is_empty() {
        return Ok(());
    }
    let compacted = replica.read_unchecked(false, Kv::compacted_revision).await?;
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
async fn physically_compacted(replica: &Replica, revision: i64) -> Result<(), Error> {
    let mut status = replica.status.clone();
    loop {
        // This registers before the check, so that no work that ends in between is missed.
        let work_done = replica.store_status.work_done.notified();
        tokio::pin!(work_done);
        work_done.as_mut().enable();
        let compacted = replica
            .handle
            .local(move |machine| machine.kv().physically_compacted(revision));
        if compacted.await.map_err(after_commit)? {
            return Ok(());
        }
        tokio::select! {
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
