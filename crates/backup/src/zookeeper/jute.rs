//! Reads the fields of Jute, ZooKeeper's big-endian serialization format, from a stream.
//!
//! No length or count is trusted: buffers grow only as data arrives.

use std::io::Read;

use super::error::Defect;
use super::node::{self, Acl, AclEntry};

/// The limit of a field or log record. ZooKeeper's own limit, `jute.maxbuffer`, is 1 MiB by default.
pub const MAX_LENGTH: usize = 64 << 20;

const FORMAT_VERSION: i32 = 2;

pub struct Reader<R> {
    pub input: R,
    /// The number of bytes consumed.
    pub offset: u64,
    /// The offset of the field that was read last, or whose reading failed.
    pub field: u64,
}

impl<R: Read> Reader<R> {
    pub fn new(input: R) -> Reader<R> {
        Reader {
            input,
            offset: 0,
            field: 0,
        }
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Defect> {
        let mut bytes = [0; N];
        self.field = self.offset;
        self.input.read_exact(&mut bytes)?;
        self.offset += N as u64;
        Ok(bytes)
    }

    pub fn bool(&mut self) -> Result<bool, Defect> {
        Ok(self.array()? != [0])
    }

    pub fn int(&mut self) -> Result<i32, Defect> {
        self.array().map(i32::from_be_bytes)
    }

    pub fn long(&mut self) -> Result<i64, Defect> {
        self.array().map(i64::from_be_bytes)
    }

    /// Reads `length` bytes, or fewer at the end of the input.
    pub fn up_to(&mut self, length: usize) -> Result<Vec<u8>, Defect> {
        let mut bytes = Vec::with_capacity(length.min(4096));
        self.input.by_ref().take(length as u64).read_to_end(&mut bytes)?;
        self.offset += bytes.len() as u64;
        Ok(bytes)
    }

    /// The length of a buffer or vector; `None` for null.
    pub fn length(&mut self) -> Result<Option<usize>, Defect> {
        match self.int()? {
            -1 => Ok(None),
            length => usize::try_from(length)
                .ok()
                .filter(|&length| length <= MAX_LENGTH)
                .map(Some)
                .ok_or(Defect::Length(length)),
        }
    }

    pub fn buffer(&mut self) -> Result<Option<Vec<u8>>, Defect> {
        let Some(length) = self.length()? else {
            return Ok(None);
        };
        let bytes = self.up_to(length)?;
        if bytes.len() < length {
            return Err(Defect::Truncated);
        }
        Ok(Some(bytes))
    }

    /// A null string is read as empty.
    pub fn string(&mut self) -> Result<String, Defect> {
        String::from_utf8(self.buffer()?.unwrap_or_default()).map_err(|_| Defect::Utf8)
    }

    pub fn path(&mut self) -> Result<String, Defect> {
        Some(self.string()?)
            .filter(|path| node::is_well_formed(path))
            .ok_or(Defect::Path)
    }

    /// A null ACL grants everything.
    pub fn acl(&mut self) -> Result<Acl, Defect> {
        let Some(count) = self.length()? else {
            return Ok(node::world(node::ALL));
        };
        let mut entries = Vec::new();
        for _ in 0..count {
            entries.push(AclEntry {
                permissions: self.int()?,
                scheme: self.string()?,
                id: self.string()?,
            });
        }
        Ok(entries.into())
    }

    /// The first 16 bytes of a snapshot or log.
    pub fn file_header(&mut self, magic: &[u8; 4]) -> Result<(), Defect> {
        if self.array()? != *magic {
            return Err(Defect::Magic);
        }
        match self.int()? {
            // The database ID that follows is unused.
            FORMAT_VERSION => self.long().map(drop),
            version => Err(Defect::Version(version)),
        }
    }
}
