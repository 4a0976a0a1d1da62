//! The KV service. It checks a request, sends it through the log or reads the state, and builds the response.
//! The rules of the store are in `quorate-kv`.

use std::sync::atomic::Ordering::Relaxed;

use quorate_kv::{
    Access, Command, Error, Kv, RangeRequest, RangeResponse, ReadView, Response as StoreResponse, SortOrder,
    SortTarget, TxnRequest,
};
use quorate_proto::etcdserverpb as pb;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::auth::USERS_LEVEL;
use super::unary::{self, Framed};
use super::{Api, ResponseStream, pieces};
use crate::context::{Context, Rows, blocking_read, mismatched_response};
use crate::{convert, errors};

/// The result of a quick read.
enum Looked<Found, Wanted> {
    Found(Found),
    /// The read may take longer, so it goes on over a view, without holding up the node.
    GoesOn(ReadView, Wanted),
}

impl Api {
    /// Reads a range, if that is quick.
    async fn look_up_range(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Looked<RangeResponse, RangeRequest>, Status> {
        let ctx = &self.ctx;
        let serializable = request.get_ref().serializable;
        ctx.store_status.operations.ranges.fetch_add(1, Relaxed);
        // A learner serves only reads that may be stale.
        let (request, sender) = match serializable {
            true => ctx.admit_on_learner(request).await?,
            false => ctx.admit(request).await?,
        };
        let range = convert::range(request).map_err(|e| errors::of_kv(&e))?;
        range.check().map_err(|e| errors::of_kv(&e))?;
        let is_shared = ctx.kv.is_some();
        let quick = ctx.read_for(sender, serializable, Rows::InMemory, move |kv, who| {
            kv.auth()
                .check_keys(who, Access::Read, &range.key, &range.range_end)?;
            // The node's thread must not wait until a client's thread has read from the disk.
            if is_shared {
                let view = kv.read_view_for(&range).unwrap_or_else(|| kv.read_view());
                return Ok(Looked::GoesOn(view, range));
            }
            Ok(match kv.quick_range(&range)? {
                Some(found) => Looked::Found(found),
                None => Looked::GoesOn(kv.read_view(), range),
            })
        });
        Ok(match quick.await? {
            // The quick read was not tried above.
            Looked::GoesOn(view, range) if is_shared => {
                match view.quick_range(&range).map_err(|e| errors::of_kv(&e))? {
                    Some(found) => Looked::Found(found),
                    None => Looked::GoesOn(view, range),
                }
            }
            looked => looked,
        })
    }

    /// A range as a framed message. One that takes long is encoded on the thread that reads it, so that the
    /// node's thread does not wait, and most memory is freed where it was taken.
    pub(super) async fn framed_range(&self, request: Request<pb::RangeRequest>) -> Result<Framed, Status> {
        let response = |ctx: &Context, found: RangeResponse| {
            let header = ctx.header_at(found.revision);
            convert::range_response(header, found)
        };
        let (view, range) = match self.look_up_range(request).await? {
            Looked::Found(found) => return unary::framed(&response(&self.ctx, found)).map(Framed::Whole),
            Looked::GoesOn(view, range) => (view, range),
        };
        let (framed, answer) = oneshot::channel();
        let ctx = self.ctx.clone();
        tokio::task::spawn_blocking(move || {
            let found = view.range_with(&ctx.list_threads, &range);
            // While the view exists, writes must copy what it holds.
            drop(view);
            match found {
                Ok(found) => pieces::send(response(&ctx, found), framed),
                // Nobody waits for the answer if the client is gone.
                Err(error) => drop(framed.send(Err(errors::of_kv(&error)))),
            }
        });
        let broken = |_| Err(Status::internal("etcdserver: the read failed"));
        answer.await.unwrap_or_else(broken)
    }
}

#[tonic::async_trait]
impl pb::kv_server::Kv for Api {
    type RangeStreamStream = ResponseStream<pb::RangeStreamResponse>;

    async fn range_stream(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        let ctx = &self.ctx;
        let (request, sender) = ctx.admit(request).await?;
        let serializable = request.serializable;
        let range = convert::range(request).map_err(|e| errors::of_kv(&e))?;
        range.check().map_err(|e| errors::of_kv(&e))?;
        check_streamed(&range)?;
        let opened = ctx.read_for(sender, serializable, Rows::InMemory, move |kv, who| {
            kv.auth()
                .check_keys(who, Access::Read, &range.key, &range.range_end)?;
            kv.check_revision(range.revision)?;
            Ok((kv.revision(), range))
        });
        let (now, mut range) = opened.await?;
        // All pieces are of this revision.
        range.revision = Some(range.revision)
            .filter(|revision| *revision > 0)
            .unwrap_or(now);
        let (out, pieces) = mpsc::channel(1);
        let ctx = ctx.clone();
        tokio::spawn(async move {
            if let Err(status) = stream_range(&ctx, range, now, &out).await {
                let _ = out.send(Err(status)).await;
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(pieces))))
    }

