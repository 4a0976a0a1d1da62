//! What the log's records hold besides entries: the hard state in [`Record::State`], and the start of the log
//! in [`Record::Mark`]. [`describe`] shows any record in one line, for `quorate debug log`.

use std::fmt::Write;

use bytes::Bytes;
use quorate_base::{Index, NodeId, Term};
use quorate_raft::{HardState, Membership, SnapMeta};
use quorate_wal::Record;

use crate::codec::{DecodeError, Put, Reader};
use crate::entry::{Content, Entry};

const VERSION: u8 = 1;
/// The version of a mark that also names a checkpoint.
const WITH_CHECKPOINT: u8 = 2;

/// Bytes of a hard state: version, term, whether a vote was given, to whom, commit index.
const STATE_LEN: usize = 1 + 8 + 1 + 8 + 8;

/// Why the log starts where it does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The log starts at index 0: with the initial configuration on a founder, and with an empty one on a
    /// node that joins.
    Founded,
    /// The durable state machine covers everything before.
    Compacted,
    /// A received snapshot replaced the log. The state machine may not have restored it yet.
    Installed,
}

/// The start of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogStart {
    /// Why the log starts here.
    pub origin: Origin,
    /// The last entry before the start, and the configuration at that entry.
    pub meta: SnapMeta,
}

impl LogStart {
    /// Encodes the mark as a record.
    pub fn record(&self) -> Record {
        self.record_with(None)
    }

    /// Like [`record`](LogStart::record). A `checkpoint` is a later entry that the durable state machine covers.
    pub(crate) fn record_with(&self, checkpoint: Option<&SnapMeta>) -> Record {
        let mut body = vec![checkpoint.map_or(VERSION, |_| WITH_CHECKPOINT)];
        body.put_u8(match self.origin {
            Origin::Founded => 0,
            Origin::Compacted => 1,
            Origin::Installed => 2,
        });
        body.put_snap_meta(&self.meta);
        if let Some(checkpoint) = checkpoint {
            body.put_snap_meta(checkpoint);
        }
        Record::Mark {
            index: self.meta.last.index,
            body: body.into(),
        }
    }

    /// Decodes a record's body.
    pub fn decode(index: Index, body: &Bytes) -> Result<LogStart, DecodeError> {
        LogStart::decode_with_checkpoint(index, body).map(|(start, _)| start)
    }

    pub(crate) fn decode_with_checkpoint(
        index: Index,
        body: &Bytes,
    ) -> Result<(LogStart, Option<SnapMeta>), DecodeError> {
        let mut reader = Reader::new(body.clone());
        let version = reader.u8()?;
        if version != VERSION && version != WITH_CHECKPOINT {
            return Err(DecodeError::Version(version));
        }
        let origin = match reader.u8()? {
            0 => Origin::Founded,
            1 => Origin::Compacted,
            2 => Origin::Installed,
            other => return Err(DecodeError::Tag(other, "a log origin")),
        };
        let meta = reader.snap_meta()?;
        let checkpoint = (version == WITH_CHECKPOINT)
            .then(|| reader.snap_meta())
            .transpose()?;
        reader.end()?;
        if meta.last.index != index {
            return Err(DecodeError::Invalid(
                "the index in a mark's body does not match its record",
            ));
        }
        Ok((LogStart { origin, meta }, checkpoint))
    }
}

/// The mark at the checkpoint that the mark with this index and body names, if it names one. This is the
/// [`Checkpoint`](quorate_wal::Checkpoint) of a node's log.
pub fn checkpoint_mark(index: Index, body: &Bytes) -> Option<Record> {
    let meta = LogStart::decode_with_checkpoint(index, body).ok()?.1?;
    let origin = Origin::Compacted;
    Some(LogStart { origin, meta }.record())
}

/// Encodes the hard state as a record.
pub fn state_record(hard: &HardState) -> Record {
    let mut body = Vec::with_capacity(STATE_LEN);
    body.put_u8(VERSION);
    body.put_u64(hard.term.0);
    body.put_u8(hard.vote.is_some().into());
    body.put_u64(hard.vote.map_or(0, NodeId::get));
    body.put_u64(hard.commit.0);
    Record::State(body.into())
}

/// Decodes the hard state from a record's body.
pub fn decode_state(body: &Bytes) -> Result<HardState, DecodeError> {
    let mut reader = versioned(body)?;
    let term = Term(reader.u64()?);
    let voted = reader.bool()?;
    let vote = NodeId(reader.u64()?);
    let commit = Index(reader.u64()?);
    reader.end()?;
    Ok(HardState {
        term,
        vote: voted.then_some(vote),
        commit,
    })
}

