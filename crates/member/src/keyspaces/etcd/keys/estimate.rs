//! The memory that a write needs. Nothing can wait or be refused when it is applied, so this is estimated beforehand,
//! from this member's state.

use bytes::Bytes;
use quorate_kv::{Access, Command, RangeRequest, RequestOp};

use super::range_memory;
use crate::Error;
use crate::gate::Gate;
use crate::gate::budget::{Reservation, UNACCOUNTED_BYTES};
use crate::gate::permit::{Permit, Rows};

/// A response with more bytes is streamed, and reserves its memory then.
const MAX_BYTES: usize = 2 << 20;

/// The estimate gives up after this many keys.
const MAX_ROWS: i64 = 1000;

/// A response is in memory as keys, and encoded.
const COPIES: usize = 2;

/// Reserves for the largest response if that much is idle. It saves reading the keys twice.
pub(super) fn reserve_if_idle(gate: &Gate) -> Option<Reservation> {
    let pool = &gate.budget.responses;
    (pool.used() + MAX_BYTES <= pool.capacity() / 4).then(|| pool.charge(MAX_BYTES))
}

/// Waits for memory for the response that the command would have now, unless that is small.
pub(super) async fn reserve(
    gate: &Gate,
    permit: Permit<'_>,
    command: &Command,
) -> Result<Option<Reservation>, Error> {
    let (reads, budget) = (returned_ranges(command), gate.budget.clone());
    let size = permit.read(true, Rows::OnDisk, move |kv, who| {
        let (mut bytes, mut rows) = (0, 0);
        let is_permitted = |range: &&RangeRequest| {
            kv.auth()
                .check_keys(who, Access::Read, &range.key, &range.range_end)
                .is_ok()
        };
        // Only the state machine refuses a command.
        for range in reads.iter().filter(is_permitted) {
            if let Some(known) = budget.large_reads.size_of(range) {
                bytes += known;
            } else if let Ok(found) = kv.quick_range(range) {
                let Some(found) = found else { return Ok(MAX_BYTES) };
                let size = range_memory(&found);
                budget.large_reads.record(range, size);
                (bytes, rows) = (bytes + size, rows + found.count);
            }
            if bytes > MAX_BYTES || rows > MAX_ROWS {
                return Ok(MAX_BYTES);
            }
        }
        Ok(bytes)
    });
    let size = size.await?;
    if size <= UNACCOUNTED_BYTES {
        return Ok(None);
    }
    let memory = gate.budget.reserve_result(COPIES * size);
    Ok(Some(gate.member.unless_stopping(memory).await??))
}

fn returned_ranges(command: &Command) -> Vec<RangeRequest> {
    let range = |key: &Bytes, end: &Bytes| RangeRequest {
        key: key.clone(),
        range_end: end.clone(),
        ..RangeRequest::default()
    };
    let mut ranges = Vec::new();
    match command {
        Command::Put(put) => ranges.push(range(&put.key, &Bytes::new())),
        Command::DeleteRange(delete) => ranges.push(range(&delete.key, &delete.range_end)),
        Command::Txn(txn) => visit(txn.success.iter().chain(&txn.failure), &mut |op| match op {
            RequestOp::Range(read) => ranges.push(RangeRequest::clone(read)),
            RequestOp::Put(put) if put.prev_kv => ranges.push(range(&put.key, &Bytes::new())),
            RequestOp::DeleteRange(delete) if delete.prev_kv => {
                ranges.push(range(&delete.key, &delete.range_end))
            }
            _ => {}
        }),
        _ => {}
    }
    ranges
}

fn visit<'a>(ops: impl IntoIterator<Item = &'a RequestOp>, each: &mut impl FnMut(&'a RequestOp)) {
    for op in ops {
        match op {
            RequestOp::Txn(nested) => visit(nested.success.iter().chain(&nested.failure), each),
            op => each(op),
        }
    }
}
