//! Converts between etcd's protobuf messages and the store's types. Both the etcd API and the import of etcd's
//! files need this. Keys and values are moved, not copied.
//! The only rules here concern numbers outside an enum's range.

use std::sync::Arc;

use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb;

use crate as kv;

/// A range request.
///
/// # Errors
/// If its sort order or target does not exist.
pub fn range(request: pb::RangeRequest) -> Result<kv::RangeRequest, kv::Error> {
    let order = kv::SortOrder::from_wire(request.sort_order);
    let target = kv::SortTarget::from_wire(request.sort_target);
    let (Some(sort_order), Some(sort_target)) = (order, target) else {
        return Err(match request.key.is_empty() {
            true => kv::Error::EmptyKey,
            false => kv::Error::InvalidSortOption,
        });
    };
    Ok(kv::RangeRequest {
        key: request.key,
        range_end: request.range_end,
        limit: request.limit,
        revision: request.revision,
        sort_order,
        sort_target,
        keys_only: request.keys_only,
        count_only: request.count_only,
        min_mod_revision: request.min_mod_revision,
        max_mod_revision: request.max_mod_revision,
        min_create_revision: request.min_create_revision,
        max_create_revision: request.max_create_revision,
    })
}

/// A put request.
pub fn put(request: pb::PutRequest) -> kv::PutRequest {
    kv::PutRequest {
        key: request.key,
        value: request.value,
        lease: request.lease,
        prev_kv: request.prev_kv,
        ignore_value: request.ignore_value,
        ignore_lease: request.ignore_lease,
    }
}

/// A delete request.
pub fn delete_range(request: pb::DeleteRangeRequest) -> kv::DeleteRangeRequest {
    kv::DeleteRangeRequest {
        key: request.key,
        range_end: request.range_end,
        prev_kv: request.prev_kv,
    }
}

/// A transaction. Its invalid operations become [`kv::RequestOp::Refused`].
pub fn txn(request: pb::TxnRequest) -> kv::TxnRequest {
    kv::TxnRequest {
        compare: request.compare.into_iter().map(compare).collect(),
        success: request.success.into_iter().map(operation).collect(),
        failure: request.failure.into_iter().map(operation).collect(),
    }
}

/// A comparison. An operand of another kind than the target counts as zero, as in etcd.
fn compare(request: pb::Compare) -> kv::Compare {
    use pb::compare::{CompareResult, CompareTarget, TargetUnion};
    let op = CompareResult::try_from(request.result)
        .ok()
        .map(|result| match result {
            CompareResult::Equal => kv::CompareOp::Equal,
            CompareResult::Greater => kv::CompareOp::Greater,
            CompareResult::Less => kv::CompareOp::Less,
            CompareResult::NotEqual => kv::CompareOp::NotEqual,
        });
    let operand = request.target_union;
    let target = CompareTarget::try_from(request.target)
        .ok()
        .map(|target| match target {
            CompareTarget::Version => kv::CompareTarget::Version(match operand {
                Some(TargetUnion::Version(n)) => n,
                _ => 0,
            }),
            CompareTarget::Create => kv::CompareTarget::Create(match operand {
                Some(TargetUnion::CreateRevision(n)) => n,
                _ => 0,
            }),
            CompareTarget::Mod => kv::CompareTarget::Mod(match operand {
                Some(TargetUnion::ModRevision(n)) => n,
                _ => 0,
            }),
            CompareTarget::Value => kv::CompareTarget::Value(match operand {
                Some(TargetUnion::Value(value)) => value,
                _ => Default::default(),
            }),
            CompareTarget::Lease => kv::CompareTarget::Lease(match operand {
                Some(TargetUnion::Lease(n)) => n,
                _ => 0,
            }),
        });
    let (op, target) = match (op, target) {
        (Some(op), Some(target)) => (op, target),
        (op, target) => unknown_compare(op, target.as_ref()),
    };
    kv::Compare {
        key: request.key,
        range_end: request.range_end,
        op,
        target,
    }
}

/// Gives a comparison with an unknown relation or target the result that it has in etcd. There an unknown
/// relation always holds, and an unknown target equals any operand. The returned comparison is one of
/// versions, which members of all releases apply alike: no version is negative, and no existing key has
/// version 0.
fn unknown_compare(
    op: Option<kv::CompareOp>,
    target: Option<&kv::CompareTarget>,
) -> (kv::CompareOp, kv::CompareTarget) {
    use kv::CompareOp::{Equal, Greater, Less};
    match (op, target) {
        // No relation holds for the value of a missing key.
        (None, Some(kv::CompareTarget::Value(_))) => (Greater, kv::CompareTarget::Version(0)),
        (None | Some(Equal), _) => (Greater, kv::CompareTarget::Version(-1)),
        _ => (Less, kv::CompareTarget::Version(-1)),
    }
}

fn operation(request: pb::RequestOp) -> kv::RequestOp {
    use pb::request_op::Request;
    match request.request {
        None => kv::RequestOp::Refused(kv::Error::KeyNotFound),
        Some(Request::RequestRange(r)) => range(r).map_or_else(kv::RequestOp::Refused, kv::RequestOp::Range),
        Some(Request::RequestPut(r)) => kv::RequestOp::Put(put(r)),
        Some(Request::RequestDeleteRange(r)) => kv::RequestOp::DeleteRange(delete_range(r)),
        Some(Request::RequestTxn(r)) => kv::RequestOp::Txn(Box::new(txn(r))),
    }
}

