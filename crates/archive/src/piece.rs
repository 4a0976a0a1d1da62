//! The content of a piece: log entries, a checksum, and their place in the hash chain.

use bytes::Bytes;
use prost::Message;
use quorate_base::LogId;

use crate::hash::{Hash, Hasher};
use crate::names::{Piece, Point};
use crate::{Error, Millis, Store, encryption};

/// What an entry counts towards the size of a piece, besides its command.
const ENTRY_OVERHEAD: usize = 64;

/// A log entry, with what the writer knew about its effect. Format 1 has only entries with commands.
#[derive(Clone, PartialEq, Message)]
pub struct Entry {
    /// Its term.
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// Its index.
    #[prost(uint64, tag = "2")]
    pub index: u64,
    /// When the writer applied it.
    #[prost(uint64, tag = "3")]
    pub time: Millis,
    /// Empty for an election or a membership change.
    #[prost(bytes = "bytes", tag = "4")]
    pub command: Bytes,
    /// The store's revision after it; zero if the writer applied it before a restart.
    #[prost(int64, tag = "5")]
    pub revision: i64,
    /// The entry was first applied at some time before `time`.
    #[prost(bool, tag = "6")]
    pub is_replayed: bool,
    /// Identifies the proposal of the command. Empty without a command, and in format 1.
    #[prost(fixed64, repeated, tag = "7")]
    pub proposal: Vec<u64>,
}

impl Entry {
    /// An entry as the log has it.
    pub fn new(at: LogId, command: Option<(Bytes, [u64; 3])>) -> Entry {
        let (command, proposal) = command
            .map(|(bytes, id)| (bytes, id.to_vec()))
            .unwrap_or_default();
        Entry {
            term: at.term.0,
            index: at.index.0,
            command,
            proposal,
            ..Entry::default()
        }
    }

    pub(crate) fn has_command(&self) -> bool {
        !self.command.is_empty()
    }

    pub(crate) fn size(&self) -> usize {
        self.command.len() + ENTRY_OVERHEAD
    }

    /// Whether this archived entry is the entry `own` of the log.
    pub(crate) fn matches(&self, own: &Entry) -> bool {
        (self.term, self.index, &self.command) == (own.term, own.index, &own.command)
            && (self.proposal.is_empty() || self.proposal == own.proposal)
    }
}

#[derive(Clone, PartialEq, Message)]
struct Entries {
    #[prost(message, repeated, tag = "1")]
    entries: Vec<Entry>,
}

/// Encodes a message, followed by its CRC32C.
pub(crate) fn seal(message: &impl Message) -> Bytes {
    let mut bytes = Vec::with_capacity(message.encoded_len() + 4);
    message.encode(&mut bytes).expect("a vector grows");
    let checksum = crc32c::crc32c(&bytes);
    bytes.extend_from_slice(&checksum.to_le_bytes());
    bytes.into()
}

/// The reverse of [`seal`]. `None` if the bytes are damaged.
pub(crate) fn unseal<M: Message + Default>(bytes: &Bytes) -> Option<M> {
    let (body, checksum) = bytes.split_last_chunk::<4>()?;
    let is_intact = crc32c::crc32c(body) == u32::from_le_bytes(*checksum);
    is_intact.then(|| M::decode(bytes.slice_ref(body)).ok())?
}

/// The hash after `entries`. It covers what the log has, and not what a writer adds.
fn chain(previous: Hash, entries: &[Entry]) -> Hash {
    let mut hash = Hasher::new();
    hash.bytes(&previous.0.to_be_bytes());
    for entry in entries {
        hash.number(entry.term).number(entry.index).bytes(&entry.command);
        for number in &entry.proposal {
            hash.number(*number);
        }
    }
    hash.finish()
}

impl Piece {
    /// The piece that continues the chain at `from`, and its content. `revision` was reached at `from`.
    pub(crate) fn build(
        timeline: u64,
        from: Point,
        durable: u64,
        revision: i64,
        now: Millis,
        entries: Vec<Entry>,
    ) -> (Piece, Bytes) {
        let last = entries.last().expect("a piece has entries");
        let to = Point {
            index: last.index,
            hash: from.hash.map(|previous| chain(previous, &entries)),
        };
        let revision = revision.max(last.revision);
        // After a step of the clock, an upper bound may be far in the future.
        let time = if last.is_replayed {
            last.time.min(now)
        } else {
            last.time
        };
        let content = seal(&Entries { entries });
        let bytes = content.len() as u64;
        (
            Piece {
                timeline,
                from,
                to,
                durable,
                revision,
                time,
                bytes,
                modified: 0,
            },
            content,
        )
    }

    /// Downloads the entries, and checks them against the checksum and the piece's name.
    pub(crate) async fn read(&self, store: &impl Store) -> Result<Vec<Entry>, Error> {
        self.read_if(store, true).await
    }

    /// See [`encryption::read`] for `accepts_unencrypted`.
    pub(crate) async fn read_if(
        &self,
        store: &impl Store,
        accepts_unencrypted: bool,
    ) -> Result<Vec<Entry>, Error> {
        let path = self.path();
        let Some(content) = encryption::read(store, self.timeline, &path, accepts_unencrypted).await? else {
            return Err(Error::Missing(path));
        };
        let entries = unseal::<Entries>(&content).map(|content| content.entries);
        entries
            .filter(|entries| self.has(entries))
            .ok_or(Error::Damaged(path))
    }

    fn has(&self, entries: &[Entry]) -> bool {
        entries.first().is_some_and(|first| first.index > self.from.index)
            && entries.last().is_some_and(|last| last.index == self.to.index)
            && entries.is_sorted_by(|a, b| a.index < b.index)
            && self.from.hash.map(|previous| chain(previous, entries)) == self.to.hash
    }
}
