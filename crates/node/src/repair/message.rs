//! The messages of a repair, and their bytes. They travel in envelopes.

use quorate_base::{Index, LogId, NodeId};

use crate::codec::{DecodeError, Put, Reader};

/// A message of a repair. The damaged member numbers its attempts, the *rounds*.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairMessage {
    /// The damaged member asks for a [`Report`]. This also keeps the receiver's view open.
    Poll(u64),
    /// A voter's state in this round.
    Report(u64, Report),
    /// The damaged member asks the leader to choose the entry at which the voters compare their states.
    Compare(u64),
    /// The leader asks a voter to open a view after an entry, and to report its digest.
    Inspect {
        /// The round.
        round: u64,
        /// The damaged member.
        target: NodeId,
        /// The entry.
        index: Index,
    },
    /// The damaged member asks for the view as a snapshot.
    Fetch(u64),
    /// The damaged member no longer needs the view.
    Release(u64),
    /// A member asks the leader to choose the entry at which all members compare their states.
    Audit(u64),
    /// That comparison has confirmed the receiver's state.
    Confirmed(u64),
    /// In that comparison, a majority of independent copies has outvoted the receiver.
    Outvoted(u64),
    /// In that comparison the states differed, and nothing was decided.
    Disputed(u64),
}

/// What a voter has for a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Report {
    /// It is under repair itself.
    Damaged,
    /// It has no view for this round, and will not open one.
    Idle,
    /// It waits for the entry, or computes the digest.
    Working,
    /// It has a view with this digest.
    Ready {
        /// The last entry that the view covers.
        at: LogId,
        /// The digest.
        digest: u64,
    },
    /// It is under repair, and its state is corrupt or missing. So it has no opinion that could differ.
    Unreadable,
}

impl RepairMessage {
    /// A kind, the round, and the kind's own fields.
    pub(crate) fn encode(self, bytes: &mut Vec<u8>) {
        let mut put = |kind, numbers: &[u64]| {
            bytes.put_u8(kind);
            numbers.iter().for_each(|number| bytes.put_u64(*number));
        };
        match self {
            RepairMessage::Poll(round) => put(1, &[round]),
            RepairMessage::Compare(round) => put(2, &[round]),
            RepairMessage::Inspect { round, target, index } => put(3, &[round, target.0, index.0]),
            RepairMessage::Fetch(round) => put(4, &[round]),
            RepairMessage::Release(round) => put(5, &[round]),
            RepairMessage::Audit(round) => put(11, &[round]),
            RepairMessage::Confirmed(round) => put(12, &[round]),
            RepairMessage::Outvoted(round) => put(13, &[round]),
            RepairMessage::Disputed(round) => put(14, &[round]),
            RepairMessage::Report(round, Report::Unreadable) => put(10, &[round]),
            RepairMessage::Report(round, Report::Damaged) => put(6, &[round]),
            RepairMessage::Report(round, Report::Idle) => put(7, &[round]),
            RepairMessage::Report(round, Report::Working) => put(8, &[round]),
            RepairMessage::Report(round, Report::Ready { at, digest }) => {
                put(9, &[round, at.term.0, at.index.0, digest]);
            }
        }
    }

    /// `None` for a message of a later release.
    pub(crate) fn decode(reader: &mut Reader) -> Result<Option<RepairMessage>, DecodeError> {
        let (kind, round) = (reader.u8()?, reader.u64()?);
        Ok(Some(match kind {
            1 => RepairMessage::Poll(round),
            2 => RepairMessage::Compare(round),
            3 => RepairMessage::Inspect {
                round,
                target: NodeId(reader.u64()?),
                index: reader.index()?,
            },
            4 => RepairMessage::Fetch(round),
            5 => RepairMessage::Release(round),
            6 => RepairMessage::Report(round, Report::Damaged),
            7 => RepairMessage::Report(round, Report::Idle),
            8 => RepairMessage::Report(round, Report::Working),
            9 => {
                let (at, digest) = (reader.log_id()?, reader.u64()?);
                RepairMessage::Report(round, Report::Ready { at, digest })
            }
            10 => RepairMessage::Report(round, Report::Unreadable),
            11 => RepairMessage::Audit(round),
            12 => RepairMessage::Confirmed(round),
            13 => RepairMessage::Outvoted(round),
            14 => RepairMessage::Disputed(round),
            _ => return Ok(None),
        }))
    }
}
