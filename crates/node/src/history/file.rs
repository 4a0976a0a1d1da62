//! The file `quorate-history`, which has a member's [`Provenance`].
//!
//! | part | bytes, little-endian |
//! | --- | --- |
//! | header | `QUORHIS1`; the cluster ID (u64); the incarnation of the data directory (u64) |
//! | history | the history ID or 0 (u64); a count (u32); of each term: term, first index, last index, number or 0 (u64) |
//! | source | whether the state is an unconfirmed copy (u8); the member that it comes from, or 0 (u64) |
//! | dispute | whether the state has differed from another member's since it was last confirmed (u8) |
//! | inherited | only if a snapshot has replaced the state that differed: 1 (u8) |
//! | end | CRC32C of all that (u32) |

use std::io::{self, ErrorKind};

use bytes::Bytes;
use quorate_base::disk::replace_file;
use quorate_base::{Disk, LogId};

use super::{Epoch, Provenance};
use crate::codec::{Put, Reader};

/// The name of the file.
pub const FILE: &str = "quorate-history";
const STAGING: &str = "quorate-history.new";
const MAGIC: &[u8; 8] = b"QUORHIS1";
/// No valid file is larger.
const MAX_LEN: u64 = 64 << 10;
/// A file that cannot be saved is truncated to this length if the state is a copy, but not disputed.
const UNDISPUTED_LEN: u64 = 1;

/// The content of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryFile {
    /// The cluster.
    pub cluster: u64,
    /// The data directory's incarnation. A recovery changes it, and so starts a new history.
    pub incarnation: u64,
    /// What the member knows.
    pub provenance: Provenance,
}

impl HistoryFile {
    /// A file with this content.
    pub fn new(cluster: u64, incarnation: u64, provenance: Provenance) -> HistoryFile {
        HistoryFile {
            cluster,
            incarnation,
            provenance,
        }
    }

    /// The file of a cluster whose only committed entry is `first`. `id` is both the history ID and the number of that
    /// entry's term.
    ///
    /// # Panics
    /// If `id` is 0.
    pub fn beginning_at(cluster: u64, incarnation: u64, first: LogId, id: u64) -> HistoryFile {
        let mut provenance = Provenance::default();
        provenance.history.set_epochs(vec![Epoch {
            term: first.term,
            first: first.index,
            last: first.index,
            number: None,
        }]);
        provenance.history.number_last_term(id, id);
        HistoryFile::new(cluster, incarnation, provenance)
    }

    /// Reads the file, if there is one.
    ///
    /// # Errors
    /// Those of the disk, and [`ErrorKind::InvalidData`] if the file is corrupt.
    pub fn load(disk: &dyn Disk) -> io::Result<Option<HistoryFile>> {
        let file = match disk.open(FILE, false) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        let mut bytes = vec![0; file.len()?.min(MAX_LEN) as usize];
        file.read_at(0, &mut bytes)?;
        let corrupt = || io::Error::new(ErrorKind::InvalidData, "checksum mismatch or invalid content");
        HistoryFile::decode(&bytes).map(Some).ok_or_else(corrupt)
    }

    /// Whether the file records a dispute about the present state, or is unreadable and may have recorded one.
    pub fn may_be_disputed(disk: &dyn Disk) -> bool {
        match HistoryFile::load(disk) {
            Ok(file) => {
                file.is_some_and(|file| file.provenance.is_disputed && !file.provenance.is_dispute_inherited)
            }
            Err(_) => disk.open(FILE, false).and_then(|file| file.len()).ok() != Some(UNDISPUTED_LEN),
        }
    }

    /// Replaces the file, durably.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn save(&self, disk: &dyn Disk) -> io::Result<()> {
        replace_file(disk, FILE, STAGING, &self.encode()).inspect_err(|_| {
            // On a full disk, the log needs the space of an incomplete file.
            let _ = disk.remove(STAGING);
            // The old file would vouch for the state after a crash. A truncated one is corrupt, and vouches for nothing.
            if self.provenance.source.is_some() || self.provenance.is_disputed {
                let len = if self.provenance.is_disputed {
                    0
                } else {
                    UNDISPUTED_LEN
                };
                let _ = disk
                    .open(FILE, true)
                    .and_then(|file| file.set_len(len).and_then(|()| file.sync()));
            }
        })
    }

    /// The bytes of the file.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.put_u64(self.cluster);
        bytes.put_u64(self.incarnation);
        self.provenance.write(&mut bytes);
        bytes.extend(self.provenance.is_dispute_inherited.then_some(1));
        bytes.put_u32(crc32c::crc32c(&bytes));
        bytes
    }

    /// `None` if the bytes are corrupt.
    pub fn decode(bytes: &[u8]) -> Option<HistoryFile> {
        let (body, crc) = bytes.split_last_chunk()?;
        if crc32c::crc32c(body) != u32::from_le_bytes(*crc) {
            return None;
        }
        let mut reader = Reader::new(Bytes::copy_from_slice(body.strip_prefix(MAGIC)?));
        let (cluster, incarnation) = (reader.u64().ok()?, reader.u64().ok()?);
        let mut provenance = Provenance::read(&mut reader).ok()?;
        provenance.is_dispute_inherited = reader.bool().unwrap_or(false);
        Some(HistoryFile::new(cluster, incarnation, provenance))
    }
}
