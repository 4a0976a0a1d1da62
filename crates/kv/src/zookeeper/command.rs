//! The commands that change sessions and nodes. The proposer supplies the time, random numbers and identities;
//! everything else is decided when a command is applied.

use bytes::Bytes;

use super::{AclEntry, ErrorCode, Id, Mode};

/// One log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Creates a session, or moves one to a new connection. Either restarts its timeout.
    Attach(Attach),
    /// Voids the connection's commands of earlier epochs that are not applied yet. A proposer that does not know
    /// the outcome of a command knows it once it has applied this one. It may be proposed repeatedly.
    Fence(Writer),
    /// Changes nodes.
    Write(Batch),
    /// Ends a session and deletes its ephemeral nodes.
    Close(Writer),
    /// Deletes those of these containers and TTL nodes that are still unused.
    Sweep {
        /// Milliseconds since the Unix epoch.
        time: i64,
        /// The candidates.
        paths: Vec<Bytes>,
    },
    /// Like `Write`, but void if authentication is enabled. Its proposer may not have applied `auth enable` yet.
    AnonymousWrite(Batch),
}

/// A connection's request for a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attach {
    /// The session's ID.
    pub session: i64,
    /// Whether to create the session.
    pub is_new: bool,
    /// A random number that identifies the connection in the whole cluster.
    pub connection: u64,
    /// The SHA-256 hash of the session's password.
    pub password_hash: [u8; 32],
    /// The negotiated timeout.
    pub timeout_ms: u32,
    /// The highest zxid that the client has seen.
    pub last_zxid: i64,
}

/// The origin of a command. The command is void unless the session exists, is attached to this connection, and
/// is in this epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Writer {
    /// The session's ID.
    pub session: i64,
    /// See [`Attach::connection`].
    pub connection: u64,
    /// 0 until the first [`Command::Fence`].
    pub epoch: u64,
}

/// Consecutive requests of one connection. They share an entry because separate proposals can be reordered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// Who sent them.
    pub writer: Writer,
    /// Milliseconds since the Unix epoch.
    pub time: i64,
    /// The connection's identities, for ACLs.
    pub identities: Vec<Id>,
    /// The operations of each request. Each request is atomic, and gets its own revision if it changes anything.
    pub requests: Vec<Vec<Op>>,
}

/// An operation on one node. A `version` of −1 matches any.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the fields are those of ZooKeeper's requests")]
pub enum Op {
    /// Creates a node. A sequential one gets its parent's counter as a suffix.
    Create {
        path: Bytes,
        data: Option<Bytes>,
        acl: Vec<AclEntry>,
        mode: Mode,
        sequential: bool,
    },
    /// Deletes a node without children.
    Delete { path: Bytes, version: i32 },
    /// Replaces a node's data.
    SetData {
        path: Bytes,
        data: Option<Bytes>,
        version: i32,
    },
    /// Replaces a node's ACL.
    SetAcl {
        path: Bytes,
        acl: Vec<AclEntry>,
        version: i32,
    },
    /// Fails unless the node has this version.
    Check { path: Bytes, version: i32 },
    /// An operation that the proposer found invalid. An earlier operation's error takes precedence.
    Invalid(ErrorCode),
}
