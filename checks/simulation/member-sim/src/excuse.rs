//! The situations in which no implementation could meet a rule. A check that relies on one records its proof, and a
//! campaign limits how many cases may do so.

/// Why a rule was not applied. `checks/simulation/README.md` has the argument for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Excuse {
    /// The other fault of the pair has left nothing to strike, or made the operation impossible.
    Preempted,
    /// A member serves a falsified value before its store was compared.
    NotYetCompared,
    /// A member serves a falsified value that the other stores cannot outvote.
    NotOutvoted,
    /// A member whose store was falsified drops the log segment with the right value.
    LogTruncated,
    /// A disk has no space for both the log and a repair's snapshot, and a majority of the voters has the dropped writes.
    NoSpaceForBoth,
    /// A member deletes its spare with the right value, because two stores that were each falsified confirm the new one.
    FalselyConfirmed,
    /// A write went only to files that a fault had just deleted.
    DeletedFiles,
    /// A clone needs no peer that can reach its original.
    UnrefusableClone,
    /// A member has both the directory and the peers of its twin.
    JoinedTwin,
    /// An operator has recovered the cluster on both sides of a partition.
    RivalRecoveries,
    /// A half was rolled back, and nothing in its reach knows of the writes that it has lost.
    RolledBackHalf,
    /// A voter finds a fault of its disk only after `doctor` has counted it.
    LatentFault,
    /// Another event has interrupted the recovery of a group, so its survivors are unknown.
    InterruptedRecovery,
}

impl Excuse {
    /// How many of this many consecutive cases may have this excuse. The margin for chance shrinks with the campaign, so
    /// that the cap is below any number of cases but one.
    pub fn cap(self, cases: u64) -> u64 {
        let percent = match self {
            Excuse::Preempted => 20,
            Excuse::NotYetCompared => 13,
            Excuse::NotOutvoted | Excuse::LogTruncated | Excuse::DeletedFiles => 10,
            Excuse::UnrefusableClone | Excuse::InterruptedRecovery | Excuse::LatentFault => 3,
            Excuse::JoinedTwin
            | Excuse::NoSpaceForBoth
            | Excuse::RivalRecoveries
            | Excuse::RolledBackHalf
            | Excuse::FalselyConfirmed => 1,
        };
        (4 * cases * percent / 100).clamp(1, 4 + cases * percent / 100)
    }
}
