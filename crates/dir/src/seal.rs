//! The format of a *sealed* snapshot or entry, which says where it comes from and has checksums.
//!
//! | Part | Bytes; numbers are little-endian |
//! | --- | --- |
//! | Header | `MAGIC`; the cluster ID, the history ID or 0, the group ID, the term and the index (u64 each); the `Kind` (u8) |
//! | Entry | The header; the command, if there is one; the CRC32C of all that (u32) |
//! | Snapshot | The header; frames, of which only the last is empty |
//! | Frame | A length (u32); that many bytes of the state; the CRC32C of the header and of all lengths and bytes so far (u32) |
//!
//! Frames keep unverified bytes from reaching the state machine. A seal that was added after the fact has the cluster ID
//! and history ID 0, and the group ID `u64::MAX`.

use std::fmt;
use std::io::{self, Cursor, Read};
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::{Buf, BufMut, Bytes};
use crc32c::{crc32c, crc32c_append};
use quorate_base::{GroupId, LogId, SnapshotReader};
use quorate_env::thread::panic_text;
use thiserror::Error;

/// The last byte is the format's version.
const MAGIC: [u8; 16] = *b"\x89QUORATE\xb5SEAL\x9c\x1a\x01";
/// The length of a header.
pub const HEADER_BYTES: usize = MAGIC.len() + 5 * 8 + 1;
const MAX_FRAME_BYTES: usize = 256 << 10;

/// Why a backup is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
enum Flaw {
    #[error("the backup's {0} is corrupt, or was written by a later release: use another copy")]
    Corrupt(Part),
    #[error("the backup's snapshot is truncated: use another copy")]
    Truncated,
    #[error("the backup's {part} was stored as {stored}, but was taken at {taken}")]
    Misplaced { part: Part, stored: LogId, taken: LogId },
    #[error("the backup's {part} belongs to {found}, but what precedes it to {expected}")]
    Foreign {
        part: Part,
        found: Origin,
        expected: Origin,
    },
    #[error(
        "the backup's {0} has no seal, so it cannot be verified. If it is from version 0.4.0 or earlier and you trust \
         it, pass it through `backup::unverified_snapshot` or `backup::unverified_entry`"
    )]
    Unsealed(Part),
}

impl From<Flaw> for io::Error {
    fn from(flaw: Flaw) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, flaw)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    Snapshot,
    Entry(LogId),
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Part::Snapshot => f.write_str("snapshot"),
            Part::Entry(at) => write!(f, "entry {}", at.index),
        }
    }
}

/// The log that a snapshot or an entry comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The cluster's ID.
    pub cluster: u64,
    /// Tells apart clusters with the same ID. A member may not know it yet. Many groups have that of their hosts.
    pub history: Option<u64>,
    /// The group, or 0 for a single one.
    pub group: GroupId,
}

impl Origin {
    /// Agrees with every other origin. No group has this ID.
    pub const UNKNOWN: Origin = Origin {
        cluster: 0,
        history: None,
        group: GroupId(u64::MAX),
    };

    /// What both say about their log, unless they contradict each other.
    fn merge(self, other: Origin) -> Option<Origin> {
        if self == Origin::UNKNOWN {
            return Some(other);
        }
        if other == Origin::UNKNOWN {
            return Some(self);
        }
        let history = self.history.or(other.history);
        let is_same = (self.cluster, self.group) == (other.cluster, other.group)
            && (other.history.is_none() || other.history == history);
        is_same.then_some(Origin { history, ..self })
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.group != GroupId::ZERO {
            write!(f, "group {} of ", self.group)?;
        }
        write!(f, "cluster {:x}", self.cluster)?;
        self.history.map_or(Ok(()), |id| write!(f, " (history {id:x})"))
    }
}

/// What follows a header.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Snapshot = 0,
    EntryWithoutCommand = 1,
    Command = 2,
}

struct Header {
    origin: Origin,
    at: LogId,
    kind: Kind,
}

