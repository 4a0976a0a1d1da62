//! Reads a range page by page at one revision, so that a large range never has to fit in memory.

use std::sync::Arc;

use quorate_kv::{Access, RangeRequest, RangeResponse, SortOrder, SortTarget};
use tokio::sync::mpsc;

use crate::gate::audit::Protocol;
use crate::gate::budget::Lane;
use crate::gate::permit::{Permit, Rows};
use crate::gate::workers::Work;
use crate::keyspaces::etcd::audit as describe;
use crate::records::activity::{Kind, Meter, Served};
use crate::{Caller, Error, Etcd, UnpageableRange};

/// One page of a range.
#[derive(Clone, Debug)]
pub struct Page {
    /// The keys. `count` and `more` are set on the last page only.
    pub range: RangeResponse,
    /// On the last page: the store's revision when the read began.
    pub revision: Option<i64>,
}

impl Etcd {
    /// Reads a range in pages of about the maximum request size. Dropping the receiver ends the read.
    ///
    /// # Errors
    /// See [`Error`]. A compaction of the revision during the read ends the pages with an error.
    pub async fn range_pages(
        self: &Arc<Self>,
        caller: &Caller,
        range: RangeRequest,
        serializable: bool,
    ) -> Result<mpsc::Receiver<Result<Page, Error>>, Error> {
        let audit = self.audit(Protocol::Etcd.read("RangeStream"), caller, |line| {
            describe::range(line, &range)
        });
        let request = async move {
            let permit = self.gate.admit(caller).await?;
            range.check()?;
            check_pageable(&range)?;
            let ticket = self.begin_request(Kind::Read);
            let memory = self
                .gate
                .budget
                .responses
                .reserve(Lane::Large, self.stream_bytes());
            let memory = self.member.unless_stopping(memory).await?;
            let opened = permit.read(serializable, Rows::InMemory, move |kv, who| {
                kv.auth()
                    .check_keys(who, Access::Read, &range.key, &range.range_end)?;
                kv.check_revision(range.revision)?;
                Ok((kv.revision(), range))
            });
            let (now, mut range) = opened.await?;
            if range.revision <= 0 {
                range.revision = now;
            }
            let meter = self.record_streamed(&ticket, caller, Served::Range(&range, None));
            let (out, pages) = mpsc::channel(1);
            let (gate, caller) = (self.gate.clone(), caller.clone());
            quorate_env::spawn(async move {
                let streamed =
                    async { stream_range(gate.admit_local(&caller).await?, range, now, &out, &meter).await };
                if let Err(error) = streamed.await {
                    // This fails only if the receiver is gone.
                    let _ = out.send(Err(error)).await;
                }
                // The last page is accounted until the receiver has taken it.
                drop((out.reserve().await, memory));
            });
            Ok(pages)
        };
        audit.around(request).await
    }
}

/// Refuses what would have to be collected before the first page, as etcd does.
fn check_pageable(range: &RangeRequest) -> Result<(), UnpageableRange> {
    let by_key = range.sort_target == SortTarget::Key && range.sort_order != SortOrder::Descend;
    if !by_key && range.sort_order != SortOrder::None {
        return Err(UnpageableRange::Sorted);
    }
    let filters = [
        range.min_mod_revision,
        range.max_mod_revision,
        range.min_create_revision,
        range.max_create_revision,
    ];
    if filters.iter().any(|revision| *revision != 0) {
        return Err(UnpageableRange::Filtered);
    }
    Ok(())
}

/// Sends a range in pieces of about one request's size. Only the last piece has the revision and the count.
/// Each is read when the client has taken the one before, since an open view would keep the store's file from
/// shrinking.
async fn stream_range(
    permit: Permit<'_>,
    mut range: RangeRequest,
    now: i64,
    out: &mpsc::Sender<Result<Page, Error>>,
    meter: &Meter,
) -> Result<(), Error> {
    if range.sort_target != SortTarget::Key && !range.count_only {
        return send_piece(out, meter, Some(now), sorted_piece(permit, range).await?).await;
    }
    let limit = if range.limit > 0 { range.limit } else { i64::MAX };
    let piece = permit.store().member.config.max_request_bytes;
    let mut sent = 0;
    while !range.count_only {
        range.limit = limit - sent;
        drop(out.reserve().await.map_err(|_| Error::Stopped)?);
        let mut page;
        (page, range) = permit
            .read_view(Work::NextStep, move |view| Ok((view.page(&range, piece)?, range)))
            .await?;
        sent += page.kvs.len() as i64;
        let Some(last) = page.kvs.last().filter(|_| page.more) else {
            page.count = sent;
            return send_piece(out, meter, Some(now), page).await;
        };
        range.key = [&last.key[..], &[0]].concat().into();
        if sent == limit {
            range.count_only = true;
            page.count = sent + count(permit, range, meter).await?.count;
            return send_piece(out, meter, Some(now), page).await;
        }
        page.more = false;
        send_piece(out, meter, None, page).await?;
    }
    send_piece(out, meter, Some(now), count(permit, range, meter).await?).await
}

/// Answers a request with a sort target but no order, which means ascending. etcd sorts each piece separately,
/// so its answer is in order only if there is one piece. Anything larger is refused here.
async fn sorted_piece(permit: Permit<'_>, range: RangeRequest) -> Result<RangeResponse, Error> {
    let piece = permit.store().member.config.max_request_bytes;
    let sorted = permit.read_view(Work::NextStep, move |view| {
        // Sorting by value reads the values even if they are not returned.
        let sorted_rows = RangeRequest {
            keys_only: range.keys_only && range.sort_target != SortTarget::Value,
            ..range.clone()
        };
        let page = view.page(&sorted_rows, piece)?;
        let fits = !page.more || page.kvs.len() as i64 == range.limit;
        fits.then(|| view.range(&range)).transpose()
    });
    sorted.await?.ok_or(UnpageableRange::Sorted.into())
}

async fn count(permit: Permit<'_>, range: RangeRequest, meter: &Meter) -> Result<RangeResponse, Error> {
    let counted = permit
        .read_view(Work::Whole, move |view| view.range(&range))
        .await?;
    meter.add_scanned(counted.count);
    Ok(counted)
}

/// Fails if the receiver is gone, which ends the read. Nobody sees that error.
async fn send_piece(
    out: &mpsc::Sender<Result<Page, Error>>,
    meter: &Meter,
    revision: Option<i64>,
    range: RangeResponse,
) -> Result<(), Error> {
    meter.add_keys(&range.kvs);
    out.send(Ok(Page { range, revision }))
        .await
        .map_err(|_| Error::Stopped)
}
