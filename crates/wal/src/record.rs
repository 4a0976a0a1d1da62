//! Records, the content of the log, and their bytes. `format` and `frame` group them into frames and protect
//! them with sector checksums.

use bytes::{Buf, Bytes};
use quorate_base::{GroupId, Index};
use quorate_marks::reached;

use crate::format::{SegmentId, get_u32, get_u64};

/// One record of the log. The log does not interpret the bodies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// An entry. Its index must be the last index plus one.
    Entry {
        /// Position in the log.
        index: Index,
        /// The caller's bytes.
        body: Bytes,
    },
    /// The caller's small state beside the entries (in Raft: the hard state). The last one wins.
    State(Bytes),
    /// Removes the entries after `after`, which is not before the newest mark.
    Truncate {
        /// The last index that stays.
        after: Index,
    },
    /// The log starts after `index`, and the entries up to there are forgotten. If the log ended before, it
    /// is now empty and continues at `index + 1`. Marks never go back.
    Mark {
        /// The last forgotten index.
        index: Index,
        /// The caller's bytes (in Raft: the term of the last forgotten entry, and the configuration there).
        body: Bytes,
    },
}

/// A record that only a log with groups other than 0 contains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SharedRecord {
    /// One of the caller's records, or a copy that cleaning made.
    Record {
        /// The group, which is not 0.
        group: GroupId,
        /// The record.
        record: Record,
    },
    /// Creates a group, or repeats what cleaning would otherwise remove. The group's entries are those after
    /// `start`, up to `last`. Its newest mark and state follow.
    Base {
        /// The group, which is not 0.
        group: GroupId,
        /// The last forgotten index.
        start: Index,
        /// The last index.
        last: Index,
        /// The label that the group was created with.
        label: Bytes,
    },
    /// Deletes a group's log.
    Remove {
        /// The group, which is not 0.
        group: GroupId,
    },
    /// Allows the removal of the segments before `segment`.
    Floor {
        /// The oldest segment that must exist.
        segment: u64,
    },
}

impl SharedRecord {
    /// The group of this record. A floor record belongs to none.
    pub fn group(&self) -> Option<GroupId> {
        match *self {
            Self::Record { group, .. } | Self::Base { group, .. } | Self::Remove { group } => Some(group),
            Self::Floor { .. } => None,
        }
    }
}

/// Bytes of a record's header. The body follows it.
pub(crate) const HEADER: usize = 20;

/// Bytes of the header and the group id, in a record of a group other than 0.
pub(crate) const GROUP_HEADER: usize = HEADER + 8;

/// The group id in a floor record. It is not 0, so releases with one group report the log as a later
/// release's rather than as corrupt.
pub(crate) const FLOOR_GROUP: GroupId = GroupId(u64::MAX);

const ENTRY: u8 = 1;
const STATE: u8 = 2;
const TRUNCATE: u8 = 3;
const MARK: u8 = 4;
const BASE: u8 = 5;
const REMOVE: u8 = 6;
const FLOOR: u8 = 7;
/// This bit in the kind marks a record of a group other than 0. The body then begins with the group's id.
const GROUP: u8 = 0x80;

/// A record as a segment stores it. It is the caller's, or the log's own first record of every segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Stored {
    /// One of the caller's records, or a copy of the newest mark or state at the beginning of a segment.
    Record(Record),
    /// The extent of the log when the segment was begun: entries `start + 1` to `last` are in earlier
    /// segments.
    Base { start: Index, last: Index },
    /// A record of a group other than 0, or a floor record.
    Shared(SharedRecord),
    /// A record of such a group whose kind this program does not know.
    OfGroup(GroupId),
}

/// The fields that a record's header encodes, and the body.
pub(crate) struct Parts<'a> {
    pub kind: u8,
    pub index: u64,
    pub body: &'a [u8],
}

impl Record {
    /// Bytes of this record in a segment.
    pub(crate) fn size(&self) -> usize {
        HEADER + self.parts().body.len()
    }

    pub(crate) fn parts(&self) -> Parts<'_> {
        let (kind, index, body): (u8, u64, &[u8]) = match self {
            Record::Entry { index, body } => (ENTRY, index.0, body),
            Record::State(body) => (STATE, 0, body),
            Record::Truncate { after } => (TRUNCATE, after.0, &[]),
            Record::Mark { index, body } => (MARK, index.0, body),
        };
        Parts { kind, index, body }
    }
}