fn versioned(body: &Bytes) -> Result<Reader, DecodeError> {
    let mut reader = Reader::new(body.clone());
    match reader.u8()? {
        VERSION => Ok(reader),
        other => Err(DecodeError::Version(other)),
    }
}

/// A readable line about a record. It says so if the record cannot be read.
pub fn describe(record: &Record) -> String {
    let said = match record {
        Record::Entry { index, body } => Entry::decode(body).map(|entry| describe_entry(*index, &entry)),
        Record::State(body) => decode_state(body).map(|hard| {
            let vote = hard.vote.map_or("none".to_owned(), |id| format!("{:x}", id.0));
            format!("state     term {} vote {vote} commit {}", hard.term, hard.commit)
        }),
        Record::Truncate { after } => Ok(format!("truncate  after {after}")),
        Record::Mark { index, body } => {
            LogStart::decode_with_checkpoint(*index, body).map(|(mark, checkpoint)| {
                let origin = match mark.origin {
                    Origin::Founded => "founded",
                    Origin::Compacted => "compacted",
                    Origin::Installed => "snapshot installed",
                };
                let config = describe_config(&mark.meta.config);
                let checkpoint =
                    checkpoint.map_or(String::new(), |at| format!("; checkpoint at {}", at.last));
                format!(
                    "mark      {origin} up to {} with {config}{checkpoint}",
                    mark.meta.last
                )
            })
        }
    };
    said.unwrap_or_else(|error| format!("unreadable {record:?}: {error}"))
}

fn describe_entry(index: Index, entry: &Entry) -> String {
    let mut line = format!("entry     {}", entry.at);
    if entry.at.index != index {
        let _ = write!(line, " (but its record says {index})");
    }
    let _ = match &entry.content {
        Content::Noop => write!(line, " no-op"),
        Content::Command { request, command } => write!(
            line,
            " command of {} bytes from {:x} request {}",
            command.len(),
            request.node,
            request.seq
        ),
        Content::Config(config) => write!(line, " configuration {}", describe_config(config)),
    };
    line
}

fn describe_config(config: &Membership) -> String {
    let list = |ids: &mut dyn Iterator<Item = &NodeId>| {
        ids.map(|id| format!("{:x}", id.0)).collect::<Vec<_>>().join(" ")
    };
    let mut said = format!("voters [{}]", list(&mut config.voters.iter()));
    if config.is_joint() {
        let _ = write!(said, " outgoing [{}]", list(&mut config.outgoing.iter()));
    }
    if !config.learners.is_empty() {
        let _ = write!(said, " learners [{}]", list(&mut config.learners.keys()));
    }
    if let Some(witness) = config.witness() {
        let _ = write!(
            said,
            " witness {:x} at {:?}",
            witness.id.unwrap_or(0),
            witness.location
        );
    }
    said
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::LogId;

    #[test]
    fn hard_state_and_marks_survive_encoding() {
        for vote in [None, Some(NodeId(4))] {
            let hard = HardState {
                term: Term(3),
                vote,
                commit: Index(9),
            };
            let Record::State(body) = state_record(&hard) else {
                panic!("a state record")
            };
            assert_eq!(decode_state(&body), Ok(hard));
            assert_eq!(decode_state(&body.slice(1..)), Err(DecodeError::Version(3)));
        }
        for origin in [Origin::Founded, Origin::Compacted, Origin::Installed] {
            let meta = SnapMeta {
                last: LogId::new(2, 5),
                config: Membership::of([NodeId(1)]),
            };
            let mark = LogStart { origin, meta };
            let Record::Mark { index, body } = mark.record() else {
                panic!("a mark record")
            };
            assert_eq!(LogStart::decode(index, &body), Ok(mark));
            assert!(
                LogStart::decode(Index(6), &body).is_err(),
                "the record names another index"
            );
        }
    }

    #[test]
    fn every_record_has_a_readable_line() {
        let hard = HardState {
            term: Term(3),
            vote: Some(NodeId(0xa)),
            commit: Index(9),
        };
        assert_eq!(describe(&state_record(&hard)), "state     term 3 vote a commit 9");
        let body = Entry {
            at: LogId::new(3, 17),
            content: Content::Noop,
        }
        .encode();
        assert_eq!(
            describe(&Record::Entry {
                index: Index(17),
                body: body.clone()
            }),
            "entry     17@3 no-op"
        );
        assert!(
            describe(&Record::Entry {
                index: Index(18),
                body
            })
            .contains("its record says 18")
        );
        assert!(describe(&Record::State(Bytes::new())).starts_with("unreadable"));
    }
}
