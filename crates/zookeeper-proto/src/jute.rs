//! Jute, ZooKeeper's record encoding. Numbers are big-endian. Strings, buffers and vectors begin with a 32-bit
//! length, which is −1 for null.

use bytes::{Buf, BufMut, Bytes};
use quorate_kv::zookeeper::{AclEntry, Id, Stat};

/// The bytes are not the expected record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a record is truncated or has an invalid field")]
pub struct Malformed;

/// Reads fields from the front of a record. Strings and buffers are slices of it.
#[derive(Clone, Debug)]
pub struct Reader(pub Bytes);

#[expect(missing_docs, reason = "each method reads the type that it is named after")]
impl Reader {
    pub fn int(&mut self) -> Result<i32, Malformed> {
        self.0.try_get_i32().map_err(|_| Malformed)
    }

    pub fn long(&mut self) -> Result<i64, Malformed> {
        self.0.try_get_i64().map_err(|_| Malformed)
    }

    pub fn boolean(&mut self) -> Result<bool, Malformed> {
        Ok(self.0.try_get_u8().map_err(|_| Malformed)? != 0)
    }

    /// A length above the remaining bytes is an error, so garbage allocates nothing.
    fn length(&mut self) -> Result<Option<usize>, Malformed> {
        match self.int()? {
            -1 => Ok(None),
            length => match usize::try_from(length) {
                Ok(length) if length <= self.0.len() => Ok(Some(length)),
                _ => Err(Malformed),
            },
        }
    }

    pub fn buffer(&mut self) -> Result<Option<Bytes>, Malformed> {
        Ok(self.length()?.map(|length| self.0.split_to(length)))
    }

    /// Null is read as empty. The bytes need not be UTF-8.
    pub fn string(&mut self) -> Result<Bytes, Malformed> {
        Ok(self.buffer()?.unwrap_or_default())
    }

    /// Null is read as empty.
    pub fn vector<T>(
        &mut self,
        item: impl Fn(&mut Reader) -> Result<T, Malformed>,
    ) -> Result<Vec<T>, Malformed> {
        (0..self.length()?.unwrap_or(0)).map(|_| item(self)).collect()
    }

    pub fn acl(&mut self) -> Result<Vec<AclEntry>, Malformed> {
        self.vector(|input| {
            let (permissions, scheme, id) = (input.int()?, input.string()?, input.string()?);
            let id = Id { scheme, id };
            Ok(AclEntry { permissions, id })
        })
    }
}

/// Appends a string, or a buffer that is not null.
pub fn put_string(out: &mut Vec<u8>, bytes: &[u8]) {
    out.put_i32(bytes.len() as i32);
    out.put_slice(bytes);
}

/// Appends a buffer.
pub fn put_buffer(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    match bytes {
        Some(bytes) => put_string(out, bytes),
        None => out.put_i32(-1),
    }
}

/// Appends a vector of strings.
pub fn put_strings(out: &mut Vec<u8>, strings: &[Bytes]) {
    out.reserve(strings.iter().map(|string| 4 + string.len()).sum::<usize>() + 128);
    out.put_i32(strings.len() as i32);
    strings.iter().for_each(|string| put_string(out, string));
}

/// Appends an ACL.
pub fn put_acl(out: &mut Vec<u8>, acl: &[AclEntry]) {
    out.put_i32(acl.len() as i32);
    for entry in acl {
        out.put_i32(entry.permissions);
        put_string(out, &entry.id.scheme);
        put_string(out, &entry.id.id);
    }
}

/// Appends a node's metadata.
pub fn put_stat(out: &mut Vec<u8>, stat: &Stat) {
    for long in [stat.czxid, stat.mzxid, stat.ctime, stat.mtime] {
        out.put_i64(long);
    }
    for int in [stat.version, stat.cversion, stat.aversion] {
        out.put_i32(int);
    }
    out.put_i64(stat.ephemeral_owner);
    out.put_i32(stat.data_length);
    out.put_i32(stat.num_children);
    out.put_i64(stat.pzxid);
}

/// Appends a frame: its length, and what `body` appends.
pub fn put_frame<R>(out: &mut Vec<u8>, body: impl FnOnce(&mut Vec<u8>) -> R) -> R {
    let start = out.len();
    out.put_i32(0);
    let result = body(out);
    let length = (out.len() - start - 4) as u32;
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
    result
}
