//! What a host tells another host about one of its replicas.

use std::fmt;

use quorate_base::{DamageKind, Index, LogId, NodeId};

use super::placement::{put_hosts, read_hosts};
use crate::codec::{DecodeError, Put, Reader, length};
use crate::repair::RepairObstacle;

/// The longest cause of a failure that is sent.
const MAX_CAUSE: usize = 2048;

/// What a replica is doing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReplicaState {
    /// Its host is up, but did not answer in time.
    #[default]
    Unknown,
    /// Its host is down.
    Unreachable,
    /// Its host has not created it yet.
    Absent,
    /// Its state machine is being opened.
    Opening,
    /// It is new, and does not have the group's state yet.
    Joining,
    /// It serves requests.
    Running,
    /// It is restoring a snapshot.
    Restoring,
    /// Its state is damaged, and is being rebuilt.
    Repairing,
    /// Its state machine makes no progress.
    Blocked,
    /// Its host's disk is full.
    OutOfSpace,
    /// It was shut down, or its group has removed it.
    Stopped,
    /// It has stopped after this error.
    Failed(String),
}

/// The code of a state is its position here.
const STATES: [ReplicaState; 12] = {
    use ReplicaState::*;
    [
        Unknown,
        Unreachable,
        Absent,
        Opening,
        Joining,
        Running,
        Restoring,
        Repairing,
        Blocked,
        OutOfSpace,
        Stopped,
        Failed(String::new()),
    ]
};

/// The code of each of these is its position plus 1, and 0 stands for none.
const DAMAGES: [DamageKind; 3] = [DamageKind::Corrupt, DamageKind::Missing, DamageKind::Diverged];
const OBSTACLES: [RepairObstacle; 4] = {
    use RepairObstacle::*;
    [NoQuorum, Disagreement, NoSpace, NoIntactMajority]
};

fn code_of<T: PartialEq>(all: &[T], value: Option<T>) -> u8 {
    let position = all.iter().position(|it| Some(it) == value.as_ref());
    position.map_or(0, |position| position as u8 + 1)
}

fn value_of<T: Copy>(all: &[T], code: u8) -> Option<T> {
    all.get(usize::from(code.checked_sub(1)?)).copied()
}

impl ReplicaState {
    /// Whether the replica is known not to take part in Raft.
    pub fn is_down(&self) -> bool {
        matches!(
            self,
            ReplicaState::Unreachable | ReplicaState::Stopped | ReplicaState::Failed(_)
        )
    }
}

/// The predicate of a sentence about the replica.
impl fmt::Display for ReplicaState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ReplicaState::Unknown => "did not answer",
            ReplicaState::Unreachable => "is unreachable",
            ReplicaState::Absent => "has not been created",
            ReplicaState::Opening => "is still opening its state machine",
            ReplicaState::Joining => "is still receiving the state",
            ReplicaState::Running => "is running",
            ReplicaState::Restoring => "is still restoring a snapshot",
            ReplicaState::Repairing => "is damaged",
            ReplicaState::Blocked => "has a blocked state machine",
            ReplicaState::OutOfSpace => "has a full disk",
            ReplicaState::Stopped => "has stopped",
            ReplicaState::Failed(cause) => return write!(f, "has failed ({cause})"),
        })
    }
}

/// One replica at one moment. Unless it takes part in Raft, only its state and its damage are known, and the last
/// applied entry if it has failed after its start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaReport {
    /// What it is doing.
    pub state: ReplicaState,
    /// The end of its log.
    pub last_log: LogId,
    /// The last entry that it knows to be committed.
    pub commit: Index,
    /// The last entry that it has applied.
    pub applied: Index,
    /// The hosts of the voters, according to its log.
    pub voters: Vec<NodeId>,
    /// Those of the old voters, while the voters change.
    pub outgoing: Vec<NodeId>,
    /// The last entry that its log has dropped.
    pub base: Index,
    /// The damage that is being repaired, or that keeps it from starting. A failed replica also reports a diverged or
    /// disputed state.
    pub damage: Option<DamageKind>,
    /// What holds up its repair.
    pub obstacle: Option<RepairObstacle>,
}

impl From<ReplicaState> for ReplicaReport {
    fn from(state: ReplicaState) -> ReplicaReport {
        ReplicaReport {
            state,
            ..ReplicaReport::default()
        }
    }
}

impl ReplicaReport {
    pub(super) fn encode(&self, bytes: &mut Vec<u8>) {
        let is_own = |state| std::mem::discriminant(&state) == std::mem::discriminant(&self.state);
        bytes.put_u8(
            STATES
                .into_iter()
                .position(is_own)
                .expect("each state has a code") as u8,
        );
        let cause = match &self.state {
            ReplicaState::Failed(cause) => &cause.as_bytes()[..cause.len().min(MAX_CAUSE)],
            _ => &[],
        };
        bytes.put_u32(length(cause.len()));
        bytes.extend_from_slice(cause);
        for number in [
            self.last_log.term.0,
            self.last_log.index.0,
            self.commit.0,
            self.applied.0,
        ] {
            bytes.put_u64(number);
        }
        put_hosts(bytes, &self.voters);
        put_hosts(bytes, &self.outgoing);
        bytes.put_u64(self.base.0);
        bytes.put_u8(code_of(&DAMAGES, self.damage));
        bytes.put_u8(code_of(&OBSTACLES, self.obstacle));
    }

    pub(super) fn decode(reader: &mut Reader) -> Result<ReplicaReport, DecodeError> {
        let (code, len) = (reader.u8()?, reader.count(1)?);
        let cause = reader.bytes(len)?;
        let state = match STATES.into_iter().nth(code.into()).unwrap_or_default() {
            ReplicaState::Failed(_) => ReplicaState::Failed(String::from_utf8_lossy(&cause).into_owned()),
            state => state,
        };
        Ok(ReplicaReport {
            state,
            last_log: LogId::new(reader.u64()?, reader.u64()?),
            commit: reader.index()?,
            applied: reader.index()?,
            voters: read_hosts(reader)?,
            outgoing: read_hosts(reader)?,
            base: reader.index()?,
            damage: value_of(&DAMAGES, reader.u8()?),
            obstacle: value_of(&OBSTACLES, reader.u8()?),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_ends_with_its_base_damage_and_obstacle() {
        let report = ReplicaReport {
            base: Index(7),
            damage: Some(DamageKind::Diverged),
            obstacle: Some(RepairObstacle::NoQuorum),
            ..ReplicaState::Repairing.into()
        };
        let mut bytes = Vec::new();
        report.encode(&mut bytes);
        assert!(bytes.ends_with(&[7, 0, 0, 0, 0, 0, 0, 0, 3, 1]));
        assert_eq!(ReplicaReport::decode(&mut Reader::new(bytes.into())), Ok(report));
    }
}
