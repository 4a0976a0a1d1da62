//! What a node tells its driver about feature levels and rolling upgrades.

use super::Node;
use crate::event::Nanos;
use crate::upgrade::Upgrade;

impl Node {
    /// The feature level of the last committed configuration. Unlike that of the latest one, it never falls, so
    /// it decides which formats and commands may be written.
    pub fn committed_level(&self) -> u32 {
        self.raft.log().config_at(self.raft.commit()).level
    }

    /// Sets how long all members must have supported a level before this node, as the leader, finalizes the
    /// upgrade to it. With `None`, that takes an [`Event::Reconfigure`](crate::Event::Reconfigure) that raises the
    /// level.
    pub fn set_finalize_after(&mut self, period: Option<Nanos>) {
        self.changes.levels.finalize_after = period;
    }

    /// The state of a rolling upgrade.
    pub fn upgrade(&self, now: Nanos) -> Upgrade {
        self.changes
            .levels
            .status(now, self.raft.config(), self.committed_level())
    }
}
