//! Reads the log in a data directory of etcd. The database there lacks the entries that etcd had not yet
//! written to it when it ended.
//!
//! A file of the log has frames: the length (7 bytes, little-endian; the 8th says how many bytes of padding
//! follow), then a protobuf record with its type, a checksum that runs through all files, and its data.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message;
use quorate::NodeId;

use super::{invalid, unreadable};
use quorate_member::Member;

const METADATA: i64 = 1;
const ENTRY: i64 = 2;
const STATE: i64 = 3;
const CHECKSUM: i64 = 4;
const SNAPSHOT: i64 = 5;

/// The least that a disk writes whole.
const SECTOR: usize = 512;

/// An entry that holds a request of a client, or nothing.
const NORMAL: i32 = 0;
/// An entry that changes the membership.
const CONF_CHANGE: i32 = 1;

#[derive(Clone, PartialEq, Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(uint32, tag = "2")]
    checksum: u32,
    #[prost(bytes = "bytes", tag = "3")]
    data: Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct Entry {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    data: Bytes,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct Metadata {
    #[prost(uint64, tag = "1")]
    member: u64,
    #[prost(uint64, tag = "2")]
    cluster: u64,
}

/// The data of a [`CONF_CHANGE`] entry.
#[derive(Clone, PartialEq, Message)]
struct ConfChange {
    /// 0 adds a voter.
    #[prost(int32, tag = "2")]
    kind: i32,
    #[prost(uint64, tag = "3")]
    member: u64,
    /// The member's name and URLs, in JSON.
    #[prost(bytes = "bytes", tag = "4")]
    context: Bytes,
}

/// A snapshot that the member has made or received.
#[derive(Clone, Copy, PartialEq, Message)]
struct Received {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct HardState {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(uint64, tag = "2")]
    vote: u64,
    #[prost(uint64, tag = "3")]
    commit: u64,
}

/// What was read so far.
#[derive(Default)]
struct Log {
    /// Clients' requests by index.
    requests: BTreeMap<u64, Bytes>,
    first: Option<u64>,
    last: u64,
    last_term: u64,
    snapshot: End,
    commit: u64,
    checksum: u32,
    cluster: u64,
    member: u64,
    /// The term in the last hard state.
    term: u64,
    /// The membership changes of term 1 with which the log begins.
    founders: Vec<Bytes>,
}

/// The id of a member, the id of its cluster, and all members.
pub(super) type Founding = (NodeId, u64, BTreeMap<NodeId, Member>);

/// What a log has after the database.
pub(super) struct Rest {
    /// Clients' requests, in order.
    pub requests: Vec<Bytes>,
    /// Where the log ends. The members' logs are compared by it, as in an election: the one with the latest
    /// end has everything that was acknowledged.
    pub end: End,
    /// The cluster's id.
    pub cluster: u64,
    /// The cluster that etcd's `snapshot restore` has prepared, unless etcd has run on the directory since.
    pub unstarted: Option<Founding>,
}

/// The last entry of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct End {
    /// Its term.
    pub term: u64,
    /// Its index.
    pub index: u64,
}

/// Why a file cannot be read on.
enum Stop {
    /// A crash has cut what was written last.
    Torn,
    Damaged(io::Error),
}

/// Reads the log after the entry `applied`. This includes requests that the member did not know to be
/// committed: other members may have acknowledged them.
pub(super) fn read_after(dir: &Path, applied: End) -> io::Result<Rest> {
    let database = applied;
    let applied = applied.index;
    let mut log = Log::default();
    let files = files(dir)?;
    for (at, file) in files.iter().enumerate() {
        let text = |error: &dyn std::fmt::Display| format!("{}: {error}", file.display());
        let bytes = fs::read(file).map_err(|error| io::Error::new(error.kind(), text(&error)))?;
        match log.read(&bytes.into(), applied) {
            Ok(()) => {}
            Err(Stop::Torn) if at + 1 == files.len() => {}
            Err(Stop::Torn) => return Err(invalid(&text(&"the file is truncated"))),
            Err(Stop::Damaged(error)) => return Err(invalid(&text(&error))),
        }
    }
    // The entries that the log lacks may have come as a snapshot.
    if log.last.max(applied) < log.commit {
        return Err(invalid("committed entries are missing from its log"));
    }
    match log.first {
        Some(first) if first > applied.saturating_add(1) => Err(invalid(&format!(
            "its log starts at entry {first}, but its database ends at entry {applied}"
        ))),
        _ => Ok(Rest {
            end: log.end(database),
            unstarted: log.unstarted(),
            requests: log.requests.into_values().collect(),
            cluster: log.cluster,
        }),
    }
}

