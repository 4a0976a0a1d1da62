//! What the disk thread reports about damage in the log.

use std::fmt;

use quorate_wal::Damage;

/// A damaged place in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogDamage {
    /// The name of the segment.
    pub file: String,
    /// The byte offset in that file.
    pub offset: u64,
    /// What is wrong.
    pub why: String,
}

impl LogDamage {
    pub(crate) fn of(damage: Damage) -> LogDamage {
        let Damage {
            file, offset, why, ..
        } = damage;
        LogDamage { file, offset, why }
    }
}

impl fmt::Display for LogDamage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} is corrupt at offset {}: {}",
            self.file, self.offset, self.why
        )
    }
}

/// The repairs of the log since the node started, including one for damage that the start has skipped.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogRepairs {
    /// The repairs that have begun. Damage that is found during a repair becomes part of it.
    pub found: u64,
    /// The repairs that have removed their damage from the disk.
    pub repaired: u64,
    /// The damage that is being repaired.
    pub pending: Option<LogDamage>,
    /// The damage that began the latest repair.
    pub last: Option<LogDamage>,
}
