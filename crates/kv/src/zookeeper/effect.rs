//! What applying a command reports: changes of nodes, and results for the connection that proposed it. They are
//! the same on every member, and come in the order in which a client must see them.

use bytes::Bytes;

use super::{Acl, Stat};

/// One consequence of a command. A void command has none.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the fields are those of the commands")]
pub enum Effect {
    /// A node has changed.
    Changed(Change),
    /// The session now belongs to this connection, and no longer to any other.
    Attached { session: i64, connection: u64 },
    /// The connection gets no session.
    Refused { connection: u64, reason: Refusal },
    /// No command of an earlier epoch of this connection will take effect any more.
    Fenced { connection: u64, epoch: u64 },
    /// The next request of the connection's batch has ended, at this revision.
    Written {
        connection: u64,
        zxid: i64,
        result: Result<Vec<OpResult>, Failure>,
    },
    /// The session was closed or has expired.
    Ended { session: i64, zxid: i64 },
}

/// A change that triggers watches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The revision.
    pub zxid: i64,
    /// What happened.
    pub kind: ChangeKind,
    /// To which node.
    pub path: Bytes,
    /// That node's ACL. Only clients that may read the node are notified.
    pub acl: Acl,
}

/// The kinds of change, with ZooKeeper's event types as their numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    /// The node was created.
    Created = 1,
    /// The node was deleted.
    Deleted = 2,
    /// Its data was set.
    Data = 3,
    /// A child was created or deleted.
    Children = 4,
}

/// Why a connection gets no session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The session does not exist, or has another password.
    Expired,
    /// The client has seen a zxid that this cluster has not reached, as after a restore.
    FutureZxid,
    /// The random ID of a new session is in use.
    IdInUse,
    /// etcd clients use the reserved keys or lease IDs.
    Occupied,
}

/// The result of a successful operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OpResult {
    /// The path of a new node, and its metadata.
    Created(Bytes, Stat),
    /// A node's metadata after a change.
    Updated(Stat),
    /// A deletion or a check.
    Done,
}

/// Why a request changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The index of the first operation that failed.
    pub at: usize,
    /// Its error.
    pub code: ErrorCode,
}

/// ZooKeeper's error codes, as far as this server returns them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names are ZooKeeper's")]
pub enum ErrorCode {
    RuntimeInconsistency = -2,
    MarshallingError = -5,
    Unimplemented = -6,
    BadArguments = -8,
    NoNode = -101,
    NoAuth = -102,
    BadVersion = -103,
    NoChildrenForEphemerals = -108,
    NodeExists = -110,
    NotEmpty = -111,
    InvalidAcl = -114,
    AuthFailed = -115,
    NoWatcher = -121,
    ReconfigDisabled = -123,
    SessionClosedRequireAuth = -124,
    QuotaExceeded = -125,
}

impl ErrorCode {
    /// The code with this number.
    pub fn from_number(number: i32) -> Option<ErrorCode> {
        use ErrorCode::*;
        let all = [
            RuntimeInconsistency,
            MarshallingError,
            Unimplemented,
            BadArguments,
            NoNode,
            NoAuth,
            BadVersion,
            NoChildrenForEphemerals,
            NodeExists,
            NotEmpty,
            InvalidAcl,
            AuthFailed,
            NoWatcher,
            ReconfigDisabled,
            QuotaExceeded,
        ];
        all.into_iter().find(|code| *code as i32 == number)
    }
}
