//! What a node offers so that many can share a host: timers that can be suspended, and memory and log space
//! that it gives up on request.

use quorate_base::{Index, NodeId};
use quorate_raft::Timer;

use super::Node;
use crate::config::NodeConfig;
use crate::event::Nanos;

impl Node {
    /// Drops the log up to the entries that are applied now, as soon as the state machine has made them durable.
    /// Followers that are away will need a snapshot.
    pub fn compact_applied(&mut self) {
        self.compact_through = self.applier.applied();
        if self.started {
            self.compact();
        }
    }

    /// Lets the cache of entries exceed its size by this much, while a follower or the state machine still needs them.
    pub fn set_cache_overflow(&mut self, bytes: usize) {
        self.tail.overflow = bytes;
    }

    /// Replaces [`NodeConfig::cache_bytes`].
    pub fn set_cache_bytes(&mut self, bytes: usize) {
        self.tail.set_limit(bytes);
    }

    pub(crate) fn config(&self) -> &NodeConfig {
        &self.config
    }

    /// Whether the state machine has entries that it has not reported as applied.
    pub(crate) fn is_applying(&self) -> bool {
        self.applier.is_applying()
    }

    /// As the leader, holds commands once this many more bytes are appended. Returns whether it has released any.
    pub(crate) fn set_allowance(&mut self, bytes: u64) -> bool {
        let has_released = self.proposals.set_allowance(bytes, &self.raft, &mut self.out);
        if has_released {
            self.step_inputs();
        }
        has_released
    }

    /// Keeps the entries after `index` for followers that catch up, and replaces [`NodeConfig::hold_bytes`].
    pub(crate) fn hold_log(&mut self, index: Option<Index>, bytes: u64) {
        (self.held_after, self.outgoing.hold_bytes) = (index, bytes);
    }

    /// Ends the pause after the failed snapshots to a follower whose state machine works again.
    pub(crate) fn retry_snapshot(&mut self, now: Nanos, to: NodeId) {
        self.outgoing.link_up(self.now.max(now), to, &mut self.out);
    }

    pub(crate) fn sends_snapshots(&self) -> bool {
        !self.outgoing.is_idle()
    }

    /// The last entry and the acknowledged bytes of the snapshot that a follower is being sent.
    pub(crate) fn snapshot_progress(&self, to: NodeId) -> Option<(Index, u64)> {
        self.outgoing.progress(to)
    }

    /// Thousands of groups may hold elections at once, so each takes longer than it would alone.
    pub(crate) fn share_host(&mut self) {
        self.timers.slow_down_fast_elections();
        self.outgoing.takes_turns = true;
        self.repairs.is_hosted = true;
    }

    /// Lengthens the election timeout and the leader's quorum check, or restores them.
    pub(crate) fn set_patient(&mut self, now: Nanos, is_patient: bool) {
        self.timers.set_patient(self.now.max(now), is_patient);
    }

    /// Whether a proposal, a read or a membership change of this node's clients has not ended.
    pub(crate) fn has_requests(&self) -> bool {
        self.proposals.next_deadline().is_some()
            || self.reads.next_deadline().is_some()
            || self.changes.next_deadline().is_some()
    }

    /// Whether the node ignores candidates until a timer runs out.
    pub(crate) fn withholds_vote(&self) -> bool {
        self.timers.is_set(Timer::Fresh)
    }

    /// Stops the core's timers. The deadlines of requests, writes and snapshots continue.
    pub(crate) fn suspend_timers(&mut self) {
        self.timers.suspend();
        self.tail.shrink();
    }

    /// Restarts the core's timers from their beginning.
    pub(crate) fn resume_timers(&mut self, now: Nanos) {
        self.timers.resume(self.now.max(now));
    }

    /// Drops the cached entries up to `replicated` that are applied.
    pub(crate) fn release_entries(&mut self, replicated: Index) {
        let unneeded = replicated.min(self.applier.handed()).min(self.raft.durable());
        self.tail.release(unneeded);
    }
}