impl Header {
    fn encode(&self) -> Vec<u8> {
        let (origin, at) = (self.origin, self.at);
        let history = origin.history.unwrap_or(0);
        let mut bytes = MAGIC.to_vec();
        for number in [origin.cluster, history, origin.group.0, at.term.0, at.index.0] {
            bytes.put_u64_le(number);
        }
        bytes.put_u8(self.kind as u8);
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Header> {
        let mut rest = bytes.strip_prefix(&MAGIC)?;
        let mut number = || rest.try_get_u64_le().ok();
        let origin = Origin {
            cluster: number()?,
            history: Some(number()?).filter(|id| *id != 0),
            group: GroupId(number()?),
        };
        let at = LogId::new(number()?, number()?);
        let kinds = [Kind::Snapshot, Kind::EntryWithoutCommand, Kind::Command];
        let kind = *kinds.get(usize::from(*rest.first()?))?;
        Some(Header { origin, at, kind })
    }

    fn check_position(&self, part: Part, stored: LogId) -> Result<(), Flaw> {
        let taken = self.at;
        (stored == taken)
            .then_some(())
            .ok_or(Flaw::Misplaced { part, stored, taken })
    }
}

/// Either half of the magic bytes is enough, so that damage to them is not mistaken for a missing seal.
pub fn is_sealed(bytes: &[u8]) -> bool {
    let halves = bytes.chunks(MAGIC.len() / 2);
    halves.zip(MAGIC.chunks(MAGIC.len() / 2)).any(|(a, b)| a == b)
}

/// The sealed form of an entry.
pub fn seal_entry(origin: Origin, at: LogId, command: Option<&[u8]>) -> Bytes {
    let kind = command.map_or(Kind::EntryWithoutCommand, |_| Kind::Command);
    let mut bytes = Header { origin, at, kind }.encode();
    bytes.extend_from_slice(command.unwrap_or_default());
    bytes.put_u32_le(crc32c(&bytes));
    bytes.into()
}

/// The bytes of [`StateMachine::snapshot`](quorate_base::StateMachine::snapshot). After a panic the reader's position is unknown, so the panic replaces it.
pub struct View(Result<Box<dyn SnapshotReader>, String>);

impl View {
    /// Wraps the reader of a state machine.
    pub fn new(reader: Box<dyn SnapshotReader>) -> View {
        View(Ok(reader))
    }
}

impl Read for View {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if buffer.is_empty() {
            return Ok(0);
        }
        let failed =
            |panic: &str| io::Error::other(format!("cannot read the snapshot after a panic: {panic}"));
        let reader = self.0.as_mut().map_err(|panic| failed(panic))?;
        let chunk = match catch_unwind(AssertUnwindSafe(|| reader.read_chunk(buffer.len()))) {
            Ok(chunk) => chunk?,
            Err(panic) => {
                let panic = panic_text(&*panic);
                let error = failed(&panic);
                self.0 = Err(panic);
                return Err(error);
            }
        };
        buffer[..chunk.len()].copy_from_slice(&chunk);
        Ok(chunk.len())
    }
}

/// Seals a state machine's snapshot while it is read.
pub struct Sealer<R> {
    /// `None` after its end.
    state: Option<R>,
    unread: Cursor<Vec<u8>>,
    checksum: u32,
}

impl<R: Read> Sealer<R> {
    /// `state` is the snapshot at the entry `at`.
    pub fn new(origin: Origin, at: LogId, state: R) -> Sealer<R> {
        let kind = Kind::Snapshot;
        let header = Header { origin, at, kind }.encode();
        Sealer {
            state: Some(state),
            checksum: crc32c(&header),
            unread: Cursor::new(header),
        }
    }
}

impl<R: Read> Read for Sealer<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if !self.unread.has_remaining()
            && let Some(state) = &mut self.state
        {
            let mut frame = vec![0; 4 + MAX_FRAME_BYTES];
            let count = state.read(&mut frame[4..])?;
            frame.truncate(4 + count);
            frame[..4].copy_from_slice(&(count as u32).to_le_bytes());
            self.checksum = crc32c_append(self.checksum, &frame);
            frame.put_u32_le(self.checksum);
            self.unread = Cursor::new(frame);
            if count == 0 {
                self.state = None;
            }
        }
        self.unread.read(buffer)
    }
}

