//! Streams the nodes of a ZooKeeper snapshot.
//!
//! ```text
//! header     "ZKSN", version, database ID
//! sessions   count, then (ID, timeout)
//! ACLs       count, then (number, entries)
//! nodes      (path, data, ACL number, stat) in depth-first order; the root's path is empty, and "/" ends them
//! seal       the Adler-32 of all preceding bytes, and "/"
//! digest     optional, from 3.6: zxid, version, digest, seal
//! last zxid  optional, from 3.9: zxid, seal
//! ```
//!
//! The file stores each node before its children. The reader returns it after them, so that it can count them,
//! and holds only the ancestors of the current node.

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io::{self, BufReader, Read};

use adler2::Adler32;
use flate2::bufread::MultiGzDecoder;

use super::error::{Defect, SourceError};
use super::files::{Compression, DataFile};
use super::jute::Reader;
use super::node::{self, Acl, Node};
use super::snappy;

/// The ACL number that stands for an open ACL without an entry in the table.
const OPEN_ACL: i64 = -1;

const SEAL: usize = 13;
const DIGEST_TRAILER: usize = 20 + SEAL;
const ZXID_TRAILER: usize = 8 + SEAL;

/// Session timeouts in milliseconds, by session ID.
pub type Sessions = BTreeMap<i64, i32>;

pub struct SnapshotReader {
    file: DataFile,
    reader: Reader<Checksummed>,
    pub sessions: Sessions,
    /// The highest zxid in the trailers: ZooKeeper had applied it when it finished the snapshot. Valid after the
    /// last node.
    pub end_zxid: i64,
    acls: HashMap<i64, Acl>,
    /// The nodes whose children are being read, from the root down.
    ancestors: Vec<(String, Node)>,
    /// The next node in the file; `None` after the last.
    upcoming: Option<(String, Node)>,
}

impl SnapshotReader {
    pub fn open(file: &DataFile) -> Result<SnapshotReader, SourceError> {
        let raw = BufReader::new(File::open(&file.path).map_err(SourceError::io(&file.path))?);
        let input: Box<dyn Read> = match file.compression {
            None => Box::new(raw),
            Some(Compression::Gzip) => Box::new(BufReader::new(MultiGzDecoder::new(raw))),
            Some(Compression::Snappy) => Box::new(snappy::Decoder::new(raw)),
        };
        let mut snapshot = SnapshotReader {
            file: file.clone(),
            reader: Reader::new(Checksummed(input, Adler32::new())),
            sessions: Sessions::new(),
            end_zxid: 0,
            acls: HashMap::from([(OPEN_ACL, node::world(node::ALL))]),
            ancestors: Vec::new(),
            upcoming: None,
        };
        snapshot.read_start().map_err(|defect| snapshot.error(defect))?;
        Ok(snapshot)
    }

    /// The next node and its path. The checksums have been verified when this returns `None`, not before.
    pub fn next_node(&mut self) -> Result<Option<(String, Node)>, SourceError> {
        self.advance().map_err(|defect| self.error(defect))
    }

    fn error(&self, defect: Defect) -> SourceError {
        SourceError::Snapshot {
            path: self.file.path.clone(),
            compressed: self.file.compression.is_some(),
            offset: self.reader.field,
            defect,
        }
    }

    fn read_start(&mut self) -> Result<(), Defect> {
        let reader = &mut self.reader;
        reader.file_header(b"ZKSN")?;
        for _ in 0..reader.length()?.ok_or(Defect::Length(-1))? {
            self.sessions.insert(reader.long()?, reader.int()?);
        }
        for _ in 0..reader.length()?.ok_or(Defect::Length(-1))? {
            self.acls.insert(reader.long()?, reader.acl()?);
        }
        if !reader.string()?.is_empty() {
            return Err(Defect::Parent);
        }
        let root = self.read_node()?;
        if root.owner != 0 {
            return Err(Defect::EphemeralRoot);
        }
        self.ancestors.push(("/".to_owned(), root));
        self.read_upcoming()
    }

    fn advance(&mut self) -> Result<Option<(String, Node)>, Defect> {
        while let Some((parent_path, parent)) = self.ancestors.last_mut()
            && let Some(child) = self
                .upcoming
                .take_if(|(path, _)| node::parent(path) == Some(parent_path))
        {
            parent.children = parent.children.saturating_add(1);
            self.ancestors.push(child);
            self.read_upcoming()?;
        }
        Ok(self.ancestors.pop())
    }

    fn read_upcoming(&mut self) -> Result<(), Defect> {
        let path = self.reader.path()?;
        let Some(parent) = node::parent(&path) else {
            self.read_seal()?;
            return self.read_trailers();
        };
        if !self.ancestors.iter().rev().any(|(path, _)| path == parent) {
            return Err(Defect::Parent);
        }
        self.upcoming = Some((path, self.read_node()?));
        Ok(())
    }

    fn read_node(&mut self) -> Result<Node, Defect> {
        let reader = &mut self.reader;
        Ok(Node {
            data: reader.buffer()?,
            acl: self.acls.get(&reader.long()?).cloned(),
            czxid: reader.long()?,
            mzxid: reader.long()?,
            ctime: reader.long()?,
            mtime: reader.long()?,
            version: reader.int()?,
            created: reader.int()?,
            aversion: reader.int()?,
            owner: reader.long()?,
            pzxid: reader.long()?,
            children: 0,
        })
    }

    fn read_seal(&mut self) -> Result<(), Defect> {
        let expected = self.reader.input.1.checksum();
        if self.reader.long()? != i64::from(expected) {
            return Err(Defect::Checksum);
        }
        if self.reader.string()? != "/" {
            return Err(Defect::Marker);
        }
        Ok(())
    }

    /// Each trailer can be disabled, and neither has a tag, so only the remaining length tells which are present.
    fn read_trailers(&mut self) -> Result<(), Defect> {
        const BOTH: usize = DIGEST_TRAILER + ZXID_TRAILER;
        let (offset, checksum) = (self.reader.offset, self.reader.input.1);
        self.reader.field = offset;
        let rest = self.reader.up_to(BOTH + 1)?;
        let trailers: &[usize] = match rest.len() {
            0 => &[],
            DIGEST_TRAILER => &[DIGEST_TRAILER],
            ZXID_TRAILER => &[ZXID_TRAILER],
            BOTH => &[DIGEST_TRAILER, ZXID_TRAILER],
            length if length < BOTH => return Err(Defect::Truncated),
            _ => return Err(Defect::Trailing),
        };
        self.reader.input = Checksummed(Box::new(io::Cursor::new(rest)), checksum);
        self.reader.offset = offset;
        for length in trailers {
            self.end_zxid = self.end_zxid.max(self.reader.long()?);
            self.reader.up_to(length - 8 - SEAL)?;
            self.read_seal()?;
        }
        Ok(())
    }
}

struct Checksummed(Box<dyn Read>, Adler32);

impl Read for Checksummed {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.0.read(buffer)?;
        self.1.write_slice(&buffer[..length]);
        Ok(length)
    }
}
