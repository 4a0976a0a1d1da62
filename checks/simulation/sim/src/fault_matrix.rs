//! How often each fault struck in each state. This has the list of states, the table of faults by states, and
//! the impossible cells of that table with their reasons. `states` finds the states of running nodes.

use std::fmt::{self, Write};

use crate::coverage::Kind;

/// The state of a machine when a fault strikes. The three states from [`Leaderless`](State::Leaderless) on
/// are states of the cluster. A machine can be in several states at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    /// It follows a leader.
    Following,
    /// It runs a pre-vote.
    PreCandidate,
    /// It runs an election.
    Candidate,
    /// It leads, and has not committed an entry of its term.
    NewLeader,
    /// It leads, and has committed an entry of its term.
    Leading,
    /// It leads, and is transferring leadership.
    HandingOver,
    /// It leads, and may serve lease reads.
    Leasing,
    /// It is a learner.
    Learning,
    /// Its configuration is joint.
    Joint,
    /// It sends a snapshot.
    Sending,
    /// It does not lead, and receives or installs a snapshot.
    Installing,
    /// Its disk is truncating the end of the log.
    Truncating,
    /// Its disk is recording a compaction of the log.
    Compacting,
    /// Its state machine is flushing.
    Flushing,
    /// Its log has writes that are not durable.
    Writing,
    /// It waits for entries that its disk reads.
    ColdReading,
    /// Clients wait for its answers to linearizable reads.
    Reading,
    /// It has started, and has not found a leader.
    Recovering,
    /// Some of its links are cut.
    Cut,
    /// Its disk is slow or stalled.
    Slow,
    /// Its disk is full.
    Full,
    /// It is paused.
    Paused,
    /// The cluster has no leader.
    Leaderless,
    /// Several nodes lead at once, each in its own term.
    Rivals,
    /// A voter is down.
    Short,
}

impl State {
    /// All states. Five of them are lasting faults: `Cut`, `Slow`, `Full`, `Paused`, `Short`.
    pub const ALL: [State; 25] = [
        State::Following,
        State::PreCandidate,
        State::Candidate,
        State::NewLeader,
        State::Leading,
        State::HandingOver,
        State::Leasing,
        State::Learning,
        State::Joint,
        State::Sending,
        State::Installing,
        State::Truncating,
        State::Compacting,
        State::Flushing,
        State::Writing,
        State::ColdReading,
        State::Reading,
        State::Recovering,
        State::Cut,
        State::Slow,
        State::Full,
        State::Paused,
        State::Leaderless,
        State::Rivals,
        State::Short,
    ];
}

/// A set of states.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct States(u32);

impl States {
    /// Adds `state` if `holds` is true.
    pub fn put(&mut self, state: State, holds: bool) {
        self.0 |= u32::from(holds) << state as u32;
    }

    /// Whether the set has `state`.
    pub fn has(self, state: State) -> bool {
        self.0 & (1 << state as u32) != 0
    }

    /// The union of both sets.
    pub fn with(self, other: States) -> States {
        States(self.0 | other.0)
    }

    fn iter(self) -> impl Iterator<Item = State> {
        State::ALL.into_iter().filter(move |state| self.has(*state))
    }
}

/// How often each fault struck in each state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Matrix {
    cells: Vec<[u64; State::ALL.len()]>,
}

impl Matrix {
    /// Counts a fault that struck in these states.
    pub fn hit(&mut self, fault: Kind, states: States) {
        self.cells.resize(Kind::ALL.len(), [0; State::ALL.len()]);
        for state in states.iter() {
            self.cells[fault as usize][state as usize] += 1;
        }
    }

    /// How often a fault struck in a state.
    pub fn count(&self, fault: Kind, state: State) -> u64 {
        let row = self.cells.get(fault as usize);
        row.map_or(0, |row| row[state as usize])
    }

    /// Adds another run's counts.
    pub fn add(&mut self, other: &Matrix) {
        self.cells.resize(Kind::ALL.len(), [0; State::ALL.len()]);
        for (sum, row) in self.cells.iter_mut().zip(&other.cells) {
            sum.iter_mut().zip(row).for_each(|(sum, count)| *sum += count);
        }
    }

    /// The possible cells with fewer than `least` hits, and their counts.
    pub fn below(&self, least: u64) -> Vec<(Kind, State, u64)> {
        let counts = cells().map(|(fault, state)| (fault, state, self.count(fault, state)));
        let short =
            counts.filter(|(fault, state, count)| impossible(*fault, *state).is_none() && *count < least);
        short.collect()
    }

    /// The impossible cells that were hit. There the list of impossible cells is wrong.
    pub fn disproved(&self) -> Vec<(Kind, State)> {
        let hit = |(fault, state): &(Kind, State)| self.count(*fault, *state) > 0;
        let hit = cells().filter(hit);
        hit.filter(|(fault, state)| impossible(*fault, *state).is_some())
            .collect()
    }
}

