//! [`Output`]: how much of a write's response is built while it is applied. The choice is local to a member, so
//! it must never influence what the write does.

use std::collections::BTreeMap;

use crate::command::Command;
use crate::rules::list::{List, ListError, Work};
use crate::rules::range::Reader;
use crate::rules::unreadable::{Unreadable, must_read};
use crate::types::{KeyValue, RequestOp, TxnRequest};

/// Reads, skips or defers the keys in the response to one command.
pub(crate) struct Output {
    /// `None` if nobody waits for the response.
    work: Option<Work>,
    /// The number of the current operation, not counting transactions.
    operation: usize,
    /// The lists that were too long to read at once, by operation.
    pub(crate) deferred: BTreeMap<usize, List>,
}

impl Output {
    /// Reads keys as far as `work` allows and defers the rest. Skips all if it is `None`.
    pub(crate) fn new(work: Option<Work>) -> Output {
        Output {
            work,
            operation: 0,
            deferred: BTreeMap::new(),
        }
    }

    /// Never defers a single key, however large: a view would hold more memory than the key does.
    pub(crate) fn fit_to(&mut self, command: &Command) {
        if let Some(work) = &mut self.work
            && command.max_response_keys() <= 1
        {
            *work = Work::UNLIMITED;
        }
    }

    /// The result of `read`, or `None` if it is skipped or deferred to `list`.
    pub(crate) fn read<T>(
        &mut self,
        read: impl FnOnce(&mut Work) -> Result<T, ListError>,
        list: impl FnOnce() -> List,
    ) -> Result<Option<T>, Unreadable> {
        let Some(work) = &mut self.work else {
            return Ok(None);
        };
        if !work.is_used_up() {
            match read(work) {
                Ok(found) => return Ok(Some(found)),
                // The command is checked, so only the disk can fail. The error must not become the response,
                // since other members may be able to read their disks.
                Err(ListError::Store(error)) => return must_read(Err(error)),
                Err(ListError::Interrupted | ListError::TooLarge) => {}
            }
        }
        self.deferred.insert(self.operation, list());
        Ok(None)
    }

    /// The keys of a list, or none if it is skipped or deferred.
    pub(crate) fn keys(
        &mut self,
        reader: Reader<'_>,
        list: impl Fn() -> List,
    ) -> Result<Vec<KeyValue>, Unreadable> {
        let keys = self.read(|work| list().collect(reader, work), &list)?;
        Ok(keys.unwrap_or_default())
    }

    pub(crate) fn next_operation(&mut self) {
        self.operation += 1;
    }
}

impl Command {
    /// An upper bound for the number of keys in the response.
    pub fn max_response_keys(&self) -> usize {
        match self {
            Command::Put(put) => usize::from(put.prev_kv),
            Command::DeleteRange(delete) if delete.prev_kv => max_keys(&delete.range_end),
            Command::Txn(txn) => max_txn_keys(txn),
            _ => 0,
        }
    }
}

fn max_keys(range_end: &[u8]) -> usize {
    if range_end.is_empty() { 1 } else { usize::MAX }
}

fn max_txn_keys(txn: &TxnRequest) -> usize {
    let of_op = |op: &RequestOp| match op {
        RequestOp::Range(range) => max_keys(&range.range_end),
        RequestOp::Put(put) => usize::from(put.prev_kv),
        RequestOp::DeleteRange(delete) if delete.prev_kv => max_keys(&delete.range_end),
        RequestOp::Txn(txn) => max_txn_keys(txn),
        RequestOp::DeleteRange(_) | RequestOp::Refused(_) => 0,
    };
    let of_branch = |ops: &[RequestOp]| ops.iter().map(of_op).fold(0, usize::saturating_add);
    of_branch(&txn.success).max(of_branch(&txn.failure))
}
