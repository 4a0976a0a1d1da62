//! Searches for a linearization of the history, key by key. It uses only the requests, their answers and
//! their times, and no revisions, terms or logs. So it shares no assumption with the simulator's own checks.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_kv::{Command, CompareOp, CompareTarget, RequestOp, Response, ResponseOp, TxnRequest};
use quorate_sim::Report;
use quorate_sim::history::{Action, Call, Moment, Outcome};
use quorate_testkit::linearizability::{self, Op, is_linearizable};

/// The effect of one call on one key. Without a known end, it may take effect at any later time.
type Operation = linearizability::Call<Bytes>;

/// The effect of a call on each key that it touches. A write with an unknown outcome counts if its value was
/// committed.
fn parts(call: &Call, committed: &BTreeSet<Bytes>) -> Vec<(Bytes, Op<Bytes>)> {
    match (&call.action, &call.outcome) {
        (
            Action::Read {
                request,
                serializable: false,
            },
            Outcome::Read(Ok(response)),
        ) if request.range_end.is_empty() && request.revision == 0 => {
            vec![(
                request.key.clone(),
                Op::Read(response.kvs.first().map(|kv| kv.value.clone())),
            )]
        }
        (Action::Write(Command::Put(put)), Outcome::Written(Ok(_)) | Outcome::Unknown)
            if committed.contains(&put.value) =>
        {
            vec![(put.key.clone(), Op::Write(put.value.clone()))]
        }
        (Action::Write(Command::DeleteRange(delete)), Outcome::Written(Ok(applied))) => {
            let Response::DeleteRange(response) = &applied.response else {
                return Vec::new();
            };
            vec![(
                delete.key.clone(),
                Op::Delete {
                    existed: Some(response.deleted > 0),
                },
            )]
        }
        (Action::Write(Command::Txn(txn)), Outcome::Unknown) => {
            let done = |op: &RequestOp| matches!(op, RequestOp::Put(put) if committed.contains(&put.value));
            if txn.success.iter().any(done) {
                success(txn)
            } else {
                Vec::new()
            }
        }
        (Action::Write(Command::Txn(txn)), Outcome::Written(Ok(applied))) => {
            let Response::Txn(response) = &applied.response else {
                return Vec::new();
            };
            if response.succeeded {
                return success(txn);
            }
            let seen = txn
                .failure
                .iter()
                .zip(&response.responses)
                .filter_map(|pair| match pair {
                    (RequestOp::Range(get), ResponseOp::Range(range)) => Some((
                        get.key.clone(),
                        Op::Read(range.kvs.first().map(|kv| kv.value.clone())),
                    )),
                    _ => None,
                });
            seen.collect()
        }
        _ => Vec::new(),
    }
}

/// The effects of a transaction whose comparisons were true.
fn success(txn: &TxnRequest) -> Vec<(Bytes, Op<Bytes>)> {
    let expected = txn.compare.first().and_then(|compare| match &compare.target {
        CompareTarget::Value(value) if compare.op == CompareOp::Equal => Some(value),
        _ => None,
    });
    let puts = txn.success.iter().filter_map(|op| match op {
        RequestOp::Put(put) => Some(put),
        _ => None,
    });
    let done = puts.map(|put| {
        let new = put.value.clone();
        let op = match expected {
            Some(expected) => Op::Swap {
                expected: Some(expected.clone()),
                new,
            },
            None => Op::Write(new),
        };
        (put.key.clone(), op)
    });
    done.collect()
}

/// Keys with deletions that no answer explains. A deletion without an answer may be one of them.
fn quietly_deleted(report: &Report) -> BTreeSet<Bytes> {
    let acknowledged = |call: &Call| match &call.outcome {
        Outcome::Written(Ok(applied)) => match &applied.response {
            Response::DeleteRange(response) if response.deleted > 0 => Some(applied.revision),
            _ => None,
        },
        _ => None,
    };
    let known: BTreeSet<i64> = report.calls.iter().filter_map(acknowledged).collect();
    let quiet = report
        .changes
        .iter()
        .filter(|(revision, _)| !known.contains(revision));
    let deleted = quiet
        .flat_map(|(_, change)| change)
        .filter(|(_, value)| value.is_none());
    deleted.map(|(key, _)| key.clone()).collect()
}

/// Keys that were ever attached to a lease. They are deleted without a client's call.
fn leased(calls: &[Call]) -> BTreeSet<Bytes> {
    let puts = calls.iter().flat_map(|call| match &call.action {
        Action::Write(Command::Put(put)) => vec![put],
        Action::Write(Command::Txn(txn)) => {
            let puts = txn.success.iter().filter_map(|op| match op {
                RequestOp::Put(put) => Some(put),
                _ => None,
            });
            puts.collect()
        }
        _ => Vec::new(),
    });
    puts.filter(|put| put.lease != 0)
        .map(|put| put.key.clone())
        .collect()
}

/// The moment of the first answer that shows each value.
fn first_seen(calls: &[Call]) -> BTreeMap<Bytes, Moment> {
    let mut seen = BTreeMap::new();
    for call in calls {
        let Outcome::Read(Ok(response)) = &call.outcome else {
            continue;
        };
        for kv in &response.kvs {
            let first = seen.entry(kv.value.clone()).or_insert(Moment::MAX);
            *first = call.returned.min(*first);
        }
    }
    seen
}

/// The operations that began before `end`. A write that was open at that moment may have been seen before. So
/// it stays, but without its end and its answer.
fn until(operations: Vec<Operation>, end: Moment) -> Vec<Operation> {
    let begun = operations.into_iter().filter(|operation| operation.begin < end);
    let kept = begun.filter_map(|mut operation| {
        if operation.end >= Some(end) {
            operation.end = Some(Moment::MAX);
            operation.op = match operation.op {
                Op::Read(_) => return None,
                Op::Delete { .. } => Op::Delete { existed: None },
                Op::Swap { new, .. } | Op::Write(new) => Op::Write(new),
            };
        }
        Some(operation)
    });
    kept.collect()
}