fn cells() -> impl Iterator<Item = (Kind, State)> {
    let row = |fault: Kind| State::ALL.into_iter().map(move |state| (fault, state));
    Kind::FAULTS.iter().copied().flat_map(row)
}

impl fmt::Display for Matrix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut head = format!("{:18}", "");
        for state in State::ALL {
            let _ = write!(head, "{:>8.7}", format!("{state:?}"));
        }
        writeln!(f, "{head}")?;
        for fault in Kind::FAULTS.iter().copied() {
            write!(f, "{:18}", format!("{fault:?}"))?;
            for state in State::ALL {
                match (self.count(fault, state), impossible(fault, state)) {
                    (0, Some(_)) => write!(f, "{:>8}", "-")?,
                    (count, _) => write!(f, "{count:>8}")?,
                }
            }
            writeln!(f)?;
        }
        Ok(())
    }
}

/// Why a fault cannot strike in a state; `None` if it can.
pub fn impossible(fault: Kind, state: State) -> Option<&'static str> {
    match (fault, state) {
        (
            Kind::IsolateLeader | Kind::CutFollower | Kind::Stall | Kind::Transfer | Kind::FalseHint,
            State::Leaderless,
        ) => Some("it needs a leader to strike"),
        (Kind::Transfer, State::Following | State::PreCandidate | State::Candidate | State::Learning) => {
            Some("a leader is asked, and it is none of these")
        }
        (Kind::Transfer, State::Recovering) => Some("who leads has found a leader: itself"),
        (Kind::Transfer, State::Installing) => Some("a leader is asked, and takes no snapshot from anybody"),
        (Kind::Transfer, State::Truncating) => {
            Some("who leads has voted since it truncated its log, and writes are durable in order")
        }
        (Kind::CrashInRecovery, state) if state < State::Cut => {
            Some("the process is only starting: it has no role, no requests and no writes")
        }
        (
            Kind::CrashInDisk
            | Kind::CrashInRecovery
            | Kind::SyncError
            | Kind::WriteError
            | Kind::ShortWrite
            | Kind::DirSyncError
            | Kind::ReadError
            | Kind::LostWrite
            | Kind::MisdirectedWrite,
            State::Paused,
        ) => Some("who stands still asks nothing of its disk"),
        (
            Kind::OtherCluster | Kind::WipedRefused | Kind::BackupRefused | Kind::DuplicateRefused,
            State::Paused,
        ) => Some("who stands still answers nobody"),
        (Kind::ClockLeap | Kind::Suspend, State::Leasing) => {
            Some("leases count on clocks: with them on, clocks only drift, as far as is allowed")
        }
        (
            Kind::BitRotFound
            | Kind::RotInUse
            | Kind::LostWrite
            | Kind::MisdirectedWrite
            | Kind::StoreRot
            | Kind::StoreLostWrite,
            State::Joint | State::Learning,
        ) => Some(
            "only a disk is damaged that the cluster can do without: a voter's, with no change under way",
        ),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn states(of: &[State]) -> States {
        let mut states = States::default();
        of.iter().for_each(|state| states.put(*state, true));
        states
    }

    #[test]
    fn rarely_hit_cells_are_listed_and_impossible_ones_are_not() {
        let mut matrix = Matrix::default();
        matrix.hit(Kind::Kill, states(&[State::Leading, State::Writing]));
        matrix.hit(Kind::Kill, states(&[State::Leading]));
        let mut sum = Matrix::default();
        sum.add(&matrix);
        sum.add(&matrix);
        assert_eq!(sum.count(Kind::Kill, State::Leading), 4);
        assert_eq!(sum.count(Kind::Kill, State::Writing), 2);
        let below = sum.below(3);
        assert!(below.contains(&(Kind::Kill, State::Writing, 2)));
        assert!(
            !below
                .iter()
                .any(|cell| cell.0 == Kind::Kill && cell.1 == State::Leading)
        );
        assert!(
            !below
                .iter()
                .any(|cell| cell.0 == Kind::Transfer && cell.1 == State::Leaderless)
        );
    }

    #[test]
    fn an_impossible_cell_that_was_hit_is_listed() {
        let mut matrix = Matrix::default();
        assert!(matrix.disproved().is_empty());
        matrix.hit(Kind::Transfer, states(&[State::Leaderless]));
        assert_eq!(matrix.disproved(), [(Kind::Transfer, State::Leaderless)]);
        assert!(matrix.to_string().contains("Transfer"));
    }

    #[test]
    fn the_list_of_states_is_complete_and_in_order() {
        assert!(State::ALL.windows(2).all(|pair| pair[0] < pair[1]));
        assert_eq!(State::Short as usize + 1, State::ALL.len());
        let set = states(&[State::Following, State::Short]);
        assert!(set.has(State::Following) && set.has(State::Short) && !set.has(State::Cut));
    }
}