/// Reads the state from a stored snapshot. Only [`finish`](Unsealer::finish) shows that it was complete.
pub struct Unsealer<R> {
    stored: R,
    origin: Origin,
    unread: Cursor<Vec<u8>>,
    checksum: u32,
    progress: Progress,
}

#[derive(Clone, Copy)]
enum Progress {
    Reading,
    Ended,
    /// A state machine that ignores the error must not get the next frame.
    Failed,
}

impl<R: Read> Unsealer<R> {
    /// `at` is the position that was stored with the snapshot.
    pub fn open(mut stored: R, at: LogId) -> io::Result<Unsealer<R>> {
        let mut head = Vec::new();
        stored.by_ref().take(HEADER_BYTES as u64).read_to_end(&mut head)?;
        if !is_sealed(&head) {
            return Err(Flaw::Unsealed(Part::Snapshot).into());
        }
        let header = Header::decode(&head).filter(|header| header.kind == Kind::Snapshot);
        let header = header.ok_or(Flaw::Corrupt(Part::Snapshot))?;
        let mut snapshot = Unsealer {
            stored,
            origin: header.origin,
            checksum: crc32c(&head),
            unread: Cursor::default(),
            progress: Progress::Reading,
        };
        // The first frame's checksum covers the header.
        snapshot.next_frame()?;
        header.check_position(Part::Snapshot, at)?;
        Ok(snapshot)
    }

    /// Verifies what the state machine has not read. The result checks the entries that follow.
    pub fn finish(mut self) -> io::Result<Entries> {
        io::copy(&mut self, &mut io::sink())?;
        if io::copy(&mut self.stored.take(1), &mut io::sink())? > 0 {
            return Err(Flaw::Corrupt(Part::Snapshot).into());
        }
        Ok(Entries(self.origin))
    }

    fn next_frame(&mut self) -> io::Result<()> {
        self.progress = Progress::Failed;
        let mut read = |buffer: &mut [u8]| {
            self.stored
                .read_exact(buffer)
                .map_err(|error| match error.kind() {
                    io::ErrorKind::UnexpectedEof => Flaw::Truncated.into(),
                    _ => error,
                })
        };
        let (mut length, mut checksum) = ([0; 4], [0; 4]);
        read(&mut length)?;
        let count = u32::from_le_bytes(length) as usize;
        if count > MAX_FRAME_BYTES {
            return Err(Flaw::Corrupt(Part::Snapshot).into());
        }
        let mut frame = vec![0; count];
        read(&mut frame)?;
        read(&mut checksum)?;
        self.checksum = crc32c_append(crc32c_append(self.checksum, &length), &frame);
        if self.checksum != u32::from_le_bytes(checksum) {
            return Err(Flaw::Corrupt(Part::Snapshot).into());
        }
        self.progress = if count == 0 {
            Progress::Ended
        } else {
            Progress::Reading
        };
        self.unread = Cursor::new(frame);
        Ok(())
    }
}

impl<R: Read> Read for Unsealer<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if !self.unread.has_remaining() {
            match self.progress {
                Progress::Reading => self.next_frame()?,
                Progress::Ended => {}
                Progress::Failed => return Err(Flaw::Corrupt(Part::Snapshot).into()),
            }
        }
        self.unread.read(buffer)
    }
}

/// Checks the entries after a snapshot. It has the origin of all that precedes them.
pub struct Entries(Origin);

