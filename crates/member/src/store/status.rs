//! What the state machine publishes for every task to read: its revision, its alarms and its counts.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64, Ordering::Relaxed};

use quorate_kv::{AlarmKind, Applied, Response, ResponseOp};
use tokio::sync::Notify;

use super::timings::Timings;

/// The state of the store, which every task can read at any time.
#[derive(Debug, Default)]
pub struct StoreStatus {
    pub(super) revision: AtomicI64,
    pub(super) disk_full: AtomicBool,
    /// Whether puts are refused because of the NOSPACE alarm.
    pub(super) no_space_alarm: AtomicBool,
    /// Whether the keys of some member are known to be damaged.
    pub(super) corrupt_alarm: AtomicBool,
    pub(crate) corrupt_alarm_raised: Notify,
    /// Whether entries have waited for a flush since flow control last asked.
    pub(super) backlog: AtomicBool,
    pub(super) write_pressure: AtomicU32,
    /// Whether a read hit a corrupt block of the store's file before the store was opened.
    pub(super) was_damaged: AtomicBool,
    /// See [`quorate_kv::Kv::take_scrub_request`].
    pub(crate) wants_scrub: AtomicBool,
    /// Whether the store had applied any entry when it was opened.
    pub(super) had_data: AtomicBool,
    /// Whether a comparison or a repair has asked for its digest since then.
    pub(super) was_hashed: AtomicBool,
    /// Each digest that is being computed holds a clone.
    pub(super) hashing: Arc<()>,
    /// Counts for the metrics.
    pub operations: Operations,
    /// Notified when background work of the store has ended, and after each batch of entries while none runs.
    pub work_done: Notify,
    /// Notified after a flush, and when the number of alarms or the state of the disk has changed.
    pub space_changed: Notify,
    /// The same, for a second task.
    pub(crate) flushed: Notify,
    /// Notified when ZooKeeper's or Consul's data may have changed.
    pub(crate) keyspace_written: Notify,
    pub(crate) keyspaces_are_separate: AtomicBool,
}

impl StoreStatus {
    /// The store's revision after the last applied batch.
    pub fn revision(&self) -> i64 {
        self.revision.load(Relaxed)
    }

    /// Whether the store had applied any entry when it was opened.
    pub(crate) fn had_data(&self) -> bool {
        self.had_data.load(Relaxed)
    }

    /// Whether any member has asked for the store's digest since it was opened.
    pub(crate) fn was_hashed(&self) -> bool {
        self.was_hashed.load(Relaxed)
    }

    /// Whether a digest is being computed.
    pub(crate) fn is_hashing(&self) -> bool {
        Arc::strong_count(&self.hashing) > 1
    }

    /// Whether the store found the disk of this member full.
    pub fn disk_full(&self) -> bool {
        self.disk_full.load(Relaxed)
    }

    /// See [`quorate_kv::Kv::write_pressure`].
    pub fn write_pressure(&self) -> u32 {
        self.write_pressure.load(Relaxed)
    }

    /// Whether entries have waited for a flush since the last call.
    pub fn take_backlog(&self) -> bool {
        self.backlog.swap(false, Relaxed)
    }

    /// Whether puts are refused for the NOSPACE alarm of any member.
    pub fn no_space_alarm(&self) -> bool {
        self.no_space_alarm.load(Relaxed)
    }

    /// See [`quorate_kv::Kv::was_damaged`].
    pub fn was_damaged(&self) -> bool {
        self.was_damaged.load(Relaxed)
    }

    /// Whether there is a CORRUPT alarm, for whichever member.
    pub fn corrupt_alarm(&self) -> bool {
        self.corrupt_alarm.load(Relaxed)
    }
}

/// What was done with keys since the start of this member.
#[derive(Debug, Default)]
pub struct Operations {
    pub ranges: AtomicU64,
    pub puts: AtomicU64,
    pub deletes: AtomicU64,
    pub txns: AtomicU64,
    pub leases_granted: AtomicU64,
    pub leases_revoked: AtomicU64,
    /// By this member while it led.
    pub leases_renewed: AtomicU64,
    pub leases_expired: AtomicU64,
    pub timings: Timings,
}

impl Operations {
    /// Counts an applied command.
    pub fn applied(&self, applied: &Applied) {
        match &applied.response {
            Response::Put(_) => drop(self.puts.fetch_add(1, Relaxed)),
            Response::DeleteRange(_) => drop(self.deletes.fetch_add(1, Relaxed)),
            Response::Txn(txn) => {
                self.txns.fetch_add(1, Relaxed);
                self.branch(&txn.responses);
            }
            Response::LeaseGrant { .. } => drop(self.leases_granted.fetch_add(1, Relaxed)),
            Response::LeaseRevoke { void: false } => drop(self.leases_revoked.fetch_add(1, Relaxed)),
            _ => {}
        }
    }

    fn branch(&self, responses: &[ResponseOp]) {
        for response in responses {
            match response {
                ResponseOp::Range(_) => drop(self.ranges.fetch_add(1, Relaxed)),
                ResponseOp::Put(_) => drop(self.puts.fetch_add(1, Relaxed)),
                ResponseOp::DeleteRange(_) => drop(self.deletes.fetch_add(1, Relaxed)),
                ResponseOp::Txn(txn) => self.branch(&txn.responses),
            }
        }
    }
}

/// The name of an alarm in metrics, health checks and status messages.
pub fn alarm_name(kind: AlarmKind) -> &'static str {
    match kind {
        AlarmKind::NoSpace => "NOSPACE",
        AlarmKind::Corrupt => "CORRUPT",
    }
}
