//! Limits the ephemeral nodes of a session. Its end deletes them all in one command, which cannot be refused.

use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use quorate_env::HashMap;
use quorate_kv::zookeeper::{Command, ErrorCode, Mode, Op, lease_id};

use crate::Error;
use crate::gate::budget::Budget;
use crate::gate::permit::Permit;

/// The memory for the deletion of a node, and for each byte of its key.
const NODE_BYTES: usize = 1500;
const KEY_COPIES: usize = 8;

/// The most bytes that a key has beyond its node's path: its prefix and a sequence number.
const KEY_OVERHEAD: usize = 32;

/// The most connections that are remembered. The others count their nodes again.
const MAX_CONNECTIONS: usize = 50_000;

/// How much memory the session of each connection may certainly still commit to. Deletes are not followed: when this
/// has run out, the nodes are counted.
#[derive(Debug, Default)]
pub(crate) struct Allowances(Mutex<HashMap<u64, usize>>);

fn node_cost(length: usize) -> usize {
    NODE_BYTES + KEY_COPIES * length
}

fn cost(op: &Op) -> usize {
    match op {
        Op::Create {
            path,
            mode: Mode::Ephemeral(_),
            ..
        } => node_cost(path.len() + KEY_OVERHEAD),
        _ => 0,
    }
}

impl Allowances {
    fn lock(&self) -> MutexGuard<'_, HashMap<u64, usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the command, in which the creations beyond the limit fail. The refusal is thus in the log, and the same
    /// on members with other limits.
    pub async fn enforce(&self, permit: Permit<'_>, budget: &Budget, command: Bytes) -> Result<Bytes, Error> {
        let Ok(Command::Write(mut batch)) = Command::decode(&command) else {
            return Ok(command);
        };
        let (writer, wanted) = (
            batch.writer,
            batch.requests.iter().flatten().map(cost).sum::<usize>(),
        );
        if wanted == 0 {
            return Ok(command);
        }
        let mut left = self.lock().get(&writer.connection).copied().unwrap_or(0);
        if left < wanted {
            let keys = Box::pin(permit.lease_keys(lease_id(writer.session))).await?;
            let used = keys.iter().flatten().map(|key| node_cost(key.len())).sum();
            left = (budget.spare_bytes / 2).saturating_sub(used);
        }
        let mut refused = 0;
        for op in batch.requests.iter_mut().flatten() {
            match left.checked_sub(cost(op)) {
                Some(rest) => left = rest,
                None => (*op, refused) = (Op::Invalid(ErrorCode::QuotaExceeded), refused + 1),
            }
        }
        let mut allowances = self.lock();
        if allowances.len() >= MAX_CONNECTIONS {
            allowances.clear();
        }
        allowances.insert(writer.connection, left);
        drop(allowances);
        if refused == 0 {
            return Ok(command);
        }
        budget.count_refusals(refused);
        Ok(Command::Write(batch).encode())
    }
}
