//! The metadata of a node, and its encoding in the node's stat row.

use bytes::{BufMut, Bytes};

use super::Acl;
use crate::codec::{DecodeError, Reader, put_int};

/// The version of the encoding.
const FORMAT: u8 = 1;

/// The longest time to live of a node, in milliseconds.
pub const MAX_TTL_MS: i64 = (1 << 40) - 1;

/// What ends a node, other than a deletion.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// Nothing.
    #[default]
    Persistent,
    /// The end of the session with this ID.
    Ephemeral(i64),
    /// The deletion of its last child.
    Container,
    /// This many milliseconds without a change of its data, while it has no children.
    Ttl(i64),
}

/// Everything about a node except its data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Node {
    /// The zxid of its creation.
    pub czxid: i64,
    /// The zxid of the last change of its data.
    pub mzxid: i64,
    /// The zxid of the last creation or deletion of a child.
    pub pzxid: i64,
    /// The time of its creation, in milliseconds since the Unix epoch.
    pub ctime: i64,
    /// The time of the last change of its data.
    pub mtime: i64,
    /// The number of changes of its data.
    pub version: i32,
    /// The number of changes of its ACL.
    pub aversion: i32,
    /// The number of children ever created, and so the suffix of the next sequential child. ZooKeeper's files
    /// call this `cversion`.
    pub sequence: i32,
    /// The number of children.
    pub num_children: i32,
    /// The length of its data; `None` if that is null.
    pub data_length: Option<i32>,
    /// What ends it.
    pub mode: Mode,
    /// Who may use it.
    pub acl: Acl,
}

/// The metadata that clients see. The fields are those of ZooKeeper's `Stat`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "`Node` documents the fields")]
pub struct Stat {
    pub czxid: i64,
    pub mzxid: i64,
    pub ctime: i64,
    pub mtime: i64,
    pub version: i32,
    /// The number of creations and deletions of children.
    pub cversion: i32,
    pub aversion: i32,
    /// The session of an ephemeral node, or 0.
    pub ephemeral_owner: i64,
    pub data_length: i32,
    pub num_children: i32,
    pub pzxid: i64,
}

impl Mode {
    /// Whether the leader removes such nodes when they are unused.
    pub(super) fn expires(self) -> bool {
        matches!(self, Mode::Container | Mode::Ttl(_))
    }

    pub(super) fn encode(self, out: &mut Vec<u8>) {
        let (tag, value) = match self {
            Mode::Persistent => (0, 0),
            Mode::Ephemeral(session) => (1, session),
            Mode::Container => (2, 0),
            Mode::Ttl(ttl) => (3, ttl),
        };
        out.put_u8(tag);
        put_int(out, value);
    }

    pub(super) fn decode(input: &mut Reader) -> Result<Mode, DecodeError> {
        match (input.byte("node mode")?, input.int("node mode")?) {
            (0, _) => Ok(Mode::Persistent),
            (1, session) => Ok(Mode::Ephemeral(session)),
            (2, _) => Ok(Mode::Container),
            (3, ttl) => Ok(Mode::Ttl(ttl)),
            (other, _) => crate::codec::undefined("node mode", other),
        }
    }
}

impl Node {
    /// What clients see.
    pub fn stat(&self) -> Stat {
        Stat {
            czxid: self.czxid,
            mzxid: self.mzxid,
            ctime: self.ctime,
            mtime: self.mtime,
            version: self.version,
            cversion: self.sequence.wrapping_mul(2).wrapping_sub(self.num_children),
            aversion: self.aversion,
            ephemeral_owner: self.owner().unwrap_or(0),
            data_length: self.data_length.unwrap_or(0),
            num_children: self.num_children,
            pzxid: self.pzxid,
        }
    }

    pub(crate) fn owner(&self) -> Option<i64> {
        match self.mode {
            Mode::Ephemeral(session) => Some(session),
            _ => None,
        }
    }

    /// Whether this is an emptied container, or a childless node whose TTL has passed at `time`.
    pub(super) fn has_expired(&self, time: i64) -> bool {
        self.num_children == 0
            && match self.mode {
                Mode::Container => self.sequence != 0,
                Mode::Ttl(ttl) => time.saturating_sub(self.mtime) > ttl,
                Mode::Persistent | Mode::Ephemeral(_) => false,
            }
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(48 + self.acl.0.len());
        out.put_u8(FORMAT);
        let counters = [self.version, self.aversion, self.sequence, self.num_children];
        let length = self.data_length.map_or(0, |length| i64::from(length) + 1);
        let numbers = [self.czxid, self.mzxid, self.pzxid, self.ctime, self.mtime];
        for number in numbers.into_iter().chain(counters.map(i64::from)).chain([length]) {
            put_int(&mut out, number);
        }
        self.mode.encode(&mut out);
        out.put_slice(&self.acl.0);
        out.into()
    }

    pub(crate) fn decode(row: Bytes) -> Result<Node, DecodeError> {
        let mut input = Reader(row);
        match input.byte("node format")? {
            FORMAT => {}
            other => return crate::codec::undefined("node format", other),
        }
        Ok(Node {
            czxid: input.int("czxid")?,
            mzxid: input.int("mzxid")?,
            pzxid: input.int("pzxid")?,
            ctime: input.int("ctime")?,
            mtime: input.int("mtime")?,
            version: input.int("version")? as i32,
            aversion: input.int("aversion")? as i32,
            sequence: input.int("sequence")? as i32,
            num_children: input.int("number of children")? as i32,
            data_length: input
                .varint("data length")?
                .checked_sub(1)
                .map(|length| length as i32),
            mode: Mode::decode(&mut input)?,
            // Effects and notifications keep the list, which must not keep the row.
            acl: Acl::decode(Bytes::copy_from_slice(&input.0))?,
        })
    }
}
