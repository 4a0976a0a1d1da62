//! Bounds the memory tables while a full disk delays or prevents their flush. The log's reserve may not: a short
//! command takes more memory than log space, and the end of a session can make megabytes of rows.

use quorate_base::machine::Overflow;

use crate::rules::delete::MAX_BULK_DELETES;
use crate::rules::kv::Kv;

impl Kv {
    /// What the node must do to bound the memory tables.
    pub fn overflow_level(&self) -> Overflow {
        let (options, active) = (self.store.options(), self.store.active());
        // Unlike the backlog, the cache keeps growing with the memory limit.
        let max_bytes = options
            .backlog_bytes
            .max(options.cache_bytes / 4)
            .saturating_mul(3);
        let records = active.bulk_deletes().count();
        let has_used =
            |bytes, sixths| bytes >= max_bytes / 6 * sixths || records >= MAX_BULK_DELETES / 6 * sixths;
        if !self.store.space_low() {
            Overflow::None
        } else if has_used(self.unflushed_bytes(), 6) {
            Overflow::StopApplying
        } else if has_used(self.unflushed_bytes(), 5) && self.store.waits_for_room() {
            Overflow::RefuseCommands
        } else if has_used(active.bytes(), 4) {
            Overflow::Flush
        } else {
            Overflow::None
        }
    }

    /// Whether the disk is full, and so much waits that deletes should save memory rather than time.
    pub(super) fn is_short_of_memory(&self) -> bool {
        self.store.space_low() && self.unflushed_bytes() >= self.store.options().backlog_bytes
    }

    fn unflushed_bytes(&self) -> usize {
        self.store.active().bytes()
            + self
                .store
                .frozen
                .as_ref()
                .map_or(0, |frozen| frozen.table.bytes())
    }
}