/// The body of a base record.
pub(crate) fn base_body(start: Index) -> [u8; 8] {
    start.0.to_le_bytes()
}

impl<'a> Parts<'a> {
    /// A base record. `body` comes from [`base_body`].
    pub(crate) fn base(last: Index, body: &'a [u8; 8]) -> Parts<'a> {
        Parts {
            kind: BASE,
            index: last.0,
            body,
        }
    }

    /// The base record of a group other than 0. `body` is [`base_body`] followed by the label.
    pub(crate) fn group_base(last: Index, body: &'a [u8]) -> Parts<'a> {
        let (kind, index) = (BASE, last.0);
        Parts { kind, index, body }
    }

    pub(crate) fn remove() -> Parts<'a> {
        let (kind, index, body) = (REMOVE, 0, &[]);
        Parts { kind, index, body }
    }

    pub(crate) fn floor(segment: u64) -> Parts<'a> {
        let (kind, index, body) = (FLOOR, segment, &[]);
        Parts { kind, index, body }
    }

    /// Like [`header`](Parts::header), for a record of `group`. The group's id follows the header.
    pub(crate) fn header_of(&self, group: GroupId, segment_id: SegmentId, offset: u32) -> [u8; GROUP_HEADER] {
        let mut header = [0; GROUP_HEADER];
        let length = u32::try_from(8 + self.body.len()).expect("batches are checked first");
        header[4..8].copy_from_slice(&length.to_le_bytes());
        header[8..16].copy_from_slice(&self.index.to_le_bytes());
        header[16] = self.kind | GROUP;
        header[HEADER..].copy_from_slice(&group.0.to_le_bytes());
        let crc = crc32c::crc32c_append(segment_id.checksum(offset, &header[4..]), self.body);
        header[..4].copy_from_slice(&crc.to_le_bytes());
        header
    }

    /// The header of this record at `offset`: checksum, body length, index, kind, three zeros.
    pub(crate) fn header(&self, segment_id: SegmentId, offset: u32) -> [u8; HEADER] {
        let mut header = [0; HEADER];
        let length =
            u32::try_from(self.body.len()).expect("a record's body is below 4 GiB: frames are checked first");
        header[4..8].copy_from_slice(&length.to_le_bytes());
        header[8..16].copy_from_slice(&self.index.to_le_bytes());
        header[16] = self.kind;
        let crc = crc32c::crc32c_append(segment_id.checksum(offset, &header[4..]), self.body);
        header[..4].copy_from_slice(&crc.to_le_bytes());
        header
    }
}

/// Whether `bytes` begin like a record of group 0. This is much cheaper than [`decode`].
pub(crate) fn may_begin(bytes: &[u8]) -> bool {
    matches!(bytes.get(16..HEADER), Some([ENTRY..=BASE, 0, 0, 0]))
}

/// Decodes the record at the beginning of `bytes`, which are at `offset` of the segment. Returns the record
/// and its size, or what is wrong with it. The body shares the memory of `bytes`.
pub(crate) fn decode(
    segment_id: SegmentId,
    offset: u32,
    bytes: &Bytes,
) -> Result<(Stored, usize), &'static str> {
    if bytes.len() < HEADER {
        reached!("wal.record.cut_header");
        return Err("the frame ends inside a record header");
    }
    let length = get_u32(bytes, 4) as usize;
    let index = Index(get_u64(bytes, 8));
    let kind = bytes[16];
    let Some(end) = HEADER.checked_add(length).filter(|&end| end <= bytes.len()) else {
        reached!("wal.record.longer_than_frame");
        return Err("a record is longer than its frame");
    };
    if segment_id.checksum(offset, &bytes[4..end]) != get_u32(bytes, 0) {
        reached!("wal.record.checksum");
        return Err("record checksum mismatch");
    }
    if bytes[17..HEADER] != [0; 3] {
        reached!("wal.record.reserved_bytes");
        return Err("a record's reserved bytes are not zero");
    }
    let body = bytes.slice(HEADER..end);
    let record = match kind {
        ENTRY => Record::Entry { index, body },
        STATE => Record::State(body),
        TRUNCATE if body.is_empty() => Record::Truncate { after: index },
        MARK => Record::Mark { index, body },
        BASE if body.len() == 8 => {
            let start = Index(get_u64(&body, 0));
            return Ok((Stored::Base { start, last: index }, end));
        }
        _ if kind & GROUP > 0 && body.len() >= 8 && get_u64(&body, 0) > 0 => {
            return Ok((decode_shared(kind & !GROUP, index, body)?, end));
        }
        _ => {
            reached!("wal.record.unknown_kind");
            return Err("unknown record type");
        }
    };
    Ok((Stored::Record(record), end))
}

