//! Describes etcd's transactions and the results of its writes for the audit log.

use quorate_kv::{Applied, RangeRequest, RequestOp, Response, TxnRequest};

use crate::gate::audit::Details;

pub(super) fn range(details: &mut Details, range: &RangeRequest) {
    details.range("read", &range.key, &range.range_end);
    if range.revision > 0 {
        details.value("at_revision", range.revision);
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
            RequestOp::Range(range) => details.range("read", &range.key, &range.range_end),
            RequestOp::Put(put) => details.key("put", &put.key),
            RequestOp::DeleteRange(delete) => details.range("delete", &delete.key, &delete.range_end),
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