impl Entries {
    /// The command of the stored entry `at`.
    pub fn unseal(&mut self, at: LogId, bytes: &Bytes) -> io::Result<Option<Bytes>> {
        let (part, expected) = (Part::Entry(at), self.0);
        if !is_sealed(bytes) {
            return Err(Flaw::Unsealed(part).into());
        }
        let (content, header) = bytes
            .split_last_chunk()
            .filter(|(content, checksum)| crc32c(content) == u32::from_le_bytes(**checksum))
            .and_then(|(content, _)| Some((content, Header::decode(content)?)))
            .filter(|(_, header)| header.kind != Kind::Snapshot)
            .ok_or(Flaw::Corrupt(part))?;
        let found = header.origin;
        self.0 = expected.merge(found).ok_or(Flaw::Foreign {
            part,
            found,
            expected,
        })?;
        header.check_position(part, at)?;
        Ok((header.kind == Kind::Command).then(|| bytes.slice(HEADER_BYTES..content.len())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORIGIN: Origin = Origin {
        cluster: 1,
        history: Some(2),
        group: GroupId(3),
    };

    fn at() -> LogId {
        LogId::new(4, 5)
    }

    fn sealed_snapshot() -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut sealer = Sealer::new(ORIGIN, at(), Read::chain(&b"ab"[..], &b"c"[..]));
        sealer.read_to_end(&mut bytes).unwrap();
        bytes
    }

    /// Like a state machine that reads only a part, and ignores errors.
    fn skim(stored: &[u8]) -> io::Result<Entries> {
        let mut snapshot = Unsealer::open(stored, at())?;
        let _ = snapshot.read_exact(&mut [0; 3]);
        snapshot.finish()
    }

    /// Every flipped bit, every truncation, and an extension.
    fn alterations(good: &[u8]) -> impl Iterator<Item = Vec<u8>> {
        let flip = move |bit: usize| {
            let mut bytes = good.to_vec();
            bytes[bit / 8] ^= 1 << (bit % 8);
            bytes
        };
        let truncations = (0..good.len()).map(move |len| good[..len].to_vec());
        let flips = (0..good.len() * 8).map(flip);
        flips.chain(truncations).chain([[good, &[0]].concat()])
    }

    /// Every later release must restore these bytes.
    #[test]
    fn the_format_is_stable() {
        let numbers = [1_u64, 2, 3, 4, 5].map(u64::to_le_bytes).concat();
        let header = |kind| [&b"\x89QUORATE\xb5SEAL\x9c\x1a\x01"[..], &numbers, &[kind]].concat();
        for (kind, command) in [(1, None), (2, Some("")), (2, Some("put"))] {
            let mut bytes = [&header(kind)[..], command.unwrap_or_default().as_bytes()].concat();
            bytes.extend(crc32c(&bytes).to_le_bytes());
            assert_eq!(seal_entry(ORIGIN, at(), command.map(str::as_bytes)), bytes);
            let unsealed = Entries(ORIGIN).unseal(at(), &bytes.into());
            assert_eq!(unsealed.unwrap(), command.map(Bytes::from));
        }

        let (mut bytes, mut covered) = (header(0), header(0));
        for frame in [&b"\x02\0\0\0ab"[..], b"\x01\0\0\0c", b"\0\0\0\0"] {
            covered.extend(frame);
            bytes.extend([frame, &crc32c(&covered).to_le_bytes()].concat());
        }
        assert_eq!(sealed_snapshot(), bytes);
        let state = io::read_to_string(Unsealer::open(&bytes[..], at()).unwrap());
        assert_eq!(state.unwrap(), "abc");
    }

    #[test]
    fn every_alteration_is_detected() {
        let snapshot = sealed_snapshot();
        assert_eq!(skim(&snapshot).unwrap().0, ORIGIN);
        for altered in alterations(&snapshot) {
            assert!(skim(&altered).is_err(), "{altered:x?}");
        }
        for altered in alterations(&seal_entry(ORIGIN, at(), Some(b"put"))) {
            let unsealed = Entries(ORIGIN).unseal(at(), &altered.into());
            assert!(unsealed.is_err(), "{unsealed:?}");
        }
    }

    #[test]
    fn the_first_known_history_binds_the_later_entries() {
        let origin = |history| Origin { history, ..ORIGIN };
        let mut entries = Entries(origin(None));
        for (history, is_accepted) in [(None, true), (Some(7), true), (None, true), (Some(8), false)] {
            let entry = seal_entry(origin(history), at(), None);
            assert_eq!(entries.unseal(at(), &entry).is_ok(), is_accepted);
        }
    }
}