/// Decodes a record whose body begins with a group id.
fn decode_shared(kind: u8, index: Index, mut body: Bytes) -> Result<Stored, &'static str> {
    let group = GroupId(body.get_u64_le());
    let of_group = |record| SharedRecord::Record { group, record };
    let record = match kind {
        ENTRY => of_group(Record::Entry { index, body }),
        STATE => of_group(Record::State(body)),
        TRUNCATE if body.is_empty() => of_group(Record::Truncate { after: index }),
        MARK => of_group(Record::Mark { index, body }),
        BASE if body.len() >= 8 => SharedRecord::Base {
            group,
            start: Index(body.get_u64_le()),
            last: index,
            label: body,
        },
        REMOVE if body.is_empty() => SharedRecord::Remove { group },
        FLOOR if body.is_empty() && group == FLOOR_GROUP && index.0 > 0 => {
            SharedRecord::Floor { segment: index.0 }
        }
        0..=FLOOR => return Err("unknown record type"),
        _ => return Ok(Stored::OfGroup(group)),
    };
    Ok(Stored::Shared(record))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// No program writes such records. Their checksums are right.
    #[test]
    fn a_sound_record_of_the_wrong_shape_is_refused() {
        let segment_id = SegmentId {
            identity: 1,
            segment: 2,
        };
        let decoded = |kind, body: &[u8]| {
            let parts = Parts { kind, index: 3, body };
            let bytes = [&parts.header(segment_id, 512)[..], body].concat();
            decode(segment_id, 512, &bytes.into())
        };
        for (kind, body) in [
            (TRUNCATE, &b"x"[..]),
            (BASE, b"1234567"),
            (BASE, b"123456789"),
            (0, b""),
            (6, b""),
            (ENTRY | GROUP, b"1234567"),
            (ENTRY | GROUP, &[0; 8]),
            (TRUNCATE | GROUP, b"12345678x"),
            (BASE | GROUP, b"123456781234567"),
            (REMOVE | GROUP, b"12345678x"),
            (FLOOR | GROUP, b"12345678"),
        ] {
            assert_eq!(decoded(kind, body), Err("unknown record type"), "{kind} {body:?}");
        }
        for (kind, body) in [
            (TRUNCATE, &b""[..]),
            (BASE, b"12345678"),
            (ENTRY, b""),
            (STATE, b"x"),
            (MARK, b"x"),
        ] {
            assert!(decoded(kind, body).is_ok(), "{kind} {body:?}");
        }
        let (of_group, _) = decoded(8 | GROUP, b"\x17\0\0\0\0\0\0\0body").unwrap();
        assert_eq!(of_group, Stored::OfGroup(GroupId(0x17)));
    }

    #[test]
    fn a_record_cut_short_or_with_more_to_it_is_refused() {
        let segment_id = SegmentId {
            identity: 1,
            segment: 2,
        };
        let body = &b"body"[..];
        let (kind, index) = (ENTRY, 3);
        let mut bytes = [&Parts { kind, index, body }.header(segment_id, 512)[..], body].concat();
        for cut in 0..bytes.len() {
            let said = match cut {
                0..HEADER => "the frame ends inside a record header",
                _ => "a record is longer than its frame",
            };
            let cut = decode(segment_id, 512, &Bytes::copy_from_slice(&bytes[..cut]));
            assert_eq!(cut, Err(said));
        }
        for reserved in 17..HEADER {
            let mut other = bytes.clone();
            other[reserved] = 1;
            let crc = segment_id.checksum(512, &other[4..]);
            other[..4].copy_from_slice(&crc.to_le_bytes());
            let said = "a record's reserved bytes are not zero";
            assert_eq!(decode(segment_id, 512, &other.into()), Err(said));
        }
        bytes[16] = MARK;
        let wrong = decode(segment_id, 512, &bytes.into());
        assert_eq!(wrong, Err("record checksum mismatch"));
        for mark in ["cut_header", "longer_than_frame", "reserved_bytes", "checksum"] {
            assert!(quorate_marks::hits(&format!("wal.record.{mark}")) > 0, "{mark}");
        }
    }
}
