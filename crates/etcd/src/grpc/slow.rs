//! Log lines about requests that took long, with what they did. Values stay out of the log. The replica
//! also keeps the latest of them for the admin API.

use std::time::{Duration, Instant};

use quorate_member::Caller;
use quorate_proto::etcdserverpb::{self as pb, request_op::Request};
use tonic::Status;

use super::Api;

/// The longest key that is logged whole.
const MAX_KEY: usize = 100;

/// These calls wait for other clients, so they may take any time.
const WAITING: [&str; 4] = [
    "/v3lockpb.Lock/Lock",
    "/v3electionpb.Election/Campaign",
    "/v3/lock/lock",
    "/v3/election/campaign",
];

/// Logs a call that ends now, if it was slow. `path` names it. Streams may take any time.
pub(crate) fn check(api: &Api, caller: &Caller, begun: Instant, path: &str, error: Option<&Status>) {
    let took = begun.elapsed();
    let shared = &api.shared;
    if took >= shared.slow_request && !WAITING.contains(&path) && !shared.calls.is_stream(path) {
        log(api, caller, took, path, error, None);
    }
}

/// Logs a slow request. etcd has the same message.
pub(super) fn log(
    api: &Api,
    caller: &Caller,
    took: Duration,
    request: &str,
    error: Option<&Status>,
    answer_bytes: Option<usize>,
) {
    api.handles().record_slow_request(caller, took, request);
    let error = error.map(|status| status.message().to_owned());
    let remote = api.remote.map(|remote| remote.to_string());
    tracing::warn!(?took, request, remote, answer_bytes, error, "request stats");
}

/// Runs a function if a call is dropped before it ends: its deadline has passed, or its client has gone.
pub(super) struct OnCancel<F: FnOnce()>(Option<F>);

impl<F: FnOnce()> OnCancel<F> {
    pub fn new(run: F) -> OnCancel<F> {
        OnCancel(Some(run))
    }

    pub fn disarm(mut self) {
        self.0 = None;
    }
}

impl<F: FnOnce()> Drop for OnCancel<F> {
    fn drop(&mut self) {
        if let Some(run) = self.0.take() {
            run();
        }
    }
}

fn key(key: &[u8]) -> String {
    let (shown, rest) = key.split_at(key.len().min(MAX_KEY));
    let more = if rest.is_empty() { "" } else { "..." };
    format!("\"{}{more}\"", shown.escape_ascii())
}

fn keys(first: &[u8], range_end: &[u8]) -> String {
    match range_end {
        [] => key(first),
        [0] => format!("{} and all later keys", key(first)),
        end => format!("{} up to {}", key(first), key(end)),
    }
}

pub(super) fn range(range: pb::RangeRequest) -> String {
    let limit = match range.limit {
        0 => String::new(),
        limit => format!(", at most {limit}"),
    };
    format!("range {}{limit}", keys(&range.key, &range.range_end))
}

pub(super) fn put(put: pb::PutRequest) -> String {
    let unit = if put.value.len() == 1 { "byte" } else { "bytes" };
    format!("put {}, {} {unit}", key(&put.key), put.value.len())
}

pub(super) fn delete(delete: pb::DeleteRangeRequest) -> String {
    format!("delete {}", keys(&delete.key, &delete.range_end))
}

pub(super) fn txn(txn: pb::TxnRequest) -> String {
    let first = txn
        .success
        .into_iter()
        .chain(txn.failure)
        .find_map(|op| op.request);
    let first = match first {
        Some(Request::RequestRange(op)) => range(op),
        Some(Request::RequestPut(op)) => put(op),
        Some(Request::RequestDeleteRange(op)) => delete(op),
        Some(Request::RequestTxn(_)) => "a nested transaction".to_owned(),
        None => "nothing".to_owned(),
    };
    format!(
        "transaction with {} comparisons; its first operation: {first}",
        txn.compare.len()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_that_wait_for_others_have_these_paths() {
        let calls = quorate_proto::methods().map(|method| format!("/{}/{}", method.service, method.name));
        let calls: Vec<String> = calls.collect();
        for path in WAITING {
            assert!(
                path.starts_with("/v3/") || calls.iter().any(|call| call == path),
                "{path}"
            );
        }
    }

    #[test]
    fn keys_are_named_and_values_are_not() {
        let secret = pb::PutRequest {
            key: b"a\n\xff"[..].into(),
            value: "secret".into(),
            ..Default::default()
        };
        assert_eq!(put(secret.clone()), r#"put "a\n\xff", 6 bytes"#);
        let request = Some(Request::RequestPut(secret));
        let nested = pb::TxnRequest {
            success: vec![pb::RequestOp { request }],
            ..Default::default()
        };
        assert!(!txn(nested).contains("secret"));
        let all = pb::RangeRequest {
            key: vec![b'k'; 200].into(),
            range_end: vec![0].into(),
            ..Default::default()
        };
        let described = range(all);
        assert!(
            described.len() < 140 && described.ends_with("...\" and all later keys"),
            "{described}"
        );
    }
}
