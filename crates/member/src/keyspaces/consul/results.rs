//! Reserves memory for the results of a transaction that both reads and writes. They are built when the command is
//! applied, where nothing can wait, so their size is estimated beforehand from this member's state.

use std::sync::Arc;

use quorate_kv::ListError;
use quorate_kv::consul::{MAX_WRITE_TXN_READ_BYTES, Op, State, Verb};
use quorate_kv::reserved::Limit;

use super::RESPONSE_COPIES;
use super::reads::read_consul;
use crate::gate::budget::{Reservation, UNACCOUNTED_BYTES};
use crate::{Caller, Consul, Error};

/// Waits for the memory, unless the results are small.
pub(super) async fn reserve(
    consul: &Consul,
    caller: &Caller,
    ops: &[Op],
) -> Result<Option<Reservation>, Error> {
    let permit = consul.gate.admit(caller).await?;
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
    let memory = consul.gate.budget.reserve_result(size * RESPONSE_COPIES);
    Ok(Some(consul.member.unless_stopping(memory).await??))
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
