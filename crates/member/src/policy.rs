//! The settings of a member's upkeep: compaction, comparisons and repairs. [`Options`](crate::Options) carries them.

use std::time::Duration;

/// How much history is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    /// The history of this much time.
    Time(Duration),
    /// This many revisions.
    Revisions(i64),
}

/// When members compare their keys. Each comparison reads all of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConsistencyChecks {
    /// A member compares before it serves data.
    pub at_start: bool,
    /// The leader compares this often. If it is set, each member also compares after a restart, while it serves.
    pub every: Option<Duration>,
    /// The leader looks this often whether there was a compaction, and compares after it.
    pub after_compactions: Option<Duration>,
}

/// How a member looks for damage and repairs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RepairOptions {
    /// How often the store may be rebuilt within an hour. A member that needs more stops. 0 turns repair off.
    pub store_limit: u32,
    /// Every block of the log and the store is verified within this time. `None`: only on request.
    pub scrub_interval: Option<Duration>,
    /// The most bytes per second with which this member sends its store to others, or scrubs it.
    pub copy_rate: u64,
}

impl Default for RepairOptions {
    fn default() -> RepairOptions {
        RepairOptions {
            store_limit: 3,
            scrub_interval: Some(Duration::from_secs(24 * 3600)),
            copy_rate: 1 << 30,
        }
    }
}
