//! A queue of leased keys under `name/`. Each client waits only for the key that was created just before its
//! own, so that one release wakes one client. Every step is a request of the client's own, with its
//! permissions.

use bytes::{BufMut, Bytes, BytesMut};
use quorate_member::Caller;
use quorate_proto::etcdserverpb::kv_server::Kv;
use quorate_proto::etcdserverpb::{self as pb, compare, range_request, request_op, response_op};
use quorate_proto::mvccpb::KeyValue;
use tonic::Status;

use crate::caller::request_from;
use crate::grpc::Api;

/// A client's key in a queue. It is deleted if the client gives up waiting or hangs up.
pub(super) struct QueueKey {
    api: Api,
    caller: Caller,
    key: Bytes,
    /// The key's create revision.
    revision: i64,
    header: Option<pb::ResponseHeader>,
    /// The range of the queue's keys.
    queue: (Bytes, Bytes),
    /// Whether it was the first key when it was put or found.
    is_first: bool,
    /// Whether the key is deleted when this is dropped.
    waiting: bool,
}

/// The keys of a queue, as `key` and `range_end`.
pub(super) fn range(name: &[u8]) -> (Bytes, Bytes) {
    let mut key = BytesMut::with_capacity(name.len() + 1);
    key.put_slice(name);
    key.put_u8(b'/');
    let mut end = key.clone();
    // The byte after the slash.
    *end.last_mut().expect("the slash") = b'0';
    (key.freeze(), end.freeze())
}

/// Go's `%x` of the lease, which etcd's libraries use.
fn own_key(prefix: &[u8], lease: i64) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    let mut key = prefix.to_vec();
    key.extend(format!("{sign}{:x}", lease.unsigned_abs()).bytes());
    key.into()
}

pub(super) fn put(key: &Bytes, value: Bytes, lease: i64) -> request_op::Request {
    request_op::Request::RequestPut(pb::PutRequest {
        key: key.clone(),
        value,
        lease,
        ..Default::default()
    })
}

fn get(key: &Bytes) -> pb::RangeRequest {
    pb::RangeRequest {
        key: key.clone(),
        ..Default::default()
    }
}

/// Reads the first or the last key that was created in a queue.
fn by_creation((key, range_end): &(Bytes, Bytes), order: range_request::SortOrder) -> pb::RangeRequest {
    pb::RangeRequest {
        range_end: range_end.clone(),
        limit: 1,
        sort_order: order as i32,
        sort_target: range_request::SortTarget::Create as i32,
        ..get(key)
    }
}

/// A transaction on the condition that a key was created at this revision; 0: that it is not there.
fn if_created_at(
    key: &Bytes,
    revision: i64,
    then: Vec<request_op::Request>,
    otherwise: Vec<request_op::Request>,
) -> pb::TxnRequest {
    let ops = |all: Vec<request_op::Request>| {
        let ops = all.into_iter().map(|request| pb::RequestOp {
            request: Some(request),
        });
        ops.collect()
    };
    pb::TxnRequest {
        compare: vec![pb::Compare {
            result: compare::CompareResult::Equal as i32,
            target: compare::CompareTarget::Create as i32,
            key: key.clone(),
            target_union: Some(compare::TargetUnion::CreateRevision(revision)),
            ..Default::default()
        }],
        success: ops(then),
        failure: ops(otherwise),
    }
}

/// The header for one event of a response that may have several revisions.
pub(super) fn event_header(header: pb::ResponseHeader, kv: &KeyValue) -> pb::ResponseHeader {
    pb::ResponseHeader {
        revision: kv.mod_revision,
        ..header
    }
}

impl Api {
    /// Puts the key of this lease into a queue, or finds it there.
    pub(super) async fn enter_queue(
        &self,
        caller: &Caller,
        name: &[u8],
        lease: i64,
        value: Bytes,
    ) -> Result<QueueKey, Status> {
        let queue = range(name);
        let key = own_key(&queue.0, lease);
        let put = put(&key, value.clone(), lease);
        // A read of the queue could need memory that is not there, and the call would fail with its key in place.
        let mut is_empty = if_created_at(&queue.0, 0, Vec::new(), Vec::new());
        is_empty.compare[0].range_end = queue.1.clone();
        let (then, otherwise) = (
            request_op::Request::RequestTxn(is_empty),
            request_op::Request::RequestRange(get(&key)),
        );
        let txn = if_created_at(&key, 0, vec![then, put], vec![otherwise]);
        let entered = self.txn(request_from(caller, txn)).await?.into_inner();
        let missing = || Status::internal("etcdserver: a key that exists is not found");
        let revision = entered.header.map_or(0, |header| header.revision);
        let mut place = QueueKey::of(self, caller.clone(), key.clone(), revision);
        (place.header, place.queue) = (entered.header, queue);
        match entered.responses.into_iter().next().and_then(|op| op.response) {
            Some(response_op::Response::ResponseTxn(was_empty)) => place.is_first = was_empty.succeeded,
            Some(response_op::Response::ResponseRange(mut found)) => {
                let own = found.kvs.pop().ok_or_else(missing)?;
                place.revision = own.create_revision;
                let mut queue = self.first_in_queue(caller, name).await?;
                let first = queue.kvs.pop();
                // The previous holder may have written since the transaction.
                place.header = queue.header;
                place.is_first =
                    first.is_some_and(|first| first.key == key && first.create_revision == place.revision);
                if own.value != value {
                    let changed = place.if_unchanged(self::put(&key, value, lease)).await?;
                    changed.ok_or_else(|| Status::unknown("election: not leader"))?;
                }
            }
            _ => return Err(missing()),
        }
        place.waiting = !place.is_first;
        Ok(place)
    }

