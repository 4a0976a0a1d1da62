//! Reports failed calls to the replica, which shows them in the admin API's `top`.

use std::error::Error;

use bytes::Bytes;
use quorate_member::Caller;
use quorate_proto::etcdserverpb::{self as pb, request_op::Request};
use tonic::{Code, Status};

/// Finds the first key in the bytes of a request.
pub(crate) type FindKey = fn(Bytes) -> Option<Bytes>;

/// A longer request is not decoded again to find its key.
const MAX_DECODED_BYTES: usize = 64 << 10;

/// A call in progress. If it is dropped before its [`end`](Attempt::end), its client has given up.
pub(crate) struct Attempt<'a> {
    handles: &'a Handles,
    pub caller: &'a Caller,
    /// The request, once it has been received.
    pub request: Option<(Bytes, FindKey)>,
    has_ended: bool,
}

impl<'a> Attempt<'a> {
    #[inline]
    pub fn begin(handles: &'a Handles, caller: &'a Caller) -> Attempt<'a> {
        Attempt {
            handles,
            caller,
            request: None,
            has_ended: false,
        }
    }

    #[inline]
    pub fn end(&mut self, error: Option<&Status>) {
        self.has_ended = true;
        if let Some(status) = error {
            self.record(text(status));
        }
    }

    #[cold]
    fn record(&mut self, error: &str) {
        let request = self.request.take();
        let request = request.filter(|(bytes, _)| bytes.len() <= MAX_DECODED_BYTES);
        let key = || request.and_then(|(bytes, find_key)| find_key(bytes));
        self.handles.record_failure(self.caller, &error, key);
    }
}

impl Drop for Attempt<'_> {
    #[inline]
    fn drop(&mut self) {
        if !self.has_ended {
            self.record("canceled by the client, or its deadline passed");
        }
    }
}

/// Reports a call that fails without an [`Attempt`].
pub(crate) fn record(handles: &Handles, caller: &Caller, status: &Status) {
    Attempt::begin(handles, caller).end(Some(status));
}

/// What may be shown of an error. Only etcd's own texts are fixed: a decoder's may quote a value or a password.
fn text(status: &Status) -> &str {
    if status.message().starts_with("etcdserver: ") {
        status.message()
    } else if status.code() == Code::Unknown && status.source().is_some() {
        // This is how tonic reports a broken request stream. Our own errors have no source.
        "the connection was closed during the call"
    } else {
        status.code().description()
    }
}

/// A request of the KV service.
pub(crate) trait HasKey {
    fn first_key(self) -> Option<Bytes>;
}

impl HasKey for pb::RangeRequest {
    fn first_key(self) -> Option<Bytes> {
        Some(self.key)
    }
}

impl HasKey for pb::PutRequest {
    fn first_key(self) -> Option<Bytes> {
        Some(self.key)
    }
}

impl HasKey for pb::DeleteRangeRequest {
    fn first_key(self) -> Option<Bytes> {
        Some(self.key)
    }
}

impl HasKey for pb::TxnRequest {
    fn first_key(self) -> Option<Bytes> {
        let mut operations = self.success.into_iter().chain(self.failure);
        match operations.find_map(|operation| operation.request) {
            Some(Request::RequestRange(range)) => range.first_key(),
            Some(Request::RequestPut(put)) => put.first_key(),
            Some(Request::RequestDeleteRange(delete)) => delete.first_key(),
            Some(Request::RequestTxn(txn)) => txn.first_key(),
            None => self.compare.into_iter().next().map(|compare| compare.key),
        }
    }
}

use crate::handles::Handles;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_connection_is_not_an_unknown_error() {
        let broken = Status::from_error(std::io::Error::from(std::io::ErrorKind::BrokenPipe).into());
        assert_eq!(text(&broken), "the connection was closed during the call");
        assert_eq!(text(&Status::unknown("secret")), "Unknown error");
    }
}