/// The files of the log, in order.
fn files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        entries => Some(entries?),
    };
    let mut files = Vec::new();
    for entry in entries.into_iter().flatten() {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "wal") {
            files.push(path);
        }
    }
    if files.is_empty() {
        return Err(invalid(&format!(
            "no write-ahead log found in {}: specify its directory with --wal-dir",
            dir.display()
        )));
    }
    // Their names begin with their numbers, in hexadecimal.
    files.sort();
    Ok(files)
}

impl Log {
    /// The last entry that the member has. A database of etcd 3.4 has an index without a term.
    fn end(&self, database: End) -> End {
        let log = End {
            term: self.last_term,
            index: self.last,
        };
        let known = [log, self.snapshot].into_iter();
        let known = known.filter(|end| end.index >= database.index).max();
        known.unwrap_or(database)
    }

    /// A restore writes one entry for each member, and a snapshot that covers them. An election then raises
    /// the term.
    fn unstarted(&self) -> Option<Founding> {
        let index = self.founders.len() as u64;
        if self.last != index || self.term != 1 || self.snapshot != (End { term: 1, index }) {
            return None;
        }
        let members: BTreeMap<_, _> = self.founders.iter().map(founder).collect::<Option<_>>()?;
        let id = NodeId(self.member);
        members.contains_key(&id).then_some((id, self.cluster, members))
    }

    fn read(&mut self, file: &Bytes, applied: u64) -> Result<(), Stop> {
        let mut at = 0;
        while let Some((length, _)) = file[at..].split_first_chunk::<8>() {
            let length = u64::from_le_bytes(*length);
            if length == 0 {
                // The rest of the file is preallocated.
                break;
            }
            let padding = match length >> 63 {
                0 => 0,
                _ => (length >> 56 & 7) as usize,
            };
            let begin = at + 8;
            let length = usize::try_from(length & ((1 << 56) - 1)).unwrap_or(usize::MAX);
            let end = begin.saturating_add(length);
            if end.saturating_add(padding) > file.len() {
                return Err(Stop::Torn);
            }
            let read = Record::decode(file.slice(begin..end)).map_err(|_| unreadable("record"));
            if let Err(error) = read.and_then(|record| self.take(record, applied)) {
                return Err(match is_torn(file, begin, end) {
                    true => Stop::Torn,
                    false => Stop::Damaged(error),
                });
            }
            at = end + padding;
        }
        Ok(())
    }

    fn take(&mut self, record: Record, applied: u64) -> io::Result<()> {
        let running = crc32c::crc32c_append(self.checksum, &record.data);
        if record.kind == CHECKSUM {
            // Each file but the first begins with the checksum at the end of the file before.
            if self.checksum != 0 && self.checksum != record.checksum {
                return Err(invalid("it does not continue the previous file"));
            }
            self.checksum = record.checksum;
            return Ok(());
        }
        if running != record.checksum {
            return Err(invalid("record checksum mismatch"));
        }
        match record.kind {
            METADATA => {
                let metadata = Metadata::decode(record.data).map_err(|_| unreadable("description"))?;
                (self.member, self.cluster) = (metadata.member, metadata.cluster);
            }
            STATE => {
                let state = HardState::decode(record.data).map_err(|_| unreadable("state"))?;
                (self.term, self.commit) = (state.term, state.commit);
            }
            SNAPSHOT => {
                let Received { index, term } =
                    Received::decode(record.data).map_err(|_| unreadable("snapshot"))?;
                self.snapshot = self.snapshot.max(End { term, index });
            }
            ENTRY => self.take_entry(
                Entry::decode(record.data).map_err(|_| unreadable("entry"))?,
                applied,
            )?,
            _ => {}
        }
        self.checksum = running;
        Ok(())
    }

