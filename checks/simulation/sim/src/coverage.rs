//! Counts the faults and rare events that a run meets. The tests demand that every kind is met, since a
//! simulator that silently stopped injecting a fault would prove nothing.

use std::collections::BTreeMap;
use std::fmt;

use crate::fault_matrix::{Matrix, States};

/// Generates [`Kind`] and the lists of its values from one table.
macro_rules! kinds {
    (
        messages { $($(#[$of_message:meta])* $message:ident,)* }
        planned { $($(#[$of_planned:meta])* $planned:ident,)* }
        events { $($(#[$of_event:meta])* $event:ident,)* }
    ) => {
        /// A kind of fault or rare event that runs should meet.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Kind {
            $($(#[$of_message])* $message,)*
            $($(#[$of_planned])* $planned,)*
            $($(#[$of_event])* $event,)*
        }

        impl Kind {
            /// All kinds, in order.
            pub const ALL: &[Kind] = &[$(Kind::$message,)* $(Kind::$planned,)* $(Kind::$event,)*];

            /// The faults. Their states are counted too.
            pub const FAULTS: &[Kind] = &[$(Kind::$message,)* $(Kind::$planned,)*];

            /// The faults that a run plans. The network itself causes the others, which strike single
            /// messages.
            pub const PLANNED: &[Kind] = &[$(Kind::$planned,)*];
        }
    };
}

kinds! {
    messages {
        /// A message vanished.
        Drop,
        /// A message took much longer than usual.
        Delay,
        /// A message overtook an earlier one on its link.
        Reorder,
        /// A message arrived twice.
        Duplicate,
        /// A frame arrived with wrong bytes, and its connection was closed.
        Garbled,
    }
    planned {
        /// The cluster was cut in two.
        Partition,
        /// Messages between two parts passed in one direction only.
        OneWay,
        /// The leader was cut off from everyone.
        IsolateLeader,
        /// A follower was cut from the leader only.
        CutFollower,
        /// One link lost all messages in one direction.
        OneLink,
        /// All nodes reached only one node.
        Hub,
        /// All nodes reached only their neighbours in a line.
        Chain,
        /// A link, or all links of a node, went up and down.
        Flap,
        /// A link broke and came back.
        Reset,
        /// The power of a machine was cut. Power failures during other faults count as those.
        PowerLoss,
        /// A process was killed, and its page cache survived. Kills during other faults count as those.
        Kill,
        /// The process ended during a disk operation.
        CrashInDisk,
        /// The process ended while it was starting.
        CrashInRecovery,
        /// A sync failed.
        SyncError,
        /// A write failed, and nothing was written.
        WriteError,
        /// A write failed, and a part was written.
        ShortWrite,
        /// A sync of the directory failed.
        DirSyncError,
        /// A read failed.
        ReadError,
        /// All nodes were down at once.
        AllDown,
        /// A disk was slow.
        SlowDisk,
        /// A disk was stalled: its operations did not return.
        StallDisk,
        /// A state machine took long for one command or read.
        StallMachine,
        /// A node was paused.
        Pause,
        /// The leader was paused and cut off at once.
        Stall,
        /// A clock leapt ahead.
        ClockLeap,
        /// A machine was suspended, and its clock stopped.
        Suspend,
        /// A disk ran full.
        FullDisk,
        /// A leadership transfer was asked for.
        Transfer,
        /// Nodes were told that the leader was gone, although it was well. The fault strikes them and the
        /// leader.
        FalseHint,
        /// A node with an empty disk under an old id was refused.
        WipedRefused,
        /// A node with an older copy of its disk was refused.
        BackupRefused,
        /// A second process with one id was refused.
        DuplicateRefused,
        /// A node of another cluster was refused.
        OtherCluster,
        /// Bits flipped at rest, and the node found them and did not start.
        BitRotFound,
        /// Bits of a log flipped while the node ran.
        RotInUse,
        /// A disk lost a write to the log that it had confirmed.
        LostWrite,
        /// A disk put a write to the log in another place, and confirmed it.
        MisdirectedWrite,
        /// Bits of a store flipped.
        StoreRot,
        /// A disk lost a confirmed write to a store, or put it in another place.
        StoreLostWrite,
    }
    events {
        /// A crash kept some unsynced sectors and lost others.
        TornWrite,
        /// A node started again.
        Restart,
        /// A leader gave up leadership because its disk was stalled.
        StalledLeaderLeft,
        /// A snapshot was installed.
        SnapshotInstall,
        /// A snapshot transfer continued after the receiver had restarted.
        SnapshotResumed,
        /// A node sent several snapshots at once.
        SeveralSnapshots,
        /// A log was compacted.
        Compaction,
        /// The log was read back from disk.
        ColdRead,
        /// The state machine was flushed to disk.
        Flush,
        /// A follower's log was truncated.
        Truncation,
        /// Leadership moved to another node.
        LeaderChange,
        /// A follower found that its leader's process was gone.
        Hint,
        /// A learner was added.
        AddLearner,
        /// A learner was promoted on request.
        Promote,
        /// A learner promoted itself.
        AutoPromote,
        /// A member was removed.
        Remove,
        /// The leader was removed.
        RemoveLeader,
        /// Several members were replaced at once.
        ReplaceSeveral,
        /// The description of a member was changed.
        Describe,
        /// A joint configuration was committed.
        Joint,
        /// A change was forced.
        ForcedChange,
        /// A change that would have lost the quorum was refused.
        QuorumLossRefused,
        /// The result of a change was unknown.
        UnknownChange,
        /// A removed node learned it from its log, and ended.
        LeftByItself,
        /// A removed node learned it from a peer that refused it, and ended.
        RemovedRefused,
        /// A machine was destroyed with its disk.
        Destroyed,
        /// A node did not start, because its disk had corrupted its log while it ran.
        DamageFound,
        /// A running node read damaged data of its log.
        DamageRead,
        /// A node started although its log was damaged, since it no longer needed that part.
        LogDamageSkipped,
        /// A running node has removed the damaged part of its log.
        LogRepaired,
        /// A running node read damaged data of its store, and reported it.
        StoreDamageRead,
        /// A damaged store was found, by its node at the start or by the operator.
        StoreDamageFound,
        /// No process has read or overwritten the damaged data of a store.
        StoreDamageUnmet,
        /// A disk had lost the end of its log, and a peer would have refused the node.
        ShortLogRefused,
        /// A disk had lost the end of its log, and no peer would have refused the node. None had recorded
        /// what was lost.
        ShortLogUnseen,
        /// The leader answered a read by its lease.
        LeaseRead,
        /// The feature level was raised.
        LevelRaised,
        /// At the end, a majority had to make progress while the other nodes were still broken.
        MajorityOnly,
        /// A watcher continued after its last event.
        WatchResumed,
        /// The events that a watcher wanted were compacted.
        WatchCompacted,
        /// A client cancelled a watcher.
        WatchCancelled,
        /// A watcher was behind, and got its events from history.
        WatchBehind,
        /// Events came in fragments.
        WatchFragment,
        /// A watcher got a progress report.
        WatchProgress,
        /// A lease expired.
        LeaseExpired,
        /// A client revoked a lease.
        LeaseRevoked,
        /// A proposal to revoke an expired lease was void: it was from an earlier term, or for an earlier
        /// grant.
        ExpiryVoid,
        /// A client learned that its lease was renewed.
        LeaseRenewed,
        /// Leaders of several terms renewed one lease.
        LeaseRenewedAcrossLeaders,
        /// A renewal had to reset a lease's checkpoint.
        LeaseCheckpointReset,
        /// The log had a command of a session twice, and both got the same answer.
        SessionRetry,
        /// A session was evicted, and its client learned of it.
        SessionExpired,
        /// The outcome of a request was unknown.
        UnknownOutcome,
    }
}

/// The number of times that each kind was met.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    counts: BTreeMap<Kind, u64>,
    /// The states in which faults struck.
    pub matrix: Matrix,
}

impl Coverage {
    /// Counts an event.
    pub fn hit(&mut self, kind: Kind) {
        *self.counts.entry(kind).or_default() += 1;
    }

    /// Counts a fault that struck in these states.
    pub fn struck(&mut self, fault: Kind, states: States) {
        self.hit(fault);
        self.matrix.hit(fault, states);
    }

    /// The count of a kind.
    pub fn count(&self, kind: Kind) -> u64 {
        self.counts.get(&kind).copied().unwrap_or(0)
    }

    /// Adds another run's counts.
    pub fn add(&mut self, other: &Coverage) {
        for (kind, count) in &other.counts {
            *self.counts.entry(*kind).or_default() += count;
        }
        self.matrix.add(&other.matrix);
    }

    /// The kinds in `wanted` that were never met.
    pub fn missing(&self, wanted: &[Kind]) -> Vec<Kind> {
        wanted
            .iter()
            .copied()
            .filter(|kind| self.count(*kind) == 0)
            .collect()
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words: Vec<String> = Kind::ALL
            .iter()
            .map(|kind| format!("{kind:?} {}", self.count(*kind)))
            .collect();
        f.write_str(&words.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_that_never_happened_are_listed() {
        let mut coverage = Coverage::default();
        coverage.hit(Kind::Drop);
        let mut sum = Coverage::default();
        sum.add(&coverage);
        sum.add(&coverage);
        assert_eq!(sum.count(Kind::Drop), 2);
        assert_eq!(sum.missing(&[Kind::Drop, Kind::Kill]), [Kind::Kill]);
    }
}
