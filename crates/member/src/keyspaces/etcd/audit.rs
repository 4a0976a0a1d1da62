//! Describes etcd's requests for keys, and the results of its writes, for the audit log.

use quorate_kv::{Applied, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, Response, TxnRequest};

use crate::gate::audit::Details;

pub(super) fn range(details: &mut Details, range: &RangeRequest) {
    read(details, range);
    if range.revision > 0 {
        details.value("at_revision", range.revision);
    }
}

fn read(details: &mut Details, range: &RangeRequest) {
    let action = if range.keys_only || range.count_only {
        "read-keys"
    } else {
        "read"
    };
    details.range(action, &range.key, &range.range_end);
}

/// A write that returns the previous value also reads it.
pub(super) fn put(details: &mut Details, put: &PutRequest) {
    details.key("put", &put.key);
    if put.prev_kv {
        details.key("read", &put.key);
    }
}

pub(super) fn delete(details: &mut Details, delete: &DeleteRangeRequest) {
    details.range("delete", &delete.key, &delete.range_end);
    if delete.prev_kv {
        details.range("read", &delete.key, &delete.range_end);
    }
}

/// The line shows only the branch that has run, if that is known. Of a nested transaction it shows both.
pub(super) fn txn(details: &mut Details, txn: &TxnRequest) {
    comparisons(details, txn);
    for (succeeded, branch) in [(true, &txn.success), (false, &txn.failure)] {
        details.branch = Some(succeeded);
        operations(details, branch);
    }
}

fn comparisons(details: &mut Details, txn: &TxnRequest) {
    for compare in &txn.compare {
        details.range("compare", &compare.key, &compare.range_end);
    }
}

fn operations(details: &mut Details, ops: &[RequestOp]) {
    for op in ops {
        match op {
            RequestOp::Range(range) => read(details, range),
            RequestOp::Put(put) => self::put(details, put),
            RequestOp::DeleteRange(delete) => self::delete(details, delete),
            RequestOp::Txn(nested) => {
                comparisons(details, nested);
                operations(details, &nested.success);
                operations(details, &nested.failure);
            }
            RequestOp::Refused(_) => {}
        }
    }
}

pub(super) fn applied(details: &mut Details, applied: &Applied) {
    details.revision = Some(applied.revision);
    match &applied.response {
        Response::Txn(txn) => details.succeeded = Some(txn.succeeded),
        Response::DeleteRange(delete) => details.value("deleted", delete.deleted),
        _ => {}
    }
}