    async fn range(&self, request: Request<pb::RangeRequest>) -> Result<Response<pb::RangeResponse>, Status> {
        let found = match self.look_up_range(request).await? {
            Looked::Found(found) => found,
            Looked::GoesOn(view, range) => {
                let threads = self.ctx.list_threads.clone();
                blocking_read(move || view.range_with(&threads, &range)).await?
            }
        };
        let header = self.ctx.header_at(found.revision);
        Ok(Response::new(convert::range_response(header, found)))
    }

    async fn put(&self, request: Request<pb::PutRequest>) -> Result<Response<pb::PutResponse>, Status> {
        let ctx = &self.ctx;
        let (request, sender) = ctx.admit(request).await?;
        let put = convert::put(request);
        put.check().map_err(|e| errors::of_kv(&e))?;
        ctx.check_space(&sender).await?;
        let applied = ctx.propose(&Command::Put(put), &sender).await?;
        match applied.response {
            StoreResponse::Put(response) => Ok(Response::new(convert::put_response(
                ctx.header_at(applied.revision),
                response,
            ))),
            _ => mismatched_response(),
        }
    }

    async fn delete_range(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Result<Response<pb::DeleteRangeResponse>, Status> {
        let ctx = &self.ctx;
        let (request, sender) = ctx.admit(request).await?;
        let delete = convert::delete_range(request);
        delete.check().map_err(|e| errors::of_kv(&e))?;
        let applied = ctx.propose(&Command::DeleteRange(delete), &sender).await?;
        match applied.response {
            StoreResponse::DeleteRange(response) => Ok(Response::new(convert::delete_range_response(
                ctx.header_at(applied.revision),
                response,
            ))),
            _ => mismatched_response(),
        }
    }

    async fn txn(&self, request: Request<pb::TxnRequest>) -> Result<Response<pb::TxnResponse>, Status> {
        let ctx = &self.ctx;
        let (request, sender) = ctx.admit(request).await?;
        let serializable = convert::is_serializable(&request);
        let mut txn = convert::txn(request);
        txn.check_with(max_txn_ops(ctx)).map_err(|e| errors::of_kv(&e))?;
        if txn.is_read_only() {
            // There is nothing to replicate.
            let quick = ctx.read_for(sender, serializable, Rows::OnDisk, move |kv, who| {
                kv.check_txn(who, &txn)?;
                Ok(match txn.reads_ranges() {
                    true => Looked::GoesOn(kv.read_view(), txn),
                    false => Looked::Found(kv.txn_read(&txn)?),
                })
            });
            let response = match quick.await? {
                Looked::Found(response) => response,
                Looked::GoesOn(view, txn) => blocking_read(move || view.txn_read(&txn)).await?,
            };
            return Ok(Response::new(convert::txn_response(
                ctx.header_at(response.revision),
                response,
            )));
        }
        if txn.has_put() {
            ctx.check_space(&sender).await?;
        }
        settle_negative_revisions(ctx, &mut txn).await?;
        let applied = ctx.propose(&Command::Txn(txn), &sender).await?;
        match applied.response {
            StoreResponse::Txn(response) => Ok(Response::new(convert::txn_response(
                ctx.header_at(applied.revision),
                response,
            ))),
            _ => mismatched_response(),
        }
    }

    async fn compact(
        &self,
        request: Request<pb::CompactionRequest>,
    ) -> Result<Response<pb::CompactionResponse>, Status> {
        let ctx = &self.ctx;
        let (pb::CompactionRequest { revision, physical }, sender) = ctx.admit(request).await?;
        ctx.check_root(&sender).await?;
        let command = Command::Compact { revision, physical };
        let applied = ctx.propose(&command, &sender).await?;
        if physical {
            physically_compacted(ctx, revision).await?;
        }
        Ok(Response::new(pb::CompactionResponse {
            header: ctx.header_at(applied.revision),
        }))
    }
}

/// Members of earlier releases apply no larger transactions than those of etcd's default.
fn max_txn_ops(ctx: &Context) -> usize {
    match ctx.status.borrow().membership.level >= USERS_LEVEL {
        true => ctx.config.max_txn_ops,
        false => ctx.config.max_txn_ops.min(quorate_kv::check::MAX_TXN_OPS),
    }
}

const NO_CUSTOM_SORT: &str = "RangeStream does not support custom sort orders";

/// Refuses what etcd does not stream: it would have to be collected first.
fn check_streamed(range: &RangeRequest) -> Result<(), Status> {
    let by_key = range.sort_target == SortTarget::Key && range.sort_order != SortOrder::Descend;
    if !by_key && range.sort_order != SortOrder::None {
        return Err(Status::unimplemented(NO_CUSTOM_SORT));
    }
    let filters = [
        range.min_mod_revision,
        range.max_mod_revision,
        range.min_create_revision,
        range.max_create_revision,
    ];
    match filters.iter().any(|revision| *revision != 0) {
        true => Err(Status::unimplemented(
            "RangeStream does not support revision filters",
        )),
        false => Ok(()),
    }
}

/// Sends a range in pieces of about one request's size. Only the last piece has the header and the count.
/// Each is read when the client has taken the one before, since an open view would keep the store's file from
/// shrinking.
async fn stream_range(
    ctx: &Context,
    mut range: RangeRequest,
    now: i64,
    out: &mpsc::Sender<Result<pb::RangeStreamResponse, Status>>,
) -> Result<(), Status> {
    if range.sort_target != SortTarget::Key && !range.count_only {
        return send_piece(out, ctx.header_at(now), sorted_piece(ctx, range).await?).await;
    }
    let limit = if range.limit > 0 { range.limit } else { i64::MAX };
    let piece = ctx.config.max_request_bytes;
    let mut sent = 0;
    while !range.count_only {
        range.limit = limit - sent;
        let view = ctx.read(true, Kv::read_view).await?;
        let mut page;
        (page, range) = blocking_read(move || Ok((view.page(&range, piece)?, range))).await?;
        sent += page.kvs.len() as i64;
        let Some(last) = page.kvs.last().filter(|_| page.more) else {
            page.count = sent;
            return send_piece(out, ctx.header_at(now), page).await;
        };
        range.key = [&last.key[..], &[0]].concat().into();
        if sent == limit {
            range.count_only = true;
            page.count = sent + count(ctx, range).await?.count;
            return send_piece(out, ctx.header_at(now), page).await;
        }
        page.more = false;
        send_piece(out, None, page).await?;
    }
    send_piece(out, ctx.header_at(now), count(ctx, range).await?).await
}

/// Answers a request with a sort target but no order, which means ascending. etcd sorts each piece separately,
/// so its answer is in order only if there is one piece. Anything larger is refused here.
async fn sorted_piece(ctx: &Context, range: RangeRequest) -> Result<RangeResponse, Status> {
    let piece = ctx.config.max_request_bytes;
    let view = ctx.read(true, Kv::read_view).await?;
    let sorted = blocking_read(move || {
        // Sorting by value reads the values even if they are not returned.
        let sorted_rows = RangeRequest {
            keys_only: range.keys_only && range.sort_target != SortTarget::Value,
            ..range.clone()
        };
        let page = view.page(&sorted_rows, piece)?;
        let fits = !page.more || page.kvs.len() as i64 == range.limit;
        fits.then(|| view.range(&range)).transpose()
    });
    sorted.await?.ok_or_else(|| Status::unimplemented(NO_CUSTOM_SORT))
}

async fn count(ctx: &Context, range: RangeRequest) -> Result<RangeResponse, Status> {
    let view = ctx.read(true, Kv::read_view).await?;
    blocking_read(move || view.range(&range)).await
}

async fn send_piece(
    out: &mpsc::Sender<Result<pb::RangeStreamResponse, Status>>,
    header: Option<pb::ResponseHeader>,
    page: RangeResponse,
) -> Result<(), Status> {
    let range_response = Some(convert::range_response(header, page));
    let sent = out.send(Ok(pb::RangeStreamResponse { range_response })).await;
    sent.map_err(|_| Status::cancelled("the client is gone"))
}

/// Replaces each negative revision by one that all members, those of earlier releases too, refuse as
/// compacted where etcd does.
async fn settle_negative_revisions(ctx: &Context, txn: &mut TxnRequest) -> Result<(), Status> {
    let negative = txn.negative_revisions();
    if negative.is_empty() {
        return Ok(());
    }
    let compacted = ctx.read(false, Kv::compacted_revision).await?;
    for revision in negative {
        if *revision >= compacted {
            continue;
        }
        // No revision is compacted, or only that of the empty store. So there is no such revision to use, and
        // the transaction is refused even if the branch with the read would not run.
        if compacted <= 1 {
            return Err(errors::of_kv(&Error::Compacted));
        }
        *revision = 1;
    }
    Ok(())
}

/// Waits until the store has freed what is compacted at `revision`. As in etcd, only the client limits the
/// wait: the compaction is in the log and goes on in any case.
async fn physically_compacted(ctx: &Context, revision: i64) -> Result<(), Status> {
    let mut status = ctx.status.clone();
    loop {
        // This registers before the check, so that no work that ends in between is missed.
        let work_done = ctx.store_status.work_done.notified();
        tokio::pin!(work_done);
        work_done.as_mut().enable();
        let compacted = ctx
            .handle
            .local(move |machine| machine.kv().physically_compacted(revision));
        if compacted.await.map_err(errors::of_read)? {
            return Ok(());
        }
        tokio::select! {
            () = work_done => {}
            _ = status.wait_for(|now| now.stopping) => return Err(errors::stopped()),
        }
    }
}