    /// Waits until all keys that were created earlier are gone. Returns the client's own key, or the error
    /// `expired` if that is gone by then.
    pub(super) async fn wait_in_queue(
        &self,
        mut place: QueueKey,
        expired: &'static str,
    ) -> Result<(Option<pb::ResponseHeader>, Bytes), Status> {
        if place.is_first {
            return Ok((place.header, place.key.clone()));
        }
        loop {
            let before = pb::RangeRequest {
                max_create_revision: place.revision - 1,
                keys_only: true,
                ..by_creation(&place.queue, range_request::SortOrder::Descend)
            };
            let found = self
                .range(request_from(&place.caller, before))
                .await?
                .into_inner();
            let Some(before) = found.kvs.into_iter().next() else {
                break;
            };
            let from = found.header.map_or(0, |header| header.revision);
            let deletion = pb::WatchCreateRequest {
                key: before.key,
                start_revision: from + 1,
                filters: vec![pb::watch_create_request::FilterType::Noput as i32],
                ..Default::default()
            };
            self.watch_keys(&place.caller, deletion).await?.next().await?;
        }
        // The lease may have ended in the meantime.
        let own = self
            .range(request_from(&place.caller, get(&place.key)))
            .await?
            .into_inner();
        if own
            .kvs
            .first()
            .is_none_or(|own| own.create_revision != place.revision)
        {
            return Err(Status::unknown(expired));
        }
        place.header = own.header;
        place.waiting = false;
        Ok((place.header, place.key.clone()))
    }

    /// The key that was created first in a queue.
    pub(super) async fn first_in_queue(
        &self,
        caller: &Caller,
        name: &[u8],
    ) -> Result<pb::RangeResponse, Status> {
        let first = by_creation(&range(name), range_request::SortOrder::Ascend);
        Ok(self.range(request_from(caller, first)).await?.into_inner())
    }
}

impl QueueKey {
    /// A key that was put into a queue before.
    pub(super) fn of(api: &Api, caller: Caller, key: Bytes, revision: i64) -> QueueKey {
        QueueKey {
            api: api.clone(),
            caller,
            key,
            revision,
            header: None,
            queue: (Bytes::new(), Bytes::new()),
            is_first: false,
            waiting: false,
        }
    }

    pub(super) fn revision(&self) -> i64 {
        self.revision
    }

    /// The header of the response to the request that entered the queue.
    pub(super) fn header(&self) -> Option<pb::ResponseHeader> {
        self.header
    }

    /// Carries out a request if the key is still the same. Returns `None` if it is not.
    pub(super) async fn if_unchanged(
        &self,
        request: request_op::Request,
    ) -> Result<Option<pb::ResponseHeader>, Status> {
        let txn = if_created_at(&self.key, self.revision, vec![request], Vec::new());
        let done = self.api.txn(request_from(&self.caller, txn)).await?.into_inner();
        Ok(done.header.filter(|_| done.succeeded))
    }

    /// Deletes the key if it is still the same.
    pub(super) async fn leave(&self) -> Result<Option<pb::ResponseHeader>, Status> {
        let delete = request_op::Request::RequestDeleteRange(pb::DeleteRangeRequest {
            key: self.key.clone(),
            ..Default::default()
        });
        let txn = if_created_at(&self.key, self.revision, vec![delete], Vec::new());
        let done = self.api.txn(request_from(&self.caller, txn)).await?;
        Ok(done.into_inner().header)
    }
}

impl Drop for QueueKey {
    fn drop(&mut self) {
        if std::mem::take(&mut self.waiting) {
            let place = QueueKey::of(&self.api, self.caller.clone(), self.key.clone(), self.revision);
            // If this fails, the key goes with its lease.
            tokio::spawn(async move { drop(place.leave().await) });
        }
    }
}
