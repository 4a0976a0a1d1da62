//! The witness's record as it is stored: a few lines of text, so that an operator can read it with the store's own tools.

use std::fmt;

use quorate_base::{Index, LogId, NodeId, Term};
use quorate_raft::witness::{Cover, Record};

/// One version of the record. `to_string` gives its stored form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    /// The history ID of the cluster that has created it.
    pub history: u64,
    /// Counts the writes, so that a rollback can be noticed.
    pub sequence: u64,
    /// Differs between any two writes, because a store may name versions by a hash of their content.
    pub nonce: u64,
    /// What the core needs.
    pub record: Record,
    /// The latest entry that a member has reported as committed. A record that has one is in format 2.
    pub committed: Option<LogId>,
}

impl Stored {
    /// The first version of a record. `id` must not be 0.
    pub fn new(history: u64, id: u64) -> Stored {
        Stored {
            history,
            sequence: 0,
            nonce: id,
            committed: None,
            record: Record {
                id,
                ..Record::default()
            },
        }
    }

    /// The next version.
    pub fn followed_by(&self, record: Record, nonce: u64) -> Stored {
        Stored {
            history: self.history,
            committed: self.committed,
            sequence: self.sequence.saturating_add(1),
            nonce,
            record,
        }
    }

    /// `None` unless the bytes are exactly a record of a known format.
    pub fn decode(bytes: &[u8]) -> Option<Stored> {
        let text = str::from_utf8(bytes).ok()?;
        let mut lines = text.lines().skip(1);
        let mut field = |name: &str, radix| -> Option<Vec<u64>> {
            let words = lines.next()?.strip_prefix(name)?.split_whitespace();
            words.map(|word| u64::from_str_radix(word, radix).ok()).collect()
        };
        let (history, id) = (*field("history", 16)?.first()?, *field("id", 16)?.first()?);
        let (sequence, nonce) = (*field("sequence", 10)?.first()?, *field("nonce", 16)?.first()?);
        let record = Record {
            id,
            term: Term(*field("term", 10)?.first()?),
            vote: field("vote", 16)?.first().copied().map(NodeId),
            cover: Cover {
                term: Term(*field("cover-term", 10)?.first()?),
                commit: Index(*field("cover-commit", 10)?.first()?),
                members: field("cover", 16)?.into_iter().map(NodeId).collect(),
            },
        };
        let committed = match field("committed", 10).as_deref() {
            Some(&[term, index]) => Some(LogId {
                term: Term(term),
                index: Index(index),
            }),
            _ => None,
        };
        let stored = Stored {
            history,
            sequence,
            nonce,
            record,
            committed,
        };
        // This checks the header, the checksum and everything that the parser has skipped.
        (stored.to_string() == text).then_some(stored)
    }
}

impl fmt::Display for Stored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Stored {
            history,
            sequence,
            nonce,
            record,
            committed,
        } = self;
        let Record {
            id,
            term,
            vote,
            cover,
        } = record;
        let word = |id: &NodeId| format!(" {:x}", id.0);
        let vote: String = vote.iter().map(word).collect();
        let members: String = cover.members.iter().map(word).collect();
        let (format, committed) = match committed {
            Some(LogId { term, index }) => (2, format!("committed {term} {index}\n")),
            None => (1, String::new()),
        };
        let text = format!(
            "quorate witness {format}\nhistory {history:x}\nid {id:x}\nsequence {sequence}\nnonce {nonce:x}\n\
             term {term}\nvote{vote}\ncover-term {}\ncover-commit {}\ncover{members}\n{committed}",
            cover.term, cover.commit
        );
        writeln!(f, "{text}crc32c {:08x}", crc32c::crc32c(text.as_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn covered() -> Stored {
        let record = Record {
            id: 0xb0b,
            term: Term(12),
            vote: Some(NodeId(0xa1)),
            cover: Cover {
                term: Term(11),
                commit: Index(340),
                members: [0xa1, 0xa2].map(NodeId).into(),
            },
        };
        Stored::new(0xc1, 0xb0b).followed_by(record, 0xff)
    }

    fn with_commit() -> Stored {
        let committed = Some(LogId {
            term: Term(12),
            index: Index(377),
        });
        Stored {
            committed,
            ..covered()
        }
    }

    #[test]
    fn the_format_is_as_documented() {
        let lines = "quorate witness 1\nhistory c1\nid b0b\nsequence 1\nnonce ff\nterm 12\nvote a1\n\
                     cover-term 11\ncover-commit 340\ncover a1 a2\n";
        let second = lines.replace("witness 1", "witness 2") + "committed 12 377\n";
        for (stored, lines) in [(covered(), lines), (with_commit(), &*second)] {
            let text = format!("{lines}crc32c {:08x}\n", crc32c::crc32c(lines.as_bytes()));
            assert_eq!(stored.to_string(), text);
        }
        for stored in [covered(), with_commit(), Stored::new(1, 2)] {
            assert_eq!(Stored::decode(stored.to_string().as_bytes()), Some(stored));
        }
    }

    /// A cover that has lost a member or a digit would give the vote to an outdated candidate.
    #[test]
    fn a_damaged_record_is_not_read() {
        let bytes = with_commit().to_string().into_bytes();
        for at in 0..bytes.len() {
            assert_eq!(Stored::decode(&bytes[..at]), None, "cut at {at}");
            for bit in 0..8 {
                let mut flipped = bytes.clone();
                flipped[at] ^= 1 << bit;
                assert_eq!(Stored::decode(&flipped), None, "bit {bit} of byte {at}");
            }
        }
    }
}