/// Whether a transaction may read this member's own state, which may be old: it has operations, and each is a
/// read that allows this. In a transaction without operations, nothing allows an old state for the compares.
/// (etcd takes such a transaction for serializable, and answers from the state of the member that it
/// reaches.)
pub fn is_serializable(txn: &pb::TxnRequest) -> bool {
    use pb::request_op::Request;
    let mut ops = txn.success.iter().chain(&txn.failure).peekable();
    ops.peek().is_some()
        && ops.all(|op| matches!(&op.request, Some(Request::RequestRange(range)) if range.serializable))
}

/// A version of a key.
pub fn key_value(kv: kv::KeyValue) -> mvccpb::KeyValue {
    mvccpb::KeyValue {
        key: kv.key,
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        value: kv.value,
        lease: kv.lease,
    }
}

type Header = Option<pb::ResponseHeader>;

/// The header of a response inside a transaction. It has only the revision.
fn inner_header(revision: i64) -> Header {
    Some(pb::ResponseHeader {
        revision,
        ..Default::default()
    })
}

/// The response to a range request.
pub fn range_response(header: Header, response: kv::RangeResponse) -> pb::RangeResponse {
    pb::RangeResponse {
        header,
        kvs: response.kvs.into_iter().map(key_value).collect(),
        more: response.more,
        count: response.count,
    }
}

/// The response to a put.
pub fn put_response(header: Header, response: kv::PutResponse) -> pb::PutResponse {
    pb::PutResponse {
        header,
        prev_kv: response.prev_kv.map(key_value),
    }
}

/// The response to a delete.
pub fn delete_range_response(header: Header, response: kv::DeleteRangeResponse) -> pb::DeleteRangeResponse {
    pb::DeleteRangeResponse {
        header,
        deleted: response.deleted,
        prev_kvs: response.prev_kvs.into_iter().map(key_value).collect(),
    }
}

/// The response to a transaction.
pub fn txn_response(header: Header, response: kv::TxnResponse) -> pb::TxnResponse {
    pb::TxnResponse {
        header,
        succeeded: response.succeeded,
        responses: response.responses.into_iter().map(operation_response).collect(),
    }
}

fn operation_response(response: kv::ResponseOp) -> pb::ResponseOp {
    use pb::response_op::Response;
    let response = match response {
        kv::ResponseOp::Range(r) => Response::ResponseRange(range_response(inner_header(r.revision), r)),
        kv::ResponseOp::Put(r) => Response::ResponsePut(put_response(inner_header(r.revision), r)),
        kv::ResponseOp::DeleteRange(r) => {
            Response::ResponseDeleteRange(delete_range_response(inner_header(r.revision), r))
        }
        // As in etcd, the header of a nested transaction is present but empty.
        kv::ResponseOp::Txn(r) => Response::ResponseTxn(txn_response(inner_header(0), *r)),
    };
    pb::ResponseOp {
        response: Some(response),
    }
}

/// A watch event, with the previous version if `prev_kv` asks for it.
pub fn event(event: &Arc<kv::Event>, prev_kv: bool) -> mvccpb::Event {
    use mvccpb::event::EventType;
    let kind = match event.kind {
        kv::EventKind::Put => EventType::Put,
        kv::EventKind::Delete => EventType::Delete,
    };
    mvccpb::Event {
        r#type: kind as i32,
        kv: Some(key_value(event.kv.clone())),
        prev_kv: event.prev_kv.as_ref().filter(|_| prev_kv).cloned().map(key_value),
    }
}

/// The request for a new watcher.
pub fn watch(request: pb::WatchCreateRequest) -> kv::watch::WatchRequest {
    use pb::watch_create_request::FilterType;
    let leaves_out = |filter: FilterType| request.filters.contains(&(filter as i32));
    kv::watch::WatchRequest {
        no_put: leaves_out(FilterType::Noput),
        no_delete: leaves_out(FilterType::Nodelete),
        key: request.key,
        range_end: request.range_end,
        start_revision: request.start_revision,
        progress_notify: request.progress_notify,
        prev_kv: request.prev_kv,
        watch_id: request.watch_id,
        fragment: request.fragment,
    }
}

/// A list of alarms.
pub fn alarms(alarms: Vec<kv::Alarm>) -> Vec<pb::AlarmMember> {
    alarms
        .into_iter()
        .map(|alarm| pb::AlarmMember {
            member_id: alarm.member,
            alarm: alarm.kind as i32,
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operand_of_another_target_is_zero() {
        let request = pb::Compare {
            target: pb::compare::CompareTarget::Mod as i32,
            target_union: Some(pb::compare::TargetUnion::Version(7)),
            ..Default::default()
        };
        assert_eq!(compare(request).target, kv::CompareTarget::Mod(0));
    }

    #[test]
    fn an_unknown_sort_option_is_refused_after_an_empty_key() {
        for (sort_order, sort_target) in [(9, 0), (0, 9), (-1, 0)] {
            for (key, expected) in [("", kv::Error::EmptyKey), ("a", kv::Error::InvalidSortOption)] {
                let request = pb::RangeRequest {
                    key: key.into(),
                    sort_order,
                    sort_target,
                    ..Default::default()
                };
                assert_eq!(range(request), Err(expected));
            }
        }
    }

    #[test]
    fn a_transaction_is_serializable_only_if_every_read_is() {
        let read = |serializable| pb::RequestOp {
            request: Some(pb::request_op::Request::RequestRange(pb::RangeRequest {
                serializable,
                ..Default::default()
            })),
        };
        let txn = |success| pb::TxnRequest {
            success,
            ..Default::default()
        };
        assert!(is_serializable(&txn(vec![read(true), read(true)])));
        assert!(!is_serializable(&txn(vec![read(true), read(false)])));
        let compares = pb::TxnRequest {
            compare: vec![pb::Compare::default()],
            ..Default::default()
        };
        assert!(!is_serializable(&compares), "no read allows an old state");
    }
}
