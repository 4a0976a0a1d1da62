//! Records requests that have succeeded. A request counts once for its client and its user, and once for each
//! prefix that it touches. Its bytes are those of the keys and values that it writes or returns. Its
//! scanned keys are those that it counts but does not return.

use std::sync::Arc;

use quorate_kv::{
    Command, KeyValue, RangeRequest, RangeResponse, RequestOp, Response, ResponseOp, SortTarget, TxnRequest,
    TxnResponse,
};
use tokio::time::Instant;

use super::sampler::{Kind, Ticket};
use super::sketch::Tally;
use super::{Activity, Client, lock, prefix};
use crate::{Caller, Common};

/// A request, with its response unless that is streamed.
#[derive(Clone, Copy)]
pub(crate) enum Served<'a> {
    Range(&'a RangeRequest, Option<&'a RangeResponse>),
    ReadTxn(&'a TxnRequest, Option<&'a TxnResponse>),
    Write(&'a Command, Option<&'a Response>),
}

/// What one operation did.
#[derive(Clone, Copy)]
pub(crate) struct Touch<'a> {
    pub key: &'a [u8],
    pub read: usize,
    pub written: usize,
}

fn size(kvs: &[KeyValue]) -> usize {
    kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum()
}

fn txn_size(txn: &TxnResponse) -> usize {
    txn.responses.iter().map(response_size).sum()
}

fn response_size(response: &ResponseOp) -> usize {
    match response {
        ResponseOp::Range(range) => size(&range.kvs),
        ResponseOp::Put(put) => size(put.prev_kv.as_slice()),
        ResponseOp::DeleteRange(delete) => size(&delete.prev_kvs),
        ResponseOp::Txn(txn) => txn_size(txn),
    }
}

/// The keys that the ranges in a response have counted but not returned.
fn scanned(response: &ResponseOp) -> i64 {
    match response {
        ResponseOp::Range(range) => range.count - range.kvs.len() as i64,
        ResponseOp::Txn(txn) => txn.responses.iter().map(scanned).sum(),
        ResponseOp::Put(_) | ResponseOp::DeleteRange(_) => 0,
    }
}

impl<'a> Served<'a> {
    /// Whether this looks like a later page of a list. The store remembers its count, and so does not scan.
    fn is_later_page(self) -> bool {
        matches!(self, Served::Range(range, _)
            if range.limit > 0 && range.revision > 0 && !range.count_only && range.sort_target == SortTarget::Key)
    }

    fn scanned(self) -> i64 {
        match self {
            Served::Range(_, Some(found)) if !self.is_later_page() => found.count - found.kvs.len() as i64,
            Served::ReadTxn(_, Some(txn)) | Served::Write(_, Some(Response::Txn(txn))) => {
                txn.responses.iter().map(scanned).sum()
            }
            _ => 0,
        }
    }

    fn first_prefix(self) -> &'a [u8] {
        let mut first = None;
        self.visit(&mut |touch| first = first.or(Some(touch.key)));
        prefix::of(first.unwrap_or_default())
    }

    #[inline]
    fn visit(self, visit: &mut impl FnMut(Touch<'a>)) {
        let (key, read, written) = match self {
            Served::Range(range, found) => (&range.key, found.map_or(0, |found| size(&found.kvs)), 0),
            Served::ReadTxn(txn, response) => return visit_txn(txn, response, visit),
            Served::Write(Command::Txn(txn), Some(Response::Txn(done))) => {
                return visit_txn(txn, Some(done), visit);
            }
            Served::Write(Command::Txn(txn), _) => return visit_txn(txn, None, visit),
            Served::Write(command, response) => {
                let read = match response {
                    Some(Response::Put(put)) => size(put.prev_kv.as_slice()),
                    Some(Response::DeleteRange(delete)) => size(&delete.prev_kvs),
                    _ => 0,
                };
                match command {
                    Command::Put(put) => (&put.key, read, put.key.len() + put.value.len()),
                    Command::DeleteRange(delete) => (&delete.key, read, delete.key.len()),
                    _ => return,
                }
            }
        };
        visit(Touch { key, read, written });
    }
}

/// Visits the branch that ran, or the first comparison if that branch is empty. Without the response, this assumes
/// that the comparisons held.
fn visit_txn<'a>(txn: &'a TxnRequest, done: Option<&TxnResponse>, visit: &mut impl FnMut(Touch<'a>)) {
    let succeeded = done.is_none_or(|done| done.succeeded);
    let branch = if succeeded { &txn.success } else { &txn.failure };
    if let (true, Some(compare)) = (branch.is_empty(), txn.compare.first()) {
        let (key, read, written) = (&compare.key[..], 0, 0);
        visit(Touch { key, read, written });
    }
    for (at, op) in branch.iter().enumerate() {
        let response = done.and_then(|done| done.responses.get(at));
        let (key, written) = match (op, response) {
            (RequestOp::Range(range), _) => (&range.key, 0),
            (RequestOp::Put(put), _) => (&put.key, put.key.len() + put.value.len()),
            (RequestOp::DeleteRange(delete), _) => (&delete.key, delete.key.len()),
            (RequestOp::Txn(nested), Some(ResponseOp::Txn(done))) => {
                visit_txn(nested, Some(done), visit);
                continue;
            }
            (RequestOp::Txn(nested), _) => {
                visit_txn(nested, None, visit);
                continue;
            }
            (RequestOp::Refused(_), _) => continue,
        };
        let read = response.map_or(0, response_size);
        visit(Touch { key, read, written });
    }
}

