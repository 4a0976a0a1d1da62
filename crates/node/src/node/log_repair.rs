//! Makes damage in the log harmless. Entries that the durable state machine covers are only kept for others, so the
//! node can do without them: it records how far that is, and drops them when the log finds damage there.

use quorate_base::Index;
use quorate_marks::reached;
use quorate_raft::{HardState, Input, SnapMeta};
use quorate_wal::Repair;

use super::Node;
use crate::event::Nanos;

/// From this feature level on, all releases that may open the log understand a mark with a checkpoint.
const CHECKPOINT_LEVEL: u32 = 5;

impl Node {
    /// Records in the log how far the state machine is durable, if that has changed. A later start then survives
    /// damage in the entries up to there (see [`checkpoint_mark`](crate::stored::checkpoint_mark)). This costs a
    /// small write, so call it about once a second and before stopping.
    pub fn record_checkpoint(&mut self, now: Nanos) {
        if !self.started || self.covered() <= self.writes.checkpoint() || !self.full_disk.has_room() {
            return;
        }
        self.now = self.now.max(now);
        // The hard state below must not be written before the records that it refers to.
        self.drain_core();
        let (log, covered) = (self.raft.log(), self.covered());
        if covered <= log.base().last.index || log.config_at(covered).level < CHECKPOINT_LEVEL {
            return;
        }
        reached!("node.log.checkpoint");
        let hard = self.hard_state();
        let checkpoint = self.meta_at(covered);
        let op = self
            .writes
            .of_checkpoint(self.now, log.base(), &checkpoint, &hard);
        self.out.effects.log.push(op);
    }

    /// Drops entries so that the log can remove its damaged segments. Call it about once a second while the log has
    /// a [`Repair`]. Returns whether the state machine must make its applied entries durable for that.
    ///
    /// Entries that are intact stay for as long as a connected follower or a reader needs them. If an entry cannot
    /// be read and was not applied yet, it is lost, and the node ends.
    pub fn repair_log(&mut self, now: Nanos, repair: &Repair) -> bool {
        if !self.started {
            return false;
        }
        self.now = self.now.max(now);
        self.drain_core();
        if let Some(index) = repair
            .unreadable
            .filter(|index| *index >= self.raft.log().first())
        {
            if index > self.applier.handed() {
                reached!("node.log.unapplied_entry_lost");
                let damage = &repair.damage;
                self.out.effects.fatal = Some(format!("the log cannot be read at entry {index}: {damage}"));
                return false;
            }
            if index <= self.covered() {
                reached!("node.log.unreadable_entry_dropped");
                let op = self.writes.of_compaction(self.now, self.meta_at(index));
                self.out.effects.log.push(op);
                self.raft.step(Input::Compacted(index));
            }
        }
        self.compact_through = self.compact_through.max(repair.through.min(self.raft.applied()));
        self.compact();
        !self.applier.is_stopped() && self.machine_durable < repair.through.min(self.raft.applied())
    }

    pub(super) fn hard_state(&self) -> HardState {
        HardState {
            term: self.raft.term(),
            vote: self.raft.vote(),
            commit: self.raft.commit(),
        }
    }

    /// The last entry that the durable state machine covers.
    fn covered(&self) -> Index {
        // A state machine that waits to be rebuilt covers nothing.
        if self.applier.is_stopped() {
            return Index::ZERO;
        }
        self.machine_durable.min(self.raft.applied())
    }

    fn meta_at(&self, index: Index) -> SnapMeta {
        let log = self.raft.log();
        SnapMeta {
            last: log
                .id_at(index)
                .expect("what the state machine covers is in the log"),
            config: log.config_at(index).clone(),
        }
    }
}
