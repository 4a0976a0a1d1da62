//! The keys and lease IDs that hold the data of other protocols than etcd's.
//!
//! Nothing is reserved until the first command of such a protocol writes the marker key. From then on, etcd's
//! commands cannot change reserved keys or leases, and wider reads and watches leave them out. Only `root` reads them, with
//! a range inside the prefix. Because all of this state consists
//! of ordinary keys and leases, it survives every snapshot and backup format.

use std::ops::{Bound, RangeInclusive};

use bytes::Bytes;

use crate::command::{Applied, Response};
use crate::ranges::interval;
use crate::rules::list::ListError;
use crate::types::TxnResponse;

/// The prefix of all reserved keys, and the marker's key.
pub const PREFIX: &[u8] = b"__quorate/";

/// The first key after the reserved ones.
pub const END: &[u8] = b"__quorate0";

/// The marker's version. No sequence of puts reaches it, so a client cannot forge the marker.
pub(crate) const MARKER_VERSION: i64 = 1 << 52;

/// The marker's value, for operators who come across it.
pub(crate) const MARKER_VALUE: &[u8] = b"Keys with this prefix are read-only for etcd clients.";

/// The reserved lease IDs. Randomly assigned IDs are positive.
pub(crate) const LEASES: RangeInclusive<i64> = (0xe0 << 56)..=((0xe1 << 56) - 1);

/// Whether a key has the reserved prefix.
pub fn is_key(key: &[u8]) -> bool {
    key.starts_with(PREFIX)
}

/// Whether a lease ID is in the reserved range.
pub fn is_lease(id: i64) -> bool {
    LEASES.contains(&id)
}

/// Whether a range has only reserved keys.
#[inline]
pub fn contains(key: &[u8], range_end: &[u8]) -> bool {
    is_key(key) && range_end != [0] && range_end <= END
}

/// Whether a range has both reserved and other keys.
#[inline]
pub fn is_crossed(key: &[u8], range_end: &[u8]) -> bool {
    (range_end == [0] || range_end > PREFIX) && key < END && !contains(key, range_end)
}

/// The parts of a range of several keys that are not reserved, each as a key and an end.
pub fn without(key: &Bytes, range_end: &Bytes) -> impl Iterator<Item = (Bytes, Bytes)> + use<> {
    let parts = around(key, interval::exclusive_end(key, range_end));
    parts.into_iter().filter_map(|(start, end)| match end {
        Bound::Unbounded => Some((start, Bytes::from_static(&[0]))),
        Bound::Included(end) | Bound::Excluded(end) => (start < end).then_some((start, end)),
    })
}

/// The parts of a range that lie before and after the reserved keys. Either may be empty or reversed.
pub(crate) fn around(start: &Bytes, end: Bound<Bytes>) -> [(Bytes, Bound<Bytes>); 2] {
    let before = match &end {
        Bound::Included(last) | Bound::Excluded(last) if last < PREFIX => end.clone(),
        _ => Bound::Excluded(Bytes::from_static(PREFIX)),
    };
    let after = start.clone().max(Bytes::from_static(END));
    [(start.clone(), before), (after, end)]
}

/// The work that reads may still do. They fail with [`ListError::Interrupted`] when the rows are used up, and with
/// [`ListError::TooLarge`] when the bytes are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limit {
    /// Rows to visit.
    pub rows: usize,
    /// Memory for results.
    pub bytes: usize,
}

impl Limit {
    /// No limit.
    pub const NONE: Limit = Limit {
        rows: usize::MAX,
        bytes: usize::MAX,
    };

    /// Accounts for work.
    pub fn spend(&mut self, rows: usize, bytes: usize) -> Result<(), ListError> {
        let rows = self.rows.checked_sub(rows).ok_or(ListError::Interrupted)?;
        let bytes = self.bytes.checked_sub(bytes).ok_or(ListError::TooLarge)?;
        *self = Limit { rows, bytes };
        Ok(())
    }
}

/// The result of another protocol's command. Only the lessor reads it, so a command that neither grants nor revokes
/// a lease appears as an empty transaction.
pub(crate) fn applied(revision: i64, lease_response: Option<Response>) -> Applied {
    let response = lease_response.unwrap_or(Response::Txn(TxnResponse {
        revision,
        succeeded: true,
        responses: Vec::new(),
    }));
    Applied { revision, response }
}