/// The beginning of the fourth operation without an end. Each such operation doubles the search, so
/// everything from there on is left out.
fn too_open(operations: &[Operation]) -> Moment {
    let open = operations
        .iter()
        .filter(|operation| operation.end == Some(Moment::MAX));
    let mut begins: Vec<Moment> = open.map(|operation| operation.begin).collect();
    begins.sort_unstable();
    begins.get(3).copied().unwrap_or(Moment::MAX)
}

/// Searches the history of every key. Returns how many operations this covered.
pub fn check(report: &Report) -> Result<usize, String> {
    let first_seen = first_seen(&report.calls);
    let changes = report.changes.values().flatten();
    let committed: BTreeSet<Bytes> = changes.filter_map(|(_, value)| value.clone()).collect();
    let uncertain = quietly_deleted(report);
    let mut keys: BTreeMap<Bytes, Vec<Operation>> = BTreeMap::new();
    let mut cut: BTreeMap<Bytes, Moment> = BTreeMap::new();
    for call in &report.calls {
        let begin = call.invoked;
        if let (Action::Write(Command::DeleteRange(delete)), Outcome::Unknown) = (&call.action, &call.outcome)
            && uncertain.contains(&delete.key)
        {
            let first = cut.entry(delete.key.clone()).or_insert(begin);
            *first = begin.min(*first);
        }
        for (key, op) in parts(call, &committed) {
            let end = match &op {
                // A read that shows the value proves that it was written by then.
                Op::Write(value) | Op::Swap { new: value, .. } if call.outcome == Outcome::Unknown => {
                    first_seen.get(value).copied().unwrap_or(Moment::MAX)
                }
                _ => call.returned,
            };
            let end = Some(end);
            keys.entry(key).or_default().push(Operation { begin, end, op });
        }
    }
    let mut covered = 0;
    let leased = leased(&report.calls);
    for (key, mut operations) in keys.into_iter().filter(|(key, _)| !leased.contains(key)) {
        let end = cut.get(&key).copied().unwrap_or(Moment::MAX);
        let end = end.min(too_open(&operations));
        if end < Moment::MAX {
            operations = until(operations, end);
        }
        covered += operations.len();
        if is_linearizable(&operations, usize::MAX) != Some(true) {
            return Err(format!("no linearization of {key:?}: {operations:#?}"));
        }
    }
    Ok(covered)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_kv::{Applied, KeyValue, PutRequest, PutResponse, RangeRequest, RangeResponse};
    use quorate_sim::coverage::Coverage;
    use quorate_sim::params::Params;

    fn put(value: &'static str, revision: i64, invoked: u64, returned: u64) -> Call {
        let put = PutRequest {
            key: "k".into(),
            value: value.into(),
            ..PutRequest::default()
        };
        let response = Response::Put(PutResponse {
            revision,
            prev_kv: None,
        });
        let outcome = Outcome::Written(Ok(Applied { revision, response }));
        Call {
            client: 0,
            action: Action::Write(Command::Put(put)),
            invoked,
            returned,
            outcome,
        }
    }

    fn read(value: &'static str, invoked: u64, returned: u64) -> Call {
        let request = RangeRequest {
            key: "k".into(),
            ..RangeRequest::default()
        };
        let kvs = vec![KeyValue {
            key: "k".into(),
            value: value.into(),
            ..KeyValue::default()
        }];
        let outcome = Outcome::Read(Ok(RangeResponse {
            kvs,
            ..RangeResponse::default()
        }));
        Call {
            client: 1,
            action: Action::Read {
                request,
                serializable: false,
            },
            invoked,
            returned,
            outcome,
        }
    }

    fn report(calls: Vec<Call>) -> Report {
        let change = |value: &'static str| vec![("k".into(), Some(value.into()))];
        Report {
            params: Params::draw(0),
            coverage: Coverage::default(),
            trace_hash: 0,
            elapsed: 0,
            calls,
            changes: [(2, change("1")), (3, change("2"))].into(),
            elections: 1,
            excused: None,
            watch_requests: 0,
            watch_responses: 0,
            zookeeper: Default::default(),
        }
    }

    #[test]
    fn a_stale_read_has_no_linearization() {
        let writes = [put("1", 2, 1, 2), put("2", 3, 3, 6)];
        let with = |reads: &[Call]| check(&report([&writes[..], reads].concat()));
        assert_eq!(with(&[read("1", 4, 5), read("2", 7, 8)]), Ok(4));
        assert_eq!(
            with(&[read("2", 4, 5), read("2", 7, 8)]),
            Ok(4),
            "concurrent with the write"
        );
        assert!(with(&[read("1", 7, 8)]).is_err(), "stale");
        assert!(with(&[read("2", 4, 5), read("1", 7, 8)]).is_err(), "back in time");
    }

    #[test]
    fn a_write_of_unknown_end_counts_if_it_was_committed() {
        let unknown = Call {
            outcome: Outcome::Unknown,
            ..put("2", 3, 3, 4)
        };
        let with = |reads: &[Call]| check(&report([&[put("1", 2, 1, 2), unknown.clone()], reads].concat()));
        assert!(
            with(&[read("1", 7, 8), read("2", 9, 10)]).is_ok(),
            "it took effect late"
        );
        assert!(
            with(&[read("2", 7, 8), read("1", 9, 10)]).is_err(),
            "and did not go away again"
        );
    }
}
