//! Reserves memory for the results of a transaction that both reads and writes. They are built when the command is
//! applied, where nothing can wait, so their size is estimated beforehand from this member's state.

use std::sync::Arc;

use quorate_kv::ListError;
use quorate_kv::consul::{MAX_WRITE_TXN_READ_BYTES, Op, State, Verb};
use quorate_kv::reserved::Limit;

use super::RESPONSE_COPIES;
use super::reads::read_consul;
use crate::gate::budget::{Reservation, UNACCOUNTED_BYTES};
use crate::{Caller, Error, Replica};

/// Like quick reads, results that need at most this much memory do not queue behind lists.
const QUICK_BYTES: usize = 2 << 20;

/// Waits for the memory, unless the results are small.
pub(super) async fn reserve(
    replica: &Replica,
    caller: &Caller,
    ops: &[Op],
) -> Result<Option<Reservation>, Error> {
    let permit = replica.gate.admit(caller).await?;
    // A lock-delay would end the evaluation before its reads, but may be over when the command is applied.
    let without_lock = |op: &Op| Op {
        verb: if op.verb == Verb::Lock { Verb::Set } else { op.verb },
        ..op.clone()
    };
    let ops: Arc<[Op]> = ops.iter().map(without_lock).collect();
    let read = move |state: State<'_>, limit: &mut Limit| estimate(state, &ops, *limit);
    let size = read_consul(permit, true, 1, read).await?.0.value;
    if size <= UNACCOUNTED_BYTES {
        return Ok(None);
    }
    let (budget, bytes) = (&replica.gate.budget, size * RESPONSE_COPIES);
    if bytes <= QUICK_BYTES && budget.responses.admits_quick(bytes) {
        return Ok(Some(budget.charge_response(bytes)));
    }
    // The memory limit must not rule out a write, so one transaction at a time may overdraw the pool.
    let required = bytes.min(budget.responses.capacity() / 2);
    let mut memory = replica
        .member
        .unless_stopping(budget.reserve_whole(required..=required))
        .await??;
    memory.resize(bytes);
    Ok(Some(memory))
}

/// Whether the result of an operation has values.
pub(super) fn has_values(op: &Op) -> bool {
    matches!(op.verb, Verb::Get | Verb::GetOrEmpty | Verb::GetTree)
}

fn estimate(state: State<'_>, ops: &[Op], mut limit: Limit) -> Result<usize, ListError> {
    limit.bytes = limit.bytes.min(MAX_WRITE_TXN_READ_BYTES);
    let allowed = limit.bytes;
    match state.evaluate(ops, &mut limit) {
        Ok(_) => Ok(allowed - limit.bytes),
        // This state may be stale, so only the state machine refuses a transaction.
        Err(ListError::TooLarge) if allowed == MAX_WRITE_TXN_READ_BYTES => Ok(allowed),
        Err(ListError::Store(quorate_kv::Error::Auth(_))) => Ok(0),
        Err(error) => Err(error),
    }
}