impl Activity {
    /// Adds a request that stands for `weight` requests.
    fn add(&self, client: &Client, kind: Kind, served: Served<'_>, weight: f64) {
        let mut touches = Vec::new();
        served.visit(&mut |touch| {
            let key = prefix::of(touch.key);
            touches.push(Touch { key, ..touch });
        });
        self.add_touches(client, kind, touches, weight);
        self.add_scanned(client, served.first_prefix(), weight * served.scanned() as f64);
    }

    /// Adds keys that a read has counted but not returned.
    pub(crate) fn add_scanned(&self, client: &Client, prefix: &[u8], scanned_keys: f64) {
        if scanned_keys > 0.0 {
            let tally = Tally {
                scanned_keys,
                ..Tally::default()
            };
            lock(&self.window).add(Instant::now(), client, tally, &[(prefix, tally)]);
        }
    }

    /// Like [`add`](Activity::add), for operations whose keys are cut to their prefixes.
    pub(crate) fn add_touches(&self, client: &Client, kind: Kind, mut touches: Vec<Touch<'_>>, weight: f64) {
        let tally = |touches: &[Touch<'_>]| Tally {
            reads: if kind == Kind::Read { weight } else { 0.0 },
            writes: if kind == Kind::Write { weight } else { 0.0 },
            read_bytes: weight * touches.iter().map(|touch| touch.read).sum::<usize>() as f64,
            written_bytes: weight * touches.iter().map(|touch| touch.written).sum::<usize>() as f64,
            ..Tally::default()
        };
        touches.sort_unstable_by_key(|touch| touch.key);
        let by_prefix = touches.chunk_by(|a, b| a.key == b.key);
        let prefixes: Vec<_> = by_prefix.map(|group| (group[0].key, tally(group))).collect();
        lock(&self.window).add(Instant::now(), client, tally(&touches), &prefixes);
    }
}

impl Common {
    /// A request begins. If it fails, drop the ticket: the front end reports the failure.
    #[inline]
    pub(crate) fn begin_request(&self, kind: Kind) -> Ticket {
        // Each client thread has its own `Common`.
        self.records
            .activity
            .sampler
            .begin(kind, std::ptr::from_ref(self).addr())
    }

    /// A request has succeeded.
    #[inline]
    pub(crate) fn record(&self, ticket: &Ticket, caller: &Caller, served: Served<'_>) {
        self.records.activity.sampler.finish(ticket);
        let mut bytes = 0;
        served.visit(&mut |touch| bytes += touch.read + touch.written);
        if let Some(weight) = ticket.weight(bytes) {
            self.record_sample(ticket.kind, caller, served, weight);
        }
    }

    #[cold]
    fn record_sample(&self, kind: Kind, caller: &Caller, served: Served<'_>, weight: f64) {
        self.records
            .activity
            .add(&self.client(caller), kind, served, weight);
    }

    /// The response to a request is going to be streamed. Such requests are expensive, so all are recorded.
    #[cold]
    pub(crate) fn record_streamed(&self, ticket: &Ticket, caller: &Caller, served: Served<'_>) -> Arc<Meter> {
        let client = self.client(caller);
        self.records.activity.add(&client, ticket.kind, served, 1.0);
        Arc::new(Meter {
            activity: self.records.activity.clone(),
            ticket: *ticket,
            client,
            prefix: served.first_prefix().into(),
            is_later_page: served.is_later_page(),
        })
    }
}

/// Records the bytes of a streamed response as they are sent, under the prefix of the request's first operation. The
/// request ends when this is dropped.
pub(crate) struct Meter {
    activity: Arc<Activity>,
    ticket: Ticket,
    client: Client,
    prefix: Box<[u8]>,
    is_later_page: bool,
}

impl Meter {
    pub fn add_bytes(&self, bytes: usize) {
        let tally = Tally {
            read_bytes: bytes as f64,
            ..Tally::default()
        };
        let prefixes = [(&self.prefix[..], tally)];
        lock(&self.activity.window).add(Instant::now(), &self.client, tally, &prefixes);
    }

    pub fn add_keys(&self, kvs: &[KeyValue]) {
        self.add_bytes(size(kvs));
    }

    pub fn add_response(&self, response: &ResponseOp) {
        self.add_bytes(response_size(response));
        self.add_scanned(scanned(response));
    }

    pub fn add_scanned(&self, keys: i64) {
        if !self.is_later_page {
            self.activity.add_scanned(&self.client, &self.prefix, keys as f64);
        }
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        self.activity.sampler.finish(&self.ticket);
    }
}
