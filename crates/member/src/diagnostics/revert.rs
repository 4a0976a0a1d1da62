//! Reverts a prefix to an earlier state, with ordinary guarded transactions in the caller's name.
//!
//! A revert is defined by the earlier state and by the *preview revision*: it writes the difference between the
//! two, except for keys that have changed since the preview. It keeps no other state, so repeating an interrupted
//! revert continues it, on any member.
//!
//! It never writes a key that has or had a lease, nor a [reserved](quorate_kv::reserved) key. Such a key may stand
//! for ownership, and its owner would not learn that it has lost a lock, or holds one again.
//!
//! `engine` plans, batches and reports every revert. [`preview`] and [`apply`] run it with the rules for etcd keys,
//! and [`objects`] with those for ZooKeeper's nodes and Consul's keys. A [`Backend`] supplies the two states and the
//! cluster: `live` does so inside a member, and the command line for a backup, through the calls in `requests`.

mod engine;
mod keys;
mod live;
pub mod objects;
mod requests;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use quorate_admin::history::{Check, CheckRequest};
use quorate_kv::{KeyValue, ReadView};
use quorate_proto::etcdserverpb::TxnRequest;

use super::scan::Span;
use crate::{Code, Error};

pub use keys::{apply, preview};

/// One step reads this many rows, or about 1 MiB.
const STEP_ROWS: usize = 4096;

/// Ends the error for a compacted preview. A client has only the text to tell the two compactions apart.
pub const PREVIEW_COMPACTED: &str = "so later changes cannot be told apart; start a new revert";
/// Ends the error for a compacted target.
pub const TARGET_COMPACTED: &str = "To revert to it from a backup, use 'quorate revert --from BACKUP'";

/// What a revert restores of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Content {
    /// The value.
    pub value: Bytes,
    /// The lease; 0 for none.
    pub lease: i64,
}

impl From<KeyValue> for Content {
    fn from(KeyValue { value, lease, .. }: KeyValue) -> Content {
        Content { value, lease }
    }
}

/// A key in the two states.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pair {
    /// The key.
    pub key: Bytes,
    /// Its content in the state to restore.
    pub earlier: Option<Content>,
    /// Its mod revision and content at the preview revision.
    pub previewed: Option<(i64, Content)>,
}

/// What the engine works on.
pub trait Backend {
    /// Why an operation failed.
    type Error: From<Refusal>;

    /// The next keys from `start` on, in order, and the key at which to continue. `None` starts at the beginning
    /// of the prefix. Keys that are the same in both states may be left out.
    fn pairs(
        &self,
        start: Option<Bytes>,
    ) -> impl Future<Output = Result<(Vec<Pair>, Option<Bytes>), Self::Error>>;

    /// Calls [`Diagnostics::revert_check`](crate::diagnostics::Diagnostics::revert_check).
    fn check(&self, request: CheckRequest) -> impl Future<Output = Result<Check, Self::Error>>;

    /// Runs a transaction and returns its revision. `None` if a comparison failed or a lease does not exist.
    fn commit(&self, txn: TxnRequest) -> impl Future<Output = Result<Option<i64>, Self::Error>>;

    /// Reports how many keys a step has handled.
    fn progress(&self, step: &str, keys: u64);
}

/// Why the engine does not continue.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// A key and its value do not fit into a transaction. It has the escaped start of the key.
    #[error(
        "the key \"{0}\" and its earlier value are too large for a guarded write; raise --max-request-bytes, \
         or restore this key with 'quorate put' first"
    )]
    TooLarge(String),
    /// The preview was made on a member with higher limits.
    #[error("the changes do not fit into one transaction on this member, so this attempt wrote nothing")]
    NotAtomic,
    /// A transaction keeps failing without a visible reason.
    #[error("a transaction failed repeatedly although its keys are unchanged and its leases exist")]
    Unsettled,
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Error {
        Error::Refused {
            code: Code::FailedPrecondition,
            message: refusal.to_string(),
        }
    }
}

/// The next keys with a prefix as they were at `revision`, from `start` on, and the key at which to continue.
/// This reads a bounded number of rows, so there may be more even if it returns none.
///
/// # Errors
/// If the revision is compacted or in the future, or the store cannot be read.
pub fn read_keys(
    view: &ReadView,
    prefix: &[u8],
    start: Option<Bytes>,
    revision: i64,
) -> Result<(Vec<KeyValue>, Option<Bytes>), quorate_kv::Error> {
    let (mut keys, mut budget) = (Vec::new(), STEP_ROWS);
    let span = remainder(prefix, start);
    let bounds = (&span.start, span.end.as_ref());
    let next = view.walk_changed_keys(bounds, (0, revision), &mut budget, |_, _, kv| keys.extend(kv))?;
    Ok((keys, next))
}

/// The keys with a prefix from `start` on.
fn remainder(prefix: &[u8], start: Option<Bytes>) -> Span {
    let mut span = Span::prefix(prefix);
    span.start = span.start.max(start.unwrap_or_default());
    span
}
