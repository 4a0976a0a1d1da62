//! The keys of the tree's rows, and the row of a session.
//!
//! A node has a stat row and a data row, so that a new child does not rewrite its parent's data. The last slash
//! in the key of a stat row is a NUL, which makes the children of a node one range. The stat row of an ephemeral
//! node is attached to the lease of its session.

use std::ops::Bound;

use bytes::{BufMut, Bytes};

use super::path::{self, ROOT};
use crate::codec::{DecodeError, Reader, put_int, put_varint, undefined};
use crate::reserved::LEASES;
use crate::store::view::Bounds;

/// The key of a node's data is this prefix and its path.
pub const DATA_PREFIX: &[u8] = b"__quorate/zk/data";
pub(crate) const STAT_PREFIX: &[u8] = b"__quorate/zk/stat";
/// Empty rows that index containers and TTL nodes.
pub(super) const EXPIRING_PREFIX: &[u8] = b"__quorate/zk/expiring";
pub(super) const SESSION_PREFIX: &[u8] = b"__quorate/zk/session/";

/// The version of a session's encoding.
const FORMAT: u8 = 1;

pub(super) fn data_key(path: &[u8]) -> Bytes {
    [DATA_PREFIX, path].concat().into()
}

pub(super) fn expiring_key(path: &[u8]) -> Bytes {
    [EXPIRING_PREFIX, path].concat().into()
}

/// The path must be valid.
pub(crate) fn stat_key(path: &[u8]) -> Bytes {
    match path::split(path).filter(|_| path != ROOT) {
        Some((parent, name)) => [STAT_PREFIX, without_root(parent), b"\0", name].concat().into(),
        None => Bytes::from_static(STAT_PREFIX),
    }
}

/// The path of the node with this stat row. `None` for other rows, and for the root.
pub fn path_of(stat_key: &[u8]) -> Option<Bytes> {
    let mut path = stat_key.strip_prefix(STAT_PREFIX)?.to_vec();
    *path.iter_mut().rfind(|byte| **byte == 0)? = b'/';
    Some(path.into())
}

/// What the stat keys of a node's children begin with.
pub(super) fn children_prefix(path: &[u8]) -> Vec<u8> {
    [STAT_PREFIX, without_root(path), b"\0"].concat()
}

/// What the stat keys of its other descendants begin with.
pub(super) fn grandchildren_prefix(path: &[u8]) -> Vec<u8> {
    [STAT_PREFIX, without_root(path), b"/"].concat()
}

fn without_root(path: &[u8]) -> &[u8] {
    if path == ROOT { &[] } else { path }
}

/// The keys with this prefix, whose last byte must be ASCII.
pub(super) fn with_prefix(prefix: &[u8]) -> Bounds<Bytes> {
    let mut end = prefix.to_vec();
    *end.last_mut().expect("no prefix is empty") += 1;
    (
        Bound::Included(Bytes::copy_from_slice(prefix)),
        Bound::Excluded(end.into()),
    )
}

/// The lease that keeps a session alive. The IDs of imported sessions differ mostly in their first and last
/// bytes, so all bytes are mixed into the seven that a reserved lease ID has free.
pub fn lease_id(session: i64) -> i64 {
    let mixed = session.cast_unsigned().wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 8;
    LEASES.start() | mixed.cast_signed()
}

/// The TTL of a session's lease. The extra second covers the time for which members batch renewals.
pub fn lease_seconds(timeout_ms: u32) -> i64 {
    i64::from(timeout_ms.div_ceil(1000)) + 1
}

pub(super) fn session_key(lease: i64) -> Bytes {
    let mut key = Vec::with_capacity(SESSION_PREFIX.len() + 16);
    key.put_slice(SESSION_PREFIX);
    let digit = |at: u32| b"0123456789abcdef"[(lease >> (4 * at) & 0xf) as usize];
    key.extend((0..16).rev().map(digit));
    key.into()
}

/// The row of a session, attached to its lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Session {
    pub id: i64,
    /// The only connection that may write.
    pub connection: u64,
    /// That connection's commands of earlier epochs are void.
    pub epoch: u64,
    pub password_hash: [u8; 32],
}

impl Session {
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(64);
        out.put_u8(FORMAT);
        put_int(&mut out, self.id);
        put_varint(&mut out, self.connection);
        put_varint(&mut out, self.epoch);
        out.put_slice(&self.password_hash);
        out.into()
    }

    pub fn decode(row: &[u8]) -> Result<Session, DecodeError> {
        let mut input = Reader(row);
        match input.byte("session format")? {
            FORMAT => {}
            other => return undefined("session format", other),
        }
        Ok(Session {
            id: input.int("session ID")?,
            connection: input.varint("connection")?,
            epoch: input.varint("epoch")?,
            password_hash: input
                .0
                .try_into()
                .map_err(|_| DecodeError::Short("password hash"))?,
        })
    }
}
