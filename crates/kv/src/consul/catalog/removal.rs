//! Instances that the leader has removed because it could not reach them. They cannot notice that, so they would not
//! register again. Their records therefore stay, hidden from all queries, and return when the check gets a response.
//!
//! The check that caused the removal has a negative status, which reads as critical: the time of the removal, in
//! minutes since the Unix epoch.

use super::{Check, Record, Status, Update};

impl Check {
    /// The minute in which it caused the removal of its instance.
    pub fn removed_at(&self) -> Option<u32> {
        (self.status < 0).then(|| self.status.unsigned_abs())
    }
}

impl Record {
    /// The minute in which it was removed as unreachable.
    pub fn removed_at(&self) -> Option<u32> {
        self.checks.iter().filter_map(Check::removed_at).min()
    }

    /// Makes it visible again. It is critical, and its timers restart.
    pub(super) fn reinstate(&mut self, revision: i64) {
        for check in self
            .checks
            .iter_mut()
            .filter(|check| check.removed_at().is_some())
        {
            (check.status, check.epoch, check.modify_index) = (Status::Critical.into(), revision, revision);
        }
    }
}

impl Update {
    /// Makes this the removal of an unreachable instance. It needs [`HOSTS_LEVEL`](super::HOSTS_LEVEL).
    pub fn remove_at(&mut self, minute: u32) {
        (self.status, self.deregister) = (-i32::try_from(minute.max(1)).unwrap_or(i32::MAX), false);
    }
}
