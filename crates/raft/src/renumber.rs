//! Restarts the numbers of writes and log epochs and the running total of log bytes, which have a meaning
//! within one run only. A core behaves alike under any such numbers. Without this a model checker would take
//! one state for thousands. Only checkers call this (feature `check`); a driver would lose track of its
//! writes.

use crate::effects::WriteId;
use crate::fast_election;
use crate::raft::Raft;
use crate::role::Role;

/// By how much the numbers fell. A checker that holds such numbers subtracts as much.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Renumbered {
    /// For the numbers of unfinished writes.
    pub writes: WriteId,
    /// For the epochs of ranges. A range that was outdated wraps around and stays outdated.
    pub epochs: u64,
}

impl Raft {
    /// Restarts all such numbers. The effects must have been taken, because they hold some.
    pub fn renumber(&mut self) -> Renumbered {
        assert!(
            self.core.out.write.is_none(),
            "a write that was not taken has a number"
        );
        Renumbered {
            writes: self.core.durability.renumber(),
            epochs: self.core.log.renumber(),
        }
    }

    /// Forgets answers that wait for the disk twice, and followers' reads that wait for a round twice. Any
    /// message may arrive twice, so sending them once makes no difference. Without this the lists would grow
    /// with every arrival.
    pub fn forget_repetitions(&mut self) {
        self.core.durability.forget_repetitions();
        if let Role::Leader(leader) = &mut self.role {
            leader.forget_repetitions();
        }
    }

    /// Forgets how far a fast election has come, but not that there is one. Only
    /// [`Timer::FastElection`](crate::Timer::FastElection) counts its steps. Where that timer never fires
    /// they mean nothing, unless a node asks ten times.
    pub fn forget_fast_election_steps(&mut self) {
        fast_election::forget_steps(&mut self.core);
    }
}