    fn take_entry(&mut self, entry: Entry, applied: u64) -> io::Result<()> {
        // After a snapshot, the log goes on with the entry that follows the snapshot.
        if self.first.is_some() && entry.index > self.last.max(applied).saturating_add(1) {
            return Err(invalid(&format!("entries before {} are missing", entry.index)));
        }
        // This entry replaces all from its index on, which an earlier leader had sent.
        self.requests.split_off(&entry.index);
        self.first.get_or_insert(entry.index);
        (self.last, self.last_term) = (entry.index, entry.term);
        if entry.kind == CONF_CHANGE && entry.term == 1 && entry.index == self.founders.len() as u64 + 1 {
            self.founders.push(entry.data.clone());
        }
        if entry.index > applied && entry.kind == NORMAL && !entry.data.is_empty() {
            self.requests.insert(entry.index, entry.data);
        }
        Ok(())
    }
}

/// The voter that a membership change adds.
fn founder(change: &Bytes) -> Option<(NodeId, Member)> {
    let change = ConfChange::decode(change.clone()).ok()?;
    let member: serde_json::Value = serde_json::from_slice(&change.context).ok()?;
    let urls = member["peerURLs"].as_array()?.iter();
    let member = Member {
        name: member["name"].as_str()?.to_owned(),
        peer_urls: urls
            .map(|url| url.as_str().map(str::to_owned))
            .collect::<Option<_>>()?,
    };
    (change.kind == 0).then_some((NodeId(change.member), member))
}

/// Whether a sector of a record holds nothing but zeros: a crash came before it was written.
fn is_torn(file: &Bytes, begin: usize, end: usize) -> bool {
    let mut at = begin;
    while at < end {
        let next = (at / SECTOR + 1) * SECTOR;
        if file[at..next.min(end)].iter().all(|byte| *byte == 0) {
            return true;
        }
        at = next;
    }
    false
}

#[cfg(test)]
mod tests {
    use quorate_testkit::TempDir;

    use super::*;

    /// Writes the files of a log.
    #[derive(Default)]
    struct Writer {
        checksum: u32,
        file: Vec<u8>,
    }

    impl Writer {
        fn record(&mut self, kind: i64, message: &impl Message) -> &mut Writer {
            let data = Bytes::from(message.encode_to_vec());
            self.checksum = crc32c::crc32c_append(self.checksum, &data);
            let checksum = self.checksum;
            let record = Record { kind, checksum, data }.encode_to_vec();
            let padding = record.len().next_multiple_of(8) - record.len();
            let mark = if padding == 0 { 0 } else { 0x80 | padding as u64 };
            let length = record.len() as u64 | mark << 56;
            self.file.extend_from_slice(&length.to_le_bytes());
            self.file.extend_from_slice(&record);
            self.file.resize(self.file.len() + padding, 0);
            self
        }

        fn entry(&mut self, index: u64, data: &'static str) -> &mut Writer {
            let (kind, term) = (NORMAL, 1);
            let data = data.into();
            self.record(
                ENTRY,
                &Entry {
                    kind,
                    term,
                    index,
                    data,
                },
            )
        }

        fn commit(&mut self, commit: u64) -> &mut Writer {
            let (term, vote) = (1, 0);
            self.record(STATE, &HardState { term, vote, commit })
        }

        /// The file, and the next one behind it.
        fn rotate(&mut self) -> Vec<u8> {
            let done = std::mem::take(&mut self.file);
            let (kind, checksum, data) = (CHECKSUM, self.checksum, Bytes::new());
            let record = Record { kind, checksum, data }.encode_to_vec();
            self.file.extend_from_slice(&(record.len() as u64).to_le_bytes());
            self.file.extend_from_slice(&record);
            done
        }
    }

