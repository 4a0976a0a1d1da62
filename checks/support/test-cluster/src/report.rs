//! Counts what a run exercised, so that a test can tell that there was something to check.

use std::ops::AddAssign;

/// What a run exercised.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// Clusters that were run, one per seed.
    pub seeds: u64,
    /// Committed commands.
    pub commands: u64,
    /// Comparisons of two states at the same index.
    pub state_comparisons: u64,
    /// Comparisons of two outputs of the same command.
    pub output_comparisons: u64,
    /// Power failures.
    pub crashes: u64,
    /// Power failures in the middle of a disk operation of the state machine or the log.
    pub interrupted_writes: u64,
    /// Power failures that lost unsynced data.
    pub lossy_crashes: u64,
    /// Starts of a member after a crash.
    pub restarts: u64,
    /// Network partitions.
    pub partitions: u64,
    /// Times that another member became the leader.
    pub leader_changes: u64,
    /// Times that a state machine's durable index advanced, other than by a snapshot install.
    pub checkpoints: u64,
    /// Snapshots that a state machine restored.
    pub snapshot_installs: u64,
    /// Members that were added.
    pub joins: u64,
}

impl AddAssign for Report {
    fn add_assign(&mut self, other: Report) {
        self.seeds += other.seeds;
        self.commands += other.commands;
        self.state_comparisons += other.state_comparisons;
        self.output_comparisons += other.output_comparisons;
        self.crashes += other.crashes;
        self.interrupted_writes += other.interrupted_writes;
        self.lossy_crashes += other.lossy_crashes;
        self.restarts += other.restarts;
        self.partitions += other.partitions;
        self.leader_changes += other.leader_changes;
        self.checkpoints += other.checkpoints;
        self.snapshot_installs += other.snapshot_installs;
        self.joins += other.joins;
    }
}