    fn read(files: &[&[u8]], applied: u64) -> Result<Vec<Bytes>, String> {
        let dir = TempDir::new();
        for (at, file) in files.iter().enumerate() {
            fs::write(dir.0.join(format!("{at:016x}-0.wal")), file).unwrap();
        }
        let applied = End {
            term: 1,
            index: applied,
        };
        let rest = read_after(&dir.0, applied).map_err(|error| error.to_string())?;
        assert!(rest.end >= applied);
        Ok(rest.requests)
    }

    #[test]
    fn the_end_of_a_log_has_a_term_even_if_the_database_has_none() {
        let end = |term, index| End { term, index };
        let read = |log: &mut Writer, database| {
            let dir = TempDir::new();
            fs::write(dir.0.join("0-0.wal"), log.rotate()).unwrap();
            read_after(&dir.0, database).unwrap().end
        };
        let mut log = Writer::default();
        log.entry(1, "a").entry(2, "b");
        assert_eq!(read(&mut log, end(0, 2)), end(1, 2));
        log = Writer::default();
        log.entry(1, "a").entry(2, "b");
        assert_eq!(read(&mut log, end(0, 1)), end(1, 2));
        log = Writer::default();
        let (index, term) = (7, 3);
        log.entry(1, "a").record(SNAPSHOT, &Received { index, term });
        assert_eq!(read(&mut log, end(0, 7)), end(3, 7));
        assert!(
            end(3, 7) > end(2, 9),
            "a later leader counts more than a longer log"
        );
    }

    #[test]
    fn what_the_database_lacks_is_read_and_the_last_leader_counts() {
        let mut log = Writer::default();
        log.entry(1, "a").entry(2, "b").entry(3, "old").entry(4, "old");
        let first = log.rotate();
        log.entry(3, "c").commit(3).entry(4, "").entry(5, "e");
        let mut second = log.rotate();
        second.extend_from_slice(&[0; 4096]);
        let files = [&first[..], &second[..]];
        assert_eq!(read(&files, 1).unwrap(), ["b", "c", "e"]);
        assert_eq!(read(&files, 5).unwrap(), [""; 0]);
    }

    #[test]
    fn a_database_without_its_log_is_refused() {
        // It would lack what was written last.
        let why = read(&[], 3).unwrap_err();
        assert!(why.contains("no write-ahead log found in"), "{why}");
    }

    #[test]
    fn only_the_end_may_be_torn_and_only_if_it_was_not_committed() {
        let mut log = Writer::default();
        log.entry(1, "a").entry(2, "b");
        let first = log.rotate();
        log.commit(2).entry(3, "c");
        let whole = log.rotate();
        let torn = &whole[..whole.len() - 5];
        assert_eq!(read(&[&first, torn], 0).unwrap(), ["a", "b"]);

        log = Writer::default();
        log.entry(1, "a").commit(2).entry(2, "b");
        let whole = log.rotate();
        let cut = read(&[&whole[..whole.len() - 5]], 0).unwrap_err();
        assert!(cut.contains("committed entries are missing"), "{cut}");

        // Nothing but a crash at the end is passed over.
        log = Writer::default();
        let files: Vec<Vec<u8>> = (1..=3).map(|n| log.entry(n, "a").rotate()).collect();
        let whole: Vec<&[u8]> = files.iter().map(Vec::as_slice).collect();
        assert_eq!(read(&whole, 0).unwrap().len(), 3);
        assert!(
            read(&[whole[0], whole[2]], 0)
                .unwrap_err()
                .contains("continue the previous file")
        );
        let mut damaged = files[2].clone();
        *damaged.last_mut().unwrap() ^= 1;
        let position = damaged.len() - 12;
        damaged[position] ^= 1;
        assert!(read(&[whole[0], whole[1], &damaged], 0).is_err());
        log = Writer::default();
        let gap = read(&[&log.entry(7, "g").rotate()], 3);
        assert!(gap.unwrap_err().contains("starts at entry 7"));
    }

    #[test]
    fn the_largest_index_does_not_overflow() {
        let file = Writer::default().entry(1, "a").entry(2, "b").rotate();
        assert_eq!(read(&[&file], u64::MAX).unwrap(), [""; 0]);
    }
}
